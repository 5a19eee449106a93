//! Plans the statements for roles, privileges and policies, and checks who may run a command.

mod authorize;
mod default_privileges;
mod grant;
mod owned;
mod policy;
mod roles;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{edit::EVERYBODY, security, security::Authority},
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::access::AccessCommand;

use super::Ddl;

impl Ddl<'_> {
    pub(crate) fn change_access(&mut self, command: &AccessCommand) -> Result<(), PlanError> {
        if !matches!(command, AccessCommand::Privileges { .. } | AccessCommand::DropPolicy { .. }) {
            self.require_enforcement("this statement")?;
        }
        match command {
            AccessCommand::Privileges { change, class, objects } => {
                self.change_privileges(change, *class, objects)
            }
            AccessCommand::Defaults { roles, schemas, change, class } => {
                self.change_default_privileges(roles, schemas, change, *class)
            }
            AccessCommand::Membership(change) => self.change_memberships(change),
            AccessCommand::CreatePolicy { policy, is_permissive, command } => {
                self.create_policy(policy, *is_permissive, *command)
            }
            AccessCommand::AlterPolicy(policy) => self.alter_policy(policy),
            AccessCommand::RenamePolicy { name, table, to } => self.rename_policy(name, table, to),
            AccessCommand::DropPolicy { name, table, if_exists } => {
                self.drop_policy(name, table, *if_exists)
            }
            AccessCommand::ReassignOwned { roles, to } => self.reassign_owned(roles, to),
            AccessCommand::DropOwned { roles, cascade } => self.drop_owned(roles, *cascade),
        }
    }

    pub(crate) fn authority(&self) -> Authority<'_> {
        self.catalog.authority(self.env.current_role)
    }

    /// Returns false while a gateway of an earlier release would ignore or lose privileges.
    pub(crate) fn is_enforced(&self) -> bool {
        self.env.version == 0 || self.env.version >= security::SINCE
    }

    pub(crate) fn require_enforcement(&self, feature: &str) -> Result<(), PlanError> {
        self.require_version(security::SINCE, feature)
    }

    fn roles(&self, names: &[String]) -> Result<Vec<Oid>, PlanError> {
        names.iter().map(|name| self.role(name)).collect()
    }

    /// Resolves roles that may include PUBLIC. Adds a notice for each superuser among them that
    /// the compatibility setting may have created.
    fn grantees(&mut self, names: &[String]) -> Result<Vec<Oid>, PlanError> {
        let resolved =
            names.iter().map(|name| if name == "public" { Ok(EVERYBODY) } else { self.role(name) });
        let grantees = resolved.collect::<Result<Vec<Oid>, _>>()?;
        for role in grantees.iter().filter(|role| **role >= Oid::FIRST_USER) {
            if !self.catalog.restricts_new_roles && self.catalog.is_superuser(*role) {
                let name = self.catalog.role_name(*role);
                self.notice("00000", format!("role \"{name}\" is a superuser, so privileges and policies do not restrict it"));
            }
        }
        Ok(grantees)
    }
}

fn invalid_grant(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidGrant, message)
}
