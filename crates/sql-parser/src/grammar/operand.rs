//! Expressions that begin with a word or a parenthesis, and the operators that take subqueries.
//!
//! sqlparser reads a call a second time if its special syntax fails, which takes exponential time
//! for nested calls. No rule here reads an expression twice.

use cortex_shard_api::quoting::is_reserved;
use sqlparser::{
    ast::{
        AccessExpr, BinaryOperator, CastKind, DataType, Expr, FunctionArguments, Ident, InTarget,
        ObjectName, TypedString, Value, helpers::attached_token::AttachedToken,
    },
    dialect::Dialect,
    keywords::Keyword,
    parser::Parser,
    tokenizer::{Token, TokenWithSpan},
};

use super::{
    Parsing, Words,
    call::{call, call_of, function},
    is_any_word, is_string,
    query::{is_query, query},
    syntax, unexpected,
};
use crate::{CortexDialect, array_types::use_brackets, dialect::MEMBERSHIP};

/// Terms of AND or OR that nest to the left. Longer chains become balanced trees.
pub(crate) const LEFT_DEEP_TERMS_MAX: usize = 16;

/// Reads an expression that begins with a word. Returns `None` for constants such as NULL.
pub(crate) fn word(parser: &mut Parser) -> Option<Parsing<Expr>> {
    // After `(row).` every word is a field.
    if parser.index() > 0 && parser.get_current_token().token == Token::Period {
        return Some(parser.ident().map(Expr::Identifier));
    }
    let Token::Word(word) = &parser.ahead(0).token else { return None };
    let keyword = if parser.is(1, &Token::Period) { Keyword::NoKeyword } else { word.keyword };
    match keyword {
        Keyword::TRUE
        | Keyword::FALSE
        | Keyword::NULL
        | Keyword::USER
        | Keyword::CURRENT_USER
        | Keyword::SESSION_USER
        | Keyword::CURRENT_CATALOG
        | Keyword::CURRENT_DATE
        | Keyword::CURRENT_TIME
        | Keyword::CURRENT_TIMESTAMP
        | Keyword::LOCALTIME
        | Keyword::LOCALTIMESTAMP => return None,
        Keyword::SELECT
        | Keyword::FROM
        | Keyword::WHERE
        | Keyword::DISTINCT
        | Keyword::VARIADIC => {
            return Some(parser.fail());
        }
        Keyword::CASE => {
            parser.skip(1);
            return Some(parser.parse_case_expr());
        }
        Keyword::ARRAY if parser.is(1, &Token::LBracket) => {
            parser.skip(2);
            return Some(parser.parse_array_expr(true));
        }
        _ => {}
    }
    let may_be_type = word.quote_style.is_some() || !is_reserved(&word.value.to_ascii_lowercase());
    if may_be_type && begins_typed_literal(parser) {
        match parser.maybe_parse(typed_literal).transpose() {
            None => {}
            literal => return literal,
        }
    }
    Some(match parser.is(1, &Token::LParen) {
        true => parser.ident().and_then(|name| special_call(parser, keyword, name)),
        false => named(parser),
    })
}

/// True if the tokens can be `type 'literal'`. Most names fail this test at the second token.
fn begins_typed_literal(parser: &Parser) -> bool {
    let mut at = 1;
    while parser.is(at, &Token::Period) {
        at += 2;
    }
    if parser.is(at, &Token::LParen) && matches!(parser.ahead(at + 1).token, Token::Number(..)) {
        at += if parser.is(at + 2, &Token::Comma) { 5 } else { 3 };
    } else if parser.is(at, &Token::LBracket) && parser.is(at + 1, &Token::RBracket) {
        at += 2;
    }
    let next = parser.ahead(at);
    is_string(&next.token)
        || matches!(next.token, Token::Placeholder(_))
        || is_any_word(next, &["precision", "varying", "with", "without"])
}

