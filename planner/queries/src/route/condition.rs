//! The conditions that a key can answer, and the values that each allows for its column.
//!
//! `scalar` and `predicate` recognize a `Term` in their form of expression. `constraint` evaluates
//! the terms to sets of values. Plans of the row executor (`rows`) store the terms' expressions
//! instead, because they serve all parameter values.

use cortex_row_executor::{Fitted, fit};
use cortex_shard_api::{Datum, SqlType};

use super::domain::{Comparison, Constraint, Domain};

/// Maximum nesting that is analyzed. Deeper parts narrow nothing.
pub(super) const DEPTH_MAX: usize = 200;

/// A test of one operand against expressions of type `V`.
#[derive(Clone, Debug)]
pub(crate) enum Test<V> {
    /// Equal to one of these values.
    Equal(Vec<V>),
    /// Equal to an element of this array.
    Element(V),
    Null,
    NotNull,
    Compare(Comparison, V),
    Like(V),
    StartsWith(V),
}

impl<V> Test<V> {
    /// Returns the test of LIKE or `^@`, given the name or the signature of its function.
    pub(super) fn of_prefix(function: &str, value: V) -> Option<Test<V>> {
        match function.split('(').next()? {
            "textlike" | "namelike" => Some(Test::Like(value)),
            "starts_with" => Some(Test::StartsWith(value)),
            _ => None,
        }
    }

    /// True if all matching rows have the same value.
    pub fn is_fixed(&self) -> bool {
        matches!(self, Test::Null) || matches!(self, Test::Equal(values) if values.len() == 1)
    }

    pub fn operands(&self) -> &[V] {
        match self {
            Test::Null | Test::NotNull => &[],
            Test::Equal(values) => values,
            Test::Element(it) | Test::Compare(_, it) | Test::Like(it) | Test::StartsWith(it) => {
                std::slice::from_ref(it)
            }
        }
    }
}

impl<E: Clone> Test<&E> {
    pub fn cloned(self) -> Test<E> {
        match self {
            Test::Equal(values) => Test::Equal(values.into_iter().cloned().collect()),
            Test::Element(array) => Test::Element(array.clone()),
            Test::Null => Test::Null,
            Test::NotNull => Test::NotNull,
            Test::Compare(comparison, value) => Test::Compare(comparison, value.clone()),
            Test::Like(pattern) => Test::Like(pattern.clone()),
            Test::StartsWith(start) => Test::StartsWith(start.clone()),
        }
    }
}

