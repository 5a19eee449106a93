//! Decides what one role may do.
//!
//! Names resolve in the version that a transaction reads. Roles, owners and grants always come from
//! the newest version, so a snapshot keeps no revoked privilege.

use std::collections::BTreeSet;

use cortex_errors::{PlanError, PlanErrorKind};
use cortex_shard_api::Oid;

use super::{Privileges, RoleAttributes, Securable, SecurableKind, objects::NO_GRANTS, predefined};
use crate::{
    Catalog, Table,
    edit::{EVERYBODY, TEMPORARY_SCHEMA},
};

/// The views of the schema `cortex` that show the addresses and the state of processes.
const CLUSTER_VIEWS: [&str; 5] = ["gateways", "nodes", "replicas", "shards", "snapshots"];

/// The relations of `pg_catalog` with secrets or column values.
const SECRET_RELATIONS: [&str; 9] = [
    "pg_authid",
    "pg_shadow",
    "pg_statistic",
    "pg_statistic_ext_data",
    "pg_user_mapping",
    "pg_largeobject",
    "pg_hba_file_rules",
    "pg_ident_file_mappings",
    "pg_file_settings",
];

/// A role with the privileges that it inherits.
#[derive(Clone, Debug)]
pub struct Authority<'a> {
    pub catalog: &'a Catalog,
    pub role: Oid,
    pub is_superuser: bool,
    /// Empty for a superuser.
    inherited: BTreeSet<Oid>,
}

/// Returns the error 42501.
pub fn denied(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::InsufficientPrivilege, message)
}

impl Securable<'_> {
    /// Returns the error for a missing privilege on the object.
    pub fn denied(&self) -> PlanError {
        denied(format!("permission denied for {} {}", self.word, self.name))
    }
}

impl Catalog {
    /// Returns the version whose roles, owners and grants apply to the readers of this version.
    pub fn authoritative(&self) -> &Catalog {
        self.newest.as_deref().unwrap_or(self)
    }

    /// Returns true if the object of this version has been dropped in the authoritative version.
    pub fn is_dropped_since(&self, oid: Oid) -> bool {
        // No published version has temporary objects.
        let is_permanent = |it: Securable<'_>| {
            self.schemas.get(&it.schema.unwrap_or(oid)).is_none_or(|it| it.name != TEMPORARY_SCHEMA)
        };
        self.newest.as_ref().is_some_and(|it| it.securable(oid).is_none())
            && self.securable(oid).is_some_and(is_permanent)
    }

    /// Returns the authority of a role. A role that does not exist has the privileges of PUBLIC.
    pub fn authority(&self, role: Oid) -> Authority<'_> {
        let is_superuser = self.is_superuser(role);
        let inherited = if is_superuser { BTreeSet::new() } else { self.memberships(role, true) };
        Authority { catalog: self, role, is_superuser, inherited }
    }
}

