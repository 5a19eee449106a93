//! Computes the rows of a program's loops and queries.

use std::collections::HashSet;

use cortex_shard_api::{
    Datum, ScalarExpr, ValueError, ValueErrorKind,
    client::Row,
    key::{KeyOrder, encode_datum},
};

use super::{
    Accumulator, Aggregate, Query, Relation, Rows,
    machine::{Machine, charge},
    malformed,
};
use crate::{
    aggregates::State,
    kernels::{call::Call, series::Series},
    registry::bound_call,
    scalar,
};

type Result<T> = std::result::Result<T, ValueError>;

pub(super) type Cursor = Box<dyn Iterator<Item = Row>>;

/// Receives a row in the registers. Returns false if no further row is needed.
type Visit<'v, 'p> = &'v mut dyn FnMut(&mut Machine<'p>) -> Result<bool>;

/// The state of one aggregate.
#[derive(Default)]
struct Partial {
    value: Datum,
    seen: HashSet<Vec<u8>>,
    general: Option<Box<dyn State>>,
}

impl Partial {
    fn new(aggregate: &Aggregate) -> Partial {
        match &aggregate.accumulator {
            Accumulator::Fold { initial, .. } => {
                Partial { value: initial.clone(), ..Partial::default() }
            }
            Accumulator::State(spec) => Partial { general: spec.state(), ..Partial::default() },
        }
    }

    fn add(&mut self, aggregate: &Aggregate, machine: &Machine<'_>) -> Result<()> {
        if !aggregate.filter.as_ref().map_or(Ok(true), |it| machine.holds(it))? {
            return Ok(());
        }
        let mut args = machine.values(&aggregate.args)?;
        let Accumulator::Fold { step, is_distinct, .. } = &aggregate.accumulator else {
            args.push(Datum::Bytea(machine.sort_key(&aggregate.order)?.into()));
            return self.general.as_mut().ok_or_else(malformed)?.update(&args);
        };
        let is_repeated = *is_distinct && !self.seen.insert(identity(&aggregate.args, &args));
        if let Some(value) = args.pop().filter(|it| !it.is_null() && !is_repeated) {
            self.value = match std::mem::take(&mut self.value) {
                Datum::Null => value,
                state => scalar::evaluate(step, &[state, value], &[], machine.context)?,
            };
        }
        Ok(())
    }
}

/// Returns bytes that are equal for rows that are not distinct.
fn identity(exprs: &[ScalarExpr], values: &[Datum]) -> Vec<u8> {
    let mut key = Vec::new();
    for (expr, value) in exprs.iter().zip(values) {
        encode_datum(&mut key, value, expr.ty().ty, KeyOrder::default());
    }
    key
}

fn null_value(what: &str) -> ValueError {
    ValueError::new(ValueErrorKind::NullNotAllowed, format!("{what} must not be null"))
}

impl<'p> Machine<'p> {
    fn values(&self, exprs: &[ScalarExpr]) -> Result<Row> {
        exprs.iter().map(|it| self.value(it)).collect()
    }

    fn sort_key(&self, order: &[(ScalarExpr, KeyOrder)]) -> Result<Vec<u8>> {
        let mut key = Vec::new();
        for (expr, order) in order {
            encode_datum(&mut key, &self.value(expr)?, expr.ty().ty, *order);
        }
        Ok(key)
    }

    /// Returns the rows of a relation. The caller reads at most `n_wanted` of them.
    pub fn open(&mut self, relation: &Relation, n_wanted: usize) -> Result<Cursor> {
        let rows: Cursor = match &relation.rows {
            Rows::Set(ScalarExpr::Call { function, args, .. }) => {
                Box::new(self.set_rows(function, &self.values(args)?)?.into_iter())
            }
            Rows::Set(_) => return Err(malformed()),
            Rows::Query(query) => Box::new(self.query(query, n_wanted)?.into_iter()),
            Rows::Integers { bounds, is_reverse } => self.integers(bounds, *is_reverse)?,
            Rows::Elements(array) => match self.value(array)? {
                Datum::Array(array) => Box::new(array.elements.into_iter().map(|it| vec![it])),
                _ => return Err(null_value("FOREACH expression")),
            },
        };
        if !relation.has_ordinality {
            return Ok(rows);
        }
        Ok(Box::new(rows.zip(1..).map(|(mut row, number)| {
            row.push(Datum::Int8(number));
            row
        })))
    }

