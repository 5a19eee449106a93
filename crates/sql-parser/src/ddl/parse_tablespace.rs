//! Parses tablespaces. Each process stores all of its data in one directory, so they have no
//! effect.

use sqlparser::tokenizer::Token;

use super::{
    DdlCommand, ObjectKind,
    cursor::{Cursor, Parsed},
};

/// The first words of the statements that move all relations of one kind.
const MOVES: [(&str, ObjectKind); 3] = [
    ("alter table all in tablespace", ObjectKind::Table),
    ("alter index all in tablespace", ObjectKind::Index),
    ("alter materialized view all in tablespace", ObjectKind::MaterializedView),
];

/// A statement on a tablespace. Its owner, location, options and comment are left out.
#[derive(Clone, Debug, PartialEq)]
pub enum TablespaceCommand {
    Create(String),
    /// OWNER TO, SET or RESET.
    Alter(String),
    Rename {
        name: String,
        to: String,
    },
    Drop(String),
    Comment(String),
    /// ALL IN TABLESPACE. Without `owners`, it applies to the relations of all roles.
    MoveAll {
        kind: ObjectKind,
        from: String,
        owners: Vec<String>,
        to: String,
    },
}

impl TablespaceCommand {
    pub fn tag(&self) -> &'static str {
        match self {
            Self::Create(_) => "CREATE TABLESPACE",
            Self::Alter(_) | Self::Rename { .. } => "ALTER TABLESPACE",
            Self::Drop(_) => "DROP TABLESPACE",
            Self::Comment(_) => "COMMENT",
            Self::MoveAll { kind: ObjectKind::Index, .. } => "ALTER INDEX",
            Self::MoveAll { kind: ObjectKind::MaterializedView, .. } => "ALTER MATERIALIZED VIEW",
            Self::MoveAll { .. } => "ALTER TABLE",
        }
    }
}

impl Cursor<'_, '_> {
    /// Reads these words and the name of a tablespace, if they follow.
    pub(super) fn tablespace_clause(&mut self, words: &str) -> Parsed<Option<String>> {
        self.eat(words).then(|| self.name()).transpose()
    }

    /// Parses CREATE, ALTER, DROP or COMMENT ON TABLESPACE, or one of `MOVES`, if it follows.
    pub(super) fn tablespace_command(&mut self) -> Parsed<Option<DdlCommand>> {
        let command = if let Some(name) = self.tablespace_clause("create tablespace")? {
            if self.eat("owner") {
                self.role_name()?;
            }
            self.expect("location")?;
            self.option_value()?;
            if self.eat("with") {
                self.options()?;
            }
            TablespaceCommand::Create(name)
        } else if let Some(name) = self.tablespace_clause("alter tablespace")? {
            match self.tablespace_clause("rename to")? {
                Some(to) => TablespaceCommand::Rename { name, to },
                None => self.tablespace_change().map(|()| TablespaceCommand::Alter(name))?,
            }
        } else if self.eat("drop tablespace") {
            self.if_exists();
            TablespaceCommand::Drop(self.name()?)
        } else if let Some(name) = self.tablespace_clause("comment on tablespace")? {
            self.expect("is")?;
            self.option_value()?;
            TablespaceCommand::Comment(name)
        } else if let Some((_, kind)) = MOVES.into_iter().find(|it| self.eat(it.0)) {
            let from = self.name()?;
            let owners =
                if self.eat("owned by") { self.list(Self::role_name)? } else { Vec::new() };
            self.expect("set tablespace")?;
            let to = self.name()?;
            self.eat("nowait");
            TablespaceCommand::MoveAll { kind, from, owners, to }
        } else {
            return Ok(None);
        };
        Ok(Some(DdlCommand::Tablespace(command)))
    }

    fn tablespace_change(&mut self) -> Parsed<()> {
        if self.eat("owner to") {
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
