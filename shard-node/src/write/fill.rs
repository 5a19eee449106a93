//! Fills indexes in small transactions while writers maintain them; see `WriteOp::FillIndexes`.

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ShardError, client::WriteOutcome, descriptor::IndexState, row::apart::SkippedColumns,
};

use super::{
    constraints::{add_entries, index_violation},
    statement::Statement,
};
use crate::txn::locks::LockMode;

impl Statement<'_> {
    pub(super) async fn fill_indexes(
        &self,
        mut keys: Vec<Bytes>,
    ) -> Result<WriteOutcome, ShardError> {
        let (table, mut skipped) = (self.table, Vec::new());
        keys.iter().try_for_each(|key| self.check_owner(table, key))?;
        // Two fills of one row would both count its entry, so the lock must conflict with itself.
        let mode = LockMode::NoKeyUpdate;
        if keys.len() > 1 {
            self.wait_outside(table.oid, &keys).await?;
            let (locks, mark) = (&self.shard.core.locks, self.context.mark);
            let taken = locks.acquire_free(self.txn.id, mark, mode, &keys)?;
            for position in taken.into_iter().rev() {
                skipped.push(vec![Datum::Bytea(keys.swap_remove(position)[..].into())]);
            }
        }
        self.lock_keys(table.oid, keys.clone(), mode).await?;
        let pending = || table.stored_indexes().filter(|(_, it)| it.state == IndexState::WriteOnly);
        let unindexed =
            SkippedColumns::ALL.except(pending().flat_map(|(_, it)| it.input_columns()));
        let newest = || self.view().skipping(unindexed);
        let (mut view, mut affected) = (newest(), 0);
        let is_alone = keys.len() == 1 && skipped.is_empty();
        for key in &keys {
            // An expired row has its entries until it is deleted.
            let Some(stored) = self.storage(view.stored_row(key))? else { continue };
            let row = self.decode(table, &stored)?;
            let mut entries = Vec::new();
            for (position, _) in pending() {
                add_entries(&mut entries, table, position, &row, key, &self.eval)?;
            }
            for entry in entries {
                let index = &table.indexes[entry.index];
                if let Some(claim) = entry.claim.clone() {
                    let (locks, claims) = (&self.shard.core.locks, vec![claim]);
                    if !is_alone
                        && !locks
                            .acquire_free(self.txn.id, self.context.mark, mode, &claims)?
                            .is_empty()
                    {
                        skipped.push(vec![Datum::Bytea(key[..].into())]);
                        break;
                    }
                    self.lock_keys(table.oid, claims, mode).await?;
                    view = newest();
                }
                match self.storage(view.index_entry(&entry.key))? {
                    Some(other) if entry.is_unique() && other != entry.value => {
                        return Err(index_violation(table, index, &row, &self.eval));
                    }
                    Some(_) => {}
                    None => {
                        self.put_entry(table, &entry)?;
                        affected += 1;
                    }
                }
            }
        }
        Ok(WriteOutcome::Done { affected, rows: skipped })
    }
}
