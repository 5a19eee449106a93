//! Databases: sets of schemas that are isolated from each other.
//!
//! One catalog version contains all databases. A session works with a view that omits the objects
//! of other databases. `merge` applies its changes to the whole catalog.

use std::{
    cell::LazyCell,
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use cortex_errors::{PlanError, PlanErrorKind};
use cortex_shard_api::{Oid, ShardId};
use cortex_sql_parser::database_names::DatabaseName;
use serde::{Deserialize, Serialize};

use super::{
    Catalog, Schema,
    edit::{CORTEX, DATABASE, DATABASE_NAME, INFORMATION_SCHEMA, PG_CATALOG},
};
use crate::{CommentKey, edit::class, security::DatabaseAccess};

/// An additional database. The first database has no entry.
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

    /// Returns the database of this view, or the first database for the whole catalog.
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

    /// Returns the wanted comments, without those on the objects of other databases.
    pub fn own_comments(
        &self,
        is_wanted: impl Fn(&CommentKey) -> bool,
    ) -> impl Iterator<Item = (&CommentKey, &Arc<str>)> {
        self.own_among(self.comments.iter(), is_wanted)
    }

    /// Returns the comments on an object and its columns, with one seek for each class of objects.
    #[doc(hidden)]
    pub fn own_comments_on(&self, object: Oid) -> impl Iterator<Item = (&CommentKey, &Arc<str>)> {
        let comments = self
            .comment_keys(object)
            .into_iter()
            .filter_map(|key| self.comments.iter_from(key).next());
        self.own_among(comments, move |key| key.object == object)
    }

    fn own_among<'c>(
        &'c self,
        comments: impl Iterator<Item = (&'c CommentKey, &'c Arc<str>)>,
        is_wanted: impl Fn(&CommentKey) -> bool,
    ) -> impl Iterator<Item = (&'c CommentKey, &'c Arc<str>)> {
        let checks: LazyCell<HashSet<Oid>, _> = LazyCell::new(|| {
            self.types
                .values()
                .filter_map(|it| it.domain())
                .flat_map(|it| &it.checks)
                .map(|it| it.oid)
                .collect()
        });
        let is_own = move |&CommentKey { class, object, .. }: &CommentKey| match class {
            class::EXTENSION => self.own_extensions().is_none(),
            class::SCHEMA => self.schemas.contains_key(&object),
            _ if object < Oid::FIRST_USER => true,
            class::RELATION => {
                self.relation_by_oid(object).is_some() || self.index(object).is_some()
            }
            class::TYPE => {
                Oid::EXTENSIONS.contains(&object.0) || self.type_by_oid(object).is_some()
            }
            class::CONSTRAINT | class::POLICY => {
                self.table_of_part(object).is_some() || checks.contains(&object)
            }
            class::PROC => {
                Oid::EXTENSIONS.contains(&object.0) || self.routines.contains_key(&object)
            }
            class::PUBLICATION => self.publications.contains_key(&object),
            class::COLLATION
            | class::OPERATOR
            | class::SEARCH_CONFIGURATION
            | class::SEARCH_DICTIONARY => self.schema_objects.contains_key(&object),
            class::TRIGGER => self.trigger(object).is_some(),
            _ => true,
        };
        let extensions = self.own_extensions().into_iter().flatten();
        let extensions: Vec<_> = extensions
            .filter(|it| is_wanted(&it.key))
            .filter_map(|it| Some((&it.key, it.comment.as_ref()?)))
            .collect();
        comments.filter(move |(key, _)| is_wanted(key) && is_own(key)).chain(extensions)
    }

    /// Returns the view for sessions of a database. It has only the system schemas if the database
    /// does not exist.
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
        view.routines.retain(|_, it| schemas.contains_key(&it.schema));
        view.schema_objects.retain(|_, it| schemas.contains_key(&it.schema));
        view.publications.retain(|_, it| it.database == database);
        view.drop_unused_groups();
        view.rebuild_names();
        view
    }

    /// Applies the changes from `before` to `after` that concern this catalog's schemas, in time
    /// proportional to the changes. It carries them between the whole catalog and a database's view.
    /// Returns `None` if a database or an existing role has changed, which concerns all databases.
    pub fn with_relation_changes(&self, before: &Catalog, after: &Catalog) -> Option<Catalog> {
        let is_supported = before.roles.changes(&after.roles).all(|(_, old, _)| old.is_none())
            && before.databases.is_same(&after.databases);
        is_supported.then(|| self.with_changes(before, after))
    }

    /// Returns true if both catalogs have the same relations, names and comments. For assertions.
    pub fn has_same_relations(&self, other: &Catalog) -> bool {
        self.tables.keys().eq(other.tables.keys())
            && self.schemas.is_same(&other.schemas)
            && self.types.is_same(&other.types)
            && self.schema_objects.is_same(&other.schema_objects)
            && self.publications.is_same(&other.publications)
            && self.routine_names.is_same(&other.routine_names)
            && self.views.is_same(&other.views)
            && self.sequences.is_same(&other.sequences)
            && self.groups.is_same(&other.groups)
            && self.names.is_same(&other.names)
            && self.index_tables.is_same(&other.index_tables)
            && self.comments.iter().eq(other.comments.iter())
            && self.has_current_links()
    }

    /// Adds a database with a schema `public` on this shard.
    pub fn create_database(&mut self, database: Database, public: Oid, home: ShardId) {
        let (oid, owner) = (database.oid, database.owner);
        let name = "public".to_owned();
        self.put_schema(Schema {
            oid: public,
            name,
            owner,
            home,
            database: oid,
            grants: Default::default(),
        });
        let comment =
            crate::CommentKey { class: crate::edit::class::SCHEMA, object: public, column: 0 };
        self.comments.insert(comment, "standard public schema".into());
        self.databases.insert(oid, Arc::new(database));
        if DatabaseAccess::stores_options() {
            self.edit_database(oid, |it| it.extensions = Some(Vec::new()));
        }
    }

    /// Applies CONNECTION LIMIT and ALLOW_CONNECTIONS among the options of CREATE or ALTER DATABASE.
    pub fn set_connection_options(
        &mut self,
        database: Oid,
        options: &[(String, String)],
    ) -> Result<(), PlanError> {
        let (mut limit, mut is_closed) = self.connection_options(database);
        for (name, value) in options {
            match (name.as_str(), value.to_ascii_lowercase().as_str()) {
                ("connection", "-1" | "default") => limit = None,
                ("connection", number) => {
                    let number = number.parse::<i32>().ok().and_then(|it| u32::try_from(it).ok());
                    limit = Some(number.ok_or_else(|| {
                        PlanError::new(
                            PlanErrorKind::State("22023"),
                            format!("invalid connection limit: {value}"),
                        )
                    })?);
                }
                ("allow_connections", "true" | "on" | "1" | "default") => is_closed = false,
                ("allow_connections", "false" | "off" | "0") => is_closed = true,
                ("allow_connections", _) => {
                    return Err(PlanError::new(
                        PlanErrorKind::Syntax,
                        "allow_connections requires a Boolean value",
                    ));
                }
                _ => {}
            }
        }
        if (limit, is_closed) == self.connection_options(database) {
            return Ok(());
        }
        if !DatabaseAccess::stores_options() {
            let message = "cannot limit connections until the whole cluster is upgraded";
            return Err(PlanError::new(PlanErrorKind::WrongState, message).with_hint(
                "Upgrade the processes that cortex.nodes lists with the earlier release.",
            ));
        }
        self.edit_database(database, |it| (it.connection_limit, it.is_closed) = (limit, is_closed));
        Ok(())
    }

    /// Returns the connection limit of a database, and true if it accepts no connections.
    pub fn connection_options(&self, database: Oid) -> (Option<u32>, bool) {
        self.database_access
            .get(&database)
            .map_or((None, false), |it| (it.connection_limit, it.is_closed))
    }

    /// Removes a database with all its objects.
    pub fn drop_database(&mut self, oid: Oid) {
        let mut dropped: BTreeSet<Oid> = self.known_objects().collect();
        self.databases.remove(&oid);
        self.database_access.remove(&oid);
        self.session_defaults.remove(&oid);
        self.dropped.retain(|_, it| it.database != oid);
        self.publications.retain(|_, it| it.database != oid);
        self.schemas.retain(|_, schema| schema.database != oid);
        let schemas = &self.schemas;
        let is_left = |schema: Oid| schemas.contains_key(&schema);
        self.tables.retain(|_, it| is_left(it.schema));
        self.views.retain(|_, it| is_left(it.schema));
        self.sequences.retain(|_, it| is_left(it.schema));
        self.types.retain(|_, it| is_left(it.schema));
        self.routines.retain(|_, it| is_left(it.schema));
        self.schema_objects.retain(|_, it| is_left(it.schema));
        self.drop_unused_groups();
        self.rebuild_names();
        self.known_objects().for_each(|kept| _ = dropped.remove(&kept));
        dropped.into_iter().for_each(|object| self.remove_comments(object));
    }

    /// Returns all objects that can have a comment, except built-in ones.
    fn known_objects(&self) -> impl Iterator<Item = Oid> + '_ {
        let relations = self.names.values().copied();
        let constraints = self.tables.values().flat_map(|table| table.constraint_oids());
        let domains = self.types.values().filter_map(|ty| ty.domain());
        let checks = domains.flat_map(|domain| &domain.checks);
        let constraints = constraints.chain(checks.map(|check| check.oid));
        let others = self
            .schemas
            .keys()
            .chain(self.types.keys())
            .chain(self.roles.keys())
            .chain(self.publications.keys())
            .chain(self.schema_objects.keys())
            .chain(self.routines.keys());
        let constraints = constraints.chain(self.all_triggers().map(|it| it.1.oid));
        relations.chain(constraints).chain(others.chain(self.databases.keys()).copied())
    }
}
