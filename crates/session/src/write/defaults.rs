//! Evaluates the expressions of new rows, and reserves the statement's sequence values in bulk.

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::PgError;
use cortex_functions::{effects::Calls, scalar, session::EvalContext};
use cortex_planner::catalog::Sequence;
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType,
    client::{Row, SequenceValues},
};
use cortex_system_catalog::session_info::SessionInfo;

use super::request::WriteRun;
use crate::{cross_shard::local_keys::localize, session::functions::SessionHandle};

/// Maximum number of values reserved in one request. It fits the counter's integer type and covers
/// any reasonable statement.
const RESERVE_MAX: u32 = 1 << 20;

/// Evaluates rows whose `nextval` calls are served from values reserved beforehand.
pub(crate) struct RowMaker {
    reserved: BTreeMap<Oid, Reserved>,
    functions: Arc<SessionHandle>,
}

struct Reserved {
    next: i64,
    increment: i64,
    left: u32,
}

impl RowMaker {
    /// Reserves sequence values for the rows that these expressions will produce.
    pub async fn new<'a>(
        functions: &Arc<SessionHandle>,
        rows: impl Iterator<Item = &'a [ScalarExpr]>,
    ) -> Result<RowMaker, PgError> {
        let mut wanted: BTreeMap<Oid, u32> = BTreeMap::new();
        for expr in rows.flatten() {
            if let Some(sequence) = sequence_of(expr) {
                let count = wanted.entry(sequence).or_default();
                *count = count.saturating_add(1);
            } else if Calls::WithEffects.in_scalar(expr) {
                // This call may use one of the sequences between two of the reserved values.
                wanted.clear();
                break;
            }
        }
        let mut reserved = BTreeMap::new();
        let catalog = functions.catalog();
        for (oid, count) in wanted {
            // Leave a missing sequence, or one that must not pass its limit, to `nextval`, which
            // reports the error.
            let Some(sequence) = catalog.sequences.get(&oid) else { continue };
            // `nextval` blocks its thread, so it cannot wait long for a synchronous follower.
            let least = if functions.standbys().is_some() { 1 } else { 2 };
            if !(least..=RESERVE_MAX).contains(&count) || sequence.spec.cycle {
                continue;
            }
            functions.check_sequence_privilege("nextval", oid)?;
            functions.check_sequence_write("nextval", oid)?;
            if let Ok(values) = reserve(functions, sequence, count).await {
                let increment = sequence.spec.increment;
                let left = values.count;
                reserved.insert(oid, Reserved { next: values.first, increment, left });
            }
        }
        Ok(RowMaker { reserved, functions: functions.clone() })
    }

    /// Evaluates a whole row of the table that a statement writes.
    pub fn new_row(
        &mut self,
        exprs: &[ScalarExpr],
        source: &[Datum],
        run: &WriteRun,
    ) -> Result<Row, PgError> {
        let mut row = self.row(exprs, source, &run.parameters, &run.eval)?;
        localize(&run.table, exprs.iter().enumerate(), &mut row, &run.eval)?;
        Ok(row)
    }

    /// Evaluates a list of expressions.
    pub fn row(
        &mut self,
        exprs: &[ScalarExpr],
        source: &[Datum],
        parameters: &[Datum],
        eval: &EvalContext,
    ) -> Result<Row, PgError> {
        // Constants come first: one that does not fit its column must not use up a sequence value.
        let is_constant = |expr: &ScalarExpr| {
            matches!(expr, ScalarExpr::Cast { arg, .. }
                if matches!(**arg, ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. }))
        };
        let mut row = vec![Datum::Null; exprs.len()];
        for (value, expr) in row.iter_mut().zip(exprs).filter(|(_, expr)| is_constant(expr)) {
            *value = scalar::evaluate(expr, source, parameters, eval)?;
        }
        for (value, expr) in row.iter_mut().zip(exprs).filter(|(_, expr)| !is_constant(expr)) {
            *value = match self.next_value(expr) {
                Some(value) => value,
                None => scalar::evaluate(expr, source, parameters, eval)?,
            };
        }
        Ok(row)
    }

    fn next_value(&mut self, expr: &ScalarExpr) -> Option<Datum> {
        if self.reserved.is_empty() {
            return None;
        }
        let oid = sequence_of(expr)?;
        let reserved = self.reserved.get_mut(&oid).filter(|reserved| reserved.left > 0)?;
        let value = reserved.next;
        reserved.next = value.wrapping_add(reserved.increment);
        reserved.left -= 1;
        self.functions.note_sequence_value(oid, value);
        match unwrap_cast(expr) {
            Some(SqlType::Int4) => i32::try_from(value).ok().map(Datum::Int4),
            Some(SqlType::Int2) => i16::try_from(value).ok().map(Datum::Int2),
            _ => Some(Datum::Int8(value)),
        }
    }
}

async fn reserve(
    functions: &SessionHandle,
    sequence: &Sequence,
    count: u32,
) -> Result<SequenceValues, PgError> {
    let shard = functions.gateway.shards.get(functions.sequence_shard(sequence))?;
    let (cluster, standbys) = (functions.gateway.store.cluster(), functions.standbys());
    // Like a synchronous commit, this waits until the statement is cancelled.
    loop {
        let values = cluster.sequence_values(&*shard, &sequence.spec, count, standbys.as_deref());
        if let Some(values) = values.await? {
            return Ok(values);
        }
    }
}

/// Returns the sequence that a default such as `nextval('t_id_seq'::regclass)` reads, looking
/// through a cast to the column's type.
fn sequence_of(expr: &ScalarExpr) -> Option<Oid> {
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

/// The integer type that the value is cast to.
fn unwrap_cast(expr: &ScalarExpr) -> Option<SqlType> {
    match expr {
        ScalarExpr::Cast { .. } | ScalarExpr::Call { .. } => Some(expr.ty().ty),
        _ => None,
    }
}
