//! Copies owners and privileges, so that the copy is never more open than its source.
//!
//! Privileges are revoked in the transaction that creates the objects, and granted after the
//! policies exist. A copy that fails in between is closed to other roles.

mod gains;
mod roles;
mod securables;
mod shared;
mod uses;

use std::collections::HashSet;

use anyhow::Result;
use tokio_postgres::Client;

use self::{
    roles::{PUBLIC, Roles, quoted},
    securables::Securable,
    uses::Uses,
};
use super::{
    dump::{Id, Object},
    schema::Schema,
};
use crate::{error::server, say};

/// The kind of a step that closes an object. `--skip-refused` cannot omit it.
pub const REVOCATION: &str = "REVOCATION OF";

/// The kind of a step that sets the owner of an object and grants its privileges.
pub const PRIVILEGES: &str = "PRIVILEGES ON";

/// The roles of both servers, and the privileges of the source.
pub struct Access {
    roles: Roles,
    securables: Vec<Securable>,
    uses: Uses,
    /// The views and routines that only their owner can use in the copy.
    escalating: HashSet<Id>,
}

/// Adds the steps for owners and privileges, and refuses the objects that would be unsafe.
pub async fn add(schema: &mut Schema, source: &Client, target: &Client) -> Result<Access> {
    let mut roles = Roles::read(source, target).await?;
    let database = texts(target, "SELECT current_database()::text").await?.concat();
    let schemas = texts(target, "SELECT nspname::text FROM pg_namespace").await?;
    // The target's default privileges would open the new objects to these roles.
    let sql = "SELECT DISTINCT coalesce(r.rolname::text, 'public') \
               FROM pg_default_acl CROSS JOIN aclexplode(defaclacl) a \
               LEFT JOIN pg_roles r ON r.oid = a.grantee \
               WHERE pg_get_userbyid(defaclrole) = current_user";
    let default_grantees = texts(target, sql).await?;

    let ids: HashSet<Id> = schema.objects().map(|it| it.id).collect();
    let oids: Vec<u32> = ids.iter().map(|it| it.1).collect();
    let securables = securables::read(source, &database, &oids).await?;
    let uses = Uses::read(schema, source).await?;
    let escalating = escalating(&uses, &securables, &roles);
    refuse_unsafe(schema, source, &escalating, &roles).await?;

    for it in &securables {
        let exists = it.kind == "DATABASE" || (it.kind == "SCHEMA" && schemas.contains(&it.word));
        let step = |kind, name: &str, sql: Vec<String>| {
            let object = Object { id: it.id, ..Object::new(kind, name, sql.join(";\n")) };
            (!sql.is_empty()).then_some(object)
        };
        let name = format!("{} {}", it.kind, it.name);
        if it.kind == "DEFAULT" {
            let name = format!("future {} of {}{}", it.word, it.owner, it.name);
            schema.after.extend(step(PRIVILEGES, &name, default_privileges(it, &mut roles)));
        } else if exists {
            // The object keeps its owner, and may contain more than the copy.
            let importer = roles.importer.clone();
            let sql = grants(it, &mut roles, &[PUBLIC, &importer, "pg_database_owner"]);
            schema.after.extend(step(PRIVILEGES, &name, sql));
        } else if ids.contains(&it.id) {
            let is_reset =
                !it.has_default_privileges || it.runs_as_owner || !default_grantees.is_empty();
            let keeps_owner = roles.require(&it.owner) && roles.can_own(&it.owner);
            let mut sql = Vec::new();
            if keeps_owner && it.owner != roles.importer && !it.follows_table {
                sql.push(format!("ALTER {name} OWNER TO {}", quoted(&it.owner)));
            }
            if is_reset {
                let others = default_grantees.iter().filter(|it| **it != roles.importer);
                let revoke = others.map(String::as_str).chain([PUBLIC]).map(|role| it.revoke(role));
                schema.before.extend(step(REVOCATION, &format!("ALL ON {name}"), revoke.collect()));
            }
            if it.runs_as_owner && (!keeps_owner || escalating.contains(&it.id)) {
                if it.grants.iter().any(|grant| grant.grantee != it.owner) {
                    say!(
                        "Note: only its owner can use {name}, because it would run with other \
                         privileges than in the source."
                    );
                }
            } else if is_reset {
                sql.extend(keeps_owner.then(|| it.revoke(&it.owner)));
                sql.extend(grants(it, &mut roles, &[]));
            }
            schema.after.extend(step(PRIVILEGES, &name, sql));
        }
    }
    schema.before.extend(shared::revocations(source, target, &database).await?);
    roles.report();
    Ok(Access { roles, securables, uses, escalating })
}

