//! Document schemas: the fields of a document, their types, and which are required.
//!
//! Example: `{"user": "text", "address": {"type": "object", "required": true, "fields": {"zip":
//! "text"}}}`. Undeclared fields are allowed and may hold any value. A null field counts as
//! missing, as in SQL. `CREATE KEYSPACE ... SCHEMA` turns a schema into a CHECK that calls
//! `cortexql_document`.

use cortex_shard_api::{Datum, ValueError, ValueErrorKind};

use crate::kernels::{
    call::Call,
    json::{
        build::quote,
        scan::{kind, members},
    },
    values::text,
};

/// Maximum nesting depth of schemas, because parsing is recursive.
const DEPTH_MAX: usize = 100;

/// Names of types, and what errors call their values.
const TYPES: &[(&str, Type, &str)] = &[
    ("text", Type::Text, "text"),
    ("number", Type::Number, "a number"),
    ("integer", Type::Integer, "an integer"),
    ("boolean", Type::Boolean, "a boolean"),
    ("object", Type::Object, "an object"),
    ("array", Type::Array, "an array"),
    ("any", Type::Any, "anything"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Type {
    Text,
    Number,
    Integer,
    Boolean,
    Object,
    Array,
    Any,
}

/// The schema of an object.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    fields: Vec<Field>,
}

#[derive(Clone, Debug)]
struct Field {
    name: String,
    ty: Type,
    is_required: bool,
    /// Of an object.
    inner: Schema,
}

/// A field with its path, as DESCRIBE shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentField {
    /// The path, such as `$.address.zip`.
    pub path: String,
    pub ty: &'static str,
    pub is_required: bool,
}

/// Error in the text of a schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaError {
    pub message: String,
    pub hint: String,
    /// Byte offset of the error in the text.
    pub offset: usize,
}

impl Schema {
    /// Reads a schema. `text` is valid JSON.
    pub fn parse(text: &str) -> Result<Schema, SchemaError> {
        Reader { text }.schema(text, "$", 0)
    }

    /// Returns all fields. The fields of an object follow the object.
    pub fn fields(&self) -> Vec<DocumentField> {
        let mut fields = Vec::new();
        self.list("$", &mut fields);
        fields
    }

    fn list(&self, path: &str, out: &mut Vec<DocumentField>) {
        for field in &self.fields {
            let path = step(path, &field.name);
            let ty = name_of(field.ty);
            out.push(DocumentField { path: path.clone(), ty, is_required: field.is_required });
            field.inner.list(&path, out);
        }
    }

    /// Describes the first mismatch of an object, such as `$.hits must be a number, found text`.
    fn mismatch(&self, path: &str, object: &str) -> Option<String> {
        if self.fields.is_empty() {
            return None;
        }
        let members = members(object).unwrap_or_default();
        self.fields.iter().find_map(|field| {
            let found = members.iter().find(|(name, _)| *name == field.name);
            let path = || step(path, &field.name);
            match found.map(|(_, value)| *value).filter(|value| kind(value) != "null") {
                Some(value) if field.ty.holds(value) => field.inner.mismatch(&path(), value),
                Some(value) => Some(wrong(&path(), field.ty, found_word(field.ty, value))),
                None => field.is_required.then(|| format!("{} is required", path())),
            }
        })
    }
}

impl Type {
    fn holds(self, value: &str) -> bool {
        match self {
            Type::Any => true,
            Type::Text => kind(value) == "string",
            Type::Number => kind(value) == "number",
            // jsonb prints no exponents, and keeps trailing zeros after the decimal point.
            Type::Integer => {
                let fraction = value.split_once('.').map_or("", |(_, fraction)| fraction);
                kind(value) == "number" && fraction.bytes().all(|digit| digit == b'0')
            }
            Type::Boolean => kind(value) == "boolean",
            Type::Object => kind(value) == "object",
            Type::Array => kind(value) == "array",
        }
    }
}

fn name_of(ty: Type) -> &'static str {
    TYPES.iter().find(|(_, other, _)| *other == ty).map_or("any", |(name, _, _)| name)
}

