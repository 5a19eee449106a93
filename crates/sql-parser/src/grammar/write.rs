//! INSERT, UPDATE and DELETE.

use sqlparser::{
    ast::{
        AccessExpr, Assignment, AssignmentTarget, ConflictTarget, Delete, DoUpdate, Expr,
        FromTable, Ident, Insert, ObjectName, OnConflict, OnConflictAction, OnInsert, SelectItem,
        SetExpr, Statement, TableAliasWithoutColumns, TableObject, TableWithJoins, Update,
        UpdateTableFromKind, helpers::attached_token::AttachedToken,
    },
    parser::Parser,
    tokenizer::Token,
};

use super::{
    Parsing, Words, call_of, from,
    query::{is_query, order_by, query, select_item},
    unsupported,
};
use crate::{
    marks::{self, IndexTarget, PART_MARK},
    overriding::Overriding,
};

/// Reads a query or a write.
pub(crate) fn statement(parser: &mut Parser) -> Parsing<Statement> {
    match write(parser)? {
        Some(statement) => Ok(statement),
        None => query(parser).map(Statement::Query),
    }
}

/// Reads a write inside of or after WITH, if a write comes next.
pub(super) fn as_body(parser: &mut Parser) -> Parsing<Option<SetExpr>> {
    Ok(write(parser)?.map(|statement| match statement {
        Statement::Insert(_) => SetExpr::Insert(statement),
        Statement::Update(_) => SetExpr::Update(statement),
        Statement::Merge(_) => SetExpr::Merge(statement),
        _ => SetExpr::Delete(statement),
    }))
}

fn write(parser: &mut Parser) -> Parsing<Option<Statement>> {
    let rule: fn(&mut Parser) -> Parsing<Statement> = if parser.at("insert") {
        insert
    } else if parser.at("update") {
        update
    } else if parser.at("delete") {
        delete
    } else if parser.at("merge") {
        super::merge::merge
    } else {
        return Ok(None);
    };
    rule(parser).map(Some)
}

fn insert(parser: &mut Parser) -> Parsing<Statement> {
    let insert_token = AttachedToken(parser.next_token());
    parser.require("into")?;
    let table = TableObject::TableName(parser.name()?);
    let alias = parser.after("as", Words::ident)?;
    let targets = match parser.is(0, &Token::LParen) && !is_query(parser, 1) {
        true => parser.parenthesized(|parser| parser.list(target_column))?,
        false => Vec::new(),
    };
    let (columns, subscripts): (Vec<_>, Vec<_>) = targets.into_iter().unzip();
    let overriding = overriding(parser);
    let has_source = overriding.is_some() || !parser.eat("default values");
    let source = has_source.then(|| query(parser)).transpose()?;
    let (conflict, index) = parser.after("on", conflict)?.unzip();
    let mut insert = Insert {
        insert_token,
        optimizer_hints: Vec::new(),
        by_name: false,
        overriding: None,
        or: None,
        ignore: false,
        into: true,
        table,
        table_alias: alias.map(|alias| TableAliasWithoutColumns { explicit: true, alias }),
        columns,
        overwrite: false,
        source,
        assignments: Vec::new(),
        partitioned: None,
        after_columns: Vec::new(),
        has_table_keyword: false,
        on: conflict,
        returning: returning(parser)?,
        output: None,
        replace_into: false,
        priority: None,
        insert_alias: None,
        settings: None,
        format_clause: None,
        multi_table_insert_type: None,
        multi_table_into_clauses: Vec::new(),
        multi_table_when_clauses: Vec::new(),
        multi_table_else_clause: None,
    };
    for (column, subscripts) in subscripts.into_iter().enumerate().filter(|(_, it)| !it.is_empty())
    {
        marks::attach_subscripts(&mut insert, column, subscripts);
    }
    if let Some(overriding) = overriding {
        overriding.attach(&mut insert);
    }
    if let Some(index) = index.flatten() {
        index.attach(&mut insert);
    }
    Ok(Statement::Insert(insert))
}

pub(super) fn overriding(parser: &mut Parser) -> Option<Overriding> {
    parser.choose(&[
        ("overriding system value", Overriding::SystemValue),
        ("overriding user value", Overriding::UserValue),
    ])
}

/// Reads the column that a value is assigned to, and its subscripts.
fn target_column(parser: &mut Parser) -> Parsing<(ObjectName, Vec<AccessExpr>)> {
    let (name, mut subscripts) = (vec![parser.ident()?].into(), Vec::new());
    parser.parse_multi_dim_subscript(&mut subscripts)?;
    while parser.consume_token(&Token::Period) {
        subscripts.push(AccessExpr::Dot(Expr::Identifier(parser.ident()?)));
        parser.parse_multi_dim_subscript(&mut subscripts)?;
    }
    Ok((name, subscripts))
}

