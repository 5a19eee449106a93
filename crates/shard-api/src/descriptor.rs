//! Table descriptors: the metadata that a shard needs to maintain rows, indexes and constraints.
//!
//! The catalog owns and versions the descriptors. Every request carries the descriptor that it was
//! planned with, so a shard has no catalog of its own. Descriptors are immutable: a change creates
//! a new descriptor with a higher version.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    bm25::Bm25Spec,
    expr::ScalarExpr,
    ids::{Oid, ShardId, StorageId},
    key::KeyOrder,
    published::Published,
    types::{SqlType, TypeMod},
    value::Datum,
    vector::VectorIndexSpec,
    version::Since,
};

/// Number of slots of every hash table. Frozen: stored keys and the placement of rows depend on it.
pub const SLOTS: u16 = 1024;

/// A table as shards see it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TableDescriptor {
    pub oid: Oid,
    /// Schema-qualified name parts, for error messages only.
    pub schema: String,
    pub name: String,
    /// Prefix of the table's row keys.
    pub storage: StorageId,
    /// Increases with every schema change. Each row stores the version that it was written with.
    pub version: u32,
    /// All columns in attribute order, dropped ones included: position `i` is attnum `i + 1`, for ever.
    pub columns: Vec<ColumnDescriptor>,
    /// Positions of the primary key's columns in key order. Empty: the key is a hidden, globally unique row id.
    pub primary_key: Vec<usize>,
    /// Name and OID of the primary key's constraint and index, for messages; `None` without a primary key.
    pub primary_key_name: Option<String>,
    pub placement: Placement,
    /// Placement version of a home or reference table. It increases when the table moves. Other
    /// tables use the epoch of their shard map.
    #[serde(default)]
    pub placement_epoch: u64,
    /// Secondary indexes, unique or not. The primary key is the row key itself and is not listed.
    pub indexes: Vec<IndexDescriptor>,
    pub checks: Vec<CheckDescriptor>,
    /// Constraints in which this table is the referencing side.
    pub foreign_keys: Vec<ForeignKeyDescriptor>,
    /// Tables (this one too, if it refers to itself) whose foreign keys refer to this table.
    pub referenced_by: Vec<Oid>,
    /// Position of the TTL column, a timestamptz with the row's expiry time. NULL never expires. A
    /// TTL table has an `Expiry` index on that column, and no foreign key references it.
    #[serde(default)]
    pub ttl: Option<usize>,
    /// Generated columns. Shards compute their values and ignore the values in incoming rows.
    #[serde(default, with = "Since::<10>")]
    pub generated: Vec<GeneratedColumn>,
    /// True if the row keys of a hash table do not begin with the slot. The primary key then begins
    /// with the shard key (docs/adr/0036).
    #[serde(default, with = "Since::<14>")]
    pub omits_slot: bool,
    /// Set if the table is in a publication. Shards then log its row changes (docs/adr/0055).
    #[doc(hidden)]
    #[serde(default, with = "Since::<14>")]
    pub published: Option<Arc<Published>>,
    /// The conditions of a partition, from the top of its tree. A partitioned table ends with one
    /// that accepts nothing, because its own storage must stay empty (docs/adr/0060).
    #[doc(hidden)]
    #[serde(default, with = "Since::<14>")]
    pub bounds: Vec<crate::partition::Bound>,
}

/// `GENERATED ALWAYS AS (expr) STORED`
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GeneratedColumn {
    /// Position in `TableDescriptor::columns`.
    pub column: usize,
    /// An immutable expression over the row that uses no other generated column.
    pub expr: ScalarExpr,
}

