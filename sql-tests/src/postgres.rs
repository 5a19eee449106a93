//! The reference PostgreSQL server for comparing results.
//!
//! `CORTEX_TEST_PG=postgres://user@host:port/database` names a running server that trusts the user.
//! Otherwise an installed PostgreSQL is started in a temporary directory. If none is installed, the
//! comparisons are skipped with a message.

use std::{
    fs::File,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::{
    client::{Client, Target},
    note_skip,
    ports::free_port,
};

/// Starting a fresh cluster takes a second; on a busy machine more.
const START_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Postgres {
    pub target: Target,
    process: Option<Process>,
}

/// A server that was started here.
struct Process {
    child: Child,
    bin: PathBuf,
    options: Vec<String>,
    dir: TempDir,
}

impl Postgres {
    /// Finds or starts a server. Reports a skip and returns `None` if there is no PostgreSQL.
    pub fn find() -> Result<Option<Self>> {
        if let Ok(url) = std::env::var("CORTEX_TEST_PG") {
            let target = Target::parse(&url).with_context(|| {
                format!("CORTEX_TEST_PG is not postgres://user@host:port/db: {url}")
            })?;
            return Ok(Some(Self { target, process: None }));
        }
        let Some(bin) = bin_dir() else {
            note_skip("no PostgreSQL is installed, and CORTEX_TEST_PG is not set");
            return Ok(None);
        };
        Self::start(&bin).map(Some)
    }

    /// Starts a new cluster with C collation, Unicode character classes, trust authentication on
    /// loopback, and durability disabled.
    pub fn start(bin: &Path) -> Result<Self> {
        Self::start_with(bin, &["-c", "fsync=off"])
    }

    /// Like `start`, with explicit server arguments. Benchmarks run with fsync on.
    pub fn start_with(bin: &Path, options: &[&str]) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("cortex-pg").tempdir()?;
        if is_root() {
            // PostgreSQL refuses to run as root; the packages make this user.
            let owned = Command::new("chown").arg("postgres").arg(dir.path()).status()?;
            if !owned.success() {
                bail!("there is no user postgres to run PostgreSQL as");
            }
        }
        create_data(bin, dir.path())?;
        let port = free_port()?;
        let options: Vec<String> = options.iter().map(|it| (*it).to_owned()).collect();
        let child = launch(bin, dir.path(), port, &options)?;
        let process = Process { child, bin: bin.into(), options, dir };
        let server = Self { target: Target::local(port), process: Some(process) };
        server.wait_ready()?;
        Ok(server)
    }

    /// Cleanly restarts a server that this module started, keeping its data.
    pub fn restart(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("PostgreSQL was not started here")?;
        process.stop();
        process.child =
            launch(&process.bin, process.dir.path(), self.target.port, &process.options)?;
        self.wait_ready()
    }

    fn wait_ready(&self) -> Result<()> {
        let since = Instant::now();
        while Client::connect(&self.target).is_err() {
            if since.elapsed() > START_TIMEOUT {
                bail!("PostgreSQL did not open its port within {START_TIMEOUT:?}");
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    pub fn connect(&self) -> Result<Client> {
        Ok(Client::connect(&self.target)?)
    }
}

impl Process {
    fn stop(&mut self) {
        // The process ID may have been reused since.
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }
        // The postmaster's id stands in the first line of its lock file; SIGINT is its fast shutdown. `setpriv` has
        // replaced itself by the server, so the child's id is the same.
        let file = self.dir.path().join("data/postmaster.pid");
        let pid =
            std::fs::read_to_string(file).ok().and_then(|s| s.lines().next().map(String::from));
        let pid = pid.unwrap_or_else(|| self.child.id().to_string());
        let _ = Command::new("kill").args(["-INT", &pid]).status();
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Creates the data directory `data` in `dir`.
///
/// `initdb` takes a CPU second. If `CORTEX_TEST_SCRATCH` names a directory that the tests of a run
/// share, the first test saves its result there, and the other tests copy that template.
fn create_data(bin: &Path, dir: &Path) -> Result<()> {
    let Some(scratch) = std::env::var_os("CORTEX_TEST_SCRATCH") else { return initdb(bin, dir) };
    let mut hasher = DefaultHasher::new();
    bin.hash(&mut hasher);
    let template = Path::new(&scratch).join(format!("initdb-{:x}", hasher.finish()));
    let copy = |from: &Path, to: &Path| run(Command::new("cp").arg("-a").args([from, to]));
    let lock = File::create(template.with_extension("lock"))?;
    lock.lock()?;
    if template.exists() {
        drop(lock);
        return copy(&template, &dir.join("data"));
    }
    initdb(bin, dir)?;
    // A test that is killed must not leave half a template.
    let unfinished = tempfile::tempdir_in(&scratch)?;
    copy(&dir.join("data"), unfinished.path())?;
    Ok(std::fs::rename(unfinished.path().join("data"), template)?)
}

fn initdb(bin: &Path, dir: &Path) -> Result<()> {
    run(as_postgres(&bin.join("initdb"))
        .args(["-A", "trust", "-U", "postgres", "--locale=C", "--lc-ctype=C.UTF-8"])
        .args(["-E", "UTF8", "-N", "-D", "data"])
        .current_dir(dir))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

fn launch(bin: &Path, dir: &Path, port: u16, options: &[String]) -> Result<Child> {
    let child = as_postgres(&bin.join("postgres"))
        .args(["-p", &port.to_string(), "-k", "", "-c", "listen_addresses=127.0.0.1"])
        .args(options)
        .arg("-D")
        .arg(dir.join("data"))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .current_dir(dir)
        .spawn()?;
    Ok(child)
}

/// Returns the binary directory of the newest installed PostgreSQL.
pub fn bin_dir() -> Option<PathBuf> {
    let mut versions: Vec<(u32, PathBuf)> = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let version = entry.file_name().to_str()?.parse().ok()?;
            Some((version, entry.path().join("bin")))
        })
        .collect();
    versions.sort();
    let packaged = versions.pop().map(|(_, path)| path);
    let in_path = std::env::var_os("PATH");
    let dirs = in_path.iter().flat_map(std::env::split_paths);
    packaged
        .into_iter()
        .chain(dirs)
        .find(|dir| dir.join("initdb").exists() && dir.join("postgres").exists())
}

fn is_root() -> bool {
    Command::new("id").arg("-u").output().is_ok_and(|out| out.stdout == b"0\n")
}

fn as_postgres(program: &Path) -> Command {
    if !is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid", "postgres", "--regid", "postgres", "--clear-groups"]).arg(program);
    command
}
