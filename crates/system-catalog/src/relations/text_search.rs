//! The catalogs of text search: `pg_ts_config` and `pg_ts_dict`.

use cortex_planner::catalog::edit::SUPERUSER;
use cortex_shard_api::{Datum, SqlType, ValueError, value::text_search::objects};

use super::{
    Source,
    rows::{Rows, oid, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] =
    &[("pg_ts_config", pg_ts_config), ("pg_ts_dict", pg_ts_dict)];

const PG_CATALOG: Datum = Datum::Oid(11);
const SIMPLE_TEMPLATE: Datum = Datum::Oid(3727);
const SNOWBALL_TEMPLATE: Datum = Datum::Oid(13_150);
const DEFAULT_PARSER: Datum = Datum::Oid(3722);

fn pg_ts_config(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (name, config) in objects(SqlType::Regconfig).unwrap_or_default() {
        rows.push([
            ("oid", Datum::Oid(config)),
            ("cfgname", text(name)),
            ("cfgnamespace", PG_CATALOG),
            ("cfgowner", oid(SUPERUSER)),
            ("cfgparser", DEFAULT_PARSER),
        ]);
    }
    Ok(())
}

fn pg_ts_dict(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (name, dictionary) in objects(SqlType::Regdictionary).unwrap_or_default() {
        rows.push([
            ("oid", Datum::Oid(dictionary)),
            ("dictname", text(name)),
            ("dictnamespace", PG_CATALOG),
            ("dictowner", oid(SUPERUSER)),
            (
                "dicttemplate",
                if name.ends_with("_stem") { SNOWBALL_TEMPLATE } else { SIMPLE_TEMPLATE },
            ),
        ]);
    }
    Ok(())
}
