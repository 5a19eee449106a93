//! Lists the keys through which a table can be read, matches them with conditions, and ranks them.
//!
//! `access` encodes the best key for a route. `rows::access` also weighs order, LIMIT and joins.

use std::collections::BTreeSet;

use cortex_functions::scalar::columns_of;
use cortex_shard_api::{
    StorageId, TableDescriptor,
    descriptor::{IndexDescriptor, IndexKey},
    key::{KeyOrder, has_shard_key_prefix, row_key_columns},
};

/// Assumed rows for each kind of lookup, from the most selective one.
pub const EQUAL_ROWS: f64 = 20.0;
const CLOSED_RANGE_ROWS: f64 = 200.0;
const OPEN_RANGE_ROWS: f64 = 1_000.0;

/// The row key or an ordered index. `P` is the caller's form of a column or an indexed expression.
#[derive(Clone, Debug)]
pub struct Key<P> {
    /// Position in the descriptor; `None` for the row key.
    pub index: Option<usize>,
    pub storage: StorageId,
    pub parts: Vec<(P, KeyOrder)>,
    pub is_unique: bool,
    /// Positions of the columns that the predicate of a partial index reads.
    pub partial: Option<BTreeSet<usize>>,
    /// True if each entry begins with the slot of a hash table.
    pub has_slot: bool,
    /// True for the internal index that orders a hash table by its primary key.
    pub is_key_order: bool,
    /// Columns of the row key before `parts`.
    pub n_skipped: usize,
}

/// Returns the row key, and then the complete indexes that contain all matching rows. `has_all`
/// decides that for a partial index. A key ends where `part` returns `None`.
pub fn usable<P>(
    table: &TableDescriptor,
    has_all: &dyn Fn(&IndexDescriptor) -> bool,
    part: impl Fn(IndexKey<'_>) -> Option<P>,
) -> Vec<Key<P>> {
    let column = |position| Some((part(IndexKey::Column(position))?, KeyOrder::default()));
    let mut keys = vec![Key {
        index: None,
        storage: table.storage,
        parts: row_key_columns(table).into_iter().map_while(column).collect(),
        is_unique: !table.primary_key.is_empty(),
        partial: None,
        has_slot: table.has_slot(),
        is_key_order: false,
        n_skipped: 0,
    }];
    for (number, index) in table.ordered_indexes().chain(table.key_order_index()) {
        if index.predicate.is_none() || has_all(index) {
            keys.push(Key {
                index: Some(number),
                storage: index.storage,
                parts: index.keys().map_while(|(key, order)| Some((part(key)?, order))).collect(),
                is_unique: index.unique,
                partial: index.predicate.as_ref().map(columns_of),
                has_slot: index.has_slot(table),
                is_key_order: index.is_key_order(),
                n_skipped: 0,
            });
        }
    }
    keys
}

impl<P: Clone> Key<P> {
    /// Follows the parts as long as `listed` returns their values. Also returns the next part, on
    /// which a range can narrow the lookup.
    pub fn prefix<L>(&self, listed: impl FnMut(&P) -> Option<L>) -> (Vec<L>, Option<&P>) {
        let prefix: Vec<L> = self.parts.iter().map(|(part, _)| part).map_while(listed).collect();
        let next = self.parts.get(prefix.len()).map(|(part, _)| part);
        (prefix, next)
    }

    /// Returns the rest of this row key for a skip scan, if only a later column has listed values.
    /// The scan seeks once for each value of the skipped columns.
    pub fn skipping(
        &self,
        table: &TableDescriptor,
        is_listed: impl Fn(&P) -> bool,
    ) -> Option<Key<P>> {
        let n_skipped = self.parts.iter().position(|(part, _)| is_listed(part))?;
        let is_primary =
            !has_shard_key_prefix(table) && self.parts.len() == table.primary_key.len();
        (n_skipped > 0 && is_primary).then(|| {
            let parts = self.parts[n_skipped..].to_vec();
            Key { parts, is_unique: false, has_slot: false, n_skipped, ..self.clone() }
        })
    }

    /// True if values other than NULL for this many parts match at most one row.
    pub fn is_unique_by(&self, n_parts: usize) -> bool {
        self.is_unique && n_parts == self.parts.len()
    }

    /// True for the row key, which saves a lookup for each row, and for a partial index, which has
    /// fewer entries.
    pub fn is_preferred(&self) -> bool {
        self.index.is_none() || self.partial.is_some()
    }
}

/// The limits on the part after a prefix, from the most selective kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limits {
    Closed,
    Open,
    Absent,
}

/// Returns the rows that one prefix of `n_equal` values is assumed to select without statistics.
pub fn assumed_rows(is_unique: bool, n_equal: usize, limits: Limits) -> f64 {
    match (n_equal, limits) {
        _ if is_unique => 1.0,
        (0, Limits::Closed) => CLOSED_RANGE_ROWS,
        (0, _) => OPEN_RANGE_ROWS,
        (n, Limits::Absent) => 2.0 + EQUAL_ROWS / n as f64,
        (n, _) => 2.0 + EQUAL_ROWS / (n as f64 + 0.5),
    }
}
