//! Open snapshots, and the view that each request reads.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    LogIndex, ShardError, ShardId, SnapshotId, TableDescriptor,
    client::RequestContext,
    isolation::{Base, CopyVersion, RecentSnapshot, RecentState},
};

use super::{SNAPSHOTS_MAX, Shard};
use crate::{
    reference_copies, row_changes,
    txn::{Txn, TxnBase, read_set::ReadSet, snapshot::ReadView},
};

/// An open snapshot.
#[derive(Clone)]
pub(super) struct Lease {
    view: ReadView,
    /// The tenure in which it was opened.
    tenure: u64,
    _reader: Arc<Instant>,
}

impl Shard {
    pub(super) fn open_lease(
        &self,
        context: &RequestContext,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        let tenure = self.core.replica_state.tenure();
        let mut view = self.view(&RequestContext { snapshot: None, ..context.clone() })?;
        if context.tracks_reads {
            let (published, watch) = self.core.history.watch(&self.core.published);
            view = ReadView::pin(published, None, context.statement_micros)
                .tracked_in(ReadSet::new(watch))
                .checking(context.rekey_check);
        }
        for table in tables {
            self.check_version(&view, table)?;
            view.check_rekeys(table)?;
        }
        self.add_lease(view.checking(None), tenure)
    }

    pub(super) fn open_recent_lease(
        &self,
        context: &RequestContext,
        state: RecentState,
    ) -> Result<RecentSnapshot, ShardError> {
        self.check_open()?;
        self.core.expiring.hear(context.statement_micros);
        let tenure = self.core.replica_state.tenure();
        let (published, age, cursor) = match state {
            RecentState::Aged(age) => {
                let (published, age) = self.core.published.recent(tenure, age);
                (published, age, None)
            }
            RecentState::Stamped(stamp) => {
                let (published, cursor) = row_changes::read::state_at(&self.core, tenure, stamp)?;
                (published, Duration::ZERO, Some(cursor))
            }
        };
        let rekey = published.rekeys.newest();
        let view = ReadView::pin(published, None, context.statement_micros);
        let copies = self.copy_versions(&view)?.into_iter().collect();
        Ok(RecentSnapshot { id: self.add_lease(view, tenure)?, age, copies, rekey, cursor })
    }

    fn add_lease(&self, view: ReadView, tenure: u64) -> Result<SnapshotId, ShardError> {
        let mut leases = self.leases.lock();
        if leases.len() >= SNAPSHOTS_MAX {
            return Err(Shard::limit("number of open snapshots", SNAPSHOTS_MAX));
        }
        let id = SnapshotId(
            self.next_id.fetch_add(1, Ordering::Relaxed) % cortex_shard_api::client::SNAPSHOT_IDS,
        );
        leases.insert(id, Lease { view, tenure, _reader: self.readers.begin() });
        Ok(id)
    }

    /// Returns the snapshot of a transaction above READ COMMITTED.
    fn base_lease(&self, snapshot: SnapshotId) -> Result<Lease, ShardError> {
        let lease = self.leases.lock().get(&snapshot).cloned();
        lease.ok_or(ShardError::TransactionLost { shard: self.core.id })
    }

    /// Returns the view that the request reads.
    pub(crate) fn view(&self, context: &RequestContext) -> Result<ReadView, ShardError> {
        Ok(self.unchecked_view(context)?.checking(context.rekey_check))
    }

    fn unchecked_view(&self, context: &RequestContext) -> Result<ReadView, ShardError> {
        self.check_open()?;
        if context.any_replica {
            self.core.check_consistent()?;
        }
        self.core.expiring.hear(context.statement_micros);
        // Do not register a transaction that only reads here, because nothing would end it.
        let txn = context.txn.and_then(|id| self.transactions.lock().get(&id).cloned());
        if let Some(txn) = &txn {
            txn.check_tenure(&self.core)?;
        }
        if let Some(id) = context.snapshot {
            let view = self.leases.lock().get(&id).map(|lease| lease.view.clone());
            return view.ok_or_else(|| ShardError::Internal {
                shard: self.core.id,
                what: format!("snapshot {id} is not open"),
            });
        }
        if let Some(id) = context.txn {
            self.core.locks.check_doomed(id)?;
        }
        let writes = txn.as_deref().and_then(Txn::written);
        let Some(base) = context.base else {
            let published = self.core.published.load_full();
            let view = ReadView::pin(published, writes, context.statement_micros);
            return Ok(view.before(context.command));
        };
        let view =
            self.base_lease(base.snapshot)?.view.with_writes_so_far(writes).before(context.command);
        Ok(match &txn {
            Some(txn) => self.without_outdated(view, txn),
            None => view,
        })
    }

    /// Excludes the tables that the transaction has indexed or rewritten from newer rows than its
    /// snapshot shows.
    fn without_outdated(&self, view: ReadView, txn: &Txn) -> ReadView {
        let mut tables = txn.state.lock().rebuilt.clone();
        tables.retain(|table| self.core.history.has_changed(*table, view.applied()));
        view.excluding(tables)
    }

    /// Gives a transaction its snapshot, before it writes or locks.
    pub(crate) fn attach_base(&self, txn: &Txn, base: Option<Base>) -> Result<(), ShardError> {
        let Some(Base { snapshot, validates }) = base.filter(|_| txn.base.get().is_none()) else {
            return Ok(());
        };
        let lease = self.base_lease(snapshot)?;
        // The commits of another leader are not in the history.
        if lease.tenure != txn.tenure {
            return Err(ShardError::TransactionLost { shard: self.core.id });
        }
        if validates && lease.view.reads().is_none() {
            let what = format!("snapshot {snapshot} does not track its reads");
            return Err(ShardError::Internal { shard: self.core.id, what });
        }
        let view = lease.view.with_live_writes(&txn.writes);
        txn.base.get_or_init(|| TxnBase { view, validates });
        Ok(())
    }

    /// Answers `read_copies`.
    pub(super) fn copy_version(
        &self,
        snapshot: SnapshotId,
        source: ShardId,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<CopyVersion, ShardError> {
        let view = self.base_lease(snapshot)?.view;
        for table in tables {
            view.begin_reading(table)?;
            view.note_table(table);
        }
        let unchanged = CopyVersion { first: LogIndex(0), last: LogIndex(0) };
        Ok(self.copy_versions(&view)?.remove(&source).unwrap_or(unchanged))
    }

    fn copy_versions(&self, view: &ReadView) -> Result<BTreeMap<ShardId, CopyVersion>, ShardError> {
        let positions = reference_copies::positions(self.core.id, view.committed());
        let mut positions = positions.map_err(|error| self.core.storage_error(error))?;
        positions.entry(self.core.id).or_default();
        let versions = positions.into_iter().map(|(source, first)| {
            let last = if source == self.core.id { view.applied() } else { first };
            (source, CopyVersion { first, last })
        });
        Ok(versions.collect())
    }
}
