//! Row values in fragments from gateways before protocol version 11, which represent a record as
//! its output text. Current plans call the kernel `cortex_record` instead.

use arrow::datatypes::DataType;
use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    key::{KeyOrder, encode_datum},
    value::{ValueSettings, arrow::array_from_datums, text},
};
use datafusion::{
    common::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

use super::udf::Columns;
use crate::{bounded::guard, failure::external, session};

/// Returns the output text of a row with these fields.
pub fn record(fields: Vec<(Expr, TypeMod)>) -> Expr {
    call(fields, false)
}

/// Returns a key that is the same for equal rows, such as `(1.0)` and `(1.00)`.
pub fn record_key(fields: Vec<(Expr, TypeMod)>) -> Expr {
    call(fields, true)
}

fn call(fields: Vec<(Expr, TypeMod)>, is_key: bool) -> Expr {
    let (fields, types): (Vec<Expr>, Vec<TypeMod>) = fields.into_iter().unzip();
    let types = types.into_iter().map(|ty| ty.ty).collect();
    ScalarUDF::from(Record::new(types, is_key)).call(fields)
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Record {
    pub types: Vec<SqlType>,
    pub is_key: bool,
    signature: Signature,
}

impl Record {
    pub fn new(types: Vec<SqlType>, is_key: bool) -> Record {
        // The output of dates depends on the session's settings.
        let signature = match types.len() {
            0 => Signature::nullary(Volatility::Stable),
            n_fields => Signature::any(n_fields, Volatility::Stable),
        };
        Record { types, is_key, signature }
    }
}

impl ScalarUDFImpl for Record {
    fn name(&self) -> &str {
        match self.is_key {
            true => "row_key",
            false => "row",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        guard(|| {
            let context = session::installed(&args.config_options);
            let columns = Columns::new(&args.args, &self.types)?;
            let mut fields = columns.buffer();
            let mut rows = Vec::with_capacity(args.number_rows);
            for place in 0..args.number_rows {
                columns.read(place, &mut fields)?;
                let row = match self.is_key {
                    true => self.key(&fields),
                    false => self.text(&fields, &context.settings),
                };
                rows.push(Datum::Text(row.into()));
            }
            let rows = array_from_datums(SqlType::Record, &rows).map_err(external)?;
            Ok(ColumnarValue::Array(rows))
        })
    }
}

impl Record {
    fn text(&self, fields: &[Datum], settings: &ValueSettings) -> String {
        let mut row = String::from("(");
        for (number, (field, ty)) in fields.iter().zip(&self.types).enumerate() {
            if number > 0 {
                row.push(',');
            }
            if !matches!(field, Datum::Null) {
                let mut value = String::new();
                text::format(field, *ty, settings, &mut value);
                push_field(&value, &mut row);
            }
        }
        row.push(')');
        row
    }

    fn key(&self, fields: &[Datum]) -> String {
        let mut key = Vec::new();
        for (field, ty) in fields.iter().zip(&self.types) {
            encode_datum(&mut key, field, *ty, KeyOrder::default());
        }
        key.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Quoted where it could be taken for something else, as PostgreSQL does.
fn push_field(value: &str, row: &mut String) {
    let is_special = |letter: char| matches!(letter, '"' | '\\' | '(' | ')' | ',');
    let is_quoted = value.is_empty()
        || value.chars().any(|letter| is_special(letter) || letter.is_ascii_whitespace());
    if !is_quoted {
        row.push_str(value);
        return;
    }
    row.push('"');
    for letter in value.chars() {
        if matches!(letter, '"' | '\\') {
            row.push(letter);
        }
        row.push(letter);
    }
    row.push('"');
}
