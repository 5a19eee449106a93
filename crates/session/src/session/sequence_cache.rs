//! The sequence values that a session has reserved and not used yet.
//!
//! As in PostgreSQL, CACHE applies to each session. A cache for the whole process would give a new
//! session values from before a `setval`.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::catalog::Sequence;
use cortex_shard_api::{Datum, Oid, ScalarExpr, client::SequenceValues};
use cortex_system_catalog::{functions::reserve_values, session_info::SessionInfo};
use serde::{Deserialize, Serialize};

use super::functions::SessionHandle;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SequenceCache(BTreeMap<Oid, Cached>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Cached {
    /// A hash of the definition. ALTER SEQUENCE discards the values by changing it.
    definition: u64,
    values: VecDeque<SequenceValues>,
}

fn definition(Sequence { spec, cache, .. }: &Sequence) -> u64 {
    let parts = (spec.storage, spec.increment, spec.min, spec.max, spec.cycle, cache);
    BuildHasherDefault::<DefaultHasher>::new().hash_one(parts)
}

impl SequenceCache {
    fn values(&mut self, sequence: &Sequence) -> &mut VecDeque<SequenceValues> {
        let (cached, definition) = (self.0.entry(sequence.oid).or_default(), definition(sequence));
        if cached.definition != definition {
            *cached = Cached { definition, values: VecDeque::new() };
        }
        &mut cached.values
    }

    pub fn add(&mut self, sequence: &Sequence, values: SequenceValues) {
        self.values(sequence).push_back(values);
    }

    pub fn take(&mut self, sequence: &Sequence) -> Option<i64> {
        self.0.get(&sequence.oid)?;
        let values = self.values(sequence);
        let SequenceValues { first, count } = values.pop_front()?;
        if count > 1 {
            let first = first + sequence.spec.increment;
            values.push_front(SequenceValues { first, count: count - 1 });
        } else if values.is_empty() {
            self.forget(sequence.oid);
        }
        Some(first)
    }

    pub fn forget(&mut self, sequence: Oid) {
        self.0.remove(&sequence);
    }

    /// Returns the entries that differ from those of `before`. `apply` repeats the changes.
    pub fn changes_since(&self, before: &SequenceCache) -> SequenceCache {
        let oids = self.0.keys().chain(before.0.keys());
        let changed = oids.filter(|oid| self.0.get(oid) != before.0.get(oid));
        SequenceCache(
            changed.map(|oid| (*oid, self.0.get(oid).cloned().unwrap_or_default())).collect(),
        )
    }

    pub fn apply(&mut self, changes: SequenceCache) {
        self.0.extend(changes.0);
        self.0.retain(|_, cached| !cached.values.is_empty());
    }
}

impl SessionHandle {
    /// Reserves the values for the next `count` calls of `nextval`, so that they block no thread.
    pub async fn prefetch(&self, sequence: &Sequence, count: u32) -> Result<(), PgError> {
        let n_cached: u64 =
            self.sequence_cache.lock().values(sequence).iter().map(|it| u64::from(it.count)).sum();
        let n_missing = u64::from(count).saturating_sub(n_cached);
        if n_missing > 0 && !self.effects.has_spare() {
            let count = n_missing.next_multiple_of(sequence.cache.max(1).unsigned_abs());
            let values = self.reserve(sequence, count.try_into().unwrap_or(u32::MAX)).await?;
            self.sequence_cache.lock().add(sequence, values);
        }
        Ok(())
    }

    /// Returns between one and `count` new values.
    pub async fn reserve(
        &self,
        sequence: &Sequence,
        count: u32,
    ) -> Result<SequenceValues, PgError> {
        self.check_sequence_privilege("nextval", sequence.oid)?;
        self.check_sequence_write("nextval", sequence.oid)?;
        Ok(Box::pin(reserve_values(self.store(), sequence, count, self.standbys())).await?)
    }

    /// Like `scalar::evaluate`, but awaits the value of a plain call of `nextval`.
    pub async fn evaluate(
        &self,
        expr: &ScalarExpr,
        row: &[Datum],
        parameters: &[Datum],
        eval: &EvalContext,
    ) -> Result<Datum, PgError> {
        let sequence = sequence_of(expr).and_then(|it| self.catalog().sequences.get(&it).cloned());
        if let Some(sequence) = sequence {
            self.prefetch(&sequence, 1).await?;
        }
        Ok(scalar::evaluate(expr, row, parameters, eval)?)
    }
}

/// Returns the sequence that a default such as `nextval('t_id_seq'::regclass)` reads, looking
/// through a cast to the column's type.
pub(crate) fn sequence_of(expr: &ScalarExpr) -> Option<Oid> {
    match expr {
        ScalarExpr::Cast { arg, .. } => sequence_of(arg),
        ScalarExpr::Call { function, args, .. } if function.starts_with("nextval(") => {
            match &args[..] {
                [ScalarExpr::Literal { value: Datum::Oid(oid), .. }] => Some(Oid(*oid)),
                _ => None,
            }
        }
        // Integer casts may be calls of their own, e.g. `int4(int8)`.
        ScalarExpr::Call { args, function, .. } if function.starts_with("int") => match &args[..] {
            [arg] => sequence_of(arg),
            _ => None,
        },
        _ => None,
    }
}
