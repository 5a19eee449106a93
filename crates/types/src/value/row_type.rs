//! Named row types: composite types, and the row types of tables and views.
//!
//! Their values are records. The type modifier of `record` says which named type a value has.

use std::fmt::Debug;

use super::{
    Datum, ValueSettings, record,
    text::{self, spaces},
};
use crate::{
    error::{ValueError, ValueErrorKind},
    ids::Oid,
    types::{SqlType, TypeMod},
};

/// The modifiers below this one identify anonymous row types.
pub const FIRST_NAMED_MODIFIER: i32 = 1 << 26;

/// The row type of a relation has this OID plus twice the relation's.
pub const FIRST_RELATION_TYPE: u32 = 1 << 30;

/// Identifies a named row type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowTypeId {
    Composite(Oid),
    Relation(Oid),
}

impl RowTypeId {
    /// Returns the named type of a record, or of the elements of an array.
    pub fn of(ty: TypeMod) -> Option<RowTypeId> {
        if ty.typmod < FIRST_NAMED_MODIFIER || !record::is_in(ty.ty) {
            return None;
        }
        let number = (ty.typmod - FIRST_NAMED_MODIFIER).unsigned_abs();
        let oid = Oid(number / 2);
        Some(if number % 2 == 1 { RowTypeId::Relation(oid) } else { RowTypeId::Composite(oid) })
    }

    /// Returns the type of its values. It is anonymous if the OID is too large for a modifier.
    pub fn value_type(self) -> TypeMod {
        let is_relation = matches!(self, RowTypeId::Relation(_));
        let number = 2 * i64::from(self.owner().0) + i64::from(is_relation);
        let typmod = i32::try_from(i64::from(FIRST_NAMED_MODIFIER) + number).unwrap_or(-1);
        TypeMod { ty: SqlType::Record, typmod }
    }

    /// Returns the catalog object that defines the fields.
    pub fn owner(self) -> Oid {
        match self {
            RowTypeId::Composite(oid) | RowTypeId::Relation(oid) => oid,
        }
    }
}

/// Returns the OID that clients see for a type. That of an array follows that of its elements.
pub fn type_oid(ty: TypeMod) -> u32 {
    let element = match RowTypeId::of(ty) {
        None => return ty.ty.oid(),
        Some(RowTypeId::Composite(oid)) => oid.0,
        Some(RowTypeId::Relation(oid)) => FIRST_RELATION_TYPE + 2 * oid.0,
    };
    element + u32::from(ty.ty.element().is_some())
}

/// A field of a row type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowField {
    pub name: String,
    pub ty: TypeMod,
    pub domain: Option<Oid>,
}

/// Looks up named row types.
pub trait RowTypes: Debug + Send + Sync {
    /// Returns the fields that have not been dropped, or `None` if the type does not exist.
    fn row_fields(&self, id: RowTypeId) -> Option<Vec<RowField>>;
}

/// Resolves the names in fields of types such as `regclass`.
#[doc(hidden)]
pub trait ObjectOids: Send + Sync {
    /// Returns a `Datum::Oid`.
    fn oid_of(&self, ty: SqlType, name: &str) -> Result<Datum, ValueError>;
}

/// True if a value of this type, or one of its fields at any depth, is named by a session.
#[doc(hidden)]
pub fn has_names(ty: TypeMod, types: &dyn RowTypes) -> bool {
    let fields = RowTypeId::of(ty).and_then(|id| types.row_fields(id)).unwrap_or_default();
    ty.ty.is_named_by_session() || fields.iter().any(|it| has_names(it.ty, types))
}

/// Returns the fields of a named row type.
pub fn fields_of(ty: TypeMod, settings: &ValueSettings) -> Result<Vec<RowField>, ValueError> {
    let found = RowTypeId::of(ty).and_then(|id| settings.row_types.as_ref()?.row_fields(id));
    found.ok_or_else(|| {
        ValueError::new(
            ValueErrorKind::Unsupported,
            "the fields of the row type are not known here",
        )
        .with_hint("Build the value with ROW(...).")
    })
}

/// Builds a record from one value for each field.
pub fn build(fields: &[RowField], values: &[Datum]) -> Result<Datum, ValueError> {
    record::build(fields.iter().zip(values).map(|(it, value)| (&*it.name, it.ty.ty, value)))
}

/// Parses the text of a named row type, or of an array of one.
pub(super) fn parse(
    ty: TypeMod,
    written: &str,
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    let fields = fields_of(ty, settings)?;
    if ty.ty == SqlType::Record {
        return parse_row(&fields, written, settings);
    }
    let mut array = text::array::parse(SqlType::Text, written, settings)?;
    array.element = SqlType::Record;
    for element in &mut array.elements {
        if let Datum::Text(written) = element {
            *element = parse_row(&fields, written, settings)?;
        }
    }
    Ok(Datum::Array(Box::new(array)))
}

fn parse_row(
    fields: &[RowField],
    written: &str,
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    let malformed = |detail: &str| {
        let message = format!("malformed record literal: \"{written}\"");
        ValueError::new(ValueErrorKind::InvalidText, message).with_detail(detail)
    };
    let inside = spaces::trim(written).strip_prefix('(');
    let mut rest = inside.ok_or_else(|| malformed("Missing left parenthesis."))?;
    let mut values = Vec::with_capacity(fields.len());
    for field in fields {
        if !values.is_empty() {
            rest = rest.strip_prefix(',').ok_or_else(|| malformed("Too few columns."))?;
        }
        let (value, after) =
            field_text(rest, &[',', ')']).ok_or_else(|| malformed("Unexpected end of input."))?;
        values.push(match after.len() == rest.len() {
            true => Datum::Null,
            false => parse_field(field.ty, &value, settings)?,
        });
        rest = after;
    }
    match rest.strip_prefix(')') {
        Some("") => build(fields, &values),
        Some(_) => Err(malformed("Junk after right parenthesis.")),
        None => Err(malformed("Too many columns.")),
    }
}

/// Parses the text of one field of a row.
#[doc(hidden)]
pub fn parse_field(
    ty: TypeMod,
    written: &str,
    settings: &ValueSettings,
) -> Result<Datum, ValueError> {
    let element = ty.ty.element().unwrap_or(ty.ty);
    let session = settings.object_oids.as_ref().filter(|_| element.names_object());
    let Some(session) = session.and_then(|it| it.upgrade()) else {
        return text::parse_with_typmod(ty, written, settings);
    };
    if ty.ty == element {
        return session.oid_of(element, written);
    }
    let mut array = text::array::parse(SqlType::Text, written, settings)?;
    array.element = element;
    for value in &mut array.elements {
        if let Datum::Text(name) = value {
            *value = session.oid_of(element, name)?;
        }
    }
    Ok(Datum::Array(Box::new(array)))
}

/// Reads a field up to its delimiter. Returns it without quotes, and the remaining text.
pub(super) fn field_text<'a>(text: &'a str, ends: &[char]) -> Option<(String, &'a str)> {
    let (mut value, mut is_quoted) = (String::new(), false);
    let mut characters = text.char_indices().peekable();
    loop {
        match characters.next()? {
            (at, end) if !is_quoted && ends.contains(&end) => return Some((value, &text[at..])),
            (_, '\\') => value.push(characters.next()?.1),
            (_, '"') if is_quoted && characters.next_if(|it| it.1 == '"').is_some() => {
                value.push('"');
            }
            (_, '"') => is_quoted = !is_quoted,
            (_, character) => value.push(character),
        }
    }
}
