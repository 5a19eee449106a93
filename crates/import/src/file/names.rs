//! SQL names for the headers and names of files.

use std::{collections::HashSet, path::Path};

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// No column of a table can have one of these names.
pub const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];

/// The server truncates longer names.
const NAME_BYTES_MAX: usize = 63;

/// Returns a name in lowercase with underscores, so that queries need no quotation marks.
pub fn normalize(header: &str) -> String {
    let lower = header.to_lowercase();
    // Combining marks and zero-width joiners belong to the letter before them.
    let is_mark = |it: char| {
        it.general_category_group() == GeneralCategoryGroup::Mark || "\u{200c}\u{200d}".contains(it)
    };
    let words = lower.split(|it: char| !it.is_alphanumeric() && !is_mark(it) && it != '_');
    let words = words.map(|it| it.trim_start_matches(is_mark)).filter(|it| !it.is_empty());
    truncated(&words.collect::<Vec<_>>().join("_"), NAME_BYTES_MAX).to_owned()
}

/// True if two names have the same letters and digits. Version 0.3 replaced most combining marks
/// with underscores, and its tables must still match their files.
pub fn have_same_letters(a: &str, b: &str) -> bool {
    let [a, b] = [a, b].map(|name| name.chars().filter(|it| it.is_alphanumeric()));
    a.eq(b)
}

fn truncated(name: &str, bytes: usize) -> &str {
    &name[..name.floor_char_boundary(bytes)]
}

/// Returns distinct column names for the headers of a file.
pub fn columns<'a>(headers: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut taken = HashSet::new();
    let name = |(index, header): (usize, &str)| {
        let base = Some(normalize(header)).filter(|it| !it.is_empty());
        let base = base.unwrap_or_else(|| format!("column_{}", index + 1));
        let base = if SYSTEM_COLUMNS.contains(&base.as_str()) { base + "_" } else { base };
        let (mut name, mut n) = (base.clone(), 1);
        while !taken.insert(name.clone()) {
            n += 1;
            name = format!("{}_{n}", truncated(&base, NAME_BYTES_MAX - 5));
        }
        name
    };
    headers.enumerate().map(name).collect()
}

/// Returns the name of a file without its directory and extensions.
pub fn stem(path: &Path) -> String {
    let is_gzip = path.extension().is_some_and(|it| it.eq_ignore_ascii_case("gz"));
    let path = if is_gzip { Path::new(path.file_stem().unwrap_or_default()) } else { path };
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_become_distinct_short_names() {
        let headers = [" Order Date", "order_date", "", "Größe (cm)", "x\"); DROP", "_id"];
        let expected = ["order_date", "order_date_2", "column_3", "größe_cm", "x_drop", "_id"];
        assert_eq!(columns(headers.into_iter()), expected);
        assert_eq!(normalize(&"é".repeat(40)).len(), 62);
        assert_eq!(stem(Path::new("in/Sales 2024.CSV.GZ")), "Sales 2024");
    }
}
