//! Reads the result of an earlier part of a statement, such as the RETURNING rows of a write in
//! WITH. The rows are found when the plan runs, so the optimized plan can be cached.

use std::{collections::BTreeMap, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_functions::leaf;
use datafusion::{
    arrow::{datatypes::SchemaRef, record_batch::RecordBatch},
    catalog::{MemTable, Session, TableProvider},
    datasource::source_as_provider,
    error::Result,
    logical_expr::{Expr, LogicalPlan, TableType},
    physical_plan::ExecutionPlan,
};
use parking_lot::Mutex;

use super::{StatementContext, once::SharedRows};
use crate::query::correlated::is_for_each_outer_row;

/// The rows that the queries of one statement pass to each other.
#[derive(Debug, Default)]
pub struct PartRows {
    /// The results of the parts that have run, by their position in `BoundParts::parts`.
    parts: Mutex<BTreeMap<usize, Vec<RecordBatch>>>,
    /// The WITH queries that subplans read.
    shared: Mutex<BTreeMap<String, Arc<SharedRows>>>,
}

impl PartRows {
    pub fn insert(&self, part: usize, rows: Vec<RecordBatch>) {
        self.parts.lock().insert(part, rows);
    }

    pub(super) fn shared(&self, name: &str) -> Arc<SharedRows> {
        self.shared.lock().entry(name.to_owned()).or_default().clone()
    }

    /// Called when the statement ends. A WITH query that was interrupted refers to this value.
    pub fn close(&self) {
        self.shared.lock().clear();
    }
}

/// The table of one part's rows. It is empty under EXPLAIN, which runs no part.
#[derive(Debug)]
pub(crate) struct PartTable {
    pub part: usize,
    pub schema: SchemaRef,
}

#[async_impl]
impl TableProvider for PartTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let context = state.config().get_extension::<StatementContext>();
        let results = context.as_ref().and_then(|it| it.part_rows.get());
        let rows =
            results.and_then(|it| it.parts.lock().get(&self.part).cloned()).unwrap_or_default();
        let rows = rows.iter().map(|batch| leaf::rename(batch, &self.schema));
        let table = MemTable::try_new(self.schema.clone(), vec![rows.collect::<Result<_>>()?])?;
        table.scan(state, projection, filters, limit).await
    }
}

/// Returns the part whose rows a query processes one by one, without reading all of them first.
pub fn streamed_part(plan: &LogicalPlan) -> Option<usize> {
    match plan {
        LogicalPlan::TableScan(scan) => {
            Some(source_as_provider(&scan.source).ok()?.downcast_ref::<PartTable>()?.part)
        }
        LogicalPlan::Aggregate(it) if is_for_each_outer_row(it) => streamed_part(&it.input),
        LogicalPlan::Aggregate(_) | LogicalPlan::Sort(_) | LogicalPlan::Distinct(_) => None,
        _ => streamed_part(plan.inputs().first()?),
    }
}
