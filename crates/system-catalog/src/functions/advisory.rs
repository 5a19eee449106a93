//! Implements the SQL functions for advisory locks: `pg_advisory_*` and `pg_try_advisory_*`.

use std::{sync::Arc, time::Duration};

use cortex_cluster::advisory_client::{
    NotTaken, WAITERS_MAX, Wait,
    session::{Scope, SessionLocks},
};
use cortex_functions::session::Stop;
use cortex_planner::catalog::edit::DATABASE;
use cortex_shard_api::{
    Datum, Oid, ValueError, ValueErrorKind,
    advisory::{AdvisoryKey, AdvisoryLock},
};

use crate::functions::wait_for;

/// Wait limit for a transaction that holds row or table locks and has no `lock_timeout`. The holder
/// of the advisory lock may be waiting for those locks. Neither the shards nor the meta process can
/// detect that deadlock.
const HOLDING_WAIT_MAX: Duration = Duration::from_secs(60);

/// The operation of an advisory lock function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Lock { scope: Scope, tries: bool },
    Unlock,
    UnlockAll,
}

/// By name: `pg_[try_]advisory_[xact_]lock[_shared]`, `pg_advisory_unlock[_shared|_all]`.
fn action(name: &str) -> Option<(Action, bool)> {
    let name = name.strip_prefix("pg_")?;
    let (tries, name) = name.strip_prefix("try_").map_or((false, name), |rest| (true, rest));
    let name = name.strip_prefix("advisory_")?;
    let (scope, name) = match name.strip_prefix("xact_") {
        Some(rest) => (Scope::Transaction, rest),
        None => (Scope::Session, name),
    };
    let (name, is_shared) = name.strip_suffix("_shared").map_or((name, false), |rest| (rest, true));
    Some(match name {
        "lock" => (Action::Lock { scope, tries }, is_shared),
        "unlock" => (Action::Unlock, is_shared),
        "unlock_all" => (Action::UnlockAll, is_shared),
        _ => return None,
    })
}

/// Executes the call if it names an advisory lock function.
pub fn call(
    locks: &Arc<SessionLocks>,
    database: Oid,
    lock_timeout: impl Fn() -> Option<Duration>,
    signature: &str,
    args: &[Datum],
    stop: &Stop,
) -> Option<Result<Datum, ValueError>> {
    let name = signature.split('(').next().unwrap_or(signature);
    let (action, is_shared) = action(name)?;
    let key = match args {
        [Datum::Int8(key)] => AdvisoryKey::of_bigint(*key),
        [Datum::Int4(first), Datum::Int4(second)] => AdvisoryKey::of_ints(*first, *second),
        // `pg_advisory_unlock_all` takes no key.
        _ => AdvisoryKey::of_bigint(0),
    };
    let database = if database == DATABASE { 0 } else { database.0 };
    let lock = AdvisoryLock { key: AdvisoryKey { database, ..key }, is_shared };
    // The value of type void.
    let nothing = Datum::Text("".into());
    let locks = locks.clone();
    Some(match action {
        Action::Unlock => {
            let unlocked = wait_for(async move { locks.unlock(lock).await }, None, stop);
            unlocked.map(Datum::Bool).ok_or_else(stopped)
        }
        Action::UnlockAll => {
            let unlocked = wait_for(async move { locks.unlock_all().await }, None, stop);
            unlocked.map(|()| nothing).ok_or_else(stopped)
        }
        Action::Lock { scope, tries } => {
            let holds_rows = locks.holds_rows();
            let lock_timeout = lock_timeout();
            let wait = match lock_timeout {
                _ if tries => Wait::No,
                Some(limit) => Wait::AtMost(limit),
                None if holds_rows => Wait::AtMost(HOLDING_WAIT_MAX),
                None => Wait::ForEver,
            };
            let Some(_place) = locks.enter() else { return Some(Err(too_many())) };
            let locked = wait_for(async move { locks.lock(lock, scope, wait).await }, None, stop);
            match locked {
                None => Err(stopped()),
                Some(Ok(())) if tries => Ok(Datum::Bool(true)),
                Some(Ok(())) => Ok(nothing),
                Some(Err(NotTaken::InTime)) if tries => Ok(Datum::Bool(false)),
                Some(Err(NotTaken::InTime)) if lock_timeout.is_none() => Err(may_be_deadlock()),
                Some(Err(error)) => Err(error.into()),
            }
        }
    })
}

/// Returns the error for a statement that has already ended. No client receives it.
fn stopped() -> ValueError {
    ValueError::new(ValueErrorKind::Internal, "the statement ended while it waited for a lock")
}

fn too_many() -> ValueError {
    let message = format!("more than {WAITERS_MAX} sessions wait for advisory locks");
    ValueError::new(ValueErrorKind::OutOfMemory, message)
        .with_hint("Use pg_try_advisory_lock and pause between the attempts.")
}

fn may_be_deadlock() -> ValueError {
    let detail = format!(
        "The advisory lock was not granted within {} seconds, and the transaction holds locks on rows or tables that its \
         holder may wait for.",
        HOLDING_WAIT_MAX.as_secs()
    );
    ValueError {
        detail: Some(detail),
        ..ValueError::new(ValueErrorKind::Deadlock, "deadlock detected")
    }
    .with_hint("Take advisory locks first in a transaction, or set lock_timeout.")
}
