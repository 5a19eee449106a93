//! The keys of the recently changed rows of a database, in the memory of one gateway.
//!
//! One temporary slot feeds it for all devices. LSNs are the same on every gateway, so a device's
//! cursor is valid in any window that reaches back to it. An older device compares its tables.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_cluster::{
    changes::{ChangeStream, Event, NewSlot, Slot},
    clock::now_micros,
};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Oid,
    changes::{Relation, RowChange},
    client::RequestContext,
    ids::Lsn,
    value::ValueSettings,
};
use cortex_sync::protocol::Key;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::Caller;
use crate::{
    session::shared::Gateway,
    sync::connection::{Connection, text_settings, to_text},
};

/// Holds about 400,000 changes.
const BYTES_MAX: usize = 64 << 20;

/// The memory of an entry besides the text of its keys.
const ENTRY_BYTES: usize = 150;

/// The slot costs each shard a heartbeat, so it ends without devices.
const IDLE_MAX: Duration = Duration::from_secs(24 * 3600);

const POLL_WAIT: Duration = Duration::from_secs(1);
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
const CATCH_UP_WAIT: Duration = Duration::from_secs(30);

/// The most entries that one request looks at.
const SCANNED_MAX: usize = 100_000;

/// One changed row. It has two keys if its key has changed.
#[derive(Clone)]
pub(super) struct Entry {
    pub lsn: Lsn,
    pub leaf: Oid,
    pub keys: Vec<Key>,
}

impl Entry {
    fn n_bytes(&self) -> usize {
        ENTRY_BYTES + self.keys.iter().flatten().map(String::len).sum::<usize>()
    }
}

pub(super) struct Window {
    state: Mutex<State>,
    /// The end of the last whole transaction. The sender is gone once the feed has stopped.
    end: watch::Receiver<Lsn>,
}

struct State {
    /// The window has all changes from here on.
    start: Lsn,
    entries: VecDeque<Entry>,
    n_bytes: usize,
    used_at: Instant,
}

/// The entries from a cursor on.
pub(super) struct Page {
    pub entries: Vec<Entry>,
    pub next: Lsn,
    pub has_more: bool,
}

impl Window {
    /// Returns the database's window, if it has one.
    pub async fn existing(caller: &Caller) -> Option<Arc<Window>> {
        caller.gateway.sync.windows.lock().await.get(&caller.database).cloned()
    }

    /// Returns the database's window, and starts one if none is fed.
    pub async fn of(caller: &Caller) -> Result<Arc<Window>, PgError> {
        let Caller { gateway, database, .. } = caller;
        let mut windows = gateway.sync.windows.lock().await;
        windows.retain(|_, it| it.end.has_changed().is_ok());
        if let Some(window) = windows.get(database) {
            window.state.lock().used_at = Instant::now();
            return Ok(window.clone());
        }
        let own = Connection::own(gateway, *database)?;
        let new = NewSlot {
            name: format!("cortex_sync_{:016x}", rand::random::<u64>()),
            plugin: "sync".to_owned(),
            database: *database,
            is_temporary: true,
            needs_snapshot: false,
            bytes_max: own.session.settings.slot_bytes_max(),
        };
        let context =
            RequestContext { statement_micros: now_micros(), ..own.session.request_base() };
        let process_id = own.session.functions.process_id;
        own.close().await;
        let (slot, _) = Slot::create(&gateway.store, new, process_id, &context).await?;
        let start = slot.confirmed_lsn();
        let (stream, (sender, end)) = (slot.stream(start).await?, watch::channel(start));
        let state = State { start, entries: VecDeque::new(), n_bytes: 0, used_at: Instant::now() };
        let window = Arc::new(Window { state: Mutex::new(state), end });
        windows.insert(*database, window.clone());
        let (fed, gateway) = (window.clone(), Arc::downgrade(gateway));
        tokio::spawn(async move {
            let result = fed.feed(gateway, slot.database(), stream, sender).await;
            fed.state.lock().clear();
            if let Err(error) = result.and(slot.remove().await) {
                tracing::warn!(%error, "could not read the changes for devices");
            }
        });
        Ok(window)
    }

