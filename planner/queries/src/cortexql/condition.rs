//! Lowers the conditions of WHERE and FILTER.
//!
//! Document fields compare by type: number with number, text with text. Any other pair does not
//! match. jsonb equality already behaves this way. jsonb ordering also ranks values of different
//! types, so the other comparisons check the type as well.

use cortex_shard_api::SqlType;
use cortexql::{
    Span, Spanned,
    ast::{Comparison, Condition, Input, Operand, ParameterIndex, Step},
};

use super::{
    Context,
    field::{Columns, Value},
    sql::{Sql, json_string},
    storage::printed_bytes,
};
use crate::{PlanError, PlanErrorKind};

/// One side of a comparison.
enum Side {
    Value(Value),
    Text(String),
    Number(String),
    Bool(bool),
    Bytes(Vec<u8>),
    Parameter(ParameterIndex),
    Cast(ParameterIndex, SqlType),
}

/// A condition over the columns, in parentheses where it needs them.
pub(super) fn condition(
    condition: &Spanned<Condition>,
    columns: &Columns,
    context: &Context<'_>,
) -> Result<Sql, PlanError> {
    let span = condition.span;
    let side = |operand: &Spanned<Operand>| side(operand, columns, context);
    let all = |terms: &[Spanned<Condition>]| {
        let terms = terms.iter().map(|term| self::condition(term, columns, context));
        terms.collect::<Result<Vec<_>, _>>()
    };
    let not = |is_negated: bool, sql: Sql| {
        if is_negated { Sql::at(span).sql("NOT").add(&sql) } else { sql }
    };
    Ok(match &condition.node {
        Condition::Or(terms) => Sql::at(span).sql("(").list(&all(terms)?, "OR").sql(")"),
        Condition::And(terms) => Sql::at(span).sql("(").list(&all(terms)?, "AND").sql(")"),
        Condition::Not(inner) => {
            let inner = self::condition(inner, columns, context)?;
            Sql::at(span).sql("(NOT").add(&inner).sql(")")
        }
        Condition::Compare { left, operator, right } => {
            let sides = (&side(left)?, &side(right)?);
            compare(sides, *operator, (left.span, right.span), context)?
        }
        Condition::Between { operand, is_negated, low, high } => {
            let value = side(operand)?;
            let end = |end: &Spanned<Operand>, operator| {
                compare((&value, &side(end)?), operator, (operand.span, end.span), context)
            };
            let low = end(low, Comparison::GreaterOrEqual)?;
            let high = end(high, Comparison::LessOrEqual)?;
            not(*is_negated, Sql::at(span).sql("(").list([&low, &high], "AND").sql(")"))
        }
        Condition::In { operand, is_negated, list } => {
            let value = side(operand)?;
            let others = list.iter().map(|one| Ok((side(one)?, one.span)));
            let mut others = others.collect::<Result<Vec<_>, PlanError>>()?;
            others.retain(|(other, _)| !is_mismatch(&value, other, context));
            if others.is_empty() {
                return Ok(not(*is_negated, Sql::at(span).sql("false")));
            }
            let is_json = value.is_json() || others.iter().any(|(other, _)| other.is_json());
            let sql = |side: &Side, span| {
                if is_json { side.json(span, context) } else { Ok(side.plain(span)) }
            };
            let listed = others.iter().map(|(other, span)| sql(other, *span));
            let listed = listed.collect::<Result<Vec<_>, _>>()?;
            let is_in = Sql::at(span).sql("(").add(&sql(&value, operand.span)?).sql("IN (");
            not(*is_negated, is_in.list(&listed, ",").sql("))"))
        }
        Condition::Like { operand, is_negated, pattern } => {
            let value = side(operand)?;
            let pattern = match &pattern.node {
                Input::Literal(text) => Sql::at(pattern.span).text(text),
                Input::Parameter(index) => Sql::at(pattern.span).parameter(*index),
            };
            let like = |text: &Sql| Sql::at(span).add(text).sql("LIKE").add(&pattern);
            let matches = match &value {
                Side::Value(field) if field.is_json() => Sql::at(span)
                    .sql("(")
                    .add(&has_type(&field.compared(operand.span), "string", span))
                    .sql("AND")
                    .add(&like(&field.text(operand.span)))
                    .sql(")"),
                other => Sql::at(span).sql("(").add(&like(&other.plain(operand.span))).sql(")"),
            };
            not(*is_negated, matches)
        }
        Condition::IsNull { operand, is_negated } => {
            let text = match side(operand)? {
                Side::Value(value) => value.text(operand.span),
                other => other.plain(operand.span),
            };
            Sql::at(span).sql("(").add(&text).sql(if *is_negated {
                "IS NOT NULL)"
            } else {
                "IS NULL)"
            })
        }
        Condition::Exists(field) => {
            let (_, value) = columns.find(field, context)?;
            Sql::at(span).sql("(").add(&value.compared(field.span)).sql("IS NOT NULL)")
        }
    })
}

