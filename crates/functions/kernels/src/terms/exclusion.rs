//! The values that an EXCLUDE constraint compares, and their entries (docs/adr/0061).
//!
//! Besides the terms of its keys, the constraint's index has terms that combine the keys. They are
//! a hash of the keys that must be equal, followed by the cells of the first range that must touch.

use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TableDescriptor, ValueError, ValueErrorKind,
    descriptor::IndexDescriptor,
    key::terms::{Term, hash},
    value::{ValueSettings, range::RangeValue, text::format},
};

use super::{cells, of_element};
use crate::{
    kernels::range::{overlap, range},
    registry::resolve_operator,
    scalar::{cast_value, evaluate, holds},
    session::EvalContext,
};

/// The place of the combined terms. No index has so many keys.
pub(crate) const PLACE: usize = 255;

/// The keys of a row in the index of an EXCLUDE constraint.
#[derive(Clone, Debug)]
pub struct ExclusiveKeys {
    values: Vec<(Datum, SqlType)>,
    /// Rows of different groups never conflict.
    pub group: u64,
    /// The position of the range that the terms cover.
    covered: Option<usize>,
}

impl ExclusiveKeys {
    /// Returns `None` for a row that conflicts with none: it has a NULL or an empty range, or the
    /// constraint's condition does not hold for it.
    pub fn of_row(
        table: &TableDescriptor,
        index: &IndexDescriptor,
        row: &[Datum],
        context: &EvalContext,
    ) -> Result<Option<ExclusiveKeys>, ValueError> {
        if !index.predicate.as_ref().map_or(Ok(true), |it| holds(it, row, &[], context))? {
            return Ok(None);
        }
        let mut keys = ExclusiveKeys { values: Vec::new(), group: 0, covered: None };
        for ((key, _), operator) in index.keys().zip(&index.excludes) {
            let expr = key.expr(table);
            let (value, ty) = (evaluate(&expr, row, &[], context)?, expr.ty().ty);
            match (&value, operator.as_str()) {
                (Datum::Null, _) => return Ok(None),
                (Datum::Range(range), "&&" | "-|-") if range.spans.is_empty() => return Ok(None),
                (Datum::Range(_), "&&" | "-|-") => {
                    keys.covered.get_or_insert(keys.values.len());
                }
                (_, "=") => keys.group = hash(keys.group, &of_element(&value, ty)),
                _ => {}
            }
            keys.values.push((value, ty));
        }
        Ok(Some(keys))
    }

    fn covered_range(&self) -> Option<&RangeValue> {
        range(&self.values[self.covered?].0).ok()
    }

    fn in_group(&self, cell: &[u8]) -> Vec<u8> {
        [&self.group.to_be_bytes(), cell].concat()
    }

    /// Returns the row's combined terms.
    pub(crate) fn terms(&self) -> Vec<Vec<u8>> {
        let ends = self.covered_range().and_then(|it| it.ends());
        let cells = ends.map_or_else(|| vec![Vec::new()], cells::covering);
        cells.iter().map(|cell| self.in_group(cell)).collect()
    }

    /// Returns the terms of which each conflicting row has one.
    pub fn search(&self, index: &IndexDescriptor) -> Vec<Term> {
        let ends = self.covered_range().and_then(|it| it.ends());
        let cells = ends.map_or_else(|| vec![(Vec::new(), false)], cells::touching);
        let term = |(cell, is_prefix): &(Vec<u8>, bool)| {
            Term::new(index, PLACE, &self.in_group(cell), *is_prefix)
        };
        cells.iter().map(term).collect()
    }

    /// True if every operator of the constraint holds between the two rows.
    pub fn conflicts_with(
        &self,
        other: &ExclusiveKeys,
        index: &IndexDescriptor,
        context: &EvalContext,
    ) -> Result<bool, ValueError> {
        let pairs = self.values.iter().zip(&other.values).zip(&index.excludes);
        // The last key is usually the range, which is the most selective one within a group.
        for (((left, ty), (right, _)), operator) in pairs.rev() {
            let is_true = match (operator.as_str(), left, right) {
                ("&&", Datum::Range(left), Datum::Range(right)) => overlap(left, right),
                ("=", ..) => of_element(left, *ty) == of_element(right, *ty),
                _ => apply(operator, [left, right], *ty, context)?,
            };
            if !is_true {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns `(room, during)=(1, [1,5))`, for messages.
    pub fn describe(&self, table: &TableDescriptor, index: &IndexDescriptor) -> String {
        let mut expressions = index.expressions.iter();
        let names = index.columns.iter().filter_map(|it| match it.column {
            Some(position) => Some(table.columns.get(position)?.name.as_str()),
            None => Some(expressions.next()?.sql.as_str()),
        });
        let values = self.values.iter().map(|(value, ty)| {
            let mut shown = String::new();
            format(value, *ty, &ValueSettings::default(), &mut shown);
            shown
        });
        format!("({})=({})", Vec::from_iter(names).join(", "), Vec::from_iter(values).join(", "))
    }
}

fn apply(
    operator: &str,
    values: [&Datum; 2],
    ty: SqlType,
    context: &EvalContext,
) -> Result<bool, ValueError> {
    let call = resolve_operator(operator, Some(ty), ty)
        .map_err(|error| ValueError::new(ValueErrorKind::UndefinedFunction, error.to_string()))?;
    let args = values.into_iter().zip(&call.arg_types).map(|(value, to)| {
        Ok(ScalarExpr::literal(cast_value(value.clone(), ty, *to, false, context)?, *to))
    });
    let args = args.collect::<Result<_, ValueError>>()?;
    let call = ScalarExpr::Call { function: call.signature, args, ty: SqlType::Bool.into() };
    holds(&call, &[], &[], context)
}
