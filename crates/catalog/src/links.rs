//! Index from a shared object to its tables, so that a schema change need not visit all tables.

use std::sync::Arc;

use cortex_shard_api::{Oid, descriptor::Placement};

use super::{Catalog, Table, edit::Grouped, shared_map::SharedMap};

/// A property by which tables are looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// The table belongs to this co-location group.
    Group(Oid),
    /// The table has a foreign key to this table.
    Parent(Oid),
    /// The table is a reference table.
    Reference,
}

/// The links of all tables. Each value repeats the table's OID from its key.
#[derive(Clone, Debug, Default)]
pub struct Links(SharedMap<(Link, Oid), Oid>);

impl Links {
    pub fn add(&mut self, table: &Table) {
        let oid = table.descriptor.oid;
        for link in links_of(table) {
            self.0.insert((link, oid), oid);
        }
    }

    pub fn remove(&mut self, table: &Table) {
        for link in links_of(table) {
            self.0.remove(&(link, table.descriptor.oid));
        }
    }
}

fn links_of(table: &Table) -> impl Iterator<Item = Link> {
    let descriptor = &table.descriptor;
    let is_reference = matches!(descriptor.placement, Placement::Reference(_));
    let parents = descriptor.foreign_keys.iter().map(|key| Link::Parent(key.parent));
    parents
        .chain(descriptor.group().map(Link::Group))
        .chain(is_reference.then_some(Link::Reference))
}

impl Catalog {
    /// Returns the tables that have a link, in OID order.
    pub fn linked_tables(&self, link: Link) -> impl Iterator<Item = &Arc<Table>> {
        let linked = self.links.0.iter_from((link, Oid(0)));
        let linked = linked.take_while(move |((other, _), _)| *other == link);
        linked.filter_map(|(_, oid)| self.tables.get(oid))
    }

    /// Returns true if the index of links agrees with the tables. For assertions.
    pub fn has_current_links(&self) -> bool {
        let mut expected = Links::default();
        self.tables.values().for_each(|table| expected.add(table));
        expected.0.keys().eq(self.links.0.keys())
    }
}