impl GeneratedColumn {
    /// True if an UPDATE of these columns computes the value again. Any other UPDATE keeps the
    /// stored value, which may come from an earlier body of a function.
    pub fn is_recomputed_by(&self, assigned: &[usize]) -> bool {
        assigned.contains(&self.column)
            || crate::expr::columns_of(&self.expr).iter().any(|it| assigned.contains(it))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ColumnDescriptor {
    pub name: String,
    pub ty: TypeMod,
    pub not_null: bool,
    pub dropped: bool,
    /// The table version that added the column; rows of older versions read `missing`.
    pub added_in: u32,
    /// The value of rows older than the column (its constant default, or NULL).
    pub missing: Datum,
}

/// Where a table's rows live. `Arc`ed maps are shared by all tables of a co-location group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Placement {
    /// Whole on one shard.
    Home(ShardId),
    /// By `hash(shard key) mod SLOTS`.
    Hash { key: Vec<usize>, map: Arc<SlotMap> },
    /// By ranges of the shard key's first column; the row key begins with the primary key, of which it is the first.
    Range { key: Vec<usize>, map: Arc<RangeMap> },
    /// A full copy on every shard; the primary copy is on the home shard.
    Reference(Vec<ShardId>),
}

/// The minimum version that a shard accepts, of a table's schema (`TableDescriptor::version`) or of
/// a placement (`TableDescriptor::{placement_id, epoch}`). Version 0 removes the fence, because its
/// object was permanently dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fence {
    Shape {
        table: Oid,
        version: u32,
    },
    Placement {
        id: Oid,
        epoch: u64,
    },
    /// Like `Shape`, but rows that were written before the fence can still commit. Needs protocol
    /// version 14.
    Privileges {
        table: Oid,
        version: u32,
    },
}

/// Slots to shards, for one co-location group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMap {
    pub group: Oid,
    pub epoch: u64,
    /// `SLOTS` entries: the owner of each slot.
    pub owner: Vec<ShardId>,
}

/// Ranges to shards, for one table. Range `i` holds keys in `[split[i-1], split[i])`, encoded memcomparably.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeMap {
    pub group: Oid,
    pub epoch: u64,
    /// Sorted encoded shard keys; one fewer than owners.
    pub splits: Vec<Vec<u8>>,
    pub owner: Vec<ShardId>,
}

/// A secondary index. Entry key: `[storage][slot?][keys][row key's tail, unless unique and no key is NULL]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IndexDescriptor {
    pub oid: Oid,
    pub name: String,
    pub storage: StorageId,
    /// True if no two rows ever have the same key, so an entry needs only the key (see
    /// `is_distinct`).
    pub unique: bool,
    /// True if the index backs a UNIQUE constraint, which messages then name. The index of a
    /// DEFERRABLE constraint is not `unique`, because duplicates may exist temporarily.
    pub constraint: bool,
    /// The key columns (see `keys`). For a vector index on a plain column, that column.
    pub columns: Vec<IndexColumn>,
    /// The key expressions, in the order of their placeholders in `columns`.
    #[serde(default)]
    pub expressions: Vec<IndexExpression>,
    /// Predicate of a partial ordered index, over the row. `None` indexes all rows.
    #[serde(default)]
    pub predicate: Option<ScalarExpr>,
    pub state: IndexState,
    #[serde(default)]
    pub method: IndexMethod,
    /// NULLS NOT DISTINCT: for uniqueness, NULL equals NULL.
    #[serde(default, with = "Since::<11>")]
    pub nulls_not_distinct: bool,
    /// True if the entries of an ordered index do not begin with the slot of a hash table.
    #[serde(default, with = "Since::<11>")]
    pub omits_slot: bool,
    /// Positions of the INCLUDE columns, if the entries store them (docs/format/keys.md).
    #[serde(default, with = "Since::<12>")]
    pub included: Vec<usize>,
    /// For the inverted index of an EXCLUDE constraint, the operator of each key.
    #[doc(hidden)]
    #[serde(default, with = "Since::<14>")]
    pub excludes: Vec<String>,
}

/// Access method of an index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum IndexMethod {
    /// An ordered index. Its entries are keys that are written together with their rows.
    #[default]
    Ordered,
    /// A vector index. It has no stored entries: each shard builds it from its rows.
    Vector(Arc<VectorIndexSpec>),
    /// The hidden index on the table's `ttl` column, with which the shard finds expired rows. It
    /// omits rows without an expiry time.
    Expiry,
    /// The primary key of a hash table without its slot, which orders the rows of a whole shard.
    /// Users do not see it.
    KeyOrder,
    /// GIN: one entry for each term of each key, as the key's type defines them. Since protocol
    /// version 13.
    Inverted,
    /// An inverted index over the lexemes of a text, whose entries have `bm25::Occurrences`. Since
    /// protocol version 13.
    Bm25(Bm25Spec),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexColumn {
    /// Position in `TableDescriptor::columns`; `None`: the next of the index's expressions.
    pub column: Option<usize>,
    pub descending: bool,
    pub nulls_first: bool,
}

