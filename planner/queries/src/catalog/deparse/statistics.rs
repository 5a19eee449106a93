//! Prints statistics objects as `pg_get_statisticsobjdef` does.

use super::{Catalog, IndexPart, Table, index_key, names::qualified, quote, relation_name};
use crate::catalog::hints::{STATISTICS_KINDS, Statistics};

/// Returns the list after ON.
pub fn keys(catalog: &Catalog, table: &Table, statistics: &Statistics) -> String {
    let columns = statistics.columns.iter().map(|it| quote(&table.descriptor.columns[*it].name));
    let part = IndexPart { column: 0, pretty: true };
    let expressions = statistics.expressions.iter().map(|it| index_key(catalog, table, it, part));
    Vec::from_iter(columns.chain(expressions)).join(", ")
}

pub fn definition(catalog: &Catalog, table: &Table, statistics: &Statistics) -> String {
    let kinds = STATISTICS_KINDS.iter().filter(|it| statistics.kinds.contains(&it.1));
    let kinds = match Vec::from_iter(kinds.map(|it| it.0)) {
        all if all.is_empty() || all.len() == STATISTICS_KINDS.len() => String::new(),
        some => format!(" ({})", some.join(", ")),
    };
    format!(
        "CREATE STATISTICS {}{kinds} ON {} FROM {}",
        qualified(catalog, statistics.schema, &statistics.name),
        keys(catalog, table, statistics),
        relation_name(catalog, table.descriptor.oid)
    )
}
