//! Chooses a search strategy from the number of entries and the number that match.

use crate::index::{Cost, EF_MAX, Filter, Request, Strategy};

/// From this matching share on, the matching nodes stay connected over two links. Measured recall
/// at ef = 40 is 0.98 at this share, and 0.82 at a share of 0.01.
const IN_FILTER_SHARE_MIN: f64 = 0.1;

/// From this share on, most nodes that a plain traversal visits match.
const POST_FILTER_SHARE: f64 = 0.4;

/// Distances that a traversal computes for each of its `ef` candidates, and to get there; measured on 384 dimensions, m = 16.
const DISTANCES_PER_EF: f64 = 16.0;
const DISTANCES_TO_START: f64 = 270.0;

/// Distances per candidate for a large `ef`, where ever more neighbours are already visited.
const DISTANCES_PER_EF_OF_MANY: f64 = 11.0;

/// Costs are in randomly accessed cache lines. A distance costs the lines of a record and some CPU
/// time. A scan reads sequentially, which costs a third.
const DISTANCE_BASE: f64 = 2.0;
const SCAN_SHARE: f64 = 1.0 / 3.0;
const LOOKUP_OF_KEY: f64 = 4.0;

/// A test takes the line with the key, which a walk has fetched already, and whatever the caller does.
const TEST: TestCost = TestCost { in_walk: 3.0, in_scan: 1.5 };
const TEST_OF_LIST: TestCost = TestCost { in_walk: 8.0, in_scan: 8.0 };
const TEST_OF_SET: TestCost = TestCost { in_walk: 1.0, in_scan: 1.2 };

/// Tests inside the filter for each distance computed, at a share of 1.
const TESTS_PER_DISTANCE: f64 = 1.35;

/// A walk may take so many times what was expected before something else is tried.
const PATIENCE: f64 = 3.0;

/// Candidates kept by a search.
pub(crate) fn ef(request: &Request<'_>) -> usize {
    request.ef.max(request.k).clamp(1, EF_MAX)
}

/// The exact strategy for a filter.
pub(crate) fn exact(filter: Filter<'_>) -> Strategy {
    match filter {
        Filter::All => Strategy::ExactAll,
        Filter::Test { .. } | Filter::Keys(_) | Filter::Set(_) => Strategy::ExactMatching,
    }
}

/// Distances of a walk that keeps `ef` entries of which this share counts.
fn distances(ef: usize, share: f64) -> f64 {
    let ef = ef as f64;
    DISTANCES_TO_START + (DISTANCES_PER_EF * ef).max(DISTANCES_PER_EF_OF_MANY * ef / share)
}

/// The cost of one filter evaluation.
#[derive(Clone, Copy)]
struct TestCost {
    in_walk: f64,
    in_scan: f64,
}

/// The known properties of a filter over `n` entries.
struct FilterEstimate {
    n_matching: f64,
    /// Nothing for no filter.
    test: Option<TestCost>,
    is_listed: bool,
}

fn known(filter: Filter<'_>, n: usize) -> FilterEstimate {
    let (n_matching, test, is_listed) = match filter {
        Filter::All => (n, None, false),
        Filter::Test { n_estimated, .. } => (n_estimated.unwrap_or(n), Some(TEST), false),
        Filter::Keys(keys) => (keys.len(), Some(TEST_OF_LIST), true),
        Filter::Set(keys) => (keys.len(), Some(TEST_OF_SET), true),
    };
    FilterEstimate { n_matching: n_matching.min(n) as f64, test, is_listed }
}

/// An exact search.
struct Scan {
    cost: f64,
    n_visits: f64,
    /// Entries are looked up by key, not gone through.
    is_by_key: bool,
}

fn scan(known: &FilterEstimate, n: usize, record_lines: usize) -> Scan {
    let n = n as f64;
    let distance = DISTANCE_BASE + record_lines as f64;
    let through = match known.test {
        None => n * distance * SCAN_SHARE,
        // Matching entries are scattered, so they are accessed randomly.
        Some(test) => known.n_matching * distance + n * test.in_scan,
    };
    let by_key = known.n_matching * (distance + LOOKUP_OF_KEY);
    if known.is_listed && by_key < through {
        Scan { cost: by_key, n_visits: known.n_matching, is_by_key: true }
    } else {
        Scan { cost: through, n_visits: n, is_by_key: false }
    }
}

