//! Tests the HTTP API with curl.

mod access;
mod request_keys;
mod traces;

use std::{
    io::Write,
    net::TcpStream,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use arrow::{
    array::AsArray,
    datatypes::{Date32Type, Float32Type, Int64Type, TimestampMicrosecondType},
    ipc::reader::StreamReader,
};
use cortex_sql_tests::{CortexServer, patience::await_value};
use serde_json::{Value, json};

pub(crate) struct Response {
    pub status: u16,
    pub body: Vec<u8>,
    /// False if the connection broke before the end of the body.
    pub is_complete: bool,
}

impl Response {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body).with_context(|| self.text())
    }

    /// Returns the status and the SQLSTATE, as in `400 42601`.
    fn refusal(&self) -> Result<String> {
        Ok(format!("{} {}", self.status, self.json()?["error"]["code"].as_str().unwrap_or("none")))
    }
}

/// Sends a GET request, or a POST request if there is a body.
pub(crate) fn curl(url: &str, options: &[&str], body: Option<&[u8]>) -> Result<Response> {
    let mut command = Command::new("curl");
    command.args([
        "--disable",
        "--silent",
        "--noproxy",
        "*",
        "--max-time",
        "60",
        "--write-out",
        "%{http_code}",
    ]);
    command.args(body.map_or(&[][..], |_| &["--data-binary", "@-"])).args(options).arg(url);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("starting curl")?;
    child.stdin.take().context("no input")?.write_all(body.unwrap_or_default())?;
    let mut output = child.wait_with_output()?;
    let status = output.stdout.split_off(output.stdout.len().saturating_sub(3));
    Ok(Response {
        status: String::from_utf8(status)?.parse()?,
        body: output.stdout,
        is_complete: output.status.success(),
    })
}

pub(crate) const JSON: [&str; 2] = ["--header", "Content-Type: application/json"];

fn post(server: &CortexServer, options: &[&str], body: &Value) -> Result<Response> {
    let url = format!("http://{}/v1/sql", server.http_address()?);
    curl(&url, &[&JSON, options].concat(), Some(body.to_string().as_bytes()))
}

fn rows(server: &CortexServer, body: &Value) -> Result<Value> {
    let response = post(server, &[], body)?;
    ensure!(response.status == 200, "{}", response.text());
    Ok(response.json()?["results"][0]["rows"].take())
}

