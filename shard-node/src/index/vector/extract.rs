//! Computes the indexed vector of a stored row.

use std::sync::Arc;

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor,
    client::StoredRow,
    row::{self, apart::SkippedColumns},
};

use super::{distance::vector_of, index::Index, needed::Needed};
use crate::{core::Core, fences::FenceKey, txn::snapshot::Published};

/// The classification of a row for the index.
pub(super) enum RowVector {
    /// With the hash of the columns from which it is computed.
    Vector(Datum, u64),
    /// NULL.
    NoVector,
    /// Outside of a partial index.
    Outside,
    /// Written with this version of the table, which no request has supplied yet.
    Newer(u32),
}

pub(super) struct VectorExtractor<'a> {
    index: &'a Index,
    pub table: Arc<TableDescriptor>,
    for_predicate: Needed,
    for_vector: Needed,
    eval: EvalContext,
}

impl VectorExtractor<'_> {
    pub fn new(index: &Index) -> VectorExtractor<'_> {
        let table = index.table.load_full();
        let for_predicate = Needed::by(table.clone(), &index.spec.predicate);
        let for_vector = Needed::by(table.clone(), [&index.spec.vector]);
        VectorExtractor { index, table, for_predicate, for_vector, eval: EvalContext::default() }
    }

    /// Returns the columns that a row may lack if its vector is indexed already.
    pub fn vector_columns(&self) -> SkippedColumns {
        let others = self.table.live_columns().filter(|it| !it.1.ty.ty.is_vector());
        SkippedColumns::ALL.except(others.map(|it| it.0))
    }

    pub fn see(&self, stored: &StoredRow) -> Result<RowVector, ShardError> {
        if let Some(excluded) = self.exclusion(stored)? {
            return Ok(excluded);
        }
        let row = self.for_vector.read(&stored.value)?;
        let vector = scalar::evaluate(&self.index.spec.vector, &row, &[], &self.eval)?;
        Ok(match vector_of(&vector) {
            Some(_) => RowVector::Vector(vector, self.for_vector.hash(&stored.value)?),
            None => RowVector::NoVector,
        })
    }

    /// True if `see` would return this hash. Only the predicate needs its large values.
    pub fn has_source(&self, stored: &StoredRow, source: u64) -> Result<bool, ShardError> {
        Ok(self.exclusion(stored)?.is_none() && self.for_vector.hash(&stored.value)? == source)
    }

    fn exclusion(&self, stored: &StoredRow) -> Result<Option<RowVector>, ShardError> {
        let version = row::version_of(&stored.value)?;
        if version > self.table.version {
            return Ok(Some(RowVector::Newer(version)));
        }
        let Some(predicate) = &self.index.spec.predicate else { return Ok(None) };
        let row = self.for_predicate.read(&stored.value)?;
        Ok((!scalar::holds(predicate, &row, &[], &self.eval)?).then_some(RowVector::Outside))
    }

    /// Returns the newest state, if it has no rows of a newer version of the table.
    pub fn newer_state(&self, core: &Core) -> Option<Arc<Published>> {
        let state = core.published.load_full();
        let shape = core.fences.current(FenceKey::Shape(self.table.oid));
        (shape <= self.table.version.into()).then_some(state)
    }
}
