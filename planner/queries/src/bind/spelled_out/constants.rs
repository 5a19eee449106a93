//! Rewrites the constants and type names of a stored query so that every session reads them alike.

use std::collections::BTreeSet;

use cortex_functions::registry;
use cortex_shard_api::{
    Datum, Oid, SqlType, TypeMod,
    value::{
        ValueSettings,
        enumerated::place,
        text::{format, parse_for},
    },
};
use cortex_sql_parser::array_types::{element_type, innermost_type};
use sqlparser::ast::{DataType, ObjectNamePart};

use super::{Change, in_front};
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, types::data_type, write::split_name},
    catalog::{
        Catalog,
        deparse::{identifier, quote, relation_parts, routine::identity, with_schemas},
        dependencies::Object,
        earlier_releases::new_builtin_name,
        naming::split_qualified,
        routines::DeclaredType,
    },
};

/// Translates constants and type names from one version of the catalog to another.
pub(super) struct Constants<'a> {
    pub change: &'a Change<'a>,
    /// The objects that they refer to.
    pub uses: BTreeSet<Object>,
    pub named_types: Vec<Object>,
    /// The error for the first `regclass` constant that names no relation.
    pub unresolved: Option<PlanError>,
}

impl Constants<'_> {
    /// Returns the new text of a string constant of a type; `None` if it stays as it is.
    pub fn string(&mut self, text: &str, ty: TypeMod) -> Option<String> {
        let mut value = match ty.ty.element().unwrap_or(ty.ty) {
            SqlType::Regproc | SqlType::Regprocedure => return self.routine_name(text),
            _ if ty.ty.names_object() => return self.object_name(text, ty.ty),
            _ if self.change.stored.is_some() && reads_clock(text, ty.ty) => return None,
            SqlType::Enum(known) => {
                self.uses.insert(Object::Type(Oid(known.oid)));
                parse_for(ty, text, self.change.settings).ok()?
            }
            element if is_read_by_settings(element) => {
                parse_for(ty, text, self.change.settings).ok()?
            }
            _ => return None,
        };
        if let SqlType::Enum(known) = ty.ty.element().unwrap_or(ty.ty) {
            relabel(&mut value, &self.change.after.enums.get(&known.oid)?.values);
        }
        let mut printed = String::new();
        format(&value, ty.ty, &ValueSettings::default(), &mut printed);
        Some(printed)
    }

    /// Returns the current text of a `regproc` or `regprocedure` that names a user's routine.
    fn routine_name(&mut self, text: &str) -> Option<String> {
        let (before, after) = (self.change.before, self.change.after);
        let signature = text.trim_end().strip_suffix(')').and_then(|it| it.split_once('('));
        let mut parts = split_qualified(signature.map_or(text, |it| it.0))?;
        let (name, schema) = (parts.pop()?, parts.pop());
        let mut found = match self.change.stored {
            Some(definition) => definition.routines(before, schema.as_deref(), &name),
            None => before.routines(schema.as_deref(), &name),
        };
        if let Some((_, types)) = signature {
            let binder = Binder::for_principal(
                crate::bind::security::Principal::SERVER,
                before,
                self.change.settings,
                "".into(),
                Vec::new(),
            );
            let types = types.split_terminator(',').map(|name| {
                let (ty, domain) =
                    binder.named_type(&cortex_sql_parser::parse_type(name).ok()?).ok()?;
                self.uses.extend(crate::catalog::dependencies::type_object(ty, domain));
                Some(DeclaredType::Value(ty, domain).oid())
            });
            let types = types.collect::<Option<Vec<u32>>>()?;
            found.retain(|it| it.inputs().map(|it| it.ty.oid()).eq(types.iter().copied()));
        }
        let routine = after.routines.get(&found.first().filter(|_| found.len() == 1)?.oid)?;
        self.uses.insert(Object::Routine(routine.oid));
        match signature {
            Some(_) => Some(with_schemas(true, || identity(after, routine))),
            None => qualified(after, routine.schema, &routine.name),
        }
    }

    /// Returns the qualified name of the object that a `regclass` or similar constant names.
    fn object_name(&mut self, text: &str, ty: SqlType) -> Option<String> {
        if text == "-" || text.parse::<u32>().is_ok() {
            return None;
        }
        let (before, after) = (self.change.before, self.change.after);
        let element = text.trim().strip_suffix("[]").filter(|_| ty == SqlType::Regtype);
        let mut parts = split_qualified(element.unwrap_or(text))?;
        if let Err(error) = before.catalog.check_database_of(&parts) {
            self.unresolved.get_or_insert(error);
            return None;
        }
        let (name, schema) = (parts.pop()?, parts.pop());
        match ty {
            SqlType::Regclass => {
                let Some(oid) = before.relation_oid(schema.as_deref(), &name) else {
                    let name = schema.map_or(name.clone(), |schema| format!("{schema}.{name}"));
                    let message = format!("relation \"{name}\" does not exist");
                    self.unresolved
                        .get_or_insert(PlanError::new(PlanErrorKind::UndefinedTable, message));
                    return None;
                };
                let (schema, name) = relation_parts(after, oid)?;
                self.uses.insert(Object::Relation(oid));
                qualified(after, schema, &name)
            }
            SqlType::Regtype if registry::type_oid_by_name(text).is_none() => {
                let ty = after.types.get(&before.user_type(schema.as_deref(), &name)?.oid)?;
                self.uses.insert(Object::Type(ty.oid));
                Some(qualified(after, ty.schema, &ty.name)? + element.map_or("", |_| "[]"))
            }
            SqlType::Regconfig | SqlType::Regdictionary | SqlType::Regcollation => {
                let is_built_in = match cortex_shard_api::value::text_search::object_oid(ty, text) {
                    Some(oid) => oid.is_ok(),
                    None => before.collation(schema.as_deref(), &name).ok()?.user_oid().is_none(),
                };
                let found = before.catalog.schema_object_of_text(ty, &before.search_path, text);
                let object = after.schema_objects.get(&found.filter(|_| !is_built_in)?.oid)?;
                self.uses.insert(Object::SchemaObject(object.oid));
                qualified(after, object.schema, &object.name)
            }
            SqlType::Regnamespace => {
                let schema = after.schemas.get(&before.catalog.schema_by_name(&name)?.oid)?;
                self.uses.insert(Object::Schema(schema.oid));
                Some(quote(&schema.name))
            }
            _ => None,
        }
    }

    /// Replaces the name of a user's collation by its current, qualified name.
    pub fn collation(&mut self, name: &mut sqlparser::ast::ObjectName) {
        let (written, after) = (cortex_sql_parser::collation::qualified(name), self.change.after);
        if let Ok(collation) =
            self.change.before.collation(written.schema.as_deref(), &written.name)
            && let Some(object) = after.schema_objects.get(&Oid(collation.oid()))
            && let Some(schema) = after.schemas.get(&object.schema)
        {
            self.uses.insert(Object::SchemaObject(object.oid));
            *name = vec![in_front(&schema.name), identifier(&object.name)].into();
        }
    }

    /// Replaces the name of a user's type by its current, qualified name. Returns that type,
    /// unless the name is that of an array.
    pub fn type_name(&mut self, ty: &mut DataType) -> Option<TypeMod> {
        if let Some(qualified) =
            self.change.stored.and_then(|it| it.qualified_type(self.change.before, ty))
        {
            *ty = qualified;
        }
        // Without its schema, the name would be taken for one that an earlier release stored.
        let is_of_extension =
            data_type(ty).is_ok_and(|it| it.ty.element().unwrap_or(it.ty).is_of_extension());
        if let Some(name) = new_builtin_name(ty) {
            let schema = if is_of_extension { "public" } else { "pg_catalog" };
            name.0.insert(0, ObjectNamePart::Identifier(identifier(schema)));
        }
        if data_type(ty).is_ok() {
            return None;
        }
        let (before, after) = (self.change.before, self.change.after);
        if element_type(ty).is_some() {
            return self.type_name(innermost_type(ty)).and(None);
        }
        match ty {
            DataType::Custom(written, _)
                if let Ok((schema, name)) = split_name(written)
                    && let Ok(Some((ty, domain))) =
                        before.declared_type(schema.as_deref(), &name, false)
                    && let Some(object) = crate::catalog::dependencies::type_object(ty, domain)
                    && let Some(found) = after.securable(object.owner())
                    && let Some(schema) = found.schema.and_then(|it| after.schemas.get(&it)) =>
            {
                self.uses.insert(object);
                *written = vec![in_front(&schema.name), identifier(found.name)].into();
                self.named_types.push(object);
                Some(ty)
            }
            _ => None,
        }
    }
}

