//! A test cluster on loopback, whose meta, shard and gateway processes can be started, killed and
//! restarted individually.
//!
//! Manages ports, directories, startup order and shutdown for the tests and `cargo xtask cluster`.
//! A process keeps its port and directory across restarts, as on a real host. See `server` for the
//! single-process database.

use std::{
    fmt,
    fs::File,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

pub use crate::ports::{free_port, free_ports};
use crate::{
    client::{Client, Target},
    server,
};

/// A debug build on a busy machine takes a while to open its log; longer than this is a failure.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for a clean shutdown before the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(30);

/// The shortest lease that a cluster accepts.
pub const SHORT_LEASE: Duration = Duration::from_secs(5);

/// A process of the cluster. Each process type is numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Node {
    Meta,
    /// A meta process that follows the first one.
    MetaFollower(usize),
    Shard(usize),
    Gateway(usize),
    /// A shard process that holds replicas and has created no shard.
    Replica(usize),
}

impl Node {
    pub fn role(self) -> &'static str {
        match self {
            Self::Meta | Self::MetaFollower(_) => "meta",
            Self::Shard(_) | Self::Replica(_) => "shard",
            Self::Gateway(_) => "gateway",
        }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Meta => write!(f, "meta"),
            Self::MetaFollower(n) => write!(f, "meta-follower-{n}"),
            Self::Shard(n) => write!(f, "shard-{n}"),
            Self::Gateway(n) => write!(f, "gateway-{n}"),
            Self::Replica(n) => write!(f, "replica-{n}"),
        }
    }
}

/// Where a process runs.
#[derive(Clone, Debug)]
pub struct Host {
    /// Listen address, which is also the advertised address.
    pub address: String,
    /// Command prefix, such as `ip netns exec NAME`.
    pub prefix: Vec<String>,
}

impl Host {
    pub fn loopback() -> Self {
        Self { address: "127.0.0.1".into(), prefix: Vec::new() }
    }
}

/// Configuration of a test cluster.
pub struct ClusterOptions {
    pub binary: PathBuf,
    /// Number of meta processes, including followers.
    pub n_metas: usize,
    pub n_shards: usize,
    pub n_gateways: usize,
    /// Directory for data and logs. `None` uses a temporary directory, deleted with the cluster.
    pub directory: Option<PathBuf>,
    /// Ports of the first gateway and the meta process. Other processes use the following ports.
    /// `None` chooses free ports.
    pub ports: Option<(u16, u16)>,
    /// Where each process runs.
    pub host: Box<dyn Fn(Node) -> Host>,
    /// Certificates created by `cortexdb certs` for the names "meta", "shard" and "gateway". `None`
    /// disables TLS.
    pub certificates: Option<PathBuf>,
}

impl ClusterOptions {
    pub fn new(n_shards: usize, n_gateways: usize) -> Result<Self> {
        Ok(Self {
            binary: server::binary()?,
            n_metas: 1,
            n_shards,
            n_gateways,
            directory: None,
            ports: None,
            host: Box::new(|_| Host::loopback()),
            certificates: None,
        })
    }
}

struct Process {
    node: Node,
    binary: PathBuf,
    host: Host,
    port: u16,
    /// Flags in addition to those of the process type.
    flags: Vec<String>,
    child: Option<Child>,
}

impl Process {
    fn address(&self) -> String {
        format!("{}:{}", self.host.address, self.port)
    }
}

pub struct ClusterServer {
    binary: PathBuf,
    directory: PathBuf,
    processes: Vec<Process>,
    certificates: Option<PathBuf>,
    _temporary: Option<TempDir>,
}

impl ClusterServer {
    pub fn start(n_shards: usize, n_gateways: usize) -> Result<Self> {
        Self::start_with(ClusterOptions::new(n_shards, n_gateways)?)
    }

    /// Starts a cluster with a shorter lease, for a test that waits until a lease has expired.
    pub fn start_with_lease(n_shards: usize, n_gateways: usize, lease: Duration) -> Result<Self> {
        let prefix = vec!["env".to_owned(), format!("CORTEX_LEASE_SECONDS={}", lease.as_secs())];
        let host = Box::new(move |_| Host { prefix: prefix.clone(), ..Host::loopback() });
        Self::start_with(ClusterOptions { host, ..ClusterOptions::new(n_shards, n_gateways)? })
    }

