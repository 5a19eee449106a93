//! Arguments of calls, and windows.

use sqlparser::{
    ast::{
        DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgOperator,
        FunctionArgumentClause, FunctionArgumentList, FunctionArguments, Ident, ObjectName, Value,
        WindowFrame, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType,
    },
    parser::Parser,
    tokenizer::Token,
};

use super::{Parsing, Words, query::order_by};
use crate::marks::{self, Exclusion};

pub(super) fn function(name: ObjectName, args: FunctionArguments) -> Function {
    Function {
        name,
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args,
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    }
}

/// Returns a call without clauses.
pub(crate) fn plain(name: ObjectName, args: Vec<FunctionArg>) -> Expr {
    let list = FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
    Expr::Function(function(name, FunctionArguments::List(list)))
}

/// Returns a call with positional arguments.
pub(crate) fn call_of(name: Ident, args: impl IntoIterator<Item = Expr>) -> Expr {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(arg.into()));
    plain(vec![name].into(), args.collect())
}

/// Reads a call after its name.
pub(super) fn call(parser: &mut Parser, name: ObjectName) -> Parsing<Expr> {
    let list = parser.parenthesized(|parser| {
        let duplicate_treatment = parser.choose(&[
            ("distinct", DuplicateTreatment::Distinct),
            ("all", DuplicateTreatment::All),
        ]);
        let args = arguments(parser)?;
        let keys = order_by(parser)?;
        let clauses = (!keys.is_empty()).then_some(FunctionArgumentClause::OrderBy(keys));
        Ok(FunctionArgumentList { duplicate_treatment, args, clauses: Vec::from_iter(clauses) })
    })?;
    with_clauses(parser, name, list)
}

/// Reads WITHIN GROUP, FILTER and OVER after the arguments of a call.
pub(super) fn with_clauses(
    parser: &mut Parser,
    name: ObjectName,
    list: FunctionArgumentList,
) -> Parsing<Expr> {
    let mut function = function(name, FunctionArguments::List(list));
    if parser.eat("within group") {
        function.within_group =
            parser.parenthesized(|it| if it.at("order") { order_by(it) } else { it.fail() })?;
    }
    if parser.eat("filter") {
        let condition = parser.parenthesized(|parser| {
            parser.require("where")?;
            parser.parse_expr()
        })?;
        function.filter = Some(Box::new(condition));
    }
    // This is how every function treats NULL.
    parser.eat("respect nulls");
    function.over = parser.after("over", |parser| match parser.is(0, &Token::LParen) {
        true => window(parser).map(WindowType::WindowSpec),
        false => parser.ident().map(WindowType::NamedWindow),
    })?;
    Ok(Expr::Function(function))
}

/// Reads the arguments of a call, without the parentheses.
pub(super) fn arguments(parser: &mut Parser) -> Parsing<Vec<FunctionArg>> {
    if parser.is(0, &Token::RParen) {
        return Ok(Vec::new());
    }
    if parser.consume_token(&Token::Mul) {
        return Ok(vec![FunctionArg::Unnamed(FunctionArgExpr::Wildcard)]);
    }
    parser.list(|parser| {
        let span = parser.ahead(0).span;
        let is_variadic = parser.eat("variadic");
        let operator = match parser.ahead(1).token {
            Token::RArrow => Some(FunctionArgOperator::RightArrow),
            Token::Assignment => Some(FunctionArgOperator::Assignment),
            _ => None,
        };
        let name = operator.is_some().then(|| parser.ident()).transpose()?;
        parser.skip(usize::from(name.is_some()));
        let mut value = parser.parse_expr()?;
        if is_variadic {
            if parser.is(0, &Token::Comma) {
                return parser.fail();
            }
            value = call_of(Ident::with_span(span, marks::VARIADIC), [value]);
        }
        Ok(match name.zip(operator) {
            Some((name, operator)) => FunctionArg::Named { name, arg: value.into(), operator },
            None => FunctionArg::Unnamed(value.into()),
        })
    })
}

/// Reads the definition of a window, with its parentheses.
pub(super) fn window(parser: &mut Parser) -> Parsing<WindowSpec> {
    const UNITS: [(&str, WindowFrameUnits); 3] = [
        ("rows", WindowFrameUnits::Rows),
        ("range", WindowFrameUnits::Range),
        ("groups", WindowFrameUnits::Groups),
    ];
    const EXCLUSIONS: [(&str, Option<Exclusion>); 4] = [
        ("exclude current row", Some(Exclusion::CurrentRow)),
        ("exclude group", Some(Exclusion::Group)),
        ("exclude ties", Some(Exclusion::Ties)),
        ("exclude no others", None),
    ];
    parser.parenthesized(|parser| {
        let has_name = !parser.is(0, &Token::RParen)
            && !parser.at_any(&["partition", "order", "rows", "range", "groups"]);
        let mut spec = WindowSpec {
            window_name: has_name.then(|| parser.ident()).transpose()?,
            partition_by: parser.list_after("partition by", Parser::parse_expr)?,
            order_by: order_by(parser)?,
            window_frame: None,
        };
        let Some(units) = parser.choose(&UNITS) else { return Ok(spec) };
        let has_end = parser.eat("between");
        let start_bound = frame_bound(parser)?;
        let end_bound = has_end.then(|| parser.require("and").and_then(|()| frame_bound(parser)));
        spec.window_frame =
            Some(WindowFrame { units, start_bound, end_bound: end_bound.transpose()? });
        let span = parser.ahead(0).span;
        if let Some(Some(exclusion)) = parser.choose(&EXCLUSIONS) {
            let mark = Value::Placeholder(marks::exclusion_mark(exclusion).to_owned());
            spec.partition_by.insert(0, Expr::Value(mark.with_span(span)));
        }
        Ok(spec)
    })
}

fn frame_bound(parser: &mut Parser) -> Parsing<WindowFrameBound> {
    // sqlparser would read any other quoted offset as an interval.
    if ["current row", "unbounded preceding", "unbounded following"].iter().any(|it| parser.at(it))
    {
        return parser.parse_window_frame_bound();
    }
    let offset = Some(Box::new(parser.parse_expr()?));
    if parser.eat("preceding") {
        return Ok(WindowFrameBound::Preceding(offset));
    }
    parser.require("following")?;
    Ok(WindowFrameBound::Following(offset))
}
