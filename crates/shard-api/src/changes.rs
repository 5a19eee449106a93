//! The row changes of published tables, as shards log and serve them (docs/adr/0055).
//!
//! The format of the records is in docs/format/entries.md.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Datum, LogIndex, Oid, TableDescriptor, TypeMod, ValueError,
    copies::CopyCursor,
    hybrid_clock::Stamp,
    published::Published,
    replica::Place,
    row::{apart::is_unread, read_value, write_value},
    varint::{put_varint, take_varint},
};

/// The meta shard logs a value that is written under this key as a change, and does not store it.
pub const CATALOG_EVENT_KEY: [u8; 2] = [6, 26];

/// The definition of a published table at the time of a change. It is stored as CBOR.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Relation {
    pub oid: Oid,
    pub schema: String,
    pub name: String,
    /// The live columns, in order.
    pub columns: Vec<RelationColumn>,
    pub published: Arc<Published>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RelationColumn {
    pub position: usize,
    pub name: String,
    pub ty: TypeMod,
    pub is_generated: bool,
}

impl Relation {
    /// Returns `None` for a table that is not published.
    pub fn of(table: &TableDescriptor) -> Option<Relation> {
        let published = table.published.clone()?;
        let columns = table.live_columns().map(|(position, column)| RelationColumn {
            position,
            name: column.name.clone(),
            ty: column.ty,
            is_generated: table.generation(position).is_some(),
        });
        let (schema, name) = (table.schema.clone(), table.name.clone());
        Some(Relation { oid: table.oid, schema, name, columns: columns.collect(), published })
    }
}

/// The hash of a stored `Relation`.
pub type RelationId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Insert,
    Update,
    Delete,
}

/// One decoded change. Rows are indexed by column position.
#[derive(Clone, Debug)]
pub struct RowChange {
    pub kind: ChangeKind,
    /// The columns of `Published::key`; the others are NULL. `None` for an insert, and for an
    /// update that keeps its key, unless the identity is FULL.
    pub old: Option<Vec<Datum>>,
    /// Empty for a delete.
    pub new: Vec<Datum>,
    /// Positions of the large values that an update has kept. They are NULL in `new`.
    pub unchanged: Vec<usize>,
    pub split: Option<Split>,
}

/// The reason why an update has more than one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// An earlier row takes the old key. A delete precedes that row's update, and an update follows.
    Displaced,
    /// The update is a delete and an insert, which can be on different shards.
    Moved,
}

const HAS_OLD: u8 = 1;
const HAS_NEW: u8 = 2;
const IS_UPDATE: u8 = 4;
const IS_DISPLACED: u8 = 8;
const IS_MOVED: u8 = 16;

const NULL: u64 = 0;
const UNCHANGED: u64 = 1;
/// Added to the length of a value.
const LENGTH_BIAS: u64 = 2;

/// Appends the record of one change. `relation` is a position in the transaction's list.
pub fn put_record(
    out: &mut Vec<u8>,
    (relation, table, key): (usize, &TableDescriptor, &[usize]),
    (kind, split): (ChangeKind, Option<Split>),
    [old, new]: [Option<&[Datum]>; 2],
) {
    let put_value = |out: &mut Vec<u8>, row: &[Datum], position: usize| match row.get(position) {
        None | Some(Datum::Null) => out.push(NULL as u8),
        Some(_) if is_unread(table, row, position) => out.push(UNCHANGED as u8),
        Some(value) => with_length(out, LENGTH_BIAS, |out| write_value(out, value)),
    };
    with_length(out, 0, |out| {
        put_varint(out, relation as u64);
        let flags = old.map_or(0, |_| HAS_OLD) | new.map_or(0, |_| HAS_NEW);
        let flags = match split {
            None => flags,
            Some(Split::Displaced) => flags | IS_DISPLACED,
            Some(Split::Moved) => flags | IS_MOVED,
        };
        out.push(if kind == ChangeKind::Update { flags | IS_UPDATE } else { flags });
        if let Some(old) = old {
            key.iter().for_each(|position| put_value(out, old, *position));
        }
        if let Some(new) = new {
            table.live_columns().for_each(|(position, _)| put_value(out, new, position));
        }
    });
}