/// Returns a condition with `@>` that follows from this one, so that a GIN index can serve it.
pub(super) fn containment(
    condition: &Spanned<Condition>,
    columns: &Columns,
    context: &Context<'_>,
) -> Option<Sql> {
    let span = condition.span;
    let of = |term| containment(term, columns, context);
    let equal = |field: &Spanned<Operand>, other: &Spanned<Operand>| {
        let Side::Value(Value::Field { document, path }) = side(field, columns, context).ok()?
        else {
            return None;
        };
        let value =
            side(other, columns, context).ok().filter(|it| !matches!(it, Side::Value(_)))?;
        let wanted = path.iter().try_rfold(
            value.json(other.span, context).ok()?,
            |inner, step| match step {
                // A number also selects an element of an array.
                Step::Field(name) if name.trim().parse::<i64>().is_err() => Some(
                    Sql::at(span)
                        .sql("jsonb_set('{}', ARRAY[")
                        .text(name)
                        .sql("],")
                        .add(&inner)
                        .sql(")"),
                ),
                _ => None,
            },
        )?;
        Some(document.moved(span).sql("@>").add(&wanted))
    };
    let (parts, word): (Vec<Sql>, _) = match &condition.node {
        Condition::And(terms) => (terms.iter().filter_map(of).collect(), "AND"),
        Condition::Or(terms) => (terms.iter().map(of).collect::<Option<_>>()?, "OR"),
        Condition::In { operand, is_negated: false, list } => {
            (list.iter().map(|it| equal(operand, it)).collect::<Option<_>>()?, "OR")
        }
        Condition::Compare { left, operator: Comparison::Equal, right } => {
            return equal(left, right).or_else(|| equal(right, left));
        }
        _ => return None,
    };
    (!parts.is_empty()).then(|| Sql::at(span).sql("(").list(&parts, word).sql(")"))
}

fn side(
    operand: &Spanned<Operand>,
    columns: &Columns,
    context: &Context<'_>,
) -> Result<Side, PlanError> {
    Ok(match &operand.node {
        Operand::Field(field) => {
            let field = Spanned::new(field.clone(), operand.span);
            Side::Value(columns.find(&field, context)?.1)
        }
        Operand::Text(text) => Side::Text(text.clone()),
        Operand::Bytes(bytes) => Side::Bytes(bytes.clone()),
        Operand::Number(digits) => Side::Number(digits.clone()),
        Operand::Bool(value) => Side::Bool(*value),
        Operand::Parameter(index) => Side::Parameter(*index),
        Operand::Cast(cast) => Side::Cast(cast.index, context.cast_type(cast)?),
    })
}

fn compare(
    (left, right): (&Side, &Side),
    operator: Comparison,
    (left_span, right_span): (Span, Span),
    context: &Context<'_>,
) -> Result<Sql, PlanError> {
    let word = match operator {
        Comparison::Equal => "=",
        Comparison::NotEqual => "<>",
        Comparison::Less => "<",
        Comparison::LessOrEqual => "<=",
        Comparison::Greater => ">",
        Comparison::GreaterOrEqual => ">=",
    };
    if let (Side::Text(text), other) | (other, Side::Text(text)) = (left, right)
        && other.is_literal()
    {
        let error = PlanError::new(
            PlanErrorKind::InvalidParameterValue,
            format!("the text \"{text}\" is compared with another constant"),
        );
        return Err(error
            .with_hint(format!(
                "Columns are written without quotes; a field of the document is JSON(\"$.{text}\")."
            ))
            .at(context.position(left_span)));
    }
    if is_mismatch(left, right, context) || is_mismatch(right, left, context) {
        return Ok(Sql::at(left_span).sql("false"));
    }
    let compared = |a: &Sql, b: &Sql| Sql::at(left_span).sql("(").add(a).sql(word).add(b);
    if !left.is_json() && !right.is_json() {
        return Ok(compared(&left.plain(left_span), &right.plain(right_span)).sql(")"));
    }
    let (a, b) = (left.json(left_span, context)?, right.json(right_span, context)?);
    let compared = compared(&a, &b);
    if operator == Comparison::Equal {
        return Ok(compared.sql(")"));
    }
    if let Some(other_end) = other_end(left, operator, right) {
        return Ok(compared.sql("AND").add(&a).sql(other_end).sql(")"));
    }
    let same_type = match (left.json_type(), right.json_type()) {
        (_, Some(ty)) => has_type(&a, ty, right_span),
        (Some(ty), _) => has_type(&b, ty, left_span),
        (None, None) => {
            let type_of = |json| Sql::at(left_span).sql("jsonb_typeof(").add(json).sql(")");
            type_of(&a).sql("=").add(&type_of(&b))
        }
    };
    Ok(compared.sql("AND").add(&same_type).sql(")"))
}

