//! Formats rows as COPY's CSV: NULL is an empty field, and the empty string is `""`.

use super::{Column, Kind, Row};

pub(super) fn header(columns: &[Column]) -> Vec<u8> {
    line(columns.iter().map(|column| field(column.name.as_bytes())))
}

pub(super) fn row(columns: &[Column], row: &Row) -> Vec<u8> {
    line(columns.iter().zip(row).map(|(column, value)| match value {
        None => Vec::new(),
        Some(value) if column.kind == Kind::Binary => field(column.text(value).as_bytes()),
        Some(value) => field(value),
    }))
}

fn line(fields: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut line = Vec::from_iter(fields).join(&b',');
    line.push(b'\n');
    line
}

fn field(value: &[u8]) -> Vec<u8> {
    // COPY would read an unquoted `\.` as the end of the data.
    if !matches!(value, b"" | br"\.") && !value.iter().any(|it| b",\"\r\n".contains(it)) {
        return value.to_vec();
    }
    let parts = Vec::from_iter(value.split(|it| *it == b'"'));
    [&b"\""[..], &parts.join(&b"\"\""[..]), b"\""].concat()
}

#[cfg(test)]
mod tests {
    use super::{super::samples, *};

    #[test]
    fn fields_are_quoted_as_in_copy() {
        let columns = samples::columns(&[("a,b", 25); 6]);
        let values = samples::row(&["a b", "NULL", "", "\"x\"", "1\n2", "\\."]);
        assert_eq!(header(&columns[..2]), b"\"a,b\",\"a,b\"\n");
        assert_eq!(row(&columns, &values), b"a b,,\"\",\"\"\"x\"\"\",\"1\n2\",\"\\.\"\n");
    }
}
