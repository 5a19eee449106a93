//! The dialect for sqlparser: its PostgreSQL dialect with PostgreSQL's operator precedence.
//!
//! It defines precedence, the non-associative operators, and the infix forms that sqlparser reads
//! differently or not at all: COLLATE after any expression, BETWEEN SYMMETRIC, ISNULL, `LIKE ANY
//! (...)` and `type 'literal'` of every type. All SQL is parsed with this dialect, so a stored view
//! keeps the meaning of its statement.
//!
//! The order is that of PostgreSQL's `gram.y`, loosest first:
//!
//! ```text
//! OR · AND · NOT · IS* · < > = <= >= <>* · BETWEEN IN LIKE SIMILAR* · other operators · + - · * / % · ^ · AT TIME ZONE
//!  · COLLATE · sign · [ ] · :: · .                                     (* does not chain: `1 < 2 < 3` is an error)
//! ```

use std::any::TypeId;

use sqlparser::{
    ast::{
        BinaryOperator, CastKind, DataType, Expr, FunctionArg, Ident, IntervalFields,
        TrimWhereField, TypeModifier, TypedString, UnaryOperator,
    },
    dialect::{Dialect, PostgreSqlDialect, Precedence},
    keywords::Keyword,
    parser::{Parser, ParserError},
    tokenizer::{Token, TokenWithSpan},
};

use crate::grammar::{
    call_of,
    operand::{self, is_quantifier, quantified, typed_literal},
    plain, unexpected,
};

/// Below every operator.
const NONE: u8 = 0;

const NOT: u8 = 30;
const IS: u8 = 40;
const COMPARISON: u8 = 50;
pub(crate) const MEMBERSHIP: u8 = 60;
const OPERATOR: u8 = 70;

/// A sign binds tighter than `^`, AT TIME ZONE and COLLATE, looser than a subscript or a cast.
const SIGN: u8 = 125;

/// PostgreSQL 15's SQL.
#[derive(Clone, Copy, Debug, Default)]
pub struct CortexDialect;

const BASE: PostgreSqlDialect = PostgreSqlDialect {};

macro_rules! as_postgres {
    ($($property:ident),* $(,)?) => {
        $(fn $property(&self) -> bool { BASE.$property() })*
    };
}

impl Dialect for CortexDialect {
    fn dialect(&self) -> TypeId {
        BASE.dialect()
    }

    fn identifier_quote_style(&self, identifier: &str) -> Option<char> {
        BASE.identifier_quote_style(identifier)
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        BASE.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        BASE.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        BASE.is_identifier_part(ch)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        BASE.is_reserved_for_identifier(keyword)
    }

    fn is_custom_operator_part(&self, ch: char) -> bool {
        BASE.is_custom_operator_part(ch)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        BASE.prec_value(precedence)
    }

    // Without two of sqlparser's own: `supports_named_fn_args_with_expr_name` reads every argument twice, which is exponential
    // in the depth of calls, and `..._with_colon_operator` is for json_object of PostgreSQL 16.
    as_postgres! {
        supports_filter_during_aggregation,
        supports_group_by_expr,
        allow_extract_custom,
        allow_extract_single_quotes,
        supports_create_index_with_clause,
        supports_explain_with_utility_options,
        supports_listen_notify,
        supports_comment_on,
        supports_bitwise_shift_operators,
        supports_load_extension,
        supports_empty_projections,
        supports_nested_comments,
        supports_string_escape_constant,
        supports_numeric_literal_underscores,
        supports_array_typedef_with_brackets,
        supports_geometric_types,
        supports_set_names,
        supports_alter_column_type_using,
        supports_interval_options,
        supports_insert_table_alias,
        supports_create_table_like_parenthesized,
        supports_select_wildcard_with_alias,
        supports_comma_separated_trim,
        supports_xml_expressions,
        supports_comment_optimizer_hint,
        supports_tilde_like_match_operator,
        supports_non_decimal_integer_literals,
    }

    fn supports_named_fn_args_with_assignment_operator(&self) -> bool {
        true
    }

