//! Finds the delimiter and the header of a CSV file.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};

use super::{
    Header,
    csv::{Dialect, Field, Row},
    lines::{Lines, content},
};
use crate::{
    counted,
    file::values::{datetime, number},
    options::{CsvFlags, DateOrder, Decimal},
    sql::shown,
};

const DELIMITERS: [u8; 4] = *b",;\t|";

/// The layout is detected from this many rows or bytes, whichever is less.
const SAMPLE_ROWS: usize = 200;
const SAMPLE_BYTES: usize = 4 << 20;

/// More rows than these above a table are data, not a title.
const TITLE_ROWS_MAX: usize = 30;

/// Common spellings of a missing value, which do not indicate a header.
const MISSING: [&str; 8] = ["", "-", "na", "n/a", "nan", "null", "none", "\\n"];

#[derive(Clone, Debug)]
pub struct Layout {
    pub dialect: Dialect,
    /// The line of the header, or of the first row if there is no header.
    pub first_line: u64,
    pub header_rows: u8,
    /// `None` refuses a last row that looks like a total.
    pub footer_rows: Option<u8>,
    pub headers: Vec<Header>,
    /// True if a space follows each delimiter.
    pub is_padded: bool,
    /// True if a quoted field may contain lines that look like rows.
    pub trusts_quotes: bool,
    pub nulls: Vec<String>,
}

/// The first rows of the file, without empty ones, as one dialect splits them.
struct Sample {
    dialect: Dialect,
    rows: Vec<Row>,
    /// The error that ended the sample.
    error: Option<anyhow::Error>,
    /// The most frequent number of fields.
    width: usize,
    /// The number of rows with that width.
    n_regular: usize,
}

impl Sample {
    fn read(mut lines: Lines, dialect: Dialect, skip: u64) -> Result<Sample> {
        lines.skip_to(skip.saturating_add(1))?;
        let (mut rows, mut error, mut bytes) = (Vec::new(), None, 0);
        while rows.len() < SAMPLE_ROWS && bytes < SAMPLE_BYTES && error.is_none() {
            match dialect.read(&mut lines) {
                Ok(None) => break,
                Ok(Some(row)) if row.is_empty() => {}
                Ok(Some(row)) => {
                    bytes += row.raw.len();
                    rows.push(row);
                }
                Err(cause) => error = Some(cause),
            }
        }
        let mut widths = BTreeMap::new();
        for row in rows.iter().filter(|it| it.fields.is_ok()) {
            *widths.entry(row.fields().len()).or_insert(0) += 1;
        }
        // Titles can outnumber the rows of a short table.
        let last_width = rows.last().map_or(0, |it| it.fields().len());
        if widths.get(&last_width) > Some(&1) && last_width > 1 && rows.len() < TITLE_ROWS_MAX {
            widths.remove(&1);
        }
        let (width, n_regular) = widths.into_iter().max_by_key(|(_, n)| *n).unwrap_or((0, 0));
        Ok(Sample { dialect, rows, error, width, n_regular })
    }

    /// Returns the number of rows above the header.
    fn n_titles(&self) -> usize {
        let is_title = |row: &&Row| {
            let fields = row.fields();
            let is_one_cell = !fields.is_empty() && fields[1..].iter().all(Field::is_blank);
            let is_narrow = !fields.is_empty() && fields.len() * 2 <= self.width;
            let is_comment = is_comment(row) && fields.len() != self.width;
            is_comment || (self.width > 1 && (is_one_cell || is_narrow))
        };
        let n = self.rows.iter().take_while(is_title).count();
        if n < self.rows.len() && n <= TITLE_ROWS_MAX { n } else { 0 }
    }

    /// Ranks the dialect: the right one gives the first row and most others the same width.
    fn score(&self, has_header: bool) -> (bool, bool, usize) {
        let first = self.rows.get(self.n_titles()).map(Row::fields).unwrap_or_default();
        // A single column with decimal commas splits evenly, but its second row is no header.
        let is_data = has_header && self.n_titles() > 0 && first.iter().all(is_value);
        let is_table = self.width > 1 && first.len() > 1 && !is_data;
        (is_table, is_table && first.len() == self.width, if is_table { self.n_regular } else { 0 })
    }
}

