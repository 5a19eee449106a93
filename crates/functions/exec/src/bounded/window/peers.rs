//! Finds the runs of rows with equal keys in a sorted sequence of batches.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, make_comparator},
    compute::{SortOptions, partition},
    record_batch::RecordBatch,
};
use datafusion::{error::Result, physical_expr::PhysicalExpr};

pub(super) struct Peers {
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The keys of the last batch that had rows.
    last: Option<Vec<ArrayRef>>,
}

impl Peers {
    pub fn new(keys: Vec<Arc<dyn PhysicalExpr>>) -> Peers {
        Peers { keys, last: None }
    }

    /// Returns the rows of the next batch at which a run begins.
    pub fn starts(&mut self, batch: &RecordBatch) -> Result<Vec<usize>> {
        if batch.num_rows() == 0 {
            return Ok(Vec::new());
        }
        let keys = self.keys.iter().map(|key| key.evaluate(batch)?.into_array(batch.num_rows()));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let mut is_new = self.last.is_none();
        for (last, key) in self.last.iter().flatten().zip(&keys) {
            is_new |=
                make_comparator(last, key, SortOptions::default())?(last.len() - 1, 0).is_ne();
        }
        let mut starts = Vec::from_iter(is_new.then_some(0));
        if !keys.is_empty() {
            starts.extend(partition(&keys)?.ranges().iter().skip(1).map(|range| range.start));
        }
        self.last = Some(keys);
        Ok(starts)
    }
}
