//! A table with all its descendants, as a statement without ONLY reads and writes it.
//!
//! `Catalog::with_family` returns a copy of the root that carries its `Family`. Statements are bound
//! to that copy. Its rows have one more hidden column, for the OID of the member that stores them.
//! The copy also has the vector indexes that all partitions share, so it must not reach a shard.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TableDescriptor, TypeMod, ValueError,
    client::{Arbiter, Row},
    descriptor::{ColumnDescriptor, IndexDescriptor, IndexMethod, IndexState},
    expr::columns_of,
    key::storage_prefix,
    partition::{Accepted, Bound, Interval, PartitionKey, Point},
    vector::VectorIndexSpec,
};

use crate::{
    Catalog, Objects, Table,
    lineage::{BoundClause, intervals, map_columns},
};

/// The name of the hidden column.
pub const TABLE_OID: &str = "tableoid";

pub struct Family {
    /// The root first, and each table before its children. Partitions are in the order of bounds.
    pub members: Vec<Member>,
    /// The member of each prefix of row keys.
    by_prefix: BTreeMap<Vec<u8>, usize>,
    /// The positions in the root that a partition key of any level reads.
    pub key_inputs: BTreeSet<usize>,
    /// True if the root's primary key identifies a row of the family, and leads to it.
    pub has_key: bool,
    /// True if a member has a foreign key to a member.
    pub refers_to_itself: bool,
}

#[derive(Debug)]
pub struct Member {
    pub table: Arc<Table>,
    /// For each position in the root, the member's own.
    positions: Vec<Option<usize>>,
    /// For each index of the root, the member's copy.
    indexes: BTreeMap<Oid, Oid>,
    /// Set for a partitioned table.
    pub router: Option<Router>,
}

/// Finds the partitions of one partitioned table. They are positions in `Family::members`.
#[derive(Debug)]
pub struct Router {
    /// Over the root's row.
    pub key: PartitionKey,
    /// Sorted and disjoint.
    intervals: Vec<(Interval, usize)>,
    /// By modulus and remainder.
    remainders: BTreeMap<u32, BTreeMap<u32, usize>>,
    pub default: Option<usize>,
    pub partitions: Vec<usize>,
}

impl Router {
    pub fn partition_of(&self, point: &Point) -> Option<usize> {
        let found = match point {
            Point::Key(key) => {
                let next = self.intervals.partition_point(|it| it.0.end <= *key);
                self.intervals.get(next).filter(|it| it.0.start <= *key).map(|it| it.1)
            }
            Point::Hash(hash) => self.remainders.iter().find_map(|(modulus, partitions)| {
                partitions.get(&(hash.checked_rem(u64::from(*modulus))? as u32)).copied()
            }),
            Point::Unordered => None,
        };
        found.or(self.default)
    }

    /// Adds the partitions that can have a key of the interval.
    pub fn add_partitions_in(&self, wanted: &Interval, found: &mut BTreeSet<usize>) {
        let first = self.intervals.partition_point(|it| it.0.end <= wanted.start);
        let mut covered_to = &wanted.start;
        for (own, partition) in
            self.intervals[first..].iter().take_while(|it| it.0.overlaps(wanted))
        {
            found.insert(*partition);
            if own.start <= *covered_to {
                covered_to = &own.end;
            }
        }
        found.extend(self.default.filter(|_| *covered_to < wanted.end));
    }
}

impl Member {
    /// Returns the member's position of a column of the root.
    pub fn position(&self, in_root: usize) -> Option<usize> {
        self.positions.get(in_root).copied().flatten()
    }

    pub fn positions(&self, in_root: &[usize]) -> Vec<usize> {
        let own = |it: &usize| {
            self.position(*it).or((*it == cortex_shard_api::row::writer::POSITION).then_some(*it))
        };
        in_root.iter().filter_map(own).collect()
    }

    /// True if each column of the root has the same position in the member.
    pub fn is_aligned(&self) -> bool {
        self.positions.iter().enumerate().all(|(at, own)| own.is_none_or(|own| own == at))
    }

    /// Converts a row of the root. The columns that the root lacks come from `old`.
    pub fn own_row(&self, row: Row, old: Option<&Row>) -> Row {
        let width = self.table.descriptor.columns.len();
        let mut own = old.cloned().unwrap_or_else(|| vec![Datum::Null; width]);
        for (value, at) in row.into_iter().zip(&self.positions) {
            if let Some(at) = at {
                own[*at] = value;
            }
        }
        own
    }

