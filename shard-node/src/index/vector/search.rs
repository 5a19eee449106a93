//! Evaluates one row for a nearest-neighbor request: whether it matches, and its distance to each
//! query.
//!
//! Scans and indexed searches both evaluate rows here, so a result does not depend on the execution
//! path.

use std::{borrow::Cow, ops::Range, sync::Arc};

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, ShardId, TableDescriptor,
    client::StoredRow,
    key::{is_owned, row_key_header},
    vector::{NearestQuery, NearestRows, NearestSearch, SearchStatistics, VectorIndexSpec},
};

use super::{
    best::{Best, Budget},
    distance::{Target, Targets},
    index::graph_error,
    needed::Needed,
};
use crate::storage::{StorageError, storage_error};

/// A request, prepared for many rows.
pub(super) struct Search {
    pub table: Arc<TableDescriptor>,
    pub spec: Arc<VectorIndexSpec>,
    pub asked: NearestSearch,
    pub eval: EvalContext,
    pub shard: ShardId,
    targets: Targets,
    needed: Needed,
    /// The filter means the same for all queries.
    is_filter_shared: bool,
}

/// The rows found for each query.
pub(super) struct Found<'a> {
    targets: Vec<Target<'a>>,
    pub best: Vec<Best>,
    /// Rows that passed the filter of each query.
    pub passed: Vec<u64>,
    /// For each query, whether a row that passed the filter has no vector.
    pub lacks_vector: Vec<bool>,
    pub budget: Budget,
}

impl Found<'_> {
    /// Discards the results of a query, to restart it.
    pub(super) fn forget(&mut self, search: &Search, n: usize) {
        let query = &search.asked.queries[n];
        let before = std::mem::replace(&mut self.best[n], search.best(query));
        before.give_back(&mut self.budget);
        self.passed[n] = 0;
        self.lacks_vector[n] = false;
    }

    pub(super) fn finish(self, statistics: Vec<SearchStatistics>) -> Vec<NearestRows> {
        let answer = |(best, statistics): (Best, SearchStatistics)| NearestRows {
            rows: best.finish(),
            statistics,
        };
        self.best.into_iter().zip(statistics).map(answer).collect()
    }
}

impl Search {
    pub(super) fn new(
        shard: ShardId,
        table: Arc<TableDescriptor>,
        spec: Arc<VectorIndexSpec>,
        asked: NearestSearch,
        eval: EvalContext,
    ) -> Result<Search, ShardError> {
        let targets = Targets::new(&spec, &asked.queries)?;
        let needed = Needed::by(table.clone(), asked.filter.iter().chain([&spec.vector]));
        let is_filter_shared = !asked.filter.as_ref().is_some_and(scalar::has_parameter);
        Ok(Search { table, spec, asked, eval, shard, targets, needed, is_filter_shared })
    }

    pub(super) fn found(&self) -> Found<'_> {
        Found {
            targets: self.targets.ready(self.spec.metric),
            best: self.asked.queries.iter().map(|query| self.best(query)).collect(),
            passed: vec![0; self.asked.queries.len()],
            lacks_vector: vec![false; self.asked.queries.len()],
            budget: Budget::default(),
        }
    }

    fn best(&self, query: &NearestQuery) -> Best {
        Best::new(query.k, query.distance_max, row_key_header(&self.table))
    }

    pub(super) fn is_filter_shared(&self) -> bool {
        self.is_filter_shared
    }

    pub(super) fn storage_error(&self, error: StorageError) -> ShardError {
        storage_error(self.shard, error)
    }

    pub(super) fn graph_error(&self, error: cortex_vector_index::Error) -> ShardError {
        graph_error(self.shard, &error)
    }

    pub(super) fn is_owned(&self, key: &[u8]) -> bool {
        is_owned(&self.table, key, self.shard)
    }

    fn passes(&self, row: &[Datum], query: &NearestQuery) -> Result<bool, ShardError> {
        let Some(filter) = &self.asked.filter else { return Ok(true) };
        Ok(scalar::holds(filter, row, &query.parameters, &self.eval)?)
    }

    /// True if a row is owned and passes the filter of a query.
    pub(super) fn matches(&self, stored: &StoredRow, n: usize) -> Result<bool, ShardError> {
        Ok(self.is_owned(&stored.key)
            && self.passes(&self.needed.read(&stored.value)?, &self.asked.queries[n])?)
    }

    /// Offers an owned row to some queries. Returns true if it passes the filter of the last query.
    pub(super) fn judge(
        &self,
        stored: &StoredRow,
        queries: Range<usize>,
        found: &mut Found<'_>,
    ) -> Result<bool, ShardError> {
        let mut passes = false;
        let row = self.needed.read(&stored.value)?;
        let mut shared = None;
        let mut vector = None;
        for n in queries {
            let query = &self.asked.queries[n];
            passes = match shared {
                Some(passes) => passes,
                None => self.passes(&row, query)?,
            };
            if self.is_filter_shared {
                shared = Some(passes);
            }
            if !passes {
                continue;
            }
            found.passed[n] += 1;
            let vector = match vector.take() {
                Some(known) => vector.insert(known),
                None => vector.insert(self.vector(&row)?),
            };
            match found.targets[n].of(vector)? {
                Some(distance) => found.best[n].offer(stored, distance, &mut found.budget)?,
                None => found.lacks_vector[n] = true,
            }
        }
        Ok(passes)
    }

    /// Returns the row's vector. A plain column is borrowed, because copying takes as long as
    /// computing a distance.
    fn vector<'r>(&self, row: &'r [Datum]) -> Result<Cow<'r, Datum>, ShardError> {
        if let ScalarExpr::Column { position, .. } = &self.spec.vector
            && let Some(value) = row.get(*position)
        {
            return Ok(Cow::Borrowed(value));
        }
        Ok(Cow::Owned(scalar::evaluate(&self.spec.vector, row, &[], &self.eval)?))
    }
}