#[test]
fn values_keep_their_type_and_precision_in_both_directions() -> Result<()> {
    let server = CortexServer::start(2)?;
    let query = "SELECT $1::int i, $2::bigint b, $3::numeric n, $4::text t, $5::bool o, $6::jsonb j, \
                 $7::text[] a, $8::vector v, $9::int[] m, $10::date d, 'NaN'::float8 f, E'{\\n}'::json k, 1 i";
    let text = "it's \"<b>\"\\\n é";
    let params = json!([1, "9007199254740993", 0.1, text, true, {"a": [null]}, [text, null, "NULL", ""], [1, 0.5], [[1, 2], [3, 4]], null]);
    let expected = json!([{
        "i": 1, "b": "9007199254740993", "n": "0.1", "t": text, "o": true, "j": {"a": [null]},
        "a": [text, null, "NULL", ""], "v": [1, 0.5], "m": [[1, 2], [3, 4]], "d": null, "f": "NaN", "k": {}, "i_2": 1,
    }]);
    assert_eq!(rows(&server, &json!({"query": query, "params": params}))?, expected);
    rows(&server, &json!({"query": "PUT $1 $2", "params": ["user:1", {"name": "Ann"}]}))?;
    let read = json!({"query": "GET \"user:1\"", "row_mode": "array"});
    // GET returns text, and the column of the table is jsonb.
    assert_eq!(rows(&server, &read)?, json!([[r#"{"name": "Ann"}"#]]));
    let read = json!({"query": "SELECT value FROM kv", "row_mode": "array"});
    assert_eq!(rows(&server, &read)?, json!([[{"name": "Ann"}]]));
    Ok(())
}

#[test]
fn list_commits_completely_or_not_at_all() -> Result<()> {
    let server = CortexServer::start(2)?;
    rows(
        &server,
        &json!({"query": "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)"}),
    )?;
    let insert = |id| json!({"query": "INSERT INTO t VALUES ($1)", "params": [id]});
    let failed = post(&server, &[], &json!({"queries": [insert(2), insert(1)]}))?;
    assert_eq!(
        (failed.refusal()?, &failed.json()?["error"]["index"]),
        ("409 23505".to_owned(), &json!(1))
    );
    for (body, expected) in [
        (json!({"queries": [insert(3), {"query": "/* */ COMMIT"}, insert(1)]}), "400 22023"),
        (json!({"queries": [{"query": "INSERT INTO t VALUES (4); COMMIT"}]}), "400 22023"),
        (json!({"queries": [{"query": "INSERT INTO t VALUES (4); SELECT 1"}]}), "400 42601"),
        (json!({"query": "BEGIN; INSERT INTO t VALUES (5)"}), "400 25001"),
        (json!({"query": "INSERT INTO t VALUES ($1)", "params": [6, 7]}), "400 22023"),
        (json!({"query": "INSERT INTO t VALUES (8)", "parameters": []}), "400 22023"),
        (json!({"query": "COPY t FROM STDIN"}), "400 0A000"),
        (json!({"queries": [insert(3), {"query": "-- x\r\u{b}END"}, insert(1)]}), "400 22023"),
        (json!({"query": "SELECT 'é'", "settings": {"client_encoding": "LATIN1"}}), "400 22023"),
        (
            json!({"query": "SELECT pg_sleep(60)", "settings": {"statement_timeout": 50}}),
            "400 57014",
        ),
    ] {
        assert_eq!(post(&server, &[], &body)?.refusal()?, expected, "{body}");
    }
    let done = post(
        &server,
        &[],
        &json!({"queries": [insert(9), {"query": "SELECT array_agg(id ORDER BY id) ids FROM t"}]}),
    )?
    .json()?;
    assert_eq!(done["results"][0], json!({"command": "INSERT", "row_count": 1}));
    assert_eq!(done["results"][1]["rows"], json!([{"ids": [1, 9]}]));
    assert_eq!(server.connect()?.simple("SELECT * FROM t")?.rows.len(), 2);
    Ok(())
}

const ARROW: [&str; 2] = ["--header", "Accept: application/vnd.apache.arrow.stream"];

#[test]
fn csv_and_arrow_hold_the_rows() -> Result<()> {
    let server = CortexServer::start(1)?;
    let query = json!({"query": "SELECT '' \"a,b\", NULL c, E'x\"\\ny' d"});
    assert_eq!(
        post(&server, &["--header", "Accept: text/csv"], &query)?.text(),
        "\"a,b\",c,d\n\"\",,\"x\"\"\ny\"\n"
    );
    let query = "SELECT g::int8, date '1970-01-03', timestamptz '1970-01-01 01:00:01+01', '[1,2]'::vector, 1.50 FROM generate_series(1, 20000) g";
    let body = post(&server, &ARROW, &json!({"query": query}))?.body;
    let batches = StreamReader::try_new(&body[..], None)?.collect::<Result<Vec<_>, _>>()?;
    let ids =
        batches.iter().flat_map(|it| it.column(0).as_primitive::<Int64Type>().values().to_vec());
    assert!(batches.len() > 1 && ids.eq(1..=20_000));
    let columns = batches[0].columns();
    assert_eq!(columns[1].as_primitive::<Date32Type>().value(0), 2);
    assert_eq!(columns[2].as_primitive::<TimestampMicrosecondType>().value(0), 1_000_000);
    assert_eq!(
        columns[3].as_list::<i32>().value(0).as_primitive::<Float32Type>().values()[..],
        [1.0, 2.0]
    );
    assert_eq!(columns[4].as_string::<i32>().value(0), "1.50");
    Ok(())
}

#[test]
fn error_after_the_first_rows_is_visible_in_every_format() -> Result<()> {
    let server = CortexServer::start(1)?;
    let query = json!({"query": "SELECT g, 1 / (g - 90000) FROM generate_series(1, 90000) g"});
    assert_eq!(post(&server, &[], &query)?.refusal()?, "200 22012");
    let lines = post(&server, &["--header", "Accept: application/x-ndjson"], &query)?.text();
    let last: Value = serde_json::from_str(lines.lines().last().context("no line")?)?;
    assert_eq!((&last["status"], &last["error"]["code"]), (&json!("error"), &json!("22012")));
    for format in [["--header", "Accept: text/csv"], ARROW] {
        assert_eq!(post(&server, &[format[0], format[1], "--http1.0"], &query)?.status, 505);
        let response = post(&server, &format, &query)?;
        assert_eq!((response.status, response.is_complete), (200, false));
    }
    Ok(())
}

#[test]
fn closed_socket_cancels_the_statement() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut socket, body) =
        (TcpStream::connect(server.http_address()?)?, r#"{"query": "SELECT pg_sleep(600)"}"#);
    write!(
        socket,
        "POST /v1/sql HTTP/1.1\r\nHost: localhost\r\n{}\r\nContent-Length: {}\r\n\r\n{body}",
        JSON[1],
        body.len()
    )?;
    let (mut client, sessions) = (
        server.connect()?,
        "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'http'",
    );
    await_value(&mut client, &format!("{sessions} AND state = 'active'"), "1")?;
    drop(socket);
    await_value(&mut client, sessions, "0")
}

#[test]
fn taken_port_does_not_stop_the_start() -> Result<()> {
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let server = CortexServer::start_with(1, &["--http", &taken.local_addr()?.to_string()])?;
    let get = |path: &str, options| {
        curl(&format!("http://{}{path}", server.http_address()?), options, None)
    };
    assert!(get("/", &["--header", "Accept: text/html"])?.text().starts_with("<!doctype html>"));
    assert_eq!(get("/", &[])?.json()?, json!({"state": "running", "role": "primary"}));
    assert!(get("/v1/openapi.json", &[])?.json()?["paths"]["/v1/sql"]["post"].is_object());
    assert_eq!(get("/v1/demo", &[])?.status, 404);
    Ok(())
}

#[test]
fn parameter_without_a_type_keeps_its_json_type() -> Result<()> {
    let server = CortexServer::start(2)?;
    let run = |query: &str, params: Value| {
        rows(&server, &json!({"query": query, "params": params, "row_mode": "array"}))
    };
    for value in [json!(true), json!([1, 2]), json!("5"), json!(1.5), json!(5)] {
        run("PUT $1 $2", json!([7, value]))?;
        assert_eq!(run("SELECT key, value FROM kv", json!([]))?, json!([["7", value]]));
    }
    run("PUT $1 $2 IF VALUE $3", json!([7, {"age": 30, "ok": true, "tags": [1]}, 5]))?;
    for (condition, params) in [
        (r#"JSON("$.age") > $1"#, json!([25])),
        (r#"JSON("$.age") BETWEEN $1 AND $2"#, json!([4, 100.5])),
        (r#"JSON("$.age") IN ($1, $2)"#, json!(["x", 30])),
        (r#"JSON("$.ok") = $1 AND value.tags = $2"#, json!([true, [1]])),
        ("key = $1 | LIMIT $2", json!([7, 1])),
    ] {
        let scan = format!("SCAN ALL | WHERE {condition} | PROJECT key");
        for query in [format!("SELECT * FROM cortexql('{scan}')"), scan] {
            assert_eq!(run(&query, params.clone())?, json!([["7"]]), "{query}");
        }
    }
    let query = "SELECT $1, jsonb_build_object($2, $3), $4 || 'x' FROM kv WHERE key = $4";
    assert_eq!(run(query, json!([1, 2, [true], 7]))?, json!([[1, {"2": [true]}, "7x"]]));
    Ok(())
}

#[test]
fn full_port_answers_probes_and_rejects_sql_with_503() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (address, mut client) = (server.http_address()?, server.connect()?);
    client.simple("CREATE TABLE t (id int)")?;
    client.simple("BEGIN; LOCK t")?;
    let body = r#"{"query": "INSERT INTO t VALUES (1)"}"#;
    let head = format!("POST /v1/sql HTTP/1.1\r\nHost: localhost\r\n{}", JSON[1]);
    let mut sockets = Vec::new();
    for _ in 0..330 {
        let mut socket = TcpStream::connect(&address)?;
        write!(socket, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
        sockets.push(socket);
    }
    for path in ["liveness", "metrics"] {
        assert_eq!(curl(&format!("http://{address}/{path}"), &[], None)?.status, 200);
    }
    let query = json!({"query": "SELECT 1"});
    assert_eq!(post(&server, &[], &query)?.refusal()?, "503 53300");
    drop(sockets);
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'http'";
    await_value(&mut server.connect()?, sessions, "0")?;
    rows(&server, &query).map(drop)
}

#[test]
fn csv_escapes_formulas_in_text_only_on_request() -> Result<()> {
    let server = CortexServer::start(1)?;
    let query = r#"SELECT '=1' "=a", '+"' b, '-1' c, ' @x' d, -1 e, -1.5 f, 'a;=1' g, NULL h"#;
    let (plain, escaped) =
        (json!({"query": query}), json!({"query": query, "escape_formulas": true}));
    for (body, lines) in [
        (&plain, ["=a,b,c,d,e,f,g,h", r#"=1,"+""",-1, @x,-1,-1.5,a;=1,"#]),
        (&escaped, [r#""'=a",b,c,d,e,f,g,h"#, r#""'=1","'+""","'-1","' @x",-1,-1.5,"a;=1","#]),
    ] {
        assert_eq!(
            post(&server, &["--header", "Accept: text/csv"], body)?.text(),
            lines.join("\n") + "\n"
        );
    }
    assert_eq!(post(&server, &[], &escaped)?.refusal()?, "400 22023");
    Ok(())
}