    /// Words that need AS to name a column; all others may stand alone, as `SELECT 1 value`.
    fn is_column_alias(&self, keyword: &Keyword, _parser: &mut Parser) -> bool {
        !matches!(
            keyword,
            Keyword::ARRAY
                | Keyword::AS
                | Keyword::CHAR
                | Keyword::CHARACTER
                | Keyword::CREATE
                | Keyword::DAY
                | Keyword::EXCEPT
                | Keyword::FETCH
                | Keyword::FILTER
                | Keyword::FOR
                | Keyword::FROM
                | Keyword::GRANT
                | Keyword::GROUP
                | Keyword::HAVING
                | Keyword::HOUR
                | Keyword::INTERSECT
                | Keyword::INTO
                | Keyword::LIMIT
                | Keyword::MINUTE
                | Keyword::MONTH
                | Keyword::NOTNULL
                | Keyword::OFFSET
                | Keyword::ON
                | Keyword::ORDER
                | Keyword::OVER
                | Keyword::OVERLAPS
                | Keyword::PRECISION
                | Keyword::RETURNING
                | Keyword::SECOND
                | Keyword::TO
                | Keyword::UNION
                | Keyword::VARYING
                | Keyword::WHERE
                | Keyword::WINDOW
                | Keyword::WITH
                | Keyword::WITHIN
                | Keyword::WITHOUT
                | Keyword::YEAR
        )
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        cortex_limits::poll();
        let token = parser.peek_token_ref();
        let precedence = match &token.token {
            // A string cannot continue an expression; sqlparser would read it as an alias.
            Token::SingleQuotedString(_)
            | Token::EscapedStringLiteral(_)
            | Token::DollarQuotedString(_)
            | Token::NationalStringLiteral(_)
            | Token::UnicodeStringLiteral(_) => return Some(Err(unexpected(token))),
            Token::Word(word) if word.quote_style.is_some() => NONE,
            Token::Word(word) => match word.keyword {
                Keyword::NOT => match &parser.peek_nth_token_ref(1).token {
                    Token::Word(next) if is_membership(next.keyword) => MEMBERSHIP,
                    _ => NONE,
                },
                Keyword::NOTNULL => IS,
                // `substring(text SIMILAR pattern ESCAPE escape)`
                Keyword::SIMILAR if !is_keyword(parser.peek_nth_token_ref(1), Keyword::TO) => NONE,
                Keyword::OVERLAPS => SIGN,
                Keyword::OPERATOR => OPERATOR,
                // Operators of other dialects, names here.
                Keyword::XOR
                | Keyword::DIV
                | Keyword::RLIKE
                | Keyword::REGEXP
                | Keyword::MATCH
                | Keyword::GLOB
                | Keyword::MEMBER => NONE,
                _ if is_word(token, "isnull") => IS,
                _ => return BASE.get_next_precedence(parser),
            },
            Token::Tilde
            | Token::TildeAsterisk
            | Token::ExclamationMarkTilde
            | Token::ExclamationMarkTildeAsterisk
            | Token::DoubleTilde
            | Token::DoubleTildeAsterisk
            | Token::ExclamationMarkDoubleTilde
            | Token::ExclamationMarkDoubleTildeAsterisk
            | Token::DoubleEq
            | Token::TwoWayArrow
            | Token::Spaceship => OPERATOR,
            Token::Lt if is_taxicab(parser) => OPERATOR,
            // `name := value` and the factorial that PostgreSQL 14 dropped.
            Token::Assignment | Token::ExclamationMark => NONE,
            // It ends the key in JSON_OBJECT, or a bound of a slice.
            Token::Colon => NONE,
            _ => return BASE.get_next_precedence(parser),
        };
        Some(Ok(precedence))
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        let token = parser.peek_token_ref();
        let (op, precedence) = match &token.token {
            Token::Minus => (UnaryOperator::Minus, SIGN),
            Token::Plus => (UnaryOperator::Plus, SIGN),
            Token::Tilde => (UnaryOperator::BitwiseNot, OPERATOR),
            Token::AtSign => (UnaryOperator::PGAbs, OPERATOR),
            Token::PGSquareRoot => (UnaryOperator::PGSquareRoot, OPERATOR),
            Token::PGCubeRoot => (UnaryOperator::PGCubeRoot, OPERATOR),
            Token::DoubleExclamationMark => (UnaryOperator::PGPrefixFactorial, OPERATOR),
            Token::Word(word) if word.quote_style.is_none() && word.keyword == Keyword::NOT => {
                (UnaryOperator::Not, NOT)
            }
            Token::Word(_) => {
                let special = if is_word(token, "interval") {
                    interval_literal(parser)
                } else if is_word(token, "trim") {
                    trim_of_blanks(parser)
                } else if is_word(token, "collation")
                    && is_keyword(parser.peek_nth_token_ref(1), Keyword::FOR)
                {
                    Some(parse_collation_for(parser))
                } else {
                    None
                };
                return special.or_else(|| operand::word(parser));
            }
            // An hstore operator. sqlparser has no node for it, so it becomes a call of its
            // function.
            Token::CustomBinaryOperator(name) if matches!(name.as_str(), "%%" | "%#") => {
                let function = if name == "%%" { "hstore_to_array" } else { "hstore_to_matrix" };
                parser.advance_token();
                let operand = parser.parse_subexpr(OPERATOR);
                return Some(operand.map(|expr| call(function, [expr])));
            }
            Token::LParen => return Some(operand::parenthesis(parser)),
            Token::Placeholder(_) => return operand::parameter_fields(parser).map(Ok),
            _ => return None,
        };
        parser.advance_token();
        Some(
            parser.parse_subexpr(precedence).map(|expr| Expr::UnaryOp { op, expr: Box::new(expr) }),
        )
    }

