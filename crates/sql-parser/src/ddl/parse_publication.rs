//! Parses CREATE, ALTER and DROP PUBLICATION, and REPLICA IDENTITY.

use sqlparser::tokenizer::Token;

use super::{
    cursor::{Cursor, Parsed},
    publication::{
        IdentityClause, PublicationChange, PublicationCommand, PublicationObjects, PublicationTable,
    },
};
use crate::{ParseError, ParseErrorKind};

impl Cursor<'_, '_> {
    /// Parses a statement for publications, if one comes next.
    pub(super) fn publication_command(&mut self) -> Parsed<Option<PublicationCommand>> {
        Ok(Some(if self.eat("create publication") {
            let (name, has_all_tables) = (self.name()?, self.eat("for all tables"));
            let objects = match !has_all_tables && self.eat("for") {
                true => self.publication_objects()?,
                false => PublicationObjects::default(),
            };
            let options = if self.eat("with") { self.options()? } else { Vec::new() };
            PublicationCommand::Create { name, has_all_tables, objects, options }
        } else if self.eat("alter publication") {
            PublicationCommand::Alter { name: self.name()?, change: self.publication_change()? }
        } else if self.eat("drop publication") {
            let (if_exists, names) = (self.if_exists(), self.list(Self::name)?);
            // No object depends on a publication.
            self.cascade();
            PublicationCommand::Drop { names, if_exists }
        } else {
            return Ok(None);
        }))
    }

    fn publication_change(&mut self) -> Parsed<PublicationChange> {
        Ok(if self.eat("owner to") {
            PublicationChange::OwnerTo(self.role_name()?)
        } else if self.eat("rename to") {
            PublicationChange::RenameTo(self.name()?)
        } else if self.eat("add") {
            PublicationChange::Add(self.publication_objects()?)
        } else if self.eat("drop") {
            PublicationChange::Drop(self.publication_objects()?)
        } else {
            self.expect("set")?;
            match self.at_token(&Token::LParen) {
                true => PublicationChange::Options(self.options()?),
                false => PublicationChange::Set(self.publication_objects()?),
            }
        })
    }

    /// An item without keywords has the kind of the item before it.
    fn publication_objects(&mut self) -> Parsed<PublicationObjects> {
        let (mut objects, mut is_schema) = (PublicationObjects::default(), None);
        self.list(|cursor| {
            let position = cursor.position();
            let invalid = |message| ParseError::new(ParseErrorKind::Syntax, message).at(position);
            if cursor.eat("table") {
                is_schema = Some(false);
            } else if cursor.eat("tables in schema") {
                is_schema = Some(true);
            }
            let table = (!cursor.eat("current_schema")).then(|| cursor.publication_table());
            match (is_schema, table.transpose()?) {
                (None, _) => {
                    return Err(invalid("invalid publication object list").with_detail(
                        "One of TABLE or TABLES IN SCHEMA must be specified before a standalone \
                         table or schema name.",
                    ));
                }
                (Some(false), None) => return Err(invalid("invalid table name")),
                (Some(false), Some(table)) => objects.tables.push(table),
                (Some(true), None) => objects.schemas.push(None),
                (Some(true), Some(it)) if it.filter.is_some() => {
                    return Err(invalid("WHERE clause not allowed for schema"));
                }
                (Some(true), Some(it)) if !it.columns.is_empty() => {
                    return Err(invalid("column specification not allowed for schema"));
                }
                (Some(true), Some(it)) if it.name.schema.is_some() => {
                    return Err(invalid("invalid schema name"));
                }
                (Some(true), Some(it)) => objects.schemas.push(Some(it.name.name)),
            }
            Ok(())
        })?;
        Ok(objects)
    }

    fn publication_table(&mut self) -> Parsed<PublicationTable> {
        let (name, is_only) = self.relation_or_only()?;
        let columns =
            if self.at_token(&Token::LParen) { self.names_in_parentheses()? } else { Vec::new() };
        let mut filter = None;
        if self.eat("where") {
            self.expect_token(&Token::LParen)?;
            filter = Some(self.expr()?);
            self.expect_token(&Token::RParen)?;
        }
        Ok(PublicationTable { name, is_only, columns, filter })
    }

    /// Parses the rest of REPLICA IDENTITY.
    pub(super) fn replica_identity(&mut self) -> Parsed<IdentityClause> {
        Ok(if self.eat("default") {
            IdentityClause::Default
        } else if self.eat("full") {
            IdentityClause::Full
        } else if self.eat("nothing") {
            IdentityClause::Nothing
        } else {
            self.expect("using index")?;
            IdentityClause::Index(self.name()?)
        })
    }
}
