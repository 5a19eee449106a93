//! Compares the functions and views of docs/reference.md with the server, and runs its examples.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{ClusterServer, CortexServer};

use super::{cells, examples_run_in, examples_run_on, page, section};

const PAGE: &str = "docs/reference.md";

/// Lists each function as `name(arguments) → result`.
const SIGNATURES: &str = "SELECT CASE WHEN nspname = 'cortex' THEN 'cortex.' ELSE '' END || proname
        || '(' || pg_get_function_arguments(p.oid) || ') → ' || pg_get_function_result(p.oid)
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
    WHERE nspname = 'cortex' OR proname IN ('create_distributed_table', 'create_reference_table',
        'create_distributed_table_concurrently', 'alter_distributed_table', 'undistribute_table',
        'measure_recall', 'pg_create_restore_point')
        OR proname LIKE 'pg%replication\\_slot%' OR proname LIKE 'pg\\_logical\\_slot%'";

/// Lists each column of each view as `view position column type`.
const COLUMNS: &str = "SELECT 'cortex.' || relname || ' ' || attnum::text || ' ' || attname
        || ' ' || format_type(atttypid, atttypmod)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    JOIN pg_attribute a ON attrelid = c.oid WHERE nspname = 'cortex' AND attnum > 0";

/// Fails unless a one-column query returns exactly the documented values.
fn compare_with_server(documented: &BTreeSet<String>, sql: &str) -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let rows = client.simple(sql)?.text();
    let actual: BTreeSet<String> = rows.into_iter().flatten().flatten().collect();
    ensure!(actual.len() > 20, "the server returned only {actual:?}");
    let missing: Vec<&String> = actual.difference(documented).collect();
    let unknown: Vec<&String> = documented.difference(&actual).collect();
    ensure!(missing.is_empty(), "{PAGE} lacks {missing:?}");
    ensure!(unknown.is_empty(), "the server lacks {unknown:?}");
    Ok(())
}

#[test]
fn function_signatures_match_the_server() -> Result<()> {
    let text = page(PAGE)?;
    let spans = text.lines().filter_map(|line| line.strip_prefix('`')?.strip_suffix('`'));
    let documented: BTreeSet<String> =
        spans.filter(|span| span.contains(") → ")).map(str::to_owned).collect();
    compare_with_server(&documented, SIGNATURES)
}

#[test]
fn view_columns_match_the_server() -> Result<()> {
    let text = page(PAGE)?;
    let mut documented = BTreeSet::new();
    for part in section(&text, "Views")?.split("\n### ").skip(1) {
        let view = part.lines().next().context("the name of a view")?;
        // The first two rows are the table's header and its separator.
        for (position, row) in (1..).zip(part.lines().filter_map(cells).skip(2)) {
            ensure!(row.len() == 3 && !row[2].is_empty(), "{view}: incomplete row {row:?}");
            let (column, ty) = (row[0].trim_matches('`'), row[1]);
            documented.insert(format!("{view} {position} {column} {ty}"));
        }
    }
    compare_with_server(&documented, COLUMNS)
}

#[test]
fn examples_run_in_one_process() -> Result<()> {
    let text = page(PAGE)?;
    examples_run_in(PAGE, &text.replace(section(&text, "Replicas")?, ""), &[])
}

#[test]
fn replica_examples_run_on_three_shard_processes() -> Result<()> {
    let text = page(PAGE)?;
    let cluster = ClusterServer::start(3, 1)?;
    let result = examples_run_on(PAGE, section(&text, "Replicas")?, &cluster.target(1)?);
    result.with_context(|| cluster.logs())
}

/// Inline examples need a state that a new server lacks, such as a failed move. Each must still
/// reach its function, and fail with an error that the page lists for that function.
#[test]
fn inline_examples_fail_with_a_documented_error() -> Result<()> {
    let text = page(PAGE)?;
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    let mut n_examples = 0;
    for part in text.split("\n### ") {
        let Some((description, rest)) = part.split_once("\nExample: `") else { continue };
        let (sql, _) = rest.split_once('`').context("the end of an example")?;
        let result = client.simple(sql);
        let code = result.as_ref().err().and_then(|error| error.code());
        ensure!(code.is_some_and(|code| description.contains(code)), "{sql}: {result:?}");
        n_examples += 1;
    }
    ensure!(n_examples > 0, "{PAGE} has no inline examples");
    Ok(())
}
