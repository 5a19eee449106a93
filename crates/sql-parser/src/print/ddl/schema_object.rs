//! Prints the statements for collations and text search objects.

use super::Printer;
use crate::ddl::schema_object::{
    DefinitionOption, ObjectAction, ObjectChange, ObjectClass, ObjectCommand, OptionValue,
};

impl Printer {
    pub(super) fn object_command(&mut self, command: &ObjectCommand) -> &mut Self {
        self.text(command.tag()).text(" ");
        match &command.action {
            ObjectAction::Create { name, if_not_exists, options } => self
                .if_not_exists(*if_not_exists)
                .object_name(command.class, name)
                .definition_options(options),
            ObjectAction::Alter { name, change } => {
                let is_set = command.class == ObjectClass::Operator
                    && matches!(change, ObjectChange::Options(_));
                self.object_name(command.class, name).text_if(is_set, " SET").object_change(change)
            }
            ObjectAction::Drop { names, if_exists, cascade } => self
                .if_exists(*if_exists)
                .list(names, |it, name| it.object_name(command.class, name))
                .cascade(*cascade),
        }
    }

    pub(super) fn object_name(
        &mut self,
        class: ObjectClass,
        name: &crate::ddl::QualifiedName,
    ) -> &mut Self {
        match class {
            ObjectClass::Operator => self
                .optional("", &name.schema, |it, schema| it.label(schema).text("."))
                .text(&name.name),
            _ => self.qualified(name),
        }
    }

    fn object_change(&mut self, change: &ObjectChange) -> &mut Self {
        match change {
            ObjectChange::RenameTo(name) => self.text(" RENAME TO ").label(name),
            ObjectChange::OwnerTo(role) => self.text(" OWNER TO ").role(role),
            ObjectChange::SetSchema(name) => self.text(" SET SCHEMA ").label(name),
            ObjectChange::RefreshVersion => self.text(" REFRESH VERSION"),
            ObjectChange::Options(options) => self.definition_options(options),
            ObjectChange::SetMapping { is_added, tokens, dictionaries } => {
                self.text(if *is_added { " ADD MAPPING" } else { " ALTER MAPPING" });
                self.token_types(tokens).text(" WITH ").list(dictionaries, Self::qualified)
            }
            ObjectChange::ReplaceDictionary { tokens, old, new } => {
                self.text(" ALTER MAPPING").token_types(tokens);
                self.text(" REPLACE ").qualified(old).text(" WITH ").qualified(new)
            }
            ObjectChange::DropMapping { if_exists, tokens } => {
                self.text(" DROP MAPPING").text_if(*if_exists, " IF EXISTS").token_types(tokens)
            }
        }
    }

    fn token_types(&mut self, tokens: &[String]) -> &mut Self {
        self.list_clause(" FOR ", tokens, |it, token| it.label(token))
    }

    pub(super) fn definition_options(&mut self, options: &[DefinitionOption]) -> &mut Self {
        self.text(" (").list(options, |it, DefinitionOption { name, value }| {
            it.label(name).optional(" = ", value, |it, value| match value {
                OptionValue::Text(text) => it.string(text),
                OptionValue::Name(name) => it.qualified(name),
                OptionValue::Type(ty) => it.declared_type(ty),
                OptionValue::Operator(name) => it.text(name).text(" "),
            })
        });
        self.text(")")
    }
}
