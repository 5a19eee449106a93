//! The FROM clause.

use sqlparser::{
    ast::{
        Expr, FunctionArg, FunctionArgExpr, Ident, Join, JoinConstraint, JoinOperator, ObjectName,
        TableAlias, TableAliasColumnDef, TableFactor, TableFunctionArgs, TableSample,
        TableSampleKind, TableSampleMethod, TableSampleModifier, TableSampleQuantity,
        TableSampleSeed, TableSampleSeedModifier, TableWithJoins,
    },
    parser::Parser,
    tokenizer::{Span, Token},
};

use super::{
    Parsing, Words, call,
    query::{is_query, query},
    refusal, syntax, unsupported,
};
use crate::{ParseErrorKind, dialect::is_word, identifiers::fold_ident, marks, stack::with_stack};

/// Joins that wait for their conditions at the same time, as in `a JOIN b JOIN c ON x ON y`.
const PENDING_JOINS_MAX: usize = 250;

/// Words that are an alias of a relation only after AS.
const NO_ALIAS: &[&str] = &[
    "and",
    "create",
    "cross",
    "except",
    "fetch",
    "for",
    "from",
    "full",
    "grant",
    "group",
    "having",
    "inner",
    "intersect",
    "into",
    "join",
    "lateral",
    "left",
    "limit",
    "natural",
    "offset",
    "on",
    "or",
    "order",
    "outer",
    "returning",
    "right",
    "select",
    "table",
    "tablesample",
    "union",
    "using",
    "where",
    "window",
    "with",
];

type JoinKind = fn(JoinConstraint) -> JoinOperator;

const JOINS: [(&str, JoinKind); 8] = [
    ("join", JoinOperator::Join),
    ("inner join", JoinOperator::Inner),
    ("left join", JoinOperator::Left),
    ("left outer join", JoinOperator::LeftOuter),
    ("right join", JoinOperator::Right),
    ("right outer join", JoinOperator::RightOuter),
    ("full join", JoinOperator::FullOuter),
    ("full outer join", JoinOperator::FullOuter),
];

/// Reads one item of the FROM list with its joins.
pub(super) fn joined_table(parser: &mut Parser) -> Parsing<TableWithJoins> {
    joins(parser, 0)
}

fn joins(parser: &mut Parser, pending: usize) -> Parsing<TableWithJoins> {
    if pending > PENDING_JOINS_MAX {
        let hint = "Write the condition of each join directly after its right side.";
        let kind = ParseErrorKind::TooComplex;
        return Err(refusal(kind, "statement is too complex", hint, parser.ahead(0)));
    }
    with_stack(|| {
        let mut table = TableWithJoins { relation: factor(parser)?, joins: Vec::new() };
        loop {
            let (relation, join_operator) = if parser.eat("cross join") {
                (factor(parser)?, JoinOperator::CrossJoin(JoinConstraint::None))
            } else if parser.eat("natural") {
                let Some(kind) = parser.choose(&JOINS) else { return parser.fail() };
                (factor(parser)?, kind(JoinConstraint::Natural))
            } else if let Some(kind) = parser.choose(&JOINS) {
                // All joins before this join's condition belong to its right side.
                let right = joins(parser, pending + 1)?;
                let relation = match right.joins.is_empty() {
                    true => right.relation,
                    false => {
                        TableFactor::NestedJoin { table_with_joins: Box::new(right), alias: None }
                    }
                };
                (relation, kind(constraint(parser)?))
            } else {
                return Ok(table);
            };
            table.joins.push(Join { relation, global: false, join_operator });
        }
    })
}

fn constraint(parser: &mut Parser) -> Parsing<JoinConstraint> {
    if parser.eat("on") {
        return parser.parse_expr().map(JoinConstraint::On);
    }
    parser.require("using")?;
    let columns = parser.parenthesized(|parser| parser.list(Words::ident))?;
    let mut names: Vec<ObjectName> = columns.into_iter().map(|it| vec![it].into()).collect();
    if let Some(alias) = parser.after("as", Words::ident)? {
        names.push(vec![Ident::new(marks::USING_ALIAS), alias].into());
    }
    Ok(JoinConstraint::Using(names))
}

