//! Splits a rules file into records, fields and tokens, as PostgreSQL 15 does.

use std::{iter::Peekable, str::Chars};

use super::{Problem, problem};

/// One element of a field's comma-separated list.
#[derive(Debug)]
pub(super) struct Token {
    pub text: String,
    /// True if the token begins with a quote, which makes a keyword, `+` or `@` literal.
    pub is_quoted: bool,
}

impl Token {
    /// Returns the text if it can have a special meaning, and otherwise an empty string.
    pub(super) fn keyword(&self) -> &str {
        if self.is_quoted { "" } else { &self.text }
    }
}

/// Returns the records with the numbers of their first lines. A backslash at the end of a line
/// continues the record, even inside quotes or a comment.
pub(super) fn records(text: &str) -> Vec<(usize, String)> {
    let mut records = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (index, line) in text.trim_start_matches('\u{feff}').split('\n').enumerate() {
        let line = line.trim_end_matches('\r');
        let (_, record) = open.get_or_insert((index + 1, String::new()));
        record.push_str(line.strip_suffix('\\').unwrap_or(line));
        if !line.ends_with('\\') {
            records.extend(open.take());
        }
    }
    records.extend(open);
    records
}

/// Returns the fields of a record, none of them empty. A comment has no fields.
pub(super) fn fields(record: &str) -> Result<Vec<Vec<Token>>, Problem> {
    let mut characters = record.chars().peekable();
    let (mut fields, mut field) = (Vec::new(), Vec::new());
    loop {
        while characters.next_if(|it| is_separator(*it)).is_some() {}
        if matches!(characters.peek(), None | Some('#')) {
            fields.extend((!field.is_empty()).then_some(field));
            return Ok(fields);
        }
        field.push(token(&mut characters)?);
        // Only a comma directly after a token continues the list.
        if characters.peek() != Some(&',') {
            fields.push(std::mem::take(&mut field));
        }
    }
}

fn is_separator(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\r' | ',')
}

fn token(characters: &mut Peekable<Chars<'_>>) -> Result<Token, Problem> {
    let mut token = Token { text: String::new(), is_quoted: characters.peek() == Some(&'"') };
    let mut is_in_quotes = false;
    while let Some(character) =
        characters.next_if(|it| is_in_quotes || !(is_separator(*it) || *it == '#'))
    {
        match character {
            '"' if is_in_quotes && characters.next_if_eq(&'"').is_some() => token.text.push('"'),
            '"' => is_in_quotes = !is_in_quotes,
            '\0' | char::REPLACEMENT_CHARACTER => {
                return problem("invalid byte sequence", "Save the file as UTF-8.");
            }
            other => token.text.push(other),
        }
    }
    if is_in_quotes {
        return problem("unterminated quoted string", "Add the closing double quote.");
    }
    Ok(token)
}
