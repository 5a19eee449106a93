//! Fills indexes in small transactions while writers maintain them; see `WriteOp::FillIndexes`.

use bytes::Bytes;
use cortex_shard_api::{Datum, ShardError, client::WriteOutcome, descriptor::IndexState};

use super::{constraints::entry, statement::Statement};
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
        let (view, mut affected) = (self.view(), 0);
        for key in &keys {
            // An expired row has its entries until it is deleted.
            let Some(stored) = self.storage(view.stored_row(key))? else { continue };
            let row = self.decode(table, &stored)?;
            let pending =
                table.stored_indexes().filter(|(_, it)| it.state == IndexState::WriteOnly);
            for (position, _) in pending {
                if let Some(entry) = entry(table, position, &row, key, &self.eval)?
                    && self.storage(view.index_entry(&entry.key))?.is_none()
                {
                    self.put_entry(table, &entry)?;
                    affected += 1;
                }
            }
        }
        Ok(WriteOutcome::Done { affected, rows: skipped })
    }
}
