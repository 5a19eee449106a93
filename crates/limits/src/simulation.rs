//! Support for running the processes of a cluster in a deterministic simulation.
//!
//! A simulation calls `enter` on its thread, and then replaces the operating system for signals,
//! standard error and blocking waits. Queries run on the runtime of their process. The network and
//! the disks have their own interfaces: `cortex_shard_rpc::network` and
//! `cortex_shard_node::simulation`.

use std::{cell::OnceCell, rc::Rc, sync::Arc};

use tokio::sync::Notify;

/// The operating system of the simulated process that is running.
pub trait System {
    /// Takes a line that the process writes to standard error.
    fn say(&self, line: &str);

    /// Returns the process's SIGTERM.
    fn terminate_signal(&self) -> Arc<Notify>;

    /// Runs the rest of the simulation for a moment while the caller blocks its thread. Returns
    /// false if the caller's process was killed.
    fn block(&self) -> bool;
}

thread_local! {
    static SYSTEM: OnceCell<Rc<dyn System>> = const { OnceCell::new() };
}

/// Simulates all processes that this thread runs from now on. Only a thread's first call counts.
pub fn enter(system: Rc<dyn System>) {
    SYSTEM.with(|current| drop(current.set(system)));
}

/// Returns the operating system of the simulation that runs on this thread.
pub fn system() -> Option<Rc<dyn System>> {
    SYSTEM.with(|current| current.get().cloned())
}
