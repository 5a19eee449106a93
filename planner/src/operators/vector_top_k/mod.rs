//! `VectorTopK`: the nearest rows of a table to each of some query vectors, by a vector index.
//!
//! ```text
//!   plain query                              LATERAL, correlated subqueries
//!   Sort, Limit                              Window: number by distance for each query, Filter: number <= k
//!   └─ VectorTopK                            └─ VectorTopK
//!      ├─ queries: one row without columns      ├─ queries: the distinct values that the subquery names
//!      └─ exact: the same by sorting all rows   └─ exact: the same, for all of them
//! ```
//!
//! What stands above sorts and cuts once more, so that the node only leaves rows out that cannot be among the first: without it
//! the plan is as correct. `exact` is that plan. It runs where the index cannot answer alone (rows without a vector, endless ties,
//! too many rows wanted), and for those queries only. Lives here: the logical node. Not here: which queries get one
//! (`lower::search`), how it runs (`exec`).

mod answer;
mod exec;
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
pub use self::planner::query_planner;
use crate::catalog::Table;

/// What a search is, however often it runs.
#[derive(Debug)]
pub struct SearchShape {
    pub table: Arc<Table>,
    /// Position in the table's indexes.
    pub index: usize,
    /// That of the index's vectors.
    pub vector_type: SqlType,
    /// Over the table's row and the parameters.
    pub filter: Option<ScalarExpr>,
    pub parameter_types: Vec<SqlType>,
    /// Over the parameters.
    pub distance_max: Option<ScalarExpr>,
    /// Over the distance and the parameters.
    pub radius: Option<ScalarExpr>,
    pub may_lack_vector: bool,
}

/// A column of the node.
#[derive(Clone, Debug)]
pub enum Output {
    /// Of the query: which of `Asking::carried`.
    Query(usize),
    /// Over the table's row and the parameters.
    Row(ScalarExpr, SqlType),
    /// The row's key.
    Key,
    /// The version of the row.
    Version,
}

/// What is asked for each row of the queries, over its columns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub struct Asking {
    /// LIMIT and OFFSET: int8, NULL is none.
    pub limit: Expr,
    pub offset: Expr,
    pub vector: Expr,
    pub parameters: Vec<Expr>,
    /// Columns that the node passes on.
    pub carried: Vec<Expr>,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct VectorTopK {
    pub shape: Arc<SearchShape>,
    pub asking: Asking,
    pub queries: LogicalPlan,
    /// Has the node's columns.
    pub exact: LogicalPlan,
    /// One for each column of `exact`.
    pub outputs: Vec<Output>,
}

impl VectorTopK {
    pub fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// The node of a plan that is one.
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

    /// The same with other expressions, in the order of `exprs`.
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

    /// Columns that nobody needs may be missing in `exact`; then they are in the node, too.
    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let lost = || internal_datafusion_err!("a vector search lost a part");
        let [queries, exact] = <[LogicalPlan; 2]>::try_from(inputs).map_err(|_| lost())?;
        let outputs = exact.schema().columns().into_iter().map(|column| {
            let place = self.exact.schema().maybe_index_of_column(&column)?;
            self.outputs.get(place).cloned()
        });
        let outputs = outputs.collect::<Option<Vec<_>>>().ok_or_else(lost)?;
        let asking = self.asking.with_exprs(exprs).ok_or_else(lost)?;
        Ok(VectorTopK { shape: self.shape.clone(), asking, queries, exact, outputs })
    }

    /// The query's own columns tell whose rows are whose.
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

// The shape says what the node is; everything that a rule may change is an expression or an input.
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
