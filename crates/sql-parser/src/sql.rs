//! Parses an SQL string into statements.
//!
//! The first word selects the grammar: `utility`, `copy`, `ddl` or `grammar`. `bounds` checks the
//! tokens before any recursive code reads them.

use std::sync::Arc;

use cortex_shard_api::ValueErrorKind;
use sqlparser::{
    ast::{DataType, Expr, Query, Statement},
    parser::{Parser, ParserError},
    tokenizer::{Token, TokenWithSpan},
};

use super::{
    ast::{Ast, Parsed},
    bounds, copy, grammar, lexing, select_into, utility,
};
use crate::{
    ParseError, ParseErrorKind,
    ddl::{DdlCommand, cursor::Cursor, is_ddl, parse_ddl},
    missing_syntax,
    positions::{byte_offset, char_position, near, syntax_error},
    tokens::{is_significant, lenient_tokens, parser, stored_tokens},
};

pub use crate::tokens::tokenize;

/// Statements in one simple query.
const STATEMENTS_MAX: usize = 10_000;

/// Parses every statement of an SQL string. Returns none for only whitespace and comments.
pub fn parse_statements(sql: &str) -> Result<Vec<Parsed>, ParseError> {
    let tokens = tokenize(sql)?;
    let mut body = ::cortexql::AtomicBody::default();
    let pieces: Vec<&[TokenWithSpan]> = tokens
        .split(|token| match &token.token {
            Token::Word(word) if word.quote_style.is_none() => {
                body.read(&word.value);
                false
            }
            Token::SemiColon => body.ends_statement(),
            _ => false,
        })
        .filter(|piece| piece.iter().any(|token| is_significant(&token.token)))
        .collect();
    if pieces.len() > STATEMENTS_MAX {
        return Err(ParseError::new(
            ParseErrorKind::Value(ValueErrorKind::LimitExceeded),
            format!("a query text may hold at most {STATEMENTS_MAX} statements"),
        ));
    }
    if let [piece] = pieces[..] {
        let text: Arc<str> = sql.into();
        let ast = parse_tokens(&text, piece.to_vec())?;
        return Ok(vec![Parsed { sql: text, offset: 0, ast: Arc::new(ast) }]);
    }
    pieces.into_iter().map(|piece| parse_piece(sql, piece)).collect()
}

/// One of several statements: its text is cut out and read again, so that positions count from its
/// own start.
fn parse_piece(sql: &str, piece: &[TokenWithSpan]) -> Result<Parsed, ParseError> {
    let first = piece.iter().find(|token| is_significant(&token.token));
    let start = first.map_or(0, |token| byte_offset(sql, token.span.start));
    let end = piece.last().map_or(sql.len(), |token| byte_offset(sql, token.span.end));
    let text: Arc<str> = sql.get(start..end).unwrap_or_default().into();
    let offset = sql.get(..start).unwrap_or_default().chars().count();
    let ast = parse_text(&text).map_err(|error| error.shifted(offset))?;
    Ok(Parsed { sql: text, offset, ast: Arc::new(ast) })
}

/// The one statement of a text that is SQL.
pub(super) fn parse_text(sql: &str) -> Result<Ast, ParseError> {
    parse_tokens(sql, tokenize(sql)?)
}

/// Rejects invalid tokens. `tokenize` cannot do that, because PREPARE may hold CortexQL.
fn check_tokens(sql: &str, tokens: &[TokenWithSpan]) -> Result<(), ParseError> {
    let Some((span, message)) = lexing::first_invalid(tokens) else { return Ok(()) };
    let text = sql.get(byte_offset(sql, span.start)..byte_offset(sql, span.end));
    let message = format!("{message} at or near \"{}\"", text.unwrap_or_default());
    Err(ParseError::new(ParseErrorKind::Syntax, message).at(char_position(sql, span.start)))
}

/// Parses the tokens of exactly one statement.
pub(super) fn parse_tokens(sql: &str, tokens: Vec<TokenWithSpan>) -> Result<Ast, ParseError> {
    bounds::check(sql, &tokens)?;
    parse_by_first_word(sql, tokens).map_err(|error| missing_syntax::explain(sql, error))
}

