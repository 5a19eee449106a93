//! Finds the shards on which a query must look for the keys of a global index (docs/adr/0046).

use std::{collections::BTreeSet, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardId, TableDescriptor, TxnId,
    client::{Access, Key, SCAN_ROWS_MAX, ScanRowsRequest, ScanSpec},
    key,
};

use super::{
    directory::Directory,
    prober::{Prober, ask_by_shard},
};
use crate::session::reads::Reads;

/// Returns for each key the shards that may show its row, or `None` for all shards.
pub(crate) async fn locate(
    reads: &Reads<'_>,
    table: &Arc<TableDescriptor>,
    index: usize,
    keys: &[Key],
) -> Result<Option<Vec<Vec<ShardId>>>, PgError> {
    // The directory describes only the newest state of the leaders.
    let is_pinned = reads.snapshot().is_some() || reads.command.pinned().is_some();
    let is_older = is_pinned || reads.read_base().any_replica;
    if table.shards().len() <= 1 + usize::from(is_older) {
        return Ok(None);
    }
    let (gateway, txn) = (reads.gateway, reads.transaction.map(|it| (it.id, it.touched().clone())));
    let txn = txn.unwrap_or((TxnId(0), BTreeSet::new()));
    let mut prober = Prober::new(gateway.store.clone(), reads.request_base(), txn)
        .within(gateway, reads.transaction);
    if reads.reads_followers() {
        prober = prober.on_replicas(reads.replicas().clone());
    }
    let directory = gateway.directories.get(&gateway.catalog(), table, index)?;
    let mut located = match directory.locate(&prober, keys).await {
        // The rows are readable while their directory awaits its repair.
        Err(error) if error.code == SqlState::DATA_CORRUPTED => return Ok(None),
        located => located?,
    };
    if is_older {
        Box::pin(confirm(reads, &directory, keys, &mut located)).await?;
    }
    Ok(Some(located))
}

/// Keeps a key's shard only if the statement's view of it has the key. Any other row may have been
/// deleted since that view, on any shard.
async fn confirm(
    reads: &Reads<'_>,
    Directory { table, position: index, .. }: &Directory,
    keys: &[Key],
    located: &mut [Vec<ShardId>],
) -> Result<(), PgError> {
    let listed = located.iter().enumerate();
    let listed = Vec::from_iter(listed.filter_map(|(at, shards)| Some((at, *shards.last()?))));
    let find = |shard, positions: &[usize]| {
        let wanted = Vec::from_iter(positions.iter().map(|it| keys[listed[*it].0].clone()));
        let ranges = wanted.iter().filter_map(|it| Some((it.clone(), key::prefix_end(it)?)));
        let ranges = Vec::from_iter(BTreeSet::from_iter(ranges));
        let spec = ScanSpec {
            table: table.clone(),
            columns: Vec::new(),
            with_identity: true,
            limit: Some(SCAN_ROWS_MAX),
            batch_rows: SCAN_ROWS_MAX,
            access: Access::IndexEntries { index: *index, ranges },
        };
        let (client, context) = (reads.readers().get(shard), reads.unchecked_read_base());
        async move {
            let found =
                client?.scan_rows(ScanRowsRequest { context, spec, reverse: false }).await?;
            // An entry begins with its key.
            let has = |key: &Key| {
                let first = found.partition_point(|it| it.value < *key);
                found.get(first).is_some_and(|it| it.value.starts_with(key))
            };
            Ok(Vec::from_iter(wanted.iter().map(has)))
        }
    };
    let are_found = ask_by_shard(listed.iter().map(|it| it.1), find).await?;
    located.fill(table.shards());
    for ((at, shard), _) in listed.iter().zip(are_found).filter(|it| it.1) {
        located[*at] = vec![*shard];
    }
    Ok(())
}
