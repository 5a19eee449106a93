//! `Datum` and its representations: text, binary wire format and Arrow columns.
//!
//! Every stage that handles single values (fast path, COPY, defaults, checks, kernels) uses
//! `Datum`, so a value means the same on every execution path. Operators and functions are in the
//! crate `functions`.

use serde::{Deserialize, Serialize};

/// One SQL value. The type that goes with it is known from the context (`SqlType`), so one variant may serve
/// several types: `Text` holds text, varchar, bpchar (blank-padded), citext, hstore, inet, cidr, macaddr, name, "char" and unknown; `Oid` holds oid and reg*.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum Datum {
    #[default]
    Null,
    Bool(bool),
    Int2(i16),
    Int4(i32),
    Int8(i64),
    Float4(f32),
    Float8(f64),
    Numeric(Numeric),
    Text(Box<str>),
    Bytea(Box<[u8]>),
    /// Days since 1970-01-01; `i32::MIN` and `i32::MAX` are -infinity and infinity.
    Date(i32),
    /// Microseconds since midnight, 0 ..= 86,400,000,000 (24:00:00 is a value).
    Time(i64),
    /// Microseconds since 1970-01-01 00:00, no zone; `i64::MIN` and `i64::MAX` are the infinities.
    Timestamp(i64),
    /// Microseconds since 1970-01-01 00:00 UTC; `i64::MIN` and `i64::MAX` are the infinities.
    Timestamptz(i64),
    Interval(Interval),
    Uuid([u8; 16]),
    /// The text as it was given (valid JSON).
    Json(Box<str>),
    /// Canonical text: keys sorted by length, then bytes; no duplicates; `{"a": 1, "b": [1, 2]}`.
    Jsonb(Box<str>),
    Oid(u32),
    Array(Box<ArrayValue>),
    /// Between 1 and `vector::DIMENSIONS_MAX` finite elements.
    Vector(Box<[f32]>),
    /// Between 1 and `vector::DIMENSIONS_MAX` finite elements.
    Halfvec(#[serde(with = "vector::halves")] Box<[half::f16]>),
    Sparsevec(Box<SparseVector>),
    /// bit and varbit.
    Bit(Box<BitString>),
    /// A value of an enum type: its sort position and label (see `enumerated`).
    Enum(Box<str>),
    Timetz(TimeTz),
    /// Cents.
    Money(i64),
    /// A range or a multirange.
    Range(Box<range::RangeValue>),
}

/// An `interval`: three independent fields, as in PostgreSQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Interval {
    pub months: i32,
    pub days: i32,
    pub micros: i64,
}

pub mod array;

pub mod arrow;

pub mod binary;

pub mod calendar;

pub mod check_settings;

#[doc(hidden)]
pub mod counter;

pub mod enumerated;

pub mod json;
// SQL/JSON paths.
pub mod jsonpath;
// `tsvector` and `tsquery`.
pub mod text_search;

pub mod hstore;

pub mod inet;

pub mod macaddr;
/// Values of point.
pub mod point;

#[doc(hidden)]
pub mod ltree;

#[doc(hidden)]
pub mod cube;

#[doc(hidden)]
pub mod range;

#[doc(hidden)]
pub mod tid;

pub mod bits;

pub mod numeric;

pub mod record;
/// Composite types and the row types of relations.
pub mod row_type;

pub mod text;

mod timetz;

pub mod vector;

pub(crate) mod module;
pub(crate) mod modules;
pub mod zone;

pub use array::{ArrayValue, Dimension};
pub use bits::BitString;
pub use enumerated::EnumType;
use enumerated::EnumTypes;
pub use numeric::Numeric;
use text::datetime::{DateStyle, IntervalStyle};
pub use timetz::TimeTz;
pub use vector::SparseVector;
use zone::{PosixZone, Zone};

