//! Adapts the definitions that release 8fe4873 stored, so that they keep their meaning.
//!
//! The steps run in memory whenever the catalog is loaded, and leave newer definitions unchanged.

use std::sync::Arc;

use cortex_shard_api::{Oid, ScalarExpr, expr::children_mut, types::type_by_name};
use cortex_sql_parser::{array_types::innermost_type, fold_ident};
use sqlparser::ast::{DataType, ObjectName};

use super::{Catalog, TypeDefinition, UserType, domain_casts::add_marker, edit::TEMPORARY_SCHEMA};

/// The protocol version that added the built-in type `money`.
const NEW_TYPES_SINCE: u32 = 11;

impl Catalog {
    /// Marks casts to domains.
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
    match innermost_type(ty) {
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
}

impl TypeNames {
    fn of(catalog: &Catalog) -> TypeNames {
        let (schemas, types) = (catalog.schemas.clone(), catalog.types.clone());
        TypeNames { catalog: Catalog { schemas, types, ..Catalog::default() } }
    }

    /// Returns the types that a definition in schema `from` can mean. Its search path was not
    /// stored, so `from` comes first, and then `public`.
    fn find(&self, from: Oid, name: &str) -> Vec<&UserType> {
        let Catalog { schemas, types, .. } = &self.catalog;
        let database = schemas.get(&from).map(|schema| schema.database);
        let mut found: Vec<_> = (types.values().filter(|ty| ty.name == name))
            .filter_map(|ty| Some((&**ty, schemas.get(&ty.schema)?)))
            .filter(|(_, schema)| Some(schema.database) == database)
            .collect();
        found.sort_by_key(|(_, schema)| (schema.oid != from, schema.name != "public"));
        found.into_iter().map(|(ty, _)| ty).collect()
    }

    fn mark_casts(&self, schema: Oid, expr: &mut ScalarExpr) {
        children_mut(expr).into_iter().for_each(|child| self.mark_casts(schema, child));
        add_marker(expr, |name| self.find(schema, name));
    }
}