/// A key expression of an index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IndexExpression {
    /// Over the row, immutable.
    pub expr: ScalarExpr,
    /// The column name in `pg_attribute`.
    pub name: String,
    /// As `pg_get_indexdef` prints it: for error messages only.
    pub sql: String,
}

/// One key of an index: a column or an expression.
#[derive(Clone, Copy, Debug)]
pub enum IndexKey<'a> {
    /// Position in `TableDescriptor::columns`.
    Column(usize),
    Expression(&'a IndexExpression),
}

/// Steps of an online build: writers maintain the index before readers may trust it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexState {
    DeleteOnly,
    WriteOnly,
    Public,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckDescriptor {
    pub oid: Oid,
    pub name: String,
    /// Over the whole row: column `i` is position `i`. A row violates it only when it is false, not NULL.
    pub expr: ScalarExpr,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForeignKeyDescriptor {
    pub oid: Oid,
    pub name: String,
    /// Positions in the referencing table.
    pub columns: Vec<usize>,
    pub parent: Oid,
    /// Positions in the referenced table, in the order of `columns`; its primary key or a unique index.
    pub parent_columns: Vec<usize>,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
    /// The values for SET DEFAULT, in the order of `columns`. They are immutable and reference no
    /// column. Empty without such an action.
    #[serde(default)]
    pub set_default: Vec<ScalarExpr>,
    /// MATCH FULL: the referencing columns are all NULL, or none is.
    #[serde(default, with = "Since::<11>")]
    pub match_full: bool,
    /// Positions of the columns that ON DELETE SET NULL or SET DEFAULT sets. Empty: all `columns`.
    #[serde(default, with = "Since::<11>")]
    pub delete_sets: Vec<usize>,
    /// Set in the copies of a key to a partitioned table. Each copy references one leaf, and applies
    /// to the values within its bounds. The key itself applies to all other values.
    #[doc(hidden)]
    #[serde(default, with = "Since::<14>")]
    pub part_of: Option<Oid>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReferentialAction {
    NoAction,
    Restrict,
    Cascade,
    SetNull,
    SetDefault,
}

impl ForeignKeyDescriptor {
    /// Returns the columns that the action for a deleted or an updated referenced row sets.
    pub fn set_columns(&self, is_delete: bool) -> &[usize] {
        if is_delete && !self.delete_sets.is_empty() { &self.delete_sets } else { &self.columns }
    }

    /// Whether an action sets the columns to their defaults.
    pub fn sets_default(&self) -> bool {
        [self.on_delete, self.on_update].contains(&ReferentialAction::SetDefault)
    }
}

impl IndexColumn {
    pub fn order(self) -> KeyOrder {
        KeyOrder { descending: self.descending, nulls_first: self.nulls_first }
    }
}

impl IndexKey<'_> {
    /// Returns the key as an expression over the table's row.
    pub fn expr(self, table: &TableDescriptor) -> ScalarExpr {
        match self {
            IndexKey::Column(position) => {
                ScalarExpr::Column { position, ty: table.columns[position].ty }
            }
            IndexKey::Expression(it) => it.expr.clone(),
        }
    }

    /// Returns the key's type, or `None` if the table has no such column.
    pub fn ty(self, table: &TableDescriptor) -> Option<SqlType> {
        match self {
            IndexKey::Column(position) => Some(table.columns.get(position)?.ty.ty),
            IndexKey::Expression(expression) => Some(expression.expr.ty().ty),
        }
    }
}

impl IndexDescriptor {
    /// First protocol version with `omits_slot`.
    pub const OMITS_SLOT_SINCE: u32 = 11;

    /// First protocol version with `included`, `IndexMethod::KeyOrder` and `WriteOp::FillIndexes`.
    pub const KEY_ORDER_SINCE: u32 = 12;

    /// True if each entry begins with the slot of its row, so that a search needs the shard key.
    pub fn has_slot(&self, table: &TableDescriptor) -> bool {
        let omits_slot = self.omits_slot && !matches!(self.method, IndexMethod::Expiry);
        table.has_slot() && !omits_slot
    }

    /// Whether no two rows may have the same key once constraints are checked.
    pub fn is_distinct(&self) -> bool {
        self.unique || self.constraint
    }

    /// Whether it backs an EXCLUDE constraint.
    #[doc(hidden)]
    pub fn is_exclusion(&self) -> bool {
        !self.excludes.is_empty()
    }

    /// Whether it backs a UNIQUE constraint that is DEFERRABLE.
    pub fn is_deferrable(&self) -> bool {
        self.constraint && !self.unique
    }

    /// Returns the index keys with their sort orders.
    pub fn keys(&self) -> impl Iterator<Item = (IndexKey<'_>, KeyOrder)> {
        let mut expressions = self.expressions.iter();
        self.columns.iter().map_while(move |column| {
            let key = match column.column {
                Some(position) => IndexKey::Column(position),
                None => IndexKey::Expression(expressions.next()?),
            };
            Some((key, column.order()))
        })
    }

    /// Returns the column positions if the index has no predicate and no expressions. Only such an
    /// index can back a constraint.
    pub fn plain_columns(&self) -> Option<Vec<usize>> {
        if self.predicate.is_some() {
            return None;
        }
        self.columns.iter().map(|column| column.column).collect()
    }

    /// Returns the positions of the columns from which the entries are computed. Some may repeat.
    pub fn input_columns(&self) -> impl Iterator<Item = usize> {
        let vector =
            self.vector().into_iter().flat_map(|it| it.predicate.iter().chain([&it.vector]));
        let exprs = self.expressions.iter().map(|it| &it.expr).chain(&self.predicate).chain(vector);
        let plain = self.columns.iter().filter_map(|column| column.column);
        plain.chain(self.included.iter().copied()).chain(exprs.flat_map(crate::expr::columns_of))
    }

    /// Returns the specification if this is a vector index.
    pub fn vector(&self) -> Option<&Arc<VectorIndexSpec>> {
        match &self.method {
            IndexMethod::Vector(spec) => Some(spec),
            IndexMethod::Ordered
            | IndexMethod::Expiry
            | IndexMethod::KeyOrder
            | IndexMethod::Inverted
            | IndexMethod::Bm25(_) => None,
        }
    }

    /// True if users cannot name it: the table needs it, or it is being built to replace another.
    pub fn is_internal(&self) -> bool {
        matches!(self.method, IndexMethod::Expiry | IndexMethod::KeyOrder)
            || self.state != IndexState::Public
    }

    pub fn is_key_order(&self) -> bool {
        matches!(self.method, IndexMethod::KeyOrder)
    }

    /// Returns true for a GIN or BM25 index.
    pub fn is_inverted(&self) -> bool {
        matches!(self.method, IndexMethod::Inverted | IndexMethod::Bm25(_))
    }

    /// Returns the SQL name of the access method, for an index that is not a vector index.
    pub fn stored_method(&self) -> &'static str {
        match self.method {
            IndexMethod::Inverted => "gin",
            IndexMethod::Bm25(_) => "bm25",
            IndexMethod::Ordered
            | IndexMethod::Expiry
            | IndexMethod::KeyOrder
            | IndexMethod::Vector(_) => "btree",
        }
    }

    /// Returns the parameters if this is a BM25 index.
    pub fn bm25(&self) -> Option<Bm25Spec> {
        if let IndexMethod::Bm25(spec) = self.method { Some(spec) } else { None }
    }
}

