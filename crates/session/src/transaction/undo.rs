//! Undoes the writes of a transaction since a statement, an attempt or a savepoint began.

use std::collections::BTreeMap;

use cortex_cluster::Shards;
use cortex_errors::PgError;
use cortex_shard_api::ShardId;
use futures::future::join_all;

use super::Transaction;
use crate::{cross_shard::PendingChecks, routines::triggers::undo_deferred};

/// A state to which a transaction can return. The default is its beginning.
#[derive(Clone, Debug, Default)]
pub(crate) struct UndoPoint {
    /// The first mark that is undone.
    pub(super) mark: u32,
    pub(super) writes: BTreeMap<ShardId, u64>,
    pub(super) last_written: Option<ShardId>,
}

impl Transaction {
    /// Returns the point before the next mark.
    pub fn undo_point(&self) -> UndoPoint {
        let (writes, last_written) = (self.writes.clone(), self.last_written);
        UndoPoint { mark: self.mark + 1, writes, last_written }
    }

    /// Takes the next mark, and returns the point before it.
    pub fn begin_attempt(&mut self) -> UndoPoint {
        let point = self.undo_point();
        self.next_mark();
        point
    }

    /// Undoes everything since the point, on every shard.
    pub async fn undo(&mut self, point: UndoPoint, shards: &Shards) -> Result<(), PgError> {
        undo_deferred(&mut self.triggers, point.mark);
        self.undo_checks(point.mark);
        self.undo_on_shards(point.mark, shards).await?;
        // A shard whose writes are all undone cannot make the commit partial.
        (self.writes, self.last_written) = (point.writes, point.last_written);
        Ok(())
    }

    /// Like `undo`, if the transaction has only taken row locks since the mark.
    pub async fn undo_on_shards(&self, mark: u32, shards: &Shards) -> Result<(), PgError> {
        let undone = self.clients(shards)?;
        let undone = undone.iter().map(|client| client.rollback_to(self.id, mark));
        for result in join_all(undone).await {
            result?;
        }
        Ok(())
    }

    /// Forgets the remote checks of the writes with this mark or a later one.
    pub(super) fn undo_checks(&mut self, mark: u32) {
        (self.checks, self.has_undone) = (PendingChecks::default(), true);
        self.never_waits = false;
        self.order.undo(mark);
        self.preferred_order.undo(mark);
        self.order_of_moves.undo(mark);
        self.order_of_stream.undo(mark);
        self.cursor_moves.undo(mark);
        self.rekeyed.retain(|_, first| *first < mark);
        self.saved_rows.retain(|it| it.0 < mark);
    }
}
