//! Prints the statements for publications.

use super::Printer;
use crate::ddl::publication::{
    IdentityClause, PublicationChange, PublicationCommand, PublicationObjects,
};

impl Printer {
    pub(super) fn publication_command(&mut self, command: &PublicationCommand) -> &mut Self {
        self.text(command.tag()).text(" ");
        match command {
            PublicationCommand::Create { name, has_all_tables, objects, options } => {
                self.label(name).text_if(*has_all_tables, " FOR ALL TABLES");
                self.publication_objects(" FOR ", objects).options(" WITH ", options)
            }
            PublicationCommand::Alter { name, change } => {
                self.label(name).publication_change(change)
            }
            PublicationCommand::Drop { names, if_exists } => {
                self.if_exists(*if_exists).list(names, |it, name| it.label(name))
            }
        }
    }

    fn publication_change(&mut self, change: &PublicationChange) -> &mut Self {
        match change {
            PublicationChange::Add(objects) => self.publication_objects(" ADD ", objects),
            PublicationChange::Set(objects) => self.publication_objects(" SET ", objects),
            PublicationChange::Drop(objects) => self.publication_objects(" DROP ", objects),
            PublicationChange::Options(options) => self.options(" SET ", options),
            PublicationChange::OwnerTo(role) => self.text(" OWNER TO ").role(role),
            PublicationChange::RenameTo(name) => self.text(" RENAME TO ").label(name),
        }
    }

    fn publication_objects(&mut self, keyword: &str, objects: &PublicationObjects) -> &mut Self {
        self.list_clause(keyword, &objects.tables, |it, table| {
            it.text("TABLE ").relation_or_only(&table.name, table.is_only);
            it.labels_clause(" ", &table.columns);
            it.optional(" WHERE (", &table.filter, |it, filter| it.source(filter).text(")"))
        });
        let keyword = if objects.tables.is_empty() { keyword } else { ", " };
        self.list_clause(keyword, &objects.schemas, |it, schema| match schema {
            Some(name) => it.text("TABLES IN SCHEMA ").label(name),
            None => it.text("TABLES IN SCHEMA CURRENT_SCHEMA"),
        })
    }

    pub(super) fn replica_identity(&mut self, identity: &IdentityClause) -> &mut Self {
        self.text("REPLICA IDENTITY ");
        match identity {
            IdentityClause::Default => self.text("DEFAULT"),
            IdentityClause::Full => self.text("FULL"),
            IdentityClause::Nothing => self.text("NOTHING"),
            IdentityClause::Index(name) => self.text("USING INDEX ").label(name),
        }
    }
}
