//! Reads the rows of a Parquet file.
//!
//! The library's row reader cuts INT96 timestamps to milliseconds and panics on some types, so rows
//! are assembled here from its column readers.

mod arrow_types;
mod leaf;
mod nested;
mod scalar;

use std::{
    cell::Cell,
    fs::File,
    os::unix::fs::FileExt,
    panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook},
    sync::Once,
};

use anyhow::{Context, Result, anyhow, ensure};
use parquet::file::reader::{FileReader, SerializedFileReader};

use self::{leaf::Leaf, nested::Node};
use super::{COLUMNS_MAX, Header, Reader, Record};
use crate::progress::Progress;

/// The footer is parsed in memory. It takes about 100 bytes for each column of each row group.
const FOOTER_BYTES_MAX: u32 = 256 << 20;

/// Each nested field needs a reader with buffers of its own.
const LEAVES_MAX: usize = 10_000;

pub struct Rows {
    /// Reports metadata that could not be used.
    pub note: Option<String>,
    file: SerializedFileReader<File>,
    headers: Vec<Header>,
    columns: Vec<Node>,
    leaves: Vec<Leaf>,
    next_group: usize,
    n_left_in_group: i64,
    n_read: u64,
    progress: Progress,
}

/// Runs library code, which panics on some damaged files.
fn guarded<T>(read: impl FnOnce() -> Result<T>) -> Result<T> {
    thread_local!(static IS_GUARDED: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    // Such a panic becomes an error, so its message and backtrace are not printed.
    HOOK.call_once(|| {
        let print = take_hook();
        set_hook(Box::new(move |panic| {
            if !IS_GUARDED.get() {
                print(panic);
            }
        }));
    });
    let was_guarded = IS_GUARDED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(read));
    IS_GUARDED.set(was_guarded);
    result.unwrap_or_else(|_| Err(anyhow!("the Parquet data is damaged")))
}

impl Rows {
    pub fn new(file: File, progress: Progress) -> Result<Rows> {
        let mut tail = [0; 8];
        let is_read = file.read_exact_at(&mut tail, file.metadata()?.len().saturating_sub(8));
        let [a, b, c, d, magic @ ..] = tail;
        ensure!(
            is_read.is_ok() && &magic == b"PAR1",
            "the file has no Parquet footer: it is incomplete, encrypted or not Parquet"
        );
        ensure!(
            u32::from_le_bytes([a, b, c, d]) <= FOOTER_BYTES_MAX,
            "the Parquet footer is larger than {} MB",
            FOOTER_BYTES_MAX >> 20
        );
        let file = guarded(|| Ok(SerializedFileReader::new(file)?))?;
        let schema = file.metadata().file_metadata().schema_descr();
        let fields = schema.root_schema().get_fields();
        ensure!(fields.len() <= COLUMNS_MAX, "the file has more than {COLUMNS_MAX} columns");
        ensure!(schema.num_columns() <= LEAVES_MAX, "the file has more than {LEAVES_MAX} fields");
        let arrow_types = guarded(|| arrow_types::read(file.metadata().file_metadata()));
        let note = arrow_types.as_ref().err().map(|error| {
            format!(
                "could not use the file's Arrow schema ({error}), so durations are read as integers"
            )
        });
        let columns = Node::columns(fields, &arrow_types.unwrap_or_default())?;
        let header = |it: &Node| Header {
            name: it.name.clone(),
            declared: it.sql_type(),
            foreign: it.foreign,
        };
        Ok(Rows {
            note,
            headers: columns.iter().map(header).collect(),
            file,
            columns,
            leaves: Vec::new(),
            next_group: 0,
            n_left_in_group: 0,
            n_read: 0,
            progress,
        })
    }

    fn read(&mut self) -> Result<Option<Record>> {
        while self.n_left_in_group <= 0 {
            if self.next_group == self.file.num_row_groups() {
                return Ok(None);
            }
            let group = self.file.get_row_group(self.next_group)?;
            let leaves = (0..group.num_columns()).map(|index| Leaf::new(&*group, index));
            self.leaves = leaves.collect::<Result<_>>()?;
            self.n_left_in_group = group.metadata().num_rows();
            self.progress.advance(group.metadata().compressed_size().unsigned_abs());
            self.next_group += 1;
        }
        let mut row = nested::Assembly::new(&mut self.leaves);
        let cells = self.columns.iter().map(|it| row.cell(it)).collect::<Result<Vec<_>>>()?;
        let cells = row.problem.map_or(Ok(cells), Err);
        self.n_left_in_group -= 1;
        self.n_read += 1;
        Ok(Some(Record { line: self.n_read, raw: Vec::new(), cells }))
    }
}

impl Reader for Rows {
    fn next(&mut self) -> Result<Option<Record>> {
        let row = self.n_read + 1;
        guarded(|| self.read()).with_context(|| format!("could not read row {row}"))
    }

    fn headers(&self) -> &[Header] {
        &self.headers
    }
}
