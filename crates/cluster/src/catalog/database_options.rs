//! The options of CREATE DATABASE: the locale that is stored, and notices for options without
//! effect.

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::version::is_spoken_by_all;

/// The protocol version from which every gateway keeps the locale in a database's record.
const LOCALE_SINCE: u32 = 11;

/// Longer than any locale name of an operating system.
const LOCALE_BYTES_MAX: usize = 128;

const ASCII_LOCALES: [&str; 2] = ["C", "POSIX"];
const CODE_POINT_LOCALES: [&str; 4] = ["C", "POSIX", "C.UTF-8", "C.utf8"];

const ORDER: &str = "Text is ordered by code point unless a column or query names a collation.";

/// Options that change nothing here: the name, the values that ask for nothing else, and the
/// reason.
const WITHOUT_EFFECT: [(&str, &[&str], &str); 4] = [
    ("is_template", &["false", "off", "0"], "A database cannot be used as a template."),
    ("tablespace", &["pg_default"], "All databases share the data directories of the shards."),
    ("locale_provider", &["libc"], ORDER),
    ("icu_locale", &[], ORDER),
];

#[derive(Debug, Default)]
pub struct DatabaseOptions {
    pub collate: Option<String>,
    pub ctype: Option<String>,
    /// Message and detail for each option that does less than in PostgreSQL.
    pub notices: Vec<(String, &'static str)>,
}

impl DatabaseOptions {
    /// Fails with 42809 if a value cannot be the name of a locale.
    pub fn read(options: &[(String, String)]) -> Result<DatabaseOptions, PgError> {
        let given = |name: &str| options.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        let locale = |name: &str| given(name).or(given("locale")).map(locale_name).transpose();
        let mut read = DatabaseOptions::default();
        match locale("lc_collate")? {
            Some(name) if !CODE_POINT_LOCALES.contains(&name) => {
                read.notices.push((format!("LC_COLLATE \"{name}\" has no effect"), ORDER));
            }
            name => read.collate = name.map(str::to_owned),
        }
        read.ctype = locale("lc_ctype")?.map(str::to_owned);
        if let Some(name) = read.ctype.as_deref().filter(|name| ASCII_LOCALES.contains(name)) {
            read.notices.push((
                format!("LC_CTYPE \"{name}\" does not restrict letters to ASCII"),
                "Case conversion and pattern matching use Unicode letters in every database.",
            ));
        }
        if !is_spoken_by_all(LOCALE_SINCE) && (read.collate.is_some() || read.ctype.is_some()) {
            (read.collate, read.ctype) = (None, None);
            read.notices.push((
                "the locale of the database is not recorded".to_owned(),
                "Some processes of the cluster still run an earlier release.",
            ));
        }
        for (name, neutral, reason) in WITHOUT_EFFECT {
            let is_neutral = |value: &str| neutral.iter().any(|it| it.eq_ignore_ascii_case(value));
            if given(name).is_some_and(|value| !is_neutral(value)) {
                read.notices.push((format!("{} has no effect", name.to_uppercase()), reason));
            }
        }
        Ok(read)
    }
}

fn locale_name(name: &str) -> Result<&str, PgError> {
    // Windows has names such as "English_United States.1252".
    let is_allowed = |c: char| c.is_alphanumeric() || "_.-@".contains(c);
    let is_windows = |c: char| name.contains('_') && " ()".contains(c);
    if name.len() <= LOCALE_BYTES_MAX && name.chars().all(|c| is_allowed(c) || is_windows(c)) {
        return Ok(name);
    }
    Err(PgError::new(SqlState::WRONG_OBJECT_TYPE, format!("invalid locale name: \"{name}\""))
        .with_hint("Name a locale such as C, C.UTF-8 or en_US.UTF-8."))
}
