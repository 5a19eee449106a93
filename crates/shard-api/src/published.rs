//! The publications of a table, as its descriptor and the log record them (docs/adr/0055).
//!
//! The log stores this with the changed rows, so a decoder needs no history of the catalog.

use serde::{Deserialize, Serialize};

use crate::{Oid, ScalarExpr};

/// First protocol version with publications and replication slots.
pub const SINCE: u32 = 14;

/// The part of a descriptor that is derived from the table's publications and replica identity.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Published {
    pub database: Oid,
    pub identity: IdentityKind,
    /// Positions of the columns whose old values are logged, ascending. Empty without an identity.
    pub key: Vec<usize>,
    /// Changes with each TRUNCATE, and with nothing else. A value is never used twice for a table.
    pub generation: u32,
    /// True if the TRUNCATE that began `generation` had RESTART IDENTITY.
    pub restarts_identity: bool,
    /// Never empty.
    pub publications: Vec<Membership>,
    /// Set if a publication sends this kind of change, and a subscriber could not find the row.
    pub update_refusal: Option<Refusal>,
    pub delete_refusal: Option<Refusal>,
    /// The primary key if a publication has `sync = true`, and else empty. Rows then store edit
    /// times.
    #[serde(default)]
    pub sync_key: Vec<usize>,
}

/// `REPLICA IDENTITY`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityKind {
    #[default]
    Default,
    Nothing,
    Full,
    Index,
}

impl IdentityKind {
    /// Returns the value of `pg_class.relreplident`.
    pub fn letter(self) -> u8 {
        match self {
            IdentityKind::Default => b'd',
            IdentityKind::Nothing => b'n',
            IdentityKind::Full => b'f',
            IdentityKind::Index => b'i',
        }
    }
}

/// The changes of one table that one publication sends.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    pub name: String,
    pub actions: Actions,
    /// Positions of the columns in the column list, ascending.
    pub columns: Option<Vec<usize>>,
    /// An immutable condition over the row.
    pub filter: Option<ScalarExpr>,
}

/// The option `publish`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actions {
    pub insert: bool,
    pub update: bool,
    pub delete: bool,
    pub truncate: bool,
}

/// The reason why the rows of a published table cannot be updated or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    NoIdentity,
    /// A row filter uses a column outside of the replica identity.
    Filter,
    /// A column list lacks a column of the replica identity.
    ColumnList,
    /// The replica identity has a generated column, which is not sent.
    Generated,
}
