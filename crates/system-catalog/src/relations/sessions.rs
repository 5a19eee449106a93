//! Builds the views that change without a new catalog version: pg_settings, pg_prepared_statements,
//! pg_cursors, pg_stat_ssl, pg_stat_bgwriter and pg_timezone_names.

use chrono::{DateTime, Offset};
use chrono_tz::{OffsetComponents, TZ_VARIANTS};
use cortex_cluster::clock::now_micros;
use cortex_session_api::encode::visible_type;
use cortex_shard_api::{Datum, SqlType, ValueError, value::Interval};

use super::{
    Source,
    rows::{Rows, array, maybe_text, text, text_array},
    source::Fill,
    statistics,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_settings", pg_settings),
    ("pg_prepared_statements", pg_prepared_statements),
    ("pg_cursors", pg_cursors),
    ("pg_stat_statements", statistics::pg_stat_statements),
    ("pg_stat_statements_info", statistics::pg_stat_statements_info),
    ("pg_stat_ssl", pg_stat_ssl),
    ("pg_stat_bgwriter", pg_stat_bgwriter),
    ("pg_timezone_names", pg_timezone_names),
];

fn pg_settings(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for setting in source.session.settings() {
        rows.push([
            ("name", text(setting.name)),
            ("setting", text(setting.setting)),
            ("unit", maybe_text(setting.unit)),
            ("category", text(setting.category)),
            ("short_desc", text(setting.description)),
            ("context", text(setting.context)),
            ("vartype", text(setting.kind)),
            ("source", text(setting.source)),
            ("min_val", maybe_text(setting.min)),
            ("max_val", maybe_text(setting.max)),
            ("enumvals", setting.choices.map_or(Datum::Null, text_array)),
            ("boot_val", maybe_text(setting.boot)),
            ("reset_val", maybe_text(setting.reset)),
            ("pending_restart", Datum::Bool(false)),
        ]);
    }
    Ok(())
}

fn pg_prepared_statements(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (name, statement) in source.session.names().statements() {
        let mut types = Vec::new();
        if let Some(prepared) = &statement.prepared {
            for (index, ty) in prepared.parameters.iter().enumerate() {
                let domain = statement.domains.get(index).copied().flatten().map(|it| it.0);
                let row = prepared
                    .rows
                    .get(&index)
                    .copied()
                    .map(cortex_shard_api::value::row_type::type_oid);
                types.push(Datum::Oid(domain.or(row).unwrap_or_else(|| visible_type(*ty).oid())));
            }
        }
        rows.push([
            ("name", text(name)),
            ("statement", text(&statement.sql)),
            ("prepare_time", Datum::Timestamptz(statement.prepared_micros)),
            ("parameter_types", array(SqlType::Regtype, types)),
            ("from_sql", Datum::Bool(statement.is_from_sql)),
            ("generic_plans", Datum::Int8(statement.runs)),
            ("custom_plans", Datum::Int8(0)),
        ]);
    }
    Ok(())
}

fn pg_cursors(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for portal in source.session.names().portals() {
        rows.push([
            ("name", text(portal.name)),
            ("statement", text(portal.sql)),
            ("is_holdable", Datum::Bool(portal.is_holdable)),
            ("is_binary", Datum::Bool(portal.is_binary)),
            ("is_scrollable", Datum::Bool(portal.is_scrollable)),
            ("creation_time", Datum::Timestamptz(portal.created_micros)),
        ]);
    }
    Ok(())
}

fn pg_stat_ssl(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for activity in source.session.activities() {
        let tls = activity.encryption.as_ref();
        rows.push([
            ("pid", Datum::Int4(activity.process_id)),
            ("ssl", Datum::Bool(tls.is_some())),
            ("version", maybe_text(tls.map(|tls| tls.version))),
            ("cipher", maybe_text(tls.map(|tls| &tls.cipher))),
            ("bits", tls.map_or(Datum::Null, |tls| Datum::Int4(tls.bits))),
        ]);
    }
    Ok(())
}

/// The counters are NULL: there are no shared buffers, and shards do not count their checkpoints.
fn pg_stat_bgwriter(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let started = source.session.call_other("pg_postmaster_start_time()", &[]).transpose()?;
    rows.push([("stats_reset", started.unwrap_or_default())]);
    Ok(())
}

fn pg_timezone_names(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let now = DateTime::from_timestamp_micros(now_micros()).unwrap_or_default();
    for zone in TZ_VARIANTS {
        let offset = *now.with_timezone(&zone).offset();
        let micros = i64::from(offset.fix().local_minus_utc()) * 1_000_000;
        rows.push([
            ("name", text(zone.name())),
            ("abbrev", text(offset.to_string())),
            ("utc_offset", Datum::Interval(Interval { micros, ..Interval::default() })),
            ("is_dst", Datum::Bool(!offset.dst_offset().is_zero())),
        ]);
    }
    Ok(())
}
