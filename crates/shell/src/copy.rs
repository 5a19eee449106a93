//! Reads the data of COPY FROM STDIN, and runs `\copy`, which is COPY with a file of the client.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
};

use crate::{
    command::{expanded_path, first_argument},
    encoding,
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
    data: Data,
    /// The words after STDIN in the statement.
    options: Vec<String>,
    /// True if the last line of a CSV file has ended inside a quoted value.
    is_in_quotes: bool,
    pub is_done: bool,
}

/// The kind of data that a COPY reads.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Data {
    /// Text in a script, which ends with the line `\.`.
    Inline,
    TextFile,
    Binary,
}

fn is_marker(line: &[u8]) -> bool {
    matches!(line, b"\\." | b"\\.\n" | b"\\.\r\n")
}

impl Upload {
    pub fn new(data: Data, sql: &str) -> Upload {
        Upload { data, options: encoding::copy_options(sql), is_in_quotes: false, is_done: false }
    }

    /// Returns the next part of the data. `client_encoding` is `None` for UTF-8.
    pub fn next_chunk(
        &mut self,
        lines: &mut dyn Lines,
        client_encoding: Option<&str>,
    ) -> Result<Vec<u8>> {
        let is_csv = self.options.iter().any(|it| it == "csv");
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES && !self.is_done {
            match lines.data_line()? {
                Some(line)
                    if self.data == Data::Binary || self.is_in_quotes || !is_marker(&line) =>
                {
                    if is_csv && self.data == Data::TextFile {
                        self.is_in_quotes ^= line.iter().filter(|it| **it == b'"').count() % 2 == 1;
                    }
                    chunk.extend(line);
                }
                Some(_) if self.data == Data::TextFile => {
                    expect_end(lines)?;
                    self.is_done = true;
                }
                _ => self.is_done = true,
            }
        }
        if self.data != Data::Binary {
            encoding::check_data(&chunk, &self.options, client_encoding, lines.is_utf16())?;
        }
        Ok(chunk)
    }
}

/// Fails if rows follow the end marker in a file, because the server would ignore them.
fn expect_end(lines: &mut dyn Lines) -> Result<()> {
    let marker = lines.n_lines();
    while let Some(line) = lines.data_line()? {
        if !line.trim_ascii().is_empty() {
            return invalid(format!(
                "could not copy the file: rows follow the end marker \\. in line {marker}; remove \
                 the line, or quote it as a value of CSV"
            ));
        }
    }
    Ok(())
}

/// Skips the remaining data of a failed COPY, which would otherwise run as statements.
pub(crate) fn skip_data(lines: &mut dyn Lines) -> Result<()> {
    while !lines.is_typed() {
        if lines.data_line()?.is_none_or(|line| is_marker(&line)) {
            return Ok(());
        }
    }
    lines.discard_typed()
}

/// The file of `\copy ... TO`. It keeps its content until the statement has produced a result.
struct Destination {
    file: File,
    has_old_content: bool,
}

impl Destination {
    fn truncate(&mut self) -> io::Result<()> {
        // A pipe or a device has no length.
        if std::mem::take(&mut self.has_old_content) && self.file.metadata()?.is_file() {
            self.file.set_len(0)?;
        }
        Ok(())
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.truncate()?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.truncate()
    }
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
    /// Returns the failure of a `\copy` that is not sent, after skipping any rows that follow it.
    pub fn reject_copy(
        &self,
        arguments: &str,
        lines: &mut dyn Lines,
        failure: Failure,
    ) -> Result<()> {
        // The command can be malformed, so the words alone decide.
        let has_data =
            arguments.split(|it: char| it.is_whitespace() || "();".contains(it)).any(|word| {
                word.eq_ignore_ascii_case("stdin")
                    || word.eq_ignore_ascii_case("pstdin") && self.reads_standard_input()
            });
        if has_data && self.continues_after_error() {
            skip_data(lines)?;
        }
        Err(failure)
    }

    pub fn copy(&mut self, arguments: &str, lines: &mut dyn Lines) -> Result<()> {
        let Command { sql, is_from, file } = match parse(arguments) {
            Ok(command) => command,
            Err(failure) => return self.reject_copy(arguments, lines, failure),
        };
        let has_data = is_from && file.is_none();
        let statement = Statement { text: sql, line: lines.n_lines(), has_data };
        let Some(path) = file.as_deref().map(expanded_path) else {
            return self.run_statement(&statement, lines);
        };
        if is_from {
            return self.run_redirected(&statement, &mut Source::open(&path)?, Redirect::FromFile);
        }
        // A wrong path must fail before the statement runs, which can be a DELETE with RETURNING.
        let file = File::options().write(true).create(true).truncate(false).open(&path).or_else(
            |error| invalid(format!("could not create \"{}\": {error}", path.display())),
        )?;
        let mut file = BufWriter::new(Destination { file, has_old_content: true });
        self.run_redirected(&statement, lines, Redirect::ToFile(&mut file))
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
    fn end_marker_ends_inline_data_and_loses_no_row_of_a_file() -> Result<()> {
        let chunk = |data, source: &mut Source| {
            Upload::new(data, "COPY t FROM STDIN CSV").next_chunk(source, None)
        };
        let source = |text: &'static str| Source::new("", text.as_bytes());
        let (text, quoted) = ("1\r\n\\.\r\n2\n", "\"1\n\\.\n\"\n2\n");
        let mut script = source(text);
        assert_eq!(chunk(Data::Inline, &mut script)?, b"1\r\n");
        assert_eq!(script.text_line()?.as_deref(), Some("2\n"));
        assert_eq!(chunk(Data::Binary, &mut source(text))?, text.as_bytes());
        assert_eq!(chunk(Data::TextFile, &mut source(quoted))?, quoted.as_bytes());
        assert_eq!(chunk(Data::TextFile, &mut source("1\n\\.\n\n"))?, b"1\n");
        assert!(chunk(Data::TextFile, &mut source(text)).is_err());
        Ok(())
    }
}