fn factor(parser: &mut Parser) -> Parsing<TableFactor> {
    let lateral = parser.eat("lateral");
    if parser.is(0, &Token::LParen) {
        if lateral || is_query(parser, 1) {
            let (start, subquery) = (parser.ahead(0).span, parser.parenthesized(query)?);
            let name = Ident::with_span(start, format!("unnamed_subquery_{}", parser.index()));
            return derived(parser, lateral, subquery, name);
        }
        let table_with_joins = Box::new(parser.parenthesized(|parser| {
            let inner = joined_table(parser)?;
            let is_nested = matches!(inner.relation, TableFactor::NestedJoin { .. });
            if inner.joins.is_empty() && !is_nested { parser.fail() } else { Ok(inner) }
        })?);
        return Ok(TableFactor::NestedJoin { table_with_joins, alias: alias(parser)? });
    }
    if let Some(subquery) = super::json_table::as_subquery(parser)? {
        return derived(parser, true, subquery, Ident::new("json_table"));
    }
    if parser.is(2, &Token::LParen) && parser.eat("rows from") {
        return rows_from(parser, lateral);
    }
    if at_keyword_call(parser) {
        let (start, call) = (parser.ahead(0).span, parser.parse_prefix()?);
        let with_ordinality = parser.eat("with ordinality");
        return Ok(listed(lateral, start, vec![call], with_ordinality, alias(parser)?));
    }
    let (name, is_only) = relation_name(parser)?;
    if lateral || parser.is(0, &Token::LParen) {
        let args = parser.parenthesized(call::arguments)?;
        let with_ordinality = parser.eat("with ordinality");
        let alias = match definitions(parser, &name)? {
            None => alias(parser)?,
            named_after_function => named_after_function,
        };
        return Ok(function(lateral, name, args, with_ordinality, alias));
    }
    let mut table = marks::with_only(table(name, alias(parser)?), is_only);
    if let TableFactor::Table { sample: clause, .. } = &mut table {
        *clause = parser.after("tablesample", sample)?;
    }
    Ok(table)
}

/// Reads the alias of a subquery, which has `name` without one.
fn derived(
    parser: &mut Parser,
    lateral: bool,
    subquery: Box<sqlparser::ast::Query>,
    name: Ident,
) -> Parsing<TableFactor> {
    let alias =
        alias(parser)?.or(Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None }));
    Ok(TableFactor::Derived { lateral, subquery, alias, sample: None })
}

/// True before a function whose call is not a name with a list of arguments.
fn at_keyword_call(parser: &mut Parser) -> bool {
    match parser.ahead(1).token {
        Token::LParen => {
            parser.at_any(&["cast", "extract", "overlay", "position", "substring", "trim"])
        }
        Token::Period => false,
        _ => parser.at_any(&[
            "current_catalog",
            "current_date",
            "current_role",
            "current_schema",
            "current_time",
            "current_timestamp",
            "current_user",
            "localtime",
            "localtimestamp",
            "session_user",
        ]),
    }
}

/// Returns the node of `ROWS FROM`.
fn listed(
    lateral: bool,
    start: Span,
    calls: Vec<Expr>,
    with_ordinality: bool,
    alias: Option<TableAlias>,
) -> TableFactor {
    let args =
        calls.into_iter().map(|it| FunctionArg::Unnamed(FunctionArgExpr::Expr(it))).collect();
    let name = vec![Ident::with_span(start, marks::ROWS_FROM)].into();
    TableFactor::Function { lateral, name, args, with_ordinality, alias }
}