    pub fn root_row(&self, own: &[Datum]) -> Row {
        let value = |at: &Option<usize>| at.and_then(|at| own.get(at)).cloned().unwrap_or_default();
        self.positions.iter().map(value).chain([Datum::Oid(self.table.descriptor.oid.0)]).collect()
    }

    /// Converts an expression over one row of the root, or over several in sequence.
    pub fn own_expr(&self, expr: &ScalarExpr) -> ScalarExpr {
        let (width, own) = (self.positions.len() + 1, &self.table.descriptor);
        let mut converted = expr.clone();
        map_columns(&mut converted, &|position, column| {
            let (row, ty) = (position / width, column.ty());
            match self.positions.get(position % width) {
                Some(Some(at)) => ScalarExpr::Column { position: row * own.columns.len() + at, ty },
                Some(None) => ScalarExpr::Literal { value: Datum::Null, ty },
                None => ScalarExpr::Literal { value: Datum::Oid(own.oid.0), ty },
            }
        });
        converted
    }

    pub fn own_assignments(&self, assignments: &[(usize, ScalarExpr)]) -> Vec<(usize, ScalarExpr)> {
        let own =
            |(at, value): &(usize, ScalarExpr)| Some((self.position(*at)?, self.own_expr(value)));
        assignments.iter().filter_map(own).collect()
    }

    /// Returns the member's copy of an index of the root.
    pub fn own_index(&self, root: &Table, index: Arbiter) -> Option<Arbiter> {
        let oid = match index {
            Arbiter::PrimaryKey => root.primary_key_oids?.1,
            Arbiter::Index(position) => root.descriptor.indexes.get(position)?.oid,
        };
        let own = *self.indexes.get(&oid)?;
        match self.table.descriptor.indexes.iter().position(|it| it.oid == own) {
            Some(position) => Some(Arbiter::Index(position)),
            None => {
                self.table.primary_key_oids.filter(|it| it.1 == own).map(|_| Arbiter::PrimaryKey)
            }
        }
    }

    /// Returns the valid vector indexes that are no copies, with their specifications over the
    /// root's row.
    fn own_vector_indexes(&self) -> Vec<IndexDescriptor> {
        let in_root = |own: usize| self.positions.iter().position(|it| *it == Some(own));
        let over_root = |expr: &ScalarExpr| {
            let mut expr = expr.clone();
            map_columns(&mut expr, &|own, column| ScalarExpr::Column {
                position: in_root(own).unwrap_or(own),
                ty: column.ty(),
            });
            expr
        };
        let is_own = |index: &&IndexDescriptor| {
            index.state == IndexState::Public && self.indexes.values().all(|it| *it != index.oid)
        };
        let converted = self.table.descriptor.indexes.iter().filter(is_own).filter_map(|index| {
            let spec = index.vector()?;
            let (vector, predicate) =
                (over_root(&spec.vector), spec.predicate.as_ref().map(over_root));
            let method =
                IndexMethod::Vector(Arc::new(VectorIndexSpec { vector, predicate, ..**spec }));
            let (columns, expressions, predicate) = Default::default();
            Some(IndexDescriptor { method, columns, expressions, predicate, ..index.clone() })
        });
        converted.collect()
    }

    /// True if the same values give the row keys of the root and of the member.
    fn has_key_of(&self, root: &Table) -> bool {
        let wanted = root.descriptor.locating_columns().map(|it| self.position(it));
        matches!(self.own_index(root, Arbiter::PrimaryKey), Some(Arbiter::PrimaryKey))
            && wanted.eq(self.table.descriptor.locating_columns().map(Some))
    }
}

impl Family {
    /// Returns the root as the catalog has it.
    pub fn root(&self) -> &Arc<Table> {
        &self.members[0].table
    }