    /// Starts the meta process, the shards in ID order, and the gateways, and waits until all are
    /// ready. New meta followers get their node IDs last.
    pub fn start_with(options: ClusterOptions) -> Result<Self> {
        let (directory, temporary) = match options.directory {
            Some(directory) => (directory, None),
            None => {
                let made = tempfile::Builder::new().prefix("cortex-cluster").tempdir()?;
                (made.path().to_owned(), Some(made))
            }
        };
        std::fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        let followers = (1..options.n_metas).map(Node::MetaFollower);
        let (there, new): (Vec<Node>, Vec<Node>) =
            followers.partition(|node| directory.join(node.to_string()).exists());
        let nodes = std::iter::once(Node::Meta)
            .chain(there)
            .chain((1..=options.n_shards).map(Node::Shard))
            .chain((1..=options.n_gateways).map(Node::Gateway))
            .chain(new);
        let mut processes: Vec<Process> = Vec::new();
        for node in nodes {
            let port = match (options.ports, node) {
                (None, _) => free_port()?,
                (Some((_, meta)), Node::Meta) => meta,
                (Some((_, meta)), Node::MetaFollower(n)) => meta - n as u16,
                (Some((_, meta)), Node::Shard(n)) => meta + n as u16,
                (Some((gateway, _)), Node::Gateway(n)) => gateway + n as u16 - 1,
                (Some(_), Node::Replica(_)) => free_port()?,
            };
            let host = (options.host)(node);
            let (binary, flags) = (options.binary.clone(), Vec::new());
            processes.push(Process { node, binary, host, port, flags, child: None });
        }
        let mut cluster = Self {
            binary: options.binary,
            directory,
            processes,
            certificates: options.certificates,
            _temporary: temporary,
        };
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Starts all processes of a stopped cluster and waits until they are ready.
    pub fn start_all(&mut self) -> Result<()> {
        let nodes: Vec<Node> = self.nodes().collect();
        nodes.into_iter().try_for_each(|node| self.restart(node))
    }

    /// Starts the process of one more shard.
    pub fn add_shard(&mut self) -> Result<Node> {
        self.add(Node::Shard(self.n_shards() + 1), Vec::new())
    }

    /// Starts one more process, which holds a replica of a shard.
    pub fn add_replica(&mut self, shard: u32) -> Result<Node> {
        let n = self.nodes().filter(|node| matches!(node, Node::Replica(_))).count() + 1;
        self.add(Node::Replica(n), vec!["--replica-of".into(), shard.to_string()])
    }

    /// Starts an additional gateway as a standby. Returns it with its health check address.
    pub fn add_standby(&mut self) -> Result<(Node, String)> {
        let health = format!("127.0.0.1:{}", free_port()?);
        let flags = vec!["--read-only".into(), "--health".into(), health.clone()];
        Ok((self.add(Node::Gateway(self.n_gateways() + 1), flags)?, health))
    }

    fn add(&mut self, node: Node, flags: Vec<String>) -> Result<Node> {
        let (binary, host, port) = (self.binary.clone(), Host::loopback(), free_port()?);
        self.processes.push(Process { node, binary, host, port, flags, child: None });
        self.restart(node)?;
        Ok(node)
    }

    pub fn nodes(&self) -> impl Iterator<Item = Node> + '_ {
        self.processes.iter().map(|process| process.node)
    }

    pub fn n_shards(&self) -> usize {
        self.nodes().filter(|node| matches!(node, Node::Shard(_))).count()
    }

    pub fn n_gateways(&self) -> usize {
        self.nodes().filter(|node| matches!(node, Node::Gateway(_))).count()
    }

    fn process(&self, node: Node) -> Result<&Process> {
        let found = self.processes.iter().find(|process| process.node == node);
        found.with_context(|| format!("the cluster has no {node}"))
    }

    fn process_mut(&mut self, node: Node) -> Result<&mut Process> {
        let found = self.processes.iter_mut().find(|process| process.node == node);
        found.with_context(|| format!("the cluster has no {node}"))
    }

    /// Returns the listen address of a process.
    pub fn address(&self, node: Node) -> Result<String> {
        Ok(self.process(node)?.address())
    }

