//! Tests of `cortexdb import`: files into new and existing tables, failures, and PostgreSQL.

mod access;

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, CortexServer, client::Target, postgres::Postgres};
use tempfile::TempDir;

use crate::{
    backup::{SHARDS, program},
    clients::is_installed,
};

/// A server, and a working directory for the command.
struct Fixture {
    server: CortexServer,
    directory: TempDir,
}

impl Fixture {
    fn new() -> Result<Fixture> {
        Ok(Fixture { server: CortexServer::start(SHARDS)?, directory: tempfile::tempdir()? })
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
        Ok(fs::write(self.directory.path().join(name), content)?)
    }

    /// Runs the command, and checks its success and that its output contains all of `parts`.
    fn import_at(&self, port: u16, arguments: &[&str], is_ok: bool, parts: &[&str]) -> Result<()> {
        let mut command = program("import")?;
        command.current_dir(self.directory.path()).env_remove("PGDATABASE").args(arguments);
        let out = command.args(["--connect", &format!("127.0.0.1:{port}")]).output()?;
        let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
        let is_right = out.status.success() == is_ok && parts.iter().all(|it| text.contains(it));
        ensure!(is_right, "{arguments:?} ended with {} and printed:\n{text}", out.status);
        Ok(())
    }

    fn succeeds(&self, arguments: &[&str], parts: &[&str]) -> Result<()> {
        self.import_at(self.server.target.port, arguments, true, parts)
    }

    fn fails(&self, arguments: &[&str], parts: &[&str]) -> Result<()> {
        self.import_at(self.server.target.port, arguments, false, parts)
    }

    /// Returns the rows of a query, with `|` between the values.
    fn rows(&self, sql: &str) -> Result<Vec<String>> {
        let line = |row: Vec<Option<String>>| {
            row.into_iter().map(|it| it.unwrap_or("NULL".into())).collect::<Vec<_>>().join("|")
        };
        Ok(self.server.connect()?.simple(sql)?.text().into_iter().map(line).collect())
    }

    fn lacks_table(&self, name: &str) -> Result<bool> {
        Ok(self.rows(&format!("SELECT to_regclass('{name}')"))? == ["NULL"])
    }
}

#[test]
fn spreadsheet_csv_loads_into_a_new_sharded_table() -> Result<()> {
    let it = Fixture::new()?;
    it.write(
        "Orders.CSV",
        b"Orders 2024\r\n\r\nID;ZIP;City;Total;Order Date\r\n\
          1;01067;Z\xfcrich;1.234,50;01.02.2024\r\n2;80331;\"\";;13.02.2024\r\n",
    )?;
    it.succeeds(&["Orders.CSV", "--check"], &["CREATE TABLE \"orders\""])?;
    assert!(it.lacks_table("orders")?);
    it.succeeds(&["Orders.CSV", "--shard-by", "ID", "--primary-key", "id"], &["Loaded 2 rows"])?;
    assert_eq!(
        it.rows("SELECT id, zip, city, total, order_date FROM orders ORDER BY id")?,
        ["1|01067|Zürich|1234.50|2024-02-01", "2|80331||NULL|2024-02-13"]
    );
    let placement = "SELECT placement, shard_key FROM cortex.tables WHERE table_name = 'orders'";
    assert_eq!(it.rows(placement)?, ["hash|{id}"]);
    it.fails(&["Orders.CSV"], &["exists", "--table"])
}

#[test]
fn json_lines_keep_digits_and_offsets_and_give_vectors() -> Result<()> {
    let it = Fixture::new()?;
    let row = r#"{"n": 18446744073709551617, "at": "2024-01-01T00:30:00+02:00", "e": [3.0, 4]}"#;
    it.write("docs.jsonl", row)?;
    it.succeeds(&["docs.jsonl"], &["\"e\" vector(2)"])?;
    let sql = "SELECT n, at AT TIME ZONE 'UTC', e <-> '[0,0]' FROM docs";
    assert_eq!(it.rows(sql)?, ["18446744073709551617|2023-12-31 22:30:00|5"]);
    Ok(())
}

#[test]
fn ambiguous_date_fails_before_the_table_is_created() -> Result<()> {
    let it = Fixture::new()?;
    it.write("days.csv", "day\n01/02/2024\n")?;
    it.fails(&["days.csv"], &["line 2", "--date-order", "no rows were loaded"])?;
    assert!(it.lacks_table("days")?);
    it.succeeds(&["days.csv", "--date-order", "dmy"], &[])?;
    assert_eq!(it.rows("SELECT day FROM days")?, ["2024-02-01"]);
    Ok(())
}

