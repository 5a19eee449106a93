//! Compares the roles of the source and the target by name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use tokio_postgres::Client;

use crate::{error::server, say, sql::identifier};

/// Stands for PUBLIC. No role can have this name.
pub const PUBLIC: &str = "public";

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Power {
    Ordinary,
    BypassesPolicies,
    Superuser,
}

struct Role {
    power: Power,
    /// The roles whose privileges and policies apply to this role. Empty for a superuser.
    groups: BTreeSet<String>,
}

pub struct Roles {
    source: BTreeMap<String, Role>,
    target: BTreeMap<String, Role>,
    pub importer: String,
    /// Owners and grantees that the target lacks.
    missing: BTreeSet<String>,
}

pub fn quoted(role: &str) -> String {
    if role == PUBLIC { "PUBLIC".into() } else { identifier(role) }
}

async fn read(client: &Client) -> Result<BTreeMap<String, Role>> {
    let sql = "SELECT r.rolname::text, r.rolsuper, r.rolbypassrls, g.rolname::text \
               FROM pg_roles r LEFT JOIN \
                   (SELECT * FROM pg_roles WHERE oid IN (SELECT roleid FROM pg_auth_members)) g \
               ON NOT r.rolsuper AND r.oid <> g.oid AND pg_has_role(r.oid, g.oid, 'USAGE')";
    let mut roles = BTreeMap::new();
    for row in client.query(sql, &[]).await.map_err(server)? {
        let power = match (row.try_get(1)?, row.try_get(2)?) {
            (true, _) => Power::Superuser,
            (_, true) => Power::BypassesPolicies,
            _ => Power::Ordinary,
        };
        let role = roles.entry(row.try_get(0)?).or_insert(Role { power, groups: BTreeSet::new() });
        role.groups.extend(row.try_get::<_, Option<String>>(3)?);
    }
    Ok(roles)
}

impl Roles {
    pub async fn read(source: &Client, target: &Client) -> Result<Roles> {
        let importer = target.query_one("SELECT current_user::text", &[]).await.map_err(server)?;
        let (source, target) = (read(source).await?, read(target).await?);
        Ok(Roles { source, target, importer: importer.try_get(0)?, missing: BTreeSet::new() })
    }

    /// Returns true if the target has the role, and otherwise records it for the report.
    pub fn require(&mut self, role: &str) -> bool {
        let exists = role == PUBLIC || self.target.contains_key(role);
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

    /// True if policies apply to the role only in the source.
    pub fn escapes_policies(&self, role: &str) -> bool {
        let [source, target] =
            [&self.source, &self.target].map(|it| it.get(role).map(|it| it.power));
        source == Some(Power::Ordinary) && target == Some(Power::BypassesPolicies)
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
        for role in self.source.keys().filter(|it| self.is_elevated(it)) {
            if self.escapes_policies(role) {
                say!(
                    "Note: role {role:?} has BYPASSRLS only in CortexDB, so it is granted nothing."
                );
            } else {
                say!("Note: role {role:?} has SUPERUSER or a membership only in CortexDB.");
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
