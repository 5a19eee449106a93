//! Qualifies the names in printed definitions that the session's search path does not find.
//!
//! Dumps need this, because they are created and restored with an empty search path.

use cortex_functions::registry;
use cortex_planner::{bind::ddl::plan::VECTOR_CLASSES, catalog::deparse};

use super::{
    Call,
    names::{relation_by_name, relation_name, split_name, user_type_name},
};

impl Call<'_> {
    /// Returns an expression with its relation names qualified as the search path requires.
    pub(super) fn with_names_in_sight(&self, expression: &str) -> String {
        let catalog = self.session.catalog();
        let in_sight = |literal: &str| {
            let name = literal.strip_prefix('\'')?.strip_suffix('\'')?.replace("''", "'");
            let mut name = split_name(&name).ok()?;
            // An unqualified stored name belongs to `public`, regardless of the search path.
            if name.len() == 1 {
                name.insert(0, "public".to_owned());
            }
            let oid = relation_by_name(self.session, &name).ok()??;
            let shown = relation_name(self.session, &catalog, oid)?;
            Some(format!("'{}'", shown.replace('\'', "''")))
        };
        let mut out = String::with_capacity(expression.len());
        let mut rest = expression;
        while !rest.is_empty() {
            let (before, literal, after) = split_at_literal(rest);
            let shown = if after.starts_with("::regclass") { in_sight(literal) } else { None };
            out += before;
            out += shown.as_deref().unwrap_or(literal);
            rest = after;
        }
        out
    }

    /// Returns true if the search path includes `public`, the schema of extension objects.
    pub(super) fn sees_public(&self) -> bool {
        self.session.search_path().iter().any(|schema| schema == "public")
    }

    /// Qualifies user-defined types, and the types, functions and operator classes of extensions,
    /// as the search path requires. String literals are unchanged.
    pub(super) fn with_types_in_sight(&self, definition: &str) -> String {
        let catalog = self.session.catalog();
        let mut names: Vec<(String, String)> = Vec::new();
        for ty in catalog.types.values() {
            let written = deparse::user_type_name(&catalog, ty);
            if let Some(shown) = user_type_name(self.session, &catalog, ty.oid)
                && shown != written
            {
                names.push((format!("::{written}"), format!("::{shown}")));
            }
        }
        let sees_public = self.sees_public();
        if !sees_public {
            let types = ["vector", "halfvec", "sparsevec", "citext", "hstore"];
            names.extend(types.map(|name| (format!("::{name}"), format!("::public.{name}"))));
            let classes = VECTOR_CLASSES.iter().map(|class| class.name);
            names.extend(classes.map(|name| (format!(" {name}"), format!(" public.{name}"))));
        }
        if sees_public && names.is_empty() {
            return definition.to_owned();
        }
        let qualified = |part: &str| {
            let part = if sees_public {
                part.to_owned()
            } else {
                with_called_schemas(part, &|name| {
                    catalog.routines_named(name).any(|it| {
                        catalog.schemas.get(&it.schema).is_some_and(|it| it.name == "public")
                    })
                })
            };
            names.iter().fold(part, |text, (name, whole)| replace_name(&text, name, whole))
        };
        let mut out = String::with_capacity(definition.len());
        let mut rest = definition;
        while !rest.is_empty() {
            let (before, literal, after) = split_at_literal(rest);
            out += &qualified(before);
            out += literal;
            rest = after;
        }
        out
    }
}

/// Returns the text before the first string literal, the literal with its quotes, and the rest.
/// An apostrophe in a quoted identifier starts no literal.
fn split_at_literal(text: &str) -> (&str, &str, &str) {
    let mut in_identifier = false;
    let start = text.bytes().position(|byte| {
        in_identifier ^= byte == b'"';
        byte == b'\'' && !in_identifier
    });
    let (before, rest) = text.split_at(start.unwrap_or(text.len()));
    // A doubled apostrophe closes the literal and opens it again.
    let mut in_literal = false;
    let end = rest.bytes().position(|byte| {
        in_literal ^= byte == b'\'';
        byte != b'\'' && !in_literal
    });
    let (literal, after) = rest.split_at(end.unwrap_or(rest.len()));
    (before, literal, after)
}

/// Replaces a name, except where it is the prefix of a longer name.
fn replace_name(text: &str, name: &str, with: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(name) {
        let is_whole = !after.starts_with(|c: char| c.is_alphanumeric() || "_$.".contains(c));
        out += before;
        out += if is_whole { with } else { name };
        rest = after;
    }
    out + rest
}

/// Qualifies calls of extension functions with their schema.
fn with_called_schemas(text: &str, is_public: &dyn Fn(&str) -> bool) -> String {
    let is_word = |sign: char| sign.is_alphanumeric() || sign == '_';
    let mut out = String::with_capacity(text.len());
    for piece in text.split_inclusive('(') {
        let called = piece.strip_suffix('(').unwrap_or_default();
        let before = called.trim_end_matches(is_word);
        let name = &called[before.len()..];
        // These words precede a relation name with a column list, not a function call.
        let word = before.split_whitespace().next_back().unwrap_or_default();
        let is_relation = ["AS", "REFERENCES"].iter().any(|it| word.eq_ignore_ascii_case(it));
        if !is_relation
            && !before.ends_with(['.', '"'])
            && (registry::is_of_extension(name) || is_public(name))
        {
            out += before;
            out += "public.";
            out += &piece[before.len()..];
        } else {
            out += piece;
        }
    }
    out
}
