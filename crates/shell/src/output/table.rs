//! Formats a result as psql's aligned or expanded table.
//!
//! Widths depend on all rows, so rows are held back. A large result is written in batches to limit
//! the memory, and a later batch can widen a column.

use std::iter::repeat_n;

use unicode_width::UnicodeWidthStr;

use super::{Column, Kind, Row, Style, printable};

/// Limit on the memory of the held rows and on the size of their padded text.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Limit on a column's width, so that one huge value does not pad every row to its size.
const WIDTH_MAX: usize = 4096;

const TAB_WIDTH: usize = 8;

pub(super) struct Table {
    columns: Vec<Column>,
    style: Style,
    names: Vec<String>,
    widths: Vec<usize>,
    held: Vec<Vec<String>>,
    n_held_bytes: usize,
    n_held_lines: usize,
    n_written_rows: usize,
    /// The table is expanded if its first batch is wider.
    width_max: Option<usize>,
}

/// Returns the text of a cell, in which the only control characters are line feeds.
fn cell(text: &str) -> String {
    let (mut cell, mut width) = (String::new(), 0);
    for (n, part) in printable(text).split('\t').enumerate() {
        if n > 0 {
            cell.extend(repeat_n(' ', TAB_WIDTH - width % TAB_WIDTH));
        }
        cell += part;
        width = part.rsplit('\n').next().unwrap_or_default().width();
    }
    cell
}

fn width(cell: &str) -> usize {
    cell.split('\n').map(str::width).max().unwrap_or_default().min(WIDTH_MAX)
}

fn pad(text: &mut String, n_spaces: usize) {
    text.extend(repeat_n(' ', n_spaces));
}

impl Table {
    pub fn new(columns: Vec<Column>, style: Style) -> Table {
        let names: Vec<String> = columns.iter().map(|column| cell(&column.name)).collect();
        let widths = names.iter().map(|it| if style.is_expanded { 0 } else { width(it) }).collect();
        let (held, n_held_bytes, n_held_lines, n_written_rows) = (Vec::new(), 0, 0, 0);
        Table {
            columns,
            style,
            names,
            widths,
            held,
            n_held_bytes,
            n_held_lines,
            n_written_rows,
            width_max: None,
        }
    }

    pub fn expanded_above(self, width_max: Option<usize>) -> Table {
        Table { width_max, ..self }
    }

    /// Adds a row, and returns the text of a batch if the row completes it.
    pub fn row(&mut self, row: &Row) -> String {
        let values = self.columns.iter().zip(row);
        let cells =
            values.map(|(column, it)| cell(&column.text(it.as_deref().unwrap_or_default())));
        let cells: Vec<String> = cells.collect();
        for (cell, widest) in cells.iter().zip(&mut self.widths) {
            *widest = width(cell).max(*widest);
            self.n_held_bytes += size_of::<String>() + cell.len();
        }
        self.n_held_bytes += size_of::<Vec<String>>();
        self.n_held_lines += cells.iter().map(|it| it.split('\n').count()).max().unwrap_or(0);
        self.held.push(cells);
        let n_padded_bytes = self.n_held_lines * self.widths.iter().sum::<usize>();
        if self.n_held_bytes.max(n_padded_bytes) < BATCH_BYTES_MAX {
            return String::new();
        }
        self.batch()
    }

    /// Returns the remaining text. `footer` replaces the row count.
    pub fn end(mut self, footer: Option<&str>) -> String {
        let mut text = self.batch();
        match (footer, self.n_written_rows) {
            _ if self.style.is_tuples_only => {}
            (Some(footer), _) => text += &printable(footer),
            (None, 1..) if self.style.is_expanded => {}
            (None, 1) => text += "(1 row)\n",
            (None, n_rows) => text += &format!("({n_rows} rows)\n"),
        }
        text + "\n"
    }

    fn batch(&mut self) -> String {
        // Each column has a space on both sides, and a bar between it and the next column.
        let line_width = self.widths.iter().map(|it| it + 3).sum::<usize>().saturating_sub(1);
        self.style.is_expanded |= self.width_max.take().is_some_and(|max| line_width > max);
        let mut text = String::new();
        if self.n_written_rows == 0 && !self.style.is_expanded && !self.style.is_tuples_only {
            self.write_aligned(&mut text, &self.names, true);
            let rules = Vec::from_iter(self.widths.iter().map(|width| "-".repeat(*width)));
            text += &format!("-{}-\n", rules.join("-+-"));
        }
        for cells in std::mem::take(&mut self.held) {
            self.n_written_rows += 1;
            match self.style.is_expanded {
                true => self.write_expanded(&mut text, &cells),
                false => self.write_aligned(&mut text, &cells, false),
            }
        }
        (self.n_held_bytes, self.n_held_lines) = (0, 0);
        text
    }

