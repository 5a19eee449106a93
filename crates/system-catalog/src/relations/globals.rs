//! Builds the system relations for schemas, roles, databases and tablespaces.

use std::collections::BTreeMap;

use cortex_planner::catalog::{
    Catalog, Role, Schema, Table,
    edit::{CLUSTER, EVERYBODY},
    security::predefined,
};
use cortex_shard_api::{Datum, Oid, ValueError};

use super::{
    Source,
    privileges::{acl_items, acl_of},
    rows::{Rows, letter, oid, text, text_array},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_namespace", pg_namespace),
    ("pg_database", pg_database),
    ("pg_tablespace", pg_tablespace),
    ("pg_authid", |source, rows| roles(source, rows, false)),
    ("pg_roles", |source, rows| roles(source, rows, true)),
    ("pg_db_role_setting", pg_db_role_setting),
    ("pg_shadow", |source, rows| login_roles(source, rows, false)),
    ("pg_user", |source, rows| login_roles(source, rows, true)),
];

const UTF8: i32 = 6;
const DEFAULT_TABLESPACE: u32 = 1663;

/// Returns `pg_database_owner` for a schema `public` that follows the owner of its database.
pub(super) fn shown_owner(catalog: &Catalog, schema: &Schema) -> Oid {
    let follows =
        schema.name == "public" && schema.owner == catalog.database_owner(schema.database);
    if follows { predefined::DATABASE_OWNER } else { schema.owner }
}

fn pg_namespace(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for schema in source.catalog.schemas.values() {
        rows.push([
            ("oid", oid(schema.oid)),
            ("nspname", text(&schema.name)),
            ("nspowner", oid(shown_owner(source.catalog, schema))),
            (
                "nspacl",
                match source.catalog.securable(schema.oid) {
                    // PostgreSQL stores the default list of `public`, which differs from that of other schemas.
                    Some(object) if schema.name == "public" => {
                        let mut acl = object.acl().into_owned();
                        acl.change_owner(schema.owner, shown_owner(source.catalog, schema));
                        acl_items(source.catalog, &acl)
                    }
                    _ => acl_of(source.catalog, schema.oid),
                },
            ),
        ]);
    }
    Ok(())
}

/// A tablespace is stored only as a name, so its OID is a hash above the allocated OIDs.
fn tablespace_oid(name: &str) -> Datum {
    let hash =
        name.bytes().fold(0u32, |hash, byte| hash.wrapping_mul(16_777_619) ^ u32::from(byte));
    Datum::Oid(hash | 3 << 30)
}

/// Returns `reltablespace` of a table or of one of its indexes.
pub(super) fn tablespace_of(table: &Table, relation: Oid) -> Datum {
    table.hints.tablespaces.get(&relation).map_or(Datum::Oid(0), |name| tablespace_oid(name))
}

fn pg_tablespace(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    rows.push_text(include_str!("facts/pg_tablespace.tsv"), |_| true)?;
    // As in PostgreSQL, tablespaces belong to all databases.
    let all = source.session.store().current();
    let others =
        all.tables.values().filter(|it| !source.catalog.tables.contains_key(&it.descriptor.oid));
    let tables = source.catalog.tables.values().chain(others);
    let used = tables.flat_map(|it| it.hints.tablespaces.values().map(|name| (name, it.owner)));
    for (name, owner) in BTreeMap::from_iter(used) {
        rows.push([
            ("oid", tablespace_oid(name)),
            ("spcname", text(name)),
            ("spcowner", oid(owner)),
        ]);
    }
    Ok(())
}

/// Returns NULL for a role without a password. Masks the password where PostgreSQL does.
fn role_password(role: &Role, masked: bool) -> Datum {
    match &role.password {
        _ if masked => text("********"),
        Some(verifier) => text(verifier),
        None => Datum::Null,
    }
}

/// `{TimeZone=UTC}`, or NULL.
fn session_defaults(source: &Source<'_>, of: Oid) -> Datum {
    let Some(defaults) = source.catalog.session_defaults.get(&of) else { return Datum::Null };
    text_array(defaults.values.iter().map(|(name, value)| format!("{name}={value}")))
}