/// Writes some bytes after their length plus `bias`.
fn with_length(out: &mut Vec<u8>, bias: u64, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.push(0);
    write(out);
    match (out.len() - start - 1) as u64 + bias {
        short @ 0..0x80 => out[start] = short as u8,
        long => {
            let mut length = Vec::new();
            put_varint(&mut length, long);
            out.splice(start..=start, length);
        }
    }
}

/// A record whose values are not decoded yet.
#[derive(Debug)]
pub struct Record<'a> {
    /// A position in the transaction's list of relations.
    pub relation: usize,
    rest: &'a [u8],
}

impl<'a> Record<'a> {
    /// Takes the next record, unless it is incomplete.
    pub fn take(records: &mut &'a [u8]) -> Option<Record<'a>> {
        let mut unread = *records;
        let length = take_varint(&mut unread)?;
        let mut rest = unread.split_off(..length as usize)?;
        let relation = take_varint(&mut rest)? as usize;
        *records = unread;
        Some(Record { relation, rest })
    }

    pub fn decode(mut self, relation: &Relation) -> Result<RowChange, ValueError> {
        let flags = *self.rest.split_off_first().ok_or_else(cortex_types::row::malformed)?;
        let width = relation.columns.last().map_or(0, |it| it.position + 1);
        let mut unchanged = Vec::new();
        let mut row = |columns: &mut dyn Iterator<Item = &RelationColumn>| {
            let mut row = vec![Datum::Null; width];
            for column in columns {
                match take_varint(&mut self.rest).ok_or_else(cortex_types::row::malformed)? {
                    NULL => {}
                    UNCHANGED => unchanged.push(column.position),
                    length => {
                        let bytes = self.rest.split_off(..(length - LENGTH_BIAS) as usize);
                        let bytes = bytes.ok_or_else(cortex_types::row::malformed)?;
                        row[column.position] = read_value(bytes, column.ty.ty)?;
                    }
                }
            }
            Ok::<_, ValueError>(row)
        };
        let is_key =
            |it: &&RelationColumn| relation.published.key.binary_search(&it.position).is_ok();
        let old = (flags & HAS_OLD != 0).then(|| row(&mut relation.columns.iter().filter(is_key)));
        let new = (flags & HAS_NEW != 0).then(|| row(&mut relation.columns.iter()));
        let kind = match new {
            Some(_) if flags & IS_UPDATE != 0 => ChangeKind::Update,
            Some(_) => ChangeKind::Insert,
            None => ChangeKind::Delete,
        };
        Ok(RowChange {
            kind,
            old: old.transpose()?,
            new: new.transpose()?.unwrap_or_default(),
            unchanged,
            split: match flags & (IS_DISPLACED | IS_MOVED) {
                0 => None,
                IS_DISPLACED => Some(Split::Displaced),
                _ => Some(Split::Moved),
            },
        })
    }
}

/// A consumer's position in one shard's log. It is stored in replication slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor {
    pub log: CopyCursor,
    /// No later transaction has a lower stamp.
    pub stamp: Stamp,
    /// The bytes of all changes that the shard has logged before the position.
    pub n_bytes: u64,
    /// The consumer needs the entries after this one, which includes the chunks of open stages.
    pub held: Place,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RowChangesRequest {
    pub hold: String,
    pub after: ChangeCursor,
    /// The shard logs a heartbeat unless it has a higher stamp.
    pub pass: Option<Stamp>,
    /// How long to wait if there are no changes.
    pub wait: Duration,
}

/// The changes after a cursor, in commit order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RowChanges {
    Found(Pieces),
    /// The log is purged, or a promotion has replaced the cursor's entry.
    PositionLost,
    HoldInvalid,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Pieces {
    pub pieces: Vec<Piece>,
    /// The stored definitions that the pieces refer to.
    pub relations: Vec<(RelationId, Bytes)>,
    pub next: ChangeCursor,
    /// True if the shard has further changes.
    pub has_more: bool,
    /// The newest entry that changed the shard's key-value space, or a later one.
    pub meta_changed: LogIndex,
}

/// Consecutive bytes of one transaction's records. A record can continue in the next piece.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Piece {
    pub stamp: Stamp,
    /// `ChangeCursor::n_bytes` before and after the whole transaction.
    pub start: u64,
    pub end: u64,
    pub relations: Vec<RelationId>,
    pub records: Bytes,
}
