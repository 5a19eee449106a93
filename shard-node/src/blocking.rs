//! Runs blocking work off the async threads, except in a simulation, which has only one thread.

use std::cell::Cell;

use tokio::task::JoinHandle;

thread_local! {
    /// Set by `simulation::enter`.
    pub(crate) static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

/// Runs blocking work on a thread of tokio's pool, or as a task in a simulation.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    spawn(Box::new(work))
}

/// Takes a box, because tokio compiles its tasks again for each type of closure.
fn spawn<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>) -> JoinHandle<T> {
    match IS_SIMULATED.get() {
        true => tokio::spawn(async move { work() }),
        false => tokio::task::spawn_blocking(work),
    }
}
