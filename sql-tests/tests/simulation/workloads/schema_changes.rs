//! Tables are created, filled, altered and dropped. Every acknowledged change stays.

use std::cell::RefCell;

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{
    Workload,
    ledger::{Ledger, Outcome},
};
use crate::{
    client::{Answer, Client},
    world::{history::violation, random},
};

const UNDEFINED_TABLE: &str = "42P01";
const UNDEFINED_COLUMN: &str = "42703";

#[derive(Default)]
pub struct SchemaChanges {
    /// One value for each statement.
    statements: Ledger,
    tables: RefCell<Vec<Table>>,
}

/// The statements that were sent for one table, each as its value in the ledger.
#[derive(Clone, Copy)]
struct Table {
    create: i64,
    insert: Option<i64>,
    add_column: Option<i64>,
    drop: Option<i64>,
}

impl SchemaChanges {
    async fn send(&self, client: &mut Client, sql: String) -> i64 {
        let statement = self.statements.begin();
        self.statements.end(statement, &client.run(sql).await);
        statement
    }

    /// Compares the effect of a statement with its answer. `None` is a statement never sent.
    fn expect(&self, table: &str, what: &str, statement: Option<i64>, has_effect: bool) {
        match (statement.map_or(Outcome::Refused, |it| self.statements.outcome(it)), has_effect) {
            (Outcome::Committed, false) => {
                violation(format_args!("{table}: an acknowledged {what} is lost"));
            }
            (Outcome::Refused, true) => {
                violation(format_args!("{table}: {what} took effect without being accepted"));
            }
            _ => {}
        }
    }

    async fn check_table(&self, client: &mut Client, table: Table) -> Result<()> {
        let name = format!("t{}", table.create);
        let rows = client.run(format!("SELECT id FROM {name} WHERE id = 1")).await;
        let exists = succeeds(&rows, UNDEFINED_TABLE)?;
        if table.drop.is_some() {
            self.expect(&name, "DROP TABLE", table.drop, !exists);
        } else {
            self.expect(&name, "CREATE TABLE", Some(table.create), exists);
        }
        if let Ok(rows) = rows {
            self.expect(&name, "INSERT", table.insert, !rows.is_empty());
            let column = client.run(format!("SELECT added FROM {name} WHERE id = 1")).await;
            self.expect(
                &name,
                "ADD COLUMN",
                table.add_column,
                succeeds(&column, UNDEFINED_COLUMN)?,
            );
        }
        Ok(())
    }
}

/// Returns false if a statement failed with `code`, and an error if it failed otherwise.
fn succeeds(answer: &Answer, code: &str) -> Result<bool> {
    match answer {
        Ok(_) => Ok(true),
        Err(failure) if failure.code == code => Ok(false),
        Err(failure) => Err(failure.clone().into()),
    }
}

#[async_trait(?Send)]
impl Workload for SchemaChanges {
    fn name(&self) -> &'static str {
        "ddl"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META, ShardId::META, ShardId(1)]
    }

    fn n_clients(&self) -> usize {
        1
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let name = format!("t{}", self.statements.n_writes());
        let create = format!("CREATE TABLE {name} (id int PRIMARY KEY, v int)");
        let create = self.send(client, create).await;
        let mut table = Table { create, insert: None, add_column: None, drop: None };
        if self.statements.outcome(create) == Outcome::Committed {
            table.insert =
                Some(self.send(client, format!("INSERT INTO {name} VALUES (1, 1)")).await);
            match random::within(0..5) {
                0 => {
                    let sql = format!("ALTER TABLE {name} ADD COLUMN added int");
                    table.add_column = Some(self.send(client, sql).await);
                }
                1 => table.drop = Some(self.send(client, format!("DROP TABLE {name}")).await),
                // These must keep the row, whatever their outcome.
                2 => drop(client.run(format!("CREATE INDEX ON {name} (v)")).await),
                3 => drop(
                    client.run(format!("SELECT create_distributed_table('{name}', 'id')")).await,
                ),
                _ => {}
            }
        }
        self.tables.borrow_mut().push(table);
        *client = Client::of_any_gateway("ddl");
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        // A gateway that was just paused may have an old catalog. Any DDL loads the current one.
        client.run("DROP TABLE IF EXISTS absent").await?;
        let tables = self.tables.borrow().clone();
        for table in tables {
            self.check_table(client, table).await?;
        }
        Ok(())
    }
}
