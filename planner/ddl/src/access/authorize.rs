//! Checks that the current role may run a schema change.
//!
//! `authorize` runs before a command and checks ownership. A name that does not resolve is left to
//! the command, which reports it. `authorize_result` checks what the changed objects now use.

use std::collections::BTreeSet;

use cortex_query_planner::{
    PlanError,
    catalog::{
        Catalog, Schema, Table, UserType,
        dependencies::{Object, type_object},
        edit::TEMPORARY_SCHEMA,
        routines::{DeclaredType, Routine},
        security::{Privileges, denied},
    },
};
use cortex_shard_api::{Oid, TypeMod, descriptor::ForeignKeyDescriptor};
use cortex_sql_parser::ddl::{
    AlterAction, AlterDefaults, AlterTable, CommentTarget, ConversionStep, DdlCommand, DefaultsOf,
    ObjectKind, QualifiedName, Triggers, TypeChange,
};

use crate::{Ddl, Work, nextval_sequence};

/// Returns the user-defined types of a table's columns, by position.
fn column_types(table: &Table) -> BTreeSet<(usize, Oid)> {
    let typed = table.descriptor.live_columns().filter_map(|(position, column)| {
        let domain = table.columns.get(position).and_then(|extra| extra.domain);
        Some((position, own_type(column.ty, domain)?))
    });
    typed.collect()
}

/// Returns the domain, enum type or composite type of a column.
fn own_type(ty: TypeMod, domain: Option<Oid>) -> Option<Oid> {
    type_object(ty, domain).filter(|it| matches!(it, Object::Type(_))).map(Object::owner)
}

/// Returns the user's types that a domain or a composite type consists of, with their positions.
fn member_types(ty: &UserType) -> BTreeSet<(usize, Oid)> {
    let attributes =
        ty.composite().into_iter().flat_map(|it| it.live()).map(|(at, it)| (at, it.ty, it.domain));
    let members = attributes.chain(ty.domain().map(|it| (0, it.base, it.over)));
    members.filter_map(|(at, ty, domain)| Some((at, own_type(ty, domain)?))).collect()
}

/// Returns the user's types among the parameters and the result of a routine.
fn signature_types(routine: &Routine) -> impl Iterator<Item = Oid> {
    routine.signature_types().filter_map(|(ty, domain)| own_type(ty, domain))
}

fn not_extension_owner(name: &str) -> PlanError {
    denied(format!("must be owner of extension {name}"))
}

