//! Publications, replica identities, and the part of a table's descriptor that follows from them.
//!
//! A publication lists its schemas. A table lists the publications that name it, so that its column
//! lists and row filters change, and are dropped, with it. `follow_publications` runs after each
//! command and each merge, and is the only function that derives `TableDescriptor::published`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_shard_api::{
    Oid, ScalarExpr,
    expr::columns_of,
    published::{Actions, IdentityKind, Membership, Published, Refusal},
};
use serde::{Deserialize, Serialize};

use crate::{
    Catalog, Table, edit::TEMPORARY_SCHEMA, format::encode, links::Link, written_calls::unmarked,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    pub oid: Oid,
    pub database: Oid,
    pub name: String,
    pub owner: Oid,
    pub has_all_tables: bool,
    pub actions: Actions,
    /// `publish_via_partition_root`. Such a publication cannot have a partitioned table.
    pub is_via_root: bool,
    /// `sync`: the publication serves devices instead of replication slots (docs/adr/0064).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sync: bool,
    /// The schemas of TABLES IN SCHEMA, each with the OID of its row in `pg_publication_namespace`.
    pub schemas: BTreeMap<Oid, Oid>,
}

/// The state of a table for logical replication.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replication {
    pub identity: ReplicaIdentity,
    /// The publications that name the table.
    pub members: Vec<Member>,
    /// See `Published::generation`. It outlasts the table's publications, so that a transaction that
    /// removes the table and adds it again does not look like a TRUNCATE.
    pub generation: u32,
    pub restarts_identity: bool,
}

impl Replication {
    pub(crate) fn is_default(&self) -> bool {
        self.identity == ReplicaIdentity::Default && self.members.is_empty() && self.generation == 0
    }

    pub fn member_of(&self, publication: Oid) -> Option<&Member> {
        self.members.iter().find(|it| it.publication == publication)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaIdentity {
    #[default]
    Default,
    Nothing,
    Full,
    /// As in PostgreSQL, it acts like `Nothing` once the index is dropped.
    Index(Oid),
}

impl ReplicaIdentity {
    pub fn kind(self) -> IdentityKind {
        match self {
            ReplicaIdentity::Default => IdentityKind::Default,
            ReplicaIdentity::Nothing => IdentityKind::Nothing,
            ReplicaIdentity::Full => IdentityKind::Full,
            ReplicaIdentity::Index(_) => IdentityKind::Index,
        }
    }
}

/// A row of `pg_publication_rel`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub oid: Oid,
    pub publication: Oid,
    /// Positions of the columns in the column list, ascending.
    pub columns: Option<Vec<usize>>,
    pub filter: Option<ScalarExpr>,
}

impl Publication {
    /// True if the publication has every table of a schema of its database.
    fn covers(&self, schema: Oid) -> bool {
        self.has_all_tables || self.schemas.contains_key(&schema)
    }

    /// Returns the table's column list and row filter, unless the publication has the whole table.
    pub fn restriction<'t>(&self, table: &'t Table) -> Option<&'t Member> {
        table.replication.member_of(self.oid).filter(|_| !self.covers(table.schema))
    }
}

