//! Reads the owners and privileges of the source's objects.

use anyhow::Result;
use tokio_postgres::{Client, Row};

use super::roles::quoted;
use crate::{error::server, postgres::dump::Id};

/// An object with privileges, or one set of default privileges.
pub struct Securable {
    pub id: Id,
    /// The keyword after ALTER, such as `VIEW` or `DEFAULT`.
    pub kind: String,
    /// The name in SQL. Default privileges have their IN SCHEMA clause here, if any.
    pub name: String,
    /// The name without schema and quotes. Default privileges have a keyword such as `TABLES`.
    pub word: String,
    pub owner: String,
    /// True for SECURITY DEFINER routines, and for views without `security_invoker`.
    pub runs_as_owner: bool,
    pub has_default_privileges: bool,
    /// True for a sequence that changes its owner together with a table.
    pub follows_table: bool,
    pub grants: Vec<Grant>,
}

pub struct Grant {
    pub grantee: String,
    privileges: String,
    is_grantable: bool,
}

impl Grant {
    /// True if the grant has the privilege, on the object or on a column.
    pub fn has(&self, privilege: &str) -> bool {
        self.privileges.split(", ").any(|it| it.starts_with(privilege))
    }
}

/// Returns the objects with these OIDs, all schemas and default privileges, and the database under
/// the name that it has in the target.
pub async fn read(source: &Client, database: &str, oids: &[u32]) -> Result<Vec<Securable>> {
    let rows = source.query(include_str!("securables.sql"), &[&database, &oids]).await;
    rows.map_err(server)?.iter().map(Securable::of).collect()
}

impl Securable {
    fn of(row: &Row) -> Result<Securable> {
        let (grantees, privileges, options): (Vec<String>, Vec<String>, Vec<bool>) =
            (row.try_get("grantees")?, row.try_get("privileges")?, row.try_get("options")?);
        let grant =
            |((grantee, privileges), is_grantable)| Grant { grantee, privileges, is_grantable };
        Ok(Securable {
            id: (row.try_get("class")?, row.try_get("oid")?),
            kind: row.try_get("kind")?,
            name: row.try_get("name")?,
            word: row.try_get("word")?,
            owner: row.try_get("owner")?,
            runs_as_owner: row.try_get("runs_as_owner")?,
            has_default_privileges: row.try_get("has_default_privileges")?,
            follows_table: row.try_get("follows_table")?,
            grants: grantees.into_iter().zip(privileges).zip(options).map(grant).collect(),
        })
    }

    pub fn grant(&self, grant: &Grant) -> String {
        let option = if grant.is_grantable { " WITH GRANT OPTION" } else { "" };
        let grantee = format!("TO {}{option}", quoted(&grant.grantee));
        self.statement(&format!("GRANT {}", grant.privileges), &grantee)
    }

    pub fn revoke(&self, role: &str) -> String {
        self.statement("REVOKE ALL", &format!("FROM {}", quoted(role)))
    }

    fn statement(&self, action: &str, role: &str) -> String {
        let Securable { name, word, owner, .. } = self;
        match self.kind.as_str() {
            "DEFAULT" => format!(
                "ALTER DEFAULT PRIVILEGES FOR ROLE {}{name} {action} ON {word} {role}",
                quoted(owner)
            ),
            "VIEW" | "MATERIALIZED VIEW" => format!("{action} ON TABLE {name} {role}"),
            kind => format!("{action} ON {kind} {name} {role}"),
        }
    }
}
