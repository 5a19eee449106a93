//! Implements the functions about publications and replica identities.

use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind, value::ArrayValue};

use super::{Call, Result};
use crate::relations::{
    facts,
    publications::{column_numbers, row_filter},
};

impl Call<'_> {
    /// Returns the values of all rows of `pg_get_publication_tables`. Its kernel splits them.
    pub(super) fn publication_tables(&self) -> Result<Datum> {
        let (catalog, name) = (self.session.catalog(), self.text(0).unwrap_or_default());
        let publication = catalog.publication_by_name(name).ok_or_else(|| {
            let message = format!("publication \"{name}\" does not exist");
            ValueError::new(ValueErrorKind::UndefinedObject, message)
        })?;
        let values = catalog.published_tables(publication).into_iter().flat_map(|table| {
            let (oid, member) = (table.descriptor.oid, publication.restriction(table));
            [Datum::Oid(oid.0), column_numbers(member), row_filter(&catalog, table, member)]
        });
        Ok(Datum::Array(Box::new(ArrayValue::flat(SqlType::Text, values.collect()))))
    }

    pub(super) fn is_publishable(&self) -> Datum {
        let (catalog, oid) = (self.session.catalog(), self.oid(0).unwrap_or_default());
        if let Some(table) = catalog.tables.get(&oid) {
            return Datum::Bool(catalog.is_publishable(table));
        }
        let exists = catalog.relation_by_oid(oid).is_some()
            || catalog.index(oid).is_some()
            || facts::relation_by_oid(oid).is_some();
        if exists { Datum::Bool(false) } else { Datum::Null }
    }

    pub(super) fn replica_identity_index(&self) -> Datum {
        let (catalog, oid) = (self.session.catalog(), self.oid(0).unwrap_or_default());
        let index = catalog.tables.get(&oid).and_then(|it| it.identity_index());
        index.map_or(Datum::Null, |(index, _)| Datum::Oid(index.0))
    }
}
