//! SQL types: their PostgreSQL OIDs, names, array types and type modifiers.
//!
//! Values and their wire formats are in `value`. Casts and functions are in the crate `functions`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use crate::range_type::RangeType;
use crate::{ids::Oid, value::EnumType, version::VERSION_UNSAID};

/// The pseudo-type that stands for all enum types.
pub const ANY_ENUM: u32 = 3500;

/// A SQL type without its modifier. `Copy`, compared by value; serialized as its OID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SqlType {
    Bool,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    Numeric,
    /// An amount of currency, in cents.
    Money,
    Text,
    Varchar,
    /// `char(n)`: blank-padded to n; trailing blanks do not count in comparisons.
    Bpchar,
    /// The one-byte `"char"` of system catalogs.
    Char,
    Name,
    Bytea,
    Date,
    Time,
    /// A time of day with a fixed offset from UTC.
    Timetz,
    Timestamp,
    Timestamptz,
    Interval,
    Uuid,
    Json,
    Jsonb,
    /// `bit(n)`: exactly n bits.
    Bit,
    /// `bit varying(n)`: at most n bits.
    Varbit,
    /// pgvector's f32 vectors.
    Vector,
    /// pgvector's f16 vectors.
    Halfvec,
    /// pgvector's sparse f32 vectors.
    Sparsevec,
    /// Case-insensitive text.
    Citext,
    /// A set of key-value pairs of text.
    Hstore,
    /// A host address with an optional netmask.
    Inet,
    /// The address of a network.
    Cidr,
    /// A MAC address of six bytes.
    Macaddr,
    /// A MAC address of eight bytes.
    Macaddr8,
    Oid,
    Regclass,
    Regtype,
    Regproc,
    Regnamespace,
    Regrole,
    Regprocedure,
    Regoper,
    Regoperator,
    Regcollation,
    Regconfig,
    Regdictionary,
    /// A transaction ID, as in system columns.
    Xid,
    /// An expression in a catalog, stored as `pg_get_expr` prints it.
    PgNodeTree,
    /// An access privilege in a catalog, such as `ann=r/postgres`.
    Aclitem,
    /// The name of a cursor.
    Refcursor,
    /// The lexemes of a document.
    Tsvector,
    /// A text search query.
    Tsquery,
    /// A SQL/JSON path.
    Jsonpath,
    /// A point in the plane.
    Point,
    /// A position in the log, such as `16/B374D848`.
    PgLsn,
    /// A transaction ID of 64 bits.
    Xid8,
    /// The type of an untyped literal. Never stored.
    Unknown,
    Void,
    Record,
    /// A type created with CREATE TYPE ... AS ENUM.
    Enum(&'static EnumType),
    /// An array of a scalar type, of any number of dimensions.
    Array(&'static SqlType),
    /// A range or a multirange.
    Range(RangeType),
    /// The identity of a row, as in `ctid`.
    Tid,
    /// A command ID, as in `cmin`.
    Cid,
    /// A path of labels in a tree.
    Ltree,
    /// A pattern for an `ltree`.
    Lquery,
    /// A condition on the labels of an `ltree`.
    Ltxtquery,
    /// A point or a box with any number of dimensions.
    Cube,
    /// A `cube` that is a point on the surface of the Earth.
    Earth,
}

macro_rules! types {
    ($($variant:ident $(($inner:path))?, $oid:literal, $array_oid:literal, $name:literal, $sql:literal, $since:expr;)*) => {
        /// Every scalar type.
        pub const SCALARS: &[SqlType] = &[$(SqlType::$variant $(($inner))?),*];

        impl SqlType {
            /// The OID in `pg_type`.
            pub const fn oid(self) -> u32 {
                match self {
                    $(SqlType::$variant $(($inner))? => $oid,)*
                    SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => ty.oid,
                    SqlType::Array(element) => element.array_oid(),
                }
            }

            /// Returns the first shard protocol version that supports the type.
            pub const fn since(self) -> u32 {
                match self {
                    $(SqlType::$variant $(($inner))? => $since,)*
                    SqlType::Enum(_) => 10,
                    SqlType::Range(RangeType::User(_)) => 14,
                    SqlType::Array(element) => element.since(),
                }
            }

            const fn array_oid(self) -> u32 {
                match self {
                    $(SqlType::$variant $(($inner))? => $array_oid,)*
                    // CREATE TYPE allocates two consecutive OIDs.
                    SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => ty.oid + 1,
                    SqlType::Array(_) => 0,
                }
            }

            /// Returns the built-in type with this OID, if it is supported.
            pub const fn from_oid(oid: u32) -> Option<SqlType> {
                match oid {
                    0 => None,
                    $($oid => Some(SqlType::$variant $(($inner))?),)*
                    $($array_oid => Some(SqlType::Array(&SqlType::$variant $(($inner))?)),)*
                    _ => None,
                }
            }

            /// `pg_type.typname`: `int4`, `_int4`.
            pub const fn catalog_name(self) -> &'static str {
                match self {
                    $(SqlType::$variant $(($inner))? => $name,)*
                    SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => ty.name,
                    SqlType::Array(element) => match *element {
                        $(SqlType::$variant $(($inner))? => concat!("_", $name),)*
                        SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => ty.array_name,
                        SqlType::Array(_) => "_any",
                    },
                }
            }

            /// The name `format_type` prints without a modifier: `integer`, `integer[]`.
            pub const fn sql_name(self) -> &'static str {
                match self {
                    $(SqlType::$variant $(($inner))? => $sql,)*
                    SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => ty.name,
                    SqlType::Array(element) => match *element {
                        $(SqlType::$variant $(($inner))? => concat!($sql, "[]"),)*
                        SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => ty.array_sql_name,
                        SqlType::Array(_) => "anyarray",
                    },
                }
            }

            /// Returns the array type of this scalar type. Returns `None` for pseudo-types and for
            /// arrays, because multidimensional arrays have no separate type.
            pub fn array(self) -> Option<SqlType> {
                match self {
                    SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => Some(SqlType::Array(ty.sql_type())),
                    $(SqlType::$variant $(($inner))? => if $array_oid < 10_000_000 { Some(SqlType::Array(&SqlType::$variant $(($inner))?)) } else { None },)*
                    SqlType::Array(_) => None,
                }
            }
        }
    };
}

