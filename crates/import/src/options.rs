//! Flags of `cortexdb import`.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};

/// Flags of `cortexdb import`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// CSV, JSON Lines or Parquet file, `-` for standard input, or a postgres:// URL
    #[arg(value_name = "SOURCE")]
    pub(crate) source: PathBuf,
    /// Prints the CREATE TABLE or the refused objects, and changes nothing
    #[arg(long)]
    pub(crate) check: bool,
    /// Placement of a new table, such as `id` or `range(day)`; for a URL, TABLE=PLACEMENT
    #[arg(long, value_name = "PLACEMENT")]
    pub(crate) shard_by: Vec<String>,
    /// Number of connections that load rows
    #[arg(long, value_name = "N", default_value_t = 4)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) jobs: u16,
    #[command(flatten)]
    pub(crate) login: LoginFlags,
    #[command(flatten)]
    pub(crate) file: FileFlags,
    /// Copies a database without the objects that CortexDB refuses
    #[arg(long, help_heading = "PostgreSQL")]
    pub(crate) skip_refused: bool,
    /// Role that may have more access to the copy than to the source, or `public`; repeatable
    #[arg(long, value_name = "NAME", help_heading = "PostgreSQL")]
    pub(crate) trust_role: Vec<String>,
    /// Keeps applying the source's changes after the copy, through a subscription
    #[arg(long, help_heading = "PostgreSQL")]
    pub(crate) follow: bool,
    /// Ends --follow: waits for the last changes, compares checksums and sets the sequences
    #[arg(long, help_heading = "PostgreSQL", conflicts_with_all = ["follow", "check"])]
    pub(crate) cutover: bool,
    /// Omits the comparison of --cutover, which reads all rows while the writers are stopped
    #[arg(long, help_heading = "PostgreSQL", requires = "cutover")]
    pub(crate) skip_checksums: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoginFlags {
    /// Address of `cortexdb start` or of a gateway [default: PGHOST:PGPORT, or 127.0.0.1:5432]
    #[arg(long, env = "CORTEX_LISTEN", value_name = "HOST:PORT")]
    pub connect: Option<String>,
    /// Role; password from PGPASSWORD [default: PGUSER or postgres]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Database to load into [default: PGDATABASE or postgres]
    #[arg(long, value_name = "NAME")]
    pub database: Option<String>,
    /// PEM file with the CA of the gateway's certificate; enables TLS
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
}

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Files")]
pub(crate) struct FileFlags {
    /// New or existing table, as in SQL [default: the file's name]
    #[arg(long, value_name = "NAME")]
    pub table: Option<String>,
    /// Primary key of a new table
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub primary_key: Vec<String>,
    /// Type of a column of a new table; repeatable
    #[arg(long = "type", value_name = "COLUMN=TYPE")]
    pub types: Vec<String>,
    /// Column of the file that is not loaded; repeatable
    #[arg(long, value_name = "COLUMN")]
    pub ignore: Vec<String>,
    /// File format [default: detected]
    #[arg(long, value_enum)]
    pub format: Option<Format>,
    /// Key of the JSON array that contains the rows, such as `data` or `result.items`
    #[arg(long, value_name = "KEY")]
    pub json_array: Option<String>,
    /// Character encoding, such as windows-1252 [default: detected]
    #[arg(long, value_name = "NAME")]
    pub encoding: Option<String>,
    #[command(flatten)]
    pub csv: CsvFlags,
    /// Decimal separator [default: detected]
    #[arg(long, value_enum)]
    pub decimal: Option<Decimal>,
    /// Order of day, month and year in dates such as 01/02/2024 [default: detected]
    #[arg(long, value_enum, value_name = "ORDER")]
    pub date_order: Option<DateOrder>,
    /// Time zone of values without an offset in timestamptz columns
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Rounds values that have more digits than their column stores
    #[arg(long)]
    pub round: bool,
    /// New file for the rejected rows [default: NAME.rejects.csv]
    #[arg(long, value_name = "FILE")]
    pub rejects: Option<PathBuf>,
    /// Accepts up to N rejected rows [default: fails after any, and stops after 1000]
    #[arg(long, value_name = "N")]
    pub max_errors: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub(crate) struct CsvFlags {
    /// CSV field separator: one character, or `tab` [default: detected]
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    pub delimiter: Option<u8>,
    /// Lines before the CSV header [default: detected]
    #[arg(long, value_name = "N")]
    pub skip_lines: Option<u64>,
    /// Rows of the CSV header; the first row names the columns [default: 1, checked]
    #[arg(long, value_name = "N", conflicts_with = "no_header")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=10))]
    pub header_rows: Option<u8>,
    /// Rows at the end of a CSV file that are not data [default: 0, checked]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=10))]
    pub footer_rows: Option<u8>,
    /// Reads the first CSV row as data
    #[arg(long)]
    pub no_header: bool,
    /// Reads quotation marks in CSV as ordinary characters
    #[arg(long)]
    pub no_quotes: bool,
    /// Accepts quoted CSV fields whose lines look like rows
    #[arg(long, conflicts_with = "no_quotes")]
    pub quotes: bool,
    /// Unquoted CSV value that means NULL; repeatable [default: the empty value]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub null: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(crate) enum Format {
    Csv,
    Jsonl,
    Parquet,
}

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(crate) enum DateOrder {
    Dmy,
    Mdy,
    Ymd,
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("give one ASCII character other than a quotation mark, or `tab`"),
    }
}

impl Options {
    pub(crate) fn refuse_file_flags(&self) -> Result<()> {
        if self.file != FileFlags::default() {
            bail!("the flags under \"Files\" in --help do not apply to a postgres:// URL");
        }
        Ok(())
    }

    pub(crate) fn refuse_database_flags(&self) -> Result<()> {
        ensure!(!self.skip_refused, "--skip-refused applies only to a postgres:// URL");
        ensure!(!self.follow, "--follow applies only to a postgres:// URL");
        ensure!(!self.cutover, "--cutover applies only to a postgres:// URL");
        ensure!(self.trust_role.is_empty(), "--trust-role applies only to a postgres:// URL");
        ensure!(self.shard_by.len() <= 1, "a file has one --shard-by, such as 'hash(a, b)'");
        Ok(())
    }
}
