//! `-c`, `-f` and standard input: output, errors, COPY and signals.

use std::{
    io::{Read, Write},
    net::TcpListener,
    process::{Command, Stdio},
};

use anyhow::{Result, ensure};
use cortex_sql_tests::KillAtEnd;
use serde_json::{Value, json};

use super::Fixture;
use crate::docs::{blocks, page};

/// Flags that leave only the values.
const BARE: &str = "-qt";
const CSV: &str = "--format=csv";

#[test]
fn readme_example_prints_the_output_on_the_page() -> Result<()> {
    let (it, readme) = (Fixture::new()?, page("README.md")?);
    let (_, example) = readme.split_once("## A first table").expect("the heading");
    let ended = it.run_with_input(&[], blocks(example, "sql")[0])?;
    let lines = |text: &str| Vec::from_iter(text.trim().lines().map(|it| it.trim_end().to_owned()));
    assert_eq!((ended.status, lines(&ended.out)), (Some(0), lines(blocks(example, "text")[0])));
    Ok(())
}

#[test]
fn csv_and_json_output_has_only_data() -> Result<()> {
    let it = Fixture::new()?;
    let sql = "SET TimeZone = 'UTC'; SELECT 1.5 AS n, 'a,b' AS t, NULL AS z, '[1]'::jsonb AS j";
    it.run(&[CSV, "-c", "\\timing", "-c", sql])?.assert(
        0,
        "n,t,z,j\n1.5,\"a,b\",,[1]\n",
        &["Time: "],
    );
    let parsed = |sql| -> Result<Value> {
        Ok(serde_json::from_str(&it.run(&["--format=json", "-c", sql])?.out)?)
    };
    assert_eq!(parsed(sql)?, json!([{"n": 1.5, "t": "a,b", "z": null, "j": [1]}]));
    assert_eq!(parsed("PUT 'a' 'b'; GET 'a'")?, json!([{"value": "b"}]));
    Ok(())
}

#[test]
fn script_of_both_languages_runs_in_every_encoding() -> Result<()> {
    let it = Fixture::new()?;
    let script = "# it's CortexQL\nPUT \"é\\\";\" 'a'; GET 'é\";';\n\
        CREATE OR REPLACE FUNCTION f() RETURNS text LANGUAGE sql\nBEGIN ATOMIC\n\
        SELECT 1; SELECT CASE WHEN true THEN $x$;$x$ END;\nEND;\n\
        /* ; /* ; */ ; */ SELECT f() || E'\\';';\n\\echo end\nSELECT 5 # 1";
    let windows = format!("\u{feff}{}", script.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [script.as_bytes(), windows.as_bytes(), &utf16] {
        it.write("a.sql", bytes)?;
        it.run(&[CSV, BARE, "-f", "a.sql"])?.assert(0, "a\n;';\nend\n4\n", &[]);
    }
    it.run_with_input(&[], b"SELECT 'Z\xfcrich';")?.assert(1, "", &["line 1 is not valid UTF-8"]);
    it.run(&["-f", "b.sql"])?.assert(1, "", &["could not open \"b.sql\""]);
    Ok(())
}

#[test]
fn error_ends_a_script_with_status_1() -> Result<()> {
    let it = Fixture::new()?;
    it.write("a.sql", "SELECT 1;\nSELECT\n  nope;\nSELECT 2;\n")?;
    let error = ["a.sql:3: ERROR:  ", "LINE 2:   nope\n          ^", "SQLSTATE:  42703"];
    it.run(&[CSV, BARE, "-f", "a.sql", "-c", "SELECT 3"])?.assert(1, "1\n", &error);
    it.run(&[CSV, BARE, "--keep-going", "-f", "a.sql"])?.assert(1, "1\n2\n", &error);
    it.run_with_input(&[], "\n\\nope\nSELECT 1;")?.assert(
        1,
        "",
        &[":2: error: invalid command \\nope"],
    );
    it.write("self.sql", "\\i self.sql")?;
    it.run(&["-f", "self.sql"])?.assert(1, "", &["nested too deeply"]);
    let restricted = "\\restrict k\n\\unrestrict k\n\\echo a\n\\restrict k\n\\echo b";
    it.run_with_input(&[], restricted)?.assert(1, "a\n", &["restricted"]);
    let notice = "DO $$ BEGIN RAISE NOTICE 'hello' USING HINT = 'Wave.'; END $$";
    it.run(&["-c", notice])?.assert(0, "DO\n", &["NOTICE:  hello\nHINT:  Wave.\n"]);
    Ok(())
}

#[test]
fn copy_moves_rows_between_scripts_files_and_tables() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare("CREATE TABLE t (a int, b text)")?;
    let script = "COPY t FROM stdin;\n1\t;'\n\\.\n\\copy t TO 'a b' (FORMAT binary)\n\
        \\copy t FROM 'a b' (FORMAT binary)\nCOPY t TO STDOUT;";
    it.run_with_input(&[], script)?.assert(0, "COPY 1\nCOPY 1\nCOPY 1\n1\t;'\n1\t;'\n", &[]);
    let rows = "2,b\n".repeat(100_000);
    it.run_with_input(&["-c", "COPY t FROM STDIN CSV"], &rows)?.assert(0, "COPY 100000\n", &[]);
    // No row of a failed COPY runs as a statement.
    for table in ["t", "missing"] {
        let script = format!(
            "COPY {table} FROM STDIN CSV;\nx,b\n{rows};DELETE FROM t;\n\\.\nSELECT count(*) FROM t;"
        );
        let ended = it.run_with_input(&[CSV, BARE, "--keep-going"], script)?;
        ended.assert(1, "100002\n", &[]);
        assert_eq!(ended.err.matches("ERROR:").count(), 1, "{}", ended.err);
    }
    Ok(())
}

