//! Answers `removal_ages`.

use cortex_shard_api::{
    ShardError, StorageId, client::Key, removals::RemovalAges, row::apart::SkippedColumns,
};

use super::gate::Admitted;
use crate::txn::snapshot::ReadView;

impl Admitted<'_> {
    pub(super) async fn removal_ages(
        &self,
        storage: StorageId,
        key: Vec<u8>,
    ) -> Result<RemovalAges, ShardError> {
        let (newest, key) =
            (ReadView::pin(self.core.published.load_full(), None, 0), Key::from(key));
        let row = (!key.is_empty()).then(|| newest.skipping(SkippedColumns::ALL).stored_row(&key));
        let row = row.transpose().map_err(|error| self.core.storage_error(error))?.flatten();
        Ok(self.core.removals.ages(storage, &key, row.map(|it| it.version)))
    }
}
