//! A meta or shard port off loopback needs certificates or `--insecure`.

use std::{
    fs::{self, File},
    net::TcpListener,
    path::PathBuf,
    process::Command,
};

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    CortexServer, KillAtEnd,
    cluster::{certificate_flags, free_port},
};
use tempfile::TempDir;

use crate::{
    backup::{done, program},
    limits::eventually,
    released::{formats, unpack},
};

const ANY: &str = "0.0.0.0";
const LOOPBACK: &str = "127.0.0.1";
const WARNING: &str = "warning: no cluster certificates";

/// The working directory of a test's processes.
struct Site(TempDir);

impl Site {
    fn new() -> Result<Site> {
        Ok(Site(tempfile::tempdir()?))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn node(&self, kind: &str, data: &str, host: &str) -> Result<Command> {
        let mut command = program(kind)?;
        command.current_dir(self.0.path()).env_remove("CORTEX_INSECURE");
        command.args(["--data-dir", data, "--advertise", LOOPBACK]);
        command.args(["--listen", &format!("{host}:{}", free_port()?)]);
        Ok(command)
    }

    /// Runs a process until it is ready or has exited. Returns its log, and the process if ready.
    fn run(&self, command: &mut Command) -> Result<(String, Option<KillAtEnd>)> {
        let log = tempfile::NamedTempFile::new_in(self.0.path())?;
        let mut process = KillAtEnd(command.stderr(File::create(log.path())?).spawn()?);
        let mut has_exited = false;
        eventually("the process is ready or has exited", || {
            has_exited = process.0.try_wait()?.is_some();
            Ok(has_exited || fs::read_to_string(log.path())?.contains(": ready "))
        })?;
        Ok((fs::read_to_string(log.path())?, (!has_exited).then_some(process)))
    }

    fn starts(&self, command: &mut Command, warns: bool) -> Result<()> {
        let (log, process) = self.run(command)?;
        ensure!(process.is_some() && log.contains(WARNING) == warns, "{command:?}: {log}");
        Ok(())
    }

    fn refuses(&self, command: &mut Command) -> Result<()> {
        let (log, process) = self.run(command)?;
        let explains = log.contains("`cortexdb certs`") && log.contains("add --insecure");
        ensure!(process.is_none() && explains, "{command:?}: {log}");
        Ok(())
    }
}

#[test]
fn new_directory_without_certificates_is_refused_whatever_ran_before() -> Result<()> {
    let site = Site::new()?;
    let meta = TcpListener::bind((LOOPBACK, 0))?;
    let join = meta.local_addr()?.to_string();
    for _ in 0..2 {
        site.refuses(&mut site.node("meta", "data", ANY)?)?;
        site.refuses(site.node("shard", "data", ANY)?.args(["--join", &join]))?;
        ensure!(!site.path("data").exists());
    }
    site.starts(site.node("meta", "data", LOOPBACK)?.arg("--insecure"), false)?;
    site.refuses(&mut site.node("meta", "data", ANY)?)?;

    done(program("certs")?.arg("--dir").arg(site.path("certs")))?;
    let certificates = certificate_flags(&site.path("certs"), &site.path("certs/node"));
    site.starts(site.node("meta", "data", ANY)?.args(certificates), false)?;
    site.refuses(&mut site.node("meta", "data", ANY)?)
}

#[test]
fn insecure_by_flag_variable_or_file_starts_with_a_warning() -> Result<()> {
    let site = Site::new()?;
    site.starts(site.node("meta", "flag", ANY)?.arg("--insecure"), true)?;
    site.starts(&mut site.node("meta", "flag", ANY)?, true)?;
    fs::write(site.path("flag/cortexdb.protected"), "")?;
    site.refuses(&mut site.node("meta", "flag", ANY)?)?;

    site.starts(site.node("meta", "variable", ANY)?.env("CORTEX_INSECURE", "1"), true)?;
    fs::write(site.path("cortexdb.toml"), "insecure = true")?;
    site.refuses(site.node("meta", "file", ANY)?.env("CORTEX_INSECURE", "false"))?;
    site.starts(&mut site.node("meta", "file", ANY)?, true)
}

#[test]
fn directories_of_earlier_releases_start_with_a_warning() -> Result<()> {
    for format in formats("cluster.tar.gz")? {
        let site = Site::new()?;
        unpack(&format.join("cluster.tar.gz"), site.0.path())?;
        site.starts(&mut site.node("meta", "meta", LOOPBACK)?, false)?;
        let (log, _meta) = site.run(&mut site.node("meta", "meta", ANY)?)?;
        ensure!(log.contains(WARNING) && log.contains(": ready "), "{log}");
        let ready = log.lines().find(|line| line.contains(": ready ")).unwrap_or_default();
        let address = ready.rsplit(' ').next().unwrap_or_default();
        site.starts(site.node("shard", "shard-1", ANY)?.args(["--join", address]), true)?;
    }
    Ok(())
}

#[test]
fn restored_directory_without_certificates_is_refused() -> Result<()> {
    let (site, server) = (Site::new()?, CortexServer::start(1)?);
    let address = format!("{LOOPBACK}:{}", server.target.port);
    done(program("backup")?.arg(site.path("backup")).args(["--connect", &address]))?;
    done(program("restore")?.args([site.path("backup"), site.path("new")]).arg("--cluster"))?;
    site.refuses(&mut site.node("meta", "new/meta", ANY)?)?;
    site.refuses(site.node("shard", "new/shard-1", ANY)?.args(["--join", &address]))
}
