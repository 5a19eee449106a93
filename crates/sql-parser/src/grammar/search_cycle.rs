//! The SEARCH and CYCLE clauses of recursive queries.
//!
//! The SQL standard defines both clauses by a rewrite: each branch of the UNION computes further
//! columns. The parser applies this rewrite, so the binder sees an ordinary recursive query.

use std::ops::ControlFlow;

use cortex_shard_api::quoting::in_quotes;
use sqlparser::{
    ast::{
        Cte, Expr, Ident, JoinConstraint, JoinOperator, Select, SelectItem,
        SelectItemQualifiedWildcardKind, SetExpr, SetOperator, TableAliasColumnDef, TableFactor,
        TableWithJoins,
    },
    parser::Parser,
    tokenizer::{Span, Token, TokenWithSpan},
};

use super::{
    Parsing, Words,
    query::{of_body, query},
    refusal, syntax, unsupported,
};
use crate::{
    ParseErrorKind, identifiers::fold_ident, marks::SEARCH_BRANCH, print_expr, print_type, tokens,
    walk,
};

/// A column that a clause adds.
struct Added {
    name: Ident,
    /// SQL for its value in a row of the non-recursive branch.
    first: String,
    /// SQL for its value in a later row. In this SQL, an added column has the parent row's value.
    next: String,
}

