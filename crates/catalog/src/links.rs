//! Indexes of the catalog, so that a schema change or a lookup need not visit all objects.

use std::sync::Arc;

use cortex_shard_api::{
    Oid, ScalarExpr, descriptor::Placement, expr::children, key::terms::hash, value::record,
};

use super::{
    Catalog, Schema, Sequence, Table, edit::Grouped, expressions::index_expressions,
    family::FamilyCache, shared_map::SharedMap, written_calls::inlined_routines,
};

/// A property by which tables are looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// The table belongs to this co-location group.
    Group(Oid),
    /// The table has a foreign key to this table.
    Parent(Oid),
    /// The table is a reference table.
    Reference,
    /// The table has the constraint, default, trigger, policy or other part with this OID.
    Part(Oid),
    /// The table has a constraint whose name has this hash. See `Link::constraint_name`.
    ConstraintName(u64),
    /// A column has a row type, or an array of one.
    RowValues,
    /// An expression selects a field of a row value.
    Fields,
    /// The table has a check, a generated column, or an index with an expression.
    Computed,
    Policies,
    Ttl,
    /// This publication names the table.
    #[doc(hidden)]
    Publication(Oid),
    /// The table has a statistics object whose name has this hash.
    #[doc(hidden)]
    StatisticsName(u64),
    /// An index of the table calls this routine.
    #[doc(hidden)]
    Indexed(Oid),
    /// The table is a child or a partition of this table.
    #[doc(hidden)]
    Inherits(Oid),
    /// The table is the default partition of this table.
    #[doc(hidden)]
    DefaultPartition(Oid),
}

impl Link {
    pub fn constraint_name(name: &str) -> Link {
        Link::ConstraintName(hash(0, name.as_bytes()))
    }

    pub(crate) fn statistics_name(name: &str) -> Link {
        Link::StatisticsName(hash(0, name.as_bytes()))
    }
}

/// Each value repeats the OID at the end of its key.
#[derive(Clone, Debug, Default)]
pub struct Links {
    tables: SharedMap<(Link, Oid), Oid>,
    /// Sequences by the table that owns them.
    sequences: SharedMap<(Oid, Oid), Oid>,
    /// Schemas by the hash of their name.
    schemas: SharedMap<(u64, Oid), Oid>,
    /// Shared by the clones of a catalog until their tables differ.
    pub(crate) families: Arc<FamilyCache>,
}

impl Links {
    pub fn add(&mut self, table: &Table) {
        self.families = Arc::default();
        let oid = table.descriptor.oid;
        for link in links_of(table) {
            self.tables.insert((link, oid), oid);
        }
    }

    pub fn remove(&mut self, table: &Table) {
        self.families = Arc::default();
        for link in links_of(table) {
            self.tables.remove(&(link, table.descriptor.oid));
        }
    }

    pub(crate) fn add_sequence(&mut self, sequence: &Sequence) {
        self.sequences
            .extend(sequence.owned_by.map(|(table, _)| ((table, sequence.oid), sequence.oid)));
    }

    pub(crate) fn remove_sequence(&mut self, sequence: &Sequence) {
        if let Some((table, _)) = sequence.owned_by {
            self.sequences.remove(&(table, sequence.oid));
        }
    }

    pub(crate) fn add_schema(&mut self, schema: &Schema) {
        self.schemas.insert((hash(0, schema.name.as_bytes()), schema.oid), schema.oid);
    }

    pub(crate) fn remove_schema(&mut self, schema: &Schema) {
        self.schemas.remove(&(hash(0, schema.name.as_bytes()), schema.oid));
    }
}

fn selects_field(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Call { function, .. } if function.starts_with("cortex_field("))
        || children(expr).into_iter().any(selects_field)
}

