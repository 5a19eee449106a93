//! Derives column constraints from a DataFusion predicate.
//!
//! Supports comparisons of a column with a constant of its type (or another integer type), IN, =
//! ANY, BETWEEN, LIKE, `^@`, `IS [NOT] NULL`, boolean columns, and AND, OR and NOT of these.
//! Anything else may match any row.
//!
//! Comparison keys from `functions::lower` are unwrapped. They preserve equality; their order is
//! used only if it is the order of the values.

use cortex_functions::{
    lower::{self, Mark, comparison_key_argument},
    walk::Walk,
};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TableDescriptor,
    key::{KeyOrder, decode_datum},
    value::{
        Interval, Numeric,
        arrow::{arrow_type, datum_at},
    },
};
use datafusion::{
    arrow::{array::Array, datatypes::DataType},
    common::{Column, ScalarValue, tree_node::Transformed},
    logical_expr::{BinaryExpr, Expr, Operator},
};

use super::{
    domain::{Comparison, Constraint, Domain},
    indexed, scalar,
};
use crate::catalog::domain_casts::remove_markers;

/// Maximum nesting that is analyzed. Deeper parts narrow nothing.
const DEPTH_MAX: usize = 200;

/// The filters of a scan, all of which must hold, with the table's index expressions.
pub struct Filters<'a> {
    table: &'a TableDescriptor,
    /// Expressions that indexes are ordered by: stand-in position (`indexed`), type, form.
    indexed: Vec<(usize, SqlType, Expr)>,
    /// Terms, without qualifiers where that matters.
    pub(super) terms: Vec<Expr>,
}

impl<'a> Filters<'a> {
    pub fn new(table: &'a TableDescriptor, filters: &[Expr]) -> Filters<'a> {
        let form = |(position, expr): (usize, &ScalarExpr)| {
            Some((position, expr.ty().ty, over_columns(table, expr)?))
        };
        let indexed: Vec<_> = indexed::expressions(table).filter_map(form).collect();
        let is_compared = !indexed.is_empty()
            || table.indexes.iter().any(|index| index.predicate.is_some() || index.is_inverted());
        let terms = filters.iter().flat_map(|filter| flatten(filter, Operator::And));
        // Rows on which such a copy fails may be pruned, because the original condition is
        // evaluated above.
        let terms = terms.map(|term| lower::unmarked(Mark::OrFails, term).unwrap_or(term));
        let terms = terms.map(|term| if is_compared { unqualified(term) } else { term.clone() });
        Filters { table, indexed, terms: terms.collect() }
    }

    /// Returns the constraint on the rows that pass the filters.
    pub fn constraint(&self) -> Constraint {
        Constraint::all(self.terms.iter().map(|term| constraint_at(self, term, 0)).collect())
    }

    /// True if one of the filters is exactly this term.
    pub fn demand(&self, term: &ScalarExpr) -> bool {
        over_columns(self.table, term).is_some_and(|term| self.terms.contains(&term))
    }
}

impl Filters<'_> {
    /// Returns the calls that compare a key of an inverted index with constants, as they are
    /// combined by AND and OR. Every other part of the filters becomes true.
    pub fn term_condition(&self) -> ScalarExpr {
        let keys: Vec<_> = super::terms::keys(self.table)
            .filter_map(|key| Some((over_columns(self.table, &key)?, key)))
            .collect();
        ScalarExpr::And(
            self.terms.iter().map(|term| or_true(term_condition(&keys, term, 0))).collect(),
        )
    }
}

/// A conjunct that no index serves stays in its place, so that no search counts as its answer.
fn or_true(condition: Option<ScalarExpr>) -> ScalarExpr {
    condition.unwrap_or_else(|| ScalarExpr::literal(Datum::Bool(true), SqlType::Bool))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "an index serves no other expression")]
