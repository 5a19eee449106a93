//! Implements `cortex.confirm_recovery`, which also repairs the directories of global indexes.

use std::{collections::BTreeSet, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{ShardId, TableDescriptor, cross_shard::directory_mark};

use crate::{
    cross_shard::{directory::Directory, prober::Prober},
    ddl::table_locks::lock_on_shard,
    session::Session,
};

pub(super) async fn confirm_recovery(
    session: &mut Session,
    is_forced: bool,
) -> Result<(), PgError> {
    let store = session.gateway.store.clone();
    // The repair reads the tables, so their losses must be accepted first.
    store.confirm_recovery(is_forced).await?;
    let marks = store.missing_by_shard(is_forced).await?;
    for table in store.current().tables.values().map(|table| &table.descriptor) {
        for position in table.global_indexes() {
            let mark = directory_mark(table.indexes[position].oid);
            let damaged = marks.iter().filter(|it| it.1.contains(&mark));
            let damaged = Vec::from_iter(damaged.map(|it| it.0));
            if damaged.is_empty() {
                continue;
            }
            match repair(session, table, position, &damaged).await {
                Ok(()) => {}
                Err(error) if is_forced => {
                    let (table, cause) = (table.qualified_name(), &error.message);
                    let message =
                        format!("could not repair a global index of \"{table}\": {cause}");
                    session.notices.warning(SqlState::WARNING.0, message);
                }
                Err(error) if error.code == SqlState::UNIQUE_VIOLATION => {
                    return Err(error.with_hint(format!(
                        "The promotion has restored a deleted row of \"{}\". Delete one of the two \
                         rows by its key and its shard key, and repeat the call.",
                        table.qualified_name()
                    )));
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Lists the rows that the lost commits of some shards may have left without an entry.
async fn repair(
    session: &mut Session,
    table: &Arc<TableDescriptor>,
    position: usize,
    damaged: &[ShardId],
) -> Result<(), PgError> {
    // An open transaction may have lost its entry, and the scan would not see its row.
    for shard in table.shards() {
        let locked =
            lock_on_shard(session, (shard, table.oid), session.settings.lock_timeout()).await;
        session.rollback().await;
        locked?;
    }
    let (store, txn) = (session.gateway.store.clone(), session.gateway.next_txn());
    let prober = Prober::new(store.clone(), session.request_base(), (txn, BTreeSet::new()));
    Directory::new(table, position, false)?.refill(&prober, damaged).await?;
    prober.secure().await?;
    for shard in damaged {
        let marks = vec![directory_mark(table.indexes[position].oid)];
        store.led_shard(*shard).await?.set_missing(marks, false).await?;
    }
    Ok(())
}
