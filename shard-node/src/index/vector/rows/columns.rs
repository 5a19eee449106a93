//! The small columns of a set of rows, ordered by row number.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, new_null_array},
    compute::{concat, interleave},
    error::ArrowError,
};
use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, SqlType, TableDescriptor,
    descriptor::ColumnDescriptor,
    row::fixed_width,
    value::arrow::{RowBatchBuilder, array_from_datums},
};

use super::{CHUNK_ROWS, codes};

/// Average bytes per row allowed for variable-width columns. The longest columns are omitted until
/// the rest fit. A row's vector takes a few thousand bytes in the graph, and filter columns should
/// add little to that.
const VARIABLE_BYTES: usize = 128;

/// The same limit per chunk, which is the unit that is measured.
const CHUNK_BYTES_MAX: usize = VARIABLE_BYTES * CHUNK_ROWS;

/// Maximum rows waiting for conversion to columns. Long values are omitted only at conversion.
const PENDING_MAX: usize = 1024;

/// Columns of some rows.
#[derive(Clone, Debug)]
pub(super) struct Columns {
    len: usize,
    /// By position in the table as it was; `None`: not held. Nothing at all is known of rows that Arrow cannot hold.
    arrays: Option<Arc<[Option<ArrayRef>]>>,
}

/// Where the values of a column are.
pub(super) enum Held<'a> {
    Here(&'a ArrayRef),
    /// The rows are older than the column: all read `ColumnDescriptor::missing`.
    Older,
    /// Not in memory.
    No,
}