fn parse_by_first_word(sql: &str, tokens: Vec<TokenWithSpan>) -> Result<Ast, ParseError> {
    if let Some(ast) = utility::parse(sql, &tokens)? {
        return Ok(ast);
    }
    if let Some(copy) = copy::parse(sql, &tokens)? {
        return Ok(Ast::Copy(Box::new(copy)));
    }
    check_tokens(sql, &tokens)?;
    let first = tokens.iter().find_map(|token| match &token.token {
        Token::Word(word) => Some(word.value.as_str()),
        _ => None,
    });
    if first.is_some_and(is_ddl) {
        return Ok(Ast::Ddl(Box::new(ddl_from_tokens(sql, tokens)?)));
    }
    let tokens: Vec<_> = tokens.into_iter().filter(|token| is_significant(&token.token)).collect();
    if let Some(tokens) = select_into::as_create_table(&tokens) {
        return Ok(Ast::Ddl(Box::new(ddl_from_tokens(sql, tokens)?)));
    }
    Ok(Ast::Sql(Box::new(statement_from_tokens(sql, tokens)?)))
}

/// Applies a grammar rule that must consume all tokens.
fn parse_all<T>(
    sql: &str,
    tokens: Vec<TokenWithSpan>,
    rule: impl FnOnce(&mut Parser<'_>) -> Result<T, ParserError>,
) -> Result<T, ParseError> {
    let mut parser = parser(tokens);
    let tree = rule(&mut parser).map_err(|error| syntax_error(sql, &error))?;
    let rest = parser.peek_token_ref();
    if rest.token != Token::EOF {
        return Err(near(sql, rest));
    }
    Ok(tree)
}

/// Parses a schema change from tokens whose spans refer to `sql`.
pub fn ddl_from_tokens(sql: &str, tokens: Vec<TokenWithSpan>) -> Result<DdlCommand, ParseError> {
    parse_ddl(&mut parser(tokens), sql)
}

/// Parses a query or a write from generated tokens whose spans refer to `sql`.
pub fn statement_from_tokens(
    sql: &str,
    tokens: Vec<TokenWithSpan>,
) -> Result<Statement, ParseError> {
    parse_all(sql, tokens, grammar::statement)
}

/// Parses one scalar expression from tokens, such as an argument of EXECUTE.
pub(super) fn parse_expression(sql: &str, tokens: Vec<TokenWithSpan>) -> Result<Expr, ParseError> {
    check_tokens(sql, &tokens)?;
    parse_all(sql, tokens, |parser| parser.parse_expr())
}

/// Parses an SQL string that holds one expression.
pub fn parse_expr(sql: &str) -> Result<Expr, ParseError> {
    let tokens = tokenize(sql)?;
    bounds::check(sql, &tokens)?;
    parse_expression(sql, tokens)
}

/// Parses an SQL string that holds one query.
pub fn parse_query(sql: &str) -> Result<Box<Query>, ParseError> {
    let tokens = tokenize(sql)?;
    bounds::check(sql, &tokens)?;
    check_tokens(sql, &tokens)?;
    parse_all(sql, tokens, grammar::query)
}

/// Parses the stored text of a view, which an earlier release may have written.
pub fn parse_stored_query(sql: &str) -> Result<Box<Query>, ParseError> {
    // Earlier releases accepted syntax of other dialects, such as JOIN without ON.
    parse_all(sql, stored_tokens(sql)?, grammar::query).or_else(|error| {
        let mut tokens = stored_tokens(sql)?;
        tokens.insert(0, TokenWithSpan::wrap(Token::Placeholder(crate::marks::LEGACY.to_owned())));
        let query = parse_all(sql, tokens, |parser| {
            parser.advance_token();
            grammar::query(parser)
        });
        query.map_err(|_| error)
    })
}

/// Parses one CREATE VIEW or CREATE MATERIALIZED VIEW with the grammar of earlier releases, whose
/// dumps have the text of a view as it was written. Returns `None` for any other SQL string.
pub fn parse_dumped_view(sql: &str) -> Option<Parsed> {
    let mut tokens = lenient_tokens(sql).ok()?;
    bounds::check(sql, &tokens).ok()?;
    tokens.insert(0, TokenWithSpan::wrap(Token::Placeholder(crate::marks::LEGACY.to_owned())));
    let mut parser = parser(tokens);
    parser.advance_token();
    let command = parse_ddl(&mut parser, sql).ok()?;
    while parser.consume_token(&Token::SemiColon) {}
    let is_view = matches!(command.tag(), "CREATE VIEW" | "CREATE MATERIALIZED VIEW");
    (is_view && parser.peek_token_ref().token == Token::EOF).then(|| Parsed {
        sql: sql.into(),
        offset: 0,
        ast: Arc::new(Ast::Ddl(Box::new(command))),
    })
}

/// Parses a stored expression, which an earlier release may have written.
pub fn parse_stored_expr(sql: &str) -> Result<Expr, ParseError> {
    parser(stored_tokens(sql)?).parse_expr().map_err(|error| syntax_error(sql, &error))
}

/// Parses a type name, such as that of a parameter of PREPARE.
pub fn parse_type(text: &str) -> Result<DataType, ParseError> {
    parse_all(text, tokenize(text)?, |parser| parser.parse_data_type())
}

/// Applies a rule of the DDL grammar to an SQL string, such as the value of a storage parameter.
pub fn parse_fragment<T>(
    text: &str,
    rule: impl FnOnce(&mut Cursor<'_, '_>) -> Result<T, ParseError>,
) -> Result<T, ParseError> {
    let mut parser = parser(tokenize(text)?);
    let mut cursor = Cursor::new(&mut parser, text);
    let value = rule(&mut cursor)?;
    cursor.expect_end()?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::{parse_statements as parse, *};
    use crate::CopyFormat;

    fn error(sql: &str) -> (String, Option<usize>) {
        let error = parse(sql).expect_err("must not parse");
        (error.message.clone(), error.position)
    }

    #[test]
    fn statements_are_split_with_their_offsets() {
        let parsed = parse("select 1; ; select 'a;b' ;").expect("parses");
        let texts: Vec<(&str, usize)> = parsed.iter().map(|it| (&*it.sql, it.offset)).collect();
        assert_eq!(texts, [("select 1", 0), ("select 'a;b' ", 12)]);
        assert!(parse(" -- nothing\n").expect("parses").is_empty());
    }

    #[test]
    fn syntax_errors_point_at_the_word() {
        assert_eq!(error("selec 1").0, "syntax error at or near \"selec\"");
        assert_eq!(
            error("select 1; select a from t where )"),
            ("syntax error at or near \")\"".to_owned(), Some(33))
        );
        assert_eq!(error("select * from").0, "syntax error at end of input");
        assert_eq!(error("select 'x"), ("unterminated quoted string".to_owned(), Some(8)));
    }

    #[test]
    fn tokens_are_postgresqls() {
        let select = |sql: &str| match &*parse(sql).expect(sql)[0].ast {
            Ast::Sql(statement) => crate::print_statement(statement),
            other => panic!("{other:?}"),
        };
        assert_eq!(select("select a>=-1, b<>-c, 2*-3"), "SELECT a >= -1, b <> -c, 2 * -3");
        assert_eq!(select("select 'a' -- b\n 'c'"), "SELECT 'ac'");
        assert_eq!(error("select a, 'b' 'c'"), (near_message("'c'"), Some(15)));
        assert_eq!(error("select 1 as 'b'"), (near_message("'b'"), Some(13)));
        assert_eq!(error("select 1 < 2 < 3"), (near_message("<"), Some(14)));
    }

    fn near_message(word: &str) -> String {
        format!("syntax error at or near \"{word}\"")
    }

    /// Calls inside calls are read once, not twice for each level.
    #[test]
    fn nested_calls_are_read_in_linear_time() {
        let nested = format!("select {}1{}", "abs(".repeat(200), ")".repeat(200));
        assert!(parse(&nested).is_ok());
    }

    #[test]
    fn hostile_depth_is_refused_before_recursion() {
        let nested = format!("select {}1{}", "(".repeat(5_000), ")".repeat(5_000));
        assert_eq!(error(&nested).0, "statement is too complex");
        let chain = format!("select 1{}", " or 1".repeat(50_000));
        assert_eq!(error(&chain).0, "statement is too complex");
        for link in
            [" collate \"C\"", " at time zone 'UTC'", " notnull", " and a", " between 1 and 2"]
        {
            let chain = format!("select a{}", link.repeat(20_000));
            assert_eq!(error(&chain).0, "statement is too complex");
        }
        let list = format!("select 1 in (1{})", ",1".repeat(50_000));
        assert!(parse(&list).is_ok());
    }

    /// Django's `bulk_update`.
    #[test]
    fn quoted_names_are_no_operators() {
        let branches = r#" when ("t"."id" = 1) then 'a'"#.repeat(1_900);
        assert!(parse(&format!("update t set v = case{branches} end")).is_ok());
    }

    #[test]
    fn copy_takes_both_option_syntaxes() {
        for sql in [
            "copy t (a, b) from stdin with (format csv, header, null 'x')",
            "copy t (a, b) from stdin csv header null as 'x'",
            "COPY public.t(a, b) FROM STDIN WITH CSV HEADER NULL 'x'",
        ] {
            let parsed = parse(sql).expect("parses");
            let Ast::Copy(copy) = &*parsed[0].ast else { panic!("not COPY") };
            assert!(copy.options.header && copy.options.null.as_deref() == Some("x"));
            assert_eq!(copy.options.format, CopyFormat::Csv);
        }
        assert_eq!(
            error("copy t from '/etc/passwd'").0,
            "COPY from or to files and programs of the server is not allowed"
        );
    }
}
