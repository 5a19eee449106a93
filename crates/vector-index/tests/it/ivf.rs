//! Compares the IVF index with brute force.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use cortex_vector_index::{
    KeySet, LATEST, Metric, Vector,
    ivf::{Cache, CentroidSet, Ivf, Search, Store},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

const TOP_10: Search<'_> =
    Search { k: 10, effort: 1.0, at: LATEST, filter: None, exact_below: 0, ranked: None };

struct Files(tempfile::TempDir, AtomicU64);
struct NoCache;

impl Store for Files {
    fn new_segment(&self) -> u64 {
        self.1.fetch_add(1, Relaxed)
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.0.path().join(segment.to_string())
    }

    fn new_cache(&self) -> Box<dyn Cache> {
        Box::new(NoCache)
    }
}

impl Cache for NoCache {
    fn get(&self, _: u64) -> Option<Bytes> {
        None
    }

    fn insert(&self, _: u64, _: Bytes) {}
}

/// Returns vectors around 40 topics, which `topics` selects.
fn clustered(dim: usize, topics: u64, count: usize) -> Vec<Vec<f32>> {
    let mut noise = StdRng::seed_from_u64(count as u64);
    let vector = |n: usize| {
        let mut topic = StdRng::seed_from_u64(40 * topics + n as u64 % 40);
        (0..dim).map(|_| topic.random_range(-1.0..1.0) + noise.random_range(-1.0..1.0)).collect()
    };
    (0..count).map(vector).collect()
}

struct Indexed {
    ivf: Ivf,
    files: Arc<Files>,
    metric: Metric,
    rows: BTreeMap<u64, Vec<f32>>,
}

impl Indexed {
    fn new(metric: Metric, vectors: &[Vec<f32>]) -> Indexed {
        let files = Arc::new(Files(tempfile::tempdir().expect("a directory"), 0.into()));
        let ivf = Ivf::new(vectors[0].len(), metric, files.clone());
        let mut indexed = Indexed { ivf, files, metric, rows: BTreeMap::new() };
        indexed.add(vectors);
        indexed
    }

    fn add(&mut self, vectors: &[Vec<f32>]) {
        for (key, vector) in (self.rows.last_key_value().map_or(0, |it| it.0 + 1)..).zip(vectors) {
            self.ivf.append(key, 1, Vector::Dense(vector), None).expect("appended");
            self.rows.insert(key, vector.clone());
        }
        while self.ivf.has_work() {
            self.ivf.maintain(1, &|| false).expect("maintained");
        }
    }

    fn remove(&mut self, is_gone: impl Fn(u64) -> bool) {
        self.rows.extract_if(.., |key, _| is_gone(*key)).for_each(|it| self.ivf.remove(it.0, 2));
        self.ivf.collect(2);
        self.add(&[]);
    }

    fn distance(&self, left: &[f32], right: &[f32]) -> f64 {
        let sum = |term: fn(f64, f64) -> f64| {
            left.iter().zip(right).map(|(x, y)| term((*x).into(), (*y).into())).sum::<f64>()
        };
        match self.metric {
            Metric::L2 => sum(|x, y| (x - y) * (x - y)).sqrt(),
            Metric::InnerProduct => -sum(|x, y| x * y),
            _ => 1.0 - sum(|x, y| x * y) / (sum(|x, _| x * x) * sum(|_, y| y * y)).sqrt(),
        }
    }

    /// Returns the recall and the scanned entries for each query. Also checks the bounds.
    fn measure(&self, queries: &[Vec<f32>], search: Search<'_>) -> (f64, usize) {
        let (mut n_found, mut n_scanned) = (0, 0);
        for query in queries {
            let answer =
                self.ivf.candidates(Vector::Dense(query), search).expect("read").expect("regular");
            let matching =
                self.rows.iter().filter(|it| search.filter.is_none_or(|keys| keys.contains(*it.0)));
            let exact = BTreeMap::from_iter(matching.map(|it| (*it.0, self.distance(it.1, query))));
            let mut sorted = Vec::from_iter(exact.values().copied());
            let last = *sorted.select_nth_unstable_by(search.k - 1, f64::total_cmp).1;
            assert!(
                answer.hits.len() >= search.k
                    && answer.hits.iter().all(|it| it.distance <= exact[&it.key])
            );
            n_found += answer.hits.iter().filter(|it| exact[&it.key] <= last).count().min(search.k);
            n_scanned += answer.statistics.n_candidates;
        }
        (n_found as f64 / (queries.len() * search.k) as f64, n_scanned / queries.len())
    }

    fn keys(&self, query: &[f32], search: Search<'_>) -> Vec<u64> {
        let answer =
            self.ivf.candidates(Vector::Dense(query), search).expect("read").expect("regular");
        answer.hits.iter().map(|it| it.key).collect()
    }
}

