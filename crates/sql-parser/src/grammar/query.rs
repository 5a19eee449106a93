//! SELECT, VALUES, set operations and WITH.

use cortex_shard_api::ValueErrorKind;
use sqlparser::{
    ast::{
        AccessExpr, Cte, CteAsMaterialized, Distinct, Expr, Fetch, GroupByExpr, Ident, LimitClause,
        LockClause, LockType, NamedWindowDefinition, NamedWindowExpr, NonBlock, Offset, OffsetRows,
        OrderBy, OrderByExpr, OrderByKind, OrderByOptions, OrderBySort, Parens, Query, Select,
        SelectFlavor, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, SetOperator,
        SetQuantifier, TableAlias, TableWithJoins, Value, Values, WildcardAdditionalOptions, With,
        helpers::attached_token::AttachedToken,
    },
    dialect::Dialect,
    parser::Parser,
    tokenizer::{Token, TokenWithSpan},
};

use super::{
    Parsing, Words, call, from, is_any_word, parentheses::merge_clauses, refusal, search_cycle,
    syntax, unexpected, unsupported, write,
};
use crate::{CortexDialect, ParseErrorKind, identifiers::fold_ident, marks, stack::with_stack};

/// Words that continue a query after its first operand.
const AFTER_OPERAND: [&str; 8] =
    ["union", "intersect", "except", "order", "limit", "offset", "fetch", "for"];

/// Other words that may follow an empty select list.
const AFTER_SELECT_LIST: [&str; 9] =
    ["from", "where", "group", "having", "window", "into", "on", "returning", "with"];

/// True if a query begins `n` tokens ahead and ends at the parenthesis that is open there.
///
/// `((SELECT 1) UNION SELECT 2)` holds a query; `((SELECT 1) + 2)` holds an expression.
pub(super) fn is_query(parser: &Parser, n: usize) -> bool {
    let mut open = (n..).take_while(|at| parser.is(*at, &Token::LParen)).count();
    let mut at = n + open;
    let first = parser.ahead(at);
    // A column may be called `values`.
    let is_values = is_any_word(first, &["values"]) && parser.is(at + 1, &Token::LParen);
    if !is_values && !is_any_word(first, &["select", "with", "table"]) {
        return false;
    }
    let mut inner = 0_usize;
    while open > 0 {
        at += 1;
        match parser.ahead(at).token {
            Token::LParen => inner += 1,
            Token::RParen if inner > 0 => inner -= 1,
            Token::RParen => {
                open -= 1;
                let next = parser.ahead(at + 1);
                if next.token != Token::RParen && !is_any_word(next, &AFTER_OPERAND) {
                    return false;
                }
            }
            Token::EOF => break,
            _ => {}
        }
    }
    true
}

/// Reads a query. After WITH, the body may be a write.
pub(crate) fn query(parser: &mut Parser) -> Parsing<Box<Query>> {
    if matches!(&parser.token_at(0).token, Token::Placeholder(mark) if mark == marks::LEGACY) {
        return parser.parse_query();
    }
    with_stack(|| {
        let with = parser.at("with").then(|| with(parser)).transpose()?;
        if with.is_some()
            && let Some(write) = write::as_body(parser)?
        {
            return Ok(Box::new(Query { with, ..of_body(Box::new(write)) }));
        }
        let mut query = Box::new(Query { with, ..of_body(set_operation(parser, false)?) });
        let keys = order_by(parser)?;
        query.order_by = (!keys.is_empty())
            .then_some(OrderBy { kind: OrderByKind::Expressions(keys), interpolate: None });
        query.locks = locks(parser)?;
        counts(parser, &mut query)?;
        if query.locks.is_empty() {
            query.locks = locks(parser)?;
        }
        Ok(merge_clauses(query))
    })
}

/// Reads `EXECUTE name (arguments)` in the place of a query; see `marks::executed`.
pub(crate) fn execute(parser: &mut Parser) -> Parsing<Box<Query>> {
    parser.require("execute")?;
    let mut args = vec![Expr::value(Value::SingleQuotedString(fold_ident(&parser.ident()?)))];
    if parser.is(0, &Token::LParen) {
        args.extend(parser.parenthesized(|parser| parser.list(Parser::parse_expr))?);
    }
    let content = vec![call::call_of(Ident::new(marks::EXECUTE), args)];
    let (opening_token, closing_token) = (AttachedToken::empty(), AttachedToken::empty());
    let rows = vec![Parens { opening_token, content, closing_token }];
    let values = Values { explicit_row: false, value_keyword: false, rows };
    Ok(Box::new(of_body(Box::new(SetExpr::Values(values)))))
}

