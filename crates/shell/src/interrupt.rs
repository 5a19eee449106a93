//! Turns SIGINT into a cancel request.
//!
//! A thread of its own waits for the signal, because the main thread can be blocked on a pipe. At
//! the prompt, the line editor reads Ctrl-C as a key and no signal arrives.

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use cortex_pg_client::Canceller;
use tokio::{
    runtime::Runtime,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::{
    failure::{Failure, INTERRUPTED_STATUS, Result},
    output::say,
};

#[derive(Default)]
pub(crate) struct Interrupts {
    is_pending: AtomicBool,
    /// Set while a statement runs. Locked during a cancel request, so that the next statement
    /// cannot begin and be canceled instead.
    running: Mutex<Option<Canceller>>,
}

impl Interrupts {
    /// Starts the thread. Unless `is_interactive`, a signal ends the process if no statement runs,
    /// and so does a second signal.
    pub fn listen(is_interactive: bool) -> io::Result<Arc<Interrupts>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut signals = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
        let interrupts = Arc::new(Interrupts::default());
        let shared = interrupts.clone();
        std::thread::Builder::new().name("interrupts".into()).spawn(move || {
            while runtime.block_on(signals.recv()).is_some() {
                shared.handle(&runtime, &mut signals, is_interactive);
            }
        })?;
        Ok(interrupts)
    }

    fn handle(&self, runtime: &Runtime, signals: &mut Signal, is_interactive: bool) {
        let running = self.running();
        let is_repeated = self.is_pending.swap(true, Ordering::SeqCst);
        if !is_interactive && (is_repeated || running.is_none()) {
            std::process::exit(INTERRUPTED_STATUS.into());
        }
        let Some(canceller) = running.as_ref() else { return };
        let canceled = runtime.block_on(async {
            tokio::select! {
                canceled = canceller.cancel() => canceled,
                // A server that hangs does not answer the cancel request either.
                _ = signals.recv(), if !is_interactive => {
                    std::process::exit(INTERRUPTED_STATUS.into())
                }
            }
        });
        if let Err(error) = canceled {
            say(&format!(
                "could not cancel the statement: {error}\nHINT:  Ctrl-\\ ends the shell."
            ));
        }
    }

    fn running(&self) -> MutexGuard<'_, Option<Canceller>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the connection whose statement a signal cancels.
    pub fn set_running(&self, canceller: Option<&Canceller>) {
        *self.running() = canceller.cloned();
    }

    /// Fails if a signal has arrived since `clear`.
    pub fn check(&self) -> Result<()> {
        if self.is_pending.load(Ordering::SeqCst) { Err(Failure::Interrupted) } else { Ok(()) }
    }

    pub fn clear(&self) {
        self.is_pending.store(false, Ordering::SeqCst);
    }
}
