//! Vector search settings, both pgvector's and CortexDB's own.
//!
//! A search always continues until it has the requested rows, so pgvector's iterative scan settings
//! have no effect. They are accepted with a notice, because clients set them unconditionally.

use cortex_shard_api::vector::{SearchEffort, VectorEngine};
use cortex_vector_index::ef_per_shard;

use super::{
    Settings,
    definitions::{DEFINITIONS, OF_ANOTHER_PLANNER},
};

/// Candidates for each of `ivfflat.probes`. One probe equals the default effort of an hnsw search.
const EF_PER_PROBE: usize = 40;

/// The maximum of `hnsw.ef_search`.
const EF_OF_PROBES_MAX: usize = 1_000;

/// The configured effort of a search, across all shards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VectorSettings {
    ef_search: usize,
    probes: usize,
    exact_below: usize,
    /// `None`, meaning no limit, unless the user has set it.
    tuples_max: Option<u64>,
    /// With `enable_indexscan` off, results are exact. pgvector users measure recall this way.
    exact: bool,
}

impl VectorSettings {
    pub(super) fn of(settings: &Settings) -> VectorSettings {
        let size = |name: &str| usize::try_from(settings.integer(name)).unwrap_or_default();
        let tuples = "hnsw.max_scan_tuples";
        let tuples_max = settings.is_set(tuples).then(|| settings.integer(tuples).unsigned_abs());
        VectorSettings {
            ef_search: size("hnsw.ef_search"),
            probes: size("ivfflat.probes"),
            exact_below: size("cortex.vector_exact_below"),
            tuples_max,
            exact: !settings.is_on("enable_indexscan"),
        }
    }

    /// Returns each shard's share of the effort for an index of this engine.
    fn for_each_of(self, engine: VectorEngine, shards: usize) -> SearchEffort {
        let shards = shards.max(1);
        let (ef, tuples_max, is_all) = match engine {
            VectorEngine::Graph | VectorEngine::HnswRs => (self.ef_search, self.tuples_max, false),
            VectorEngine::Ivfflat { lists } => {
                let ef = (EF_PER_PROBE * self.probes).min(EF_OF_PROBES_MAX);
                // pgvector is exact when it probes all lists.
                (ef, None, self.probes >= usize::from(lists))
            }
        };
        SearchEffort {
            // A shard always keeps at least as many candidates as the requested rows.
            ef: ef_per_shard(ef, 0, shards),
            exact_below: self.exact_below,
            tuples_max: tuples_max.map(|tuples| tuples.div_ceil(shards as u64)),
            exact: self.exact || is_all,
        }
    }
}

impl Settings {
    /// Returns the search effort for each of `shards` shards. `cortex.vector_exact_below` counts
    /// the rows of one shard. The other settings apply to the whole search.
    pub fn search_effort(&self, engine: VectorEngine, shards: usize) -> SearchEffort {
        self.cached.vector.for_each_of(engine, shards)
    }

    /// Returns `search_effort` as a closure over the current settings.
    pub fn search_efforts(&self) -> impl Fn(VectorEngine, usize) -> SearchEffort + use<> {
        let vector = self.cached.vector;
        move |engine, shards| vector.for_each_of(engine, shards)
    }
}

/// Returns the reason why a setting has no effect, or `None` if it has one.
pub fn without_effect(name: &str) -> Option<&'static str> {
    match name.to_ascii_lowercase().as_str() {
        "hnsw.scan_mem_multiplier" => Some("Searches do not end early when work_mem runs out."),
        "enable_bitmapscan" => Some("There are no bitmap scans."),
        "default_tablespace" | "temp_tablespaces" => {
            Some("Each process stores all of its data in its --data-dir.")
        }
        "jit" => Some("Queries are not compiled."),
        "enable_seqscan" => Some("An index is used wherever it helps."),
        "maintenance_work_mem" => Some("An index takes the memory it needs, in the shards."),
        "vacuum_cost_delay" => Some("VACUUM is not throttled."),
        "work_mem" => Some("cortex.query_memory limits the memory of a query."),
        "max_parallel_maintenance_workers"
        | "max_parallel_workers"
        | "max_parallel_workers_per_gather"
        | "min_parallel_table_scan_size" => Some("Shards work on all their cores."),
        "ivfflat.max_probes" | "ivfflat.iterative_scan" => {
            Some("Searches continue until they have found the requested rows.")
        }
        name => {
            let definition = DEFINITIONS.iter().find(|definition| definition.name == name)?;
            Some(definition.description).filter(|description| *description == OF_ANOTHER_PLANNER)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(set: &[(&str, &str)]) -> Settings {
        let set: Vec<_> = set.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        Settings::new("postgres", &set).expect("good settings")
    }

    #[test]
    fn defaults_are_pgvectors_and_never_end_a_search_early() {
        let effort = settings(&[]).search_effort(VectorEngine::Graph, 1);
        let expected = SearchEffort { ef: 40, exact_below: 5_000, tuples_max: None, exact: false };
        assert_eq!(effort, expected);
    }

    #[test]
    fn shards_share_what_is_meant_for_the_whole_answer() {
        let set = [("hnsw.ef_search", "100"), ("hnsw.max_scan_tuples", "1001")];
        let effort = settings(&set).search_effort(VectorEngine::Graph, 4);
        assert_eq!((effort.ef, effort.tuples_max, effort.exact_below), (60, Some(251), 5_000));
    }

    #[test]
    fn without_index_scans_searches_are_exact() {
        assert!(
            settings(&[("enable_indexscan", "off")]).search_effort(VectorEngine::Graph, 4).exact
        );
    }

    #[test]
    fn the_default_is_a_bound_once_it_is_set_and_until_it_is_reset() {
        let mut settings = settings(&[]);
        settings.set("hnsw.max_scan_tuples", Some("20000"), false).expect("in range");
        let tuples_max =
            |settings: &Settings| settings.search_effort(VectorEngine::Graph, 1).tuples_max;
        assert_eq!(tuples_max(&settings), Some(20_000));
        settings.set("hnsw.max_scan_tuples", None, false).expect("reset");
        assert_eq!(tuples_max(&settings), None);
    }

    #[test]
    fn more_probes_search_harder_and_all_of_them_compare_all_rows() {
        let effort = |probes: &str| {
            let set = [("ivfflat.probes", probes), ("hnsw.ef_search", "7")];
            let effort = settings(&set).search_effort(VectorEngine::Ivfflat { lists: 50 }, 1);
            (effort.ef, effort.exact)
        };
        let efforts = ["1", "10", "49", "50"].map(effort);
        assert_eq!(efforts, [(40, false), (400, false), (1_000, false), (1_000, true)]);
    }
}
