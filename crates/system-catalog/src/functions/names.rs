//! Converts between object names and OIDs for the `reg*` types, and checks visibility.

use cortex_functions::registry;
use cortex_planner::catalog::{
    Catalog, UserType, deparse, dependencies::Object, describe::Describer, edit::class,
    naming::split_qualified,
};
use cortex_shard_api::{Datum, Oid, SqlType, ValueError, ValueErrorKind};

use super::{Call, Result, maybe_text, procedures, schema_objects::naming_type, text};
use crate::{administration, relations, row_types, session_info::SessionInfo};

/// Splits `"a".b` into case-folded parts. Fails with 42602 for an invalid name.
pub fn split_name(name: &str) -> Result<Vec<String>> {
    let invalid = || ValueError::new(ValueErrorKind::InvalidName, "invalid name syntax");
    split_qualified(name).ok_or_else(invalid)
}

/// Fails with 0A000 if the name begins with another database than the current one.
fn check_database(catalog: &Catalog, parts: &[String]) -> Result<()> {
    let unsupported = |message| ValueError::new(ValueErrorKind::Unsupported, message);
    catalog.check_database_of(parts).map_err(|error| unsupported(error.message))
}

/// Resolves a qualified or unqualified relation name in a session.
pub fn relation_by_name(session: &dyn SessionInfo, parts: &[String]) -> Result<Option<Oid>> {
    let catalog = session.catalog();
    let in_schema = |schema: &str, name: &str| -> Option<Oid> {
        if let Some(facts) = relations::facts::relation(schema, name) {
            return Some(facts.oid);
        }
        let schema = catalog.schema_by_name(schema)?;
        catalog
            .names
            .get(&(schema.oid, name.to_owned()))
            .copied()
            .or_else(|| Some(catalog.type_by_name(schema.oid, name)?.composite()?.relation))
    };
    match parts {
        [name] => {
            let path = session.search_path();
            if !path.iter().any(|schema| schema == "pg_catalog")
                && let Some(oid) = in_schema("pg_catalog", name)
            {
                return Ok(Some(oid));
            }
            Ok(path.iter().find_map(|schema| in_schema(schema, name)))
        }
        [.., schema, name] => {
            check_database(&catalog, parts)?;
            if catalog.schema_by_name(schema).is_none() {
                return Err(ValueError::new(
                    ValueErrorKind::UndefinedSchema,
                    format!("schema \"{schema}\" does not exist"),
                ));
            }
            catalog
                .authority(session.current_role())
                .require_usage(schema)
                .map_err(|it| ValueError::new(ValueErrorKind::InsufficientPrivilege, it.message))?;
            Ok(in_schema(schema, name))
        }
        [] => Ok(None),
    }
}

/// A relation's name as regclass prints it: qualified unless the search path finds it.
pub fn relation_name(session: &dyn SessionInfo, catalog: &Catalog, oid: Oid) -> Option<String> {
    let (schema, name) = match relations::facts::relation_by_oid(oid) {
        Some(facts) => (facts.schema.to_owned(), facts.name.to_owned()),
        None => {
            let (schema, name) = deparse::relation_parts(catalog, oid)?;
            (catalog.schemas.get(&schema)?.name.clone(), name)
        }
    };
    let visible =
        relation_by_name(session, std::slice::from_ref(&name)).ok().flatten() == Some(oid);
    Some(if visible {
        deparse::quote(&name)
    } else {
        format!("{}.{}", deparse::quote(&schema), deparse::quote(&name))
    })
}

/// Returns a user-defined type's name as regtype prints it, with `[]` for an array type.
pub fn user_type_name(session: &dyn SessionInfo, catalog: &Catalog, oid: Oid) -> Option<String> {
    let ty = catalog.type_by_oid(oid)?;
    let schema = catalog.schemas.get(&ty.schema)?;
    let path = session.search_path();
    let mut schemas = path.iter().filter_map(|schema| catalog.schema_by_name(schema));
    let found = schemas.find_map(|schema| catalog.type_by_name(schema.oid, &ty.name));
    let name = match found {
        Some(found) if found.oid == ty.oid => deparse::quote(&ty.name),
        _ => format!("{}.{}", deparse::quote(&schema.name), deparse::quote(&ty.name)),
    };
    Some(if oid == ty.oid { name } else { name + "[]" })
}