    fn parse_infix(
        &self,
        parser: &mut Parser,
        left: &Expr,
        precedence: u8,
    ) -> Option<Result<Expr, ParserError>> {
        if precedence == open_level(left) {
            return Some(Err(unexpected(parser.peek_token_ref())));
        }
        let token = parser.peek_token_ref();
        match &token.token {
            other if !matches!(other, Token::Word(_)) && is_quantifier(parser, 1) => {
                Some(operand::quantified_operator(parser, left))
            }
            Token::DoubleEq => Some(custom_operator(parser, left, "==")),
            Token::Lt if is_taxicab(parser) => {
                parser.advance_token();
                parser.advance_token();
                Some(custom_operator(parser, left, "<+>"))
            }
            Token::Word(word) if word.quote_style.is_none() => match word.keyword {
                Keyword::AND => operand::long_chain(parser, left, &BinaryOperator::And, precedence),
                Keyword::OR => operand::long_chain(parser, left, &BinaryOperator::Or, precedence),
                Keyword::OVERLAPS => Some(operand::overlaps(parser, left)),
                Keyword::IS => parse_is_distinct(parser, left)
                    .or_else(|| crate::grammar::sql_json::is_json(parser, left)),
                Keyword::COLLATE => Some(parse_collate(parser, left)),
                Keyword::OPERATOR => parse_quantified_operator(parser, left),
                Keyword::NOT
                | Keyword::IN
                | Keyword::BETWEEN
                | Keyword::LIKE
                | Keyword::ILIKE
                | Keyword::SIMILAR => parse_membership(parser, left),
                Keyword::NOTNULL => {
                    parser.advance_token();
                    Some(Ok(Expr::IsNotNull(Box::new(left.clone()))))
                }
                _ if is_word(token, "isnull") => {
                    parser.advance_token();
                    Some(Ok(Expr::IsNull(Box::new(left.clone()))))
                }
                _ => None,
            },
            _ => None,
        }
    }
}

/// Returns the precedence of a non-associative operator whose right operand ends the expression. No
/// second such operator may follow. An expression that ends with a parenthesis (`x IN (...)`) or a
/// keyword (`x IS NULL`) may continue.
fn open_level(expr: &Expr) -> u8 {
    match expr {
        Expr::BinaryOp {
            op:
                BinaryOperator::Eq
                | BinaryOperator::NotEq
                | BinaryOperator::Lt
                | BinaryOperator::LtEq
                | BinaryOperator::Gt
                | BinaryOperator::GtEq,
            ..
        } => COMPARISON,
        Expr::IsDistinctFrom(..) | Expr::IsNotDistinctFrom(..) => IS,
        Expr::Between { .. } | Expr::Like { .. } | Expr::ILike { .. } | Expr::SimilarTo { .. } => {
            MEMBERSHIP
        }
        // No operator has this level.
        _ => u8::MAX,
    }
}

fn is_membership(keyword: Keyword) -> bool {
    matches!(
        keyword,
        Keyword::IN | Keyword::BETWEEN | Keyword::LIKE | Keyword::ILIKE | Keyword::SIMILAR
    )
}

