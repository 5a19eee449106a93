//! Sends a whole plan to shards in other processes, which saves a round trip for each lookup.
//!
//! The plan goes to the shards that its first step reads. Nothing proves that the other steps stay
//! there. A shard declines as soon as it needs another one, and then the gateway runs the plan.

use std::{collections::BTreeSet, time::Duration};

use cortex_errors::PgError;
use cortex_planner::rows::{Block, RowPlan};
use cortex_row_executor::{Halt, Options, Run, plan::Source, program};
use cortex_shard_api::{
    Datum, ShardError, ShardId,
    client::{ProgramCall, ProgramOutcome, ProgramRequest, Row},
    version::is_spoken_by_all,
};
use futures::future::try_join_all;

use super::{
    compiled::Program,
    host::{InGateway, Stop, row_statement},
};
use crate::{
    read::{
        copies::{late_snapshots, may_read_copies},
        query::reads_primary_only,
    },
    session::{Session, reads::Reads},
};

/// If a copy of a reference table lags longer, the gateway reads the primary copy.
const COPY_WAIT: Duration = Duration::from_millis(10);

/// First protocol version with `ProgramCall::is_merged`.
const MERGES_SINCE: u32 = 14;

pub(super) fn sends_programs(reads: &Reads<'_>, plan: &RowPlan) -> bool {
    let is_remote = |shard: &ShardId| reads.readers().get(*shard).is_ok_and(|it| it.is_remote());
    plan.runs_in_shard
        && plan.first_owner.as_ref().is_some_and(is_remote)
        && is_spoken_by_all(ProgramRequest::SINCE)
}

/// Returns `None` if the gateway has to run the plan.
pub(super) async fn run_in_shards(
    session: &mut Session,
    (plan, block, sent): (&RowPlan, &Block, &Program),
    parameters: &[Datum],
    options: Options,
) -> Result<Option<Vec<Row>>, Stop> {
    let encode = || program::encode(block, &plan.tables);
    let Some(program) = sent.bytes.get_or_init(encode).as_ref().filter(|_| sent.backoff.is_due())
    else {
        return Ok(None);
    };
    let can_split = block.is_separable() || block.is_mergeable() && is_spoken_by_all(MERGES_SINCE);
    // The horizon must be older than the directory entries that select the shards.
    let rekey_check = session.reads().rekey_check();
    let shards = match first_shards(session, (plan, block), parameters, options.copies_on).await {
        Some(shards) if shards.len() == 1 || shards.len() > 1 && can_split => shards,
        Some(_) => return Ok(None),
        None => match only_shard(plan) {
            Some(shard) => vec![shard],
            None => return Ok(None),
        },
    };
    if let [shard] = shards[..] {
        session.functions.note_shard(shard);
    }
    let mut statement = row_statement(&session.environment(), plan, parameters)?;
    // The shard does not know that the directory has excluded the others.
    let has_global_index = block.steps.first().is_some_and(|step| {
        matches!(&step.source, Source::Table(it) if it.table.global_indexes().next().is_some())
    });
    let is_part = shards.len() > 1 || has_global_index;
    statement.base.rekey_check = rekey_check.filter(|_| is_part);
    let is_merged = shards.len() > 1 && !block.is_separable();
    let mut answers = Vec::with_capacity(shards.len());
    for shard in &shards {
        let call = ProgramCall {
            program: program.clone(),
            registers: statement.registers.clone(),
            parameters: parameters.to_vec(),
            is_part,
            reads_copies: has_new_copies(&session.reads(), plan, *shard).await,
            is_forced: options.is_forced,
            is_merged,
        };
        let (context, tables) = (statement.base.clone(), plan.tables.clone());
        let client = session.readers().get(*shard)?;
        answers.push(
            async move { client.run_program(ProgramRequest { context, tables, call }).await },
        );
    }
    let outcomes = match try_join_all(answers).await {
        Err(ShardError::LimitExceeded { .. }) => return Err(Stop::TooLarge),
        Err(ShardError::Rekeyed { .. }) if shards.len() == 1 => return Ok(None),
        outcomes => outcomes.map_err(PgError::from)?,
    };
    let mut rows = Vec::new();
    for outcome in outcomes {
        match outcome {
            ProgramOutcome::Rows(part) => rows.extend(part),
            ProgramOutcome::TooLarge => return Err(Stop::TooLarge),
            ProgramOutcome::Declined => {
                sent.backoff.record(true);
                return Ok(None);
            }
        }
    }
    sent.backoff.record(false);
    if !is_merged {
        return Ok(Some(rows));
    }
    match Run::new(&mut InGateway::new(session, plan), statement, options).merge(block, rows).await
    {
        Err(Halt::TooLarge) => Err(Stop::TooLarge),
        // The ordinary run reports an error.
        merged => Ok(merged.ok()),
    }
}

/// Returns the shards that the first step reads, if they are known without reading a row.
pub(super) async fn first_shards(
    session: &mut Session,
    (plan, block): (&RowPlan, &Block),
    parameters: &[Datum],
    copies_on: Option<ShardId>,
) -> Option<Vec<ShardId>> {
    let statement = row_statement(&session.environment(), plan, parameters).ok()?;
    let options = Options { copies_on, ..Options::default() };
    Run::new(&mut InGateway::new(session, plan), statement, options).first_shards(block).await
}

/// True if the statement may read the plan's reference tables from the copies on a shard.
async fn has_new_copies(reads: &Reads<'_>, plan: &RowPlan, shard: ShardId) -> bool {
    if let Some(late) = late_snapshots(reads) {
        return plan.tables.iter().any(|it| it.primary_copy().is_some())
            && late.nearest() == Some(shard)
            && may_read_copies(reads, shard).await;
    }
    if reads_primary_only(reads) || reads.read_base().any_replica {
        return false;
    }
    let sources: BTreeSet<ShardId> =
        plan.tables.iter().filter_map(|it| it.primary_copy()).collect();
    for source in sources {
        if reads.gateway.copies.reach(source, shard, Some(COPY_WAIT)).await.is_err() {
            return false;
        }
    }
    true
}

/// Returns the shard that has all rows of all tables, if there is one.
fn only_shard(plan: &RowPlan) -> Option<ShardId> {
    let mut shards = plan.tables.iter().flat_map(|table| table.written_shards());
    shards.next().filter(|first| shards.all(|shard| shard == *first))
}