#[test]
fn recall_holds_for_each_metric_width_offset_and_filter() {
    let filters = [3, 100].map(|step| KeySet::from_iter((0..12_000).step_by(step)));
    for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
        for (dim, offset) in [(2, 0.0), (24, 50.0), (130, 0.0)] {
            let [mut rows, mut queries] = [12_000, 40].map(|count| clustered(dim, 0, count));
            rows.iter_mut().chain(&mut queries).flatten().for_each(|x| *x += offset);
            let indexed = Indexed::new(metric, &rows);
            for filter in [None, Some(&filters[0]), Some(&filters[1])] {
                let (recall, n_scanned) = indexed.measure(&queries, Search { filter, ..TOP_10 });
                assert!(
                    recall >= 0.92,
                    "{metric:?}, {dim}, {:?}: {recall}",
                    filter.map(KeySet::len)
                );
                assert!(
                    filter.is_some() || offset > 0.0 || n_scanned < 12_000,
                    "{metric:?}, {dim}: {n_scanned}"
                );
            }
        }
    }
}

/// Each of several shards searches with a part of the effort.
#[test]
fn recall_holds_if_a_filter_or_a_snapshot_rejects_the_rows_near_the_query() {
    let mut random = StdRng::seed_from_u64(7);
    let mut normal = move || (0..12).map(|_| random.random_range(0.0..1.0)).sum::<f32>() - 6.0;
    let topic = |n: u8| Vec::from_iter((0..64).map(|_| 2.0 * normal() + f32::from(n / 40)));
    let topics = Vec::from_iter((0..80).map(topic));
    let row = |n: usize| Vec::from_iter(topics[n % 80].iter().map(|x| x + normal()));
    let rows = Vec::from_iter((0..16_000).map(row));
    let (mut indexed, far) = (Indexed::new(Metric::L2, &rows), |key: &u64| key % 80 >= 40);
    let (keys, search) =
        (KeySet::from_iter((0..16_000).filter(far)), Search { k: 8, effort: 0.4, ..TOP_10 });
    let (filtered, _) = indexed.measure(&rows[..40], Search { filter: Some(&keys), ..search });
    // The deleted rows stay in the lists for an older reader.
    indexed.rows.extract_if(.., |key, _| !far(key)).for_each(|it| indexed.ivf.remove(it.0, 2));
    let (deleted, _) = indexed.measure(&rows[..40], search);
    assert!(filtered >= 0.9 && deleted >= 0.9, "{filtered}, {deleted}");
}

#[test]
fn lists_split_and_merge_when_other_topics_replace_half_of_the_rows() {
    let mut indexed = Indexed::new(Metric::Cosine, &clustered(64, 0, 30_000));
    let n_first = indexed.ivf.n_lists();
    indexed.remove(|key| key % 40 < 20);
    let n_merged = indexed.ivf.n_lists();
    let topics = clustered(64, 1, 15_000);
    // The centroids depend on the threads of the training. These rows fill lists for any of them.
    for center in clustered(64, 2, 5) {
        let near =
            |row| Vec::from_iter(center.iter().zip(row).map(|(x, y): (_, f32)| x + y / 20.0));
        indexed.add(&Vec::from_iter(clustered(64, 2, 1_400).into_iter().map(near)));
    }
    assert!(n_first > n_merged && n_merged < indexed.ivf.n_lists(), "{n_first}, {n_merged}");
    topics.chunks(500).for_each(|it| indexed.add(it));
    let fresh = Indexed::new(Metric::Cosine, &Vec::from_iter(indexed.rows.values().cloned()));
    let [changed, fresh] = [indexed, fresh].map(|it| it.measure(&clustered(64, 1, 120), TOP_10));
    assert!(changed.0 >= fresh.0 - 0.02 && changed.1 < 3 * fresh.1, "{changed:?}, {fresh:?}");
}

#[test]
fn versions_with_the_same_vector_share_an_entry() {
    let rows = clustered(8, 0, 3_000);
    let indexed = Indexed::new(Metric::L2, &rows);
    indexed.ivf.append(3_000, 5, Vector::Dense(&rows[7]), Some(7)).expect("appended");
    assert_eq!((indexed.ivf.counts().n_open, indexed.ivf.counts().n_ended), (3_000, 0));
    indexed.ivf.remove(3_000, 9);
    let first = |at| indexed.keys(&rows[7], Search { at, ..TOP_10 })[0];
    assert_eq!([4, 5, 8].map(first), [7, 3_000, 3_000]);
    assert!(![7, 3_000].contains(&first(9)));
}

#[test]
fn equal_zero_and_extreme_vectors_are_all_found() {
    let kinds = [[1.0, 2.0], [0.0, 0.0], [3e38, 1.0], [1e-40, 0.0]];
    for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
        for used in [&kinds[..], &kinds[..1], &kinds[1..2], &kinds[2..]] {
            let mut indexed = Indexed::new(
                metric,
                &Vec::from_iter(used.iter().cycle().take(5_000).map(|it| it.to_vec())),
            );
            assert_eq!(indexed.keys(&[1.0, 1.0], Search { k: 5_000, ..TOP_10 }).len(), 5_000);
            indexed.remove(|key| key < 4_999);
            indexed.add(&clustered(2, 0, 500));
            assert_eq!(indexed.keys(&[1.0, 1.0], Search { k: 600, ..TOP_10 }).len(), 501);
        }
    }
}

