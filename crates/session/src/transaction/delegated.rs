//! The parts of a transaction that travel to a delegate and back (docs/adr/0050).

use std::collections::BTreeSet;

use cortex_shard_api::{Oid, ShardId, StorageId, TxnId};
use serde::{Deserialize, Serialize};

use super::{Block, ConstraintModes, Savepoint, Transaction};

/// What a delegate must know besides the ID, the mark and the start time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LentTransaction {
    is_explicit: bool,
    has_other_shards: bool,
    part: Option<Part>,
    has_undone: bool,
    constraints: ConstraintModes,
}

/// The work of a delegate that runs beside those of other shards.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Part {
    /// One statement, which ignores the rows of all other shards.
    OfRows(ShardId),
    OfPipeline,
}

/// What a delegate has added to the transaction.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReturnedTransaction {
    mark: u32,
    pub n_writes: u64,
    has_undone: bool,
    put_off: BTreeSet<Oid>,
    updated: Vec<StorageId>,
    deleted: Vec<StorageId>,
}

impl ReturnedTransaction {
    /// Keeps only the marks of an attempt that is undone.
    pub(crate) fn undone(self) -> ReturnedTransaction {
        ReturnedTransaction { mark: self.mark, has_undone: true, ..ReturnedTransaction::default() }
    }
}

/// The place of a savepoint among the statements of a delegate.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PassedSavepoint {
    mark: u32,
    /// The delegate's writes before the savepoint.
    n_writes: u64,
}

/// What a transaction had written before the last delegate returned it.
#[derive(Clone, Copy, Debug)]
pub(super) struct BeforeReturn {
    shard: ShardId,
    n_writes: u64,
    last_written: Option<ShardId>,
}

impl Transaction {
    /// In a delegate, takes the marks that `savepoint` would take.
    pub(crate) fn pass_savepoint(&mut self) -> PassedSavepoint {
        let mark = self.next_mark();
        self.next_mark();
        PassedSavepoint { mark, n_writes: self.n_writes() }
    }

    /// Moves the newest savepoint before the later statements that a delegate has already run.
    pub(crate) fn backdate_savepoint(&mut self, passed: PassedSavepoint) {
        let Some(Savepoint { point, .. }) = self.savepoints.last_mut() else { return };
        point.mark = passed.mark;
        if let Some(before) = self.before_return {
            point.writes.insert(before.shard, before.n_writes + passed.n_writes);
            if passed.n_writes == 0 {
                point.last_written = before.last_written;
            }
        }
    }

    pub(crate) fn lend_to(&self, shard: ShardId) -> LentTransaction {
        LentTransaction {
            is_explicit: self.block == Block::Explicit,
            has_other_shards: self.touches_another(shard),
            part: None,
            has_undone: self.has_undone,
            constraints: self.constraints.clone(),
        }
    }

    pub(crate) fn lend_part(&self, shard: ShardId, part: Part) -> LentTransaction {
        LentTransaction { part: Some(part), has_other_shards: true, ..self.lend_to(shard) }
    }

    /// Returns the transaction as a delegate sees it. `touched` is its shard, if that knows the
    /// transaction.
    pub(crate) fn borrowed(
        lent: LentTransaction,
        touched: Option<ShardId>,
        (id, mark, started_micros): (TxnId, u32, i64),
    ) -> Transaction {
        let block = if lent.is_explicit { Block::Explicit } else { Block::Implicit };
        Transaction {
            mark,
            touched: touched.into_iter().collect(),
            has_other_shards: lent.has_other_shards,
            part: lent.part,
            has_undone: lent.has_undone,
            constraints: lent.constraints,
            ..Transaction::new(id, block, started_micros)
        }
    }

    /// False if the transaction has state that only its commit in this process can use.
    pub(crate) fn can_return(&self) -> bool {
        self.triggers.is_empty()
            && self.relied_on.is_empty()
            && !self.needs_order()
            && self.order.is_empty()
    }

    /// True if a delegate's commit would leave nothing for the gateway to commit or check.
    pub(crate) fn is_untouched(&self) -> bool {
        self.touched.is_empty() && self.put_off.is_empty() && self.can_return()
    }

    pub(crate) fn to_return(&self) -> ReturnedTransaction {
        let storages = |all: &BTreeSet<(ShardId, StorageId)>| all.iter().map(|it| it.1).collect();
        ReturnedTransaction {
            mark: self.mark,
            n_writes: self.n_writes(),
            has_undone: self.has_undone,
            put_off: self.put_off.clone(),
            updated: storages(&self.updated_on),
            deleted: storages(&self.deleted_on),
        }
    }

    /// `is_open` is false if the shard no longer knows the transaction.
    pub(crate) fn take_back(&mut self, shard: ShardId, is_open: bool, it: ReturnedTransaction) {
        self.mark = self.mark.max(it.mark);
        let n_writes = self.writes.get(&shard).copied().unwrap_or(0);
        self.before_return =
            Some(BeforeReturn { shard, n_writes, last_written: self.last_written });
        if !is_open {
            self.touched.remove(&shard);
            return;
        }
        self.has_undone |= it.has_undone;
        self.put_off.extend(it.put_off);
        self.updated_on.extend(it.updated.into_iter().map(|storage| (shard, storage)));
        self.deleted_on.extend(it.deleted.into_iter().map(|storage| (shard, storage)));
        if it.n_writes > 0 {
            *self.writes.entry(shard).or_default() += it.n_writes;
            self.last_written = Some(shard);
        }
    }
}