// A row has the OID, the OID of the array type, two names, and the first protocol version.
//
// Types without an array form have an unreachable array OID, above 10 million. The vector types have OIDs of
// `Oid::EXTENSIONS`: pgvector's own differ from database to database.
types! {
    Bool, 16, 1000, "bool", "boolean", VERSION_UNSAID;
    Bytea, 17, 1001, "bytea", "bytea", VERSION_UNSAID;
    Char, 18, 1002, "char", "\"char\"", VERSION_UNSAID;
    Name, 19, 1003, "name", "name", VERSION_UNSAID;
    Int8, 20, 1016, "int8", "bigint", VERSION_UNSAID;
    Int2, 21, 1005, "int2", "smallint", VERSION_UNSAID;
    Int4, 23, 1007, "int4", "integer", VERSION_UNSAID;
    Regproc, 24, 1008, "regproc", "regproc", VERSION_UNSAID;
    Text, 25, 1009, "text", "text", VERSION_UNSAID;
    Oid, 26, 1028, "oid", "oid", VERSION_UNSAID;
    PgNodeTree, 194, 10_000_194, "pg_node_tree", "pg_node_tree", 10;
    Xid, 28, 1011, "xid", "xid", 10;
    Json, 114, 199, "json", "json", VERSION_UNSAID;
    Point, 600, 1017, "point", "point", 14;
    Cidr, 650, 651, "cidr", "cidr", 10;
    Float4, 700, 1021, "float4", "real", VERSION_UNSAID;
    Float8, 701, 1022, "float8", "double precision", VERSION_UNSAID;
    Unknown, 705, 10_000_705, "unknown", "unknown", VERSION_UNSAID;
    Macaddr8, 774, 775, "macaddr8", "macaddr8", 10;
    Money, 790, 791, "money", "money", 11;
    Macaddr, 829, 1040, "macaddr", "macaddr", 10;
    Inet, 869, 1041, "inet", "inet", 10;
    Aclitem, 1033, 1034, "aclitem", "aclitem", 10;
    Refcursor, 1790, 2201, "refcursor", "refcursor", 13;
    Tsvector, 3614, 3643, "tsvector", "tsvector", 13;
    Tsquery, 3615, 3645, "tsquery", "tsquery", 13;
    Jsonpath, 4072, 4073, "jsonpath", "jsonpath", 13;
    Bpchar, 1042, 1014, "bpchar", "character", VERSION_UNSAID;
    Varchar, 1043, 1015, "varchar", "character varying", VERSION_UNSAID;
    Date, 1082, 1182, "date", "date", VERSION_UNSAID;
    Time, 1083, 1183, "time", "time without time zone", VERSION_UNSAID;
    Timestamp, 1114, 1115, "timestamp", "timestamp without time zone", VERSION_UNSAID;
    Timestamptz, 1184, 1185, "timestamptz", "timestamp with time zone", VERSION_UNSAID;
    Interval, 1186, 1187, "interval", "interval", VERSION_UNSAID;
    Timetz, 1266, 1270, "timetz", "time with time zone", 11;
    Bit, 1560, 1561, "bit", "bit", VERSION_UNSAID;
    Varbit, 1562, 1563, "varbit", "bit varying", VERSION_UNSAID;
    Numeric, 1700, 1231, "numeric", "numeric", VERSION_UNSAID;
    Regprocedure, 2202, 2207, "regprocedure", "regprocedure", 10;
    Regoper, 2203, 2208, "regoper", "regoper", 10;
    Regoperator, 2204, 2209, "regoperator", "regoperator", 10;
    Regclass, 2205, 2210, "regclass", "regclass", VERSION_UNSAID;
    Regtype, 2206, 2211, "regtype", "regtype", VERSION_UNSAID;
    Record, 2249, 2287, "record", "record", VERSION_UNSAID;
    Void, 2278, 10_002_278, "void", "void", VERSION_UNSAID;
    Uuid, 2950, 2951, "uuid", "uuid", VERSION_UNSAID;
    PgLsn, 3220, 3221, "pg_lsn", "pg_lsn", 14;
    Regconfig, 3734, 3735, "regconfig", "regconfig", 10;
    Regdictionary, 3769, 3770, "regdictionary", "regdictionary", 10;
    Jsonb, 3802, 3807, "jsonb", "jsonb", VERSION_UNSAID;
    Regnamespace, 4089, 4090, "regnamespace", "regnamespace", VERSION_UNSAID;
    Regrole, 4096, 4097, "regrole", "regrole", VERSION_UNSAID;
    Regcollation, 4191, 4192, "regcollation", "regcollation", 10;
    Xid8, 5069, 271, "xid8", "xid8", 14;
    Tid, 27, 1010, "tid", "tid", 14;
    Cid, 29, 1012, "cid", "cid", 14;
    Range(RangeType::Int4), 3904, 3905, "int4range", "int4range", 14;
    Range(RangeType::Num), 3906, 3907, "numrange", "numrange", 14;
    Range(RangeType::Ts), 3908, 3909, "tsrange", "tsrange", 14;
    Range(RangeType::Tstz), 3910, 3911, "tstzrange", "tstzrange", 14;
    Range(RangeType::Date), 3912, 3913, "daterange", "daterange", 14;
    Range(RangeType::Int8), 3926, 3927, "int8range", "int8range", 14;
    Range(RangeType::Int4Multi), 4451, 6150, "int4multirange", "int4multirange", 14;
    Range(RangeType::NumMulti), 4532, 6151, "nummultirange", "nummultirange", 14;
    Range(RangeType::TsMulti), 4533, 6152, "tsmultirange", "tsmultirange", 14;
    Range(RangeType::TstzMulti), 4534, 6153, "tstzmultirange", "tstzmultirange", 14;
    Range(RangeType::DateMulti), 4535, 6155, "datemultirange", "datemultirange", 14;
    Range(RangeType::Int8Multi), 4536, 6157, "int8multirange", "int8multirange", 14;
    Vector, 9_000_001, 9_000_002, "vector", "vector", VERSION_UNSAID;
    Halfvec, 9_000_003, 9_000_004, "halfvec", "halfvec", VERSION_UNSAID;
    Sparsevec, 9_000_005, 9_000_006, "sparsevec", "sparsevec", VERSION_UNSAID;
    Citext, 9_000_007, 9_000_008, "citext", "citext", 10;
    Hstore, 9_000_009, 9_000_010, "hstore", "hstore", 10;
    Ltree, 9_000_011, 9_000_012, "ltree", "ltree", 14;
    Lquery, 9_000_013, 9_000_014, "lquery", "lquery", 14;
    Ltxtquery, 9_000_015, 9_000_016, "ltxtquery", "ltxtquery", 14;
    Cube, 9_000_017, 9_000_018, "cube", "cube", 14;
    Earth, 9_000_019, 9_000_020, "earth", "earth", 14;
}

