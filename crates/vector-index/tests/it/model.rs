//! Checks random inserts, updates, removals, collections, snapshots and reopens against a list of
//! the events.

use std::collections::HashSet;

use cortex_vector_index::{
    Applied, Element, Engine, Error, Filter, KeySet, LATEST, Metric, Options, Quantization,
    Request, Strategy, Vector, VectorIndex, create, open,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

struct Version {
    key: u64,
    from: u64,
    to: u64,
    vector: Vec<f32>,
}

/// What happened, as a list.
#[derive(Default)]
pub struct Model {
    versions: Vec<Version>,
}

impl Model {
    pub fn insert(&mut self, key: u64, at: u64, vector: &[f32]) {
        self.remove(key, at);
        self.versions.push(Version { key, from: at, to: u64::MAX, vector: vector.to_vec() });
    }

    pub fn remove(&mut self, key: u64, at: u64) {
        for version in self.versions.iter_mut().filter(|v| v.key == key && v.to == u64::MAX) {
            version.to = at;
        }
    }

    /// (distance, key) of all matching points, nearest first.
    pub fn nearest(
        &self,
        metric: Metric,
        query: &[f32],
        at: u64,
        matches: &dyn Fn(u64) -> bool,
    ) -> Vec<(f64, u64)> {
        let mut all: Vec<(f64, u64)> = self
            .versions
            .iter()
            .filter(|v| v.from <= at && at < v.to && matches(v.key))
            .map(|v| (distance(metric, &v.vector, query), v.key))
            .collect();
        all.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        all
    }
}

pub fn distance(metric: Metric, a: &[f32], b: &[f32]) -> f64 {
    let dot = |a: &[f32], b: &[f32]| -> f64 {
        a.iter().zip(b).map(|(&x, &y)| f64::from(x) * f64::from(y)).sum()
    };
    match metric {
        Metric::L2 => a
            .iter()
            .zip(b)
            .map(|(&x, &y)| (f64::from(x) - f64::from(y)).powi(2))
            .sum::<f64>()
            .sqrt(),
        Metric::InnerProduct => -dot(a, b),
        Metric::Cosine => {
            let lengths = (dot(a, a) * dot(b, b)).sqrt();
            if lengths == 0.0 { f64::NAN } else { 1.0 - dot(a, b) / lengths }
        }
        // Of bits, it is their number.
        Metric::L1 | Metric::Hamming => {
            a.iter().zip(b).map(|(&x, &y)| (f64::from(x) - f64::from(y)).abs()).sum()
        }
        Metric::Jaccard => {
            let common = dot(a, b);
            if common == 0.0 { 1.0 } else { 1.0 - common / (dot(a, a) + dot(b, b) - common) }
        }
    }
}

/// A vector as an index of this element type takes it.
pub struct Taken {
    element: Element,
    dense: Vec<f32>,
    places: Vec<u32>,
    values: Vec<f32>,
    bits: Vec<u8>,
}

impl Taken {
    pub fn new(element: Element, dense: &[f32]) -> Taken {
        let others = dense.iter().copied().zip(0..).filter(|(x, _)| *x != 0.0);
        let (values, places) = others.unzip();
        let byte =
            |bits: &[f32]| bits.iter().rev().fold(0, |byte, x| byte << 1 | u8::from(*x > 0.0));
        Taken {
            element,
            dense: dense.to_vec(),
            places,
            values,
            bits: dense.chunks(8).map(byte).collect(),
        }
    }

    pub fn vector(&self) -> Vector<'_> {
        match self.element {
            Element::F32 | Element::F16 => Vector::Dense(&self.dense),
            Element::Sparse => Vector::Sparse { places: &self.places, values: &self.values },
            Element::Bit => Vector::Bits(&self.bits),
        }
    }
}

fn same(metric: Metric, a: f64, b: f64) -> bool {
    // The square of a small distance is known to within the rounding of the norms.
    let near = if metric == Metric::L2 { 2e-3 } else { 1e-4 };
    (a.is_nan() && b.is_nan()) || (a - b).abs() <= near * (1.0 + a.abs())
}

