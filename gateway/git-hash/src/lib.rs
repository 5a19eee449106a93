//! The commit that a program is built from, as a text in it.
//!
//! A macro and no build script: whatever a build script says, all of its package is compiled again
//! and with it all that depends on that. Only the crate that calls this is, which is the program's
//! `main.rs`: the macro names the files of git in which a new commit shows.

use std::{path::PathBuf, process::Command};

use proc_macro::TokenStream;

/// Files in git's folder that change with each commit and checkout.
const CHANGED: [&str; 2] = ["HEAD", "logs/HEAD"];

/// A `&'static str`: the variable `CORTEX_COMMIT` of the build, for packages, or else the short hash
/// of the repository's HEAD. Empty where there is neither.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let (hash, files) = head().unwrap_or_default();
    let tracked: String = files.iter().map(|file| format!("include_bytes!({file:?}),")).collect();
    let text = format!(
        "{{ const _: &[&[u8]] = &[{tracked}];
            match option_env!(\"CORTEX_COMMIT\") {{ None | Some(\"\") => {hash:?}, Some(it) => it }} }}"
    );
    text.parse().expect("an expression")
}

/// The commit of the repository that the crate belongs to, and what to look at for the next one.
fn head() -> Option<(String, Vec<PathBuf>)> {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR")?);
    let git = |arguments: &[&str]| {
        let out = Command::new("git").arg("-C").arg(&package).args(arguments).output().ok()?;
        let text = String::from_utf8(out.stdout).ok()?;
        out.status.success().then(|| text.trim_end().to_owned())
    };
    // Sources that were unpacked somewhere in another project's repository are not of its commit.
    let folder = package.file_name()?.to_str()?;
    if git(&["rev-parse", "--show-prefix"])? != format!("{folder}/") {
        return None;
    }
    let hash = git(&["rev-parse", "--short=9", "HEAD"])?;
    let file = |name: &&str| Some(package.join(git(&["rev-parse", "--git-path", name])?));
    let files = CHANGED.iter().filter_map(file).filter(|file| file.is_file()).collect();
    Some((hash, files))
}