/// The top node of a boolean expression of type `E`.
pub(crate) enum Term<'e, E> {
    And(Vec<&'e E>),
    Or(Vec<&'e E>),
    /// A literal or a parameter.
    Constant,
    /// The operand has this truth value.
    Is(&'e E, bool),
    /// The first operand lies between the other two, inclusively.
    Between(&'e E, &'e E, &'e E),
    Test(&'e E, Test<&'e E>),
}

/// Calls `accept` with the tested operand and the test. If `accept` rejects a comparison, swaps
/// its sides: `1 < a` is a test of `a`.
pub(crate) fn either_side<'e, E, T>(
    operand: &'e E,
    test: Test<&'e E>,
    accept: impl Fn(&'e E, Test<&'e E>) -> Option<T>,
) -> Option<T> {
    let Test::Compare(comparison, other) = test else { return accept(operand, test) };
    accept(operand, test).or_else(|| accept(other, Test::Compare(comparison.flipped(), operand)))
}

/// A column, or an expression that an index is ordered by (see `indexed`).
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub position: usize,
    pub ty: SqlType,
    /// True if the condition compares as SQL does. False if it compares Arrow's representations.
    pub has_sql_order: bool,
}

/// A form of expressions over the rows of one table. A method returns `None` for an expression
/// that it does not recognize, which then narrows nothing.
pub(super) trait Form {
    type Expr;

    fn term(expr: &Self::Expr) -> Option<Term<'_, Self::Expr>>;

    fn target(&self, expr: &Self::Expr) -> Option<Target>;

    /// Returns the value of a constant boolean or string.
    fn constant(&self, expr: &Self::Expr) -> Option<Datum>;

    /// Returns `target comparison expr` as a comparison of keys that holds for at least the same
    /// rows. The value is NULL or has the target's type, except that an integer has any width.
    fn compared(
        &self,
        target: Target,
        comparison: Comparison,
        expr: &Self::Expr,
    ) -> Option<(Comparison, Datum)>;

    /// Returns the elements of a constant array, typed as by `compared`. A NULL array has none.
    fn elements(&self, target: Target, array: &Self::Expr) -> Option<Vec<Datum>>;
}

/// Returns a constraint that holds for every row for which the condition is true.
pub(super) fn constraint<F: Form>(form: &F, condition: &F::Expr) -> Constraint {
    constraint_at(form, condition, 0)
}

fn constraint_at<F: Form>(form: &F, condition: &F::Expr, depth: usize) -> Constraint {
    let deeper = |parts: Vec<&F::Expr>| -> Vec<Constraint> {
        parts.into_iter().map(|part| constraint_at(form, part, depth + 1)).collect()
    };
    let found = F::term(condition).filter(|_| depth <= DEPTH_MAX).and_then(|term| match term {
        Term::And(parts) => Some(Constraint::all(deeper(parts))),
        Term::Or(parts) => Some(Constraint::any(deeper(parts))),
        Term::Constant => {
            (!matches!(form.constant(condition)?, Datum::Bool(true))).then(Constraint::nothing)
        }
        Term::Is(operand, value) => {
            let target = form.target(operand).filter(|it| it.ty == SqlType::Bool)?;
            let domain = compare(Comparison::Equal, Datum::Bool(value), target.ty);
            Some(Constraint::column(target.position, domain))
        }
        Term::Between(operand, low, high) => {
            let low = tested(form, operand, Test::Compare(Comparison::GreaterOrEqual, low));
            let high = tested(form, operand, Test::Compare(Comparison::LessOrEqual, high));
            low.into_iter().chain(high).reduce(Constraint::and)
        }
        Term::Test(operand, test) => either_side(operand, test, |it, test| tested(form, it, test)),
    });
    found.unwrap_or_else(Constraint::everything)
}

fn tested<F: Form>(form: &F, operand: &F::Expr, test: Test<&F::Expr>) -> Option<Constraint> {
    let target = form.target(operand)?;
    let ty = target.ty;
    let compared = |comparison: Comparison, value: &F::Expr| {
        let (comparison, value) = form.compared(target, comparison, value)?;
        Some(compare(comparison, value, ty))
    };
    let begins = |value: &F::Expr, domain: fn(&str, SqlType) -> Domain| {
        // Only the keys of these types are the strings themselves.
        (is_text(ty) || ty == SqlType::Name).then_some(())?;
        match form.constant(value)? {
            Datum::Text(text) => Some(domain(&text, ty)),
            Datum::Null => Some(Domain::nothing()),
            _ => None,
        }
    };
    let domain = match test {
        Test::Equal(values) => {
            let points = values.into_iter().map(|it| compared(Comparison::Equal, it));
            Domain::union(points.collect::<Option<_>>()?)
        }
        Test::Element(array) => {
            let values = form.elements(target, array)?.into_iter();
            Domain::union(values.map(|it| compare(Comparison::Equal, it, ty)).collect())
        }
        Test::Null => Domain::null(),
        Test::NotNull => Domain::not_null(),
        Test::Compare(comparison, value) => compared(comparison, value)?,
        Test::Like(pattern) => begins(pattern, Domain::like)?,
        Test::StartsWith(start) => begins(start, Domain::prefix)?,
    };
    Some(Constraint::column(target.position, domain))
}

/// Like `Domain::compare`, but an integer may lie outside of the column's type.
fn compare(comparison: Comparison, value: Datum, ty: SqlType) -> Domain {
    use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
    let fitted = if ty.is_integer() { fit(value, ty) } else { Fitted::Value(value) };
    match (fitted, comparison) {
        (Fitted::Value(value), _) => Domain::compare(comparison, &value, ty),
        (Fitted::Above, NotEqual | Less | LessOrEqual)
        | (Fitted::Below, NotEqual | Greater | GreaterOrEqual) => Domain::not_null(),
        (Fitted::Above | Fitted::Below, _) => Domain::nothing(),
    }
}

pub(crate) fn is_text(ty: SqlType) -> bool {
    matches!(ty, SqlType::Text | SqlType::Varchar)
}

/// True if a value of one type can be converted to a key of the other.
pub(crate) fn is_comparable(left: SqlType, right: SqlType) -> bool {
    left == right || left.is_integer() && right.is_integer() || is_text(left) && is_text(right)
}
