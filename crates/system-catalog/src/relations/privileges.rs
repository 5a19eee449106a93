//! Builds the ACL columns, and the system relations for memberships, privileges and policies.

use std::{collections::BTreeSet, sync::Arc};

use cortex_planner::catalog::{
    Catalog, Namespace, Table,
    deparse::{self, ViewFormat},
    edit::{EVERYBODY, class},
    security::{
        Acl, AclItem, PolicyCommand, PolicyCondition, Privileges, Securable, SecurableKind,
    },
};
use cortex_shard_api::{Datum, Oid, SqlType, ValueError, value::ValueSettings};
use sqlparser::ast::SetExpr;

use super::{
    Source,
    rows::{Rows, array, letter, maybe_text, oid, oid_array, text, yes_no},
    source::Fill,
    views::{describing_namespace, role_name, schema_name},
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_auth_members", pg_auth_members),
    ("pg_group", pg_group),
    ("pg_shdepend", pg_shdepend),
    ("pg_default_acl", pg_default_acl),
    ("pg_policy", |source, rows| policies(source, rows, false)),
    ("pg_policies", |source, rows| policies(source, rows, true)),
];

pub const STANDARD_RELATIONS: &[(&str, Fill)] = &[
    ("table_privileges", table_privileges),
    ("role_table_grants", table_privileges),
    ("column_privileges", column_privileges),
    ("role_column_grants", column_privileges),
    ("usage_privileges", usage_privileges),
    ("role_usage_grants", usage_privileges),
];

/// The views of information_schema that depend on the current role.
pub const SESSION_RELATIONS: &[(&str, Fill)] = &[
    ("enabled_roles", enabled_roles),
    ("applicable_roles", |source, rows| applicable_roles(source, rows, false)),
    ("administrable_role_authorizations", |source, rows| applicable_roles(source, rows, true)),
];

/// Returns an `aclitem`.
pub fn acl_item(catalog: &Catalog, item: &AclItem) -> Datum {
    let name =
        |role: Oid| match if role == EVERYBODY { String::new() } else { catalog.role_name(role) } {
            name if name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_') => name,
            name => format!("\"{}\"", name.replace('"', "\"\"")),
        };
    let letters = item
        .privileges
        .each()
        .flat_map(|(it, _, letter)| [Some(letter), item.grantable.contains(it).then_some('*')]);
    text(format!(
        "{}={}/{}",
        name(item.grantee),
        letters.flatten().collect::<String>(),
        name(item.grantor)
    ))
}

/// Returns a list as `aclitem[]`.
pub fn acl_items(catalog: &Catalog, acl: &Acl) -> Datum {
    array(SqlType::Aclitem, acl.0.iter().map(|item| acl_item(catalog, item)).collect())
}

/// Returns the ACL column of an object, which is NULL until its first GRANT or REVOKE.
pub fn acl_of(catalog: &Catalog, object: Oid) -> Datum {
    catalog
        .securable(object)
        .and_then(|it| it.grants.acl.as_ref())
        .map_or(Datum::Null, |acl| acl_items(catalog, acl))
}

fn pg_auth_members(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for member in source.catalog.all_roles() {
        for it in &member.member_of {
            rows.push([
                ("roleid", oid(it.role)),
                ("member", oid(member.oid)),
                ("grantor", oid(it.grantor)),
                ("admin_option", Datum::Bool(it.is_admin)),
            ]);
        }
    }
    Ok(())
}

fn pg_group(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for group in source.catalog.all_roles().filter(|it| !it.can_login) {
        let members = source
            .catalog
            .all_roles()
            .filter(|it| it.member_of.iter().any(|it| it.role == group.oid));
        rows.push([
            ("groname", text(&group.name)),
            ("grosysid", oid(group.oid)),
            ("grolist", oid_array(members.map(|it| it.oid.0))),
        ]);
    }
    Ok(())
}