/// Reads `type 'literal'`.
pub(crate) fn typed_literal(parser: &mut Parser) -> Parsing<Expr> {
    let data_type = parser.parse_data_type()?;
    let next = &parser.ahead(0).token;
    let is_parameter =
        matches!(next, Token::Placeholder(_)) && !matches!(data_type, DataType::Custom(..));
    let value = if is_string(next) || is_parameter { parser.parse_value() } else { parser.fail() }?;
    Ok(Expr::TypedString(TypedString { data_type, value, uses_odbc_syntax: false }))
}

/// Reads a column, `t.*`, or a call of a function with a schema.
fn named(parser: &mut Parser) -> Parsing<Expr> {
    let mut parts = parser.dotted()?;
    if parser.is(0, &Token::LParen) {
        return call(parser, parts.into());
    }
    if parser.consume_token(&Token::Period) {
        return Ok(Expr::QualifiedWildcard(parts.into(), AttachedToken(parser.next_token())));
    }
    if parts.len() > 1 && !parser.is(0, &Token::LBracket) {
        return Ok(Expr::CompoundIdentifier(parts));
    }
    let root = Expr::Identifier(parts.remove(0));
    if parts.is_empty() {
        return Ok(root);
    }
    let fields = parts.into_iter().map(|part| AccessExpr::Dot(Expr::Identifier(part)));
    parser.parse_compound_expr(root, fields.collect())
}

