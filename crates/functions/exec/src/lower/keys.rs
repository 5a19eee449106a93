//! Comparison keys: values whose Arrow order and equality match PostgreSQL's.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BinaryBuilder, Decimal128Array, Float32Array, Float64Array,
        StringBuilder,
    },
    datatypes::{DataType, Float32Type, Float64Type, IntervalMonthDayNanoType},
};
use cortex_kernels::kernels::compare::interval_key;
use cortex_shard_api::{
    SqlType,
    key::{KeyOrder, encode_datum},
    value::{
        arrow::{datum_at, interval_from_arrow},
        numeric::SCALE_BYTES,
        text::fold_case,
    },
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

use super::{
    cast::cast_argument,
    udf::{expected, schema_name},
};
use crate::failure::external;

/// Returns the key that equality, grouping, DISTINCT, ORDER BY and joins compare. Equal values have
/// equal keys, and Arrow sorts the keys in PostgreSQL's order.
///
/// The key drops a numeric's display scale, trims bpchar, lowercases citext, turns -0 into +0 and
/// turns an interval into one number. For jsonb, hstore, inet, arrays, vectors and bit strings it
/// is memcomparable bytes. Other types are returned unchanged. A key may have another type and need
/// not be decodable, so the caller must carry the value separately.
pub fn comparison_key(expr: Expr, ty: SqlType) -> Expr {
    if !needs_key(ty) {
        return expr;
    }
    // A cidr has the same key as the equal inet, so the column stays visible and its index can be
    // used.
    if ty == SqlType::Inet
        && let Some(cidr) = cast_argument(&expr, SqlType::Cidr, ty)
    {
        return ScalarUDF::from(KeyUdf::new(SqlType::Cidr)).call(vec![cidr.clone()]);
    }
    ScalarUDF::from(KeyUdf::new(ty)).call(vec![expr])
}

/// Returns the value inside a comparison key and its type, for pruning.
pub fn comparison_key_argument(expr: &Expr) -> Option<(&Expr, SqlType)> {
    let Expr::ScalarFunction(function) = expr else { return None };
    let udf = (function.func.inner().as_ref() as &dyn std::any::Any).downcast_ref::<KeyUdf>()?;
    Some((function.args.first()?, udf.ty))
}

fn needs_key(ty: SqlType) -> bool {
    // No wildcard: a new type that is missing here sorts wrongly.
    match ty {
        SqlType::Numeric
        | SqlType::Bpchar
        | SqlType::Citext
        | SqlType::Float4
        | SqlType::Float8
        | SqlType::Interval
        | SqlType::Jsonb
        | SqlType::Tsvector
        | SqlType::Tsquery
        | SqlType::Hstore
        | SqlType::Inet
        | SqlType::Cidr
        | SqlType::PgLsn
        | SqlType::Xid8
        | SqlType::Bit
        | SqlType::Varbit
        | SqlType::Vector
        | SqlType::Halfvec
        | SqlType::Sparsevec
        | SqlType::Record
        | SqlType::Range(_)
        | SqlType::Ltree
        | SqlType::Cube
        | SqlType::Earth
        | SqlType::Array(_) => true,
        SqlType::Bool
        | SqlType::Bytea
        | SqlType::Char
        | SqlType::Name
        | SqlType::Int8
        | SqlType::Int2
        | SqlType::Int4
        | SqlType::Regproc
        | SqlType::Text
        | SqlType::Oid
        | SqlType::PgNodeTree
        | SqlType::Refcursor
        | SqlType::Point
        | SqlType::Jsonpath
        | SqlType::Xid
        | SqlType::Json
        | SqlType::Unknown
        | SqlType::Macaddr8
        | SqlType::Money
        | SqlType::Macaddr
        | SqlType::Aclitem
        | SqlType::Varchar
        | SqlType::Date
        | SqlType::Time
        | SqlType::Timestamp
        | SqlType::Timestamptz
        | SqlType::Timetz
        | SqlType::Regprocedure
        | SqlType::Regoper
        | SqlType::Regoperator
        | SqlType::Regclass
        | SqlType::Regtype
        | SqlType::Void
        | SqlType::Uuid
        | SqlType::Regconfig
        | SqlType::Regdictionary
        | SqlType::Regnamespace
        | SqlType::Regrole
        | SqlType::Regcollation
        | SqlType::Tid
        | SqlType::Cid
        | SqlType::Lquery
        | SqlType::Ltxtquery
        | SqlType::Enum(_) => false,
    }
}

#[derive(Debug)]
pub(crate) struct KeyUdf {
    pub ty: SqlType,
    name: String,
    signature: Signature,
}

impl PartialEq for KeyUdf {
    fn eq(&self, other: &Self) -> bool {
        self.ty == other.ty
    }
}

impl Eq for KeyUdf {}

impl Hash for KeyUdf {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.ty.hash(state);
    }
}

