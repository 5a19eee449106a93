//! Searches over shards that keep their rows in a list.

use std::{collections::BTreeMap, future::ready};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, client::StoredRow};
use futures::FutureExt;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

type Rows = BTreeMap<ShardId, Vec<Neighbor>>;

/// Few distances, so that many rows share one; `lean`: most rows near the vector are in the first shard.
fn random_rows(rng: &mut StdRng, shards: u32, lean: bool) -> Rows {
    let mut next_key = 0_u32;
    let mut rows = |shard: u32| {
        let count = rng.random_range(0..120);
        let mut rows: Vec<Neighbor> = (0..count)
            .map(|_| {
                next_key += 1;
                let key = Bytes::copy_from_slice(&next_key.to_be_bytes());
                let row = StoredRow { key, value: Bytes::new(), version: LogIndex(1) };
                let far = if lean && shard > 0 { 20 } else { 0 };
                Neighbor { row, distance: f64::from(far + rng.random_range(0..30)) }
            })
            .collect();
        rows.sort_unstable_by(|one, other| one.order(other, 0));
        (ShardId(shard), rows)
    };
    (0..shards).map(&mut rows).collect()
}

fn keys(rows: &[Neighbor]) -> Vec<Bytes> {
    rows.iter().map(|row| row.row.key.clone()).collect()
}

#[test]
fn shards_are_asked_until_the_nearest_rows_of_all_are_known() {
    let mut rng = StdRng::seed_from_u64(7);
    let mut rounds = 0;
    for run in 0..2000 {
        let shards = rng.random_range(0..8);
        let rows = random_rows(&mut rng, shards, run % 4 == 0);
        let nearest = Nearest {
            index: 0,
            filter: None,
            with_ties: rng.random_bool(0.5),
            may_lack_vector: false,
            key_header: 0,
        };
        let count = rng.random_range(0..150);
        let wanted = Wanted {
            vector: Target { elements: [0.0].into(), other: Datum::Null },
            rows: count,
            parameters: Arc::from([]),
            distance_max: None,
            shards: rows.keys().copied().collect(),
        };
        let ask = |shard: ShardId, search: NearestSearch| {
            let answer = |query: &NearestQuery| {
                let mut rows = Vec::from_iter(rows[&shard].iter().take(query.k).cloned());
                rows.chunk_by_mut(|one, other| one.distance == other.distance)
                    .for_each(<[_]>::reverse);
                let statistics = SearchStatistics { is_complete: true, ..Default::default() };
                NearestRows { rows, statistics }
            };
            ready(Ok::<_, ()>(search.queries.iter().map(answer).collect()))
        };
        let mut asked = Vec::new();
        let (wanted, effort) = ([wanted], |_| SearchEffort::default());
        let found = find(nearest, &wanted, &effort, ask, &mut asked);
        let found = found.now_or_never().expect("nobody waits").expect("no shard fails");
        let [Found::Rows(found)] = &found[..] else { panic!("{found:?}") };

        let mut all: Vec<Neighbor> = rows.values().flatten().cloned().collect();
        all.sort_unstable_by(|one, other| one.order(other, 0));
        let last = count.checked_sub(1).and_then(|last| all.get(last)).map(|row| row.distance);
        let expected = match last {
            Some(last) if nearest.with_ties => all.partition_point(|row| row.distance <= last),
            _ => count.min(all.len()),
        };
        assert!(found.len() >= expected, "{} of {expected} rows", found.len());
        assert!(nearest.with_ties || found.len() == expected);
        assert_eq!(keys(found), keys(&all[..found.len()]));
        let per_shard = |shard: &ShardId| asked.iter().filter(|it| it.shard == *shard).count();
        rounds = rows.keys().map(per_shard).max().unwrap_or(0).max(rounds);
    }
    assert!((2..=4).contains(&rounds), "{rounds} rounds at worst");
}
