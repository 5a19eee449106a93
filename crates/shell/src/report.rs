//! Formats the server's errors and notices as psql does, with the SQLSTATE of each error.

use bytes::{Buf, Bytes};
use cortex_pg_client::take_string;
use unicode_width::UnicodeWidthStr;

use crate::failure::Result;

/// Characters of a statement that are shown on each side of an error's position.
const EXCERPT_CHARS: usize = 40;

/// The fields of an ErrorResponse or a NoticeResponse, by their type byte.
pub(crate) struct Report(Vec<(u8, String)>);

impl Report {
    pub fn decode(mut body: Bytes) -> Result<Report> {
        let mut fields = Vec::new();
        while let field @ 1.. = body.try_get_u8()? {
            fields.push((field, take_string(&mut body)?));
        }
        Ok(Report(fields))
    }

    fn field(&self, field: u8) -> Option<&str> {
        self.0.iter().find(|it| it.0 == field).map(|it| it.1.as_str())
    }

    /// Splits `text` at the position in `field`, which counts characters from 1.
    fn split<'a>(&self, field: u8, text: &'a str) -> Option<(&'a str, &'a str)> {
        let index = self.field(field)?.parse::<usize>().ok()?.checked_sub(1)?;
        Some(text.split_at(text.char_indices().nth(index).map_or(text.len(), |it| it.0)))
    }

    /// Returns the number of lines of `statement` before the line of the error.
    pub fn line_offset(&self, statement: &str) -> usize {
        self.split(b'P', statement).map_or(0, |(before, _)| before.matches('\n').count())
    }

    pub fn format(&self, statement: &str, is_error: bool) -> String {
        let [severity, message] = b"SM".map(|it| self.field(it).unwrap_or_default());
        let mut text = format!("{severity}:  {message}");
        let internal = || self.split(b'p', self.field(b'q')?);
        if let Some((before, after)) = self.split(b'P', statement).or_else(internal) {
            text += &excerpt(before, after);
        }
        let of_errors = [(b'W', "CONTEXT"), (b'C', "SQLSTATE")].into_iter().filter(|_| is_error);
        let labels = [(b'D', "DETAIL"), (b'H', "HINT"), (b'q', "QUERY")];
        for (field, label) in labels.into_iter().chain(of_errors) {
            if let Some(value) = self.field(field) {
                text += &format!("\n{label}:  {value}");
            }
        }
        text
    }
}

/// Returns the line in which `before` and `after` meet, and a caret below that point.
fn excerpt(before: &str, after: &str) -> String {
    let number = before.matches('\n').count() + 1;
    let before = before.rsplit('\n').next().unwrap_or_default();
    let after = after.lines().next().unwrap_or_default();
    let start = before.char_indices().nth_back(EXCERPT_CHARS - 1).map_or(0, |it| it.0);
    let end = after.char_indices().nth(EXCERPT_CHARS).map_or(after.len(), |it| it.0);
    let dots = |is_cut| if is_cut { "..." } else { "" };
    let plain = |text: &str| text.replace(char::is_control, " ");
    let head = format!("LINE {number}: {}{}", dots(start > 0), plain(&before[start..]));
    let (tail, indent) = (plain(&after[..end]), " ".repeat(head.width()));
    format!("\n{head}{tail}{}\n{indent}^", dots(end < after.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(position: usize) -> Report {
        let body = format!("SERROR\0C42703\0Mno column\0HAdd it.\0P{position}\0\0");
        Report::decode(body.into()).expect("a report")
    }

    #[test]
    fn caret_counts_characters_and_their_widths() {
        let statement = "SELECT 'é',\r\n\t'東京', x\r\nFROM t";
        assert_eq!(
            error(21).format(statement, true),
            "ERROR:  no column\nLINE 2:  '東京', x\n                 ^\nHINT:  Add it.\n\
             SQLSTATE:  42703"
        );
        assert_eq!(error(21).line_offset(statement), 1);
    }

    #[test]
    fn long_line_is_cut_around_the_position() {
        let text = error(101).format(&format!("{0}x{0}", "é".repeat(100)), false);
        let line = format!("LINE 1: ...{}x{}...", "é".repeat(40), "é".repeat(39));
        assert!(text.contains(&format!("{line}\n{}^\n", " ".repeat(51))), "{text}");
    }

    #[test]
    fn position_after_the_statement_points_at_its_end() {
        assert!(error(99).format("ab", false).contains("LINE 1: ab\n          ^"));
    }
}