impl Datum {
    pub const fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    /// Returns the variant's name, for type mismatch messages.
    pub const fn variant_name(&self) -> &'static str {
        match self {
            Datum::Null => "null",
            Datum::Bool(_) => "bool",
            Datum::Int2(_) => "int2",
            Datum::Int4(_) => "int4",
            Datum::Int8(_) => "int8",
            Datum::Float4(_) => "float4",
            Datum::Float8(_) => "float8",
            Datum::Numeric(_) => "numeric",
            Datum::Text(_) => "text",
            Datum::Bytea(_) => "bytea",
            Datum::Date(_) => "date",
            Datum::Time(_) => "time",
            Datum::Timestamp(_) => "timestamp",
            Datum::Timestamptz(_) => "timestamptz",
            Datum::Interval(_) => "interval",
            Datum::Uuid(_) => "uuid",
            Datum::Json(_) => "json",
            Datum::Jsonb(_) => "jsonb",
            Datum::Oid(_) => "oid",
            Datum::Array(_) => "array",
            Datum::Vector(_) => "vector",
            Datum::Halfvec(_) => "halfvec",
            Datum::Sparsevec(_) => "sparsevec",
            Datum::Bit(_) => "bit",
            Datum::Enum(_) => "enum",
            Datum::Timetz(_) => "timetz",
            Datum::Money(_) => "money",
            Datum::Range(_) => "range",
        }
    }

    /// Compares bit for bit: NaN equals itself, 0 differs from -0, and 1.0 from 1.00. For tests;
    /// SQL equality is in the crate `functions`.
    pub fn is_identical(&self, other: &Datum) -> bool {
        match (self, other) {
            (Datum::Int4(a), Datum::Int4(b)) => a == b,
            (Datum::Int8(a), Datum::Int8(b)) | (Datum::Timestamptz(a), Datum::Timestamptz(b)) => {
                a == b
            }
            (Datum::Uuid(a), Datum::Uuid(b)) => a == b,
            (Datum::Text(a), Datum::Text(b)) | (Datum::Jsonb(a), Datum::Jsonb(b)) => a == b,
            (Datum::Float4(a), Datum::Float4(b)) => a.to_bits() == b.to_bits(),
            (Datum::Float8(a), Datum::Float8(b)) => a.to_bits() == b.to_bits(),
            (Datum::Numeric(a), Datum::Numeric(b)) => a == b && a.scale() == b.scale(),
            (Datum::Array(a), Datum::Array(b)) => {
                a.element == b.element
                    && a.lower_bound == b.lower_bound
                    && a.inner == b.inner
                    && a.elements.len() == b.elements.len()
                    && a.elements.iter().zip(&b.elements).all(|(a, b)| a.is_identical(b))
            }
            (a, b) => {
                let (mut left, mut right) = (Vec::new(), Vec::new());
                crate::row::write_value(&mut left, a);
                crate::row::write_value(&mut right, b);
                std::mem::discriminant(a) == std::mem::discriminant(b) && left == right
            }
        }
    }
}

/// Session settings that change how values read and print.
#[derive(Clone, Debug)]
pub struct ValueSettings {
    /// The time zone, unless `zone_rules` overrides it.
    pub time_zone: chrono_tz::Tz,
    /// A time zone that is not in the time zone database: `+03:00`, `EST5` or an offset.
    pub zone_rules: Option<PosixZone>,
    /// DateStyle's order is DMY: for ambiguous dates, and in styles other than ISO.
    pub day_first: bool,
    /// DateStyle's order is YMD.
    pub year_first: bool,
    pub date_style: DateStyle,
    pub interval_style: IntervalStyle,
    /// `extra_float_digits`: 1 and above prints the shortest exact form.
    pub extra_float_digits: i32,
    /// `bytea_output`: hex unless `escape`.
    pub bytea_escape: bool,
    /// Enum types and their values in the statement's catalog.
    pub enums: EnumTypes,
    /// The fields of named row types. Shards have no catalog, so they cannot parse such values.
    pub row_types: Option<std::sync::Arc<dyn row_type::RowTypes>>,
    /// The handles for `ctid`. Only the session of a client has them.
    #[doc(hidden)]
    pub row_handles: Option<std::sync::Arc<tid::RowHandles>>,
    /// The session, for fields such as a `regclass`. Weak, because its cursors keep settings.
    #[doc(hidden)]
    pub object_oids: Option<std::sync::Weak<dyn row_type::ObjectOids>>,
    /// The statement's now(), for 'now', 'today'; microseconds since 1970-01-01 UTC.
    pub now_micros: i64,
}

impl ValueSettings {
    /// Returns these settings with the default styles, which every client can parse. Used for JSON
    /// and stored text.
    pub fn plain_styles(&self) -> ValueSettings {
        ValueSettings {
            date_style: DateStyle::Iso,
            interval_style: IntervalStyle::Postgres,
            ..self.clone()
        }
    }

    /// Returns the session time zone, for input without a zone and for output.
    #[inline]
    pub fn zone(&self) -> Zone {
        self.zone_rules.map_or(Zone::Named(self.time_zone), Zone::Posix)
    }
}

impl ValueSettings {
    /// The value of `now_micros` with which `'now'` and `'today'` fail with 0A000.
    #[doc(hidden)]
    pub const NO_CLOCK: i64 = -1;
}

impl Default for ValueSettings {
    fn default() -> Self {
        ValueSettings {
            time_zone: chrono_tz::Tz::UTC,
            zone_rules: None,
            day_first: false,
            year_first: false,
            date_style: DateStyle::Iso,
            interval_style: IntervalStyle::Postgres,
            extra_float_digits: 1,
            bytea_escape: false,
            enums: EnumTypes::default(),
            row_types: None,
            row_handles: None,
            object_oids: None,
            now_micros: 0,
        }
    }
}
