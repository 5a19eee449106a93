//! Support for running shards in a deterministic simulation.
//!
//! A simulation calls [`enter`] on its thread. Shards that open on that thread start no threads of
//! their own, and their files go through the simulation's [`Disk`].

use std::{cell::OnceCell, io, path::Path, rc::Rc, sync::Arc};

use tokio::task::JoinHandle;

use crate::log::LogFiles;

/// The disks of a simulation.
pub trait Disk {
    /// Opens a directory of the file system, and creates it if it is missing.
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn LogFiles>>;
}

thread_local! {
    static DISK: OnceCell<Rc<dyn Disk>> = const { OnceCell::new() };
}

/// Simulates all shards that this thread opens from now on. Only a thread's first call counts.
pub fn enter(disk: Rc<dyn Disk>) {
    DISK.with(|current| drop(current.set(disk)));
}

/// Returns the disks of the simulation that runs on this thread.
pub(crate) fn disk() -> Option<Rc<dyn Disk>> {
    DISK.with(|current| current.get().cloned())
}

/// Runs blocking work on a thread of tokio's pool, or as a task in a simulation.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match disk() {
        Some(_) => tokio::spawn(async move { work() }),
        None => tokio::task::spawn_blocking(work),
    }
}
