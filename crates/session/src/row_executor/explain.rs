//! EXPLAIN of statements that the row executor runs.

use cortex_errors::PgError;
use cortex_planner::{
    explain::{Explain, Observed, explain_rows},
    rows::{Block, Estimator, Extent, RowPlan, Source},
    statistics::Statistics,
};
use cortex_row_executor::{SMALL_TABLE_ROWS, search::WHOLE_TABLE_ROWS};
use cortex_shard_api::Datum;

use super::{Purpose, in_shards::first_shards, row_attempts, run_variants};
use crate::{
    plans::plan::QueryPlan,
    session::{Session, reads::Reads},
    settings::RowExecutor,
};

/// Explains a query, or returns `None` if DataFusion would run it. `tables` are the statistics
/// for the estimates of a fixed plan. If `hides_rows`, no plan is chosen by other statistics.
pub(crate) async fn explain_row_plan(
    session: &mut Session,
    query: &QueryPlan,
    parameters: &[Datum],
    analyze: bool,
    tables: &Statistics,
    hides_rows: bool,
) -> Result<Option<Explain>, PgError> {
    let Some(mut attempts) = row_attempts(&session.environment(), query, parameters) else {
        return Ok(None);
    };
    attempts.costed.take_if(|_| hides_rows);
    let (mut attempt, mut actual) = (0, None);
    if analyze {
        let answer = run_variants(session, &attempts, parameters, Purpose::Explain).await?;
        let Some(answer) = answer else { return Ok(None) };
        (attempt, actual) = (answer.attempt, Some((answer.rows.len(), answer.counts)));
    }
    let Some((compiled, variant)) = attempts.get(attempt) else { return Ok(None) };
    let is_fixed = attempts.costed.is_none() || attempt > 0;
    let estimated = query.costed.as_ref().filter(|_| is_fixed).and_then(|plans| {
        let estimator = Estimator::new(tables.clone(), parameters, session.eval_context());
        RowPlan::estimate(&plans.shape, estimator)
    });
    let plan = estimated.as_ref().unwrap_or(&compiled.plan);
    let block = &plan.variants[variant];
    if !analyze && scans_large_table(&session.reads(), block).await? {
        return Ok(None);
    }
    let shards = first_shards(session, (plan, block), parameters, None).await;
    Ok(Some(explain_rows(block, &Observed { shards, actual })))
}

/// True if a step reads a whole table that is too large for the row executor.
async fn scans_large_table(reads: &Reads<'_>, block: &Block) -> Result<bool, PgError> {
    let is_limited = reads.settings.row_executor() != RowExecutor::Always;
    let mut n_max = SMALL_TABLE_ROWS;
    for step in block.steps.iter().filter(|_| is_limited) {
        let Source::Table(access) = &step.source else { continue };
        if access.search.is_some() {
            n_max = WHOLE_TABLE_ROWS;
        }
        let mut n_rows = 0;
        // The values decide which members of a family are read.
        let is_whole = access.extent == Extent::Whole && access.members.is_none();
        for shard in access.shards.iter().filter(|_| is_whole) {
            let client = reads.readers().get(*shard)?;
            n_rows += client.storage_stats(access.table.storage).await?.rows;
        }
        if n_rows > n_max as u64 {
            return Ok(true);
        }
    }
    Ok(false)
}
