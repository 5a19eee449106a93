//! Parses CREATE, ALTER and DROP STATISTICS.

use sqlparser::tokenizer::Token;

use super::{
    cursor::{Cursor, Parsed},
    statistics::{CreateStatistics, StatisticsChange, StatisticsCommand},
};

impl Cursor<'_, '_> {
    /// Parses a statement for extended statistics, if one comes next.
    pub(super) fn statistics_command(&mut self) -> Parsed<Option<StatisticsCommand>> {
        Ok(Some(if self.eat("create statistics") {
            StatisticsCommand::Create(self.create_statistics()?)
        } else if self.eat("alter statistics") {
            let (if_exists, name) = (self.if_exists(), self.qualified_name()?);
            StatisticsCommand::Alter { name, if_exists, change: self.statistics_change()? }
        } else if self.eat("drop statistics") {
            let (if_exists, names) = (self.if_exists(), self.list(Self::qualified_name)?);
            // No object depends on statistics.
            self.cascade();
            StatisticsCommand::Drop { names, if_exists }
        } else {
            return Ok(None);
        }))
    }

    fn create_statistics(&mut self) -> Parsed<CreateStatistics> {
        let if_not_exists = self.if_not_exists();
        let has_name = if_not_exists || !(self.at("on") || self.at_token(&Token::LParen));
        let name = if has_name { Some(self.qualified_name()?) } else { None };
        let kinds =
            if self.at_token(&Token::LParen) { self.names_in_parentheses()? } else { Vec::new() };
        self.expect("on")?;
        let keys = self.list(Self::index_expression)?;
        self.expect("from")?;
        Ok(CreateStatistics { name, if_not_exists, kinds, keys, table: self.qualified_name()? })
    }

    fn statistics_change(&mut self) -> Parsed<StatisticsChange> {
        Ok(if self.eat("owner to") {
            StatisticsChange::OwnerTo(self.role_name()?)
        } else if self.eat("rename to") {
            StatisticsChange::RenameTo(self.name()?)
        } else if self.eat("set schema") {
            StatisticsChange::SetSchema(self.name()?)
        } else {
            self.expect("set statistics")?;
            StatisticsChange::SetTarget(if self.eat("default") { -1 } else { self.integer()? })
        })
    }
}
