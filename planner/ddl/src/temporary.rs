//! Applies the schema changes of other sessions to a session's temporary objects.

use std::sync::Arc;

use cortex_functions::session::EvalContext;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::security::Principal,
    catalog::{Catalog, Namespace, dependencies::Object, edit::SUPERUSER},
};
use cortex_shard_api::{Oid, value::row_type::RowTypeId};

use super::{Ddl, DdlEnvironment, DdlPlan, Work, composite::mapping};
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
    as_server(before, eval, |mut ddl| {
        broken.iter().try_for_each(|it| ddl.drop_broken(*it))?;
        let remaining = Arc::new(std::mem::take(&mut ddl.catalog));
        ddl.catalog = carry(&remaining);
        ddl.follows_only_temporary = true;
        ddl.follow_changes(&remaining)?;
        Ok(ddl.catalog)
    })
}

/// Plans the update of a table whose rows and bound expressions have the types and functions of
/// `before`. The other objects of `current` have already followed.
pub fn update_table(
    oid: Oid,
    before: &Catalog,
    current: &Namespace,
    eval: &EvalContext,
) -> Result<DdlPlan, PlanError> {
    as_server(current, eval, |mut ddl| {
        ddl.follows_only_temporary = true;
        ddl.reshape_table(before, oid)?;
        ddl.follow_field_numbers_in(oid, before)?;
        ddl.follow_labels_in(oid, before)?;
        // The session that replaced the function could not see this table, and was not refused.
        match ddl.follow_bodies_in(oid, &before.routines) {
            Err(error) if error.kind == PlanErrorKind::Unsupported => {
                ddl.notice(
                    "01000",
                    format!("{}; the temporary table keeps the old body", error.message),
                );
            }
            done => done?,
        }
        ddl.follow_domains_in(oid, &ddl.changed_domains(before))?;
        ddl.work.retain(|it| !matches!(it, Work::Lock(_)));
        Ok(ddl.into_plan("ALTER TABLE"))
    })
}

/// True if stored values of a row type can follow a command. PostgreSQL refuses the other commands too.
pub fn can_follow(before: &Catalog, after: &Catalog, id: RowTypeId) -> bool {
    mapping(before, after, id.value_type(), true).is_ok()
}

fn as_server<T>(namespace: &Namespace, eval: &EvalContext, edit: impl FnOnce(Ddl<'_>) -> T) -> T {
    let env = DdlEnvironment {
        search_path: &namespace.search_path,
        keyspace: &namespace.keyspace,
        system: &namespace.system,
        binder: &PrincipalBinder { settings: &eval.settings, principal: Principal::SERVER },
        eval,
        current_role: SUPERUSER,
        session_role: SUPERUSER,
        creates_superusers: false,
        whole_catalog: &namespace.catalog,
        shards: &[],
        version: cortex_shard_api::version::VERSION,
        default_shard_by: Default::default(),
        default_tablespace: "",
        schema_placement: Default::default(),
        password_verifier: &|_| String::new(),
    };
    edit(Ddl::new(&env, Catalog::clone(&namespace.catalog)))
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
