//! Encodes and decodes stored rows. The format is in docs/format/rows.md.
//!
//! A row is `[format u8][table version u32][null bitmap][fixed-width columns][offsets][variable
//! part]`, little-endian. The offset of a fixed-width column does not depend on the row's contents,
//! so a scan reads only the columns that it needs. Keys are in `key`, and Arrow columns in
//! `value::arrow`.

pub mod apart;
#[doc(hidden)]
pub mod edit_times;
#[doc(hidden)]
pub mod writer;

use cortex_types::row::malformed;
pub use cortex_types::row::{fixed_width, read_value, write_value};

use crate::{client::Row, descriptor::TableDescriptor, error::ValueError, value::Datum};

/// First byte: offsets of two bytes, for variable parts below 64 KiB.
const FORMAT_NARROW: u8 = 1;

/// First byte: offsets of four bytes.
const FORMAT_WIDE: u8 = 2;

/// First byte: as `FORMAT_WIDE`, with references to values that are stored apart.
const FORMAT_APART: u8 = 3;

/// Marks the offset of a column that holds a reference.
const IS_REFERENCE: u32 = 1 << 31;

/// A row with references ends with the start and the end of its offsets.
const TRAILER_LEN: usize = 8;

/// Bytes of an offset in the two formats.
const NARROW: usize = 2;
const WIDE: usize = 4;

/// The format byte and the table version.
const HEADER_LEN: usize = 5;

/// Where a column's bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// At this offset from the row's start.
    Fixed { offset: usize, width: usize },
    /// The n-th variable column.
    Variable(usize),
}

/// Column offsets in rows of one table version. Columns are only ever added at the end.
#[derive(Clone, Debug)]
pub struct RowLayout {
    pub version: u32,
    slots: Vec<Slot>,
    /// Where the offsets begin.
    offsets_at: usize,
    n_variable: usize,
}

/// A view of a stored row, whose columns are slices of its bytes.
#[derive(Clone, Copy, Debug)]
pub struct StoredColumns<'a> {
    bytes: &'a [u8],
    wide: bool,
}

impl RowLayout {
    /// The layout of rows that were written when the table had this version.
    pub fn new(table: &TableDescriptor, version: u32) -> RowLayout {
        let n_columns =
            table.columns.iter().take_while(|column| column.added_in <= version).count();
        let mut offset = HEADER_LEN + n_columns.div_ceil(8);
        let mut n_variable = 0;
        let slots = table.columns[..n_columns]
            .iter()
            .map(|column| match fixed_width(column.ty.ty) {
                Some(width) => {
                    offset += width;
                    Slot::Fixed { offset: offset - width, width }
                }
                None => {
                    n_variable += 1;
                    Slot::Variable(n_variable - 1)
                }
            })
            .collect();
        RowLayout { version, slots, offsets_at: offset, n_variable }
    }

    /// Number of columns that rows of this version store.
    pub fn n_columns(&self) -> usize {
        self.slots.len()
    }