pub(super) fn of_body(body: Box<SetExpr>) -> Query {
    Query {
        with: None,
        body,
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

fn with(parser: &mut Parser) -> Parsing<With> {
    let with_token = AttachedToken(parser.next_token());
    let recursive = parser.eat("recursive");
    Ok(With { with_token, recursive, cte_tables: parser.list(|parser| cte(parser, recursive))? })
}

fn cte(parser: &mut Parser, recursive: bool) -> Parsing<Cte> {
    let name = parser.ident()?;
    let alias = TableAlias { explicit: false, name, columns: from::columns(parser)?, at: None };
    parser.require("as")?;
    let materialized = parser.choose(&[
        ("materialized", CteAsMaterialized::Materialized),
        ("not materialized", CteAsMaterialized::NotMaterialized),
    ]);
    parser.take(&Token::LParen)?;
    let query = match write::as_body(parser)? {
        Some(write) => Box::new(of_body(Box::new(write))),
        None => query(parser)?,
    };
    let closing_paren_token = AttachedToken(parser.take(&Token::RParen)?);
    let mut cte = Cte { alias, query, from: None, materialized, closing_paren_token };
    search_cycle::expand(parser, &mut cte, recursive)?;
    Ok(cte)
}

/// Reads operands joined by UNION and EXCEPT, or by INTERSECT, which binds tighter.
fn set_operation(parser: &mut Parser, intersects: bool) -> Parsing<Box<SetExpr>> {
    let next = |parser: &mut Parser| match intersects {
        true => operand(parser).map(Box::new),
        false => set_operation(parser, true),
    };
    let operators: &[_] = match intersects {
        true => &[("intersect", SetOperator::Intersect)],
        false => &[("union", SetOperator::Union), ("except", SetOperator::Except)],
    };
    let mut left = next(parser)?;
    while let Some(op) = parser.choose(operators) {
        let set_quantifier = parser
            .choose(&[("all", SetQuantifier::All), ("distinct", SetQuantifier::Distinct)])
            .unwrap_or(SetQuantifier::None);
        left = Box::new(SetExpr::SetOperation { left, op, set_quantifier, right: next(parser)? });
    }
    Ok(left)
}

fn operand(parser: &mut Parser) -> Parsing<SetExpr> {
    if parser.at("select") {
        select(parser).map(SetExpr::Select)
    } else if parser.eat("values") {
        let rows = parser.list(|parser| {
            let opening_token = AttachedToken(parser.take(&Token::LParen)?);
            let content = parser.list(Parser::parse_expr)?;
            let closing_token = AttachedToken(parser.take(&Token::RParen)?);
            Ok(Parens { opening_token, content, closing_token })
        })?;
        Ok(SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows }))
    } else if parser.at("table") {
        let mut select = empty_select(parser.next_token());
        select.projection.push(SelectItem::Wildcard(WildcardAdditionalOptions::default()));
        let (name, is_only) = from::relation_name(parser)?;
        let relation = marks::with_only(from::table(name, None), is_only);
        select.from.push(TableWithJoins { relation, joins: Vec::new() });
        Ok(SetExpr::Select(select))
    } else {
        parser.parenthesized(query).map(SetExpr::Query)
    }
}

fn empty_select(token: TokenWithSpan) -> Box<Select> {
    Box::new(Select {
        select_token: AttachedToken(token),
        optimizer_hints: Vec::new(),
        distinct: None,
        select_modifiers: None,
        top: None,
        top_before_distinct: false,
        projection: Vec::new(),
        exclude: None,
        into: None,
        from: Vec::new(),
        lateral_views: Vec::new(),
        prewhere: None,
        selection: None,
        connect_by: Vec::new(),
        group_by: GroupByExpr::Expressions(Vec::new(), Vec::new()),
        cluster_by: Vec::new(),
        distribute_by: Vec::new(),
        sort_by: Vec::new(),
        having: None,
        named_window: Vec::new(),
        qualify: None,
        window_before_qualify: false,
        value_table_mode: None,
        flavor: SelectFlavor::Standard,
    })
}

