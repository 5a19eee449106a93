//! Macro that embeds the git commit of the build as a string.
//!
//! A build script would recompile its whole package and every dependent on each commit. A macro
//! recompiles only the calling crate, which is the binary's `main.rs`. The macro depends on the git
//! files that change with each commit.

use std::{path::PathBuf, process::Command};

use proc_macro::TokenStream;

/// Files in git's folder that change with each commit and checkout.
const CHANGED: [&str; 2] = ["HEAD", "logs/HEAD"];

/// Expands to a `&'static str`: the build variable `CORTEX_COMMIT`, which packages set, or else the
/// short hash of HEAD. The string is empty if neither exists.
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

/// Returns the commit of the crate's repository, and the files that change with the next commit.
fn head() -> Option<(String, Vec<PathBuf>)> {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR")?);
    let git = |arguments: &[&str]| {
        let out = Command::new("git").arg("-C").arg(&package).args(arguments).output().ok()?;
        let text = String::from_utf8(out.stdout).ok()?;
        out.status.success().then(|| text.trim_end().to_owned())
    };
    // Ignore the commit of an unrelated repository into which the sources were unpacked.
    let folder = package.file_name()?.to_str()?;
    if git(&["rev-parse", "--show-prefix"])? != format!("{folder}/") {
        return None;
    }
    let hash = git(&["rev-parse", "--short=9", "HEAD"])?;
    let file = |name: &&str| Some(package.join(git(&["rev-parse", "--git-path", name])?));
    let files = CHANGED.iter().filter_map(file).filter(|file| file.is_file()).collect();
    Some((hash, files))
}
