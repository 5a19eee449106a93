//! Implements `nextval`, `currval`, `setval` and `lastval`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::{PgError, client::LOST_QUORUM_HINT};
use cortex_planner::catalog::Sequence;
use cortex_shard_api::{
    Datum, ShardError, ShardId, SqlType, ValueError, ValueErrorKind,
    client::{SequenceSpec, SequenceState, ShardClient},
    value::ArrayValue,
};

use super::{Call, Result, ask, shard_error};

/// Wait limit for a sequence's shard. It normally answers in milliseconds, and the wait blocks a
/// thread.
const SEQUENCE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Pause while a moved sequence has left its old shard but the catalog does not name the new one
/// yet. That takes a few milliseconds.
const MOVE_PAUSE: Duration = Duration::from_millis(5);

impl Call<'_> {
    fn sequence(&self) -> Result<Arc<Sequence>> {
        let oid = self.oid(0).unwrap_or_default();
        let catalog = self.session.catalog();
        if let Some(sequence) = catalog.sequences.get(&oid) {
            return Ok(sequence.clone());
        }
        Err(match super::names::relation_name(self.session, &catalog, oid) {
            Some(name) => ValueError::new(
                ValueErrorKind::WrongObjectType,
                format!("\"{name}\" is not a sequence"),
            ),
            None => ValueError::new(
                ValueErrorKind::UndefinedTable,
                format!("could not open relation with OID {oid}"),
            ),
        })
    }

    /// Sends a request to the sequence's shard. Retries if the sequence moves or the leader
    /// changes.
    fn ask<T: Send + 'static, F>(
        &self,
        sequence: &Sequence,
        call: impl Fn(Arc<dyn ShardClient>, SequenceSpec) -> F,
    ) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, ShardError>> + Send + 'static,
    {
        let began = Instant::now();
        let mut home = sequence.home;
        loop {
            let shard = self.session.store().shard(home).map_err(|error| {
                ValueError::new(ValueErrorKind::ShardUnavailable, error.message.clone())
            })?;
            match ask(home, SEQUENCE_WAIT_MAX, call(shard, sequence.spec.clone())) {
                Err(ShardError::StaleEpoch { .. } | ShardError::NotLeader { .. })
                    if began.elapsed() < SEQUENCE_WAIT_MAX =>
                {
                    home = self.home_now(sequence)?;
                }
                Err(ShardError::Unavailable { .. })
                    if began.elapsed() < SEQUENCE_WAIT_MAX
                        && self.session.store().cluster().elects(home)
                        && self.session.store().cluster().missing_voters(home).is_none() =>
                {
                    home = self.home_now(sequence)?;
                }
                Err(error @ ShardError::Unavailable { .. }) => {
                    let lost = self.session.store().cluster().lost_quorum(home);
                    return Err(match lost {
                        Some(lost) => ValueError::new(ValueErrorKind::ShardUnavailable, lost)
                            .with_hint(LOST_QUORUM_HINT),
                        None => failed(sequence, error),
                    });
                }
                answer => return answer.map_err(|error| failed(sequence, error)),
            }
        }
    }

    /// Returns the current shard of a moved sequence after a pause, because the move may not be
    /// published yet.
    fn home_now(&self, sequence: &Sequence) -> Result<ShardId> {
        let store = self.session.store().clone();
        let refreshed = async move {
            let before = store.version();
            store.changed(before, MOVE_PAUSE).await;
            let unavailable = |error: PgError| ShardError::Unavailable {
                shard: ShardId::META,
                reason: error.message.clone(),
            };
            store.refresh_if_reachable().await.map_err(unavailable)
        };
        let catalog = ask(ShardId::META, SEQUENCE_WAIT_MAX, refreshed).map_err(shard_error)?;
        Ok(catalog.sequences.get(&sequence.oid).map_or(sequence.home, |found| found.home))
    }

    pub(super) fn nextval(&self) -> Result<Datum> {
        let sequence = self.sequence()?;
        let values = self.ask(&sequence, |shard, spec| {
            let (cluster, standbys) =
                (self.session.store().cluster().clone(), self.session.standbys());
            async move { cluster.sequence_values(&*shard, &spec, 1, standbys.as_deref()).await }
        })?;
        let Some(values) = values else {
            let message = format!(
                "could not advance sequence \"{}\": its synchronous followers do not respond",
                sequence.name
            );
            return Err(ValueError::new(ValueErrorKind::ShardUnavailable, message)
                .with_hint("Start the followers, or change synchronous_standby_names."));
        };
        self.session.remember_value(sequence.oid, values.first);
        Ok(Datum::Int8(values.first))
    }

    pub(super) fn currval(&self) -> Result<Datum> {
        let sequence = self.sequence()?;
        match self.session.last_value(sequence.oid) {
            Some(value) => Ok(Datum::Int8(value)),
            None => Err(ValueError::new(
                ValueErrorKind::NotInPrerequisiteState,
                format!(
                    "currval of sequence \"{}\" is not yet defined in this session",
                    sequence.name
                ),
            )),
        }
    }

    pub(super) fn lastval(&self) -> Result<Datum> {
        let exists = |oid: &_| self.session.catalog().sequences.contains_key(oid);
        let last = self.session.last_sequence().filter(exists);
        let last = last.and_then(|oid| self.session.last_value(oid));
        last.map(Datum::Int8).ok_or_else(|| {
            ValueError::new(
                ValueErrorKind::NotInPrerequisiteState,
                "lastval is not yet defined in this session",
            )
        })
    }

    pub(super) fn setval(&self) -> Result<Datum> {
        let sequence = self.sequence()?;
        let value = self.integer(1).unwrap_or_default();
        let is_called = self.args.len() < 3 || self.boolean(2);
        let spec = &sequence.spec;
        if !(spec.min..=spec.max).contains(&value) {
            return Err(ValueError::new(
                ValueErrorKind::OutOfRange,
                format!(
                    "setval: value {value} is out of bounds for sequence \"{}\" ({}..{})",
                    sequence.name, spec.min, spec.max
                ),
            ));
        }
        let state = SequenceState { last_value: value, is_called, ..SequenceState::default() };
        self.ask(
            &sequence,
            move |shard, spec| async move { shard.sequence_set(&spec, state).await },
        )?;
        if is_called {
            self.session.remember_value(sequence.oid, value);
        }
        Ok(Datum::Int8(value))
    }

    /// Returns the last value and whether it was used, for queries that read the sequence as a
    /// table.
    pub(super) fn sequence_state(&self) -> Result<Datum> {
        let sequence = self.sequence()?;
        let state =
            self.ask(&sequence, |shard, spec| async move { shard.sequence_get(&spec).await })?;
        let (last_value, is_called) =
            state.map_or((sequence.spec.start, false), |state| (state.last_value, state.is_called));
        Ok(Datum::Array(Box::new(ArrayValue::flat(
            SqlType::Int8,
            vec![Datum::Int8(last_value), Datum::Int8(is_called.into())],
        ))))
    }

    /// `pg_sequence_last_value`: NULL before the first use.
    pub(super) fn sequence_last_value(&self) -> Result<Datum> {
        let sequence = self.sequence()?;
        let state =
            self.ask(&sequence, |shard, spec| async move { shard.sequence_get(&spec).await })?;
        let called = state.filter(|state| state.is_called);
        Ok(called.map_or(Datum::Null, |state| Datum::Int8(state.last_value)))
    }
}

/// Converts a shard error, using PostgreSQL's wording.
fn failed(sequence: &Sequence, error: ShardError) -> ValueError {
    match error {
        ShardError::SequenceExhausted { bound, value } => ValueError::new(
            ValueErrorKind::SequenceExhausted,
            format!("nextval: reached {bound} value of sequence \"{}\" ({value})", sequence.name),
        ),
        ShardError::StaleEpoch { .. } => ValueError::new(
            ValueErrorKind::ShardUnavailable,
            format!(
                "the move of sequence \"{}\" to another shard did not finish within {} s",
                sequence.name,
                SEQUENCE_WAIT_MAX.as_secs()
            ),
        )
        .with_hint("Check the move with cortex.rebalance_status()."),
        other => shard_error(other),
    }
}
