//! Parses ALTER for tables, indexes, views, sequences, schemas and roles.

use sqlparser::tokenizer::Token;

use super::{
    AlterAction, AlterTable, ColumnReference, DdlCommand, DefaultsOf, ObjectKind, STORAGE_HINTS,
    SequenceOptions, Triggers,
    cursor::{Cursor, Parsed},
    routine::TriggerMode,
};
use crate::{ParseError, ddl::Identity};

impl Cursor<'_, '_> {
    pub fn alter(&mut self) -> Parsed<DdlCommand> {
        if self.eat("database") {
            return self.alter_database();
        }
        if self.eat("system") {
            return self.alter_defaults(DefaultsOf::System, None);
        }
        let kind = match self.object_kind() {
            Some(ObjectKind::Extension) => return self.alter_extension(),
            None => return Err(self.no_such_command("ALTER")),
            Some(kind) => kind,
        };
        match kind {
            ObjectKind::Type => return self.alter_type(),
            ObjectKind::Domain => return self.alter_domain(),
            ObjectKind::Role => return self.alter_role(),
            ObjectKind::Schema => return self.alter_schema(),
            _ => {}
        }
        let if_exists = self.if_exists();
        let (name, is_only) = match kind {
            ObjectKind::Table => self.relation_or_only()?,
            _ => (self.qualified_name()?, false),
        };
        self.eat_token(&Token::Mul);
        if kind == ObjectKind::Sequence
            && !self.at("rename")
            && !self.at("owner")
            && !self.at("set")
        {
            let options = self.sequence_options()?;
            return Ok(DdlCommand::AlterSequence { name, if_exists, options });
        }
        let actions = self.list(Self::alter_action)?;
        Ok(DdlCommand::AlterTable(AlterTable { kind, name, is_only, if_exists, actions }))
    }

    fn alter_extension(&mut self) -> Parsed<DdlCommand> {
        let name = self.name()?;
        let position = self.position();
        if self.eat("set schema") || self.at("add") || self.at("drop") {
            return Err(ParseError::unsupported(
                "the schema and the members of an extension cannot change",
                "Extensions are built into the server. Leave the statement out.",
            )
            .at(position));
        }
        self.expect("update")?;
        if self.eat("to") {
            return Err(ParseError::unsupported(
                "extensions have one version",
                "ALTER EXTENSION ... UPDATE without a version succeeds.",
            )
            .at(position));
        }
        Ok(DdlCommand::UpdateExtension { name })
    }

    fn alter_schema(&mut self) -> Parsed<DdlCommand> {
        let name = self.qualified_name()?;
        if self.eat("rename to") {
            let to = self.name()?;
            return Ok(DdlCommand::RenameSchema { name: name.name, to });
        }
        self.expect("owner to")?;
        let owner = self.role_name()?;
        Ok(DdlCommand::AlterTable(AlterTable {
            kind: ObjectKind::Schema,
            name,
            is_only: false,
            if_exists: false,
            actions: vec![AlterAction::OwnerTo(owner)],
        }))
    }

