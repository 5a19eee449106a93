//! The reported PostgreSQL version and the CortexDB build version.
//!
//! `version()`, `server_version` and `server_version_num` must agree, because clients may check any
//! of them. Only `main` embeds the commit, so that a new commit does not recompile other crates.

use std::sync::OnceLock;

/// The result of `SHOW server_version`: the PostgreSQL version, then the CortexDB version.
pub const SERVER_VERSION: &str = concat!("15.18 (CortexDB ", env!("CARGO_PKG_VERSION"), ")");

/// The PostgreSQL version as a number.
pub const SERVER_VERSION_NUM: &str = "150018";

/// The setting that selects the reported version.
#[doc(hidden)]
pub const VERSION_SETTING: &str = "cortex.postgres_version";

/// Returns the value of `server_version` or `server_version_num` if the setting is 18.
#[doc(hidden)]
pub fn of_version_18(setting: &str) -> Option<&'static str> {
    match setting {
        "server_version" => Some(concat!("18.0 (CortexDB ", env!("CARGO_PKG_VERSION"), ")")),
        "server_version_num" => Some("180000"),
        _ => None,
    }
}

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit that the program was built from, or an empty string if unknown. Only the
/// first call has an effect.
pub fn built_from(commit: &'static str) {
    let _ = COMMIT.set(commit);
}

fn commit() -> Option<&'static str> {
    COMMIT.get().copied().filter(|commit| !commit.is_empty())
}

/// Returns the CortexDB version, with the commit if known: `0.1.0 (1a2b3c4d5)`.
pub fn program() -> String {
    let version = env!("CARGO_PKG_VERSION");
    commit().map_or(version.to_owned(), |commit| format!("{version} ({commit})"))
}

/// Returns the result of `version()`.
pub(crate) fn full(server_version: &str) -> String {
    let platform = format!("{}-pc-linux-gnu, compiled by rustc, 64-bit", std::env::consts::ARCH);
    let commit = commit().map_or(String::new(), |commit| format!(", commit {commit}"));
    format!("PostgreSQL {server_version} on {platform}{commit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_is_that_of_the_version() {
        let number = SERVER_VERSION.split(' ').next().and_then(|it| it.split_once('.'));
        let (major, minor) = number.expect("major.minor");
        assert_eq!(format!("{major}{minor:0>4}"), SERVER_VERSION_NUM);
    }
}
