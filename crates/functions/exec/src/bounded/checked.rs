//! Join conditions that check for a cancel. A join whose condition rejects every pair produces no
//! batch at which its wrapper could check.

use std::{fmt, sync::Arc};

use arrow::{
    datatypes::{FieldRef, Schema},
    record_batch::RecordBatch,
};
use datafusion::{
    error::Result,
    logical_expr::ColumnarValue,
    physical_expr::PhysicalExpr,
    physical_plan::joins::{NestedLoopJoinExec, utils::JoinFilter},
};

use super::{check, plan::Plan};

pub(super) fn filter(filter: &JoinFilter) -> JoinFilter {
    let checked = Arc::new(Checked([filter.expression().clone()]));
    JoinFilter::new(checked, filter.column_indices().to_vec(), filter.schema().clone())
}

/// Returns the join with a checked condition, or `None` if it has no condition.
pub(super) fn nested_loop(join: &NestedLoopJoinExec) -> Result<Option<Plan>> {
    let Some(condition) = join.filter().map(filter) else { return Ok(None) };
    let projection = join.projection().as_deref().map(<[usize]>::to_vec);
    let (left, right) = (join.left().clone(), join.right().clone());
    let join =
        NestedLoopJoinExec::try_new(left, right, Some(condition), join.join_type(), projection)?;
    Ok(Some(Arc::new(join)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked([Arc<dyn PhysicalExpr>; 1]);

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0[0], f)
    }
}

impl PhysicalExpr for Checked {
    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.0[0].return_field(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        check()?;
        self.0[0].evaluate(batch)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.0.iter().collect()
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Checked([children[0].clone()])))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[0].fmt_sql(f)
    }
}