    /// Returns the members that store rows.
    pub fn leaves(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| it.router.is_none())
    }

    /// Returns the member that stores a row. The key of any other table gives the root.
    pub fn storing(&self, key: &[u8]) -> &Member {
        &self.members[self.member_of_key(key)]
    }

    /// Like `storing`, but returns the position in `members`.
    pub fn member_of_key(&self, key: &[u8]) -> usize {
        let n_bytes = storage_prefix(self.root().descriptor.storage).len();
        key.get(..n_bytes).and_then(|it| self.by_prefix.get(it)).copied().unwrap_or(0)
    }

    fn new(catalog: &Catalog, root: &Arc<Table>) -> Result<Family, ValueError> {
        let (mut members, mut seen) = (Vec::new(), BTreeSet::new());
        let indexes = root.index_oids().into_iter().map(|it| (it, it)).collect();
        add_member(catalog, (root, root), indexes, &mut members, &mut seen)?;
        let prefix = |it: &Member| storage_prefix(it.table.descriptor.storage).to_vec();
        let keys = members.iter().filter_map(|it| it.router.as_ref()).flat_map(|it| &it.key.parts);
        let mut foreign_keys = members.iter().flat_map(|it| &it.table.descriptor.foreign_keys);
        Ok(Family {
            by_prefix: members.iter().map(prefix).zip(0..).collect(),
            key_inputs: keys.flat_map(|it| columns_of(&it.expr)).collect(),
            has_key: root.is_partitioned() && members.iter().all(|it| it.has_key_of(root)),
            refers_to_itself: foreign_keys.any(|it| seen.contains(&it.parent)),
            members,
        })
    }

    /// Returns the vector indexes that all partitions have without the root, over the root's row.
    /// Each stands for these partitions' indexes, and has the OID and the name of the first.
    fn shared_vector_indexes(&mut self) -> Vec<IndexDescriptor> {
        let leaves = self.members.iter_mut().filter(|it| it.router.is_none());
        // The first leaf of a table with children is the root, all of whose indexes are copies.
        let mut leaves = Vec::from_iter(leaves.map(|it| (it.own_vector_indexes(), it)));
        let mut shared = leaves.first().map(|it| it.0.clone()).unwrap_or_default();
        shared.retain(|index| {
            let equal = |own: &[IndexDescriptor]| {
                own.iter().find(|it| has_same_order(it, index)).map(|it| it.oid)
            };
            let copies: Option<Vec<Oid>> = leaves.iter().map(|it| equal(&it.0)).collect();
            for ((_, leaf), copy) in leaves.iter_mut().zip(copies.iter().flatten()) {
                leaf.indexes.insert(index.oid, *copy);
            }
            copies.is_some()
        });
        shared
    }

    /// Returns the copy of the root to which statements are bound.
    fn into_table(mut self) -> Table {
        let mut table = Table::clone(self.root());
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.indexes.extend(self.shared_vector_indexes());
        for (at, column) in descriptor.columns.iter_mut().enumerate() {
            // A child can drop NOT NULL.
            let is_required = |it: &Member| {
                it.position(at).is_some_and(|own| it.table.descriptor.columns[own].not_null)
            };
            column.not_null = column.not_null && self.members.iter().all(is_required);
        }
        descriptor.columns.push(ColumnDescriptor {
            name: TABLE_OID.to_owned(),
            ty: TypeMod::plain(SqlType::Oid),
            not_null: false,
            dropped: true,
            added_in: descriptor.version,
            missing: Datum::Null,
        });
        // Routing looks here for the expressions that it should recognize in conditions.
        for key in self.members.iter().filter_map(|it| Some(&it.router.as_ref()?.key)) {
            let is_known = |expr: &ScalarExpr| descriptor.bound_exprs().any(|it| it.is_same(expr));
            if !key.parts.iter().all(|it| is_known(&it.expr)) {
                let (key, accepted) = (key.clone(), Accepted::Inside(Vec::new()));
                descriptor.bounds.push(Bound { key, accepted });
            }
        }
        table.columns.push(Default::default());
        Table { family: Some(Arc::new(self)), ..table }
    }
}

/// True if one search can read both vector indexes. Their build options may differ.
fn has_same_order(one: &IndexDescriptor, other: &IndexDescriptor) -> bool {
    one.vector().zip(other.vector()).is_some_and(|(one, other)| {
        let has_same_rows = match (&one.predicate, &other.predicate) {
            (Some(one), Some(other)) => one.is_same(other),
            (one, other) => one.is_none() && other.is_none(),
        };
        (one.metric, one.engine) == (other.metric, other.engine)
            && one.vector.is_same(&other.vector)
            && has_same_rows
    })
}

