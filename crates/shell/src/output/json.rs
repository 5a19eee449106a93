//! Formats a result as a JSON array, with one object per line.

use std::collections::HashSet;

use super::{Column, Kind, Row};

pub(super) struct Json {
    /// Each column with its quoted key.
    columns: Vec<(Column, String)>,
    has_rows: bool,
}

impl Json {
    pub fn new(columns: Vec<Column>) -> Json {
        let names: HashSet<String> = columns.iter().map(|it| it.name.clone()).collect();
        let mut used = HashSet::new();
        let with_key = |column: Column| {
            // Most readers keep only one value of a repeated key.
            let (mut key, mut n) = (column.name.clone(), 1);
            while n > 1 && names.contains(&key) || !used.insert(key.clone()) {
                n += 1;
                key = format!("{}_{n}", column.name);
            }
            (column, string(&key))
        };
        Json { columns: columns.into_iter().map(with_key).collect(), has_rows: false }
    }

    pub fn has_rows(&self) -> bool {
        self.has_rows
    }

    pub fn row(&mut self, row: &Row) -> String {
        let members = self.columns.iter().zip(row).map(|((column, key), it)| match it {
            Some(it) => format!("{key}:{}", value(column.kind, &column.text(it))),
            None => format!("{key}:null"),
        });
        let object = Vec::from_iter(members).join(",");
        let start = if std::mem::replace(&mut self.has_rows, true) { ",\n " } else { "[" };
        format!("{start}{{{object}}}")
    }

    pub fn end(self) -> String {
        if self.has_rows { "]\n" } else { "[]\n" }.to_owned()
    }
}

fn value(kind: Kind, text: &str) -> String {
    match kind {
        // JSON has no number for NaN and Infinity.
        Kind::Number if text.ends_with(|it: char| it.is_ascii_digit()) => text.to_owned(),
        Kind::Boolean => (text == "t").to_string(),
        Kind::Json => without_controls(text),
        Kind::Number | Kind::Text | Kind::Binary => string(text),
    }
}

fn string(text: &str) -> String {
    without_controls(&serde_json::Value::from(text).to_string())
}

/// Rewrites valid JSON, where raw control characters are whitespace, or DEL and C1 in strings.
fn without_controls(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '\n' | '\r' | '\t' => text.push(' '),
            _ if character.is_control() => text += &format!(r"\u{:04x}", u32::from(character)),
            _ => text.push(character),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{super::samples, *};

    #[test]
    fn values_keep_their_types_and_digits() {
        let mut json =
            Json::new(samples::columns(&[("n", 1700), ("b", 16), ("j", 114), ("t", 25)]));
        let text = json.row(&samples::row(&["12345678901234567890.10", "t", "[1,\n2]", "1"]))
            + &json.row(&samples::row(&["NaN", "f", "NULL", "\"\x1b\u{9b}"]))
            + &json.end();
        let expected = r#"[{"n":12345678901234567890.10,"b":true,"j":[1, 2],"t":"1"},
 {"n":"NaN","b":false,"j":null,"t":"\"\u001b\u009b"}]
"#;
        assert_eq!(text, expected);
        assert_eq!(Json::new(Vec::new()).end(), "[]\n");
    }

    #[test]
    fn repeated_column_names_get_distinct_keys() {
        let mut json = Json::new(samples::columns(&[("a", 23), ("a", 23), ("a_2", 23)]));
        assert_eq!(json.row(&samples::row(&["1", "2", "3"])), r#"[{"a":1,"a_3":2,"a_2":3}"#);
    }
}
