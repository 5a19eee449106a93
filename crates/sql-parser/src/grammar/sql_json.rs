//! The syntax of SQL/JSON, which becomes calls of `cortex_json_*` (docs/adr/0063).
//!
//! A call without any clause stays an ordinary call, because schemas define functions of these
//! names.

use sqlparser::{
    ast::{
        CastKind, DataType, Expr, FunctionArg, FunctionArgumentClause, FunctionArgumentList, Ident,
        Value,
    },
    parser::Parser,
    tokenizer::Token,
};

use super::{
    Parsing, Words,
    call::with_clauses,
    call_of, is_any_word,
    json_table::Template,
    query::{is_query, order_by},
    syntax,
};
use crate::identifiers::fold_ident;

/// A call has one of these words if it has a clause.
const CLAUSE_WORDS: [&str; 9] =
    ["format", "keep", "omit", "on", "passing", "returning", "value", "with", "without"];

/// The parts of a call, in the order of the function's parameters.
#[derive(Default)]
struct Parts {
    clauses: Vec<String>,
    returning: Option<DataType>,
    args: Vec<Expr>,
}

fn null() -> Expr {
    Expr::value(Value::Null)
}

fn string(text: String) -> Expr {
    Expr::value(Value::SingleQuotedString(text))
}

fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, format: None }
}

/// Reads the rest of `left IS [NOT] JSON`, if that comes next.
pub(crate) fn is_json(parser: &mut Parser, left: &Expr) -> Option<Parsing<Expr>> {
    let span = parser.ahead(0).span;
    let is_negated = parser.choose(&[("is json", false), ("is not json", true)])?;
    let mut parts = Parts::default();
    parser.eat("value");
    parts.one_of(parser, &["scalar", "array", "object"]);
    parts.uniqueness(parser);
    let test = call_of(
        Ident::with_span(span, "cortex_is_json"),
        [string(parts.clauses.join(" ")), left.clone()],
    );
    let not = |it| Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Not, expr: Box::new(it) };
    Some(Ok(if is_negated { Expr::Nested(Box::new(not(test))) } else { test }))
}

/// True if the parentheses that come next hold more than a list of expressions.
fn has_clause(parser: &Parser) -> bool {
    let mut depth = 0;
    for at in 0.. {
        match &parser.ahead(at).token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if depth > 1 => depth -= 1,
            Token::RParen | Token::EOF => break,
            Token::Colon if depth == 1 => return true,
            // A column can have one of the words as its name.
            Token::Word(_) if depth == 1 && is_any_word(parser.ahead(at), &CLAUSE_WORDS) => {
                let ends_operand = matches!(
                    parser.ahead(at - 1).token,
                    Token::Word(_)
                        | Token::Number(..)
                        | Token::Placeholder(_)
                        | Token::RParen
                        | Token::RBracket
                ) || super::is_string(&parser.ahead(at - 1).token);
                if ends_operand || is_any_word(parser.ahead(at), &["returning", "with"]) {
                    return true;
                }
            }
            _ => {}
        }
    }
    false
}

/// Reads a call after its name. Returns `None` for an ordinary call.
pub(super) fn call(parser: &mut Parser, name: &Ident) -> Option<Parsing<Expr>> {
    let form = name
        .value
        .get(..4)
        .filter(|it| it.eq_ignore_ascii_case("json"))
        .map(|_| fold_ident(name))?;
    let rule: fn(&mut Parts, &mut Parser) -> Parsing<()> = match form.as_str() {
        _ if name.quote_style.is_some() => return None,
        "json_array" if is_query(parser, 1) && !parser.is(1, &Token::LParen) => {
            return Some(array_of_query(parser));
        }
        "json_arrayagg" | "json_objectagg" => return Some(aggregate(parser, name, &form)),
        "json" | "json_array" | "json_serialize" => Parts::values,
        "json_object" => Parts::members,
        "json_exists" | "json_query" | "json_value" => Parts::path,
        _ => return None,
    };
    let mut parts = Parts::default();
    let read = has_clause(parser).then(|| parser.parenthesized(|it| rule(&mut parts, it)))?;
    Some(read.map(|()| {
        call_of(Ident::with_span(name.span, format!("cortex_{form}")), parts.into_args())
    }))
}

fn aggregate(parser: &mut Parser, name: &Ident, form: &str) -> Parsing<Expr> {
    let mut parts = Parts::default();
    let keys = parser.parenthesized(|parser| {
        match form {
            "json_objectagg" => parts.member(parser)?,
            _ => parts.args.push(value(parser)?),
        }
        let keys = order_by(parser)?;
        parts.constructor_clauses(parser).map(|()| keys)
    })?;
    let args = parts.into_args().map(|it| FunctionArg::Unnamed(it.into())).collect();
    let clauses =
        Vec::from_iter((!keys.is_empty()).then_some(FunctionArgumentClause::OrderBy(keys)));
    let name = vec![Ident::with_span(name.span, format!("cortex_{form}"))].into();
    with_clauses(parser, name, FunctionArgumentList { duplicate_treatment: None, args, clauses })
}

