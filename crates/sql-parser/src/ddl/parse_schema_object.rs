//! Parses the commands for collations, operators and text search objects, and their lists of
//! options.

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
            // Operator classes and families are not supported.
            if class == ObjectClass::Operator
                && (self.at_nth(2, "class") || self.at_nth(2, "family"))
            {
                continue;
            }
            let action = if self.eat(&format!("create {words}")) {
                self.create_object(class)?
            } else if self.eat(&format!("alter {words}")) {
                let name = self.object_name(class)?;
                ObjectAction::Alter { name, change: self.object_change(class)? }
            } else if self.eat(&format!("drop {words}")) {
                let if_exists = self.if_exists();
                let names = self.list(|it| it.object_name(class))?;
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

    pub(super) fn object_name(&mut self, class: ObjectClass) -> Parsed<QualifiedName> {
        if class != ObjectClass::Operator {
            return self.qualified_name();
        }
        let (name, [left, right]) = self.operator_signature()?;
        let [left, right] = [left, right].map(|it| crate::print::declared_type(&it));
        Ok(QualifiedName { name: format!("{} ({left}, {right})", name.name), ..name })
    }

    /// Reads the name of an operator with the types of its operands.
    #[doc(hidden)]
    pub fn operator_signature(&mut self) -> Parsed<(QualifiedName, [super::routine::TypeName; 2])> {
        let name = self.operator_name()?;
        self.enclosed(|it| {
            let left = it.declared_type()?;
            it.expect_token(&Token::Comma)?;
            Ok((name, [left, it.declared_type()?]))
        })
    }

    fn create_object(&mut self, class: ObjectClass) -> Parsed<ObjectAction> {
        let is_collation = class == ObjectClass::Collation;
        let if_not_exists = is_collation && self.if_not_exists();
        let name = if class == ObjectClass::Operator {
            self.operator_name()?
        } else {
            self.qualified_name()?
        };
        let options = if is_collation && self.eat("from") {
            let value = Some(OptionValue::Name(self.qualified_name()?));
            vec![DefinitionOption { name: "from".to_owned(), value }]
        } else {
            self.definition_options()?
        };
        Ok(ObjectAction::Create { name, if_not_exists, options })
    }

    fn object_change(&mut self, class: ObjectClass) -> Parsed<ObjectChange> {
        if class != ObjectClass::Operator && self.eat("rename to") {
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
            ObjectClass::Operator => {
                self.expect("set")?;
                self.definition_options().map(ObjectChange::Options)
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
        if matches!(option, "sortop" | "commutator" | "negator")
            && !matches!(self.peek_nth(0), Token::SingleQuotedString(_))
        {
            return self.operator_name().map(|it| OptionValue::Operator(it.name));
        }
        let Token::Word(word) = self.peek_nth(0) else {
            return self.option_value().map(OptionValue::Text);
        };
        let is_any = word.value.eq_ignore_ascii_case("any");
        if matches!(option, "leftarg" | "rightarg" | "basetype" | "stype" | "stype1" | "mstype")
            && !is_any
        {
            return self.declared_type().map(OptionValue::Type);
        }
        if self.peek_nth(1) == &Token::Period {
            return self.qualified_name().map(OptionValue::Name);
        }
        let position = self.position();
        Ok(OptionValue::Name(QualifiedName { schema: None, name: self.name_or_word()?, position }))
    }
}