impl Columns {
    fn unknown(len: usize) -> Columns {
        Columns { len, arrays: None }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn column(&self, position: usize) -> Held<'_> {
        match self.arrays.as_ref().map(|arrays| arrays.get(position)) {
            Some(Some(Some(array))) => Held::Here(array),
            Some(None) => Held::Older,
            Some(Some(None)) | None => Held::No,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let arrays = self.arrays.iter().flat_map(|arrays| arrays.iter().flatten());
        arrays.map(|array| array.get_array_memory_size()).sum()
    }

    /// Rows of several parts as one; a column that is not held in all of them is held in none.
    fn combined(
        parts: &[Columns],
        len: usize,
        combine: impl Fn(&[&dyn Array]) -> Result<ArrayRef, ArrowError>,
    ) -> Columns {
        let Some(known) = parts.iter().map(|part| part.arrays.as_ref()).collect::<Option<Vec<_>>>()
        else {
            return Columns::unknown(len);
        };
        let Some(n_columns) = known.first().map(|arrays| arrays.len()) else {
            return Columns::unknown(len);
        };
        assert!(known.iter().all(|arrays| arrays.len() == n_columns), "widen parts first");
        let column = |position: usize| {
            let arrays = known.iter().map(|arrays| arrays[position].as_deref());
            combine(&arrays.collect::<Option<Vec<_>>>()?).ok().map(shrunk)
        };
        Columns { len, arrays: Some((0..n_columns).map(column).collect()) }
    }

    /// Concatenates the rows of all parts.
    pub fn joined(parts: &[Columns]) -> Columns {
        Columns::combined(parts, parts.iter().map(Columns::len).sum(), concat)
    }

    /// Reorders the rows of the parts. Each row is given by its part and its offset in that part.
    /// `None` is a row that no reader will see.
    pub fn arranged(parts: &[Columns], rows: &[Option<(usize, usize)>]) -> Columns {
        let mut used = rows.iter().flatten().map(|(part, _)| *part).collect::<Vec<_>>();
        used.sort_unstable();
        used.dedup();
        let nobody = (used.len(), 0);
        let place = |(part, row): (usize, usize)| (used.partition_point(|it| *it < part), row);
        let places = rows.iter().map(|row| row.map_or(nobody, place)).collect::<Vec<_>>();
        let used = used.iter().map(|part| parts[*part].map(codes::decode)).collect::<Vec<_>>();
        Columns::combined(&used, rows.len(), |arrays| {
            let Some(first) = arrays.first() else { return concat(arrays) };
            let null = new_null_array(first.data_type(), 1);
            let arrays = arrays.iter().copied().chain([&*null]).collect::<Vec<_>>();
            interleave(&arrays, &places)
        })
    }

    /// Returns the encoded form for a full chunk, whose rows are from now on read and no longer
    /// copied.
    pub fn encoded(&self) -> Columns {
        self.map(codes::encode)
    }

    fn map(&self, change: impl Fn(&ArrayRef) -> Result<ArrayRef, ArrowError>) -> Columns {
        let arrays = self.arrays.as_ref().map(|arrays| {
            let changed = |array: &Option<ArrayRef>| change(array.as_ref()?).ok().map(shrunk);
            arrays.iter().map(changed).collect()
        });
        Columns { len: self.len, arrays }
    }

    /// Leaves out the longest columns of variable width until the others are short enough for a chunk.
    fn trim(&mut self, table: &TableDescriptor) {
        let Some(arrays) = &mut self.arrays else { return };
        let variable = table.columns.iter().map(|column| fixed_width(column.ty.ty).is_none());
        let mut sizes = (arrays.iter().zip(variable).enumerate())
            .filter(|(_, (_, variable))| *variable)
            .filter_map(|(position, (array, _))| {
                Some((array.as_ref()?.to_data().get_slice_memory_size().ok()?, position))
            })
            .collect::<Vec<_>>();
        sizes.sort_unstable();
        let mut total = 0;
        let too_long = |(size, _): &&(usize, usize)| {
            total += size;
            total > CHUNK_BYTES_MAX
        };
        let too_long = sizes.iter().filter(too_long).map(|(_, position)| *position);
        let too_long = too_long.collect::<Vec<_>>();
        if !too_long.is_empty() {
            let keep = |(position, array): (usize, &Option<ArrayRef>)| {
                array.clone().filter(|_| !too_long.contains(&position))
            };
            *arrays = arrays.iter().enumerate().map(keep).collect();
        }
    }

    /// Adds the columns that were added to the table after these rows were written.
    pub fn widen(&mut self, table: &TableDescriptor) {
        let Some(arrays) = &mut self.arrays else { return };
        let newer = table.columns.iter().skip(arrays.len());
        let newer = newer.map(|column| {
            let array = array_from_datums(column.ty.ty, &vec![column.missing.clone(); self.len]);
            array.ok().filter(|_| is_held(column))
        });
        *arrays = arrays.iter().cloned().chain(newer).collect();
    }
}

/// Frees spare capacity.
fn shrunk(mut array: ArrayRef) -> ArrayRef {
    if let Some(array) = Arc::get_mut(&mut array) {
        array.shrink_to_fit();
    }
    array
}

/// Whether a column is of a type that filters compare and that is usually short. Vectors are the graph's.
fn is_held(column: &ColumnDescriptor) -> bool {
    fn is_small(ty: SqlType) -> bool {
        match ty {
            SqlType::Array(element) => is_small(*element),
            SqlType::Numeric
            | SqlType::Text
            | SqlType::Varchar
            | SqlType::Bpchar
            | SqlType::Char
            | SqlType::Name
            | SqlType::Bytea
            | SqlType::Json
            | SqlType::Jsonb => true,
            ty => fixed_width(ty).is_some_and(|width| width > 0),
        }
    }
    !column.dropped && is_small(column.ty.ty)
}

/// Builds columns from rows that arrive one by one. Rows stay in the builder until a query needs
/// them. Each query sees a few small parts, and every row is copied at most a logarithmic number of
/// times.
#[derive(Debug)]
pub(super) struct ColumnsBuilder {
    table: Arc<TableDescriptor>,
    /// Columns that are held, by position in the table.
    held: Vec<usize>,
    builder: RowBatchBuilder,
    pending: usize,
    /// A pending row could not be read: the builder is of no use any more.
    is_broken: bool,
    /// Finished, the longest first.
    parts: Vec<Columns>,
}

impl ColumnsBuilder {
    pub fn new(table: &Arc<TableDescriptor>) -> ColumnsBuilder {
        let held = table.columns.iter().enumerate().filter(|(_, column)| is_held(column));
        let held = held.map(|(position, _)| position).collect::<Vec<_>>();
        ColumnsBuilder {
            table: table.clone(),
            builder: builder(table, &held),
            held,
            pending: 0,
            is_broken: false,
            parts: Vec::new(),
        }
    }