fn term_condition(keys: &[(Expr, ScalarExpr)], filter: &Expr, depth: usize) -> Option<ScalarExpr> {
    let (name, args, types): (_, Vec<&Expr>, &[SqlType]) = match filter {
        Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), .. })
            if depth < DEPTH_MAX =>
        {
            let parts =
                flatten(filter, *op).into_iter().map(|it| term_condition(keys, it, depth + 1));
            return Some(if *op == Operator::And {
                ScalarExpr::And(parts.map(or_true).collect())
            } else {
                ScalarExpr::Or(parts.collect::<Option<_>>()?)
            });
        }
        Expr::Like(like) if !like.negated && like.escape_char.is_none() => {
            ("textlike", vec![&like.expr, &like.pattern], &[SqlType::Text; 2])
        }
        Expr::ScalarFunction(call) => {
            (call.func.name(), call.args.iter().collect(), lower::argument_types(&call.func))
        }
        _ => return None,
    };
    let key =
        |arg: &Expr, ty| keys.iter().find(|it| it.0 == *arg && compare_alike(it.1.ty().ty, ty));
    let argument = |(arg, ty): (&Expr, &SqlType)| match key(arg, *ty) {
        Some((_, key)) => Some(key.clone()),
        None => Some(ScalarExpr::literal(datum(literal(arg)?.0, *ty)?, *ty)),
    };
    let args = args.into_iter().zip(types).map(argument).collect::<Option<_>>()?;
    Some(ScalarExpr::Call { function: name.to_owned(), args, ty: SqlType::Bool.into() })
}

/// A cast that keeps the bytes, such as from `text[]` to `citext[]`, leaves no node in a filter. Only
/// the type of the argument shows that it is compared differently than the key.
fn compare_alike(key: SqlType, argument: SqlType) -> bool {
    let is_text =
        |ty: SqlType| matches!(ty.element().unwrap_or(ty), SqlType::Text | SqlType::Varchar);
    key == argument || is_text(key) && is_text(argument)
}

/// An expression over the row as one over the table's columns by name.
fn over_columns(table: &TableDescriptor, expr: &ScalarExpr) -> Option<Expr> {
    let column = |position: usize| {
        let name = table.columns.get(position).map_or("", |column| column.name.as_str());
        Expr::Column(Column::new_unqualified(name))
    };
    let mut expr = expr.clone();
    remove_markers(&mut expr);
    lower::scalar(&expr, &column).ok()
}

fn unqualified(expr: &Expr) -> Expr {
    let plain = expr.clone().transform(|expr| {
        Ok(match expr {
            Expr::Column(Column { relation: Some(_), name, .. }) => {
                Transformed::yes(Expr::Column(Column::new_unqualified(name)))
            }
            Expr::Alias(alias) => Transformed::yes(*alias.expr),
            other => Transformed::no(other),
        })
    });
    plain.map_or_else(|_| expr.clone(), |plain| plain.data)
}

fn constraint_at(filters: &Filters<'_>, filter: &Expr, depth: usize) -> Constraint {
    if depth > DEPTH_MAX {
        return Constraint::everything();
    }
    known(filters, filter, depth).unwrap_or_else(Constraint::everything)
}

