//! Formats and parses the storage parameter `split_at`, a comma-separated list.
//!
//! A value that contains commas, quotes or whitespace is enclosed in double quotes, with inner
//! quotes doubled.

/// Formats values as the parameter's text.
pub fn written(values: &[String]) -> String {
    let quoted = values.iter().map(|value| {
        let is_plain = !value.is_empty()
            && !value.contains([',', '"'])
            && !value.contains(char::is_whitespace);
        if is_plain { value.clone() } else { format!("\"{}\"", value.replace('"', "\"\"")) }
    });
    quoted.collect::<Vec<_>>().join(",")
}

/// Parses the values, ignoring whitespace around them. Returns `None` if a quote is unclosed or
/// followed by other text.
pub fn read(text: &str) -> Option<Vec<String>> {
    let mut values = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (value, behind) = match rest.strip_prefix('"') {
            Some(quoted) => quoted_value(quoted)?,
            None => {
                let end = rest.find(',').unwrap_or(rest.len());
                (rest[..end].trim_end().to_owned(), &rest[end..])
            }
        };
        // An empty item between commas is skipped; `""` is the empty value.
        if !value.is_empty() || rest.starts_with('"') {
            values.push(value);
        }
        let behind = behind.trim_start();
        rest = match behind.strip_prefix(',') {
            Some(next) => next.trim_start(),
            None if behind.is_empty() => behind,
            None => return None,
        };
    }
    Some(values)
}

/// Reads a value after its opening quote. Returns it with the text after its closing quote.
fn quoted_value(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut rest = text;
    loop {
        let end = rest.find('"')?;
        value.push_str(&rest[..end]);
        rest = &rest[end + 1..];
        match rest.strip_prefix('"') {
            Some(more) => {
                value.push('"');
                rest = more;
            }
            None => return Some((value, rest)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_they_were_written() {
        let values = ["", "a", "a,b", "say \"hi\"", " a ", "\"", ",", "\n", "é"];
        let values = values.map(str::to_owned);
        assert_eq!(read(&written(&values)).as_deref(), Some(&values[..]));
        assert_eq!(written(&["10".to_owned(), "20".to_owned()]), "10,20");
    }

    #[test]
    fn blanks_between_values_do_not_count() {
        assert_eq!(
            read(" 10, \"a, b\" ,20 , ,"),
            Some(["10", "a, b", "20"].map(str::to_owned).into())
        );
        assert_eq!(
            read("2024-01-01 10:00, x"),
            Some(["2024-01-01 10:00", "x"].map(str::to_owned).into())
        );
        assert_eq!((read("\"a"), read("\"a\"b")), (None, None));
    }
}
