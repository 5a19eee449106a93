//! EXPLAIN of statements that the row executor runs.

use cortex_planner::{
    explain::{Explain, Observed, explain_rows},
    rows::{Block, Extent, Source},
};
use cortex_row_executor::SMALL_TABLE_ROWS;
use cortex_shard_api::Datum;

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
}