fn pg_db_role_setting(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for of in source.catalog.session_defaults.keys().filter(|of| **of != CLUSTER) {
        let is_database = source.catalog.database_name(*of).is_some();
        let (database, role) = if is_database { (*of, EVERYBODY) } else { (EVERYBODY, *of) };
        rows.push([
            ("setdatabase", oid(database)),
            ("setrole", oid(role)),
            ("setconfig", session_defaults(source, *of)),
        ]);
    }
    for (database, access) in &source.catalog.database_access {
        for settings in &access.role_settings {
            let values = settings.values.iter().map(|(name, value)| format!("{name}={value}"));
            rows.push([
                ("setdatabase", oid(*database)),
                ("setrole", oid(settings.of)),
                ("setconfig", text_array(values)),
            ]);
        }
    }
    Ok(())
}

fn pg_database(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (database, name) in source.catalog.all_databases() {
        let (collate, ctype) = source.catalog.database_locale(database);
        let (limit, is_closed) = source.catalog.connection_options(database);
        rows.push([
            ("oid", oid(database)),
            ("datname", text(name)),
            ("datdba", oid(source.catalog.database_owner(database))),
            ("encoding", Datum::Int4(UTF8)),
            ("datlocprovider", letter('c')),
            ("datallowconn", Datum::Bool(!is_closed)),
            ("datconnlimit", Datum::Int4(limit.map_or(-1, u32::cast_signed))),
            ("dattablespace", Datum::Oid(DEFAULT_TABLESPACE)),
            ("datcollate", text(collate)),
            ("datctype", text(ctype)),
            ("datacl", acl_of(source.catalog, database)),
        ]);
    }
    Ok(())
}

/// pg_authid, or with `masked` pg_roles.
fn roles(source: &Source<'_>, rows: &mut Rows, masked: bool) -> Result<(), ValueError> {
    for role in source.catalog.all_roles() {
        let attributes = role.attributes();
        let values = [
            ("oid", oid(role.oid)),
            ("rolname", text(&role.name)),
            ("rolsuper", Datum::Bool(role.superuser)),
            ("rolinherit", Datum::Bool(attributes.inherit)),
            ("rolcreaterole", Datum::Bool(attributes.create_role)),
            ("rolcreatedb", Datum::Bool(attributes.create_db)),
            ("rolcanlogin", Datum::Bool(role.can_login)),
            ("rolreplication", Datum::Bool(attributes.replication)),
            ("rolbypassrls", Datum::Bool(attributes.bypass_rls)),
            ("rolconnlimit", Datum::Int4(attributes.connection_limit)),
            ("rolvaliduntil", attributes.valid_until.map_or(Datum::Null, Datum::Timestamptz)),
            ("rolpassword", role_password(role, masked)),
        ];
        rows.push(
            values
                .into_iter()
                .chain(masked.then(|| ("rolconfig", session_defaults(source, role.oid)))),
        );
    }
    Ok(())
}

/// pg_shadow and pg_user: the roles that can log in, with their passwords, or without.
fn login_roles(source: &Source<'_>, rows: &mut Rows, masked: bool) -> Result<(), ValueError> {
    for role in source.catalog.roles.values().filter(|role| role.can_login) {
        let attributes = role.attributes();
        rows.push([
            ("usename", text(&role.name)),
            ("usesysid", oid(role.oid)),
            ("usecreatedb", Datum::Bool(attributes.create_db)),
            ("usesuper", Datum::Bool(role.superuser)),
            ("userepl", Datum::Bool(attributes.replication)),
            ("usebypassrls", Datum::Bool(attributes.bypass_rls)),
            ("passwd", role_password(role, masked)),
            ("valuntil", attributes.valid_until.map_or(Datum::Null, Datum::Timestamptz)),
            ("useconfig", session_defaults(source, role.oid)),
        ]);
    }
    Ok(())
}