fn wrong(path: &str, ty: Type, found: &str) -> String {
    let wanted = TYPES.iter().find(|(_, other, _)| *other == ty).map_or("", |(_, _, shown)| shown);
    format!("{path} must be {wanted}, found {found}")
}

fn found_word(wanted: Type, value: &str) -> &'static str {
    match kind(value) {
        "number" if wanted == Type::Integer => "a fraction",
        "number" => "a number",
        "boolean" => "a boolean",
        "object" => "an object",
        "array" => "an array",
        "null" => "null",
        _ => "text",
    }
}

/// Appends a field to a path, in CortexQL syntax.
fn step(path: &str, name: &str) -> String {
    let is_plain = !name.is_empty()
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    let mut out = format!("{path}.");
    if is_plain {
        out.push_str(name)
    } else {
        quote(&mut out, name)
    }
    out
}

/// Parses a schema from JSON text. Every value is a slice of that text, which gives its position.
struct Reader<'a> {
    text: &'a str,
}

impl Reader<'_> {
    fn schema(&self, object: &str, path: &str, depth: usize) -> Result<Schema, SchemaError> {
        if depth > DEPTH_MAX {
            let message = format!("a schema can nest at most {DEPTH_MAX} objects");
            return Err(self.error(object, message));
        }
        let Some(members) = members(object) else {
            return Err(self.error(object, format!("the fields of {path} must be an object")));
        };
        let fields = members.into_iter().map(|(name, value)| {
            let path = step(path, &name);
            self.field(name, value, &path, depth)
        });
        Ok(Schema { fields: fields.collect::<Result<_, _>>()? })
    }

    /// `"text"` or `{"type": "text", "required": true}`.
    fn field(
        &self,
        name: String,
        value: &str,
        path: &str,
        depth: usize,
    ) -> Result<Field, SchemaError> {
        let mut field = Field { name, ty: Type::Any, is_required: false, inner: Schema::default() };
        let Some(attributes) = members(value) else {
            field.ty = self.ty(value, path)?;
            return Ok(field);
        };
        let mut ty = None;
        let mut fields = None;
        for (attribute, value) in attributes {
            match (attribute.as_str(), value) {
                ("type", value) => ty = Some(self.ty(value, path)?),
                ("required", "true") => field.is_required = true,
                ("required", "false") => field.is_required = false,
                ("required", _) => {
                    let message = format!("\"required\" of {path} must be true or false");
                    return Err(self.error(value, message));
                }
                ("fields", value) => {
                    field.inner = self.schema(value, path, depth + 1)?;
                    fields = Some(value);
                }
                (other, value) => {
                    let message = format!("{path} has the unknown attribute \"{other}\"");
                    return Err(SchemaError {
                        hint: "A field has \"type\", \"required\" and, if it is an object, \"fields\"."
                            .to_owned(),
                        ..self.error(value, message)
                    });
                }
            }
        }
        field.ty = match (ty, fields) {
            (None, Some(_)) => Type::Object,
            (Some(ty), Some(fields)) if ty != Type::Object => {
                let message = format!("{path} has fields, but is not an object");
                return Err(self.error(fields, message));
            }
            (ty, _) => ty.unwrap_or(Type::Any),
        };
        Ok(field)
    }

    fn ty(&self, value: &str, path: &str) -> Result<Type, SchemaError> {
        let found = TYPES.iter().find(|(name, _, _)| {
            value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) == Some(*name)
        });
        found.map(|(_, ty, _)| *ty).ok_or_else(|| {
            let message = match kind(value) {
                "string" => format!("{path} has the unknown type {value}"),
                _ => format!("the type of {path} must be a name in quotes"),
            };
            self.error(value, message)
        })
    }

    /// `part` is a slice of the text, and its start is the error position.
    fn error(&self, part: &str, message: String) -> SchemaError {
        let names: Vec<&str> = TYPES.iter().map(|(name, _, _)| *name).collect();
        SchemaError {
            message,
            hint: format!("Types are {}.", names.join(", ")),
            offset: (part.as_ptr() as usize).saturating_sub(self.text.as_ptr() as usize),
        }
    }
}

