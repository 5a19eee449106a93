//! Values of enum types.
//!
//! A value is stored as `[sort position][0x01][label]`. Its bytes sort in the type's order, and it
//! can be printed without the type. Sort positions are base-62 fractions, so a new one always fits
//! between two others.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;

use crate::{
    error::{ValueError, ValueErrorKind},
    ids::Oid,
    types::{RangeType, SqlType},
};

/// Terminates a sort position. It sorts below every digit, so a position precedes its extensions.
const END: char = '\u{1}';

/// In the order of their bytes.
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Identity of an enum or range type in a `SqlType`. Types with the same OID are equal, regardless
/// of renames.
pub struct EnumType {
    pub oid: u32,
    pub name: &'static str,
    pub array_name: &'static str,
    /// The SQL name of the array type, such as `mood[]`.
    pub array_sql_name: &'static str,
    itself: OnceLock<&'static SqlType>,
}

/// The pseudo-type `anyenum`, for functions that accept every enum type.
static ANY: EnumType = EnumType {
    oid: 3500,
    name: "anyenum",
    array_name: "_anyenum",
    array_sql_name: "anyenum[]",
    itself: OnceLock::new(),
};

impl EnumType {
    /// Returns the interned type with this OID and name.
    ///
    /// Types are compared and copied everywhere, so they are never freed. Each CREATE TYPE costs a
    /// few hundred bytes.
    pub fn named(oid: u32, name: &str) -> &'static EnumType {
        static KNOWN: Mutex<BTreeMap<(u32, &'static str), &'static EnumType>> =
            Mutex::new(BTreeMap::new());
        let mut known = KNOWN.lock();
        if let Some(ty) = known.get(&(oid, name)) {
            return ty;
        }
        let keep = |text: String| -> &'static str { text.leak() };
        let ty: &'static EnumType = Box::leak(Box::new(EnumType {
            oid,
            name: keep(name.to_owned()),
            array_name: keep(format!("_{name}")),
            array_sql_name: keep(format!("{name}[]")),
            itself: OnceLock::new(),
        }));
        known.insert((oid, ty.name), ty);
        ty
    }

    /// Returns the type with this OID when its name is unknown.
    pub fn unnamed(oid: u32) -> &'static EnumType {
        if oid == ANY.oid { &ANY } else { EnumType::named(oid, "enum") }
    }

    /// Returns a static `SqlType`, for use as an array's element type.
    pub fn sql_type(&'static self) -> &'static SqlType {
        let itself = match Oid::RANGE_TYPES.contains(&self.oid) {
            true => SqlType::Range(RangeType::User(self)),
            false => SqlType::Enum(self),
        };
        self.itself.get_or_init(|| Box::leak(Box::new(itself)))
    }
}

/// The type contains itself as a `SqlType`, so a derived `Debug` would recurse forever.
impl std::fmt::Debug for EnumType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.name, self.oid)
    }
}

impl PartialEq for EnumType {
    fn eq(&self, other: &EnumType) -> bool {
        self.oid == other.oid
    }
}

impl Eq for EnumType {}

impl std::hash::Hash for EnumType {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.oid.hash(state);
    }
}

impl PartialOrd for EnumType {
    fn partial_cmp(&self, other: &EnumType) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for EnumType {
    fn cmp(&self, other: &EnumType) -> std::cmp::Ordering {
        self.oid.cmp(&other.oid)
    }
}

/// The values of an enum type, in order.
#[derive(Clone, Debug)]
pub struct EnumValues {
    pub name: String,
    pub values: Vec<String>,
    /// Sort positions of the values that the current transaction added.
    pub uncommitted: Vec<String>,
}

/// Values of all enum types that a statement can meet, by OID.
pub type EnumTypes = Arc<BTreeMap<u32, EnumValues>>;

impl EnumValues {
    /// Returns the value with this label. Fails with 22P02 if there is none.
    pub fn value(&self, wanted: &str) -> Result<&str, ValueError> {
        let value = self.values.iter().find(|value| label(value) == wanted).ok_or_else(|| {
            let message = format!("invalid input value for enum {}: \"{wanted}\"", self.name);
            ValueError::new(ValueErrorKind::InvalidText, message)
        })?;
        self.usable(value)
    }

