//! The child processes of the demo.

use std::{
    fs::File,
    net::TcpListener,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread::{self, JoinHandle},
};

use anyhow::{Context, Result};
use cortex_server::{config::InitConfig, process::init};
use cortex_telemetry::say;
use parking_lot::Mutex;

const N_NODES: usize = 3;

pub(super) const NAMES: [&str; N_NODES] = ["a", "b", "c"];

enum Order {
    Start(usize),
    Kill(usize),
    StopAll,
}

/// The nodes, by position.
pub(super) struct Nodes {
    directory: PathBuf,
    addresses: Vec<String>,
    orders: mpsc::Sender<Order>,
    parent: Mutex<Option<JoinHandle<()>>>,
}

pub(super) fn free_address() -> Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string())
}

impl Nodes {
    pub fn start() -> Result<Nodes> {
        let files = tempfile::Builder::new()
            .prefix("cortexdb-demo-")
            .tempdir()
            .context("could not create a temporary directory")?;
        let addresses = (0..N_NODES).map(|_| free_address()).collect::<Result<Vec<_>>>()?;
        let (directory, known) = (files.path().to_owned(), addresses.clone());
        // A restarted gateway replaces the member with its address.
        let sql = (0..N_NODES).map(|_| free_address()).collect::<Result<Vec<_>>>()?;
        let (orders, received) = mpsc::channel();
        // A child is killed when the thread that started it ends, so one thread starts them all.
        let parent = thread::Builder::new().name("demo".to_owned()).spawn(move || {
            let mut children: Vec<Option<Child>> = known.iter().map(|_| None).collect();
            for order in (0..known.len()).map(Order::Start).chain(received) {
                match order {
                    Order::Start(node) => {
                        let started = spawn(files.path(), &known, &sql[node], node);
                        children[node] = started
                            .inspect_err(|error| {
                                say(format_args!("could not start a process: {error:#}"))
                            })
                            .ok();
                    }
                    Order::Kill(node) => kill(&mut children[node]),
                    Order::StopAll => break,
                }
            }
            children.iter_mut().for_each(kill);
        })?;
        Ok(Nodes { directory, addresses, orders, parent: Mutex::new(Some(parent)) })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn join_list(&self) -> String {
        self.addresses.join(",")
    }

    /// Creates the cluster, with one shard for each node.
    pub async fn init(&self) -> Result<()> {
        init::run(InitConfig::local(self.addresses[0].clone(), N_NODES as u32)).await
    }

    /// Returns the position of the node at an address.
    pub fn find(&self, address: &str) -> Option<usize> {
        self.addresses.iter().position(|it| it == address)
    }

    pub fn kill(&self, node: usize) {
        let _ = self.orders.send(Order::Kill(node));
    }

    pub fn restart(&self, node: usize) {
        let _ = self.orders.send(Order::Start(node));
    }

    /// Kills all processes and deletes their data.
    pub fn stop(&self) {
        let _ = self.orders.send(Order::StopAll);
        let _ = self.parent.lock().take().map(JoinHandle::join);
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.stop();
    }
}

fn kill(child: &mut Option<Child>) {
    if let Some(mut child) = child.take() {
        // It may have exited already.
        let _ = child.kill().and_then(|()| child.wait());
    }
}

fn spawn(directory: &Path, addresses: &[String], sql: &str, node: usize) -> Result<Child> {
    let name = NAMES[node];
    let log =
        File::options().create(true).append(true).open(directory.join(format!("{name}.log")))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["node", "--join", &addresses.join(","), "--cluster-listen", &addresses[node]]);
    command.args(["--name", name, "--zone", &format!("zone-{}", node + 1), "--data-dir", name]);
    command.args(["--listen", sql, "--http", "off"]).current_dir(directory);
    for (name, _) in
        std::env::vars_os().filter(|it| it.0.as_encoded_bytes().starts_with(b"CORTEX_"))
    {
        command.env_remove(name);
    }
    command.env_remove("POSTGRES_PASSWORD");
    // In a group of its own, a child does not receive the Ctrl-C of the terminal.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    end_with_parent(&mut command);
    Ok(command.spawn()?)
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has no parent-death signal")]
fn end_with_parent(command: &mut Command) {
    // SAFETY: `prctl` is async-signal-safe, and the closure allocates nothing.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            Ok(())
        })
    };
}

#[cfg(not(target_os = "linux"))]
fn end_with_parent(_: &mut Command) {}