/// Reads the clauses after a WITH query, if there are any, and rewrites the query.
pub(super) fn expand(parser: &mut Parser, cte: &mut Cte, recursive: bool) -> Parsing<()> {
    if !parser.at_any(&["search", "cycle"]) {
        return Ok(());
    }
    let start = parser.ahead(0).clone();
    let name = fold_ident(&cte.alias.name);
    let is_recursive = walk::relations(&cte.query, |relation| match &relation.0[..] {
        [only] if only.as_ident().is_some_and(|it| fold_ident(it) == name) => {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    });
    let mut body = &mut *cte.query.body;
    while let SetExpr::Query(inner) = body {
        body = &mut inner.body;
    }
    let (true, SetExpr::SetOperation { left, op: SetOperator::Union, right, .. }) =
        (recursive && is_recursive.is_break(), body)
    else {
        return Err(syntax("WITH query is not recursive", &start));
    };
    let mut columns: Vec<Ident> = cte.alias.columns.iter().map(|it| it.name.clone()).collect();
    complete_names(&mut columns, left, &start)?;
    let mut added = Vec::new();
    if parser.eat("search") {
        added.push(search(parser, &columns)?);
    }
    let condition = parser.after("cycle", |parser| cycle(parser, &columns, &mut added))?;
    let all: Vec<Ident> = columns.iter().chain(added.iter().map(|it| &it.name)).cloned().collect();
    for (index, column) in all.iter().enumerate().skip(columns.len()) {
        if all[..index].iter().any(|other| fold_ident(other) == fold_ident(column)) {
            let column = fold_ident(column);
            let message =
                format!("column name \"{column}\" already used in WITH query column list");
            return Err(syntax(&message, &start));
        }
    }
    pass_parent_values(right, &name, &columns, &all[columns.len()..], &start)?;
    let select = |value: fn(&Added) -> &str, inputs: &[Ident]| {
        let values: Vec<&str> = added.iter().map(value).collect();
        let (outputs, values, inputs) = (names(&columns), values.join(", "), names(inputs));
        format!("SELECT {outputs}, {values} FROM (SELECT) AS \"{SEARCH_BRANCH}\" ({inputs})")
    };
    wrap(left, &select(|it| &it.first, &columns), &start)?;
    wrap(right, &(select(|it| &it.next, &all) + &condition.unwrap_or_default()), &start)?;
    let unplaced = |name: Ident| Ident { span: Span::empty(), ..name };
    let column = |name| TableAliasColumnDef { name: unplaced(name), data_type: None };
    cte.alias.columns = all.into_iter().map(column).collect();
    Ok(())
}

fn quoted(name: &Ident) -> String {
    in_quotes(&fold_ident(name))
}

fn names(columns: &[Ident]) -> String {
    columns.iter().map(quoted).collect::<Vec<_>>().join(", ")
}

/// Adds the names of the columns that the column list of the WITH query leaves out.
fn complete_names(
    columns: &mut Vec<Ident>,
    mut first: &SetExpr,
    start: &TokenWithSpan,
) -> Parsing<()> {
    while let SetExpr::Query(inner) = first {
        first = &inner.body;
    }
    let name = |item: &SelectItem| match item {
        SelectItem::ExprWithAlias { alias: name, .. }
        | SelectItem::UnnamedExpr(Expr::Identifier(name)) => Some(name.clone()),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => parts.last().cloned(),
        _ => None,
    };
    let rest: Option<Vec<Ident>> = match first {
        SetExpr::Select(select) => select.projection.iter().skip(columns.len()).map(name).collect(),
        SetExpr::SetOperation { .. } => {
            let message =
                "with a SEARCH or CYCLE clause, the left side of the UNION must be a SELECT";
            return Err(unsupported(message, "Move the set operation into a subquery.", start));
        }
        _ => (!columns.is_empty()).then(Vec::new),
    };
    columns.extend(rest.ok_or_else(|| {
        unsupported(
            "SEARCH and CYCLE are not supported for columns without explicit names",
            "List the columns after the name of the WITH query.",
            start,
        )
    })?);
    Ok(())
}

/// Reads the columns of a clause and returns them as SQL.
fn keys(parser: &mut Parser, columns: &[Ident], clause: &str) -> Parsing<String> {
    let start = parser.ahead(0).clone();
    let keys = parser.list(Words::ident)?;
    for (index, key) in keys.iter().map(fold_ident).enumerate() {
        let is_in = |list: &[Ident]| list.iter().any(|other| fold_ident(other) == key);
        let (kind, problem) = match (is_in(columns), is_in(&keys[..index])) {
            (false, _) => (ParseErrorKind::Syntax, "not in WITH query column list"),
            (true, true) => (ParseErrorKind::DuplicateColumn, "specified more than once"),
            (true, false) => continue,
        };
        return Err(refusal(kind, &format!("{clause} column \"{key}\" {problem}"), "", &start));
    }
    Ok(names(&keys))
}

/// Returns the column with the keys of all rows from the root to this row.
fn path(name: Ident, keys: &str) -> Added {
    let first = format!("ARRAY[ROW({keys})]");
    Added { next: format!("{} || {first}", quoted(&name)), first, name }
}

fn search(parser: &mut Parser, columns: &[Ident]) -> Parsing<Added> {
    let Some(is_depth_first) = parser.choose(&[("depth", true), ("breadth", false)]) else {
        return parser.fail();
    };
    parser.require("first by")?;
    let keys = keys(parser, columns, "search")?;
    parser.require("set")?;
    let name = parser.ident()?;
    if is_depth_first {
        return Ok(path(name, &keys));
    }
    // The fields of an anonymous row have no names, so the depth is read from its text.
    let depth = format!("split_part(substr({}::text, 2), ',', 1)::int8", quoted(&name));
    Ok(Added {
        name,
        first: format!("ROW(0::int8, {keys})"),
        next: format!("ROW({depth} + 1, {keys})"),
    })
}

/// Reads a constant of CYCLE and returns it as SQL. The definition of a view has it with a cast.
fn mark_value(parser: &mut Parser) -> Parsing<String> {
    let value = print_expr(&parser.parse_prefix()?);
    Ok(match parser.consume_token(&Token::DoubleColon) {
        true => format!("{value}::{}", print_type(&parser.parse_data_type()?)),
        false => value,
    })
}

/// Reads CYCLE, and returns the WHERE clause that stops the recursion after a cycle.
fn cycle(parser: &mut Parser, columns: &[Ident], added: &mut Vec<Added>) -> Parsing<String> {
    let keys = keys(parser, columns, "cycle")?;
    parser.require("set")?;
    let name = parser.ident()?;
    let (mut found, mut otherwise) = ("true".to_owned(), "false".to_owned());
    if parser.eat("to") {
        found = mark_value(parser)?;
        parser.require("default")?;
        otherwise = mark_value(parser)?;
    }
    parser.require("using")?;
    let path = path(parser.ident()?, &keys);
    let mark = |test: &str| format!("CASE WHEN {test} THEN {found} ELSE {otherwise} END");
    let next = mark(&format!("ROW({keys}) = ANY({})", quoted(&path.name)));
    let condition = format!(" WHERE {} <> {found}", quoted(&name));
    added.extend([Added { name, first: mark("false"), next }, path]);
    Ok(condition)
}

/// Appends the added columns of the parent row to the select list of the recursive branch.
fn pass_parent_values(
    mut branch: &mut SetExpr,
    name: &str,
    columns: &[Ident],
    added: &[Ident],
    start: &TokenWithSpan,
) -> Parsing<()> {
    // A WITH query inside of the branch may have the same name.
    let mut is_hidden = false;
    while let SetExpr::Query(inner) = branch {
        let mut nested = inner.with.iter().flat_map(|with| &with.cte_tables);
        is_hidden |= nested.any(|cte| fold_ident(&cte.alias.name) == name);
        branch = &mut inner.body;
    }
    let SetExpr::Select(select) = branch else {
        let message = "with a SEARCH or CYCLE clause, the right side of the UNION must be a SELECT";
        return Err(syntax(message, start));
    };
    let Select { from, projection, .. } = &mut **select;
    let mut relations = Relations::default();
    from.iter().for_each(|table| relations.add(table, name));
    let Some((parent, renamed)) = relations.parent.filter(|_| !is_hidden) else {
        let message = format!(
            "with a SEARCH or CYCLE clause, the recursive reference to WITH query \"{name}\" must \
             be at the top level of its right-hand SELECT"
        );
        return Err(unsupported(&message, "Move the reference out of the subquery.", start));
    };
    let of_parent = |column: &Ident| {
        let parts = [&parent, column].map(|part| Ident { span: Span::empty(), ..part.clone() });
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts.into()))
    };
    // `*` must not include the added columns.
    let star = |relation: &Ident| match fold_ident(relation) == fold_ident(&parent) {
        true => renamed.iter().chain(columns.iter().skip(renamed.len())).map(of_parent).collect(),
        false => {
            let kind = SelectItemQualifiedWildcardKind::ObjectName(vec![relation.clone()].into());
            vec![SelectItem::QualifiedWildcard(kind, Default::default())]
        }
    };
    for item in std::mem::take(projection) {
        match &item {
            SelectItem::Wildcard(_) if relations.merges_columns => {
                return Err(unsupported(
                    "SEARCH and CYCLE are not supported with * over NATURAL or USING joins",
                    "List the columns in the recursive branch.",
                    start,
                ));
            }
            SelectItem::Wildcard(_) => projection.extend(relations.names.iter().flat_map(star)),
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _)
                if name.0.len() == 1 =>
            {
                projection.extend(name.0.iter().filter_map(|it| it.as_ident()).flat_map(star));
            }
            _ => projection.push(item),
        }
    }
    projection.extend(added.iter().map(of_parent));
    Ok(())
}