impl Table {
    /// Returns the reason why devices cannot have this table.
    pub fn sync_refusal(&self) -> Option<&'static str> {
        let key = &self.descriptor.primary_key;
        if key.is_empty() {
            Some("it has no primary key")
        } else if key.iter().any(|it| self.descriptor.generation(*it).is_some()) {
            Some("its primary key has a generated column")
        } else if key.iter().any(|it| !self.identity_columns().contains(it)) {
            Some("its replica identity lacks the primary key")
        } else {
            None
        }
    }

    /// Returns the index that identifies rows for subscribers, with its columns.
    pub fn identity_index(&self) -> Option<(Oid, Vec<usize>)> {
        let primary = self.primary_key_oids.map(|(_, index)| index);
        let oid = match self.replication.identity {
            ReplicaIdentity::Default => primary?,
            ReplicaIdentity::Index(oid) => oid,
            ReplicaIdentity::Nothing | ReplicaIdentity::Full => return None,
        };
        if primary == Some(oid) {
            return Some((oid, self.descriptor.primary_key.clone()));
        }
        let columns = self.descriptor.public_indexes().find(|it| it.oid == oid)?.plain_columns()?;
        // A partial commit can remove NOT NULL.
        columns.iter().all(|it| self.descriptor.columns[*it].not_null).then_some((oid, columns))
    }

    fn identity_columns(&self) -> BTreeSet<usize> {
        match self.replication.identity {
            ReplicaIdentity::Full => self.descriptor.live_columns().map(|it| it.0).collect(),
            _ => self.identity_index().into_iter().flat_map(|it| it.1).collect(),
        }
    }

    /// Returns the reason why these publications cannot send an update or a delete.
    fn refusal<'p>(
        &self,
        key: &BTreeSet<usize>,
        publications: impl Iterator<Item = &'p Publication>,
    ) -> Option<Refusal> {
        let members = Vec::from_iter(publications.map(|it| self.replication.member_of(it.oid)));
        let named = || members.iter().flatten();
        let is_full = self.replication.identity == ReplicaIdentity::Full;
        let lacks_key = |list: &Vec<usize>| is_full || key.iter().any(|it| !list.contains(it));
        if members.is_empty() {
            None
        } else if named().flat_map(|it| &it.filter).any(|it| !columns_of(it).is_subset(key)) {
            Some(Refusal::Filter)
        } else if named().flat_map(|it| &it.columns).any(lacks_key) {
            Some(Refusal::ColumnList)
        } else if is_full {
            None
        } else if key.iter().any(|it| self.descriptor.generation(*it).is_some()) {
            Some(Refusal::Generated)
        } else {
            key.is_empty().then_some(Refusal::NoIdentity)
        }
    }
}

impl Catalog {
    /// Returns a publication of the current database.
    pub fn publication_by_name(&self, name: &str) -> Option<&Arc<Publication>> {
        self.publications
            .values()
            .find(|it| it.name == name && it.database == self.current_database())
    }

    /// True for a table that is neither temporary, unlogged nor a materialized view.
    pub fn is_publishable(&self, table: &Table) -> bool {
        !table.unlogged
            && !self.views.contains_key(&table.descriptor.oid)
            && self.schemas.get(&table.schema).is_some_and(|it| it.name != TEMPORARY_SCHEMA)
    }

    /// Returns the tables whose changes a publication sends, in OID order.
    pub fn published_tables(&self, publication: &Publication) -> Vec<&Arc<Table>> {
        let tables = self.tables_of(publication).into_iter().filter_map(|it| self.tables.get(&it));
        tables.filter(|it| self.is_publishable(it) && !it.is_partitioned()).collect()
    }

    /// Like `published_tables`, with each partitioned table in place of its partitions.
    pub fn published_roots(&self, publication: &Publication) -> Vec<&Arc<Table>> {
        let all = self.tables_of(publication);
        let has_parent = |table: &Table| {
            table.is_partition() && self.parents(table).any(|it| all.contains(&it.descriptor.oid))
        };
        let tables = all.iter().filter_map(|it| self.tables.get(it));
        tables.filter(|it| self.is_publishable(it) && !has_parent(it)).collect()
    }

    /// Returns the tables that a publication names or covers, including unpublishable ones.
    fn tables_of(&self, publication: &Publication) -> BTreeSet<Oid> {
        let schemas = match publication.has_all_tables {
            true => {
                let own = self.schemas.values().filter(|it| it.database == publication.database);
                Vec::from_iter(own.map(|it| it.oid))
            }
            false => Vec::from_iter(publication.schemas.keys().copied()),
        };
        let named = self.linked_tables(Link::Publication(publication.oid));
        let covered = schemas.into_iter().flat_map(|it| self.tables_in(it));
        self.and_partitions(named.map(|it| it.descriptor.oid).chain(covered).collect())
    }

    fn and_partitions(&self, mut tables: BTreeSet<Oid>) -> BTreeSet<Oid> {
        let is_partitioned = |it: &&Oid| self.tables.get(it).is_some_and(|it| it.is_partitioned());
        let below = tables.iter().filter(is_partitioned).flat_map(|it| self.descendants(*it));
        let below = Vec::from_iter(below.map(|it| it.descriptor.oid));
        tables.extend(below);
        tables
    }

    /// True if the publication has the table, or a table of which it is a partition.
    pub fn publishes(&self, publication: &Publication, table: &Table) -> bool {
        publication.covers(table.schema)
            || table.replication.member_of(publication.oid).is_some()
            || table.is_partition() && self.parents(table).any(|it| self.publishes(publication, it))
    }

    fn tables_in(&self, schema: Oid) -> impl Iterator<Item = Oid> {
        let names = self.names.iter_from((schema, String::new()));
        let relations = names.take_while(move |(name, _)| name.0 == schema).map(|it| *it.1);
        relations.filter(|it| self.tables.contains_key(it))
    }

