//! Statements that change the catalog.
//!
//! Turns tokens into typed commands. sqlparser reads too little of PostgreSQL's DDL, so only its
//! expression parser is used. `cortex_ddl` applies a command to the catalog.

use cortex_shard_api::{Oid, SqlType, TypeMod, collation::Collation};
use serde::{Deserialize, Serialize};
use sqlparser::ast::{Expr, Query};

pub mod access;

pub mod cursor;

mod alter;

mod type_name;

mod parse;

mod parse_database;

mod parse_type;

mod parse_table;
mod parse_tablespace;

pub mod split_points;

#[doc(hidden)]
pub mod lineage;
mod parse_index;
mod parse_lineage;

mod parse_alter;

mod parse_other;

#[doc(hidden)]
pub mod large_object;
mod parse_access;

mod parse_role;

mod parse_defaults;
mod parse_publication;
mod parse_routine;
mod parse_schema_object;
mod parse_statistics;
mod parse_trigger;
#[doc(hidden)]
pub mod publication;
pub mod routine;
#[doc(hidden)]
pub mod schema_object;
#[doc(hidden)]
pub mod statistics;
mod table;

pub use alter::{AlterAction, AlterTable, ColumnReference, Triggers};
pub use parse::{is_ddl, parse_ddl, unknown_parameter};
#[doc(hidden)]
pub use parse_index::STORAGE_PARAMETERS;
pub use parse_index::pattern_types;
#[doc(hidden)]
pub use parse_tablespace::TablespaceCommand;
pub use table::{
    AsQuery, ColumnDefinition, ConstraintDefinition, ConstraintKind, CreateIndex, CreateTable,
    IndexColumnDefinition, IndexDefinition, KeyColumns, LikeClause, OnCommit,
    OrderedIndexDefinition, VectorIndexDefinition,
};

/// The schema of a session's temporary relations.
pub const TEMPORARY_SCHEMA: &str = "pg_temp";

/// The clauses of a column that tune PostgreSQL's storage.
#[doc(hidden)]
pub const STORAGE_HINTS: [&str; 2] = ["storage", "compression"];

/// When a DEFERRABLE constraint is checked unless SET CONSTRAINTS says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deferral {
    /// At the end of each statement.
    InitiallyImmediate,
    /// Before the commit.
    InitiallyDeferred,
}

/// When an identity column takes its value from the sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Identity {
    Always,
    ByDefault,
}

/// A possibly qualified name, folded and truncated as in PostgreSQL.
#[derive(Clone, Debug)]
pub struct QualifiedName {
    pub schema: Option<String>,
    pub name: String,
    /// Character position in the statement, from 1.
    pub position: Option<usize>,
}

