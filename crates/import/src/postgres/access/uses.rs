//! Finds the objects whose code can reach another object.
//!
//! PostgreSQL records no dependencies of bodies, so a mention of the name counts as a use. Dynamic
//! SQL can build any name, so it counts as a use of every object.

use std::collections::HashMap;

use anyhow::Result;
use tokio_postgres::Client;

use super::securables::Securable;
use crate::{
    error::server,
    postgres::{dump::Id, schema::Schema},
};

/// The objects that pg_dump lists apart from their relation. The last column is false for a trigger
/// with a SECURITY DEFINER function, which is refused instead if that function is unsafe.
const PARTS: &str = "
    SELECT class, oid, 'pg_class'::regclass::oid,
        coalesce(pg_partition_root(relation)::oid, relation), runs_as_caller
    FROM (SELECT t.tableoid, t.oid, tgrelid, NOT prosecdef
              FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid
          UNION ALL SELECT tableoid, oid, ev_class, true FROM pg_rewrite
          UNION ALL SELECT tableoid, oid, polrelid, true FROM pg_policy
          UNION ALL SELECT tableoid, oid, adrelid, true FROM pg_attrdef
          UNION ALL SELECT tableoid, oid, conrelid, true FROM pg_constraint WHERE contype = 'c'
    ) parts (class, oid, relation, runs_as_caller)";

/// The built-in functions that run a query from a string.
const DYNAMIC_FUNCTIONS: [&str; 3] = ["ts_stat", "ts_rewrite", "query_to_xml"];

pub struct Uses {
    /// The SQL of each object and its parts, in lowercase.
    definitions: HashMap<Id, String>,
    /// The relation of each trigger, rule, policy, default and check.
    pub relations: HashMap<Id, Id>,
}

impl Uses {
    pub async fn read(schema: &Schema, source: &Client) -> Result<Uses> {
        let mut definitions: HashMap<Id, String> = HashMap::new();
        for object in schema.objects().filter(|it| it.kind != "COMMENT") {
            *definitions.entry(object.id).or_default() += &object.sql.to_lowercase();
        }
        let mut relations = HashMap::new();
        for row in source.query(PARTS, &[]).await.map_err(server)? {
            let part: Id = (row.try_get(0)?, row.try_get(1)?);
            let relation: Id = (row.try_get(2)?, row.try_get(3)?);
            relations.insert(part, relation);
            let runs_as_caller: bool = row.try_get(4)?;
            if let Some(sql) = definitions.remove(&part).filter(|_| runs_as_caller) {
                *definitions.entry(relation).or_default() += &sql;
            }
        }
        Ok(Uses { definitions, relations })
    }

    /// Returns the chosen objects, and all objects that can use them, also indirectly.
    pub fn closure<'a>(
        &self,
        objects: &'a [Securable],
        is_chosen: impl Fn(&Securable) -> bool,
    ) -> Vec<&'a Securable> {
        let with_code = objects.iter().filter(|it| it.kind != "SCHEMA" && it.kind != "SEQUENCE");
        let (mut pending, mut others): (Vec<&Securable>, Vec<&Securable>) =
            with_code.partition(|it| is_chosen(it));
        if !pending.is_empty() {
            pending.extend(others.extract_if(.., |it| self.is_dynamic(it)));
        }
        let mut found = Vec::new();
        while let Some(used) = pending.pop() {
            let word = used.word.to_lowercase().replace('"', "\"\"");
            pending.extend(others.extract_if(.., |it| mentions(self.sql(it), &word)));
            found.push(used);
        }
        found
    }

    fn sql(&self, object: &Securable) -> &str {
        self.definitions.get(&object.id).map_or("", String::as_str)
    }

    fn is_dynamic(&self, object: &Securable) -> bool {
        let sql = self.sql(object);
        let is_routine = object.kind == "FUNCTION" || object.kind == "PROCEDURE";
        // Unicode escapes also hide a name.
        (is_routine && (mentions(sql, "execute") || sql.contains("u&\"")))
            || DYNAMIC_FUNCTIONS.iter().any(|it| mentions(sql, it))
    }
}

fn mentions(sql: &str, word: &str) -> bool {
    let is_letter = |it: char| it.is_alphanumeric() || it == '_';
    sql.match_indices(word).any(|(at, _)| {
        !sql[..at].ends_with(is_letter) && !sql[at + word.len()..].starts_with(is_letter)
    })
}
