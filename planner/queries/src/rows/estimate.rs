//! Estimates from statistics how many rows the conditions of a query select.
//!
//! The estimates use the parameter values of one execution. `Sensitivity` records which values
//! mattered, so that the gateway can keep a plan for each class of values.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    sync::Arc,
};

use cortex_functions::{
    scalar::{children, evaluate, is_volatile, repeated::is_again},
    session::EvalContext,
};
use cortex_shard_api::{Datum, ScalarExpr, TableDescriptor};

use super::conditions::{Condition, Finder, Test, unconverted};
use crate::{
    route::{comparison, domain::Comparison},
    statistics::{
        ColumnStatistics, DISTINCT_VALUES, EQUAL_SHARE, OTHER_SHARE, Statistics, TableStatistics,
        type_width,
    },
};

/// Values of a list that are looked up in the statistics. The others are assumed to be similar.
const VALUES_MAX: usize = 16;

/// Assumed length of an unknown array.
const ELEMENTS: f64 = 10.0;

/// Assumed rows at most with one value of an expression that has no statistics.
const EQUAL_ROWS_MAX: f64 = 20.0;

/// Parameter values share a plan if their row counts have the same logarithm to this base.
const CLASS_BASE: f64 = 8.0;

/// The statistics and parameter values for one compilation.
pub struct Estimator {
    tables: Statistics,
    parameters: Vec<Datum>,
    eval: EvalContext,
    /// False if the estimates only describe the plan, and the fixed ranking chooses it.
    pub(super) decides: bool,
    /// The registers of the tables that have been planned so far.
    relations: RefCell<Vec<(Range<usize>, Arc<TableStatistics>)>>,
    sensitivity: RefCell<Sensitivity>,
    /// True if an estimate rests on an assumption instead of statistics.
    pub(super) has_assumed: Cell<bool>,
}

/// The estimates of a plan that depend on parameters or on functions such as `now()`.
#[derive(Debug, Default)]
pub struct Sensitivity {
    restrictions: Vec<Restriction>,
    /// Operands of LIMIT and OFFSET.
    counts: Vec<ScalarExpr>,
}

/// Tests of one column against values that are known before the statement runs.
#[derive(Debug)]
struct Restriction {
    table: Arc<TableStatistics>,
    position: usize,
    tests: Vec<Test>,
}

impl Sensitivity {
    /// True if the plan is the same for all parameter values.
    pub fn is_empty(&self) -> bool {
        self.restrictions.is_empty() && self.counts.is_empty()
    }

    /// Returns the class of parameter values: the magnitude of each estimate.
    pub fn class(&self, parameters: &[Datum], eval: &EvalContext) -> Vec<u8> {
        let value = |expr: &ScalarExpr| evaluate(expr, &[], parameters, eval).ok();
        let selected = self.restrictions.iter().map(|it| Some(it.table.n_rows * it.share(&value)?));
        let counts = self.counts.iter().map(|count| number(value(count)?));
        let magnitude = |rows: Option<f64>| rows.map_or(u8::MAX, |it| it.log(CLASS_BASE) as u8);
        selected.chain(counts).map(magnitude).collect()
    }
}

fn number(count: Datum) -> Option<f64> {
    match count {
        Datum::Int8(count) => Some(count.max(0) as f64),
        Datum::Int4(count) => Some(count.max(0).into()),
        _ => None,
    }
}

impl Restriction {
    fn column(&self) -> Option<&ColumnStatistics> {
        self.table.columns.get(self.position)?.as_ref()
    }

    /// Returns `None` if a value cannot be computed.
    fn share(&self, value: &dyn Fn(&ScalarExpr) -> Option<Datum>) -> Option<f64> {
        let column = self.column()?;
        let of_list = |values: &[Datum], n_values: usize| {
            let shares = values.iter().take(VALUES_MAX).map(|it| column.equal_share(it));
            shares.sum::<f64>() * (n_values as f64 / VALUES_MAX as f64).max(1.0)
        };
        let (mut share, mut bounds) = (1.0_f64, Vec::new());
        for test in &self.tests {
            share = share.min(match test {
                Test::Null => column.null_share,
                Test::NotNull => 1.0 - column.null_share,
                Test::Equal(list) => {
                    let values: Option<Vec<_>> = list.iter().take(VALUES_MAX).map(value).collect();
                    of_list(&values?, list.len())
                }
                Test::Element(array) => match value(array)? {
                    Datum::Array(array) => of_list(&array.elements, array.elements.len()),
                    _ => 0.0,
                },
                Test::Compare(comparison, bound) => {
                    bounds.push((*comparison, value(bound)?));
                    continue;
                }
                Test::Like(text) | Test::StartsWith(text) => {
                    let Datum::Text(text) = value(text)? else { return None };
                    let wildcard = text.find(['%', '_', '\\']);
                    let end = wildcard.filter(|_| matches!(test, Test::Like(_)));
                    column.prefix_share(&text[..end.unwrap_or(text.len())])
                }
            });
        }
        Some(if bounds.is_empty() { share } else { share.min(column.range_share(&bounds)) })
    }

