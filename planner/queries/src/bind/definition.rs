//! Name lookup inside stored SQL (docs/adr/0031).
//!
//! A view, a policy, a parameter default or an SQL-standard body is stored with the OIDs of the
//! objects that it resolved to. Its calls see only these routines. Neither the search path of the
//! session nor an overload that was created later can change its meaning.

use std::sync::Arc;

use cortex_functions::registry;
use cortex_shard_api::{Oid, ScalarExpr, SqlType};
use cortex_sql_parser::array_types::innermost_type;
use sqlparser::ast::{DataType, ObjectNamePart};

use super::{Binder, resolution::name_parts, types::data_type};
use crate::catalog::{
    Namespace, View,
    deparse::{identifier, quote},
    dependencies::{Object, named_in},
    earlier_releases::new_builtin_name,
    edit::TEMPORARY_SCHEMA,
    naming::split_qualified,
    routines::Routine,
};

/// The objects that the names in a stored SQL string can mean.
#[derive(Clone, Debug, Default)]
pub struct Definition {
    schema: Oid,
    uses: Vec<Object>,
    /// True if 0.2 may have stored the text, when `money` and other names meant a user's type.
    predates_types: bool,
    /// The owner of a routine that 0.3 created. That release left some calls unqualified, and did
    /// not check whether the creator may use the schemas.
    pub unchecked_owner: Option<Oid>,
}

impl Definition {
    pub fn new(schema: Oid, uses: &[Object]) -> Definition {
        Definition { schema, uses: uses.to_vec(), ..Definition::default() }
    }

    pub fn of_view(view: &View) -> Definition {
        let uses = view.uses.as_deref().unwrap_or_default();
        Definition { predates_types: view.uses.is_none(), ..Definition::new(view.schema, uses) }
    }

    pub fn of_routine(routine: &Routine) -> Definition {
        let mut definition = Definition::new(routine.schema, &routine.uses);
        if !routine.uses.contains(&Object::Routine(routine.oid)) {
            definition.uses.push(Object::Routine(routine.oid));
            definition.unchecked_owner = Some(routine.owner);
        }
        definition
    }

    /// Returns the definition for the printed text of a bound expression.
    pub fn of_expression(schema: Oid, expr: &ScalarExpr) -> Definition {
        Definition::new(schema, &named_in(expr))
    }

    pub fn of_domain_check(schema: Oid, expr: &ScalarExpr) -> Definition {
        Definition { predates_types: true, ..Definition::of_expression(schema, expr) }
    }

    /// Returns the routines that a call can mean.
    pub fn routines(
        &self,
        namespace: &Namespace,
        schema: Option<&str>,
        name: &str,
    ) -> Vec<Arc<Routine>> {
        let is_used = |it: &Arc<Routine>| self.uses.contains(&Object::Routine(it.oid));
        if schema.is_none() {
            let named = namespace.catalog.routines_named(name);
            return named
                .filter(|it| self.unchecked_owner.is_some() && is_used(it))
                .cloned()
                .collect();
        }
        let mut found = namespace.routines(schema, name);
        // A call that 0.3 did not record keeps at least its schema.
        if found.iter().any(is_used) || schema == Some("public") && registry::is_in_extension(name)
        {
            found.retain(is_used);
        }
        found
    }

    /// Returns the namespace for the names that earlier releases left unqualified. They did not
    /// store the search path, so the likeliest schemas come first.
    pub fn namespace(&self, of: &Namespace) -> Namespace {
        let catalog = &of.catalog;
        let used = self.uses.iter().filter_map(|it| catalog.securable(it.owner())?.schema);
        let own = used.chain([self.schema]).filter_map(|it| catalog.schemas.get(&it));
        let others = catalog.schemas.values().filter(|it| it.name != TEMPORARY_SCHEMA);
        let schemas = own.chain(catalog.schema_by_name("public")).chain(others);
        let names = schemas.map(|it| it.name.clone());
        let search_path = std::iter::once("pg_catalog".to_owned()).chain(names).collect();
        Namespace { search_path, ..of.clone() }
    }

    /// Returns the name of a user's type with its schema, if the stored name has none.
    pub fn qualified_type(&self, namespace: &Namespace, ty: &DataType) -> Option<DataType> {
        let (is_built_in, mut ty) = (data_type(ty).is_ok(), ty.clone());
        if is_built_in && !(self.predates_types && new_builtin_name(&mut ty).is_some()) {
            return None;
        }
        let DataType::Custom(written, _) = innermost_type(&mut ty) else { return None };
        let [name] = &name_parts(written)[..] else { return None };
        let schema = self.namespace(namespace).search_path.into_iter().find(|schema| {
            namespace.user_type(Some(schema), name).is_some()
                || !is_built_in && namespace.relation(Some(schema), name).is_some()
        })?;
        written.0.insert(0, ObjectNamePart::Identifier(identifier(&schema)));
        Some(ty)
    }

    /// Returns the text of a `regclass` constant with its schema, if the stored text has none.
    fn qualified_relation(&self, namespace: &Namespace, text: &str) -> Option<String> {
        let [name] = &split_qualified(text)?[..] else { return None };
        let mut path = self.namespace(namespace).search_path.into_iter();
        let schema = path.find(|it| namespace.relation_oid(Some(it), name).is_some())?;
        Some(format!("{}.{}", quote(&schema), quote(name)))
    }
}

impl Binder<'_> {
    /// Returns the definition whose text is being bound, or `None` for SQL of the session.
    pub(crate) fn definition(&self) -> Option<Arc<Definition>> {
        self.routines.definition.clone().or_else(|| {
            let oid = self.routines.variables.as_ref()?.program.resolved_in?;
            let routine = self.namespace.catalog.routines.get(&oid);
            Some(Arc::new(routine.map(|it| Definition::of_routine(it)).unwrap_or_default()))
        })
    }

    /// Runs `work` on the text of a definition that the statement uses.
    pub(crate) fn in_definition<T>(
        &mut self,
        definition: Definition,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let outer = self.routines.definition.replace(Arc::new(definition));
        let bound = self.without_variables(work);
        self.routines.definition = outer;
        bound
    }

    /// Declares that the whole statement is the stored query of a view.
    pub fn enter_view(&mut self, view: &View) {
        self.is_stored_query = true;
        self.routines.definition = Some(Arc::new(Definition::of_view(view)));
    }

    /// Returns the text by which the session finds the object that a stored constant names.
    pub(super) fn stored_object_name(&self, text: &str, ty: SqlType) -> Option<String> {
        let definition = self.definition().filter(|_| ty == SqlType::Regclass)?;
        definition.qualified_relation(self.namespace, text)
    }
}
