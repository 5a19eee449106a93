//! Creates, alters and drops databases, and derives each database's view of the catalog.
//!
//! As in PostgreSQL, database commands run outside of transactions. Each publishes its own version.

use std::{collections::BTreeMap, sync::Arc};

use cortex_catalog::{Catalog, Database, edit::DATABASE, merge::merge, security::denied};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Oid, ShardId};
use cortex_sql_parser::ddl::DatabaseCommand;

use super::database_options::DatabaseOptions;
use crate::catalog::CatalogStore;

/// The most recently requested view of each database.
pub(super) type Views = BTreeMap<Oid, CachedView>;

#[derive(Debug)]
pub(crate) struct CachedView {
    whole: Arc<Catalog>,
    view: Arc<Catalog>,
}

impl CachedView {
    /// Derives the view of another version from this one, unless databases or roles have changed.
    fn follow(&self, whole: &Catalog) -> Option<Catalog> {
        let view = self.view.with_relation_changes(&self.whole, whole)?;
        let (ids, users) = (whole.ids.clone(), whole.users.clone());
        Some(Catalog { version: whole.version, ids, users, ..view })
    }
}

impl CatalogStore {
    /// Returns a catalog version as the sessions of `database` see it.
    pub fn seen_from(&self, database: Oid, whole: Arc<Catalog>) -> Arc<Catalog> {
        if whole.databases.is_empty() && database == DATABASE {
            return whole;
        }
        let mut views = self.views();
        let cached = views.get(&database);
        if let Some(cached) = cached.filter(|it| Arc::ptr_eq(&it.whole, &whole)) {
            return cached.view.clone();
        }
        let view = cached.and_then(|cached| cached.follow(&whole)).unwrap_or_else(|| {
            views.retain(|oid, _| *oid == DATABASE || whole.databases.contains_key(oid));
            whole.seen_from(database)
        });
        debug_assert!(whole.is_large() || view.has_same_relations(&whole.seen_from(database)));
        let view = Arc::new(view);
        views.insert(database, CachedView { whole, view: view.clone() });
        view
    }

    /// Publishes a transaction's changes to its view `base`.
    pub async fn publish_view(
        &self,
        base: &Catalog,
        next: &Catalog,
        intents: &[cortex_catalog::format::Intent],
    ) -> Result<Arc<Catalog>, PgError> {
        self.publish_view_with(base, next, intents.iter().map(|it| it.delete()).collect()).await
    }

    /// Like `publish_view`, and atomically writes other entries of the meta shard.
    #[doc(hidden)]
    pub async fn publish_view_with(
        &self,
        base: &Catalog,
        next: &Catalog,
        others: Vec<cortex_shard_api::client::MetaWrite>,
    ) -> Result<Arc<Catalog>, PgError> {
        match self.merge_view(base, next)? {
            Some((whole, merged)) => self.publish_with(&whole, &merged, others).await,
            None => self.publish_with(base, next, others).await,
        }
    }

    /// Returns the whole catalog before and after the changes, or `None` if `base` is no view.
    pub(super) fn merge_view(
        &self,
        base: &Catalog,
        next: &Catalog,
    ) -> Result<Option<(Arc<Catalog>, Catalog)>, PgError> {
        if base.view_of.is_none() {
            return Ok(None);
        }
        let whole = self.current();
        if whole.version != base.version {
            return Err(PgError::schema_changed("Another transaction changed the schema first."));
        }
        // Both have the same version, so such a change cannot conflict with anything.
        let merged = match whole.with_relation_changes(base, next) {
            Some(merged) => {
                debug_assert!(
                    whole.is_large()
                        || merge(base, next, &whole).is_ok_and(|it| it.has_same_relations(&merged))
                );
                merged
            }
            None => merge(base, next, &whole)?,
        };
        Ok(Some((whole, merged)))
    }

