//! Runs the vector searches of the row executor.

use cortex_functions::session::EvalContext;
use cortex_planner::{
    catalog::Table,
    operators::nearest::{self, Found, Wanted},
};
use cortex_row_executor::{
    Halt,
    search::{Batch, Nearest, Reached},
};
use cortex_shard_api::{
    ShardError,
    key::row_key_header,
    vector::{NearestRequest, VectorEngine},
};

use crate::{
    read::{
        centroids::SharedCentroids,
        partition_search::{PartitionSearch, find_in_partitions},
    },
    settings::Settings,
};

/// Implements `Host::nearest`. DataFusion handles invalid vectors, rows without a vector, and
/// searches that are cut short. `whole` is the table with its partitions, if it has any, and the
/// context for their selection.
pub(super) async fn find(
    (settings, centroids): (&Settings, &SharedCentroids),
    asked: &Nearest,
    whole: Option<(&Table, EvalContext)>,
    reached: Reached,
) -> Result<Batch, Halt> {
    let (table, index) = (&asked.table, asked.search.index);
    let wanted = [Wanted {
        vector: nearest::target_in(&asked.vector, &table.indexes[index]).ok_or(Halt::Invalid)?,
        rows: asked.k,
        parameters: asked.parameters.clone(),
        distance_max: asked.distance_max,
        shards: reached.keys().copied().collect(),
    }];
    let nearest = nearest::Nearest {
        index,
        filter: asked.search.filter.as_ref(),
        with_ties: true,
        may_lack_vector: asked.distance_max.is_none(),
        key_header: row_key_header(table),
    };
    let mut requests = Vec::new();
    let found = match whole.and_then(|(it, eval)| Some((it, it.family.as_deref()?, eval))) {
        Some((table, family, eval)) => {
            let (wanted, read, reached) = (&wanted[0], &asked.columns[..], &reached);
            let search = PartitionSearch { table, family, nearest, wanted, read, reached };
            Box::pin(find_in_partitions(search, (settings, centroids), &eval, &mut requests)).await
        }
        None => {
            let effort = |shards| settings.search_effort(VectorEngine::of(table, index), shards);
            let ask = |shard, search| {
                let (client, context) = reached[&shard].clone();
                let request = NearestRequest { context, table: table.clone(), search };
                async move { client.nearest(request).await }
            };
            let ranker = Some((centroids as _, &**table));
            nearest::find_ranked(nearest, &wanted, ranker, &effort, ask, &mut requests).await
        }
    };
    match found.map(|mut it| it.pop()) {
        Ok(Some(Found::Rows(rows))) => Ok(Batch {
            rows,
            has_scanned: requests.iter().any(|it| it.statistics.strategy == "all rows"),
        }),
        Ok(_) => Err(Halt::Invalid),
        // A policy or another condition may exclude the row.
        Err(ShardError::Value(error)) => Err(error.into()),
        Err(error) => Err(error.into()),
    }
}
