//! Applies the schema changes of other sessions to a session's temporary objects.

use std::sync::Arc;

use cortex_functions::session::EvalContext;
use cortex_query_planner::{
    PlanError,
    bind::security::Principal,
    catalog::{Catalog, Namespace, dependencies::Object, edit::SUPERUSER},
};

use super::{Ddl, DdlEnvironment, Work};
use crate::statement_binder::PrincipalBinder;

/// Returns the catalog in which the temporary objects of `before` have followed a newer version.
///
/// `broken` are the temporary objects that need a dropped object. They are dropped as by CASCADE.
/// `carry` moves the temporary objects of a catalog onto the newer version.
pub fn follow(
    before: &Namespace,
    eval: &EvalContext,
    broken: &[Object],
    carry: impl FnOnce(&Catalog) -> Catalog,
) -> Result<Catalog, PlanError> {
    let env = DdlEnvironment {
        search_path: &before.search_path,
        keyspace: &before.keyspace,
        system: &before.system,
        binder: &PrincipalBinder { settings: &eval.settings, principal: Principal::SERVER },
        eval,
        current_role: SUPERUSER,
        session_role: SUPERUSER,
        creates_superusers: false,
        whole_catalog: &before.catalog,
        shards: &[],
        version: cortex_shard_api::version::VERSION,
        default_shard_by: Default::default(),
        schema_placement: Default::default(),
        password_verifier: &|_| String::new(),
    };
    let mut ddl = Ddl::new(&env, Catalog::clone(&before.catalog));
    broken.iter().try_for_each(|it| ddl.drop_broken(*it))?;
    let remaining = Arc::new(std::mem::take(&mut ddl.catalog));
    ddl.catalog = carry(&remaining);
    ddl.follows_only_temporary = true;
    ddl.follow_changes(&remaining)?;
    let tables = ddl.catalog.tables.values().filter(|it| ddl.is_temporary(it.schema));
    let tables = Vec::from_iter(tables.cloned());
    tables.iter().for_each(|it| ddl.refresh_temporary(it, &remaining.routines));
    ddl.follow_domains(&remaining)?;
    Ok(ddl.catalog)
}

impl Ddl<'_> {
    fn drop_broken(&mut self, object: Object) -> Result<(), PlanError> {
        let is_generated = |table, position| {
            self.catalog
                .tables
                .get(&table)
                .is_some_and(|it| it.descriptor.generation(position).is_some())
        };
        let object = match object {
            Object::Rule(view) => Object::Relation(view),
            Object::Default(table, position) if is_generated(table, position) => {
                Object::Column(table, position)
            }
            other => other,
        };
        if self.is_standalone(object) {
            return self.drop_with_dependents(&[object], true);
        }
        self.work.clear();
        self.remove_part(object, &Default::default())?;
        // No transaction is open that could rewrite the rows, for example under another primary key.
        if self.work.iter().any(|it| !matches!(it, Work::Lock(_))) {
            self.drop_with_dependents(&[Object::Relation(object.owner())], true)?;
        }
        Ok(())
    }
}
