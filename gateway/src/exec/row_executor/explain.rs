//! EXPLAIN of statements that the row executor runs.

use std::collections::BTreeSet;

use cortex_planner::{
    explain::{Explain, Observed, explain_rows},
    rows::{Block, Extent, Path, RowPlan, Source},
};
use cortex_shard_api::{Datum, ShardId};

use super::{
    SMALL_TABLE_ROWS,
    run::{Options, Run},
};
use crate::{
    error::PgError,
    exec::{plan::QueryPlan, session::Session, settings::RowExecutor},
};

impl Session {
    /// Explains a query, or returns `None` if DataFusion would run it.
    pub(in crate::exec) async fn explain_rows(
        &mut self,
        query: &QueryPlan,
        parameters: &[Datum],
        analyze: bool,
    ) -> Result<Option<Explain>, PgError> {
        let Some(compiled) = self.row_plan(query) else { return Ok(None) };
        let (mut block, mut actual) = (&compiled.plan.variants[0], None);
        if analyze {
            let answer = self.run_variants(compiled, parameters, true).await?;
            let Some(answer) = answer else { return Ok(None) };
            (block, actual) = (answer.block, Some((answer.rows.len(), answer.counts)));
        } else if self.scans_large_table(block).await? {
            return Ok(None);
        }
        let shards = self.first_shards(&compiled.plan, block, parameters).await;
        Ok(Some(explain_rows(block, &Observed { shards, actual })))
    }

    /// True if a step reads a whole table that is too large for the row executor.
    async fn scans_large_table(&self, block: &Block) -> Result<bool, PgError> {
        let is_limited = self.settings.row_executor() != RowExecutor::Always;
        for step in block.steps.iter().filter(|_| is_limited) {
            let Source::Table(access) = &step.source else { continue };
            let mut n_rows = 0;
            for shard in access.shards.iter().filter(|_| access.extent == Extent::Whole) {
                let client = self.readers().get(*shard)?;
                n_rows += client.storage_stats(access.table.storage).await?.rows;
            }
            if n_rows > SMALL_TABLE_ROWS as u64 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the shards that the first step reads, if they are known without reading a row.
    async fn first_shards(
        &mut self,
        plan: &RowPlan,
        block: &Block,
        parameters: &[Datum],
    ) -> Option<Vec<ShardId>> {
        let Source::Table(access) = &block.steps.first()?.source else { return None };
        if access.paths.iter().flat_map(Path::exprs).any(|expr| !expr.subqueries.is_empty()) {
            return None;
        }
        let options = Options { opens_snapshots: false, explains: true, n_retries: 0 };
        let (mut run, mut shards) = (Run::new(self, plan, parameters, options), BTreeSet::new());
        run.compute_constants().ok()?;
        for path in &access.paths {
            shards.extend(run.ranges(access, path).await.ok()?.into_keys());
        }
        Some(shards.into_iter().collect())
    }
}
