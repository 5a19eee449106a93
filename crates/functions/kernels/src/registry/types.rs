//! Type categories, preferred types, names that users write, and the declared types of signatures.

use cortex_shard_api::SqlType;
pub use cortex_shard_api::types::type_by_name;

/// The declared type of an argument or result: a type, or a pseudo-type that stands for several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ArgType {
    Type(SqlType),
    Any,
    AnyElement,
    AnyArray,
    AnyNonArray,
    AnyCompatible,
    AnyCompatibleArray,
    AnyCompatibleNonArray,
    AnyRange,
    AnyMultirange,
    AnyCompatibleRange,
    AnyCompatibleMultirange,
}

impl ArgType {
    /// From an OID in `pg_proc`. Types we represent by another one (pg_node_tree, int2vector, oidvector)
    /// are mapped.
    pub fn from_oid(oid: u32) -> Option<ArgType> {
        Some(match oid {
            2276 => ArgType::Any,
            2283 => ArgType::AnyElement,
            2277 => ArgType::AnyArray,
            2776 => ArgType::AnyNonArray,
            5077 => ArgType::AnyCompatible,
            5078 => ArgType::AnyCompatibleArray,
            5079 => ArgType::AnyCompatibleNonArray,
            3831 => ArgType::AnyRange,
            4537 => ArgType::AnyMultirange,
            5080 => ArgType::AnyCompatibleRange,
            4538 => ArgType::AnyCompatibleMultirange,
            194 => ArgType::Type(SqlType::Text),
            22 => ArgType::Type(SqlType::Array(&SqlType::Int2)),
            30 => ArgType::Type(SqlType::Array(&SqlType::Oid)),
            other => ArgType::Type(SqlType::from_oid(other)?),
        })
    }

    pub fn is_polymorphic(self) -> bool {
        !matches!(self, ArgType::Type(_) | ArgType::Any)
    }

    /// The type that a `VARIADIC` argument of this type repeats.
    pub fn variadic_element(self) -> ArgType {
        match self {
            ArgType::Type(SqlType::Array(element)) => ArgType::Type(*element),
            ArgType::AnyArray => ArgType::AnyElement,
            ArgType::AnyCompatibleArray => ArgType::AnyCompatible,
            other => other,
        }
    }

    /// `pg_type.typcategory`.
    pub(crate) fn category(self) -> char {
        match self {
            ArgType::Type(ty) => category(ty),
            _ => 'P',
        }
    }

    pub(crate) fn is_preferred(self) -> bool {
        matches!(self, ArgType::Type(ty) if is_preferred(ty))
    }
}

/// `pg_type.typcategory`.
pub fn category(ty: SqlType) -> char {
    match ty {
        SqlType::Bool => 'B',
        SqlType::Int2
        | SqlType::Int4
        | SqlType::Int8
        | SqlType::Float4
        | SqlType::Float8
        | SqlType::Numeric
        | SqlType::Money
        | SqlType::Oid
        | SqlType::Regclass
        | SqlType::Regtype
        | SqlType::Regproc
        | SqlType::Regnamespace
        | SqlType::Regrole
        | SqlType::Regprocedure
        | SqlType::Regoper
        | SqlType::Regoperator
        | SqlType::Regcollation
        | SqlType::Regconfig
        | SqlType::Regdictionary => 'N',
        SqlType::Text | SqlType::Varchar | SqlType::Bpchar | SqlType::Name | SqlType::Citext => 'S',
        SqlType::Char | SqlType::PgNodeTree => 'Z',
        SqlType::Date
        | SqlType::Time
        | SqlType::Timetz
        | SqlType::Timestamp
        | SqlType::Timestamptz => 'D',
        SqlType::Interval => 'T',
        SqlType::Bytea
        | SqlType::Uuid
        | SqlType::Json
        | SqlType::Jsonb
        | SqlType::Tsvector
        | SqlType::Tsquery
        | SqlType::Jsonpath
        | SqlType::Hstore
        | SqlType::Macaddr
        | SqlType::Macaddr8
        | SqlType::PgLsn
        | SqlType::Xid8
        | SqlType::Xid
        | SqlType::Aclitem
        | SqlType::Refcursor
        | SqlType::Vector
        | SqlType::Halfvec
        | SqlType::Tid
        | SqlType::Cid
        | SqlType::Ltree
        | SqlType::Cube
        | SqlType::Earth
        | SqlType::Lquery
        | SqlType::Ltxtquery
        | SqlType::Sparsevec => 'U',
        SqlType::Range(_) => 'R',
        SqlType::Point => 'G',
        SqlType::Inet | SqlType::Cidr => 'I',
        SqlType::Bit | SqlType::Varbit => 'V',
        SqlType::Unknown => 'X',
        SqlType::Void | SqlType::Record => 'P',
        SqlType::Array(_) => 'A',
        SqlType::Enum(_) => 'E',
    }
}

/// Implements `pg_type.typispreferred`: true for the type that resolves ambiguity within its
/// category.
pub fn is_preferred(ty: SqlType) -> bool {
    matches!(
        ty,
        SqlType::Bool
            | SqlType::Float8
            | SqlType::Oid
            | SqlType::Text
            | SqlType::Timestamptz
            | SqlType::Interval
            | SqlType::Inet
            | SqlType::Varbit
    )
}
