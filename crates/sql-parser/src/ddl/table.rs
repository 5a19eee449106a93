//! The definitions of tables, their columns and constraints, and indexes.

use cortex_shard_api::{
    Oid, TypeMod, collation::Collation, descriptor::ReferentialAction, vector_classes::VectorMethod,
};
use sqlparser::ast::Query;

use super::{Deferral, Identity, NamedType, QualifiedName, SequenceOptions, SourceExpr, lineage};

/// CREATE TABLE, CREATE TABLE AS.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateTable {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    /// The object's name in messages: `relation`, or the CortexQL term.
    pub called: &'static str,
    pub unlogged: bool,
    /// True for a materialized view, which stores `as_query` for REFRESH.
    pub materialized: bool,
    /// The ON COMMIT action of a temporary table; `None` if its rows are preserved.
    pub on_commit: Option<OnCommit>,
    pub columns: Vec<ColumnDefinition>,
    pub constraints: Vec<ConstraintDefinition>,
    pub likes: Vec<LikeClause>,
    /// `WITH (...)`; SHARD BY is in it as `shard_by`.
    pub options: Vec<(String, String)>,
    pub as_query: Option<AsQuery>,
    #[doc(hidden)]
    pub lineage: lineage::LineageClauses,
    #[doc(hidden)]
    pub tablespace: Option<String>,
}

/// The action on a temporary table at commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCommit {
    DeleteRows,
    Drop,
}

/// `AS SELECT ...`
#[derive(Clone, Debug, PartialEq)]
pub struct AsQuery {
    pub query: Box<Query>,
    /// Column names given before AS.
    pub names: Vec<String>,
    pub with_data: bool,
}

/// `LIKE source INCLUDING ...`
#[derive(Clone, Debug, PartialEq)]
pub struct LikeClause {
    pub source: QualifiedName,
    /// Number of column definitions that precede the clause.
    pub columns_before: usize,
    pub defaults: bool,
    pub constraints: bool,
    pub identity: bool,
    pub generated: bool,
    pub indexes: bool,
    pub comments: bool,
    #[doc(hidden)]
    pub statistics: bool,
    /// True for each of `STORAGE_HINTS` that is included.
    #[doc(hidden)]
    pub hints: [bool; 2],
}

#[derive(Clone, Debug)]
pub struct ColumnDefinition {
    pub name: String,
    pub ty: TypeMod,
    /// A user-defined type. `ty` is resolved later, from the catalog.
    pub named_type: Option<NamedType>,
    /// The domain that `named_type` resolved to, if any.
    pub domain: Option<Oid>,
    pub collation: Option<Collation>,
    /// The name after COLLATE, if it is not that of a built-in collation.
    #[doc(hidden)]
    pub named_collation: Option<QualifiedName>,
    /// True for the serial types, which imply a sequence, a default and NOT NULL.
    pub serial: bool,
    pub default: Option<SourceExpr>,
    /// `Some(false)` for an explicit NULL.
    pub not_null: Option<bool>,
    pub identity: Option<(Identity, SequenceOptions)>,
    /// `GENERATED ALWAYS AS (expr) STORED`
    pub generated: Option<SourceExpr>,
    /// True for VIRTUAL in place of STORED.
    #[doc(hidden)]
    pub is_virtual: bool,
    pub constraints: Vec<ConstraintDefinition>,
    pub position: Option<usize>,
    /// Names from `STORAGE_HINTS`, with their values.
    #[doc(hidden)]
    pub hints: Vec<(String, String)>,
}