/// Returns the constraint of a filter, or `None` if it narrows nothing.
#[expect(clippy::wildcard_enum_match_arm, reason = "an unknown expression may be true of any row")]
fn known(filters: &Filters<'_>, filter: &Expr, depth: usize) -> Option<Constraint> {
    let deeper = |expr: &Expr| constraint_at(filters, expr, depth + 1);
    match filter {
        Expr::Alias(alias) => Some(deeper(&alias.expr)),
        Expr::Literal(ScalarValue::Boolean(Some(true)), _) => None,
        Expr::Literal(ScalarValue::Boolean(_), _) => Some(Constraint::nothing()),
        Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) => {
            Some(Constraint::all(flatten(filter, Operator::And).into_iter().map(deeper).collect()))
        }
        Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) => {
            let any = flatten(filter, Operator::Or);
            Some(Constraint::any(any.into_iter().map(deeper).collect()))
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let comparison = comparison(*op)?;
            compare(filters, left, comparison, right)
                .or_else(|| compare(filters, right, comparison.flipped(), left))
        }
        Expr::Between(between) if !between.negated => {
            let low = compare(filters, &between.expr, Comparison::GreaterOrEqual, &between.low);
            let high = compare(filters, &between.expr, Comparison::LessOrEqual, &between.high);
            let everything = Constraint::everything;
            Some(low.unwrap_or_else(everything).and(high.unwrap_or_else(everything)))
        }
        Expr::InList(list) if !list.negated => {
            let equals = |value| compare(filters, &list.expr, Comparison::Equal, value);
            Some(Constraint::any(list.list.iter().map(equals).collect::<Option<_>>()?))
        }
        Expr::Like(like)
            if !like.negated && !like.case_insensitive && like.escape_char.is_none() =>
        {
            begins(filters, &like.expr, Domain::like, &like.pattern)
        }
        Expr::ScalarFunction(call) => {
            let [left, right] = call.args.as_slice() else { return None };
            match scalar::beginning(call.func.name()) {
                Some(beginning) => begins(filters, left, beginning, right),
                None => equals_any(filters, call.func.name(), left, right),
            }
        }
        Expr::IsNull(arg) => {
            Some(Constraint::column(column(filters, arg)?.position, Domain::null()))
        }
        Expr::IsNotNull(arg) => {
            Some(Constraint::column(column(filters, arg)?.position, Domain::not_null()))
        }
        Expr::Column(_) => boolean(filters, filter, true),
        Expr::IsTrue(arg) => boolean(filters, arg, true),
        Expr::Not(arg) => boolean(filters, arg, false).or_else(|| match arg.as_ref() {
            Expr::IsNull(arg) => {
                Some(Constraint::column(column(filters, arg)?.position, Domain::not_null()))
            }
            _ => None,
        }),
        _ => None,
    }
}

/// `column LIKE 'beginning%'` and `column ^@ 'beginning'`.
fn begins(
    filters: &Filters<'_>,
    left: &Expr,
    beginning: fn(&str, SqlType) -> Domain,
    right: &Expr,
) -> Option<Constraint> {
    let column = column(filters, left)?;
    let ty = column.ty;
    let Expr::Literal(ScalarValue::Utf8(text), _) = right else { return None };
    let domain = text.as_ref().map_or_else(Domain::nothing, |text| beginning(text, ty));
    scalar::is_string(ty).then(|| Constraint::column(column.position, domain))
}

/// `column = ANY (array)` with the array known: what `lower::quantified` makes of a parameter.
fn equals_any(filters: &Filters<'_>, name: &str, left: &Expr, array: &Expr) -> Option<Constraint> {
    if scalar::comparison(name.strip_suffix("_any")?)? != Comparison::Equal {
        return None;
    }
    let column = column(filters, left)?;
    let Expr::Literal(ScalarValue::List(list), _) = array else { return None };
    if list.is_null(0) {
        return Some(Constraint::nothing());
    }
    let elements = list.value(0);
    let mut domains = Vec::with_capacity(elements.len());
    for number in 0..elements.len() {
        let element = ScalarValue::try_from_array(&elements, number).ok()?;
        let ty = column.ty;
        domains.push(match integer(&element) {
            _ if element.is_null() => continue,
            Some(value) if ty.is_integer() => integer_domain(ty, Comparison::Equal, value),
            _ => Domain::compare(Comparison::Equal, &datum(&element, ty)?, ty),
        });
    }
    Some(Constraint::column(column.position, Domain::union(domains)))
}

/// The operands of a chain of one operator, without recursion: chains are long.
fn flatten(filter: &Expr, operator: Operator) -> Vec<&Expr> {
    let (mut operands, mut rest) = (Vec::new(), vec![filter]);
    while let Some(expr) = rest.pop() {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if *op == operator => {
                rest.push(right);
                rest.push(left);
            }
            other => operands.push(other),
        }
    }
    operands
}

