//! Fills the directory of a global index from the entries that each shard has built.

use std::sync::Arc;

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_functions::{row_checks::index_violation, session::EvalContext};
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    client::{Access, Arbiter, RowLock, SCAN_ROWS_MAX, ScanRowsRequest, ScanSpec, StoredRow},
    cross_shard::{Claim, Tenant},
    descriptor::IndexState,
    key,
    row::apart::{self, SkippedColumns},
};

use super::{
    directory::{Claimed, Directory},
    prober::Prober,
};

/// Returns the next page of a scan, and an empty one at the end.
pub(super) async fn read_page(
    prober: &Prober,
    (shard, table): (ShardId, &Arc<TableDescriptor>),
    access: Access,
) -> Result<Vec<StoredRow>, PgError> {
    let mut limit = SCAN_ROWS_MAX;
    loop {
        let spec = ScanSpec {
            table: table.clone(),
            columns: (0..table.columns.len()).collect(),
            with_identity: true,
            access: access.clone(),
            limit: Some(limit),
            batch_rows: limit,
        };
        let request = ScanRowsRequest { context: prober.context(shard), spec, reverse: false };
        match prober.client(shard)?.scan_rows(request).await {
            Err(ShardError::LimitExceeded { .. }) if limit > 1 => limit = limit.div_ceil(8),
            rows => {
                // Shards in this process never yield, and a cancellation needs that.
                tokio::task::yield_now().await;
                return Ok(rows?);
            }
        }
    }
}

/// Returns the smallest key after `last`.
pub(crate) fn after(last: &[u8]) -> Bytes {
    [last, &[0]].concat().into()
}

impl Directory {
    /// Lists every row. Fails with 23505 if two shards have the same key. Writers may run meanwhile.
    pub(crate) async fn fill(&self, prober: &Prober) -> Result<(), PgError> {
        self.list_rows(prober, None).await
    }

    /// Like `fill`, for the rows and the entries of shards that have lost commits.
    pub(crate) async fn refill(
        mut self,
        prober: &Prober,
        damaged: &[ShardId],
    ) -> Result<(), PgError> {
        // Those shards reject the requests for a directory, and serve it as an ordinary table.
        let entries = Arc::make_mut(&mut self.entries);
        entries.primary_key_name = Some(entries.name.clone());
        self.list_rows(prober, Some(damaged)).await
    }

    async fn list_rows(&self, prober: &Prober, only: Option<&[ShardId]>) -> Result<(), PgError> {
        let mut table = TableDescriptor::clone(&self.table);
        // Shards scan only complete indexes, and their own entries are complete.
        table.indexes[self.position].state = IndexState::Public;
        let table = Arc::new(table);
        let index = &table.indexes[self.position];
        // Only the order of commits needs the tenant.
        let tenant = Tenant::of(&table, &vec![Default::default(); table.columns.len()]);
        for shard in table.shards() {
            let mut ranges = key::storage_ranges(index.storage);
            loop {
                let access = Access::IndexEntries { index: self.position, ranges: ranges.clone() };
                let mut claims = Vec::new();
                let page = read_page(prober, (shard, &table), access).await?;
                for stored in &page {
                    let entry = stored.value.slice_ref(key::split_entry(index, &stored.value)?.0);
                    ranges[0].0 = after(&entry);
                    let Some(key) = key::columns_of_entry(&table, index, &entry)? else { continue };
                    if only.is_some_and(|it| {
                        !it.contains(&shard) && !it.contains(&self.shard_of(&key))
                    }) {
                        continue;
                    }
                    let (slot, tenant) = (key::slot_of_row(&table, &stored.key).0, tenant.clone());
                    let (table, index) = (table.oid, self.position);
                    claims.push((shard, Claim { table, index, key, slot, tenant, freed_by: None }));
                }
                if page.is_empty() {
                    break;
                }
                self.claim_found(prober, claims).await?;
            }
        }
        Ok(())
    }

    /// Like `claim`, for rows that are not locked.
    async fn claim_found(
        &self,
        prober: &Prober,
        mut claims: Vec<(ShardId, Claim)>,
    ) -> Result<(), PgError> {
        while let Claimed::Duplicate(at, other) = self.claim(prober, &claims).await? {
            let (shard, claim) = claims.swap_remove(at);
            let (table, index) = (&self.table, Arbiter::Index(self.position));
            // The row may have passed its key on since it was read.
            let how = (RowLock::Share, true);
            let own = prober.find_rows((table, index), &[(shard, claim.key)], how).await?;
            if own.iter().any(|it| it.row.is_some()) {
                let row = apart::decode(table, &other.value, SkippedColumns::NONE)?;
                let index = &table.indexes[self.position];
                return Err(index_violation(table, index, &row, &EvalContext::default()).into());
            }
        }
        Ok(())
    }
}
