//! Scalar implementations (kernels) of all functions and operators, grouped by family.
//!
//! A kernel receives exactly the argument types of its signature. The kernel of a strict function
//! never receives NULL. `registry::facts` lists the functions, and `lower` evaluates them over
//! columns.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    client::Row,
    value::{ArrayValue, Interval, record},
};

use crate::{registry::ArgType, session::EvalContext};

pub(crate) mod arithmetic;
pub(crate) mod array;
mod assign;
pub(crate) mod bits;
pub(crate) mod calendar;
mod catalogs;
mod collation;
pub(crate) mod compare;
mod cortexql;
mod crypto;
pub(crate) mod cursor;
pub(crate) mod datetime;
mod degrees;
mod domain;
mod first_revision;
pub(crate) mod formatting;
mod hashes;
pub(crate) mod hstore;
pub(crate) mod inet;
pub(crate) mod json;
mod json_fields;
pub(crate) mod macaddr;
pub(crate) mod math;
pub(crate) mod money;
mod records;
pub(crate) mod regex;
pub(crate) mod series;
mod sets;
pub(crate) mod strings;
pub(crate) mod system;
mod uuids;
mod variadic;
pub(crate) mod vector;

/// The context of a kernel call, besides its arguments.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub context: &'a EvalContext,
    pub args: &'a [SqlType],
    pub returns: SqlType,
}

pub(crate) type Result<T, E = ValueError> = std::result::Result<T, E>;

/// A scalar function's body.
pub(crate) type Kernel = fn(&Call<'_>, &[Datum]) -> Result<Datum>;

/// A set-returning function's body.
pub(crate) type SetKernel = fn(&Call<'_>, &[Datum]) -> Result<Vec<Row>>;

/// Longest string a function may make, as in Postgres.
pub(crate) const STRING_BYTES_MAX: usize = 0x3fff_ffff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Eq,
    NotEq,
    Lt,
    LtEq,
    Gt,
    GtEq,
}

/// How a signature is computed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Implementation {
    Scalar(Kernel),
    Compare(Comparison),
    /// Every element of an array against one value.
    ArrayComparison {
        all: bool,
    },
    /// A type's name called like a function.
    Cast,
    Set(SetKernel),
    /// Answered by `SessionFunctions`.
    Session,
    Aggregate,
    Window,
}

/// Finds the implementation of a function by its name and, where it has one, its operator (symbol, is prefix).
pub(crate) fn find(
    name: &str,
    args: &[ArgType],
    returns_set: bool,
    operator: Option<(&str, bool)>,
) -> Option<Implementation> {
    if returns_set {
        let set = sets::find(name).or_else(|| catalogs::find_set(name));
        return set.or_else(|| hstore::find_set(name)).map(Implementation::Set);
    }
    if let Some(comparison) = operator.and_then(|(symbol, _)| comparison(symbol)) {
        return Some(Implementation::Compare(comparison));
    }
    if system::SESSION_FUNCTIONS.contains(&name) {
        return Some(Implementation::Session);
    }
    let types = args
        .iter()
        .map(|arg| match arg {
            ArgType::Type(ty) => Some(*ty),
            _ => None,
        })
        .collect::<Vec<_>>();
    // Names and operators that other types have too.
    if types.iter().flatten().any(|ty| ty.is_vector()) {
        return vector::find(name).map(Implementation::Scalar);
    }
    if types.iter().flatten().any(|ty| ty.is_bits()) {
        return bits::find(name).map(Implementation::Scalar);
    }
    if types.iter().flatten().any(|ty| ty.is_network()) {
        return inet::find(name).or_else(|| compare::find(name)).map(Implementation::Scalar);
    }
    if types.iter().flatten().any(|ty| ty.is_macaddr()) {
        return macaddr::find(name).or_else(|| compare::find(name)).map(Implementation::Scalar);
    }
    if types.contains(&Some(SqlType::Hstore)) {
        return hstore::find(name).or_else(|| compare::find(name)).map(Implementation::Scalar);
    }
    catalogs::find(name, &types)
        .or_else(|| money::find(name))
        .or_else(|| arithmetic::find(name, operator))
        .or_else(|| math::find(name, &types))
        .or_else(|| degrees::find(name))
        .or_else(|| strings::find(name, &types))
        .or_else(|| regex::find(name))
        .or_else(|| datetime::find(name, &types))
        .or_else(|| formatting::find(name, &types))
        .or_else(|| json::find(name))
        .or_else(|| json_fields::find(name))
        .or_else(|| records::find(name))
        .or_else(|| array::find(name))
        .or_else(|| assign::find(name))
        .or_else(|| hashes::find(name))
        .or_else(|| compare::find(name))
        .or_else(|| cortexql::find(name))
        .or_else(|| cursor::find(name))
        .or_else(|| collation::find(name))
        .or_else(|| domain::find(name))
        .or_else(|| uuids::find(name))
        .or_else(|| crypto::find(name, &types))
        .or_else(|| system::find(name, &types))
        .or_else(|| hstore::find(name))
        .or_else(|| variadic::find(name))
        .map(Implementation::Scalar)
}

