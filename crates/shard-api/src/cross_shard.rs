//! Unique keys and foreign keys that no single shard can enforce (docs/adr/0046).
//!
//! A shard enforces the part that its own rows decide, and returns the rest as `RemoteChecks`. The
//! gateway completes them with `Probe` requests to other shards, before the transaction commits.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Datum, Oid, ShardError, SqlType, TableDescriptor, TxnId, TypeMod, ValueError,
    client::{
        Arbiter, GetRequest, Key, RequestContext, Row, RowLock, ShardClient, StoredRow,
        WriteOutcome, WriteRequest,
    },
    descriptor::{
        ColumnDescriptor, ForeignKeyDescriptor, IndexDescriptor, IndexMethod, IndexState, Placement,
    },
    ids::Slot,
    key::{self, STORAGE_LEN},
};

/// The first protocol version with these constraints.
pub const SINCE: u32 = 14;

/// Three tenants of a set decide its commit order: one may be the other end of the constraint, and
/// the others show whether there are several.
pub const TENANTS_MAX: usize = 3;

/// The start of the lock keys of global indexes. No storage has this ID.
const GLOBAL_LOCK_PREFIX: [u8; STORAGE_LEN] = [0; STORAGE_LEN];

/// Identifies rows that are on one shard under every shard map: those with one shard key in a
/// co-location group, or the home tables and primary copies of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenant(Bytes);

impl Tenant {
    pub fn of(table: &TableDescriptor, row: &[Datum]) -> Tenant {
        if table.shard_key().is_empty() {
            let home = key::shard_of_row(table, row);
            return Tenant([Oid::INVALID.0.to_be_bytes(), home.0.to_be_bytes()].concat().into());
        }
        let mut bytes = table.placement_id().0.to_be_bytes().to_vec();
        for at in table.shard_key() {
            key::encode_column(&mut bytes, table, *at, &row[*at]);
        }
        Tenant(bytes.into())
    }

    /// Adds the tenant to a list of at most `TENANTS_MAX` distinct tenants.
    pub fn add_to(self, tenants: &mut Vec<Tenant>) {
        if tenants.len() < TENANTS_MAX && !tenants.contains(&self) {
            tenants.push(self);
        }
    }
}

/// The checks that a request leaves to the gateway.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RemoteChecks {
    pub claims: Vec<Claim>,
    pub references: Vec<Reference>,
    pub removals: Vec<Removal>,
}

impl RemoteChecks {
    pub fn len(&self) -> usize {
        self.claims.len() + self.references.len() + self.removals.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A new key of a global index. It is unique on this shard, and the transaction holds its lock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claim {
    pub table: Oid,
    /// Position in `TableDescriptor::indexes`.
    pub index: usize,
    /// See `unique_key`.
    pub key: Key,
    pub slot: Slot,
    pub tenant: Tenant,
    /// The tenant of this shard from which the transaction has removed the key.
    pub freed_by: Option<Tenant>,
}

/// A referenced key that this shard cannot confirm, or that the transaction has inserted for
/// another tenant. The transaction holds a shared lock on its `lock_key` on this shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reference {
    pub child: Oid,
    /// Position in `TableDescriptor::foreign_keys`.
    pub foreign_key: usize,
    /// The values of the referencing columns.
    pub values: Vec<Datum>,
    /// The tenants of the referencing rows.
    pub tenants: Vec<Tenant>,
    /// True if an earlier request has taken the lock.
    pub was_locked: bool,
}

/// A removed key that rows on other shards may reference.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Removal {
    pub child: Oid,
    /// Position in the child's `TableDescriptor::foreign_keys`.
    pub foreign_key: usize,
    /// The values of the referenced columns.
    pub values: Vec<Datum>,
    pub tenant: Tenant,
    /// True under RESTRICT: another row with the key does not help.
    pub is_restricted: bool,
}

#[derive(Clone, Debug)]
pub struct ProbeRequest {
    /// Names the transaction only if it has already begun on the shard.
    pub context: RequestContext,
    /// The transaction that waits, for deadlock detection.
    pub waiter: TxnId,
    pub table: Arc<TableDescriptor>,
    pub probe: Probe,
}

/// A step of a remote check. `Rows` and `Children` read the newest state and keep no lock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Probe {
    /// Finds the row of each unique key, once no other transaction's lock conflicts with `lock`.
    Rows { index: Arbiter, keys: Vec<Key>, lock: RowLock, waits: bool },
    /// Finds the rows that reference each key, once no other transaction holds its lock. Each key
    /// is a lock key and the values of the referencing columns.
    Children { foreign_key: usize, keys: Vec<(Key, Vec<Datum>)> },
    /// Takes the locks of a `Reference` again.
    Lock(Vec<Key>),
    /// Releases the locks of a `Reference`, so that the deleter of its row can proceed.
    Unlock(Vec<Key>),
    /// Commits a removal mark for a reference table, which the transaction's commit deletes.
    /// Copies with a mark confirm no referenced key.
    MarkRemoval,
    /// Waits until no other transaction holds the lock of a `Reference`, or reports that one does.
    Pass { keys: Vec<Key>, waits: bool },
}