impl std::fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.schema {
            Some(schema) => write!(f, "{schema}.{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// An expression with its source text.
#[derive(Clone, Debug)]
pub struct SourceExpr {
    pub expr: Expr,
    pub sql: String,
}

/// See `DdlCommand::ConvertIndexes`.
#[derive(Clone, Debug, PartialEq)]
pub enum ConversionStep {
    /// Adds the new indexes, which writers maintain from then on.
    Begin,
    /// Lets queries use the indexes that were filled under this epoch of the shard map.
    Finish { filled: Vec<cortex_shard_api::StorageId>, epoch: u64 },
    /// Adds the hidden index of CREATE INDEX CONCURRENTLY.
    BeginIndex(Box<CreateIndex>),
    /// Creates the index from the hidden one that was filled under this epoch.
    FinishIndex { index: Box<CreateIndex>, filled: cortex_shard_api::Oid, epoch: u64 },
    /// Removes the hidden index.
    AbandonIndex,
    /// Builds the `renewed` indexes of a table again, and gives the `moved` ones a tablespace.
    /// REINDEX has checked the privileges.
    #[doc(hidden)]
    Renew {
        table: cortex_shard_api::Oid,
        renewed: Vec<cortex_shard_api::Oid>,
        moved: Vec<(cortex_shard_api::Oid, String)>,
    },
}

/// See `DdlCommand::Undrop`.
#[derive(Clone, Debug, PartialEq)]
pub struct Undrop {
    /// The record of the dropped table.
    pub id: cortex_shard_api::Oid,
    pub new_name: Option<String>,
    /// True if the rows are checked against foreign keys and changed domains.
    pub validates: bool,
    /// True if an interrupted shard move may have left rows on a shard that does not own them.
    pub must_copy: bool,
}

/// See `DdlCommand::Place`.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub struct Place {
    /// Each table with the options of `AlterAction::SetOptions`, or `None` for `BringFamilyHome`.
    pub tables: Vec<(Oid, Option<Options>)>,
    /// The storage that has the rows and indexes of each table already. `None` copies the rows.
    pub filled: Option<Vec<(Oid, Vec<cortex_shard_api::StorageId>)>>,
}

type Options = Vec<(String, String)>;

/// A statement that changes the catalog.
#[derive(Clone, Debug, PartialEq)]
pub enum DdlCommand {
    CreateTable(Box<CreateTable>),
    CreateIndex(CreateIndex),
    CreateView(Box<CreateView>),
    CreateSequence {
        name: QualifiedName,
        if_not_exists: bool,
        options: SequenceOptions,
    },
    AlterSequence {
        name: QualifiedName,
        if_exists: bool,
        options: SequenceOptions,
    },
    /// A database command. It runs outside of transactions, because a session sees only one
    /// database.
    Database(DatabaseCommand),
    CreateEnum {
        name: QualifiedName,
        labels: Vec<String>,
    },
    AlterType(AlterType),
    /// CREATE TYPE ... AS (attributes).
    CreateComposite {
        name: QualifiedName,
        attributes: Vec<AttributeDefinition>,
    },
    #[doc(hidden)]
    CreateRange(Box<CreateRange>),
    Routine(Box<routine::RoutineCommand>),
    #[doc(hidden)]
    Publication(Box<publication::PublicationCommand>),
    #[doc(hidden)]
    LargeObject(Box<large_object::LargeObjectCommand>),
    #[doc(hidden)]
    SchemaObject(Box<schema_object::ObjectCommand>),
    #[doc(hidden)]
    Statistics(Box<statistics::StatisticsCommand>),
    /// CLUSTER, which only records the index.
    #[doc(hidden)]
    Cluster {
        table: Option<QualifiedName>,
        index: Option<String>,
    },
    CreateDomain(Box<CreateDomain>),
    AlterDomain(AlterDomain),
    CreateSchema(CreateSchema),
    CreateRole {
        name: String,
        options: RoleOptions,
    },
    AlterRole {
        name: String,
        options: RoleOptions,
    },
    AlterDefaults(AlterDefaults),
    /// CREATE EXTENSION, which raises a notice or an error depending on the name.
    CreateExtension {
        name: String,
        if_not_exists: bool,
    },
    /// CREATE EXTENSION with SCHEMA or VERSION. Releases export the fields of `CreateExtension`.
    #[doc(hidden)]
    CreateExtensionWith {
        name: String,
        if_not_exists: bool,
        schema: Option<String>,
        version: Option<String>,
    },
    /// ALTER EXTENSION UPDATE, which raises a notice, or an error for an unknown name.
    UpdateExtension {
        name: String,
    },
    Drop(Drop),
    /// DROP ... IF EXISTS of an unsupported kind of object. Raises a notice for each name.
    DropAbsent {
        tag: &'static str,
        names: Vec<QualifiedName>,
    },
    #[doc(hidden)]
    Tablespace(TablespaceCommand),
    /// REFRESH MATERIALIZED VIEW
    Refresh {
        name: QualifiedName,
        with_data: bool,
        concurrently: bool,
    },
    /// A step of REINDEX, which converts the indexes of a hash table online. No text parses to it.
    ConvertIndexes {
        name: QualifiedName,
        step: ConversionStep,
    },
    /// A call of `cortex.undrop`. No text parses to it.
    Undrop(Undrop),
    AlterTable(AlterTable),
    RenameSchema {
        name: String,
        to: String,
    },
    RenameRole {
        name: String,
        to: String,
    },
    Truncate {
        tables: Vec<QualifiedName>,
        /// The positions in `tables` that have ONLY.
        #[doc(hidden)]
        only: Vec<usize>,
        restart_identity: bool,
        cascade: bool,
    },
    Comment {
        target: CommentTarget,
        text: Option<String>,
    },
    /// Changes the placements of several tables. The parser does not return it.
    #[doc(hidden)]
    Place(Place),
    /// GRANT or REVOKE in the form of release 0.2. The parser returns `Access` instead.
    Grant(Grant),
    Access(Box<access::AccessCommand>),
    /// A command in which these names began with a database.
    InDatabase {
        names: Vec<crate::database_names::DatabaseName>,
        command: Box<DdlCommand>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub enum DatabaseCommand {
    Create {
        name: String,
        owner: Option<String>,
        /// The other options, by their names in lower case.
        options: Vec<(String, String)>,
    },
    /// DROP DATABASE. `force` terminates its sessions.
    Drop {
        name: String,
        if_exists: bool,
        force: bool,
    },
    Rename {
        name: String,
        to: String,
    },
    Owner {
        name: String,
        owner: String,
    },
    /// ALTER DATABASE with options as in `Create`.
    Options {
        name: String,
        options: Vec<(String, String)>,
    },
}

/// `ALTER ROLE ... SET`, `ALTER DATABASE ... SET`, `ALTER SYSTEM SET` and their RESET.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterDefaults {
    pub of: DefaultsOf,
    /// `IN DATABASE`, or the database itself.
    pub database: Option<String>,
    pub change: DefaultsChange,
}

/// The sessions that the defaults apply to.
#[derive(Clone, Debug, PartialEq)]
pub enum DefaultsOf {
    Role(String),
    EveryRole,
    Database,
    System,
}

#[derive(Clone, Debug, PartialEq)]
pub enum DefaultsChange {
    /// SET. If there are no values, the gateway inserts the session's current value.
    Set {
        name: String,
        values: Option<Vec<String>>,
    },
    Reset(String),
    ResetAll,
}

/// `mood` or `mood[]`
#[derive(Clone, Debug, PartialEq)]
pub struct NamedType {
    pub name: QualifiedName,
    pub is_array: bool,
}

/// ALTER TYPE, and the forms that ALTER DOMAIN shares with it.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterType {
    pub name: QualifiedName,
    pub change: TypeChange,
}

/// CREATE TYPE ... AS RANGE.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub struct CreateRange {
    pub name: QualifiedName,
    pub subtype: routine::TypeName,
    pub multirange: Option<QualifiedName>,
    /// The function of `subtype_diff`, which only tunes GiST.
    pub difference: Option<QualifiedName>,
}