/// Returns the name of a row type or of its array type, as regtype prints it.
fn row_type_name(session: &dyn SessionInfo, catalog: &Catalog, oid: Oid) -> Option<String> {
    let relation = row_types::relation(catalog, oid)?;
    let name = relation_name(session, catalog, relation)?;
    Some(if oid == row_types::of(relation) { name } else { name + "[]" })
}

fn row_type_by_name(session: &dyn SessionInfo, name: &str) -> Result<Option<Oid>> {
    let element = name.trim().strip_suffix("[]");
    let relation = relation_by_name(session, &split_name(element.unwrap_or(name))?)?;
    let relation = relation.filter(|oid| row_types::exists(&session.catalog(), *oid));
    Ok(match element {
        Some(_) => relation.and_then(row_types::array_of),
        None => relation.map(row_types::of),
    })
}

/// Returns the schema and name of a user's type or of a row type; for an array, of its element.
fn type_parts(catalog: &Catalog, oid: Oid) -> Option<(String, String)> {
    let (schema, name) = match catalog.type_by_oid(oid) {
        Some(ty) => (ty.schema, ty.name.clone()),
        None => {
            let relation = row_types::relation(catalog, oid)?;
            if let Some(facts) = relations::facts::relation_by_oid(relation) {
                return Some((facts.schema.to_owned(), facts.name.to_owned()));
            }
            deparse::relation_parts(catalog, relation)?
        }
    };
    Some((catalog.schemas.get(&schema)?.name.clone(), name))
}

fn user_type_by_name(session: &dyn SessionInfo, name: &str) -> Result<Option<Oid>> {
    let (name, is_array) = match name.trim().strip_suffix("[]") {
        Some(element) => (element, true),
        None => (name, false),
    };
    let parts = split_name(name)?;
    let catalog = session.catalog();
    check_database(&catalog, &parts)?;
    let schemas = match &parts[..] {
        [.., schema, _] => vec![schema.clone()],
        _ => session.search_path(),
    };
    let last = parts.last().map_or("", String::as_str);
    let by_name = |name: &str| {
        schemas.iter().find_map(|schema| {
            let schema = catalog.schema_by_name(schema)?;
            catalog.type_by_name(schema.oid, name).map(|ty| ty.oid)
        })
    };
    if is_array {
        return Ok(by_name(last).map(UserType::array_oid));
    }
    let element = || last.strip_prefix('_').and_then(by_name).map(UserType::array_oid);
    Ok(by_name(last).or_else(element))
}

