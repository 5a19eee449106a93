//! Stores the catalog in the meta shard: `[0x01][kind u8][oid u32 BE]...` → CBOR. Format:
//! docs/format/catalog.md.

use std::sync::Arc;

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Oid, SqlType,
    client::MetaWrite,
    descriptor::{Placement, SlotMap},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Catalog, CommentKey, Group, IdSource, Objects, Shared, SharedMap, Table, edit::Grouped,
    links::Link,
};

/// Version of this format. Other versions are rejected.
pub const FORMAT: u16 = 1;

/// Key prefix of all catalog entries.
pub const PREFIX: u8 = 1;

/// The kind byte of an entry's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    /// Format and catalog version: the guard of every change.
    Head = 0,
    /// The end of the reserved object identifiers.
    Ids = 1,
    Schema = 2,
    Table = 3,
    View = 4,
    Sequence = 5,
    Role = 6,
    Group = 7,
    Comment = 8,
    /// A schema change that is about to reach its commit point: `[oid 0][gateway u32 BE]`.
    Intent = 9,
    /// Identifies the publication that wrote the head's version.
    Author = 10,
    /// Session defaults of a role, or of all roles for OIDs below 16.
    Defaults = 11,
    /// An enum type or a domain.
    Type = 12,
    Database = 13,
    DatabaseAccess = 14,
    /// An empty entry that exists if `Catalog::restricts_new_roles` is set.
    RestrictedRoles = 15,
    Routine = 16,
    DroppedTable = 37,
    Publication = 38,
    /// A collation or a text search object.
    SchemaObject = 39,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        const KINDS: [Kind; 20] = [
            Kind::Head,
            Kind::Ids,
            Kind::Schema,
            Kind::Table,
            Kind::DroppedTable,
            Kind::View,
            Kind::Sequence,
            Kind::Role,
            Kind::Group,
            Kind::Comment,
            Kind::Intent,
            Kind::Author,
            Kind::Defaults,
            Kind::Type,
            Kind::Database,
            Kind::DatabaseAccess,
            Kind::RestrictedRoles,
            Kind::Routine,
            Kind::Publication,
            Kind::SchemaObject,
        ];
        KINDS.into_iter().find(|kind| *kind as u8 == byte)
    }
}

#[derive(Serialize, Deserialize)]
struct StoredGroup {
    key_types: Vec<SqlType>,
    default: bool,
    map: SlotMap,
}

/// Records a schema change whose shard transactions may have committed. The publication of the
/// change deletes it. `cortex_cluster::catalog::store` undoes an abandoned change by raising the
/// versions of its tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The ID of the gateway start that wrote the intent.
    pub gateway: u32,
    /// Tables with the versions that shards may require from now on.
    pub fences: Vec<(Oid, u32)>,
}

impl Intent {
    /// Returns the key prefix of all intents.
    pub fn prefix() -> Vec<u8> {
        key(Kind::Intent, Oid::INVALID)
    }

    pub fn read(value: &[u8]) -> Result<Intent, PgError> {
        decode(value)
    }

    pub fn key(&self) -> Vec<u8> {
        let mut key = key(Kind::Intent, Oid::INVALID);
        key.extend_from_slice(&self.gateway.to_be_bytes());
        key
    }

    /// Returns the write that stores the intent.
    pub fn write(&self) -> Result<MetaWrite, PgError> {
        Ok(MetaWrite { key: self.key(), value: Some(encode(self)?) })
    }

    /// Returns the write that deletes the intent.
    pub fn delete(&self) -> MetaWrite {
        MetaWrite { key: self.key(), value: None }
    }
}

fn key(kind: Kind, oid: Oid) -> Vec<u8> {
    let mut key = vec![PREFIX, kind as u8];
    key.extend_from_slice(&oid.0.to_be_bytes());
    key
}

fn comment_key(comment: &CommentKey) -> Vec<u8> {
    let mut key = key(Kind::Comment, comment.class);
    key.extend_from_slice(&comment.object.0.to_be_bytes());
    key.extend_from_slice(&comment.column.to_be_bytes());
    key
}

/// The head's key and value at a catalog version.
pub fn head(version: u64) -> (Vec<u8>, Vec<u8>) {
    let mut value = FORMAT.to_be_bytes().to_vec();
    value.extend_from_slice(&version.to_be_bytes());
    (key(Kind::Head, Oid::INVALID), value)
}

/// Returns the key and value of a publication's marker. A publisher whose answer was lost looks it
/// up to learn the outcome.
pub fn author(mark: u64) -> (Vec<u8>, Vec<u8>) {
    (key(Kind::Author, Oid::INVALID), mark.to_be_bytes().to_vec())
}

