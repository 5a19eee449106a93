//! The configurations and dictionaries that users define.
//!
//! Shards have no catalog, so a call carries the definitions that it needs as text
//! (docs/adr/0058).

use std::{borrow::Cow, collections::BTreeMap, fmt};

use crate::{
    config::{CONFIGS, Config, LEXEME_BYTES_MAX},
    lower,
    parser::{KINDS, Kind, Token, tokens},
    unaccent::unaccent,
};

/// The OID of the dictionary `unaccent`.
pub const UNACCENT: u32 = 9_070_100;

/// The OIDs of the dictionaries for each type of token, in the order of `KINDS`.
pub type Mapping = Vec<Vec<u32>>;

#[derive(Clone, Copy, Debug)]
pub enum Dictionary {
    /// Passes a word without its accents on to the next dictionary.
    Unaccent,
    /// Folds the case, drops the stop words of one language, and stems by the rules of another.
    Words {
        stop_words: &'static Config,
        /// `None` leaves all words except stop words to the next dictionary.
        stemmer: Option<&'static Config>,
    },
}

impl Dictionary {
    fn built_in(oid: u32) -> Option<Dictionary> {
        let language = CONFIGS.iter().find(|it| it.dictionary_oid == oid);
        let words = language.map(|it| Dictionary::Words { stop_words: it, stemmer: Some(it) });
        words.or((oid == UNACCENT).then_some(Dictionary::Unaccent))
    }

    /// Returns the lexeme of a word, or `None` for an unknown word. The inner `None` is a stop word.
    pub fn lexize(self, word: &str) -> Option<Option<String>> {
        let Dictionary::Words { stop_words, stemmer } = self else {
            return Some(unaccent(word)).filter(|it| it != word).map(Some);
        };
        let word = lower(word);
        if stop_words.is_stop_word(&word) { Some(None) } else { Some(Some(stemmer?.stem(word))) }
    }
}

/// The definitions of some users' objects, by OID.
#[derive(Debug, Default)]
pub struct Definitions {
    pub dictionaries: BTreeMap<u32, Dictionary>,
    pub mappings: BTreeMap<u32, Mapping>,
}

impl Definitions {
    /// Returns a built-in dictionary, or one of these.
    pub fn dictionary(&self, oid: u32) -> Option<Dictionary> {
        self.dictionaries.get(&oid).copied().or_else(|| Dictionary::built_in(oid))
    }

    /// Returns a built-in configuration, or one of these.
    pub fn configuration(&self, oid: u32) -> Option<Configuration<'_>> {
        let defined = self.mappings.get(&oid).map(|it| Configuration::Defined(self, it));
        defined.or_else(|| Config::with_oid(oid).map(Configuration::BuiltIn))
    }

    /// Reads the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Definitions> {
        let mut all = Definitions::default();
        for entry in text.split_terminator(';') {
            let (oid, definition) = entry.split_once('=')?;
            let oid = oid.parse().ok()?;
            if definition == "unaccent" {
                all.dictionaries.insert(oid, Dictionary::Unaccent);
            } else if let Some((stop_words, stemmer)) = definition.split_once('.') {
                let (stop_words, stemmer) = (Config::named(stop_words)?, Config::named(stemmer));
                all.dictionaries.insert(oid, Dictionary::Words { stop_words, stemmer });
            } else {
                let list = |it: &str| it.split_terminator('+').map(|it| it.parse().ok()).collect();
                let mapping: Mapping = definition.split('/').map(list).collect::<Option<_>>()?;
                all.mappings.insert(oid, Some(mapping).filter(|it| it.len() == KINDS.len())?);
            }
        }
        Some(all)
    }
}

/// Index definitions store this text (docs/format/catalog.md).
impl fmt::Display for Definitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (oid, dictionary) in &self.dictionaries {
            match dictionary {
                Dictionary::Unaccent => write!(f, "{oid}=unaccent;")?,
                Dictionary::Words { stop_words, stemmer } => {
                    write!(f, "{oid}={}.{};", stop_words.name, stemmer.map_or("", |it| it.name))?;
                }
            }
        }
        for (oid, mapping) in &self.mappings {
            let list = |it: &Vec<u32>| Vec::from_iter(it.iter().map(u32::to_string)).join("+");
            write!(f, "{oid}={};", Vec::from_iter(mapping.iter().map(list)).join("/"))?;
        }
        Ok(())
    }
}

/// A configuration that is built in or defined by a user.
#[derive(Clone, Copy, Debug)]
pub enum Configuration<'d> {
    BuiltIn(&'static Config),
    Defined(&'d Definitions, &'d Mapping),
}

impl From<&'static Config> for Configuration<'_> {
    fn from(config: &'static Config) -> Self {
        Configuration::BuiltIn(config)
    }
}

impl Configuration<'_> {
    pub fn mapping(self) -> Mapping {
        Kind::ALL.into_iter().map(|kind| self.dictionaries(kind)).collect()
    }

    /// Returns the OIDs of the dictionaries for a type of token.
    pub fn dictionaries(self, kind: Kind) -> Vec<u32> {
        match self {
            Configuration::BuiltIn(config) => {
                Vec::from_iter(config.dictionary_for(kind).map(|it| it.dictionary_oid))
            }
            Configuration::Defined(_, mapping) => mapping[kind as usize - 1].clone(),
        }
    }

    /// Returns the lexeme of a token that takes a position. The inner `None` is a stop word.
    pub fn word_of(self, token: Token<'_>) -> Option<Option<String>> {
        let (definitions, mapping) = match self {
            Configuration::BuiltIn(config) => return config.word_of(token),
            Configuration::Defined(definitions, mapping) => (definitions, mapping),
        };
        let mut word = Cow::from(Some(token.text).filter(|it| it.len() <= LEXEME_BYTES_MAX)?);
        for oid in &mapping[token.kind as usize - 1] {
            let dictionary = definitions.dictionary(*oid)?;
            match (dictionary, dictionary.lexize(&word)) {
                (_, None) => {}
                (Dictionary::Unaccent, Some(filtered)) => word = filtered?.into(),
                (_, Some(lexeme)) => return Some(lexeme.filter(|it| it.len() <= LEXEME_BYTES_MAX)),
            }
        }
        None
    }

    /// Returns the lexeme at each position of a text, or `None` for a stop word.
    pub fn words(self, text: &str) -> impl Iterator<Item = Option<String>> {
        tokens(text).filter_map(move |token| self.word_of(token))
    }
}