impl TableDescriptor {
    /// First protocol version with `omits_slot`.
    pub const OMITS_SLOT_SINCE: u32 = 14;

    /// Returns the first version of a table without columns.
    #[doc(hidden)]
    pub fn empty(
        oid: Oid,
        (schema, name): (&str, &str),
        storage: StorageId,
        placement: Placement,
    ) -> TableDescriptor {
        TableDescriptor {
            oid,
            schema: schema.to_owned(),
            name: name.to_owned(),
            storage,
            version: 1,
            columns: Vec::new(),
            primary_key: Vec::new(),
            primary_key_name: None,
            placement,
            placement_epoch: 0,
            indexes: Vec::new(),
            checks: Vec::new(),
            foreign_keys: Vec::new(),
            referenced_by: Vec::new(),
            ttl: None,
            generated: Vec::new(),
            omits_slot: false,
            published: None,
            bounds: Vec::new(),
        }
    }

    /// True if each row key begins with its slot.
    pub fn has_slot(&self) -> bool {
        matches!(self.placement, Placement::Hash { .. }) && !self.omits_slot
    }

    /// Returns the positions of the shard key's columns. Home and reference tables have none.
    pub fn shard_key(&self) -> &[usize] {
        match &self.placement {
            Placement::Home(_) | Placement::Reference(_) => &[],
            Placement::Hash { key, .. } | Placement::Range { key, .. } => key,
        }
    }

