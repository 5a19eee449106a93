//! Runs blocking work on a runtime thread while another thread serves its connections.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs a step that blocks the current thread for a long time.
pub fn in_place<T>(step: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(step),
        _ => step(),
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_thread_does_other_work_meanwhile() {
        let (sender, receiver) = mpsc::channel();
        tokio::spawn(async move { sender.send("other work") });
        let received = in_place(|| receiver.recv_timeout(Duration::from_secs(30)));
        assert_eq!(received, Ok("other work"));
    }

    #[tokio::test]
    async fn one_thread_alone_does_it_too() {
        assert_eq!(in_place(|| 1), 1);
    }
}
