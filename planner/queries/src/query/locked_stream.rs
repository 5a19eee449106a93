//! Lets the query of a cursor pull the rows of its locking subqueries one by one.
//!
//! Each subquery becomes a cursor of its own. A window, a set function or a second LIMIT then never
//! sees a row that the transaction has deleted between two fetches, as in PostgreSQL.

use std::sync::Arc;

use cortex_async_impl::async_impl;
use cortex_functions::{leaf, walk::WalkPlan};
use datafusion::{
    arrow::{datatypes::SchemaRef, record_batch::RecordBatch},
    catalog::{Session, TableProvider},
    common::{
        exec_datafusion_err,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    datasource::provider_as_source,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    logical_expr::{Expr, LogicalPlan, TableScan, TableType},
    physical_plan::{
        ExecutionPlan,
        stream::RecordBatchStreamAdapter,
        streaming::{PartitionStream, StreamingTableExec},
    },
};
use futures::stream;
use tokio::sync::{mpsc, oneshot};

use super::{input_order::joins_subquery, locked::LockedSubquery};
use crate::{
    PlanError,
    bind::{Binder, TypedExpr, typed::Kind},
    operators::once::Once,
    rules::single_rows,
};

/// Asks for the next row of the subquery with this position. `None` ends its rows.
pub type RowRequest = (usize, oneshot::Sender<Option<RecordBatch>>);

/// How a statement computes its subqueries over the rows of a locking subquery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OverLockedRows {
    #[default]
    NotSeen,
    /// By joins, which are faster but read all rows first.
    Joined,
    /// For one row at a time.
    OnDemand,
}

impl Binder<'_> {
    /// Keeps the subqueries of an expression over `rows` from becoming joins, if a cursor needs it.
    pub(super) fn stream_over_locked(
        &mut self,
        rows: &LogicalPlan,
        expr: &mut TypedExpr,
    ) -> Result<(), PlanError> {
        let mut locks =
            |it: &TypedExpr| matches!(&it.kind, Kind::Subquery(it) if n_reads(&it.plan) > 0);
        if n_streamed(rows) == 0 || !joins_subquery(expr) || expr.any(&mut locks) {
            return Ok(());
        }
        if self.routines.over_locked_rows == OverLockedRows::OnDemand {
            return self.subplans_in(expr);
        }
        self.routines.over_locked_rows = OverLockedRows::Joined;
        Ok(())
    }
}

/// Counts the reads of locking subqueries.
fn n_reads(plan: &LogicalPlan) -> usize {
    let mut n = 0;
    let counted = plan.walk_with_subqueries(|node| {
        n += usize::from(LockedSubquery::of(node).is_some());
        Ok(TreeNodeRecursion::Continue)
    });
    counted.map_or(usize::MAX, |_| n)
}

/// Counts those reads that need not end before the plan returns a row.
fn n_streamed(plan: &LogicalPlan) -> usize {
    use LogicalPlan::{Filter, Limit, Projection, SubqueryAlias, Union, Unnest, Window};
    let passes = matches!(
        plan,
        Filter(_) | Limit(_) | Projection(_) | SubqueryAlias(_) | Union(_) | Unnest(_) | Window(_)
    );
    match passes || Once::of(plan).is_some() {
        true => plan.inputs().into_iter().map(n_streamed).sum(),
        false => LockedSubquery::of(plan).is_some().into(),
    }
}

/// Returns a plan that requests the rows of its `subqueries`, or `None` if it reads one of them
/// whole or twice.
pub fn requesting_rows(
    plan: &LogicalPlan,
    subqueries: &[LockedSubquery],
    requests: &mpsc::Sender<RowRequest>,
) -> Result<Option<LogicalPlan>> {
    if subqueries.is_empty() || [n_reads(plan), n_streamed(plan)] != [subqueries.len(); 2] {
        return Ok(None);
    }
    let replace = |node: LogicalPlan| {
        Ok(match (subqueries.iter().position(|it| it.is_read_by(&node)), node) {
            (Some(position), LogicalPlan::TableScan(scan)) => {
                let rows = Requested {
                    position,
                    schema: scan.source.schema(),
                    requests: requests.clone(),
                };
                let source = provider_as_source(Arc::new(rows));
                Transformed::yes(LogicalPlan::TableScan(TableScan { source, ..scan }))
            }
            (_, node) => Transformed::no(node),
        })
    };
    plan.clone().rewrite_down_with_subqueries(replace).data().map(Some)
}

#[derive(Clone, Debug)]
struct Requested {
    position: usize,
    schema: SchemaRef,
    requests: mpsc::Sender<RowRequest>,
}

impl Requested {
    async fn next(self) -> Result<Option<(RecordBatch, Requested)>> {
        let closed = || exec_datafusion_err!("the cursor is closed");
        let (reply, row) = oneshot::channel();
        self.requests.send((self.position, reply)).await.map_err(|_| closed())?;
        let row = row.await.map_err(|_| closed())?;
        row.map(|row| Ok((leaf::rename(&row, &self.schema)?, self))).transpose()
    }
}

impl PartitionStream for Requested {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows = stream::try_unfold(self.clone(), Requested::next);
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), rows))
    }
}

#[async_impl]
impl TableProvider for Requested {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    async fn scan(
        &self,
        _state: &dyn Session,
        projection: Option<&Vec<usize>>,
        _filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (schema, rows) = (self.schema.clone(), Arc::new(self.clone()));
        let rows = StreamingTableExec::try_new(schema, vec![rows], projection, [], false, None)?;
        single_rows(&(Arc::new(rows) as Arc<dyn ExecutionPlan>))
    }
}