/// The index's answer is exact: distances as the model's, and every key with its own distance, none twice.
fn assert_exact(
    index: &dyn VectorIndex,
    model: &Model,
    query: &[f32],
    request: &Request<'_>,
    matches: &dyn Fn(u64) -> bool,
) {
    // The library's graph does not reach every point; what it finds must be right.
    let is_exact = index.options().engine == Engine::Graph || request.exact_below > 0;
    let metric = index.metric();
    let truth = model.nearest(metric, query, request.at, matches);
    let taken = |vector: &[f32]| Taken::new(index.options().element, vector);
    let hits = index.search(taken(query).vector(), request).expect("searches").hits;
    assert_eq!(hits.len(), truth.len().min(request.k), "at {}", request.at);
    let keys: HashSet<u64> = hits.iter().map(|hit| hit.key).collect();
    assert_eq!(keys.len(), hits.len(), "a key came twice");
    for (hit, (distance, _)) in hits.iter().zip(&truth) {
        assert!(
            !is_exact || same(metric, hit.distance, *distance),
            "{hit:?} instead of {distance}"
        );
        let own = index.options();
        let version = model.versions.iter().rfind(|v| v.key == hit.key && v.from <= request.at);
        let vector = taken(&version.expect("is there").vector);
        let alone = cortex_vector_index::distance(own, taken(query).vector(), vector.vector());
        assert_eq!(alone.expect("same dimensions").to_bits(), hit.distance.to_bits());
        let own = truth.iter().find(|(_, key)| *key == hit.key).expect("a visible key");
        assert!(same(metric, hit.distance, own.0));
    }
}

/// Vectors from a small set of places, so that some are equal, and a few without a direction.
fn vector(rng: &mut StdRng, dim: usize) -> Vec<f32> {
    match rng.random_range(0..40) {
        0 => vec![0.0; dim],
        1..8 => {
            let mut twin = StdRng::seed_from_u64(rng.random_range(0..4));
            (0..dim).map(|_| (twin.random_range(-64i8..64) as f32) / 64.0).collect()
        }
        _ => (0..dim).map(|_| (rng.random_range(-64i8..64) as f32) / 64.0).collect(),
    }
}

/// The same with many zeros, or of bits, where the index wants that.
fn vector_for(options: &Options, rng: &mut StdRng) -> Vec<f32> {
    let vector = vector(rng, options.dim);
    match options.element {
        Element::F32 | Element::F16 => vector,
        Element::Sparse => vector.into_iter().map(|x| x.max(0.0)).collect(),
        Element::Bit => vector.into_iter().map(|x| f32::from(x > 0.0)).collect(),
    }
}