    /// Writes a row. A `+` marks a cell that continues in the next line.
    fn write_aligned(&self, text: &mut String, cells: &[String], is_header: bool) {
        let mut cells = Vec::from_iter(cells.iter().map(|it| it.split('\n').peekable()));
        while cells.iter_mut().any(|lines| lines.peek().is_some()) {
            for (n, lines) in cells.iter_mut().enumerate() {
                let line = lines.next();
                let (is_last, continues) = (n + 1 == self.columns.len(), lines.peek().is_some());
                let spare = self.widths[n].saturating_sub(line.map_or(0, str::width));
                let left = match self.columns[n].kind {
                    _ if is_header => spare / 2,
                    Kind::Number if line.is_some() => spare,
                    _ => 0,
                };
                *text += if n == 0 { " " } else { "| " };
                pad(text, left);
                *text += line.unwrap_or_default();
                if !is_last || continues || is_header {
                    pad(text, spare - left);
                    text.push(if continues { '+' } else { ' ' });
                }
            }
            text.push('\n');
        }
    }

    fn write_expanded(&self, text: &mut String, cells: &[String]) {
        let name_width = self.names.iter().map(|it| width(it)).max().unwrap_or_default();
        let value_width = self.widths.iter().copied().max().unwrap_or_default();
        let rule = format!("{}-+-{}", "-".repeat(name_width), "-".repeat(value_width));
        if !self.style.is_tuples_only {
            let title = format!("-[ RECORD {} ]", self.n_written_rows);
            *text += &format!("{title}{}\n", rule.get(title.len()..).unwrap_or_default());
        } else if self.n_written_rows > 1 {
            *text += &format!("{rule}\n");
        }
        for (name, cell) in self.names.iter().zip(cells) {
            let (mut name, mut lines) = (name.replace('\n', " "), cell.split('\n').peekable());
            while let Some(line) = lines.next() {
                *text += &name;
                pad(text, name_width.saturating_sub(std::mem::take(&mut name).width()));
                *text += &format!(" | {line}");
                if lines.peek().is_some() {
                    pad(text, value_width.saturating_sub(line.width()));
                    text.push('+');
                }
                text.push('\n');
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Format, samples},
        *,
    };

    fn table(is_expanded: bool) -> Table {
        let style = Style { format: Format::Table, is_expanded, is_tuples_only: false };
        Table::new(samples::columns(&[("id", 23), ("name", 25)]), style)
    }

    fn text(mut table: Table, rows: &[[&str; 2]]) -> String {
        String::from_iter(rows.iter().map(|row| table.row(&samples::row(row)))) + &table.end(None)
    }

    #[test]
    fn columns_align_by_display_width() {
        let rows = [["1", "東京\na\tb"], ["100", "\x1b"], ["NULL", "NULL"]];
        let expected = [
            " id  |   name    ",
            "-----+-----------",
            "   1 | 東京     +",
            "     | a       b",
            " 100 | \\x1B",
            "     | ",
            "(3 rows)\n\n",
        ];
        assert_eq!(text(table(false), &rows), expected.join("\n"));
    }

    #[test]
    fn expanded_table_has_a_line_per_column() {
        let expected = "-[ RECORD 1 ]----\nid   | 1\nname | a         +\n     | 0123456789\n\n";
        assert_eq!(text(table(true), &[["1", "a\n0123456789"]]), expected);
        assert_eq!(text(table(true), &[]), "(0 rows)\n\n");
    }

    #[test]
    fn table_is_expanded_only_above_the_given_width() {
        let shown = |width| text(table(false).expanded_above(Some(width)), &[["1", "a"]]);
        assert!(shown(11).starts_with(" id | name \n"));
        assert!(shown(10).starts_with("-[ RECORD 1 ]"));
    }

    #[test]
    fn large_result_is_written_in_batches_with_one_header() {
        let (mut table, row) = (table(false), samples::row(&["1", &"x".repeat(1 << 20)]));
        let batches = Vec::from_iter((0..20).map(|_| table.row(&row)).filter(|it| !it.is_empty()));
        assert_eq!((batches.len(), table.held.len()), (2, 4));
        let text = batches.concat() + &table.end(None);
        assert_eq!((text.matches("name").count(), text.lines().count()), (1, 24));
        assert!(text.ends_with("(20 rows)\n\n"));
    }
}
