//! Builds the relations in which Citus lists its sharded tables and reference tables.

use cortex_planner::catalog::{Table, edit::Grouped};
use cortex_shard_api::{Datum, ValueError, descriptor::Placement};

use super::{
    Source,
    rows::{Rows, letter, text},
    source::Fill,
    views::role_name,
};

pub const RELATIONS: &[(&str, Fill)] =
    &[("citus_tables", citus_tables), ("pg_dist_partition", pg_dist_partition)];

fn placed<'s>(source: &'s Source<'_>) -> impl Iterator<Item = &'s Table> {
    let tables = source.catalog.tables.values().map(|it| &**it);
    tables.filter(|it| !matches!(it.descriptor.placement, Placement::Home(_)))
}

fn colocation_id(table: &Table) -> Datum {
    Datum::Int4(table.descriptor.group().map_or(0, |it| it.0.cast_signed()))
}

fn citus_tables(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in placed(source) {
        let descriptor = &table.descriptor;
        let key = Vec::from_iter(
            descriptor.shard_key().iter().map(|it| descriptor.columns[*it].name.as_str()),
        );
        let (kind, column, n_shards) = match key.is_empty() {
            true => ("reference", "<none>".to_owned(), 1),
            false => ("distributed", key.join(", "), descriptor.shards().len()),
        };
        rows.push([
            ("table_name", Datum::Oid(descriptor.oid.0)),
            ("citus_table_type", text(kind)),
            ("distribution_column", text(column)),
            ("colocation_id", colocation_id(table)),
            ("shard_count", Datum::Int8(n_shards as i64)),
            ("table_owner", role_name(source.catalog, table.owner)),
            ("access_method", text("heap")),
        ]);
    }
    Ok(())
}

fn pg_dist_partition(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in placed(source) {
        let descriptor = &table.descriptor;
        let (method, model) = match descriptor.placement {
            Placement::Hash { .. } => ('h', 's'),
            Placement::Range { .. } => ('r', 'c'),
            Placement::Home(_) | Placement::Reference(_) => ('n', 't'),
        };
        // Libraries search this text for the number of the column.
        let key = descriptor.shard_key().first().map(|at| {
            let (number, ty) = (at + 1, descriptor.columns[*at].ty);
            text(format!(
                "{{VAR :varno 1 :varattno {number} :vartype {} :vartypmod {}}}",
                ty.ty.oid(),
                ty.typmod
            ))
        });
        rows.push([
            ("logicalrelid", Datum::Oid(descriptor.oid.0)),
            ("partmethod", letter(method)),
            ("partkey", key.unwrap_or_default()),
            ("colocationid", colocation_id(table)),
            ("repmodel", letter(model)),
            ("autoconverted", Datum::Bool(false)),
        ]);
    }
    Ok(())
}
