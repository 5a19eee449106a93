//! Readers that turn CSV, JSON Lines and Parquet files into records.

mod csv;
mod encoding;
mod envelope;
mod input;
mod json;
mod layout;
mod lines;
mod parquet;
mod table;

use std::{io::Read, path::Path};

use anyhow::{Result, bail, ensure};
use encoding_rs::Encoding;

pub use self::json::cell as json_cell;
use self::{input::Input, layout::Layout, lines::Lines};
use crate::{
    options::{CsvFlags, FileFlags, Format},
    progress::Progress,
};

/// The server's limit for a stored row.
const RECORD_BYTES_MAX: usize = 32 << 20;

/// PostgreSQL's limit for the columns of a table.
const COLUMNS_MAX: usize = 1600;

/// The origin of a value, which decides how its text is interpreted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Null,
    /// A CSV field, which can stand for any type.
    Field,
    /// A string of a format that also has numbers and booleans.
    String,
    /// A number in SQL's spelling.
    Number,
    Bool,
    /// A JSON document.
    Json,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Cell {
    pub kind: Kind,
    pub text: String,
}

impl Cell {
    pub const NULL: Cell = Cell { kind: Kind::Null, text: String::new() };

    /// True for NULL, and for an empty CSV field, which is NULL in every type but text.
    pub fn is_blank(&self) -> bool {
        self.kind == Kind::Null || (self.kind == Kind::Field && self.text.trim().is_empty())
    }
}

#[derive(Debug)]
pub struct Record {
    /// The line on which the record begins, or the row number in a Parquet file.
    pub line: u64,
    /// The text for the rejects file. Parquet has none.
    pub raw: Vec<u8>,
    /// The values, or the reason why the record is malformed. Missing values at the end are NULL.
    pub cells: Result<Vec<Cell>, String>,
}

#[derive(Clone, Debug, Default)]
pub struct Header {
    pub name: String,
    /// The SQL type, if the file declares one.
    pub declared: Option<String>,
    /// The name of a type in the column that SQL lacks.
    pub foreign: Option<Foreign>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Foreign {
    /// The stored values are usable without the type.
    Raw(&'static str),
    Unreadable(&'static str),
}

pub trait Reader: Send {
    fn next(&mut self) -> Result<Option<Record>>;

    /// Returns the columns. A JSON file adds columns while it is read.
    fn headers(&self) -> &[Header];

    /// Returns the number of empty rows that were skipped.
    fn n_empty(&self) -> u64 {
        0
    }
}

/// A file whose format is known. It is read twice: to choose the types, and to load the rows.
pub struct Source {
    input: Input,
    shape: Shape,
}

enum Shape {
    Csv(&'static Encoding, Layout),
    Json(&'static Encoding, json::Framing),
    Parquet,
}

impl Source {
    /// Detects the format. Adds to `notes` each decision that the user may want to override.
    pub fn detect(path: &Path, flags: &FileFlags, notes: &mut Vec<String>) -> Result<Source> {
        let input = Input::new(path)?;
        let mut start = Vec::new();
        input.open(Progress::hidden())?.take(4096).read_to_end(&mut start)?;
        ensure!(!start.is_empty(), "the file is empty");
        let has_csv_flags = flags.csv != CsvFlags::default();
        let only_csv = "--delimiter, --skip-lines, --header-rows, --footer-rows, --no-header, \
                        --quotes, --no-quotes and --null apply only to CSV";
        let only_json = "--json-array applies only to JSON";
        if flags.format.map_or(start.starts_with(b"PAR1"), |it| it == Format::Parquet) {
            ensure!(!has_csv_flags, only_csv);
            ensure!(flags.json_array.is_none(), only_json);
            ensure!(flags.encoding.is_none(), "--encoding does not apply to Parquet");
            let input = input.uncompressed()?;
            notes.extend(parquet::Rows::new(input.file()?, Progress::hidden())?.note);
            return Ok(Source { input, shape: Shape::Parquet });
        }
        refuse_other_formats(&start)?;
        let encoding = encoding::choose(&input, &start, flags.encoding.as_deref(), notes)?;
        let lines = || Source::lines(&input, encoding, Progress::hidden());
        let is_json = || json::is_json(path, &encoding.decode(&start).0);
        let shape = if flags.format.map_or_else(is_json, |it| it == Format::Jsonl) {
            ensure!(!has_csv_flags, only_csv);
            let framing = json::Framing::of(path, flags);
            let is_object = encoding.decode(&start).0.trim_start().starts_with('{');
            if framing == json::Framing::Unknown && is_object {
                envelope::check(&mut json::Objects::new(lines()?, &framing)?, notes)?;
            }
            Shape::Json(encoding, framing)
        } else {
            ensure!(flags.json_array.is_none(), only_json);
            Shape::Csv(encoding, Layout::detect(lines, &flags.csv, notes)?)
        };
        Ok(Source { input, shape })
    }

    fn lines(input: &Input, from: &'static Encoding, progress: Progress) -> Result<Lines> {
        Ok(Lines::new(encoding::decode(input.open(progress)?, from)))
    }

    /// Opens the file at its first row. `progress` advances to the size of the file.
    pub fn open(&self, progress: Progress) -> Result<Box<dyn Reader>> {
        Ok(match &self.shape {
            Shape::Csv(encoding, layout) => {
                let lines = Source::lines(&self.input, encoding, progress)?;
                Box::new(table::Table::new(layout.clone(), lines)?)
            }
            Shape::Json(encoding, framing) => Box::new(json::Objects::new(
                Source::lines(&self.input, encoding, progress)?,
                framing,
            )?),
            Shape::Parquet => Box::new(parquet::Rows::new(self.input.file()?, progress)?),
        })
    }

    pub fn size(&self) -> u64 {
        self.input.size
    }

    /// True if commas separate the values, which makes a decimal point the norm.
    pub fn is_comma_separated(&self) -> bool {
        !matches!(&self.shape, Shape::Csv(_, layout) if layout.dialect.delimiter != b',')
    }

    /// Returns the word for the position of a record.
    pub fn unit(&self) -> &'static str {
        if matches!(self.shape, Shape::Parquet) { "row" } else { "line" }
    }
}

fn refuse_other_formats(start: &[u8]) -> Result<()> {
    let formats: [(&[u8], &str); 7] = [
        (b"PK\x03\x04", "a spreadsheet or a ZIP archive: save it as CSV, or extract it"),
        (b"\xd0\xcf\x11\xe0", "an Excel workbook: save it as CSV"),
        (b"\x28\xb5\x2f\xfd", "compressed with zstd: decompress it first"),
        (b"\xfd7zXZ", "compressed with xz: decompress it first"),
        (b"BZh91AY", "compressed with bzip2: decompress it first"),
        (b"PGDMP", "a pg_dump archive: load it with pg_restore"),
        (b"\xff\xfe\0\0", "encoded in UTF-32: save it as UTF-8"),
    ];
    match formats.iter().find(|(magic, _)| start.starts_with(magic)) {
        Some((_, format)) => bail!("the file is {format}"),
        None => Ok(()),
    }
}
