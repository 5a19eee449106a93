//! `left op ANY (array)` and `left op ALL (array)` for non-constant arrays.
//!
//! The function takes a value and a List, and calls the operator's scalar kernel. Constant arrays
//! become IN lists instead.

use std::{collections::HashSet, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, BooleanArray, BooleanBuilder},
    datatypes::DataType,
};
use cortex_kernels::{registry::ResolvedCall, scalar};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TypeMod, value::arrow as arrow_values};
use datafusion::{
    common::{Result, ScalarValue, exec_err},
    error::DataFusionError,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

use crate::{bounded::guard, session, session::EvalContext};

/// The call of the function that compares `left` with each element of `array`.
pub fn quantified(
    operator: &ResolvedCall,
    all: bool,
    left: (Expr, TypeMod),
    array: (Expr, TypeMod),
) -> Expr {
    let call = Quantified::new(operator.signature.clone(), all, left.1.ty, array.1.ty);
    ScalarUDF::from(call).call(vec![left.0, array.0])
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Quantified {
    pub operator: String,
    pub all: bool,
    pub left: SqlType,
    pub array: SqlType,
    signature: Signature,
    name: String,
}

impl Quantified {
    pub fn new(operator: String, all: bool, left: SqlType, array: SqlType) -> Quantified {
        let name = format!("{operator}_{}", if all { "all" } else { "any" });
        let signature = Signature::any(2, Volatility::Immutable);
        Quantified { operator, all, left, array, signature, name }
    }
}

impl ScalarUDFImpl for Quantified {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        guard(|| {
            if let [left, ColumnarValue::Scalar(list)] = &args.args[..]
                && let Some(set) = self.set_of(list)?
            {
                let left = left.to_array(args.number_rows)?;
                return Ok(ColumnarValue::Array(Arc::new(self.among(&left, &set)?)));
            }
            let arrays = ColumnarValue::values_to_arrays(&args.args)?;
            let [left, array] = arrays.as_slice() else {
                return exec_err!("{} expects two arguments", self.name);
            };
            let context = session::installed(&args.config_options);
            let mut out = BooleanBuilder::with_capacity(left.len());
            for row in 0..left.len() {
                let value = arrow_values::datum_at(left, row, self.left).map_err(fail)?;
                let elements = match arrow_values::datum_at(array, row, self.array).map_err(fail)? {
                    Datum::Array(array) => array.elements,
                    _ => {
                        out.append_null();
                        continue;
                    }
                };
                let answer = self.quantify(value, elements, &context).map_err(fail)?;
                out.append_option(answer);
            }
            Ok(ColumnarValue::Array(Arc::new(out.finish())))
        })
    }
}

fn fail(error: cortex_shard_api::ValueError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// The values of a list that is the same for all rows, as parameters are. Thousands of them are usual: `id = ANY ($1)`.
struct ValueSet {
    values: HashSet<Value>,
    has_null: bool,
}

/// A value whose equality is that of its bytes or number.
#[derive(PartialEq, Eq, Hash)]
enum Value {
    Integer(i64),
    Text(Box<str>),
    Uuid([u8; 16]),
}

impl Value {
    fn of(value: &Datum) -> Option<Value> {
        Some(match value {
            Datum::Int2(value) => Value::Integer((*value).into()),
            Datum::Int4(value) => Value::Integer((*value).into()),
            Datum::Int8(value) => Value::Integer(*value),
            Datum::Text(value) => Value::Text((**value).into()),
            Datum::Uuid(value) => Value::Uuid(*value),
            _ => return None,
        })
    }
}

impl Quantified {
    /// For `= ANY` over types that a set can tell apart.
    fn set_of(&self, list: &ScalarValue) -> Result<Option<ValueSet>> {
        const EQUALITIES: [&str; 14] = [
            "int2eq",
            "int24eq",
            "int28eq",
            "int4eq",
            "int42eq",
            "int48eq",
            "int8eq",
            "int82eq",
            "int84eq",
            "macaddr8_eq",
            "macaddr_eq",
            "network_eq",
            "texteq",
            "uuid_eq",
        ];
        let name = self.operator.split('(').next().unwrap_or_default();
        if self.all || !EQUALITIES.contains(&name) {
            return Ok(None);
        }
        let list = arrow_values::datum_at(&list.to_array()?, 0, self.array).map_err(fail)?;
        let Datum::Array(list) = list else { return Ok(None) };
        let (nulls, values): (Vec<_>, Vec<_>) =
            list.elements.iter().partition(|value| matches!(value, Datum::Null));
        let values = values.into_iter().map(Value::of).collect::<Option<HashSet<_>>>();
        Ok(values.map(|values| ValueSet { values, has_null: !nulls.is_empty() }))
    }

    fn among(&self, left: &ArrayRef, set: &ValueSet) -> Result<BooleanArray> {
        let is_empty = set.values.is_empty() && !set.has_null;
        let holds = |row| {
            let value = arrow_values::datum_at(left, row, self.left).map_err(fail)?;
            let is_among = Value::of(&value).map(|value| set.values.contains(&value));
            Ok(match is_among {
                _ if is_empty => Some(false),
                Some(false) if set.has_null => None,
                known => known,
            })
        };
        (0..left.len()).map(holds).collect()
    }

    /// ANY is decided by the first true, ALL by the first false; otherwise a NULL makes NULL.
    fn quantify(
        &self,
        left: Datum,
        elements: Vec<Datum>,
        context: &EvalContext,
    ) -> Result<Option<bool>, cortex_shard_api::ValueError> {
        let element_type = self.array.element().unwrap_or(SqlType::Text);
        let mut answer = Some(self.all);
        for element in elements {
            let comparison = ScalarExpr::Call {
                function: self.operator.clone(),
                args: vec![
                    ScalarExpr::literal(left.clone(), self.left),
                    ScalarExpr::literal(element, element_type),
                ],
                ty: TypeMod::plain(SqlType::Bool),
            };
            match scalar::evaluate(&comparison, &[], &[], context)? {
                Datum::Bool(value) if value != self.all => return Ok(Some(value)),
                Datum::Bool(_) => {}
                _ => answer = None,
            }
        }
        Ok(answer)
    }
}