/// Whether an exact search looks up the keys of a filter rather than going through all entries.
pub(crate) fn is_by_key(filter: Filter<'_>, n: usize, record_lines: usize) -> bool {
    scan(&known(filter, n), n, record_lines).is_by_key
}

/// Whether an exact search keeps within [`Request::visits_max`].
pub(crate) fn may_scan(request: &Request<'_>, n: usize, record_lines: usize) -> bool {
    let Some(most) = request.visits_max else { return true };
    scan(&known(request.filter, n), n, record_lines).n_visits <= most as f64
}

/// Chooses the strategy for `n` entries whose records take `record_lines` cache lines.
///
/// The cheapest strategy wins, except that a small index is always scanned, which is exact.
pub(crate) fn choose(request: &Request<'_>, n: usize, record_lines: usize) -> Cost {
    let ef = ef(request);
    let known = known(request.filter, n);
    let scan = scan(&known, n, record_lines);
    let may_scan = may_scan(request, n, record_lines);
    let n = n as f64;
    let share = (known.n_matching / n.max(1.0)).clamp(1.0 / n.max(1.0), 1.0);
    let distance = DISTANCE_BASE + record_lines as f64;
    let is_filtered = known.test.is_some();
    let test = known.test.map_or(0.0, |test| test.in_walk);

    let met = distances(ef, share);
    let walk = Cost {
        strategy: if is_filtered { Strategy::PostFilter } else { Strategy::Traversal },
        n_distances: met,
        n_tests: if is_filtered { met / 3.0 } else { 0.0 },
    };
    let walk_cost = walk.n_distances * distance + walk.n_tests * test;

    let met = distances(ef, 1.0);
    let inside = Cost {
        strategy: Strategy::InFilter,
        n_distances: met,
        n_tests: TESTS_PER_DISTANCE * met / share,
    };
    let inside_cost = inside.n_distances * distance + inside.n_tests * test.max(TEST.in_walk);

    let may_be_exact = request.exact_below > 0 || is_filtered;
    let is_small = n < request.exact_below as f64 || request.k as f64 >= n || request.k > EF_MAX;
    if may_scan && (is_small || (may_be_exact && scan.cost <= walk_cost)) {
        let n_tests = if is_filtered && !scan.is_by_key { n } else { 0.0 };
        return Cost { strategy: exact(request.filter), n_distances: known.n_matching, n_tests };
    }
    // It finds a little less than a plain walk, so it has to be worth it.
    let is_middle = (IN_FILTER_SHARE_MIN..POST_FILTER_SHARE).contains(&share);
    if is_filtered && is_middle && 2.0 * inside_cost < walk_cost { inside } else { walk }
}

/// Returns how many nodes a traversal may visit. If a scan may follow, the traversal stops before
/// the scan becomes cheaper.
pub(crate) fn visits_max(planned: &Cost, request: &Request<'_>, may_scan: bool) -> usize {
    match (request.filter, request.visits_max) {
        (Filter::All, _) => usize::MAX,
        (_, Some(most)) if !may_scan => most.max(distances(ef(request), 1.0) as usize),
        _ => (PATIENCE * planned.n_distances) as usize,
    }
}

/// How many entries may be tested inside a filter, likewise.
pub(crate) fn tests_max(planned: &Cost, n: usize, request: &Request<'_>, may_scan: bool) -> usize {
    match request.visits_max {
        Some(most) if !may_scan => most,
        _ => ((PATIENCE * planned.n_tests) as usize).min(n / 2).max(1_000),
    }
}

/// By which power of the number of shards `ef` may fall.
const SHARDS_EXPONENT: f64 = -0.37;