/// True for types whose input depends on DateStyle, IntervalStyle, TimeZone or the clock.
fn is_read_by_settings(ty: SqlType) -> bool {
    let ty = if let SqlType::Range(range) = ty { range.subtype() } else { ty };
    ["date", "time", "timetz", "timestamp", "timestamptz", "interval"].contains(&ty.catalog_name())
}

/// True for a date or time constant whose value depends on the time at which it is read.
pub(crate) fn reads_clock(text: &str, ty: SqlType) -> bool {
    let is_clock = |word: &str| {
        ["now", "today", "tomorrow", "yesterday"].iter().any(|it| word.eq_ignore_ascii_case(it))
    };
    is_read_by_settings(ty.element().unwrap_or(ty))
        && text.split(|c: char| !c.is_ascii_alphabetic()).any(is_clock)
}

/// Replaces enum values by those at the same positions of the sort order.
fn relabel(value: &mut Datum, values: &[String]) {
    match value {
        Datum::Enum(stored) => {
            if let Some(current) = values.iter().find(|other| place(other) == place(stored)) {
                *stored = current.as_str().into();
            }
        }
        Datum::Array(array) => array.elements.iter_mut().for_each(|it| relabel(it, values)),
        _ => {}
    }
}

fn qualified(catalog: &Catalog, schema: Oid, name: &str) -> Option<String> {
    Some(format!("{}.{}", quote(&catalog.schemas.get(&schema)?.name), quote(name)))
}