    fn is_sensitive(&self) -> bool {
        let is_skewed = self.column().is_some_and(|column| !column.common.is_empty());
        self.tests.iter().any(|test| {
            (is_skewed || !matches!(test, Test::Equal(_)))
                && !test.operands().iter().all(is_literal)
        })
    }

    fn is_same(&self, other: &Restriction) -> bool {
        let is_same = |(a, b): (&Test, &Test)| {
            let (a, b) = (a.operands(), b.operands());
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.is_same(b))
        };
        Arc::ptr_eq(&self.table, &other.table)
            && (self.position, self.tests.len()) == (other.position, other.tests.len())
            && self.tests.iter().zip(&other.tests).all(is_same)
    }
}

fn is_literal(expr: &ScalarExpr) -> bool {
    matches!(unconverted(expr), ScalarExpr::Literal { .. })
}

/// True if an expression can be computed before the statement runs.
fn is_constant(expr: &ScalarExpr) -> bool {
    fn reads_no_row(expr: &ScalarExpr) -> bool {
        !matches!(expr, ScalarExpr::Column { .. })
            && !is_again(expr)
            && children(expr).into_iter().all(reads_no_row)
    }
    reads_no_row(expr) && !is_volatile(expr)
}

impl Estimator {
    /// A table that `tables` lacks counts as empty.
    pub fn new(tables: Statistics, parameters: &[Datum], eval: EvalContext) -> Estimator {
        Estimator {
            tables,
            parameters: parameters.to_vec(),
            eval,
            decides: false,
            relations: RefCell::default(),
            sensitivity: RefCell::default(),
            has_assumed: Cell::new(false),
        }
    }

    pub(super) fn take_sensitivity(&self) -> Sensitivity {
        self.sensitivity.take()
    }

    pub(super) fn add_table(&self, registers: &Range<usize>, table: &TableDescriptor) {
        let statistics = self.tables.get(&table.storage).cloned().unwrap_or_default();
        self.relations.borrow_mut().push((registers.clone(), statistics));
    }

    pub(super) fn table_rows(&self, table: &TableDescriptor) -> f64 {
        self.tables.get(&table.storage).map_or(0.0, |it| it.n_rows).max(1.0)
    }

    /// Returns the table and the position of a column that has statistics.
    fn source(&self, expr: &ScalarExpr) -> Option<(Arc<TableStatistics>, usize)> {
        let ScalarExpr::Column { position, ty } = unconverted(expr) else { return None };
        let relations = self.relations.borrow();
        let (registers, table) = relations.iter().find(|(it, _)| it.contains(position))?;
        let position = position - registers.start;
        table.column(position, ty.ty).map(|_| (table.clone(), position))
    }

    fn of_column(&self, expr: &ScalarExpr, read: fn(&ColumnStatistics) -> f64) -> Option<f64> {
        let (table, position) = self.source(expr)?;
        table.columns[position].as_ref().map(read)
    }

    pub(super) fn width(&self, expr: &ScalarExpr) -> f64 {
        self.of_column(expr, |it| it.width).unwrap_or_else(|| type_width(expr.ty().ty))
    }

    /// Returns the number of groups that some rows form.
    pub(super) fn groups(&self, keys: &[ScalarExpr], n_rows: f64) -> f64 {
        let n_values = |key| self.of_column(key, |it| it.n_distinct.max(1.0));
        let n_groups: f64 = keys.iter().map(|it| n_values(it).unwrap_or(DISTINCT_VALUES)).product();
        n_groups.min(n_rows.max(1.0))
    }

    /// Returns the value of a LIMIT or OFFSET, if it is known.
    pub(super) fn count(&self, count: Option<&ScalarExpr>) -> Option<f64> {
        let count = count.filter(|it| is_constant(it))?;
        let counts = &mut self.sensitivity.borrow_mut().counts;
        if !is_literal(count) && !counts.iter().any(|it| it.is_same(count)) {
            counts.push(count.clone());
        }
        number(self.value(count)?)
    }

    fn value(&self, expr: &ScalarExpr) -> Option<Datum> {
        evaluate(expr, &[], &self.parameters, &self.eval).ok()
    }