impl Call<'_> {
    /// Casts a `reg*` value to text. Returns NULL if the object does not exist.
    pub(super) fn name_of_object(&self) -> Result<Datum> {
        let oid = self.oid(0).unwrap_or_default();
        let catalog = self.session.catalog();
        let ty = self.signature.trim_start_matches("text(").trim_end_matches(')');
        if let Some(kind) = procedures::Kind::of(ty) {
            return Ok(maybe_text(kind.shown(self.session, oid)));
        }
        Ok(maybe_text(match ty {
            "regclass" => relation_name(self.session, &catalog, oid),
            "regnamespace" => catalog.schemas.get(&oid).map(|schema| deparse::quote(&schema.name)),
            "regrole" => catalog.role(oid).map(|role| deparse::quote(&role.name)),
            _ if let Some(ty) = naming_type(ty) => self.schema_object_name(ty, oid),
            _ => match SqlType::from_oid(oid.0) {
                Some(ty) if self.is_in_sight() => Some(ty.sql_name().to_owned()),
                Some(ty) => Some(format!("public.{}", ty.sql_name())),
                None => registry::catalog_type_name(oid.0)
                    .map(str::to_owned)
                    .or_else(|| user_type_name(self.session, &catalog, oid))
                    .or_else(|| row_type_name(self.session, &catalog, oid)),
            },
        }))
    }

    /// Implements the `to_reg*` functions. Returns NULL if the object does not exist.
    pub(super) fn object_if_any(&self, ty: &str) -> Result<Datum> {
        if let Some(oid) = self.text(0).and_then(|name| name.trim().parse().ok()) {
            return Ok(Datum::Oid(oid));
        }
        match self.object_of_name(ty) {
            Ok(oid) => Ok(Datum::Oid(oid.0)),
            Err(error)
                if matches!(
                    error.kind,
                    ValueErrorKind::InvalidName | ValueErrorKind::InsufficientPrivilege
                ) =>
            {
                Err(error)
            }
            Err(_) => Ok(Datum::Null),
        }
    }

    /// Returns the OID for a name. Fails if the object does not exist.
    pub(super) fn object_of_name(&self, ty: &str) -> Result<Oid> {
        let name = self.text(0).unwrap_or_default();
        if ty.starts_with("regproc")
            && let Some(oid) = self.routine_by_name(name, ty == "regprocedure")?
        {
            return Ok(oid);
        }
        if let Some(kind) = procedures::Kind::of(ty) {
            return kind.find(name);
        }
        if ty == "regtype" {
            let built_in = registry::type_oid_by_name(name).map(Oid);
            let found = match built_in {
                Some(oid) => Some(oid),
                None => match user_type_by_name(self.session, name)? {
                    Some(oid) => Some(oid),
                    None => row_type_by_name(self.session, name)?,
                },
            };
            return found.ok_or_else(|| {
                ValueError::new(
                    ValueErrorKind::UndefinedObject,
                    format!("type \"{name}\" does not exist"),
                )
            });
        }
        if let Some(ty) = naming_type(ty) {
            return self.schema_object_of_name(ty, name);
        }
        let parts = split_name(name)?;
        let last = parts.last().cloned().unwrap_or_default();
        let catalog = self.session.catalog();
        let (found, error, what) = match ty {
            "regclass" => (
                relation_by_name(self.session, &parts)?,
                ValueErrorKind::UndefinedTable,
                format!("relation \"{}\"", parts.join(".")),
            ),
            "regnamespace" => (
                catalog.schema_by_name(&last).map(|schema| schema.oid),
                ValueErrorKind::UndefinedSchema,
                format!("schema \"{last}\""),
            ),
            _ => (
                catalog.role_by_name(&last).map(|role| role.oid),
                ValueErrorKind::UndefinedObject,
                format!("role \"{last}\""),
            ),
        };
        found.ok_or_else(|| ValueError::new(error, format!("{what} does not exist")))
    }

    pub(super) fn table_is_visible(&self) -> Result<Datum> {
        let oid = self.oid(0).unwrap_or_default();
        let catalog = self.session.catalog();
        let name = match relations::facts::relation_by_oid(oid) {
            Some(facts) => facts.name.to_owned(),
            None => match deparse::relation_parts(&catalog, oid) {
                Some((_, name)) => name,
                None if let Some(ty) = catalog
                    .types
                    .values()
                    .find(|it| it.composite().is_some_and(|it| it.relation == oid)) =>
                {
                    ty.name.clone()
                }
                None => return Ok(Datum::Null),
            },
        };
        Ok(Datum::Bool(relation_by_name(self.session, &[name])? == Some(oid)))
    }

    /// `pg_type_is_visible`: true if the first type of that name on the search path is this one.
    pub(super) fn type_is_visible(&self) -> Datum {
        let catalog = self.session.catalog();
        let Some((schema, name)) = type_parts(&catalog, self.oid(0).unwrap_or_default()) else {
            return Datum::Bool(self.is_in_sight());
        };
        let has_name = |schema: &String| {
            let has = |oid: Oid| {
                let relation = catalog.names.get(&(oid, name.clone()));
                catalog.type_by_name(oid, &name).is_some()
                    || relation.is_some_and(|relation| row_types::exists(&catalog, *relation))
            };
            relations::facts::relation(schema, &name).is_some()
                || catalog.schema_by_name(schema).is_some_and(|schema| has(schema.oid))
        };
        Datum::Bool(self.schemas(true).into_iter().find(has_name) == Some(schema))
    }

    /// `pg_describe_object(class, object, column)`
    pub(super) fn describe_object(&self) -> Result<Datum> {
        let (object, column) = (self.oid(1).unwrap_or_default(), self.integer(2).unwrap_or(0));
        let catalog = self.session.catalog();
        let class = self.oid(0).unwrap_or_default();
        if let Some(object) = user_object(&catalog, class, object, column) {
            let search_path = &self.session.search_path();
            return Ok(text(Describer { catalog: &catalog, search_path }.describe(object)));
        }
        let system = relations::facts::relation_by_oid(object).zip(relation_name(
            self.session,
            &catalog,
            object,
        ));
        Ok(maybe_text(match class {
            class::ROLE => catalog.role(object).map(|role| format!("role {}", role.name)),
            class::PUBLICATION_SCHEMA => catalog.publications.values().find_map(|it| {
                let schema = it.schemas.iter().find(|(_, row)| **row == object)?.0;
                let schema = &catalog.schemas.get(schema)?.name;
                Some(format!("publication of schema {schema} in publication {}", it.name))
            }),
            class::TYPE => SqlType::from_oid(object.0).map(|ty| format!("type {}", ty.sql_name())),
            class::REWRITE => system.map(|(_, name)| format!("rule _RETURN on view {name}")),
            class::RELATION => system.map(|(facts, name)| {
                format!("{} {name}", if facts.kind == 'v' { "view" } else { "table" })
            }),
            _ => None,
        }))
    }
}

