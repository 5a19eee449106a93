//! The options of an ICU locale that change its order, such as numeric ordering.

use std::fmt;

use icu_collator::options::{AlternateHandling, CaseLevel, CollatorOptions, MaxVariable, Strength};

/// The keys of BCP 47 with their values.
const KEYS: [(&str, &[&str]); 7] = [
    (
        "co",
        &[
            "compat", "dict", "emoji", "eor", "phonebk", "phonetic", "pinyin", "standard",
            "stroke", "trad", "unihan", "zhuyin",
        ],
    ),
    ("ka", &["noignore", "shifted"]),
    ("kc", &["false", "true"]),
    ("kf", &["false", "lower", "upper"]),
    ("kn", &["false", "true"]),
    ("ks", &["level1", "level2", "level3", "level4", "identic"]),
    ("kv", &["space", "punct", "symbol", "currency"]),
];

/// ICU's older spellings of keys and values, as in `de@collation=phonebook`.
const ALIASES: [(&str, &str); 20] = [
    ("collation", "co"),
    ("colalternate", "ka"),
    ("colcaselevel", "kc"),
    ("colcasefirst", "kf"),
    ("colnormalization", "kk"),
    ("colnumeric", "kn"),
    ("colstrength", "ks"),
    ("dictionary", "dict"),
    ("phonebook", "phonebk"),
    ("traditional", "trad"),
    ("non-ignorable", "noignore"),
    ("primary", "level1"),
    ("secondary", "level2"),
    ("tertiary", "level3"),
    ("quaternary", "level4"),
    ("identical", "identic"),
    ("yes", "true"),
    ("", "true"),
    ("no", "false"),
    ("off", "false"),
];

/// A number with one digit for each of `KEYS`: 0 if the key is absent, or else the position of its
/// value. Every expression carries a collation, so it must be small.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Options(u16);

/// Returns each key with its values and the weight of its digit.
fn digits() -> impl Iterator<Item = (&'static str, &'static [&'static str], usize)> {
    KEYS.into_iter().scan(1, |next, (key, values)| {
        Some((key, values, std::mem::replace(next, *next * (values.len() + 1))))
    })
}

fn standard(word: &str) -> &str {
    ALIASES.iter().find(|it| it.0 == word).map_or(word, |it| it.1)
}

impl Options {
    pub const NONE: Options = Options(0);

    /// Adds an option in lower case. Returns `None` if it is not implemented.
    pub fn with(self, key: &str, value: &str) -> Option<Options> {
        let (key, value) = (standard(key), standard(value));
        // Strings are always normalized, and the first of two values applies.
        if key == "kk" || self.get(key).is_some() {
            return Some(self);
        }
        let (_, values, weight) = digits().find(|it| it.0 == key)?;
        let digit = values.iter().position(|it| *it == value)? + 1;
        Some(Options(self.0 + u16::try_from(digit * weight).ok()?))
    }

    fn all(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        digits().filter_map(move |(key, values, weight)| {
            let digit = usize::from(self.0) / weight % (values.len() + 1);
            Some((key, values[digit.checked_sub(1)?]))
        })
    }

    fn get(self, key: &str) -> Option<&'static str> {
        self.all().find(|it| it.0 == key).map(|it| it.1)
    }

    /// Returns the options that the collator does not take from the locale.
    pub fn of_collator(self) -> CollatorOptions {
        let mut options = CollatorOptions::default();
        options.strength = self.get("ks").map(|it| match it {
            "level1" => Strength::Primary,
            "level2" => Strength::Secondary,
            "level3" => Strength::Tertiary,
            "level4" => Strength::Quaternary,
            _ => Strength::Identical,
        });
        options.alternate_handling = self.get("ka").map(|it| match it {
            "shifted" => AlternateHandling::Shifted,
            _ => AlternateHandling::NonIgnorable,
        });
        options.max_variable = self.get("kv").map(|it| match it {
            "space" => MaxVariable::Space,
            "punct" => MaxVariable::Punctuation,
            "symbol" => MaxVariable::Symbol,
            _ => MaxVariable::Currency,
        });
        options.case_level =
            self.get("kc").map(|it| if it == "true" { CaseLevel::On } else { CaseLevel::Off });
        options
    }
}

/// Writes the end of a language tag, such as `-u-kn-true`.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self != Options::NONE {
            f.write_str("-u")?;
        }
        self.all().try_for_each(|(key, value)| write!(f, "-{key}-{value}"))
    }
}

/// Splits a locale in lower case into its language and its options. It may have the form
/// `de-u-co-phonebk` or `de@collation=phonebook`.
pub(super) fn split(locale: &str) -> (&str, Vec<(&str, &str)>) {
    let (tag, older) = locale.split_once('@').unwrap_or((locale, ""));
    let (language, newer) = tag.split_once("-u-").unwrap_or((tag, ""));
    let mut options: Vec<(&str, &str)> = Vec::new();
    for word in newer.split_terminator('-') {
        match options.last_mut() {
            Some((_, value)) if value.is_empty() && word.len() > 2 => *value = word,
            _ => options.push((word, "")),
        }
    }
    let older = older.split_terminator(';').map(|it| it.split_once('=').unwrap_or((it, "")));
    options.extend(older.map(|(key, value)| (key.trim(), value.trim())));
    (language, options)
}