    /// Returns the connection parameters of a gateway. Gateways are numbered from 1.
    pub fn target(&self, gateway: usize) -> Result<Target> {
        let process = self.process(Node::Gateway(gateway))?;
        Ok(Target { host: process.host.address.clone(), ..Target::local(process.port) })
    }

    pub fn connect(&self, gateway: usize) -> Result<Client> {
        Ok(Client::connect(&self.target(gateway)?)?)
    }

    /// Returns the process ID, or `None` if the process is not running.
    pub fn process_id(&self, node: Node) -> Result<Option<u32>> {
        Ok(self.process(node)?.child.as_ref().map(Child::id))
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the data directory of a meta or shard process.
    pub fn data_dir(&self, node: Node) -> PathBuf {
        self.directory.join(node.to_string())
    }

    /// Gives a process another port from its next start on.
    pub fn change_port(&mut self, node: Node) -> Result<()> {
        self.process_mut(node)?.port = free_port()?;
        Ok(())
    }

    /// Gives a process more flags from its next start on.
    pub fn add_flags(&mut self, node: Node, flags: &[&str]) -> Result<()> {
        self.process_mut(node)?.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Ok(())
    }

    /// Returns the log of a process since its first start.
    pub fn log(&self, node: Node) -> String {
        std::fs::read_to_string(self.log_file(node)).unwrap_or_default()
    }

    /// Returns the logs of all processes, for failure reports.
    pub fn logs(&self) -> String {
        self.nodes().map(|node| format!("== {node}\n{}", self.log(node))).collect()
    }

    fn log_file(&self, node: Node) -> PathBuf {
        self.directory.join(format!("{node}.log"))
    }

    fn command(&self, process: &Process) -> Result<Command> {
        let mut command = match process.host.prefix.split_first() {
            Some((program, arguments)) => {
                let mut command = Command::new(program);
                command.args(arguments).arg(&process.binary);
                command
            }
            None => Command::new(&process.binary),
        };
        // The user's environment must not affect the tests.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CORTEX_") || text == "PGPORT" {
                command.env_remove(&name);
            }
        }
        command.current_dir(&self.directory).stdin(Stdio::null());
        Ok(command)
    }

    fn certificate_flags(&self, node: Node) -> Vec<String> {
        let Some(directory) = &self.certificates else { return Vec::new() };
        certificate_flags(directory, &directory.join(node.role()))
    }

    /// Starts a stopped process without waiting until it is ready.
    pub fn launch(&mut self, node: Node) -> Result<()> {
        let process = self.process(node)?;
        if process.child.is_some() {
            bail!("{node} is running");
        }
        let log = File::options().create(true).append(true).open(self.log_file(node))?;
        let mut command = self.command(process)?;
        command.args([node.role(), "--listen", &process.address()]);
        command.args(self.certificate_flags(node));
        // The first start need not wait. After a lost disk, a busy machine must not miss a claim.
        command
            .env("CORTEX_CREATE_WAIT_SECONDS", if log.metadata()?.len() == 0 { "0" } else { "5" });
        if self.certificates.is_none() && process.host.address != Host::loopback().address {
            // Earlier releases would reject the flag, but ignore the variable.
            command.env("CORTEX_INSECURE", "true");
        }
        if !matches!(node, Node::Gateway(_)) {
            command.arg("--data-dir").arg(self.data_dir(node));
        }
        let metas = self.processes.iter().filter(|it| it.node.role() == "meta" && it.node != node);
        let metas: Vec<String> = metas.map(Process::address).collect();
        if node != Node::Meta && !process.flags.iter().any(|it| it == "--join") {
            command.args(["--join", &metas.join(",")]);
        }
        command.args(&process.flags);
        // Ctrl-C must reach only the parent process, which stops the cluster in order. But nextest
        // ends a hanging test by killing its process group, which must include the cluster.
        if std::env::var_os("NEXTEST").is_none() {
            command.process_group(0);
        }
        command.stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("starting {node}"))?;
        self.process_mut(node)?.child = Some(child);
        Ok(())
    }

    /// Starts a stopped process and waits until it is ready.
    pub fn restart(&mut self, node: Node) -> Result<()> {
        self.launch(node)?;
        self.wait_ready(node)
    }

    /// Stops a process and restarts it with the binary of another release.
    pub fn replace(&mut self, node: Node, binary: &Path) -> Result<()> {
        self.stop(node)?;
        self.process_mut(node)?.binary = binary.to_owned();
        self.restart(node)
    }

    pub fn wait_ready(&mut self, node: Node) -> Result<()> {
        let since = Instant::now();
        while !self.is_ready(node)? {
            let process = self.process_mut(node)?;
            let ended = process.child.as_mut().and_then(|child| child.try_wait().transpose());
            if let Some(status) = ended.transpose()? {
                process.child = None;
                bail!("{node} ended with {status}: {}", self.log(node));
            }
            if since.elapsed() > START_TIMEOUT {
                bail!("{node} did not serve within {START_TIMEOUT:?}: {}", self.log(node));
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Returns true if `cortexdb ready` reports the process as ready.
    pub fn is_ready(&self, node: Node) -> Result<bool> {
        let process = self.process(node)?;
        let mut command = self.command(process)?;
        command.args(["ready", "--connect", &process.address()]);
        command.args(self.certificate_flags(node));
        let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
        Ok(status.context("cortexdb ready")?.success())
    }

    /// Sends SIGKILL, so the process neither drains nor flushes.
    pub fn kill(&mut self, node: Node) -> Result<()> {
        let process = self.process_mut(node)?;
        let mut child = process.child.take().with_context(|| format!("{node} is not running"))?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Sends a signal to a running process: `STOP` suspends it and `CONT` resumes it.
    pub fn signal(&self, node: Node, name: &str) -> Result<()> {
        let process = self.process_id(node)?.with_context(|| format!("{node} is not running"))?;
        let sent = Command::new("kill").args(["-s", name, &process.to_string()]).status()?;
        ensure!(sent.success(), "kill -s {name} {node}");
        // The other threads keep serving until the scheduler runs the one that receives SIGSTOP.
        let is_running = || {
            let stat = std::fs::read_to_string(format!("/proc/{process}/stat"));
            stat.is_ok_and(|it| {
                it.rsplit_once(") ").is_some_and(|it| !it.1.starts_with(['T', 'Z']))
            })
        };
        let since = Instant::now();
        while name == "STOP" && is_running() {
            ensure!(since.elapsed() < STOP_TIMEOUT, "{node} was not suspended");
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub fn stop(&mut self, node: Node) -> Result<()> {
        let Some(mut child) = self.process_mut(node)?.child.take() else { return Ok(()) };
        terminate(child.id())?;
        let since = Instant::now();
        while since.elapsed() < STOP_TIMEOUT {
            match child.try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => bail!("{node} ended with {status}: {}", self.log(node)),
                None => thread::sleep(POLL),
            }
        }
        child.kill()?;
        child.wait()?;
        bail!("{node} did not stop within {STOP_TIMEOUT:?}: {}", self.log(node))
    }

    /// Stops the gateways, the shards and the meta processes, in this order. Continues after a
    /// failure and returns the first error.
    pub fn stop_all(&mut self) -> Result<()> {
        let mut nodes: Vec<Node> = self.nodes().collect();
        nodes.reverse();
        let stopped: Vec<Result<()>> = nodes.into_iter().map(|node| self.stop(node)).collect();
        stopped.into_iter().collect()
    }

    /// Returns the first process that has exited on its own, with its exit status.
    pub fn ended(&mut self) -> Result<Option<(Node, std::process::ExitStatus)>> {
        for process in &mut self.processes {
            if let Some(child) = &mut process.child
                && let Some(status) = child.try_wait()?
            {
                process.child = None;
                return Ok(Some((process.node, status)));
            }
        }
        Ok(None)
    }
}

impl Drop for ClusterServer {
    fn drop(&mut self) {
        for process in &mut self.processes {
            if let Some(child) = &mut process.child {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}

/// Returns the flags for a CA directory and a certificate, whose path has no file extension.
pub fn certificate_flags(authority: &Path, node: &Path) -> Vec<String> {
    let path = |path: PathBuf| path.display().to_string();
    let ca = path(authority.join("ca.crt"));
    let (certificate, key) = (path(node.with_extension("crt")), path(node.with_extension("key")));
    let flags = [("ca", ca), ("cert", certificate), ("key", key)];
    flags.into_iter().map(|(name, path)| format!("--cluster-{name}={path}")).collect()
}

/// Sends SIGTERM.
pub fn terminate(process_id: u32) -> Result<()> {
    Command::new("kill").arg(process_id.to_string()).status()?;
    Ok(())
}
