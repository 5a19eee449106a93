//! Runs a vector or BM25 search on a partitioned table. Each shard merges the rows of its partitions.

use std::collections::BTreeMap;

use cortex_errors::PgError;
use cortex_functions::session::EvalContext;
use cortex_planner::{
    bind::fast_search::FastSearch,
    catalog::family::Family,
    operators::nearest::{self, Asked, Found, Ranker, Wanted},
    route::partitions::members_for_scalar,
};
use cortex_shard_api::{
    ShardId,
    centroids::LISTS_STRATEGY,
    cross_shard::partial_row,
    row::{self, apart::SkippedColumns},
    vector::{NearestRequest, NearestSearch, SearchedPartition, VectorEngine},
};

use super::fast_search::{nearest_of, search_context};
use crate::session::reads::Reads;

/// Returns the nearest rows, encoded as rows of the root.
pub(super) async fn find_in_partitions(
    reads: &Reads<'_>,
    (fast, family): (&FastSearch, &Family),
    wanted: &Wanted,
    eval: &EvalContext,
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, PgError> {
    let (root, centroids) = (&family.root().descriptor, &*reads.gateway.centroids);
    let engine = VectorEngine::of(root, fast.index);
    let effort = |shards: usize| reads.settings.search_effort(engine, shards);
    let (n_shards, mut partitions) = (wanted.shards.len(), BTreeMap::new());
    let mut skipped = SkippedColumns::ALL;
    for at in members_for_scalar(&fast.table, fast.filter.as_ref(), &wanted.parameters, eval) {
        let member = &family.members[at];
        let Some(mut partition) = fast.in_member(member) else { return Ok(vec![Found::Unknown]) };
        if n_shards > 1 {
            let index = (&*partition.table, partition.index);
            partition.ranked = centroids.rank(index, wanted.vector.elements(), effort(n_shards));
        }
        skipped = skipped.except(member.positions(&fast.read));
        partitions.insert(at, partition);
    }
    let (context, shards) = (search_context(reads, skipped, wanted), reads.readers());
    // The shards are asked even without a partition, because they reject an outdated list.
    let ask = |shard: ShardId, search: NearestSearch| {
        let partitions: Vec<SearchedPartition> = partitions.values().cloned().collect();
        let filter = search.filter.filter(|_| !partitions.is_empty());
        let search = NearestSearch { partitions, filter, ..search };
        let request = NearestRequest { context: context.clone(), table: root.clone(), search };
        async move { Ok::<_, PgError>(shards.get(shard)?.nearest(request).await?) }
    };
    let wanted = std::slice::from_ref(wanted);
    let mut found = nearest::find(nearest_of(fast), wanted, &effort, ask, asked).await?;
    let has_lists = n_shards > 1 && asked.iter().any(|it| it.statistics.strategy == LISTS_STRATEGY);
    if let Some(Found::Rows(rows) | Found::CutShort { rows, .. }) = found.first_mut() {
        for stored in rows.iter_mut().map(|it| &mut it.row) {
            let at = family.member_of_key(&stored.key);
            let (member, whole) = (&family.members[at], &fast.table.descriptor);
            let read = member.positions(&fast.read);
            let values = row::decode_columns(&member.table.descriptor, &stored.value, &read)?;
            stored.value = row::encode(whole, &partial_row(whole, &fast.read, &values)).into();
            if let Some(partition) = partitions.get(&at).filter(|_| has_lists) {
                centroids.note_search((&partition.table, partition.index));
            }
        }
    }
    Ok(found)
}
