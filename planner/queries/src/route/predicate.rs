//! Recognizes conditions in the filters of a DataFusion scan.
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
    condition::{self, DEPTH_MAX, Form, Target, Term, Test},
    domain::{Comparison, Constraint},
    indexed, scalar,
};
use crate::catalog::domain_casts::remove_markers;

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
        Constraint::all(self.terms.iter().map(|term| condition::constraint(self, term)).collect())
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
    key == argument || cortex_functions::terms::are_both_text(key, argument)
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

impl Form for Filters<'_> {
    type Expr = Expr;

    #[expect(clippy::wildcard_enum_match_arm, reason = "other expressions may be true of any row")]
    fn term(expr: &Expr) -> Option<Term<'_, Expr>> {
        Some(match expr {
            Expr::Alias(alias) => Term::And(vec![&*alias.expr]),
            Expr::Literal(ScalarValue::Boolean(_), _) => Term::Constant,
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
                Operator::And => Term::And(flatten(expr, *op)),
                Operator::Or => Term::Or(flatten(expr, *op)),
                _ => Term::Test(&**left, Test::Compare(comparison(*op)?, &**right)),
            },
            Expr::Between(it) if !it.negated => Term::Between(&*it.expr, &*it.low, &*it.high),
            Expr::InList(it) if !it.negated => {
                Term::Test(&*it.expr, Test::Equal(it.list.iter().collect()))
            }
            Expr::Like(it) if !it.negated && !it.case_insensitive && it.escape_char.is_none() => {
                Term::Test(&*it.expr, Test::Like(&*it.pattern))
            }
            Expr::ScalarFunction(call) => {
                let [left, right] = call.args.as_slice() else { return None };
                let name = call.func.name();
                // `lower::quantified` names `op ANY (array)` after the comparison.
                match name.strip_suffix("_any").and_then(scalar::comparison) {
                    Some(Comparison::Equal) => Term::Test(left, Test::Element(right)),
                    _ => Term::Test(left, Test::of_prefix(name, right)?),
                }
            }
            Expr::IsNull(arg) => Term::Test(&**arg, Test::Null),
            Expr::IsNotNull(arg) => Term::Test(&**arg, Test::NotNull),
            Expr::Column(_) => Term::Is(expr, true),
            Expr::IsTrue(arg) => Term::Is(&**arg, true),
            Expr::Not(arg) => match &**arg {
                Expr::IsNull(arg) => Term::Test(&**arg, Test::NotNull),
                arg => Term::Is(arg, false),
            },
            _ => return None,
        })
    }

    fn target(&self, expr: &Expr) -> Option<Target> {
        let found = |position, ty| Some(Target { position, ty, has_sql_order: false });
        if let Some((position, ty, _)) = self.indexed.iter().find(|(.., form)| form == expr) {
            return found(*position, *ty);
        }
        match expr {
            Expr::Alias(alias) => self.target(&alias.expr),
            Expr::Column(name) => {
                let position = self.table.column(&name.name)?;
                found(position, self.table.columns.get(position)?.ty.ty)
            }
            // Widening an integer keeps its value, and so the constant it is compared with.
            Expr::Cast(cast) if is_integer(cast.field.data_type()) => {
                self.target(&cast.expr).filter(|it| it.ty.is_integer())
            }
            _ => {
                let (arg, ty) = comparison_key_argument(expr)?;
                Some(Target { has_sql_order: true, ..self.target(arg).filter(|it| it.ty == ty)? })
            }
        }
    }

    fn constant(&self, expr: &Expr) -> Option<Datum> {
        let value = match expr {
            Expr::Literal(ScalarValue::Boolean(value), _) => value.map(Datum::Bool),
            Expr::Literal(ScalarValue::Utf8(text), _) => {
                text.as_deref().map(|text| Datum::Text(text.into()))
            }
            _ => return None,
        };
        Some(value.unwrap_or(Datum::Null))
    }

    fn compared(
        &self,
        Target { ty, has_sql_order, .. }: Target,
        comparison: Comparison,
        expr: &Expr,
    ) -> Option<(Comparison, Datum)> {
        let (value, is_key) = literal(expr)?;
        Some(match integer(value) {
            _ if value.is_null() => (comparison, Datum::Null),
            Some(value) if ty.is_integer() => (comparison, Datum::Int8(value)),
            _ if has_sql_order && is_key => (comparison, datum(value, ty)?),
            _ if has_sql_order => (comparison, datum_of_key(value, ty)?),
            _ => (arrow_comparison(comparison, ty)?, datum(value, ty)?),
        })
    }

    fn elements(&self, target: Target, array: &Expr) -> Option<Vec<Datum>> {
        let Expr::Literal(ScalarValue::List(list), _) = array else { return None };
        if list.is_null(0) {
            return Some(Vec::new());
        }
        let elements = list.value(0);
        let element = |number| {
            let element = ScalarValue::try_from_array(&elements, number).ok()?;
            match integer(&element) {
                _ if element.is_null() => Some(Datum::Null),
                Some(value) if target.ty.is_integer() => Some(Datum::Int8(value)),
                _ => datum(&element, target.ty),
            }
        };
        (0..elements.len()).map(element).collect()
    }
}

/// The operands of a chain of one operator, without recursion: chains are long.
pub(super) fn flatten(filter: &Expr, operator: Operator) -> Vec<&Expr> {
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
            SqlType::Jsonb
            | SqlType::Hstore
            | SqlType::Inet
            | SqlType::Cidr
            | SqlType::PgLsn
            | SqlType::Ltree
            | SqlType::Range(_)
            | SqlType::Xid8,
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
        | SqlType::PgLsn
        | SqlType::Xid8
        | SqlType::Cidr => (comparison == Comparison::Equal).then_some(comparison),
        _ => None,
    }
}
