//! The type `aclitem`: a role's privileges and their grantor, such as `ann=r*w/postgres`. Values
//! are stored as text.

use crate::error::{ValueError, ValueErrorKind};

/// Privileges by letter, in PostgreSQL's order.
pub const RIGHTS: [(char, &str); 14] = [
    ('a', "INSERT"),
    ('r', "SELECT"),
    ('w', "UPDATE"),
    ('d', "DELETE"),
    ('D', "TRUNCATE"),
    ('x', "REFERENCES"),
    ('t', "TRIGGER"),
    ('X', "EXECUTE"),
    ('U', "USAGE"),
    ('C', "CREATE"),
    ('T', "TEMPORARY"),
    ('c', "CONNECT"),
    ('s', "SET"),
    ('A', "ALTER SYSTEM"),
];

/// A parsed `aclitem`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// A role name, or empty for PUBLIC.
    pub grantee: String,
    /// The privileges in the order of `RIGHTS`, each with its grant option.
    pub rights: Vec<(&'static str, bool)>,
    pub grantor: String,
}

impl Grant {
    /// Parses an `aclitem`. Fails with 22P02 for invalid input.
    pub fn parse(text: &str) -> Result<Grant, ValueError> {
        let wrong = || ValueError::invalid_text("aclitem", text);
        let (grantee, rest) = split_name(text.trim());
        let (letters, grantor) =
            rest.strip_prefix('=').and_then(|rest| rest.split_once('/')).ok_or_else(wrong)?;
        let (grantor, rest) = split_name(grantor);
        if grantor.is_empty() || !rest.is_empty() {
            return Err(wrong());
        }
        let is_known = |letter| letter == '*' || RIGHTS.iter().any(|(known, _)| *known == letter);
        if !letters.chars().all(is_known) || letters.starts_with('*') {
            let known: String = RIGHTS.iter().map(|(letter, _)| letter).collect();
            return Err(ValueError::new(
                ValueErrorKind::InvalidText,
                format!("invalid mode character: must be one of \"{known}\""),
            ));
        }
        let granted = RIGHTS.iter().filter_map(|(letter, right)| {
            let (_, behind) = letters.split_once(*letter)?;
            Some((*right, behind.starts_with('*')))
        });
        Ok(Grant { grantee, rights: granted.collect(), grantor })
    }
}

/// Returns the leading name without its quotes, and the remaining text.
fn split_name(text: &str) -> (String, &str) {
    let (mut name, mut is_quoted) = (String::new(), false);
    let mut letters = text.char_indices().peekable();
    while let Some((place, letter)) = letters.next() {
        match letter {
            '"' if is_quoted && letters.next_if(|(_, next)| *next == '"').is_some() => {
                name.push('"');
            }
            '"' => is_quoted = !is_quoted,
            '=' | '/' if !is_quoted => return (name, &text[place..]),
            _ => name.push(letter),
        }
    }
    (name, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_taken_apart() {
        let grant = Grant::parse("\"a=\"\"b\"=r*w/postgres").expect("a grant");
        assert_eq!(grant.grantee, "a=\"b");
        assert_eq!(grant.rights, [("SELECT", true), ("UPDATE", false)]);
        assert_eq!(grant.grantor, "postgres");
        assert!(Grant::parse("=X/postgres").is_ok_and(|everybody| everybody.grantee.is_empty()));
        for wrong in ["", "ann", "ann=r", "ann=r/", "ann=Z/postgres", "ann=*/postgres"] {
            assert!(Grant::parse(wrong).is_err(), "{wrong}");
        }
    }
}
