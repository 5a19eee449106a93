//! Physical plans, and the properties of their output that a wrapper must keep.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::{
    error::Result,
    physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions},
};

pub(super) type Plan = Arc<dyn ExecutionPlan>;

/// The properties of an operator's output that the operators above it rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Demand {
    /// The rows may come in any order and in any partition.
    Rows,
    /// Each row must stay in its partition.
    Partitions,
    /// Each partition must also keep its order.
    Order,
}

pub(super) fn with_children(node: &Plan, children: Vec<Plan>) -> Result<Plan> {
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
    node.clone().replace_children(children, options)
}

/// True if all columns have a fixed width.
pub(super) fn has_narrow_rows(schema: &Schema) -> bool {
    let mut types = schema.fields().iter().map(|field| field.data_type());
    types.all(|ty| {
        ty.is_primitive() || matches!(ty, DataType::Boolean | DataType::FixedSizeBinary(_))
    })
}
