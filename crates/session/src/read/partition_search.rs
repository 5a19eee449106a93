//! Runs a vector or BM25 search on a partitioned table. Each shard merges the rows of its
//! partitions.

use std::collections::BTreeMap;

use cortex_functions::session::EvalContext;
use cortex_planner::{
    catalog::{Table, family::Family},
    operators::nearest::{self, Asked, Found, Nearest, Ranker, Wanted},
    route::partitions::members_for_scalar,
};
use cortex_row_executor::search::Reached;
use cortex_shard_api::{
    ShardError, ShardId,
    centroids::LISTS_STRATEGY,
    client::Arbiter,
    cross_shard::partial_row,
    row::{self, apart::SkippedColumns},
    vector::{NearestRequest, NearestSearch, SearchedPartition, VectorEngine},
};

use super::centroids::SharedCentroids;
use crate::settings::Settings;

pub(crate) struct PartitionSearch<'a> {
    pub table: &'a Table,
    pub family: &'a Family,
    pub nearest: Nearest<'a>,
    pub wanted: &'a Wanted,
    /// The columns that are read from the result.
    pub read: &'a [usize],
    /// Has an entry for each of the wanted shards.
    pub reached: &'a Reached,
}

/// Returns the nearest rows, encoded as rows of the root.
pub(crate) async fn find_in_partitions(
    PartitionSearch { table, family, nearest, wanted, read, reached }: PartitionSearch<'_>,
    (settings, centroids): (&Settings, &SharedCentroids),
    eval: &EvalContext,
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, ShardError> {
    let root = &family.root().descriptor;
    let engine = VectorEngine::of(&table.descriptor, nearest.index);
    let effort = |shards: usize| settings.search_effort(engine, shards);
    let (n_shards, mut partitions) = (wanted.shards.len(), BTreeMap::new());
    let mut skipped = SkippedColumns::ALL;
    let mut members = members_for_scalar(table, nearest.filter, &wanted.parameters, eval);
    // A request must name an index, and the root may have none. The filter rejects these rows.
    if members.is_empty() && nearest.index >= root.indexes.len() {
        members.extend(family.members.iter().position(|it| it.router.is_none()));
    }
    for at in members {
        let member = &family.members[at];
        let Some(Arbiter::Index(index)) = member.own_index(table, Arbiter::Index(nearest.index))
        else {
            return Ok(vec![Found::Unknown]);
        };
        let (table, mut ranked) = (member.table.descriptor.clone(), None);
        if n_shards > 1 {
            ranked = centroids.rank((&table, index), wanted.vector.elements(), effort(n_shards));
        }
        skipped = skipped.except(member.positions(read));
        let filter = nearest.filter.map(|it| member.own_expr(it));
        partitions.insert(at, SearchedPartition { table, index, filter, ranked });
    }
    // The shards are asked even without a partition, because they reject an outdated list.
    let ask = |shard: ShardId, search: NearestSearch| {
        let partitions: Vec<SearchedPartition> = partitions.values().cloned().collect();
        let filter = search.filter.filter(|_| !partitions.is_empty());
        let search = NearestSearch { partitions, filter, ..search };
        let (client, mut context) = reached[&shard].clone();
        context.skipped_columns = skipped;
        async move { client.nearest(NearestRequest { context, table: root.clone(), search }).await }
    };
    let wanted = std::slice::from_ref(wanted);
    let mut found = nearest::find(nearest, wanted, &effort, ask, asked).await?;
    let has_lists = n_shards > 1 && asked.iter().any(|it| it.statistics.strategy == LISTS_STRATEGY);
    if let Some(Found::Rows(rows) | Found::CutShort { rows, .. }) = found.first_mut() {
        for stored in rows.iter_mut().map(|it| &mut it.row) {
            let at = family.member_of_key(&stored.key);
            let (member, whole) = (&family.members[at], &table.descriptor);
            let own = member.positions(read);
            let values = row::decode_columns(&member.table.descriptor, &stored.value, &own)?;
            stored.value = row::encode(whole, &partial_row(whole, read, &values)).into();
            if let Some(partition) = partitions.get(&at).filter(|_| has_lists) {
                centroids.note_search((&partition.table, partition.index));
            }
        }
    }
    Ok(found)
}
