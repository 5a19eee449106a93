//! The row-level security policies of a table.

use cortex_shard_api::{Oid, SqlType};
pub use cortex_sql_parser::ddl::access::PolicyCommand;
use serde::{Deserialize, Serialize};

use crate::{Table, View, dependencies::Object};

/// The row-level security of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSecurity {
    pub is_enabled: bool,
    /// True if the policies also apply to the owner.
    pub is_forced: bool,
    /// Sorted by name.
    pub policies: Vec<Policy>,
}

impl RowSecurity {
    pub fn is_default(&self) -> bool {
        *self == RowSecurity::default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub oid: Oid,
    pub name: String,
    pub command: PolicyCommand,
    pub is_permissive: bool,
    /// Roles, or only `edit::EVERYBODY` for PUBLIC.
    pub roles: Vec<Oid>,
    pub using: Option<PolicyCondition>,
    pub check: Option<PolicyCondition>,
}

impl Policy {
    pub fn conditions(&self) -> impl Iterator<Item = &PolicyCondition> {
        self.using.iter().chain(&self.check)
    }
}

/// A condition, stored as the query `SELECT true AS x FROM table WHERE condition`. Renames and
/// dependencies can then treat it like the query of a view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyCondition {
    pub sql: String,
    pub uses: Vec<Object>,
}

impl PolicyCondition {
    /// Returns a view with the stored query. The view is not in the catalog.
    pub fn as_view(&self, table: &Table) -> View {
        View {
            schema: table.schema,
            sql: self.sql.clone(),
            columns: vec![("x".to_owned(), SqlType::Bool.into())],
            uses: Some(self.uses.clone()),
            ..View::default()
        }
    }
}
