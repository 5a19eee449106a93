//! Builds the rows of pg_publication and of the relations that list its tables and schemas.

use cortex_planner::catalog::{
    Catalog, Table,
    deparse::{Deparser, column_names},
    publications::Member,
};
use cortex_shard_api::{Datum, SqlType, ValueError};

use super::{
    Source,
    rows::{Rows, array, int2_array, maybe_text, oid, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_publication", pg_publication),
    ("pg_publication_namespace", pg_publication_namespace),
    ("pg_publication_rel", pg_publication_rel),
    ("pg_publication_tables", pg_publication_tables),
];

/// Returns the numbers of the columns in the column list, or NULL.
pub(crate) fn column_numbers(member: Option<&Member>) -> Datum {
    let columns = member.and_then(|it| it.columns.as_ref());
    columns.map_or(Datum::Null, |it| int2_array(it.iter().map(|position| *position as i16 + 1)))
}

/// Returns the text of the row filter, or NULL.
pub(crate) fn row_filter(catalog: &Catalog, table: &Table, member: Option<&Member>) -> Datum {
    maybe_text(member.and_then(|it| it.filter.as_ref()).map(|filter| {
        Deparser { catalog, columns: &column_names(table), pretty: false }.top(filter)
    }))
}

fn pg_publication(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for publication in source.catalog.publications.values() {
        rows.push([
            ("oid", oid(publication.oid)),
            ("pubname", text(&publication.name)),
            ("pubowner", oid(publication.owner)),
            ("puballtables", Datum::Bool(publication.has_all_tables)),
            ("pubinsert", Datum::Bool(publication.actions.insert)),
            ("pubupdate", Datum::Bool(publication.actions.update)),
            ("pubdelete", Datum::Bool(publication.actions.delete)),
            ("pubtruncate", Datum::Bool(publication.actions.truncate)),
            ("pubviaroot", Datum::Bool(publication.is_via_root)),
        ]);
    }
    Ok(())
}

fn pg_publication_namespace(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for publication in source.catalog.publications.values() {
        for (schema, row) in &publication.schemas {
            rows.push([
                ("oid", oid(*row)),
                ("pnpubid", oid(publication.oid)),
                ("pnnspid", oid(*schema)),
            ]);
        }
    }
    Ok(())
}

fn pg_publication_rel(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        for member in &table.replication.members {
            rows.push([
                ("oid", oid(member.oid)),
                ("prpubid", oid(member.publication)),
                ("prrelid", oid(table.descriptor.oid)),
                ("prqual", row_filter(source.catalog, table, Some(member))),
                ("prattrs", column_numbers(Some(member))),
            ]);
        }
    }
    Ok(())
}

fn pg_publication_tables(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let catalog = source.catalog;
    for publication in catalog.publications.values() {
        for table in catalog.published_tables(publication) {
            let member = publication.restriction(table);
            let list = member.and_then(|it| it.columns.as_ref());
            let columns = table.descriptor.live_columns();
            let columns =
                columns.filter(|(position, _)| list.is_none_or(|it| it.contains(position)));
            let names = Vec::from_iter(columns.map(|(_, column)| text(&column.name)));
            rows.push([
                ("pubname", text(&publication.name)),
                ("schemaname", text(&table.descriptor.schema)),
                ("tablename", text(&table.descriptor.name)),
                (
                    "attnames",
                    if names.is_empty() { Datum::Null } else { array(SqlType::Name, names) },
                ),
                ("rowfilter", row_filter(catalog, table, member)),
            ]);
        }
    }
    Ok(())
}
