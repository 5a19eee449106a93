//! Finds the vector indexes that searches cannot fully use.

use cortex_cluster::{catalog::store::CatalogStore, clock::now_micros};
use cortex_shard_api::{Oid, ShardId, vector::VectorProblem};

use super::{Monitoring, Problems, Severity, ask_shards, seconds_since};

const HINT: &str = "If memory is short, raise --memory, add shards, or create the index with \
                    quantization = 'int4'. After another failure, run REINDEX. Otherwise wait.";

const SCAN_HINT: &str = "Commit large writes and CREATE INDEX before searching, index the columns \
                         of selective filters, and keep LIMIT far below the rows of a shard. \
                         EXPLAIN ANALYZE shows each shard's strategy.";

/// How long a search without its index stays listed.
const SORTED_SECONDS: i64 = 300;

impl Monitoring {
    /// Notes a table of a vector search that sorts rows instead of using the index.
    #[doc(hidden)]
    pub fn note_sorted_search(&self, table: Oid) {
        let mut times = self.sorted_searches.lock();
        if times.insert(table, now_micros()).is_none() {
            times.retain(|_, time| seconds_since(*time) < SORTED_SECONDS);
        }
    }
}

impl Problems {
    pub(super) fn of_sorted_searches(&mut self, monitoring: &Monitoring) {
        let catalog = monitoring.store.current();
        for (table, time) in monitoring.sorted_searches.lock().iter() {
            let age = seconds_since(*time);
            if age < SORTED_SECONDS
                && let Some(table) = catalog.tables.get(table).map(|it| &it.descriptor)
                && (catalog.descendants(table.oid).iter().map(|it| &it.descriptor).chain([table]))
                    .any(|it| it.indexes.iter().any(|it| it.vector().is_some()))
            {
                self.add(
                    (Severity::Info, "vector_search_sorted"),
                    &format!("table {}", table.qualified_name()),
                    &format!("was read {age} s ago by a search that compared all matching rows"),
                    "Find the query in pg_stat_statements, and run EXPLAIN ANALYZE on it. Its warning \
                     names the cause.",
                    None,
                );
            }
        }
    }

    pub(super) async fn of_vector_indexes(&mut self, store: &CatalogStore, shards: Vec<ShardId>) {
        let reported =
            ask_shards(store, shards, |shard| async move { shard.vector_problems().await }).await;
        let catalog = store.current();
        for (shard, problems) in reported {
            for (storage, problem) in problems {
                let mut indexes = catalog.tables.values().flat_map(|it| &it.descriptor.indexes);
                let Some(index) = indexes.find(|it| it.storage == storage) else { continue };
                let subject = format!("index \"{}\" on shard {shard}", index.name);
                match problem {
                    VectorProblem::Bypassed(why) => {
                        let kind = (Severity::Warning, "vector_index_bypassed");
                        self.add(kind, &subject, &why, HINT, None);
                    }
                    VectorProblem::Scanned(age) if age < SORTED_SECONDS.unsigned_abs() => {
                        let kind = (Severity::Info, "vector_search_scanned");
                        let what =
                            format!("was bypassed {age} s ago by a search that scanned all rows");
                        self.add(kind, &subject, &what, SCAN_HINT, None);
                    }
                    VectorProblem::Scanned(_) => {}
                }
            }
        }
    }
}
