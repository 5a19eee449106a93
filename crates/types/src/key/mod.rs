//! Order-preserving encoding of single values: byte order is SQL order (docs/format/keys.md).
//!
//! Whole row keys and index entries need a table descriptor, and are in `cortex_shard_api::key`.

use serde::{Deserialize, Serialize};

use crate::error::{ValueError, ValueErrorKind};

mod datum;

mod jsonb;

pub(crate) mod floats;
pub(crate) mod strings;
mod vector;

pub(crate) use self::floats::ordered_f32;
pub use datum::{NOT_NULL_MARKERS, datum_len, decode_datum, encode_datum, is_null};

/// How a column of a key is ordered. The default is PostgreSQL's: ascending, NULLs last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOrder {
    pub descending: bool,
    pub nulls_first: bool,
}

/// Returns the error for a malformed key.
pub fn malformed() -> ValueError {
    ValueError::new(ValueErrorKind::Internal, "malformed key")
}

#[cfg(test)]
mod tests;
