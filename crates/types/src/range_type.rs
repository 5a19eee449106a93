//! The identity of range and multirange types.
//!
//! Shards have no catalog, so the OID of a user's range type contains its subtype:
//! `[0b0011][serial: 13 bits][subtype: 13 bits][is multirange][is array]`.

use crate::{ids::Oid, types::SqlType, value::EnumType};

const SUBTYPE_SHIFT: u32 = 2;
const SERIAL_SHIFT: u32 = 15;
const FIELD_VALUES: u32 = 1 << 13;
const MULTIRANGE_BIT: u32 = 2;

/// A range type or a multirange type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RangeType {
    Int4,
    Int8,
    Num,
    Ts,
    Tstz,
    Date,
    Int4Multi,
    Int8Multi,
    NumMulti,
    TsMulti,
    TstzMulti,
    DateMulti,
    /// A type of CREATE TYPE ... AS RANGE. It has an OID and names, as an enum type does.
    User(&'static EnumType),
}

impl RangeType {
    /// The built-in range types, each with its multirange type and its subtype.
    pub const BUILT_IN: [(RangeType, RangeType, SqlType); 6] = [
        (RangeType::Int4, RangeType::Int4Multi, SqlType::Int4),
        (RangeType::Int8, RangeType::Int8Multi, SqlType::Int8),
        (RangeType::Num, RangeType::NumMulti, SqlType::Numeric),
        (RangeType::Ts, RangeType::TsMulti, SqlType::Timestamp),
        (RangeType::Tstz, RangeType::TstzMulti, SqlType::Timestamptz),
        (RangeType::Date, RangeType::DateMulti, SqlType::Date),
    ];

    /// Returns the OIDs that a new range type can have, starting at an arbitrary one. There are
    /// none if the subtype is not built in.
    pub fn possible_oids(subtype: SqlType, start: u32) -> impl Iterator<Item = Oid> {
        let serials = (0..FIELD_VALUES).filter(move |_| subtype.oid() < FIELD_VALUES);
        serials.map(move |step| {
            let serial = start.wrapping_add(step) % FIELD_VALUES;
            Oid(Oid::RANGE_TYPES.start | serial << SERIAL_SHIFT | subtype.oid() << SUBTYPE_SHIFT)
        })
    }

    /// Returns a user's type when its name is unknown.
    pub(crate) fn unnamed(oid: u32) -> RangeType {
        let name = if oid & MULTIRANGE_BIT == 0 { "range" } else { "multirange" };
        RangeType::User(EnumType::named(oid, name))
    }

    fn family(self) -> (RangeType, RangeType, SqlType) {
        let RangeType::User(ty) = self else {
            let mut all = RangeType::BUILT_IN.into_iter();
            return all.find(|it| it.0 == self || it.1 == self).unwrap_or(RangeType::BUILT_IN[0]);
        };
        let member = |oid| if oid == ty.oid { self } else { RangeType::unnamed(oid) };
        (member(ty.oid & !MULTIRANGE_BIT), member(ty.oid | MULTIRANGE_BIT), self.subtype())
    }

    /// Returns the type of the bounds.
    pub fn subtype(self) -> SqlType {
        match self {
            RangeType::User(ty) => SqlType::from_oid((ty.oid >> SUBTYPE_SHIFT) % FIELD_VALUES)
                .unwrap_or(SqlType::Unknown),
            _ => self.family().2,
        }
    }

    pub fn is_multirange(self) -> bool {
        match self {
            RangeType::User(ty) => ty.oid & MULTIRANGE_BIT != 0,
            _ => self.family().1 == self,
        }
    }

    /// Returns this range type, or the one that this multirange type consists of.
    pub fn range(self) -> RangeType {
        if self.is_multirange() { self.family().0 } else { self }
    }

    /// Returns this multirange type, or the one of this range type.
    pub fn multirange(self) -> RangeType {
        if self.is_multirange() { self } else { self.family().1 }
    }

    /// True if the values always have the form `[a,b)`.
    pub(crate) fn is_discrete(self) -> bool {
        !matches!(self, RangeType::User(_))
            && matches!(self.subtype(), SqlType::Int4 | SqlType::Int8 | SqlType::Date)
    }
}
