//! Runs a pipeline's reads by key on several shards at once, with the results of their order.
//!
//! Each row is read twice. The rows that keep their versions were all current between the two
//! reads, so no statement misses a commit that precedes one that an earlier statement has seen.

use cortex_planner::bind::fast::FastSelect;
use cortex_shard_api::{
    Datum,
    client::{GetRequest, Row, StoredRow},
    key,
};
use futures::future::join_all;

use super::fast::{get_request, primary_key, projected};
use crate::session::environment::Environment;

/// Their rows are in memory together.
const READS_MAX: usize = 128;

/// Returns the results of the first statements. The next one must run alone, and reports any error.
pub(crate) async fn read_together(
    env: &Environment<'_>,
    reads: &[(&FastSelect, &[Datum])],
) -> Vec<Vec<Row>> {
    let (eval, mut requests) = (env.eval_context(), Vec::new());
    for (fast, parameters) in reads.iter().take(READS_MAX) {
        let Ok(Some(key)) = primary_key(&fast.key, parameters, &eval, &fast.table.descriptor)
        else {
            break;
        };
        requests.push(get_request(&env.reads, fast, key));
    }
    let mut found = get_all(env, &requests).await;
    // A missing row has no version, and may exist between the reads.
    let versions = Vec::from_iter(found.iter().map_while(|it| Some(it.as_ref()?.version)));
    if !versions.is_empty() {
        found = get_all(env, &requests[..found.len().min(versions.len() + 1)]).await;
    }
    let pairs = found.iter().zip(versions);
    let n_same =
        pairs.take_while(|(row, old)| row.as_ref().is_some_and(|it| it.version == *old)).count();
    // The last statement takes effect at its second read.
    let rows = found.into_iter().take(n_same + 1).zip(reads);
    rows.map_while(|(row, (fast, parameters))| projected(fast, row, parameters, &eval).ok())
        .collect()
}

/// Returns the rows before the first error.
async fn get_all(env: &Environment<'_>, requests: &[GetRequest]) -> Vec<Option<StoredRow>> {
    let mut sent = Vec::new();
    for request in requests {
        let client = env.gateway.shards.get(key::shard_of_key(&request.table, &request.keys[0]));
        sent.push(async move { client.ok()?.get(request.clone()).await.ok()?.pop() });
    }
    cortex_cluster::scattered(join_all(sent)).await.into_iter().map_while(|it| it).collect()
}
