//! Runs a search library from PyPI in its own process, as the baseline of a benchmark.

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

use anyhow::{Context, Result, ensure};

/// A running `peer.py`.
pub struct Peer {
    process: Child,
    answers: BufReader<ChildStdout>,
}

impl Peer {
    /// Installs a package under `target/`, and returns when the library has indexed the input.
    pub fn start(library: &str, requirement: &str, input: &[u8]) -> Result<Peer> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let packages = root.join("../target/peers").join(library);
        if !packages.join(library).exists() {
            let pip = ["-m", "pip", "install", "--quiet", requirement, "--target"];
            ensure!(
                Command::new("python3").args(pip).arg(&packages).status()?.success(),
                "could not install {requirement}"
            );
        }
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(input)?;
        let mut process = Command::new("python3")
            .arg(root.join("peer.py"))
            .arg(library)
            .arg(file.path())
            .env("PYTHONPATH", packages)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut peer =
            Peer { answers: BufReader::new(process.stdout.take().context("no pipe")?), process };
        println!("{library}: index built in {:.1} s of CPU", peer.answer()?);
        Ok(peer)
    }

    /// Runs searches, and returns their mean CPU time in microseconds.
    pub fn measure(&mut self, request: &str) -> Result<f64> {
        writeln!(self.process.stdin.as_mut().context("no pipe")?, "{request}")?;
        Ok(self.answer()? * 1e6)
    }

    fn answer(&mut self) -> Result<f64> {
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        line.trim().parse().context("peer.py has failed")
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // Waiting closes the script's input, which ends it.
        let _ = self.process.wait();
    }
}
