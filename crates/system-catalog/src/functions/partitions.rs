//! Implements the functions about partitioned tables and indexes.

use cortex_planner::catalog::{
    Catalog,
    deparse::{self, partition},
};
use cortex_shard_api::{Datum, Oid, SqlType, value::ArrayValue};

use super::{Call, maybe_text};

/// A table or an index in a tree of partitions.
struct Node {
    parent: Option<Oid>,
    children: Vec<Oid>,
    is_partitioned: bool,
}

/// Returns `None` for a relation that is neither partitioned nor a partition.
fn node(catalog: &Catalog, oid: Oid) -> Option<Node> {
    let of_index = catalog.index(oid).map(|it| it.0);
    let table = of_index.or_else(|| catalog.tables.get(&oid))?;
    let (is_partitioned, below) = (table.is_partitioned(), catalog.children(table.descriptor.oid));
    let (parent, children) = match of_index {
        Some(_) => (
            table.lineage.origins.get(&oid),
            below.filter_map(|it| it.lineage.copy_of(oid)).collect(),
        ),
        None => (table.lineage.parents.first(), below.map(|it| it.descriptor.oid).collect()),
    };
    let parent = parent.copied().filter(|_| table.is_partition());
    (is_partitioned || parent.is_some()).then_some(Node { parent, children, is_partitioned })
}

/// Returns a relation and those above it.
fn ancestors(catalog: &Catalog, oid: Oid) -> impl Iterator<Item = Oid> {
    std::iter::successors(node(catalog, oid).map(|_| oid), |it| node(catalog, *it)?.parent)
}

/// Returns the values of all rows of a set. Its kernel splits them.
fn rows(values: Vec<Datum>) -> Datum {
    Datum::Array(Box::new(ArrayValue::flat(SqlType::Text, values)))
}

fn regclass(oid: Option<Oid>) -> Datum {
    oid.map_or(Datum::Null, |it| Datum::Oid(it.0))
}

impl Call<'_> {
    pub(super) fn about_partitions(&self, name: &str) -> Datum {
        let (catalog, oid) = (self.session.catalog(), self.oid(0).unwrap_or_default());
        match name {
            "pg_partition_root" => regclass(ancestors(&catalog, oid).last()),
            "pg_partition_ancestors" => {
                rows(ancestors(&catalog, oid).map(Some).map(regclass).collect())
            }
            "pg_partition_tree" => {
                let (mut values, mut unvisited) =
                    (Vec::new(), std::collections::VecDeque::from([(oid, 0)]));
                while let Some((oid, level)) = unvisited.pop_front()
                    && let Some(Node { parent, children, is_partitioned }) = node(&catalog, oid)
                {
                    values.extend([Some(oid), parent].map(regclass));
                    values.extend([Datum::Bool(!is_partitioned), Datum::Int4(level)]);
                    unvisited.extend(children.into_iter().map(|it| (it, level + 1)));
                }
                rows(values)
            }
            _ => maybe_text(catalog.tables.get(&oid).and_then(|table| {
                deparse::with_search_path(self.session.search_path(), || match name {
                    "pg_get_partkeydef" => partition::key_definition(&catalog, table),
                    _ => partition::Conditions { catalog: &catalog, is_rebound: false }
                        .of_partition(table),
                })
            })),
        }
    }
}
