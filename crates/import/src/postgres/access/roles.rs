//! Compares the roles of the source and the target by name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use tokio_postgres::Client;

use super::gains::Gain;
use crate::{error::server, say, sql::identifier};

/// Stands for PUBLIC. No role can have this name.
pub const PUBLIC: &str = "public";

#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
enum Power {
    #[default]
    Ordinary,
    BypassesPolicies,
    Superuser,
}

#[derive(Default)]
struct Role {
    power: Power,
    /// The roles whose privileges and policies apply to this role. Empty for a superuser.
    groups: BTreeSet<String>,
    /// `groups`, and the roles that only SET ROLE reaches.
    memberships: BTreeSet<String>,
    /// CREATEROLE, with which a role can join other roles.
    creates_roles: bool,
    /// REPLICATION, with which a role can back up all rows.
    replicates: bool,
}

pub struct Roles {
    source: BTreeMap<String, Role>,
    target: BTreeMap<String, Role>,
    pub importer: String,
    /// The roles that the permissive policies of the source name.
    in_policies: Vec<String>,
    /// Owners and grantees that the target lacks.
    missing: BTreeSet<String>,
}

pub fn quoted(role: &str) -> String {
    if role == PUBLIC { "PUBLIC".into() } else { identifier(role) }
}

async fn read(client: &Client) -> Result<BTreeMap<String, Role>> {
    let sql = "SELECT r.rolname::text, r.rolsuper, r.rolbypassrls, g.rolname::text, \
                   pg_has_role(r.oid, g.oid, 'USAGE') IS TRUE, r.rolcreaterole, r.rolreplication \
               FROM pg_roles r LEFT JOIN \
                   (SELECT * FROM pg_roles WHERE oid IN (SELECT roleid FROM pg_auth_members)) g \
               ON NOT r.rolsuper AND r.oid <> g.oid AND pg_has_role(r.oid, g.oid, 'MEMBER')";
    let mut roles = BTreeMap::new();
    for row in client.query(sql, &[]).await.map_err(server)? {
        let power = match (row.try_get(1)?, row.try_get(2)?) {
            (true, _) => Power::Superuser,
            (_, true) => Power::BypassesPolicies,
            _ => Power::Ordinary,
        };
        let role: &mut Role = roles.entry(row.try_get(0)?).or_default();
        (role.power, role.creates_roles, role.replicates) =
            (power, row.try_get(5)?, row.try_get(6)?);
        let (group, inherits): (Option<String>, bool) = (row.try_get(3)?, row.try_get(4)?);
        role.groups.extend(group.clone().filter(|_| inherits));
        role.memberships.extend(group);
    }
    Ok(roles)
}

impl Roles {
    pub async fn read(source: &Client, target: &Client) -> Result<Roles> {
        let importer = target.query_one("SELECT current_user::text", &[]).await.map_err(server)?;
        let sql = "SELECT DISTINCT pg_get_userbyid(unnest(polroles))::text FROM pg_policy \
                   WHERE polpermissive";
        let in_policies = super::texts(source, sql).await?;
        let (source, target) = (read(source).await?, read(target).await?);
        Ok(Roles {
            source,
            target,
            importer: importer.try_get(0)?,
            in_policies,
            missing: BTreeSet::new(),
        })
    }

    pub fn exists(&self, role: &str) -> bool {
        role == PUBLIC || self.target.contains_key(role)
    }

    /// Returns true if the target has the role, and otherwise records it for the report.
    pub fn require(&mut self, role: &str) -> bool {
        let exists = self.exists(role);
        if !exists {
            self.missing.insert(role.to_owned());
        }
        exists
    }

    /// True if the importer can make the role an owner.
    pub fn can_own(&self, role: &str) -> bool {
        role == self.importer
            || (self.target.contains_key(role) && is_superuser(&self.target, &self.importer))
    }

    pub fn is_source_superuser(&self, role: &str) -> bool {
        is_superuser(&self.source, role)
    }

