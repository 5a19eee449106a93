//! Prints the statements for extended statistics.

use super::Printer;
use crate::ddl::statistics::{CreateStatistics, StatisticsChange, StatisticsCommand};

impl Printer {
    pub(super) fn statistics_command(&mut self, command: &StatisticsCommand) -> &mut Self {
        self.text(command.tag()).text(" ");
        match command {
            StatisticsCommand::Create(create) => {
                let CreateStatistics { name, if_not_exists, kinds, keys, table } = create;
                self.if_not_exists(*if_not_exists);
                self.optional("", name, Self::qualified).labels_clause(" ", kinds);
                self.text(" ON ").list(keys, Self::index_key).text(" FROM ").qualified(table)
            }
            StatisticsCommand::Alter { name, if_exists, change } => {
                self.if_exists(*if_exists).qualified(name);
                match change {
                    StatisticsChange::OwnerTo(role) => self.text(" OWNER TO ").role(role),
                    StatisticsChange::RenameTo(name) => self.text(" RENAME TO ").label(name),
                    StatisticsChange::SetSchema(name) => self.text(" SET SCHEMA ").label(name),
                    StatisticsChange::SetTarget(n) => self.text(" SET STATISTICS ").display(n),
                }
            }
            StatisticsCommand::Drop { names, if_exists } => {
                self.if_exists(*if_exists).list(names, Self::qualified)
            }
        }
    }
}
