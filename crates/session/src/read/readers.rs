//! Chooses whether a statement reads from the shards' leaders or from followers.
//!
//! `cortex.read_from = 'replica'` applies to read-only statements outside transactions that have
//! written. `cortex.read_consistency = 'quorum'` takes precedence, and makes leaders confirm reads
//! with their replicas. A transaction that has its own snapshots reads them regardless of both
//! settings.
//!
//! To read its own writes elsewhere, a client calls `cortex.position()` where it wrote and
//! `cortex.wait_for_position()` where it reads.

use std::{
    fmt::Write,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::{
    Shards,
    followers::{Position, Wanted},
    observed_reads::{ReadObserver, observed},
    quorum_reads,
};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::parse::{Ast, CopyDirection};
use cortex_shard_api::{Datum, LogIndex, ShardId, client::Row};
use futures::future::join_all;

use super::one_shard::OneShard;
use crate::{
    administration::Arguments,
    plans::plan::Plan,
    session::{Session, shared::Gateway},
};

/// Maximum number of shards in one position, which exceeds any cluster's size.
const POSITION_SHARDS_MAX: usize = 10_000;

const POLL: Duration = Duration::from_millis(5);

/// Chooses the replicas to read from, before the statement runs.
pub(crate) async fn choose_readers(session: &mut Session, plan: &Plan, ast: &Ast) {
    choose_replicas(session, plan, ast).await;
    add_observers(session);
}

/// Makes the running statement read no more followers. A standby has no other clients.
pub(crate) fn read_leaders(session: &mut Session) {
    if session.readers.take().is_some() {
        add_observers(session);
    }
}

fn add_observers(session: &mut Session) {
    session.observed = None;
    let footprint = session.transaction.as_ref().and_then(|it| it.footprint.clone());
    if let Some(footprint) = footprint {
        observe(session, footprint);
    }
    if session.settings.reads_one_shard() {
        observe(session, Arc::<OneShard>::default());
    }
}

fn observe(session: &mut Session, observer: Arc<dyn ReadObserver>) {
    session.observed = Some(observed(session.reads().unpinned_readers(), &observer));
}

async fn choose_replicas(session: &mut Session, plan: &Plan, ast: &Ast) {
    session.readers = session.snapshot().map(|snapshot| snapshot.shards.clone());
    if session.readers.is_some() {
        return;
    }
    let (reads_replicas, reads_quorum) =
        (session.settings.reads_replicas(), session.settings.reads_quorum());
    if !(reads_replicas || reads_quorum) || session.routines.is_running() || !only_reads(plan, ast)
    {
        return;
    }
    session.readers = match reads_quorum {
        true => {
            let members = session.gateway.store.cluster().members();
            Some(quorum_reads::certain(&session.gateway.shards, &members))
        }
        false => replicas(session).await,
    };
}

/// Returns the replicas that may be read now, or `None` if the choice is already fixed or no
/// replicas are available.
async fn replicas(session: &Session) -> Option<Shards> {
    let cluster = session.gateway.store.cluster();
    if session.has_touched_shards() || session.ddl.is_some() || cluster.is_standby() {
        return None;
    }
    let wanted = Wanted {
        catalog: session.gateway.store.version(),
        max_lag: session.settings.max_lag(),
        at_least: &session.at_least,
    };
    Some(session.gateway.followers.readable(cluster, &wanted).await)
}

/// Runs `cortex.position()`.
pub(crate) async fn position(gateway: &Arc<Gateway>) -> Result<Vec<Row>, PgError> {
    let shards = &gateway.shards;
    let asked = shards
        .data()
        .into_iter()
        .map(async |shard| Ok::<_, PgError>((shard, shards.get(shard)?.status().await?.applied)));
    let mut text = String::new();
    for position in join_all(asked).await {
        let (shard, index) = position?;
        let comma = if text.is_empty() { "" } else { "," };
        let _ = write!(text, "{comma}{shard}:{index}");
    }
    Ok(vec![vec![Datum::Text(text.into())]])
}

/// Runs `cortex.wait_for_position()`.
pub(crate) async fn wait_for_position(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let position = parse_position(arguments.text(0)?)?;
    let limit = Duration::from_millis(arguments.milliseconds(1)?);
    for (shard, index) in &position {
        let known = session.at_least.entry(*shard).or_default();
        *known = (*known).max(*index);
    }
    let begun = Instant::now();
    let mut is_there = shows(session, &position).await;
    while !is_there && begun.elapsed() < limit {
        tokio::time::sleep(POLL).await;
        is_there = shows(session, &position).await;
    }
    Ok(vec![vec![Datum::Bool(is_there)]])
}

/// Whether this session's next read sees all commits up to the position.
async fn shows(session: &Session, position: &Position) -> bool {
    let replicas = if session.settings.reads_replicas() { replicas(session).await } else { None };
    let shards = replicas.as_ref().unwrap_or(&session.gateway.shards);
    let asked = position.iter().map(async |(shard, index)| {
        // A removed shard has moved its rows to other shards.
        let Ok(client) = shards.get(*shard) else { return true };
        client.status().await.is_ok_and(|status| status.applied >= *index)
    });
    join_all(asked).await.into_iter().all(|shows| shows)
}

fn only_reads(plan: &Plan, ast: &Ast) -> bool {
    match plan {
        Plan::FastRow(_) | Plan::FastSelect(_) | Plan::FastSearch(_) | Plan::Declare(_) => true,
        Plan::Query(query) => !query.locks_rows(),
        Plan::Explain(inner) => only_reads(&inner.plan, ast),
        Plan::Utility => {
            matches!(ast, Ast::Copy(copy) if copy.direction == CopyDirection::ToStdout)
        }
        Plan::Write(_)
        | Plan::Parts(_)
        | Plan::Ddl(_)
        | Plan::Use(_)
        | Plan::Call(_)
        | Plan::Administration(_) => false,
    }
}

/// Parses a position in the format of `cortex.position()`, such as `1:5023,2:77`.
fn parse_position(text: &str) -> Result<Position, PgError> {
    let wrong = || {
        PgError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            "a position is what cortex.position() returns, such as 1:5023,2:77",
        )
    };
    let mut position = Position::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (shard, index) = part.split_once(':').ok_or_else(wrong)?;
        let shard = shard.trim().parse().map_err(|_| wrong())?;
        let index = index.trim().parse().map_err(|_| wrong())?;
        position.insert(ShardId(shard), LogIndex(index));
        if position.len() > POSITION_SHARDS_MAX {
            return Err(wrong());
        }
    }
    Ok(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_read_as_they_are_written() {
        let read = |text| parse_position(text).map(|it| it.into_iter().collect::<Vec<_>>());
        let expected = vec![(ShardId(1), LogIndex(5023)), (ShardId(2), LogIndex(77))];
        assert_eq!(read("1:5023,2:77").expect("a position"), expected);
        assert_eq!(read(" 1:5023, 2:77 ").expect("a position"), expected);
        assert_eq!(read("").expect("of no shard"), []);
        for wrong in ["1", "1:", "x:1", "1:-5", "0/16B3748"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