/// `cortexql_document(value, schema)`: returns true, or an error that describes the mismatch. A
/// missing document cannot match.
pub(crate) fn check(_: &Call<'_>, args: &[Datum]) -> Result<Datum, ValueError> {
    let schema = match args.get(1) {
        None | Some(Datum::Null) => return Ok(Datum::Null),
        Some(schema) => text(schema)?,
    };
    let schema = Schema::parse(schema).map_err(|error| {
        ValueError::new(ValueErrorKind::InvalidParameter, error.message).with_hint(error.hint)
    })?;
    let found = match args.first() {
        None | Some(Datum::Null) => "no JSON",
        Some(value) => {
            let value = text(value)?;
            if kind(value) == "object" {
                return match schema.mismatch("$", value) {
                    None => Ok(Datum::Bool(true)),
                    Some(reason) => Err(ValueError::new(ValueErrorKind::CheckViolation, reason)),
                };
            }
            found_word(Type::Object, value)
        }
    };
    let reason = wrong("$", Type::Object, found);
    Err(ValueError::new(ValueErrorKind::CheckViolation, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(schema: &str, document: &str) -> Option<String> {
        Schema::parse(schema).expect("a schema").mismatch("$", document)
    }

    #[test]
    fn documents_fit_or_the_path_is_named() {
        let schema = r#"{"user": "text", "hits": {"type": "number", "required": true}}"#;
        assert_eq!(refusal(schema, r#"{"hits": 1.5, "user": "a", "more": [1]}"#), None);
        assert_eq!(refusal(schema, r#"{"hits": 1, "user": null}"#), None);
        let text = refusal(schema, r#"{"hits": "1"}"#);
        assert_eq!(text.as_deref(), Some("$.hits must be a number, found text"));
        for missing in [r#"{"user": "a"}"#, r#"{"hits": null}"#] {
            assert_eq!(refusal(schema, missing).as_deref(), Some("$.hits is required"));
        }
    }

    #[test]
    fn integers_have_no_fraction() {
        let schema = r#"{"n": "integer"}"#;
        assert_eq!(refusal(schema, r#"{"n": -1234567890123456789012}"#), None);
        assert_eq!(refusal(schema, r#"{"n": 5.00}"#), None);
        let half = refusal(schema, r#"{"n": 0.5}"#);
        assert_eq!(half.as_deref(), Some("$.n must be an integer, found a fraction"));
    }

    #[test]
    fn objects_have_fields_of_their_own() {
        let schema = r#"{"a b": {"required": true, "fields": {"zip": {"required": true}}}}"#;
        assert_eq!(refusal(schema, r#"{"a b": {"zip": false}}"#), None);
        let inner = refusal(schema, r#"{"a b": {}}"#);
        assert_eq!(inner.as_deref(), Some("$.\"a b\".zip is required"));
        let outer = refusal(schema, r#"{"a b": []}"#);
        assert_eq!(outer.as_deref(), Some("$.\"a b\" must be an object, found an array"));
        let fields = Schema::parse(schema).expect("a schema").fields();
        let shown: Vec<_> = fields.iter().map(|field| (field.path.as_str(), field.ty)).collect();
        assert_eq!(shown, [("$.\"a b\"", "object"), ("$.\"a b\".zip", "any")]);
    }

    #[test]
    fn invalid_schema_is_rejected_with_its_path() {
        for (schema, at, message) in [
            (r#"{"a": "txt"}"#, "\"txt\"", "$.a has the unknown type \"txt\""),
            (r#"{"a": {"type": 1}}"#, "1}", "the type of $.a must be a name in quotes"),
            (r#"{"a": {"req": true}}"#, "true", "$.a has the unknown attribute \"req\""),
            (r#"{"a": {"required": 1}}"#, "1}", "\"required\" of $.a must be true or false"),
            (r#"{"a": {"fields": []}}"#, "[]", "the fields of $.a must be an object"),
            (
                r#"{"a": {"type": "text", "fields": {}}}"#,
                "{}}",
                "$.a has fields, but is not an object",
            ),
        ] {
            let error = Schema::parse(schema).expect_err(schema);
            assert_eq!(
                (error.message.as_str(), error.offset),
                (message, schema.find(at).expect(at))
            );
        }
    }
}
