//! States that are lists: array_agg, string_agg and the JSON aggregates.

use cortex_kernels::kernels::{
    call::STRING_BYTES_MAX, json::build::quote, values, values::make_text,
};
use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::{ArrayValue, json},
};

use super::{
    Spec,
    saved::{State, heap_size, put_datum, put_u64, take_datum, take_u64},
};

#[derive(Clone, Copy, Debug)]
enum Shape {
    Array,
    /// Concatenates the values, each except the first preceded by its delimiter.
    String,
    JsonArray,
    JsonObject,
}

pub(super) fn state(spec: &Spec) -> Option<Box<dyn State>> {
    let shape = match spec.name.as_str() {
        "array_agg" => Shape::Array,
        "string_agg" => Shape::String,
        "json_agg" | "jsonb_agg" => Shape::JsonArray,
        "json_object_agg" | "jsonb_object_agg" => Shape::JsonObject,
        _ => return None,
    };
    Some(Box::new(List {
        shape,
        args: spec.args.clone(),
        returns: spec.returns,
        rows: Vec::new(),
        bytes: 0,
    }))
}

#[derive(Debug)]
struct List {
    shape: Shape,
    args: Vec<SqlType>,
    returns: SqlType,
    rows: Vec<Vec<Datum>>,
    bytes: usize,
}

impl List {
    fn push(&mut self, row: Vec<Datum>) -> Result<(), ValueError> {
        if matches!((self.shape, &row[0]), (Shape::String, Datum::Null)) {
            return Ok(());
        }
        if matches!((self.shape, &row[0]), (Shape::JsonObject, Datum::Null)) {
            return Err(ValueError::new(
                ValueErrorKind::InvalidParameter,
                "field name must not be null",
            ));
        }
        self.bytes += row.iter().map(|value| size_of::<Datum>() + heap_size(value)).sum::<usize>();
        if self.bytes > STRING_BYTES_MAX {
            return Err(ValueError::new(
                ValueErrorKind::InvalidParameter,
                "the result of an aggregate exceeds 1 GB",
            ));
        }
        self.rows.push(row);
        Ok(())
    }

    /// Arrays are elements of one with a dimension more.
    fn array(&self) -> Result<ArrayValue, ValueError> {
        let values = self.rows.iter().map(|row| &row[0]);
        let Some(element) = self.args[0].element() else {
            return Ok(ArrayValue::flat(self.args[0], values.cloned().collect()));
        };
        let refused = |kind, message| Err(ValueError::new(kind, message));
        let mut arrays = Vec::with_capacity(self.rows.len());
        for value in values {
            match value {
                Datum::Array(array) if array.elements.is_empty() && arrays.is_empty() => {
                    return refused(
                        ValueErrorKind::ArraySubscript,
                        "cannot accumulate empty arrays",
                    );
                }
                Datum::Array(array) => arrays.push(&**array),
                _ => {
                    return refused(
                        ValueErrorKind::NullNotAllowed,
                        "cannot accumulate null arrays",
                    );
                }
            }
        }
        let differ = "cannot accumulate arrays of different dimensionality";
        ArrayValue::stacked(element, arrays, differ)
    }

    fn joined(&self) -> Result<Datum, ValueError> {
        if self.args[0] == SqlType::Bytea {
            let mut out = Vec::new();
            for (position, row) in self.rows.iter().enumerate() {
                if position > 0 && !matches!(row[1], Datum::Null) {
                    out.extend_from_slice(values::bytes(&row[1])?);
                }
                out.extend_from_slice(values::bytes(&row[0])?);
            }
            return Ok(Datum::Bytea(out.into()));
        }
        let mut out = String::new();
        for (position, row) in self.rows.iter().enumerate() {
            if position > 0 && !matches!(row[1], Datum::Null) {
                out.push_str(values::text(&row[1])?);
            }
            out.push_str(values::text(&row[0])?);
        }
        Ok(make_text(out))
    }

    fn json(&self) -> Result<Datum, ValueError> {
        let value = |value: &Datum| match value {
            Datum::Null => Ok("null".to_owned()),
            value => values::text(value).map(str::to_owned),
        };
        let mut out = String::new();
        let object = matches!(self.shape, Shape::JsonObject);
        out.push_str(if object { "{ " } else { "[" });
        for (position, row) in self.rows.iter().enumerate() {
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
        if self.returns == SqlType::Jsonb {
            return Ok(Datum::Jsonb(json::canonical(&out)?));
        }
        Ok(Datum::Json(out.into()))
    }
}

impl State for List {
    fn update(&mut self, args: &[Datum]) -> Result<(), ValueError> {
        self.push(args[..self.args.len()].to_vec())
    }

    fn save(&self, out: &mut Vec<u8>) {
        put_u64(out, self.rows.len() as u64);
        for row in &self.rows {
            for (value, ty) in row.iter().zip(&self.args) {
                put_datum(out, value, *ty);
            }
        }
    }

    fn merge(&mut self, saved: &mut &[u8]) -> Result<(), ValueError> {
        for _ in 0..take_u64(saved)? {
            let row =
                self.args.iter().map(|ty| take_datum(saved, *ty)).collect::<Result<Vec<_>, _>>()?;
            self.push(row)?;
        }
        Ok(())
    }

    fn finish(&self) -> Result<Datum, ValueError> {
        if self.rows.is_empty() {
            return Ok(Datum::Null);
        }
        match self.shape {
            Shape::Array => self.array().map(|array| Datum::Array(Box::new(array))),
            Shape::String => self.joined(),
            Shape::JsonArray | Shape::JsonObject => self.json(),
        }
    }

    fn size(&self) -> usize {
        self.bytes
    }
}