    /// Continues from rows that are already in columnar form.
    pub fn start_with(&mut self, part: Columns) {
        if part.len > 0 {
            self.parts.push(part);
        }
    }

    /// Accepts rows of this newer version of the table from now on.
    pub fn alter(&mut self, table: &Arc<TableDescriptor>) {
        self.flush();
        let given_up = |position: &usize| {
            let column = self.table.columns.get(*position);
            column.is_some_and(is_held) && !self.held.contains(position)
        };
        let mut altered = ColumnsBuilder::new(table);
        altered.held.retain(|position| !given_up(position));
        altered.builder = builder(table, &altered.held);
        altered.parts = std::mem::take(&mut self.parts);
        altered.parts.iter_mut().for_each(|part| part.widen(table));
        *self = altered;
    }

    /// Appends a stored row.
    pub fn push(&mut self, row: &[u8]) {
        let is_known = !self.is_broken
            && cortex_shard_api::row::version_of(row).is_ok_and(|it| it <= self.table.version);
        self.is_broken =
            !is_known || self.builder.push(&Bytes::new(), LogIndex::default(), row).is_err();
        self.pending += 1;
        if self.pending >= PENDING_MAX {
            self.flush();
        }
    }

    /// Appends a row whose column values are unknown.
    pub fn push_unknown(&mut self) {
        self.is_broken = true;
        self.pending += 1;
    }

    /// Returns true if rows are waiting for `flush`.
    pub fn is_pending(&self) -> bool {
        self.pending > 0
    }

    /// Returns all rows so far. No row may be pending.
    pub fn parts(&self) -> &[Columns] {
        debug_assert!(!self.is_pending(), "flush first");
        &self.parts
    }

    pub fn memory_bytes(&self) -> usize {
        self.parts.iter().map(Columns::memory_bytes).sum()
    }

    /// Converts the pending rows to columns.
    pub fn flush(&mut self) {
        let len = std::mem::take(&mut self.pending);
        if len == 0 {
            return;
        }
        let batch = if self.is_broken { None } else { self.builder.finish().ok() };
        let part = match batch {
            Some(batch) => {
                let mut arrays = vec![None; self.table.columns.len()];
                for (position, array) in self.held.iter().zip(batch.columns()) {
                    arrays[*position] = Some(array.clone());
                }
                Columns { len, arrays: Some(arrays.into()) }
            }
            None => {
                self.builder = builder(&self.table, &self.held);
                self.is_broken = false;
                Columns::unknown(len)
            }
        };
        self.parts.push(part);
        while let [.., before, last] = &self.parts[..]
            && before.len <= 2 * last.len
        {
            let both = self.parts.split_off(self.parts.len() - 2);
            self.parts.push(Columns::joined(&both));
        }
        self.trim_last();
    }

    /// Returns all rows as one encoded part, and resets the builder.
    pub fn finish(&mut self) -> Columns {
        self.flush();
        let parts = std::mem::take(&mut self.parts);
        self.parts.push(Columns::joined(&parts).encoded());
        self.trim_last();
        self.parts.pop().unwrap_or_else(|| Columns::unknown(0))
    }

    /// A column that was too long once is not held from there on: it would be built for nothing.
    fn trim_last(&mut self) {
        let Some(last) = self.parts.last_mut() else { return };
        last.trim(&self.table);
        let Some(arrays) = &last.arrays else { return };
        let n_held = self.held.len();
        self.held.retain(|position| arrays.get(*position).is_some_and(Option::is_some));
        if self.held.len() < n_held {
            self.builder = builder(&self.table, &self.held);
        }
    }
}

fn builder(table: &TableDescriptor, held: &[usize]) -> RowBatchBuilder {
    // Columns may lose NOT NULL without a new version of the table.
    let columns = table.columns.iter().cloned();
    let columns = columns.map(|column| ColumnDescriptor { not_null: false, ..column }).collect();
    let table = TableDescriptor { columns, ..table.clone() };
    RowBatchBuilder::new(&table, held, false, PENDING_MAX)
}