fn is_keyword(token: &TokenWithSpan, keyword: Keyword) -> bool {
    matches!(&token.token, Token::Word(word) if word.quote_style.is_none() && word.keyword == keyword)
}

/// Whether a token is this word, unquoted, in any case.
pub fn is_word(token: &TokenWithSpan, word: &str) -> bool {
    matches!(&token.token, Token::Word(found) if found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word))
}

/// Returns the text of a type modifier, without the quotes of a string.
#[doc(hidden)]
pub fn modifier_text(modifier: &TypeModifier) -> String {
    match modifier {
        TypeModifier::Identifier(name) => name.to_string(),
        TypeModifier::Number(text, _) | TypeModifier::String(text) => text.clone(),
    }
}

/// `TRIM([BOTH | LEADING | TRAILING] FROM x [, characters])`; with the characters in front it is sqlparser's.
fn trim_of_blanks(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    let sides = [
        (Keyword::BOTH, TrimWhereField::Both),
        (Keyword::LEADING, TrimWhereField::Leading),
        (Keyword::TRAILING, TrimWhereField::Trailing),
    ];
    let side = sides.into_iter().find(|(side, _)| is_keyword(parser.peek_nth_token_ref(2), *side));
    let (from, side) = side.map_or((2, TrimWhereField::Both), |(_, side)| (3, side));
    if parser.peek_nth_token_ref(1).token != Token::LParen
        || !is_keyword(parser.peek_nth_token_ref(from), Keyword::FROM)
    {
        return None;
    }
    (0..=from).for_each(|_| parser.advance_token());
    Some(parser.parse_expr().and_then(|text| {
        let characters = parser.consume_token(&Token::Comma).then(|| parser.parse_expr());
        let trim_what = characters.transpose()?.map(Box::new);
        parser.expect_token(&Token::RParen)?;
        Ok(Expr::Trim {
            expr: Box::new(text),
            trim_where: Some(side),
            trim_what,
            trim_characters: None,
        })
    }))
}

/// `INTERVAL '1' DAY`, `INTERVAL '1-2' YEAR TO MONTH`, `INTERVAL(3) '1.2345'`. Words that are no fields name the column:
/// `INTERVAL '5' days` are seconds.
fn interval_literal(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    use IntervalFields::*;
    use Keyword::{DAY, HOUR, MINUTE, MONTH, SECOND, TO, YEAR};
    /// Longer ones first.
    const FIELDS: [(&[Keyword], IntervalFields); 13] = [
        (&[YEAR, TO, MONTH], YearToMonth),
        (&[DAY, TO, HOUR], DayToHour),
        (&[DAY, TO, MINUTE], DayToMinute),
        (&[DAY, TO, SECOND], DayToSecond),
        (&[HOUR, TO, MINUTE], HourToMinute),
        (&[HOUR, TO, SECOND], HourToSecond),
        (&[MINUTE, TO, SECOND], MinuteToSecond),
        (&[YEAR], Year),
        (&[MONTH], Month),
        (&[DAY], Day),
        (&[HOUR], Hour),
        (&[MINUTE], Minute),
        (&[SECOND], Second),
    ];
    let token = |n: usize| &parser.peek_nth_token_ref(n).token;
    match (token(1), token(2), token(3), token(4)) {
        (Token::SingleQuotedString(_), ..) => {}
        (Token::Number(..) | Token::Placeholder(_), ..) => {
            parser.advance_token();
            return Some(parser.parse_interval());
        }
        (Token::LParen, Token::Number(..), Token::RParen, Token::SingleQuotedString(_)) => {
            return Some(typed_literal(parser));
        }
        _ => return None,
    }
    parser.advance_token();
    Some(parser.parse_value().and_then(|value| {
        let fields = FIELDS.iter().find(|(words, _)| parser.parse_keywords(words));
        let fields = fields.map(|(_, fields)| *fields);
        let has_seconds = fields.is_some_and(|it| it.to_string().ends_with("SECOND"));
        let precision = if has_seconds { parser.parse_optional_precision()? } else { None };
        let data_type = DataType::Interval { fields, precision };
        if fields.is_none() {
            return Ok(Expr::TypedString(TypedString {
                data_type,
                value,
                uses_odbc_syntax: false,
            }));
        }
        // Views and defaults are stored as the syntax tree prints. It would put fields in front of the text, where they are
        // not read again.
        let (kind, expr) = (CastKind::Cast, Box::new(Expr::Value(value)));
        Ok(Expr::Cast { kind, expr, data_type, format: None })
    }))
}

