//! The collations of PostgreSQL 15's `pg_collation`, and their sort keys.
//!
//! ICU collations are deterministic: strings that the language considers equal are ordered by their
//! bytes. In every collation, strings are therefore equal only if their bytes are, and equality,
//! hashes and unique keys ignore collations. `cortex_planner::bind::collation` determines the
//! collation of an expression.

use std::{
    collections::HashMap,
    fmt,
    sync::{LazyLock, OnceLock},
};

use icu_collator::{Collator, CollatorBorrowed, options::CollatorOptions};
use icu_locale_core::Locale;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{ValueError, ValueErrorKind};

/// The rows of pg_collation as `COPY` prints them, made by
/// `crates/functions/kernels/src/registry/facts/generate.sh`.
pub const PG_COLLATION: &str = include_str!("pg_collation.tsv");

/// First shard protocol version with the functions that collations need.
pub const KNOWN_SINCE: u32 = 10;

/// A collation, identified by its position in `PG_COLLATION`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Collation(u16);

struct Facts {
    oid: u32,
    name: &'static str,
    /// ICU's name for the language; `None`: strings are ordered by code point.
    locale: Option<&'static str>,
    version: Option<&'static str>,
    collator: OnceLock<Option<CollatorBorrowed<'static>>>,
}

static ALL: LazyLock<Vec<Facts>> =
    LazyLock::new(|| PG_COLLATION.lines().filter_map(facts).collect());

static BY_NAME: LazyLock<HashMap<&'static str, Collation>> = LazyLock::new(|| {
    let numbered = Collation::all().zip(ALL.iter());
    numbered.map(|(collation, facts)| (facts.name, collation)).collect()
});

fn facts(line: &'static str) -> Option<Facts> {
    let fields: Vec<&str> = line.split('\t').collect();
    let field = |at: usize| fields.get(at).copied().filter(|value| *value != "\\N");
    Some(Facts {
        oid: fields.first()?.parse().ok()?,
        name: fields.get(1)?,
        locale: field(9),
        version: field(10),
        collator: OnceLock::new(),
    })
}

/// Languages whose rules are missing from this library's Unicode data. They would silently sort by
/// the root collation.
const WITHOUT_RULES: [&str; 8] = ["en-US-u-va-posix", "haw", "kl", "lkt", "ln", "se", "smn", "yi"];

/// Languages whose rules apply to every script. Other languages have rules per script.
const IN_ANY_SCRIPT: [&str; 4] = ["az", "hi", "pa", "uz"];

impl Collation {
    /// The collation `default`, which orders by code point.
    pub const DEFAULT: Collation = Collation(0);

    /// The collation `C`.
    pub const C: Collation = Collation(1);

    pub fn all() -> impl Iterator<Item = Collation> {
        (0..ALL.len() as u16).map(Collation)
    }

    pub fn by_name(name: &str) -> Option<Collation> {
        // What the system's locale is called in some places.
        let name = if name == "C.UTF-8" { "C.utf8" } else { name };
        BY_NAME.get(name).copied()
    }

