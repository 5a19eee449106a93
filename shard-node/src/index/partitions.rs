//! Searches the partitions of a table in one view, and merges their rows.

use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::RequestContext,
    key::row_key_header,
    vector::{NearestRows, NearestSearch, SearchStatistics, SearchedPartition},
};
use futures::{StreamExt, TryStreamExt, stream};

use super::search_table;
use crate::{shard::Shard, txn::snapshot::ReadView};

/// The partitions that are searched at once. Each search holds its own nearest rows.
const CONCURRENT_MAX: usize = 4;

pub(super) async fn nearest(
    shard: &Shard,
    (context, view): (&RequestContext, ReadView),
    table: &TableDescriptor,
    mut search: NearestSearch,
) -> Result<Vec<NearestRows>, ShardError> {
    let partitions = std::mem::take(&mut search.partitions);
    let search_partition = |SearchedPartition { table, index, filter, ranked }| {
        let mut queries = search.queries.clone();
        if let Some(first) = queries.first_mut() {
            first.ranked = ranked;
        }
        let own =
            NearestSearch { index, filter, queries, effort: search.effort, partitions: Vec::new() };
        search_table(shard, (context, view.clone()), table, own)
    };
    let mut answers = stream::iter(partitions).map(search_partition).buffered(CONCURRENT_MAX);
    let statistics = SearchStatistics { is_complete: true, ..SearchStatistics::default() };
    let mut merged = vec![NearestRows { rows: Vec::new(), statistics }; search.queries.len()];
    let (header, mut most_candidates) = (row_key_header(table), vec![0; merged.len()]);
    while let Some(answers) = answers.try_next().await? {
        for (at, NearestRows { rows, statistics }) in answers.into_iter().enumerate() {
            let all = &mut merged[at];
            all.rows.extend(rows);
            all.rows.sort_by(|one, other| one.order(other, header));
            all.rows.truncate(search.queries[at].k);
            all.statistics.add(&statistics);
            all.statistics.is_complete &= statistics.is_complete;
            if statistics.candidates >= most_candidates[at] {
                most_candidates[at] = statistics.candidates;
                all.statistics.strategy = statistics.strategy;
            }
        }
    }
    Ok(merged)
}
