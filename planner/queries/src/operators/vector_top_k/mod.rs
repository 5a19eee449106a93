//! `VectorTopK`, the logical node that finds the nearest rows to each query vector with an index.
//!
//! ```text
//!   plain query                              LATERAL, correlated subqueries
//!   Sort, Limit                              Window: number by distance for each query, Filter: number <= k
//!   └─ VectorTopK                            └─ VectorTopK
//!      ├─ queries: one row without columns      ├─ queries: the distinct values that the subquery names
//!      └─ exact: the same by sorting all rows   └─ exact: the same, for the unanswered ones
//! ```
//!
//! The operators above sort and limit again. The node only removes rows that cannot be among the
//! first, so the plan is also correct without it. That plan is `exact`. It runs only for queries
//! that the index cannot answer: rows without a vector, too many ties, or too many requested rows.
//!
//! `query::search` decides which queries get the node, and `exec` contains the physical operator.

mod answer;
mod exec;
mod parents;
mod planner;

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use cortex_shard_api::{ScalarExpr, SqlType};
use datafusion::{
    common::{DFSchemaRef, internal_datafusion_err},
    error::Result,
    logical_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNodeCore},
};

pub(crate) use self::exec::{Planned, VectorTopKExec};
pub use self::{parents::Parent, planner::query_planner};
use crate::catalog::Table;

/// The properties of a search that are the same for all its queries.
#[derive(Debug)]
pub struct SearchShape {
    pub table: Arc<Table>,
    /// Position in the table's indexes.
    pub index: usize,
    /// The type of the indexed vectors.
    pub vector_type: SqlType,
    /// Over the table's row and the parameters.
    pub filter: Option<ScalarExpr>,
    pub parameter_types: Vec<SqlType>,
    /// Over the parameters.
    pub distance_max: Option<ScalarExpr>,
    /// Over the distance and the parameters.
    pub radius: Option<ScalarExpr>,
    pub may_lack_vector: bool,
    /// True if all rows that tie with the last one are needed.
    pub with_ties: bool,
    /// The tables of the inner joins above the search.
    pub parents: Vec<Parent>,
}

/// A column of the node.
#[derive(Clone, Debug)]
pub enum Output {
    /// A column of the query, as an index into `Asking::carried`.
    Query(usize),
    /// Over the table's row and the parameters.
    Row(ScalarExpr, SqlType),
    /// The row's key.
    Key,
    /// The version of the row.
    Version,
}

/// The search arguments, as expressions over each row of the queries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub struct Asking {
    /// LIMIT and OFFSET as int8. NULL means that the clause is absent.
    pub limit: Expr,
    pub offset: Expr,
    pub vector: Expr,
    pub parameters: Vec<Expr>,
    /// Columns that the node passes on.
    pub carried: Vec<Expr>,
}

/// Logical node for a top-k search by a vector index.
#[derive(Clone, Debug)]
pub struct VectorTopK {
    pub shape: Arc<SearchShape>,
    pub asking: Asking,
    pub queries: LogicalPlan,
    /// The fallback plan, with the same columns as the node.
    pub exact: LogicalPlan,
    /// One for each column of `exact`.
    pub outputs: Vec<Output>,
}

impl VectorTopK {
    pub fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// Returns the plan's root node if it is a `VectorTopK`.
    pub fn of(plan: &LogicalPlan) -> Option<&VectorTopK> {
        match plan {
            LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
            _ => None,
        }
    }
}

impl Asking {
    fn exprs(&self) -> Vec<Expr> {
        let first = [&self.limit, &self.offset, &self.vector];
        first.into_iter().chain(&self.parameters).chain(&self.carried).cloned().collect()
    }

    /// Returns a copy with other expressions, in the order of `exprs`.
    fn with_exprs(&self, exprs: Vec<Expr>) -> Option<Asking> {
        let mut exprs = exprs.into_iter();
        let asking = Asking {
            limit: exprs.next()?,
            offset: exprs.next()?,
            vector: exprs.next()?,
            parameters: exprs.by_ref().take(self.parameters.len()).collect(),
            carried: exprs.collect(),
        };
        let is_whole = asking.parameters.len() == self.parameters.len()
            && asking.carried.len() == self.carried.len();
        is_whole.then_some(asking)
    }
}

impl UserDefinedLogicalNodeCore for VectorTopK {
    fn name(&self) -> &str {
        "VectorTopK"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.queries, &self.exact]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.exact.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        self.asking.exprs()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VectorTopK: {}", self.shape.table.descriptor.name)
    }

    /// Unused columns may have been pruned from `exact`; they are then pruned from the node too.
    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let lost = || internal_datafusion_err!("a vector search lacks an input or expression");
        let [queries, exact] = <[LogicalPlan; 2]>::try_from(inputs).map_err(|_| lost())?;
        let outputs = exact.schema().columns().into_iter().map(|column| {
            let place = self.exact.schema().maybe_index_of_column(&column)?;
            self.outputs.get(place).cloned()
        });
        let outputs = outputs.collect::<Option<Vec<_>>>().ok_or_else(lost)?;
        let asking = self.asking.with_exprs(exprs).ok_or_else(lost)?;
        Ok(VectorTopK { shape: self.shape.clone(), asking, queries, exact, outputs })
    }

    /// The carried columns identify the query of each row.
    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let queries = (0..self.queries.schema().fields().len()).collect();
        let is_needed = |(place, output): (usize, &Output)| {
            let is_needed = matches!(output, Output::Query(_)) || output_columns.contains(&place);
            is_needed.then_some(place)
        };
        let exact = self.outputs.iter().enumerate().filter_map(is_needed).collect();
        Some(vec![queries, exact])
    }
}

// The shape identifies the node. Rules can change only its expressions and inputs.
impl PartialEq for VectorTopK {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shape, &other.shape)
            && self.asking == other.asking
            && self.queries == other.queries
            && self.exact == other.exact
    }
}

impl Eq for VectorTopK {}

impl PartialOrd for VectorTopK {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl Hash for VectorTopK {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.shape).hash(state);
        self.asking.hash(state);
        self.queries.hash(state);
        self.exact.hash(state);
    }
}
