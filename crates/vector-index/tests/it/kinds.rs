//! Tests the recall of graphs without codes: sparse vectors, bit vectors and L1 distance.

use cortex_test_support::embeddings::Data;
use cortex_vector_index::{Element, Options, Point, Quantization, Request, VectorIndex, build};

use crate::model::{DIRECT, Taken};

const DIM: usize = 128;

/// What is less than this is left out of sparse vectors: about half of all values.
const SPARSE_FROM: f32 = 0.02;

fn distances(index: &dyn VectorIndex, query: &Taken, exact_below: usize) -> Vec<f64> {
    let request = Request { exact_below, ..Request::nearest(10) };
    let hits = index.search(query.vector(), &request).expect("searches").hits;
    hits.iter().map(|hit| hit.distance).collect()
}

#[test]
fn graphs_without_codes_find_95_percent_at_defaults() {
    let data = Data::generated(3_000, DIM, 5);
    for (element, metric) in DIRECT {
        let taken = |vector: &Vec<f32>| {
            let sparse = vector.iter().map(|&x| if x < SPARSE_FROM { 0.0 } else { x });
            let is_sparse = element == Element::Sparse;
            Taken::new(element, &if is_sparse { sparse.collect() } else { vector.clone() })
        };
        let vectors: Vec<Taken> = data.vectors.iter().map(taken).collect();
        let quantization = Quantization::None;
        let options = Options { element, quantization, ..Options::new(DIM, metric) };
        let point = |i: usize| Point { key: i as u64, from: 1, vector: vectors[i].vector() };
        let index = build(&options, vectors.len(), &point, None).expect("builds");
        let (mut n_found, mut n) = (0, 0);
        for query in data.queries.iter().take(100).map(taken) {
            // Many are equally far, so that keys would say little.
            let truth = distances(&*index, &query, usize::MAX);
            let found = distances(&*index, &query, 0);
            n_found += found.iter().filter(|distance| truth.last() >= Some(distance)).count();
            n += truth.len();
        }
        let recall = n_found as f64 / n as f64;
        assert!(recall >= 0.95, "{element:?} {metric:?}: recall is {recall}");
    }
}
