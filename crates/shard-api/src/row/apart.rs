//! Rows whose large values are stored apart (docs/adr/0037).
//!
//! Such a row has a `Reference` in place of each large value. A shard attaches the values that a
//! request reads. With all of them, the row is again exactly as `row::encode` returned it.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::{
    FORMAT_APART, FORMAT_NARROW, FORMAT_WIDE, HEADER_LEN, IS_REFERENCE, RowLayout, Slot,
    TRAILER_LEN, WIDE, column, fixed_width, malformed, version_of,
};
use crate::{
    Datum, ScalarExpr, TableDescriptor, ValueError, client::Row, error::ValueErrorKind,
    expr::children,
};

/// First protocol version with such rows, and with `UNREAD` in an update.
pub const SINCE: u32 = 14;

/// Stands for a value of variable width that was not read. An update keeps the stored value.
pub const UNREAD: Datum = Datum::Bool(false);

pub fn is_unread(table: &TableDescriptor, row: &[Datum], position: usize) -> bool {
    matches!(row.get(position), Some(Datum::Bool(_)))
        && table.columns.get(position).is_some_and(|it| fixed_width(it.ty.ty).is_none())
}

/// Replaces each `UNREAD` of an updated row by its old value.
pub fn keep_unread(table: &TableDescriptor, old: &[Datum], new: &mut [Datum]) {
    for (position, value) in old.iter().enumerate() {
        if is_unread(table, new, position) {
            new[position] = value.clone();
        }
    }
}

/// The columns that a reader does not need. Columns share a bit if a table has more than 128, and
/// then some are read in vain. The default skips nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedColumns(Option<[u64; 2]>);

impl SkippedColumns {
    pub const NONE: SkippedColumns = SkippedColumns(None);
    pub const ALL: SkippedColumns = SkippedColumns(Some([0; 2]));

    pub fn except(mut self, positions: impl IntoIterator<Item = usize>) -> SkippedColumns {
        if let Some(needed) = &mut self.0 {
            positions.into_iter().for_each(|at| needed[at / 64 % 2] |= 1 << (at % 64));
        }
        self
    }

    pub fn except_inputs<'e>(
        self,
        exprs: impl IntoIterator<Item = &'e ScalarExpr>,
    ) -> SkippedColumns {
        exprs.into_iter().fold(self, |skipped, expr| match expr {
            ScalarExpr::Column { position, .. } => skipped.except([*position]),
            _ => skipped.except_inputs(children(expr)),
        })
    }

    #[inline]
    pub fn contains(self, position: usize) -> bool {
        self.0.is_some_and(|needed| needed[position / 64 % 2] & (1 << (position % 64)) == 0)
    }
}

/// The part of a row that stands for a large value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    pub column: u16,
    pub n_bytes: u32,
    /// XXH3 of the value.
    pub hash: u64,
}

const REFERENCE_LEN: usize = 14;

/// A column of variable width.
enum Field<'a> {
    Inline(&'a [u8]),
    Attached(Bytes),
    Apart(Reference),
}

impl Field<'_> {
    fn len(&self) -> usize {
        match self {
            Field::Inline(bytes) => bytes.len(),
            Field::Attached(bytes) => bytes.len(),
            Field::Apart(_) => REFERENCE_LEN,
        }
    }
}

#[cold]
pub(super) fn not_read(position: usize) -> ValueError {
    let message = format!("the large value of column {} was not read with its row", position + 1);
    ValueError::new(ValueErrorKind::Internal, message)
}

#[inline]
pub fn has_references(row: &[u8]) -> bool {
    row.first() == Some(&FORMAT_APART)
}

/// Splits a row with references into its fixed part and its fields. `None` is a malformed part.
fn split(row: &[u8]) -> Option<(&[u8], impl Iterator<Item = Option<Field<'_>>>)> {
    let (row, trailer) = row.split_last_chunk::<TRAILER_LEN>().filter(|_| has_references(row))?;
    let [offsets_at, variable_at] =
        [&trailer[..WIDE], &trailer[WIDE..]].map(|mut it| it.get_u32_le() as usize);
    let offsets = row.get(offsets_at..variable_at).filter(|_| offsets_at >= HEADER_LEN)?;
    let mut start = variable_at;
    let fields = offsets.as_chunks::<WIDE>().0.iter().map(move |offset| {
        let offset = u32::from_le_bytes(*offset);
        let end = variable_at + (offset & !IS_REFERENCE) as usize;
        let mut bytes = row.get(std::mem::replace(&mut start, end)..end)?;
        if offset & IS_REFERENCE == 0 {
            return Some(Field::Inline(bytes));
        }
        (bytes.len() == REFERENCE_LEN).then(|| {
            let (column, n_bytes) = (bytes.get_u16_le(), bytes.get_u32_le());
            Field::Apart(Reference { column, n_bytes, hash: bytes.get_u64_le() })
        })
    });
    Some((&row[..offsets_at], fields))
}

