//! Builds `ARRAY[...]` as a List per row, and converts DataFusion's lists to arrays.
//!
//! DataFusion's own constructor is in a crate with about fifty other functions, which would be
//! compiled for this one alone.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, ListArray, new_empty_array},
    buffer::OffsetBuffer,
    compute::interleave,
    datatypes::{DataType, Field},
};
use cortex_shard_api::{
    Datum, SqlType, ValueError,
    value::{
        ArrayValue,
        arrow::{array_from_datums, arrays_of_lists, datum_at, nearest_type},
    },
};
use datafusion::{
    common::{Result, ScalarValue, exec_err, plan_err},
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        binary::{try_type_union_resolution_with_struct, type_union_resolution},
    },
};

use crate::{bounded::guard, failure::external};

/// Builds `[a, b, ...]` for each row. With `nests`, the elements are arrays and the result has one
/// more dimension.
pub fn list(elements: Vec<Expr>, nests: bool) -> Expr {
    ScalarUDF::from(MakeList { nests, ..MakeList::new() }).call(elements)
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct MakeList {
    signature: Signature,
    /// True if the elements are arrays. Only `can_fail` needs it; evaluation uses the types.
    pub nests: bool,
}

impl MakeList {
    /// The function's name in plans and on shards.
    pub(crate) const NAME: &str = "make_array";

    pub fn new() -> MakeList {
        MakeList { signature: Signature::user_defined(Volatility::Immutable), nests: false }
    }
}

impl ScalarUDFImpl for MakeList {
    fn name(&self) -> &str {
        MakeList::NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        if types.is_empty() {
            return Ok(Vec::new());
        }
        if let Ok(structs) = try_type_union_resolution_with_struct(types) {
            return Ok(structs);
        }
        match type_union_resolution(types) {
            Some(element) => Ok(vec![element; types.len()]),
            None => plan_err!("array elements have no common type: {types:?}"),
        }
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(match types.first() {
            Some(array @ DataType::List(_)) => array.clone(),
            element => {
                let element = element.cloned().unwrap_or(DataType::Null);
                DataType::List(Arc::new(Field::new_list_field(element, true)))
            }
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        guard(|| {
            // Rows, even if all elements are constants.
            let elements: Vec<ArrayRef> = (args.args.into_iter())
                .map(|element| element.into_array(args.number_rows))
                .collect::<Result<_>>()?;
            if let Some(DataType::List(_)) = elements.first().map(|array| array.data_type()) {
                return nested(&elements, args.number_rows).map(ColumnarValue::Array);
            }
            let of_rows: Vec<(usize, usize)> = (0..args.number_rows)
                .flat_map(|row| (0..elements.len()).map(move |element| (element, row)))
                .collect();
            let parts: Vec<&dyn Array> = elements.iter().map(AsRef::as_ref).collect();
            let values = match parts.is_empty() {
                true => new_empty_array(&DataType::Null),
                false => interleave(&parts, &of_rows)?,
            };
            let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
            let offsets = OffsetBuffer::from_repeated_length(elements.len(), args.number_rows);
            let lists = ListArray::try_new(field, offsets, values, None)?;
            Ok(ColumnarValue::Array(arrays_of_lists(lists).map_err(external)?))
        })
    }
}

fn nested(parts: &[ArrayRef], n_rows: usize) -> Result<ArrayRef> {
    // Types of one representation need not be told apart.
    let ty = parts.first().map_or(SqlType::Text, |part| nearest_type(part.data_type()));
    let array = |row| {
        let items =
            parts.iter().map(|part| datum_at(part, row, ty)).collect::<Result<Vec<_>, _>>()?;
        let array = ArrayValue::nested(ty.element().unwrap_or(ty), &items)?;
        Ok(Datum::Array(Box::new(array)))
    };
    let arrays = (0..n_rows).map(array).collect::<Result<Vec<_>, ValueError>>();
    arrays.and_then(|arrays| array_from_datums(ty, &arrays)).map_err(external)
}

/// Converts the list from a DataFusion aggregate to an array.
pub fn array_of_list(list: Expr) -> Expr {
    ScalarUDF::from(ArrayOfList::new()).call(vec![list])
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct ArrayOfList {
    signature: Signature,
}

impl ArrayOfList {
    /// The function's name in plans and on shards. Shards of the previous release lack it.
    pub(crate) const NAME: &str = "array_of_list";

    pub fn new() -> ArrayOfList {
        ArrayOfList { signature: Signature::any(1, Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for ArrayOfList {
    fn name(&self) -> &str {
        ArrayOfList::NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match types {
            [list @ DataType::List(_)] => Ok(list.clone()),
            _ => plan_err!("expected one list argument, got {types:?}"),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        guard(|| {
            let arrays = |lists: &ArrayRef| match lists.as_list_opt::<i32>() {
                Some(lists) => arrays_of_lists(lists.clone()).map_err(external),
                None => exec_err!("expected a list argument, got {}", lists.data_type()),
            };
            match args.args.as_slice() {
                [ColumnarValue::Array(lists)] => arrays(lists).map(ColumnarValue::Array),
                [ColumnarValue::Scalar(list)] => {
                    let array = arrays(&list.to_array_of_size(1)?)?;
                    ScalarValue::try_from_array(&array, 0).map(ColumnarValue::Scalar)
                }
                _ => exec_err!("expected one list argument"),
            }
        })
    }
}
