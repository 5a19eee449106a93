//! MERGE.

use sqlparser::{
    ast::{
        Merge, MergeAction, MergeClause, MergeClauseKind, MergeInsertExpr, MergeInsertKind,
        MergeUpdateExpr, MergeUpdateKind, OutputClause, Parens, Statement, TableFactor, Values,
        helpers::attached_token::AttachedToken,
    },
    parser::Parser,
    tokenizer::Token,
};

use super::{
    Parsing, Words, from,
    write::{assignment, overriding, returning},
};
use crate::overriding::Overriding;

pub(super) fn merge(parser: &mut Parser) -> Parsing<Statement> {
    let merge_token = AttachedToken(parser.next_token());
    parser.require("into")?;
    let (name, is_only) = from::relation_name(parser)?;
    let table = crate::marks::with_only(from::table(name, from::alias(parser)?), is_only);
    parser.require("using")?;
    let source = from::joined_table(parser)?;
    let source = match source.joins.is_empty() {
        true => source.relation,
        false => TableFactor::NestedJoin { table_with_joins: Box::new(source), alias: None },
    };
    parser.require("on")?;
    let on = Box::new(parser.parse_expr()?);
    let mut clauses = vec![clause(parser)?];
    while parser.at("when") {
        clauses.push(clause(parser)?);
    }
    Ok(Statement::Merge(Merge {
        merge_token,
        optimizer_hints: Vec::new(),
        into: true,
        table,
        source,
        on,
        clauses,
        output: returning(parser)?.map(|select_items| OutputClause::Returning {
            returning_token: AttachedToken::empty(),
            select_items,
        }),
    }))
}

/// Reads a WHEN clause. sqlparser has no DO NOTHING, so an UPDATE without assignments stands for it.
fn clause(parser: &mut Parser) -> Parsing<MergeClause> {
    let when_token = AttachedToken(parser.ahead(0).clone());
    parser.require("when")?;
    let is_matched = !parser.eat("not");
    parser.require("matched")?;
    let clause_kind = match is_matched {
        true => MergeClauseKind::Matched,
        false => {
            let sides = [
                ("by source", MergeClauseKind::NotMatchedBySource),
                ("by target", MergeClauseKind::NotMatched),
            ];
            parser.choose(&sides).unwrap_or(MergeClauseKind::NotMatched)
        }
    };
    let predicate = parser.after("and", Parser::parse_expr)?;
    parser.require("then")?;
    let token = AttachedToken(parser.ahead(0).clone());
    let action = if parser.eat("do") {
        let nothing_token = AttachedToken(parser.ahead(0).clone());
        parser.require("nothing")?;
        MergeAction::DoNothing { do_token: token, nothing_token }
    } else if clause_kind == MergeClauseKind::NotMatched {
        parser.require("insert")?;
        MergeAction::Insert(insert(parser, token)?)
    } else if parser.eat("delete") {
        MergeAction::Delete { delete_token: token }
    } else {
        parser.require("update")?;
        parser.require("set")?;
        MergeAction::Update(MergeUpdateExpr {
            update_token: token,
            kind: MergeUpdateKind::Set(parser.list(assignment)?),
            update_predicate: None,
            delete_predicate: None,
        })
    };

    Ok(MergeClause { when_token, clause_kind, predicate, action })
}

/// Reads the INSERT action. `MergeInsertKind::Row` stands for DEFAULT VALUES.
fn insert(parser: &mut Parser, insert_token: AttachedToken) -> Parsing<MergeInsertExpr> {
    let columns = match parser.is(0, &Token::LParen) {
        true => parser.parenthesized(|parser| parser.list(Words::name))?,
        false => Vec::new(),
    };
    let overriding = overriding(parser);
    let kind = if columns.is_empty() && overriding.is_none() && parser.eat("default values") {
        MergeInsertKind::Row
    } else {
        parser.require("values")?;
        let content = parser.parenthesized(|parser| parser.list(Parser::parse_expr))?;
        let (opening_token, closing_token) = (AttachedToken::empty(), AttachedToken::empty());
        let rows = vec![Parens { opening_token, content, closing_token }];
        MergeInsertKind::Values(Values { explicit_row: false, value_keyword: false, rows })
    };
    Ok(MergeInsertExpr {
        insert_token,
        columns,
        kind_token: AttachedToken::empty(),
        kind,
        insert_predicate: overriding.map(Overriding::mark),
    })
}
