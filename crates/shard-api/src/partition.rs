//! Partition keys and bounds, in the form in which gateways route rows and shards check them.
//!
//! A key of RANGE or LIST is encoded so that bytes compare like values. A bound is then a set of byte
//! intervals (docs/adr/0060).

use serde::{Deserialize, Serialize};

use crate::{
    Datum, ScalarExpr, ValueError,
    collation::Collation,
    key::{KeyOrder, encode_datum},
    types::SqlType,
};

/// The first protocol version with partitions and inheritance.
pub const SINCE: u32 = 14;

/// The byte that stands for MINVALUE in an encoded key.
pub const MIN: u8 = 0;
/// The byte before each value in an encoded key.
pub const VALUE: u8 = 1;
/// The byte that stands for MAXVALUE in an encoded key.
pub const MAX: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    Hash,
    List,
    Range,
}

impl Strategy {
    pub const ALL: [Strategy; 3] = [Strategy::Hash, Strategy::List, Strategy::Range];

    pub fn word(self) -> &'static str {
        match self {
            Strategy::Hash => "hash",
            Strategy::List => "list",
            Strategy::Range => "range",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionKey {
    pub strategy: Strategy,
    pub parts: Vec<KeyPart>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyPart {
    /// An immutable expression over the row.
    pub expr: ScalarExpr,
    /// Set if ranges of text follow another order than that of code points.
    pub collation: Option<Collation>,
}

impl KeyPart {
    /// Appends a value of this part to an encoded key.
    pub fn encode(&self, value: &Datum, key: &mut Vec<u8>) -> Result<(), ValueError> {
        key.push(VALUE);
        if let (Some(collation), Datum::Text(text)) = (self.collation, value) {
            let mut ordered = Vec::new();
            let is_padded = self.expr.ty().ty == SqlType::Bpchar;
            let text = if is_padded { text.trim_end_matches(' ') } else { text };
            collation.write_key(text, &mut ordered)?;
            encode_datum(key, &Datum::Bytea(ordered.into()), SqlType::Bytea, KeyOrder::default());
        } else {
            encode_datum(key, value, self.expr.ty().ty, KeyOrder::default());
        }
        Ok(())
    }
}

/// The value of a partition key for one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Point {
    Key(Vec<u8>),
    Hash(u64),
    /// A key of RANGE that contains NULL. Only the default partition accepts it.
    Unordered,
}

/// The encoded keys in `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Interval {
    pub start: Vec<u8>,
    pub end: Vec<u8>,
}

impl Interval {
    /// Returns the interval that contains only this key.
    pub fn of_key(start: Vec<u8>) -> Interval {
        Interval { end: [&start[..], &[0]].concat(), start }
    }

    pub fn overlaps(&self, other: &Interval) -> bool {
        self.start < other.end && other.start < self.end
    }

    /// Sorts disjoint intervals, and joins those that touch.
    pub fn joined(mut intervals: Vec<Interval>) -> Vec<Interval> {
        intervals.sort_unstable();
        intervals.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches && next.end > last.end {
                last.end = std::mem::take(&mut next.end);
            }
            touches
        });
        intervals
    }
}

/// A set of points. Intervals are sorted and disjoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Accepted {
    Inside(Vec<Interval>),
    Outside(Vec<Interval>),
    Remainder { modulus: u32, remainder: u32 },
}

impl Accepted {
    pub fn contains(&self, point: &Point) -> bool {
        let is_in = |intervals: &[Interval]| {
            let Point::Key(key) = point else { return false };
            let next = intervals.get(intervals.partition_point(|it| it.end <= *key));
            next.is_some_and(|it| it.start <= *key)
        };
        match (self, point) {
            (Accepted::Inside(intervals), _) => is_in(intervals),
            (Accepted::Outside(intervals), _) => !is_in(intervals),
            (Accepted::Remainder { modulus, remainder }, Point::Hash(hash)) => {
                hash.checked_rem(u64::from(*modulus)) == Some(u64::from(*remainder))
            }
            (Accepted::Remainder { .. }, _) => false,
        }
    }
}

/// The condition that one level of partitioning puts on the rows of a table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bound {
    pub key: PartitionKey,
    pub accepted: Accepted,
}

impl crate::TableDescriptor {
    /// Returns the expressions of the partition keys that restrict the table's rows.
    #[doc(hidden)]
    pub fn bound_exprs(&self) -> impl Iterator<Item = &ScalarExpr> {
        self.bounds.iter().flat_map(|it| &it.key.parts).map(|it| &it.expr)
    }
}
