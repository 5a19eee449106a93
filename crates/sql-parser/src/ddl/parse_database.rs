//! CREATE, DROP and ALTER DATABASE.

use sqlparser::tokenizer::Token;

use super::{
    DatabaseCommand, DdlCommand, DefaultsOf,
    cursor::{Cursor, Parsed},
};
use crate::{ParseError, ParseErrorKind};

/// Databases that every PostgreSQL has for copies: both are empty.
const TEMPLATES: [&str; 3] = ["template0", "template1", "default"];

impl Cursor<'_, '_> {
    /// Parses the rest of CREATE DATABASE.
    pub fn create_database(&mut self) -> Parsed<DdlCommand> {
        let name = self.name()?;
        let (mut owner, mut options) = (None, Vec::new());
        self.eat("with");
        while !self.at_end() {
            let position = self.position();
            let option = self.name_or_word()?;
            self.eat_token(&Token::Eq);
            if option == "connection" {
                self.expect("limit")?;
                self.eat_token(&Token::Eq);
            }
            let value = self.option_value()?;
            let refused = match option.as_str() {
                "owner" => {
                    owner = Some(value.clone()).filter(|owner| owner != "default");
                    None
                }
                "template" if !TEMPLATES.contains(&value.as_str()) => Some(
                    "Only empty databases can be copied: leave TEMPLATE out, and restore a dump.",
                ),
                "encoding"
                    if !matches!(
                        value.to_ascii_lowercase().replace(['-', '_'], "").as_str(),
                        "utf8" | "unicode" | "default" | "6"
                    ) =>
                {
                    Some("Databases are in UTF8; clients can use other encodings.")
                }
                "template" | "encoding" | "lc_collate" | "lc_ctype" | "locale" | "strategy"
                | "tablespace" | "allow_connections" | "connection" | "is_template"
                | "locale_provider" | "icu_locale" | "collation_version" | "oid" => None,
                _ => {
                    return Err(ParseError::new(
                        ParseErrorKind::Syntax,
                        format!("option \"{option}\" not recognized"),
                    )
                    .at(position));
                }
            };
            if let Some(hint) = refused {
                let message = format!("{} {value} is not supported", option.to_uppercase());
                return Err(ParseError::unsupported(message, hint).at(position));
            }
            if option != "owner" && value != "default" {
                options.push((option, value));
            }
        }
        Ok(DdlCommand::Database(DatabaseCommand::Create { name, owner, options }))
    }

    /// Parses the rest of DROP DATABASE.
    pub fn drop_database(&mut self) -> Parsed<DdlCommand> {
        let if_exists = self.if_exists();
        let name = self.name()?;
        let force = self.eat("with") || self.at_token(&Token::LParen);
        if force {
            self.expect_token(&Token::LParen)?;
            self.expect("force")?;
            self.expect_token(&Token::RParen)?;
        }
        Ok(DdlCommand::Database(DatabaseCommand::Drop { name, if_exists, force }))
    }

    /// Parses the options of ALTER DATABASE, if any follow.
    fn connection_options(&mut self) -> Parsed<Vec<(String, String)>> {
        const NAMES: [(&str, &str); 3] = [
            ("connection limit", "connection"),
            ("allow_connections", "allow_connections"),
            ("is_template", "is_template"),
        ];
        self.eat("with");
        let mut options: Vec<(String, String)> = Vec::new();
        while let Some((_, name)) = NAMES.into_iter().find(|it| self.eat(it.0)) {
            if options.iter().any(|it| it.0 == name) {
                return Err(ParseError::new(
                    ParseErrorKind::Syntax,
                    "conflicting or redundant options",
                ));
            }
            self.eat_token(&Token::Eq);
            options.push((name.to_owned(), self.option_value()?));
        }
        Ok(options)
    }

    /// Parses the rest of ALTER DATABASE.
    pub fn alter_database(&mut self) -> Parsed<DdlCommand> {
        let name = self.name()?;
        if self.eat("rename to") {
            let to = self.name()?;
            return Ok(DdlCommand::Database(DatabaseCommand::Rename { name, to }));
        }
        if self.eat("owner to") {
            let owner = self.role_name()?;
            return Ok(DdlCommand::Database(DatabaseCommand::Owner { name, owner }));
        }
        let options = self.connection_options()?;
        if !options.is_empty() {
            return Ok(DdlCommand::Database(DatabaseCommand::Options { name, options }));
        }
        if !self.at_defaults() {
            return Err(self.no_such_command("ALTER DATABASE"));
        }
        self.alter_defaults(DefaultsOf::Database, Some(name))
    }
}
