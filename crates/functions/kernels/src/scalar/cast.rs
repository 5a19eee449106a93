//! Casts of single values between all types.

use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueError, ValueErrorKind,
    value::{
        ArrayValue, Interval, Numeric, ValueSettings,
        range::RangeValue,
        row_type::RowTypeId,
        text::{NAME_LEN_MAX, apply_typmod, parse, parse_for, single_byte},
    },
};

use crate::{
    kernels::{
        bits,
        calendar::{DAY_MICROS, date_out_of_range, midnight},
        counter, cube, datetime, hstore, inet, macaddr, money, object_names, output, values,
        vector,
    },
    session::EvalContext,
};

pub(crate) type Result<T, E = ValueError> = std::result::Result<T, E>;

/// A cast of one value, `explicit` as in `ScalarExpr::Cast`. A literal of type unknown is read by the target's input function.
pub fn cast(
    value: Datum,
    from: TypeMod,
    to: TypeMod,
    explicit: bool,
    context: &EvalContext,
) -> Result<Datum> {
    if matches!(value, Datum::Null) {
        return Ok(Datum::Null);
    }
    // Sums and comparisons widen an integer for every row.
    if let (Datum::Int4(value), SqlType::Int4, SqlType::Int8) = (&value, from.ty, to.ty) {
        return Ok(Datum::Int8(i64::from(*value)));
    }
    if from != to && RowTypeId::of(to).is_some() {
        return cortex_limits::guard(|| {
            super::rows::to_row_type(value, from, to, explicit, context)
        })?;
    }
    if from.ty.is_integer() && to.ty == SqlType::Bit {
        return bits::from_integer(&value, to);
    }
    let value = match (&value, to.ty) {
        // The type's fields give the unit of a bare number in a literal. In a value of a string
        // type it counts seconds, as in PostgreSQL.
        (Datum::Text(text), SqlType::Interval) if from.ty == SqlType::Unknown => {
            parse_for(to, text, &context.settings)?
        }
        _ => cortex_limits::guard(|| cast_value(value, from.ty, to.ty, explicit, context))??,
    };
    if to.typmod < 0 || from == to {
        return Ok(value);
    }
    apply_typmod(value, to, explicit)
}

/// A cast without modifiers.
pub fn cast_value(
    value: Datum,
    from: SqlType,
    to: SqlType,
    explicit: bool,
    context: &EvalContext,
) -> Result<Datum> {
    if from == to || matches!(value, Datum::Null) {
        return Ok(value);
    }
    if let (SqlType::Array(_), Datum::Array(array)) = (to, &value) {
        return cast_elements(array, to, explicit, context);
    }
    if to.is_string() || to == SqlType::Unknown {
        if let (SqlType::Int4, SqlType::Char, Datum::Int4(code)) = (from, to, &value) {
            return integer_to_char(*code);
        }
        // These two take what a value prints.
        if from == SqlType::Inet && matches!(to, SqlType::Name | SqlType::Char) {
            return Ok(string(values::text(&value)?.to_owned(), to));
        }
        return Ok(string(output::to_text(&value, from, context)?, to));
    }
    if from.is_string() || from == SqlType::Unknown {
        let text = values::text(&value)?;
        if from == SqlType::Char && to == SqlType::Int4 {
            return Ok(Datum::Int4(i32::from(single_byte::to_byte(text) as i8)));
        }
        let text = if from == SqlType::Bpchar { text.trim_end_matches(' ') } else { text };
        return parse_text(text, to, context);
    }
    if let Some(cast) = vector::cast(&value, to) {
        return cast;
    }
    if let Some(cast) = hstore::cast(&value, from, to) {
        return cast;
    }
    if let Some(cast) = macaddr::cast(&value, from, to) {
        return cast;
    }
    if let Some(cast) = counter::cast(&value, from, to) {
        return cast;
    }
    if let Some(cast) = cube::cast(&value, from, to) {
        return cast;
    }
    if let Some(cast) = inet::cast(&value, from, to) {
        return cast;
    }
    if let Some(cast) = money::cast(&value, to) {
        return cast;
    }
    match &value {
        Datum::Range(range) if to.is_range() => {
            Ok(RangeValue { is_multirange: true, spans: range.spans.clone() }.into())
        }
        Datum::Bit(_) if to.is_bits() => Ok(value),
        Datum::Bit(bits) if to.is_integer() => bits::to_integer(bits, to),
        Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) | Datum::Oid(_) => {
            from_integer(values::int(&value)?, from, to)
        }
        Datum::Float4(_) | Datum::Float8(_) => from_float(values::float(&value)?, from, to),
        Datum::Numeric(number) => from_numeric(number, from, to),
        Datum::Bool(flag) if to == SqlType::Int4 => Ok(Datum::Int4(i32::from(*flag))),
        Datum::Json(text) if to == SqlType::Jsonb => parse(SqlType::Jsonb, text, &context.settings),
        Datum::Jsonb(text) if to == SqlType::Json => Ok(Datum::Json(text.clone())),
        Datum::Jsonb(text) => from_jsonb(text, from, to, context),
        Datum::Date(_)
        | Datum::Time(_)
        | Datum::Timetz(_)
        | Datum::Timestamp(_)
        | Datum::Timestamptz(_)
        | Datum::Interval(_) => between_times(&value, from, to, context),
        _ => cannot_cast(from, to),
    }
}

