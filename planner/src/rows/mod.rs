//! Plans for the row executor, which runs statements that touch few rows (docs/adr/0019).
//!
//! The binder records the `Shape` of a query beside its DataFusion plan. `resolve` gives each column
//! a register, and `blocks` chooses the join order and, through `access`, the keys and indexes. A
//! plan does not depend on parameter values, so it is compiled once for a statement.

use std::sync::Arc;

pub use cortex_row_executor::plan::{
    Aggregate, Block, Bound, Direction, Expr, Extent, Function, Grouping, Lock, Outputs, Path,
    Probe, ShardKeyValue, Source, Step, Subquery, SubqueryResult, TableAccess, Values,
};
use cortex_shard_api::{ScalarExpr, ShardId, SqlType, TableDescriptor};

mod access;
mod aggregates;
mod blocks;
mod conditions;
mod resolve;
pub(crate) mod shape;

pub use shape::Shape;

/// A statement for the row executor.
#[derive(Debug)]
pub struct RowPlan {
    /// Equivalent plans. The executor tries the next one if a plan reads too many rows.
    pub variants: Vec<Block>,
    pub n_registers: usize,
    /// Expressions without columns, each with its register. They are evaluated once.
    pub constants: Vec<(usize, ScalarExpr)>,
    /// Every expression of the statement in binding order, for the comparison of two plans.
    pub expressions: Vec<ScalarExpr>,
    pub tables: Vec<Arc<TableDescriptor>>,
    /// True if the outputs call a volatile function, so they must be computed only once.
    pub has_effects: bool,
    /// True if the plan probably reads few rows.
    pub is_promising: bool,
    /// True if one request to each shard may suffice, so that no snapshot has to be opened.
    pub is_one_lookup: bool,
    /// True if a shard can run the whole plan: it locks no rows and needs nothing of the session.
    pub runs_in_shard: bool,
    /// A shard of the first table.
    pub first_owner: Option<ShardId>,
}

impl RowPlan {
    /// Returns `None` if the row executor lacks an operator or a function of the query.
    pub fn compile(shape: &Shape) -> Option<RowPlan> {
        blocks::plan(resolve::resolve(shape)?)
    }
}

/// True if values of this type compare as their key encodings do.
fn is_keyed(ty: SqlType) -> bool {
    use SqlType::{Array, Halfvec, Hstore, Json, Record, Sparsevec, Unknown, Vector, Void};
    !matches!(ty, Array(_) | Halfvec | Hstore | Json | Record | Sparsevec | Unknown | Vector | Void)
}

/// True if the key encoding also preserves each value, so that a key can stand for its column.
fn is_exactly_keyed(ty: SqlType) -> bool {
    use SqlType::{Bool, Date, Int2, Int4, Int8, Text, Timestamp, Timestamptz, Uuid, Varchar};
    matches!(ty, Bool | Date | Int2 | Int4 | Int8 | Text | Timestamp | Timestamptz | Uuid | Varchar)
}
