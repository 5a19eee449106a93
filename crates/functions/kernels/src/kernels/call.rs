//! The interface of a kernel: its call, its result and its errors.

use std::borrow::Cow;

use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind, client::Row};

use crate::session::EvalContext;

/// The context of a kernel call, besides its arguments.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub context: &'a EvalContext,
    pub args: &'a [SqlType],
    pub returns: SqlType,
    /// The stored signature. It may be empty if one kernel calls another.
    pub signature: &'a str,
}

pub(crate) type Result<T, E = ValueError> = std::result::Result<T, E>;

/// A scalar function's body.
pub(crate) type Kernel = fn(&Call<'_>, &[Datum]) -> Result<Datum>;

/// A set-returning function's body.
pub(crate) type SetKernel = fn(&Call<'_>, &[Datum]) -> Result<Vec<Row>>;

/// Longest string a function may make, as in PostgreSQL.
pub const STRING_BYTES_MAX: usize = 0x3fff_ffff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Eq,
    NotEq,
    Lt,
    LtEq,
    Gt,
    GtEq,
}

/// How a signature is computed.
#[derive(Clone, Copy, Debug)]
pub enum Implementation {
    Scalar(Kernel),
    Compare(Comparison),
    /// Every element of an array against one value.
    ArrayComparison {
        all: bool,
    },
    /// A type's name called like a function.
    Cast,
    Set(SetKernel),
    /// Answered by `SessionFunctions`.
    Session,
    Aggregate,
    Window,
}

/// `int4,_text`: the argument list of a signature.
pub(crate) fn arguments_text(args: &[SqlType]) -> String {
    // Functions receive an enum value as its stored string, which sorts in the type's order.
    let name = |ty: &SqlType| match ty {
        SqlType::Enum(_) => Cow::from(SqlType::Text.catalog_name()),
        SqlType::Array(SqlType::Enum(_)) => SqlType::Array(&SqlType::Text).catalog_name().into(),
        // A user's range type can be renamed, and its OID describes it.
        ty if ty.element().unwrap_or(*ty).user_oid().is_some() => ty.oid().to_string().into(),
        ty => ty.catalog_name().into(),
    };
    args.iter().map(name).collect::<Vec<_>>().join(",")
}

pub(crate) fn error<T>(kind: ValueErrorKind, message: impl Into<String>) -> Result<T> {
    Err(ValueError::new(kind, message))
}

pub(crate) fn invalid_parameter<T>(message: impl Into<String>) -> Result<T> {
    error(ValueErrorKind::InvalidParameter, message)
}