/// A column inside an expression, or an expression that an index is ordered by.
struct FoundColumn {
    position: usize,
    ty: SqlType,
    /// Seen through a comparison key.
    keyed: bool,
}

fn column(filters: &Filters<'_>, expr: &Expr) -> Option<FoundColumn> {
    if let Some((position, ty, _)) = filters.indexed.iter().find(|(.., form)| form == expr) {
        return Some(FoundColumn { position: *position, ty: *ty, keyed: false });
    }
    match expr {
        Expr::Alias(alias) => column(filters, &alias.expr),
        Expr::Column(name) => {
            let position = filters.table.column(&name.name)?;
            let ty = filters.table.columns.get(position)?.ty.ty;
            Some(FoundColumn { position, ty, keyed: false })
        }
        // Widening an integer keeps its value, and so the constant it is compared with.
        Expr::Cast(cast) if is_integer(cast.field.data_type()) => {
            column(filters, &cast.expr).filter(|column| column.ty.is_integer())
        }
        _ => {
            let (arg, ty) = comparison_key_argument(expr)?;
            let column = column(filters, arg).filter(|column| column.ty == ty)?;
            Some(FoundColumn { keyed: true, ..column })
        }
    }
}

fn boolean(filters: &Filters<'_>, expr: &Expr, value: bool) -> Option<Constraint> {
    let column = column(filters, expr).filter(|column| column.ty == SqlType::Bool)?;
    let domain = Domain::compare(Comparison::Equal, &Datum::Bool(value), SqlType::Bool);
    Some(Constraint::column(column.position, domain))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other operators compare nothing")]
pub(crate) fn comparison(operator: Operator) -> Option<Comparison> {
    Some(match operator {
        Operator::Eq => Comparison::Equal,
        Operator::NotEq => Comparison::NotEqual,
        Operator::Lt => Comparison::Less,
        Operator::LtEq => Comparison::LessOrEqual,
        Operator::Gt => Comparison::Greater,
        Operator::GtEq => Comparison::GreaterOrEqual,
        _ => return None,
    })
}

fn compare(
    filters: &Filters<'_>,
    left: &Expr,
    comparison: Comparison,
    right: &Expr,
) -> Option<Constraint> {
    let column = column(filters, left)?;
    let ty = column.ty;
    let (value, is_key) = literal(right)?;
    if value.is_null() {
        return Some(Constraint::nothing());
    }
    let domain = match integer(value) {
        Some(value) if ty.is_integer() => integer_domain(ty, comparison, value),
        _ if column.keyed && is_key => Domain::compare(comparison, &datum(value, ty)?, ty),
        _ if column.keyed => Domain::compare(comparison, &datum_of_key(value, ty)?, ty),
        _ => Domain::compare(arrow_comparison(comparison, ty)?, &datum(value, ty)?, ty),
    };
    Some(Constraint::column(column.position, domain))
}

/// A constant, and whether it stands inside a comparison key (which the optimizer folds away).
fn literal(expr: &Expr) -> Option<(&ScalarValue, bool)> {
    match expr {
        Expr::Literal(value, _) => Some((value, false)),
        Expr::Alias(alias) => literal(&alias.expr),
        _ => match comparison_key_argument(expr)?.0 {
            Expr::Literal(value, _) => Some((value, true)),
            _ => None,
        },
    }
}

/// Returns the value of a constant that is compared with a column of this type. An integer keeps
/// the widest type.
pub(crate) fn compared_value(value: &ScalarValue, ty: SqlType) -> Option<Datum> {
    match integer(value) {
        Some(value) if ty.is_integer() => Some(Datum::Int8(value)),
        _ => datum_of_key(value, ty).or_else(|| datum(value, ty)),
    }
}

/// A constant that represents a value of the type.
fn datum(value: &ScalarValue, ty: SqlType) -> Option<Datum> {
    if value.data_type() != arrow_type(ty) {
        return None;
    }
    datum_at(value.to_array().ok()?.as_ref(), 0, ty).ok()
}

/// The value that a folded comparison key stands for, or one equal to it.
fn datum_of_key(key: &ScalarValue, ty: SqlType) -> Option<Datum> {
    match (ty, key) {
        (SqlType::Numeric, ScalarValue::Binary(Some(bytes))) => {
            Some(Datum::Numeric(Numeric::from_key(bytes).ok()?.0))
        }
        (SqlType::Interval, ScalarValue::Decimal128(Some(micros), ..)) => {
            let micros = i64::try_from(*micros).ok()?;
            Some(Datum::Interval(Interval { months: 0, days: 0, micros }))
        }
        (
            SqlType::Jsonb | SqlType::Hstore | SqlType::Inet | SqlType::Cidr,
            ScalarValue::Binary(Some(bytes)),
        ) => Some(decode_datum(bytes, ty, KeyOrder::default()).ok()?.0),
        (SqlType::Bpchar | SqlType::Float4 | SqlType::Float8, value) => datum(value, ty),
        _ => None,
    }
}

fn is_integer(ty: &DataType) -> bool {
    matches!(ty, DataType::Int16 | DataType::Int32 | DataType::Int64)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all others are not integers")]
fn integer(value: &ScalarValue) -> Option<i64> {
    match value {
        ScalarValue::Int16(value) => value.map(i64::from),
        ScalarValue::Int32(value) => value.map(i64::from),
        ScalarValue::Int64(value) => *value,
        _ => None,
    }
}

/// Translates an Arrow comparison to key order. Arrow distinguishes values whose keys are equal
/// (1.0 and 1.00, 0 and -0, trailing spaces), so strict comparisons become inclusive. For types
/// with a different order, only equality is used.
#[expect(clippy::wildcard_enum_match_arm, reason = "unknown types narrow nothing")]
fn arrow_comparison(comparison: Comparison, ty: SqlType) -> Option<Comparison> {
    match ty {
        SqlType::Bool
        | SqlType::Int2
        | SqlType::Int4
        | SqlType::Int8
        | SqlType::Text
        | SqlType::Varchar
        | SqlType::Name
        | SqlType::Macaddr
        | SqlType::Macaddr8
        | SqlType::Bytea
        | SqlType::Date
        | SqlType::Time
        | SqlType::Timetz
        | SqlType::Money
        | SqlType::Timestamp
        | SqlType::Timestamptz
        | SqlType::Uuid
        | SqlType::Oid
        | SqlType::Regclass => Some(comparison),
        SqlType::Float4 | SqlType::Float8 | SqlType::Numeric => match comparison {
            Comparison::Less => Some(Comparison::LessOrEqual),
            Comparison::Greater => Some(Comparison::GreaterOrEqual),
            Comparison::NotEqual => None,
            same => Some(same),
        },
        SqlType::Bpchar
        | SqlType::Interval
        | SqlType::Jsonb
        | SqlType::Hstore
        | SqlType::Inet
        | SqlType::Cidr => (comparison == Comparison::Equal).then_some(comparison),
        _ => None,
    }
}

/// A comparison of an integer column with an integer of any width.
pub fn integer_domain(ty: SqlType, comparison: Comparison, value: i64) -> Domain {
    let datum = match ty {
        SqlType::Int2 => i16::try_from(value).ok().map(Datum::Int2),
        SqlType::Int4 => i32::try_from(value).ok().map(Datum::Int4),
        _ => Some(Datum::Int8(value)),
    };
    if let Some(datum) = datum {
        return Domain::compare(comparison, &datum, ty);
    }
    // The constant lies outside of the column's type: on one side of all its values.
    let holds = match comparison {
        Comparison::Equal => false,
        Comparison::NotEqual => true,
        Comparison::Less | Comparison::LessOrEqual => value > 0,
        Comparison::Greater | Comparison::GreaterOrEqual => value < 0,
    };
    if holds { Domain::not_null() } else { Domain::nothing() }
}