async fn texts(client: &Client, sql: &str) -> Result<Vec<String>> {
    client.query(sql, &[]).await.map_err(server)?.iter().map(|it| Ok(it.try_get(0)?)).collect()
}

fn grants(object: &Securable, roles: &mut Roles, except: &[&str]) -> Vec<String> {
    let grants = object.grants.iter().filter(|it| !except.contains(&it.grantee.as_str()));
    grants.filter(|it| roles.require(&it.grantee)).map(|it| object.grant(it)).collect()
}

fn default_privileges(defaults: &Securable, roles: &mut Roles) -> Vec<String> {
    if !roles.require(&defaults.owner) || !roles.can_own(&defaults.owner) {
        return Vec::new();
    }
    [vec![defaults.revoke(PUBLIC)], grants(defaults, roles, &[])].concat()
}

/// Returns the views and routines that could run with more privileges than in the source, and
/// those that use them.
fn escalating(uses: &Uses, securables: &[Securable], roles: &Roles) -> HashSet<Id> {
    let gains = |owner: &str| {
        !roles.is_source_superuser(owner) && (!roles.can_own(owner) || roles.is_elevated(owner))
    };
    let users = uses.closure(securables, |it| it.runs_as_owner && gains(&it.owner));
    users.into_iter().filter(|it| it.runs_as_owner).map(|it| it.id).collect()
}

/// Refuses the triggers and policies that would protect less than in the source.
async fn refuse_unsafe(
    schema: &mut Schema,
    source: &Client,
    escalating: &HashSet<Id>,
    roles: &Roles,
) -> Result<()> {
    // A trigger calls its function without a check of EXECUTE.
    let sql = "SELECT t.tableoid, t.oid, p.tableoid, p.oid \
               FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid WHERE prosecdef";
    for row in source.query(sql, &[]).await.map_err(server)? {
        let id = (row.try_get(0)?, row.try_get(1)?);
        if escalating.contains(&(row.try_get(2)?, row.try_get(3)?)) {
            schema.refuse(
                |it| it.id == id,
                "its SECURITY DEFINER function would run with other privileges than in the source. \
                 HINT: Create the roles as in the source, and import as a superuser.",
            );
        }
    }
    let sql = "SELECT p.tableoid, p.oid, rolname::text \
               FROM pg_policy p JOIN pg_roles r ON r.oid = ANY (polroles) WHERE NOT polpermissive";
    for row in source.query(sql, &[]).await.map_err(server)? {
        let (id, group) = ((row.try_get(0)?, row.try_get(1)?), row.try_get(2)?);
        if let Some(member) = roles.lost_member(group) {
            let (group, member) = (quoted(group), quoted(member));
            let reason = format!(
                "it would not restrict role {member}. HINT: Run GRANT {group} TO {member}."
            );
            schema.refuse(|it| it.id == id, &reason);
        }
    }
    Ok(())
}

/// Refuses all policies of a table that has lost a restrictive policy. The table then shows no rows.
pub async fn refuse_incomplete_policies(schema: &mut Schema, source: &Client) -> Result<()> {
    let refused = schema.refused.iter().filter(|it| it.0.kind == "POLICY");
    let oids: Vec<u32> = refused.map(|it| it.0.id.1).collect();
    let sql = "SELECT tableoid, oid FROM pg_policy WHERE polrelid IN \
                   (SELECT polrelid FROM pg_policy WHERE oid = ANY ($1) AND NOT polpermissive)";
    let mut ids = HashSet::<Id>::new();
    for row in source.query(sql, &[&oids]).await.map_err(server)? {
        ids.insert((row.try_get(0)?, row.try_get(1)?));
    }
    schema.refuse(
        |it| ids.contains(&it.id),
        "a restrictive policy of its table was refused, so the table gets no policies.",
    );
    Ok(())
}