#[test]
fn rows_of_a_rejected_copy_command_do_not_run() -> Result<()> {
    let it = Fixture::new()?;
    for command in [
        "\\copy t from pstdin",
        "\\copy t form stdin",
        "\\COPY missing from stdin",
        "\\restrict k\n\\copy t from stdin",
    ] {
        let script = format!("{command}\nSELECT 1;\n\\.\nSELECT 2;");
        it.run_with_input(&[CSV, BARE, "--keep-going"], script)?.assert(1, "2\n", &[]);
    }
    Ok(())
}

#[test]
fn copy_loses_neither_rows_after_an_end_marker_nor_an_existing_file() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare("CREATE TABLE t (a text)")?;
    let rows = "a\n\\.\nb\n";
    it.write("a.csv", rows)?;
    it.run(&["-c", "\\copy t from a.csv csv"])?.assert(1, "", &["end marker \\. in line 2"]);
    it.run(&["-c", "\\copy missing to a.csv"])?.assert(1, "", &["42P01"]);
    assert_eq!(it.read("a.csv")?, rows);
    it.run(&["-c", "\\copy t to a.csv"])?.assert(0, "COPY 0\n", &[]);
    assert_eq!(it.read("a.csv")?, "");
    let piped = it.run_with_input(&["-c", "COPY t FROM STDIN CSV"], rows)?;
    piped.assert(1, "COPY 1\n", &["continues in line 3"]);
    Ok(())
}

#[test]
fn other_client_encoding_fails_instead_of_corrupting_text() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare("CREATE TABLE t (a text)")?;
    let run = |script: &[u8]| {
        let script = [b"SET client_encoding = 'LATIN1';\n", script].concat();
        it.run_with_input(&["-q", "--format=json"], script)
    };
    for script in ["INSERT INTO t VALUES ('ü');", "SELECT chr(252);", "COPY t FROM stdin;\nü\n\\."]
    {
        run(script.as_bytes())?.assert(1, "", &["remove SET client_encoding"]);
    }
    it.write("a.csv", b"\xff\xfe\xfc\0\n\0")?;
    it.run(&["-c", "\\copy t from a.csv (encoding 'LATIN1')"])?.assert(1, "", &["is UTF-16"]);
    let dump = b"COPY t FROM stdin;\n\xfc\n\\.\nRESET client_encoding;\nTABLE t;";
    run(dump)?.assert(0, "[{\"a\":\"ü\"}]\n", &[]);
    Ok(())
}

#[test]
fn second_sigint_ends_a_script_while_the_server_hangs() -> Result<()> {
    let it = Fixture::new()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    // The cancel request would outlast the wait for the exit.
    let url = format!("postgres://{}?sslmode=disable&connect_timeout=600", listener.local_addr()?);
    let child = KillAtEnd(it.command(&[&url, "-c", "SELECT 1"])?.spawn()?);
    let (mut session, _) = listener.accept()?;
    // AuthenticationOk and ReadyForQuery.
    session.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I")?;
    let (mut received, mut byte) = (Vec::new(), [0]);
    while !received.ends_with(b"SELECT 1") {
        session.read_exact(&mut byte)?;
        received.extend(byte);
    }
    let interrupt = || Command::new("kill").args(["-INT", &child.0.id().to_string()]).status();
    ensure!(interrupt()?.success());
    let _cancel_request = listener.accept()?;
    ensure!(interrupt()?.success());
    it.ended(child)?.assert(130, "", &[]);
    Ok(())
}

