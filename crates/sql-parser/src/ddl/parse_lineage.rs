//! Parses the clauses of partitioning and inheritance.

use cortex_shard_api::partition::Strategy;
use sqlparser::{ast::Expr, tokenizer::Token};

use super::{
    IndexColumnDefinition, QualifiedName, SourceExpr,
    cursor::{Cursor, Parsed},
    lineage::{BoundClause, DetachMode, Limit, LineageChange},
};
use crate::{ParseError, ParseErrorKind};

impl Cursor<'_, '_> {
    /// Reads `t`, `t *`, `ONLY t` or `ONLY (t)`. Returns true for ONLY.
    pub(super) fn relation_or_only(&mut self) -> Parsed<(QualifiedName, bool)> {
        if !self.eat("only") {
            let name = self.qualified_name()?;
            self.eat_token(&Token::Mul);
            Ok((name, false))
        } else if self.at_token(&Token::LParen) {
            Ok((self.enclosed(Self::qualified_name)?, true))
        } else {
            Ok((self.qualified_name()?, true))
        }
    }

    pub(super) fn enclosed<T>(&mut self, rule: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.expect_token(&Token::LParen)?;
        let inside = rule(self)?;
        self.expect_token(&Token::RParen).map(|()| inside)
    }

    /// Reads the rest of PARTITION BY.
    pub(super) fn partition_key(&mut self) -> Parsed<(Strategy, Vec<IndexColumnDefinition>)> {
        let word = self.name_or_word()?.to_lowercase();
        let strategy = Strategy::ALL.into_iter().find(|it| it.word() == word).ok_or_else(|| {
            let message = format!("unrecognized partitioning strategy \"{word}\"");
            ParseError::new(ParseErrorKind::State("22023"), message)
        })?;
        let part = |cursor: &mut Self| {
            let (position, part) = (cursor.position(), cursor.index_column("btree")?);
            if part.descending || part.nulls_first {
                let message = "a partition key cannot have a sort order";
                return Err(ParseError::new(ParseErrorKind::Syntax, message).at(position));
            }
            Ok(part)
        };
        Ok((strategy, self.enclosed(|it| it.list(part))?))
    }

    pub(super) fn bound_clause(&mut self) -> Parsed<BoundClause<SourceExpr>> {
        if self.eat("default") {
            return Ok(BoundClause::Default);
        }
        self.expect("for values")?;
        if self.eat("in") {
            return self.enclosed(|it| it.list(Self::expr)).map(BoundClause::List);
        } else if self.eat("with") {
            return self.enclosed(Self::hash_bound);
        }
        self.expect("from")?;
        let from = self.enclosed(|it| it.list(Self::range_limit))?;
        self.expect("to")?;
        Ok(BoundClause::Range { from, to: self.enclosed(|it| it.list(Self::range_limit))? })
    }

    fn range_limit(&mut self) -> Parsed<Limit<SourceExpr>> {
        let value = self.expr()?;
        let Expr::Identifier(word) = &value.expr else { return Ok(Limit::Value(value)) };
        Ok(match word.value.to_lowercase().as_str() {
            "minvalue" => Limit::Min,
            "maxvalue" => Limit::Max,
            _ => Limit::Value(value),
        })
    }

    fn hash_bound(&mut self) -> Parsed<BoundClause<SourceExpr>> {
        const NAMES: [&str; 2] = ["modulus", "remainder"];
        let mut numbers = [None; 2];
        self.list(|cursor| {
            let (position, name) = (cursor.position(), cursor.name_or_word()?);
            let Some(at) = NAMES.iter().position(|it| *it == name) else {
                let message = format!("unrecognized hash partition bound specification \"{name}\"");
                return Err(ParseError::new(ParseErrorKind::Syntax, message).at(position));
            };
            let (unexpected, number) = (cursor.unexpected(), cursor.integer()?);
            let number = i32::try_from(number).ok().and_then(|it| u32::try_from(it).ok());
            if numbers[at].replace(number.ok_or(unexpected)?).is_some() {
                let message = format!("{name} for hash partition provided more than once");
                return Err(ParseError::new(ParseErrorKind::State("42710"), message).at(position));
            }
            Ok(())
        })?;
        let required = |at: usize| {
            let message = format!("{} for hash partition must be specified", NAMES[at]);
            numbers[at].ok_or(ParseError::new(ParseErrorKind::Syntax, message))
        };
        Ok(BoundClause::Hash { modulus: required(0)?, remainder: required(1)? })
    }

    /// Returns `None` and consumes nothing before any other action.
    pub(super) fn lineage_change(&mut self) -> Parsed<Option<LineageChange>> {
        Ok(Some(if self.eat("attach partition") {
            let name = self.qualified_name()?;
            let has_bound = self.at("for") || self.at("default");
            LineageChange::Attach(name, has_bound.then(|| self.bound_clause()).transpose()?)
        } else if self.eat("detach partition") {
            let name = self.qualified_name()?;
            let mode = match () {
                () if self.eat("concurrently") => DetachMode::Concurrently,
                () if self.eat("finalize") => DetachMode::Finalize,
                () => DetachMode::Plain,
            };
            LineageChange::Detach(name, mode)
        } else if self.eat("inherit") {
            LineageChange::Inherit(self.qualified_name()?)
        } else if self.eat("no inherit") {
            LineageChange::NoInherit(self.qualified_name()?)
        } else {
            return Ok(None);
        }))
    }
}
