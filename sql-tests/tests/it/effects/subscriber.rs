//! Keeps a copy of the tables from their change stream, as strictly as a subscriber would.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::Client;

use super::schema::ROWS;
use crate::logical_replication::pgoutput::{Message, Value, create_slot, get_changes};

/// The tables whose rows have no key. In the others, the first column is the key.
const KEYLESS: [&str; 2] = ["leaf", "log"];

type Row = Vec<Option<String>>;

#[derive(Default)]
pub struct Subscriber(BTreeMap<String, Vec<Row>>);

fn texts(values: Vec<Value>) -> Row {
    let text = |value| if let Value::Text(text) = value { Some(text) } else { None };
    values.into_iter().map(text).collect()
}

fn is_same_row(table: &str, left: &Row, right: &Row) -> bool {
    if KEYLESS.contains(&table) { left == right } else { left[0] == right[0] }
}

impl Subscriber {
    /// Publishes the empty tables of the session.
    pub fn start(client: &mut Client) -> Result<Subscriber> {
        for table in KEYLESS {
            client.simple(&format!("ALTER TABLE {table} REPLICA IDENTITY FULL"))?;
        }
        client.simple("CREATE PUBLICATION effects FOR ALL TABLES")?;
        create_slot(client, "effects")?;
        Ok(Subscriber::default())
    }

    fn insert(&mut self, table: String, row: Row) -> Result<()> {
        let rows = self.0.entry(table.clone()).or_default();
        let is_duplicate = rows.iter().any(|it| is_same_row(&table, it, &row));
        ensure!(!is_duplicate || KEYLESS.contains(&&*table), "{table} has the key of {row:?}");
        rows.push(row);
        Ok(())
    }

    fn delete(&mut self, table: &str, row: &Row) -> Result<()> {
        let rows = self.0.entry(table.to_owned()).or_default();
        let found = rows.iter().position(|it| is_same_row(table, it, row));
        rows.swap_remove(found.with_context(|| format!("{table} lacks {row:?}"))?);
        Ok(())
    }

    /// Applies all changes, and compares the copy with the tables.
    pub fn check(&mut self, client: &mut Client) -> Result<()> {
        for (_, message) in get_changes(client, "effects", "effects")? {
            match message {
                Message::Insert { table, new } => self.insert(table, texts(new))?,
                Message::Update { table, old, new } => {
                    self.delete(&table, &texts(old.map_or_else(|| new.clone(), |it| it.1)))?;
                    self.insert(table, texts(new))?;
                }
                Message::Delete { table, old } => self.delete(&table, &texts(old.1))?,
                Message::Truncate { tables, .. } => self.0.retain(|it, _| !tables.contains(it)),
                _ => {}
            }
        }
        for (table, _) in ROWS {
            let columns = if table == "log" { "id, n" } else { "id, k, n, m" };
            let mut rows = client.simple(&format!("SELECT {columns} FROM {table}"))?.text();
            let copy = self.0.entry(table.to_owned()).or_default();
            rows.sort();
            copy.sort();
            ensure!(rows == *copy, "{table} has {rows:?}, its subscriber {copy:?}");
        }
        Ok(())
    }
}