    /// Runs CREATE, DROP or ALTER DATABASE. `in_use` reports whether sessions of this gateway are
    /// connected to a database.
    pub async fn change_databases(
        &self,
        command: &DatabaseCommand,
        current: Oid,
        role: Oid,
        in_use: impl Fn(Oid) -> usize + Send,
    ) -> Result<(), PgError> {
        let _publishing = self.lock_ddl(None).await?;
        let base = self.current();
        self.reserve_ids(&base.ids).await?;
        authorize(&base, command, role)?;
        let mut next = Catalog::clone(&base);
        match command {
            DatabaseCommand::Create { name, owner, options } => {
                check_free(&base, name)?;
                let owner = owner.as_ref().map_or(Ok(role), |owner| role_by_name(&base, owner))?;
                let oid = base.ids.oid()?;
                let home =
                    self.cluster().placeable(&base).first().copied().unwrap_or(ShardId::HOME);
                let DatabaseOptions { collate, ctype, .. } = DatabaseOptions::read(options)?;
                let database = Database { oid, name: name.clone(), owner, collate, ctype };
                next.create_database(database, base.ids.oid()?, home);
                next.set_connection_options(oid, options)?;
            }
            DatabaseCommand::Options { name, options } => {
                next.set_connection_options(find(&base, name)?, options)?;
            }
            DatabaseCommand::Drop { name, if_exists: true, .. } if find(&base, name).is_err() => {
                return Ok(());
            }
            DatabaseCommand::Drop { name, .. } => {
                let oid = find(&base, name)?;
                if oid == current {
                    let message = "cannot drop the currently open database";
                    return Err(PgError::new(SqlState::OBJECT_IN_USE, message));
                }
                refuse_first(oid)?;
                refuse_in_use(name, in_use(oid))?;
                next.drop_database(oid);
            }
            DatabaseCommand::Rename { name, to } => {
                let oid = find(&base, name)?;
                if oid == current {
                    return Err(PgError::unsupported(
                        "current database cannot be renamed",
                        "Connect to another database.",
                    ));
                }
                refuse_first(oid)?;
                refuse_in_use(name, in_use(oid))?;
                check_free(&base, to)?;
                change(&mut next, oid, |database| database.name.clone_from(to));
            }
            DatabaseCommand::Owner { name, owner } => {
                let (oid, owner) = (find(&base, name)?, role_by_name(&base, owner)?);
                refuse_first(oid)?;
                next.set_database_owner(oid, owner);
            }
        }
        let published = self.publish(&base, &next, &[]).await?;
        let unused = base.storages().difference(&published.storages()).copied().collect();
        self.drop_with_fences(unused, base.vanished_tables(&published));
        self.await_gateways(published.version).await;
        Ok(())
    }
}

fn change(catalog: &mut Catalog, oid: Oid, change: impl FnOnce(&mut Database)) {
    if let Some(database) = catalog.databases.get_mut(&oid) {
        change(Arc::make_mut(database));
    }
}

/// Returns the OID of a database. Fails with 3D000 if it does not exist.
pub fn find(catalog: &Catalog, name: &str) -> Result<Oid, PgError> {
    catalog.database_by_name(name).ok_or_else(|| {
        let message = format!("database \"{name}\" does not exist");
        PgError::new(SqlState::INVALID_CATALOG_NAME, message)
    })
}

fn check_free(catalog: &Catalog, name: &str) -> Result<(), PgError> {
    if catalog.database_by_name(name).is_none() {
        return Ok(());
    }
    let message = format!("database \"{name}\" already exists");
    Err(PgError::new(SqlState::DUPLICATE_DATABASE, message))
}

fn refuse_first(oid: Oid) -> Result<(), PgError> {
    if oid != DATABASE {
        return Ok(());
    }
    Err(PgError::unsupported(
        "the first database cannot be changed or dropped",
        "New clients connect to this database. Drop its schemas instead.",
    ))
}

fn refuse_in_use(name: &str, sessions: usize) -> Result<(), PgError> {
    let detail = match sessions {
        0 => return Ok(()),
        1 => "There is 1 other session using the database.".to_owned(),
        n => format!("There are {n} other sessions using the database."),
    };
    let message = format!("database \"{name}\" is being accessed by other users");
    Err(PgError::new(SqlState::OBJECT_IN_USE, message).with_detail(detail))
}

fn role_by_name(catalog: &Catalog, name: &str) -> Result<Oid, PgError> {
    catalog.role_by_name(name).map(|role| role.oid).ok_or_else(|| {
        PgError::new(SqlState::UNDEFINED_OBJECT, format!("role \"{name}\" does not exist"))
    })
}

/// Fails with 42501 unless `role` may run the command. Unknown databases are left to the command.
pub fn authorize(catalog: &Catalog, command: &DatabaseCommand, role: Oid) -> Result<(), PgError> {
    let authority = catalog.authority(role);
    let (existing, action, owner) = match command {
        DatabaseCommand::Create { owner, .. } => (None, Some("create"), owner.as_ref()),
        DatabaseCommand::Drop { name, .. } | DatabaseCommand::Options { name, .. } => {
            (Some(name), None, None)
        }
        DatabaseCommand::Rename { name, .. } => (Some(name), Some("rename"), None),
        DatabaseCommand::Owner { name, owner } => {
            (Some(name), Some("change owner of"), Some(owner))
        }
    };
    if let Some(database) = existing.and_then(|name| catalog.database_by_name(name)) {
        authority.require_owner(database)?;
    }
    if let Some(action) = action.filter(|_| !authority.has_attribute(|it| it.create_db)) {
        return Err(denied(format!("permission denied to {action} database")).into());
    }
    owner.map_or(Ok(()), |name| Ok(authority.require_member(role_by_name(catalog, name)?)?))
}
