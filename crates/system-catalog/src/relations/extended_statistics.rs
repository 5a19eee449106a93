//! Builds the rows of pg_statistic_ext.

use cortex_planner::catalog::deparse::{Deparser, column_names};
use cortex_shard_api::{Datum, SqlType, ValueError};

use super::{
    Source,
    rows::{Rows, array, int2_array, letter, maybe_text, oid, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[("pg_statistic_ext", pg_statistic_ext)];

fn pg_statistic_ext(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        for statistics in &table.hints.statistics {
            let columns = &column_names(table);
            let deparser = Deparser { catalog: source.catalog, columns, pretty: false };
            let expressions =
                Vec::from_iter(statistics.expressions.iter().map(|it| deparser.top(it)));
            let expressions = (!expressions.is_empty()).then(|| expressions.join(", "));
            let kinds = statistics.kinds.iter().copied().chain(expressions.as_ref().map(|_| 'e'));
            rows.push([
                ("oid", oid(statistics.oid)),
                ("stxrelid", oid(table.descriptor.oid)),
                ("stxname", text(&statistics.name)),
                ("stxnamespace", oid(statistics.schema)),
                ("stxowner", oid(table.owner)),
                ("stxstattarget", Datum::Int4(statistics.target.unwrap_or(-1))),
                ("stxkeys", int2_array(statistics.columns.iter().map(|it| *it as i16 + 1))),
                ("stxkind", array(SqlType::Char, kinds.map(letter).collect())),
                ("stxexprs", maybe_text(expressions)),
            ]);
        }
    }
    Ok(())
}