/// Reads `t`, `t *`, `ONLY t` or `ONLY (t)`. Returns true for ONLY.
pub(super) fn relation_name(parser: &mut Parser) -> Parsing<(ObjectName, bool)> {
    if matches!(parser.ahead(1).token, Token::Word(_) | Token::LParen) && parser.eat("only") {
        let is_enclosed = parser.is(0, &Token::LParen);
        let name = if is_enclosed { parser.parenthesized(Words::name) } else { parser.name() };
        return Ok((name?, true));
    }
    if parser.at_any(&["select", "from", "where"]) {
        return parser.fail();
    }
    let name = parser.name()?;
    let _ = parser.consume_token(&Token::Mul);
    Ok((name, false))
}

pub(super) fn table(name: ObjectName, alias: Option<TableAlias>) -> TableFactor {
    named(name, alias, None, false)
}

fn named(
    name: ObjectName,
    alias: Option<TableAlias>,
    args: Option<TableFunctionArgs>,
    with_ordinality: bool,
) -> TableFactor {
    TableFactor::Table {
        name,
        alias,
        args,
        with_hints: Vec::new(),
        version: None,
        with_ordinality,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_directives: Vec::new(),
        inheritance: None,
    }
}

/// Returns the node that sqlparser has for a function in FROM; there are three.
fn function(
    lateral: bool,
    name: ObjectName,
    args: Vec<FunctionArg>,
    with_ordinality: bool,
    alias: Option<TableAlias>,
) -> TableFactor {
    if lateral {
        return TableFactor::Function { lateral, name, args, with_ordinality, alias };
    }
    let is_unnest = matches!(&name.0[..], [name] if name.as_ident().is_some_and(|name| {
        name.quote_style.is_none() && name.value.eq_ignore_ascii_case("unnest")
    }));
    let array = |arg: &FunctionArg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(array)) => {
            marks::variadic_array(array).is_none().then(|| array.clone())
        }
        _ => None,
    };
    // With one argument it is an ordinary call, which a user's function can take.
    if is_unnest
        && args.len() != 1
        && let Some(array_exprs) = args.iter().map(array).collect()
    {
        let (with_offset, with_offset_alias) = (false, None);
        return TableFactor::UNNEST {
            alias,
            array_exprs,
            with_offset,
            with_offset_alias,
            with_ordinality,
        };
    }
    named(name, alias, Some(TableFunctionArgs { args, settings: None }), with_ordinality)
}

/// Reads `AS (a int)`. The relation has the name of the function.
fn definitions(parser: &mut Parser, function: &ObjectName) -> Parsing<Option<TableAlias>> {
    let name = function.0.last().and_then(|part| part.as_ident());
    let Some(name) = name.filter(|_| parser.is(1, &Token::LParen) && parser.eat("as")) else {
        return Ok(None);
    };
    if !matches!(parser.ahead(2).token, Token::Word(_)) {
        parser.skip(2);
        return parser.fail();
    }
    Ok(Some(TableAlias { explicit: true, name: name.clone(), columns: columns(parser)?, at: None }))
}

