//! Lowers references to the fields of a row and of its document.
//!
//! A document field is jsonb while it is compared, sorted or traversed, and text in the result. A
//! name that PROJECT gives to a field therefore keeps a reference to its source.

use cortexql::{
    Span, Spanned,
    ast::{Field, JsonPath, Name, Step},
};

use super::{Context, sql::Sql};
use crate::{PlanError, PlanErrorKind};

/// A column or a field.
#[derive(Clone, Debug)]
pub(super) enum Value {
    /// A value with its SQL type.
    Plain(Sql),
    /// A column of text.
    Text(Sql),
    /// A whole document: jsonb, for the client as well.
    Document(Sql),
    /// The value at a path of a document. The path is empty if `document` holds only that value.
    Field { document: Sql, path: Vec<Step> },
}

/// A named value.
#[derive(Clone, Debug)]
pub(super) struct Column {
    pub name: String,
    pub value: Value,
}

/// The columns available to a stage.
#[derive(Clone, Debug)]
pub(super) struct Columns {
    /// The current columns of the rows.
    pub shown: Vec<Column>,
    /// The columns from before PROJECT, which a later stage may still reference.
    pub hidden: Vec<Column>,
    /// The document that `JSON(path)` reads, even if PROJECT reuses its name.
    pub document: Option<Column>,
}

impl Value {
    /// Returns the expression for comparisons, which is jsonb for a document value.
    pub fn compared(&self, span: Span) -> Sql {
        match self {
            Value::Plain(sql) | Value::Text(sql) | Value::Document(sql) => sql.moved(span),
            Value::Field { document, path } if path.is_empty() => document.moved(span),
            Value::Field { document, path } => {
                let sql = Sql::at(span).sql("(").add(&document.moved(span));
                sql.sql("#>").text(path_text(path)).sql(")")
            }
        }
    }

    /// Returns the expression for sorting and grouping. JSON null is NULL, like a missing field.
    pub fn ranked(&self, span: Span) -> Sql {
        let (document, path) = match self {
            Value::Plain(_) | Value::Text(_) => return self.compared(span),
            // The value is derived from an already ranked value.
            Value::Field { path, .. } if path.is_empty() => return self.compared(span),
            Value::Document(document) => (document, &[][..]),
            Value::Field { document, path } => (document, &path[..]),
        };
        let sql = Sql::at(span).sql("cortexql_field(").add(&document.moved(span));
        sql.sql(",").text(path_text(path)).sql(")")
    }

    /// Returns the expression for the client. A field is returned as text.
    pub fn shown(&self, span: Span) -> Sql {
        match self {
            Value::Plain(sql) | Value::Text(sql) | Value::Document(sql) => sql.moved(span),
            Value::Field { .. } => self.text(span),
        }
    }

    /// Returns the text at the path, or NULL for JSON null. Applies only to documents.
    pub fn text(&self, span: Span) -> Sql {
        let (document, path) = match self {
            Value::Plain(sql) | Value::Text(sql) => return sql.moved(span),
            Value::Document(document) => (document, &[][..]),
            Value::Field { document, path } => (document, &path[..]),
        };
        let sql = Sql::at(span).sql("(").add(&document.moved(span));
        sql.sql("#>>").text(path_text(path)).sql(")")
    }

    /// Returns a value of the same kind that is held directly by `sql`.
    pub fn of(&self, sql: Sql) -> Value {
        match self {
            Value::Plain(_) => Value::Plain(sql),
            Value::Text(_) => Value::Text(sql),
            Value::Document(_) => Value::Document(sql),
            Value::Field { .. } => Value::Field { document: sql, path: Vec::new() },
        }
    }

    pub fn is_json(&self) -> bool {
        matches!(self, Value::Document(_) | Value::Field { .. })
    }
}

