//! Parses the commands for collations and text search objects, and the lists that define objects.

use sqlparser::tokenizer::Token;

use super::{
    QualifiedName,
    cursor::{Cursor, Parsed},
    schema_object::{
        DefinitionOption, ObjectAction, ObjectChange, ObjectClass, ObjectCommand, OptionValue,
    },
};

impl Cursor<'_, '_> {
    /// Parses such a command, if one follows.
    pub(super) fn object_command(&mut self) -> Parsed<Option<ObjectCommand>> {
        for class in ObjectClass::ALL {
            let words = class.words();
            let action = if self.eat(&format!("create {words}")) {
                self.create_object(class)?
            } else if self.eat(&format!("alter {words}")) {
                let name = self.qualified_name()?;
                ObjectAction::Alter { name, change: self.object_change(class)? }
            } else if self.eat(&format!("drop {words}")) {
                let if_exists = self.if_exists();
                let names = self.list(Self::qualified_name)?;
                ObjectAction::Drop { names, if_exists, cascade: self.cascade() }
            } else {
                continue;
            };
            return Ok(Some(ObjectCommand { class, action }));
        }
        Ok(None)
    }

    pub(super) fn object_class(&mut self) -> Option<ObjectClass> {
        ObjectClass::ALL.into_iter().find(|class| self.eat(class.words()))
    }

    fn create_object(&mut self, class: ObjectClass) -> Parsed<ObjectAction> {
        let is_collation = class == ObjectClass::Collation;
        let if_not_exists = is_collation && self.if_not_exists();
        let name = self.qualified_name()?;
        let options = if is_collation && self.eat("from") {
            let value = Some(OptionValue::Name(self.qualified_name()?));
            vec![DefinitionOption { name: "from".to_owned(), value }]
        } else {
            self.definition_options()?
        };
        Ok(ObjectAction::Create { name, if_not_exists, options })
    }

    fn object_change(&mut self, class: ObjectClass) -> Parsed<ObjectChange> {
        if self.eat("rename to") {
            return self.name().map(ObjectChange::RenameTo);
        } else if self.eat("owner to") {
            return self.role_name().map(ObjectChange::OwnerTo);
        } else if self.eat("set schema") {
            return self.name().map(ObjectChange::SetSchema);
        }
        match class {
            ObjectClass::Collation => {
                self.expect("refresh version").map(|()| ObjectChange::RefreshVersion)
            }
            ObjectClass::SearchDictionary => self.definition_options().map(ObjectChange::Options),
            ObjectClass::SearchConfiguration => self.mapping_change(),
        }
    }

    fn mapping_change(&mut self) -> Parsed<ObjectChange> {
        if self.eat("drop mapping") {
            let if_exists = self.if_exists();
            self.expect("for")?;
            return Ok(ObjectChange::DropMapping { if_exists, tokens: self.list(Self::name)? });
        }
        let is_added = self.eat("add mapping");
        if !is_added {
            self.expect("alter mapping")?;
        }
        let tokens = if self.eat("for") { self.list(Self::name)? } else { Vec::new() };
        if !is_added && self.eat("replace") {
            let old = self.qualified_name()?;
            self.expect("with")?;
            return Ok(ObjectChange::ReplaceDictionary {
                tokens,
                old,
                new: self.qualified_name()?,
            });
        }
        if tokens.is_empty() {
            return Err(self.unexpected());
        }
        self.expect("with")?;
        let dictionaries = self.list(Self::qualified_name)?;
        Ok(ObjectChange::SetMapping { is_added, tokens, dictionaries })
    }

    /// `(name [= value], ...)`
    pub(super) fn definition_options(&mut self) -> Parsed<Vec<DefinitionOption>> {
        self.expect_token(&Token::LParen)?;
        let options = self.list(|cursor| {
            let name = cursor.name_or_word()?;
            let has_value = cursor.eat_token(&Token::Eq);
            let value = has_value.then(|| cursor.definition_value(&name)).transpose()?;
            Ok(DefinitionOption { name, value })
        })?;
        self.expect_token(&Token::RParen)?;
        Ok(options)
    }

    fn definition_value(&mut self, option: &str) -> Parsed<OptionValue> {
        if option == "sortop" {
            return self.operator_name().map(OptionValue::Operator);
        }
        let Token::Word(word) = self.peek_nth(0) else {
            return self.option_value().map(OptionValue::Text);
        };
        let is_any = word.value.eq_ignore_ascii_case("any");
        if matches!(option, "basetype" | "stype" | "stype1" | "mstype") && !is_any {
            return self.declared_type().map(OptionValue::Type);
        }
        if self.peek_nth(1) == &Token::Period {
            return self.qualified_name().map(OptionValue::Name);
        }
        let position = self.position();
        Ok(OptionValue::Name(QualifiedName { schema: None, name: self.name_or_word()?, position }))
    }

    /// `>` or `OPERATOR(pg_catalog.>)`
    fn operator_name(&mut self) -> Parsed<String> {
        let is_enclosed = self.eat("operator");
        if is_enclosed {
            self.expect_token(&Token::LParen)?;
        }
        if self.eat("pg_catalog") {
            self.expect_token(&Token::Period)?;
        }
        let name = self.peek_nth(0).to_string();
        if !name.chars().all(|it| "+-*/<>=~!@#%^&|`?".contains(it)) {
            return Err(self.unexpected());
        }
        self.skip();
        if is_enclosed {
            self.expect_token(&Token::RParen)?;
        }
        Ok(name)
    }
}
