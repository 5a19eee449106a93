//! Lets an SQL function block on a future. Plans may call functions on tokio's worker threads.

use std::{
    sync::mpsc::{Receiver, RecvTimeoutError},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use cortex_functions::session::Stop;
use cortex_limits::{in_place, simulation};
use tokio::runtime::Handle;

/// Maximum time that the wait continues after its statement has ended.
const SLICE: Duration = Duration::from_millis(20);

/// Waits for a future and returns its result. Returns `None` and drops the future on timeout or if
/// the statement has ended.
///
/// A future that is ready at once, as with an embedded shard, returns directly. Otherwise the wait
/// lasts at most `limit`, by the thread's own clock. The runtime's timers would stop if all its
/// threads waited here.
///
/// The future is unconstrained. The task's cooperative budget is not renewed during the wait, and
/// an exhausted budget would leave every channel pending forever.
pub fn wait_for<T: Send + 'static>(
    answer: impl Future<Output = T> + Send + 'static,
    limit: Option<Duration>,
    stop: &Stop,
) -> Option<T> {
    let mut answer = Box::pin(tokio::task::unconstrained(answer));
    if let Poll::Ready(answer) = answer.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        return Some(answer);
    }
    let Ok(runtime) = Handle::try_current() else {
        return Some(futures::executor::block_on(answer));
    };
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let task = runtime.spawn(async move {
        let _ = sender.send(answer.await);
    });
    let until = limit.map(|limit| Instant::now() + limit);
    let wait = || loop {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let is_over = left == Some(Duration::ZERO) || stop.is_set();
        let slice = if is_over { Duration::ZERO } else { left.unwrap_or(SLICE).min(SLICE) };
        match receive(&receiver, slice) {
            Ok(answer) => return Some(answer),
            Err(RecvTimeoutError::Timeout) if !is_over => {}
            Err(_) => return None,
        }
    };
    // This thread's next task may be the one just spawned, or the one that reads the response.
    let received = in_place(wait);
    if received.is_none() {
        task.abort();
    }
    received
}

/// Blocks until the answer arrives or `limit` has passed. A simulation has only this thread, so it
/// takes a step instead.
fn receive<T>(receiver: &Receiver<T>, limit: Duration) -> Result<T, RecvTimeoutError> {
    match simulation::system() {
        None => receiver.recv_timeout(limit),
        Some(system) if system.block() => receiver.recv_timeout(Duration::ZERO),
        Some(_) => Err(RecvTimeoutError::Disconnected),
    }
}