/// Returns the first revision of a changed function.
pub(crate) fn first_meaning(name: &str) -> Option<Implementation> {
    let kernel = strings::first_meaning(name).or_else(|| regex::first_meaning(name));
    kernel
        .or_else(|| json::first_meaning(name))
        .or_else(|| first_revision::find(name))
        .map(Implementation::Scalar)
}

fn comparison(symbol: &str) -> Option<Comparison> {
    Some(match symbol {
        "=" => Comparison::Eq,
        "<>" => Comparison::NotEq,
        "<" => Comparison::Lt,
        "<=" => Comparison::LtEq,
        ">" => Comparison::Gt,
        ">=" => Comparison::GtEq,
        _ => return None,
    })
}

/// `int4,_text`: the argument list of a signature.
pub(crate) fn arguments_text(args: &[SqlType]) -> String {
    // Functions receive an enum value as its stored string, which sorts in the type's order.
    let name = |ty: &SqlType| match ty {
        SqlType::Enum(_) => SqlType::Text.catalog_name(),
        SqlType::Array(SqlType::Enum(_)) => SqlType::Array(&SqlType::Text).catalog_name(),
        ty => ty.catalog_name(),
    };
    args.iter().map(name).collect::<Vec<_>>().join(",")
}

pub(crate) fn error<T>(kind: ValueErrorKind, message: impl Into<String>) -> Result<T> {
    Err(ValueError::new(kind, message))
}

pub(crate) fn invalid_parameter<T>(message: impl Into<String>) -> Result<T> {
    error(ValueErrorKind::InvalidParameter, message)
}

/// Returns the internal error for a value whose type does not match the signature.
fn unexpected(wanted: &str, got: &Datum) -> ValueError {
    ValueError::new(ValueErrorKind::Internal, format!("expected {wanted}, got {got:?}"))
}

/// int2, int4, int8 or an OID as an i64.
pub(crate) fn int(value: &Datum) -> Result<i64> {
    match value {
        Datum::Int2(value) => Ok(i64::from(*value)),
        Datum::Int4(value) => Ok(i64::from(*value)),
        Datum::Int8(value) => Ok(*value),
        Datum::Oid(value) => Ok(i64::from(*value)),
        Datum::Date(value) => Ok(i64::from(*value)),
        other => Err(unexpected("an integer", other)),
    }
}

pub(crate) fn int4(value: &Datum) -> Result<i32> {
    i32::try_from(int(value)?).map_err(|_| ValueError::out_of_range("integer"))
}

pub(crate) fn float(value: &Datum) -> Result<f64> {
    match value {
        Datum::Float4(value) => Ok(f64::from(*value)),
        Datum::Float8(value) => Ok(*value),
        other => Err(unexpected("a float", other)),
    }
}

pub(crate) fn numeric(value: &Datum) -> Result<&cortex_shard_api::value::Numeric> {
    match value {
        Datum::Numeric(value) => Ok(value),
        other => Err(unexpected("a numeric", other)),
    }
}

pub(crate) fn text(value: &Datum) -> Result<&str> {
    match value {
        Datum::Text(value) | Datum::Json(value) | Datum::Jsonb(value) => Ok(value),
        other => Err(unexpected("text", other)),
    }
}

