//! Simulated processes. Each has a tokio runtime with a paused clock and without an I/O driver.
//!
//! A pause leaves the runtime out of the steps, and a kill drops it. As a service manager would,
//! the simulation restarts every process that has ended.

use std::{
    cell::{Cell, RefCell},
    fmt,
    future::poll_fn,
    net::SocketAddr,
    path::PathBuf,
    rc::Rc,
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use anyhow::Result;
use clap::{Args, FromArgMatches};
use cortex_gateway::{
    config::{ClusterNodeConfig, ClusterNodeFlags, GatewayConfig, NodeConfig},
    process,
    statement::SqlService,
};
use cortex_shard_api::{ShardId, client::ShardClient, replica::ReplicaRole};
use cortex_shard_node::Shard;
use futures::{FutureExt, future::LocalBoxFuture};
use tokio::{
    runtime::{Builder, Runtime},
    sync::Notify,
};

use super::{clock, disk::Disk, history};

/// Pause of the service manager before it restarts a process that has exited.
const RESTART_DELAY: Duration = Duration::from_secs(1);

const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Meta,
    Shard,
    Gateway,
    /// Counts as each of the other kinds.
    Node,
}

/// The processes of a simulated cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    Processes,
    Nodes,
}

pub struct Process {
    /// Position among all processes.
    pub index: usize,
    pub kind: Kind,
    /// Counts from 1 within its kind.
    pub number: usize,
    /// The flag `--replica-of` of a shard process.
    pub replica_of: Cell<Option<u32>>,
    /// True while a damaged directory is a reason to exit with an error.
    pub may_fail: Cell<bool>,
    /// The error of the wall clock. The monotonic clock has none.
    pub clock_error_seconds: Cell<i64>,
    pub(super) disk: Disk,
    is_up: Cell<bool>,
    has_power: Cell<bool>,
    /// Changes with each kill and each exit.
    incarnation: Cell<u64>,
    start_at: Cell<Duration>,
    paused_until: Cell<Duration>,
    /// Time up to which the runtime has run.
    clock: Cell<Duration>,
    runtime: RefCell<Option<Rc<Runtime>>>,
    main: RefCell<Option<LocalBoxFuture<'static, Result<()>>>>,
    terminate: RefCell<Arc<Notify>>,
    service: RefCell<Option<Arc<dyn SqlService>>>,
    replicas: RefCell<Vec<Weak<Shard>>>,
}

thread_local! {
    static CURRENT: Cell<Option<&'static Process>> = const { Cell::new(None) };
}

pub(super) fn topology(layout: Layout) -> Vec<Process> {
    let counts = match layout {
        Layout::Processes => vec![(Kind::Meta, 3), (Kind::Shard, 3), (Kind::Gateway, 2)],
        Layout::Nodes => vec![(Kind::Node, 4)],
    };
    let all = counts.into_iter().flat_map(|(kind, n)| (1..=n).map(move |number| (kind, number)));
    let process = |(index, (kind, number))| Process {
        index,
        kind,
        number,
        replica_of: Cell::new(None),
        may_fail: Cell::new(false),
        clock_error_seconds: Cell::new(0),
        disk: Disk::default(),
        is_up: Cell::new(false),
        has_power: Cell::new(true),
        incarnation: Cell::new(0),
        start_at: Cell::new(Duration::MAX),
        paused_until: Cell::default(),
        clock: Cell::default(),
        runtime: RefCell::default(),
        main: RefCell::default(),
        terminate: RefCell::default(),
        service: RefCell::default(),
        replicas: RefCell::default(),
    };
    all.enumerate().map(process).collect()
}

pub fn all() -> &'static [Process] {
    &super::get().processes
}

pub fn of_kind(kind: Kind) -> Vec<&'static Process> {
    all().iter().filter(|process| [kind, Kind::Node].contains(&process.kind)).collect()
}

/// Returns the process that leads a shard in the latest term.
pub fn leader_of(shard: ShardId) -> Option<&'static Process> {
    let term = |process: &Process| {
        let replica = process.replica(shard)?;
        (replica.role() != ReplicaRole::Follower).then(|| replica.term())
    };
    let leaders = all().iter().filter_map(|process| Some((term(process)?, process)));
    leaders.max_by_key(|(term, _)| *term).map(|(_, process)| process)
}