impl KeyUdf {
    pub fn new(ty: SqlType) -> KeyUdf {
        KeyUdf {
            ty,
            name: format!("key_{}", ty.catalog_name()),
            signature: Signature::any(1, Volatility::Immutable),
        }
    }
}

impl ScalarUDFImpl for KeyUdf {
    fn name(&self) -> &str {
        &self.name
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        schema_name(&self.name, args)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(match self.ty {
            SqlType::Bpchar | SqlType::Citext => DataType::Utf8,
            SqlType::Float4 => DataType::Float32,
            SqlType::Float8 => DataType::Float64,
            SqlType::Interval => DataType::Decimal128(38, 0),
            _ => DataType::Binary,
        })
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match &args.args[0] {
            ColumnarValue::Scalar(scalar) => {
                let array = expected(scalar.to_array_of_size(1)?, self.ty)?;
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&self.keys(&array)?, 0)?))
            }
            ColumnarValue::Array(array) => {
                Ok(ColumnarValue::Array(self.keys(&expected(array.clone(), self.ty)?)?))
            }
        }
    }
}

impl KeyUdf {
    fn keys(&self, array: &ArrayRef) -> Result<ArrayRef> {
        Ok(match self.ty {
            SqlType::Float4 => {
                let values = array.as_primitive::<Float32Type>();
                let keys: Float32Array = values.unary(|v| {
                    if v == 0.0 {
                        0.0
                    } else if v.is_nan() {
                        f32::NAN
                    } else {
                        v
                    }
                });
                Arc::new(keys)
            }
            SqlType::Float8 => {
                let values = array.as_primitive::<Float64Type>();
                let keys: Float64Array = values.unary(|v| {
                    if v == 0.0 {
                        0.0
                    } else if v.is_nan() {
                        f64::NAN
                    } else {
                        v
                    }
                });
                Arc::new(keys)
            }
            SqlType::Bpchar => {
                let values = array.as_string::<i32>();
                let mut keys = StringBuilder::with_capacity(values.len(), values.values().len());
                for value in values {
                    keys.append_option(value.map(|value| value.trim_end_matches(' ')));
                }
                Arc::new(keys.finish())
            }
            SqlType::Citext => {
                let values = array.as_string::<i32>();
                let mut keys = StringBuilder::with_capacity(values.len(), values.values().len());
                for value in values {
                    keys.append_option(value.map(fold_case));
                }
                Arc::new(keys.finish())
            }
            SqlType::Numeric => {
                let values = array.as_binary::<i32>();
                let mut keys = BinaryBuilder::with_capacity(values.len(), values.values().len());
                for value in values {
                    keys.append_option(
                        value.map(|value| &value[..value.len().saturating_sub(SCALE_BYTES)]),
                    );
                }
                Arc::new(keys.finish())
            }
            SqlType::Interval => {
                let values = array.as_primitive::<IntervalMonthDayNanoType>();
                let keys = values
                    .iter()
                    .map(|value| value.map(interval_from_arrow).map(interval_key))
                    .collect::<Decimal128Array>();
                Arc::new(keys.with_precision_and_scale(38, 0)?)
            }
            ty => {
                let mut keys = BinaryBuilder::new();
                let mut buffer = Vec::new();
                for row in 0..array.len() {
                    if array.is_null(row) {
                        keys.append_null();
                        continue;
                    }
                    let value = datum_at(array, row, ty).map_err(external)?;
                    buffer.clear();
                    encode_datum(&mut buffer, &value, ty, KeyOrder::default());
                    keys.append_value(&buffer);
                }
                Arc::new(keys.finish())
            }
        })
    }
}
