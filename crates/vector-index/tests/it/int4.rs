//! Tests int4 codes with rescoring: bounds, recall, memory and snapshots.

use cortex_test_support::embeddings::{self, DIM, Data};
use cortex_vector_index::{
    Element, Engine, Error, Filter, Hit, KeySet, Metric, Options, Point, Quantization, Request,
    Vector, VectorIndex, build, create, distance, open,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

const METRICS: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

/// Memory that a shard adds for a typical row.
const ROW_BYTES: usize = 55;

fn options(dim: usize, metric: Metric) -> Options {
    Options { quantization: Quantization::Int4, ..Options::new(dim, metric) }
}

/// An index with the full vectors, whose keys are their positions.
struct Table<'a> {
    index: Box<dyn VectorIndex>,
    vectors: &'a [Vec<f32>],
}

impl<'a> Table<'a> {
    fn new(options: &Options, vectors: &'a [Vec<f32>]) -> Self {
        let point = |i: usize| Point { key: i as u64, from: 1, vector: Vector::Dense(&vectors[i]) };
        Self { index: build(options, vectors.len(), &point, Some(1)).expect("builds"), vectors }
    }

    fn distance(&self, query: &[f32], key: u64) -> f64 {
        let options = Options { quantization: Quantization::None, ..*self.index.options() };
        let vector = Vector::Dense(&self.vectors[key as usize]);
        distance(&options, Vector::Dense(query), vector).expect("has a distance")
    }

    /// Rescores as a shard does. Returns the nearest keys and the number of vectors read.
    fn nearest(&self, query: &[f32], request: &Request<'_>) -> (Vec<u64>, usize) {
        let mut read: Vec<Hit> = Vec::new();
        for hit in self.index.candidates(Vector::Dense(query), request).expect("searches").hits {
            if read.get(request.k - 1).is_some_and(|last| last.distance < hit.distance) {
                break;
            }
            let hit = Hit { distance: self.distance(query, hit.key), ..hit };
            read.insert(read.partition_point(|other| other.order(&hit).is_lt()), hit);
        }
        (read.iter().take(request.k).map(|hit| hit.key).collect(), read.len())
    }
}

#[test]
fn scan_returns_every_point_with_a_lower_bound() {
    let mut rng = StdRng::seed_from_u64(5);
    let kinds = [
        (Element::F32, [0.0, 1e-42, 1e-20, 1.0, 1e15, 1e38]),
        (Element::F16, [0.0, 1e-7, 1e-3, 1.0, 1.0, 1e4]),
    ];
    for (element, scales) in kinds {
        for (dim, metric) in [1, 3, 65, 200].into_iter().flat_map(|dim| METRICS.map(|m| (dim, m))) {
            let vector =
                |i: usize| (0..dim).map(|_| scales[i % 6] * rng.random_range(-1f32..3.0)).collect();
            let vectors: Vec<Vec<f32>> = (0..120).map(vector).collect();
            let options = Options { element, ..options(dim, metric) };
            let table = Table::new(&options, &vectors);
            let mut bytes = Vec::new();
            table.index.snapshot(1, &mut bytes).expect("is written");
            let (opened, _) = open(&options, &bytes).expect("opens");
            for query in &vectors[..30] {
                let answer = opened.candidates(Vector::Dense(query), &Request::nearest(3));
                let hits = answer.expect("searches").hits;
                assert_eq!(hits.len(), vectors.len());
                for hit in hits {
                    let real = table.distance(query, hit.key);
                    assert!(real.is_nan() || hit.distance <= real, "{options:?}: {hit:?} > {real}");
                }
            }
        }
    }
}

