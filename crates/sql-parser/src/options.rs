//! Reads the named options of publications, subscriptions and replication commands.

use std::collections::BTreeMap;

use crate::{ParseError, ParseErrorKind};

fn syntax_error(message: impl Into<String>) -> ParseError {
    ParseError::new(ParseErrorKind::Syntax, message)
}

/// The options that the caller has not read yet. All errors are syntax errors.
pub struct Options(BTreeMap<String, Option<String>>);

impl Options {
    pub fn new(given: &[(String, Option<String>)]) -> Result<Options, ParseError> {
        let options = BTreeMap::from_iter(given.iter().cloned());
        match options.len() == given.len() {
            true => Ok(Options(options)),
            false => Err(syntax_error("conflicting or redundant options")),
        }
    }

    /// Reads a Boolean option. One without a value is true.
    pub fn flag(&mut self, name: &str) -> Result<Option<bool>, ParseError> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        match value.map(|it| it.to_ascii_lowercase()).as_deref() {
            None | Some("true" | "on" | "1") => Ok(Some(true)),
            Some("false" | "off" | "0") => Ok(Some(false)),
            Some(_) => Err(syntax_error(format!("{name} requires a Boolean value"))),
        }
    }

    pub fn text(&mut self, name: &str) -> Result<Option<String>, ParseError> {
        let missing = || syntax_error(format!("{name} requires a parameter"));
        self.0.remove(name).map(|value| value.ok_or_else(missing)).transpose()
    }

    /// Reads an option only if it has this value.
    pub fn take(&mut self, name: &str, value: &str) -> bool {
        let has_value = self.0.get(name).is_some_and(|it| it.as_deref() == Some(value));
        has_value && self.0.remove(name).is_some()
    }

    /// Returns the name of an option that was not read.
    pub fn unread(self) -> Option<String> {
        self.0.into_keys().next()
    }

    /// Fails if an option of this kind of object was not read.
    pub fn finish(self, object: &str) -> Result<(), ParseError> {
        let unknown = |name| syntax_error(format!("unrecognized {object} parameter: \"{name}\""));
        self.unread().map_or(Ok(()), |name| Err(unknown(name)))
    }
}

/// Splits a list of identifiers, such as `a, "B"`. Returns `None` for invalid syntax.
pub fn identifier_list(list: &str) -> Option<Vec<String>> {
    let (mut rest, mut names) = (list.trim_ascii(), Vec::new());
    while !rest.is_empty() {
        if !names.is_empty() {
            rest = rest.strip_prefix(',')?.trim_ascii_start();
        }
        let mut name = String::new();
        if !rest.starts_with('"') {
            let end = rest.find(|it: char| it == ',' || it.is_ascii_whitespace());
            let (word, after) = rest.split_at(end.unwrap_or(rest.len()));
            (name, rest) = (word.to_ascii_lowercase(), after);
        }
        // Two quotes stand for one.
        while let Some(quoted) = rest.strip_prefix('"') {
            let (part, after) = quoted.split_once('"')?;
            name.push_str(part);
            name.extend(after.starts_with('"').then_some('"'));
            rest = after;
        }
        names.push(Some(name).filter(|it| !it.is_empty())?);
        rest = rest.trim_ascii_start();
    }
    Some(names)
}

#[cfg(test)]
mod tests {
    use super::identifier_list;

    #[test]
    fn identifier_list_folds_unquoted_names() {
        let names = ["my-pub", "B,\"c"].map(String::from).to_vec();
        assert_eq!(identifier_list(" My-Pub , \"B,\"\"c\" "), Some(names));
        assert_eq!(identifier_list(" "), Some(Vec::new()));
        for list in ["a,", "a b", ",a", "\"a"] {
            assert_eq!(identifier_list(list), None, "{list}");
        }
    }
}
