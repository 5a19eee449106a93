//! Generates names as PostgreSQL does: `t_pkey`, `t_a_b_key`, `t_a_fkey1`.

use super::Catalog;
use cortex_shard_api::Oid;

pub use cortex_shard_api::value::text::NAME_LEN_MAX as NAME_BYTES_MAX;

/// Splits a name in a string, such as `"a".b`, into its folded parts; `None` if it is no name.
pub fn split_qualified(name: &str) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    let mut rest = name.trim();
    loop {
        if let Some(quoted) = rest.strip_prefix('"') {
            let mut part = String::new();
            let mut chars = quoted.char_indices().peekable();
            let end = loop {
                match chars.next() {
                    Some((_, '"')) if chars.peek().is_some_and(|(_, c)| *c == '"') => {
                        chars.next();
                        part.push('"');
                    }
                    Some((position, '"')) => break position + 1,
                    Some((_, c)) => part.push(c),
                    None => return None,
                }
            };
            parts.push(part);
            rest = quoted[end..].trim_start();
        } else {
            let end = rest.find('.').unwrap_or(rest.len());
            let part = rest[..end].trim();
            if part.is_empty() || part.contains(char::is_whitespace) || part.contains('"') {
                return None;
            }
            parts.push(part.to_lowercase());
            rest = &rest[end..];
        }
        match rest.strip_prefix('.') {
            Some(after) => rest = after.trim_start(),
            None if rest.is_empty() => return Some(parts),
            None => return None,
        }
    }
}

/// `name1_name2_label`, with the longer of the two names cut until it fits.
pub fn object_name(name1: &str, name2: Option<&str>, label: &str) -> String {
    let overhead = label.len() + 1 + usize::from(name2.is_some());
    let available = NAME_BYTES_MAX.saturating_sub(overhead);
    let (mut len1, mut len2) = (name1.len(), name2.map_or(0, str::len));
    while len1 + len2 > available {
        if len1 > len2 {
            len1 -= 1;
        } else {
            len2 -= 1;
        }
    }
    let name1 = cut(name1, len1);
    match name2 {
        Some(name2) => format!("{name1}_{}_{label}", cut(name2, len2)),
        None => format!("{name1}_{label}"),
    }
}

fn cut(name: &str, bytes: usize) -> &str {
    let end = (0..=bytes.min(name.len())).rev().find(|end| name.is_char_boundary(*end));
    &name[..end.unwrap_or(0)]
}

/// Column names joined for an index's or a foreign key's name.
pub fn joined_columns<'a>(columns: impl Iterator<Item = &'a str>) -> String {
    let joined = columns.collect::<Vec<_>>().join("_");
    cut(&joined, NAME_BYTES_MAX).to_owned()
}

/// Returns the first unused name: without a number, then with 1, 2, ...
pub fn choose(
    name1: &str,
    name2: Option<&str>,
    label: &str,
    taken: impl Fn(&str) -> bool,
) -> String {
    let name = object_name(name1, name2, label);
    if !taken(&name) {
        return name;
    }
    let mut number = 1u64;
    loop {
        let name = object_name(name1, name2, &format!("{label}{number}"));
        if !taken(&name) {
            return name;
        }
        number += 1;
    }
}

impl Catalog {
    /// A free relation name in a schema.
    pub fn choose_relation_name(
        &self,
        schema: Oid,
        name1: &str,
        name2: Option<&str>,
        label: &str,
    ) -> String {
        choose(name1, name2, label, |name| self.names.contains_key(&(schema, name.to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_numbered_and_cut_as_in_postgres() {
        assert_eq!(choose("t", None, "pkey", |_| false), "t_pkey");
        assert_eq!(choose("t", Some("a_b"), "idx", |name| name == "t_a_b_idx"), "t_a_b_idx1");
        let long = "x".repeat(60);
        let name = object_name(&long, Some("column_name"), "key");
        assert_eq!(name.len(), 63);
        assert!(name.ends_with("_column_name_key"));
    }
}
