//! Helpers for the leaves of physical plans: plan properties and column renaming.

use arrow::{
    datatypes::SchemaRef,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use datafusion::{
    error::Result,
    physical_expr::{EquivalenceProperties, LexOrdering, Partitioning},
    physical_plan::{
        PlanProperties,
        execution_plan::{Boundedness, EmissionType, SchedulingType},
    },
};

/// Returns the properties of an incremental, cooperative leaf with unknown partitioning. `ordering`
/// is the row order within each partition.
pub fn properties(
    schema: &SchemaRef,
    n_partitions: usize,
    ordering: Option<&LexOrdering>,
) -> PlanProperties {
    let equivalences = EquivalenceProperties::new_with_orderings(schema.clone(), ordering.cloned());
    PlanProperties::new(
        equivalences,
        Partitioning::UnknownPartitioning(n_partitions),
        EmissionType::Incremental,
        Boundedness::Bounded,
    )
    .with_scheduling_type(SchedulingType::Cooperative)
}

/// Returns the same arrays with the planner's names and metadata. Fails if the types differ.
pub fn rename(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    let columns = batch.columns().to_vec();
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
}