impl SqlType {
    /// Returns the type for a previously stored OID, including user-defined types (even OIDs) and
    /// their array types (odd OIDs).
    pub fn from_stored_oid(oid: u32) -> Option<SqlType> {
        if let Some(built_in) = SqlType::from_oid(oid) {
            return Some(built_in);
        }
        let is_users = oid >= Oid::FIRST_USER.0 && !Oid::EXTENSIONS.contains(&oid);
        if !is_users && oid != ANY_ENUM {
            return None;
        }
        let scalar = match Oid::RANGE_TYPES.contains(&oid) {
            true => SqlType::Range(RangeType::unnamed(oid & !1)),
            false => SqlType::Enum(EnumType::unnamed(oid & !1)),
        };
        if oid.is_multiple_of(2) { Some(scalar) } else { scalar.array() }
    }

    /// The element type of an array.
    pub const fn element(self) -> Option<SqlType> {
        match self {
            SqlType::Array(element) => Some(*element),
            _ => None,
        }
    }

    /// True for int2, int4 and int8.
    pub const fn is_integer(self) -> bool {
        matches!(self, SqlType::Int2 | SqlType::Int4 | SqlType::Int8)
    }

    /// Types on which arithmetic is defined: integers, floats, numeric.
    pub const fn is_number(self) -> bool {
        self.is_integer() || matches!(self, SqlType::Float4 | SqlType::Float8 | SqlType::Numeric)
    }