/// Reads the rest of `ROWS FROM (f(), g())`. One function alone is an ordinary function in FROM.
fn rows_from(parser: &mut Parser, lateral: bool) -> Parsing<TableFactor> {
    let start = parser.ahead(0).clone();
    let mut last_plain = None;
    let calls = parser.parenthesized(|parser| {
        parser.list(|parser| {
            if at_keyword_call(parser) {
                return Ok((parser.parse_prefix()?, false));
            }
            let name = parser.name()?;
            let args = parser.parenthesized(call::arguments)?;
            let definitions = definitions(parser, &name)?;
            let call = (call::plain(name.clone(), args.clone()), definitions.is_some());
            last_plain = Some((name, args, definitions));
            Ok(call)
        })
    })?;
    let with_ordinality = parser.eat("with ordinality");
    let alias = alias(parser)?;
    if calls.len() == 1
        && let Some((name, args, definitions)) = last_plain
    {
        let alias = match (definitions, alias) {
            (Some(defined), Some(alias)) => {
                if alias.columns.iter().any(|column| column.data_type.is_some()) {
                    let message =
                        "multiple column definition lists are not allowed for the same function";
                    return Err(syntax(message, &start));
                }
                // The defined names select the fields of the record, so they must stay.
                if !alias.columns.is_empty() {
                    return Err(unsupported(
                        "column aliases after a column definition list are not supported",
                        "Rename the columns in the select list.",
                        &start,
                    ));
                }
                Some(TableAlias { name: alias.name, ..defined })
            }
            (definitions, alias) => definitions.or(alias),
        };
        return Ok(function(lateral, name, args, with_ordinality, alias));
    }
    if alias.iter().flat_map(|alias| &alias.columns).any(|column| column.data_type.is_some()) {
        let message = "ROWS FROM() with multiple functions cannot have a column definition list";
        return Err(syntax(message, &start));
    }
    if calls.iter().any(|(_, is_defined)| *is_defined) {
        return Err(unsupported(
            "column definition lists in ROWS FROM() with multiple functions are not supported",
            "Call each function WITH ORDINALITY, and join the results on the ordinality.",
            &start,
        ));
    }
    Ok(listed(
        lateral,
        start.span,
        calls.into_iter().map(|it| it.0).collect(),
        with_ordinality,
        alias,
    ))
}

pub(super) fn alias(parser: &mut Parser) -> Parsing<Option<TableAlias>> {
    let explicit = parser.eat("as");
    let is_bare = matches!(parser.ahead(0).token, Token::Word(_)) && !parser.at_any(NO_ALIAS);
    if !explicit && !is_bare {
        return Ok(None);
    }
    Ok(Some(TableAlias { explicit, name: parser.ident()?, columns: columns(parser)?, at: None }))
}

/// Reads `(a, b)` or `(a int, b text)`, if a parenthesis comes next.
pub(super) fn columns(parser: &mut Parser) -> Parsing<Vec<TableAliasColumnDef>> {
    if !parser.is(0, &Token::LParen) {
        return Ok(Vec::new());
    }
    parser.parenthesized(|parser| {
        parser.list(|parser| {
            let name = parser.ident()?;
            let has_type = matches!(parser.ahead(0).token, Token::Word(_));
            let data_type = has_type.then(|| parser.parse_data_type()).transpose()?;
            Ok(TableAliasColumnDef { name, data_type })
        })
    })
}

fn sample(parser: &mut Parser) -> Parsing<TableSampleKind> {
    let start = parser.ahead(0).clone();
    let parts: Vec<String> = parser.dotted()?.iter().map(fold_ident).collect();
    let parts = &parts[usize::from(parts.len() > 1 && is_word(&start, "pg_catalog"))..];
    let method = match parts.join(".").as_str() {
        "bernoulli" => TableSampleMethod::Bernoulli,
        "system" => TableSampleMethod::System,
        other => {
            let message = format!("tablesample method {other} does not exist");
            return Err(refusal(ParseErrorKind::UndefinedObject, &message, "", &start));
        }
    };
    let value = parser.parenthesized(Parser::parse_expr)?;
    let (seed, offset) = match parser
        .after("repeatable", |it| it.parenthesized(Parser::parse_expr))?
    {
        Some(Expr::Value(value)) => {
            (Some(TableSampleSeed { modifier: TableSampleSeedModifier::Repeatable, value }), None)
        }
        // See `marks::sample_seed`.
        other => (None, other),
    };
    Ok(TableSampleKind::AfterTableAlias(Box::new(TableSample {
        modifier: TableSampleModifier::TableSample,
        name: Some(method),
        quantity: Some(TableSampleQuantity { parenthesized: true, value, unit: None }),
        seed,
        bucket: None,
        offset,
    })))
}