    /// Checks the frame of a row of this version.
    pub fn open<'a>(&self, bytes: &'a [u8]) -> Result<StoredColumns<'a>, ValueError> {
        let (bytes, wide) = match bytes.first() {
            Some(&FORMAT_NARROW) => (bytes, false),
            Some(&FORMAT_WIDE) => (bytes, true),
            Some(&FORMAT_APART) => (&bytes[..bytes.len().saturating_sub(TRAILER_LEN)], true),
            _ => return Err(malformed()),
        };
        let row = StoredColumns { bytes, wide };
        let start = self.variable_start(wide);
        let is_tail = |tail: &[u8]| {
            matches!(tail.len(), 0 | writer::LEN) || edit_times::is_tail_len(tail.len())
        };
        if bytes.len() < start || !self.tail(&row).is_some_and(is_tail) {
            return Err(malformed());
        }
        Ok(row)
    }

    /// Returns the bytes after the variable part.
    #[inline]
    fn tail<'a>(&self, row: &StoredColumns<'a>) -> Option<&'a [u8]> {
        row.bytes.get(self.end_of_variable(row, self.n_variable)..)
    }

    /// Returns the token of the transaction that wrote the row.
    pub(crate) fn writer(&self, row: &StoredColumns<'_>) -> u32 {
        let token = self.tail(row).and_then(|it| it.first_chunk().copied());
        token.map_or(writer::FROZEN, u32::from_le_bytes)
    }

    fn variable_start(&self, wide: bool) -> usize {
        self.offsets_at + self.n_variable * if wide { WIDE } else { NARROW }
    }

    /// Where the first `count` variable columns end.
    fn end_of_variable(&self, row: &StoredColumns<'_>, count: usize) -> usize {
        let start = self.variable_start(row.wide);
        if count == 0 {
            return start;
        }
        let length = if row.wide {
            let at = self.offsets_at + (count - 1) * WIDE;
            row.bytes[at..]
                .first_chunk::<4>()
                .map_or(usize::MAX / 2, |end| (u32::from_le_bytes(*end) & !IS_REFERENCE) as usize)
        } else {
            let at = self.offsets_at + (count - 1) * NARROW;
            row.bytes[at..]
                .first_chunk::<2>()
                .map_or(usize::MAX / 2, |end| usize::from(u16::from_le_bytes(*end)))
        };
        start + length
    }

    #[inline]
    fn has_reference(&self, row: &StoredColumns<'_>, position: usize) -> bool {
        let Some(Slot::Variable(n)) = self.slots.get(position).filter(|_| row.wide) else {
            return false;
        };
        let end = row.bytes[self.offsets_at + n * WIDE..].first_chunk();
        end.is_some_and(|end| u32::from_le_bytes(*end) & IS_REFERENCE != 0)
    }

    /// Returns the stored bytes of a column that rows of this version have; `None` is NULL. Fails
    /// if the value is stored apart and was not read.
    #[inline]
    pub fn column<'a>(
        &self,
        row: &StoredColumns<'a>,
        position: usize,
    ) -> Result<Option<&'a [u8]>, ValueError> {
        let bitmap = row.bytes.get(HEADER_LEN + position / 8).ok_or_else(malformed)?;
        if bitmap & (1 << (position % 8)) != 0 {
            return Ok(None);
        }
        let bytes = match self.slots.get(position) {
            Some(Slot::Fixed { offset, width }) => row.bytes.get(*offset..*offset + *width),
            Some(Slot::Variable(_)) if self.has_reference(row, position) => {
                return Err(apart::not_read(position));
            }
            Some(Slot::Variable(n)) => {
                row.bytes.get(self.end_of_variable(row, *n)..self.end_of_variable(row, *n + 1))
            }
            None => None,
        };
        bytes.map(Some).ok_or_else(malformed)
    }
}

/// The table version that a stored row was written with.
pub fn version_of(bytes: &[u8]) -> Result<u32, ValueError> {
    let version = bytes.get(1..).and_then(|rest| rest.first_chunk::<4>()).ok_or_else(malformed)?;
    Ok(u32::from_le_bytes(*version))
}

/// Encodes all columns by position.
pub fn encode(table: &TableDescriptor, row: &[Datum]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(&mut out, table, row);
    out
}

/// Like `encode`, replacing the contents of a buffer.
pub fn encode_into(out: &mut Vec<u8>, table: &TableDescriptor, row: &[Datum]) {
    let value = |position: usize, dropped: bool| match row.get(position) {
        Some(value) if !dropped => value,
        _ => &Datum::Null,
    };
    let (mut fixed_len, mut variable_len, mut n_variable) = (0, 0, 0);
    for (position, column) in table.columns.iter().enumerate() {
        match fixed_width(column.ty.ty) {
            Some(width) => fixed_len += width,
            None => {
                n_variable += 1;
                variable_len += estimated_len(value(position, column.dropped));
            }
        }
    }
    let fixed_start = HEADER_LEN + table.columns.len().div_ceil(8);
    let offsets_at = fixed_start + fixed_len;
    let variable_at = offsets_at + n_variable * NARROW;
    out.clear();
    out.reserve_exact(variable_at + variable_len + writer::LEN);
    out.push(FORMAT_NARROW);
    out.extend_from_slice(&table.version.to_le_bytes());
    out.resize(fixed_start, 0);
    for (position, column) in table.columns.iter().enumerate() {
        let value = value(position, column.dropped);
        if matches!(value, Datum::Null) {
            out[HEADER_LEN + position / 8] |= 1 << (position % 8);
        }
        if let Some(width) = fixed_width(column.ty.ty) {
            let end = out.len() + width;
            write_value(out, value);
            debug_assert!(matches!(value, Datum::Null) || out.len() == end, "wrong variant");
            out.resize(end, 0);
        }
    }
    out.resize(variable_at, 0);
    let mut end_at = offsets_at;
    for (position, column) in table.columns.iter().enumerate() {
        if fixed_width(column.ty.ty).is_some() {
            continue;
        }
        write_value(out, value(position, column.dropped));
        // Overflows are repaired below; the last offset is the largest.
        let end = (out.len() - variable_at) as u16;
        out[end_at..end_at + NARROW].copy_from_slice(&end.to_le_bytes());
        end_at += NARROW;
    }
    if out.len() - variable_at > usize::from(u16::MAX) {
        *out = widen(table, row, &out[..offsets_at], &out[variable_at..]);
    }
}

