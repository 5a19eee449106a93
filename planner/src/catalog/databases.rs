//! Databases: schemas that see nothing of each other's.
//!
//! One version of the catalog has them all. A session works with a view of it, in which the objects of other databases
//! are missing; its changes are put back into the whole by `gateway::catalog::merge`.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{Oid, ShardId};
use cortex_sql_parser::database_names::DatabaseName;
use serde::{Deserialize, Serialize};

use super::{
    Catalog, Schema,
    edit::{CORTEX, DATABASE, DATABASE_NAME, INFORMATION_SCHEMA, PG_CATALOG},
};
use crate::PlanError;

/// A database beside the first one, which needs no entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Database {
    pub oid: Oid,
    pub name: String,
    pub owner: Oid,
    /// `LC_COLLATE`, if CREATE DATABASE named a locale that orders by code point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collate: Option<String>,
    /// `LC_CTYPE`, if CREATE DATABASE named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ctype: Option<String>,
}

impl Catalog {
    /// Returns `LC_COLLATE` and `LC_CTYPE` of a database.
    pub fn database_locale(&self, oid: Oid) -> (&str, &str) {
        let database = self.databases.get(&oid);
        (
            database.and_then(|it| it.collate.as_deref()).unwrap_or("C"),
            database.and_then(|it| it.ctype.as_deref()).unwrap_or("C.UTF-8"),
        )
    }

    /// The database with this name.
    pub fn database_by_name(&self, name: &str) -> Option<Oid> {
        if name == DATABASE_NAME {
            return Some(DATABASE);
        }
        self.databases.values().find(|database| database.name == name).map(|database| database.oid)
    }

    pub fn database_name(&self, oid: Oid) -> Option<&str> {
        if oid == DATABASE {
            return Some(DATABASE_NAME);
        }
        self.databases.get(&oid).map(|database| database.name.as_str())
    }

    /// The one that this is a view of; the first one where there is no other.
    pub fn current_database(&self) -> Oid {
        self.view_of.unwrap_or(DATABASE)
    }

    /// Fails with 0A000 if one of the names begins with another database than the current one.
    pub fn check_database_names<'n>(
        &self,
        names: impl IntoIterator<Item = &'n DatabaseName>,
    ) -> Result<(), PlanError> {
        let current = self.database_name(self.current_database()).unwrap_or_default();
        Ok(names.into_iter().try_for_each(|name| name.check(current))?)
    }

    /// Checks the database in the name of a relation or type, if the name has one.
    pub fn check_database_of(&self, parts: &[String]) -> Result<(), PlanError> {
        self.check_database_names(&DatabaseName::new(parts, 2))
    }

    /// All OIDs and names of databases.
    pub fn all_databases(&self) -> impl Iterator<Item = (Oid, &str)> {
        let others = self.databases.values().map(|it| (it.oid, it.name.as_str()));
        std::iter::once((DATABASE, DATABASE_NAME)).chain(others)
    }

    /// Only what sessions of a database see. Nothing but the system's schemas, if there is none with this OID.
    pub fn seen_from(&self, database: Oid) -> Catalog {
        let mut view = self.clone();
        view.view_of = Some(database);
        view.schemas.retain(|oid, schema| {
            matches!(*oid, PG_CATALOG | INFORMATION_SCHEMA | CORTEX) || schema.database == database
        });
        let schemas = &view.schemas;
        view.tables.retain(|_, table| schemas.contains_key(&table.schema));
        view.views.retain(|_, it| schemas.contains_key(&it.schema));
        view.sequences.retain(|_, it| schemas.contains_key(&it.schema));
        view.types.retain(|_, it| schemas.contains_key(&it.schema));
        view.drop_unused_groups();
        view.rebuild_names();
        view
    }

    /// A new database with a schema `public` on this shard.
    pub fn create_database(&mut self, database: Database, public: Oid, home: ShardId) {
        let (oid, owner) = (database.oid, database.owner);
        let name = "public".to_owned();
        self.put_schema(Schema { oid: public, name, owner, home, database: oid });
        self.databases.insert(oid, Arc::new(database));
    }

    /// Removes a database with all that is in it.
    pub fn drop_database(&mut self, oid: Oid) {
        self.databases.remove(&oid);
        self.session_defaults.remove(&oid);
        self.schemas.retain(|_, schema| schema.database != oid);
        let schemas = &self.schemas;
        let is_left = |schema: Oid| schemas.contains_key(&schema);
        self.tables.retain(|_, it| is_left(it.schema));
        self.views.retain(|_, it| is_left(it.schema));
        self.sequences.retain(|_, it| is_left(it.schema));
        self.types.retain(|_, it| is_left(it.schema));
        self.drop_unused_groups();
        self.rebuild_names();
        let known: BTreeMap<Oid, ()> = self.known_objects().map(|oid| (oid, ())).collect();
        self.comments
            .retain(|key, _| known.contains_key(&key.object) || key.object < Oid::FIRST_USER);
    }

    /// Everything that can have a comment, but for what is built in.
    fn known_objects(&self) -> impl Iterator<Item = Oid> + '_ {
        let relations = self.names.values().copied();
        let constraints = self.tables.values().flat_map(|table| table.constraint_oids());
        let domains = self.types.values().filter_map(|ty| ty.domain());
        let checks = domains.flat_map(|domain| &domain.checks);
        let constraints = constraints.chain(checks.map(|check| check.oid));
        let others = self.schemas.keys().chain(self.types.keys()).chain(self.roles.keys());
        relations.chain(constraints).chain(others.chain(self.databases.keys()).copied())
    }
}
