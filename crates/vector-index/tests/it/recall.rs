//! Tests the graph's recall, on real data if available: with defaults, with filters, and for each
//! point's own vector.

use std::collections::HashSet;

use cortex_test_support::embeddings::{DIM, Data, recall};
use cortex_vector_index::{
    Element, Engine, Filter, Hit, KeySet, LATEST, Metric, Options, Point, Quantization, Request,
    Vector, VectorIndex, build, ef_per_shard,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

const N: usize = 6_000;

fn built(options: &Options, data: &Data) -> Box<dyn VectorIndex> {
    let point =
        |i: usize| Point { key: i as u64 + 1, from: 1, vector: Vector::Dense(&data.vectors[i]) };
    build(options, data.vectors.len(), &point, None).expect("builds")
}

fn keys(index: &dyn VectorIndex, query: &[f32], request: &Request<'_>) -> Vec<u64> {
    index
        .search(Vector::Dense(query), request)
        .expect("searches")
        .hits
        .iter()
        .map(|hit| hit.key)
        .collect()
}

/// Mean recall@10 against the exact answers of the same index.
fn recall_at_10(index: &dyn VectorIndex, queries: &[Vec<f32>], filter: Filter<'_>) -> f64 {
    let mut sum = 0.0;
    for query in queries {
        let request = Request::nearest(10).filtered(filter);
        let truth = keys(index, query, &Request { exact_below: usize::MAX, ..request });
        let found = keys(index, query, &Request { exact_below: 0, ..request });
        assert_eq!(found.len(), truth.len(), "an answer is short");
        sum += recall(&found, &truth, 10);
    }
    sum / queries.len() as f64
}

fn assert_finds_itself(
    index: &dyn VectorIndex,
    vectors: &[Vec<f32>],
    is_there: impl Fn(u64) -> bool,
) {
    let mut missed = Vec::new();
    for (i, vector) in vectors.iter().enumerate() {
        let key = i as u64 + 1;
        let request = Request { ef: 64, exact_below: 0, ..Request::nearest(10) };
        if is_there(key) && !keys(index, vector, &request).contains(&key) {
            missed.push(key);
        }
    }
    assert!(missed.is_empty(), "{} do not find themselves: {missed:?}", missed.len());
}

#[test]
fn graph_finds_95_percent_at_defaults_and_every_point_itself() {
    let data = Data::load(N);
    for (quantization, element) in
        [(Quantization::Int8, Element::F32), (Quantization::None, Element::F16)]
    {
        let options = Options { quantization, element, ..Options::new(DIM, Metric::Cosine) };
        let index = built(&options, &data);
        let found = recall_at_10(&*index, &data.queries, Filter::All);
        assert!(found >= 0.95, "recall is {found}");
        assert_finds_itself(&*index, &data.vectors, |_| true);
    }
}

#[test]
fn graph_finds_95_percent_of_vectors_that_are_far_from_the_origin() {
    use Metric::{Cosine, InnerProduct, L2};
    let rng = &mut StdRng::seed_from_u64(1);
    // The dimensions, and the center and the width of each of them.
    for (metric, element, (dim, center, width)) in [
        (L2, Element::F32, (2, 48.8, 0.1)),
        (L2, Element::F32, (32, 100.0, 3.0)),
        (L2, Element::F32, (32, 8.0, 3.0)),
        (L2, Element::F32, (8, 1e-10, 1e-12)),
        (L2, Element::F16, (16, 100.0, 3.0)),
        (Cosine, Element::F32, (32, 2.0, 0.1)),
        (Cosine, Element::F16, (32, 2.0, 0.1)),
        (InnerProduct, Element::F32, (8, 100.0, 1.0)),
        (InnerProduct, Element::F32, (2, 48.8, 0.1)),
        (InnerProduct, Element::F32, (64, 3.0, 3.0)),
    ] {
        let mut vectors = |n: usize| {
            let mut value = || center + width * rng.random::<f32>();
            Vec::from_iter((0..n).map(|_| Vec::from_iter((0..dim).map(|_| value()))))
        };
        let (truth, filters, is_real) = Default::default();
        let data = Data { vectors: vectors(3_000), queries: vectors(50), truth, filters, is_real };
        let index = built(&Options { element, ..Options::new(dim, metric) }, &data);
        let found = recall_at_10(&*index, &data.queries, Filter::All);
        assert!(found >= 0.95, "{metric:?} of {element:?} around {center}: recall is {found}");
    }
}

#[test]
fn shards_find_95_percent_together() {
    let data = Data::load(N);
    let options = Options::new(DIM, Metric::Cosine);
    let whole = built(&options, &data);
    for n_shards in [4, 16] {
        let shards: Vec<_> = (0..n_shards)
            .map(|shard| {
                let row = |i: usize| i * n_shards + shard;
                let point = |i: usize| Point {
                    key: row(i) as u64 + 1,
                    from: 1,
                    vector: Vector::Dense(&data.vectors[row(i)]),
                };
                build(&options, (N - shard).div_ceil(n_shards), &point, None).expect("builds")
            })
            .collect();
        let ef = ef_per_shard(40, 10, n_shards);
        let mut sum = 0.0;
        for query in &data.queries {
            let request = Request { ef, exact_below: 0, ..Request::nearest(10) };
            let mut hits: Vec<Hit> = Vec::new();
            for shard in &shards {
                hits.extend(shard.search(Vector::Dense(query), &request).expect("searches").hits);
            }
            hits.sort_by(Hit::order);
            let found: Vec<u64> = hits[..10].iter().map(|hit| hit.key).collect();
            let exact = Request { exact_below: usize::MAX, ..request };
            sum += recall(&found, &keys(&*whole, query, &exact), 10);
        }
        let found = sum / data.queries.len() as f64;
        assert!(found >= 0.95, "{n_shards} shards with ef = {ef}: recall is {found}");
    }
}

#[test]
fn thousands_may_be_asked_for() {
    let data = Data::load(N);
    let index = built(&Options::new(DIM, Metric::Cosine), &data);
    for k in [100, 1_500] {
        let mut sum = 0.0;
        for query in &data.queries[..20] {
            let request = Request { exact_below: 0, ..Request::nearest(k) };
            let truth = keys(&*index, query, &Request { exact_below: usize::MAX, ..request });
            let found = keys(&*index, query, &request);
            assert_eq!(found.len(), k);
            sum += recall(&found, &truth, k);
        }
        assert!(sum / 20.0 >= 0.95, "k = {k}: recall is {}", sum / 20.0);
    }
}

#[test]
fn graph_finds_products_of_vectors_of_any_length() {
    let mut data = Data::load(N);
    for (i, vector) in data.vectors.iter_mut().enumerate() {
        let length = 0.5 + (i * 37 % 100) as f32 / 100.0;
        vector.iter_mut().for_each(|x| *x *= length);
    }
    for metric in [Metric::InnerProduct, Metric::L2] {
        let index = built(&Options::new(DIM, metric), &data);
        let found = recall_at_10(&*index, &data.queries[..100], Filter::All);
        assert!(found >= 0.95, "{metric:?}: recall is {found}");
    }
}

#[test]
fn loss_of_the_longest_vectors_advises_a_rebuild_for_inner_products() {
    let mut data = Data::load(2_000);
    for vector in &mut data.vectors[..100] {
        vector.iter_mut().for_each(|x| *x *= 9.0);
    }
    for (removed, is_advised) in [(1..=100, true), (101..=200, false)] {
        let index = built(&Options::new(DIM, Metric::InnerProduct), &data);
        removed.for_each(|key| _ = index.remove(key, 2).expect("removes"));
        assert_eq!(index.collect(2).expect("collects").is_rebuild_advised, is_advised);
    }
}

#[test]
fn given_answers_are_the_exact_ones() {
    let data = Data::load(30_000);
    if data.truth.is_empty() {
        return;
    }
    // Only a few: each compares all vectors, in the store of an engine that is quick to fill.
    let data = Data { vectors: data.vectors, ..data };
    let options = Options { m: 2, ef_construction: 4, ..Options::new(DIM, Metric::Cosine) };
    let index = built(&options, &data);
    for (query, truth) in data.queries.iter().zip(&data.truth).take(10) {
        let request = Request { exact_below: usize::MAX, ..Request::nearest(10) };
        let found = keys(&*index, query, &request);
        assert!(recall(&found, truth, 10) >= 0.9, "{found:?} instead of {truth:?}");
    }
}

#[test]
fn filters_never_leave_an_answer_short() {
    let data = Data::load(N);
    let index = built(&Options::new(DIM, Metric::Cosine), &data);
    let queries = &data.queries[..40];
    // Correlated with the vectors: near one of them, which is not near the queries.
    let centre = Request { exact_below: usize::MAX, ..Request::nearest(N) };
    let by_distance = keys(&*index, &data.vectors[17], &centre);
    for share in [2, 10, 100, 1_000] {
        let n = N / share;
        let near: HashSet<u64> = by_distance[..n].iter().copied().collect();
        let correlated = |key: u64| near.contains(&key);
        let scattered = |key: u64| key.is_multiple_of(share as u64);
        for test in [&correlated as &(dyn Fn(u64) -> bool + Sync), &scattered] {
            for n_estimated in [Some(n), None, Some(N), Some(N / 3), Some(1)] {
                let filter = Filter::Test { test, n_estimated };
                let found = recall_at_10(&*index, queries, filter);
                assert!(found >= 0.95, "1/{share}, estimate {n_estimated:?}: recall is {found}");
            }
            let set: KeySet = (1..=N as u64).filter(|&key| test(key)).collect();
            let found = recall_at_10(&*index, queries, Filter::Set(&set));
            assert!(found >= 0.95, "1/{share}, a set: recall is {found}");
        }
    }
}

#[test]
fn every_point_finds_itself_after_changes_and_reopening() {
    let data = Data::load(6_000);
    let options = Options::new(DIM, Metric::Cosine);
    let (first, later) = data.vectors.split_at(4_000);
    let point = |i: usize| Point { key: i as u64 + 1, from: 1, vector: Vector::Dense(&first[i]) };
    let mut index = build(&options, first.len(), &point, None).expect("builds");
    let mut now = data.vectors[..4_000].to_vec();
    let mut gone = HashSet::new();
    for (i, vector) in later.iter().enumerate() {
        let (at, key) = (i as u64 + 2, (i as u64 * 7 % 4_000) + 1);
        if i % 3 == 0 {
            index.remove(key, at).expect("removes");
            gone.insert(key);
        } else {
            index.insert(key, at, Vector::Dense(vector)).expect("inserts");
            now[key as usize - 1] = vector.clone();
            gone.remove(&key);
        }
        if i % 500 == 499 {
            let collected = index.collect(at).expect("collects");
            assert!(collected.n_entries > 0 && !collected.is_rebuild_advised);
            assert_eq!(index.counts().n_ended, 0);
        }
    }
    assert_finds_itself(&*index, &now, |key| !gone.contains(&key));
    let found = recall_at_10(&*index, &data.queries[..100], Filter::All);
    assert!(found >= 0.95, "recall is {found}");
    let mut bytes = Vec::new();
    index.snapshot(3_000, &mut bytes).expect("is written");
    index = cortex_vector_index::open(&options, &bytes).expect("opens").0;
    assert_finds_itself(&*index, &now, |key| !gone.contains(&key));
    let at = LATEST;
    assert_eq!(
        keys(&*index, &now[0], &Request { at, ..Request::nearest(10_000) }).len(),
        4_000 - gone.len()
    );
}

#[test]
fn library_and_graph_find_the_same() {
    let data = Data::load(2_500);
    let options = Options::new(DIM, Metric::Cosine);
    let ours = built(&options, &data);
    let theirs = built(&Options { engine: Engine::HnswRs, ..options }, &data);
    assert_finds_itself(&*theirs, &data.vectors, |_| true);
    let mut sum = 0.0;
    for query in &data.queries[..100] {
        let request = Request { ef: 100, exact_below: 0, ..Request::nearest(10) };
        sum += recall(&keys(&*ours, query, &request), &keys(&*theirs, query, &request), 10);
    }
    assert!(sum / 100.0 >= 0.97, "{}", sum / 100.0);
}

#[test]
fn cursor_returns_the_nearest_matches_in_its_first_batch() {
    const BATCH: usize = 256;
    let data = Data::load(N);
    let index = built(&Options::new(DIM, Metric::Cosine), &data);
    // The last filter is so selective that its search is exact.
    for (step, least) in [(1, 0.97), (2, 0.97), (20, 1.0)] {
        let set = KeySet::from_iter((1..=N as u64).step_by(step));
        let request =
            Request { exact_below: 0, ..Request::nearest(10).filtered(Filter::Set(&set)) };
        let exact = Request { k: BATCH, exact_below: usize::MAX, ..request };
        let recalls = data.queries[..20].iter().map(|query| {
            let mut cursor = index.cursor(Vector::Dense(query), &request).expect("a cursor");
            let found = Vec::from_iter(cursor.next(BATCH).expect("hits").iter().map(|it| it.key));
            recall(&found, &keys(&*index, query, &exact), BATCH)
        });
        let mean = recalls.sum::<f64>() / 20.0;
        assert!(mean >= least, "recall is {mean} if one of {step} keys matches");
    }
}