pub(crate) fn bytes(value: &Datum) -> Result<&[u8]> {
    match value {
        Datum::Bytea(value) => Ok(value),
        other => Err(unexpected("bytea", other)),
    }
}

pub(crate) fn boolean(value: &Datum) -> Result<bool> {
    match value {
        Datum::Bool(value) => Ok(*value),
        other => Err(unexpected("boolean", other)),
    }
}

pub(crate) fn interval(value: &Datum) -> Result<Interval> {
    match value {
        Datum::Interval(value) => Ok(*value),
        other => Err(unexpected("an interval", other)),
    }
}

/// Microseconds of a time, timestamp or timestamptz.
pub(crate) fn micros(value: &Datum) -> Result<i64> {
    match value {
        Datum::Time(value) | Datum::Timestamp(value) | Datum::Timestamptz(value) => Ok(*value),
        other => Err(unexpected("a time", other)),
    }
}

pub(crate) fn array(value: &Datum) -> Result<&ArrayValue> {
    match value {
        Datum::Array(value) => Ok(value),
        other => Err(unexpected("an array", other)),
    }
}

pub(crate) fn make_text(text: impl Into<Box<str>>) -> Datum {
    Datum::Text(text.into())
}

/// An array of a scalar type, its first subscript 1.
pub(crate) fn make_array(element: SqlType, elements: Vec<Datum>) -> Datum {
    Datum::Array(Box::new(ArrayValue::flat(element, elements)))
}

/// An integer as the type the signature returns, or its "out of range".
pub(crate) fn make_int(value: i64, ty: SqlType) -> Result<Datum> {
    match ty {
        SqlType::Int2 => {
            i16::try_from(value).map(Datum::Int2).map_err(|_| ValueError::out_of_range("smallint"))
        }
        SqlType::Int4 => {
            i32::try_from(value).map(Datum::Int4).map_err(|_| ValueError::out_of_range("integer"))
        }
        SqlType::Int8 => Ok(Datum::Int8(value)),
        SqlType::Oid => {
            u32::try_from(value).map(Datum::Oid).map_err(|_| ValueError::out_of_range("OID"))
        }
        other => error(ValueErrorKind::Internal, format!("{} is not an integer", other.sql_name())),
    }
}

/// Formats a value with its type's output function.
pub(crate) fn output(value: &Datum, ty: SqlType, call: &Call<'_>) -> Result<String> {
    output_in(value, ty, call.context)
}

fn output_in(value: &Datum, ty: SqlType, context: &EvalContext) -> Result<String> {
    cortex_limits::poll();
    if ty.names_object() {
        return system::object_name(value, ty, context);
    }
    if let (SqlType::Array(element), Datum::Array(array)) = (ty, value)
        && element.names_object()
    {
        let name = |value: &Datum| match value {
            Datum::Null => Ok(Datum::Null),
            value => output_in(value, *element, context).map(make_text),
        };
        let elements = array.elements.iter().map(name).collect::<Result<_>>()?;
        let names = array.with_elements(SqlType::Text, elements);
        let ty = SqlType::Array(&SqlType::Text);
        return output_in(&Datum::Array(Box::new(names)), ty, context);
    }
    let mut out = String::new();
    if record::is_in(ty) {
        let name = |ty: SqlType, oid: u32| system::object_name(&Datum::Oid(oid), ty, context).ok();
        record::format(value, ty, &context.settings, &name, &mut out);
        return Ok(out);
    }
    cortex_shard_api::value::text::format(value, ty, &context.settings, &mut out);
    Ok(out)
}

/// A value cast to text: the output function's form, but true for t, char(n) without its padding, and inet with
/// the length of its network.
pub(crate) fn to_text(value: &Datum, ty: SqlType, context: &EvalContext) -> Result<String> {
    match (value, ty) {
        (Datum::Bool(value), _) => Ok(if *value { "true" } else { "false" }.to_owned()),
        (Datum::Text(value), SqlType::Bpchar) => Ok(value.trim_end_matches(' ').to_owned()),
        (Datum::Text(value), SqlType::Inet) => inet::whole_text(value),
        _ => output_in(value, ty, context),
    }
}