fn run(options: Options, seed: u64, n_steps: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let taken = |vector: &[f32]| Taken::new(options.element, vector);
    let mut model = Model::default();
    let mut index = create(&options).expect("is made");
    let mut oldest = 0;
    let n_keys = 300;
    for at in 1..=n_steps {
        let key = rng.random_range(0..n_keys);
        if rng.random_range(0..10) < 7 {
            let like = model.versions.iter().rev().nth(20).filter(|_| at % 4 == 0);
            let previous = like.map(|it| it.key);
            let vector =
                like.map_or_else(|| vector_for(&options, &mut rng), |it| it.vector.clone());
            model.insert(key, at, &vector);
            let taken = taken(&vector);
            let insert = || match at % 2 {
                0 => index.append(key, at, taken.vector(), previous).expect("appends"),
                _ => index.insert(key, at, taken.vector()).expect("inserts"),
            };
            assert_eq!((insert(), insert()), (Applied::Done, Applied::Repeated));
        } else {
            model.remove(key, at);
            index.remove(key, at).expect("removes");
        }
        if at % 5 == 0 {
            index.link_next().expect("links");
        }
        if at % 97 == 0 {
            oldest = rng.random_range(oldest..=at);
            index.collect(oldest).expect("collects");
        }
        if at % 211 == 0 {
            let mut bytes = Vec::new();
            index.snapshot(at, &mut bytes).expect("is written");
            let (opened, applied) = open(&options, &bytes).expect("opens");
            assert_eq!((applied, opened.counts().n_open), (at, index.counts().n_open));
            index = opened;
        }
        if at % 307 == 0 {
            index = index.rebuilt(oldest).expect("is rebuilt");
        }
        if at % 13 == 0 {
            let query = vector_for(&options, &mut rng);
            let as_of = if rng.random() { LATEST } else { rng.random_range(oldest..=at) };
            let modulus = rng.random_range(1..20);
            let test = |key: u64| key.is_multiple_of(modulus);
            let keys: Vec<u64> = (0..n_keys).filter(|&key| test(key)).collect();
            let set: KeySet = keys.iter().copied().collect();
            let k = rng.random_range(1..20);
            let exact = Request { at: as_of, ..Request::nearest(k) };
            let estimates = [None, Some(1), Some(n_keys as usize)];
            let n_estimated = estimates[rng.random_range(0..3)];
            assert_exact(&*index, &model, &query, &exact, &|_| true);
            let filter = Filter::Test { test: &test, n_estimated };
            assert_exact(&*index, &model, &query, &exact.filtered(filter), &test);
            assert_exact(&*index, &model, &query, &exact.filtered(Filter::Keys(&keys)), &test);
            assert_exact(&*index, &model, &query, &exact.filtered(Filter::Set(&set)), &test);
            // With so many candidates the graph must find everything, too.
            let graph = Request { exact_below: 0, ef: 1_000, ..exact };
            assert_exact(&*index, &model, &query, &graph, &|_| true);
            assert_exact(&*index, &model, &query, &graph.filtered(filter), &test);
            assert_exact(&*index, &model, &query, &graph.filtered(Filter::Keys(&keys)), &test);
            assert_exact(&*index, &model, &query, &graph.filtered(Filter::Set(&set)), &test);
            let mut cursor =
                index.cursor(taken(&query).vector(), &graph.filtered(filter)).expect("begins");
            let mut given = Vec::new();
            loop {
                let hits = cursor.next(7).expect("goes on");
                given.extend(hits.iter().map(|hit| hit.key));
                if hits.len() < 7 {
                    break;
                }
            }
            given.sort_unstable();
            let mut all: Vec<u64> = model
                .nearest(options.metric, &query, as_of, &test)
                .iter()
                .map(|(_, key)| *key)
                .collect();
            all.sort_unstable();
            assert_eq!(given, all, "a cursor gives every point once");
        }
    }
}

#[test]
fn graph_agrees_with_the_model() {
    for (i, metric) in [Metric::L2, Metric::InnerProduct, Metric::Cosine].into_iter().enumerate() {
        for element in [Element::F32, Element::F16] {
            for quantization in [Quantization::Int8, Quantization::None] {
                for (dim, m) in [(3, 4), (40, 16)] {
                    let base = Options::new(dim, metric);
                    let options = Options { element, quantization, m, ..base };
                    run(options, 10 + i as u64, 1_200);
                }
            }
        }
    }
}

/// What is compared without codes.
pub const DIRECT: [(Element, Metric); 7] = [
    (Element::F32, Metric::L1),
    (Element::Sparse, Metric::L2),
    (Element::Sparse, Metric::InnerProduct),
    (Element::Sparse, Metric::Cosine),
    (Element::Sparse, Metric::L1),
    (Element::Bit, Metric::Hamming),
    (Element::Bit, Metric::Jaccard),
];

#[test]
fn graphs_without_codes_agree_with_the_model() {
    for (i, (element, metric)) in DIRECT.into_iter().enumerate() {
        for (dim, m) in [(3, 4), (70, 16)] {
            let base = Options::new(dim, metric);
            let options = Options { element, quantization: Quantization::None, m, ..base };
            run(options, 30 + i as u64, 1_200);
        }
    }
}

#[test]
fn library_agrees_with_the_model() {
    for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
        let base = Options::new(24, metric);
        run(Options { engine: Engine::HnswRs, ..base }, 5, 700);
    }
}

