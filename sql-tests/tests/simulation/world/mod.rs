//! The simulated operating system: time, randomness, processes, network and disks.
//!
//! Time passes in steps of a few milliseconds. A step delivers the packets that are due, runs the
//! tokio runtime of each process up to the end of the step, and then polls the simulation's own
//! tasks. A packet therefore arrives in the next step at the earliest.

pub mod clock;
pub mod disk;
pub mod history;
pub mod network;
pub mod process;
pub mod publisher;
pub mod random;
pub mod tasks;

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use anyhow::Result;
use tokio::sync::Notify;

use self::{
    network::Network,
    process::{Layout, Process},
    tasks::Tasks,
};

/// Lengths of a step in milliseconds: while packets are in flight, and while nothing happens.
const BUSY_STEP: std::ops::Range<u64> = 1..5;
const IDLE_STEP: std::ops::Range<u64> = 10..30;

/// Every wait of a scenario has a shorter limit of its own.
const RUN_TIME_MAX: Duration = Duration::from_secs(900);

/// The seed under which the cluster is set up.
const SETUP_SEED: u64 = u64::MAX;

pub struct World {
    processes: Vec<Process>,
    network: RefCell<Network>,
    tasks: Tasks,
    is_over: Cell<bool>,
}

thread_local! {
    static WORLD: OnceCell<&'static World> = const { OnceCell::new() };
}

/// Turns the current thread into a simulation. No process is started yet.
pub fn create(layout: Layout) -> Result<&'static World> {
    clock::set(Duration::ZERO);
    random::reseed(SETUP_SEED)?;
    history::begin()?;
    history::capture();
    cortex_shard_rpc::network::enter(Arc::new(network::Sockets));
    cortex_pg_client::simulate(publisher::connect);
    cortex_shard_node::simulation::enter(Rc::new(disk::Disks));
    cortex_gateway::simulation::enter(Rc::new(System));
    let world = World {
        processes: process::topology(layout),
        network: RefCell::default(),
        tasks: Tasks::default(),
        is_over: Cell::new(false),
    };
    Ok(WORLD.with(|current| *current.get_or_init(|| Box::leak(Box::new(world)))))
}

pub fn get() -> &'static World {
    WORLD.with(|world| *world.get().expect("the thread runs a simulation"))
}

impl World {
    /// Runs until `scenario` has ended or an invariant is violated.
    pub fn run(&'static self, scenario: impl Future<Output = Result<()>> + 'static) {
        self.is_over.set(false);
        tasks::spawn(async {
            match tasks::timeout(RUN_TIME_MAX, scenario).await {
                Some(Ok(())) => {}
                Some(Err(error)) => history::violation(format_args!("{error:#}")),
                None => history::violation("the scenario does not end"),
            }
            self.is_over.set(true);
        });
        while self.step() {}
    }

    /// Takes one step. Returns false once the run is over.
    fn step(&'static self) -> bool {
        if self.is_over.get() || history::has_violation() {
            return false;
        }
        let is_busy = self.network.borrow_mut().deliver() | self.tasks.were_polled();
        let start = clock::now();
        let end = start + random::millis(if is_busy { BUSY_STEP } else { IDLE_STEP });
        for process in &self.processes {
            clock::set(start);
            process.run_until(end);
        }
        clock::set(end);
        self.tasks.poll();
        true
    }
}

struct System;

impl cortex_gateway::simulation::System for System {
    fn say(&self, line: &str) {
        history::say(line);
    }

    fn terminate_signal(&self) -> Arc<Notify> {
        process::running().terminate_signal()
    }

    fn block(&self) -> bool {
        let process = process::running();
        let incarnation = process.incarnation();
        loop {
            if process.incarnation() != incarnation || !process::outside(|| get().step()) {
                return false;
            }
            if process.incarnation() == incarnation && process.is_scheduled() {
                return true;
            }
        }
    }
}
