//! The catalog functions for collations and text search objects.

use cortex_planner::catalog::{
    deparse::{quote, schema_object_name, with_search_path},
    schema_objects::{ObjectClass, class_named_by},
};
use cortex_shard_api::{
    Datum, Oid, SqlType, ValueError, ValueErrorKind,
    collation::Collation,
    value::text_search::{UNACCENT, object_name, object_oid},
};

use super::{Call, Result, names::split_name};

/// Returns the type of this name if its values name such objects.
pub(super) fn naming_type(name: &str) -> Option<SqlType> {
    let types = [SqlType::Regcollation, SqlType::Regconfig, SqlType::Regdictionary];
    types.into_iter().find(|it| it.catalog_name() == name)
}

impl Call<'_> {
    /// Returns the text of a `regcollation`, `regconfig` or `regdictionary`.
    pub(super) fn schema_object_name(&self, ty: SqlType, oid: Oid) -> Option<String> {
        let (catalog, path) = (self.session.catalog(), self.session.search_path());
        match catalog.schema_objects.get(&oid) {
            Some(object) if Some(object.class()) != class_named_by(ty) => None,
            Some(_) => with_search_path(path, || schema_object_name(&catalog, oid)),
            None if ty == SqlType::Regcollation => {
                Collation::all().find(|it| it.oid() == oid.0).map(|it| quote(it.name()))
            }
            None => {
                let is_hidden = oid.0 == UNACCENT && path.iter().all(|it| it != "public");
                object_name(ty, oid.0)
                    .map(|it| format!("{}{it}", if is_hidden { "public." } else { "" }))
            }
        }
    }

    /// Reads the text of such a value.
    pub(super) fn schema_object_of_name(&self, ty: SqlType, name: &str) -> Result<Oid> {
        let (catalog, mut parts) = (self.session.catalog(), split_name(name)?);
        let (last, schema) = (parts.pop().unwrap_or_default(), parts.pop());
        let built_in = object_oid(ty, name).unwrap_or_else(|| {
            let found =
                Collation::by_name(&last).filter(|_| schema.is_none_or(|it| it == "pg_catalog"));
            found.map(Collation::oid).ok_or_else(|| {
                let message = format!("collation \"{last}\" for encoding \"UTF8\" does not exist");
                ValueError::new(ValueErrorKind::UndefinedObject, message)
            })
        });
        built_in.map(Oid).or_else(|missing| {
            let found = catalog.schema_object_of_text(ty, &self.session.search_path(), name);
            found.map(|it| it.oid).ok_or(missing)
        })
    }

    pub(super) fn schema_object_is_visible(&self) -> bool {
        let (catalog, oid) = (self.session.catalog(), self.oid(0).unwrap_or_default());
        let Some(object) = catalog.schema_objects.get(&oid) else { return self.is_in_sight() };
        let ty = match object.class() {
            ObjectClass::Operator => return self.is_in_sight(),
            ObjectClass::Collation => SqlType::Regcollation,
            ObjectClass::SearchConfiguration => SqlType::Regconfig,
            ObjectClass::SearchDictionary => SqlType::Regdictionary,
        };
        self.schema_object_name(ty, oid) == Some(quote(&object.name))
    }

    pub(super) fn current_search_configuration(&self) -> Result<Datum> {
        let name = self.session.setting("default_text_search_config").unwrap_or_default();
        self.schema_object_of_name(SqlType::Regconfig, &name).map(|it| Datum::Oid(it.0))
    }
}
