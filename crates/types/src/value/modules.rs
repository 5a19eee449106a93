//! Assigns types to their modules.

use super::{hstore::Hstores, inet::Networks, macaddr::MacAddresses, module::TypeModule};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

/// Returns the module of a type, or `None` if `text`, `binary` and `crate::key` implement it.
#[inline]
pub(crate) fn of(ty: SqlType) -> Option<&'static dyn TypeModule> {
    // No wildcard, so that the compiler asks for every new type.
    match ty {
        SqlType::Hstore => Some(&Hstores),
        SqlType::Tsvector => Some(&super::text_search::Vectors),
        SqlType::Tsquery => Some(&super::text_search::Queries),
        SqlType::Jsonpath => Some(&super::jsonpath::Paths),
        SqlType::Ltree | SqlType::Lquery | SqlType::Ltxtquery => Some(&super::ltree::Trees),
        SqlType::Cube | SqlType::Earth => Some(&super::cube::Cubes),
        SqlType::Point => Some(&super::point::Points),
        SqlType::PgLsn | SqlType::Xid8 => Some(&super::counter::Counters),
        SqlType::Inet | SqlType::Cidr => Some(&Networks),
        SqlType::Macaddr | SqlType::Macaddr8 => Some(&MacAddresses),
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
        | SqlType::Xid
        | SqlType::Json
        | SqlType::Float4
        | SqlType::Float8
        | SqlType::Unknown
        | SqlType::Money
        | SqlType::Aclitem
        | SqlType::Bpchar
        | SqlType::Varchar
        | SqlType::Date
        | SqlType::Time
        | SqlType::Timestamp
        | SqlType::Timestamptz
        | SqlType::Interval
        | SqlType::Timetz
        | SqlType::Bit
        | SqlType::Varbit
        | SqlType::Numeric
        | SqlType::Regprocedure
        | SqlType::Regoper
        | SqlType::Regoperator
        | SqlType::Regclass
        | SqlType::Regtype
        | SqlType::Record
        | SqlType::Void
        | SqlType::Uuid
        | SqlType::Regconfig
        | SqlType::Regdictionary
        | SqlType::Jsonb
        | SqlType::Regnamespace
        | SqlType::Regrole
        | SqlType::Regcollation
        | SqlType::Vector
        | SqlType::Halfvec
        | SqlType::Sparsevec
        | SqlType::Citext
        | SqlType::Range(_)
        | SqlType::Tid
        | SqlType::Cid
        | SqlType::Enum(_)
        | SqlType::Array(_) => None,
    }
}

/// Returns the module of a type that no other code implements.
pub(crate) fn required(ty: SqlType) -> Result<&'static dyn TypeModule, ValueError> {
    let message = || format!("type {} has no input function", ty.sql_name());
    of(ty).ok_or_else(|| ValueError::new(ValueErrorKind::Internal, message()))
}
