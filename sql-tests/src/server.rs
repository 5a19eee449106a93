//! Runs `cortexdb` as a single process on a free port, with its own data directory.
//!
//! Finds or builds the binary, and starts, stops and kills it. Tests connect only over TCP, so they
//! see exactly what a user sees, and `kill -9` is a real crash.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::{
    client::{Client, Target},
    ports::free_port,
};

/// A debug build on a busy machine takes a while to open its shards; longer than this is a failure.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a drain may take before the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

pub struct CortexServer {
    child: Child,
    pub target: Target,
    binary: PathBuf,
    n_shards: usize,
    flags: Vec<String>,
    data: TempDir,
}

impl CortexServer {
    pub fn start(n_shards: usize) -> Result<Self> {
        Self::start_binary(&binary()?, n_shards)
    }

    /// Starts the server with more flags.
    pub fn start_with(n_shards: usize, flags: &[&str]) -> Result<Self> {
        Self::start_new(&binary()?, n_shards, flags.iter().map(|it| (*it).to_owned()).collect())
    }

    pub fn start_binary(binary: &Path, n_shards: usize) -> Result<Self> {
        Self::start_new(binary, n_shards, Vec::new())
    }

    fn start_new(binary: &Path, n_shards: usize, flags: Vec<String>) -> Result<Self> {
        let data = tempfile::Builder::new().prefix("cortex-test").tempdir()?;
        let (child, target) = launch(binary, data.path(), n_shards, &flags)?;
        Ok(Self { child, target, binary: binary.into(), n_shards, flags, data })
    }

    /// Starts the server on the existing data directory `data` inside `directory`.
    pub fn open(directory: TempDir, n_shards: usize) -> Result<Self> {
        let binary = binary()?;
        let (child, target) = launch(&binary, directory.path(), n_shards, &[])?;
        Ok(Self { child, target, binary, n_shards, flags: Vec::new(), data: directory })
    }

    pub fn connect(&self) -> Result<Client> {
        Ok(Client::connect(&self.target)?)
    }

    /// Sends SIGKILL, so the server neither drains nor flushes.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Restarts the server with the same data after `kill`.
    pub fn restart(&mut self) -> Result<()> {
        let (child, target) = launch(&self.binary, self.data.path(), self.n_shards, &self.flags)?;
        self.child = child;
        self.target = target;
        Ok(())
    }

    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the HTTP address that the server has printed, such as `127.0.0.1:8432`.
    pub fn http_address(&self) -> Result<String> {
        let since = Instant::now();
        // The server accepts connections just before it prints the address.
        while since.elapsed() < STOP_TIMEOUT {
            let log = self.log();
            let address = log
                .rsplit_once("console: ")
                .and_then(|it| it.1.split_once("://")?.1.split_once('/'));
            if let Some((address, _)) = address {
                return Ok(address.to_owned());
            }
            thread::sleep(Duration::from_millis(20));
        }
        bail!("cortexdb has printed no HTTP address: {}", self.log())
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.data.path().join("data")
    }

    /// Requests a shutdown, as Ctrl-C or an init system does, without waiting for the exit.
    pub fn terminate(&self) -> Result<()> {
        Command::new("kill").arg(self.child.id().to_string()).status()?;
        Ok(())
    }

    /// Returns the server log, for failure reports.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.data.path().join("stderr")).unwrap_or_default()
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&mut self) -> Result<()> {
        self.terminate()?;
        self.wait()
    }

    /// Waits for a clean exit after `terminate`.
    pub fn wait(&mut self) -> Result<()> {
        let since = Instant::now();
        while since.elapsed() < STOP_TIMEOUT {
            if let Some(status) = self.child.try_wait()? {
                if !status.success() {
                    bail!("cortexdb ended with {status}: {}", self.log());
                }
                return Ok(());
            }
            thread::sleep(Duration::from_millis(20));
        }
        bail!("cortexdb did not stop within {STOP_TIMEOUT:?}: {}", self.log())
    }
}

impl Drop for CortexServer {
    fn drop(&mut self) {
        // The data directory is thrown away, so there is nothing to drain for.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn launch(
    binary: &Path,
    data: &Path,
    n_shards: usize,
    flags: &[String],
) -> Result<(Child, Target)> {
    let port = free_port()?;
    let log = File::options().create(true).append(true).open(data.join("stderr"))?;
    let mut child = Command::new(binary)
        .args(["start", "--listen", &format!("127.0.0.1:{port}")])
        .arg("--data-dir")
        .arg(data.join("data"))
        .args(["--shards", &n_shards.to_string()])
        .args(flags)
        // A configuration file in the working directory must not affect the tests.
        .current_dir(data)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .with_context(|| format!("starting {}", binary.display()))?;
    let target = Target::local(port);
    let since = Instant::now();
    loop {
        if Client::connect(&target).is_ok() {
            return Ok((child, target));
        }
        let said = || std::fs::read_to_string(data.join("stderr")).unwrap_or_default();
        if let Some(status) = child.try_wait()? {
            bail!("cortexdb ended with {status} while starting: {}", said());
        }
        if since.elapsed() > START_TIMEOUT {
            let _ = child.kill();
            bail!("cortexdb did not open its port within {START_TIMEOUT:?}: {}", said());
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// The binary under test: `CORTEX_TEST_BIN`, else the one in the target directory of the running test, built if missing.
///
/// `cargo test --workspace` has built it for the gateway's own integration tests by the time this runs.
pub fn binary() -> Result<PathBuf> {
    static BINARY: OnceLock<std::result::Result<PathBuf, String>> = OnceLock::new();
    BINARY.get_or_init(|| find().map_err(|e| format!("{e:#}"))).clone().map_err(anyhow::Error::msg)
}

fn find() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("CORTEX_TEST_BIN") {
        return Ok(path.into());
    }
    let exe = std::env::current_exe()?;
    // A test is in target/<profile>/build/…, and a command in target/<profile>.
    let profile = exe
        .ancestors()
        .find(|dir| dir.join(".cargo-lock").exists())
        .context("the test executable lies in no target directory")?;
    let path = profile.join("cortexdb");
    if !path.exists() {
        build(profile.ends_with("release"))?;
    }
    Ok(path)
}

/// Returns a command for the cargo that runs this program.
///
/// That cargo has set variables that describe this package. Build scripts such as ring's watch
/// them, so a build that inherits them would compile DataFusion again.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        let starts = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR"].iter().any(starts) {
            command.env_remove(name);
        }
    }
    command
}

/// Builds the gateway.
pub fn build(release: bool) -> Result<()> {
    let mut command = cargo();
    command.args(["build", "-q", "-p", "cortex-gateway"]);
    if release {
        command.arg("--release");
    }
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    if !command.status()?.success() {
        bail!("cortexdb could not be built");
    }
    Ok(())
}
