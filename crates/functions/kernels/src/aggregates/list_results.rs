//! The results of the aggregates that list their rows: array_agg, string_agg and those for JSON.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{ArrayValue, json},
};

use crate::kernels::{
    json::{build::quote, standard::require_unique_keys},
    values,
    values::make_text,
};

#[derive(Clone, Copy, Debug)]
pub(super) enum ListKind {
    Array,
    /// Concatenates the values, each except the first preceded by its delimiter.
    String,
    /// The values are JSON already.
    Json(JsonAggregate),
}

/// The parts of a name such as `jsonb_object_agg_unique_strict`.
#[derive(Clone, Copy, Debug)]
pub struct JsonAggregate {
    pub is_binary: bool,
    is_object: bool,
    is_unique: bool,
    /// True if NULL values are left out.
    is_strict: bool,
}

impl JsonAggregate {
    pub fn of(name: &str) -> Option<JsonAggregate> {
        let mut rest = name.strip_prefix("json")?;
        let mut eat = |part: &str| rest.strip_prefix(part).map(|after| rest = after).is_some();
        let [is_binary, is_object, is_aggregate, is_unique, is_strict] =
            ["b", "_object", "_agg", "_unique", "_strict"].map(&mut eat);
        (is_aggregate && rest.is_empty()).then_some(JsonAggregate {
            is_binary,
            is_object,
            is_unique,
            is_strict,
        })
    }
}

impl ListKind {
    pub fn of(aggregate: &str) -> Option<ListKind> {
        match aggregate {
            "array_agg" => Some(ListKind::Array),
            "string_agg" => Some(ListKind::String),
            _ => JsonAggregate::of(aggregate).map(ListKind::Json),
        }
    }

    /// Returns false for arguments that the aggregate skips.
    pub fn accepts(self, row: &[Datum]) -> Result<bool, ValueError> {
        match (self, &row[0]) {
            (ListKind::String, Datum::Null) => Ok(false),
            (ListKind::Json(kind), Datum::Null) if kind.is_object => Err(ValueError::new(
                ValueErrorKind::InvalidParameter,
                "field name must not be null",
            )),
            _ => Ok(true),
        }
    }

    /// Returns the result for the accepted rows. `first` is the type of the first argument.
    pub fn finish(
        self,
        rows: &[Vec<Datum>],
        first: SqlType,
        returns: SqlType,
    ) -> Result<Datum, ValueError> {
        match self {
            _ if rows.is_empty() => Ok(Datum::Null),
            ListKind::Array => array(rows, first).map(|array| Datum::Array(Box::new(array))),
            ListKind::String => joined(rows, first),
            ListKind::Json(kind) => json(rows, kind, returns),
        }
    }
}

/// Arrays are elements of one with a dimension more.
fn array(rows: &[Vec<Datum>], ty: SqlType) -> Result<ArrayValue, ValueError> {
    let values = rows.iter().map(|row| &row[0]);
    let Some(element) = ty.element() else {
        return Ok(ArrayValue::flat(ty, values.cloned().collect()));
    };
    let refused = |kind, message| Err(ValueError::new(kind, message));
    let mut arrays = Vec::with_capacity(rows.len());
    for value in values {
        match value {
            Datum::Array(array) if array.elements.is_empty() && arrays.is_empty() => {
                return refused(ValueErrorKind::ArraySubscript, "cannot accumulate empty arrays");
            }
            Datum::Array(array) => arrays.push(&**array),
            _ => {
                return refused(ValueErrorKind::NullNotAllowed, "cannot accumulate null arrays");
            }
        }
    }
    let differ = "cannot accumulate arrays of different dimensionality";
    ArrayValue::stacked(element, arrays, differ)
}

fn joined(rows: &[Vec<Datum>], ty: SqlType) -> Result<Datum, ValueError> {
    if ty == SqlType::Bytea {
        let mut out = Vec::new();
        for (position, row) in rows.iter().enumerate() {
            if position > 0 && !matches!(row[1], Datum::Null) {
                out.extend_from_slice(values::bytes(&row[1])?);
            }
            out.extend_from_slice(values::bytes(&row[0])?);
        }
        return Ok(Datum::Bytea(out.into()));
    }
    let mut out = String::new();
    for (position, row) in rows.iter().enumerate() {
        if position > 0 && !matches!(row[1], Datum::Null) {
            out.push_str(values::text(&row[1])?);
        }
        out.push_str(values::text(&row[0])?);
    }
    Ok(make_text(out))
}

fn json(rows: &[Vec<Datum>], kind: JsonAggregate, returns: SqlType) -> Result<Datum, ValueError> {
    let object = kind.is_object;
    if kind.is_unique {
        require_unique_keys(rows.iter().filter_map(|row| values::text(&row[0]).ok()))?;
    }
    let rows =
        rows.iter().filter(|row| !(kind.is_strict && row.last().is_some_and(Datum::is_null)));
    let value = |value: &Datum| match value {
        Datum::Null => Ok("null".to_owned()),
        value => values::text(value).map(str::to_owned),
    };
    let mut out = String::new();
    out.push_str(if object { "{ " } else { "[" });
    for (position, row) in rows.enumerate() {
        if position > 0 {
            out.push_str(", ");
        }
        if object {
            quote(&mut out, values::text(&row[0])?);
            out.push_str(" : ");
            out.push_str(&value(&row[1])?);
        } else {
            let value = value(&row[0])?;
            // Rows bring what stands between them.
            let shown = value.strip_prefix("\n ").filter(|_| position == 0).unwrap_or(&value);
            out.push_str(shown);
        }
    }
    out.push_str(if object { " }" } else { "]" });
    if returns == SqlType::Jsonb {
        return Ok(Datum::Jsonb(json::canonical(&out)?));
    }
    Ok(Datum::Json(out.into()))
}
