//! The collations of PostgreSQL 15's `pg_collation`, those of CREATE COLLATION, and their sort keys.
//!
//! ICU collations are deterministic: strings that the language considers equal are ordered by their
//! bytes. In every collation, strings are therefore equal only if their bytes are, and equality,
//! hashes and unique keys ignore collations. `cortex_planner::bind::collation` determines the
//! collation of an expression.

mod options;

use std::{
    borrow::Cow,
    cell::RefCell,
    collections::HashMap,
    fmt,
    sync::{LazyLock, OnceLock},
};

use icu_collator::{Collator, CollatorBorrowed};
use icu_locale_core::Locale;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use self::options::Options;
use crate::{ValueError, ValueErrorKind};

/// The rows of pg_collation as `COPY` prints them, made by
/// `crates/functions/kernels/src/registry/facts/generate.sh`.
pub const PG_COLLATION: &str = include_str!("pg_collation.tsv");

/// First shard protocol version with the functions that collations need.
pub const KNOWN_SINCE: u32 = 10;

/// A collation. It holds all its rules, so a shard needs no catalog to apply it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Collation {
    /// The position in `PG_COLLATION` of this collation, or of the one whose rules it takes.
    base: u16,
    options: Options,
    /// The OID of a user's collation, or 0.
    own_oid: u32,
}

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
    pub const DEFAULT: Collation = Collation::built_in(0);

    /// The collation `C`.
    pub const C: Collation = Collation::built_in(1);

    const fn built_in(base: u16) -> Collation {
        Collation { base, options: Options::NONE, own_oid: 0 }
    }

    pub fn all() -> impl Iterator<Item = Collation> {
        (0..ALL.len() as u16).map(Collation::built_in)
    }

    pub fn by_name(name: &str) -> Option<Collation> {
        // What the system's locale is called in some places.
        let name = if name == "C.UTF-8" { "C.utf8" } else { name };
        BY_NAME.get(name).copied()
    }

    fn facts(self) -> &'static Facts {
        &ALL[usize::from(self.base)]
    }

    /// Returns the name of a built-in collation. For a user's collation, returns the name of the
    /// one whose rules it takes; only the catalog has its own name.
    pub fn name(self) -> &'static str {
        self.facts().name
    }

    pub fn oid(self) -> u32 {
        self.user_oid().unwrap_or_else(|| self.facts().oid)
    }

    /// Returns the OID if a user has created the collation.
    #[doc(hidden)]
    pub fn user_oid(self) -> Option<u32> {
        Some(self.own_oid).filter(|it| *it != 0)
    }

    /// Returns a user's collation with the rules of this one.
    #[doc(hidden)]
    pub fn copied_to(self, own_oid: u32) -> Collation {
        Collation { own_oid, ..self }
    }

    /// Returns ICU's name for the language, without options.
    #[doc(hidden)]
    pub fn language(self) -> Option<&'static str> {
        self.facts().locale
    }

    /// Returns the rules of an ICU locale. As in ICU, an unknown language has the root collation.
    #[doc(hidden)]
    pub fn of_locale(locale: &str) -> Result<Collation, ValueError> {
        let unsupported = |what: String, hint: &str| {
            let message = format!("{what} of ICU locale \"{locale}\" is not supported");
            ValueError::new(ValueErrorKind::Unsupported, message).with_hint(hint.to_owned())
        };
        let lower = locale.to_ascii_lowercase().replace('_', "-");
        let (language, written) = options::split(&lower);
        // The C library appends the encoding.
        let language = language.split('.').next().unwrap_or_default().trim_end_matches("-x-icu");
        let language = if language == "en-us-posix" { "en-us-u-va-posix" } else { language };
        let mut prefixes =
            std::iter::successors(Some(language), |it| Some(it.rsplit_once('-')?.0)).chain(["und"]);
        let has_language = |prefix: &str| {
            Collation::all()
                .find(|it| it.language().is_some_and(|it| it.eq_ignore_ascii_case(prefix)))
        };
        let mut found =
            prefixes.find_map(has_language).filter(|it| it.is_supported()).ok_or_else(|| {
                unsupported(
                    "the language".to_owned(),
                    "Use \"und\", the order that most languages share.",
                )
            })?;
        for (key, value) in written {
            found.options = found.options.with(key, value).ok_or_else(|| {
                let option = [key, value].join(" ");
                unsupported(
                    format!("option \"{}\"", option.trim_end()),
                    "Use the options co, ka, kc, kf, kn, ks and kv with their values of BCP 47.",
                )
            })?;
        }
        Ok(found)
    }

    /// Returns the text by which expressions and the catalog store the collation: its name, or for
    /// a user's collation `oid/name/options`.
    #[doc(hidden)]
    pub fn id(self) -> Cow<'static, str> {
        match self.user_oid() {
            Some(oid) => format!("{oid}/{}/{}", self.name(), self.options).into(),
            None => self.name().into(),
        }
    }

    /// Reads the result of `id`, which may be in double quotes.
    #[doc(hidden)]
    pub fn from_id(id: &str) -> Option<Collation> {
        let id = id.trim_matches('"');
        let Some((oid, rest)) = id.split_once('/') else { return Collation::by_name(id) };
        let (name, written) = rest.split_once('/')?;
        let mut written = options::split(written).1.into_iter();
        let options = written.try_fold(Options::NONE, |all, (key, value)| all.with(key, value))?;
        Some(Collation { options, own_oid: oid.parse().ok()?, ..Collation::by_name(name)? })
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

    /// Returns the collator of the language, without options.
    fn collator(self) -> Option<&'static CollatorBorrowed<'static>> {
        let plain = Collation::built_in(self.base);
        self.facts().collator.get_or_init(|| plain.new_collator()).as_ref()
    }

    fn new_collator(self) -> Option<CollatorBorrowed<'static>> {
        let locale = self.facts().locale?;
        let language = locale.split('-').next()?;
        if WITHOUT_RULES.contains(&locale) || WITHOUT_RULES.contains(&language) {
            return None;
        }
        let locale = if IN_ANY_SCRIPT.contains(&language) { language } else { locale };
        let locale: Locale = format!("{locale}{}", self.options).parse().ok()?;
        Collator::try_new((&locale).into(), self.options.of_collator()).ok()
    }

    /// Appends the language's key. Returns `None` if the language has no rules.
    fn write_language_key(self, text: &str, out: &mut Vec<u8>) -> Option<()> {
        const CACHED_MAX: usize = 8;
        thread_local! {
            static WITH_OPTIONS: RefCell<Vec<(Collation, CollatorBorrowed<'static>)>> =
                const { RefCell::new(Vec::new()) };
        }
        if self.options == Options::NONE {
            return self.collator()?.write_sort_key_to(text, out).ok();
        }
        WITH_OPTIONS.with_borrow_mut(|cached| {
            if cached.iter().all(|it| it.0 != self) {
                cached.truncate(CACHED_MAX - 1);
                cached.insert(0, (self, self.new_collator()?));
            }
            cached.iter().find(|it| it.0 == self)?.1.write_sort_key_to(text, out).ok()
        })
    }

    /// Appends the string's sort key, whose byte order is the collation order. The key consists of
    /// the language's key, a 0 byte (which that key never contains) and the string itself. Keys are
    /// used within one statement and never stored, because another release may have newer rules.
    pub fn write_key(self, text: &str, out: &mut Vec<u8>) -> Result<(), ValueError> {
        if !self.is_by_code_point() && self.write_language_key(text, out).is_none() {
            let message = format!("collation \"{}\" is not supported", self.name());
            return Err(ValueError::new(ValueErrorKind::Unsupported, message));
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
        serializer.serialize_str(&self.id())
    }
}

impl<'de> Deserialize<'de> for Collation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Collation::from_id(&name)
            .ok_or_else(|| de::Error::custom(format!("collation \"{name}\" does not exist")))
    }
}

impl fmt::Debug for Collation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.id())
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
    fn both_spellings_of_a_locale_give_one_collation_that_survives_its_id() {
        for (older, newer) in [
            ("@colCaseFirst=lower;colNumeric=yes", "und-u-kn-kf-lower"),
            ("de_DE.UTF-8@collation=phonebook", "de-DE-u-co-phonebk"),
            ("xx@colStrength=identical;kv=currency", "und-u-kk-kv-currency-ks-identic"),
        ] {
            let collation = Collation::of_locale(older).expect(older).copied_to(20_000);
            assert_eq!(Collation::of_locale(newer).expect(newer).copied_to(20_000), collation);
            assert_eq!(Collation::from_id(&collation.id()), Some(collation));
        }
        for locale in ["und-u-kr-latn-digit", "en-u-ks-level9", "haw", "en_US_POSIX", "fr-u-kb"] {
            assert!(Collation::of_locale(locale).is_err(), "{locale}");
        }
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
