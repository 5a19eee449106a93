//! Tests that the protocol and SQL share the names of prepared statements and portals.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

async fn connect(server: &CortexServer) -> Result<Client> {
    let mut config = tokio_postgres::Config::new();
    config.host(&server.target.host).port(server.target.port).user("postgres").dbname("postgres");
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// The first column of what a simple query answers.
async fn first(client: &Client, sql: &str) -> Result<Vec<String>> {
    let messages = client.simple_query(sql).await?;
    let value = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    Ok(messages.iter().filter_map(value).collect())
}

fn code(error: &tokio_postgres::Error) -> Option<&str> {
    error.code().map(tokio_postgres::error::SqlState::code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn sql_sees_statements_and_portals_of_the_protocol() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = connect(&server).await?;
    let statement = client.prepare("SELECT g FROM generate_series(1, 9) g WHERE g > $1").await?;
    let prepared = "SELECT name FROM pg_prepared_statements WHERE parameter_types = '{integer}'";
    let names = first(&client, prepared).await?;
    let [name] = &names[..] else { anyhow::bail!("{names:?}") };
    ensure!(first(&client, &format!("EXECUTE {name}(7)")).await? == ["8", "9"]);

    let transaction = client.transaction().await?;
    let portal = transaction.bind(&statement, &[&2]).await?;
    ensure!(transaction.query_portal(&portal, 2).await?.len() == 2);
    // SQL and the protocol share the cursor position: rows 3 and 4 are consumed.
    let cursor = transaction.query_one("SELECT name FROM pg_cursors WHERE name <> ''", &[]).await?;
    let fetch = format!("FETCH 2 FROM \"{}\"", cursor.get::<_, &str>(0));
    let fetched = transaction.query(&fetch, &[]).await?;
    ensure!(fetched.iter().map(|row| row.get::<_, i32>(0)).eq([5, 6]));
    ensure!(transaction.query_portal(&portal, 0).await?.len() == 3);
    // One that was bound and never run.
    let unread = transaction.bind(&statement, &[&8]).await?;
    let cursor =
        transaction.query_one("SELECT max(name) FROM pg_cursors WHERE name <> ''", &[]).await?;
    let name = cursor.get::<_, &str>(0);
    ensure!(transaction.query(&format!("FETCH ALL FROM \"{name}\""), &[]).await?.len() == 1);
    transaction.execute(&format!("CLOSE \"{name}\""), &[]).await?;
    let gone = transaction.query_portal(&unread, 0).await.expect_err("closed");
    ensure!(code(&gone) == Some("34000"), "{gone}");
    transaction.rollback().await?;

    client.simple_query(&format!("DEALLOCATE {}", names[0])).await?;
    let gone = client.query(&statement, &[&1]).await.expect_err("deallocated");
    ensure!(code(&gone) == Some("26000"), "{gone}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cursor_takes_parameters() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = connect(&server).await?;
    let transaction = client.transaction().await?;
    let declare = "DECLARE c CURSOR FOR SELECT g FROM generate_series(1, 9) g WHERE g > $1";
    transaction.execute(declare, &[&7]).await?;
    let rows = transaction.query("FETCH ALL FROM c", &[]).await?;
    ensure!(rows.iter().map(|row| row.get::<_, i32>(0)).eq([8, 9]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_plan_whose_columns_changed_names_the_routine_that_drivers_look_for() -> Result<()> {
    let server = CortexServer::start(2)?;
    let client = connect(&server).await?;
    client.batch_execute("CREATE TABLE t (a int)").await?;
    let statement = client.prepare("SELECT * FROM t").await?;
    client.batch_execute("ALTER TABLE t ADD b int").await?;
    let error = client.query(&statement, &[]).await.expect_err("other columns");
    let fields = error.as_db_error().map(|it| (it.code().code(), it.routine()));
    ensure!(fields == Some(("0A000", Some("RevalidateCachedQuery"))), "{error}");
    Ok(())
}