/// Prints the figures of `docs/vector-quantization.md` if `CORTEX_TEST_DATA` is set.
#[test]
fn rescored_recall_is_99_percent_within_512_bytes() {
    let data = Data::load(if embeddings::folder().is_some() { 30_000 } else { 6_144 });
    let table = Table::new(&options(DIM, Metric::Cosine), &data.vectors);
    let bytes = table.index.memory_bytes() / data.vectors.len();
    println!("{bytes} bytes per vector");
    assert!(bytes + ROW_BYTES <= 512);
    let search = |request: Request<'_>| -> (Vec<Vec<u64>>, Vec<usize>) {
        data.queries.iter().map(|query| table.nearest(query, &request)).unzip()
    };
    let n = data.queries.len();
    for stride in [1, 2, 10, 100] {
        let keys: KeySet = (0..data.vectors.len() as u64).step_by(stride).collect();
        let filter = if stride == 1 { Filter::All } else { Filter::Set(&keys) };
        let request = Request { exact_below: 0, ..Request::nearest(10) }.filtered(filter);
        let (truth, n_read) = search(Request { exact_below: usize::MAX, ..request });
        println!("1/{stride} match, exact: {} rows read", n_read.iter().sum::<usize>() / n);
        for (found, given) in truth.iter().zip(&data.truth).filter(|_| stride == 1) {
            assert!(found.iter().all(|key| given[..10].contains(&(key + 1))));
        }
        for ef in [40, 64, 80, 100, 200] {
            let (found, n_read) = search(Request { ef, ..request });
            let recalls = found.iter().zip(&truth).map(|(a, b)| embeddings::recall(a, b, 10));
            let recall = recalls.sum::<f64>() / n as f64;
            let n_read = n_read.iter().sum::<usize>() / n;
            println!("  ef {ef}: recall {recall:.4}, {n_read} rows read");
            assert!(recall >= if ef < 100 { 0.95 } else { 0.99 });
        }
    }
}

#[test]
fn filtered_search_after_deletes_is_never_short() {
    let data = Data::generated(1_500, 24, 6);
    // Every vector has a twin.
    let vectors = [data.vectors.clone(), data.vectors].concat();
    for metric in METRICS {
        let table = Table::new(&options(24, metric), &vectors);
        for key in 0..1_000 {
            table.index.remove(key, 2).expect("removes");
        }
        table.index.collect(2).expect("collects");
        for stride in [1, 7, 100, 500] {
            let test = |key: u64| key.is_multiple_of(stride);
            let filter = Filter::Test { test: &test, n_estimated: None };
            let request = Request { ef: 1, exact_below: 0, filter, ..Request::nearest(10) };
            let n_matching = (1_000..3_000).filter(|&key| test(key)).count();
            for query in &data.queries[..20] {
                let (keys, _) = table.nearest(query, &request);
                assert_eq!(keys.len(), n_matching.min(10));
                assert!(keys.iter().all(|&key| key >= 1_000 && test(key)));
                let mut cursor = table.index.cursor(Vector::Dense(query), &request).expect("opens");
                assert_eq!(cursor.next(5_000).expect("continues").len(), n_matching);
            }
        }
    }
}

#[test]
fn snapshot_and_rebuild_preserve_the_codes() {
    let (data, options) = (Data::generated(600, 100, 7), options(100, Metric::L2));
    let index = Table::new(&options, &data.vectors).index;
    let hits = |index: &dyn VectorIndex, exact_below: usize| {
        let request = Request { exact_below, ..Request::nearest(10) };
        let query = Vector::Dense(&data.queries[0]);
        [index.candidates(query, &request), index.search(query, &request)]
            .map(|answer| answer.expect("searches").hits)
    };
    let mut bytes = Vec::new();
    index.snapshot(1, &mut bytes).expect("is written");
    assert_eq!(hits(&*open(&options, &bytes).expect("opens").0, 0), hits(&*index, 0));
    assert_eq!(hits(&*index.rebuilt(0).expect("builds"), 1_000), hits(&*index, 1_000));
    assert!(matches!(open(&Options::new(100, Metric::L2), &bytes), Err(Error::Foreign { .. })));
}

#[test]
fn unsupported_options_are_rejected() {
    let base = options(8, Metric::L2);
    assert!(create(&base).is_ok());
    for options in [
        Options { engine: Engine::HnswRs, ..base },
        Options { metric: Metric::L1, ..base },
        Options { element: Element::Sparse, ..base },
    ] {
        assert!(matches!(options.validate(), Err(Error::OptionsDisagree)));
    }
}