fn select(parser: &mut Parser) -> Parsing<Box<Select>> {
    let mut select = empty_select(parser.next_token());
    select.distinct = match parser.eat("distinct on") {
        true => Some(Distinct::On(parser.parenthesized(|it| it.list(Parser::parse_expr))?)),
        false => parser.choose(&[("distinct", Distinct::Distinct), ("all", Distinct::All)]),
    };
    let is_empty = matches!(parser.ahead(0).token, Token::EOF | Token::RParen | Token::SemiColon)
        || parser.at_any(&AFTER_OPERAND)
        || parser.at_any(&AFTER_SELECT_LIST);
    if !is_empty || matches!(select.distinct, Some(Distinct::Distinct | Distinct::On(_))) {
        select.projection = parser.list(select_item)?;
    }
    // INTO of the outermost SELECT has become CREATE TABLE AS by now.
    if parser.eat("into") {
        return Err(syntax("SELECT ... INTO is not allowed here", parser.ahead(0)));
    }
    select.from = parser.list_after("from", from::joined_table)?;
    select.selection = parser.after("where", Parser::parse_expr)?;
    if parser.eat("group") {
        parser.require("by")?;
        let is_distinct = parser.choose(&[("distinct", true), ("all", false)]) == Some(true);
        let modifiers = if is_distinct { vec![marks::DISTINCT_GROUPING] } else { Vec::new() };
        select.group_by = GroupByExpr::Expressions(parser.list(group_item)?, modifiers);
    }
    select.having = parser.after("having", Parser::parse_expr)?;
    select.named_window = parser.list_after("window", |parser| {
        let name = parser.ident()?;
        parser.require("as")?;
        Ok(NamedWindowDefinition(name, NamedWindowExpr::WindowSpec(call::window(parser)?)))
    })?;
    Ok(select)
}

pub(super) fn select_item(parser: &mut Parser) -> Parsing<SelectItem> {
    let options =
        |wildcard_token| WildcardAdditionalOptions { wildcard_token, ..Default::default() };
    if parser.is(0, &Token::Mul) {
        return Ok(SelectItem::Wildcard(options(AttachedToken(parser.next_token()))));
    }
    let expr = parser.parse_expr()?;
    let keyword = match &parser.ahead(0).token {
        Token::Word(word) => Some(word.keyword),
        _ => None,
    };
    let has_alias =
        parser.eat("as") || keyword.is_some_and(|it| CortexDialect.is_column_alias(&it, parser));
    let alias = has_alias.then(|| parser.ident()).transpose()?;
    // As in PostgreSQL, an alias after `.*` names nothing.
    Ok(match (expr, alias) {
        (Expr::QualifiedWildcard(name, token), _) => SelectItem::QualifiedWildcard(
            SelectItemQualifiedWildcardKind::ObjectName(name),
            options(token),
        ),
        (Expr::CompoundFieldAccess { root, access_chain }, _)
            if matches!(access_chain[..], [AccessExpr::Dot(Expr::Wildcard(_))]) =>
        {
            let kind = SelectItemQualifiedWildcardKind::Expr(*root);
            SelectItem::QualifiedWildcard(kind, WildcardAdditionalOptions::default())
        }
        (expr, Some(alias)) => SelectItem::ExprWithAlias { expr, alias },
        (expr, None) => SelectItem::UnnamedExpr(expr),
    })
}

/// The constructor of GROUPING SETS, CUBE or ROLLUP.
type GroupingForm = fn(Vec<Vec<Expr>>) -> Expr;

fn group_item(parser: &mut Parser) -> Parsing<Expr> {
    let is_call = parser.is(1, &Token::LParen);
    let (form, may_nest): (GroupingForm, bool) = if parser.eat("grouping sets") {
        (Expr::GroupingSets, true)
    } else if is_call && parser.eat("cube") {
        (Expr::Cube, false)
    } else if is_call && parser.eat("rollup") {
        (Expr::Rollup, false)
    } else if parser.consume_tokens(&[Token::LParen, Token::RParen]) {
        return Ok(Expr::Tuple(Vec::new()));
    } else {
        return parser.parse_expr();
    };
    let set = |parser: &mut Parser| {
        let item = if may_nest { with_stack(|| group_item(parser)) } else { parser.parse_expr() };
        item.map(|item| match item {
            Expr::Tuple(exprs) => exprs,
            Expr::Nested(expr) => vec![*expr],
            expr => vec![expr],
        })
    };
    parser.parenthesized(|parser| parser.list(set)).map(form)
}

/// Reads the keys of ORDER BY, if the clause comes next.
pub(super) fn order_by(parser: &mut Parser) -> Parsing<Vec<OrderByExpr>> {
    if !parser.eat("order") {
        return Ok(Vec::new());
    }
    parser.require("by")?;
    parser.list(|parser| {
        let expr = parser.parse_expr()?;
        let asc = match parser.after("using", ordering_operator)? {
            None => parser.choose(&[("asc", true), ("desc", false)]),
            direction => direction,
        };
        let nulls_first = parser.choose(&[("nulls first", true), ("nulls last", false)]);
        let sort = asc.map(|asc| if asc { OrderBySort::Asc } else { OrderBySort::Desc });
        Ok(OrderByExpr { expr, options: OrderByOptions { sort, nulls_first }, with_fill: None })
    })
}

