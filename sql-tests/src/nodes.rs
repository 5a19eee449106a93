//! Runs `cortexdb node` processes on this machine, from command lines like those of the manual.
//!
//! The hosts `a` to `f` become ports on loopback. In a command line, `a:5432` is the SQL address of
//! a host, `a:7400` and `a,b` are cluster addresses, and `data` is the directory of the host.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    path::PathBuf,
    process::{Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use tempfile::TempDir;

use crate::{Client, KillAtEnd, client::Target, ports::free_port, server::binary};

pub const HOSTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

const NODE: &str = "cortexdb node --join a,b,c --name $HOST --zone $ZONE --data-dir data \
                    --listen $HOST:5432 --cluster-listen $HOST:7400";

/// Timeout of every wait, long enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);

struct Host {
    /// `a` and `d` are in zone 1, `b` and `e` in zone 2, and `c` and `f` in zone 3.
    zone: usize,
    sql: u16,
    cluster: u16,
    http: u16,
}

pub struct Nodes {
    /// The command line of `start`.
    pub node_line: String,
    /// The environment of all commands.
    pub variables: BTreeMap<String, String>,
    hosts: BTreeMap<&'static str, Host>,
    running: BTreeMap<String, KillAtEnd>,
    directory: TempDir,
}

fn await_some<T>(what: &str, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let since = Instant::now();
    loop {
        if let Some(found) = poll()? {
            return Ok(found);
        }
        ensure!(since.elapsed() < PATIENCE, "timed out waiting for {what}");
        thread::sleep(POLL);
    }
}

impl Nodes {
    /// Runs a test on hosts without processes, and adds the logs to its error.
    pub fn test(test: impl FnOnce(&mut Nodes) -> Result<()>) -> Result<()> {
        let mut hosts = BTreeMap::new();
        for (n, name) in HOSTS.into_iter().enumerate() {
            hosts.insert(
                name,
                Host {
                    zone: n % 3 + 1,
                    sql: free_port()?,
                    cluster: free_port()?,
                    http: free_port()?,
                },
            );
        }
        let mut nodes = Nodes {
            node_line: NODE.to_owned(),
            variables: BTreeMap::new(),
            hosts,
            running: BTreeMap::new(),
            directory: tempfile::Builder::new().prefix("cortex-nodes").tempdir()?,
        };
        // The cause comes first, because a summary shows only the first lines.
        test(&mut nodes).map_err(|error| {
            let logs = HOSTS.map(|it| format!("--- {it}\n{}", nodes.log(it)));
            anyhow!("{error:#}\n{}", logs.concat())
        })
    }

    /// Starts `a`, `b` and `c`, and initializes their cluster.
    pub fn form(&mut self, n_shards: usize) -> Result<()> {
        HOSTS[..3].iter().try_for_each(|host| self.start(host))?;
        self.run("a", &format!("cortexdb init --connect a:7400 --shards {n_shards}")).map(drop)
    }

    /// Returns the command for a line on a host.
    pub fn command(&self, host: &str, line: &str) -> Result<Command> {
        let Host { zone, http, .. } = self.hosts[host];
        let line = line.replace("$HOST", host).replace("$ZONE", &format!("z{zone}"));
        let words = line.split_whitespace().skip(1).map(|word| match word.split_once(':') {
            Some(("0.0.0.0", "5432")) => format!("127.0.0.1:{}", self.hosts[host].sql),
            Some(("0.0.0.0", "7400")) => self.address(host),
            Some((host, "5432")) => format!("127.0.0.1:{}", self.hosts[host].sql),
            Some((host, "7400")) => self.address(host),
            _ if word.contains(',') => {
                Vec::from_iter(word.split(',').map(|it| self.address(it))).join(",")
            }
            _ if word == "data" => host.to_owned(),
            _ => word.to_owned(),
        });
        let mut command = Command::new(binary()?);
        command.args(words).current_dir(self.directory.path()).stdin(Stdio::null());
        command.env("CORTEX_HTTP", format!("127.0.0.1:{http}")).env("CORTEX_DRAIN_DELAY", "0");
        command.envs(&self.variables);
        Ok(command)
    }

    /// Runs a command to its end. Its messages are the result, or the error if it fails.
    pub fn run(&self, host: &str, line: &str) -> Result<String> {
        let output = self.command(host, line)?.output()?;
        let messages = String::from_utf8(output.stderr)?;
        ensure!(output.status.success(), "{line}: {messages}");
        Ok(messages)
    }

    /// Starts the server of a host, without waiting for it.
    pub fn spawn(&mut self, host: &str, line: &str) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.data_dir(host).with_extension("log"))?;
        let child = self.command(host, line)?.stderr(log).spawn()?;
        self.running.insert(host.to_owned(), KillAtEnd(child));
        Ok(())
    }

    pub fn start(&mut self, host: &str) -> Result<()> {
        self.spawn(host, &self.node_line.clone())
    }

    pub fn kill(&mut self, host: &str) {
        self.running.remove(host);
    }

    /// Gives a host another cluster address from its next start on.
    pub fn renumber(&mut self, host: &str) -> Result<()> {
        self.hosts.get_mut(host).context("there is no such host")?.cluster = free_port()?;
        Ok(())
    }

    /// Sends SIGTERM.
    pub fn terminate(&self, host: &str) -> Result<()> {
        Command::new("kill").arg(self.running[host].0.id().to_string()).status()?;
        Ok(())
    }

    pub fn await_exit(&mut self, host: &str) -> Result<ExitStatus> {
        let mut process = self.running.remove(host).context("the host has no process")?;
        await_some(&format!("the exit of {host}"), || Ok(process.0.try_wait()?))
    }

    pub fn stop(&mut self, host: &str) -> Result<()> {
        self.terminate(host)?;
        ensure!(self.await_exit(host)?.success(), "{host} did not stop cleanly");
        Ok(())
    }

    /// Returns the whole response to a GET request.
    pub fn get(&self, host: &str, path: &str) -> Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.hosts[host].http))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    pub fn await_status(&mut self, host: &str, path: &str, status: &str) -> Result<()> {
        await_some(&format!("{status} on {path} of {host}"), || {
            let process = self.running.get_mut(host).context("the host has no process")?;
            ensure!(process.0.try_wait()?.is_none(), "{host} has exited");
            Ok(self
                .get(host, path)
                .is_ok_and(|it| it.split(' ').nth(1) == Some(status))
                .then_some(()))
        })
    }

    pub fn await_ready(&mut self, host: &str) -> Result<Client> {
        self.await_status(host, "/readiness", "200")?;
        self.connect(host)
    }

    pub fn await_log(&self, host: &str, text: &str) -> Result<()> {
        await_some(&format!("{text:?} on {host}"), || {
            Ok(self.log(host).contains(text).then_some(()))
        })
    }

    pub fn connect(&self, host: &str) -> Result<Client> {
        let password = self.variables.get("POSTGRES_PASSWORD").map(String::as_str);
        Ok(Client::log_in(&self.target(host), password)?)
    }

    pub fn target(&self, host: &str) -> Target {
        Target::local(self.hosts[host].sql)
    }

    /// Returns the cluster address.
    pub fn address(&self, host: &str) -> String {
        format!("127.0.0.1:{}", self.hosts[host].cluster)
    }

    pub fn data_dir(&self, host: &str) -> PathBuf {
        self.directory.path().join(host)
    }

    pub fn log(&self, host: &str) -> String {
        fs::read_to_string(self.data_dir(host).with_extension("log")).unwrap_or_default()
    }
}