impl Ddl<'_> {
    pub(crate) fn authorize(&self, command: &DdlCommand) -> Result<(), PlanError> {
        let authority = self.authority();
        if authority.is_superuser {
            return Ok(());
        }
        match command {
            DdlCommand::CreateTable(table) => table
                .likes
                .iter()
                .try_for_each(|like| self.require_on(&like.source, Privileges::SELECT)),
            DdlCommand::CreateIndex(index) => {
                self.own(ObjectKind::Table, &index.table)?;
                self.require_creation_beside(self.find(ObjectKind::Table, &index.table)?)
            }
            DdlCommand::CreateView(view) if view.or_replace => {
                let schema = self.creation_schema(&view.name)?;
                let existing = self.catalog.names.get(&(schema.oid, view.name.name.clone()));
                existing.map_or(Ok(()), |oid| authority.require_owner(*oid))
            }
            DdlCommand::ConvertIndexes { step: ConversionStep::Renew { .. }, .. } => Ok(()),
            DdlCommand::AlterSequence { name, .. }
            | DdlCommand::Refresh { name, .. }
            | DdlCommand::Cluster { table: Some(name), .. }
            | DdlCommand::ConvertIndexes { name, .. } => self.own(ObjectKind::Table, name),
            DdlCommand::AlterType(alter) => {
                self.own(ObjectKind::Type, &alter.name)?;
                match &alter.change {
                    TypeChange::OwnerTo(role) => {
                        self.require_transfer(self.find(ObjectKind::Type, &alter.name)?, role)
                    }
                    TypeChange::SetSchema(schema) => self.require_creation(&*self.schema(schema)?),
                    TypeChange::RenameTo(_) => {
                        self.require_creation_beside(self.find(ObjectKind::Type, &alter.name)?)
                    }
                    TypeChange::AddValue { .. }
                    | TypeChange::RenameValue { .. }
                    | TypeChange::Attributes(_) => Ok(()),
                }
            }
            DdlCommand::AlterDomain(alter) => self.own(ObjectKind::Type, &alter.name),
            DdlCommand::CreateSchema(schema) => {
                self.require_creation_in_database()?;
                schema.owner.as_ref().map_or(Ok(()), |it| authority.require_member(self.role(it)?))
            }
            DdlCommand::RenameSchema { name, .. } => authority
                .require_owner(self.schema(name)?.oid)
                .and_then(|()| self.require_creation_in_database()),
            DdlCommand::AlterDefaults(alter) => self.authorize_defaults(alter),
            // The extensions are built in, so a script may ask for them without any privilege.
            DdlCommand::CreateExtension { if_not_exists: true, .. }
            | DdlCommand::CreateExtensionWith { if_not_exists: true, .. } => Ok(()),
            DdlCommand::CreateExtension { .. }
            | DdlCommand::CreateExtensionWith { .. }
            | DdlCommand::UpdateExtension { .. } => self.require_creation_in_database(),
            DdlCommand::Drop(drop) if drop.kind == ObjectKind::Extension => {
                let present = drop.names.iter().find_map(|it| self.present_extension(&it.name));
                let Some(extension) = present else { return Ok(()) };
                authority.require_owner(self.catalog.current_database()).map_err(|_| {
                    not_extension_owner(extension.name)
                        .with_hint("The owner of the database may drop its extensions.")
                })
            }
            DdlCommand::Drop(drop) => drop.names.iter().try_for_each(|name| {
                let Some(oid) = self.find(drop.kind, name)? else { return Ok(()) };
                // The owner of a schema may drop everything in it.
                let schema = self.schema_of(oid).filter(|it| authority.acts_as(it.owner));
                if schema.is_some() { Ok(()) } else { authority.require_owner(oid) }
            }),
            DdlCommand::AlterTable(alter) => self.authorize_alter(alter),
            DdlCommand::Truncate { tables, .. } => {
                tables.iter().try_for_each(|name| self.require_on(name, Privileges::TRUNCATE))
            }
            DdlCommand::Comment { target, .. } => self.authorize_comment(target),
            // `creation_schema` checks these.
            DdlCommand::CreateView(_)
            | DdlCommand::CreateSequence { .. }
            | DdlCommand::CreateEnum { .. }
            | DdlCommand::CreateComposite { .. }
            | DdlCommand::CreateRange(_)
            | DdlCommand::CreateDomain(_) => Ok(()),
            // These have rules of their own, which their functions apply.
            DdlCommand::CreateRole { .. }
            | DdlCommand::AlterRole { .. }
            | DdlCommand::RenameRole { .. }
            | DdlCommand::Grant(_)
            | DdlCommand::Routine(_)
            | DdlCommand::Publication(_)
            | DdlCommand::LargeObject(_)
            | DdlCommand::SchemaObject(_)
            | DdlCommand::Statistics(_)
            | DdlCommand::Cluster { table: None, .. }
            | DdlCommand::Undrop(_)
            | DdlCommand::Place(_)
            | DdlCommand::Access(_)
            | DdlCommand::Database(_)
            | DdlCommand::InDatabase { .. }
            | DdlCommand::Tablespace(_)
            | DdlCommand::DropAbsent { .. } => Ok(()),
        }
    }

    fn require_creation_in_database(&self) -> Result<(), PlanError> {
        self.authority().require(self.catalog.current_database(), Privileges::CREATE)
    }

    fn authorize_alter(&self, alter: &AlterTable) -> Result<(), PlanError> {
        self.own(alter.kind, &alter.name)?;
        let oid = self.find(alter.kind, &alter.name)?;
        alter.actions.iter().try_for_each(|action| match action {
            AlterAction::OwnerTo(role) => self.require_transfer(oid, role),
            AlterAction::RenameTo(_) => self.require_creation_beside(oid),
            AlterAction::SetTriggers { which: Triggers::All, .. } => {
                let table =
                    oid.and_then(|oid| self.catalog.tables.get(&oid)).map(|it| &it.descriptor);
                match table.is_some_and(|it| it.foreign_keys.len() + it.referenced_by.len() > 0) {
                    true => Err(denied(
                        "permission denied: foreign keys are checked by system triggers",
                    )),
                    false => Ok(()),
                }
            }
            _ => Ok(()),
        })
    }

    fn authorize_defaults(&self, alter: &AlterDefaults) -> Result<(), PlanError> {
        match &alter.of {
            DefaultsOf::System => {
                Err(denied("permission denied to set parameters with ALTER SYSTEM"))
            }
            DefaultsOf::EveryRole => Err(denied("must be superuser to alter settings globally")),
            DefaultsOf::Role(name) => self.require_role_change(self.role(name)?, true),
            DefaultsOf::Database => {
                let database =
                    alter.database.as_ref().and_then(|it| self.catalog.database_by_name(it));
                self.authority().require_owner(database.unwrap_or(self.catalog.current_database()))
            }
        }
    }

    fn authorize_comment(&self, target: &CommentTarget) -> Result<(), PlanError> {
        match target {
            CommentTarget::Relation(_, name)
            | CommentTarget::Column(name, _)
            | CommentTarget::Constraint(_, name)
            | CommentTarget::Policy(_, name)
            | CommentTarget::Trigger(_, name) => self.own(ObjectKind::Table, name),
            CommentTarget::DomainConstraint(_, name) | CommentTarget::Type(name) => {
                self.own(ObjectKind::Type, name)
            }
            CommentTarget::Routine(name) => self.authority().require_owner(self.routine(name)?.oid),
            CommentTarget::Schema(name) => self.authority().require_owner(self.schema(name)?.oid),
            CommentTarget::Database(name) => self
                .catalog
                .database_by_name(name)
                .map_or(Ok(()), |it| self.authority().require_owner(it)),
            CommentTarget::Publication(name) => self.own_publication(name).map(drop),
            CommentTarget::SchemaObject(class, name) => {
                self.own_schema_object(*class, name).map(drop)
            }
            CommentTarget::Statistics(name) => self.own_statistics(name).map(drop),
            CommentTarget::Role(name) => self.require_role_change(self.role(name)?, false),
            // A dump comments on each extension, so a role that may create one needs this too.
            CommentTarget::Extension(name) => {
                self.require_creation_in_database().map_err(|_| not_extension_owner(name))
            }
        }
    }

    /// Resolves a name if possible. Fails with 42501 if the role may not look into its schema.
    pub(super) fn find(
        &self,
        kind: ObjectKind,
        name: &QualifiedName,
    ) -> Result<Option<Oid>, PlanError> {
        name.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        Ok(match kind {
            ObjectKind::Schema => self.catalog.schema_by_name(&name.name).map(|it| it.oid),
            ObjectKind::Type | ObjectKind::Domain => self.user_type(name).ok().map(|it| it.oid),
            ObjectKind::Role | ObjectKind::Extension => None,
            _ => self.lookup(name).ok().flatten(),
        })
    }

    pub(super) fn own(&self, kind: ObjectKind, name: &QualifiedName) -> Result<(), PlanError> {
        self.find(kind, name)?.map_or(Ok(()), |oid| self.authority().require_owner(oid))
    }

    fn require_on(&self, name: &QualifiedName, privilege: Privileges) -> Result<(), PlanError> {
        self.find(ObjectKind::Table, name)?
            .map_or(Ok(()), |oid| self.authority().require(oid, privilege))
    }

    fn schema_of(&self, oid: Oid) -> Option<&Schema> {
        let oid = self.catalog.index_tables.get(&oid).copied().unwrap_or(oid);
        self.catalog.schemas.get(&self.catalog.securable(oid)?.schema?).map(|it| &**it)
    }

    /// Fails with 42501 unless the role may create objects in the schema.
    pub(crate) fn require_creation(&self, schema: &Schema) -> Result<(), PlanError> {
        if schema.name != TEMPORARY_SCHEMA {
            return self.authority().require(schema.oid, Privileges::CREATE);
        }
        let database = self.catalog.current_database();
        self.authority().require(database, Privileges::TEMPORARY).map_err(|_| {
            let name = self.catalog.database_name(database).unwrap_or_default();
            denied(format!("permission denied to create temporary tables in database \"{name}\""))
        })
    }

    pub(crate) fn require_creation_beside(&self, oid: Option<Oid>) -> Result<(), PlanError> {
        oid.and_then(|oid| self.schema_of(oid)).map_or(Ok(()), |it| self.require_creation(it))
    }

    /// Checks OWNER TO: the new owner must have been able to create the object.
    pub(crate) fn require_transfer(&self, oid: Option<Oid>, role: &str) -> Result<(), PlanError> {
        let (Some(oid), owner) = (oid, self.role(role)?) else { return Ok(()) };
        if self.catalog.securable(oid).is_none_or(|it| it.owner == owner) {
            return Ok(());
        }
        self.authority().require_member(owner)?;
        match self.schema_of(oid) {
            Some(schema) if schema.name == TEMPORARY_SCHEMA => Ok(()),
            Some(schema) => self.catalog.authority(owner).require(schema.oid, Privileges::CREATE),
            None => self.authority().require(self.catalog.current_database(), Privileges::CREATE),
        }
    }

    /// Checks the types, relations and sequences that the command has put to a new use.
    pub(crate) fn authorize_result(
        &self,
        command: &DdlCommand,
        before: &Catalog,
    ) -> Result<(), PlanError> {
        let authority = self.authority();
        if authority.is_superuser {
            return Ok(());
        }
        for (oid, old, new) in before.tables.changes(&self.catalog.tables) {
            if let DdlCommand::Truncate { restart_identity, .. } = command {
                // The privilege on a table covers its descendants.
                let is_emptied =
                    |it: &Oid| {
                        before.tables.get(it).zip(self.catalog.tables.get(it)).is_some_and(
                            |(old, new)| old.descriptor.storage != new.descriptor.storage,
                        )
                    };
                if !new.is_some_and(|it| it.lineage.parents.iter().any(is_emptied)) {
                    authority.require(*oid, Privileges::TRUNCATE)?;
                }
                let sequences =
                    self.owned_sequences(*oid).into_iter().filter(|_| *restart_identity);
                sequences.into_iter().try_for_each(|it| authority.require_owner(it))?;
            }
            new.map_or(Ok(()), |new| self.authorize_table(old.map(|it| &**it), new))?;
        }
        for (_, old, new) in before.views.changes(&self.catalog.views) {
            let known = old.and_then(|it| it.uses.as_deref());
            // A view of an earlier release gets its list when another object is renamed.
            if old.is_none() || known.is_some() {
                self.authorize_uses(
                    new.into_iter().flat_map(|it| it.uses.iter().flatten()),
                    known.unwrap_or_default(),
                )?;
            }
        }
        for (_, old, new) in before.types.changes(&self.catalog.types) {
            let [old, new] = [old, new].map(|it| it.map(|it| member_types(it)).unwrap_or_default());
            new.difference(&old).try_for_each(|(_, ty)| self.require_type(*ty))?;
        }
        for (_, old, new) in before.routines.changes(&self.catalog.routines) {
            if let (None, Some(new)) = (old, new) {
                signature_types(new).try_for_each(|ty| self.require_type(ty))?;
            }
        }
        for (_, old, new) in before.sequences.changes(&self.catalog.sequences) {
            let column = new
                .and_then(|it| it.owned_by)
                .filter(|it| old.and_then(|it| it.owned_by) != Some(*it));
            column.map_or(Ok(()), |(table, _)| authority.require_owner(table))?;
        }
        for work in &self.work {
            let Work::Convert { columns, .. } = work else { continue };
            let mut sequences = columns.iter().filter_map(nextval_sequence);
            sequences
                .try_for_each(|it| authority.require(it, Privileges::USAGE | Privileges::UPDATE))?;
        }
        Ok(())
    }

    fn authorize_table(&self, old: Option<&Table>, new: &Table) -> Result<(), PlanError> {
        let known_types = old.map(column_types).unwrap_or_default();
        column_types(new)
            .difference(&known_types)
            .try_for_each(|(_, ty)| self.require_type(*ty))?;
        let known_keys = old.map_or(&[][..], |it| &it.descriptor.foreign_keys);
        let mut added = new
            .own_foreign_keys()
            .filter(|key| !new.lineage.origins.contains_key(&key.oid))
            .filter(|key| known_keys.iter().all(|it| it.oid != key.oid));
        added.try_for_each(|key| self.authorize_reference(key))
    }

    pub(crate) fn authorize_reference(&self, key: &ForeignKeyDescriptor) -> Result<(), PlanError> {
        let Some(parent) = self.catalog.securable(key.parent) else { return Ok(()) };
        self.authorize_uses([&Object::Relation(key.parent)], &[])?;
        let may_reference = |it: &usize| {
            self.authority().privileges(&parent, Some(*it)).contains(Privileges::REFERENCES)
        };
        if !key.parent_columns.iter().all(may_reference) {
            return Err(parent.denied());
        }
        Ok(())
    }

    pub(crate) fn authorize_type(&self, ty: &DeclaredType) -> Result<(), PlanError> {
        let DeclaredType::Value(ty, domain) = ty else { return Ok(()) };
        own_type(*ty, *domain).map_or(Ok(()), |it| self.require_type(it))
    }

    fn require_type(&self, ty: Oid) -> Result<(), PlanError> {
        self.authorize_uses([&Object::Type(ty)], &[])?;
        self.authority().require(ty, Privileges::USAGE)
    }

    /// Checks USAGE on the schemas of newly used objects. Stored queries are not checked again.
    pub(crate) fn authorize_uses<'o>(
        &self,
        uses: impl IntoIterator<Item = &'o Object>,
        known: &[Object],
    ) -> Result<(), PlanError> {
        // The name of a column or a field is not looked up in a schema.
        let added =
            uses.into_iter().filter(|it| !known.contains(it) && !matches!(it, Object::Column(..)));
        let mut schemas = added.filter_map(|it| self.schema_of(it.owner()));
        schemas.try_for_each(|it| self.authority().require(it.oid, Privileges::USAGE))
    }
}