/// True for a number or a date.
pub fn is_value(field: &Field) -> bool {
    let text = field.text.as_str();
    let is_number = |it| number::parse(text, it).is_some_and(|it| number::is_finite(&it.text));
    let is_date = |it| datetime::parse(text, it).is_some();
    [Decimal::Point, Decimal::Comma].into_iter().any(is_number)
        || [DateOrder::Dmy, DateOrder::Mdy].into_iter().any(is_date)
}

/// Returns the sample of the delimiter that splits the file best.
fn best_sample(open: impl Fn() -> Result<Lines>, flags: &CsvFlags) -> Result<Sample> {
    let mut first = Vec::new();
    open()?.append(&mut first)?;
    // Excel names the delimiter in a line of its own.
    let named = match content(&first) {
        [b's', b'e', b'p', b'=', delimiter] if delimiter.is_ascii() => Some(*delimiter),
        _ => None,
    };
    let skip = flags.skip_lines.unwrap_or(u64::from(named.is_some()));
    let read = |delimiter| {
        Sample::read(open()?, Dialect { delimiter, has_quotes: !flags.no_quotes }, skip)
    };
    if let Some(delimiter) = flags.delimiter.or(named) {
        return read(delimiter);
    }
    let mut samples = DELIMITERS.into_iter().map(read).collect::<Result<Vec<_>>>()?;
    let score = |sample: &Sample| sample.score(!flags.no_header);
    let is_single = samples.iter().all(|it| !score(it).0);
    if is_single {
        // A delimiter in the first row wins, so that a broken table is not read as one column.
        let is_whole = |it: &Sample| it.rows.first().is_some_and(|row| row.fields().len() == 1);
        samples.sort_by_key(|it| (is_whole(it), it.width != 1, std::cmp::Reverse(it.n_regular)));
    } else {
        samples.sort_by_key(|it| std::cmp::Reverse((score(it), it.width)));
    }
    let [best, second] = [&samples[0], &samples[1]];
    ensure!(
        is_single || (score(best), best.width) != (score(second), second.width),
        "both {:?} and {:?} could separate the fields: choose one with --delimiter",
        char::from(best.dialect.delimiter),
        char::from(second.dialect.delimiter)
    );
    Ok(samples.swap_remove(0))
}

fn cite(row: &Row) -> String {
    format!("line {} ({})", row.line, shown(&String::from_utf8_lossy(&row.raw)))
}

fn is_comment(row: &Row) -> bool {
    ["#", "//", "-- "].iter().any(|it| row.raw.starts_with(it.as_bytes()))
}

fn is_data(row: &Row) -> bool {
    // Years are common as the names of later columns.
    let is_year = |it: &Field| matches!(it.text.trim().parse(), Ok(1900..=2100));
    row.fields().iter().enumerate().any(|(at, it)| is_value(it) && (at == 0 || !is_year(it)))
}

fn is_missing(field: &Field) -> bool {
    MISSING.contains(&field.text.trim().to_lowercase().as_str())
}

/// True if the first row has a word above a column of numbers or dates.
fn names_values(rows: &[Row]) -> bool {
    let [first, data @ ..] = rows else { return false };
    first.fields().iter().enumerate().any(|(at, name)| {
        let below =
            || data.iter().filter_map(|it| it.fields().get(at)).filter(|it| !is_missing(it));
        !is_value(name)
            && !is_missing(name)
            && below().filter(|it| is_value(it)).count() * 2 > below().count()
    })
}

/// Fails if the last title could be a header with unnamed columns, or the header a comment.
fn check_titles(titles: &[Row], rows: &[Row]) -> Result<()> {
    let [header, rest @ ..] = rows else { return Ok(()) };
    let doubt = |upper: &Row, lower: &Row| {
        bail!(
            "the header could be {} or {}: use --skip-lines {} or --skip-lines {}",
            cite(upper),
            cite(lower),
            upper.line - 1,
            lower.line - 1
        )
    };
    // `#` alone names a column of row numbers.
    let is_marked =
        |row: &Row| is_comment(row) && row.fields().first().is_some_and(|it| it.text != "#");
    if is_marked(header)
        && let Some(next) = rest.iter().find(|it| !is_marked(it))
        && !is_data(next)
    {
        return doubt(header, next);
    }
    let Some(title) = titles.last().filter(|it| !is_comment(it)) else { return Ok(()) };
    let spacing = rest.first().map_or(1, |it| it.line - header.line);
    let is_apart = header.line - title.line > spacing;
    let is_wide = title.fields().len() + 1 >= header.fields().len();
    if is_wide && !is_apart && !names_values(rows) { doubt(title, header) } else { Ok(()) }
}