    /// Types whose value is a string of characters.
    pub const fn is_string(self) -> bool {
        matches!(
            self,
            SqlType::Text
                | SqlType::Varchar
                | SqlType::Bpchar
                | SqlType::Char
                | SqlType::Name
                | SqlType::Citext
        )
    }

    /// False for the types whose values can be neither sorted nor tested for equality.
    pub const fn is_comparable(self) -> bool {
        match self {
            SqlType::Array(element) => element.is_comparable(),
            _ => !matches!(
                self,
                SqlType::Json
                    | SqlType::Point
                    | SqlType::Lquery
                    | SqlType::Ltxtquery
                    | SqlType::Cube
                    | SqlType::Earth
            ),
        }
    }

    /// Types of the extension `vector`.
    pub const fn is_vector(self) -> bool {
        matches!(self, SqlType::Vector | SqlType::Halfvec | SqlType::Sparsevec)
    }

    /// True for types of extensions, which are in the schema `public`.
    pub const fn is_of_extension(self) -> bool {
        self.is_vector()
            || self.yields_to_users()
            || matches!(self, SqlType::Citext | SqlType::Hstore)
    }

    /// True for the types whose names earlier releases left to users. A user's type has precedence.
    #[doc(hidden)]
    pub const fn yields_to_users(self) -> bool {
        match self {
            SqlType::Array(element) => element.yields_to_users(),
            _ => self.is_of_ltree() || self.is_cube(),
        }
    }

    #[doc(hidden)]
    pub const fn is_cube(self) -> bool {
        matches!(self, SqlType::Cube | SqlType::Earth)
    }

    /// True for the types of the extension `ltree`.
    pub const fn is_of_ltree(self) -> bool {
        matches!(self, SqlType::Ltree | SqlType::Lquery | SqlType::Ltxtquery)
    }

    /// True for ranges and multiranges.
    pub const fn is_range(self) -> bool {
        matches!(self, SqlType::Range(_))
    }

    /// Returns the OID of an enum or range type that a user has created.
    pub const fn user_oid(self) -> Option<Oid> {
        match self {
            SqlType::Enum(ty) | SqlType::Range(RangeType::User(ty)) => Some(Oid(ty.oid)),
            _ => None,
        }
    }

    /// True if only a session can convert the values, or their elements, to and from text.
    pub const fn is_named_by_session(self) -> bool {
        match self {
            SqlType::Array(element) => element.is_named_by_session(),
            _ => self.names_object() || matches!(self, SqlType::Tid),
        }
    }

    /// True for network address types, whose values are comparable with each other.
    pub const fn is_network(self) -> bool {
        matches!(self, SqlType::Inet | SqlType::Cidr)
    }

