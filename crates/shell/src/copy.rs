//! Reads the data of COPY FROM STDIN, and runs `\copy`, which is COPY with a file of the client.

use std::{
    fs::File,
    io::{self, BufWriter},
};

use crate::{
    command::{expanded_path, first_argument},
    execute::Redirect,
    failure::{Failure, Result, invalid},
    shell::Shell,
    source::{Lines, Source},
    split::Statement,
};

/// Size of a CopyData message. After each, the shell checks for an error and for Ctrl-C.
const CHUNK_BYTES: usize = 256 << 10;

/// The progress of a COPY FROM STDIN.
pub(crate) struct Upload {
    /// True if the line `\.` ends the data.
    has_marker: bool,
    pub is_done: bool,
}

fn is_marker(line: &[u8]) -> bool {
    matches!(line, b"\\." | b"\\.\n" | b"\\.\r\n")
}

impl Upload {
    pub fn new(has_marker: bool) -> Upload {
        Upload { has_marker, is_done: false }
    }

    pub fn next_chunk(&mut self, lines: &mut dyn Lines) -> Result<Vec<u8>> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES && !self.is_done {
            match lines.data_line()? {
                Some(line) if !(self.has_marker && is_marker(&line)) => chunk.extend(line),
                _ => self.is_done = true,
            }
        }
        Ok(chunk)
    }
}

/// Skips the remaining data of a failed COPY, which would otherwise run as statements.
pub(crate) fn skip_data(lines: &mut dyn Lines) -> Result<()> {
    while !lines.is_typed() && lines.data_line()?.is_some_and(|line| !is_marker(&line)) {}
    Ok(())
}

pub(crate) fn not_written(error: io::Error) -> Failure {
    Failure::Invalid(format!("could not write the file of \\copy: {error}"))
}

/// The parts of a `\copy` command.
#[derive(Debug, PartialEq)]
struct Command {
    sql: String,
    is_from: bool,
    /// `None` for `stdin` and `stdout`.
    file: Option<String>,
}

/// Returns the offsets of the FROM or TO that is outside of quotes and parentheses.
fn direction(text: &str) -> Option<(usize, usize)> {
    let (mut depth, mut quote, mut word_start) = (0, None, 0);
    for (offset, character) in text.char_indices() {
        if character.is_alphanumeric() || "_$.".contains(character) {
            continue;
        }
        let word = &text[word_start..offset];
        let is_direction = word.eq_ignore_ascii_case("from") || word.eq_ignore_ascii_case("to");
        match (character, quote) {
            (_, None) if depth == 0 && is_direction => return Some((word_start, offset)),
            (_, Some(open)) if open == character => quote = None,
            ('\'' | '"', None) => quote = Some(character),
            ('(', None) => depth += 1,
            (')', None) => depth -= 1,
            _ => {}
        }
        word_start = offset + character.len_utf8();
    }
    None
}

fn parse(text: &str) -> Result<Command> {
    let usage = || Failure::Invalid("usage: \\copy TABLE|(QUERY) FROM|TO 'FILE' [OPTIONS]".into());
    let text = text.trim_end_matches(';');
    let (start, end) = direction(text).ok_or_else(usage)?;
    let (file, options) = first_argument(&text[end..])?.ok_or_else(usage)?;
    let is_quoted = text[end..].trim_start().starts_with('\'');
    let file = match file.to_ascii_lowercase().as_str() {
        "stdin" | "stdout" if !is_quoted => None,
        "program" | "pstdin" | "pstdout" if !is_quoted => {
            return invalid(format!(
                "\\copy does not support {file}; use a pipe and stdin or stdout"
            ));
        }
        _ => Some(file),
    };
    let is_from = text[start..end].eq_ignore_ascii_case("from");
    let stream = if is_from { "STDIN" } else { "STDOUT" };
    Ok(Command { sql: format!("COPY {} {stream}{options}", &text[..end]), is_from, file })
}

impl Shell {
    pub fn copy(&mut self, arguments: &str, lines: &mut dyn Lines) -> Result<()> {
        let Command { sql, is_from, file } = parse(arguments)?;
        let has_data = is_from && file.is_none();
        let statement = Statement { text: sql, line: lines.n_lines(), has_data };
        let Some(path) = file.as_deref().map(expanded_path) else {
            return self.run_statement(&statement, lines);
        };
        if is_from {
            return self.run_redirected(&statement, &mut Source::open(&path)?, Redirect::FromFile);
        }
        let file = File::create(&path).or_else(|error| {
            invalid(format!("could not create \"{}\": {error}", path.display()))
        })?;
        self.run_redirected(&statement, lines, Redirect::ToFile(&mut BufWriter::new(file)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_command_becomes_a_statement_and_a_file() -> Result<()> {
        for (text, sql, is_from, file) in [
            ("t from a.csv csv;", "COPY t from STDIN csv", true, Some("a.csv")),
            ("\"to\"(a) FROM stdin", "COPY \"to\"(a) FROM STDIN", true, None),
            (
                "(SELECT ')' FROM t)TO'a ''b'",
                "COPY (SELECT ')' FROM t)TO STDOUT",
                false,
                Some("a 'b"),
            ),
            ("s.from to 'stdout'", "COPY s.from to STDOUT", false, Some("stdout")),
        ] {
            let expected = Command { sql: sql.into(), is_from, file: file.map(Into::into) };
            assert_eq!(parse(text)?, expected);
        }
        assert!(["t", "t from ", "t from program 'ls'"].iter().all(|text| parse(text).is_err()));
        Ok(())
    }

    #[test]
    fn end_marker_ends_inline_data_only() -> Result<()> {
        let source = || Source::new("", &b"1\r\n\\.\r\n2\n"[..]);
        let mut script = source();
        assert_eq!(Upload::new(true).next_chunk(&mut script)?, b"1\r\n");
        assert_eq!(script.text_line()?.as_deref(), Some("2\n"));
        assert_eq!(Upload::new(false).next_chunk(&mut source())?, b"1\r\n\\.\r\n2\n");
        Ok(())
    }
}
