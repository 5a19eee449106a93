//! The catalog: an immutable, versioned snapshot of all database objects, with its edits and its
//! stored format.
//!
//! This file defines the objects and their lookup by name and OID. The modules provide:
//!
//! - `edit`, `placement`, `naming`, `ids`: building the next version.
//! - `changes`, `merge`: applying a transaction's changes to a newer version.
//! - `dependencies`, `links`, `expressions`, `domain_casts`: references between objects.
//! - `format`, `earlier_releases`: the entries in the meta shard, and older definitions.
//!
//! The crate does no I/O. `cortex_cluster::catalog` loads, locks and publishes versions, and
//! `cortex_system_catalog` presents them as `pg_catalog`.
//!
//! # Subsystems
//!
//! - **Catalog**: immutable catalog versions, their publication, and concurrent schema changes
//!   (docs/adr/0009, 0014).
//!   - `crates/catalog/src/`
//!   - `crates/cluster/src/catalog/store.rs`
//!   - `crates/session/src/catalog/transaction.rs`
//! - **Databases**: one catalog, of which each session sees the schemas of its database.
//!   - `crates/catalog/src/databases.rs`
//!   - `crates/cluster/src/catalog/databases.rs`
//! - **Privileges and policies**: stored in the catalog records, collected by the binder and
//!   checked before each execution (docs/adr/0023).
//!   - `crates/catalog/src/security/`
//!   - `planner/queries/src/bind/security/`
//!   - `planner/ddl/src/access/`
//!   - `planner/queries/src/operators/barrier.rs`
//! - **Enum types and domains**: enum values carry their sort order; a domain is its base type with
//!   constraints.
//!   - `crates/catalog/src/{user_types,domain_casts}.rs`
//!   - `crates/types/src/value/enumerated.rs`
//! - **Dependencies**: one graph of the objects that stored definitions use, for DROP, renames and
//!   `pg_depend`.
//!   - `crates/catalog/src/dependencies.rs`
//!   - `planner/ddl/src/cascade.rs`
//! - **Undrop**: dropped and truncated tables keep their storage for a time (docs/adr/0043).
//!   - `crates/catalog/src/dropped.rs`
//!   - `planner/ddl/src/undrop/`
//!   - `crates/cluster/src/catalog/retention.rs`
//! - **Publications**: the tables whose row changes shards log for subscribers (docs/adr/0055).
//!   - `crates/catalog/src/publications.rs`
//!   - `planner/ddl/src/publication/`
//! - **Collations, text search objects and aggregates of users**: calls carry their definitions
//!   (docs/adr/0058).
//!   - `crates/catalog/src/{schema_objects,aggregates}.rs`
//!   - `planner/ddl/src/schema_objects/`
//!   - `planner/ddl/src/aggregate.rs`
//! - **Partitions and inheritance**: children are ordinary tables that name their parents
//!   (docs/adr/0060).
//!   - `crates/catalog/src/{lineage,family}.rs`
//!   - `planner/ddl/src/lineage/`
//!   - `planner/queries/src/route/partitions.rs`
//!   - `crates/session/src/write/members/`
//! - **Definitions of earlier releases**: adapted in memory when the catalog is loaded.
//!   - `crates/catalog/src/earlier_releases.rs`

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TableDescriptor, TypeMod, client::SequenceSpec,
    collation::Collation, descriptor::SlotMap, ids::ShardId, value::enumerated::EnumTypes,
};
use serde::{Deserialize, Serialize};

use crate::security::{DatabaseAccess, Grants, Membership, RoleAttributes, RowSecurity};

pub mod security;

mod shared_map;

mod users;

#[doc(hidden)]
pub mod aggregates;
pub mod dependencies;

pub use shared_map::{Objects, Shared, SharedMap};
pub use users::Users;

pub mod domain_casts;

pub mod dropped;

pub mod earlier_releases;

pub mod edit;

pub mod expressions;

pub mod extensions;

#[doc(hidden)]
pub mod built_in_extensions;

pub mod ids;

pub mod links;

#[doc(hidden)]
pub mod lineage;

#[doc(hidden)]
pub mod family;

pub mod naming;

pub mod placement;

mod changes;

mod databases;

