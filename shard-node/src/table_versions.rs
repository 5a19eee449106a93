//! Compares table descriptors by their columns, for data that outlives a request.
//!
//! A request may carry the descriptor of a schema change that is then rolled back. Its version is
//! used again, so the version alone does not identify the columns.

use cortex_shard_api::{SqlType, TableDescriptor, descriptor::ColumnDescriptor};

/// True if a reader sees the same values in both.
pub(crate) fn have_same_values(left: &[ColumnDescriptor], right: &[ColumnDescriptor]) -> bool {
    let is_same = |(left, right): (&ColumnDescriptor, &ColumnDescriptor)| {
        (left.ty, left.dropped) == (right.ty, right.dropped)
            && left.missing.is_identical(&right.missing)
    };
    left.len() == right.len() && left.iter().zip(right).all(is_same)
}

/// True if both decode the rows of their common versions alike. Committed versions of one storage
/// always do.
pub(crate) fn agree(left: &TableDescriptor, right: &TableDescriptor) -> bool {
    if std::ptr::eq(left, right) {
        return true;
    }
    let version = left.version.min(right.version);
    let [left, right] = [left, right]
        .map(|it| &it.columns[..it.columns.partition_point(|it| it.added_in <= version)]);
    // Only these two types replace each other without a new storage.
    let stored = |ty| if ty == SqlType::Varchar { SqlType::Text } else { ty };
    let is_same = |(left, right): (&ColumnDescriptor, &ColumnDescriptor)| {
        (left.added_in, stored(left.ty.ty)) == (right.added_in, stored(right.ty.ty))
            && left.missing.is_identical(&right.missing)
    };
    left.len() == right.len() && left.iter().zip(right).all(is_same)
}
