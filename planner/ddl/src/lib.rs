//! Turns DDL commands into catalog edits and work on shards.
//!
//! A `Ddl` applies one command to its own copy of a catalog version. It validates the command and
//! records the work that shards must complete before the edit commits. It executes none of that
//! work.
//!
//! # Subsystems
//!
//! - **Materialized views**: a view and a table with one OID; REFRESH fills another storage and
//!   switches.
//!   - `planner/ddl/src/materialized.rs`

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::session::EvalContext;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::{collation::Collated, routines::DoubtfulCall},
    catalog::{
        Catalog, Namespace, Relation, Schema, SystemRelations, Table,
        dependencies::Object,
        edit::{CORTEX, INFORMATION_SCHEMA, PG_CATALOG, TEMPORARY_SCHEMA},
    },
};
use cortex_shard_api::{
    Oid, ScalarExpr, TableDescriptor, TypeMod,
    client::{SequenceSpec, SequenceState},
    ids::ShardId,
};
use cortex_sql_parser::ddl::{DdlCommand, ObjectKind, Place, QualifiedName};
use sqlparser::ast::{Expr, Query};

/// CREATE TABLE.
mod create_table;

pub mod statement_binder;

/// The LIKE clause of CREATE TABLE.
mod like;

/// Partitioning and inheritance.
mod lineage;

/// PRIMARY KEY, UNIQUE, CHECK, FOREIGN KEY.
mod constraint;

/// Column types of foreign keys.
mod foreign_key_types;

/// Table placement.
mod placement;

/// Placements of several tables at once.
mod place;

/// Constraints across shards.
mod cross_shard;

/// Placement by tenant.
pub mod tenants;

/// TTL.
mod ttl;

/// CREATE INDEX.
mod index;

/// The indexes that serve GIN, GiST, SP-GiST and BM25.
mod inverted_index;

/// CREATE INDEX ... USING hnsw.
mod vector_index;

/// DROP.
mod remove;

/// RESTRICT and CASCADE.
mod cascade;

/// Stored SQL after renames and added columns.
mod follow;

mod field_numbers;
mod inlined;

/// ALTER TABLE and ALTER of other relations.
mod alter;

/// ALTER COLUMN.
mod alter_column;

/// ADD and DROP CONSTRAINT.
mod alter_constraint;

/// EXCLUDE constraints.
mod exclusion;

/// CREATE TYPE AS RANGE.
mod range_type;

/// UNLOGGED, CLUSTER, SET STATISTICS and the storage parameters of indexes.
mod storage_hints;

/// CREATE, ALTER and DROP STATISTICS.
mod statistics;

/// TRUNCATE.
mod truncate;

/// `cortex.undrop`.
mod undrop;

/// Stored results of `enum_range` and its relatives.
mod enum_calls;

/// ALTER TYPE ... RENAME VALUE.
mod rename_value;

/// Views.
mod view;

/// Roles, privileges and policies.
mod access;

/// Schemas and comments.
mod other;

/// Extensions.
mod extensions;

/// Default settings of sessions.
mod defaults;

/// Table definitions.
mod table;
mod tablespaces;

/// Sequences, serial and identity columns.
mod sequence;

/// Materialized views.
mod materialized;

/// Enum types, and the names of all user-defined types.
mod user_types;

/// CREATE and ALTER DOMAIN.
mod domain;

mod domain_copies;

mod restored_calls;

/// Generated columns.
mod generated;

mod hidden_indexes;

mod online_index;

/// Functions and procedures.
mod routine;

/// Triggers.
mod trigger;

/// Publications and replica identities.
mod publication;

/// Collations and text search objects.
mod schema_objects;

mod aggregate;

/// Composite types.
mod composite;

pub mod temporary;

mod deprecated;

pub use constraint::columns_of;
pub use cortex_catalog::new_table::view_as_table;
pub use cortex_query_planner::catalog::vector_classes::{
    CLASSES as VECTOR_CLASSES, VectorMethod, class_of as vector_class_of,
};
pub use create_table::table_for_query;
pub use hidden_indexes::{can_omit_slot, needs_conversion};
pub use place::{moved_tables, with_storages};
pub use sequence::{check_counter, nextval_sequence};
pub use vector_index::columns_of_index;
pub use view::derived_collations;

