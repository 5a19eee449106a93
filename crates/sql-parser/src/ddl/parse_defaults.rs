//! `ALTER ROLE ... SET`, `ALTER DATABASE ... SET`, `ALTER SYSTEM SET`, and RESET.

use sqlparser::tokenizer::Token;

use super::{
    AlterDefaults, DdlCommand, DefaultsChange, DefaultsOf,
    cursor::{Cursor, Parsed},
};

impl Cursor<'_, '_> {
    /// Returns true if a settings clause follows the role's name.
    pub fn at_defaults(&self) -> bool {
        self.at("set") || self.at("reset") || (self.at("in") && self.at_nth(1, "database"))
    }

    /// Parses from `IN DATABASE`, SET or RESET onward.
    pub fn alter_defaults(
        &mut self,
        of: DefaultsOf,
        mut database: Option<String>,
    ) -> Parsed<DdlCommand> {
        if self.eat("in database") {
            database = Some(self.name()?);
        }
        let change = if self.eat("reset all") {
            DefaultsChange::ResetAll
        } else if self.eat("reset") {
            DefaultsChange::Reset(self.setting_name()?)
        } else {
            self.expect("set")?;
            self.set_default()?
        };
        Ok(DdlCommand::AlterDefaults(AlterDefaults { of, database, change }))
    }

    pub(super) fn set_default(&mut self) -> Parsed<DefaultsChange> {
        let is_zone = self.at("time") && self.at_nth(1, "zone");
        let name = self.setting_name()?;
        if self.eat("from current") {
            return Ok(DefaultsChange::Set { name, values: None });
        }
        if !is_zone && !self.eat("to") {
            self.expect_token(&Token::Eq)?;
        }
        if self.eat("default") {
            return Ok(DefaultsChange::Reset(name));
        }
        let values = Some(self.list(Self::option_value)?);
        Ok(DefaultsChange::Set { name, values })
    }

    pub(super) fn setting_name(&mut self) -> Parsed<String> {
        if self.eat("time zone") {
            return Ok("timezone".to_owned());
        }
        Ok(self.dotted_name()?.join("."))
    }
}