/// A path as PostgreSQL's `#>` takes it: the text of an array of text.
pub(super) fn path_text(path: &[Step]) -> String {
    let steps = path.iter().map(|step| match step {
        Step::Field(name) if is_bare(name) => name.clone(),
        Step::Field(name) => {
            let escaped = name.replace('\\', "\\\\").replace('"', "\\\"");
            format!("\"{escaped}\"")
        }
        Step::Index(index) => index.to_string(),
    });
    format!("{{{}}}", steps.collect::<Vec<_>>().join(","))
}

/// Whether an element of an array needs no quotes.
fn is_bare(name: &str) -> bool {
    !name.is_empty()
        && !name.eq_ignore_ascii_case("null")
        && name.chars().all(|c| c.is_alphanumeric() || c == '_')
}

impl Columns {
    pub fn of_keyspace(span: Span) -> Columns {
        let plain = |name: &'static str| Column {
            name: name.to_owned(),
            value: Value::Plain(Sql::at(span).sql(name)),
        };
        let value = Value::Document(Sql::at(span).sql("value"));
        let value = Column { name: "value".to_owned(), value };
        let key = Column { name: "key".to_owned(), value: Value::Text(Sql::at(span).sql("key")) };
        Columns {
            shown: vec![key, value.clone(), plain("raw")],
            hidden: vec![plain("expires_at")],
            document: Some(value),
        }
    }

    /// Resolves a field, and returns its value and the name for its column.
    pub fn find(
        &self,
        field: &Spanned<Field>,
        context: &Context<'_>,
    ) -> Result<(String, Value), PlanError> {
        let at = context.position(field.span);
        let (column, steps) = match &field.node {
            Field::Json(JsonPath { steps }) => (self.document.as_ref(), steps),
            Field::Column { name, steps } => (self.named(name), steps),
        };
        let column = column.ok_or_else(|| self.unknown(&field.node).at(at))?;
        if steps.is_empty() {
            return Ok((column.name.clone(), column.value.clone()));
        }
        let (document, before) = match &column.value {
            Value::Document(document) => (document, &[][..]),
            Value::Field { document, path } => (document, &path[..]),
            Value::Plain(_) | Value::Text(_) => {
                return Err(PlanError::new(
                    PlanErrorKind::WrongObjectType,
                    format!("column \"{}\" is not a document", column.name),
                )
                .at(at));
            }
        };
        let label = steps.iter().rev().find_map(|step| match step {
            Step::Field(name) => Some(name.clone()),
            Step::Index(_) => None,
        });
        let path = before.iter().chain(steps).cloned().collect();
        let value = Value::Field { document: document.clone(), path };
        Ok((label.unwrap_or_else(|| column.name.clone()), value))
    }

    /// Finds a column by exact name, or else case-insensitively.
    fn named(&self, name: &str) -> Option<&Column> {
        let columns = || self.shown.iter().chain(&self.hidden);
        columns()
            .find(|column| column.name == name)
            .or_else(|| columns().find(|column| column.name.eq_ignore_ascii_case(name)))
    }

    fn unknown(&self, field: &Field) -> PlanError {
        let names = self.shown.iter().chain(&self.hidden).map(|column| column.name.as_str());
        let names = names.collect::<Vec<_>>().join(", ");
        let (message, hint) = match field {
            Field::Json(_) => (
                "JSON(...) has no document to read at this stage".to_owned(),
                format!("Available columns: {names}."),
            ),
            Field::Column { name, .. } => (
                format!("column \"{name}\" does not exist"),
                match self.document {
                    Some(_) => {
                        format!(
                            "Available columns: {names}. A document field is JSON(\"$.{name}\")."
                        )
                    }
                    None => format!("Available columns: {names}."),
                },
            ),
        };
        PlanError::new(PlanErrorKind::UndefinedColumn, message).with_hint(hint)
    }
}

/// Returns the name of a result column.
pub(super) fn label(alias: Option<&Name>, otherwise: String) -> String {
    alias.map_or(otherwise, |alias| alias.node.clone())
}