/// Finds an object of the catalog by its address in `pg_depend`.
fn user_object(catalog: &Catalog, class: Oid, oid: Oid, column: i64) -> Option<Object> {
    let mut tables = catalog.table_of_part(oid).into_iter();
    match class {
        class::SCHEMA => catalog.schemas.get(&oid).map(|_| Object::Schema(oid)),
        class::TYPE => catalog.types.get(&oid).map(|_| Object::Type(oid)),
        class::REWRITE => catalog.views.get(&oid).map(|_| Object::Rule(oid)),
        class::PROC => catalog.routines.get(&oid).map(|_| Object::Routine(oid)),
        class::TRIGGER => catalog.trigger(oid).map(|it| Object::Trigger(it.0, oid)),
        class::STATISTICS => {
            catalog.statistics(oid).map(|it| Object::Statistics(it.0.descriptor.oid, oid))
        }
        class::PUBLICATION => catalog.publications.get(&oid).map(|_| Object::Publication(oid)),
        _ if catalog.schema_objects.get(&oid).is_some_and(|it| it.class_oid() == class) => {
            Some(Object::SchemaObject(oid))
        }
        class::PUBLICATION_TABLE => tables
            .find(|table| table.replication.members.iter().any(|it| it.oid == oid))
            .map(|table| Object::Member(table.descriptor.oid, oid)),
        class::RELATION if column == 0 => {
            deparse::relation_parts(catalog, oid).map(|_| Object::Relation(oid))
        }
        class::RELATION => {
            let position = usize::try_from(column).ok()?.checked_sub(1)?;
            let columns = catalog.relation_columns(oid)?;
            columns.iter().any(|(at, _)| *at == position).then_some(Object::Column(oid, position))
        }
        class::DEFAULT => tables.find_map(|table| {
            let mut defaults = table.columns.iter().map(|column| column.default.as_ref());
            let position = defaults.position(|default| default.is_some_and(|it| it.oid == oid))?;
            Some(Object::Default(table.descriptor.oid, position))
        }),
        class::CONSTRAINT => {
            let table = tables.find(|table| table.constraint_name(oid).is_some());
            let domain = catalog.types.values().find(|ty| {
                ty.domain().is_some_and(|domain| domain.checks.iter().any(|it| it.oid == oid))
            });
            let owner = table.map(|table| table.descriptor.oid).or(domain.map(|ty| ty.oid))?;
            Some(Object::Constraint(owner, oid))
        }
        _ => None,
    }
}

/// Returns PostgreSQL's comment on a built-in object.
pub fn builtin_description(object: Oid, wanted: Option<Oid>) -> Option<&'static str> {
    let functions = include_str!("../relations/facts/pg_proc_description.tsv").lines();
    if wanted.is_none_or(|class| class == class::PROC) {
        let mut functions = functions.filter_map(|line| line.split_once('\t'));
        let found = functions.find(|(oid, _)| oid.parse() == Ok(object.0));
        if let Some((_, description)) = found {
            return Some(description);
        }
        if let Some(function) = administration::by_oid(object) {
            return Some(function.description);
        }
    }
    include_str!("../relations/facts/pg_description.tsv").lines().find_map(|line| {
        let mut fields = line.splitn(4, '\t');
        let oid: u32 = fields.next()?.parse().ok()?;
        let class: u32 = fields.next()?.parse().ok()?;
        fields.next()?;
        let matches = oid == object.0 && wanted.is_none_or(|wanted| wanted.0 == class);
        if matches { fields.next() } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_split_and_folded() {
        let parts = |name| split_name(name).expect("a name");
        assert_eq!(parts("Public.\"My \"\"T\""), ["public", "My \"T"]);
        assert_eq!(parts("\"a.b\""), ["a.b"]);
        assert!(split_name("a b").is_err() && split_name("").is_err() && split_name("a.").is_err());
    }
}
