//! Continues a search below a join past rows whose referenced row is missing.
//!
//! A foreign key makes such orphans rare, but `session_replication_role`, DISABLE TRIGGER and
//! expired rows can leave some. The join drops them, so they must not count toward the limit.

use std::sync::Arc;

use cortex_functions::scalar;
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, TableDescriptor,
    client::{Access, ScanRowsRequest, ScanSpec},
    row::apart::{self, SkippedColumns},
    vector::{NEAREST_ROWS_MAX, Neighbor},
};
use datafusion::error::Result;
use futures::future::try_join_all;

use super::answer::SearchExecution;
use crate::{
    operators::{
        nearest::{Asked, Found, Wanted},
        scatter::external,
    },
    route,
};

/// Concurrent lookups for one query. A usual limit then costs one round trip.
const LOOKUPS_AT_ONCE: usize = 32;

/// Rows that one lookup reads. The referenced key is unique, so an exact range has one row.
const CANDIDATES_MAX: usize = 16;

/// Factor by which a search grows after it found orphans.
const GROWTH: usize = 4;

/// A table in which each row of a search must have a match.
#[derive(Clone, Debug)]
pub struct Parent {
    pub table: Arc<TableDescriptor>,
    /// The join condition over the parent's row, with the searched row as its parameters.
    pub condition: ScalarExpr,
}

impl SearchExecution {
    /// Removes the orphans from a result, and searches further until enough rows remain. Also
    /// returns the statistics of the further searches.
    pub(super) async fn replace_orphans(
        &self,
        wanted: &Wanted,
        mut found: Found,
    ) -> Result<(Found, Vec<Asked>)> {
        let (mut wider, mut asked) = ([wanted.clone()], Vec::new());
        while let Found::Rows(rows) | Found::CutShort { rows, .. } = &mut found {
            let is_exhausted = rows.len() < wider[0].rows;
            let Some(joined) = self.joined_rows(rows).await.map_err(external)? else { break };
            if joined.len() >= wanted.rows {
                return Ok((Found::Rows(joined), asked));
            }
            if is_exhausted {
                *rows = joined;
                return Ok((found, asked));
            }
            wider[0].rows *= GROWTH;
            if wider[0].rows > NEAREST_ROWS_MAX {
                break;
            }
            found = self.find(&wider, &mut asked).await?.pop().unwrap_or(Found::Unknown);
        }
        Ok((Found::Unknown, asked))
    }

    /// Returns the rows that have all their parents, or `None` if no index finds a parent.
    async fn joined_rows(&self, rows: &[Neighbor]) -> Result<Option<Vec<Neighbor>>, ShardError> {
        let mut rows = rows.to_vec();
        for parent in &self.planned.shape.parents {
            let mut joined = Vec::new();
            for chunk in rows.chunks(LOOKUPS_AT_ONCE) {
                let lookups: Vec<_> =
                    chunk.iter().map(|row| self.has_parent(row, parent)).collect();
                let matches = try_join_all(lookups).await?;
                for (row, has_parent) in chunk.iter().zip(matches) {
                    let Some(has_parent) = has_parent else { return Ok(None) };
                    joined.extend(has_parent.then(|| row.clone()));
                }
            }
            rows = joined;
        }
        Ok(Some(rows))
    }

    async fn has_parent(
        &self,
        found: &Neighbor,
        parent: &Parent,
    ) -> Result<Option<bool>, ShardError> {
        let Parent { table, condition } = parent;
        let child = apart::decode(
            &self.planned.shape.table.descriptor,
            &found.row.value,
            SkippedColumns::NONE,
        )?;
        let mut route = route::for_scalar(table, Some(condition), &child, &self.eval);
        route.use_other_copy(|shard| self.statement.is_left_out(shard));
        route.scans.retain(|scan| !self.statement.is_left_out(scan.shard));
        for scan in route.scans {
            if !matches!(scan.access, Access::KeyRanges(_) | Access::IndexRanges { .. }) {
                return Ok(None);
            }
            let spec = ScanSpec {
                table: table.clone(),
                columns: table.live_columns().map(|(position, _)| position).collect(),
                with_identity: false,
                access: scan.access,
                limit: Some(CANDIDATES_MAX),
                batch_rows: CANDIDATES_MAX,
            };
            let mut context = self.statement.context(scan.shard).await?;
            context.skipped_columns = SkippedColumns::ALL.except_inputs([condition]);
            let request = ScanRowsRequest { context, spec, reverse: false };
            let candidates = self.statement.client(scan.shard)?.scan_rows(request).await?;
            for stored in &candidates {
                let row = apart::decode(table, &stored.value, SkippedColumns::NONE)?;
                if matches!(
                    scalar::evaluate(condition, &row, &child, &self.eval)?,
                    Datum::Bool(true)
                ) {
                    return Ok(Some(true));
                }
            }
            if !candidates.is_empty() {
                return Ok(None);
            }
        }
        Ok(Some(false))
    }
}