#[test]
fn bad_rows_for_an_existing_table_go_to_the_rejects_file() -> Result<()> {
    let it = Fixture::new()?;
    it.rows(
        "CREATE TABLE t (id int PRIMARY KEY, price numeric(5,2) CHECK (price > 0), \
         note text DEFAULT 'none') WITH (shard_by = 'hash(id)')",
    )?;
    it.write("in.csv", "Price,ID\n1.5,1\n2,1\n-1,2\n1.239,3\nshort\n1,99999999999\n4,4\n")?;
    it.succeeds(&["in.csv", "--table", "t", "--max-errors", "5"], &["Rejected 5 rows"])?;
    assert_eq!(it.rows("SELECT * FROM t ORDER BY id")?, ["1|1.50|none", "4|4.00|none"]);
    let rejects = fs::read_to_string(it.directory.path().join("in.rejects.csv"))?;
    for (line, reason) in
        [("3,", "23505"), ("4,", "23514"), ("5,", "--round"), ("6,", "1 field"), ("7,", "22003")]
    {
        assert!(rejects.lines().any(|it| it.starts_with(line) && it.contains(reason)), "{rejects}");
    }
    it.fails(&["in.csv", "--table", "t"], &["could not load 7 rows", "in.rejects-2.csv"])?;
    it.fails(&["in.csv", "--table", "t", "--max-errors", "2"], &["Committed to \"t\": 0 rows"])
}

#[test]
fn parallel_batches_with_equal_keys_store_each_key_once() -> Result<()> {
    let it = Fixture::new()?;
    let ids = (1..=21_000).chain([1, 15_000]).map(|id| format!("{id}\n"));
    it.write("ids.csv", format!("id\n{}", ids.collect::<String>()))?;
    let arguments = ["ids.csv", "--primary-key", "id", "--shard-by", "id", "--max-errors", "2"];
    it.succeeds(&arguments, &["Loaded 21000 rows", "Rejected 2 rows"])?;
    assert_eq!(it.rows("SELECT count(*) FROM ids")?, ["21000"]);
    Ok(())
}

#[test]
fn sql_in_names_and_values_stays_text() -> Result<()> {
    let it = Fixture::new()?;
    it.write("a'; DROP.csv", "\"x\"\"); DROP\",select\n\\.,'); --\n\\N,b\n")?;
    it.succeeds(&["a'; DROP.csv"], &[])?;
    let sql = "SELECT x_drop, \"select\" FROM a_drop ORDER BY 1";
    assert_eq!(it.rows(sql)?, ["\\.|'); --", "\\N|b"]);
    let arguments = ["a'; DROP.csv", "--table", "b", "--type", "select=text); DROP TABLE a_drop"];
    it.fails(&arguments, &["is not a type"])
}

#[test]
fn values_inside_arrays_domains_and_rows_follow_the_flags() -> Result<()> {
    let it = Fixture::new()?;
    it.rows(
        "CREATE DOMAIN due AS date; CREATE TYPE payment AS (amount numeric(5,2), day due);
         CREATE TABLE t (amount money, days due[], last payment)",
    )?;
    it.write("t.csv", "amount;days;last\n1,50;{01/02/03};(\"2,5\",04/05/06)\n1;{};(1.234,)\n")?;
    let arguments = ["t.csv", "--table", "t", "--decimal", "comma", "--date-order", "dmy"];
    it.fails(&arguments, &["Loaded 1 row", "--round"])?;
    assert_eq!(it.rows("TABLE t")?, ["$1.50|{2003-02-01}|(2.50,2006-05-04)"]);
    Ok(())
}

#[test]
fn system_column_and_reserved_word_get_a_note() -> Result<()> {
    let it = Fixture::new()?;
    it.write("t.csv", "xmin,user\n1,ann\n")?;
    it.succeeds(&["t.csv"], &["is named xmin_", "must write \"user\""])?;
    it.succeeds(&["t.csv", "--table", "t"], &["Loaded 1 row"])
}

#[test]
fn pghost_names_the_target() -> Result<()> {
    let it = Fixture::new()?;
    it.write("t.csv", "n\n1\n")?;
    let port = it.server.target.port.to_string();
    let mut command = program("import")?;
    command.current_dir(it.directory.path()).arg("t.csv").env_remove("PGDATABASE");
    let out = command.env("PGHOST", "localhost").env("PGPORT", &port).output()?;
    assert!(String::from_utf8(out.stderr)?.contains(&format!("at localhost:{port}")));
    assert_eq!(it.rows("TABLE t")?, ["1"]);
    Ok(())
}

