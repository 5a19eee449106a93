//! The interactive shell in a pseudo-terminal.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::Result;
use cortex_sql_tests::patience::await_value;

use super::{Fixture, terminal::Terminal};

const PROMPT: &str = "postgres=> ";
const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const UP: &str = "\x1b[A";

fn open(it: &Fixture) -> Result<Terminal> {
    let mut terminal = Terminal::start(it.command(&[])?)?;
    terminal.press("", &["Connected to database \"postgres\"", PROMPT])?;
    Ok(terminal)
}

#[test]
fn statements_span_lines_and_the_prompt_shows_the_state() -> Result<()> {
    let it = Fixture::new()?;
    let mut terminal = open(&it)?;
    terminal.press("SELECT length(\r", &["postgres-> "])?;
    terminal.press("'a;\r", &["postgres'> "])?;
    terminal.press("') * 111;\r", &["333", "(1 row)", PROMPT])?;
    terminal.press("PUT \"a\\\";\" 1;\r", &["PUT 1", PROMPT])?;
    terminal.press("BEGIN;\r", &["postgres=*> "])?;
    terminal.press("SELECT 1 / 0;\r", &["SQLSTATE:  22012", "postgres=!> "])?;
    terminal.press("ROLLBACK;\r", &[PROMPT])?;
    terminal.press("\\nope\r", &["invalid command \\nope", PROMPT])?;
    terminal.press("\\timing\r", &["Timing is on.", PROMPT])?;
    // Lines that arrive together, without and with the marks of a bracketed paste.
    terminal.press("SELECT 11 * 11;\rSELECT 12 * 12;\r", &["121", "Time: ", "144", PROMPT])?;
    terminal
        .press("\x1b[200~SELECT\r13 * 13;\rSELECT 14 * 14;\x1b[201~\r", &["169", "196", PROMPT])?;
    terminal.press(CTRL_D, &[])?;
    assert_eq!(terminal.exit_status()?, Some(0));
    Ok(())
}

#[test]
fn tab_completes_keywords_tables_columns_and_commands() -> Result<()> {
    let it = Fixture::new()?;
    let mut terminal = open(&it)?;
    terminal.press("sel\t6 * 111;\r", &["666", PROMPT])?;
    // The table is newer than the first completion.
    let create =
        "CREATE TABLE cities (population int, postcode int); INSERT INTO cities VALUES (7);\r";
    terminal.press(create, &["INSERT 0 1", PROMPT])?;
    terminal.press("SELECT 111 * population FROM cit\t\r", &["postgres-> "])?;
    terminal.press("WHERE cities.po\t\t", &["population", "postcode"])?;
    terminal.press("p\t= 7;\r", &["777", PROMPT])?;
    terminal.press(
        "SELECT 888 * count(*) FROM cort\ttables WHERE table_name = 'cities';\r",
        &["888", PROMPT],
    )?;
    terminal.press("\\conn\t\r", &["Connected to", PROMPT])?;
    // Completion takes no snapshot, after which the isolation level could not change.
    terminal.press("BEGIN;\r", &["postgres=*> "])?;
    terminal.press("SET TRANSACTION ISOL\tLEVEL REPEATABLE READ;\r", &["\nSET", "postgres=*> "])?;
    terminal.press("TABLE cit\t;\r", &["(1 row)", "postgres=*> "])?;
    assert_eq!(terminal.text().matches("ERROR").count(), 0);
    Ok(())
}

#[test]
fn history_survives_a_restart_without_passwords() -> Result<()> {
    let it = Fixture::new()?;
    let mut terminal = open(&it)?;
    terminal.press("SELECT 2 *\r222;\r", &["444", PROMPT])?;
    terminal.press(&format!("{UP}\r"), &["444", PROMPT])?;
    terminal.press("create role ann password\r'hunter2';\r", &["CREATE ROLE", PROMPT])?;
    drop(terminal);
    assert_eq!(it.read(".cortexdb_history")?, "#V2\nSELECT 2 *\\n222;\n");
    let mode = fs::metadata(it.path(".cortexdb_history"))?.permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    open(&it)?.press(&format!("{UP}\r"), &["444", PROMPT])
}