/// Returns the writer's token of a row with references, which lies between its fields and its
/// trailer.
fn tail(row: &[u8]) -> Option<&[u8]> {
    let (row, trailer) = row.split_last_chunk::<TRAILER_LEN>()?;
    let variable_at = (&trailer[WIDE..]).get_u32_le() as usize;
    let end = u32::from_le_bytes(*row.get(..variable_at)?.last_chunk()?) & !IS_REFERENCE;
    row.get(variable_at + end as usize..)
}

fn join(fixed: &[u8], fields: &[Field<'_>], tail: &[u8]) -> Bytes {
    let n_bytes: usize = fields.iter().map(Field::len).sum();
    let format = match fields.iter().any(|it| matches!(it, Field::Apart(_))) {
        true => FORMAT_APART,
        false if n_bytes > usize::from(u16::MAX) => FORMAT_WIDE,
        false => FORMAT_NARROW,
    };
    let variable_at = fixed.len() + fields.len() * WIDE;
    let (mut row, mut end) =
        (Vec::with_capacity(variable_at + n_bytes + tail.len() + TRAILER_LEN), 0);
    row.push(format);
    row.extend_from_slice(&fixed[1..]);
    for field in fields {
        end += field.len() as u32;
        match field {
            Field::Apart(_) => row.extend((end | IS_REFERENCE).to_le_bytes()),
            _ if format == FORMAT_NARROW => row.extend((end as u16).to_le_bytes()),
            _ => row.extend(end.to_le_bytes()),
        }
    }
    for field in fields {
        match field {
            Field::Inline(bytes) => row.extend_from_slice(bytes),
            Field::Attached(bytes) => row.extend_from_slice(bytes),
            Field::Apart(Reference { column, n_bytes, hash }) => {
                row.extend(column.to_le_bytes());
                row.extend(n_bytes.to_le_bytes());
                row.extend(hash.to_le_bytes());
            }
        }
    }
    row.extend_from_slice(tail);
    if format == FORMAT_APART {
        row.extend([fixed.len(), variable_at].into_iter().flat_map(|it| (it as u32).to_le_bytes()));
    }
    row.into()
}

/// Returns the references of any row, in the order of their columns.
pub fn references(row: &[u8]) -> impl Iterator<Item = Reference> {
    split(row).into_iter().flat_map(|(_, fields)| fields).filter_map(|field| match field {
        Some(Field::Apart(reference)) => Some(reference),
        _ => None,
    })
}

/// Returns about the size of a row with all its values.
#[inline]
pub fn whole_len(row: &[u8]) -> usize {
    if !has_references(row) {
        return row.len();
    }
    row.len() + references(row).map(|it| it.n_bytes as usize).sum::<usize>()
}

/// Returns a row that has references with the values that `read` returns for them.
pub fn attach<E: From<ValueError>>(
    row: &[u8],
    mut read: impl FnMut(Reference) -> Result<Option<Bytes>, E>,
) -> Result<Bytes, E> {
    let (fixed, fields) = split(row).ok_or_else(malformed)?;
    let fields = fields.map(|field| match field.ok_or_else(malformed)? {
        Field::Apart(it) => Ok(read(it)?.map_or(Field::Apart(it), Field::Attached)),
        field => Ok(field),
    });
    Ok(join(fixed, &fields.collect::<Result<Vec<_>, E>>()?, tail(row).ok_or_else(malformed)?))
}

/// Returns a whole row with the references that `store` returns for its values of variable width.
pub fn detach(
    table: &TableDescriptor,
    row: &[u8],
    mut store: impl FnMut(usize, &[u8]) -> Result<Option<Reference>, ValueError>,
) -> Result<Bytes, ValueError> {
    let layout = RowLayout::new(table, version_of(row)?);
    let (stored, mut fields) = (layout.open(row)?, Vec::with_capacity(layout.n_variable));
    for position in
        (0..layout.n_columns()).filter(|at| matches!(layout.slots[*at], Slot::Variable(_)))
    {
        let bytes = layout.column(&stored, position)?.unwrap_or_default();
        fields.push(store(position, bytes)?.map_or(Field::Inline(bytes), Field::Apart));
    }
    Ok(join(&row[..layout.offsets_at], &fields, layout.tail(&stored).unwrap_or_default()))
}

/// Like `row::decode`, but a skipped column is NULL, and any other reference is `UNREAD`.
pub fn decode(
    table: &TableDescriptor,
    bytes: &[u8],
    skipped: SkippedColumns,
) -> Result<Row, ValueError> {
    let layout = RowLayout::new(table, version_of(bytes)?);
    let (stored, mut row) = (layout.open(bytes)?, Row::with_capacity(table.columns.len()));
    for (position, descriptor) in table.columns.iter().enumerate() {
        row.push(match layout.has_reference(&stored, position) {
            _ if skipped.contains(position) || descriptor.dropped => Datum::Null,
            true => UNREAD,
            false => column(table, &layout, &stored, position)?,
        });
    }
    Ok(row)
}