/// Adds a table and its descendants. `seen` has the tables that are added already.
fn add_member(
    catalog: &Catalog,
    (root, table): (&Table, &Arc<Table>),
    indexes: BTreeMap<Oid, Oid>,
    members: &mut Vec<Member>,
    seen: &mut BTreeSet<Oid>,
) -> Result<(), ValueError> {
    if !seen.insert(table.descriptor.oid) {
        return Ok(());
    }
    let positions = (0..root.descriptor.columns.len()).map(|it| root.position_in(table, it));
    let (at, positions) = (members.len(), positions.collect());
    members.push(Member { table: table.clone(), positions, indexes, router: None });
    let mut router = table.lineage.key.as_ref().map(|key| Router {
        key: key.over(table, root),
        intervals: Vec::new(),
        remainders: BTreeMap::new(),
        default: None,
        partitions: Vec::new(),
    });
    let mut children = Vec::new();
    for child in catalog.children(table.descriptor.oid) {
        let bound = router.as_ref().zip(child.lineage.bound.as_ref());
        let own = bound.map(|(router, bound)| intervals(&router.key, bound)).transpose()?;
        children.push((own.unwrap_or_default(), child));
    }
    children.sort_by_cached_key(|(own, child)| {
        let remainder = match child.lineage.bound {
            Some(BoundClause::Hash { modulus, remainder }) => Some((modulus, remainder)),
            _ => None,
        };
        (own.is_empty(), own.iter().min().cloned(), remainder)
    });
    for (own, child) in children {
        let position = members.len();
        let copies = members[at].indexes.iter();
        let copies = copies.filter_map(|(index, it)| Some((*index, child.lineage.copy_of(*it)?)));
        add_member(catalog, (root, child), copies.collect(), members, seen)?;
        let Some(router) = &mut router else { continue };
        router.partitions.push(position);
        router.intervals.extend(own.into_iter().map(|it| (it, position)));
        match child.lineage.bound {
            Some(BoundClause::Default) => router.default = Some(position),
            Some(BoundClause::Hash { modulus, remainder }) => {
                router.remainders.entry(modulus).or_default().insert(remainder, position);
            }
            _ => {}
        }
    }
    router.iter_mut().for_each(|it| it.intervals.sort_unstable());
    members[at].router = router;
    Ok(())
}

impl fmt::Debug for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Family({} tables)", self.members.len())
    }
}

/// The results of `with_family`, each with the tables of the version that it is valid for.
#[derive(Default)]
pub(crate) struct FamilyCache(Mutex<BTreeMap<Oid, CachedFamily>>);

type CachedFamily = (Objects<Table>, Arc<Table>);

impl fmt::Debug for FamilyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FamilyCache")
    }
}

impl Catalog {
    /// Returns a table as a statement without ONLY sees it. A plain table is returned unchanged.
    pub fn with_family(&self, table: Arc<Table>) -> Result<Arc<Table>, ValueError> {
        let oid = table.descriptor.oid;
        if !table.is_partitioned() && !self.has_children(oid) {
            return Ok(table);
        }
        let mut cache = self.links.families.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, known)) = cache.get(&oid).filter(|it| it.0.is_same(&self.tables)) {
            return Ok(known.clone());
        }
        let whole = Arc::new(Family::new(self, &table)?.into_table());
        cache.insert(oid, (self.tables.clone(), whole.clone()));
        Ok(whole)
    }

    /// Like `with_family`, for new rows. They reach partitions, but never children.
    pub fn with_partitions(&self, table: Arc<Table>) -> Result<Arc<Table>, ValueError> {
        if table.is_partitioned() { self.with_family(table) } else { Ok(table) }
    }
}

impl Table {
    /// Returns the stored tables that this one stands for: its family, or else itself.
    pub fn members(&self) -> impl Iterator<Item = &Table> {
        let members = self.family.iter().flat_map(|it| &it.members).map(|it| &*it.table);
        members.chain(self.family.is_none().then_some(self))
    }

    /// Returns the table that stores the row with this key.
    pub fn storing(&self, key: &[u8]) -> &Arc<TableDescriptor> {
        self.storing_member(key).1
    }

    /// Like `storing`, with the position of that table in the family.
    pub fn storing_member(&self, key: &[u8]) -> (usize, &Arc<TableDescriptor>) {
        let Some(family) = &self.family else { return (0, &self.descriptor) };
        let at = family.member_of_key(key);
        (at, &family.members[at].table.descriptor)
    }

    /// True for a partitioned table whose partitions all have a copy of the index at this position.
    pub fn has_index_in_all_partitions(&self, index: usize) -> bool {
        let has_copy = |it: &Member| it.own_index(self, Arbiter::Index(index)).is_some();
        self.is_partitioned() && self.family.iter().flat_map(|it| it.leaves()).all(has_copy)
    }

    /// Returns the primary key, unless rows of different members can have the same key.
    pub fn unique_key(&self) -> &[usize] {
        let holds = self.family.as_ref().is_none_or(|it| it.has_key);
        if holds { &self.descriptor.primary_key } else { &[] }
    }

    /// Returns the position of the hidden column `tableoid` of a family.
    pub fn table_oid_position(&self) -> Option<usize> {
        self.family.as_ref().map(|_| self.descriptor.columns.len() - 1)
    }
}
