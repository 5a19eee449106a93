//! Finds the objects that depend on a role, and plans REASSIGN OWNED and DROP OWNED.

use std::collections::BTreeMap;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        dependencies::Object,
        edit::SUPERUSER,
        security::{Securable, SecurableKind, denied},
    },
};
use cortex_shard_api::Oid;

use crate::Ddl;

/// Maximum number of objects that a DETAIL lists, as in PostgreSQL.
const SHOWN_MAX: usize = 100;

/// Returns the node of the dependency graph. A database has none.
fn node(object: &Securable<'_>) -> Option<Object> {
    match object.kind {
        SecurableKind::Table | SecurableKind::Sequence => Some(Object::Relation(object.oid)),
        SecurableKind::Schema => Some(Object::Schema(object.oid)),
        SecurableKind::Type => Some(Object::Type(object.oid)),
        SecurableKind::Function => Some(Object::Routine(object.oid)),
        SecurableKind::Publication => Some(Object::Publication(object.oid)),
        SecurableKind::SchemaObject => Some(Object::SchemaObject(object.oid)),
        SecurableKind::Database => None,
    }
}

impl Ddl<'_> {
    /// Describes the objects of all databases that need a role.
    pub(super) fn dependents_of_role(&self, role: Oid) -> Vec<String> {
        let mut lines = Vec::new();
        for object in
            self.catalog.securables().filter(|it| self.catalog.roles_of(it).contains(&role))
        {
            let name = node(&object)
                .map_or_else(|| format!("database {}", object.name), |it| self.describe(it));
            lines.push(if object.owner == role {
                format!("owner of {name}")
            } else if object.listed_roles().any(|it| it == role) {
                format!("privileges for {name}")
            } else if object.kind == SecurableKind::Database {
                format!("default privileges in {name}")
            } else {
                format!("target of a policy on {name}")
            });
        }
        lines.truncate(SHOWN_MAX);
        let (whole, mut elsewhere) = (self.env.whole_catalog, BTreeMap::<Oid, usize>::new());
        for object in whole.securables().filter(|it| whole.roles_of(it).contains(&role)) {
            let schema = whole.schemas.get(&object.schema.unwrap_or(object.oid));
            let publication = whole.publications.get(&object.oid);
            let database = schema.map(|it| it.database).or(publication.map(|it| it.database));
            if let Some(database) = database.filter(|it| *it != self.catalog.current_database()) {
                *elsewhere.entry(database).or_default() += 1;
            }
        }
        lines.extend(elsewhere.into_iter().map(|(database, count)| {
            let (plural, name) = (
                if count == 1 { "" } else { "s" },
                whole.database_name(database).unwrap_or_default(),
            );
            format!("{count} object{plural} in database {name}")
        }));
        lines
    }

    fn owning_roles(&self, names: &[String], action: &str) -> Result<Vec<Oid>, PlanError> {
        let roles = self.roles(names)?;
        if !roles.iter().all(|it| self.authority().acts_as(*it)) {
            return Err(denied(format!("permission denied to {action} objects")));
        }
        if roles.contains(&SUPERUSER) {
            let message = format!(
                "cannot {action} objects owned by role postgres because they are required by the database system"
            );
            return Err(PlanError::new(PlanErrorKind::DependentObjects, message));
        }
        Ok(roles)
    }

    pub(super) fn reassign_owned(&mut self, names: &[String], to: &str) -> Result<(), PlanError> {
        let (roles, owner) = (self.owning_roles(names, "reassign")?, self.role(to)?);
        if !self.authority().acts_as(owner) {
            return Err(denied("permission denied to reassign objects"));
        }
        let owned: Vec<Oid> = self
            .catalog
            .securables()
            .filter(|it| roles.contains(&it.owner))
            .map(|it| it.oid)
            .collect();
        for publication in owned.iter().filter_map(|it| self.catalog.publications.get(it)) {
            self.check_publication_owner(publication, owner)?;
        }
        let before = self.catalog.clone();
        self.catalog.reassign_dropped(|it| roles.contains(&it.owner(&before)), owner);
        owned.into_iter().for_each(|oid| self.catalog.set_owner(oid, owner));
        Ok(())
    }

    pub(super) fn drop_owned(&mut self, names: &[String], cascade: bool) -> Result<(), PlanError> {
        let roles = self.owning_roles(names, "drop")?;
        let owned = self.catalog.securables().filter(|it| roles.contains(&it.owner));
        self.drop_with_dependents(&owned.filter_map(|it| node(&it)).collect::<Vec<_>>(), cascade)?;
        let names_role =
            |it: &Securable<'_>| roles.iter().any(|role| self.catalog.roles_of(it).contains(role));
        let named = Vec::from_iter(self.catalog.securables().filter(names_role).map(|it| it.oid));
        self.revoke_from(&roles, &named)?;
        self.catalog.edit_dropped(|it| !it.is_truncated, |it| it.disowned.extend(&roles));
        let mut defaults =
            self.catalog.default_privileges(self.catalog.current_database()).to_vec();
        if !defaults.is_empty() {
            defaults.iter_mut().for_each(|it| it.acl.0.retain(|it| !roles.contains(&it.grantee)));
            defaults.retain(|it| {
                !roles.contains(&it.role)
                    && (it.schema.is_none() || !it.acl.0.is_empty())
                    && (it.schema.is_some() || it.acl != it.kind.default_acl(it.role))
            });
            self.catalog.set_default_privileges(defaults);
        }
        Ok(())
    }

    /// Removes the roles from the privileges and policies of these objects.
    pub(crate) fn revoke_from(&mut self, roles: &[Oid], objects: &[Oid]) -> Result<(), PlanError> {
        for oid in objects.iter().copied() {
            let names_role =
                |it: &Securable<'_>| self.catalog.roles_of(it).iter().any(|it| roles.contains(it));
            let Some(object) = self.catalog.securable(oid).filter(names_role) else { continue };
            let (owner, mut grants) = (object.owner, object.grants.clone());
            for acl in grants.lists_mut() {
                let is_held = |grantee: Oid| grantee != owner && roles.contains(&grantee);
                let held: Vec<_> = acl.0.iter().filter(|it| is_held(it.grantee)).copied().collect();
                held.into_iter().try_for_each(|item| self.revoke(acl, item, owner, true))?;
                acl.0.retain(|it| !is_held(it.grantor));
            }
            grants.columns.retain(|_, acl| !acl.0.is_empty());
            self.put_grants(oid, grants, true)?;
            self.remove_from_policies(oid, roles)?;
        }
        Ok(())
    }
}
