//! Rejects text that the server would convert from the wrong encoding.
//!
//! The shell reads and writes UTF-8. ASCII and COPY data also work in another client encoding,
//! which a dump of a LATIN1 database sets.

use crate::failure::{Result, invalid};

/// Returns true if the server converts text in this encoding. It leaves SQL_ASCII unchanged.
pub(crate) fn is_converted(name: &str) -> bool {
    let name = name.replace(['-', '_'], "").to_ascii_lowercase();
    !["utf8", "unicode", "sqlascii"].contains(&name.as_str())
}

/// Returns the words after STDIN in a COPY statement, in lower case.
pub(crate) fn copy_options(sql: &str) -> Vec<String> {
    let words = sql.split(|it: char| !it.is_alphanumeric() && !"-_".contains(it));
    let words = words.filter(|it| !it.is_empty()).map(str::to_ascii_lowercase);
    words.skip_while(|it| it != "stdin").skip(1).collect()
}

/// Fails if the server would misread a statement.
pub(crate) fn check_statement(text: &str, client_encoding: Option<&str>) -> Result<()> {
    match client_encoding.filter(|_| !text.is_ascii()) {
        Some(name) => invalid(format!(
            "could not send the statement: it is UTF-8, but client_encoding is {name}; remove \
             SET client_encoding"
        )),
        None => Ok(()),
    }
}

/// Fails if the server would misread COPY data. `is_from_utf16` is true for data that the shell has
/// converted to UTF-8.
pub(crate) fn check_data(
    data: &[u8],
    options: &[String],
    client_encoding: Option<&str>,
    is_from_utf16: bool,
) -> Result<()> {
    let named = options.iter().skip_while(|it| *it != "encoding").nth(1);
    match (named, client_encoding) {
        (Some(name), _) if is_from_utf16 && is_converted(name) && !data.is_ascii() => invalid(
            format!("could not send the rows as {name}: the file is UTF-16; remove ENCODING"),
        ),
        // Text in another encoding is almost never valid UTF-8. ENCODING overrides this check.
        (None, Some(name)) if !data.is_ascii() && str::from_utf8(data).is_ok() => invalid(format!(
            "could not send the rows: they are UTF-8, but client_encoding is {name}; remove SET \
             client_encoding, or give COPY the option ENCODING"
        )),
        _ => Ok(()),
    }
}
