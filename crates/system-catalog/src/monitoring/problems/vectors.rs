//! Finds the vector indexes that searches cannot fully use.

use cortex_cluster::catalog::store::CatalogStore;
use cortex_shard_api::ShardId;

use super::{Problems, Severity, ask_shards};

const HINT: &str = "If memory is short, raise --memory, add shards, or create the index with \
                    quantization = 'int4'. After another failure, run REINDEX. Otherwise wait.";

impl Problems {
    pub(super) async fn of_vector_indexes(&mut self, store: &CatalogStore, shards: Vec<ShardId>) {
        let reported =
            ask_shards(store, shards, |shard| async move { shard.vector_problems().await }).await;
        let catalog = store.current();
        for (shard, problems) in reported {
            for (storage, predicate) in problems {
                let mut indexes = catalog.tables.values().flat_map(|it| &it.descriptor.indexes);
                if let Some(index) = indexes.find(|it| it.storage == storage) {
                    let subject = format!("index \"{}\" on shard {shard}", index.name);
                    self.add(
                        (Severity::Warning, "vector_index_bypassed"),
                        &subject,
                        &predicate,
                        HINT,
                        None,
                    );
                }
            }
        }
    }
}
