//! Implements `nextval`, `currval`, `setval` and `lastval`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::{catalog::CatalogStore, standby_names::Standbys};
use cortex_errors::{PgError, client::LOST_QUORUM_HINT};
use cortex_planner::catalog::Sequence;
use cortex_shard_api::{
    Datum, Oid, ShardError, ShardId, SqlType, ValueError, ValueErrorKind,
    client::{SequenceSpec, SequenceState, SequenceValues, ShardClient},
    value::ArrayValue,
};

use super::{Call, Result, ask, shard_error, silent};

/// Wait limit for a sequence's shard. It normally answers in milliseconds.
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
            let store = self.session.store();
            let asked = call(client(store, home)?, sequence.spec.clone());
            match ask(home, SEQUENCE_WAIT_MAX, asked) {
                Ok(answer) => return Ok(answer),
                Err(error) => check_retry(store, (sequence, home), error, began)?,
            }
            let found = home_now(store.clone(), sequence.oid, sequence.home);
            home = ask(ShardId::META, SEQUENCE_WAIT_MAX, found).map_err(shard_error)?;
        }
    }

    pub(super) fn nextval(&self) -> Result<Datum> {
        let sequence = self.sequence()?;
        let count = sequence.cache.max(1).try_into().unwrap_or(u32::MAX);
        let values = self.ask(&sequence, |shard, spec| {
            let (cluster, standbys) =
                (self.session.store().cluster().clone(), self.session.standbys());
            async move { cluster.sequence_values(&*shard, &spec, count, standbys.as_deref()).await }
        })?;
        let Some(values) = values else {
            let message = format!(
                "could not advance sequence \"{}\": its synchronous followers do not respond",
                sequence.name
            );
            return Err(ValueError::new(ValueErrorKind::ShardUnavailable, message)
                .with_hint("Start the followers, or change synchronous_standby_names."));
        };
        if values.count > 1 {
            let (first, count) = (values.first + sequence.spec.increment, values.count - 1);
            self.session.cache_values(&sequence, SequenceValues { first, count });
        }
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

/// Returns between one and `count` values without blocking a thread. Like a synchronous commit, it
/// waits for the followers until the statement is cancelled.
pub async fn reserve_values(
    store: &Arc<CatalogStore>,
    sequence: &Sequence,
    count: u32,
    standbys: Option<Arc<Standbys>>,
) -> Result<SequenceValues> {
    let (mut began, mut home) = (Instant::now(), sequence.home);
    loop {
        let shard = client(store, home)?;
        let asked =
            store.cluster().sequence_values(&*shard, &sequence.spec, count, standbys.as_deref());
        let answer = tokio::time::timeout(SEQUENCE_WAIT_MAX, asked).await;
        match answer.unwrap_or_else(|_| Err(silent(home, SEQUENCE_WAIT_MAX))) {
            Ok(Some(values)) => return Ok(values),
            Ok(None) => began = Instant::now(),
            Err(error) => {
                check_retry(store, (sequence, home), error, began)?;
                let found = home_now(store.clone(), sequence.oid, sequence.home);
                home = found.await.map_err(shard_error)?;
            }
        }
    }
}

fn client(store: &CatalogStore, home: ShardId) -> Result<Arc<dyn ShardClient>> {
    let unavailable =
        |it: PgError| ValueError::new(ValueErrorKind::ShardUnavailable, it.message.clone());
    store.shard(home).map_err(unavailable)
}

/// Succeeds if the sequence has moved or its shard elects a leader, and time is left.
fn check_retry(
    store: &CatalogStore,
    (sequence, home): (&Sequence, ShardId),
    error: ShardError,
    began: Instant,
) -> Result<()> {
    let (cluster, has_time) = (store.cluster(), began.elapsed() < SEQUENCE_WAIT_MAX);
    match error {
        ShardError::StaleEpoch { .. } | ShardError::NotLeader { .. } if has_time => Ok(()),
        ShardError::Unavailable { .. }
            if has_time && cluster.elects(home) && cluster.missing_voters(home).is_none() =>
        {
            Ok(())
        }
        ShardError::Unavailable { .. } if let Some(lost) = cluster.lost_quorum(home) => {
            Err(ValueError::new(ValueErrorKind::ShardUnavailable, lost).with_hint(LOST_QUORUM_HINT))
        }
        error => Err(failed(sequence, error)),
    }
}

/// Returns the current shard of a moved sequence after a pause, because the move may not be
/// published yet.
async fn home_now(
    store: Arc<CatalogStore>,
    sequence: Oid,
    known: ShardId,
) -> std::result::Result<ShardId, ShardError> {
    store.changed(store.version(), MOVE_PAUSE).await;
    let catalog = store.refresh_if_reachable().await.map_err(|error| ShardError::Unavailable {
        shard: ShardId::META,
        reason: error.message.clone(),
    })?;
    Ok(catalog.sequences.get(&sequence).map_or(known, |found| found.home))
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