    fn alter_action(&mut self) -> Parsed<AlterAction> {
        let position = self.position();
        if self.eat("add") {
            return self.alter_add();
        }
        if let Some(change) = self.lineage_change()? {
            return Ok(AlterAction::Lineage(change));
        }
        if self.eat("drop constraint") {
            let if_exists = self.if_exists();
            let name = self.name()?;
            let cascade = self.cascade();
            return Ok(AlterAction::DropConstraint { name, if_exists, cascade });
        }
        if self.eat("drop") {
            self.eat("column");
            let if_exists = self.if_exists();
            let name = self.name()?;
            let cascade = self.cascade();
            return Ok(AlterAction::DropColumn { name, if_exists, cascade });
        }
        if self.eat("alter constraint") {
            let name = self.name()?;
            return Ok(AlterAction::AlterConstraint { name, deferral: self.constraint_tail()? });
        }
        if self.eat("alter") {
            self.eat("column");
            if matches!(self.peek_nth(0), Token::Number(..)) {
                let column = ColumnReference::Number(self.integer()?);
                self.expect("set statistics")?;
                return Ok(AlterAction::SetStatistics { column, target: self.integer()? });
            }
            let column = self.name()?;
            return self.alter_column(column);
        }
        if self.eat("rename to") {
            return Ok(AlterAction::RenameTo(self.name()?));
        }
        if self.eat("rename constraint") {
            let name = self.name()?;
            self.expect("to")?;
            return Ok(AlterAction::RenameConstraint { name, to: self.name()? });
        }
        if self.eat("rename") {
            self.eat("column");
            let name = self.name()?;
            self.expect("to")?;
            return Ok(AlterAction::RenameColumn { name, to: self.name()? });
        }
        if self.eat("owner to") {
            return Ok(AlterAction::OwnerTo(self.role_name()?));
        }
        if self.eat("set schema") {
            return Ok(AlterAction::SetSchema(self.name()?));
        }
        if self.at("set") && matches!(self.peek_nth(1), Token::LParen) {
            self.skip();
            return Ok(AlterAction::SetOptions(self.options()?));
        }
        if self.at("reset") && matches!(self.peek_nth(1), Token::LParen) {
            self.skip();
            return Ok(AlterAction::ResetOptions(self.names_in_parentheses()?));
        }
        if self.eat("validate constraint") {
            return Ok(AlterAction::ValidateConstraint { name: self.name()? });
        }
        for (words, enabled) in [("enable trigger", true), ("disable trigger", false)] {
            if self.eat(words) {
                let which = match () {
                    () if self.eat("all") => Triggers::All,
                    () if self.eat("user") => Triggers::User,
                    () => Triggers::Named(self.name()?),
                };
                return Ok(AlterAction::SetTriggers { which, enabled });
            }
        }
        for (words, mode) in [
            ("enable always trigger", TriggerMode::Always),
            ("enable replica trigger", TriggerMode::Replica),
        ] {
            if self.eat(words) {
                return Ok(AlterAction::SetTriggerMode { name: self.name()?, mode });
            }
        }
        for (words, is_logged) in [("set logged", true), ("set unlogged", false)] {
            if self.eat(words) {
                return Ok(AlterAction::SetLogged(is_logged));
            }
        }
        for (word, action) in [
            ("enable", AlterAction::SetRowSecurity(true)),
            ("disable", AlterAction::SetRowSecurity(false)),
            ("force", AlterAction::ForceRowSecurity(true)),
            ("no force", AlterAction::ForceRowSecurity(false)),
        ] {
            if self.eat(&format!("{word} row level security")) {
                return Ok(action);
            }
        }
        if self.eat("replica identity") {
            return Ok(AlterAction::ReplicaIdentity(self.replica_identity()?));
        }
        if self.eat("cluster on") {
            return Ok(AlterAction::ClusterOn(Some(self.name()?)));
        } else if self.eat("set without cluster") {
            return Ok(AlterAction::ClusterOn(None));
        }
        const ALREADY_SO: [&str; 2] = ["set without oids", "set access method heap"];
        if ALREADY_SO.iter().any(|words| self.eat(words)) {
            return Ok(AlterAction::AlreadySo);
        } else if let Some(name) = self.tablespace_clause("set tablespace")? {
            return Ok(AlterAction::SetTablespace(name));
        }
        const KNOWN: &[&str] = &["set", "reset", "enable", "disable", "no", "of", "not", "force"];
        match self.peek_word() {
            Some(word) if KNOWN.contains(&word.as_str()) => Err(ParseError::unsupported(
                format!("ALTER ... {} is not supported", word.to_uppercase()),
                "Columns, constraints, names, owner, schema and SET (shard_by = ...) can be changed.",
            )
            .at(position)),
            _ => Err(self.unexpected()),
        }
    }

    fn alter_add(&mut self) -> Parsed<AlterAction> {
        let (not_null, column) = (self.not_null_column(), self.eat("column"));
        if !column
            && (not_null.is_some()
                || self.at("constraint")
                || self.at("check")
                || self.at("unique")
                || self.at("exclude")
                || (self.at("primary") && self.at_nth(1, "key"))
                || (self.at("foreign") && self.at_nth(1, "key")))
        {
            let constraint = self.table_constraint()?;
            return Ok(match self.not_valid(&constraint)? {
                true => AlterAction::AddNotValid { constraint },
                false if let Some(column) = not_null => {
                    AlterAction::SetNotNull { column, not_null: true }
                }
                false => AlterAction::AddConstraint { constraint },
            });
        }
        let if_not_exists = self.if_not_exists();
        let column = Box::new(self.column_definition()?);
        Ok(AlterAction::AddColumn { column, if_not_exists })
    }

