//! Recognizes syntax of recent PostgreSQL versions that no grammar here reads.

use sqlparser::tokenizer::Token;

use crate::{
    ParseError, ParseErrorKind,
    positions::char_position,
    tokens::{is_significant, tokenize},
};

/// Two consecutive keywords, and the hint for their clause.
const MISSING: [([&str; 2], &str); 3] = [
    (["AT", "LOCAL"], "Write AT TIME ZONE current_setting('TimeZone')."),
    (["RETURNING", "WITH"], "Write old.column and new.column."),
    (["WITHOUT", "OVERLAPS"], "Use EXCLUDE USING gist (id WITH =, period WITH &&)."),
];

/// Replaces a syntax error at one of these clauses with 0A000.
pub(crate) fn explain(sql: &str, error: ParseError) -> ParseError {
    let (ParseErrorKind::Syntax, Some(position)) = (&error.kind, error.position) else {
        return error;
    };
    let mut tokens = tokenize(sql).unwrap_or_default();
    tokens.retain(|it| is_significant(&it.token));
    let is_word = |token: &Token, word: &str| matches!(token, Token::Word(it) if it.quote_style.is_none() && it.value.eq_ignore_ascii_case(word));
    let at = tokens.partition_point(|it| char_position(sql, it.span.start) < Some(position));
    // The grammar may have taken the words for names, or for a call with one argument.
    for pair in tokens[at.saturating_sub(4)..tokens.len().min(at + 2)].windows(2) {
        let found = MISSING.iter().find(|(words, _)| {
            is_word(&pair[0].token, words[0]) && is_word(&pair[1].token, words[1])
        });
        if let Some((words, hint)) = found {
            return ParseError::unsupported(format!("{} is not supported", words.join(" ")), *hint)
                .at(char_position(sql, pair[0].span.start));
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use crate::sql::parse_statements;

    #[test]
    fn missing_clause_is_named_and_other_syntax_errors_stay() {
        for (sql, message) in [
            ("SELECT now() AT LOCAL", "AT LOCAL is not supported"),
            ("UPDATE t SET n = 1 RETURNING WITH (OLD AS o) o.n", "RETURNING WITH is not supported"),
            (
                "CREATE TABLE t (id int, d daterange, PRIMARY KEY (id, d WITHOUT OVERLAPS))",
                "WITHOUT OVERLAPS is not supported",
            ),
            ("SELECT at local, a, b, c FROM )", "syntax error at or near \")\""),
        ] {
            assert_eq!(parse_statements(sql).expect_err(sql).message, message);
        }
    }
}
