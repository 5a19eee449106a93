//! Plans GRANT and REVOKE on objects.

use std::collections::BTreeMap;

use cortex_functions::registry;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        edit::{EVERYBODY, SUPERUSER},
        security::{Acl, AclItem, Grants, Privileges, Securable, SecurableKind, denied},
    },
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::{
    ObjectKind, QualifiedName,
    access::{GrantedObjects, ObjectClass, PrivilegeChange},
    routine::{RoutineClass, RoutineName},
};

use super::invalid_grant;
use crate::{Ddl, undefined_column, undefined_relation};

/// Prefixes of the built-in functions that PUBLIC may not call in PostgreSQL.
const RESTRICTED_FUNCTIONS: [&str; 21] = [
    "lo_",
    "pg_backup_",
    "pg_config",
    "pg_create_",
    "pg_current_logfile",
    "pg_get_backend_memory_",
    "pg_get_shmem_",
    "pg_log_",
    "pg_ls_",
    "pg_promote",
    "pg_read_",
    "pg_reload_",
    "pg_replication_",
    "pg_rotate_",
    "pg_show_",
    "pg_stat_file",
    "pg_stat_have_",
    "pg_stat_reset",
    "pg_stat_statements_reset",
    "pg_switch_",
    "pg_wal_replay_",
];

/// True if a built-in function has this name and number of parameters.
fn is_built_in(routine: &RoutineName) -> bool {
    let RoutineName { class, name: QualifiedName { schema, name, .. }, parameters } = routine;
    let is_in_schema = match schema.as_deref() {
        Some("public") => registry::is_in_extension(name),
        other => matches!(other, None | Some("pg_catalog")),
    };
    let fits = |n_args: usize| parameters.as_ref().is_none_or(|it| it.len() == n_args);
    is_in_schema
        && *class != RoutineClass::Procedure
        && registry::functions().iter().any(|it| it.name == name && fits(it.args.len()))
}

/// A change of one access control list.
#[derive(Clone, Copy)]
pub(super) struct Edit<'a> {
    pub change: &'a PrivilegeChange,
    pub grantees: &'a [Oid],
    pub grantor: Oid,
    pub owner: Oid,
    pub privileges: Privileges,
}

/// Returns the privileges that a statement names. `None` stands for ALL.
pub(super) fn named(
    name: &str,
    valid: Privileges,
    target: &str,
) -> Result<Option<Privileges>, PlanError> {
    match Privileges::named(name) {
        None if name == "all" => Ok(None),
        // PostgreSQL accepts this obsolete privilege.
        None if name == "rule" => Ok(Some(Privileges::NONE)),
        None if name == "maintain" && valid.contains(Privileges::OF_TABLE) => {
            Ok(Some(Privileges::NONE))
        }
        None => Err(PlanError::new(
            PlanErrorKind::Syntax,
            format!("unrecognized privilege type \"{name}\""),
        )),
        Some(privilege) if valid.contains(privilege) => Ok(Some(privilege)),
        Some(_) => Err(invalid_grant(format!(
            "invalid privilege type {} for {target}",
            name.to_uppercase()
        ))),
    }
}