    fn set_rows(&self, function: &str, args: &[Datum]) -> Result<Vec<Row>> {
        let call = bound_call(function).ok_or_else(|| scalar::unknown_signature(function))?;
        if call.name != "generate_series" || args.iter().any(Datum::is_null) {
            return scalar::set_rows(&call, args, self.context);
        }
        // Unlike other sets, a series can be much larger than its arguments.
        let call = Call {
            context: self.context,
            args: &call.args,
            returns: call.returns,
            signature: &call.signature,
        };
        let (mut series, mut rows) = (Series::new(&call, args)?, Vec::new());
        while let Some(value) = series.next(&call)? {
            charge()?;
            rows.push(vec![value]);
        }
        Ok(rows)
    }

    fn integers(&self, bounds: &[ScalarExpr; 3], is_reverse: bool) -> Result<Cursor> {
        let [Datum::Int4(first), Datum::Int4(last), Datum::Int4(step)] = self.values(bounds)?[..]
        else {
            return Err(null_value("bounds and BY value of FOR loop"));
        };
        let Ok(step @ 1..) = usize::try_from(step) else {
            let message = "BY value of FOR loop must be greater than zero";
            return Err(ValueError::new(ValueErrorKind::InvalidParameter, message));
        };
        let row = |value| vec![Datum::Int4(value)];
        Ok(match is_reverse {
            true => Box::new((last..=first).rev().step_by(step).map(row)),
            false => Box::new((first..=last).step_by(step).map(row)),
        })
    }

    /// Visits each row of a relation. Returns false if the visitor has stopped.
    fn each_row(&mut self, relation: &Relation, visit: Visit<'_, 'p>) -> Result<bool> {
        for row in self.open(relation, usize::MAX)? {
            charge()?;
            self.load(relation, row)?;
            if !visit(self)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Visits the rows of FROM that pass the filters, given those of the first `n_loaded` relations.
    fn join(&mut self, query: &Query, n_loaded: usize, visit: Visit<'_, 'p>) -> Result<bool> {
        for (_, filter) in query.filters.iter().filter(|it| it.0 == n_loaded) {
            if !self.holds(filter)? {
                return Ok(true);
            }
        }
        match query.from.get(n_loaded) {
            Some(next) => self.each_row(next, &mut |it| it.join(query, n_loaded + 1, visit)),
            None => visit(self),
        }
    }

    /// Visits the joined rows, or the one row of their aggregates.
    fn filtered(&mut self, query: &Query, visit: Visit<'_, 'p>) -> Result<bool> {
        let mut partials = Vec::from_iter(query.aggregates.iter().map(Partial::new));
        let is_complete = self.join(query, 0, &mut |machine| {
            if partials.is_empty() {
                return visit(machine);
            }
            let mut states = partials.iter_mut().zip(&query.aggregates);
            states.try_for_each(|(state, it)| state.add(it, machine)).map(|()| true)
        })?;
        if partials.is_empty() {
            return Ok(is_complete);
        }
        for (state, aggregate) in partials.into_iter().zip(&query.aggregates) {
            let value = state.general.map_or(Ok(state.value), |it| it.finish())?;
            self.set(aggregate.register, value)?;
        }
        visit(self)
    }

    /// Evaluates LIMIT or OFFSET.
    fn count(&self, count: Option<&ScalarExpr>, is_limit: bool) -> Result<Option<usize>> {
        let Some(Datum::Int8(count)) = count.map(|it| self.value(it)).transpose()? else {
            return Ok(None);
        };
        let (kind, message) = match is_limit {
            true => (ValueErrorKind::InvalidRowCount, "LIMIT must not be negative"),
            false => (ValueErrorKind::InvalidRowOffset, "OFFSET must not be negative"),
        };
        usize::try_from(count).map(Some).map_err(|_| ValueError::new(kind, message))
    }

    fn query(&mut self, query: &Query, n_wanted: usize) -> Result<Vec<Row>> {
        let offset = self.count(query.offset.as_ref(), false)?.unwrap_or(0);
        let limit = self.count(query.limit.as_ref(), true)?.map_or(n_wanted, |it| it.min(n_wanted));
        let (mut rows, mut seen) = (Vec::new(), HashSet::new());
        let mut collect = |machine: &mut Machine<'p>| {
            let row = machine.values(&query.outputs)?;
            if !query.is_distinct || seen.insert(identity(&query.outputs, &row)) {
                rows.push((machine.sort_key(&query.order)?, row));
            }
            Ok(!query.order.is_empty() || rows.len() < limit.saturating_add(offset))
        };
        if limit > 0 {
            self.filtered(query, &mut |machine| match &query.set {
                Some(set) => machine.each_row(set, &mut collect),
                None => collect(machine),
            })?;
        }
        rows.sort_by(|left, right| left.0.cmp(&right.0));
        Ok(rows.into_iter().map(|it| it.1).skip(offset).take(limit).collect())
    }
}
