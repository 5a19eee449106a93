//! Parses CREATE and ALTER for types and domains.

use sqlparser::tokenizer::Token;

use super::{
    AlterDomain, AlterType, AttributeChange, AttributeDefinition, CreateDomain, CreateRange,
    DdlCommand, DomainChange, DomainConstraint, Neighbour, QualifiedName, SourceExpr, TypeChange,
    cursor::{Cursor, Parsed},
};
use crate::{ParseError, ParseErrorKind};

impl Cursor<'_, '_> {
    /// Parses the rest of CREATE TYPE.
    pub fn create_type(&mut self) -> Parsed<DdlCommand> {
        let name = self.qualified_name()?;
        let position = self.position();
        if self.peek_nth(1) == &Token::LParen && self.eat("as") {
            self.skip();
            let is_empty = self.at_token(&Token::RParen);
            let attributes = if is_empty { Vec::new() } else { self.list(Self::attribute)? };
            self.expect_token(&Token::RParen)?;
            return Ok(DdlCommand::CreateComposite { name, attributes });
        }
        if self.eat("as range") {
            return self.enclosed(|it| it.range_type(name));
        }
        if !self.eat("as enum") {
            return Err(ParseError::unsupported(
                "only enum, range and composite types can be created",
                "Use CREATE TYPE ... AS ENUM (...), AS RANGE (...), AS (...) or CREATE DOMAIN.",
            )
            .at(position));
        }
        self.expect_token(&Token::LParen)?;
        let labels =
            if self.at_token(&Token::RParen) { Vec::new() } else { self.list(Self::string)? };
        self.expect_token(&Token::RParen)?;
        Ok(DdlCommand::CreateEnum { name, labels })
    }

    fn range_type(&mut self, name: QualifiedName) -> Parsed<DdlCommand> {
        let (mut subtype, mut multirange, mut difference) = (None, None, None);
        self.list(|it| {
            let (position, option) = (it.position(), it.name_or_word()?);
            it.expect_token(&Token::Eq)?;
            match option.as_str() {
                "subtype" => subtype = Some(it.declared_type()?),
                "multirange_type_name" => multirange = Some(it.qualified_name()?),
                "subtype_diff" => difference = Some(it.qualified_name()?),
                "collation"
                    if matches!(it.qualified_name()?.name.as_str(), "C" | "POSIX" | "default") => {}
                "collation" | "canonical" | "subtype_opclass" => {
                    let message = format!("this {option} of a range type is not supported");
                    let hint = "Omit it. Bounds are compared in the default order of the subtype.";
                    return Err(ParseError::unsupported(message, hint).at(position));
                }
                _ => {
                    let message = format!("type attribute \"{option}\" not recognized");
                    return Err(ParseError::new(ParseErrorKind::Syntax, message).at(position));
                }
            }
            Ok(())
        })?;
        let missing =
            || ParseError::new(ParseErrorKind::Syntax, "type attribute \"subtype\" is required");
        let subtype = subtype.ok_or_else(missing)?;
        Ok(DdlCommand::CreateRange(Box::new(CreateRange { name, subtype, multirange, difference })))
    }

    /// Parses the rest of ALTER TYPE.
    pub fn alter_type(&mut self) -> Parsed<DdlCommand> {
        let name = self.qualified_name()?;
        let change = if self.eat("add value") {
            let if_not_exists = self.if_not_exists();
            let label = self.string()?;
            let neighbour = if self.eat("before") {
                Some(Neighbour::Before(self.string()?))
            } else if self.eat("after") {
                Some(Neighbour::After(self.string()?))
            } else {
                None
            };
            TypeChange::AddValue { label, if_not_exists, neighbour }
        } else if self.eat("rename value") {
            let from = self.string()?;
            self.expect("to")?;
            TypeChange::RenameValue { from, to: self.string()? }
        } else if self.at_nth(1, "attribute") {
            TypeChange::Attributes(self.list(Self::attribute_change)?)
        } else {
            self.change_of_name()?
        };
        Ok(DdlCommand::AlterType(AlterType { name, change }))
    }

    fn attribute(&mut self) -> Parsed<AttributeDefinition> {
        let name = self.name()?;
        Ok(AttributeDefinition { name, ty: self.declared_type()?, collation: self.collation()? })
    }

