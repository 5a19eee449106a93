//! Lowers casts to DataFusion: a no-op if the representation is unchanged, Arrow's widening cast if
//! it is equivalent, and the kernel otherwise.

use std::hash::{Hash, Hasher};

use arrow::datatypes::DataType;
use cortex_kernels::{registry::casts::depends_on_session, scalar};
use cortex_shard_api::{
    SqlType, TypeMod,
    value::{
        arrow::{array_from_datums, arrow_type},
        record,
    },
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        cast as native_cast,
    },
};

use super::udf::{Columns, schema_name};
use crate::{bounded::guard, failure::external, session};

/// Casts an expression from `from` to `to`. A constant of type unknown is parsed by the target's
/// input function.
pub fn cast(expr: Expr, from: TypeMod, to: TypeMod, explicit: bool) -> Expr {
    if from == to || (from.ty == to.ty && to.typmod < 0) {
        return expr;
    }
    if to.typmod < 0 {
        if relabels(from.ty, to.ty) {
            return expr;
        }
        if widens(from.ty, to.ty) {
            return native_cast(expr, arrow_type(to.ty));
        }
    }
    ScalarUDF::from(CastUdf::new(from, to, explicit)).call(vec![expr])
}

/// The same Arrow value under another name.
fn relabels(from: SqlType, to: SqlType) -> bool {
    match (from, to) {
        (SqlType::Array(from), SqlType::Array(to)) => relabels(*from, *to),
        (
            SqlType::Text
            | SqlType::Varchar
            | SqlType::Name
            | SqlType::Unknown
            | SqlType::Char
            | SqlType::Citext,
            SqlType::Text | SqlType::Varchar | SqlType::Bpchar,
        )
        | (SqlType::Text | SqlType::Varchar | SqlType::Unknown, SqlType::Citext) => true,
        (
            SqlType::Json
            | SqlType::Jsonb
            | SqlType::Tsvector
            | SqlType::Tsquery
            | SqlType::Point
            | SqlType::Jsonpath
            | SqlType::Hstore
            | SqlType::Cidr
            | SqlType::Macaddr
            | SqlType::Macaddr8
            | SqlType::PgLsn
            | SqlType::Ltree
            | SqlType::Xid8,
            SqlType::Text | SqlType::Varchar,
        ) => true,
        (from, to) if from.is_bits() && to.is_bits() => true,
        (from, to) => from == to || (from.is_oid_like() && to.is_oid_like()),
    }
}

/// Conversions that cannot fail and that Arrow does alike.
fn widens(from: SqlType, to: SqlType) -> bool {
    use SqlType::{Float4, Float8, Int2, Int4, Int8};
    matches!(
        (from, to),
        (Int2, Int4 | Int8 | Float4 | Float8)
            | (Int4, Int8 | Float8)
            | (Int8, Float8)
            | (Float4, Float8)
    )
}

/// Returns the operand if the expression is a cast between these types.
pub(super) fn cast_argument(expr: &Expr, from: SqlType, to: SqlType) -> Option<&Expr> {
    let Expr::ScalarFunction(function) = expr else { return None };
    let udf = (function.func.inner().as_ref() as &dyn std::any::Any).downcast_ref::<CastUdf>()?;
    function.args.first().filter(|_| (udf.from.ty, udf.to.ty) == (from, to))
}

/// A cast by its kernel.
#[derive(Debug)]
pub(crate) struct CastUdf {
    pub from: TypeMod,
    pub to: TypeMod,
    pub explicit: bool,
    name: String,
    signature: Signature,
}

impl PartialEq for CastUdf {
    fn eq(&self, other: &Self) -> bool {
        (self.from, self.to, self.explicit) == (other.from, other.to, other.explicit)
    }
}

impl Eq for CastUdf {}

impl Hash for CastUdf {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.from, self.to, self.explicit).hash(state);
    }
}

impl CastUdf {
    pub fn new(from: TypeMod, to: TypeMod, explicit: bool) -> CastUdf {
        let volatility = if depends_on_session(from.ty) || depends_on_session(to.ty) {
            Volatility::Volatile
        } else {
            Volatility::Immutable
        };
        CastUdf {
            from,
            to,
            explicit,
            name: format!("cast_{}", to.ty.catalog_name()),
            signature: Signature::any(1, volatility),
        }
    }
}

impl CastUdf {
    /// Returns whether a shard can run the cast. Only the gateway can resolve OIDs to names.
    pub fn runs_in_shard(&self) -> bool {
        let element = |ty: SqlType| ty.element().unwrap_or(ty);
        // Parsing an enum label needs the catalog. Printing does not, because a value contains its
        // label.
        let is_read = matches!(element(self.to.ty), SqlType::Enum(_));
        cortex_kernels::registry::releases::is_read_by_all_releases(self.from.ty)
            && !is_read
            && !record::is_in(self.to.ty)
            && !self.from.ty.is_named_by_session()
            && !self.to.ty.is_named_by_session()
    }
}

impl ScalarUDFImpl for CastUdf {
    fn name(&self) -> &str {
        &self.name
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let signature = format!(
            "cast_{}_{}_{}_{}{}",
            self.from.ty.catalog_name(),
            self.from.typmod,
            self.to.ty.catalog_name(),
            self.to.typmod,
            if self.explicit { "_explicit" } else { "" }
        );
        schema_name(&signature, args)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(arrow_type(self.to.ty))
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        guard(|| {
            let context = session::installed(&args.config_options);
            let columns = Columns::new(&args.args, &[self.from.ty])?;
            let n_rows = if columns.is_constant() { 1 } else { args.number_rows };
            let mut row_values = columns.buffer();
            let mut results = Vec::with_capacity(n_rows);
            for row in 0..n_rows {
                columns.read(row, &mut row_values)?;
                let value = std::mem::take(&mut row_values[0]);
                if columns.is_constant() {
                    row_values[0] = value.clone();
                }
                results.push(
                    scalar::cast(value, self.from, self.to, self.explicit, &context)
                        .map_err(external)?,
                );
            }
            let result = array_from_datums(self.to.ty, &results).map_err(external)?;
            if columns.is_constant() {
                return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?));
            }
            Ok(ColumnarValue::Array(result))
        })
    }
}