    fn assume(&self, share: f64) -> f64 {
        self.has_assumed.set(true);
        share
    }

    /// Returns the share of a relation's `n_rows` rows for which all terms hold.
    pub(super) fn terms_share(
        &self,
        finder: &Finder<'_>,
        terms: &[&ScalarExpr],
        n_rows: f64,
    ) -> f64 {
        let (mut share, mut conditions) = (1.0, Vec::new());
        for term in terms {
            match finder.condition(term) {
                Some(condition) => conditions.push(condition),
                None => share *= self.compound_share(finder, term, n_rows),
            }
        }
        share * self.share(&conditions.iter().collect::<Vec<_>>(), n_rows)
    }

    fn compound_share(&self, finder: &Finder<'_>, term: &ScalarExpr, n_rows: f64) -> f64 {
        let fails = |part| 1.0 - self.terms_share(finder, &[part], n_rows);
        match term {
            ScalarExpr::And(parts) => {
                self.terms_share(finder, &parts.iter().collect::<Vec<_>>(), n_rows)
            }
            ScalarExpr::Or(parts) => 1.0 - parts.iter().map(fails).product::<f64>(),
            ScalarExpr::Not(part) => fails(part),
            ScalarExpr::Call { function, args, .. } => match (comparison(function), &args[..]) {
                (Some(Comparison::NotEqual), [left, right]) => {
                    let (target, value) =
                        if (finder.is_target)(left) { (left, right) } else { (right, left) };
                    let test = Test::Equal(vec![value.clone()]);
                    let values = self.of_column(target, |it| 1.0 - it.null_share).unwrap_or(1.0);
                    (values - self.target_share(target, &[&test], n_rows)).max(0.0)
                }
                _ => self.assume(OTHER_SHARE),
            },
            _ => self.assume(OTHER_SHARE),
        }
    }

    /// Returns the share of the rows that fulfill all conditions. Columns count as independent.
    pub(super) fn share(&self, conditions: &[&Condition], n_rows: f64) -> f64 {
        let mut share = 1.0;
        for (number, Condition { target, .. }) in conditions.iter().enumerate() {
            if !conditions[..number].iter().any(|it| it.target.is_same(target)) {
                let same = conditions.iter().filter(|it| it.target.is_same(target));
                let tests: Vec<_> = same.map(|it| &it.test).collect();
                share *= self.target_share(target, &tests, n_rows);
            }
        }
        share
    }

    fn target_share(&self, target: &ScalarExpr, tests: &[&Test], n_rows: f64) -> f64 {
        let is_known = |test: &&Test| test.operands().iter().all(is_constant);
        let (known, mut unknown): (Vec<&Test>, Vec<&Test>) =
            tests.iter().copied().partition(is_known);
        let share = self.known_share(target, &known);
        if share.is_none() {
            unknown.extend(known);
        }
        let unknown = unknown.iter().map(|test| self.unknown_share(target, test, n_rows));
        (share.unwrap_or(1.0) * unknown.product::<f64>()).min(1.0)
    }

    fn known_share(&self, target: &ScalarExpr, tests: &[&Test]) -> Option<f64> {
        let (table, position) = self.source(target)?;
        let tests = tests.iter().copied().cloned().collect();
        let restriction = Restriction { table, position, tests };
        let share = restriction.share(&|expr| self.value(expr));
        let recorded = &mut self.sensitivity.borrow_mut().restrictions;
        if restriction.is_sensitive() && !recorded.iter().any(|it| it.is_same(&restriction)) {
            recorded.push(restriction);
        }
        share
    }

    /// Returns the share for a test whose values, or whose column's values, are unknown.
    fn unknown_share(&self, target: &ScalarExpr, test: &Test, n_rows: f64) -> f64 {
        let average = || {
            let assumed = || self.assume(EQUAL_SHARE.min(EQUAL_ROWS_MAX / n_rows));
            self.of_column(target, ColumnStatistics::average_share).unwrap_or_else(assumed)
        };
        // In a join, the values of the column with fewer values are assumed to occur in the other.
        let equal = |value| {
            let of_other = self.of_column(value, |it| 1.0 / it.n_distinct.max(1.0));
            average().min(of_other.unwrap_or(1.0))
        };
        match test {
            Test::Equal(values) => values.iter().map(equal).sum(),
            Test::Element(_) => self.assume(ELEMENTS * average()),
            Test::Null | Test::Like(_) | Test::StartsWith(_) => self.assume(EQUAL_SHARE),
            Test::NotNull => self.assume(1.0 - EQUAL_SHARE),
            Test::Compare(..) => self.assume(OTHER_SHARE),
        }
    }
}