    /// True if the role has an attribute or a membership only in the target.
    pub fn is_elevated(&self, role: &str) -> bool {
        self.source.get(role).zip(self.target.get(role)).is_some_and(|(source, target)| {
            source.power != Power::Superuser
                && (target.power > source.power || !target.groups.is_subset(&source.groups))
        })
    }

    /// True for the roles that no copy is closed to: the importer, the superusers of the source,
    /// and the target's own superusers. Role `postgres` cannot lose that attribute.
    pub fn is_administrator(&self, role: &str) -> bool {
        let is_own = role == "postgres" || !self.source.contains_key(role);
        role == self.importer
            || self.is_source_superuser(role)
            || (is_own && is_superuser(&self.target, role))
    }

    /// True if the role can use the privileges of `group` in the source.
    pub fn is_source_member(&self, role: &str, group: &str) -> bool {
        [PUBLIC, role].contains(&group)
            || self.source.get(role).is_some_and(|it| it.memberships.contains(group))
    }

    /// Returns the attributes and memberships that exist only in the target, and that give access
    /// to the copy. `named` has the owners and grantees of the copy.
    pub fn gains(&self, named: &BTreeSet<&str>, has_policies: bool) -> Vec<Gain> {
        let attributes = |role: &Role| {
            let all = [
                ("SUPERUSER", role.power == Power::Superuser),
                ("BYPASSRLS", role.power == Power::BypassesPolicies && has_policies),
                ("CREATEROLE", role.creates_roles),
                ("REPLICATION", role.replicates),
            ];
            all.into_iter().filter(|it| it.1).map(|it| it.0).collect::<BTreeSet<&'static str>>()
        };
        let gives_access = |group: &str| {
            named.contains(group)
                || ["pg_read_all_data", "pg_write_all_data", self.importer.as_str()]
                    .contains(&group)
                || self.in_policies.iter().any(|it| it == group)
                || self.target.get(group).is_some_and(|it| !attributes(it).is_empty())
        };
        let (mut gains, absent) = (Vec::new(), Role::default());
        for (name, target) in &self.target {
            let source = self.source.get(name).unwrap_or(&absent);
            for attribute in attributes(target).difference(&attributes(source)) {
                gains.push((name.clone(), format!("has {attribute} only in CortexDB")));
            }
            let joined = target.memberships.difference(&source.memberships);
            for group in joined.chain(target.groups.difference(&source.groups)) {
                if gives_access(group) {
                    let gain = format!("has the privileges of {group:?} only in CortexDB");
                    gains.push((name.clone(), gain));
                }
            }
        }
        gains
    }

    /// Returns a role that both servers have, and that is a member of `group` only in the source.
    pub fn lost_member(&self, group: &str) -> Option<&str> {
        let is_outside = |it: &Role| it.power == Power::Ordinary && !it.groups.contains(group);
        let mut members = self.source.iter().filter(|it| it.1.groups.contains(group));
        members.find(|it| self.target.get(it.0).is_some_and(is_outside)).map(|it| it.0.as_str())
    }

    pub fn report(&self) {
        for role in &self.missing {
            say!(
                "Note: role {role:?} does not exist in CortexDB. Its privileges are not copied, \
                 and {:?} owns its objects. Create the role first to keep them.",
                self.importer
            );
        }
        for role in self.target.keys().filter(|it| **it != self.importer) {
            if self.is_administrator(role) && !self.is_source_superuser(role) {
                say!("Note: role {role:?} is a superuser of CortexDB, and can use the whole copy.");
            }
        }
        if !is_superuser(&self.target, &self.importer) {
            say!(
                "Note: {:?} owns all copied objects. Only a superuser can keep other owners.",
                self.importer
            );
        }
    }
}

fn is_superuser(roles: &BTreeMap<String, Role>, name: &str) -> bool {
    roles.get(name).is_some_and(|it| it.power == Power::Superuser)
}