/// Lists the dependencies of the current database's objects, and of databases, on roles.
fn pg_shdepend(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let catalog = source.catalog;
    let mut push = |class: Oid, object: Oid, column: usize, roles: BTreeSet<Oid>, kind: char| {
        let database =
            if class == class::DATABASE { Oid::INVALID } else { catalog.current_database() };
        // PostgreSQL records no dependency on a role that cannot be dropped.
        for role in roles.into_iter().filter(|it| *it >= Oid::FIRST_USER) {
            rows.push([
                ("dbid", oid(database)),
                ("classid", oid(class)),
                ("objid", oid(object)),
                ("objsubid", Datum::Int4(column as i32)),
                ("refclassid", oid(class::ROLE)),
                ("refobjid", oid(role)),
                ("deptype", letter(kind)),
            ]);
        }
    };
    let others = |acl: &Acl, owner: Oid| acl.roles().filter(|it| *it != owner).collect();
    for object in catalog.securables() {
        let class = match object.kind {
            SecurableKind::Table | SecurableKind::Sequence => class::RELATION,
            SecurableKind::Schema => class::SCHEMA,
            SecurableKind::Type => class::TYPE,
            SecurableKind::Database => class::DATABASE,
            SecurableKind::Publication => class::PUBLICATION,
            SecurableKind::SchemaObject => source
                .catalog
                .schema_objects
                .get(&object.oid)
                .map_or(Oid::INVALID, |it| it.class_oid()),
            SecurableKind::Function => class::PROC,
        };
        push(class, object.oid, 0, [object.owner].into(), 'o');
        push(class, object.oid, 0, others(&object.acl(), object.owner), 'a');
        for (position, acl) in &object.grants.columns {
            push(class, object.oid, position + 1, others(acl, object.owner), 'a');
        }
    }
    for policy in catalog.tables.values().flat_map(|it| &it.row_security.policies) {
        push(class::POLICY, policy.oid, 0, policy.roles.iter().copied().collect(), 'r');
    }
    for it in catalog.default_privileges(catalog.current_database()) {
        push(class::DEFAULT_ACL, it.oid, 0, [it.role].into(), 'o');
        push(class::DEFAULT_ACL, it.oid, 0, others(&it.acl, it.role), 'a');
    }
    Ok(())
}

fn pg_default_acl(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for it in source.catalog.default_privileges(source.catalog.current_database()) {
        let kind = match it.kind {
            SecurableKind::Table => 'r',
            SecurableKind::Sequence => 'S',
            SecurableKind::Schema => 'n',
            SecurableKind::Type => 'T',
            SecurableKind::Function
            | SecurableKind::Database
            | SecurableKind::Publication
            | SecurableKind::SchemaObject => 'f',
        };
        rows.push([
            ("oid", oid(it.oid)),
            ("defaclrole", oid(it.role)),
            ("defaclnamespace", oid(it.schema.unwrap_or_default())),
            ("defaclobjtype", letter(kind)),
            ("defaclacl", acl_items(source.catalog, &it.acl)),
        ]);
    }
    Ok(())
}

/// Prints a condition like a CHECK constraint or, if it has a subquery, like the WHERE of a view.
fn condition_text(
    namespace: &Namespace,
    table: &Table,
    condition: &PolicyCondition,
) -> Option<String> {
    let settings =
        &ValueSettings { enums: namespace.catalog.enums.clone(), ..ValueSettings::default() };
    let query = deparse::parse_view(&condition.sql).ok()?;
    let SetExpr::Select(select) = &*query.body else { return None };
    let selection = select.selection.as_ref()?;
    if let Some(text) = deparse::print_scalar_condition(namespace, settings, table, condition) {
        return Some(text);
    }
    let printed =
        deparse::print_view(namespace, settings, &condition.as_view(table), ViewFormat::default());
    let printed = printed
        .split_once("\n  WHERE ")
        .map(|it| as_condition(it.1.trim_end_matches(';'), &table.descriptor.name));
    printed.or_else(|| Some(format!("({})", cortex_sql_parser::print_expr(selection))))
}

