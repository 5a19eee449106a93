//! The token of the transaction that wrote a row, which SQL shows as `xmin` (docs/adr/0062).
//!
//! It follows the variable part of a stored row. Rows of earlier releases have none.

use xxhash_rust::xxh3::xxh3_64;

use crate::TxnId;

/// Stands for the token in the columns of a scan. No table has so many columns.
pub const POSITION: usize = u16::MAX as usize;

pub(super) const LEN: usize = 4;

/// The token of rows that have none. PostgreSQL shows it for frozen rows.
pub(crate) const FROZEN: u32 = 2;

/// Returns the token of a transaction. The gateway's part of the ID must count, so it is a hash.
pub fn of_transaction(txn: TxnId) -> u32 {
    (xxh3_64(&txn.0.to_le_bytes()) as u32).max(FROZEN + 1)
}

/// Appends the token to a row that `encode_into` has returned.
pub fn append(row: &mut Vec<u8>, txn: TxnId) {
    row.extend(of_transaction(txn).to_le_bytes());
}