#[test]
fn ctrl_c_cancels_the_statement_or_discards_the_input() -> Result<()> {
    let it = Fixture::new()?;
    let mut terminal = open(&it)?;
    terminal.press("CREATE TEMP TABLE t (a int);\r", &["\nCREATE TABLE", PROMPT])?;
    for _ in 0..2 {
        terminal.press("SELECT pg_sleep(600); INSERT INTO t VALUES (1);\r", &[])?;
        it.server.connect()?.await_statement("SELECT pg_sleep%")?;
        terminal.press(CTRL_C, &["SQLSTATE:  57014", PROMPT])?;
    }
    terminal.press("INSERT INTO t VALUES ('\r", &["postgres'> "])?;
    terminal.press(CTRL_C, &[PROMPT])?;
    // The temporary table shows that the connection is still the first one.
    terminal.press("TABLE t;\r", &["(0 rows)", PROMPT])
}

#[test]
fn typed_copy_ends_with_the_marker_or_ctrl_c() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare("CREATE TABLE t (a int, b text)")?;
    let mut terminal = open(&it)?;
    terminal.press("COPY t FROM STDIN;\r", &[">> "])?;
    terminal.press("1\tsel\r\\.\r", &["COPY 1", PROMPT])?;
    terminal.press("COPY t FROM STDIN;\r", &[">> "])?;
    terminal.press(&format!("2\tb\r{CTRL_C}"), &["SQLSTATE:  57014", PROMPT])?;
    terminal.press("TABLE t;\r", &[" 1 | sel", "(1 row)"])
}

#[test]
fn control_characters_of_values_do_not_reach_the_terminal() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare("CREATE TABLE t AS SELECT chr(27) || ']0;title' AS a")?;
    let mut terminal = open(&it)?;
    for input in
        ["TABLE t;", "COPY t TO STDOUT;", "SELECT a::int FROM t;", "\\format csv\rTABLE t;"]
    {
        terminal.press(&format!("{input}\r"), &["\\x1B]0;title", PROMPT])?;
    }
    terminal.press("\\format json\rTABLE t;\r", &["\\u001b]0;title", PROMPT])?;
    assert_eq!(terminal.text().matches("\x1b]").count(), 0);
    Ok(())
}

#[test]
fn lost_connection_is_reopened_without_a_retry() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare("CREATE TABLE t (a int)")?;
    let mut terminal = open(&it)?;
    terminal.press("BEGIN;\r", &["postgres=*> "])?;
    let shells = "FROM pg_stat_activity WHERE application_name = 'cortexdb sql'";
    it.prepare(&format!("SELECT pg_terminate_backend(pid) {shells}"))?;
    await_value(&mut it.server.connect()?, &format!("SELECT count(*) {shells}"), "0")?;
    let inserts = "INSERT INTO t VALUES (1); INSERT INTO t VALUES (2);\r";
    terminal.press(inserts, &["was lost", "Reconnected", PROMPT])?;
    terminal.press("TABLE t;\r", &["(0 rows)"])
}

#[test]
fn input_typed_ahead_is_dropped_after_a_lost_connection_or_a_failed_copy() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare("CREATE TABLE t (a int)")?;
    let mut terminal = open(&it)?;
    // More than the buffers of the line editor and the terminal hold.
    let inserts = "INSERT INTO t VALUES (2);\r".repeat(400);
    let lost = "BEGIN;\rINSERT INTO t VALUES (1);\rSELECT pg_terminate_backend(pg_backend_pid());";
    terminal.press(&format!("{lost}\r{inserts}COMMIT;\r"), &["Reconnected", PROMPT])?;
    terminal.press(&format!("COPY missing FROM STDIN;\r{inserts}\\.\r"), &["42P01", PROMPT])?;
    terminal.press("SELECT 111 * (count(*) + 7) FROM t;\r", &["777", PROMPT])?;
    terminal.press(&format!("{UP}{UP}\r"), &["42P01", PROMPT])
}

#[test]
fn byte_that_is_not_utf8_keeps_the_shell_and_its_transaction() -> Result<()> {
    let it = Fixture::new()?;
    let mut terminal = open(&it)?;
    terminal.press("BEGIN;\r", &["postgres=*> "])?;
    terminal.send(b"SELECT 'Z\xfcrich';\rCOMMIT;\r", &["not valid UTF-8", "postgres=*> "])?;
    terminal.press("SELECT 3 * 111;\r", &["333", "postgres=*> "])
}

#[test]
fn gx_and_x_auto_expand_a_table() -> Result<()> {
    let it = Fixture::new()?;
    let mut terminal = open(&it)?;
    terminal.press("SELECT 1 AS a \\gx\r", &["-[ RECORD 1 ]", PROMPT])?;
    terminal.press("\\x auto\rSELECT 1;\r", &["(1 row)", PROMPT])?;
    terminal.press("SELECT repeat('x', 300);\r", &["-[ RECORD 1 ]", PROMPT])
}
