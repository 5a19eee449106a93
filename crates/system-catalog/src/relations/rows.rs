//! Builder for the rows of a system relation, with values given by column name.

use std::net::IpAddr;

use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use cortex_planner::catalog::{
    Catalog,
    edit::{PG_CATALOG, PUBLIC},
};
use cortex_shard_api::{
    Datum, Oid, SqlType, TypeMod, ValueError, ValueErrorKind,
    value::{self, ArrayValue, ValueSettings, arrow::array_from_datums, inet::Inet},
};

use super::facts::RelationFacts;

/// The rows added to one relation, stored as columns.
pub struct Rows {
    facts: &'static RelationFacts,
    /// The current database's name, which most information_schema views have as a column.
    database: String,
    /// The schema of extensions in this database. Built-in objects name `public` of the first one.
    public: Oid,
    columns: Vec<Vec<Datum>>,
    count: usize,
}

impl Rows {
    pub fn new(facts: &'static RelationFacts, catalog: &Catalog) -> Rows {
        let database = catalog.database_name(catalog.current_database()).unwrap_or_default();
        let database = database.to_owned();
        Rows {
            facts,
            database,
            public: extension_schema(catalog),
            columns: facts.columns.iter().map(|_| Vec::new()).collect(),
            count: 0,
        }
    }

    pub fn database(&self) -> Datum {
        text(&self.database)
    }

    /// Adds a row. Omitted columns are NULL, or the type's zero value if they are NOT NULL.
    pub fn push<'a>(&mut self, values: impl IntoIterator<Item = (&'a str, Datum)>) {
        for (name, value) in values {
            let position = self.facts.position(name);
            debug_assert!(position.is_some(), "{} has no column {name}", self.facts.name);
            if let Some(column) = position.and_then(|position| self.columns.get_mut(position)) {
                column.push(value);
            }
        }
        self.count += 1;
        for (column, facts) in self.columns.iter_mut().zip(&self.facts.columns) {
            if column.len() < self.count {
                column.push(facts.unsaid());
            }
        }
    }

    /// Adds rows from text as COPY writes it: tabs between columns, `\N` for NULL.
    pub fn push_text(
        &mut self,
        text: &str,
        keep: impl Fn(&[&str]) -> bool,
    ) -> Result<(), ValueError> {
        for line in text.lines() {
            let fields: Vec<&str> = line.split('\t').collect();
            if !keep(&fields) {
                continue;
            }
            for ((column, facts), field) in
                self.columns.iter_mut().zip(&self.facts.columns).zip(&fields)
            {
                column.push(parse(facts.ty, field)?);
            }
            self.count += 1;
        }
        Ok(())
    }

    /// The rows as a batch of all columns.
    pub fn finish(self, schema: arrow::datatypes::SchemaRef) -> Result<RecordBatch, ValueError> {
        let mut arrays = Vec::with_capacity(self.columns.len());
        for (mut column, facts) in self.columns.into_iter().zip(&self.facts.columns) {
            if self.public != PUBLIC && facts.name.ends_with("namespace") {
                let foreign =
                    |value: &&mut Datum| matches!(value, Datum::Oid(oid) if *oid == PUBLIC.0);
                column.iter_mut().filter(foreign).for_each(|it| *it = Datum::Oid(self.public.0));
            }
            arrays.push(array_from_datums(facts.ty.ty, &column)?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(self.count));
        RecordBatch::try_new_with_options(schema, arrays, &options)
            .map_err(|error| ValueError::new(ValueErrorKind::Internal, error.to_string()))
    }
}

/// Returns the schema in which the objects of extensions are listed. `public` can be renamed or
/// dropped, and a dump tool fails if the schema of an object does not exist.
fn extension_schema(catalog: &Catalog) -> Oid {
    // Users' objects in the first database have this OID too, so it must not be replaced there.
    if catalog.schemas.contains_key(&PUBLIC) {
        return PUBLIC;
    }
    catalog.schema_by_name("public").map_or(PG_CATALOG, |schema| schema.oid)
}

/// A value from its text, `\N` for NULL.
pub fn parse(ty: impl Into<TypeMod>, field: &str) -> Result<Datum, ValueError> {
    let (ty, settings) = (ty.into(), &ValueSettings::default());
    if field == "\\N" {
        return Ok(Datum::Null);
    }
    let ty = match ty.ty {
        // The facts files hold numeric OIDs.
        ty if ty.is_oid_like() => SqlType::Oid,
        ty => ty,
    };
    if ty == SqlType::Array(&SqlType::Oid) && !field.starts_with('{') {
        // The elements of an oidvector are separated by spaces.
        let elements: Result<Vec<Datum>, ValueError> = field
            .split_whitespace()
            .map(|oid| value::text::parse(SqlType::Oid, oid, settings))
            .collect();
        return Ok(array(SqlType::Oid, elements?));
    }
    value::text::parse(ty, field, settings)
}

pub fn oid(oid: Oid) -> Datum {
    Datum::Oid(oid.0)
}

/// Returns a count as an int8.
pub fn count(n: u64) -> Datum {
    Datum::Int8(i64::try_from(n).unwrap_or(i64::MAX))
}

pub fn text(text: impl AsRef<str>) -> Datum {
    Datum::Text(text.as_ref().into())
}

/// Returns a text value, or NULL for `None`.
pub fn maybe_text(value: Option<impl AsRef<str>>) -> Datum {
    value.map_or(Datum::Null, text)
}

/// Returns an inet value.
pub fn address(address: IpAddr) -> Datum {
    Inet::host(address).datum(SqlType::Inet)
}

/// A one-byte `"char"`.
pub fn letter(letter: char) -> Datum {
    Datum::Text(letter.to_string().into())
}

pub fn array(element: SqlType, elements: Vec<Datum>) -> Datum {
    Datum::Array(Box::new(ArrayValue::flat(element, elements)))
}

pub fn int2_array(values: impl IntoIterator<Item = i16>) -> Datum {
    array(SqlType::Int2, values.into_iter().map(Datum::Int2).collect())
}

pub fn oid_array(values: impl IntoIterator<Item = u32>) -> Datum {
    array(SqlType::Oid, values.into_iter().map(Datum::Oid).collect())
}

pub fn text_array(values: impl IntoIterator<Item = String>) -> Datum {
    array(SqlType::Text, values.into_iter().map(text).collect())
}

/// `YES` or `NO` of information_schema.
pub fn yes_no(value: bool) -> Datum {
    text(if value { "YES" } else { "NO" })
}