    fn alter_column(&mut self, column: String) -> Parsed<AlterAction> {
        let position = self.position();
        if self.eat("set default") {
            let default = Some(self.expr()?);
            return Ok(AlterAction::SetDefault { column, default });
        }
        if self.eat("drop default") {
            return Ok(AlterAction::SetDefault { column, default: None });
        }
        if self.eat("set not null") {
            return Ok(AlterAction::SetNotNull { column, not_null: true });
        }
        if self.eat("drop not null") {
            return Ok(AlterAction::SetNotNull { column, not_null: false });
        }
        if self.eat("set data type") || self.eat("type") {
            let ty = self.type_name()?;
            let (collation, named_collation) = self.collation_clause()?;
            let using = if self.eat("using") { Some(self.expr()?) } else { None };
            if ty.serial {
                return Err(ParseError::new(
                    crate::ParseErrorKind::UndefinedObject,
                    "type \"serial\" does not exist",
                )
                .at(position));
            }
            let (ty, named_type) = (ty.ty, ty.named);
            return Ok(AlterAction::SetType {
                column,
                ty,
                named_type,
                collation,
                named_collation,
                using,
            });
        }
        if self.eat("add generated") {
            let (identity, options) = self.identity()?;
            return Ok(AlterAction::AddIdentity { column, identity, options });
        }
        if self.eat("drop identity") {
            let if_exists = self.if_exists();
            return Ok(AlterAction::DropIdentity { column, if_exists });
        }
        if self.eat("drop expression") {
            let if_exists = self.if_exists();
            return Ok(AlterAction::DropExpression { column, if_exists });
        }
        if self.at("set") && self.at_nth(1, "generated")
            || self.at("restart")
            || self.at("set") && self.is_set_sequence()
        {
            return self.set_identity(column);
        }
        if self.eat("set statistics") {
            let target = if self.eat("default") { -1 } else { self.integer()? };
            return Ok(AlterAction::SetStatistics {
                column: ColumnReference::Name(column),
                target,
            });
        }
        if let Some(name) = STORAGE_HINTS.into_iter().find(|it| self.eat(&format!("set {it}"))) {
            let hints = vec![(name.to_owned(), Some(self.option_value()?))];
            return Ok(AlterAction::SetHints { column, hints });
        }
        let is_set = self.at("set");
        if matches!(self.peek_nth(1), Token::LParen) && (self.eat("set") || self.eat("reset")) {
            let hints = self.options()?.into_iter().map(|(name, value)| match name.as_str() {
                "n_distinct" | "n_distinct_inherited" | "merge" | "merge_group" => {
                    Ok((name, is_set.then_some(value)))
                }
                _ => Err(super::parse::unknown_parameter(&name)),
            });
            return Ok(AlterAction::SetHints { column, hints: hints.collect::<Parsed<_>>()? });
        }
        if self.at("set") || self.at("reset") || self.at("drop") {
            return Err(ParseError::unsupported(
                "this form of ALTER COLUMN is not supported",
                "DEFAULT, NOT NULL, TYPE and identity can be changed.",
            )
            .at(position));
        }
        Err(self.unexpected())
    }

    fn is_set_sequence(&self) -> bool {
        const WORDS: &[&str] =
            &["increment", "minvalue", "maxvalue", "start", "restart", "cache", "cycle", "no"];
        self.nth_word(1).is_some_and(|word| WORDS.contains(&word.as_str()))
    }

    fn set_identity(&mut self, column: String) -> Parsed<AlterAction> {
        let mut identity = None;
        let mut options = SequenceOptions::default();
        loop {
            if self.eat("set generated always") {
                identity = Some(Identity::Always);
            } else if self.eat("set generated by default") {
                identity = Some(Identity::ByDefault);
            } else if self.at("restart") {
                self.sequence_option(&mut options)?;
            } else if self.at("set") && self.is_set_sequence() {
                self.skip();
                self.sequence_option(&mut options)?;
            } else {
                break;
            }
        }
        Ok(AlterAction::SetIdentity { column, identity, options })
    }
}
