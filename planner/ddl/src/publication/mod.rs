//! Plans CREATE, ALTER and DROP PUBLICATION, and ALTER TABLE ... REPLICA IDENTITY.

mod identity;
mod members;
mod options;

use std::{collections::BTreeSet, sync::Arc};

use cortex_catalog::{
    Catalog,
    publications::Publication,
    security::{Privileges, denied},
};
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::{
    Oid,
    published::{self, Actions},
};
use cortex_sql_parser::ddl::publication::{
    PublicationChange, PublicationCommand, PublicationObjects,
};

pub(crate) use self::identity::refuse_nullable;
use self::options::set_options;
use crate::{Ddl, Work};

/// Publications in one database. Each write request lists the publications of its table.
const PUBLICATIONS_MAX: usize = 1000;

impl Ddl<'_> {
    pub(crate) fn publication_command(
        &mut self,
        command: &PublicationCommand,
    ) -> Result<(), PlanError> {
        match command {
            PublicationCommand::Create { name, has_all_tables, objects, options } => {
                self.create_publication(name, *has_all_tables, objects, options)
            }
            PublicationCommand::Alter { name, change } => self.alter_publication(name, change),
            PublicationCommand::Drop { names, if_exists } => {
                self.drop_publications(names, *if_exists)
            }
        }
    }

    /// Fails with 55000 while a process of the cluster could not store publications.
    fn require_publications(&self, feature: &str) -> Result<(), PlanError> {
        self.require_version(published::SINCE, feature)
    }

    /// Returns a publication that the current role owns.
    pub(crate) fn own_publication(&self, name: &str) -> Result<Publication, PlanError> {
        let publication = self.catalog.publication_by_name(name).ok_or_else(|| {
            let message = format!("publication \"{name}\" does not exist");
            PlanError::new(PlanErrorKind::UndefinedObject, message)
        })?;
        self.authority().require_owner(publication.oid)?;
        Ok(Publication::clone(publication))
    }

    fn check_publication_name(&self, name: &str) -> Result<(), PlanError> {
        if self.catalog.publication_by_name(name).is_none() {
            return Ok(());
        }
        let message = format!("publication \"{name}\" already exists");
        Err(PlanError::new(PlanErrorKind::DuplicateObject, message))
    }

    fn require_superuser_to(&self, action: &str) -> Result<(), PlanError> {
        match self.authority().is_superuser {
            true => Ok(()),
            false => Err(denied(format!("must be superuser to {action}"))),
        }
    }

    fn create_publication(
        &mut self,
        name: &str,
        has_all_tables: bool,
        objects: &PublicationObjects,
        options: &[(String, String)],
    ) -> Result<(), PlanError> {
        self.require_publications("CREATE PUBLICATION")?;
        let database = self.catalog.current_database();
        self.authority().require(database, Privileges::CREATE)?;
        if has_all_tables {
            self.require_superuser_to("create FOR ALL TABLES publication")?;
        }
        self.check_publication_name(name)?;
        if self.catalog.publications.len() >= PUBLICATIONS_MAX {
            let message = format!("a database can have at most {PUBLICATIONS_MAX} publications");
            return Err(PlanError::new(PlanErrorKind::State("54000"), message)
                .with_hint("Drop a publication, or add the tables to an existing one."));
        }
        let mut publication = Publication {
            oid: self.catalog.ids.oid()?,
            database,
            name: name.to_owned(),
            owner: self.env.current_role,
            has_all_tables,
            actions: Actions { insert: true, update: true, delete: true, truncate: true },
            is_via_root: false,
            is_sync: false,
            schemas: Default::default(),
        };
        set_options(&mut publication, options)?;
        if !objects.schemas.is_empty() {
            self.require_superuser_to("create FOR TABLES IN SCHEMA publication")?;
        }
        self.add_members(&mut publication, objects)?;
        self.catalog.publications.insert(publication.oid, Arc::new(publication));
        Ok(())
    }

    fn alter_publication(
        &mut self,
        name: &str,
        change: &PublicationChange,
    ) -> Result<(), PlanError> {
        let old = self.own_publication(name)?;
        let mut publication = old.clone();
        match change {
            PublicationChange::Add(objects) => {
                self.check_alterable(&old, objects, true)?;
                self.add_members(&mut publication, objects)?;
            }
            PublicationChange::Set(objects) => {
                self.check_alterable(&old, objects, true)?;
                self.set_members(&mut publication, objects)?;
            }
            PublicationChange::Drop(objects) => {
                self.check_alterable(&old, objects, false)?;
                self.drop_members(&mut publication, objects)?;
            }
            PublicationChange::Options(options) => set_options(&mut publication, options)?,
            PublicationChange::OwnerTo(role) => {
                publication.owner = self.role(role)?;
                self.check_publication_owner(&old, publication.owner)?;
            }
            PublicationChange::RenameTo(to) => {
                self.check_publication_name(to)?;
                publication.name.clone_from(to);
            }
        }
        // An unchanged record is only shared, so that transactions can add tables side by side.
        if publication != old || matches!(change, PublicationChange::Set(_)) {
            self.catalog.publications.insert(publication.oid, Arc::new(publication));
        }
        Ok(())
    }

    fn check_alterable(
        &self,
        publication: &Publication,
        objects: &PublicationObjects,
        adds: bool,
    ) -> Result<(), PlanError> {
        let has_schemas = !objects.schemas.is_empty();
        if adds && has_schemas {
            self.require_superuser_to("add or set schemas")?;
        }
        if !publication.has_all_tables {
            return Ok(());
        }
        let message = format!("publication \"{}\" is defined as FOR ALL TABLES", publication.name);
        Err(PlanError::new(PlanErrorKind::WrongState, message).with_detail(format!(
            "{} cannot be added to or dropped from FOR ALL TABLES publications.",
            if has_schemas { "Schemas" } else { "Tables" }
        )))
    }

    /// Fails with 42501 unless the current role may give the publication to `owner`.
    pub(crate) fn check_publication_owner(
        &self,
        publication: &Publication,
        owner: Oid,
    ) -> Result<(), PlanError> {
        if owner == publication.owner || self.authority().is_superuser {
            return Ok(());
        }
        self.authority().require_member(owner)?;
        self.catalog.authority(owner).require(publication.database, Privileges::CREATE)?;
        let scope = match (publication.has_all_tables, publication.schemas.is_empty()) {
            _ if self.catalog.is_superuser(owner) => return Ok(()),
            (true, _) => "ALL TABLES",
            (false, false) => "TABLES IN SCHEMA",
            (false, true) => return Ok(()),
        };
        let name = &publication.name;
        Err(denied(format!("permission denied to change owner of publication \"{name}\""))
            .with_hint(format!("The owner of a FOR {scope} publication must be a superuser.")))
    }

    fn drop_publications(&mut self, names: &[String], if_exists: bool) -> Result<(), PlanError> {
        let mut dropped = Vec::new();
        for name in names {
            match self.own_publication(name) {
                Err(error) if if_exists && error.kind == PlanErrorKind::UndefinedObject => {
                    self.notice("00000", format!("{}, skipping", error.message));
                }
                found => dropped.push(found?.oid),
            }
        }
        dropped.into_iter().for_each(|oid| self.remove_publication(oid));
        Ok(())
    }

    /// Removes the record. `follow_publications` then removes the publication from its tables.
    pub(crate) fn remove_publication(&mut self, oid: Oid) {
        self.catalog.publications.remove(&oid);
        self.catalog.remove_comments(oid);
    }

    /// Derives the descriptors of published tables. Their writers are waited for, because the fence
    /// would otherwise fail their commits.
    pub(crate) fn follow_publications(&mut self, before: &Catalog) {
        let changed = self.catalog.follow_publications(before);
        if changed.is_empty() {
            return;
        }
        let locked = BTreeSet::from_iter(self.work.iter().filter_map(|it| match it {
            Work::Lock(table) => Some(table.oid),
            _ => None,
        }));
        let unlocked = changed.iter().filter(|it| !locked.contains(it));
        let tables = unlocked.filter_map(|it| before.tables.get(it));
        self.work.extend(tables.map(|it| Work::Lock(it.descriptor.clone())));
    }
}
