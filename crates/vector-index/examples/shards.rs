//! Measures the merged recall of several shards on data with near-duplicates. `cargo run --release
//! -p cortex-vector-index --example shards -- 30000 500000 4 1` takes 30,000 vectors and adds
//! perturbed copies until there are 500,000. It distributes them over 4 shards and builds 1 of
//! these.
//!
//! Recall is the share of the global nearest neighbors that the built shards find among their own.
//! Building fewer shards gives an equally good estimate sooner.

use std::time::Instant;

use cortex_test_support::embeddings;
use cortex_vector_index::{Hit, Metric, Options, Point, Request, Vector, build, ef_per_shard};

/// The thread's own CPU time in microseconds.
fn cpu_us() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    stat.split(' ').next().and_then(|ns| ns.parse().ok()).map_or(0.0, |ns: f64| ns / 1e3)
}

fn product(a: &[f32], b: &[f32]) -> f32 {
    let mut sums = [0f32; 16];
    for (a, b) in a.as_chunks::<16>().0.iter().zip(b.as_chunks::<16>().0) {
        for lane in 0..16 {
            sums[lane] += a[lane] * b[lane];
        }
    }
    sums.iter().sum()
}

/// Positions of the `k` nearest by cosine distance.
fn nearest(vectors: &[Vec<f32>], lengths: &[f32], query: &[f32], k: usize) -> Vec<usize> {
    let near = |(i, v): (usize, &Vec<f32>)| (-product(v, query) / lengths[i], i);
    let mut all: Vec<(f32, usize)> = vectors.iter().enumerate().map(near).collect();
    all.select_nth_unstable_by(k, |a, b| a.0.total_cmp(&b.0));
    all[..k].iter().map(|&(_, i)| i).collect()
}

fn main() {
    let mut arguments = std::env::args().skip(1).map(|n| n.parse::<usize>().expect("a number"));
    let mut next = |otherwise| arguments.next().unwrap_or(otherwise);
    let (n_distinct, n, n_shards) = (next(30_000), next(500_000), next(4));
    let n_built = next(n_shards).min(n_shards);
    let mut data = embeddings::Data::load(n_distinct);
    data.add_near_copies(n);
    let lengths: Vec<f32> = data.vectors.iter().map(|v| product(v, v).sqrt()).collect();
    let truth = |query: &Vec<f32>| nearest(&data.vectors, &lengths, query, 10);
    let truth: Vec<Vec<usize>> = std::thread::scope(|scope| {
        let halves = data.queries.chunks(data.queries.len().div_ceil(2));
        let threads: Vec<_> =
            halves.map(|half| scope.spawn(|| half.iter().map(truth).collect::<Vec<_>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("ends")).collect()
    });
    let options = Options::new(embeddings::DIM, Metric::Cosine);
    // Copies of one vector lie a multiple apart, so they are dealt out by a hash.
    let shard_of = |i: usize| (i as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) as usize % n_shards;
    let shards: Vec<_> = (0..n_built)
        .map(|shard| {
            let rows: Vec<usize> = (0..n).filter(|&i| shard_of(i) == shard).collect();
            let begin = Instant::now();
            let point = |i: usize| Point {
                key: rows[i] as u64,
                from: 1,
                vector: Vector::Dense(&data.vectors[rows[i]]),
            };
            let index = build(&options, rows.len(), &point, None).expect("builds");
            let bytes = index.memory_bytes() / rows.len();
            println!(
                "{} vectors in {:.1} s, {bytes} bytes each",
                rows.len(),
                begin.elapsed().as_secs_f64()
            );
            index
        })
        .collect();
    let merged = ef_per_shard(40, 10, n_shards);
    let exact = usize::MAX;
    for ef in [10, 15, 20, 30, 40, 60, 100, merged, exact] {
        let exact_below = if ef == exact { exact } else { 0 };
        let request = Request { ef, exact_below, ..Request::nearest(10) };
        let search = |query: &Vec<f32>| -> Vec<Hit> {
            let hits = shards
                .iter()
                .map(|s| s.search(Vector::Dense(query), &request).expect("searches").hits);
            hits.flatten().collect()
        };
        let begin = cpu_us();
        let found: Vec<Vec<Hit>> = data.queries.iter().map(search).collect();
        let us = (cpu_us() - begin) / (data.queries.len() * n_built) as f64;
        let (mut n_found, mut n_true) = (0, 0);
        for (hits, truth) in found.iter().zip(&truth) {
            let is_found = |i: usize| hits.iter().any(|hit| hit.key == i as u64);
            for &i in truth.iter().filter(|&&i| shard_of(i) < n_built) {
                n_true += 1;
                n_found += usize::from(is_found(i));
            }
        }
        let recall = n_found as f64 / n_true as f64;
        println!("ef {ef:>3} in each: recall {recall:.4} of {n_true}, {us:.1} us a shard");
    }
}
