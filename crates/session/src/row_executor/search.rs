//! Runs the vector searches of the row executor.

use cortex_planner::operators::nearest::{self, Found, Wanted};
use cortex_row_executor::{
    Halt,
    search::{Batch, Nearest, Reached},
};
use cortex_shard_api::{
    ShardError,
    key::row_key_header,
    vector::{NearestRequest, VectorEngine},
};

use crate::{read::centroids::SharedCentroids, settings::Settings};

/// Implements `Host::nearest`. DataFusion handles invalid vectors, rows without a vector, and
/// searches that are cut short.
pub(super) async fn find(
    settings: &Settings,
    centroids: &SharedCentroids,
    asked: &Nearest,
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
    let search = nearest::Nearest {
        index,
        filter: asked.search.filter.as_ref(),
        with_ties: true,
        may_lack_vector: asked.distance_max.is_none(),
        key_header: row_key_header(table),
    };
    let effort = |shards| settings.search_effort(VectorEngine::of(table, index), shards);
    let ask = |shard, search| {
        let (client, context) = reached[&shard].clone();
        async move { client.nearest(NearestRequest { context, table: table.clone(), search }).await }
    };
    let mut requests = Vec::new();
    let found = nearest::find_ranked(
        search,
        &wanted,
        Some((centroids, table)),
        &effort,
        ask,
        &mut requests,
    );
    match found.await.map(|mut it| it.pop()) {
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