/// The relations in the FROM clause of the recursive branch.
#[derive(Default)]
struct Relations {
    names: Vec<Ident>,
    /// The alias of the recursive reference, and its column aliases.
    parent: Option<(Ident, Vec<Ident>)>,
    merges_columns: bool,
}

impl Relations {
    fn add(&mut self, table: &TableWithJoins, recursive: &str) {
        self.add_factor(&table.relation, recursive);
        for join in &table.joins {
            self.add_factor(&join.relation, recursive);
            self.merges_columns |= !matches!(
                join.join_operator,
                JoinOperator::CrossJoin(_)
                    | JoinOperator::Join(JoinConstraint::On(_))
                    | JoinOperator::Inner(JoinConstraint::On(_))
                    | JoinOperator::Left(JoinConstraint::On(_))
                    | JoinOperator::LeftOuter(JoinConstraint::On(_))
            );
        }
    }

    fn add_factor(&mut self, factor: &TableFactor, recursive: &str) {
        let (name, alias) = match factor {
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                return self.add(table_with_joins, recursive);
            }
            TableFactor::Table { name, alias, .. } | TableFactor::Function { name, alias, .. } => {
                (name.0.last().and_then(|part| part.as_ident()).cloned(), alias)
            }
            TableFactor::UNNEST { alias, .. } => (Some(Ident::new("unnest")), alias),
            TableFactor::Derived { alias, .. } | TableFactor::NestedJoin { alias, .. } => {
                (None, alias)
            }
            _ => return,
        };
        let is_parent = matches!(factor, TableFactor::Table { name, args: None, .. } if name.0.len() == 1)
            && name.as_ref().is_some_and(|name| fold_ident(name) == recursive);
        let Some(shown) = alias.as_ref().map(|alias| alias.name.clone()).or(name) else { return };
        if is_parent {
            let renamed = alias.iter().flat_map(|alias| &alias.columns).map(|it| it.name.clone());
            self.parent = Some((shown.clone(), renamed.collect()));
        }
        self.names.push(shown);
    }
}

/// Replaces a branch by the query `outer`, whose only subquery in FROM becomes the branch.
fn wrap(branch: &mut Box<SetExpr>, outer: &str, start: &TokenWithSpan) -> Parsing<()> {
    let tokens = tokens::tokenize(outer).map_err(|error| syntax(&error.message, start))?;
    let unplaced = |token: TokenWithSpan| TokenWithSpan::wrap(token.token);
    let mut parser = tokens::parser(tokens.into_iter().map(unplaced).collect());
    let outer = query(&mut parser)?;
    parser.take(&Token::EOF)?;
    let inner = std::mem::replace(branch, outer.body);
    if let SetExpr::Select(select) = &mut **branch
        && let [TableWithJoins { relation: TableFactor::Derived { subquery, .. }, .. }] =
            &mut select.from[..]
    {
        **subquery = of_body(inner);
    }
    Ok(())
}