/// Reads the clause after ON. A target that is more than a list of columns is returned separately.
fn conflict(parser: &mut Parser) -> Parsing<(OnInsert, Option<IndexTarget>)> {
    // The binder rejects MySQL's clause with a hint.
    if parser.eat("duplicate key update") {
        return Ok((OnInsert::DuplicateKeyUpdate(parser.list(assignment)?), None));
    }
    parser.require("conflict")?;
    let mut conflict_target =
        parser.after("on constraint", Words::name)?.map(ConflictTarget::OnConstraint);
    let mut index = None;
    if conflict_target.is_none() && parser.is(0, &Token::LParen) {
        let keys = parser.parenthesized(|parser| parser.list(index_key))?;
        let predicate = parser.after("where", Parser::parse_expr)?;
        let column = |key: &Expr| match key {
            Expr::Identifier(column) if predicate.is_none() => Some(column.clone()),
            _ => None,
        };
        match keys.iter().map(column).collect() {
            Some(columns) => {
                conflict_target = Some(ConflictTarget::Columns { columns, predicate: None })
            }
            None => index = Some(IndexTarget { keys: Expr::Tuple(keys), predicate }),
        }
    }
    parser.require("do")?;
    let action = if parser.eat("nothing") {
        OnConflictAction::DoNothing
    } else {
        parser.require("update set")?;
        let assignments = parser.list(assignment)?;
        let selection = parser.after("where", Parser::parse_expr)?;
        OnConflictAction::DoUpdate(DoUpdate { assignments, selection })
    };
    Ok((OnInsert::OnConflict(OnConflict { conflict_target, action }), index))
}

fn index_key(parser: &mut Parser) -> Parsing<Expr> {
    let key = parser.parse_expr()?;
    if matches!(parser.ahead(0).token, Token::Word(_)) && !parser.at_any(&["asc", "desc", "nulls"])
    {
        return Err(unsupported(
            "operator classes in ON CONFLICT are not supported",
            "Name only the columns and expressions of the index.",
            parser.ahead(0),
        ));
    }
    Ok(key)
}

pub(super) fn assignment(parser: &mut Parser) -> Parsing<Assignment> {
    let start = parser.ahead(0).clone();
    let (target, access_chain) = if parser.is(0, &Token::LParen) {
        let columns = parser.parenthesized(|parser| parser.list(target_column))?;
        if columns.iter().any(|(_, subscripts)| !subscripts.is_empty()) {
            return Err(unsupported(
                "subscripts in a multiple-column assignment are not supported",
                "Assign each element separately: SET a[1] = x, b = y.",
                &start,
            ));
        }
        (AssignmentTarget::Tuple(columns.into_iter().map(|(name, _)| name).collect()), Vec::new())
    } else {
        let (name, subscripts) = target_column(parser)?;
        (AssignmentTarget::ColumnName(name), subscripts)
    };
    parser.take(&Token::Eq)?;
    let mut value = parser.parse_expr()?;
    if let (Token::Word(column), false) = (start.token, access_chain.is_empty()) {
        let root = Box::new(Expr::Identifier(column.into_ident(start.span)));
        let part = Expr::CompoundFieldAccess { root, access_chain };
        value = call_of(Ident::new(PART_MARK), [part, value]);
    }
    Ok(Assignment { target, value })
}

/// Reads the table of UPDATE or DELETE.
fn target(parser: &mut Parser) -> Parsing<TableWithJoins> {
    let (name, is_only) = from::relation_name(parser)?;
    let alias = if parser.at("set") { None } else { from::alias(parser)? };
    let relation = marks::with_only(from::table(name, alias), is_only);
    Ok(TableWithJoins { relation, joins: Vec::new() })
}

fn condition(parser: &mut Parser) -> Parsing<Option<Expr>> {
    if parser.eat("where current of") {
        return Ok(Some(marks::current_of_mark(&parser.ident()?)));
    }
    parser.after("where", Parser::parse_expr)
}

pub(super) fn returning(parser: &mut Parser) -> Parsing<Option<Vec<SelectItem>>> {
    parser.after("returning", |parser| parser.list(select_item))
}

fn update(parser: &mut Parser) -> Parsing<Statement> {
    let update_token = AttachedToken(parser.next_token());
    let table = target(parser)?;
    parser.require("set")?;
    Ok(Statement::Update(Update {
        update_token,
        optimizer_hints: Vec::new(),
        on_cluster: None,
        settings: None,
        table,
        assignments: parser.list(assignment)?,
        from: parser
            .after("from", |parser| parser.list(from::joined_table))?
            .map(UpdateTableFromKind::AfterSet),
        selection: condition(parser)?,
        // The binder rejects these two clauses with a hint.
        order_by: order_by(parser)?,
        limit: parser.after("limit", Parser::parse_expr)?,
        returning: returning(parser)?,
        output: None,
        or: None,
    }))
}

fn delete(parser: &mut Parser) -> Parsing<Statement> {
    let delete_token = AttachedToken(parser.next_token());
    parser.require("from")?;
    Ok(Statement::Delete(Delete {
        delete_token,
        optimizer_hints: Vec::new(),
        on_cluster: None,
        settings: None,
        tables: Vec::new(),
        from: FromTable::WithFromKeyword(vec![target(parser)?]),
        using: parser.after("using", |parser| parser.list(from::joined_table))?,
        selection: condition(parser)?,
        // The binder rejects these two clauses with a hint.
        order_by: order_by(parser)?,
        limit: parser.after("limit", Parser::parse_expr)?,
        returning: returning(parser)?,
        output: None,
    }))
}