/// Whether pgvector's `<+>` comes next, which sqlparser reads as three operators.
fn is_taxicab(parser: &Parser) -> bool {
    let [first, second, third] = [0, 1, 2].map(|n| parser.peek_nth_token_ref(n));
    (&first.token, &second.token, &third.token) == (&Token::Lt, &Token::Plus, &Token::Gt)
        && first.span.end == second.span.start
        && second.span.end == third.span.start
}

fn custom_operator(parser: &mut Parser, left: &Expr, name: &str) -> Result<Expr, ParserError> {
    parser.advance_token();
    let right = parser.parse_subexpr(OPERATOR)?;
    let op = BinaryOperator::Custom(name.to_owned());
    Ok(Expr::BinaryOp { left: Box::new(left.clone()), op, right: Box::new(right) })
}

/// `left IS [NOT] DISTINCT FROM right`; the other forms of IS have no right side and are sqlparser's.
fn parse_is_distinct(parser: &mut Parser, left: &Expr) -> Option<Result<Expr, ParserError>> {
    let negated =
        parser.parse_keywords(&[Keyword::IS, Keyword::NOT, Keyword::DISTINCT, Keyword::FROM]);
    if !negated && !parser.parse_keywords(&[Keyword::IS, Keyword::DISTINCT, Keyword::FROM]) {
        return None;
    }
    let form = if negated { Expr::IsNotDistinctFrom } else { Expr::IsDistinctFrom };
    Some(parser.parse_subexpr(IS).map(|right| form(Box::new(left.clone()), Box::new(right))))
}

/// `COLLATION FOR (x)`
fn parse_collation_for(parser: &mut Parser) -> Result<Expr, ParserError> {
    parser.advance_token();
    parser.advance_token();
    parser.expect_token(&Token::LParen)?;
    let operand = parser.parse_expr()?;
    parser.expect_token(&Token::RParen)?;
    // The schema excludes a user's function of this name.
    let name = Vec::from(["pg_catalog", "pg_collation_for"].map(Ident::new));
    Ok(plain(name.into(), vec![FunctionArg::Unnamed(operand.into())]))
}

fn parse_collate(parser: &mut Parser, left: &Expr) -> Result<Expr, ParserError> {
    parser.advance_token();
    let collation = parser.parse_object_name(false)?;
    Ok(Expr::Collate { expr: Box::new(left.clone()), collation })
}

/// Reads IN, BETWEEN, LIKE, ILIKE and SIMILAR TO.
fn parse_membership(parser: &mut Parser, left: &Expr) -> Option<Result<Expr, ParserError>> {
    let word = |n: usize| match &parser.peek_nth_token_ref(n).token {
        Token::Word(word) if word.quote_style.is_none() => word.keyword,
        _ => Keyword::NoKeyword,
    };
    let negated = word(0) == Keyword::NOT;
    let at = usize::from(negated);
    let kind = word(at);
    if !is_membership(kind) {
        return None;
    }
    (0..=at).for_each(|_| parser.advance_token());
    let op = match (kind, negated) {
        (Keyword::IN, _) => return Some(operand::in_list(parser, left, negated)),
        (Keyword::BETWEEN, _) => return Some(parse_between(parser, left, negated)),
        (Keyword::LIKE, false) => BinaryOperator::PGLikeMatch,
        (Keyword::LIKE, true) => BinaryOperator::PGNotLikeMatch,
        (Keyword::ILIKE, false) => BinaryOperator::PGILikeMatch,
        (Keyword::ILIKE, true) => BinaryOperator::PGNotILikeMatch,
        _ => return Some(parse_like(parser, left, kind, negated)),
    };
    if !is_quantifier(parser, 0) {
        return Some(parse_like(parser, left, kind, negated));
    }
    Some(quantified(parser, left, op))
}