    /// Returns the value. Fails with 55P04 if the running transaction has added it.
    pub fn usable<'v>(&self, value: &'v str) -> Result<&'v str, ValueError> {
        if !self.uncommitted.iter().any(|new| new == place(value)) {
            return Ok(value);
        }
        let message =
            format!("unsafe use of new value \"{}\" of enum type {}", label(value), self.name);
        Err(ValueError::new(ValueErrorKind::UnsafeEnumValue, message)
            .with_hint("New enum values must be committed before they can be used."))
    }
}

/// Returns the label of a value.
pub fn label(value: &str) -> &str {
    value.split_once(END).map_or(value, |(_, label)| label)
}

/// Returns the sort position of a value.
pub fn place(value: &str) -> &str {
    value.split_once(END).map_or("", |(place, _)| place)
}

/// Builds a value from a sort position and a label.
pub fn at_place(place: &str, label: &str) -> String {
    format!("{place}{END}{label}")
}

/// Values with these labels, in this order.
pub fn in_order(labels: &[String]) -> Vec<String> {
    // Leave gaps between neighbors, so that most added values need no longer position.
    let mut width = 1;
    while 62u64.pow(width) < 4 * (labels.len() as u64 + 1) {
        width += 1;
    }
    let whole = 62u64.pow(width);
    let place = |position: usize| {
        let mut rest = (position as u64 + 1) * whole / (labels.len() as u64 + 1);
        let mut digits = vec![b'0'; width as usize];
        for digit in digits.iter_mut().rev() {
            *digit = DIGITS[(rest % 62) as usize];
            rest /= 62;
        }
        String::from_utf8_lossy(&digits).trim_end_matches('0').to_owned()
    };
    labels.iter().enumerate().map(|(position, label)| at_place(&place(position), label)).collect()
}

/// Returns a sort position after `before`, and before `after` if given. `""` precedes all
/// positions.
pub fn between(before: &str, after: Option<&str>) -> String {
    let digit = |text: &str, at: usize| {
        let byte = text.as_bytes().get(at);
        byte.and_then(|byte| DIGITS.binary_search(byte).ok()).unwrap_or(0)
    };
    let (mut after, mut place, mut at) = (after, String::new(), 0);
    loop {
        let low = digit(before, at);
        let high = after.map_or(DIGITS.len(), |after| digit(after, at));
        if high > low + 1 {
            place.push(char::from(DIGITS[(low + high) / 2]));
            return place;
        }
        place.push(char::from(DIGITS[low]));
        if high > low {
            // From here on everything is less.
            after = None;
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_order_as_they_were_given() {
        for count in [1, 2, 15, 62, 500] {
            let labels: Vec<String> = (0..count).rev().map(|n| format!("label {n}")).collect();
            let values = in_order(&labels);
            assert!(values.is_sorted() && values.len() == count);
            assert!(values.iter().zip(&labels).all(|(value, it)| label(value) == it));
            assert!(values.windows(2).all(|pair| pair[0] != pair[1]));
        }
    }

    #[test]
    fn new_value_fits_between_any_two_values() {
        let mut places = vec!["V".to_owned()];
        // At the ends, and again and again at one place.
        for step in 0..300 {
            let at = [0, places.len(), places.len() / 2][step % 3];
            let before = at.checked_sub(1).map_or("", |before| &places[before]).to_owned();
            let place = between(&before, places.get(at).map(String::as_str));
            places.insert(at, place);
        }
        let values: Vec<String> = places.iter().map(|place| at_place(place, "x")).collect();
        assert!(values.windows(2).all(|pair| pair[0] < pair[1]), "{places:?}");
        assert!(places.iter().all(|place| place.len() < 40 && !place.ends_with('0')));
    }

    #[test]
    fn types_are_the_same_by_their_number() {
        let (mood, renamed) = (EnumType::named(20_000, "mood"), EnumType::named(20_000, "feeling"));
        assert_eq!(SqlType::Enum(mood), SqlType::Enum(renamed));
        assert_ne!(SqlType::Enum(mood), SqlType::Enum(EnumType::named(20_002, "mood")));
        assert_eq!(mood.sql_type().array(), Some(SqlType::Array(renamed.sql_type())));
    }
}
