//! Finds the definitions that CortexDB refuses, in a transaction that is rolled back.

use std::collections::HashSet;

use anyhow::{Context, Result, bail, ensure};
use tokio_postgres::{Client, Error, error::SqlState};

use super::{
    access::{PRIVILEGES, REVOCATION},
    dump::{Id, Object},
    snapshot::Relation,
};
use crate::{
    error::{Failure, describe, server},
    say,
    sql::literal,
};

/// The definitions that run before the rows are copied, and after.
pub struct Schema {
    pub before: Vec<Object>,
    pub after: Vec<Object>,
    /// The definitions that are left out, with the reasons.
    pub refused: Vec<(Object, String)>,
}

impl Schema {
    /// Orders the definitions. Primary keys and placements come before the rows, because adding
    /// them later would rewrite each table.
    pub fn new(mut before: Vec<Object>, after: Vec<Object>, placements: Vec<Object>) -> Schema {
        let is_key = |it: &Object| it.kind == "CONSTRAINT" && it.sql.contains(" PRIMARY KEY (");
        let (keys, after): (Vec<_>, _) = after.into_iter().partition(is_key);
        before.extend(keys.into_iter().chain(placements));
        Schema { before, after, refused: Vec::new() }
    }

    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.before.iter().chain(&self.after)
    }

    pub fn refuse(&mut self, is_refused: impl Fn(&Object) -> bool, reason: &str) {
        for objects in [&mut self.before, &mut self.after] {
            let refused = objects.extract_if(.., |it| is_refused(it));
            self.refused.extend(refused.map(|it| (it, reason.to_owned())));
        }
    }

    /// Tries every definition, and refuses those that fail.
    pub async fn remove_refused(&mut self, client: &Client) -> Result<()> {
        let mut missing = HashSet::new();
        client.batch_execute("BEGIN").await.map_err(server)?;
        for objects in [&mut self.before, &mut self.after] {
            for object in std::mem::take(objects) {
                let is_access = [REVOCATION, PRIVILEGES].contains(&object.kind.as_str());
                if is_access && missing.contains(&object.id) {
                    continue;
                }
                match attempt(client, &object, &object.sql).await? {
                    None => objects.push(object),
                    Some(error) if error.code() == Some(&SqlState::DUPLICATE_SCHEMA) => {}
                    Some(error) => {
                        if object.kind != "COMMENT" && object.id != Id::default() {
                            missing.insert(object.id);
                        }
                        self.refused.push((object, describe(&error)));
                    }
                }
            }
        }
        self.check_bodies(client).await?;
        client.batch_execute("ROLLBACK").await.map_err(server)
    }

    /// Checks the bodies of routines once all tables exist. A failure is only a note, because the
    /// callers may have another search path or temporary tables.
    async fn check_bodies(&self, client: &Client) -> Result<()> {
        let settings = "SET LOCAL check_function_bodies = on; SET LOCAL search_path = public";
        client.batch_execute(settings).await.map_err(server)?;
        for routine in self.objects().filter(|it| it.kind == "FUNCTION" || it.kind == "PROCEDURE") {
            let sql = routine.sql.replacen("CREATE", "CREATE OR REPLACE", 1);
            if let Some(error) = attempt(client, routine, &sql).await? {
                say!("Note: {routine} is copied, but calls may fail: {}", describe(&error));
            }
        }
        Ok(())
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

/// Runs the SQL of an object in a savepoint, and returns the error with which it is refused.
async fn attempt(client: &Client, object: &Object, sql: &str) -> Result<Option<Error>> {
    client.batch_execute("SAVEPOINT object").await.map_err(server)?;
    let Err(error) = client.batch_execute(sql).await else {
        client.batch_execute("RELEASE object").await.map_err(server)?;
        return Ok(None);
    };
    // An outage or a conflict is no verdict on the object.
    let is_outage = error
        .code()
        .is_none_or(|it| ["53", "57", "58"].iter().any(|class| it.code().starts_with(class)));
    if is_outage || Failure::of(&error) == Failure::Conflict {
        bail!("could not check {object}: {}", describe(&error));
    }
    client.batch_execute("ROLLBACK TO object; RELEASE object").await.map_err(server)?;
    Ok(Some(error))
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
    let table = relations.iter().filter(|it| it.is_table()).find(is_named);
    let table = table
        .with_context(|| format!("--shard-by names {name:?}, which is no table of the source"))?;
    ensure!(!placement.is_empty(), "--shard-by gives no placement for {name:?}");
    let is_complete = placement.contains('(') || ["none", "reference"].contains(&placement);
    let placement = if is_complete { placement.to_owned() } else { format!("hash({placement})") };
    let sql = format!("ALTER TABLE {} SET (shard_by = {})", table.quoted, literal(&placement));
    Ok(Object::new("PLACEMENT", &table.name, sql))
}