impl Ddl<'_> {
    pub(super) fn change_privileges(
        &mut self,
        change: &PrivilegeChange,
        class: ObjectClass,
        objects: &GrantedObjects,
    ) -> Result<(), PlanError> {
        let grantees = self.grantees(&change.grantees)?;
        let objects = &self.without_built_ins(change, &grantees, objects)?;
        let targets = self.granted_objects(class, objects)?;
        if change
            .granted_by
            .as_ref()
            .map(|it| self.role(it))
            .transpose()?
            .is_some_and(|it| it != self.env.current_role)
        {
            return Err(PlanError::unsupported("grantor must be current user", "Use SET ROLE."));
        }
        if !self.is_enforced() && (!change.is_revoke || grantees.iter().all(|it| *it == SUPERUSER))
        {
            self.notice("01000", "privileges are not stored until the whole cluster is upgraded");
            return Ok(());
        }
        self.require_enforcement("REVOKE")?;
        if matches!(class, ObjectClass::Language | ObjectClass::Tablespace) {
            self.notice("00000", format!("privileges on a {} have no effect", class.word()));
        }
        if !change.is_revoke && change.privileges.iter().any(|it| it.0 == "maintain") {
            self.notice(
                "00000",
                "MAINTAIN has no effect: REINDEX, CLUSTER and REFRESH need the owner",
            );
        }
        for oid in targets {
            let mut warnings = Vec::new();
            let Some(object) = self.catalog.securable(oid) else { continue };
            let grants = self.changed_grants(&object, class, change, &grantees, &mut warnings)?;
            if grants != *object.grants {
                self.put_grants(oid, grants, change.is_revoke)?;
            }
            warnings.into_iter().for_each(|(code, message)| self.notice(code, message));
        }
        Ok(())
    }

    /// Stores privileges. After a loss, a table's shards reject the plans of a lagging gateway.
    pub(super) fn put_grants(
        &mut self,
        oid: Oid,
        grants: Grants,
        has_loss: bool,
    ) -> Result<(), PlanError> {
        if has_loss && self.catalog.tables.contains_key(&oid) {
            let table = self.next_version(oid)?;
            self.catalog.put_table(table);
        }
        self.catalog.set_grants(oid, grants);
        Ok(())
    }

    /// Removes the built-in functions from a statement that would not change who can call them.
    fn without_built_ins(
        &mut self,
        change: &PrivilegeChange,
        grantees: &[Oid],
        objects: &GrantedObjects,
    ) -> Result<GrantedObjects, PlanError> {
        let GrantedObjects::Routines(names) = objects else { return Ok(objects.clone()) };
        let mut routines = Vec::new();
        for routine in names {
            let name = &routine.name.name;
            // A mistyped REVOKE for a user's function of the same name must not seem to succeed.
            let is_own = match change.is_revoke {
                true => !self.namespace().routines(routine.name.schema.as_deref(), name).is_empty(),
                false => !self
                    .routine(routine)
                    .is_err_and(|it| it.kind == PlanErrorKind::UndefinedFunction),
            };
            if is_own || !is_built_in(routine) {
                routines.push(routine.clone());
                continue;
            }
            let has_effect = match change.is_revoke {
                true => grantees.contains(&EVERYBODY),
                false => {
                    change.has_option || RESTRICTED_FUNCTIONS.iter().any(|it| name.starts_with(it))
                }
            };
            if has_effect {
                return Err(PlanError::unsupported(
                    format!("the privileges of built-in function {name} cannot be changed"),
                    "Leave the statement out: built-in functions have fixed privileges.",
                ));
            }
            for (privilege, _) in &change.privileges {
                named(privilege, Privileges::EXECUTE, "function")?;
            }
            let verb = if change.is_revoke { "REVOKE" } else { "GRANT" };
            let message =
                format!("{verb} has no effect: built-in function {name} has fixed privileges");
            self.notice("00000", message);
        }
        Ok(GrantedObjects::Routines(routines))
    }

    fn granted_objects(
        &self,
        class: ObjectClass,
        objects: &GrantedObjects,
    ) -> Result<Vec<Oid>, PlanError> {
        let schemas = match objects {
            GrantedObjects::Named(names) => {
                return names
                    .iter()
                    .filter_map(|it| self.granted_object(class, it).transpose())
                    .collect();
            }
            GrantedObjects::InSchemas(schemas) => schemas,
            GrantedObjects::Routines(names) => {
                return names.iter().map(|it| Ok(self.routine(it)?.oid)).collect();
            }
        };
        let kind = match class {
            ObjectClass::Table => SecurableKind::Table,
            ObjectClass::Sequence => SecurableKind::Sequence,
            _ => SecurableKind::Function,
        };
        let mut found = Vec::new();
        for name in schemas {
            let schema = self.schema(name)?.oid;
            self.authority().require(schema, Privileges::USAGE)?;
            if kind == SecurableKind::Function {
                found.extend(self.routines_in(schema, |it| {
                    class == ObjectClass::Routine
                        || it.is_procedure == (class == ObjectClass::Procedure)
                }));
                continue;
            }
            found.extend(
                self.catalog
                    .securables()
                    .filter(|it| it.kind == kind && it.schema == Some(schema))
                    .map(|it| it.oid),
            );
        }
        Ok(found)
    }

    /// Returns `None` for a class whose objects have no privileges here.
    fn granted_object(
        &self,
        class: ObjectClass,
        name: &QualifiedName,
    ) -> Result<Option<Oid>, PlanError> {
        name.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        let wrong = |what: &str| {
            Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{}\" is {what}", name.name),
            ))
        };
        Ok(Some(match class {
            ObjectClass::Table | ObjectClass::Sequence => {
                let oid = self.lookup(name)?.ok_or_else(|| undefined_relation(name))?;
                match self.kind_of(oid) {
                    ObjectKind::Index => return wrong("an index"),
                    kind if class == ObjectClass::Sequence && kind != ObjectKind::Sequence => {
                        return wrong("not a sequence");
                    }
                    _ => oid,
                }
            }
            ObjectClass::Schema => self.schema(&name.name)?.oid,
            ObjectClass::Database => {
                self.catalog.database_by_name(&name.name).ok_or_else(|| {
                    PlanError::new(
                        PlanErrorKind::UndefinedDatabase,
                        format!("database \"{name}\" does not exist"),
                    )
                })?
            }
            ObjectClass::Domain if self.user_type(name)?.domain().is_none() => {
                return wrong("not a domain");
            }
            ObjectClass::Type | ObjectClass::Domain => self.user_type(name)?.oid,
            ObjectClass::Function
            | ObjectClass::Procedure
            | ObjectClass::Routine
            | ObjectClass::Language
            | ObjectClass::Tablespace
                if self.authority().is_superuser =>
            {
                return Ok(None);
            }
            ObjectClass::Function
            | ObjectClass::Procedure
            | ObjectClass::Routine
            | ObjectClass::Language
            | ObjectClass::Tablespace => {
                return Err(denied(format!("permission denied for {} {name}", class.word())));
            }
        }))
    }

    /// Returns the privileges that a statement names, by column or for the whole object, each with
    /// a flag that is true for ALL.
    fn wanted_privileges(
        &self,
        object: &Securable<'_>,
        class: ObjectClass,
        change: &PrivilegeChange,
    ) -> Result<BTreeMap<Option<usize>, (Privileges, bool)>, PlanError> {
        let (mut wanted, all) = (BTreeMap::new(), object.kind.privileges());
        let mut add = |column, named: Option<Privileges>, all: Privileges| {
            let known: &mut (Privileges, bool) = wanted.entry(column).or_default();
            *known = (known.0 | named.unwrap_or(all), named.is_none());
        };
        let columns = self.catalog.relation_columns(object.oid);
        for (name, listed) in &change.privileges {
            if listed.is_empty() {
                // ON TABLE also names sequences.
                let is_loose =
                    class == ObjectClass::Table && object.kind == SecurableKind::Sequence;
                let valid = if is_loose { all | Privileges::OF_TABLE } else { all };
                add(None, named(name, valid, object.kind.word())?.map(|it| it & all), all);
            }
            for column in listed {
                let columns = columns.as_ref().ok_or_else(|| {
                    invalid_grant("column privileges are only valid for relations")
                })?;
                let found = columns
                    .iter()
                    .find(|it| it.1 == column)
                    .ok_or_else(|| undefined_column(column, object.name))?;
                add(
                    Some(found.0),
                    named(name, Privileges::OF_COLUMN, "column")?,
                    Privileges::OF_COLUMN,
                );
            }
        }
        Ok(wanted)
    }

    fn changed_grants(
        &self,
        object: &Securable<'_>,
        class: ObjectClass,
        change: &PrivilegeChange,
        grantees: &[Oid],
        warnings: &mut Vec<(&'static str, String)>,
    ) -> Result<Grants, PlanError> {
        let mut grants = object.grants.clone();
        for (column, (wanted, is_all)) in self.wanted_privileges(object, class, change)? {
            let (grantor, privileges) = self.best_grantor(object, column, wanted);
            let authority = self.authority();
            if privileges.is_empty()
                && (authority.privileges(object, column) | authority.grant_options(object, column))
                    .is_empty()
            {
                return Err(object.denied());
            }
            if privileges.is_empty() || !is_all && privileges != wanted {
                let (code, action) = if change.is_revoke {
                    ("01006", "could be revoked")
                } else {
                    ("01007", "were granted")
                };
                let extent = if privileges.is_empty() { "no" } else { "not all" };
                warnings
                    .push((code, format!("{extent} privileges {action} for \"{}\"", object.name)));
            }
            let edit = Edit { change, grantees, grantor, owner: object.owner, privileges };
            match column {
                Some(column) => self.edit_acl(grants.columns.entry(column).or_default(), edit)?,
                None => {
                    self.edit_acl(grants.acl.get_or_insert_with(|| object.default_acl()), edit)?
                }
            }
            if column.is_none() && change.is_revoke {
                grants.columns.values_mut().try_for_each(|acl| self.edit_acl(acl, edit))?;
            }
        }
        grants.columns.retain(|_, acl| !acl.0.is_empty());
        Ok(grants)
    }

    /// Returns the role of the current user that holds most of the wanted grant options, with
    /// those options.
    fn best_grantor(
        &self,
        object: &Securable<'_>,
        column: Option<usize>,
        wanted: Privileges,
    ) -> (Oid, Privileges) {
        if self.authority().acts_as(object.owner) {
            return (object.owner, wanted);
        }
        let lists =
            || object.grants.acl.iter().chain(column.and_then(|it| object.grants.columns.get(&it)));
        let options = |role: Oid| {
            (
                role,
                wanted
                    & lists().fold(Privileges::NONE, |all, acl| all | acl.held(|it| it == role).1),
            )
        };
        let own = self.env.current_role;
        // Among equal candidates the last one wins, and that is the current role.
        let candidates = self.catalog.memberships(own, true).into_iter().chain([own]).map(options);
        candidates.max_by_key(|it| it.1.each().count()).unwrap_or((own, Privileges::NONE))
    }

    pub(super) fn edit_acl(&self, acl: &mut Acl, edit: Edit<'_>) -> Result<(), PlanError> {
        let Edit { change, grantees, grantor, owner, privileges } = edit;
        let grantable = if change.has_option { privileges } else { Privileges::NONE };
        for &grantee in grantees {
            let item = AclItem { grantee, grantor, privileges, grantable };
            if change.is_revoke {
                let privileges = privileges - grantable;
                self.revoke(acl, AclItem { privileges, ..item }, owner, change.cascade)?;
                continue;
            }
            if change.has_option && grantee == EVERYBODY {
                return Err(invalid_grant("grant options can only be granted to roles"));
            }
            if change.has_option && grantor != owner {
                self.refuse_cycle(acl, item, owner)?;
            }
            acl.grant(item);
        }
        Ok(())
    }

    /// Returns the grant options that a list gives to a role.
    fn options_in(&self, acl: &Acl, role: Oid) -> Privileges {
        let roles = self.catalog.memberships(role, true);
        acl.held(|it| roles.contains(&it)).1
    }

    /// Fails with 0LP01 if the grantor's own options come from the grantee.
    fn refuse_cycle(&self, acl: &Acl, item: AclItem, owner: Oid) -> Result<(), PlanError> {
        let mut without = acl.clone();
        for held in acl.0.iter().filter(|it| it.grantee == item.grantee) {
            self.revoke(&mut without, *held, owner, true)?;
        }
        let lost = self.options_in(acl, item.grantor) - self.options_in(&without, item.grantor);
        match lost.intersects(item.grantable) {
            true => Err(invalid_grant("grant options cannot be granted back to your own grantor")),
            false => Ok(()),
        }
    }

    /// Revokes an item, and the privileges that were granted by a grant option that is lost.
    pub(super) fn revoke(
        &self,
        acl: &mut Acl,
        item: AclItem,
        owner: Oid,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let mut pending = vec![item];
        while let Some(item) = pending.pop() {
            let lost = acl.revoke(item) - self.options_in(acl, item.grantee);
            if self.catalog.memberships(item.grantee, true).contains(&owner) {
                continue;
            }
            let dependents = acl
                .0
                .iter()
                .filter(|it| it.grantor == item.grantee && it.privileges.intersects(lost));
            pending.extend(dependents.map(|it| AclItem {
                privileges: lost,
                grantable: lost,
                ..*it
            }));
            if !cascade && !pending.is_empty() {
                return Err(PlanError::new(
                    PlanErrorKind::DependentObjects,
                    "dependent privileges exist",
                )
                .with_hint("Use CASCADE to revoke them too."));
            }
        }
        Ok(())
    }
}