/// Reads a call after its unqualified name, which may have a syntax of its own.
fn special_call(parser: &mut Parser, keyword: Keyword, name: Ident) -> Parsing<Expr> {
    match keyword {
        Keyword::CAST | Keyword::TRY_CAST | Keyword::SAFE_CAST => {
            let mut cast = parser.parse_cast_expr(CastKind::Cast)?;
            if let Expr::Cast { data_type, .. } = &mut cast {
                use_brackets(data_type);
            }
            Ok(cast)
        }
        Keyword::EXTRACT => parser.parse_extract_expr(),
        Keyword::CEIL | Keyword::FLOOR => parser.parse_ceil_floor_expr(keyword == Keyword::CEIL),
        Keyword::TRIM => parser.parse_trim_expr(),
        Keyword::EXISTS => {
            Ok(Expr::Exists { subquery: parser.parenthesized(query)?, negated: false })
        }
        Keyword::ARRAY => {
            let args = FunctionArguments::Subquery(parser.parenthesized(query)?);
            Ok(Expr::Function(function(vec![name].into(), args)))
        }
        Keyword::SUBSTR | Keyword::SUBSTRING => {
            parser.parenthesized(|parser| substring(parser, keyword == Keyword::SUBSTR))
        }
        Keyword::POSITION => parser.parenthesized(|parser| {
            let first = parser.parse_subexpr(MEMBERSHIP)?;
            match parser.after("in", Parser::parse_expr)? {
                Some(text) => Ok(Expr::Position { expr: Box::new(first), r#in: Box::new(text) }),
                None => with_commas(parser, name, first),
            }
        }),
        Keyword::OVERLAY => parser.parenthesized(|parser| {
            let first = parser.parse_expr()?;
            let Some(overlay_what) = parser.after("placing", boxed)? else {
                return with_commas(parser, name, first);
            };
            parser.require("from")?;
            let (overlay_from, overlay_for) = (boxed(parser)?, parser.after("for", boxed)?);
            Ok(Expr::Overlay { expr: Box::new(first), overlay_what, overlay_from, overlay_for })
        }),
        _ => super::sql_json::call(parser, &name)
            .unwrap_or_else(|| call(parser, ObjectName::from(vec![name]))),
    }
}

fn boxed(parser: &mut Parser) -> Parsing<Box<Expr>> {
    parser.parse_expr().map(Box::new)
}

fn with_commas(parser: &mut Parser, name: Ident, first: Expr) -> Parsing<Expr> {
    let mut args = vec![first];
    while parser.consume_token(&Token::Comma) {
        args.push(parser.parse_expr()?);
    }
    Ok(call_of(name, args))
}

fn substring(parser: &mut Parser, shorthand: bool) -> Parsing<Expr> {
    let expr = boxed(parser)?;
    let after_comma = |parser: &mut Parser| {
        parser.consume_token(&Token::Comma).then(|| boxed(parser)).transpose()
    };
    let special = parser.is(0, &Token::Comma);
    let (substring_from, substring_for) = if parser.eat("similar") {
        let pattern = boxed(parser)?;
        parser.require("escape")?;
        (Some(pattern), Some(boxed(parser)?))
    } else if special {
        (after_comma(parser)?, after_comma(parser)?)
    } else if let Some(length) = parser.after("for", boxed)? {
        (parser.after("from", boxed)?, Some(length))
    } else {
        (parser.after("from", boxed)?, parser.after("for", boxed)?)
    };
    Ok(Expr::Substring { expr, substring_from, substring_for, special, shorthand })
}

/// Reads a subquery, a row or an expression in parentheses, and `.*` after it.
pub(crate) fn parenthesis(parser: &mut Parser) -> Parsing<Expr> {
    let expr = parser.parenthesized(|parser| {
        if is_query(parser, 0) {
            return query(parser).map(Expr::Subquery);
        }
        Ok(match <[Expr; 1]>::try_from(parser.list(Parser::parse_expr)?) {
            Ok([expr]) => Expr::Nested(Box::new(expr)),
            Err(exprs) => Expr::Tuple(exprs),
        })
    })?;
    if !(parser.is(1, &Token::Mul) && parser.consume_token(&Token::Period)) {
        return Ok(expr);
    }
    let all = AccessExpr::Dot(Expr::Wildcard(AttachedToken(parser.next_token())));
    Ok(Expr::CompoundFieldAccess { root: Box::new(expr), access_chain: vec![all] })
}

/// Reads `$1.*` as `($1).*`.
pub(crate) fn parameter_fields(parser: &mut Parser) -> Option<Expr> {
    let TokenWithSpan { token: Token::Placeholder(name), span } = parser.ahead(0) else {
        return None;
    };
    if !(parser.is(1, &Token::Period) && parser.is(2, &Token::Mul)) {
        return None;
    }
    let parameter = Expr::Value(Value::Placeholder(name.clone()).with_span(*span));
    parser.skip(2);
    let all = AccessExpr::Dot(Expr::Wildcard(AttachedToken(parser.next_token())));
    let root = Box::new(Expr::Nested(Box::new(parameter)));
    Some(Expr::CompoundFieldAccess { root, access_chain: vec![all] })
}

/// Reads the rest of `left [NOT] IN (...)`.
pub(crate) fn in_list(parser: &mut Parser, left: &Expr, negated: bool) -> Parsing<Expr> {
    let target = parser.parenthesized(|parser| match is_query(parser, 0) {
        true => query(parser).map(InTarget::Subquery),
        false => parser.list(Parser::parse_expr).map(InTarget::List),
    })?;
    Ok(Expr::In { expr: Box::new(left.clone()), target, negated, global: false })
}

/// True if ANY, SOME or ALL stands `n` tokens ahead.
pub(crate) fn is_quantifier(parser: &Parser, n: usize) -> bool {
    parser.is(n + 1, &Token::LParen) && is_any_word(parser.ahead(n), &["any", "some", "all"])
}

/// Reads `op ANY (...)` for an operator that is one token.
pub(crate) fn quantified_operator(parser: &mut Parser, left: &Expr) -> Parsing<Expr> {
    let token = parser.next_token();
    let op = match token.token {
        Token::Eq => BinaryOperator::Eq,
        Token::Neq => BinaryOperator::NotEq,
        Token::Lt => BinaryOperator::Lt,
        Token::LtEq => BinaryOperator::LtEq,
        Token::Gt => BinaryOperator::Gt,
        Token::GtEq => BinaryOperator::GtEq,
        Token::DoubleTilde => BinaryOperator::PGLikeMatch,
        Token::DoubleTildeAsterisk => BinaryOperator::PGILikeMatch,
        Token::ExclamationMarkDoubleTilde => BinaryOperator::PGNotLikeMatch,
        Token::ExclamationMarkDoubleTildeAsterisk => BinaryOperator::PGNotILikeMatch,
        ref other => {
            let name = other.to_string();
            if !name.chars().all(|c| CortexDialect.is_custom_operator_part(c)) {
                return Err(unexpected(&token));
            }
            BinaryOperator::Custom(name)
        }
    };
    quantified(parser, left, op)
}

/// Reads ANY, SOME or ALL with its subquery or array.
pub(crate) fn quantified(
    parser: &mut Parser,
    left: &Expr,
    compare_op: BinaryOperator,
) -> Parsing<Expr> {
    let (is_all, is_some) = (parser.at("all"), parser.at("some"));
    parser.skip(1);
    let right = parser.parenthesized(|parser| match is_query(parser, 0) {
        true => query(parser).map(Expr::Subquery),
        false => parser.parse_expr(),
    })?;
    let (left, right) = (Box::new(left.clone()), Box::new(right));
    Ok(match is_all {
        true => Expr::AllOp { left, compare_op, right },
        false => Expr::AnyOp { left, compare_op, right, is_some },
    })
}

/// Reads the rest of `(a, b) OVERLAPS (c, d)`, which is the call `overlaps(a, b, c, d)`.
pub(crate) fn overlaps(parser: &mut Parser, left: &Expr) -> Parsing<Expr> {
    let operator = parser.next_token();
    let mut args = Vec::new();
    for (side, row) in [("left", left.clone()), ("right", parser.parse_prefix()?)] {
        let fields = match row {
            Expr::Tuple(fields) => fields,
            row => crate::marks::row_fields(&row).ok_or_else(|| unexpected(&operator))?,
        };
        if fields.len() != 2 {
            let message =
                format!("wrong number of parameters on {side} side of OVERLAPS expression");
            return Err(syntax(&message, &operator));
        }
        args.extend(fields);
    }
    Ok(call_of(Ident::with_span(operator.span, "overlaps"), args))
}

/// Reads the rest of a long chain of AND or OR. Returns `None` while the chain is short.
///
/// Every pass over the tree is recursive, so thousands of terms must not nest to the left.
pub(crate) fn long_chain(
    parser: &mut Parser,
    left: &Expr,
    op: &BinaryOperator,
    precedence: u8,
) -> Option<Parsing<Expr>> {
    let spine = || {
        std::iter::successors(Some(left), |expr| match expr {
            Expr::BinaryOp { left, op: same, .. } if same == op => Some(&**left),
            _ => None,
        })
    };
    if spine().count() < LEFT_DEEP_TERMS_MAX {
        return None;
    }
    let last_term = |expr: &Expr| match expr {
        Expr::BinaryOp { op: same, right, .. } if same == op => Expr::clone(right),
        first => first.clone(),
    };
    let mut terms: Vec<Expr> = spine().map(last_term).collect();
    terms.reverse();
    while parser.eat(if *op == BinaryOperator::And { "and" } else { "or" }) {
        match parser.parse_subexpr(precedence) {
            Ok(term) => terms.push(term),
            error => return Some(error),
        }
    }
    while terms.len() > 1 {
        let mut level = std::mem::take(&mut terms).into_iter();
        while let Some(left) = level.next() {
            terms.push(match level.next().map(Box::new) {
                Some(right) => Expr::BinaryOp { left: Box::new(left), op: op.clone(), right },
                None => left,
            });
        }
    }
    terms.pop().map(Ok)
}