/// An attribute of a composite type.
#[derive(Clone, Debug, PartialEq)]
pub struct AttributeDefinition {
    pub name: String,
    pub ty: routine::TypeName,
    pub collation: Option<Collation>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum AttributeChange {
    Add(AttributeDefinition),
    Drop { name: String, if_exists: bool, cascade: bool },
    Rename { name: String, to: String },
    SetType(AttributeDefinition),
}

#[derive(Clone, Debug, PartialEq)]
pub enum TypeChange {
    Attributes(Vec<AttributeChange>),
    AddValue {
        label: String,
        if_not_exists: bool,
        /// `None` appends the value.
        neighbour: Option<Neighbour>,
    },
    RenameValue {
        from: String,
        to: String,
    },
    RenameTo(String),
    OwnerTo(String),
    SetSchema(String),
}

/// The position of a new enum value.
#[derive(Clone, Debug, PartialEq)]
pub enum Neighbour {
    Before(String),
    After(String),
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateDomain {
    pub name: QualifiedName,
    pub ty: TypeMod,
    /// As in `ColumnDefinition`.
    pub named_type: Option<NamedType>,
    pub collation: Option<Collation>,
    /// The name after COLLATE, if it is not that of a built-in collation.
    #[doc(hidden)]
    pub named_collation: Option<QualifiedName>,
    pub not_null: bool,
    pub default: Option<SourceExpr>,
    pub checks: Vec<DomainConstraint>,
}

/// A condition over VALUE.
#[derive(Clone, Debug, PartialEq)]
pub struct DomainConstraint {
    pub name: Option<String>,
    pub expr: SourceExpr,
    pub not_valid: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct AlterDomain {
    pub name: QualifiedName,
    pub change: DomainChange,
}

#[derive(Clone, Debug, PartialEq)]
pub enum DomainChange {
    AddCheck(DomainConstraint),
    DropCheck { name: String, if_exists: bool },
    ValidateCheck(String),
    RenameCheck { name: String, to: String },
    SetDefault(Option<SourceExpr>),
    SetNotNull(bool),
}

#[derive(Clone, Debug)]
pub struct CreateView {
    /// `local` or `cascaded` after WITH CHECK OPTION, or the value of `check_option`.
    pub check_option: Option<String>,
    /// The other options of `WITH (...)`.
    pub options: Vec<(String, String)>,
    pub name: QualifiedName,
    pub or_replace: bool,
    pub columns: Vec<String>,
    pub query: Box<Query>,
    pub sql: String,
}

/// Options of CREATE and ALTER SEQUENCE and of identity columns; `None`: not mentioned.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SequenceOptions {
    pub ty: Option<SqlType>,
    pub increment: Option<i64>,
    /// `Some(None)`: NO MINVALUE.
    pub min: Option<Option<i64>>,
    pub max: Option<Option<i64>>,
    pub start: Option<i64>,
    /// `Some(None)`: RESTART without a value.
    pub restart: Option<Option<i64>>,
    pub cache: Option<i64>,
    pub cycle: Option<bool>,
    /// `Some(None)`: OWNED BY NONE.
    pub owned_by: Option<Option<(QualifiedName, String)>>,
    pub name: Option<QualifiedName>,
    /// CREATE UNLOGGED SEQUENCE, or LOGGED or UNLOGGED among the options of an identity column.
    pub unlogged: Option<bool>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateSchema {
    pub name: String,
    pub if_not_exists: bool,
    pub owner: Option<String>,
    /// `WITH (home = n)`
    pub home: Option<u32>,
    /// CREATE TABLE, VIEW, INDEX and SEQUENCE, and GRANT, as written.
    pub elements: Vec<DdlCommand>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoleOptions {
    pub superuser: Option<bool>,
    pub login: Option<bool>,
    /// `Some(None)`: PASSWORD NULL.
    pub password: Option<Option<String>>,
    pub inherit: Option<bool>,
    pub create_role: Option<bool>,
    pub create_db: Option<bool>,
    pub replication: Option<bool>,
    pub bypass_rls: Option<bool>,
    pub connection_limit: Option<i64>,
    pub valid_until: Option<String>,
    /// An obsolete option, which raises a notice.
    pub sysid: Option<i64>,
    /// IN ROLE
    pub in_roles: Vec<String>,
    /// ROLE
    pub members: Vec<String>,
    /// ADMIN
    pub admins: Vec<String>,
    /// The names of options that the planner must reject. The parser returns none.
    pub unsupported: Vec<String>,
    pub if_exists: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Table,
    Index,
    View,
    MaterializedView,
    Sequence,
    Type,
    Domain,
    Schema,
    Role,
    Extension,
}

impl ObjectKind {
    /// Returns the word used in messages, such as `table` or `index`.
    pub const fn word(self) -> &'static str {
        match self {
            ObjectKind::Table => "table",
            ObjectKind::Index => "index",
            ObjectKind::View => "view",
            ObjectKind::MaterializedView => "materialized view",
            ObjectKind::Sequence => "sequence",
            ObjectKind::Type => "type",
            ObjectKind::Domain => "domain",
            ObjectKind::Schema => "schema",
            ObjectKind::Role => "role",
            ObjectKind::Extension => "extension",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Drop {
    pub kind: ObjectKind,
    /// The object's name in messages: the kind's word, or the CortexQL term.
    pub called: &'static str,
    pub names: Vec<QualifiedName>,
    pub if_exists: bool,
    pub cascade: bool,
    /// True for DROP INDEX CONCURRENTLY.
    pub concurrently: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CommentTarget {
    Relation(ObjectKind, QualifiedName),
    Column(QualifiedName, String),
    Constraint(String, QualifiedName),
    DomainConstraint(String, QualifiedName),
    Policy(String, QualifiedName),
    Trigger(String, QualifiedName),
    Routine(routine::RoutineName),
    Type(QualifiedName),
    Schema(String),
    Role(String),
    Database(String),
    Extension(String),
    Publication(String),
    #[doc(hidden)]
    SchemaObject(schema_object::ObjectClass, QualifiedName),
    #[doc(hidden)]
    Statistics(QualifiedName),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Grant {
    pub revoke: bool,
    pub grantees: Vec<String>,
    /// Tables and other relations that are named, to be looked up.
    pub relations: Vec<QualifiedName>,
    /// Roles given, for `GRANT role TO role`.
    pub roles: Vec<String>,
}

impl DdlCommand {
    /// The command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            DdlCommand::InDatabase { command, .. } => command.tag(),
            DdlCommand::CreateTable(table) if table.materialized => "CREATE MATERIALIZED VIEW",
            DdlCommand::Undrop(_) => "cortex.undrop()",
            DdlCommand::Place(_) => "ALTER TABLE",
            DdlCommand::ConvertIndexes { .. } => "REINDEX",
            DdlCommand::Refresh { .. } => "REFRESH MATERIALIZED VIEW",
            DdlCommand::CreateTable(table) if table.as_query.is_some() => "CREATE TABLE AS",
            DdlCommand::CreateTable(_) => "CREATE TABLE",
            DdlCommand::CreateIndex(_) => "CREATE INDEX",
            DdlCommand::CreateView(_) => "CREATE VIEW",
            DdlCommand::CreateSequence { .. } => "CREATE SEQUENCE",
            DdlCommand::AlterSequence { .. } => "ALTER SEQUENCE",
            DdlCommand::Database(DatabaseCommand::Create { .. }) => "CREATE DATABASE",
            DdlCommand::Database(DatabaseCommand::Drop { .. }) => "DROP DATABASE",
            DdlCommand::Database(_) => "ALTER DATABASE",
            DdlCommand::CreateRange(_)
            | DdlCommand::CreateEnum { .. }
            | DdlCommand::CreateComposite { .. } => "CREATE TYPE",
            DdlCommand::Routine(command) => command.tag(),
            DdlCommand::Publication(command) => command.tag(),
            DdlCommand::LargeObject(command) => command.tag(),
            DdlCommand::SchemaObject(command) => command.tag(),
            DdlCommand::Statistics(command) => command.tag(),
            DdlCommand::Cluster { .. } => "CLUSTER",
            DdlCommand::AlterType(_) => "ALTER TYPE",
            DdlCommand::CreateDomain(_) => "CREATE DOMAIN",
            DdlCommand::AlterDomain(_) => "ALTER DOMAIN",
            DdlCommand::CreateSchema(_) => "CREATE SCHEMA",
            DdlCommand::CreateRole { .. } => "CREATE ROLE",
            DdlCommand::AlterRole { .. } | DdlCommand::RenameRole { .. } => "ALTER ROLE",
            DdlCommand::AlterDefaults(AlterDefaults { of, .. }) => match of {
                DefaultsOf::Role(_) | DefaultsOf::EveryRole => "ALTER ROLE",
                DefaultsOf::Database => "ALTER DATABASE",
                DefaultsOf::System => "ALTER SYSTEM",
            },
            DdlCommand::CreateExtension { .. } | DdlCommand::CreateExtensionWith { .. } => {
                "CREATE EXTENSION"
            }
            DdlCommand::UpdateExtension { .. } => "ALTER EXTENSION",
            DdlCommand::RenameSchema { .. } => "ALTER SCHEMA",
            DdlCommand::Truncate { .. } => "TRUNCATE TABLE",
            DdlCommand::Comment { .. } => "COMMENT",
            DdlCommand::Grant(grant) => access::AccessCommand::from(grant.clone()).tag(),
            DdlCommand::Access(command) => command.tag(),
            DdlCommand::DropAbsent { tag, .. } => tag,
            DdlCommand::Tablespace(command) => command.tag(),
            DdlCommand::Drop(drop) => match drop.kind {
                ObjectKind::Table => "DROP TABLE",
                ObjectKind::Index => "DROP INDEX",
                ObjectKind::View => "DROP VIEW",
                ObjectKind::MaterializedView => "DROP MATERIALIZED VIEW",
                ObjectKind::Sequence => "DROP SEQUENCE",
                ObjectKind::Type => "DROP TYPE",
                ObjectKind::Domain => "DROP DOMAIN",
                ObjectKind::Schema => "DROP SCHEMA",
                ObjectKind::Role => "DROP ROLE",
                ObjectKind::Extension => "DROP EXTENSION",
            },
            DdlCommand::AlterTable(alter) => match alter.kind {
                ObjectKind::Index => "ALTER INDEX",
                ObjectKind::View => "ALTER VIEW",
                ObjectKind::MaterializedView => "ALTER MATERIALIZED VIEW",
                ObjectKind::Sequence => "ALTER SEQUENCE",
                ObjectKind::Schema => "ALTER SCHEMA",
                _ => "ALTER TABLE",
            },
        }
    }
}
