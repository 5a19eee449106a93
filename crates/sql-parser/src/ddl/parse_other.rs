//! Parses the statements for sequences and comments.

use sqlparser::tokenizer::Token;

use super::{
    CommentTarget, DdlCommand, ObjectKind, QualifiedName, SequenceOptions,
    cursor::{Cursor, Parsed},
};
use crate::{ParseError, ParseErrorKind, database_names::DatabaseName};

impl Cursor<'_, '_> {
    /// Reads consecutive sequence options, in any order.
    pub fn sequence_options(&mut self) -> Parsed<SequenceOptions> {
        let mut options = SequenceOptions::default();
        while self.sequence_option(&mut options)? {}
        Ok(options)
    }

    /// Reads one option; false if there is none.
    pub fn sequence_option(&mut self, options: &mut SequenceOptions) -> Parsed<bool> {
        if self.eat("as") {
            let position = self.position();
            let ty = self.built_in_type()?.ty;
            if !ty.is_integer() {
                return Err(ParseError::new(
                    ParseErrorKind::InvalidParameterValue,
                    "sequence type must be smallint, integer, or bigint",
                )
                .at(position));
            }
            options.ty = Some(ty);
        } else if self.eat("increment") {
            self.eat("by");
            options.increment = Some(self.integer()?);
        } else if self.eat("no minvalue") {
            options.min = Some(None);
        } else if self.eat("minvalue") {
            options.min = Some(Some(self.integer()?));
        } else if self.eat("no maxvalue") {
            options.max = Some(None);
        } else if self.eat("maxvalue") {
            options.max = Some(Some(self.integer()?));
        } else if self.eat("start") {
            self.eat("with");
            options.start = Some(self.integer()?);
        } else if self.eat("restart") {
            let with = self.eat("with");
            let value =
                with || matches!(self.peek_nth(0), Token::Number(..) | Token::Minus | Token::Plus);
            options.restart = Some(if value { Some(self.integer()?) } else { None });
        } else if self.eat("cache") {
            options.cache = Some(self.integer()?);
        } else if self.eat("no cycle") {
            options.cycle = Some(false);
        } else if self.eat("cycle") {
            options.cycle = Some(true);
        } else if self.eat("owned by none") {
            options.owned_by = Some(None);
        } else if self.eat("owned by") {
            let name = self.qualified_column()?;
            options.owned_by = Some(Some(name));
        } else if self.eat("sequence name") {
            options.name = Some(self.qualified_name()?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// `[schema.]table.column`
    fn qualified_column(&mut self) -> Parsed<(QualifiedName, String)> {
        let position = self.position();
        let mut parts = self.dotted_name()?;
        self.database_names.extend(DatabaseName::new(&parts, 3));
        let column = parts.pop().unwrap_or_default();
        let Some(name) = parts.pop() else {
            return Err(ParseError::new(ParseErrorKind::Syntax, "column name must be qualified")
                .at(position));
        };
        Ok((QualifiedName { schema: parts.pop(), name, position }, column))
    }

    /// Parses the rest of COMMENT ON.
    pub fn comment(&mut self) -> Parsed<DdlCommand> {
        let target = if self.eat("column") {
            let (relation, column) = self.qualified_column()?;
            CommentTarget::Column(relation, column)
        } else if self.eat("constraint") {
            let name = self.name()?;
            self.expect("on")?;
            // A table may be called "domain".
            let has_name = matches!(self.peek_nth(1), Token::Word(_)) && !self.at_nth(1, "is");
            if self.at("domain") && has_name {
                self.skip();
                CommentTarget::DomainConstraint(name, self.qualified_name()?)
            } else {
                CommentTarget::Constraint(name, self.qualified_name()?)
            }
        } else if self.eat("policy") {
            let name = self.name()?;
            self.expect("on")?;
            CommentTarget::Policy(name, self.qualified_name()?)
        } else if self.eat("trigger") {
            let (name, table) = self.trigger_name()?;
            CommentTarget::Trigger(name, table)
        } else if let Some(class) = self.routine_class() {
            CommentTarget::Routine(self.routine_name(class)?)
        } else if let Some(class) = self.object_class() {
            CommentTarget::SchemaObject(class, self.object_name(class)?)
        } else if self.eat("aggregate") {
            CommentTarget::Routine(self.routine_name(super::routine::RoutineClass::Aggregate)?)
        } else if self.eat("publication") {
            CommentTarget::Publication(self.name()?)
        } else if self.eat("statistics") {
            CommentTarget::Statistics(self.qualified_name()?)
        } else if self.eat("database") {
            CommentTarget::Database(self.name()?)
        } else {
            match self.object_kind() {
                Some(ObjectKind::Schema) => CommentTarget::Schema(self.name()?),
                Some(ObjectKind::Role) => CommentTarget::Role(self.role_name()?),
                Some(ObjectKind::Extension) => CommentTarget::Extension(self.name()?),
                None => return Err(self.no_such_command("COMMENT ON")),
                Some(ObjectKind::Type | ObjectKind::Domain) => {
                    CommentTarget::Type(self.qualified_name()?)
                }
                Some(kind) => CommentTarget::Relation(kind, self.qualified_name()?),
            }
        };
        self.expect("is")?;
        let text = if self.eat("null") { None } else { Some(self.string()?) };
        Ok(DdlCommand::Comment { target, text: text.filter(|text| !text.is_empty()) })
    }
}
