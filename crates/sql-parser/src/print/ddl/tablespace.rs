//! Prints the statements and clauses of tablespaces.

use crate::{ddl::TablespaceCommand, print::Printer};

impl Printer {
    pub(super) fn tablespace(&mut self, words: &str, name: &Option<String>) -> &mut Self {
        self.optional(words, name, |it, name| it.label(name))
    }

    pub(super) fn tablespace_command(&mut self, command: &TablespaceCommand) -> &mut Self {
        self.text(command.tag()).text(" ");
        match command {
            TablespaceCommand::Create(name) => self.label(name).text(" LOCATION ''"),
            TablespaceCommand::Alter(name) => self.label(name).text(" RESET (seq_page_cost)"),
            TablespaceCommand::Rename { name, to } => {
                self.label(name).text(" RENAME TO ").label(to)
            }
            TablespaceCommand::Drop(name) => self.label(name),
            TablespaceCommand::Comment(name) => {
                self.text("ON TABLESPACE ").label(name).text(" IS ''")
            }
            TablespaceCommand::MoveAll { from, owners, to, .. } => {
                self.text("ALL IN TABLESPACE ").label(from);
                self.list_clause(" OWNED BY ", owners, |it, owner| it.role(owner));
                self.text(" SET TABLESPACE ").label(to)
            }
        }
    }
}