    /// True for MAC address types.
    pub const fn is_macaddr(self) -> bool {
        matches!(self, SqlType::Macaddr | SqlType::Macaddr8)
    }

    /// Returns true for `pg_lsn` and `xid8`, which are unsigned 64-bit numbers.
    pub const fn is_counter(self) -> bool {
        matches!(self, SqlType::PgLsn | SqlType::Xid8)
    }

    /// Returns true for `tsvector` and `tsquery`.
    pub const fn is_text_search(self) -> bool {
        matches!(self, SqlType::Tsvector | SqlType::Tsquery)
    }

    /// Types whose value is a string of bits.
    pub const fn is_bits(self) -> bool {
        matches!(self, SqlType::Bit | SqlType::Varbit)
    }

    /// `oid`, its `reg*` aliases, `xid` and `cid`: an unsigned 32-bit number.
    pub const fn is_oid_like(self) -> bool {
        matches!(
            self,
            SqlType::Oid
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
                | SqlType::Regdictionary
                | SqlType::Xid
                | SqlType::Cid
        )
    }

    /// True for the `reg*` aliases, whose value is an object's OID and whose text is its name.
    pub const fn names_object(self) -> bool {
        self.is_oid_like() && !matches!(self, SqlType::Oid | SqlType::Xid | SqlType::Cid)
    }

    /// Returns the text of a `reg*` value that refers to no object.
    pub const fn no_object(self) -> &'static str {
        // A single `-` is an operator name.
        if matches!(self, SqlType::Regoper | SqlType::Regoperator) { "0" } else { "-" }
    }

    /// `pg_type.typlen`: bytes of the wire's binary form, or -1 if it varies.
    pub const fn wire_len(self) -> i16 {
        match self {
            SqlType::Bool | SqlType::Char => 1,
            SqlType::Int2 => 2,
            SqlType::Int4
            | SqlType::Float4
            | SqlType::Date
            | SqlType::Enum(_)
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
            | SqlType::Regdictionary
            | SqlType::Xid
            | SqlType::Cid
            | SqlType::Void => 4,
            SqlType::Macaddr | SqlType::Tid => 6,
            SqlType::Int8
            | SqlType::Float8
            | SqlType::Money
            | SqlType::Macaddr8
            | SqlType::PgLsn
            | SqlType::Xid8
            | SqlType::Time
            | SqlType::Timestamp
            | SqlType::Timestamptz => 8,
            SqlType::Aclitem | SqlType::Timetz => 12,
            SqlType::Interval | SqlType::Point | SqlType::Uuid => 16,
            SqlType::Name => 64,
            SqlType::Unknown => -2,
            SqlType::Numeric
            | SqlType::Text
            | SqlType::Varchar
            | SqlType::Bpchar
            | SqlType::Citext
            | SqlType::Tsvector
            | SqlType::Tsquery
            | SqlType::Jsonpath
            | SqlType::Hstore
            | SqlType::Inet
            | SqlType::Cidr
            | SqlType::Bytea
            | SqlType::Json
            | SqlType::Jsonb
            | SqlType::Bit
            | SqlType::Varbit
            | SqlType::Vector
            | SqlType::Halfvec
            | SqlType::Sparsevec
            | SqlType::Record
            | SqlType::PgNodeTree
            | SqlType::Refcursor
            | SqlType::Range(_)
            | SqlType::Ltree
            | SqlType::Cube
            | SqlType::Earth
            | SqlType::Lquery
            | SqlType::Ltxtquery
            | SqlType::Array(_) => -1,
        }
    }
}

impl Serialize for SqlType {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(self.oid())
    }
}

impl<'de> Deserialize<'de> for SqlType {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let oid = u32::deserialize(deserializer)?;
        SqlType::from_stored_oid(oid)
            .ok_or_else(|| serde::de::Error::custom(format!("unknown type OID {oid}")))
    }
}

/// A type with its modifier, in `pg_attribute.atttypmod`'s encoding: -1 for none, n + 4 for `varchar(n)` and
/// `char(n)`, `((precision << 16) | scale) + 4` for numeric, the precision itself for times, the dimensions of vectors and
/// the length of bit strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TypeMod {
    pub ty: SqlType,
    pub typmod: i32,
}

impl TypeMod {
    /// The type without a modifier.
    pub const fn plain(ty: SqlType) -> TypeMod {
        TypeMod { ty, typmod: -1 }
    }

