//! Tests of `cortexdb sql`, which run the program against a server.

mod logins;
mod prompt;
mod scripts;
mod terminal;

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cortex_sql_tests::{CortexServer, KillAtEnd, server};
use tempfile::TempDir;

/// Limit on every wait, long enough for a debug build on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server, and a directory that is the shell's working and home directory.
struct Fixture {
    server: CortexServer,
    directory: TempDir,
}

/// The exit status and the output of a finished shell.
#[derive(Debug)]
struct Ended {
    status: Option<i32>,
    out: String,
    err: String,
}

impl Ended {
    /// Checks the status and the output, and that the messages contain all of `parts`.
    #[track_caller]
    fn assert(&self, status: i32, out: &str, parts: &[&str]) {
        assert_eq!((self.status, self.out.as_str()), (Some(status), out), "{}", self.err);
        assert!(parts.iter().all(|part| self.err.contains(part)), "{parts:?}: {}", self.err);
    }
}

/// Returns the exit status, or `None` if a signal has ended the process.
fn wait(child: &mut KillAtEnd) -> Result<Option<i32>> {
    let since = Instant::now();
    loop {
        if let Some(status) = child.0.try_wait()? {
            return Ok(status.code());
        }
        ensure!(since.elapsed() < TIMEOUT, "the shell did not exit");
        thread::sleep(Duration::from_millis(10));
    }
}

impl Fixture {
    fn new() -> Result<Fixture> {
        Ok(Fixture { server: CortexServer::start(2)?, directory: tempfile::tempdir()? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
        Ok(fs::write(self.path(name), content)?)
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.path(name))?)
    }

    /// Runs statements on another connection.
    fn prepare(&self, sql: &str) -> Result<()> {
        Ok(self.server.connect()?.simple(sql).map(drop)?)
    }

    /// Returns a command whose only variables lead to the server and the directory.
    fn command(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = Command::new(server::binary()?);
        command.arg("sql").args(arguments).current_dir(self.directory.path()).env_clear();
        command.env("HOME", self.directory.path());
        command.env("PGPORT", self.server.target.port.to_string()).stdin(Stdio::null());
        command.stdout(File::create(self.path("out"))?).stderr(File::create(self.path("err"))?);
        Ok(command)
    }

    fn ended(&self, mut child: KillAtEnd) -> Result<Ended> {
        Ok(Ended { status: wait(&mut child)?, out: self.read("out")?, err: self.read("err")? })
    }

    fn finish(&self, command: &mut Command) -> Result<Ended> {
        self.ended(KillAtEnd(command.spawn()?))
    }

    fn run(&self, arguments: &[&str]) -> Result<Ended> {
        self.finish(&mut self.command(arguments)?)
    }

    fn run_with_input(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> Result<Ended> {
        self.write("in", input)?;
        self.finish(self.command(arguments)?.stdin(File::open(self.path("in"))?))
    }
}