    fn facts(self) -> &'static Facts {
        &ALL[usize::from(self.0)]
    }

    pub fn name(self) -> &'static str {
        self.facts().name
    }

    pub fn oid(self) -> u32 {
        self.facts().oid
    }

    /// Returns the version in `pg_collation`.
    pub fn version(self) -> Option<&'static str> {
        self.facts().version
    }

    /// Returns true if the collation orders by code point, like all other string comparisons.
    pub fn is_by_code_point(self) -> bool {
        self.facts().locale.is_none()
    }

    /// Returns true if the collation's order is implemented.
    pub fn is_supported(self) -> bool {
        self.is_by_code_point() || self.collator().is_some()
    }

    fn collator(self) -> Option<&'static CollatorBorrowed<'static>> {
        let facts = self.facts();
        let new = || {
            let locale = facts.locale?;
            let language = locale.split('-').next()?;
            if WITHOUT_RULES.contains(&locale) || WITHOUT_RULES.contains(&language) {
                return None;
            }
            let locale = if IN_ANY_SCRIPT.contains(&language) { language } else { locale };
            let locale: Locale = locale.parse().ok()?;
            Collator::try_new((&locale).into(), CollatorOptions::default()).ok()
        };
        facts.collator.get_or_init(new).as_ref()
    }

    /// Appends the string's sort key, whose byte order is the collation order. The key consists of
    /// the language's key, a 0 byte (which that key never contains) and the string itself. Keys are
    /// used within one statement and never stored, because another release may have newer rules.
    pub fn write_key(self, text: &str, out: &mut Vec<u8>) -> Result<(), ValueError> {
        if !self.is_by_code_point() {
            let Some(collator) = self.collator() else {
                let message = format!("collation \"{}\" is not supported", self.name());
                return Err(ValueError::new(ValueErrorKind::Unsupported, message));
            };
            let Ok(()) = collator.write_sort_key_to(text, out);
        }
        out.push(0);
        out.extend_from_slice(text.as_bytes());
        Ok(())
    }
}

/// Returns the string that a sort key was built from.
pub fn of_key(key: &[u8]) -> Option<&str> {
    let end = key.iter().position(|byte| *byte == 0)?;
    std::str::from_utf8(&key[end + 1..]).ok()
}

/// Serializes by name, because positions change with the list.
impl Serialize for Collation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Collation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Collation::by_name(&name)
            .ok_or_else(|| de::Error::custom(format!("collation \"{name}\" does not exist")))
    }
}

impl fmt::Debug for Collation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(collation: &str, words: &str) -> String {
        let collation = Collation::by_name(collation).expect(collation);
        let key = |word: &&str| {
            let mut key = Vec::new();
            collation.write_key(word, &mut key).expect("a known language");
            assert_eq!(of_key(&key), Some(*word));
            key
        };
        let mut words: Vec<&str> = words.split(' ').collect();
        words.sort_by_cached_key(key);
        words.join(" ")
    }

    /// As PostgreSQL 15 answers `string_agg(w, ' ' ORDER BY w COLLATE ...)`.
    #[test]
    fn languages_have_their_orders() {
        let words = "öl Zoo ål zoo Öl ä a A b czar chata číslo ij y";
        for (collation, expected) in [
            ("C", "A Zoo a b chata czar ij y zoo Öl ä ål öl číslo"),
            ("und-x-icu", "a A ä ål b chata číslo czar ij öl Öl y zoo Zoo"),
            ("de-x-icu", "a A ä ål b chata číslo czar ij öl Öl y zoo Zoo"),
            ("sv-x-icu", "a A b chata číslo czar ij y zoo Zoo ål ä öl Öl"),
            ("cs-x-icu", "a A ä ål b czar číslo chata ij öl Öl y zoo Zoo"),
        ] {
            assert_eq!(sorted(collation, words), expected, "{collation}");
        }
    }

    #[test]
    fn strings_equal_in_a_collation_are_ordered_by_bytes() {
        // A soft hyphen is ignored, and an accent may be a letter of its own.
        assert_eq!(sorted("und-x-icu", "a\u{ad}b ab a\u{ad}b ab"), "ab ab a\u{ad}b a\u{ad}b");
        assert_eq!(sorted("und-x-icu", "é e\u{301}"), "e\u{301} é");
    }

    #[test]
    fn every_collation_has_its_rules_or_is_refused() {
        let refused: Vec<&str> =
            Collation::all().filter(|it| !it.is_supported()).map(Collation::name).collect();
        assert_eq!(refused.len(), 20, "{refused:?}");
        assert!(refused.iter().all(|name| name.ends_with("-x-icu")));
        assert_eq!(Collation::all().count(), 811);
        assert_eq!((Collation::DEFAULT.name(), Collation::C.name()), ("default", "C"));
        assert_eq!(Collation::by_name("sv_SE"), None);
    }
}
