//! Adapts the definitions that release 8fe4873 stored, so that they keep their meaning.
//!
//! The steps run in memory whenever the catalog is loaded, and leave newer definitions unchanged.

use std::{convert::Infallible, ops::ControlFlow, sync::Arc};

use cortex_shard_api::{Oid, ScalarExpr, expr::children_mut, types::type_by_name};
use cortex_sql_parser::{
    fold_ident, parse_stored_expr, parse_stored_query, print_expr, print_query, walk,
};
use sqlparser::ast::{
    ArrayElemTypeDef, DataType, Expr, Ident, ObjectName, TableFactor, VisitMut, VisitorMut,
};

use super::{Catalog, TypeDefinition, UserType, domain_casts::add_marker, edit::TEMPORARY_SCHEMA};

/// The protocol version that added the built-in type `money`.
const NEW_TYPES_SINCE: u32 = 11;

impl Catalog {
    /// Marks casts to domains, and qualifies the names of user-defined types that a new built-in
    /// type would hide.
    pub fn adapt_earlier_definitions(&mut self) {
        if self.types.is_empty() {
            return;
        }
        let types = TypeNames::of(self);
        self.tables.change_each(|table| {
            let schema = table.schema;
            for expr in Arc::make_mut(table).expressions_mut() {
                types.mark_casts(schema, expr);
            }
        });
        self.types.change_each(|ty| {
            let UserType { schema, definition, .. } = Arc::make_mut(ty);
            let TypeDefinition::Domain(domain) = definition else { return };
            domain.expressions_mut().into_iter().for_each(|expr| types.mark_casts(*schema, expr));
            for check in domain.checks.iter_mut().filter(|_| types.has_hidden) {
                if let Ok(mut expr) = parse_stored_expr(&check.sql)
                    && types.qualify(*schema, &mut expr)
                {
                    check.sql = print_expr(&expr);
                }
            }
        });
        self.views.change_each(|view| {
            if types.has_hidden
                && view.uses.is_none()
                && let Ok(mut query) = parse_stored_query(&view.sql)
                && types.qualify(view.schema, &mut *query)
            {
                Arc::make_mut(view).sql = print_query(&query);
            }
        });
    }
}

/// True for the empty search path that every dump sets. CREATE VIEW then accepts what the earlier
/// release accepted, because its dumps have each view as it was written.
pub fn is_restore_path(search_path: &[String]) -> bool {
    search_path.iter().all(|schema| schema == TEMPORARY_SCHEMA)
}

/// Returns the name of a type or of its elements, if it is an unqualified name that is built in
/// now and meant a user-defined type in the earlier release.
pub fn new_builtin_name(ty: &mut DataType) -> Option<&mut ObjectName> {
    let is_new = |name: &ObjectName| match &name.0[..] {
        [part] => part.as_ident().is_some_and(|ident| is_new_builtin(&fold_ident(ident))),
        _ => false,
    };
    match ty {
        DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => new_builtin_name(element),
        DataType::Custom(name, _) if is_new(name) => Some(name),
        _ => None,
    }
}

fn is_new_builtin(name: &str) -> bool {
    type_by_name(name).is_some_and(|builtin| builtin.since() >= NEW_TYPES_SINCE)
}

/// Lookup of user-defined types by their unqualified names.
struct TypeNames {
    /// Has only the schemas and the types.
    catalog: Catalog,
    /// True if a new built-in type has the name of a user-defined type.
    has_hidden: bool,
}

impl TypeNames {
    fn of(catalog: &Catalog) -> TypeNames {
        let has_hidden = catalog.types.values().any(|ty| is_new_builtin(&ty.name));
        let (schemas, types) = (catalog.schemas.clone(), catalog.types.clone());
        TypeNames { catalog: Catalog { schemas, types, ..Catalog::default() }, has_hidden }
    }

    /// Returns the types that a definition in schema `from` can mean, with the names of their
    /// schemas. Its search path was not stored, so `from` comes first, and then `public`.
    fn find(&self, from: Oid, name: &str) -> Vec<(&UserType, &str)> {
        let Catalog { schemas, types, .. } = &self.catalog;
        let database = schemas.get(&from).map(|schema| schema.database);
        let mut found: Vec<_> = (types.values().filter(|ty| ty.name == name))
            .filter_map(|ty| Some((&**ty, schemas.get(&ty.schema)?)))
            .filter(|(_, schema)| Some(schema.database) == database)
            .collect();
        found.sort_by_key(|(_, schema)| (schema.oid != from, schema.name != "public"));
        found.into_iter().map(|(ty, schema)| (ty, schema.name.as_str())).collect()
    }

    fn mark_casts(&self, schema: Oid, expr: &mut ScalarExpr) {
        children_mut(expr).into_iter().for_each(|child| self.mark_casts(schema, child));
        add_marker(expr, |name| self.find(schema, name).into_iter().map(|(ty, _)| ty).collect());
    }

    /// Qualifies the hidden type names in a syntax tree. Returns true if there were any.
    fn qualify(&self, schema: Oid, tree: &mut impl VisitMut) -> bool {
        let mut qualifier = Qualifier { types: self, schema, is_changed: false };
        let ControlFlow::Continue(()) = walk::visit_mut(tree, &mut qualifier);
        qualifier.is_changed
    }
}

struct Qualifier<'a> {
    types: &'a TypeNames,
    schema: Oid,
    is_changed: bool,
}

impl Qualifier<'_> {
    fn type_name(&mut self, ty: &mut DataType) {
        if let Some(name) = new_builtin_name(ty)
            && let Some(written) = name.0.last().and_then(|part| part.as_ident()).cloned()
            && let Some(&(_, schema)) = self.types.find(self.schema, &fold_ident(&written)).first()
        {
            *name = vec![Ident::with_quote('"', schema), written].into();
            self.is_changed = true;
        }
    }
}

impl VisitorMut for Qualifier<'_> {
    type Break = Infallible;

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. } = factor
        {
            let types = alias.columns.iter_mut().filter_map(|it| it.data_type.as_mut());
            types.for_each(|ty| self.type_name(ty));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        if let Expr::Cast { data_type, .. } = expr {
            self.type_name(data_type);
        }
        ControlFlow::Continue(())
    }
}