/// The binder's interface for expressions and queries inside DDL.
pub trait DdlBinder {
    /// A column's default, cast to the column's type as assignments are.
    fn default(
        &self,
        namespace: &Namespace,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError>;

    /// A condition over a row of the table, which need not be in the catalog yet.
    fn check(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError>;

    /// A value over a row of the table, for an index.
    fn expression(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError>;

    /// The collation of such a value.
    fn collation(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<Collated, PlanError>;

    /// Binds the predicate of a partial index.
    fn predicate(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError>;

    /// How a column is computed from its row, cast to `ty` as assignments are.
    fn generation(
        &self,
        namespace: &Namespace,
        table: &Table,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError>;

    /// A value over a row of the table, cast to `ty` as assignments are.
    fn conversion(
        &self,
        namespace: &Namespace,
        table: &Table,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError>;

    /// Binds a query and returns its columns and the objects that it reads.
    fn query(&self, namespace: &Namespace, query: &Query) -> Result<BoundQuery, PlanError>;
}

/// The properties of a bound query that a view needs.
#[derive(Clone, Debug)]
pub struct BoundQuery {
    pub columns: Vec<(String, TypeMod)>,
    /// The collation of each column.
    pub collated: Vec<Collated>,
    #[doc(hidden)]
    pub domains: Vec<cortex_catalog::ValueDomain>,
    /// See `RoutineState::doubtful_calls`.
    #[doc(hidden)]
    pub doubtful_calls: Vec<DoubtfulCall>,
    pub relations: Vec<Oid>,
    /// All objects that the query resolved to.
    pub uses: Vec<cortex_query_planner::catalog::dependencies::Object>,
    /// The query's text with every relation qualified.
    pub sql: String,
    /// True if `regclass` constants are left to the reader, as in a dump of an earlier release.
    /// `uses` is incomplete then.
    pub has_unresolved_names: bool,
}

/// The context of a command, apart from the catalog.
pub struct DdlEnvironment<'a> {
    pub search_path: &'a [String],
    /// The session's keyspace, as in `Namespace`.
    pub keyspace: &'a str,
    pub system: &'a Arc<dyn SystemRelations>,
    pub binder: &'a (dyn DdlBinder + Sync),
    pub eval: &'a EvalContext,
    pub current_role: Oid,
    pub session_role: Oid,
    /// The setting `cortex.create_superusers`.
    pub creates_superusers: bool,
    /// The published objects of all databases, which may depend on a role.
    pub whole_catalog: &'a Catalog,
    /// Data shards, ascending.
    pub shards: &'a [ShardId],
    /// The version that every process of the cluster supports (`Members::version`). The catalog
    /// must not use later features.
    pub version: u32,
    pub default_shard_by: DefaultShardBy,
    pub schema_placement: SchemaPlacement,
    #[doc(hidden)]
    pub default_tablespace: &'a str,
    /// Computes the SCRAM verifier of a password.
    pub password_verifier: &'a (dyn Fn(&str) -> String + Sync),
}

/// Values of `cortex.default_shard_by`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DefaultShardBy {
    /// `none`
    #[default]
    Home,
    /// `primary_key`
    PrimaryKey,
}

/// Values of `cortex.schema_placement`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SchemaPlacement {
    /// All schemas share the home shard.
    #[default]
    Home,
    /// Each new schema gets the next shard.
    RoundRobin,
}

/// A step that must complete before the edited catalog commits. The steps run in order, inside the
/// session's transaction.
#[derive(Clone, Debug)]
pub enum Work {
    /// Blocks other writers of the table until the transaction ends.
    Lock(Arc<TableDescriptor>),
    /// Fills a new index.
    BuildIndex { table: Arc<TableDescriptor>, index: usize },
    /// Copies unchanged rows to another key, storage ID or set of indexes, shard by shard.
    Rewrite { from: Arc<TableDescriptor>, to: Arc<TableDescriptor> },
    /// Recomputes the columns of each row and writes the row to the shard that owns it. Has one
    /// expression for each column of `to`, over rows of `from`.
    Convert { from: Arc<TableDescriptor>, to: Arc<TableDescriptor>, columns: Arc<[ScalarExpr]> },
    /// Fails if the query, over this version of the catalog, finds a row.
    Verify { catalog: Arc<Catalog>, sql: String, violation: Violation },
    /// ALTER SEQUENCE ... RESTART.
    SetSequence { shard: ShardId, spec: SequenceSpec, state: SequenceState },
    /// Fails if the counter of the sequence is outside of the new limits.
    CheckSequence { shard: ShardId, spec: SequenceSpec },
}

/// The error to report when `Work::Verify` finds a row.
#[derive(Clone, Debug)]
pub enum Violation {
    /// SQLSTATE 23514, `check_violation`.
    Check { table: String, constraint: String },
    /// SQLSTATE 23502, `not_null_violation`.
    NotNull { table: String, column: String },
    /// SQLSTATE 23503, `foreign_key_violation`. The row holds the referencing columns' values.
    ForeignKey { table: String, constraint: String, columns: Vec<String>, parent: String },
    /// SQLSTATE 22001, `string_data_right_truncation`.
    TooLong { ty: String },
    /// SQLSTATE 23514, `check_violation`, for a new constraint of a domain.
    Domain { table: String, column: String },
    /// SQLSTATE 23514, `check_violation`, for the bound of a new partition or of the default one.
    #[doc(hidden)]
    Bound { table: String, is_default: bool },
}

/// A NOTICE of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DdlNotice {
    pub code: &'static str,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// A planned command.
#[derive(Debug)]
pub struct DdlPlan {
    pub catalog: Arc<Catalog>,
    pub work: Vec<Work>,
    pub notices: Vec<DdlNotice>,
    pub tag: &'static str,
    /// The object to fill afterwards: the table of CREATE TABLE AS, or a vector index.
    pub created: Option<Oid>,
    /// The objects that were dropped without CASCADE.
    pub restricted: Vec<Object>,
}

/// Applies one command to a catalog.
pub(crate) struct Ddl<'a> {
    env: &'a DdlEnvironment<'a>,
    catalog: Catalog,
    work: Vec<Work>,
    notices: Vec<DdlNotice>,
    created: Option<Oid>,
    restricted: Vec<Object>,
    /// True if the permanent definitions have already followed the changes.
    follows_only_temporary: bool,
    /// The table that the command names with ONLY.
    only: Option<Oid>,
    /// Relatives of the named table that are locked before any other work.
    early_locks: BTreeSet<Oid>,
}

/// Plans a command over a version of the catalog.
pub fn plan(
    command: &DdlCommand,
    catalog: &Arc<Catalog>,
    env: &DdlEnvironment<'_>,
) -> Result<DdlPlan, PlanError> {
    let mut ddl = Ddl::new(env, Catalog::clone(catalog));
    ddl.command(command)?;
    ddl.drop_obsolete_indexes(catalog);
    // A restored table has followed all changes, and keeps its own privileges.
    if matches!(command, DdlCommand::Undrop(_)) {
        ddl.follow_lineage(catalog)?;
        ddl.fence_families(catalog)?;
        ddl.follow_publications(catalog);
        ddl.lock_across_shards(catalog);
        ddl.authorize_result(command, catalog)?;
        return Ok(ddl.into_plan(command.tag()));
    }
    ddl.follow_row_types(catalog)?;
    ddl.follow_field_numbers(catalog)?;
    ddl.follow_changes(catalog)?;
    ddl.follow_domains(catalog)?;
    ddl.follow_lineage(catalog)?;
    // These steps can rewrite tables, which then need no index in key order.
    ddl.drop_obsolete_indexes(catalog);
    if let DdlCommand::Place(Place { filled: Some(filled), .. }) = command {
        ddl.adopt_storages(catalog, filled);
    }
    ddl.follow_privileges(catalog);
    ddl.fence_families(catalog)?;
    ddl.follow_publications(catalog);
    ddl.lock_across_shards(catalog);
    ddl.authorize_result(command, catalog)?;
    Ok(ddl.into_plan(command.tag()))
}

impl<'a> Ddl<'a> {
    fn new(env: &'a DdlEnvironment<'a>, catalog: Catalog) -> Ddl<'a> {
        Ddl {
            env,
            catalog,
            work: Vec::new(),
            notices: Vec::new(),
            created: None,
            restricted: Vec::new(),
            follows_only_temporary: false,
            only: None,
            early_locks: BTreeSet::new(),
        }
    }

    fn into_plan(self, tag: &'static str) -> DdlPlan {
        let Ddl { catalog, work, notices, created, restricted, .. } = self;
        DdlPlan { catalog: Arc::new(catalog), work, notices, tag, created, restricted }
    }

    fn command(&mut self, command: &DdlCommand) -> Result<(), PlanError> {
        self.authorize(command)?;
        match command {
            DdlCommand::CreateTable(table) => self.create_table(table),
            DdlCommand::CreateIndex(index) => self.create_index(index),
            DdlCommand::Drop(drop) => self.drop_objects(drop),
            DdlCommand::Refresh { name, with_data, concurrently } => {
                self.refresh(name, *with_data, *concurrently)
            }
            DdlCommand::ConvertIndexes { name, step } => self.convert_indexes(name, step),
            DdlCommand::Place(command) => self.place_tables(command),
            DdlCommand::Undrop(command) => self.undrop(command),
            DdlCommand::CreateView(view) => self.create_view(view),
            DdlCommand::CreateSequence { name, if_not_exists, options } => {
                self.create_sequence(name, *if_not_exists, options)
            }
            DdlCommand::AlterSequence { name, if_exists, options } => {
                self.alter_sequence(name, *if_exists, options)
            }
            // The gateway has checked the privileges.
            DdlCommand::Database(cortex_sql_parser::ddl::DatabaseCommand::Owner {
                name,
                owner,
            }) if self.catalog.database_by_name(name) == Some(self.catalog.current_database()) => {
                let (database, owner) = (self.catalog.current_database(), self.role(owner)?);
                self.catalog.set_database_owner(database, owner);
                Ok(())
            }
            DdlCommand::Database(cortex_sql_parser::ddl::DatabaseCommand::Options {
                name,
                options,
            }) => self.alter_connections(name, options),
            DdlCommand::Database(_) => Err(PlanError::new(
                PlanErrorKind::Internal,
                "cannot change a database inside a transaction",
            )),
            DdlCommand::CreateEnum { name, labels } => self.create_enum(name, labels),
            DdlCommand::CreateRange(range) => self.create_range(range),
            DdlCommand::AlterType(alter) => self.alter_type(alter),
            DdlCommand::CreateComposite { name, attributes } => {
                self.create_composite(name, attributes)
            }
            DdlCommand::Routine(command) => self.routine_command(command),
            DdlCommand::Publication(command) => self.publication_command(command),
            DdlCommand::LargeObject(_) => Err(PlanError::new(
                PlanErrorKind::Internal,
                "large objects are rows, and only a session can change them",
            )),
            DdlCommand::SchemaObject(command) => self.object_command(command),
            DdlCommand::Statistics(command) => self.statistics_command(command),
            DdlCommand::Cluster { table, index } => self.cluster(table.as_ref(), index.as_deref()),
            DdlCommand::CreateDomain(domain) => self.create_domain(domain),
            DdlCommand::AlterDomain(alter) => self.alter_domain(alter),
            DdlCommand::CreateSchema(schema) => self.create_schema(schema),
            DdlCommand::CreateRole { name, options } => self.create_role(name, options),
            DdlCommand::AlterRole { name, options } => self.alter_role(name, options),
            DdlCommand::AlterDefaults(alter) => self.alter_defaults(alter),
            DdlCommand::CreateExtension { name, if_not_exists } => {
                self.create_extension(name, *if_not_exists)
            }
            DdlCommand::CreateExtensionWith { name, if_not_exists, schema, version } => {
                self.create_extension(name, *if_not_exists)?;
                self.report_other_options(name, schema.as_deref(), version.as_deref())
            }
            DdlCommand::UpdateExtension { name } => self.update_extension(name),
            DdlCommand::DropAbsent { tag, names } => {
                let kind = tag.trim_start_matches("DROP ").to_lowercase();
                for name in names {
                    self.notice("00000", format!("{kind} \"{name}\" does not exist, skipping"));
                }
                Ok(())
            }
            DdlCommand::Tablespace(command) => self.tablespace_command(command),
            DdlCommand::AlterTable(alter) => self.alter(alter),
            DdlCommand::RenameSchema { name, to } => self.rename_schema(name, to),
            DdlCommand::RenameRole { name, to } => self.rename_role(name, to),
            DdlCommand::Truncate { tables, only, restart_identity, cascade } => {
                self.truncate((tables, only), *restart_identity, *cascade)
            }
            DdlCommand::Comment { target, text } => self.comment(target, text.as_deref()),
            DdlCommand::Grant(grant) => self.change_access(&grant.clone().into()),
            DdlCommand::Access(command) => self.change_access(command),
            DdlCommand::InDatabase { names, command } => {
                self.catalog.check_database_names(names)?;
                self.command(command)
            }
        }
    }

    fn notice(&mut self, code: &'static str, message: impl Into<String>) {
        self.notices.push(DdlNotice { code, message: message.into(), detail: None, hint: None });
    }

    fn warn_about(&mut self, calls: &[DoubtfulCall]) {
        self.notices.extend(calls.iter().map(|call| DdlNotice {
            code: "01000",
            message: call.message(),
            detail: None,
            hint: Some(call.hint()),
        }));
    }

    /// Fails with 55000 while a process of the cluster speaks an earlier protocol version.
    fn require_version(&self, since: u32, feature: &str) -> Result<(), PlanError> {
        if self.env.version == 0 || self.env.version >= since {
            return Ok(());
        }
        let message = format!("{feature} cannot be used until the whole cluster is upgraded");
        Err(PlanError::new(PlanErrorKind::WrongState, message)
            .with_hint("Upgrade the processes that cortex.nodes lists with the earlier release."))
    }

    /// The edited catalog with the session's way of looking up names.
    fn namespace(&self) -> Namespace {
        Namespace {
            catalog: Arc::new(self.catalog.clone()),
            search_path: self.env.search_path.to_vec(),
            keyspace: self.env.keyspace.to_owned(),
            system: self.env.system.clone(),
        }
    }

    /// The schema that a new object goes to.
    fn creation_schema(&self, name: &QualifiedName) -> Result<Arc<Schema>, PlanError> {
        let schema = match &name.schema {
            Some(schema) => self.schema(schema)?,
            None => self
                .env
                .search_path
                .iter()
                .filter(|schema| *schema != TEMPORARY_SCHEMA)
                .find_map(|schema| {
                    self.catalog.schema_by_name(schema).filter(|schema| schema.oid != PG_CATALOG)
                })
                .cloned()
                .ok_or_else(|| {
                    PlanError::new(
                        PlanErrorKind::UndefinedSchema,
                        "no schema has been selected to create in",
                    )
                    .at(name.position)
                })?,
        };
        if is_system_schema(schema.oid) {
            return Err(PlanError::new(
                PlanErrorKind::InsufficientPrivilege,
                format!("permission denied to create \"{}.{}\"", schema.name, name.name),
            )
            .with_detail("System catalog modifications are currently disallowed."));
        }
        self.require_creation(&schema).map_err(|error| error.at(name.position))?;
        Ok(schema)
    }

    fn schema(&self, name: &str) -> Result<Arc<Schema>, PlanError> {
        self.catalog.schema_by_name(name).cloned().ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::UndefinedSchema,
                format!("schema \"{name}\" does not exist"),
            )
        })
    }

    /// Resolves a name to the OID of a user relation or index. Fails with 42501 for system
    /// relations.
    fn lookup(&self, name: &QualifiedName) -> Result<Option<Oid>, PlanError> {
        let in_schema = |schema: &str| -> Option<Oid> {
            let schema = self.catalog.schema_by_name(schema)?;
            self.catalog.names.get(&(schema.oid, name.name.clone())).copied()
        };
        let found = match &name.schema {
            Some(schema) => {
                let is_system = self.env.system.relation(schema, &name.name).is_some();
                if is_system {
                    return Err(system_relation(&name.name));
                }
                if self.catalog.schema_by_name(schema).is_none() {
                    return Err(PlanError::new(
                        PlanErrorKind::UndefinedSchema,
                        format!("schema \"{schema}\" does not exist"),
                    )
                    .at(name.position));
                }
                in_schema(schema)
            }
            None => self.env.search_path.iter().find_map(|schema| in_schema(schema)),
        };
        if found.is_none()
            && name.schema.is_none()
            && self.env.system.relation("pg_catalog", &name.name).is_some()
        {
            return Err(system_relation(&name.name));
        }
        Ok(found)
    }

    /// The table of this name; 42P01 or 42809 otherwise.
    fn table(&self, name: &QualifiedName) -> Result<Arc<Table>, PlanError> {
        let Some(oid) = self.lookup(name)? else { return Err(undefined_relation(name)) };
        match self.catalog.tables.get(&oid) {
            Some(table) => Ok(table.clone()),
            None => Err(self.wrong_kind(oid, &name.name, ObjectKind::Table)),
        }
    }

    fn table_by_oid(&self, oid: Oid) -> Result<Arc<Table>, PlanError> {
        self.catalog.tables.get(&oid).cloned().ok_or_else(|| {
            PlanError::new(PlanErrorKind::Internal, format!("no table with OID {oid}"))
        })
    }

    /// Whether the schema holds the session's temporary objects.
    fn is_temporary(&self, schema: Oid) -> bool {
        self.catalog.schemas.get(&schema).is_some_and(|schema| schema.name == TEMPORARY_SCHEMA)
    }

    /// Returns true if `follow_changes` rewrites the definitions in this schema.
    fn follows(&self, schema: Oid) -> bool {
        !self.follows_only_temporary || self.is_temporary(schema)
    }

    fn kind_of(&self, oid: Oid) -> ObjectKind {
        if self.catalog.materialized(oid).is_some() {
            return ObjectKind::MaterializedView;
        }
        match self.catalog.relation_by_oid(oid) {
            Some(Relation::View(_)) => ObjectKind::View,
            Some(Relation::Sequence(_)) => ObjectKind::Sequence,
            Some(Relation::Table(_) | Relation::System(_)) => ObjectKind::Table,
            None => ObjectKind::Index,
        }
    }

    fn wrong_kind(&self, oid: Oid, name: &str, wanted: ObjectKind) -> PlanError {
        let article = if wanted == ObjectKind::Index { "an" } else { "a" };
        let error = PlanError::new(
            PlanErrorKind::WrongObjectType,
            format!("\"{name}\" is not {article} {}", wanted.word()),
        );
        let word = self.kind_of(oid).word();
        error.with_hint(format!(
            "Use DROP {} to remove {} {word}.",
            word.to_uppercase(),
            match word {
                "index" => "an",
                _ => "a",
            }
        ))
    }

    /// Fails with 42P07 if a relation has this name. With IF NOT EXISTS, adds a notice and returns
    /// true.
    fn name_taken(
        &mut self,
        schema: &Schema,
        name: &str,
        if_not_exists: bool,
    ) -> Result<bool, PlanError> {
        self.name_taken_by("relation", schema, name, if_not_exists)
    }

    /// Like `name_taken`, with the caller's word for the object: `keyspace "s" already exists`.
    fn name_taken_by(
        &mut self,
        called: &str,
        schema: &Schema,
        name: &str,
        if_not_exists: bool,
    ) -> Result<bool, PlanError> {
        if !self.catalog.names.contains_key(&(schema.oid, name.to_owned())) {
            return Ok(false);
        }
        let message = format!("{called} \"{name}\" already exists");
        if if_not_exists {
            self.notice("42P07", format!("{message}, skipping"));
            return Ok(true);
        }
        Err(PlanError::new(PlanErrorKind::DuplicateTable, message))
    }

    /// The OID of a role by name or `current_user`.
    fn role(&self, name: &str) -> Result<Oid, PlanError> {
        match name {
            "current_user" | "current_role" => return Ok(self.env.current_role),
            "session_user" => return Ok(self.env.session_role),
            _ => {}
        }
        self.catalog.role_by_name(name).map(|role| role.oid).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::UndefinedObject,
                format!("role \"{name}\" does not exist"),
            )
        })
    }
}

fn is_system_schema(oid: Oid) -> bool {
    matches!(oid, PG_CATALOG | INFORMATION_SCHEMA | CORTEX)
}

fn system_relation(name: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::InsufficientPrivilege,
        format!("permission denied: \"{name}\" is a system catalog"),
    )
}

fn undefined_relation(name: &QualifiedName) -> PlanError {
    PlanError::new(PlanErrorKind::UndefinedTable, format!("relation \"{name}\" does not exist"))
}

fn undefined_column(column: &str, table: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::UndefinedColumn,
        format!("column \"{column}\" of relation \"{table}\" does not exist"),
    )
}

#[cfg(test)]
mod tests;