mod letter_variants;

mod properties;

mod storage_names;

mod user_types;

mod value_domain;

pub mod format;

#[doc(hidden)]
pub mod hints;
pub mod merge;
#[doc(hidden)]
pub mod publications;
pub mod routines;
pub mod row_types;
#[doc(hidden)]
pub mod schema_objects;
pub mod triggers;
pub mod written_calls;

pub mod new_table;

mod output_column;
pub use cortex_shard_api::vector_classes;
pub use cortex_sql_parser::ddl::{Deferral, Identity};
pub use databases::Database;
pub use earlier_releases::is_restore_path;
pub use ids::IdSource;
pub use output_column::OutputColumn;
pub use properties::{ConstraintProperties, IndexProperties, is_of_domain};
pub use user_types::{Domain, DomainCheck, DomainLevel, TypeDefinition, UserType};
pub use value_domain::ValueDomain;

/// The protocol version that added nested domains, arrays of domains, NOT VALID on domains,
/// NO INHERIT, NULLS NOT DISTINCT, MATCH FULL and column lists of referential actions.
const CONSTRAINT_OPTIONS_SINCE: u32 = 11;

/// Fails with 55000 while a process of the cluster would ignore the feature.
pub fn require_upgrade(feature: &str) -> Result<(), cortex_errors::PlanError> {
    if cortex_shard_api::version::is_spoken_by_all(CONSTRAINT_OPTIONS_SINCE) {
        return Ok(());
    }
    let message = format!("{feature} cannot be used until the whole cluster is upgraded");
    Err(cortex_errors::PlanError::new(cortex_errors::PlanErrorKind::WrongState, message)
        .with_hint("Upgrade the processes that cortex.nodes lists with the earlier release."))
}

/// One version of all named objects. Cloning is cheap, and a change creates the next version.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub version: u64,
    /// The database to whose objects this view is restricted; `None` for the whole catalog.
    pub view_of: Option<Oid>,
    /// The published version whose roles, owners and grants apply, if a snapshot transaction reads
    /// this older version. See `Catalog::authoritative`.
    pub newest: Option<Arc<Catalog>>,
    pub databases: Objects<Database>,
    /// By database. A database without an entry has the default privileges.
    pub database_access: Objects<DatabaseAccess>,
    /// True if the cluster was created by a release in which new roles are not superusers.
    pub restricts_new_roles: bool,
    pub schemas: Objects<Schema>,
    pub tables: Objects<Table>,
    /// The retained tables of all databases, also in the view of one database.
    pub dropped: Objects<dropped::DroppedTable>,
    pub views: Objects<View>,
    pub sequences: Objects<Sequence>,
    pub roles: Objects<Role>,
    pub types: Objects<UserType>,
    pub routines: Objects<routines::Routine>,
    /// The schema of each routine, by its name and OID. Derived from `routines`.
    pub routine_names: SharedMap<(String, Oid), Oid>,
    #[doc(hidden)]
    pub publications: Objects<publications::Publication>,
    #[doc(hidden)]
    pub schema_objects: Objects<schema_objects::SchemaObject>,
    /// The labels of enum types, for parsing their values.
    pub enums: EnumTypes,
    /// Default settings of new sessions, keyed by `SessionDefaults::of`.
    pub session_defaults: Objects<SessionDefaults>,
    /// Co-location groups of hash tables.
    pub groups: Objects<Group>,
    pub comments: SharedMap<CommentKey, Arc<str>>,
    /// (schema, name) → OID of a table, view, sequence or index: they share one name space.
    pub names: SharedMap<(Oid, String), Oid>,
    /// Index (primary keys included) → its table.
    pub index_tables: SharedMap<Oid, Oid>,
    /// Derived from `tables`; see `linked_tables`.
    pub links: links::Links,
    /// Shared by all versions, so that no ID is allocated twice.
    pub ids: Arc<IdSource>,
    /// The reverse dependency index, shared by all versions.
    pub users: Arc<Users>,
}

/// The target of a comment, as in `pg_description`: the OID of the system catalog that lists the
/// object, the object, and a column number (0 for the object itself).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommentKey {
    pub class: Oid,
    pub object: Oid,
    pub column: i32,
}

