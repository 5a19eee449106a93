//! A row's index entries. `insert` and `update` check for duplicates.

use bytes::Bytes;
pub(super) use cortex_functions::row_checks::{
    index_violation, primary_key_violation, unique_violation,
};
use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor, cross_shard::global_lock_key, descriptor::IndexState, key,
};

/// An index entry that a row should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    /// Position in `TableDescriptor::indexes`.
    pub index: usize,
    pub key: Bytes,
    pub value: Bytes,
    /// The key to lock, so that no other transaction gives the value to another row. `None` if
    /// duplicates are allowed.
    pub claim: Option<Bytes>,
    is_unique: bool,
}

impl IndexEntry {
    /// Whether no other row may have the same key now: a NULL makes entries of unique indexes
    /// distinct.
    pub(super) fn is_unique(&self) -> bool {
        self.is_unique
    }
}

/// Returns all index entries of a row. For new rows (`is_new`), delete-only indexes are skipped.
///
/// Fails if an index's expression or predicate fails, which cannot happen for a stored row.
pub(crate) fn entries(
    table: &TableDescriptor,
    row: &[Datum],
    row_key: &Bytes,
    is_new: bool,
    eval: &EvalContext,
) -> Result<Vec<IndexEntry>, ShardError> {
    let maintained = table
        .stored_indexes()
        .filter(|(_, index)| !(is_new && index.state == IndexState::DeleteOnly));
    let mut all = Vec::new();
    for (position, _) in maintained {
        add_entries(&mut all, table, position, row, row_key, eval)?;
    }
    Ok(all)
}

/// Adds the entries of a row in one index, in the order of their keys.
pub(super) fn add_entries(
    all: &mut Vec<IndexEntry>,
    table: &TableDescriptor,
    position: usize,
    row: &[Datum],
    row_key: &Bytes,
    eval: &EvalContext,
) -> Result<(), ShardError> {
    match table.indexes.get(position).filter(|it| it.is_inverted()) {
        Some(index) => {
            let posting = |(key, value)| IndexEntry {
                index: position,
                key,
                value,
                claim: None,
                is_unique: false,
            };
            all.extend(
                scalar::term_entries(table, index, row, row_key, eval)?.into_iter().map(posting),
            );
        }
        None => all.extend(entry(table, position, row, row_key, eval)?),
    }
    Ok(())
}

/// The row's entry in one index; `None` if a partial index does not have the row.
fn entry(
    table: &TableDescriptor,
    position: usize,
    row: &[Datum],
    row_key: &Bytes,
    eval: &EvalContext,
) -> Result<Option<IndexEntry>, ShardError> {
    let Some(index) = table.indexes.get(position) else { return Ok(None) };
    let entry = scalar::index_entry(table, index, row, row_key, eval)?;
    let Some((key, value)) = entry else { return Ok(None) };
    let is_unique = key::is_unique_entry(index, &value);
    let claim = if table.is_global(index) {
        key::columns_of_entry(table, index, &key)?.map(|columns| global_lock_key(&columns))
    } else if index.is_deferrable() {
        key::columns_of_entry(table, index, &key)?
    } else {
        is_unique.then(|| key.clone())
    };
    Ok(Some(IndexEntry { index: position, key, value, claim, is_unique }))
}
