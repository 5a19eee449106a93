//! Builds the system relations for schemas, roles, databases and tablespaces.

use cortex_functions::quoting::quote_identifier;
use cortex_planner::catalog::{
    Role,
    edit::{CLUSTER, EVERYBODY, SUPERUSER},
};
use cortex_shard_api::{Datum, Oid, SqlType, ValueError};

use super::{
    Source,
    rows::{Rows, array, letter, oid, text, text_array},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_namespace", pg_namespace),
    ("pg_database", pg_database),
    ("pg_tablespace", |_, rows| rows.push_text(include_str!("facts/pg_tablespace.tsv"), |_| true)),
    ("pg_authid", pg_authid),
    ("pg_roles", pg_roles),
    ("pg_db_role_setting", pg_db_role_setting),
    ("pg_shadow", |source, rows| login_roles(source, rows, false)),
    ("pg_user", |source, rows| login_roles(source, rows, true)),
];

const UTF8: i32 = 6;
const DEFAULT_TABLESPACE: u32 = 1663;

fn pg_namespace(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for schema in source.catalog.schemas.values() {
        rows.push([
            ("oid", oid(schema.oid)),
            ("nspname", text(&schema.name)),
            ("nspowner", oid(schema.owner)),
            (
                "nspacl",
                if schema.name == "public" {
                    open_to_all(source, schema.owner)
                } else {
                    Datum::Null
                },
            ),
        ]);
    }
    Ok(())
}

/// Returns the ACL of schema `public`, which grants all roles more than the default does.
fn open_to_all(source: &Source<'_>, owner: Oid) -> Datum {
    let owner = source.catalog.roles.get(&owner);
    let owner = owner.map_or_else(String::new, |role| quote_identifier(&role.name));
    let items = [format!("{owner}=UC/{owner}"), format!("=U/{owner}")];
    array(SqlType::Aclitem, items.map(text).into())
}

fn pg_database(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for (database, name) in source.catalog.all_databases() {
        let owner = source.catalog.databases.get(&database).map_or(SUPERUSER, |it| it.owner);
        push_database(rows, database, name, owner, source.catalog.database_locale(database));
    }
    Ok(())
}

fn push_database(rows: &mut Rows, database: Oid, name: &str, owner: Oid, locale: (&str, &str)) {
    let (collate, ctype) = locale;
    rows.push([
        ("oid", oid(database)),
        ("datname", text(name)),
        ("datdba", oid(owner)),
        ("encoding", Datum::Int4(UTF8)),
        ("datlocprovider", letter('c')),
        ("datallowconn", Datum::Bool(true)),
        ("datconnlimit", Datum::Int4(-1)),
        ("dattablespace", Datum::Oid(DEFAULT_TABLESPACE)),
        ("datcollate", text(collate)),
        ("datctype", text(ctype)),
    ]);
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
    Ok(())
}

fn pg_authid(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for role in source.catalog.roles.values() {
        let all = Datum::Bool(role.superuser);
        rows.push([
            ("oid", oid(role.oid)),
            ("rolname", text(&role.name)),
            ("rolsuper", all.clone()),
            ("rolinherit", Datum::Bool(true)),
            ("rolcreaterole", all.clone()),
            ("rolcreatedb", all.clone()),
            ("rolcanlogin", Datum::Bool(role.can_login)),
            ("rolreplication", all.clone()),
            ("rolbypassrls", all),
            ("rolconnlimit", Datum::Int4(-1)),
            ("rolpassword", role_password(role, false)),
        ]);
    }
    Ok(())
}

fn pg_roles(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for role in source.catalog.roles.values() {
        let all = Datum::Bool(role.superuser);
        rows.push([
            ("rolname", text(&role.name)),
            ("rolsuper", all.clone()),
            ("rolinherit", Datum::Bool(true)),
            ("rolcreaterole", all.clone()),
            ("rolcreatedb", all.clone()),
            ("rolcanlogin", Datum::Bool(role.can_login)),
            ("rolreplication", all.clone()),
            ("rolconnlimit", Datum::Int4(-1)),
            ("rolpassword", role_password(role, true)),
            ("rolbypassrls", all),
            ("rolconfig", session_defaults(source, role.oid)),
            ("oid", oid(role.oid)),
        ]);
    }
    Ok(())
}

/// pg_shadow and pg_user: the roles that can log in, with their passwords, or without.
fn login_roles(source: &Source<'_>, rows: &mut Rows, masked: bool) -> Result<(), ValueError> {
    for role in source.catalog.roles.values().filter(|role| role.can_login) {
        let all = Datum::Bool(role.superuser);
        rows.push([
            ("usename", text(&role.name)),
            ("usesysid", oid(role.oid)),
            ("usecreatedb", all.clone()),
            ("usesuper", all.clone()),
            ("userepl", all.clone()),
            ("usebypassrls", all),
            ("passwd", role_password(role, masked)),
            ("useconfig", session_defaults(source, role.oid)),
        ]);
    }
    Ok(())
}
