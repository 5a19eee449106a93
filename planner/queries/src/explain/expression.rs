//! Prints expressions as a user would write them, without column positions or internal value
//! formats.

use std::{collections::HashMap, fmt, sync::Arc};

use cortex_functions::{
    collation::{Collation, of_key},
    condition::{Condition, Use},
    lower::{argument_types, comparison_key_argument, is_outer_value},
    quoting::{quote_identifier, quote_literal},
};
use cortex_shard_api::{
    Datum, SqlType,
    key::{KeyOrder, decode_datum},
    value::{Numeric, ValueSettings, arrow::datum_at, arrow::nearest_type, text},
};
use datafusion::{
    common::ScalarValue,
    logical_expr::{Expr, Operator, ScalarUDF},
    physical_expr::{
        PhysicalExpr, PhysicalSortExpr, ScalarFunctionExpr,
        expressions::{
            BinaryExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, LikeExpr, Literal,
            NotExpr,
        },
    },
};

/// Maximum characters of one expression, to keep plan lines readable.
const CHARS_MAX: usize = 300;

/// Maps the binder's names of computed columns (`aggregate#3`) to their expressions.
pub type Names = HashMap<String, String>;

/// Prints an expression.
pub fn expression(expr: &Arc<dyn PhysicalExpr>, names: &Names) -> String {
    let text = operand(expr, 0, names);
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// Prints sort keys: `amount DESC, id ASC`.
pub fn order<'a>(keys: impl IntoIterator<Item = &'a PhysicalSortExpr>, names: &Names) -> String {
    let key = |key: &PhysicalSortExpr| {
        let direction = if key.options.descending { "DESC" } else { "ASC" };
        let nulls = match (key.options.descending, key.options.nulls_first) {
            (false, true) => " NULLS FIRST",
            (true, false) => " NULLS LAST",
            _ => "",
        };
        format!("{} {direction}{nulls}", expression(&key.expr, names))
    };
    list(keys.into_iter().map(key))
}

/// Prints a list: `[a, b]`.
pub fn list(items: impl IntoIterator<Item = String>) -> String {
    let items: Vec<String> = items.into_iter().collect();
    format!("[{}]", items.join(", "))
}

/// Returns a column's expression, or its name without the part that makes it unique
/// (`Binder::fresh`).
pub fn name(name: &str, names: &Names) -> String {
    if let Some(known) = names.get(name) {
        return known.clone();
    }
    match name.rsplit_once('#') {
        Some((shown, number)) if number.bytes().all(|byte| byte.is_ascii_digit()) => {
            shown.to_owned()
        }
        _ => name.to_owned(),
    }
}

fn operand(expr: &Arc<dyn PhysicalExpr>, precedence: u8, names: &Names) -> String {
    if let Some(column) = expr.downcast_ref::<Column>() {
        return name(column.name(), names);
    }
    if let Some(literal) = expr.downcast_ref::<Literal>() {
        return constant(literal.value());
    }
    if let Some(condition) = expr.downcast_ref::<Condition>() {
        let whole = condition.whole();
        return match condition.usage() {
            Use::Copy => format!("({} OR it fails)", operand(whole, 0, names)),
            Use::Value | Use::Filter => operand(whole, precedence, names),
        };
    }
    if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
        let own = binary.op().precedence();
        let left = compared(binary.left(), binary.right(), own, names);
        let right = compared(binary.right(), binary.left(), own + 1, names);
        let text = format!("{left} {} {right}", operator(*binary.op()));
        return if own < precedence { format!("({text})") } else { text };
    }
    if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
        return function(call, precedence, names);
    }
    if let Some(is_null) = expr.downcast_ref::<IsNullExpr>() {
        return format!("{} IS NULL", operand(is_null.arg(), u8::MAX, names));
    }
    if let Some(is_not_null) = expr.downcast_ref::<IsNotNullExpr>() {
        return format!("{} IS NOT NULL", operand(is_not_null.arg(), u8::MAX, names));
    }
    if let Some(not) = expr.downcast_ref::<NotExpr>() {
        return format!("NOT {}", operand(not.arg(), u8::MAX, names));
    }
    if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        let ty = nearest_type(cast.cast_type());
        return format!("{}::{}", operand(cast.expr(), u8::MAX, names), ty.sql_name());
    }
    if let Some(member) = expr.downcast_ref::<InListExpr>() {
        let items = member.list().iter().map(|item| compared(item, member.expr(), 0, names));
        let items: Vec<String> = items.collect();
        let not = if member.negated() { "NOT " } else { "" };
        return format!(
            "{} {not}IN ({})",
            operand(member.expr(), u8::MAX, names),
            items.join(", ")
        );
    }
    if let Some(like) = expr.downcast_ref::<LikeExpr>() {
        let not = if like.negated() { "NOT " } else { "" };
        let word = if like.case_insensitive() { "ILIKE" } else { "LIKE" };
        let (subject, pattern) =
            (operand(like.expr(), 5, names), operand(like.pattern(), 5, names));
        return format!("{subject} {not}{word} {pattern}");
    }
    AsSql(expr.as_ref()).to_string()
}

