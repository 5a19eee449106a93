//! Tests protocol access to statements and cursors created in SQL, binary cursors, and cursors that
//! spill to disk.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    client::{Parameter, Reply},
};

fn first_column(reply: &Reply) -> Vec<Option<String>> {
    reply.text().into_iter().filter_map(|row| row.into_iter().next()).collect()
}

fn numbers(range: impl Iterator<Item = u32>) -> Vec<Option<String>> {
    range.map(|number| Some(number.to_string())).collect()
}

#[test]
fn messages_know_a_cursor_that_declare_made() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = Client::connect(&server.target)?;
    let declare =
        "DECLARE c CURSOR WITH HOLD FOR SELECT n FROM generate_series(1, 9) n WHERE n > $1";
    client.extended(declare, &[Some("3".into())], false)?;
    let reply = client.run_portal("c", 2)?;
    ensure!(reply.columns.len() == 1 && reply.columns[0].name == "n", "{reply:?}");
    ensure!(first_column(&reply) == numbers(4..=5), "{reply:?}");
    // SQL and the protocol share the cursor position.
    ensure!(first_column(&client.simple("FETCH 2 FROM c")?) == numbers(6..=7));
    let reply = client.run_portal("c", 0)?;
    ensure!((first_column(&reply), &*reply.tag) == (numbers(8..=9), "SELECT 2"), "{reply:?}");
    ensure!(client.run_portal("c", 0)?.tag == "SELECT 0");
    ensure!(first_column(&client.simple("FETCH PRIOR FROM c")?) == numbers(9..=9));
    client.close_portal("c")?;
    let gone = client.run_portal("c", 0).expect_err("closed");
    ensure!(gone.code() == Some("34000"), "{gone}");
    Ok(())
}

#[test]
fn messages_know_a_statement_that_prepare_made() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = Client::connect(&server.target)?;
    client.simple("PREPARE q (int) AS SELECT $1 * 2")?;
    let reply = client.prepared("q", &[Parameter::text(Some("21"))], false)?;
    ensure!(first_column(&reply) == numbers(42..=42), "{reply:?}");
    client.simple("DEALLOCATE q")?;
    let gone = client.prepared("q", &[Parameter::text(Some("21"))], false).expect_err("dropped");
    ensure!(gone.code() == Some("26000"), "{gone}");
    Ok(())
}

#[test]
fn simple_queries_fetch_in_binary_from_a_binary_cursor() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = Client::connect(&server.target)?;
    client.simple("DECLARE c BINARY CURSOR WITH HOLD FOR SELECT 258, 'text'")?;
    let reply = client.simple("FETCH c")?;
    let expected = vec![Some(vec![0, 0, 1, 2]), Some(b"text".to_vec())];
    ensure!(reply.rows == [expected], "{reply:?}");
    Ok(())
}

/// Statements of one Query message are one transaction, so a cursor needs no BEGIN there.
#[test]
fn a_query_message_is_a_transaction_for_its_cursors() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = Client::connect(&server.target)?;
    let reply = client.simple("DECLARE c CURSOR FOR SELECT 1; FETCH c")?;
    ensure!(first_column(&reply) == numbers(1..=1), "{reply:?}");
    let gone = client.simple("FETCH c").expect_err("its transaction has ended");
    ensure!(gone.code() == Some("34000"), "{gone}");
    let failed = client.simple("DECLARE c CURSOR WITH HOLD FOR SELECT 1; SELECT 1 / 0");
    ensure!(failed.is_err_and(|error| error.code() == Some("22012")));
    let gone = client.simple("FETCH c").expect_err("its transaction has failed");
    ensure!(gone.code() == Some("34000"), "{gone}");
    Ok(())
}

/// About 40 MB of rows spill to disk and are read back.
#[test]
fn rows_beyond_the_memory_limit_are_read_from_disk() -> Result<()> {
    const ROWS: u32 = 100_000;
    let server = CortexServer::start(1)?;
    let mut client = Client::connect(&server.target)?;
    let query = format!("SELECT n, repeat('x', 400) FROM generate_series(1, {ROWS}) n");
    for scroll in ["", "NO SCROLL"] {
        client.simple(&format!("DECLARE c {scroll} CURSOR WITH HOLD FOR {query}"))?;
        let reply = client.simple("FETCH ALL FROM c")?;
        ensure!(first_column(&reply) == numbers(1..=ROWS), "{scroll}: not every row in its place");
        let last = reply.rows.last().and_then(|row| row.last().cloned()).flatten();
        ensure!(last.context("a text")?.len() == 400);
        if scroll.is_empty() {
            let middle = first_column(&client.simple("FETCH ABSOLUTE 50000 FROM c")?);
            ensure!(middle == numbers(50_000..=50_000), "{middle:?}");
            let back = first_column(&client.simple("FETCH BACKWARD ALL FROM c")?);
            ensure!(back == numbers((1..50_000).rev()), "not every row in its place backwards");
        }
        client.simple("CLOSE c")?;
    }
    // A cursor without SCROLL can move backward as long as that is cheap.
    client.simple("BEGIN")?;
    client.simple(&format!("DECLARE c CURSOR FOR {query}"))?;
    client.simple("MOVE 100 FROM c")?;
    ensure!(first_column(&client.simple("FETCH PRIOR FROM c")?) == numbers(99..=99));
    client.simple("MOVE ALL FROM c")?;
    let error = client.simple("FETCH PRIOR FROM c").expect_err("too many rows");
    ensure!(error.code() == Some("55000") && error.to_string().contains("SCROLL"), "{error}");
    Ok(())
}

/// Responses are buffered until Sync. A query by key must return its rows even if the buffer is
/// full.
#[test]
fn rows_come_behind_a_long_pipeline() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = Client::connect(&server.target)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    client.simple("INSERT INTO t VALUES (7)")?;
    client.prepare("q", "SELECT id FROM t WHERE id = 7", &[])?;
    let reply = client.run_behind_binds("q", 30_000)?;
    ensure!(first_column(&reply) == numbers(7..=7), "{reply:?}");
    Ok(())
}

#[tokio::test]
async fn a_portal_with_a_row_limit_makes_only_the_calls_of_those_rows() -> Result<()> {
    let server = CortexServer::start(1)?;
    let address = format!("host=127.0.0.1 port={} user=postgres", server.target.port);
    let (mut client, connection) = tokio_postgres::connect(&address, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute("CREATE SEQUENCE q").await?;
    let transaction = client.transaction().await?;
    let portal = transaction.bind("SELECT nextval('q') FROM generate_series(1, 5)", &[]).await?;
    let mut values = Vec::new();
    for n_rows in [2, 1, 0] {
        let rows = transaction.query_portal(&portal, n_rows).await?;
        values.extend(rows.iter().map(|row| row.get::<_, i64>(0)));
        transaction.batch_execute("SELECT nextval('q')").await?;
    }
    assert_eq!(values, [1, 2, 4, 6, 7]);
    Ok(())
}