/// Hash tables that share a slot map and move together.
#[derive(Clone, Debug)]
pub struct Group {
    /// Types of the shard key. Only tables with the same types may join.
    pub key_types: Vec<SqlType>,
    /// True if tables join the group by default; false for `colocate_with = 'none'`.
    pub default: bool,
    pub map: Arc<SlotMap>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Schema {
    pub oid: Oid,
    pub name: String,
    pub owner: Oid,
    /// The shard of its home tables.
    pub home: ShardId,
    #[serde(default = "first_database")]
    pub database: Oid,
    #[serde(default, skip_serializing_if = "Grants::is_default")]
    pub grants: Grants,
}

/// The default for entries from before multiple databases.
fn first_database() -> Oid {
    edit::DATABASE
}

/// A table, including the metadata that shards do not need: defaults, identity and options.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Table {
    pub schema: Oid,
    pub owner: Oid,
    pub descriptor: Arc<TableDescriptor>,
    /// By column position.
    pub columns: Vec<ColumnExtra>,
    /// OID of the primary key's constraint and of its index, if there is one.
    pub primary_key_oids: Option<(Oid, Oid)>,
    /// Names and OIDs of UNIQUE constraints: (constraint OID, name, position in `descriptor.indexes`).
    pub unique_constraints: Vec<(Oid, String, usize)>,
    /// `WITH (...)` as the user gave it, in order.
    pub options: Vec<(String, String)>,
    /// Options by index. For a vector index, `WITH (...)` as the user gave it. For an ordered
    /// index, the non-default operator classes by key position (`operator_class`), and what
    /// only its definition shows (`declared_method`, `storage_parameters`).
    #[serde(default)]
    pub index_options: BTreeMap<Oid, Vec<(String, String)>>,
    /// Text of each check, by position in `descriptor.checks`.
    pub check_sql: Vec<String>,
    /// DEFERRABLE constraints: foreign keys by their OID, UNIQUE constraints by their index's OID.
    /// Each write tells the shard which checks to defer.
    #[serde(default)]
    pub deferrable: BTreeMap<Oid, Deferral>,
    /// Positions of the INCLUDE columns, by index. Shards use `IndexDescriptor::included`, which is
    /// empty if the entries of the index do not store the columns.
    #[serde(default)]
    pub included: BTreeMap<Oid, Vec<usize>>,
    /// DISABLE TRIGGER ALL: writes to the table check no foreign key and run no referential action.
    #[serde(default)]
    pub triggers_disabled: bool,
    /// Declared UNLOGGED. Only the catalogs and dumps show it: every table is logged.
    #[serde(default)]
    pub unlogged: bool,
    /// Values of SET STATISTICS, by the table or index and the position of its column.
    #[serde(default)]
    pub statistics_targets: BTreeMap<(Oid, usize), i32>,
    /// Checks and foreign keys that were added NOT VALID. Older rows may violate them.
    #[serde(default)]
    pub not_valid: BTreeSet<Oid>,
    /// Checks that are NO INHERIT.
    #[serde(default)]
    pub no_inherit: BTreeSet<Oid>,
    /// Collations of the keys of each ordered index, by key position. The entries are always
    /// ordered by code point, and serve equality in every collation.
    #[serde(default)]
    pub index_collations: BTreeMap<Oid, Vec<IndexCollation>>,
    /// By the index: its predicate with COLLATE and the other syntax that only its definition
    /// shows. An index has an entry if this differs from the predicate that queries are matched to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub written_predicates: BTreeMap<Oid, ScalarExpr>,
    /// By the index: the key expressions that have marks (`written_calls`), by their position among
    /// its expressions. The descriptor has them without marks, as queries do.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub written_keys: BTreeMap<Oid, BTreeMap<usize, ScalarExpr>>,
    #[serde(default, skip_serializing_if = "Grants::is_default")]
    pub grants: Grants,
    #[serde(default, skip_serializing_if = "RowSecurity::is_default")]
    pub row_security: RowSecurity,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<triggers::Trigger>,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "publications::Replication::is_default")]
    pub replication: publications::Replication,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "hints::Hints::is_default")]
    pub hints: hints::Hints,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "lineage::Lineage::is_default")]
    pub lineage: lineage::Lineage,
    /// Set only in the result of `Catalog::with_family`, never in a catalog.
    #[doc(hidden)]
    #[serde(skip)]
    pub family: Option<Arc<family::Family>>,
}

