//! Plans for the row executor, which runs statements that touch few rows (docs/adr/0019).
//!
//! The binder records the `Shape` of a query beside its DataFusion plan. `resolve` gives each column
//! a register, and `blocks` chooses the join order and, through `access`, the keys and indexes. A
//! plan is correct for all parameter values. With statistics (`estimate`) it is tuned to some.

use std::sync::Arc;

pub use cortex_row_executor::SMALL_TABLE_ROWS;
pub use cortex_row_executor::plan::{
    Aggregate, Block, BlockEstimate, Bound, Direction, Estimate, Expr, Extent, Function, Grouping,
    Lock, Outputs, Path, Probe, ShardKeyValue, Source, Step, Subquery, SubqueryResult, TableAccess,
    Values,
};
use cortex_shard_api::{ScalarExpr, ShardId, SqlType, TableDescriptor, key::is_exactly_keyed};

use crate::catalog::Table;

mod access;
mod aggregates;
mod blocks;
mod conditions;
mod estimate;
mod guards;
mod nearest;
mod operators;
mod resolve;
mod sets;
pub(crate) mod shape;

pub(crate) use aggregates::accumulator;
pub use estimate::{Estimator, Sensitivity};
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
    /// The tables that are read with their descendants.
    #[doc(hidden)]
    pub families: Vec<Arc<Table>>,
    /// True if the outputs call a volatile function, so they must be computed only once.
    pub has_effects: bool,
    /// True if the plan calls a user's function, which is not volatile.
    #[doc(hidden)]
    pub has_calls: bool,
    /// True if the plan probably reads few rows.
    pub is_promising: bool,
    /// True if one request to each shard may suffice, so that no snapshot has to be opened.
    pub is_one_lookup: bool,
    /// True if a shard can run the whole plan: it locks no rows and needs nothing of the session.
    pub runs_in_shard: bool,
    /// A shard of the first table.
    pub first_owner: Option<ShardId>,
    /// True if statistics could change the plan, or the executor.
    pub wants_statistics: bool,
    /// True if a variant reads a vector index.
    pub has_search: bool,
}

impl RowPlan {
    /// Returns `None` if the row executor lacks an operator or a function of the query.
    pub fn compile(shape: &Shape) -> Option<RowPlan> {
        Some(blocks::plan(resolve::resolve(shape)?, None, false)?.0)
    }

    /// Returns the same plan as `compile`, with estimates.
    pub fn estimate(shape: &Shape, estimator: Estimator) -> Option<RowPlan> {
        Some(blocks::plan(resolve::resolve(shape)?, Some(estimator), false)?.0)
    }

    /// Returns the plan with the least estimated effort. `self` is the result of `compile`.
    pub fn recompile(
        &self,
        shape: &Shape,
        mut estimator: Estimator,
    ) -> Option<(RowPlan, Sensitivity)> {
        estimator.decides = true;
        blocks::plan(resolve::resolve(shape)?, Some(estimator), self.is_promising)
    }
}

/// True if values of this type compare as their key encodings do.
pub(crate) fn is_keyed(ty: SqlType) -> bool {
    use SqlType::{Array, Halfvec, Hstore, Json, Record, Sparsevec, Unknown, Vector, Void};
    !ty.is_text_search()
        && !matches!(
            ty,
            Array(_) | Halfvec | Hstore | Json | Record | Sparsevec | Unknown | Vector | Void
        )
}