/// The reservation's key and value.
pub fn ids(limit: u32) -> (Vec<u8>, Vec<u8>) {
    (key(Kind::Ids, Oid::INVALID), limit.to_be_bytes().to_vec())
}

pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, PgError> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes)
        .map_err(|error| PgError::internal(format!("could not encode catalog entry: {error}")))?;
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, PgError> {
    ciborium::from_reader(bytes).map_err(|error| corrupt(&error.to_string()))
}

fn corrupt(what: &str) -> PgError {
    PgError::new(SqlState::DATA_CORRUPTED, format!("could not read catalog entry: {what}"))
}

/// Returns the entries that differ between two versions. Objects are compared by pointer, because
/// an edit replaces them.
pub fn difference(old: &Catalog, new: &Catalog) -> Result<Vec<MetaWrite>, PgError> {
    let mut writes = Vec::new();
    map_difference(&mut writes, Kind::Schema, &old.schemas, &new.schemas, encode)?;
    map_difference(&mut writes, Kind::Table, &old.tables, &new.tables, encode_table)?;
    map_difference(&mut writes, Kind::DroppedTable, &old.dropped, &new.dropped, encode)?;
    map_difference(&mut writes, Kind::View, &old.views, &new.views, encode)?;
    map_difference(&mut writes, Kind::Sequence, &old.sequences, &new.sequences, encode)?;
    map_difference(&mut writes, Kind::Role, &old.roles, &new.roles, encode)?;
    map_difference(&mut writes, Kind::Type, &old.types, &new.types, encode)?;
    map_difference(&mut writes, Kind::Routine, &old.routines, &new.routines, encode)?;
    map_difference(&mut writes, Kind::Publication, &old.publications, &new.publications, encode)?;
    map_difference(
        &mut writes,
        Kind::SchemaObject,
        &old.schema_objects,
        &new.schema_objects,
        encode,
    )?;
    map_difference(&mut writes, Kind::Database, &old.databases, &new.databases, encode)?;
    let (before, after) = (&old.database_access, &new.database_access);
    map_difference(&mut writes, Kind::DatabaseAccess, before, after, encode)?;
    if old.restricts_new_roles != new.restricts_new_roles {
        let value = new.restricts_new_roles.then(Vec::new);
        writes.push(MetaWrite { key: key(Kind::RestrictedRoles, Oid::INVALID), value });
    }
    let (before, after) = (&old.session_defaults, &new.session_defaults);
    map_difference(&mut writes, Kind::Defaults, before, after, encode)?;
    map_difference(&mut writes, Kind::Group, &old.groups, &new.groups, |group| {
        encode(&StoredGroup {
            key_types: group.key_types.clone(),
            default: group.default,
            map: SlotMap::clone(&group.map),
        })
    })?;
    for (comment, _, text) in old.comments.changes(&new.comments) {
        let value = text.map(|text| text.as_bytes().to_vec());
        writes.push(MetaWrite { key: comment_key(comment), value });
    }
    Ok(writes)
}

fn map_difference<T>(
    writes: &mut Vec<MetaWrite>,
    kind: Kind,
    old: &Objects<T>,
    new: &Objects<T>,
    encode: impl Fn(&T) -> Result<Vec<u8>, PgError>,
) -> Result<(), PgError> {
    for (oid, _, object) in old.changes(new) {
        let value = object.map(|object| encode(object)).transpose()?;
        writes.push(MetaWrite { key: key(kind, *oid), value });
    }
    Ok(())
}

pub(super) fn encode_table(table: &Table) -> Result<Vec<u8>, PgError> {
    encode(&without_map(table))
}

/// A table as it is stored: the slot map is its group's.
fn without_map(table: &Table) -> Table {
    let mut table = table.clone();
    let descriptor = Arc::make_mut(&mut table.descriptor);
    if let Placement::Hash { map, .. } = &mut descriptor.placement {
        *map = Arc::new(SlotMap { group: map.group, epoch: map.epoch, owner: Vec::new() });
    }
    table
}

/// Rebuilds a catalog from its entries; `None` if there are none. ID allocation resumes after the
/// last reservation.
pub fn load(entries: &[(Bytes, Bytes)]) -> Result<Option<Catalog>, PgError> {
    let mut catalog = Catalog::default();
    let mut version = None;
    let mut ids_limit = Oid::FIRST_USER.0;
    for (key, value) in entries {
        match split_key(key)?.0 {
            Kind::Head => version = Some(read_head(value)?),
            Kind::Ids => ids_limit = read_ids(value)?,
            _ => store(&mut catalog, key, Some(value))?,
        }
    }
    let Some(version) = version else { return Ok(None) };
    catalog.version = version;
    let tables = Vec::from_iter(catalog.tables.keys().copied());
    share_maps(&mut catalog, tables)?;
    catalog.ids = Arc::new(IdSource::new(ids_limit, ids_limit));
    catalog.adapt_earlier_definitions();
    catalog.rebuild_names();
    Ok(Some(catalog))
}

