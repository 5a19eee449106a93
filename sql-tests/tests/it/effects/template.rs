//! SQL strings with marked parts that shrinking may replace: `«part¦fallback»`. Parts can nest.

use std::ops::Range;

/// The fallback of an integer expression.
const INTEGER: &str = "1";

/// Marks a clause that can be omitted.
pub fn optional(sql: impl AsRef<str>) -> String {
    format!("«{}¦»", sql.as_ref())
}

/// Marks an integer expression, which a constant or one of its operands can replace.
pub fn integer(sql: impl AsRef<str>) -> String {
    format!("«{}¦{INTEGER}»", sql.as_ref())
}

/// Joins items with commas. All items but the first are optional.
pub fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = items.into_iter().map(|it| it.to_string());
    let first = items.next().unwrap_or_default();
    items.fold(first, |list, it| list + &optional(format!(", {it}")))
}

/// Returns the SQL string without the marks.
pub fn render(template: &str) -> String {
    let pieces = template.split('»').filter_map(|it| it.split('¦').next());
    pieces.collect::<String>().replace('«', "")
}

/// Returns the variants that have one part replaced, outer parts first.
pub fn smaller(template: &str) -> Vec<String> {
    let parts = parts(template);
    let mut variants = Vec::new();
    for (range, fallback) in &parts {
        let operands = parts.iter().filter(|(inner, its_fallback)| {
            let is_inside = range.start < inner.start && inner.end < range.end;
            is_inside && *fallback == INTEGER && *its_fallback == INTEGER
        });
        for text in [*fallback].into_iter().chain(operands.map(|it| &template[it.0.clone()])) {
            variants.push([&template[..range.start], text, &template[range.end..]].concat());
        }
    }
    variants
}

/// Returns the position and the fallback of each part.
fn parts(template: &str) -> Vec<(Range<usize>, &str)> {
    let (mut parts, mut open, mut fallback) = (Vec::new(), Vec::new(), 0);
    for (at, mark) in template.char_indices() {
        let end = at + mark.len_utf8();
        match mark {
            '«' => open.push(at),
            '¦' => fallback = end,
            '»' => parts.extend(open.pop().map(|start| (start..end, &template[fallback..at]))),
            _ => {}
        }
    }
    parts.sort_by_key(|it| it.0.start);
    parts
}