pub(super) fn current() -> Option<&'static Process> {
    CURRENT.get()
}

/// Returns the process whose code has called the operating system.
pub(super) fn running() -> &'static Process {
    current().expect("a process is running")
}

/// Runs code that belongs to no process.
pub(super) fn outside<T>(work: impl FnOnce() -> T) -> T {
    with_current(None, work)
}

fn with_current<T>(process: Option<&'static Process>, work: impl FnOnce() -> T) -> T {
    let before = CURRENT.replace(process);
    let result = work();
    CURRENT.set(before);
    result
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Meta => "meta",
            Kind::Shard => "shard",
            Kind::Gateway => "gateway",
            Kind::Node => "node",
        };
        write!(f, "{kind}-{}", self.number)
    }
}

impl Process {
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 7400 + self.index as u16))
    }

    pub fn data_directory(&self) -> PathBuf {
        PathBuf::from(self.to_string())
    }

    /// Returns the other processes of the same kind.
    pub fn peers(&self) -> Vec<&'static Process> {
        of_kind(self.kind).into_iter().filter(|other| other.index != self.index).collect()
    }

    pub fn is_up(&self) -> bool {
        self.is_up.get()
    }

    /// Returns the SQL side of a gateway that has started.
    pub fn service(&self) -> Option<Arc<dyn SqlService>> {
        self.service.borrow().clone().filter(|_| self.is_up())
    }

    /// Returns the open replica of a shard. The caller must not keep it across a step.
    pub fn replica(&self, shard: ShardId) -> Option<Arc<Shard>> {
        let replicas = self.replicas.borrow();
        let mut open = replicas.iter().filter_map(Weak::upgrade);
        open.rfind(|replica| self.is_up() && replica.id() == shard && !replica.is_closed())
    }

    /// Starts the process after `delay` if it is down.
    pub fn start_in(&self, delay: Duration) {
        self.start_at.set(clock::now().saturating_add(delay));
    }

    /// Sends SIGSTOP, and SIGCONT after `time`.
    pub fn pause(&self, time: Duration) {
        self.paused_until.set(clock::now() + time);
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.terminate.borrow().notify_one();
    }

    /// Sends SIGKILL, and restarts the process after `downtime`.
    pub fn kill(&self, downtime: Duration) {
        self.end(true, downtime);
    }

    /// Cuts the power: unsynced writes may be lost, and peers get no reset before the restart.
    pub fn cut_power(&self, downtime: Duration) {
        self.end(false, downtime);
    }

    /// Can be called in the middle of the process's own code, which then runs to the end of the
    /// step without any effect on its disk or on the network.
    fn end(&self, has_power: bool, downtime: Duration) {
        self.start_in(downtime);
        if self.is_up.replace(false) {
            self.incarnation.set(self.incarnation.get() + 1);
            self.has_power.set(has_power);
            self.disk.detach(has_power);
            super::get().network.borrow_mut().close_all(self, has_power);
        }
    }

    pub(super) fn has_power(&self) -> bool {
        self.has_power.get()
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.incarnation.get()
    }

    /// Whether the process has taken part in the last step and may go on.
    pub(super) fn is_scheduled(&self) -> bool {
        let now = clock::now();
        self.is_up() && self.clock.get() == now && self.paused_until.get() <= now
    }

    pub(super) fn runtime(&self) -> Option<Rc<Runtime>> {
        self.runtime.borrow().clone().filter(|_| self.is_up())
    }

    pub(super) fn terminate_signal(&self) -> Arc<Notify> {
        self.terminate.borrow().clone()
    }

    pub(super) fn add_replica(&self, shard: &Arc<Shard>) {
        self.replicas.borrow_mut().push(Arc::downgrade(shard));
    }

    /// Runs code of this process.
    pub(super) fn inside<T>(&'static self, work: impl FnOnce() -> T) -> T {
        with_current(Some(self), work)
    }

    /// Runs the process's part of a step.
    pub(super) fn run_until(&'static self, end: Duration) {
        let now = clock::now();
        if !self.is_up() {
            self.inside(|| self.free_memory());
            if self.start_at.get() <= now {
                self.start();
            }
        }
        let Some(runtime) = self.runtime().filter(|_| self.paused_until.get() <= now) else {
            return;
        };
        let missed = now - self.clock.replace(end);
        let step = async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            tokio::time::sleep_until(clock::instant(end)).await;
        };
        self.inside(|| runtime.block_on(step));
    }

    fn free_memory(&self) {
        let Some(runtime) = self.runtime.take() else { return };
        let entered = runtime.enter();
        drop((self.main.take(), self.service.take(), self.replicas.take()));
        drop(entered);
    }

    fn start(&'static self) {
        history::note(format_args!("{self} starts"));
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true).on_thread_unpark(clock::follow_runtime);
        let runtime = builder.build().expect("a runtime without I/O needs no resources");
        // The task only refers to `main`, which therefore need not be `Send`.
        let index = self.index;
        runtime.spawn(poll_fn(move |context| {
            let process = &all()[index];
            let polled = process.main.borrow_mut().as_mut().map(|main| main.poll_unpin(context));
            polled.map_or(Poll::Ready(()), |polled| polled.map(|result| process.exit(result)))
        }));
        self.main.replace(Some(self.main().boxed_local()));
        self.runtime.replace(Some(Rc::new(runtime)));
        self.terminate.take();
        self.clock.set(clock::now());
        self.paused_until.take();
        self.has_power.set(true);
        self.is_up.set(true);
    }

    fn exit(&self, result: Result<()>) {
        if !self.is_up() {
            return;
        }
        match result {
            Ok(()) => history::note(format_args!("{self} exits")),
            Err(error) if self.may_fail.get() => {
                history::note(format_args!("{self} exits: {error:#}"));
            }
            Err(error) => history::violation(format_args!("{self} exits: {error:#}")),
        }
        self.kill(RESTART_DELAY);
    }

    async fn run_node(&'static self) -> Result<()> {
        let join = Vec::from_iter(all()[..3].iter().map(|it| it.address().to_string())).join(",");
        let address = self.address();
        let line = format!(
            "node --join {join} --cluster-listen {address} --name {self} --data-dir {self}"
        );
        let command = ClusterNodeFlags::augment_args(clap::Command::new("node"));
        let flags =
            ClusterNodeFlags::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)?;
        let opened = process::node::open(ClusterNodeConfig::load(flags)?, address).await?;
        self.service.replace(Some(opened.service));
        self.terminate_signal().notified().await;
        (opened.stopping)().await;
        self.service.take();
        (opened.close)().await
    }

    async fn main(&'static self) -> Result<()> {
        if self.kind == Kind::Node {
            return self.run_node().await;
        }
        let metas = of_kind(Kind::Meta).into_iter().filter(|meta| meta.index != self.index);
        let join = metas.map(|meta| meta.address().to_string()).collect::<Vec<_>>().join(",");
        let listen = self.address().to_string();
        if self.kind == Kind::Gateway {
            let config = GatewayConfig {
                listen,
                advertise: None,
                join,
                read_only: false,
                health: None,
                connections_max: 100,
                tls: None,
                node_tls: None,
                shutdown_grace: SHUTDOWN_GRACE,
                initial_password: None,
            };
            let opened = process::gateway::open(config, self.address()).await?;
            self.service.replace(Some(opened.service.clone()));
            return std::future::pending().await;
        }
        let founds_cluster = self.index == 0 && self.incarnation() == 0;
        let config = NodeConfig {
            listen,
            advertise: None,
            data_dir: self.data_directory(),
            join: (!founds_cluster).then_some(join),
            replica_of: self.replica_of.get(),
            tls: None,
            shutdown_grace: SHUTDOWN_GRACE,
            initial_password: None,
        };
        match self.kind {
            Kind::Meta => process::meta::run(config).await,
            _ => process::shard::run(config).await,
        }
    }
}
