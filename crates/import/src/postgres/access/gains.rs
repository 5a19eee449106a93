//! Finds the roles that could do more in the copy than in the source, with the same grants.

use std::collections::BTreeSet;

use anyhow::Result;
use tokio_postgres::Client;

use super::{Access, PRIVILEGES, roles::PUBLIC};
use crate::{error::server, postgres::schema::Schema};

/// The roles that can enter the target's database and schemas without the privileges of PUBLIC.
const ADMITTED: &str = "
    SELECT kind, name, privilege_type::text, pg_get_userbyid(grantee)::text
    FROM (SELECT 'DATABASE' AS kind, quote_ident(datname) AS name,
              coalesce(datacl, acldefault('d', datdba)) AS acl
          FROM pg_database WHERE datname = current_database()
          UNION ALL
          SELECT 'SCHEMA', quote_ident(nspname), coalesce(nspacl, acldefault('n', nspowner))
          FROM pg_namespace
    ) objects CROSS JOIN aclexplode(acl) items
    WHERE grantee <> 0 AND privilege_type IN ('CONNECT', 'USAGE')
        AND pg_get_userbyid(grantee) <> 'pg_database_owner'";

/// The privileges with which a role can cause a write.
const WRITING: [&str; 5] = ["INSERT", "UPDATE", "DELETE", "TRUNCATE", "EXECUTE"];

/// A role, and the rest of a sentence about its access.
pub type Gain = (String, String);

impl Access {
    /// Describes the gains of all roles, except the importer and the `trusted` roles.
    pub async fn gains(
        &self,
        schema: &Schema,
        target: &Client,
        trusted: &[String],
    ) -> Result<BTreeSet<String>> {
        let grantees = self.securables.iter().flat_map(|it| &it.grants).map(|it| &it.grantee);
        let owners = self.securables.iter().map(|it| &it.owner);
        let named: BTreeSet<&str> = grantees.chain(owners).map(String::as_str).collect();
        let has_policies = schema.objects().any(|it| it.kind == "ROW SECURITY");
        let mut gains = self.roles.gains(&named, has_policies);
        gains.extend(self.admissions(target).await?);
        gains.extend(self.lost_protections(schema));
        gains.retain(|(role, _)| !self.roles.is_administrator(role) && !trusted.contains(role));
        Ok(gains.iter().map(|(role, gain)| format!("role {role:?} {gain}")).collect())
    }

    /// Returns the roles that can enter the database or an existing schema only in the target.
    async fn admissions(&self, target: &Client) -> Result<Vec<Gain>> {
        let mut gains = Vec::new();
        for row in target.query(ADMITTED, &[]).await.map_err(server)? {
            let [kind, name, privilege, role]: [&str; 4] =
                [row.try_get(0)?, row.try_get(1)?, row.try_get(2)?, row.try_get(3)?];
            let object = self.securables.iter().find(|it| it.kind == kind && it.name == name);
            let Some(object) = object else { continue };
            let mut grants = object.grants.iter().filter(|it| it.has(privilege));
            if !grants.any(|it| self.roles.is_source_member(role, &it.grantee)) {
                let gain = format!("has {privilege} ON {kind} {name} only in CortexDB");
                gains.push((role.to_owned(), gain));
            }
        }
        Ok(gains)
    }

    /// Returns the roles that a refused object restricts in the source.
    fn lost_protections(&self, schema: &Schema) -> Vec<Gain> {
        let mut gains = Vec::new();
        for (refused, _) in &schema.refused {
            let gain =
                |role: &str| (role.to_owned(), format!("would not be restricted by {refused}"));
            match refused.kind.as_str() {
                "REVOKE" => gains.push(gain(PUBLIC)),
                // This step also changes the owner, and revokes default privileges.
                PRIVILEGES => {
                    let object = self.securables.iter().find(|it| it.id == refused.id);
                    let object = object.filter(|it| it.runs_as_owner || it.kind == "DEFAULT");
                    gains.extend(object.map(|_| gain(PUBLIC)));
                }
                "TRIGGER" | "RULE" => {
                    let relation = self.uses.relations.get(&refused.id);
                    let table = self.securables.iter().find(|it| Some(&it.id) == relation);
                    let table = table.filter(|table| schema.objects().any(|it| it.id == table.id));
                    let Some(table) = table else { continue };
                    let users = self.uses.closure(&self.securables, |it| it.id == table.id);
                    let paths = users.iter().filter(|it| it.runs_as_owner || it.id == table.id);
                    let paths = paths.filter(|it| !self.escalating.contains(&it.id));
                    for grant in paths.flat_map(|it| &it.grants) {
                        // The owner can drop the trigger in the source too.
                        let is_other =
                            grant.grantee != table.owner && self.roles.exists(&grant.grantee);
                        if is_other && WRITING.iter().any(|it| grant.has(it)) {
                            gains.push(gain(&grant.grantee));
                        }
                    }
                }
                _ => {}
            }
        }
        gains
    }
}