#[test]
fn equal_vectors_come_by_key() {
    let options = Options::new(8, Metric::Cosine);
    let index = create(&options).expect("is made");
    let mut keys: Vec<u64> = (0..3_000).collect();
    keys.sort_by_key(|key| key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    for &key in &keys {
        let vector = if key % 3 == 0 { [1.0; 8] } else { [key as f32, 1., 2., 3., 4., 5., 6., 7.] };
        index.insert(key, 1, Vector::Dense(&vector)).expect("inserts");
    }
    for exact_below in [0, usize::MAX] {
        let request = Request { exact_below, ..Request::nearest(10) };
        let hits = index.search(Vector::Dense(&[2.0; 8]), &request).expect("searches").hits;
        let found: Vec<u64> = hits.iter().map(|hit| hit.key).collect();
        assert_eq!(found, (0..10).map(|i| 3 * i).collect::<Vec<u64>>());
    }
}

#[test]
fn invalid_input_is_rejected() {
    let options = Options::new(3, Metric::L2);
    let index = create(&options).expect("is made");
    let two = index.insert(1, 1, Vector::Dense(&[1.0, 2.0]));
    assert!(matches!(two, Err(Error::DimMismatch { expected: 3, found: 2 })));
    let nan = index.insert(1, 1, Vector::Dense(&[1.0, f32::NAN, 2.0]));
    assert!(matches!(nan, Err(Error::NotFinite { position: 1 })));
    assert!(create(&Options { m: 1, ..options }).is_err());
    assert!(create(&Options { dim: 0, ..options }).is_err());
    assert!(create(&Options { ef_construction: 31, ..options }).is_err());
    let sparse = index.insert(1, 1, Vector::Sparse { places: &[0], values: &[1.0] });
    assert!(matches!(sparse, Err(Error::OtherElement)));
    assert!(matches!(
        create(&Options { metric: Metric::Hamming, ..options }),
        Err(Error::OptionsDisagree)
    ));
    let half = Options { element: Element::F16, ..options };
    assert!(create(&half).expect("is made").insert(1, 1, Vector::Dense(&[1e9, 0.0, 0.0])).is_err());
    let mixed = Request::nearest(1).filtered(Filter::Keys(&[2, 1]));
    assert!(matches!(index.search(Vector::Dense(&[1.0; 3]), &mixed), Err(Error::KeysNotAscending)));
    assert!(index.cursor(Vector::Dense(&[1.0; 3]), &mixed).is_err());
    assert_eq!(index.counts().n_open, 0);
    assert!(
        index
            .search(Vector::Dense(&[1.0; 3]), &Request::nearest(5))
            .expect("searches")
            .hits
            .is_empty()
    );
}

#[test]
fn norms_that_overflow_are_found() {
    for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
        let index = create(&Options::new(2, metric)).expect("is made");
        for key in 0..50u64 {
            index.insert(key, 1, Vector::Dense(&[key as f32, 1.0])).expect("inserts");
        }
        index.insert(99, 1, Vector::Dense(&[3e38, 3e38])).expect("inserts");
        for (exact_below, query) in [(0, [1.0, 1.0]), (0, [3e38, 0.0]), (100, [1.0, 1.0])] {
            let request = Request { exact_below, ..Request::nearest(100) };
            let answer = index.search(Vector::Dense(&query), &request).expect("searches");
            assert_eq!(answer.hits.len(), 51);
        }
    }
}

#[test]
fn a_few_matching_keys_are_compared_alone() {
    let index = create(&Options::new(4, Metric::L2)).expect("is made");
    let mut rng = StdRng::seed_from_u64(1);
    for key in 0..2_000 {
        index.insert(key, 1, Vector::Dense(&vector(&mut rng, 4))).expect("inserts");
    }
    let request =
        Request { exact_below: 0, ..Request::nearest(5) }.filtered(Filter::Keys(&[5, 9, 70_000]));
    let answer = index.search(Vector::Dense(&[0.1; 4]), &request).expect("searches");
    assert_eq!(answer.hits.len(), 2);
    assert_eq!(answer.statistics.strategy, Strategy::ExactMatching);
    assert_eq!(answer.statistics.n_candidates, 3);
}