/// The collation of an index key, if it differs from the column's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexCollation {
    pub place: usize,
    pub collation: Collation,
    /// True if it comes from a COLLATE clause, false if from the indexed expression.
    pub is_written: bool,
}

impl Table {
    /// Returns the descriptor that is sent to shards with writes.
    pub fn written_as(&self) -> Arc<TableDescriptor> {
        if self.triggers_disabled { self.without_foreign_keys() } else { self.descriptor.clone() }
    }

    /// Like `written_as`, without any foreign key checks or actions, including those of other
    /// tables.
    pub fn without_foreign_keys(&self) -> Arc<TableDescriptor> {
        let (foreign_keys, referenced_by) = Default::default();
        Arc::new(TableDescriptor {
            foreign_keys,
            referenced_by,
            ..TableDescriptor::clone(&self.descriptor)
        })
    }

    /// A column's default, or NULL.
    pub fn default_of(&self, position: usize) -> ScalarExpr {
        let column = &self.descriptor.columns[position];
        let default = self.columns.get(position).and_then(|extra| extra.default.as_ref());
        match default {
            Some(default) if !column.dropped => default.expr.clone(),
            _ => ScalarExpr::Literal { value: Datum::Null, ty: column.ty },
        }
    }

    /// Returns the positions of the INCLUDE columns of an index or of the primary key.
    pub fn included_in(&self, index: Oid) -> &[usize] {
        self.included.get(&index).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns an index key's collation if it is not the type's default, and whether the definition
    /// names it.
    pub fn index_collation(&self, index: Oid, place: usize) -> Option<IndexCollation> {
        let all = self.index_collations.get(&index)?;
        all.iter().find(|it| it.place == place).copied()
    }

    /// The name in `index_options` of an access method that another one stands in for.
    pub const DECLARED_METHOD: &str = "using";

    /// Returns the access method of an index's definition, if the index is stored in another way.
    pub fn declared_method(&self, index: Oid) -> Option<&str> {
        let options = self.index_options.get(&index)?;
        options.iter().find(|it| it.0 == Table::DECLARED_METHOD).map(|it| it.1.as_str())
    }

    /// Returns `WITH (...)` of an index as the user gave it.
    pub fn storage_parameters(&self, index: Oid) -> Vec<(String, String)> {
        let options = self.index_options.get(&index).into_iter().flatten();
        options
            .filter(|it| it.0 != Table::DECLARED_METHOD && it.0.parse::<usize>().is_err())
            .cloned()
            .collect()
    }

    /// Returns the non-default operator class of an ordered index at a key position, from 0. It
    /// behaves like the default class and is stored only for the definition.
    pub fn operator_class(&self, index: Oid, place: usize) -> Option<&str> {
        let classes = self.index_options.get(&index)?;
        classes.iter().find(|(at, _)| at.parse() == Ok(place)).map(|(_, class)| class.as_str())
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ColumnExtra {
    /// Bound default, cast to the column's type; with its text.
    pub default: Option<ColumnDefault>,
    pub identity: Option<Identity>,
    /// The column's type is this domain, or this array type of a domain (`Catalog::type_by_oid`).
    /// The constraints of the domain are among the table's checks.
    #[serde(default)]
    pub domain: Option<Oid>,
    /// The collation, if it differs from the type's.
    #[serde(default)]
    pub collation: Option<Collation>,
    /// Whether `default` is a copy of the domain's default. Earlier releases did not record this.
    #[serde(default)]
    pub inherits_default: Option<bool>,
}

impl ColumnExtra {
    /// Returns the default that the column's definition has, without that of its domain.
    pub fn own_default(&self) -> Option<&ColumnDefault> {
        self.default.as_ref().filter(|_| self.inherits_default != Some(true))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ColumnDefault {
    /// `pg_attrdef.oid`.
    pub oid: Oid,
    pub expr: ScalarExpr,
    /// As `pg_get_expr` prints it: `nextval('t_id_seq'::regclass)`.
    pub sql: String,
}

/// A view. It is materialized if a table has the same OID.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct View {
    pub oid: Oid,
    pub schema: Oid,
    pub owner: Oid,
    pub name: String,
    /// The defining query's text, with every relation name schema-qualified at creation.
    pub sql: String,
    pub columns: Vec<(String, TypeMod)>,
    /// Collations by column, as in `ColumnExtra`; empty if no column has one.
    #[serde(default)]
    pub collations: Vec<Option<Collation>>,
    /// The domain of each column; empty if a release before 0.4 has stored the view.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub domains: Vec<ValueDomain>,
    /// Relations it reads.
    pub depends_on: Vec<Oid>,
    /// The objects that the query resolved to. `None` if the view was stored before protocol
    /// version 11, or restored from a dump of that time: see `View::used_objects`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<Vec<dependencies::Object>>,
    /// True if a materialized view's table has been filled.
    #[serde(default)]
    pub is_populated: bool,
    /// Set only from protocol version 11 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_option: Option<CheckOption>,
    /// The option `security_barrier`, if it was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_barrier: Option<bool>,
    /// The option `security_invoker`, if it was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_invoker: Option<bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<triggers::Trigger>,
    /// Unused in a materialized view, whose table has the privileges.
    #[serde(default, skip_serializing_if = "Grants::is_default")]
    pub grants: Grants,
}

/// Selects the conditions that rows written through a view must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckOption {
    /// The condition of the view itself.
    Local,
    /// The conditions of the view and of all views below it.
    Cascaded,
}

impl CheckOption {
    /// Returns the value of the view option `check_option`.
    pub fn name(self) -> &'static str {
        match self {
            CheckOption::Local => "local",
            CheckOption::Cascaded => "cascaded",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sequence {
    pub oid: Oid,
    pub schema: Oid,
    pub owner: Oid,
    pub name: String,
    pub ty: SqlType,
    pub spec: SequenceSpec,
    pub cache: i64,
    /// The shard that stores the counter.
    pub home: ShardId,
    /// The owning column, with which the sequence is dropped: (table, position).
    pub owned_by: Option<(Oid, usize)>,
    /// START WITH as changed by ALTER SEQUENCE. It takes effect at the next restart: until then
    /// `spec.start` stays the first value of an unused counter.
    #[serde(default)]
    pub restart_at: Option<i64>,
    /// See `Table::unlogged`.
    #[serde(default)]
    pub unlogged: bool,
    #[serde(default, skip_serializing_if = "Grants::is_default")]
    pub grants: Grants,
}

impl Sequence {
    /// Returns the value of START WITH.
    pub fn start(&self) -> i64 {
        self.restart_at.unwrap_or(self.spec.start)
    }

    /// Replaces the counter with a new one, so that a rollback keeps the old one.
    pub fn restart(&mut self, ids: &IdSource) -> Result<(), cortex_errors::PlanError> {
        self.spec.storage = ids.storage()?;
        self.spec.start = self.restart_at.take().unwrap_or(self.spec.start);
        Ok(())
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Role {
    pub oid: Oid,
    pub name: String,
    pub superuser: bool,
    pub can_login: bool,
    /// `SCRAM-SHA-256$...`, never the password itself.
    pub password: Option<String>,
    /// See `Role::attributes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<RoleAttributes>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_of: Vec<Membership>,
}

/// Default settings of new sessions, from `ALTER ROLE`, `ALTER DATABASE` or `ALTER SYSTEM ... SET`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SessionDefaults {
    /// A role; or `edit::CLUSTER`, `edit::EVERYBODY` or `edit::DATABASE`.
    pub of: Oid,
    /// Names and values as the user gave them, in order.
    pub values: Vec<(String, String)>,
}

/// A relation that a name in FROM can refer to.
#[derive(Clone, Debug)]
pub enum Relation {
    Table(Arc<Table>),
    View(Arc<View>),
    Sequence(Arc<Sequence>),
    System(Arc<SystemRelation>),
}

/// A relation of pg_catalog, information_schema or cortex, computed from the catalog.
#[derive(Clone)]
pub struct SystemRelation {
    pub oid: Oid,
    pub schema: &'static str,
    pub name: &'static str,
    pub columns: Vec<(&'static str, TypeMod)>,
    /// True if the relation has no rows in any version of the catalog.
    pub always_empty: bool,
    /// Yields `columns` in order, as `value::arrow` represents them.
    #[cfg(feature = "datafusion")]
    pub provider: Arc<dyn datafusion::catalog::TableProvider>,
}

impl std::fmt::Debug for SystemRelation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SystemRelation({}.{})", self.schema, self.name)
    }
}

/// Provides the system relations. The gateway implements it.
pub trait SystemRelations: Send + Sync + std::fmt::Debug {
    fn relation(&self, schema: &str, name: &str) -> Option<Arc<SystemRelation>>;

    /// Returns the columns of each unique key of a relation.
    fn keys(&self, _relation: &SystemRelation) -> Vec<Vec<&'static str>> {
        Vec::new()
    }

    /// Returns true if the function changes the cluster. Such a call must be its own statement,
    /// which the gateway handles before binding. Anywhere else it raises an error.
    fn is_administration(&self, _schema: &str, _name: &str) -> bool {
        false
    }
}

/// A catalog with the name resolution settings that binding needs.
#[derive(Clone, Debug)]
pub struct Namespace {
    pub catalog: Arc<Catalog>,
    /// Schemas in search order; `pg_catalog` comes first unless listed.
    pub search_path: Vec<String>,
    /// The default keyspace of CortexQL statements.
    pub keyspace: String,
    pub system: Arc<dyn SystemRelations>,
}

impl Catalog {
    /// True for the schema whose relations stand for the system catalogs of large objects.
    #[doc(hidden)]
    pub fn is_of_large_objects(&self, schema: Oid) -> bool {
        self.schemas.get(&schema).is_some_and(|it| it.name == edit::LARGE_OBJECT_SCHEMA)
    }

    /// True for the schema of offline sync. Any role could create a schema of that name.
    #[doc(hidden)]
    pub fn is_of_sync(&self, schema: Oid) -> bool {
        let schema = self.schemas.get(&schema);
        schema.is_some_and(|it| it.name == edit::SYNC_SCHEMA && self.is_superuser(it.owner))
    }
}

impl Namespace {
    /// A relation by name, through the search path unless a schema is given.
    pub fn relation(&self, schema: Option<&str>, name: &str) -> Option<Relation> {
        if let Some(schema) = schema {
            return self.relation_in(schema, name);
        }
        if !self.search_path.iter().any(|schema| schema == "pg_catalog")
            && let Some(relation) = self.system_relation("pg_catalog", name)
        {
            return Some(relation);
        }
        self.search_path.iter().find_map(|schema| self.relation_in(schema, name))
    }

    /// Returns the OID of a table, view, sequence, index or system relation.
    pub fn relation_oid(&self, schema: Option<&str>, name: &str) -> Option<Oid> {
        Some(match self.relation(schema, name) {
            Some(Relation::Table(table)) => table.descriptor.oid,
            Some(Relation::View(view)) => view.oid,
            Some(Relation::Sequence(sequence)) => sequence.oid,
            Some(Relation::System(system)) => system.oid,
            None => self.index(schema, name)?,
        })
    }

    /// The OID of an index by name.
    pub fn index(&self, schema: Option<&str>, name: &str) -> Option<Oid> {
        let path = self.search_path.iter().map(String::as_str);
        let schemas: Vec<&str> = schema.map_or_else(|| path.collect(), |schema| vec![schema]);
        schemas.into_iter().find_map(|schema| {
            let schema = self.catalog.schema_by_name(schema)?;
            let oid = self.catalog.names.get(&(schema.oid, name.to_owned()))?;
            self.catalog.index(*oid).map(|_| *oid)
        })
    }

    fn relation_in(&self, schema: &str, name: &str) -> Option<Relation> {
        self.system_relation(schema, name).or_else(|| self.stored_relation(schema, name))
    }

    fn system_relation(&self, schema: &str, name: &str) -> Option<Relation> {
        let relation = Relation::System(self.system.relation(schema, name)?);
        // The catalogs of large objects and of sync are empty until views over their tables exist.
        let stored = match name {
            "pg_largeobject" | "pg_largeobject_metadata" => {
                self.stored_relation(edit::LARGE_OBJECT_SCHEMA, name)
            }
            "sync_status" | "sync_conflicts" | "devices" => {
                let schema = self.catalog.schema_by_name(edit::SYNC_SCHEMA);
                let schema = schema.filter(|it| self.catalog.is_of_sync(it.oid));
                schema.and_then(|it| self.stored_relation(&it.name, name))
            }
            _ => None,
        };
        Some(stored.unwrap_or(relation))
    }

    fn stored_relation(&self, schema: &str, name: &str) -> Option<Relation> {
        let schema = self.catalog.schema_by_name(schema)?;
        let oid = self.catalog.names.get(&(schema.oid, name.to_owned()))?;
        self.catalog.relation_by_oid(*oid)
    }
}

impl Catalog {
    pub fn role_by_name(&self, name: &str) -> Option<&Arc<Role>> {
        self.all_roles().find(|role| role.name == name)
    }

    /// Returns the default settings for sessions of a role. Later entries override earlier ones.
    pub fn defaults_of(&self, role: Oid) -> impl Iterator<Item = &SessionDefaults> {
        let of = [edit::CLUSTER, edit::EVERYBODY, self.current_database(), role];
        of.into_iter()
            .filter_map(|of| self.session_defaults.get(&of))
            .map(|it| &**it)
            .chain(self.role_settings(self.current_database(), role))
    }

    /// Returns the default settings of a role in one database.
    pub fn role_settings(&self, database: Oid, role: Oid) -> Option<&SessionDefaults> {
        self.database_access.get(&database)?.role_settings.iter().find(|it| it.of == role)
    }

    /// Replaces the default settings of a role in one database.
    pub fn set_role_settings(&mut self, database: Oid, of: Oid, values: Vec<(String, String)>) {
        if !values.is_empty() || self.role_settings(database, of).is_some() {
            self.edit_database(database, |it| {
                it.role_settings.retain(|it| it.of != of);
                it.role_settings
                    .extend((!values.is_empty()).then_some(SessionDefaults { of, values }));
            });
        }
    }

    /// Returns the tables and positions of indexes that use functions whose meaning has changed.
    /// Queries ignore these indexes until they are rebuilt.
    pub fn outdated_indexes(&self) -> impl Iterator<Item = (&Table, usize)> {
        self.tables.values().flat_map(|table| {
            let indexes = table.descriptor.indexes.iter().enumerate();
            let outdated = indexes.filter(|(_, index)| {
                index.has_first_meaning()
                    || table
                        .written_expressions(index)
                        .any(|it| letter_variants::is_missing(table, it))
            });
            outdated.map(|(position, _)| (&**table, position))
        })
    }

    /// Returns the positions and names of the columns of a table or view.
    pub fn relation_columns(&self, oid: Oid) -> Option<Vec<(usize, &str)>> {
        if let Some(table) = self.tables.get(&oid) {
            let columns = table.descriptor.live_columns();
            return Some(columns.map(|(position, it)| (position, it.name.as_str())).collect());
        }
        let columns = self.views.get(&oid)?.columns.iter();
        Some(columns.map(|(name, _)| name.as_str()).enumerate().collect())
    }

    /// Views whose query runs each time they are read.
    pub fn plain_views(&self) -> impl Iterator<Item = &Arc<View>> {
        self.views.values().filter(|view| !self.tables.contains_key(&view.oid))
    }

    /// The definition of a materialized view: its rows are in the table with the same OID.
    pub fn materialized(&self, oid: Oid) -> Option<&Arc<View>> {
        self.views.get(&oid).filter(|_| self.tables.contains_key(&oid))
    }

    /// A table, view or sequence; indexes are found through their tables. A materialized view is its table.
    pub fn relation_by_oid(&self, oid: Oid) -> Option<Relation> {
        if let Some(table) = self.tables.get(&oid) {
            return Some(Relation::Table(table.clone()));
        }
        if let Some(view) = self.views.get(&oid) {
            return Some(Relation::View(view.clone()));
        }
        self.sequences.get(&oid).map(|sequence| Relation::Sequence(sequence.clone()))
    }
}