    fn attribute_change(&mut self) -> Parsed<AttributeChange> {
        if self.eat("drop attribute") {
            let (if_exists, name) = (self.if_exists(), self.name()?);
            return Ok(AttributeChange::Drop { name, if_exists, cascade: self.cascade() });
        }
        let change = if self.eat("add attribute") {
            AttributeChange::Add(self.attribute()?)
        } else if self.eat("rename attribute") {
            let name = self.name()?;
            self.expect("to")?;
            AttributeChange::Rename { name, to: self.name()? }
        } else {
            self.expect("alter attribute")?;
            let name = self.name()?;
            self.eat("set data");
            self.expect("type")?;
            let (ty, collation) = (self.declared_type()?, self.collation()?);
            AttributeChange::SetType(AttributeDefinition { name, ty, collation })
        };
        // Here CASCADE concerns only typed tables, which do not exist.
        self.cascade();
        Ok(change)
    }

    /// Parses the actions common to all types: RENAME TO, OWNER TO and SET SCHEMA.
    fn change_of_name(&mut self) -> Parsed<TypeChange> {
        if self.eat("rename to") {
            Ok(TypeChange::RenameTo(self.name()?))
        } else if self.eat("owner to") {
            Ok(TypeChange::OwnerTo(self.role_name()?))
        } else {
            self.expect("set schema")?;
            Ok(TypeChange::SetSchema(self.name()?))
        }
    }

    /// Parses the rest of CREATE DOMAIN.
    pub fn create_domain(&mut self) -> Parsed<DdlCommand> {
        let name = self.qualified_name()?;
        self.eat("as");
        let ty = self.type_name()?;
        if ty.serial {
            return Err(ParseError::new(
                ParseErrorKind::UndefinedObject,
                "type \"serial\" does not exist",
            ));
        }
        let syntax = |message: &str| ParseError::new(ParseErrorKind::Syntax, message);
        let mut allows_null = false;
        let mut domain = CreateDomain {
            name,
            ty: ty.ty,
            named_type: ty.named,
            collation: None,
            named_collation: None,
            not_null: false,
            default: None,
            checks: Vec::new(),
        };
        while !self.at_end() {
            // Only a check keeps its name.
            if self.at("constraint") && !self.at_nth(2, "check") {
                self.skip();
                self.name()?;
            }
            if self.eat("default") {
                if domain.default.replace(self.default_expr()?).is_some() {
                    return Err(syntax("multiple default expressions"));
                }
            } else if self.eat("not null") {
                domain.not_null = true;
            } else if self.eat("null") {
                allows_null = true;
            } else if self.at("collate") {
                (domain.collation, domain.named_collation) = self.collation_clause()?;
            } else {
                let check = self.domain_check()?;
                domain.checks.push(check);
            }
        }
        if allows_null && domain.not_null {
            return Err(syntax("conflicting NULL/NOT NULL constraints"));
        }
        Ok(DdlCommand::CreateDomain(Box::new(domain)))
    }

    /// `[CONSTRAINT name] CHECK (expr)`
    fn domain_check(&mut self) -> Parsed<DomainConstraint> {
        let name = if self.eat("constraint") { Some(self.name()?) } else { None };
        self.expect("check")?;
        self.expect_token(&Token::LParen)?;
        let expr: SourceExpr = self.expr()?;
        self.expect_token(&Token::RParen)?;
        Ok(DomainConstraint { name, expr, not_valid: false })
    }

    /// Parses the rest of ALTER DOMAIN.
    pub fn alter_domain(&mut self) -> Parsed<DdlCommand> {
        let name: QualifiedName = self.qualified_name()?;
        let change = if self.eat("add") {
            let check = self.domain_check()?;
            DomainChange::AddCheck(DomainConstraint { not_valid: self.eat("not valid"), ..check })
        } else if self.eat("validate constraint") {
            DomainChange::ValidateCheck(self.name()?)
        } else if self.eat("rename constraint") {
            let constraint = self.name()?;
            self.expect("to")?;
            DomainChange::RenameCheck { name: constraint, to: self.name()? }
        } else if self.eat("drop constraint") {
            let if_exists = self.if_exists();
            let constraint = self.name()?;
            self.cascade();
            DomainChange::DropCheck { name: constraint, if_exists }
        } else if self.eat("set default") {
            DomainChange::SetDefault(Some(self.expr()?))
        } else if self.eat("drop default") {
            DomainChange::SetDefault(None)
        } else if self.eat("set not null") {
            DomainChange::SetNotNull(true)
        } else if self.eat("drop not null") {
            DomainChange::SetNotNull(false)
        } else {
            let change = self.change_of_name()?;
            return Ok(DdlCommand::AlterType(AlterType { name, change }));
        };
        Ok(DdlCommand::AlterDomain(AlterDomain { name, change }))
    }
}
