//! The logical replication connections of a gateway, as `pg_stat_replication` shows them.

use std::{collections::BTreeMap, sync::Arc};

use cortex_session_api::replication::StandbyStatus;
use parking_lot::Mutex;

/// `max_wal_senders`. Each stream buffers changes of every shard.
pub const SENDERS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SenderState {
    /// The connection does not stream.
    #[default]
    Startup,
    Catchup,
    Streaming,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    pub state: SenderState,
    pub sent: u64,
    /// The client's last status update, and the time of its arrival.
    pub reply: Option<(StandbyStatus, i64)>,
}

/// The progress of each connection, by process ID.
#[derive(Clone, Debug, Default)]
pub struct Senders(Arc<Mutex<BTreeMap<i32, Progress>>>);

impl Senders {
    /// Returns `None` if the gateway has `SENDERS_MAX` connections.
    pub fn register(&self, process_id: i32) -> Option<Sender> {
        let mut all = self.0.lock();
        (all.len() < SENDERS_MAX).then(|| {
            all.insert(process_id, Progress::default());
            Sender { senders: self.clone(), process_id }
        })
    }

    pub(crate) fn get(&self, process_id: i32) -> Option<Progress> {
        self.0.lock().get(&process_id).copied()
    }
}

/// The entry of one connection. Dropping it removes the entry.
#[derive(Debug)]
pub struct Sender {
    senders: Senders,
    process_id: i32,
}

impl Sender {
    pub fn update(&self, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = self.senders.0.lock().get_mut(&self.process_id) {
            change(progress);
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.senders.0.lock().remove(&self.process_id);
    }
}
