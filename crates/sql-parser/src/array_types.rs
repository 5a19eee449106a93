//! Reads an array type in both of its spellings: `int[]` and `int ARRAY`.

use sqlparser::ast::{
    ArrayElemTypeDef::{Qualified, SquareBracket},
    DataType,
};

/// Returns the type before the last dimension of an array type, or `None` for any other type.
pub fn element_type(ty: &DataType) -> Option<&DataType> {
    match ty {
        DataType::Array(SquareBracket(element, _) | Qualified(element, _)) => Some(element),
        _ => None,
    }
}

/// Returns the type before all dimensions. A type that is no array is returned as it is.
pub fn innermost_type(ty: &mut DataType) -> &mut DataType {
    let mut ty = ty;
    while let DataType::Array(SquareBracket(element, _) | Qualified(element, _)) = ty {
        ty = element;
    }
    ty
}