/// Returns the `ef` for each of several shards, so that the merged result has at least the recall
/// of `ef` in a single index.
///
/// Each shard has to find only its share of the `k` nearest. Recall was measured with k = 10 and ef
/// = 40 on 500,000 vectors of 384 dimensions with near-duplicates. It is 0.968 with 24 candidates
/// in each of 4 shards, and 0.974 with 15 in each of 16. One index of 30,000 vectors with all 40
/// reaches 0.983. The result is never below `k`, since all of the nearest may be in one shard.
#[must_use]
pub fn ef_per_shard(ef: usize, k: usize, n_shards: usize) -> usize {
    let share = (n_shards.max(1) as f64).powf(SHARDS_EXPONENT);
    ((ef as f64 * share).ceil() as usize).max(k)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_set::KeySet;

    fn strategy(n: usize, filter: Filter<'_>) -> Strategy {
        choose(&Request::nearest(10).filtered(filter), n, 7).strategy
    }

    fn test(n_estimated: Option<usize>) -> Filter<'static> {
        Filter::Test { test: &|_| true, n_estimated }
    }

    #[test]
    fn number_of_matching_rows_decides() {
        assert_eq!(strategy(4_000, Filter::All), Strategy::ExactAll);
        assert_eq!(strategy(1_000_000, Filter::All), Strategy::Traversal);
        assert_eq!(strategy(1_000_000, test(Some(300))), Strategy::ExactMatching);
        assert_eq!(strategy(1_000_000, test(Some(100_000))), Strategy::PostFilter);
        assert_eq!(strategy(1_000_000, test(Some(900_000))), Strategy::PostFilter);
        assert_eq!(strategy(1_000_000, test(None)), Strategy::PostFilter);
        assert_eq!(strategy(1_000_000, test(Some(0))), Strategy::ExactMatching);
        assert_eq!(strategy(30_000, test(Some(300))), Strategy::ExactMatching);
        assert_eq!(strategy(1_000_000, Filter::Keys(&[1, 2, 3])), Strategy::ExactMatching);
        let large = Request { k: 200_000, ..Request::nearest(1) };
        assert_eq!(choose(&large, 1_000_000, 7).strategy, Strategy::ExactAll);
    }

    #[test]
    fn each_of_more_shards_keeps_fewer_candidates() {
        let ef = |n_shards: usize| ef_per_shard(40, 10, n_shards);
        assert_eq!([0, 1, 2, 4, 16, 1_000].map(ef), [40, 40, 31, 24, 15, 10]);
        assert_eq!(ef_per_shard(40, 100, 4), 100);
    }

    #[test]
    fn a_set_is_looked_up_while_it_is_small() {
        let few: KeySet = (0..100).collect();
        let many: KeySet = (0..500_000).collect();
        assert!(is_by_key(Filter::Set(&few), 1_000_000, 7));
        assert!(!is_by_key(Filter::Set(&many), 1_000_000, 7));
        assert_eq!(strategy(1_000_000, Filter::Set(&few)), Strategy::ExactMatching);
        assert_eq!(strategy(1_000_000, Filter::Set(&many)), Strategy::PostFilter);
    }

    #[test]
    fn a_bound_leaves_out_scans_that_exceed_it() {
        let few: KeySet = (0..1_000).collect();
        let bounded = |filter: Filter<'_>, visits_max: usize| {
            let request = Request { visits_max: Some(visits_max), ..Request::nearest(10) };
            choose(&request.filtered(filter), 1_000_000, 7).strategy
        };
        assert_eq!(bounded(Filter::Set(&few), 1_000), Strategy::ExactMatching);
        assert_eq!(bounded(Filter::Set(&few), 999), Strategy::PostFilter);
        assert_eq!(bounded(test(Some(5)), 20_000), Strategy::PostFilter);
        assert_eq!(bounded(test(Some(5)), 1_000_000), Strategy::ExactMatching);
    }

    #[test]
    fn long_vectors_are_worth_more_tests() {
        let request = Request::nearest(10).filtered(test(Some(100_000)));
        assert_eq!(choose(&request, 1_000_000, 25).strategy, Strategy::InFilter);
    }
}
