//! The query of a view as tools show it and dumps restore it.

use std::{convert::Infallible, ops::ControlFlow};

use cortex_sql_parser::{print_ident, print_query, print_select_item};
use sqlparser::{
    ast::{Ident, ObjectNamePart, Query, Select, SelectItem, SetExpr, visit_relations_mut},
    keywords::{RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_IDENTIFIER, RESERVED_FOR_TABLE_ALIAS},
    tokenizer::Token,
};

use super::quote;
use crate::{
    PlanError, PlanErrorKind, bind::names::fold_ident, catalog::View, lower::output::column_name,
};

/// Reads the text that a view keeps.
pub fn parse_view(sql: &str) -> Result<Box<Query>, PlanError> {
    let parsed = cortex_sql_parser::parse_stored_query(sql);
    parsed.map_err(|error| {
        PlanError::new(
            PlanErrorKind::Internal,
            format!("the text of a view cannot be read: {error}"),
        )
    })
}

/// A name, in quotes where PostgreSQL or our parser needs them.
pub fn identifier(name: &str) -> Ident {
    let reserved = [RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_IDENTIFIER, RESERVED_FOR_TABLE_ALIAS];
    let is_reserved = match Token::make_keyword(name) {
        Token::Word(word) => reserved.iter().any(|it| it.contains(&word.keyword)),
        _ => false,
    };
    if is_reserved || quote(name) != name { Ident::with_quote('"', name) } else { Ident::new(name) }
}

/// What `pg_get_viewdef` prints. Its columns have the names of the view's: a dump has no others.
pub fn view_definition(view: &View) -> String {
    let Ok(mut query) = parse_view(&view.sql) else { return format!(" {};", view.sql) };
    let ControlFlow::Continue(()) = visit_relations_mut(&mut query, |name| {
        for part in &mut name.0 {
            if let ObjectNamePart::Identifier(part) = part
                && part.quote_style.is_some()
            {
                *part = identifier(&part.value);
            }
        }
        ControlFlow::<Infallible>::Continue(())
    });
    let names: Vec<String> = view.columns.iter().map(|(name, _)| name.clone()).collect();
    let select = first_select(&query.body).filter(|it| output_names(it).as_ref() == Some(&names));
    let Some(select) = select else {
        let names: Vec<String> = names.iter().map(|name| print_ident(&identifier(name))).collect();
        let items: Vec<String> = names.iter().map(|name| format!("named.{name}")).collect();
        return in_lines(
            &items,
            &format!("({}) named ({})", print_query(&query), names.join(", ")),
        );
    };
    let items: Vec<String> = select.projection.iter().map(print_select_item).collect();
    let sql = print_query(&query);
    match sql.strip_prefix(&format!("SELECT {} FROM ", items.join(", "))) {
        Some(from) => in_lines(&items, from),
        None => format!(" {sql};"),
    }
}

fn in_lines(items: &[String], from: &str) -> String {
    format!(" SELECT {}\n   FROM {from};", items.join(",\n    "))
}

/// The one that names the columns.
fn first_select(body: &SetExpr) -> Option<&Select> {
    match body {
        SetExpr::Select(select) => Some(select),
        SetExpr::Query(query) => first_select(&query.body),
        SetExpr::SetOperation { left, .. } => first_select(left),
        _ => None,
    }
}

/// `None` with a star.
fn output_names(select: &Select) -> Option<Vec<String>> {
    let name = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr) => Some(column_name(expr)),
        SelectItem::ExprWithAlias { alias, .. } => Some(fold_ident(alias)),
        _ => None,
    };
    select.projection.iter().map(name).collect()
}
