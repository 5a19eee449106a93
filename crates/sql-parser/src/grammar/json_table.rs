//! JSON_TABLE, which becomes a lateral subquery of standard functions (docs/adr/0063).
//!
//! The paths at one level of COLUMNS are joined as one array of items. Each item then belongs to
//! the path that its position lies in.

use sqlparser::{
    ast::Query,
    parser::Parser,
    tokenizer::{Span, Token, TokenWithSpan},
};

use super::{Parsing, Words, is_any_word, query::query, refusal, syntax};
use crate::{ParseErrorKind, identifiers::fold_ident, quote_identifier, tokens};

/// Every column repeats PASSING and the conditions of the paths above it.
const TOKENS_MAX: usize = 1_000_000;

/// Tokens of generated SQL and of parts of the statement, which are parsed together.
#[derive(Clone, Default)]
pub(super) struct Template(Vec<TokenWithSpan>);

impl Template {
    /// Returns the tokens of a text, with a part in place of each `$n`.
    pub fn of(text: &str, parts: &[&Template]) -> Template {
        let tokens = tokens::tokenize(text).into_iter().flatten().flat_map(|it| match &it.token {
            Token::Placeholder(name) if let Ok(n) = name[1..].parse::<usize>() => {
                parts[n - 1].0.clone()
            }
            _ => vec![TokenWithSpan::new(it.token, Span::empty())],
        });
        Template(tokens.collect())
    }

    /// Takes the tokens up to a closing parenthesis, one of the words or, if asked for, a comma.
    pub fn until(parser: &mut Parser, words: &[&str], ends_at_comma: bool) -> Parsing<Template> {
        let (mut taken, mut depth) = (Vec::new(), 0);
        loop {
            match parser.ahead(0).token {
                Token::EOF => return parser.fail(),
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket if depth > 0 => depth -= 1,
                _ if depth > 0 => {}
                Token::RParen => break,
                Token::Comma if ends_at_comma => break,
                _ if parser.at_any(words) && !parser.is(1, &Token::LParen)
                    || parser.at("columns") && words.contains(&"columns") =>
                {
                    break;
                }
                _ => {}
            }
            taken.push(parser.next_token());
        }
        Ok(Template(taken))
    }

    fn append(&mut self, text: &str, parts: &[&Template]) {
        self.0.extend(Template::of(text, parts).0);
    }

    fn has(&self, words: &[&str]) -> bool {
        self.0.iter().any(|it| is_any_word(it, words))
    }

