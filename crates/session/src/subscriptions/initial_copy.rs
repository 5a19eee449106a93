//! Copies the existing rows of a subscription's new tables, from the snapshot of a temporary slot.

use std::{collections::BTreeMap, sync::Arc};

use cortex_cluster::subscriptions::{Changed, Intent, TableState};
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Table;
use cortex_session_api::statement::{Execution, SqlSession};
use cortex_sql_parser::in_quotes;

use super::{
    publisher::{Publisher, failed, quoted_list},
    target::positions,
    worker::{Worker, execute},
};
use crate::transaction::Block;

pub(super) fn quoted_name(table: &Table) -> String {
    format!("{}.{}", in_quotes(&table.descriptor.schema), in_quotes(&table.descriptor.name))
}

impl Worker<'_> {
    /// Copies the tables that need it. The stream waits, so it is behind the snapshot afterwards.
    pub(super) async fn copy_tables(&mut self) -> Result<(), PgError> {
        let catalog = self.session.shared_catalog();
        let waiting = self.ledger.stored.tables.iter();
        let waiting = waiting.filter(|it| !matches!(it.1, TableState::Ready(_)));
        let waiting: Vec<(Arc<Table>, TableState)> =
            waiting.filter_map(|(oid, it)| Some((catalog.tables.get(oid)?.clone(), *it))).collect();
        if waiting.is_empty() {
            return Ok(());
        }
        self.place.is_in_copy = true;
        let mut publisher = Publisher::connect(&self.ledger.stored.definition).await?;
        let lsn = self.ledger.watching(publisher.begin_snapshot(), true).await?;
        for (table, state) in waiting {
            self.place.table = Some(table.descriptor.qualified_name());
            if let TableState::PartlyCopied(n_rows) = state {
                self.delete_partial_copy(&table, n_rows).await?;
            }
            self.report().copied = Some(table.descriptor.oid);
            self.ledger.save(Changed::Progress).await?;
            self.copy_table(&mut publisher, &table, lsn).await?;
        }
        publisher.connection.close().await;
        (self.report().copied, self.place.table, self.place.is_in_copy) = (None, None, false);
        self.ledger.save(Changed::Progress).await
    }

    /// Empties the table, if it has only the rows that some shards have committed.
    async fn delete_partial_copy(&mut self, table: &Table, n_rows: u64) -> Result<(), PgError> {
        self.session.begin(Block::Explicit);
        let outer = self.session.act_as_owner(table.owner);
        let deleted =
            execute(self.session, &format!("DELETE FROM ONLY {}", quoted_name(table))).await?;
        self.session.stop_acting(outer);
        let expected = [0, n_rows].map(|count| format!("DELETE {count}"));
        if !matches!(deleted, Execution::Command(tag) if expected.contains(&tag)) {
            let message = "only some shards have committed the copy, and the table has other rows";
            return Err(PgError::new(SqlState::DATA_EXCEPTION, message)
                .with_hint("Save the rows that are not the publisher's, and empty the table."));
        }
        // A replaced worker must not delete the rows of its successor.
        self.ledger.save(Changed::Progress).await?;
        self.session.commit().await?;
        let state = self.ledger.stored.tables.entry(table.descriptor.oid);
        state.and_modify(|it| *it = TableState::AwaitsCopy);
        self.ledger.save(Changed::All).await
    }

    async fn copy_table(
        &mut self,
        publisher: &mut Publisher,
        table: &Table,
        lsn: u64,
    ) -> Result<(), PgError> {
        let descriptor = &table.descriptor;
        let described = publisher.describe(&descriptor.schema, &descriptor.name);
        let (columns, read) = self.ledger.watching(described, true).await?;
        positions(table, columns.iter())?;
        let action = "copy the table from the publisher";
        let begun = async { publisher.connection.begin_copy(&read).await.map_err(failed(action)) };
        self.ledger.watching(begun, true).await?;
        self.session.begin(Block::Explicit);
        let outer = self.session.act_as_owner(table.owner);
        let list =
            if columns.is_empty() { String::new() } else { format!("({})", quoted_list(&columns)) };
        let write = format!("COPY {} {list} FROM STDIN", quoted_name(table));
        let Execution::CopyIn { mut sink, .. } = execute(self.session, &write).await? else {
            return Err(PgError::internal("COPY FROM takes no data"));
        };
        loop {
            let data = async { publisher.connection.copy_data().await.map_err(failed(action)) };
            let Some(data) = self.ledger.watching(data, true).await? else { break };
            sink.data(data).await?;
        }
        let n_rows = sink.finish().await?;
        self.session.finish_copy(n_rows).await?;
        self.session.stop_acting(outer);
        let transaction = self.session.ensure_transaction();
        let (txn, written, mut shards) =
            (transaction.id, transaction.written_shards(), BTreeMap::new());
        for shard in written {
            let tables = self.session.gateway.shards.get(shard)?.describe_writes(txn, 0).await?;
            let own = tables.iter().filter(|it| it.storage == descriptor.storage);
            shards.insert(shard, own.map(|it| it.n_writes).sum());
        }
        let intent = Intent::Copy { table: descriptor.oid, lsn, shards };
        self.ledger.commit(self.session, intent, Changed::Progress).await
    }
}
