//! Descriptions of objects, for messages and `pg_describe_object`.

use cortex_shard_api::Oid;

use super::{
    Catalog,
    deparse::{quote, relation_parts},
    dependencies::Object,
};

/// Describes objects. A name is qualified unless the search path finds it.
#[derive(Clone, Copy, Debug)]
pub struct Describer<'a> {
    pub catalog: &'a Catalog,
    pub search_path: &'a [String],
}

impl Describer<'_> {
    /// Returns the description of an object in messages: `column a of table t`.
    pub fn describe(&self, object: Object) -> String {
        let (oid, catalog) = (object.owner(), self.catalog);
        let column = |position: usize| {
            if let Some(ty) = catalog.types.get(&oid)
                && let Some(composite) = ty.composite()
            {
                return format!(
                    "column {} of composite type {}",
                    composite.attributes[position].name, ty.name
                );
            }
            let columns = catalog.relation_columns(oid).unwrap_or_default();
            let name = columns.into_iter().find(|(at, _)| *at == position).map_or("", |it| it.1);
            format!("column {name} of {}", self.relation(oid))
        };
        match object {
            Object::Schema(_) => {
                format!("schema {}", catalog.schemas.get(&oid).map_or("", |it| &it.name))
            }
            Object::Relation(_) => self.relation(oid),
            Object::Column(_, position) => column(position),
            Object::Default(_, position) => format!("default value for {}", column(position)),
            Object::Policy(_, policy) => {
                let mut policies =
                    catalog.tables.get(&oid).into_iter().flat_map(|it| &it.row_security.policies);
                let name = policies.find(|it| it.oid == policy).map_or("", |it| &it.name);
                format!("policy {name} on {}", self.relation(oid))
            }
            Object::Routine(_) => catalog.routines.get(&oid).map_or_else(String::new, |it| {
                format!("function {}", super::deparse::routine::identity(catalog, it))
            }),
            Object::Trigger(_, trigger) => format!(
                "trigger {} on {}",
                catalog
                    .triggers_of(oid)
                    .iter()
                    .find(|it| it.oid == trigger)
                    .map_or("", |it| &it.name),
                self.relation(oid)
            ),
            Object::Publication(_) => {
                format!("publication {}", catalog.publications.get(&oid).map_or("", |it| &it.name))
            }
            Object::Member(_, member) => {
                let mut all =
                    catalog.tables.get(&oid).into_iter().flat_map(|it| &it.replication.members);
                let publication = all.find(|it| it.oid == member).map(|it| it.publication);
                let publication =
                    self.describe(Object::Publication(publication.unwrap_or_default()));
                format!("publication of {} in {publication}", self.relation(oid))
            }
            Object::Statistics(_, statistics) => {
                let name = catalog.statistics(statistics).map_or("", |it| &it.1.name);
                format!("statistics object {name}")
            }
            Object::SchemaObject(_) => {
                let name = || super::deparse::schema_object_name(catalog, oid).unwrap_or_default();
                let name = super::deparse::with_search_path(self.search_path.to_vec(), name);
                let words =
                    catalog.schema_objects.get(&oid).map_or("object", |it| it.class().words());
                format!("{words} {name}")
            }
            Object::Rule(_) => format!("rule _RETURN on {}", self.relation(oid)),
            Object::Type(_) => format!("type {}", self.visible_type_name(oid).unwrap_or_default()),
            Object::Constraint(_, constraint) => match catalog.tables.get(&oid) {
                Some(table) => {
                    let name = table.constraint_name(constraint).unwrap_or_default();
                    format!("constraint {name} on {}", self.relation(oid))
                }
                None => {
                    let domain = catalog.types.get(&oid).and_then(|ty| ty.domain());
                    let mut checks = domain.into_iter().flat_map(|domain| &domain.checks);
                    let check = checks.find(|check| check.oid == constraint);
                    format!("constraint {}", check.map_or("", |check| &check.name))
                }
            },
        }
    }

    /// Returns the name of a type, qualified unless the search path finds it.
    fn visible_type_name(&self, oid: Oid) -> Option<String> {
        let (catalog, ty) = (self.catalog, self.catalog.types.get(&oid)?);
        let mut path = self.search_path.iter().filter_map(|it| catalog.schema_by_name(it));
        let found = path.find_map(|schema| catalog.type_by_name(schema.oid, &ty.name));
        Some(match found.is_some_and(|found| found.oid == oid) {
            true => quote(&ty.name),
            false => {
                format!("{}.{}", quote(&catalog.schemas.get(&ty.schema)?.name), quote(&ty.name))
            }
        })
    }

    fn relation(&self, oid: Oid) -> String {
        let catalog = self.catalog;
        let Some((schema, name)) = relation_parts(catalog, oid) else {
            return format!("relation {oid}");
        };
        let kind = match (catalog.tables.contains_key(&oid), catalog.views.contains_key(&oid)) {
            (true, true) => "materialized view",
            (true, false) => "table",
            (false, true) => "view",
            (false, false) if catalog.sequences.contains_key(&oid) => "sequence",
            (false, false) => "index",
        };
        let mut path = self.search_path.iter().filter_map(|it| catalog.schema_by_name(it));
        let found = path.find_map(|schema| catalog.names.get(&(schema.oid, name.clone())));
        match catalog.schemas.get(&schema).filter(|_| found != Some(&oid)) {
            Some(schema) => format!("{kind} {}.{}", quote(&schema.name), quote(&name)),
            None => format!("{kind} {}", quote(&name)),
        }
    }
}
