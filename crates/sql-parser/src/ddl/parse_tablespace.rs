//! Parses tablespaces. Each process stores all of its data in one directory, so they have no effect.

use sqlparser::tokenizer::Token;

use super::{
    DdlCommand,
    cursor::{Cursor, Parsed},
};

/// The first words and the tags of the statements that move all relations of a tablespace.
const MOVES: [(&str, &str); 3] = [
    ("alter table all in tablespace", "ALTER TABLE"),
    ("alter index all in tablespace", "ALTER INDEX"),
    ("alter materialized view all in tablespace", "ALTER MATERIALIZED VIEW"),
];

/// Returns the tablespace that a clause of a schema change names, unless it is the default.
#[doc(hidden)]
pub fn named_tablespace(sql: &str) -> Option<String> {
    const WORD: &[u8] = b"tablespace";
    sql.as_bytes().windows(WORD.len()).find(|it| it.eq_ignore_ascii_case(WORD))?;
    crate::parse_fragment(sql, |it| it.command().map(|_| it.tablespace.take())).ok()?
}

impl Cursor<'_, '_> {
    /// Reads these words and the name of a tablespace, if they follow.
    pub(super) fn tablespace_clause(&mut self, words: &str) -> Parsed<bool> {
        let is_there = self.eat(words);
        if is_there && let Some(name) = Some(self.name()?).filter(|it| it != "pg_default") {
            self.tablespace = Some(name);
        }
        Ok(is_there)
    }

    /// Parses CREATE, ALTER or DROP TABLESPACE, or one of `MOVES`, if it follows.
    pub(super) fn tablespace_command(&mut self) -> Parsed<Option<DdlCommand>> {
        let (tag, name) = if self.eat("create tablespace") {
            let name = self.name()?;
            if self.eat("owner") {
                self.role_name()?;
            }
            self.expect("location")?;
            self.option_value()?;
            if self.eat("with") {
                self.options()?;
            }
            ("CREATE TABLESPACE", name)
        } else if self.eat("alter tablespace") {
            let name = self.name()?;
            self.tablespace_change()?;
            ("ALTER TABLESPACE", name)
        } else if self.eat("drop tablespace") {
            self.if_exists();
            ("DROP TABLESPACE", self.name()?)
        } else if let Some((_, tag)) = MOVES.into_iter().find(|it| self.eat(it.0)) {
            self.name()?;
            if self.eat("owned by") {
                self.list(Self::role_name)?;
            }
            self.expect("set tablespace")?;
            let name = self.name()?;
            self.eat("nowait");
            (tag, name)
        } else {
            return Ok(None);
        };
        Ok(Some(DdlCommand::Tablespace { tag, name }))
    }

    fn tablespace_change(&mut self) -> Parsed<()> {
        if self.eat("rename to") {
            self.name().map(drop)
        } else if self.eat("owner to") {
            self.role_name().map(drop)
        } else if self.eat("reset") {
            self.expect_token(&Token::LParen)?;
            self.list(Self::name)?;
            self.expect_token(&Token::RParen)
        } else {
            self.expect("set")?;
            self.options().map(drop)
        }
    }
}