/// Reads `JSON_ARRAY(query)`, which aggregates the query's column.
fn array_of_query(parser: &mut Parser) -> Parsing<Expr> {
    let (query, returning) = parser.parenthesized(|it| {
        Ok((
            Template::until(it, &["format", "returning"], false)?,
            Template::until(it, &[], false)?,
        ))
    })?;
    let text = "(SELECT JSON_ARRAYAGG(a $1) AS json_array FROM ($2) AS q (a))";
    Template::of(text, &[&returning, &query]).parse(Parser::parse_expr)
}

/// Reads an expression, which FORMAT JSON marks as the text of a document.
fn value(parser: &mut Parser) -> Parsing<Expr> {
    let expr = parser.parse_expr()?;
    Ok(if format(parser) { cast(expr, DataType::JSON) } else { expr })
}

fn format(parser: &mut Parser) -> bool {
    parser.eat("format json encoding utf8") || parser.eat("format json")
}

impl Parts {
    fn into_args(self) -> impl Iterator<Item = Expr> {
        let result = self.returning.map_or_else(null, |ty| cast(null(), ty));
        [string(self.clauses.join(" ")), result].into_iter().chain(self.args)
    }

    /// Keeps the first of the clauses that comes next.
    fn one_of(&mut self, parser: &mut Parser, clauses: &[&str]) {
        self.clauses.extend(clauses.iter().find(|it| parser.eat(it)).map(|it| it.to_uppercase()));
    }

    fn uniqueness(&mut self, parser: &mut Parser) {
        if let Some(is_unique) = parser.choose(&[("with unique", true), ("without unique", false)])
        {
            parser.eat("keys");
            self.clauses.extend(is_unique.then(|| "WITH UNIQUE KEYS".to_owned()));
        }
    }

    fn returning(&mut self, parser: &mut Parser) -> Parsing<()> {
        self.returning = parser.after("returning", Parser::parse_data_type)?;
        format(parser);
        Ok(())
    }

    fn constructor_clauses(&mut self, parser: &mut Parser) -> Parsing<()> {
        self.one_of(parser, &["null on null", "absent on null"]);
        self.uniqueness(parser);
        self.returning(parser)
    }

    fn values(&mut self, parser: &mut Parser) -> Parsing<()> {
        if !parser.at("returning") {
            self.args = parser.list(value)?;
        }
        self.constructor_clauses(parser)
    }

    fn member(&mut self, parser: &mut Parser) -> Parsing<()> {
        self.args.push(parser.parse_expr()?);
        if !parser.eat("value") {
            parser.take(&Token::Colon)?;
        }
        self.args.push(value(parser)?);
        Ok(())
    }

    fn members(&mut self, parser: &mut Parser) -> Parsing<()> {
        if !parser.at("returning") {
            parser.list(|it| self.member(it))?;
        }
        self.constructor_clauses(parser)
    }

    fn path(&mut self, parser: &mut Parser) -> Parsing<()> {
        let document = value(parser)?;
        parser.take(&Token::Comma)?;
        self.args = vec![document, parser.parse_expr()?, null(), null()];
        parser.list_after("passing", |parser| {
            let value = value(parser)?;
            parser.require("as")?;
            self.args.extend([string(fold_ident(&parser.ident()?)), value]);
            Ok(())
        })?;
        self.returning(parser)?;
        let wrappers = [
            ("with conditional", Some("CONDITIONAL")),
            ("with unconditional", Some("UNCONDITIONAL")),
            ("with", Some("UNCONDITIONAL")),
            ("without", None),
        ];
        if let Some(wrapper) = parser.choose(&wrappers) {
            parser.eat("array");
            parser.require("wrapper")?;
            self.clauses.extend(wrapper.map(|it| format!("WITH {it} WRAPPER")));
        }
        if !self.clauses.is_empty() && parser.at("omit") {
            let message =
                "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used";
            return Err(syntax(message, parser.ahead(0)));
        }
        self.one_of(parser, &["keep quotes", "omit quotes"]);
        parser.eat("on scalar string");
        if !self.behavior(parser, &["on empty", "on error"])? {
            self.behavior(parser, &["on error"])?;
        }
        Ok(())
    }

    /// Reads a clause for one of the events, if one comes next. Returns true for ON ERROR.
    fn behavior(&mut self, parser: &mut Parser, events: &[&str]) -> Parsing<bool> {
        const BEHAVIORS: [&str; 9] = [
            "error",
            "null",
            "true",
            "false",
            "unknown",
            "empty object",
            "empty array",
            "empty",
            "default",
        ];
        let Some(behavior) = BEHAVIORS.into_iter().find(|it| parser.eat(it)) else {
            return Ok(false);
        };
        let default = (behavior == "default").then(|| parser.parse_expr()).transpose()?;
        let Some(event) = events.iter().find(|it| parser.eat(it)) else { return parser.fail() };
        let is_error = *event == "on error";
        self.args[2 + usize::from(is_error)] = default.unwrap_or_else(null);
        let behavior = if behavior == "empty" { "empty array" } else { behavior };
        self.clauses.push(format!("{behavior} {event}").to_uppercase());
        Ok(is_error)
    }
}
