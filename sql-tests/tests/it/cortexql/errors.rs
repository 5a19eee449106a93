//! Checks each syntax error of the parser's golden file over the wire: SQLSTATE, message, position
//! and hint.

use ::cortexql::{Language, Piece, Preference, split};
use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{ClientError, CortexServer};

const CASES: &str = include_str!("../../../../cortexql/tests/parse/errors.txt");

/// A case's expected error from the golden file.
struct Expected<'a> {
    code: &'static str,
    message: &'a str,
    hint: Option<&'a str>,
    /// Character position, starting at 1. `None` if the file shows only part of a long line.
    position: Option<usize>,
}

fn expected<'a>(text: &str, answer: &'a str) -> Result<Expected<'a>> {
    let field = |name: &str| answer.lines().find_map(|line| line.strip_prefix(name));
    let code = match field("CLASS:  ").context("a class")? {
        "Syntax" => "42601",
        "InvalidLiteral" => "22P02",
        "OutOfRange" => "22003",
        "Limit" => "54000",
        other => anyhow::bail!("no SQLSTATE for {other}"),
    };
    let (shown, rest) = field("LINE ").and_then(|it| it.split_once(": ")).context("a line")?;
    let line: usize = shown.parse()?;
    let caret = answer.lines().find(|it| it.trim_start().starts_with('^')).context("a caret")?;
    let column = caret.chars().take_while(|c| *c == ' ').count() - "LINE : ".len() - shown.len();
    let before: usize = text.lines().take(line - 1).map(|it| it.chars().count() + 1).sum();
    let is_whole = text.lines().nth(line - 1) == Some(rest);
    Ok(Expected {
        code,
        message: field("ERROR:  ").context("a message")?,
        hint: field("HINT:  "),
        position: is_whole.then_some(before + column + 1),
    })
}

#[test]
fn syntax_errors_reach_the_client_as_the_parser_says_them() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    // Some cases do not start with a CortexQL keyword.
    client.simple("SET cortex.language = 'cortexql'")?;
    let cases = CASES.split("\n\n").filter_map(|block| block.split_once("\n----\n"));
    let (mut n_cases, mut n_places) = (0, 0);
    for (text, answer) in cases {
        let expected = expected(text, answer).with_context(|| text.to_owned())?;
        if expected.hint == Some("one statement is expected here") {
            // A message may contain several statements. Only the standalone parser rejects that.
            continue;
        }
        // A session pinned to CortexQL still accepts some SQL statements and the empty string.
        let is_ours = |piece: &Piece| piece.language == Language::CortexQl;
        let pieces = split(text, Preference::CortexQl);
        if pieces.is_ok_and(|pieces| pieces.is_empty() || !pieces.iter().all(is_ours)) {
            continue;
        }
        for is_extended in [false, true] {
            let reply = match is_extended {
                false => client.simple(text),
                true => client.extended(text, &[], false),
            };
            let Err(ClientError::Db(error)) = reply else { anyhow::bail!("{text}: {reply:?}") };
            // To what would be SQL another session says so instead.
            let hint = error.hint.as_deref();
            let of_session =
                hint.is_some_and(|hint| hint.starts_with("This session accepts only CortexQL"));
            let hint = if of_session { expected.hint } else { hint };
            let said = (error.code.as_str(), error.message.as_str(), hint);
            ensure!(said == (expected.code, expected.message, expected.hint), "{text}: {said:?}");
            let is_there = expected.position.is_none() || error.position == expected.position;
            ensure!(is_there, "{text}: {:?} instead of {:?}", error.position, expected.position);
        }
        n_cases += 1;
        n_places += usize::from(expected.position.is_some());
    }
    ensure!(n_cases > 100 && n_places * 10 > n_cases * 9, "{n_cases} cases, {n_places} places");
    Ok(())
}
