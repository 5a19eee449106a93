//! The LISTEN, UNLISTEN and NOTIFY statements of a transaction, which take effect at its commit.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use cortex_shard_api::{
    ValueError, ValueErrorKind,
    notifications::{Notification, TRANSACTION_BYTES_MAX},
};
use parking_lot::Mutex;

/// The size that LISTEN and UNLISTEN count toward the limit of a transaction.
const LISTEN_BYTES: usize = 80;

#[derive(Debug)]
pub(crate) enum Action {
    Notify(Arc<Notification>),
    Listen(String),
    /// `None` stands for all channels.
    Unlisten(Option<String>),
}

impl Action {
    fn size(&self) -> usize {
        match self {
            Action::Notify(notification) => notification.size(),
            Action::Listen(_) | Action::Unlisten(_) => LISTEN_BYTES,
        }
    }
}

/// Shared with running plans, which call `pg_notify` on other threads.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The number of actions, which every statement checks without the lock.
    len: AtomicUsize,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    actions: Vec<Action>,
    distinct: HashSet<Arc<Notification>>,
    n_bytes: usize,
}

impl Outbox {
    pub fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an action. As in PostgreSQL, a transaction sends equal notifications once.
    pub fn push(&self, action: Action) -> Result<(), ValueError> {
        let mut pending = self.pending.lock();
        if matches!(&action, Action::Notify(it) if pending.distinct.contains(it)) {
            return Ok(());
        }
        if pending.n_bytes + action.size() > TRANSACTION_BYTES_MAX {
            let megabytes = TRANSACTION_BYTES_MAX >> 20;
            let message = format!("the notifications of a transaction exceed {megabytes} MB");
            return Err(ValueError::new(ValueErrorKind::LimitExceeded, message)
                .with_hint("Send them in several transactions, or store the data in a table."));
        }
        if let Action::Notify(notification) = &action {
            pending.distinct.insert(notification.clone());
        }
        pending.n_bytes += action.size();
        pending.actions.push(action);
        self.len.store(pending.actions.len(), Ordering::Release);
        Ok(())
    }

    /// Removes the actions after the first `len`, for a rollback.
    pub fn truncate(&self, len: usize) {
        if self.len() <= len {
            return;
        }
        let mut pending = self.pending.lock();
        if len == 0 {
            *pending = Pending::default();
        }
        while pending.actions.len() > len
            && let Some(action) = pending.actions.pop()
        {
            pending.n_bytes -= action.size();
            if let Action::Notify(notification) = &action {
                pending.distinct.remove(notification);
            }
        }
        self.len.store(pending.actions.len(), Ordering::Release);
    }

    pub fn take(&self) -> Vec<Action> {
        let mut pending = self.pending.lock();
        self.len.store(0, Ordering::Release);
        std::mem::take(&mut *pending).actions
    }
}
