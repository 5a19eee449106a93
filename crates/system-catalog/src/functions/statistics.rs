//! Implements `pg_stat_reset` and `pg_stat_statements_reset`.

use std::sync::Arc;

use cortex_functions::session::Stop;
use cortex_shard_api::{Datum, ValueError, ValueErrorKind, client::ShardClient};

use super::{Call, Result, wait_for};
use crate::monitoring::{cluster::ask_shards, statements::StatementKey};

impl Call<'_> {
    pub(super) fn reset_statistics(&self, name: &str) -> Result<Datum> {
        let catalog = self.session.catalog();
        if !catalog.is_superuser(self.session.current_role()) {
            let message = format!("permission denied for function {name}");
            return Err(ValueError::new(ValueErrorKind::InsufficientPrivilege, message));
        }
        match self.session.monitoring() {
            Some(monitoring) if name == "pg_stat_reset" => {
                monitoring.totals.of_database(catalog.current_database()).reset();
                let storages: Vec<_> = catalog.storages().into_iter().collect();
                let store = monitoring.store.clone();
                let n_shards = store.data_shards().len();
                let reset = async move {
                    let reset = |shard: Arc<dyn ShardClient>| {
                        let storages = storages.clone();
                        async move { shard.reset_usage(storages).await }
                    };
                    ask_shards(&store, store.data_shards(), reset).await.len()
                };
                if wait_for(reset, None, &Stop::default()) != Some(n_shards) {
                    self.session.warn("could not reset the statistics of every shard".to_owned());
                }
            }
            Some(monitoring) => {
                let [role, database] =
                    [0, 1].map(|position| self.oid(position).unwrap_or_default());
                monitoring.statements.reset(StatementKey {
                    role,
                    database,
                    query_id: self.integer(2).unwrap_or(0),
                });
            }
            None => {}
        }
        Ok(Datum::Text("".into()))
    }
}