/// Forwards one connection, and closes it in place of the reply to the first COPY.
fn lose_copy_reply(listener: &TcpListener, port: u16) -> io::Result<()> {
    let (mut client, mut server) = (listener.accept()?.0, TcpStream::connect(("127.0.0.1", port))?);
    let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
    client.set_nodelay(true)?;
    thread::spawn(move || io::copy(&mut from, &mut to));
    loop {
        let mut head = [0; 5];
        server.read_exact(&mut head)?;
        let [tag, length @ ..] = head;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        server.read_exact(&mut body)?;
        if tag == b'C' && body.starts_with(b"COPY") {
            return client.shutdown(Shutdown::Both);
        }
        client.write_all(&[&head[..], &body[..]].concat())?;
    }
}

#[test]
fn batch_with_a_lost_reply_is_reported_and_not_retried() -> Result<()> {
    let it = Fixture::new()?;
    it.write("t.csv", "n\n1\n2\n")?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (proxy, port) = (listener.local_addr()?.port(), it.server.target.port);
    thread::spawn(move || lose_copy_reply(&listener, port));
    it.import_at(proxy, &["t.csv"], false, &["Outcome unknown: lines 2-3"])?;
    assert_eq!(it.rows("SELECT count(*) FROM t")?, ["2"]);
    Ok(())
}

#[test]
fn postgres_database_is_checked_and_then_copied() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    if !is_installed("pg_dump") {
        return Ok(());
    }
    // Other tests may use the same PostgreSQL server.
    let database = format!("cortex_import_{}", std::process::id());
    let mut owner = postgres.connect()?;
    owner.simple(&format!("CREATE DATABASE {database}"))?;
    let copied = copy(&Target { database: database.clone(), ..postgres.target.clone() });
    owner.simple(&format!("DROP DATABASE {database} WITH (FORCE)"))?;
    copied
}

fn copy(source: &Target) -> Result<()> {
    let mut theirs = Client::connect(source)?;
    theirs.simple(
        "CREATE TABLE products (id serial PRIMARY KEY, name text UNIQUE, facts jsonb);
         CREATE TABLE \"So'ld\" (id bigserial PRIMARY KEY, product int REFERENCES products,
             price numeric, at timestamptz, twice numeric GENERATED ALWAYS AS (price * 2) STORED);
         CREATE TABLE events (id bigint PRIMARY KEY);
         CREATE INDEX by_facts ON products USING gin (facts);
         CREATE INDEX by_name ON products USING spgist (name);
         CREATE RULE keep AS ON DELETE TO events DO INSTEAD NOTHING;
         CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1';
         CREATE FUNCTION size(int) RETURNS int LANGUAGE internal AS 'int4abs';
         INSERT INTO products (name) VALUES (''), (NULL);
         INSERT INTO \"So'ld\" (product, price, at)
             SELECT 1 + g % 2, g / 7.0, now() FROM generate_series(1, 100) g;
         CREATE MATERIALIZED VIEW sums AS SELECT sum(price) FROM \"So'ld\"",
    )?;
    let Target { user, host, port, database, .. } = source;
    let url = format!("postgres://{user}@{host}:{port}/{database}");
    let it = Fixture::new()?;
    let refused = ["Refused: RULE public.events keep", "Refused: FUNCTION public.size(integer)"];
    it.fails(&[&url, "--check"], &refused)?;
    it.fails(&[&url], &["nothing was changed", "--skip-refused"])?;
    ensure!(it.lacks_table("products")?);

    let arguments = [url.as_str(), "--skip-refused", "--shard-by", "events=id"];
    it.succeeds(&arguments, &["Copied 102 rows of 3 tables"])?;
    let mut ours = it.server.connect()?;
    for sql in [
        "SELECT * FROM products ORDER BY id",
        "SELECT id, product, twice, at AT TIME ZONE 'UTC' FROM \"So'ld\" ORDER BY id",
        "SELECT * FROM sums",
        "SELECT one()",
        "SELECT nextval('products_id_seq')",
    ] {
        ensure!(theirs.simple(sql)?.text() == ours.simple(sql)?.text(), "{sql}");
    }
    ensure!(ours.simple("INSERT INTO \"So'ld\" (product) VALUES (9)").is_err());
    ensure!(
        it.rows("SELECT placement FROM cortex.tables WHERE table_name = 'events'")? == ["hash"]
    );
    it.fails(&arguments, &["the target already has"])
}