    /// Modifier of the catalog types `int2vector` and `oidvector`, which are zero-based arrays.
    pub const VECTOR: i32 = 0;

    /// Modifier of an `int2vector` or `oidvector` that was cast to an array, which stays
    /// zero-based.
    pub const VECTOR_ARRAY: i32 = 1;

    /// Returns the OID of `int2vector` or `oidvector` if this is one of these types.
    pub const fn vector_oid(self) -> Option<u32> {
        match (self.ty, self.typmod) {
            (SqlType::Array(SqlType::Int2), TypeMod::VECTOR) => Some(22),
            (SqlType::Array(SqlType::Oid), TypeMod::VECTOR) => Some(30),
            _ => None,
        }
    }

    /// Whether its first element has the subscript 0.
    pub const fn counts_from_zero(self) -> bool {
        let is_whole = matches!(
            self.ty,
            SqlType::Array(
                SqlType::Int2 | SqlType::Int4 | SqlType::Int8 | SqlType::Oid | SqlType::Regtype
            )
        );
        is_whole && matches!(self.typmod, TypeMod::VECTOR | TypeMod::VECTOR_ARRAY)
    }

    /// n of `varchar(n)` and `char(n)`, for arrays of them too.
    pub const fn char_limit(self) -> Option<usize> {
        let ty = match self.ty {
            SqlType::Array(element) => *element,
            other => other,
        };
        match ty {
            SqlType::Varchar | SqlType::Bpchar if self.typmod >= 4 => {
                Some(self.typmod as usize - 4)
            }
            _ => None,
        }
    }

    /// (precision, scale) of `numeric(p, s)`. A negative scale is in 11-bit two's complement, as
    /// `information_schema` shows it.
    pub const fn numeric_limits(self) -> Option<(u16, u16)> {
        let ty = match self.ty {
            SqlType::Array(element) => *element,
            other => other,
        };
        match ty {
            SqlType::Numeric if self.typmod >= 4 => {
                let packed = self.typmod - 4;
                Some(((packed >> 16) as u16, (packed & 0xffff) as u16))
            }
            _ => None,
        }
    }
}

impl From<SqlType> for TypeMod {
    fn from(ty: SqlType) -> TypeMod {
        TypeMod::plain(ty)
    }
}

/// Looks up a type by its SQL name: `int`, `int4`, `integer`, `character varying`, `_int4`,
/// `int4[]`, `timestamptz`. Ignores case, and accepts quotes and the type's schema. The parser
/// handles modifiers.
pub fn type_by_name(name: &str) -> Option<SqlType> {
    let trimmed = name.trim();
    if trimmed == "\"char\"" {
        return Some(SqlType::Char);
    }
    let lower = trimmed.to_ascii_lowercase().replace('"', "");
    let mut name = lower.strip_prefix("pg_catalog.").unwrap_or(&lower);
    if let Some(last) = name.strip_prefix("public.") {
        return type_by_name(last).filter(|ty| ty.element().unwrap_or(*ty).is_of_extension());
    }
    let mut array = false;
    if let Some(open) = name.find('[') {
        if !name.ends_with(']') {
            return None;
        }
        name = name[..open].trim_end();
        array = true;
    }
    let scalar = scalar_by_name(name);
    if scalar.is_none() && !array {
        return name.strip_prefix('_').and_then(scalar_by_name).and_then(SqlType::array);
    }
    if array { scalar.and_then(SqlType::array) } else { scalar }
}

fn scalar_by_name(name: &str) -> Option<SqlType> {
    let words = name.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
    Some(match words.as_str() {
        "bool" | "boolean" => SqlType::Bool,
        "smallint" => SqlType::Int2,
        "int" | "integer" => SqlType::Int4,
        "bigint" => SqlType::Int8,
        "real" => SqlType::Float4,
        "float" | "double precision" => SqlType::Float8,
        "decimal" | "dec" => SqlType::Numeric,
        "character varying" | "char varying" => SqlType::Varchar,
        "char" | "character" => SqlType::Bpchar,
        "time without time zone" => SqlType::Time,
        "time with time zone" => SqlType::Timetz,
        "timestamp without time zone" => SqlType::Timestamp,
        "timestamp with time zone" => SqlType::Timestamptz,
        other => {
            return SCALARS
                .iter()
                .copied()
                .find(|ty| ty.catalog_name() == other && *ty != SqlType::Char);
        }
    })
}
