//! Plans ALTER DEFAULT PRIVILEGES, and gives new objects their owners and privileges.

use cortex_query_planner::{
    PlanError,
    catalog::{
        Catalog,
        security::{Acl, DefaultPrivileges, Grants, Privileges, Securable, SecurableKind},
    },
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::access::{ObjectClass, PrivilegeChange};

use super::{
    grant::{Edit, named},
    invalid_grant,
};
use crate::Ddl;

fn sorted(mut acl: Acl) -> Acl {
    acl.0.sort_by_key(|it| (it.grantee, it.grantor));
    acl
}

impl Ddl<'_> {
    pub(super) fn change_default_privileges(
        &mut self,
        roles: &[String],
        schemas: &[String],
        change: &PrivilegeChange,
        class: ObjectClass,
    ) -> Result<(), PlanError> {
        let kind = match class {
            ObjectClass::Table => SecurableKind::Table,
            ObjectClass::Sequence => SecurableKind::Sequence,
            ObjectClass::Schema if schemas.is_empty() => SecurableKind::Schema,
            ObjectClass::Schema => {
                return Err(invalid_grant(
                    "cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS",
                ));
            }
            ObjectClass::Type => SecurableKind::Type,
            _ => SecurableKind::Function,
        };
        let mut privileges = Privileges::NONE;
        for (name, columns) in &change.privileges {
            if !columns.is_empty() {
                return Err(invalid_grant("default privileges cannot be set for columns"));
            }
            privileges = privileges
                | named(name, kind.privileges(), kind.word())?.unwrap_or(kind.privileges());
        }
        let grantees = &self.grantees(&change.grantees)?;
        let roles = if roles.is_empty() { vec![self.env.current_role] } else { self.roles(roles)? };
        let schemas = schemas.iter().map(|it| self.schema(it).map(|it| Some(it.oid)));
        let mut schemas = schemas.collect::<Result<Vec<_>, _>>()?;
        if schemas.is_empty() {
            schemas.push(None);
        }
        let mut all = self.catalog.default_privileges(self.catalog.current_database()).to_vec();
        for (&role, &schema) in
            roles.iter().flat_map(|role| schemas.iter().map(move |it| (role, it)))
        {
            self.authority().require_member(role)?;
            let initial = if schema.is_some() { Acl::default() } else { kind.default_acl(role) };
            let mut entry = match all
                .iter()
                .position(|it| (it.role, it.schema, it.kind) == (role, schema, kind))
            {
                Some(position) => all.remove(position),
                None => DefaultPrivileges {
                    oid: self.catalog.ids.oid()?,
                    role,
                    schema,
                    kind,
                    acl: initial.clone(),
                },
            };
            self.edit_acl(
                &mut entry.acl,
                Edit { change, grantees, grantor: role, owner: role, privileges },
            )?;
            entry.acl = sorted(entry.acl);
            all.extend(Some(entry).filter(|it| it.acl != initial));
        }
        self.catalog.set_default_privileges(all);
        Ok(())
    }

    /// Applies the default privileges to the objects that `before` lacks. Removes the privileges
    /// of dropped columns and the default privileges of dropped schemas.
    pub(crate) fn follow_privileges(&mut self, before: &Catalog) {
        if !self.is_enforced() {
            return;
        }
        for oid in self.catalog.changed_securables(before) {
            let is_new = before.securable(oid).is_none();
            let table =
                self.catalog.sequences.get(&oid).filter(|_| is_new).and_then(|it| it.owned_by);
            if let Some(table) = table.and_then(|(table, _)| self.catalog.tables.get(&table)) {
                self.catalog.set_owner(oid, table.owner);
            }
            let Some(object) = self.catalog.securable(oid) else { continue };
            let mut grants: Grants = object.grants.clone();
            if is_new && grants.acl.is_none() {
                grants.acl =
                    Some(self.initial_acl(&object)).filter(|it| *it != object.default_acl());
            } else if let Some(old) = before.securable(oid).filter(|it| it.name != object.name) {
                // The default list of a schema depends on its name.
                grants.acl =
                    grants.acl.or(Some(old.default_acl()).filter(|it| *it != object.default_acl()));
            }
            if !grants.columns.is_empty() {
                let columns = self.catalog.relation_columns(oid).unwrap_or_default();
                grants.columns.retain(|position, _| columns.iter().any(|it| it.0 == *position));
            }
            if grants != *object.grants {
                self.catalog.set_grants(oid, grants);
            }
        }
        let defaults = self.catalog.default_privileges(self.catalog.current_database());
        let exists = |it: &&DefaultPrivileges| {
            it.schema.is_none_or(|it| self.catalog.schemas.contains_key(&it))
        };
        if !defaults.iter().all(|it| exists(&it)) {
            self.catalog.set_default_privileges(defaults.iter().filter(exists).cloned().collect());
        }
    }

    fn initial_acl(&self, object: &Securable<'_>) -> Acl {
        let defaults = self.catalog.default_privileges(self.catalog.current_database());
        let find = |schema: Option<Oid>| {
            defaults
                .iter()
                .find(|it| (it.role, it.schema, it.kind) == (object.owner, schema, object.kind))
        };
        let mut acl =
            find(None).map_or_else(|| object.kind.default_acl(object.owner), |it| it.acl.clone());
        object
            .schema
            .and_then(|it| find(Some(it)))
            .iter()
            .flat_map(|it| &it.acl.0)
            .for_each(|it| acl.grant(*it));
        sorted(acl)
    }
}