    /// Removes dropped schemas from publications and dropped publications from tables, and derives
    /// `TableDescriptor::published` wherever the changes since `before` can affect it. Returns the
    /// tables that it has changed. Each has a new version, so the commit fences its shards.
    pub fn follow_publications(&mut self, before: &Catalog) -> Vec<Oid> {
        self.forget_dropped_schemas(before);
        let mut tables = BTreeSet::new();
        for (oid, _, table) in before.tables.changes(&self.tables) {
            // After a merge, a table can still have a publication that was dropped.
            let was_published = |it: &Arc<Table>| {
                it.descriptor.published.is_some() || !it.replication.members.is_empty()
            };
            if !self.publications.is_empty() || table.is_some_and(was_published) {
                tables.insert(*oid);
            }
        }
        for (_, old, new) in before.publications.changes(&self.publications) {
            match old.zip(new) {
                Some((old, new))
                    if (&old.name, old.actions, old.is_sync)
                        == (&new.name, new.actions, new.is_sync) =>
                {
                    let schemas = old.schemas.keys().chain(new.schemas.keys());
                    let differing = schemas.filter(|it| old.covers(**it) != new.covers(**it));
                    tables.extend(differing.flat_map(|it| self.tables_in(*it)));
                }
                _ => tables.extend(old.into_iter().chain(new).flat_map(|it| self.tables_of(it))),
            }
        }
        self.and_partitions(tables).into_iter().filter(|it| self.derive_published(*it)).collect()
    }

    fn forget_dropped_schemas(&mut self, before: &Catalog) {
        if self.publications.is_empty()
            || before.schemas.changes(&self.schemas).all(|(_, _, new)| new.is_some())
        {
            return;
        }
        for old in self.publications.clone().values() {
            if old.schemas.keys().any(|it| !self.schemas.contains_key(it)) {
                let mut new = Publication::clone(old);
                new.schemas.retain(|schema, _| self.schemas.contains_key(schema));
                self.publications.insert(new.oid, Arc::new(new));
            }
        }
    }

    /// Returns true if the table has changed.
    fn derive_published(&mut self, oid: Oid) -> bool {
        let Some(old) = self.tables.get(&oid) else { return false };
        let exists = |member: &Member| self.publications.contains_key(&member.publication);
        let published = self.published(old).map(Arc::new);
        // Expressions have no equality of their own.
        let stored = [&published, &old.descriptor.published].map(encode);
        if matches!(stored, [Ok(new), Ok(old)] if new == old)
            && old.replication.members.iter().all(exists)
        {
            return false;
        }
        let mut table = Table::clone(old);
        table.replication.members.retain(exists);
        let descriptor = Arc::make_mut(&mut table.descriptor);
        (descriptor.published, descriptor.version) = (published, descriptor.version + 1);
        self.put_table(table);
        true
    }

    fn published(&self, table: &Table) -> Option<Published> {
        let database = self.schemas.get(&table.schema)?.database;
        let replication = &table.replication;
        let publications = Vec::from_iter(
            self.publications
                .values()
                .map(|it| &**it)
                .filter(|it| it.database == database && self.publishes(it, table)),
        );
        if publications.is_empty() || !self.is_publishable(table) || table.is_partitioned() {
            return None;
        }
        let membership = |publication: &&Publication| {
            let member = publication.restriction(table);
            Membership {
                name: publication.name.clone(),
                actions: publication.actions,
                columns: member.and_then(|it| it.columns.clone()),
                filter: member.and_then(|it| it.filter.as_ref()).map(unmarked),
            }
        };
        let key = table.identity_columns();
        let refusal = |sends: fn(Actions) -> bool| {
            // A device needs only the key of a changed row.
            let streamed = publications.iter().copied().filter(|it| !it.is_sync);
            table.refusal(&key, streamed.filter(|it| sends(it.actions)))
        };
        let is_synced = publications.iter().any(|it| it.is_sync);
        Some(Published {
            database,
            identity: replication.identity.kind(),
            key: key.iter().copied().collect(),
            generation: replication.generation,
            restarts_identity: replication.restarts_identity,
            publications: publications.iter().map(membership).collect(),
            update_refusal: refusal(|it| it.update),
            delete_refusal: refusal(|it| it.delete),
            sync_key: if is_synced { table.descriptor.primary_key.clone() } else { Vec::new() },
        })
    }
}