/// Parses the pattern after LIKE, ILIKE or SIMILAR, and its ESCAPE, which may be any expression.
fn parse_like(
    parser: &mut Parser,
    left: &Expr,
    kind: Keyword,
    negated: bool,
) -> Result<Expr, ParserError> {
    if kind == Keyword::SIMILAR {
        parser.expect_keyword_is(Keyword::TO)?;
    }
    let mut pattern = Box::new(parser.parse_subexpr(MEMBERSHIP)?);
    let mut escape_char = None;
    if parser.parse_keyword(Keyword::ESCAPE) {
        match parser.parse_subexpr(MEMBERSHIP)? {
            // PostgreSQL's grammar makes this call, and its views show it.
            escape if kind != Keyword::SIMILAR && !matches!(escape, Expr::Value(_)) => {
                *pattern = call("like_escape", [*pattern, escape]);
            }
            escape => escape_char = Some(Box::new(escape)),
        }
    }
    let expr = Box::new(left.clone());
    Ok(match kind {
        Keyword::LIKE => Expr::Like { negated, any: false, expr, pattern, escape_char },
        Keyword::ILIKE => Expr::ILike { negated, any: false, expr, pattern, escape_char },
        _ => Expr::SimilarTo { negated, expr, pattern, escape_char },
    })
}

fn call<const N: usize>(name: &str, args: [Expr; N]) -> Expr {
    call_of(Ident::new(name), args)
}

/// `left OPERATOR(pg_catalog.=) ANY (...)`; without a quantifier it is sqlparser's.
fn parse_quantified_operator(
    parser: &mut Parser,
    left: &Expr,
) -> Option<Result<Expr, ParserError>> {
    // Matches the word, the parentheses, and the schema-qualified operator between them.
    let is_end = |place: &usize| parser.peek_nth_token_ref(*place).token == Token::RParen;
    let end = [3, 5].into_iter().find(is_end)?;
    if !is_quantifier(parser, end + 1) {
        return None;
    }
    let name = parser.peek_nth_token_ref(end - 1).token.to_string();
    (0..=end).for_each(|_| parser.advance_token());
    let operator = BinaryOperator::PGCustomBinaryOperator(vec![name]);
    Some(quantified(parser, left, operator))
}

/// After BETWEEN. The lower bound ends at AND, so comparisons in it need no parentheses; IS NULL, IN and the like do.
fn parse_between(parser: &mut Parser, left: &Expr, negated: bool) -> Result<Expr, ParserError> {
    let symmetric = parser.parse_keyword(Keyword::SYMMETRIC);
    if !symmetric {
        let _ = parser.parse_keyword(Keyword::ASYMMETRIC);
    }
    let start = parser.peek_token_ref().clone();
    let low = parser.parse_subexpr(NOT)?;
    if !is_restricted(&low) {
        return Err(unexpected(&start));
    }
    parser.expect_keyword_is(Keyword::AND)?;
    let high = parser.parse_subexpr(MEMBERSHIP)?;
    let between = |low: &Expr, high: &Expr| Expr::Between {
        expr: Box::new(left.clone()),
        negated,
        low: Box::new(low.clone()),
        high: Box::new(high.clone()),
    };
    if !symmetric {
        return Ok(between(&low, &high));
    }
    let op = if negated { BinaryOperator::And } else { BinaryOperator::Or };
    Ok(Expr::Nested(Box::new(Expr::BinaryOp {
        left: Box::new(between(&low, &high)),
        op,
        right: Box::new(between(&high, &low)),
    })))
}

/// Whether an expression is what the grammar calls `b_expr`, outside of parentheses.
fn is_restricted(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryOp { left, op, right } => {
            !matches!(op, BinaryOperator::And | BinaryOperator::Or)
                && is_restricted(left)
                && is_restricted(right)
        }
        Expr::UnaryOp { op, expr } => *op != UnaryOperator::Not && is_restricted(expr),
        Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right) => {
            is_restricted(left) && is_restricted(right)
        }
        Expr::IsNull(_)
        | Expr::IsNotNull(_)
        | Expr::IsTrue(_)
        | Expr::IsNotTrue(_)
        | Expr::IsFalse(_)
        | Expr::IsNotFalse(_)
        | Expr::IsUnknown(_)
        | Expr::IsNotUnknown(_)
        | Expr::In { .. }
        | Expr::Between { .. }
        | Expr::Like { .. }
        | Expr::ILike { .. }
        | Expr::SimilarTo { .. }
        | Expr::AnyOp { .. }
        | Expr::AllOp { .. } => false,
        _ => true,
    }
}