/// Converts the WHERE clause of a view to a condition of its own: it loses one level of
/// indentation, and outside of subqueries the name of the table.
fn as_condition(clause: &str, table: &str) -> String {
    let (prefix, mut rest, mut text) =
        (format!("{}.", deparse::quote(table)), clause, String::new());
    // For each open parenthesis: whether it begins a subquery.
    let mut open: Vec<bool> = Vec::new();
    while let Some(next) = rest.chars().next() {
        if text.ends_with(['(', ' ', '['])
            && !open.contains(&true)
            && let Some(column) = rest.strip_prefix(&prefix).filter(|it| !it.starts_with('*'))
        {
            rest = column;
        } else if let Some(line) = rest.strip_prefix("\n        ") {
            text.push('\n');
            rest = line;
        } else {
            let quoted = matches!(next, '\'' | '"').then(|| rest[1..].find(next)).flatten();
            let (token, after) = rest.split_at(quoted.map_or(next.len_utf8(), |end| end + 2));
            match next {
                '(' => open.push(after.starts_with(' ')),
                ')' => _ = open.pop(),
                _ => {}
            }
            text += token;
            rest = after;
        }
    }
    text
}

/// Builds pg_policy, or with `has_names` pg_policies.
fn policies(source: &Source<'_>, rows: &mut Rows, has_names: bool) -> Result<(), ValueError> {
    let catalog = source.catalog;
    let namespace = describing_namespace(Arc::new(catalog.clone()), source.session.search_path());
    for (table, policy) in source
        .tables()
        .flat_map(|table| table.row_security.policies.iter().map(move |it| (table, it)))
    {
        let [using, check] = [&policy.using, &policy.check]
            .map(|it| maybe_text(it.as_ref().and_then(|it| condition_text(&namespace, table, it))));
        if has_names {
            let mut roles: Vec<String> =
                policy
                    .roles
                    .iter()
                    .map(|it| {
                        if *it == EVERYBODY { "public".to_owned() } else { catalog.role_name(*it) }
                    })
                    .collect();
            roles.sort();
            rows.push([
                ("schemaname", schema_name(catalog, table.schema)),
                ("tablename", text(&table.descriptor.name)),
                ("policyname", text(&policy.name)),
                (
                    "permissive",
                    text(if policy.is_permissive { "PERMISSIVE" } else { "RESTRICTIVE" }),
                ),
                ("roles", array(SqlType::Name, roles.into_iter().map(text).collect())),
                ("cmd", text(policy.command.keyword())),
                ("qual", using),
                ("with_check", check),
            ]);
            continue;
        }
        let command = match policy.command {
            PolicyCommand::All => '*',
            PolicyCommand::Select => 'r',
            PolicyCommand::Insert => 'a',
            PolicyCommand::Update => 'w',
            PolicyCommand::Delete => 'd',
        };
        rows.push([
            ("oid", oid(policy.oid)),
            ("polname", text(&policy.name)),
            ("polrelid", oid(table.descriptor.oid)),
            ("polcmd", letter(command)),
            ("polpermissive", Datum::Bool(policy.is_permissive)),
            ("polroles", oid_array(policy.roles.iter().map(|it| it.0))),
            ("polqual", using),
            ("polwithcheck", check),
        ]);
    }
    Ok(())
}

