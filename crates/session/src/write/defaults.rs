//! Evaluates the expressions of new rows, and reserves the statement's sequence values in bulk.

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::PgError;
use cortex_functions::{effects::Calls, scalar, session::EvalContext};
use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, client::Row};
use cortex_system_catalog::session_info::SessionInfo;

use super::request::WriteRun;
use crate::{
    cross_shard::local_keys::localize,
    session::{functions::SessionHandle, sequence_cache::sequence_of},
};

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
        // The values of an undone attempt come first.
        wanted.retain(|_, _| !functions.effects.has_spare());
        let mut reserved = BTreeMap::new();
        let catalog = functions.catalog();
        for (oid, count) in wanted {
            // `nextval` reports a missing sequence.
            let Some(sequence) = catalog.sequences.get(&oid) else { continue };
            let count = count.min(RESERVE_MAX);
            if sequence.cache > 1 {
                functions.prefetch(sequence, count).await?;
            } else if !sequence.spec.cycle {
                let values = functions.reserve(sequence, count).await?;
                let (increment, left) = (sequence.spec.increment, values.count);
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
        let mut row = constants(exprs, parameters, eval)?;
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

/// Evaluates a new row without a `RowMaker`. An error uses up no values of later columns.
pub(crate) async fn single_row(
    functions: &SessionHandle,
    exprs: &[ScalarExpr],
    source: &[Datum],
    run: &WriteRun,
) -> Result<Row, PgError> {
    let mut row = constants(exprs, &run.parameters, &run.eval)?;
    for (value, expr) in row.iter_mut().zip(exprs).filter(|(_, expr)| !is_constant(expr)) {
        *value = functions.evaluate(expr, source, &run.parameters, &run.eval).await?;
    }
    localize(&run.table, exprs.iter().enumerate(), &mut row, &run.eval)?;
    Ok(row)
}

fn is_constant(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Cast { arg, .. }
        if matches!(**arg, ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. }))
}

/// Constants come first: one that does not fit its column must not use up a sequence value.
fn constants(
    exprs: &[ScalarExpr],
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Row, PgError> {
    let value = |expr| match is_constant(expr) {
        true => Ok(scalar::evaluate(expr, &[], parameters, eval)?),
        false => Ok(Datum::Null),
    };
    exprs.iter().map(value).collect()
}

/// The integer type that the value is cast to.
fn unwrap_cast(expr: &ScalarExpr) -> Option<SqlType> {
    match expr {
        ScalarExpr::Cast { .. } | ScalarExpr::Call { .. } => Some(expr.ty().ty),
        _ => None,
    }
}