impl Authority<'_> {
    /// Returns the object with its newest owner and grants. A dropped object has lost its grants.
    fn current<'o>(&'o self, object: &Securable<'o>) -> Securable<'o> {
        match self.catalog.newest.as_ref().and_then(|it| it.securable(object.oid)) {
            Some(newest) => newest,
            // The default list of these kinds grants nothing to PUBLIC.
            None if matches!(object.kind, SecurableKind::Table | SecurableKind::Sequence)
                && self.catalog.is_dropped_since(object.oid) =>
            {
                Securable { grants: &NO_GRANTS, ..*object }
            }
            None => *object,
        }
    }

    /// Returns true if the role has the privileges of the object's owner.
    pub fn owns(&self, object: &Securable<'_>) -> bool {
        self.acts_as(self.current(object).owner)
    }

    /// Returns true if the role has the privileges of `role` without SET ROLE.
    pub fn acts_as(&self, role: Oid) -> bool {
        self.is_superuser || role == EVERYBODY || self.inherited.contains(&role)
    }

    /// Returns true if the role is a superuser or has the attribute. Attributes are not inherited.
    pub fn has_attribute(&self, attribute: impl FnOnce(RoleAttributes) -> bool) -> bool {
        self.is_superuser
            || self
                .catalog
                .authoritative()
                .role(self.role)
                .is_some_and(|it| attribute(it.attributes()))
    }

    /// Returns the privileges on the whole object, or on one of its columns.
    pub fn privileges(&self, object: &Securable<'_>, column: Option<usize>) -> Privileges {
        if self.is_superuser {
            return object.kind.privileges();
        }
        let object = &self.current(object);
        let mut held = object.acl().held(|role| self.acts_as(role)).0;
        if let Some(acl) = column.and_then(|it| object.grants.columns.get(&it)) {
            held = held | acl.held(|role| self.acts_as(role)).0;
        }
        // As in PostgreSQL, `pg_write_all_data` does not cover system catalogs.
        let is_system = |it| self.catalog.is_of_large_objects(it) || self.catalog.is_of_sync(it);
        let writing = match object.schema.is_some_and(is_system) {
            true => Privileges::NONE,
            false => Privileges::INSERT | Privileges::UPDATE | Privileges::DELETE,
        };
        for (role, on_relations) in
            [(predefined::READ_ALL_DATA, Privileges::SELECT), (predefined::WRITE_ALL_DATA, writing)]
        {
            held = held
                | match object.kind {
                    _ if !self.acts_as(role) => Privileges::NONE,
                    SecurableKind::Table | SecurableKind::Sequence => on_relations,
                    SecurableKind::Schema => Privileges::USAGE,
                    SecurableKind::Type
                    | SecurableKind::Database
                    | SecurableKind::Function
                    | SecurableKind::SchemaObject
                    | SecurableKind::Publication => Privileges::NONE,
                };
        }
        held & object.kind.privileges()
    }

    /// Returns the privileges on the object or on at least one column.
    pub fn any_column_privileges(&self, object: &Securable<'_>) -> Privileges {
        let columns = self
            .current(object)
            .grants
            .columns
            .values()
            .map(|acl| acl.held(|role| self.acts_as(role)).0);
        columns.fold(self.privileges(object, None), |all, held| all | held)
    }

    /// Returns the privileges that the role may grant on the object, or on one of its columns.
    pub fn grant_options(&self, object: &Securable<'_>, column: Option<usize>) -> Privileges {
        let object = &self.current(object);
        if self.acts_as(object.owner) {
            return object.kind.privileges();
        }
        let lists =
            object.grants.acl.iter().chain(column.and_then(|it| object.grants.columns.get(&it)));
        lists.fold(Privileges::NONE, |all, acl| all | acl.held(|role| self.acts_as(role)).1)
    }

    /// Fails with 42501 unless the role has one of the privileges on the whole object.
    pub fn require(&self, oid: Oid, any_of: Privileges) -> Result<(), PlanError> {
        match self.catalog.securable(oid).filter(|_| !self.is_superuser) {
            Some(object) if !self.privileges(&object, None).intersects(any_of) => {
                Err(object.denied())
            }
            _ => Ok(()),
        }
    }

    /// Fails with 42501 if a schema of this name exists and the role may not look into it.
    pub fn require_usage(&self, schema: &str) -> Result<(), PlanError> {
        self.catalog
            .schema_by_name(schema)
            .map_or(Ok(()), |it| self.require(it.oid, Privileges::USAGE))
    }

    /// Returns a search path without the schemas that the role may not look into.
    pub fn usable_schemas(&self, path: &[String]) -> Vec<String> {
        path.iter()
            .filter(|it| self.is_superuser || self.require_usage(it).is_ok())
            .cloned()
            .collect()
    }

    /// Fails with 42501 unless the role owns the object. An index belongs to its table's owner.
    pub fn require_owner(&self, oid: Oid) -> Result<(), PlanError> {
        let table = self.catalog.index(oid).map(|(table, _)| table);
        let object = self.catalog.securable(table.map_or(oid, |it| it.descriptor.oid));
        let Some(object) = object.filter(|it| !self.owns(it)) else { return Ok(()) };
        let index = table.and_then(|it| it.relation_names().into_iter().find(|it| it.0 == oid));
        Err(denied(match index {
            Some((_, name)) => format!("must be owner of index {name}"),
            None => format!("must be owner of {} {}", object.word, object.name),
        }))
    }

    /// Fails with 42501 unless the role may SET ROLE to `role`.
    pub fn require_member(&self, role: Oid) -> Result<(), PlanError> {
        match self.catalog.is_member(self.role, role) {
            true => Ok(()),
            false => {
                Err(denied(format!("must be member of role \"{}\"", self.catalog.role_name(role))))
            }
        }
    }

    /// Returns true if the role may read a relation of a system schema.
    pub fn may_read_system(&self, schema: &str, name: &str) -> bool {
        self.acts_as(predefined::READ_ALL_DATA)
            || match schema {
                "pg_catalog" => !SECRET_RELATIONS.contains(&name),
                "cortex" => {
                    !CLUSTER_VIEWS.contains(&name) || self.acts_as(predefined::READ_ALL_STATS)
                }
                _ => true,
            }
    }

    /// Returns true if the policies of the table apply to the role.
    pub fn is_under_policies(&self, table: &Table) -> bool {
        let newest =
            self.catalog.newest.as_ref().and_then(|it| it.tables.get(&table.descriptor.oid));
        let table = newest.map_or(table, |it| &**it);
        let security = &table.row_security;
        security.is_enabled
            && !self.has_attribute(|it| it.bypass_rls)
            && (security.is_forced || !self.acts_as(table.owner))
    }

    /// Returns true if the role may read every row of a table, or every value of one column.
    pub fn sees_all(&self, table: &Table, column: Option<usize>) -> bool {
        let object = self.catalog.securable(table.descriptor.oid);
        object.is_some_and(|it| self.privileges(&it, column).contains(Privileges::SELECT))
            && !self.is_under_policies(table)
    }
}