    pub fn parse<T>(self, rule: impl FnOnce(&mut Parser<'static>) -> Parsing<T>) -> Parsing<T> {
        let mut parser = tokens::parser(self.0);
        let parsed = rule(&mut parser)?;
        parser.take(&Token::EOF).map(|_| parsed)
    }
}

/// A path with its COLUMNS.
struct Level {
    path: Template,
    columns: Vec<Column>,
    nested: Vec<Level>,
}

struct Column {
    name: String,
    /// The function, the path and the clauses; `None` for FOR ORDINALITY.
    value: Option<(&'static str, Template, Template)>,
}

#[derive(Default)]
struct Subquery {
    items: Template,
    from: Template,
    passing: Template,
    /// The last two arguments of `jsonb_path_query_array`.
    variables: Template,
    names: Vec<String>,
    n_relations: usize,
}

/// Reads JSON_TABLE, if it comes next. A call without COLUMNS is one of a user's function.
pub(super) fn as_subquery(parser: &mut Parser) -> Parsing<Option<Box<Query>>> {
    if !parser.at("json_table") || !parser.is(1, &Token::LParen) || !has_columns(parser) {
        return Ok(None);
    }
    let (start, mut subquery) = (parser.next_token(), Subquery::default());
    let (document, root) = parser.parenthesized(|parser| {
        let document = Template::until(parser, &["format"], true)?;
        parser.eat("format json");
        parser.take(&Token::Comma)?;
        let path = path(parser)?;
        let mut members = Template::default();
        parser.list_after("passing", |parser| {
            let value = Template::until(parser, &["as"], true)?;
            if value.has(&["json_table"]) {
                return Err(too_complex(parser.ahead(0)));
            }
            parser.require("as")?;
            let name = fold_ident(&parser.ident()?);
            let [first, comma] = if members.0.is_empty() { ["PASSING", ""] } else { [","; 2] };
            subquery
                .passing
                .append(&format!("{first} $1 AS {}", quote_identifier(&name)), &[&value]);
            members.append(&format!("{comma} $1, $2"), &[&string(name), &value]);
            Ok(())
        })?;
        let root = level(parser, path)?;
        let is_silent = !parser.eat("error on error");
        let _ = is_silent && (parser.eat("empty on error") || parser.eat("empty array on error"));
        subquery.variables =
            Template::of(&format!("jsonb_build_object($1), {is_silent}"), &[&members]);
        Ok((document, root))
    })?;
    subquery.join(&Template::of("CAST($1 AS jsonb)", &[&document]), &[root], &start)?;
    let text = Template::of("SELECT $1 FROM $2", &[&subquery.items, &subquery.from]);
    text.parse(|it| query(it)).map(Some)
}

fn has_columns(parser: &Parser) -> bool {
    let mut depth = 0;
    let mut inside = (1..).take_while(|at| {
        depth +=
            i32::from(parser.is(*at, &Token::LParen)) - i32::from(parser.is(*at, &Token::RParen));
        depth > 0 && !parser.is(*at, &Token::EOF)
    });
    inside
        .any(|at| is_any_word(parser.ahead(at), &["columns"]) && parser.is(at + 1, &Token::LParen))
}

fn too_complex(token: &TokenWithSpan) -> sqlparser::parser::ParserError {
    let hint = "Compute the values of PASSING in a subquery.";
    refusal(ParseErrorKind::TooComplex, "JSON_TABLE is too complex", hint, token)
}

fn string(text: String) -> Template {
    Template(vec![TokenWithSpan::wrap(Token::SingleQuotedString(text))])
}

/// Reads a path and its name, which has no use.
fn path(parser: &mut Parser) -> Parsing<Template> {
    if !super::is_string(&parser.ahead(0).token) {
        return parser.fail();
    }
    let path = Template(vec![parser.next_token()]);
    // Dumps of PostgreSQL may have a cast here.
    let _ = parser.consume_token(&Token::DoubleColon) && parser.eat("jsonpath");
    parser.after("as", Words::ident).map(|_| path)
}

fn level(parser: &mut Parser, own: Template) -> Parsing<Level> {
    let mut level = Level { path: own, columns: Vec::new(), nested: Vec::new() };
    parser.require("columns")?;
    parser.parenthesized(|parser| {
        parser.list(|parser| {
            if parser.eat("nested path")
                || super::is_string(&parser.ahead(1).token) && parser.eat("nested")
            {
                let path = path(parser)?;
                level.nested.push(crate::stack::with_stack(|| self::level(parser, path))?);
            } else {
                level.columns.push(column(parser)?);
            }
            Ok(())
        })
    })?;
    Ok(level)
}

fn column(parser: &mut Parser) -> Parsing<Column> {
    let name = fold_ident(&parser.ident()?);
    if parser.eat("for ordinality") {
        return Ok(Column { name, value: None });
    }
    let (start, _) = (parser.index(), parser.parse_data_type()?);
    let ty = Template((start..parser.index()).map(|at| parser.token_at(at).clone()).collect());
    let (tests_path, has_format) = (parser.eat("exists"), parser.eat("format json"));
    parser.eat("encoding utf8");
    let mut own = String::from("$.");
    let _ = cortex_shard_api::value::json::write_string(&mut own, &name);
    let path = parser.after("path", path)?.unwrap_or_else(|| string(own));
    let clauses = Template::until(parser, &[], true)?;
    let holds_json =
        ty.has(&["json", "jsonb", "array"]) || ty.0.iter().any(|it| it.token == Token::LBracket);
    let function = match tests_path {
        true => "JSON_EXISTS",
        false if has_format || holds_json || clauses.has(&["wrapper", "quotes"]) => "JSON_QUERY",
        false => "JSON_VALUE",
    };
    let clauses = Template::of("RETURNING $1 $2", &[&ty, &clauses]);
    Ok(Column { name, value: Some((function, path, clauses)) })
}

impl Subquery {
    /// Adds a function to FROM, and returns the name of its relation.
    fn add(&mut self, call: &str, parts: &[&Template], columns: &str) -> String {
        let name = format!("json_level_{}", self.n_relations);
        let [join, on] =
            if self.n_relations == 0 { ["", ""] } else { ["LEFT JOIN LATERAL", "ON true"] };
        self.from.append(&format!("{join} {call} AS {name} ({columns}) {on}"), parts);
        self.n_relations += 1;
        name
    }

    /// Joins the items of sibling paths in the document `parent`, and adds their columns.
    fn join(&mut self, parent: &Template, levels: &[Level], start: &TokenWithSpan) -> Parsing<()> {
        let (mut all, mut ends) = (Template::default(), vec!["0".to_owned()]);
        for (at, level) in levels.iter().enumerate() {
            let items = Template::of(
                "jsonb_path_query_array($1, $2, $3)",
                &[parent, &level.path, &self.variables],
            );
            all.append(if at == 0 { "$1" } else { "|| $1" }, &[&items]);
            if levels.len() > 1 {
                ends.push(
                    self.add("jsonb_array_length($1)", &[&all], "json_count") + ".json_count",
                );
            }
            if self.from.0.len() > TOKENS_MAX {
                return Err(too_complex(start));
            }
        }
        let row =
            self.add("jsonb_array_elements($1) WITH ORDINALITY", &[&all], "json_item, json_number");
        for (at, level) in levels.iter().enumerate() {
            let own = |value: String| match ends.get(at + 1) {
                Some(end) => format!(
                    "CASE WHEN {row}.json_number BETWEEN {} + 1 AND {end} THEN {value} END",
                    ends[at]
                ),
                None => value,
            };
            let item = Template::of(&own(format!("{row}.json_item")), &[]);
            for Column { name, value } in &level.columns {
                if self.names.contains(name) {
                    return Err(syntax(
                        &format!("duplicate JSON_TABLE column or path name: {name}"),
                        start,
                    ));
                } else if self.items.0.len() > TOKENS_MAX {
                    return Err(too_complex(start));
                }
                let (comma, alias) =
                    (if self.names.is_empty() { "" } else { "," }, quote_identifier(name));
                match value {
                    Some((function, path, clauses)) => self.items.append(
                        &format!("{comma} {function}($1, $2 $3 $4) AS {alias}"),
                        &[&item, path, &self.passing, clauses],
                    ),
                    None => {
                        let number = own(format!("{row}.json_number - {}", ends[at]));
                        self.items
                            .append(&format!("{comma} CAST({number} AS integer) AS {alias}"), &[]);
                    }
                }
                self.names.push(name.clone());
            }
            if !level.nested.is_empty() {
                crate::stack::with_stack(|| self.join(&item, &level.nested, start))?;
            }
        }
        Ok(())
    }
}