/// Fails if the first row looks like data, or the second row like a part of the header.
fn check_header(rows: &[Row], flags: &CsvFlags) -> Result<()> {
    let [first, rest @ ..] = rows else { return Ok(()) };
    ensure!(
        !is_data(first),
        "{} looks like data, not like column names: use --no-header, --header-rows 1 or \
         --skip-lines",
        cite(first)
    );
    let [second, data @ ..] = rest else { return Ok(()) };
    let is_label = |(at, field): (usize, &Field)| {
        let is_above_values = data.iter().all(|row| row.fields().get(at).is_some_and(is_value));
        is_above_values && !is_missing(field) && !flags.null.contains(&field.text)
    };
    let fields = second.fields();
    ensure!(
        data.len() < 2
            || fields.len() < 2
            || fields.iter().any(is_value)
            || !fields.iter().enumerate().any(is_label),
        "{} looks like a second header row: --header-rows 2 skips it, --header-rows 1 loads it, \
         and --skip-lines {} makes it the header",
        cite(second),
        second.line - 1
    );
    Ok(())
}

impl Layout {
    pub fn detect(
        open: impl Fn() -> Result<Lines>,
        flags: &CsvFlags,
        notes: &mut Vec<String>,
    ) -> Result<Layout> {
        let mut sample = best_sample(open, flags)?;
        if let Some(error) = sample.error.take() {
            return Err(error);
        }
        let has_header = !flags.no_header;
        let n_titles = if flags.skip_lines.is_none() && has_header { sample.n_titles() } else { 0 };
        let (titles, rows) = sample.rows.split_at(n_titles);
        let first = rows.first().context("the file has no rows")?;
        let (line, text) = (first.line, shown(&String::from_utf8_lossy(&first.raw)));
        let fields = match &first.fields {
            Ok(fields) => fields,
            Err(reason) => bail!("could not read line {line}: {reason}"),
        };
        ensure!(!first.raw.contains(&0), "the file is not text, or it needs --encoding");
        let n_filled = |row: &Row| row.fields().iter().rposition(|it| !it.is_blank());
        let fits = |row: &Row| {
            row.fields().len() >= n_filled(first).map_or(0, |at| at + 1)
                && n_filled(row) < Some(fields.len())
        };
        ensure!(
            rows.len() == 1 || rows[1..].iter().filter(|it| fits(it)).count() * 4 >= rows.len() - 1,
            "line {line} ({text}) has {}, but most rows have {}: use --skip-lines if it is not \
             the header, or --delimiter",
            counted(fields.len() as u64, "field"),
            sample.width
        );
        if has_header && flags.skip_lines.is_none() {
            check_titles(titles, rows)?;
        }
        if has_header && flags.header_rows.is_none() {
            check_header(rows, flags)?;
        }
        if let Some(title) = titles.first() {
            notes.push(format!(
                "the header is on line {line}, and the lines above it are skipped ({}); \
                 --skip-lines overrides this",
                shown(&String::from_utf8_lossy(&title.raw))
            ));
        }
        let is_padded = has_header
            && fields.len() > 1
            && fields[1..].iter().all(|it| !it.is_quoted && it.text.starts_with(' '));
        if is_padded {
            notes.push(
                "the header has spaces around its names, so unquoted values are trimmed".into(),
            );
        }
        let name =
            |field: &Field| if has_header { field.text.trim().into() } else { String::new() };
        Ok(Layout {
            dialect: sample.dialect,
            first_line: line,
            header_rows: flags.header_rows.unwrap_or(has_header.into()),
            footer_rows: flags.footer_rows,
            headers: fields
                .iter()
                .map(|it| Header { name: name(it), ..Header::default() })
                .collect(),
            is_padded,
            trusts_quotes: flags.quotes,
            nulls: if flags.null.is_empty() { vec![String::new()] } else { flags.null.clone() },
        })
    }
}
