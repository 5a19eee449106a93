//! Finds the definitions that CortexDB refuses, in a transaction that is rolled back.

use anyhow::{Context, Result, bail, ensure};
use tokio_postgres::{Client, error::SqlState};

use super::{
    dump::Object,
    snapshot::{Kind, Relation},
};
use crate::{
    error::{Failure, describe, server},
    sql::literal,
};

/// The definitions that run before the rows are copied, and after.
pub struct Schema {
    pub before: Vec<Object>,
    pub after: Vec<Object>,
}

impl Schema {
    /// Orders the definitions. Primary keys and placements come before the rows, because adding
    /// them later would rewrite each table.
    pub fn new(mut before: Vec<Object>, after: Vec<Object>, placements: Vec<Object>) -> Schema {
        let is_key = |it: &Object| it.kind == "CONSTRAINT" && it.sql.contains(" PRIMARY KEY (");
        let (keys, after): (Vec<_>, _) = after.into_iter().partition(is_key);
        before.extend(keys.into_iter().chain(placements));
        Schema { before, after }
    }

    /// Tries every definition, removes those that fail, and returns them with their errors.
    pub async fn remove_refused(&mut self, client: &Client) -> Result<Vec<(Object, String)>> {
        let mut refused = Vec::new();
        client.batch_execute("BEGIN").await.map_err(server)?;
        for objects in [&mut self.before, &mut self.after] {
            for object in std::mem::take(objects) {
                client.batch_execute("SAVEPOINT object").await.map_err(server)?;
                let Err(error) = client.batch_execute(&object.sql).await else {
                    client.batch_execute("RELEASE object").await.map_err(server)?;
                    objects.push(object);
                    continue;
                };
                // An outage or a conflict is no verdict on the object.
                let is_outage = error.code().is_some_and(|it| {
                    ["53", "57", "58"].iter().any(|class| it.code().starts_with(class))
                });
                if is_outage
                    || matches!(Failure::of(&error), Failure::Conflict)
                    || error.code().is_none()
                {
                    bail!("could not check {object}: {}", describe(&error));
                }
                client.batch_execute("ROLLBACK TO object; RELEASE object").await.map_err(server)?;
                if error.code() != Some(&SqlState::DUPLICATE_SCHEMA) {
                    refused.push((object, describe(&error)));
                }
            }
        }
        client.batch_execute("ROLLBACK").await.map_err(server)?;
        Ok(refused)
    }

    /// Creates the objects that precede the rows, in one transaction.
    pub async fn create(&self, client: &Client) -> Result<()> {
        client.batch_execute("BEGIN").await.map_err(server)?;
        for object in &self.before {
            let created = client.batch_execute(&object.sql).await.map_err(server);
            created.with_context(|| format!("nothing was changed, because {object} failed"))?;
        }
        let committed = client.batch_execute("COMMIT").await.map_err(server);
        committed.context("no rows were copied, but the empty tables may exist")
    }
}

/// Returns the relations that exist on the server.
pub async fn existing<'a>(client: &Client, relations: &'a [Relation]) -> Result<Vec<&'a Relation>> {
    let query = client.prepare("SELECT to_regclass($1::text) IS NOT NULL").await.map_err(server)?;
    let mut found = Vec::new();
    for relation in relations {
        if client.query_one(&query, &[&relation.quoted]).await.map_err(server)?.try_get(0)? {
            found.push(relation);
        }
    }
    Ok(found)
}

/// Returns the statement for a `--shard-by TABLE=PLACEMENT`.
pub fn placement(flag: &str, relations: &[Relation]) -> Result<Object> {
    let (name, placement) =
        flag.split_once('=').context("with a URL, --shard-by needs TABLE=PLACEMENT")?;
    let is_named =
        |it: &&Relation| it.name == name || it.name.strip_prefix("public.") == Some(name);
    let table = relations.iter().filter(|it| it.kind == Kind::Table).find(is_named);
    let table = table
        .with_context(|| format!("--shard-by names {name:?}, which is no table of the source"))?;
    ensure!(!placement.is_empty(), "--shard-by gives no placement for {name:?}");
    let is_complete = placement.contains('(') || ["none", "reference"].contains(&placement);
    let placement = if is_complete { placement.to_owned() } else { format!("hash({placement})") };
    let sql = format!("ALTER TABLE {} SET (shard_by = {})", table.quoted, literal(&placement));
    Ok(Object { kind: "PLACEMENT".into(), name: table.name.clone(), sql })
}