/// Returns the columns that all privilege views have, for each of the `shown` privileges in a list.
fn granted(
    catalog: &Catalog,
    object: &Securable<'_>,
    acl: &Acl,
    shown: Privileges,
) -> Vec<(Privileges, [(&'static str, Datum); 4])> {
    let mut found = Vec::new();
    for item in &acl.0 {
        let grantee = if item.grantee == EVERYBODY {
            text("PUBLIC")
        } else {
            role_name(catalog, item.grantee)
        };
        let is_owner =
            item.grantee != EVERYBODY && catalog.authority(item.grantee).acts_as(object.owner);
        found.extend((item.privileges & shown).each().map(|(privilege, name, _)| {
            (
                privilege,
                [
                    ("grantor", role_name(catalog, item.grantor)),
                    ("grantee", grantee.clone()),
                    ("privilege_type", text(name)),
                    ("is_grantable", yes_no(is_owner || item.grantable.contains(privilege))),
                ],
            )
        }));
    }
    found
}

fn tables_and_views(catalog: &Catalog) -> impl Iterator<Item = Securable<'_>> {
    catalog
        .securables()
        .filter(|it| it.kind == SecurableKind::Table && catalog.materialized(it.oid).is_none())
}

fn table_columns(
    catalog: &Catalog,
    rows: &Rows,
    object: &Securable<'_>,
) -> [(&'static str, Datum); 3] {
    [
        ("table_catalog", rows.database()),
        ("table_schema", schema_name(catalog, object.schema.unwrap_or_default())),
        ("table_name", text(object.name)),
    ]
}

fn table_privileges(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for object in tables_and_views(source.catalog) {
        for (privilege, values) in
            granted(source.catalog, &object, &object.acl(), Privileges::OF_TABLE)
        {
            let hierarchy = ("with_hierarchy", yes_no(privilege == Privileges::SELECT));
            rows.push(
                values
                    .into_iter()
                    .chain(table_columns(source.catalog, rows, &object))
                    .chain([hierarchy]),
            );
        }
    }
    Ok(())
}

fn column_privileges(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for object in tables_and_views(source.catalog) {
        for (position, name) in source.catalog.relation_columns(object.oid).unwrap_or_default() {
            let mut acl = object.acl().into_owned();
            object
                .grants
                .columns
                .get(&position)
                .iter()
                .flat_map(|it| &it.0)
                .for_each(|it| acl.grant(*it));
            for (_, values) in granted(source.catalog, &object, &acl, Privileges::OF_COLUMN) {
                rows.push(
                    values
                        .into_iter()
                        .chain(table_columns(source.catalog, rows, &object))
                        .chain([("column_name", text(name))]),
                );
            }
        }
    }
    Ok(())
}

fn usage_privileges(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let is_domain = |it: &Securable<'_>| {
        source.catalog.types.get(&it.oid).is_some_and(|it| it.domain().is_some())
    };
    for object in
        source.catalog.securables().filter(|it| it.kind == SecurableKind::Sequence || is_domain(it))
    {
        for (_, values) in granted(source.catalog, &object, &object.acl(), Privileges::USAGE) {
            rows.push(values.into_iter().chain([
                ("object_catalog", rows.database()),
                ("object_schema", schema_name(source.catalog, object.schema.unwrap_or_default())),
                ("object_name", text(object.name)),
                ("object_type", text(if is_domain(&object) { "DOMAIN" } else { "SEQUENCE" })),
            ]));
        }
    }
    Ok(())
}

fn enabled_roles(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let authority = source.authority();
    source
        .catalog
        .all_roles()
        .filter(|it| authority.acts_as(it.oid))
        .for_each(|it| rows.push([("role_name", text(&it.name))]));
    Ok(())
}

fn applicable_roles(
    source: &Source<'_>,
    rows: &mut Rows,
    only_admins: bool,
) -> Result<(), ValueError> {
    let authority = source.authority();
    let owner = source.catalog.database_owner(source.catalog.current_database());
    if authority.acts_as(owner) && !only_admins {
        rows.push([
            ("grantee", role_name(source.catalog, owner)),
            ("role_name", text("pg_database_owner")),
            ("is_grantable", yes_no(false)),
        ]);
    }
    for member in source.catalog.all_roles().filter(|it| authority.acts_as(it.oid)) {
        for it in member.member_of.iter().filter(|it| it.is_admin || !only_admins) {
            rows.push([
                ("grantee", text(&member.name)),
                ("role_name", role_name(source.catalog, it.role)),
                ("is_grantable", yes_no(it.is_admin)),
            ]);
        }
    }
    Ok(())
}