fn links_of(table: &Table) -> impl Iterator<Item = Link> {
    let descriptor = &table.descriptor;
    let computed = (descriptor.generated.iter().map(|it| &it.expr))
        .chain(descriptor.checks.iter().map(|it| &it.expr))
        .chain(descriptor.indexes.iter().flat_map(index_expressions))
        .chain(table.written_predicates.values())
        .chain(table.lineage.key_exprs())
        .chain(table.written_keys.values().flat_map(|it| it.values()))
        .chain(table.hints.statistics.iter().flat_map(|it| &it.expressions));
    let computed = Vec::from_iter(computed);
    let defaults = table.columns.iter().filter_map(|it| Some(&it.default.as_ref()?.expr));
    let conditions = table.triggers.iter().filter_map(|it| Some(&it.condition.as_ref()?.expr));
    let flags = [
        (!computed.is_empty(), Link::Computed),
        (computed.into_iter().chain(defaults).chain(conditions).any(selects_field), Link::Fields),
        (matches!(descriptor.placement, Placement::Reference(_)), Link::Reference),
        (descriptor.live_columns().any(|it| record::is_in(it.1.ty.ty)), Link::RowValues),
        (!table.row_security.policies.is_empty(), Link::Policies),
        (descriptor.ttl.is_some(), Link::Ttl),
    ];
    let parts = (table.constraint_oids().into_iter())
        .chain(table.columns.iter().filter_map(|it| Some(it.default.as_ref()?.oid)))
        .chain(table.triggers.iter().map(|it| it.oid))
        .chain(table.hints.statistics.iter().map(|it| it.oid))
        .chain(table.replication.members.iter().map(|it| it.oid))
        .chain(table.row_security.policies.iter().map(|it| it.oid));
    let indexed = table.written_keys.values().flat_map(|it| it.values());
    let indexed = indexed.chain(table.written_predicates.values()).flat_map(inlined_routines);
    let parents = table.lineage.parents.iter().copied();
    let is_default = table.lineage.bound.as_ref().is_some_and(|it| it.is_default());
    (descriptor.foreign_keys.iter().map(|key| Link::Parent(key.parent)))
        .chain(parents.clone().map(Link::Inherits))
        .chain(parents.filter(move |_| is_default).map(Link::DefaultPartition))
        .chain(indexed.map(Link::Indexed))
        .chain(descriptor.group().map(Link::Group))
        .chain(flags.into_iter().filter_map(|(is_set, link)| is_set.then_some(link)))
        .chain(table.replication.members.iter().map(|it| Link::Publication(it.publication)))
        .chain(table.hints.statistics.iter().map(|it| Link::statistics_name(&it.name)))
        .chain(parts.map(Link::Part))
        .chain(table.constraint_names().into_iter().map(Link::constraint_name))
}

impl Catalog {
    /// Returns the tables that have a link, in OID order.
    pub fn linked_tables(&self, link: Link) -> impl Iterator<Item = &Arc<Table>> {
        let linked = self.links.tables.iter_from((link, Oid(0)));
        let linked = linked.take_while(move |((other, _), _)| *other == link);
        linked.filter_map(|(_, oid)| self.tables.get(oid))
    }

    /// Returns the table of a constraint, default, trigger or policy.
    #[doc(hidden)]
    pub fn table_of_part(&self, part: Oid) -> Option<&Arc<Table>> {
        self.linked_tables(Link::Part(part)).next()
    }

    /// Returns the sequences that the columns of a table own, in OID order.
    #[doc(hidden)]
    pub fn sequences_of(&self, table: Oid) -> impl Iterator<Item = &Arc<Sequence>> {
        let owned = self.links.sequences.iter_from((table, Oid(0)));
        owned.take_while(move |it| it.0.0 == table).filter_map(|(_, oid)| self.sequences.get(oid))
    }

    pub fn schema_by_name(&self, name: &str) -> Option<&Arc<Schema>> {
        let has_name = |schema: &&Arc<Schema>| schema.name == name;
        // Callers can fill `schemas` directly.
        if self.links.schemas.len() != self.schemas.len() {
            return self.schemas.values().find(has_name);
        }
        let wanted = hash(0, name.as_bytes());
        let alike =
            self.links.schemas.iter_from((wanted, Oid(0))).take_while(|it| it.0.0 == wanted);
        alike.filter_map(|(_, oid)| self.schemas.get(oid)).find(has_name)
    }

    /// Returns true if the index of links agrees with the objects. For assertions.
    pub fn has_current_links(&self) -> bool {
        let mut expected = Links::default();
        self.tables.values().for_each(|table| expected.add(table));
        self.sequences.values().for_each(|sequence| expected.add_sequence(sequence));
        expected.tables.keys().eq(self.links.tables.keys())
            && expected.sequences.keys().eq(self.links.sequences.keys())
    }

    /// True if assertions that visit all objects would distort the cost of an operation.
    #[doc(hidden)]
    pub fn is_large(&self) -> bool {
        self.tables.is_large()
    }
}
