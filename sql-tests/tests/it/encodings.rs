//! Tests psql with encodings other than UTF-8: terminals without a locale, Windows, and files from
//! Windows.

use std::{io::Write, process::Stdio};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{CortexServer, client::Target};

use crate::clients::{client, is_installed, psql_program};

/// What psql prints when it reads `input`: its output and its errors, as bytes.
fn psql(target: &Target, encoding: &str, input: &[u8]) -> Result<(Vec<u8>, Vec<u8>)> {
    let mut command = client(psql_program(), target);
    command.args(["-X", "-A", "-t", "-q"]).env("PGCLIENTENCODING", encoding);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = command.spawn()?;
    running.stdin.take().context("a pipe")?.write_all(input)?;
    let out = running.wait_with_output()?;
    Ok((out.stdout, out.stderr))
}

#[test]
fn psql_without_a_locale_connects() -> Result<()> {
    if !is_installed("psql") || !is_installed("script") {
        return Ok(());
    }
    let server = CortexServer::start(1)?;
    // Only in a terminal does psql ask for the encoding of its locale.
    let command =
        format!("'{}' -X -A -t -P pager=off -c 'SHOW client_encoding'", psql_program().display());
    for (locale, encoding) in [("C", "SQL_ASCII"), ("C.UTF-8", "UTF8")] {
        let mut terminal = client("script", &server.target);
        terminal.args(["-qec", &command, "/dev/null"]).env("LC_ALL", locale);
        let out = terminal.env_remove("PGCLIENTENCODING").output()?;
        let said = String::from_utf8_lossy(&out.stdout);
        ensure!(said.trim() == encoding, "{locale}: {said}");
    }
    Ok(())
}

#[test]
fn psql_reads_and_writes_its_own_encoding() -> Result<()> {
    if !is_installed("psql") {
        return Ok(());
    }
    let server = CortexServer::start(4)?;
    let table = b"CREATE TABLE t (a text, b text);\n".to_vec();
    psql(&server.target, "UTF8", &table)?;
    let copy = |options: &str, data: &[u8]| {
        let head = format!("TRUNCATE t; COPY t FROM STDIN WITH ({options});\n");
        [head.as_bytes(), data, b"\\.\nSELECT * FROM t ORDER BY 1;\n"].concat()
    };
    for (encoding, input, output) in [
        ("WIN1252", b"SELECT '5 \x80', length('\xfc');".to_vec(), &b"5 \x80|1\n"[..]),
        ("SQL_ASCII", "SELECT 'ü', length('ü');".into(), "ü|1\n".as_bytes()),
        // COPY uses the client encoding, unless the statement specifies one.
        ("LATIN1", copy("FORMAT csv", b"1,Gr\xfc\xdfe\r\n"), b"1|Gr\xfc\xdfe\n"),
        ("UTF8", copy("FORMAT csv, ENCODING 'latin1'", b"1,\xfc\n"), "1|ü\n".as_bytes()),
        ("UTF8", b"COPY t TO STDOUT WITH (ENCODING 'latin1');".to_vec(), b"1\t\xfc\n"),
        // The UTF-8 byte order mark that Windows writes is not data.
        ("UTF8", copy("FORMAT csv", "\u{feff}1,ü\r\n".as_bytes()), "1|ü\n".as_bytes()),
        ("UTF8", copy("FORMAT csv, HEADER match", "\u{feff}a,b\n1,2\n".as_bytes()), b"1|2\n"),
        ("UTF8", copy("FORMAT text", "\u{feff}1\t2\r\n".as_bytes()), b"1|2\n"),
    ] {
        let (said, errors) = psql(&server.target, encoding, &input)?;
        let shown = String::from_utf8_lossy(&input);
        ensure!(said == output && errors.is_empty(), "{encoding}: {shown}\n{said:?} {errors:?}");
    }
    for (encoding, input, part) in [
        ("UTF8", copy("FORMAT csv, HEADER", b"\xff\xfea\0\n\0"), "the data is in UTF-16"),
        ("UTF8", copy("FORMAT csv", b"1,a\n2,\xfc\n"), "ENCODING 'WIN1252'"),
        ("WIN1252", copy("FORMAT csv", "\u{feff}1,ü\n".as_bytes()), "marked as UTF-8"),
        ("LATIN1", b"SELECT U&'\\20ac';".to_vec(), "has no equivalent in encoding \"LATIN1\""),
        ("LATIN1", b"COPY (SELECT U&'\\20ac') TO STDOUT;".to_vec(), "has no equivalent"),
    ] {
        let (said, errors) = psql(&server.target, encoding, &input)?;
        let errors = String::from_utf8_lossy(&errors);
        ensure!(errors.contains(part), "{encoding}: {part}: {said:?} {errors}");
    }
    Ok(())
}
