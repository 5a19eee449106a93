//! Prints CREATE, ALTER and DROP SUBSCRIPTION.

use super::Printer;
use crate::subscription::{SubscriptionAction as Action, SubscriptionCommand};

impl Printer {
    pub(super) fn subscription(&mut self, command: &SubscriptionCommand) -> &mut Self {
        let SubscriptionCommand { name, action, options } = command;
        let if_exists = matches!(action, Action::Drop { if_exists: true });
        self.text(command.tag()).text_if(if_exists, " IF EXISTS").text(" ").label(name);
        match action {
            Action::Create { connection, publications } => {
                self.text(" CONNECTION ").string(connection);
                self.text(" PUBLICATION ").list(publications, |it, name| it.label(name))
            }
            Action::Drop { .. } => return self,
            Action::Connection(connection) => self.text(" CONNECTION ").string(connection),
            Action::Publications(change, names) => {
                self.text(" ").text(change.word());
                self.text(" PUBLICATION ").list(names, |it, name| it.label(name))
            }
            Action::Refresh => self.text(" REFRESH PUBLICATION"),
            Action::Enable(true) => self.text(" ENABLE"),
            Action::Enable(false) => self.text(" DISABLE"),
            Action::Set => self.text(" SET"),
            Action::Skip => self.text(" SKIP"),
            Action::Owner(owner) => self.text(" OWNER TO ").label(owner),
            Action::Rename(name) => self.text(" RENAME TO ").label(name),
        };
        let opening = if matches!(action, Action::Set | Action::Skip) { " (" } else { " WITH (" };
        self.list_clause(opening, options, |it, (name, value)| match value {
            Some(value) => it.label(name).text(" = ").string(value),
            None => it.label(name),
        });
        self.text_if(!options.is_empty(), ")")
    }
}