/// The result for one key of `Probe::Rows` or `Probe::Children`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Probed {
    /// True if the probe did not wait for another transaction's lock.
    pub is_locked: bool,
    /// The tenant of a row that the transaction sees.
    pub tenant: Option<Tenant>,
    /// That row, for `Probe::Rows` with a lock above `RowLock::KeyShare`.
    pub row: Option<StoredRow>,
    /// The tenants of the committed rows, whatever the transaction has done to them.
    pub committed: Vec<Tenant>,
}

/// One request of a remote check, for `ShardClient::check_all`.
#[derive(Clone, Debug)]
pub enum CheckStep {
    Probe(ProbeRequest),
    /// Reads entries of a directory.
    Get(GetRequest),
    /// Changes entries of a directory.
    Write(WriteRequest),
}

impl CheckStep {
    pub fn context(&self) -> &RequestContext {
        match self {
            CheckStep::Probe(it) => &it.context,
            CheckStep::Get(it) => &it.context,
            CheckStep::Write(it) => &it.context,
        }
    }

    /// Sends the step as a request of its own.
    pub async fn send(self, shard: &dyn ShardClient) -> Result<CheckAnswer, ShardError> {
        match self {
            CheckStep::Probe(it) => shard.probe(it).await.map(CheckAnswer::Probed),
            CheckStep::Get(it) => shard.get(it).await.map(CheckAnswer::Rows),
            CheckStep::Write(it) => shard.write(it).await.map(CheckAnswer::Written),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CheckAnswer {
    Probed(Vec<Probed>),
    Rows(Vec<Option<StoredRow>>),
    Written(WriteOutcome),
}

impl TableDescriptor {
    /// True if an index enforces a unique key that lacks a column of the shard key. Its entries in
    /// each shard are those of an index that is not unique.
    pub fn is_global(&self, index: &IndexDescriptor) -> bool {
        let Placement::Hash { key, .. } = &self.placement else { return false };
        let columns = || index.columns.iter().filter_map(|it| it.column);
        let is_key = match index.method {
            IndexMethod::KeyOrder => columns().eq(self.primary_key.iter().copied()),
            _ => index.is_distinct(),
        };
        is_key && key.iter().any(|column| columns().all(|it| it != *column))
    }

    /// True for a descriptor of `directory`. Any other primary key has a name.
    pub fn is_directory(&self) -> bool {
        self.primary_key_name.is_none() && !self.primary_key.is_empty()
    }

    /// Returns the positions of the global indexes.
    pub fn global_indexes(&self) -> impl Iterator<Item = usize> {
        (0..self.indexes.len()).filter(|at| self.is_global(&self.indexes[*at]))
    }

    /// Returns the position of the global index that enforces a key.
    pub fn global_index(&self, key: Arbiter) -> Option<usize> {
        self.global_indexes().find(|at| match key {
            Arbiter::PrimaryKey => self.indexes[*at].is_key_order(),
            Arbiter::Index(position) => position == *at,
        })
    }

    /// Returns the columns that determine a row key: the primary key, then the other columns of the
    /// shard key.
    pub fn locating_columns(&self) -> impl Iterator<Item = usize> {
        let others = self.shard_key().iter().filter(|it| !self.primary_key.contains(it));
        self.primary_key.iter().chain(others).copied()
    }
}

/// True if a row and the row that it references can belong to different tenants.
pub fn crosses_shards(
    child: &TableDescriptor,
    key: &ForeignKeyDescriptor,
    parent: &TableDescriptor,
) -> bool {
    let home = |table: &TableDescriptor| {
        table.shard_key().is_empty().then(|| key::shard_of_row(table, &[]))
    };
    match (&child.placement, &parent.placement) {
        (Placement::Hash { key: ours, .. }, Placement::Hash { key: theirs, .. }) => {
            let is_pair = |pair| key.columns.iter().zip(&key.parent_columns).any(|it| it == pair);
            child.placement_id() != parent.placement_id() || !ours.iter().zip(theirs).all(is_pair)
        }
        _ => home(child).is_none() || home(child) != home(parent),
    }
}

/// Returns the unique key that a foreign key references.
pub fn referenced_key(parent: &TableDescriptor, key: &ForeignKeyDescriptor) -> Option<Arbiter> {
    let columns = &key.parent_columns;
    let is_same = |other: &[usize]| {
        other.len() == columns.len() && other.iter().all(|it| columns.contains(it))
    };
    if is_same(&parent.primary_key) {
        return Some(Arbiter::PrimaryKey);
    }
    let found = parent.indexes.iter().position(|index| {
        let is_usable = index.unique && index.state == IndexState::Public;
        is_usable && index.plain_columns().is_some_and(|it| is_same(&it))
    });
    found.map(Arbiter::Index)
}

/// Returns the position of the index that finds the row of a unique key; `None` for the row key.
pub fn index_of(table: &TableDescriptor, key: Arbiter) -> Option<usize> {
    match key {
        Arbiter::PrimaryKey => table.global_index(key),
        Arbiter::Index(position) => Some(position),
    }
}

/// Returns a row's value of a unique key: its row key, or the start of its index entry. `computed`
/// are the values of the index's expressions. Returns `None` for a key that equals no other.
pub fn unique_key(
    table: &TableDescriptor,
    key: Arbiter,
    (row, computed): (&[Datum], &[Datum]),
) -> Result<Option<Key>, ValueError> {
    let Some(index) = index_of(table, key).map(|at| &table.indexes[at]) else {
        return key::row_key(table, row, None).map(Some);
    };
    let mut start = key::storage_prefix(index.storage).to_vec();
    if index.has_slot(table) {
        let values = table.shard_key().iter().map(|at| (&row[*at], table.columns[*at].ty.ty));
        start.extend(key::slot(&Vec::from_iter(values)).0.to_be_bytes());
    }
    let mut computed = computed.iter();
    for (column, (part, order)) in index.columns.iter().zip(index.keys()) {
        let value = column.column.map_or_else(|| computed.next(), |at| row.get(at));
        let value = value.unwrap_or(&Datum::Null);
        if value.is_null() && !index.nulls_not_distinct {
            return Ok(None);
        }
        part.ty(table).into_iter().for_each(|ty| key::encode_datum(&mut start, value, ty, order));
    }
    Ok(Some(start.into()))
}

/// Returns the key that the writers of a unique key lock.
pub fn lock_key(table: &TableDescriptor, index: Arbiter, key: &Key) -> Key {
    if table.global_index(index).is_some() { global_lock_key(key) } else { key.clone() }
}

/// Like `lock_key`, for a global index. The row keys of its directory have the same storage ID.
pub fn global_lock_key(key: &[u8]) -> Key {
    [&GLOBAL_LOCK_PREFIX, key].concat().into()
}

/// Returns the key that a lock protects. It begins with its storage ID.
pub fn locked_key(lock_key: &[u8]) -> &[u8] {
    lock_key.strip_prefix(&GLOBAL_LOCK_PREFIX).unwrap_or(lock_key)
}

/// Returns a row of the table that has only these columns.
pub fn partial_row(table: &TableDescriptor, columns: &[usize], values: &[Datum]) -> Row {
    let mut row = vec![Datum::Null; table.columns.len()];
    columns.iter().zip(values).for_each(|(at, value)| row[*at] = value.clone());
    row
}

/// Returns the directory of a global index: a table from each key to the slots that may have it.
/// It shares the shard map of the indexed table, and the storage ID of the index.
pub fn directory(table: &TableDescriptor, position: usize) -> Option<TableDescriptor> {
    let (Placement::Hash { map, .. }, index) = (&table.placement, table.indexes.get(position)?)
    else {
        return None;
    };
    let column = |name: &str| ColumnDescriptor {
        name: name.to_owned(),
        ty: TypeMod::plain(SqlType::Bytea),
        not_null: true,
        dropped: false,
        added_in: 1,
        missing: Datum::Null,
    };
    let placement = Placement::Hash { key: vec![0], map: map.clone() };
    Some(TableDescriptor {
        columns: vec![column("key"), column("slots")],
        primary_key: vec![0],
        omits_slot: true,
        ..TableDescriptor::empty(index.oid, (&table.schema, &index.name), index.storage, placement)
    })
}

/// Returns the ID under which a shard records that it has lost entries of an index's directory. No
/// number is both an OID and a storage ID.
pub fn directory_mark(index: Oid) -> crate::StorageId {
    crate::StorageId(index.0)
}

/// Returns the row of a directory for a `unique_key`.
pub fn entry_row(key: &[u8], slots: &[Slot]) -> Row {
    let slots = Vec::from_iter(slots.iter().flat_map(|slot| slot.0.to_be_bytes()));
    vec![Datum::Bytea(key[STORAGE_LEN..].into()), Datum::Bytea(slots[..].into())]
}

/// Returns the shard that has the directory entry for a `unique_key` of a hash table.
pub fn shard_of_entry(table: &TableDescriptor, key: &[u8]) -> Option<crate::ShardId> {
    let Placement::Hash { map, .. } = &table.placement else { return None };
    let slot = key::slot(&[(&Datum::Bytea(key[STORAGE_LEN..].into()), SqlType::Bytea)]);
    map.owner.get(usize::from(slot.0)).copied()
}
