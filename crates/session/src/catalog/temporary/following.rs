//! Applies the schema changes of other sessions to the temporary objects.
//!
//! Definitions follow when they are overlaid on a newer version. A table whose rows or indexes need
//! a rewrite is only marked as outdated there, because the rewrite needs a transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_cluster::catalog::objects::TemporaryUse;
use cortex_errors::PgError;
use cortex_functions::session::EvalContext;
use cortex_planner::{
    bind::ddl::plan::temporary::{follow, update_table},
    catalog::{
        Catalog, Namespace,
        dependencies::{Dependency, Object},
    },
};
use cortex_shard_api::{Oid, value::ValueSettings};

use super::{Objects, TemporaryObjects};
use crate::catalog::{
    DdlContext, DdlOutcome, temporary_uses::used_object, transaction::notices_of,
};

impl TemporaryObjects {
    /// Returns the objects after the changes of other sessions, or `None` if there were no changes.
    pub(super) fn followed(&self, below: &Arc<Catalog>) -> Option<Objects> {
        let objects = &self.current;
        let base = objects.base.as_ref().filter(|it| it.version != below.version)?;
        let (before, eval) = self.context_of(objects.over(base))?;
        let is_broken = |it: &&Dependency| used_object(below, TemporaryUse::of(it)).is_none();
        let broken: Vec<Object> =
            objects.uses.iter().filter(is_broken).map(|it| it.dependent).collect();
        let carry = |catalog: &Catalog| objects.taken_from(catalog).over(below);
        let mut followed = match follow(&before, &eval, &broken, carry) {
            Ok(catalog) => objects.taken_from(&catalog),
            Err(error) => {
                // Their text could now name other objects.
                tracing::warn!(%error, "could not adapt temporary views to a schema change; dropping them");
                Objects { views: BTreeMap::new(), ..Objects::clone(objects) }
            }
        };
        let (current, eval) = self.context_of(followed.over(below))?;
        for (oid, table) in
            followed.tables.iter_mut().filter(|it| !objects.outdated.contains_key(it.0))
        {
            match update_table(*oid, &before.catalog, &current, &eval) {
                Ok(plan) if plan.work.is_empty() && plan.notices.is_empty() => {
                    *table = plan.catalog.tables.get(oid)?.clone()
                }
                _ => _ = followed.outdated.insert(*oid, before.catalog.clone()),
            }
        }
        Some(followed.based_on(below))
    }

    /// Returns the context in which definitions are bound, without the settings of the session.
    fn context_of(&self, catalog: Catalog) -> Option<(Namespace, EvalContext)> {
        let catalog = Arc::new(catalog);
        let settings = ValueSettings {
            enums: catalog.enums.clone(),
            row_types: Some(catalog.clone()),
            ..Default::default()
        };
        let system = self.session.upgrade()?.system_relations(&catalog);
        let namespace =
            Namespace { catalog, search_path: Vec::new(), keyspace: String::new(), system };
        Some((namespace, EvalContext { settings, ..Default::default() }))
    }

    /// True if the schema changes of other sessions can affect an object.
    pub(crate) fn has_dependencies(&self) -> bool {
        self.current.base.is_some() || !self.current.outdated.is_empty()
    }

    /// Makes a version the base of later changes. New rows can have the enum values that it added.
    pub(crate) fn advance_to(&mut self, below: Arc<Catalog>, is_in_transaction: bool) {
        // An imported snapshot can be older than the base.
        if self.current.base.as_ref().is_none_or(|it| it.version >= below.version) {
            return;
        }
        self.set(self.overlay(below).objects);
        if !is_in_transaction {
            self.settle();
        }
    }

    /// Returns the tables that need `rewrite` before a statement of this version uses them.
    pub(crate) fn outdated(&self, below: Arc<Catalog>) -> BTreeSet<Oid> {
        self.overlay(below).objects.outdated.keys().copied().collect()
    }

    /// Converts the rows of an outdated table, and rebuilds its indexes.
    pub(crate) async fn rewrite(
        &mut self,
        table: Oid,
        below: Arc<Catalog>,
        context: DdlContext<'_>,
    ) -> Result<DdlOutcome, PgError> {
        if context.waiting.contains(&table) {
            return Err(PgError::schema_changed(
                "A temporary table with pending trigger events needs a rewrite.",
            ));
        }
        self.store.reserve_ids(&below.ids).await?;
        let mut objects = Objects::clone(&self.overlay(below.clone()).objects);
        let (current, eval) = self
            .context_of(objects.over(&below))
            .ok_or_else(|| PgError::internal("temporary objects have no session"))?;
        let before = objects.outdated.remove(&table).unwrap_or_else(|| current.catalog.clone());
        let plan = update_table(table, &before, &current, &eval)?;
        let changed = objects.taken_from(&plan.catalog).based_on(&below);
        self.fresh.extend(changed.storages());
        for item in &plan.work {
            self.run(item, &plan.catalog, &context).await?;
        }
        self.set(Arc::new(changed));
        Ok(DdlOutcome { tag: plan.tag, notices: notices_of(plan.notices), created: None })
    }
}