fn cannot_cast(from: SqlType, to: SqlType) -> Result<Datum> {
    Err(ValueError::new(
        ValueErrorKind::TypeMismatch,
        format!("cannot cast type {} to {}", from.sql_name(), to.sql_name()),
    ))
}

fn cast_elements(
    array: &ArrayValue,
    to: SqlType,
    explicit: bool,
    context: &EvalContext,
) -> Result<Datum> {
    let element = to.element().unwrap_or(array.element);
    let elements = array
        .elements
        .iter()
        .map(|value| cast_value(value.clone(), array.element, element, explicit, context))
        .collect::<Result<Vec<_>>>()?;
    Ok(Datum::Array(Box::new(array.with_elements(element, elements))))
}

/// Text as one of the string types.
fn string(text: String, to: SqlType) -> Datum {
    match to {
        SqlType::Name if text.len() > NAME_LEN_MAX => {
            let mut end = NAME_LEN_MAX;
            while !text.is_char_boundary(end) {
                end -= 1;
            }
            Datum::Text(text[..end].into())
        }
        SqlType::Char => single_byte::parse(&text),
        _ => Datum::Text(text.into()),
    }
}

fn integer_to_char(code: i32) -> Result<Datum> {
    let byte = i8::try_from(code).map_err(|_| ValueError::out_of_range("\"char\""))?;
    Ok(single_byte::from_byte(byte as u8))
}

fn parse_text(text: &str, to: SqlType, context: &EvalContext) -> Result<Datum> {
    if to.names_object() {
        return object_names::object_by_name(text, to, context);
    }
    if let SqlType::Array(element) = to
        && element.names_object()
        && let Datum::Array(names) = parse(SqlType::Array(&SqlType::Text), text, &context.settings)?
    {
        let object = |name: &Datum| match name {
            Datum::Text(name) => object_names::object_by_name(name, *element, context),
            _ => Ok(Datum::Null),
        };
        let elements = names.elements.iter().map(object).collect::<Result<_>>()?;
        return Ok(Datum::Array(Box::new(names.with_elements(*element, elements))));
    }
    parse(to, text, &context.settings)
}

fn from_integer(value: i64, from: SqlType, to: SqlType) -> Result<Datum> {
    match to {
        SqlType::Float4 => Ok(Datum::Float4(value as f32)),
        SqlType::Float8 => Ok(Datum::Float8(value as f64)),
        SqlType::Numeric => Ok(Datum::Numeric(Numeric::from_i64(value))),
        SqlType::Bool if from == SqlType::Int4 => Ok(Datum::Bool(value != 0)),
        // int4 and oid are the same four bytes.
        SqlType::Int4 if from.is_oid_like() => Ok(Datum::Int4(value as u32 as i32)),
        to if to.is_oid_like() => match from {
            SqlType::Int2 | SqlType::Int4 => Ok(Datum::Oid(value as i32 as u32)),
            _ => u32::try_from(value).map(Datum::Oid).map_err(|_| ValueError::out_of_range("OID")),
        },
        to if to.is_integer() => values::make_int(value, to),
        _ => cannot_cast(from, to),
    }
}

fn from_float(value: f64, from: SqlType, to: SqlType) -> Result<Datum> {
    match to {
        SqlType::Float8 => Ok(Datum::Float8(value)),
        SqlType::Float4 => {
            let narrow = value as f32;
            let lost = if narrow.is_infinite() && value.is_finite() {
                "overflow"
            } else if narrow == 0.0 && value != 0.0 {
                "underflow"
            } else {
                return Ok(Datum::Float4(narrow));
            };
            Err(ValueError::new(ValueErrorKind::OutOfRange, format!("value out of range: {lost}")))
        }
        SqlType::Numeric if from == SqlType::Float4 => {
            Ok(Datum::Numeric(Numeric::from_f32(value as f32)))
        }
        SqlType::Numeric => Ok(Datum::Numeric(Numeric::from_f64(value))),
        to if to.is_integer() => {
            let rounded = value.round_ties_even();
            let limit = match to {
                SqlType::Int2 => 32_768.0,
                SqlType::Int4 => 2_147_483_648.0,
                _ => 9_223_372_036_854_775_808.0,
            };
            if rounded.is_nan() || rounded < -limit || rounded >= limit {
                return Err(ValueError::out_of_range(to.sql_name()));
            }
            values::make_int(rounded as i64, to)
        }
        _ => cannot_cast(from, to),
    }
}

