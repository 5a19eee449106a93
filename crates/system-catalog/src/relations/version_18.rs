//! The columns that the catalogs gain if the session reports version 18.

use arrow::{
    array::{ArrayRef, AsArray},
    datatypes::{Schema, SchemaRef},
    record_batch::RecordBatch,
};
use cortex_functions::version::VERSION_SETTING;
use cortex_shard_api::{
    SqlType::{self, Bool, Char, Int4, Int8, Text, Timestamptz},
    TypeMod, ValueError,
    value::arrow::{array_from_datums, plan_field},
};

use self::Value::{Constant, Letter, Like};
use super::{facts::RelationFacts, internal, rows::parse};
use crate::session_info::SessionInfo;

enum Value {
    /// The text of a value, or `\N`.
    Constant(&'static str),
    /// The value of a column of version 15.
    Like(&'static str),
    /// The Boolean column of this name, which has become `t` or `f`.
    Letter,
}

const NULL: Value = Constant("\\N");

const COLUMNS: &[(&str, &str, SqlType, Value)] = &[
    ("pg_auth_members", "inherit_option", Bool, Constant("t")),
    ("pg_auth_members", "set_option", Bool, Constant("t")),
    ("pg_class", "relallfrozen", Int4, Constant("0")),
    ("pg_collation", "colllocale", Text, Like("colliculocale")),
    ("pg_collation", "collicurules", Text, NULL),
    ("pg_constraint", "conenforced", Bool, Constant("t")),
    ("pg_constraint", "conperiod", Bool, Constant("f")),
    ("pg_database", "dathasloginevt", Bool, Constant("f")),
    ("pg_database", "datlocale", Text, Like("daticulocale")),
    ("pg_database", "daticurules", Text, NULL),
    ("pg_publication", "pubgencols", Char, Constant("n")),
    ("pg_replication_slots", "inactive_since", Timestamptz, NULL),
    ("pg_replication_slots", "conflicting", Bool, Constant("f")),
    ("pg_replication_slots", "invalidation_reason", Text, NULL),
    ("pg_replication_slots", "failover", Bool, Constant("f")),
    ("pg_replication_slots", "synced", Bool, Constant("f")),
    ("pg_stat_all_indexes", "last_idx_scan", Timestamptz, NULL),
    ("pg_stat_all_tables", "last_seq_scan", Timestamptz, NULL),
    ("pg_stat_all_tables", "last_idx_scan", Timestamptz, NULL),
    ("pg_stat_all_tables", "n_tup_newpage_upd", Int8, Constant("0")),
    ("pg_stat_user_indexes", "last_idx_scan", Timestamptz, NULL),
    ("pg_stat_user_tables", "last_seq_scan", Timestamptz, NULL),
    ("pg_stat_user_tables", "last_idx_scan", Timestamptz, NULL),
    ("pg_stat_user_tables", "n_tup_newpage_upd", Int8, Constant("0")),
    ("pg_subscription", "substream", Char, Letter),
    ("pg_subscription", "subpasswordrequired", Bool, Constant("t")),
    ("pg_subscription", "subrunasowner", Bool, Constant("f")),
    ("pg_subscription", "subfailover", Bool, Constant("f")),
    ("pg_subscription", "suborigin", Text, Constant("any")),
];

pub(super) fn is_reported(session: &dyn SessionInfo) -> bool {
    session.setting(VERSION_SETTING).is_some_and(|it| it == "18")
}

fn of(
    facts: &RelationFacts,
) -> impl Iterator<Item = &'static (&'static str, &'static str, SqlType, Value)> {
    COLUMNS.iter().filter(|it| it.0 == facts.name)
}

/// Adds the columns of version 18 to those of a relation, and returns its new schema.
pub(super) fn extend(
    facts: &RelationFacts,
    columns: &mut Vec<(&'static str, TypeMod)>,
    before: &Schema,
) -> SchemaRef {
    let mut fields = before.fields().to_vec();
    for (_, name, ty, _) in of(facts) {
        let (column, field) = ((*name, (*ty).into()), plan_field(name, (*ty).into(), true).into());
        match facts.position(name) {
            Some(at) => (columns[at], fields[at]) = (column, field),
            None => {
                columns.push(column);
                fields.push(field);
            }
        }
    }
    Schema::new(fields).into()
}

/// Gives the rows the columns of `schema`.
pub(super) fn complete(
    facts: &RelationFacts,
    rows: RecordBatch,
    schema: &SchemaRef,
) -> Result<RecordBatch, ValueError> {
    if rows.num_columns() == schema.fields().len() {
        return Ok(rows);
    }
    let mut columns: Vec<ArrayRef> = rows.columns().to_vec();
    for (_, name, ty, value) in of(facts) {
        let position = |name| rows.schema().index_of(name).map_err(internal);
        match value {
            Constant(text) => {
                columns.push(array_from_datums(*ty, &vec![parse(*ty, text)?; rows.num_rows()])?);
            }
            Like(name) => columns.push(rows.column(position(name)?).clone()),
            Letter => {
                let at = position(name)?;
                let letter = |it| parse(*ty, if it == Some(true) { "t" } else { "f" });
                let letters: Result<Vec<_>, _> =
                    rows.column(at).as_boolean().iter().map(letter).collect();
                columns[at] = array_from_datums(*ty, &letters?)?;
            }
        }
    }
    RecordBatch::try_new(schema.clone(), columns).map_err(internal)
}