/// Returns a catalog after the writes of later publications, with its version unchanged.
#[doc(hidden)]
pub fn with_writes(
    catalog: &Catalog,
    writes: &[(Bytes, Option<Bytes>)],
) -> Result<Catalog, PgError> {
    let mut after = catalog.clone();
    for (key, value) in writes {
        store(&mut after, key, value.as_deref())?;
    }
    let groups = catalog
        .groups
        .changes(&after.groups)
        .flat_map(|it| catalog.linked_tables(Link::Group(*it.0)));
    let tables = catalog
        .tables
        .changes(&after.tables)
        .map(|it| *it.0)
        .chain(groups.map(|it| it.descriptor.oid));
    let tables = Vec::from_iter(tables);
    share_maps(&mut after, tables)?;
    Ok(catalog.with_changes(catalog, &after))
}

/// Stores or removes the object of an entry. The derived maps are then outdated.
fn store(catalog: &mut Catalog, key: &[u8], value: Option<&[u8]>) -> Result<(), PgError> {
    fn put<K: Ord + Clone, V: Shared>(map: &mut SharedMap<K, V>, key: K, value: Option<V>) {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
    fn read<T: DeserializeOwned>(value: Option<&[u8]>) -> Result<Option<Arc<T>>, PgError> {
        value.map(|it| decode(it).map(Arc::new)).transpose()
    }
    let (kind, oid, rest) = split_key(key)?;
    match kind {
        Kind::Schema => put(&mut catalog.schemas, oid, read(value)?),
        Kind::Table => put(&mut catalog.tables, oid, read(value)?),
        Kind::DroppedTable => put(&mut catalog.dropped, oid, read(value)?),
        Kind::View => put(&mut catalog.views, oid, read(value)?),
        Kind::Sequence => put(&mut catalog.sequences, oid, read(value)?),
        Kind::Role => put(&mut catalog.roles, oid, read(value)?),
        Kind::Database => put(&mut catalog.databases, oid, read(value)?),
        Kind::DatabaseAccess => put(&mut catalog.database_access, oid, read(value)?),
        Kind::Routine => put(&mut catalog.routines, oid, read(value)?),
        Kind::Publication => put(&mut catalog.publications, oid, read(value)?),
        Kind::SchemaObject => put(&mut catalog.schema_objects, oid, read(value)?),
        Kind::Type => put(&mut catalog.types, oid, read(value)?),
        Kind::Defaults => put(&mut catalog.session_defaults, oid, read(value)?),
        Kind::RestrictedRoles => catalog.restricts_new_roles = value.is_some(),
        Kind::Group => {
            let group = |StoredGroup { key_types, default, map }| {
                Arc::new(Group { key_types, default, map: Arc::new(map) })
            };
            put(&mut catalog.groups, oid, value.map(decode).transpose()?.map(group));
        }
        Kind::Comment => {
            let text =
                value.map(std::str::from_utf8).transpose().map_err(|_| corrupt("comment"))?;
            put(&mut catalog.comments, read_comment_key(oid, rest)?, text.map(Arc::from));
        }
        // These entries are no objects.
        Kind::Head | Kind::Ids | Kind::Intent | Kind::Author => {}
    }
    Ok(())
}

fn split_key(key: &[u8]) -> Result<(Kind, Oid, &[u8]), PgError> {
    let (head, rest) = key.split_first_chunk::<6>().ok_or_else(|| corrupt("short key"))?;
    let kind = Kind::from_byte(head[1]).ok_or_else(|| corrupt("unknown kind"))?;
    Ok((kind, Oid(u32::from_be_bytes([head[2], head[3], head[4], head[5]])), rest))
}

fn read_comment_key(class: Oid, rest: &[u8]) -> Result<CommentKey, PgError> {
    let bytes = <[u8; 8]>::try_from(rest).map_err(|_| corrupt("comment key"))?;
    let [a, b, c, d, e, f, g, h] = bytes;
    Ok(CommentKey {
        class,
        object: Oid(u32::from_be_bytes([a, b, c, d])),
        column: i32::from_be_bytes([e, f, g, h]),
    })
}

/// Decodes the value of the ID reservation.
pub fn read_ids(value: &[u8]) -> Result<u32, PgError> {
    let bytes = <[u8; 4]>::try_from(value).map_err(|_| corrupt("ids"))?;
    Ok(u32::from_be_bytes(bytes))
}

/// Decodes the catalog version from the head's value.
pub fn read_head(value: &[u8]) -> Result<u64, PgError> {
    // A locked head is longer.
    let bytes = *value.first_chunk::<10>().ok_or_else(|| corrupt("head"))?;
    let [f0, f1, version @ ..] = bytes;
    let format = u16::from_be_bytes([f0, f1]);
    if format != FORMAT {
        return Err(PgError::new(
            SqlState::DATA_CORRUPTED,
            format!("the catalog has format {format}; this program reads format {FORMAT}"),
        )
        .with_hint("Start the CortexDB version that wrote the data directory."));
    }
    Ok(u64::from_be_bytes(version))
}

/// Gives each of these tables the map of its group.
fn share_maps(catalog: &mut Catalog, tables: Vec<Oid>) -> Result<(), PgError> {
    for oid in tables {
        let Some(group) = catalog.tables.get(&oid).and_then(|it| it.descriptor.group()) else {
            continue;
        };
        let shared =
            catalog.groups.get(&group).ok_or_else(|| corrupt("missing group"))?.map.clone();
        let Some(table) = catalog.tables.get_mut(&oid) else { continue };
        let descriptor = Arc::make_mut(&mut Arc::make_mut(table).descriptor);
        if let Placement::Hash { map, .. } = &mut descriptor.placement {
            *map = shared;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ciborium::Value;
    use cortex_shard_api::{
        ShardId, StorageId, TableDescriptor,
        descriptor::{IndexColumn, IndexDescriptor, IndexMethod, IndexState},
    };

    use super::*;
    use crate::Deferral;

    fn table_with_index() -> Table {
        let index = IndexDescriptor {
            oid: Oid(20_001),
            name: "i".to_owned(),
            storage: StorageId(20_002),
            unique: false,
            constraint: false,
            columns: vec![IndexColumn { column: Some(3), descending: true, nulls_first: false }],
            expressions: Vec::new(),
            predicate: None,
            state: IndexState::Public,
            method: IndexMethod::Ordered,
            nulls_not_distinct: false,
            omits_slot: false,
            included: Vec::new(),
            excludes: Vec::new(),
        };
        let descriptor = TableDescriptor {
            indexes: vec![index],
            ..TableDescriptor::empty(
                Oid(20_000),
                ("public", "t"),
                StorageId(20_003),
                Placement::Home(ShardId(1)),
            )
        };
        Table {
            lineage: Default::default(),
            family: None,
            schema: Oid(2200),
            owner: Oid(10),
            descriptor: Arc::new(descriptor),
            columns: Vec::new(),
            primary_key_oids: None,
            unique_constraints: Vec::new(),
            options: Vec::new(),
            index_options: BTreeMap::new(),
            check_sql: Vec::new(),
            deferrable: BTreeMap::from([(Oid(20_004), Deferral::InitiallyDeferred)]),
            included: BTreeMap::from([(Oid(20_001), vec![4])]),
            triggers_disabled: true,
            unlogged: false,
            statistics_targets: Default::default(),
            not_valid: [Oid(20_004)].into(),
            no_inherit: Default::default(),
            index_collations: BTreeMap::new(),
            written_predicates: BTreeMap::new(),
            written_keys: BTreeMap::new(),
            grants: Default::default(),
            row_security: Default::default(),
            triggers: Vec::new(),
            replication: Default::default(),
            hints: Default::default(),
        }
    }

    /// Removes a field from every map in the value, and returns the count.
    fn remove(value: &mut Value, field: &str) -> usize {
        match value {
            Value::Map(entries) => {
                let before = entries.len();
                entries.retain(|(name, _)| name.as_text() != Some(field));
                let removed = before - entries.len();
                removed + entries.iter_mut().map(|(_, it)| remove(it, field)).sum::<usize>()
            }
            Value::Array(elements) => elements.iter_mut().map(|it| remove(it, field)).sum(),
            _ => 0,
        }
    }

    #[test]
    fn tables_of_a_catalog_before_vector_indexes_are_read() {
        let mut value: Value =
            decode(&encode(&table_with_index()).expect("encoded")).expect("a value");
        let later = [
            "method",
            "index_options",
            "expressions",
            "predicate",
            "deferrable",
            "included",
            "triggers_disabled",
            "unlogged",
            "statistics_targets",
            "not_valid",
            "index_collations",
        ];
        for field in later {
            // The table and its index both have a field `included`.
            let n_places = if field == "included" { 2 } else { 1 };
            assert_eq!(remove(&mut value, field), n_places, "{field}");
        }
        let read: Table = decode(&encode(&value).expect("encoded")).expect("an old table");
        let index = &read.descriptor.indexes[0];
        assert!(matches!(index.method, IndexMethod::Ordered));
        // In that format every index key was a column.
        assert_eq!(index.plain_columns(), Some(vec![3]));
        assert!(read.deferrable.is_empty() && read.included.is_empty());
        assert!(!read.triggers_disabled && read.not_valid.is_empty());
    }
}