/// Prints one side of a comparison. A constant next to a comparison key is also a key, and is shown
/// as its value.
fn compared(
    expr: &Arc<dyn PhysicalExpr>,
    other: &Arc<dyn PhysicalExpr>,
    precedence: u8,
    names: &Names,
) -> String {
    let constant = expr.downcast_ref::<Literal>().and_then(|literal| {
        let call = other.downcast_ref::<ScalarFunctionExpr>()?;
        if let (Some(_), ScalarValue::Binary(Some(key))) = (collated(call), literal.value()) {
            return of_key(key).map(quote_literal);
        }
        key_constant(literal.value(), comparison_key_type(call.fun())?)
    });
    constant.unwrap_or_else(|| operand(expr, precedence, names))
}

/// A constant comparison key of a type whose keys are bytes.
fn key_constant(value: &ScalarValue, ty: SqlType) -> Option<String> {
    let ScalarValue::Binary(Some(bytes)) = value else { return None };
    if ty == SqlType::Numeric {
        return None;
    }
    let (datum, length) = decode_datum(bytes, ty, KeyOrder::default()).ok()?;
    (length == bytes.len()).then(|| quoted_datum(&datum, ty))
}

/// Prints an expression in DataFusion's own format.
struct AsSql<'a>(&'a dyn PhysicalExpr);

impl fmt::Display for AsSql<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_sql(f)
    }
}

fn operator(operator: Operator) -> String {
    match operator {
        Operator::NotEq => "<>".to_owned(),
        other => other.to_string(),
    }
}

fn function(call: &ScalarFunctionExpr, precedence: u8, names: &Names) -> String {
    if is_outer_value(call.fun()) {
        return name(call.fun().name(), names);
    }
    if let [arg] = call.args()
        && comparison_key_type(call.fun()).is_some()
    {
        return operand(arg, precedence, names);
    }
    // The value whose key an aggregate gave.
    if let ("cortex_collated_text", [key]) = (call.fun().name(), call.args()) {
        return operand(key, precedence, names);
    }
    // The weights of the words would tell of rows that the role cannot read.
    if let (cortex_functions::terms::bm25::DISTANCE, [document, _]) =
        (call.fun().name(), call.args())
    {
        return format!("bm25({})", operand(document, 0, names));
    }
    if let Some((value, collation)) = collated(call) {
        let value = operand(value, u8::MAX, names);
        return format!("{value} COLLATE {}", quote_identifier(&collation.id()));
    }
    let types = argument_types(call.fun());
    let argument = |(n, arg): (usize, &Arc<dyn PhysicalExpr>)| match (
        arg.downcast_ref::<Literal>(),
        types.get(n),
    ) {
        (Some(literal), Some(ty)) if ty.is_vector() || ty.is_bits() => {
            quoted(literal.value(), *ty).unwrap_or_else(|| constant(literal.value()))
        }
        _ => operand(arg, 0, names),
    };
    // The last arguments of a compiled function are its settings and its program.
    let n_hidden = if call.fun().name() == cortex_functions::compiled::NAME { 2 } else { 0 };
    let shown = call.args().iter().take(call.args().len().saturating_sub(n_hidden));
    let args: Vec<String> = shown.enumerate().map(argument).collect();
    if let ([_], Some(ty)) = (args.as_slice(), call.fun().name().strip_prefix("cast_")) {
        return format!("{}::{ty}", operand(&call.args()[0], u8::MAX, names));
    }
    format!("{}({})", call.fun().name(), args.join(", "))
}

/// Returns the string and the collation of a collation key call.
fn collated(call: &ScalarFunctionExpr) -> Option<(&Arc<dyn PhysicalExpr>, Collation)> {
    let [value, collation] = call.args() else { return None };
    let ScalarValue::Utf8(Some(name)) = collation.downcast_ref::<Literal>()?.value() else {
        return None;
    };
    let is_key = call.fun().name() == "cortex_collation_key";
    Collation::from_id(name).filter(|_| is_key).map(|it| (value, it))
}

pub(super) fn comparison_key_type(function: &ScalarUDF) -> Option<SqlType> {
    let call = function.call(vec![Expr::Literal(ScalarValue::Null, None)]);
    comparison_key_argument(&call).map(|(_, ty)| ty)
}

/// A constant as a literal of its type.
fn quoted(value: &ScalarValue, ty: SqlType) -> Option<String> {
    let datum = datum_at(value.to_array().ok()?.as_ref(), 0, ty).ok()?;
    (!datum.is_null()).then(|| quoted_datum(&datum, ty))
}

fn quoted_datum(datum: &Datum, ty: SqlType) -> String {
    let mut text = String::new();
    text::format(datum, ty, &ValueSettings::default(), &mut text);
    format!("'{}'", text.replace('\'', "''"))
}

/// Prints a constant. Binary is more often numeric than bytea, and its encoding shows which.
fn constant(value: &ScalarValue) -> String {
    if value.is_null() {
        return "NULL".to_owned();
    }
    if let ScalarValue::Binary(Some(bytes)) = value {
        let whole = Numeric::from_sortable(bytes);
        let key = || Numeric::from_key(bytes).ok().filter(|(_, n)| *n == bytes.len());
        if let Some(number) = whole.ok().or_else(|| key().map(|(number, _)| number)) {
            return number.to_string();
        }
    }
    let ty = nearest_type(&value.data_type());
    let array = value.to_array().ok();
    let Some(datum) = array.and_then(|array| datum_at(array.as_ref(), 0, ty).ok()) else {
        return value.to_string();
    };
    let mut text = String::new();
    text::format(&datum, ty, &ValueSettings::default(), &mut text);
    if ty.is_number() || ty.is_oid_like() || ty == SqlType::Bool {
        text
    } else {
        format!("'{}'", text.replace('\'', "''"))
    }
}
