//! Runs SELECT under `cortex.partial_reads = 'allow'`: skips the shards that are down and names
//! them in a NOTICE.
//!
//! A shard that is unreachable before the first row is excluded from the whole statement, which is
//! planned and run again. All parts of the result therefore use the same shards. Losing a shard
//! later is an error, because rows have been sent.
//!
//! If the primary copy of a reference table is unreachable, another copy is read. A NOTICE warns if
//! that copy may be stale. Only plain SELECT and COPY TO use this module: a write always reads all
//! its shards. `planner::operators::partial` decides which plans can skip shards.

use std::collections::{BTreeMap, BTreeSet};

use cortex_errors::PgError;
use cortex_planner::operators::partial::{Needed, can_leave_out, shards_of};
use cortex_session_api::statement::Notice;
use cortex_shard_api::{
    Datum, ShardError, ShardId, SqlType,
    client::{GetRequest, StoredRow},
};
use futures::{StreamExt, stream};

use super::query::{Batches, physical_plan, query_run_without, reads_primary_only};
use crate::{plans::plan::QueryPlan, session::Session, transaction::Transaction};

/// SQLSTATE of the NOTICE for a partial result, so that programs can recognize it.
const PARTIAL_ANSWER: &str = "CX002";

/// SQLSTATE of the NOTICE for copies of reference tables that may be stale.
const PERHAPS_BEHIND: &str = "CX003";

/// The shards that a statement found down, each with its error.
type Missing = BTreeMap<ShardId, PgError>;

pub(crate) async fn run_partially(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Batches, PgError> {
    let mut missing = Missing::new();
    loop {
        let left_out: BTreeSet<ShardId> = missing.keys().copied().collect();
        let run = query_run_without(&session.environment(), session.read_base(), left_out.clone())?;
        let physical = physical_plan(&run, query, types, parameters).await?;
        if let Err(needed) = can_leave_out(&physical, &left_out)
            && let Some((_, error)) = missing.pop_first()
        {
            return Err(not_without(error, needed));
        }
        let read = shards_of(&physical);
        let found = match run.open(&physical).await {
            Ok(()) => match run.first_answers(physical).await {
                Err(error) => vec![error],
                Ok(mut batches) => match batches.next().await {
                    Some(Err(error)) => vec![error],
                    first => {
                        session.notices.extend(notice(&missing, &read));
                        session.notices.extend(behind_notice(&run.context.unasked()));
                        session.notices.extend(run.cut_short());
                        return Ok(Box::pin(stream::iter(first).chain(batches)));
                    }
                },
            },
            Err(found) => found,
        };
        for error in found {
            match error.down {
                // Each round excludes another shard, so the loop ends. A copy on another shard
                // may report the same shard.
                Some(shard)
                    if !left_out.contains(&shard)
                        && !wrote_on(session.transaction.as_ref(), shard) =>
                {
                    missing.entry(shard).or_insert(error);
                }
                _ => return Err(error),
            }
        }
    }
}

/// Reads a row of a reference table by key from the first reachable copy, while the primary
/// copy's shard is down. Returns `None` if this fallback does not apply.
pub(crate) async fn get_from_copies(
    session: &mut Session,
    request: GetRequest,
    error: &PgError,
) -> Result<Option<Vec<Option<StoredRow>>>, PgError> {
    let Some(source) = request.table.primary_copy().filter(|it| error.down == Some(*it)) else {
        return Ok(None);
    };
    if !session.settings.allows_partial_reads()
        || reads_primary_only(&session.reads())
        || wrote_on(session.transaction.as_ref(), source)
    {
        return Ok(None);
    }
    for copy in request.table.shards().into_iter().filter(|copy| *copy != source) {
        let limit = session.settings.lock_timeout();
        let mut unasked = BTreeSet::new();
        match session.gateway.copies.reach(source, copy, limit).await {
            Ok(()) => {}
            Err(ShardError::Unavailable { shard, .. }) if shard == source => {
                unasked.insert(source);
            }
            Err(ShardError::Unavailable { .. }) => continue,
            Err(error) => return Err(error.into()),
        }
        match session.gateway.shards.get(copy)?.get(request.clone()).await {
            Ok(found) => {
                session.notices.extend(behind_notice(&unasked));
                return Ok(Some(found));
            }
            Err(ShardError::Unavailable { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}

/// A transaction must see what it wrote.
fn wrote_on(transaction: Option<&Transaction>, shard: ShardId) -> bool {
    transaction.is_some_and(|it| it.touched().contains(&shard))
}

fn not_without(error: PgError, needed: Needed) -> PgError {
    match needed {
        Needed::Alone => error.with_hint(
            "cortex.partial_reads does not help here: a part of the statement reads no other \
             shard. Restore the shard and retry.",
        ),
        Needed::Absence => error.with_hint(
            "cortex.partial_reads does not help here: NOT EXISTS, EXCEPT or an outer join would \
             return rows that the full result does not have. Restore the shard and retry.",
        ),
    }
}

/// Returns the NOTICE for the missing shards that the plan reads. For the other missing shards,
/// copies were read instead.
fn notice(missing: &Missing, read: &BTreeSet<ShardId>) -> Option<Notice> {
    let missing = || missing.iter().filter(|(shard, _)| read.contains(shard));
    let names: Vec<String> = missing().map(|(shard, _)| format!("shard {shard}")).collect();
    if names.is_empty() {
        return None;
    }
    let reasons: Vec<&str> = missing().map(|(_, error)| error.message.as_str()).collect();
    Some(Notice {
        severity: "NOTICE",
        code: PARTIAL_ANSWER,
        message: format!("the answer is partial: without the rows of {}", names.join(", ")),
        detail: Some(reasons.join("\n")),
        hint: Some("SET cortex.partial_reads = 'refuse' makes this an error.".to_owned()),
    })
}

fn behind_notice(sources: &BTreeSet<ShardId>) -> Option<Notice> {
    let names: Vec<String> = sources.iter().map(|shard| format!("shard {shard}")).collect();
    if names.is_empty() {
        return None;
    }
    let names = names.join(", ");
    Some(Notice {
        severity: "NOTICE",
        code: PERHAPS_BEHIND,
        message: format!(
            "copies of reference tables were read that may lack the latest changes of {names}"
        ),
        detail: Some(format!(
            "The primary copies are on {names}, which cannot be reached. Commits there that had \
             not reached the copies are missing."
        )),
        hint: Some("SET cortex.partial_reads = 'refuse' makes this an error.".to_owned()),
    })
}