/// Reads the operator of `ORDER BY x USING <`, and returns true for ascending order.
fn ordering_operator(parser: &mut Parser) -> Parsing<bool> {
    let token = match parser.eat("operator") {
        true => parser.parenthesized(|parser| {
            if parser.eat("pg_catalog") {
                parser.take(&Token::Period)?;
            }
            Ok(parser.next_token())
        })?,
        false => parser.next_token(),
    };
    let name = token.token.to_string();
    match name.as_str() {
        "<" => Ok(true),
        ">" => Ok(false),
        "~<~" | "~>~" | "*<" | "*>" => Err(unsupported(
            &format!("ORDER BY ... USING {name} is not supported"),
            "Use ASC or DESC, with COLLATE \"C\" for the order of bytes.",
            &token,
        )),
        _ if name.chars().all(|c| CortexDialect.is_custom_operator_part(c)) => Err(refusal(
            ParseErrorKind::Value(ValueErrorKind::WrongObjectType),
            &format!("operator {name} is not a valid ordering operator"),
            "Ordering operators must be \"<\" or \">\" members of btree operator families.",
            &token,
        )),
        _ => Err(unexpected(&token)),
    }
}

/// Reads LIMIT or FETCH, and OFFSET, in either order.
fn counts(parser: &mut Parser, query: &mut Query) -> Parsing<()> {
    let (mut has_limit, mut limit, mut offset) = (false, None, None);
    loop {
        if !has_limit && parser.at("limit") {
            let start = parser.next_token();
            limit = (!parser.eat("all")).then(|| parser.parse_expr()).transpose()?;
            if parser.is(0, &Token::Comma) {
                let (message, hint) =
                    ("LIMIT #,# syntax is not supported", "Use separate LIMIT and OFFSET clauses.");
                return Err(refusal(ParseErrorKind::Syntax, message, hint, &start));
            }
            has_limit = true;
        } else if !has_limit && parser.eat("fetch") {
            query.fetch = Some(fetch(parser)?);
            has_limit = true;
        } else if offset.is_none() && parser.eat("offset") {
            let value = parser.parse_expr()?;
            let rows = parser.choose(&[("row", OffsetRows::Row), ("rows", OffsetRows::Rows)]);
            offset = Some(Offset { value, rows: rows.unwrap_or(OffsetRows::None) });
        } else {
            break;
        }
    }
    if limit.is_some() || offset.is_some() {
        query.limit_clause = Some(LimitClause::LimitOffset { limit, offset, limit_by: Vec::new() });
    }
    Ok(())
}

fn fetch(parser: &mut Parser) -> Parsing<Fetch> {
    if !parser.eat("first") {
        parser.require("next")?;
    }
    let quantity = (!parser.at_any(&["row", "rows"])).then(|| parser.parse_expr()).transpose()?;
    if !parser.eat("row") {
        parser.require("rows")?;
    }
    let with_ties = parser.eat("with ties");
    if !with_ties {
        parser.require("only")?;
    }
    Ok(Fetch { with_ties, percent: false, quantity })
}

/// Reads locking clauses. `OF a, b` becomes one clause for each table.
fn locks(parser: &mut Parser) -> Parsing<Vec<LockClause>> {
    const MODES: [(&str, (LockType, bool)); 4] = [
        ("update", (LockType::Update, false)),
        ("no key update", (LockType::Update, true)),
        ("share", (LockType::Share, false)),
        ("key share", (LockType::Share, true)),
    ];
    let mut locks = Vec::new();
    if parser.eat("for read only") {
        return Ok(locks);
    }
    while parser.eat("for") {
        let Some((lock_type, is_weak)) = parser.choose(&MODES) else { return parser.fail() };
        let tables = parser.list_after("of", Words::name)?;
        let nonblock =
            parser.choose(&[("nowait", NonBlock::Nowait), ("skip locked", NonBlock::SkipLocked)]);
        let clause = |table| LockClause {
            lock_type,
            of: crate::marks::lock_target(is_weak, table),
            nonblock,
        };
        if tables.is_empty() {
            locks.push(clause(None));
        }
        locks.extend(tables.into_iter().map(|it| clause(Some(it))));
    }
    Ok(locks)
}