    /// Returns the ordered indexes with their positions.
    pub fn ordered_indexes(&self) -> impl Iterator<Item = (usize, &IndexDescriptor)> {
        let all = self.indexes.iter().enumerate();
        all.filter(|(_, index)| {
            matches!(index.method, IndexMethod::Ordered) && !index.is_internal()
        })
    }

    /// Returns the indexes that store entries together with the rows, and their positions.
    pub fn stored_indexes(&self) -> impl Iterator<Item = (usize, &IndexDescriptor)> {
        let all = self.indexes.iter().enumerate();
        all.filter(|(_, index)| !matches!(index.method, IndexMethod::Vector(_)))
    }

    /// Returns the complete index of method `KeyOrder`, with its position.
    pub fn key_order_index(&self) -> Option<(usize, &IndexDescriptor)> {
        let mut all = self.indexes.iter().enumerate();
        all.find(|(_, index)| index.is_key_order() && index.state == IndexState::Public)
    }

    /// The index over `ttl`.
    pub fn expiry_index(&self) -> Option<&IndexDescriptor> {
        self.indexes.iter().find(|index| matches!(index.method, IndexMethod::Expiry))
    }

    /// Indexes that users see.
    pub fn public_indexes(&self) -> impl Iterator<Item = &IndexDescriptor> {
        self.indexes.iter().filter(|index| !index.is_internal())
    }

    /// Whether a row may refer to another row of the table.
    pub fn refers_to_itself(&self) -> bool {
        self.foreign_keys.iter().any(|key| key.parent == self.oid)
    }

    /// `"schema"."name"` without quotes, for logs.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// Live columns with their positions, in order.
    pub fn live_columns(&self) -> impl Iterator<Item = (usize, &ColumnDescriptor)> {
        self.columns.iter().enumerate().filter(|(_, column)| !column.dropped)
    }

    /// Returns the expression of a generated column.
    pub fn generation(&self, position: usize) -> Option<&ScalarExpr> {
        let found = self.generated.iter().find(|generated| generated.column == position);
        found.map(|generated| &generated.expr)
    }

    /// Position of a live column by name.
    pub fn column(&self, name: &str) -> Option<usize> {
        self.live_columns().find(|(_, column)| column.name == name).map(|(position, _)| position)
    }

    /// The shard with the primary copy of a reference table; `None` for other tables.
    pub fn primary_copy(&self) -> Option<ShardId> {
        match &self.placement {
            Placement::Reference(copies) => copies.first().copied(),
            Placement::Home(_) | Placement::Hash { .. } | Placement::Range { .. } => None,
        }
    }

    /// Returns the OID under which the placement is versioned: the co-location group or the table.
    pub fn placement_id(&self) -> Oid {
        match &self.placement {
            Placement::Home(_) | Placement::Reference(_) => self.oid,
            Placement::Hash { map, .. } => map.group,
            Placement::Range { map, .. } => map.group,
        }
    }

    /// The epoch of the table's shard map.
    pub fn epoch(&self) -> u64 {
        match &self.placement {
            Placement::Home(_) | Placement::Reference(_) => self.placement_epoch,
            Placement::Hash { map, .. } => map.epoch,
            Placement::Range { map, .. } => map.epoch,
        }
    }

    /// Every shard that may hold rows of the table, ascending, each once.
    pub fn shards(&self) -> Vec<ShardId> {
        let owners = match &self.placement {
            Placement::Home(shard) => std::slice::from_ref(shard),
            Placement::Hash { map, .. } => &map.owner,
            Placement::Range { map, .. } => &map.owner,
            Placement::Reference(shards) => shards,
        };
        // Every write calls this, and most of the 1,024 slots have the owner of their neighbor.
        let mut shards: Vec<ShardId> = owners.chunk_by(|a, b| a == b).map(|run| run[0]).collect();
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    /// Returns the shards that accept writes. For a reference table, only the shard with the
    /// primary copy.
    pub fn written_shards(&self) -> Vec<ShardId> {
        self.primary_copy().map_or_else(|| self.shards(), |primary| vec![primary])
    }
}