#[test]
fn backslash_d_lists_and_describes_objects() -> Result<()> {
    let it = Fixture::new()?;
    it.prepare(
        "CREATE TABLE cities (id serial PRIMARY KEY, name text CHECK (name <> ''))
             WITH (shard_by = 'hash(id)');
         CREATE VIEW \"Names\" AS SELECT name FROM cities;
         CREATE MATERIALIZED VIEW saved AS SELECT 1 AS one;
         CREATE FUNCTION twice(n int) RETURNS int RETURN 2 * n",
    )?;
    for (command, out) in [
        (
            "\\d",
            "public,Names,view,postgres\npublic,cities,table,postgres\n\
            public,cities_id_seq,sequence,postgres\npublic,saved,materialized view,postgres\n",
        ),
        ("\\dt+ public.CIT*", "public,cities,table,postgres\n"),
        ("\\di", "public,cities_pkey,index,postgres\n"),
        ("\\df", "public,twice,n integer,integer\n"),
        ("\\d \"Names\"", "name,text,,\n"),
    ] {
        it.run(&[CSV, BARE, "-c", command])?.assert(0, out, &[]);
    }
    for (command, parts) in [
        ("\\d cities", &["Table \"public.cities\"", "nextval(", "hash(id)", "INDEX", "CHECK"][..]),
        ("\\d \"Names\"", &["Definition:", "cities"]),
        ("\\d cortex.shards", &["View \"cortex.shards\"", "shard_id"]),
        ("\\dn", &["public", "(1 row)"]),
        ("\\du", &["postgres", "(1 row)"]),
        ("\\l post*", &["postgres", "(1 row)"]),
    ] {
        let ended = it.run(&["-c", command])?;
        let has_parts = parts.iter().all(|part| ended.out.contains(part));
        assert!(ended.status == Some(0) && has_parts, "{command}: {ended:?}");
    }
    it.run(&["-c", "\\d it's"])?.assert(1, "", &["unterminated quoted string"]);
    it.run(&["-c", "\\d names"])?.assert(1, "", &["did not find any relation named \"names\""]);
    Ok(())
}

#[test]
fn closed_pipe_ends_the_shell_without_a_message() -> Result<()> {
    let it = Fixture::new()?;
    let mut command = it.command(&["-c", "SELECT generate_series(1, 1000000)"])?;
    let mut child = KillAtEnd(command.stdout(Stdio::piped()).spawn()?);
    drop(child.0.stdout.take());
    let ended = it.ended(child)?;
    assert_eq!((ended.status, ended.err.as_str()), (Some(141), ""));
    Ok(())
}

#[test]
fn sigint_or_a_lost_connection_ends_a_script_that_keeps_going() -> Result<()> {
    let mut it = Fixture::new()?;
    let start = |it: &Fixture| -> Result<KillAtEnd> {
        let arguments = ["--keep-going", "-c", "SELECT pg_sleep(600)", "-c", "\\echo next"];
        let child = KillAtEnd(it.command(&arguments)?.spawn()?);
        it.server.connect()?.await_statement("SELECT pg_sleep%")?;
        Ok(child)
    };
    let child = start(&it)?;
    ensure!(Command::new("kill").args(["-INT", &child.0.id().to_string()]).status()?.success());
    it.ended(child)?.assert(130, "", &["SQLSTATE:  57014"]);
    let child = start(&it)?;
    it.server.kill()?;
    it.ended(child)?.assert(2, "", &["the connection to the server was lost"]);
    Ok(())
}

#[test]
fn help_fits_a_screen_and_the_manual_has_every_flag() -> Result<()> {
    let (help, manual) = (Fixture::new()?.run(&["--help"])?.out, page("docs/shell.md")?);
    let flags = help.lines().filter_map(|line| line.split("  ").find(|it| it.starts_with('-')));
    let flags = flags.filter_map(|it| it.split(' ').find(|word| word.starts_with("--")));
    let flags = Vec::from_iter(flags.filter(|flag| *flag != "--help"));
    assert_eq!(flags.len(), 13, "{help}");
    assert!(flags.iter().all(|flag| manual.contains(&format!("`{flag}`"))), "{flags:?}");
    assert!(help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 100), "{help}");
    Ok(())
}