/// True if a text column is compared with a number or a boolean, which never matches.
fn is_mismatch(column: &Side, other: &Side, context: &Context<'_>) -> bool {
    let ty = match other {
        Side::Number(_) | Side::Bool(_) => Some(SqlType::Numeric),
        Side::Parameter(index) => context.parameter(*index),
        Side::Cast(_, ty) => Some(*ty),
        Side::Value(_) | Side::Text(_) | Side::Bytes(_) => None,
    };
    let is_other = |ty: SqlType| ty.is_integer() || NUMBERS_AND_BOOL.contains(&ty);
    matches!(column, Side::Value(Value::Text(_))) && ty.is_some_and(is_other)
}

const NUMBERS_AND_BOOL: [SqlType; 4] =
    [SqlType::Numeric, SqlType::Float4, SqlType::Float8, SqlType::Bool];

/// Returns the limit of the other side's type in jsonb order: null, text, numbers, booleans. With
/// both limits, an index can be used.
fn other_end(field: &Side, operator: Comparison, constant: &Side) -> Option<&'static str> {
    use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
    match (field, operator, constant) {
        (Side::Value(_), Greater | GreaterOrEqual, Side::Number(_)) => Some("< 'false'::jsonb"),
        (Side::Value(_), Less | LessOrEqual, Side::Text(_)) => Some("> 'null'::jsonb"),
        _ => None,
    }
}

fn has_type(json: &Sql, ty: &'static str, span: Span) -> Sql {
    Sql::at(span).sql("jsonb_typeof(").add(json).sql(") =").text(ty)
}

impl Side {
    fn is_json(&self) -> bool {
        matches!(self, Side::Value(value) if value.is_json())
    }

    fn is_literal(&self) -> bool {
        matches!(self, Side::Text(_) | Side::Number(_) | Side::Bool(_) | Side::Bytes(_))
    }

    /// Returns the result of `jsonb_typeof`, if it is known.
    fn json_type(&self) -> Option<&'static str> {
        match self {
            Side::Text(_) => Some("string"),
            Side::Number(_) => Some("number"),
            Side::Bool(_) => Some("boolean"),
            Side::Value(_) | Side::Bytes(_) | Side::Parameter(_) | Side::Cast(..) => None,
        }
    }

    /// As a value of SQL. Text and bytes take the type of what they are compared with.
    fn plain(&self, span: Span) -> Sql {
        let sql = Sql::at(span);
        match self {
            Side::Value(value) => value.compared(span),
            Side::Text(text) => sql.text(text),
            Side::Bytes(bytes) => sql.text(printed_bytes(bytes)),
            Side::Number(digits) => sql.number(digits),
            Side::Bool(value) => sql.sql(if *value { "true" } else { "false" }),
            Side::Parameter(index) => sql.parameter(*index),
            Side::Cast(index, ty) => sql.cast(*index, *ty),
        }
    }

    /// As jsonb.
    fn json(&self, span: Span, context: &Context<'_>) -> Result<Sql, PlanError> {
        let sql = Sql::at(span);
        let literal = |text: String| Sql::at(span).text(text).sql("::jsonb");
        Ok(match self {
            Side::Value(value) if value.is_json() => value.compared(span),
            Side::Value(value) => sql.sql("to_jsonb(").add(&value.compared(span)).sql(")"),
            Side::Text(text) => literal(json_string(text)),
            Side::Number(digits) => literal(digits.clone()),
            Side::Bool(value) => literal(value.to_string()),
            Side::Parameter(index) => context.json_parameter(*index, span),
            Side::Cast(index, ty) => sql.sql("to_jsonb(").cast(*index, *ty).sql(")"),
            Side::Bytes(_) => {
                return Err(PlanError::new(
                    PlanErrorKind::DatatypeMismatch,
                    "cannot compare a document field with bytes",
                )
                .with_hint("Compare with text, a number, true or false.")
                .at(context.position(span)));
            }
        })
    }
}