    async fn feed(
        &self,
        gateway: Weak<Gateway>,
        database: Oid,
        mut stream: ChangeStream,
        end: watch::Sender<Lsn>,
    ) -> Result<(), PgError> {
        let mut saved_at = Instant::now();
        while let Some(catalog) = gateway.upgrade().map(|it| it.catalog_of(database))
            && catalog.publications.values().any(|it| it.is_sync && it.database == database)
            && self.state.lock().used_at.elapsed() < IDLE_MAX
        {
            let settings = text_settings(&catalog);
            while let Some(event) = stream.next()? {
                if let Event::Row { lsn, relation, change, .. } = event
                    && !relation.published.sync_key.is_empty()
                {
                    let keys = changed_keys(&relation, &change, &settings);
                    self.state.lock().push(Entry { lsn, leaf: relation.oid, keys });
                }
                tokio::task::consume_budget().await;
            }
            end.send_replace(stream.lsn());
            stream.confirm(stream.lsn());
            if saved_at.elapsed() >= SAVE_INTERVAL {
                saved_at = Instant::now();
                // The window must outlast a failover of the meta shard.
                if let Err(error) = stream.save().await {
                    tracing::debug!(%error, "could not save the slot for devices");
                }
            }
            stream.fill(POLL_WAIT).await?;
        }
        Ok(())
    }

    pub async fn wait_for(&self, lsn: Lsn) -> Result<(), PgError> {
        let mut end = self.end.clone();
        if timeout(CATCH_UP_WAIT, end.wait_for(|it| *it >= lsn)).await.is_ok_and(|it| it.is_ok()) {
            return Ok(());
        }
        Err(PgError::new(SqlState::CANNOT_CONNECT_NOW, "could not read the newest changes")
            .with_hint("Look at cortex.problems on the cluster, and retry."))
    }

    /// Returns a cursor for a device that reads its rows after this call.
    pub fn newest(&self) -> Lsn {
        let end = *self.end.borrow();
        end.max(self.state.lock().start)
    }

    /// Returns `None` if changes after the cursor are no longer known.
    pub fn page(&self, cursor: Lsn, limit: usize, keeps: impl Fn(Oid) -> bool) -> Option<Page> {
        let (end, state) = (*self.end.borrow(), self.state.lock());
        // The entries of a window that is no longer fed are gone.
        if cursor < state.start || self.end.has_changed().is_err() {
            return None;
        }
        let first = state.entries.partition_point(|it| it.lsn < cursor);
        let mut page = Page { entries: Vec::new(), next: end.max(cursor), has_more: false };
        for (at, entry) in state.entries.range(first..).take_while(|it| it.lsn < end).enumerate() {
            if page.entries.len() == limit || at == SCANNED_MAX {
                (page.next, page.has_more) = (entry.lsn, true);
                break;
            }
            page.entries.extend(keeps(entry.leaf).then(|| entry.clone()));
        }
        Some(page)
    }
}

impl State {
    fn push(&mut self, entry: Entry) {
        self.n_bytes += entry.n_bytes();
        self.entries.push_back(entry);
        while self.n_bytes > BYTES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.n_bytes -= oldest.n_bytes();
            self.start = Lsn(oldest.lsn.0 + 1);
        }
    }

    fn clear(&mut self) {
        (self.entries, self.n_bytes) = (VecDeque::new(), 0);
    }
}

fn changed_keys(relation: &Relation, change: &RowChange, settings: &ValueSettings) -> Vec<Key> {
    let key_of = |row: &Vec<_>| {
        let text = |at: &usize| {
            let column = relation.columns.iter().find(|it| it.position == *at)?;
            to_text(row.get(*at)?, column.ty.ty, settings)
        };
        relation.published.sync_key.iter().map(text).collect::<Option<Key>>()
    };
    let mut keys = Vec::from_iter(change.old.iter().chain([&change.new]).filter_map(key_of));
    keys.dedup();
    keys.shrink_to_fit();
    keys
}
