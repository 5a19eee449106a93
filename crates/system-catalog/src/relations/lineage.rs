//! Builds the rows of pg_inherits and pg_partitioned_table.

use cortex_planner::catalog::deparse::{Deparser, column_names};
use cortex_shard_api::{Datum, Oid, ScalarExpr, ValueError, partition::Strategy};

use super::{
    Source,
    classes::collation_of,
    indexes::operator_class,
    rows::{Rows, int2_array, letter, maybe_text, oid, oid_array},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] =
    &[("pg_inherits", pg_inherits), ("pg_partitioned_table", pg_partitioned_table)];

fn pg_inherits(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        let (own, lineage) = (table.descriptor.oid, &table.lineage);
        let parents =
            lineage.parents.iter().zip(1..).map(|(parent, number)| (own, *parent, number));
        let indexes = lineage.origins.iter().filter(|it| source.catalog.index(*it.0).is_some());
        for (child, parent, number) in parents.chain(indexes.map(|it| (*it.0, *it.1, 1))) {
            rows.push([
                ("inhrelid", oid(child)),
                ("inhparent", oid(parent)),
                ("inhseqno", Datum::Int4(number)),
            ]);
        }
    }
    Ok(())
}

fn pg_partitioned_table(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let catalog = source.catalog;
    for (table, key) in source.tables().filter_map(|it| Some((it, it.lineage.key.as_ref()?))) {
        let number = |expr: &ScalarExpr| match expr {
            ScalarExpr::Column { position, .. } => *position as i16 + 1,
            _ => 0,
        };
        let deparser = Deparser { catalog, columns: &column_names(table), pretty: false };
        let exprs = || key.parts.iter().map(|it| &it.expr);
        let computed =
            Vec::from_iter(exprs().filter(|it| number(it) == 0).map(|it| deparser.top(it)));
        let collations = key.parts.iter().map(|it| collation_of(it.expr.ty().ty, it.collation));
        let default = catalog.default_partition(table.descriptor.oid);
        let strategy = match key.strategy {
            Strategy::Hash => 'h',
            Strategy::List => 'l',
            Strategy::Range => 'r',
        };
        rows.push([
            ("partrelid", oid(table.descriptor.oid)),
            ("partstrat", letter(strategy)),
            ("partnatts", Datum::Int2(key.parts.len() as i16)),
            ("partdefid", oid(default.map_or(Oid::INVALID, |it| it.descriptor.oid))),
            ("partattrs", int2_array(exprs().map(number))),
            ("partclass", oid_array(exprs().map(|it| operator_class(it.ty().ty)))),
            ("partcollation", oid_array(collations)),
            ("partexprs", maybe_text((!computed.is_empty()).then(|| computed.join(", ")))),
        ]);
    }
    Ok(())
}
