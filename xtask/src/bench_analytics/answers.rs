//! Compares the results of two databases, as far as the query determines them.
//!
//! Column names, column types and values must match. Double precision values may differ by
//! `TOLERANCE`, because a sum depends on the order of addition. Rows that tie under ORDER BY may
//! come in any order, and LIMIT may return any of the tied rows.

use std::cmp::Ordering;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Reply, client::Column};

/// Relative tolerance for double precision values.
const TOLERANCE: f64 = 1e-9;
const FLOAT8_OID: u32 = 701;

type Row = Vec<Option<String>>;

pub fn compare(query: &str, expected: &Reply, found: &Reply) -> Result<()> {
    let columns = &expected.columns;
    ensure!(found.columns == *columns, "columns {:?}, not {columns:?}", found.columns);
    ensure!(
        found.rows.len() == expected.rows.len(),
        "{} rows, not {}",
        found.rows.len(),
        expected.rows.len()
    );
    let order = Order::of(query, columns)?;
    let (mut found, mut expected) = (found.text(), expected.text());
    let is_tie = |a: &Row, b: &Row| order.keys.iter().all(|&key| is_equal(columns, key, a, b));
    for (n, (found, expected)) in found.iter().zip(&expected).enumerate() {
        ensure!(is_tie(found, expected), "row {n} is {found:?}, not {expected:?}");
    }
    let n_rows = expected.len();
    let mut from = 0;
    for ties in expected.chunk_by_mut(is_tie) {
        let until = from + ties.len();
        if until == n_rows && order.limit == Some(n_rows) {
            break;
        }
        let found = &mut found[from..until];
        for rows in [&mut *ties, &mut *found] {
            rows.sort_by(|a, b| compare_rows(columns, a, b));
        }
        for (found, expected) in found.iter().zip(&*ties) {
            let is_same = (0..columns.len()).all(|at| is_equal(columns, at, found, expected));
            ensure!(is_same, "there is a row {found:?}, not {expected:?}");
        }
        from = until;
    }
    Ok(())
}

/// The row order that a query specifies.
#[derive(Default)]
struct Order {
    /// Positions of columns.
    keys: Vec<usize>,
    limit: Option<usize>,
}

impl Order {
    /// Parses the last ORDER BY of a query, which names result columns, and the LIMIT after it.
    fn of(query: &str, columns: &[Column]) -> Result<Order> {
        let Some((_, order)) = query.rsplit_once("ORDER BY ") else { return Ok(Order::default()) };
        let (keys, limit) = match order.split_once("LIMIT ") {
            Some((keys, limit)) => (keys, Some(limit.trim().parse::<usize>().context("LIMIT")?)),
            None => (order, None),
        };
        let position = |key: &str| {
            let name = key.split_whitespace().next().unwrap_or_default();
            let found = columns.iter().position(|column| column.name == name);
            found.with_context(|| format!("ORDER BY {name} names no column of the answer"))
        };
        Ok(Order { keys: keys.split(',').map(position).collect::<Result<_>>()?, limit })
    }
}

fn number(value: &Option<String>) -> Option<f64> {
    value.as_deref()?.parse().ok()
}

fn is_equal(columns: &[Column], at: usize, a: &Row, b: &Row) -> bool {
    if a[at] == b[at] {
        return true;
    }
    match (number(&a[at]), number(&b[at])) {
        (Some(a), Some(b)) if columns[at].oid == FLOAT8_OID => {
            (a - b).abs() <= TOLERANCE * a.abs().max(b.abs())
        }
        _ => false,
    }
}

/// Orders rows so that equal results align. Columns that must match exactly sort first.
fn compare_rows(columns: &[Column], a: &Row, b: &Row) -> Ordering {
    let all = || (0..columns.len()).map(move |at| (columns[at].oid == FLOAT8_OID, at));
    let exact = all().filter(|(is_float, _)| !is_float).map(|(_, at)| a[at].cmp(&b[at]));
    let floats = all().filter(|(is_float, _)| *is_float).map(|(_, at)| {
        let number = |row: &Row| number(&row[at]).unwrap_or(f64::NAN);
        number(a).total_cmp(&number(b))
    });
    exact.chain(floats).find(|it| it.is_ne()).unwrap_or(Ordering::Equal)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERED: &str = "SELECT name, n FROM t ORDER BY n DESC";

    /// Rows of a text and a number of double precision.
    fn reply(rows: &[(&str, &str)]) -> Reply {
        let column = |name: &str, oid| Column { name: name.into(), oid };
        let value = |text: &str| Some(text.as_bytes().to_vec());
        Reply {
            columns: vec![column("name", 25), column("n", FLOAT8_OID)],
            rows: rows.iter().map(|(name, n)| vec![value(name), value(n)]).collect(),
            ..Reply::default()
        }
    }

    fn is_same(query: &str, expected: &[(&str, &str)], found: &[(&str, &str)]) -> bool {
        compare(query, &reply(expected), &reply(found)).is_ok()
    }

    #[test]
    fn rows_that_tie_come_in_any_order() {
        let rows = [("a", "2"), ("b", "1"), ("c", "1")];
        assert!(is_same(ORDERED, &rows, &[("a", "2"), ("c", "1"), ("b", "1")]));
        assert!(!is_same(ORDERED, &rows, &[("b", "1"), ("a", "2"), ("c", "1")]));
        assert!(!is_same(ORDERED, &rows, &[("a", "2"), ("b", "1"), ("b", "1")]));
        assert!(is_same("SELECT name, n FROM t", &rows, &[("b", "1"), ("a", "2"), ("c", "1")]));
    }

    #[test]
    fn where_limit_cuts_through_ties_any_of_them_come() {
        let limited = format!("{ORDERED}\nLIMIT 2");
        let rows = [("a", "2"), ("b", "1")];
        assert!(is_same(&limited, &rows, &[("a", "2"), ("c", "1")]));
        assert!(!is_same(&limited, &rows, &[("c", "2"), ("b", "1")]));
        assert!(!is_same(&format!("{ORDERED}\nLIMIT 3"), &rows, &[("a", "2"), ("c", "1")]));
    }

    #[test]
    fn numbers_of_double_precision_have_a_tolerance() {
        assert!(is_same(ORDERED, &[("a", "0.3")], &[("a", "0.30000000000000004")]));
        assert!(!is_same(ORDERED, &[("a", "0.3")], &[("a", "0.3000001")]));
    }
}