#[test]
fn visit_limit_is_enforced_and_reported() {
    for engine in [Engine::Graph, Engine::HnswRs] {
        let index = create(&Options { engine, ..Options::new(8, Metric::L2) }).expect("is made");
        let mut rng = StdRng::seed_from_u64(6);
        let n = 6_000;
        for key in 0..n {
            let vector: Vec<f32> = (0..8).map(|_| rng.random()).collect();
            index.insert(key, 1, Vector::Dense(&vector)).expect("inserts");
        }
        // One in two thousand matches: the walk ends long before it meets ten of them.
        let test = |key: u64| key.is_multiple_of(2_000);
        let filter = Filter::Test { test: &test, n_estimated: Some(3) };
        let request = Request { exact_below: 0, ..Request::nearest(10) }.filtered(filter);
        for (visits_max, is_cut_short) in
            [(None, false), (Some(1_500), true), (Some(n as usize), false)]
        {
            let request = Request { visits_max, ..request };
            let answer = index.search(Vector::Dense(&[0.5; 8]), &request).expect("searches");
            assert_eq!(answer.statistics.is_cut_short, is_cut_short, "{visits_max:?}");
            assert!(answer.hits.iter().all(|hit| test(hit.key)));
            assert!(answer.hits.len() == 3 || is_cut_short);
            assert!(answer.statistics.n_candidates < 2_000 || !is_cut_short);
            let mut cursor = index.cursor(Vector::Dense(&[0.5; 8]), &request).expect("begins");
            let hits = cursor.next(10).expect("goes on");
            assert!(hits.len() == 3 || cursor.statistics().is_cut_short);
        }
        // Without a filter the bound takes nothing away.
        let all = Request { filter: Filter::All, visits_max: Some(10), ..request };
        let answer = index.search(Vector::Dense(&[0.5; 8]), &all).expect("searches");
        assert_eq!((answer.hits.len(), answer.statistics.is_cut_short), (10, false));
    }
}

#[test]
fn unchanged_vector_keeps_its_node() {
    const N: u64 = 3_000;
    let options = Options { quantization: Quantization::None, ..Options::new(2, Metric::L2) };
    let index = create(&options).expect("is made");
    let vector = |key: u64| [(key % N / 50) as f32, (key % 50) as f32];
    for key in 0..N {
        index.insert(key, key, Vector::Dense(&vector(key))).expect("inserts");
    }
    for key in N..4 * N {
        index.remove(key - N, key).expect("removes");
        index.append(key, key, Vector::Dense(&vector(key)), Some(key - N)).expect("appends");
        index.reclaim(key - 1);
        for (at, expected) in [(key - 1, key - N), (key, key)] {
            let request = Request { at, exact_below: 0, ..Request::nearest(1) };
            let answer = index.search(Vector::Dense(&vector(key)), &request).expect("searches");
            assert_eq!(answer.hits[0].key, expected);
        }
    }
    let counts = index.counts();
    assert_eq!((counts.n_open, index.n_unlinked()), (N as usize, 0));
    assert!(counts.n_ended + counts.n_free < 200, "{counts:?}");
}

#[test]
fn entry_that_ends_before_its_turn_becomes_no_node() {
    let index = create(&Options::new(2, Metric::L2)).expect("is made");
    let vector = |key: u64| [(key % 100) as f32, 1.0];
    for key in 0..200u64 {
        let previous = key.checked_sub(100);
        previous.inspect(|it| _ = index.remove(*it, key).expect("removes"));
        index.append(key, key, Vector::Dense(&vector(key)), previous).expect("appends");
    }
    while index.link_next().expect("links") {}
    // Only the older reader compares the ended entries in addition to the nodes.
    for (at, expected, compares_ended) in [(150, 70, true), (200, 170, false)] {
        let request = Request { at, exact_below: 0, ..Request::nearest(1) };
        let answer = index.search(Vector::Dense(&vector(70)), &request).expect("searches");
        assert_eq!(
            (answer.hits[0].key, answer.statistics.n_candidates > 100),
            (expected, compares_ended)
        );
    }
    assert_eq!(index.collect(200).expect("collects").n_entries, 100);
}
