//! The text search configurations and their dictionaries, which turn tokens into lexemes.

use std::{collections::HashSet, sync::OnceLock};

use rust_stemmers::{Algorithm, Stemmer};

use crate::{
    lower,
    parser::{Kind, Token, tokens},
};

/// The length of the longest lexeme. Longer tokens are ignored.
pub const LEXEME_BYTES_MAX: usize = 2046;
/// Longer words are not stemmed.
const STEMMED_BYTES_MAX: usize = 1000;

/// A configuration, and the dictionary of the same language.
#[derive(Debug)]
pub struct Config {
    pub name: &'static str,
    pub oid: u32,
    pub dictionary: &'static str,
    pub dictionary_oid: u32,
    algorithm: Option<Algorithm>,
    stop_list: &'static str,
    stop_words: OnceLock<HashSet<&'static str>>,
}

macro_rules! language {
    ($name:literal, $oid:literal, $algorithm:ident) => {
        Config {
            name: $name,
            oid: $oid,
            dictionary: concat!($name, "_stem"),
            dictionary_oid: $oid - 1,
            algorithm: Some(Algorithm::$algorithm),
            stop_list: include_str!(concat!("../data/", $name, ".stop")),
            stop_words: OnceLock::new(),
        }
    };
}

/// All configurations. Their OIDs are stored in index definitions and must not change. The Danish,
/// Finnish and French stemmers are left out, because they differ from PostgreSQL 15's.
pub static CONFIGS: [Config; 12] = [
    Config {
        name: "simple",
        oid: 3748,
        dictionary: "simple",
        dictionary_oid: 3765,
        algorithm: None,
        stop_list: "",
        stop_words: OnceLock::new(),
    },
    language!("dutch", 13162, Dutch),
    language!("english", 13164, English),
    language!("german", 13170, German),
    language!("hungarian", 13176, Hungarian),
    language!("italian", 13182, Italian),
    language!("norwegian", 13188, Norwegian),
    language!("portuguese", 13190, Portuguese),
    language!("russian", 13194, Russian),
    language!("spanish", 13198, Spanish),
    language!("swedish", 13200, Swedish),
    language!("turkish", 13204, Turkish),
];

impl Config {
    /// Finds a configuration by its name, which may have the schema `pg_catalog`.
    pub fn named(name: &str) -> Option<&'static Config> {
        let name = name.strip_prefix("pg_catalog.").unwrap_or(name);
        CONFIGS.iter().find(|it| it.name == name)
    }

    /// Finds a configuration by its OID.
    pub fn with_oid(oid: u32) -> Option<&'static Config> {
        CONFIGS.iter().find(|it| it.oid == oid)
    }

    /// Returns the lexeme that this language's dictionary gives, or `None` for a stop word.
    pub fn lexize(&self, word: &str) -> Option<String> {
        Some(lower(word)).filter(|it| !self.is_stop_word(it)).map(|it| self.stem(it))
    }

    pub(crate) fn is_stop_word(&self, word: &str) -> bool {
        let stop_words =
            self.stop_words.get_or_init(|| self.stop_list.split_whitespace().collect());
        word.is_empty() || stop_words.contains(word)
    }

    pub(crate) fn stem(&self, word: String) -> String {
        match self.algorithm {
            Some(algorithm) if word.len() <= STEMMED_BYTES_MAX => {
                Stemmer::create(algorithm).stem(&word).into_owned()
            }
            _ => word,
        }
    }

    /// Returns the dictionary for a type of token, or `None` if such tokens are not indexed.
    pub fn dictionary_for(&'static self, kind: Kind) -> Option<&'static Config> {
        match kind {
            Kind::Blank | Kind::Tag | Kind::Protocol | Kind::Entity => None,
            Kind::AsciiWord | Kind::AsciiCompound | Kind::AsciiPart if self.name == "russian" => {
                Config::named("english")
            }
            Kind::AsciiWord
            | Kind::AsciiCompound
            | Kind::AsciiPart
            | Kind::Word
            | Kind::Compound
            | Kind::Part => Some(self),
            _ => Some(&CONFIGS[0]),
        }
    }

    /// Returns the lexeme of a token that takes a position. The inner `None` is a stop word.
    pub fn word_of(&'static self, token: Token<'_>) -> Option<Option<String>> {
        let dictionary =
            self.dictionary_for(token.kind).filter(|_| token.text.len() <= LEXEME_BYTES_MAX)?;
        Some(dictionary.lexize(token.text).filter(|it| it.len() <= LEXEME_BYTES_MAX))
    }

    /// Returns the lexeme at each position of a text, or `None` for a stop word.
    pub fn words(&'static self, text: &str) -> impl Iterator<Item = Option<String>> {
        tokens(text).filter_map(|token| self.word_of(token))
    }
}