fn from_numeric(value: &Numeric, from: SqlType, to: SqlType) -> Result<Datum> {
    match to {
        SqlType::Float8 => match value.to_f64() {
            // Beyond a double's range, or an infinity or zero that it is: the input function tells, as in Postgres.
            float if float.is_infinite() || float == 0.0 => {
                parse(to, &value.to_string(), &ValueSettings::default())
            }
            float => Ok(Datum::Float8(float)),
        },
        SqlType::Float4 => from_float(value.to_f64(), SqlType::Float8, SqlType::Float4),
        to if to.is_integer() => {
            let special = value.to_string();
            match special.as_str() {
                "NaN" => {
                    return Err(ValueError::new(
                        ValueErrorKind::Unsupported,
                        format!("cannot convert NaN to {}", to.sql_name()),
                    ));
                }
                "Infinity" | "-Infinity" => {
                    return Err(ValueError::new(
                        ValueErrorKind::Unsupported,
                        format!("cannot convert infinity to {}", to.sql_name()),
                    ));
                }
                _ => {}
            }
            let whole = value.to_i64().map_err(|_| ValueError::out_of_range(to.sql_name()))?;
            values::make_int(whole, to)
        }
        _ => cannot_cast(from, to),
    }
}

/// Numbers and booleans inside jsonb become themselves, everything else is refused.
fn from_jsonb(text: &str, from: SqlType, to: SqlType, context: &EvalContext) -> Result<Datum> {
    let kind = match text.as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "numeric",
    };
    match (to, kind) {
        (SqlType::Bool, "boolean") => Ok(Datum::Bool(text == "true")),
        (to, "numeric") if to.is_number() => {
            let number = Datum::Numeric(Numeric::parse(text)?);
            cast_value(number, SqlType::Numeric, to, true, context)
        }
        (to, _) if to.is_number() || to == SqlType::Bool => Err(ValueError::new(
            ValueErrorKind::InvalidParameter,
            format!("cannot cast jsonb {kind} to type {}", to.sql_name()),
        )),
        _ => cannot_cast(from, to),
    }
}

/// Days of a timestamp, infinities kept.
fn day_of(micros: i64) -> i32 {
    match micros {
        i64::MIN => i32::MIN,
        i64::MAX => i32::MAX,
        micros => micros.div_euclid(DAY_MICROS) as i32,
    }
}

fn finite(micros: i64) -> bool {
    micros != i64::MIN && micros != i64::MAX
}

fn between_times(
    value: &Datum,
    from: SqlType,
    to: SqlType,
    context: &EvalContext,
) -> Result<Datum> {
    let zone = context.settings.zone();
    let to_utc = |local: i64| datetime::to_utc(zone, local);
    let to_local = |utc: i64| if finite(utc) { zone.to_local(utc) } else { utc };
    Ok(match (value, to) {
        (Datum::Date(days), SqlType::Timestamp) => Datum::Timestamp(midnight(*days)?),
        (Datum::Date(days), SqlType::Timestamptz) => {
            Datum::Timestamptz(to_utc(midnight(*days)?).map_err(|_| date_out_of_range())?)
        }
        (Datum::Timestamp(micros), SqlType::Date) => Datum::Date(day_of(*micros)),
        (Datum::Timestamp(micros), SqlType::Timestamptz) => Datum::Timestamptz(to_utc(*micros)?),
        (Datum::Timestamptz(micros), SqlType::Timestamp) => {
            Datum::Timestamp(datetime::to_local(zone, *micros)?)
        }
        (Datum::Timestamptz(micros), SqlType::Date) => Datum::Date(day_of(to_local(*micros))),
        (Datum::Timestamp(micros), SqlType::Time) if finite(*micros) => {
            Datum::Time(micros.rem_euclid(DAY_MICROS))
        }
        (Datum::Timestamptz(micros), SqlType::Time) if finite(*micros) => {
            Datum::Time(to_local(*micros).rem_euclid(DAY_MICROS))
        }
        (Datum::Timestamptz(utc), SqlType::Timetz) if finite(*utc) => {
            datetime::timetz::make(to_local(*utc).rem_euclid(DAY_MICROS), zone.offset_at(*utc))?
        }
        (Datum::Timestamp(_) | Datum::Timestamptz(_), SqlType::Time | SqlType::Timetz) => {
            Datum::Null
        }
        (Datum::Time(micros), SqlType::Timetz) => {
            let today = to_local(context.transaction_micros).div_euclid(DAY_MICROS) * DAY_MICROS;
            datetime::timetz::make(*micros, zone.offset_of_local(today + micros))?
        }
        (Datum::Timetz(value), SqlType::Time) => Datum::Time(value.micros()),
        (Datum::Time(micros), SqlType::Interval) => {
            Datum::Interval(Interval { months: 0, days: 0, micros: *micros })
        }
        (Datum::Interval(interval), SqlType::Time) => {
            Datum::Time(interval.micros.rem_euclid(DAY_MICROS))
        }
        _ => return cannot_cast(from, to),
    })
}
