//! Finds the columns that triggers use, so that a write can leave other large values unread.

use cortex_planner::catalog::{Catalog, Table, triggers::Trigger};
use cortex_shard_api::expr::columns_of;

/// Returns the columns that a trigger reads or assigns, or `None` if it may use a whole row.
pub(crate) fn used_columns(
    catalog: &Catalog,
    table: &Table,
    trigger: &Trigger,
) -> Option<Vec<usize>> {
    // The transaction may still replace the function of a deferred trigger.
    if trigger.old_table.is_some() || trigger.new_table.is_some() || trigger.deferral.is_some() {
        return None;
    } else if !trigger.is_for_each_row {
        return Some(Vec::new());
    }
    let (body, mut used) =
        (catalog.routines.get(&trigger.function)?.body.to_lowercase(), Vec::new());
    for field in fields_in(&body)? {
        let (columns, n_before) = (table.descriptor.live_columns(), used.len());
        used.extend(columns.filter(|it| it.1.name.to_lowercase() == field).map(|it| it.0));
        if used.len() == n_before {
            return None;
        }
    }
    if let Some(condition) = &trigger.condition {
        for at in columns_of(&condition.expr) {
            used.push((at < 2 * condition.width).then(|| at % condition.width)?);
        }
    }
    Some(used)
}

/// Returns the names after `new.` and `old.` in a body in lower case. Returns `None` if those words
/// have another use than that or RETURN, even in a comment, or if the body returns another row.
fn fields_in(body: &str) -> Option<Vec<&str>> {
    fn split_word(text: &str) -> (&str, &str) {
        text.split_at(text.find(|it| !is_in_word(it)).unwrap_or(text.len()))
    }
    fn is_in_word(it: char) -> bool {
        it.is_ascii_alphanumeric() || it == '_' || !it.is_ascii()
    }
    let (mut rest, mut fields) = (Some(body).filter(|it| !it.contains("u&\""))?, Vec::new());
    while let Some(start) = rest.find(is_in_word) {
        rest = match split_word(&rest[start..]) {
            ("return", after) => match split_word(after.trim_start_matches(' ')) {
                ("new" | "old" | "null", after) => after.strip_prefix(';')?,
                _ => return None,
            },
            ("new" | "old", after) => {
                let name = after.strip_prefix('.')?;
                let (field, after) = match name.strip_prefix('"') {
                    Some(quoted) => quoted.split_once('"')?,
                    None => split_word(name),
                };
                fields.push(
                    Some(field).filter(|it| !it.is_empty() && !after.starts_with(['"', '$']))?,
                );
                name
            }
            (_, after) => after,
        };
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use super::fields_in;

    #[test]
    fn only_named_fields_count_unless_a_row_is_used_whole() {
        let body = "begin new.at := renew(old.\"a b\"); return new; end";
        assert_eq!(fields_in(body), Some(vec!["at", "a b"]));
        for body in [
            "f(new)",
            "select old.*",
            "\"new\".a",
            "new.a$b",
            "r alias for new;",
            "return r;",
            "x := -- return\nnew;",
        ] {
            assert_eq!(fields_in(body), None, "{body}");
        }
    }
}