/// Re-encodes the row with four-byte offsets.
fn widen(table: &TableDescriptor, row: &[Datum], start: &[u8], variable: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(start.len() + variable.len() + table.columns.len() * WIDE);
    out.extend_from_slice(start);
    out[0] = FORMAT_WIDE;
    let mut end = 0;
    let mut measured = Vec::new();
    for (position, column) in table.columns.iter().enumerate() {
        if fixed_width(column.ty.ty).is_some() {
            continue;
        }
        if let Some(value) = row.get(position).filter(|_| !column.dropped) {
            measured.clear();
            write_value(&mut measured, value);
            end += measured.len();
        }
        out.extend_from_slice(&(end as u32).to_le_bytes());
    }
    out.extend_from_slice(variable);
    out
}

/// Estimates the size of a row in bytes, to limit requests that carry rows.
pub fn estimated_size(row: &[Datum]) -> usize {
    row.iter().map(estimated_len).sum()
}

/// Returns the stored length of a variable-width value, or an estimate if counting is expensive.
fn estimated_len(value: &Datum) -> usize {
    match value {
        Datum::Null => 0,
        Datum::Text(text) | Datum::Json(text) | Datum::Jsonb(text) | Datum::Enum(text) => {
            text.len()
        }
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Vector(values) => values.len() * 4,
        Datum::Halfvec(values) => values.len() * 2,
        Datum::Sparsevec(vector) => 4 + vector.values().len() * 8,
        Datum::Bit(bits) => 1 + bits.bytes().len(),
        Datum::Range(range) => range.bounds().map(|it| 5 + estimated_len(&it.value)).sum(),
        Datum::Array(array) => {
            let elements = &array.elements;
            16 + match fixed_width(array.element) {
                Some(width) => elements.len() * (4 + width),
                None => elements.iter().map(|element| 4 + estimated_len(element)).sum(),
            }
        }
        _ => 16,
    }
}

/// Decodes all columns; those added after the row was written read `missing`, dropped ones `Null`.
pub fn decode(table: &TableDescriptor, bytes: &[u8]) -> Result<Row, ValueError> {
    let layout = RowLayout::new(table, version_of(bytes)?);
    let (stored, mut row) = (layout.open(bytes)?, Row::with_capacity(table.columns.len()));
    for position in 0..table.columns.len() {
        row.push(column(table, &layout, &stored, position)?);
    }
    Ok(row)
}

/// Decodes some columns, in the order asked for.
pub fn decode_columns(
    table: &TableDescriptor,
    bytes: &[u8],
    positions: &[usize],
) -> Result<Vec<Datum>, ValueError> {
    decode_laid_out(table, &RowLayout::new(table, version_of(bytes)?), bytes, positions)
}

/// Like `decode_columns`, for a caller that already has the layout of the row's version.
pub fn decode_laid_out(
    table: &TableDescriptor,
    layout: &RowLayout,
    bytes: &[u8],
    positions: &[usize],
) -> Result<Vec<Datum>, ValueError> {
    let row = layout.open(bytes)?;
    positions.iter().map(|position| column(table, layout, &row, *position)).collect()
}

/// Decodes some columns into their positions in `out`, which must have all of these.
pub fn decode_into(
    table: &TableDescriptor,
    layout: &RowLayout,
    bytes: &[u8],
    positions: &[usize],
    out: &mut [Datum],
) -> Result<(), ValueError> {
    let row = layout.open(bytes)?;
    for position in positions {
        out[*position] = column(table, layout, &row, *position)?;
    }
    Ok(())
}

fn column(
    table: &TableDescriptor,
    layout: &RowLayout,
    row: &StoredColumns<'_>,
    position: usize,
) -> Result<Datum, ValueError> {
    let Some(column) = table.columns.get(position) else {
        return (position == writer::POSITION)
            .then(|| Datum::Oid(layout.writer(row)))
            .ok_or_else(malformed);
    };
    if column.dropped {
        return Ok(Datum::Null);
    }
    if position >= layout.n_columns() {
        return Ok(column.missing.clone());
    }
    match layout.column(row, position)? {
        Some(bytes) => read_value(bytes, column.ty.ty),
        None => Ok(Datum::Null),
    }
}

#[cfg(test)]
mod tests;