impl ColumnDefinition {
    /// Returns a column with only a type, as CREATE TABLE AS creates it.
    pub fn plain(name: impl Into<String>, ty: TypeMod) -> ColumnDefinition {
        ColumnDefinition {
            name: name.into(),
            ty,
            named_type: None,
            domain: None,
            collation: None,
            named_collation: None,
            serial: false,
            default: None,
            not_null: None,
            identity: None,
            generated: None,
            is_virtual: false,
            constraints: Vec::new(),
            position: None,
            hints: Vec::new(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct ConstraintDefinition {
    pub name: Option<String>,
    pub kind: ConstraintKind,
    pub position: Option<usize>,
}

/// `(a, b) INCLUDE (c)`
#[derive(Clone, Debug, PartialEq)]
pub struct KeyColumns {
    pub columns: Vec<String>,
    /// INCLUDE columns, which are not part of the key.
    pub included: Vec<String>,
    pub nulls_not_distinct: bool,
    /// The storage parameters of the key's index.
    #[doc(hidden)]
    pub parameters: Vec<(String, String)>,
    #[doc(hidden)]
    pub tablespace: Option<String>,
}

impl KeyColumns {
    /// Returns a single-column key.
    pub fn one(column: &str) -> KeyColumns {
        KeyColumns {
            columns: vec![column.to_owned()],
            included: Vec::new(),
            nulls_not_distinct: false,
            parameters: Vec::new(),
            tablespace: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum ConstraintKind {
    PrimaryKey(KeyColumns),
    Unique {
        key: KeyColumns,
        /// `None`: NOT DEFERRABLE.
        deferral: Option<Deferral>,
    },
    /// `ADD PRIMARY KEY USING INDEX i`, `ADD UNIQUE USING INDEX i`
    UsingIndex {
        index: String,
        primary: bool,
        /// `None`: NOT DEFERRABLE.
        deferral: Option<Deferral>,
    },
    Check {
        expr: SourceExpr,
        no_inherit: bool,
    },
    #[doc(hidden)]
    Exclude {
        index: OrderedIndexDefinition,
        /// The operator of each key.
        operators: Vec<String>,
        deferral: Option<Deferral>,
    },
    /// A foreign key that is NOT ENFORCED.
    #[doc(hidden)]
    NotEnforced(Box<ConstraintKind>),
    ForeignKey {
        columns: Vec<String>,
        parent: QualifiedName,
        /// Empty: the parent's primary key.
        parent_columns: Vec<String>,
        on_delete: ReferentialAction,
        on_update: ReferentialAction,
        match_full: bool,
        /// The column list of ON DELETE SET NULL or SET DEFAULT. Empty: all `columns`.
        delete_sets: Vec<String>,
        /// `None`: NOT DEFERRABLE.
        deferral: Option<Deferral>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateIndex {
    pub name: Option<QualifiedName>,
    pub if_not_exists: bool,
    pub unique: bool,
    pub concurrently: bool,
    pub table: QualifiedName,
    #[doc(hidden)]
    pub is_only: bool,
    pub definition: IndexDefinition,
}

/// The keys and options of an index, by access method.
#[derive(Clone, Debug, PartialEq)]
pub enum IndexDefinition {
    /// `USING btree`
    Ordered(Box<OrderedIndexDefinition>),
    /// `USING hnsw`, `USING ivfflat`
    Vector(Box<VectorIndexDefinition>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct VectorIndexDefinition {
    pub method: VectorMethod,
    /// A column or an expression.
    pub vector: SourceExpr,
    /// The operator class, such as `vector_l2_ops`.
    pub class: Option<QualifiedName>,
    /// `WITH (...)`
    pub options: Vec<(String, String)>,
    pub predicate: Option<SourceExpr>,
    #[doc(hidden)]
    pub tablespace: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct OrderedIndexDefinition {
    /// The access method, unless it is btree. `hash` and `brin` create a btree too.
    pub instead_of: Option<String>,
    pub columns: Vec<IndexColumnDefinition>,
    /// `INCLUDE (b, c)`
    pub included: Vec<String>,
    pub nulls_not_distinct: bool,
    /// The parameters of a BM25 index.
    pub options: Vec<(String, String)>,
    pub predicate: Option<SourceExpr>,
    #[doc(hidden)]
    pub tablespace: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct IndexColumnDefinition {
    /// A column or an expression.
    pub key: SourceExpr,
    pub collation: Option<Collation>,
    /// The name after COLLATE, if it is not that of a built-in collation.
    #[doc(hidden)]
    pub named_collation: Option<QualifiedName>,
    /// The operator class, unless it is the type's default.
    pub class: Option<String>,
    pub descending: bool,
    pub nulls_first: bool,
}