#[test]
fn snapshot_ignores_later_writes_and_detects_damage() {
    let (rows, mut snapshot) = (clustered(16, 0, 5_000), Vec::new());
    let mut indexed = Indexed::new(Metric::L2, &rows);
    let before = indexed.keys(&rows[0], TOP_10);
    indexed.ivf.snapshot(&mut snapshot).expect("saved");
    clustered(16, 0, 30_000).chunks(1_000).for_each(|it| indexed.add(it));
    let open = |mut bytes: &[u8]| Ivf::open(16, Metric::L2, indexed.files.clone(), &mut bytes);
    assert!(open(&snapshot[..snapshot.len() - 1]).is_err());
    indexed.ivf = open(&snapshot).expect("opened");
    assert_eq!(indexed.keys(&rows[0], TOP_10), before);
    for path in indexed.ivf.segments().into_iter().map(|it| indexed.files.path(it)) {
        let whole = std::fs::read(&path).expect("a segment");
        std::fs::write(&path, vec![0; whole.len()]).expect("damaged");
        assert!(
            indexed
                .ivf
                .candidates(Vector::Dense(&rows[0]), TOP_10)
                .is_err_and(|it| it.is_rebuild_needed())
        );
        std::fs::write(&path, whole).expect("restored");
    }
}

#[test]
fn inner_product_finds_a_few_long_vectors() {
    let mut vectors = clustered(32, 0, 12_000);
    vectors.iter_mut().step_by(601).flatten().for_each(|x| *x *= 10.0);
    let (recall, _) =
        Indexed::new(Metric::InnerProduct, &vectors).measure(&clustered(32, 0, 40), TOP_10);
    assert!(recall >= 0.95, "{recall}");
}

fn centroids_of(indexed: &Indexed) -> CentroidSet {
    CentroidSet::decode(&indexed.ivf.export_centroids(usize::MAX).expect("a set")).expect("valid")
}

#[test]
fn index_adopts_only_centroids_that_fit() {
    let trainer = Indexed::new(Metric::L2, &clustered(32, 0, 12_000));
    for (topics, count, fits) in [(0, 11_000, true), (1, 11_000, false), (0, 3_000, false)] {
        let mut other = Indexed::new(Metric::L2, &clustered(32, topics, count));
        other.ivf.offer_centroids(centroids_of(&trainer));
        other.add(&[]);
        assert_eq!(other.ivf.centroid_set() == trainer.ivf.centroid_set(), fits);
        assert!(other.measure(&clustered(32, topics, 40), TOP_10).0 > 0.93);
        other.ivf.offer_centroids(centroids_of(&trainer));
        assert!(!other.ivf.has_work());
    }
    let mut mixed =
        Indexed::new(Metric::L2, &[clustered(32, 0, 11_000), clustered(32, 1, 1_000)].concat());
    mixed.ivf.offer_centroids(centroids_of(&trainer));
    mixed.add(&[]);
    assert_ne!(mixed.ivf.centroid_set(), trainer.ivf.centroid_set());
    let bytes = trainer.ivf.export_centroids(usize::MAX).expect("a set");
    assert!(CentroidSet::decode(&bytes[..bytes.len() - 1]).is_err());
    assert_eq!(trainer.ivf.export_centroids(100), None);
}

#[test]
fn given_ranking_of_any_length_reaches_split_lists_and_all_others() {
    for metric in [Metric::L2, Metric::InnerProduct, Metric::Cosine] {
        let mut indexed = Indexed::new(metric, &clustered(32, 0, 12_000));
        let (set, n_lists) = (centroids_of(&indexed), indexed.ivf.n_lists());
        indexed.add(&Vec::from_iter(clustered(32, 0, 160_000).into_iter().step_by(40)));
        assert!(indexed.ivf.n_lists() > n_lists && indexed.ivf.centroid_set() == Some(set.id()));
        let queries = &clustered(32, 0, 1);
        for effort in [0.0, 0.2, 1.0, 100.0] {
            let lists = set.rank(&queries[0], effort);
            let search = Search { ranked: Some((set.id(), &lists)), effort: 3.0, ..TOP_10 };
            assert!(indexed.measure(queries, search).0 >= 0.9);
            let all = Search { k: 16_000, ..search };
            assert_eq!(
                indexed.measure(queries, all),
                indexed.measure(queries, Search { ranked: None, ..all })
            );
        }
    }
}

#[test]
fn far_vectors_do_not_reduce_the_recall_of_others() {
    let mut vectors = clustered(32, 0, 12_000);
    vectors.iter_mut().step_by(20).for_each(|it| it.fill(1e6));
    let (recall, _) = Indexed::new(Metric::L2, &vectors).measure(&clustered(32, 0, 40), TOP_10);
    assert!(recall > 0.95, "{recall}");
}
