//! The SQL functions on slots, their view, and the LSN functions.

use anyhow::Result;
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer, client::Target, cluster::Node, patience::await_value,
};

use super::{
    pgoutput::{call, create_slot, get_changes, parse_lsn, peek_changes, read, row_changes},
    publisher,
};
use crate::locks::{refused, value};

const OPTIONS: &str = "'proto_version', '1', 'publication_names', 'p'";

#[test]
fn get_consumes_up_to_its_limits_and_peek_does_not() -> Result<()> {
    let (mut server, mut client) = publisher()?;
    let mut ends = Vec::new();
    for id in 1..=5 {
        client.simple(&format!("INSERT INTO t VALUES ({id})"))?;
        ends.push(value(&mut client, "SELECT pg_current_wal_lsn()")?);
    }
    let peeked = peek_changes(&mut client, "s", "p")?;
    assert_eq!(row_changes(&peeked).len(), 5);
    assert_eq!(peeked.last().map(|it| it.0), Some(parse_lsn(&ends[4])?));
    assert_eq!(peek_changes(&mut client, "s", "p")?, peeked);

    let get =
        |limits: &str| format!("pg_logical_slot_get_binary_changes('s', {limits}, {OPTIONS})");
    assert_eq!(row_changes(&read(&mut client, &get("NULL, 1"))?), ["INSERT t (1,null)"]);
    let upto = get(&format!("'{}', NULL", ends[1]));
    assert_eq!(row_changes(&read(&mut client, &upto)?), ["INSERT t (2,null)"]);
    let advance = |lsn| format!("SELECT end_lsn FROM pg_replication_slot_advance('s', '{lsn}')");
    assert_eq!(value(&mut client, &advance(&ends[2]))?, ends[2]);
    assert_eq!(refused(&mut client, &advance(&ends[0]))?, "55000");

    server.kill()?;
    server.restart()?;
    let mut client = server.connect()?;
    let rest = get_changes(&mut client, "s", "p")?;
    assert_eq!(row_changes(&rest), ["INSERT t (4,null)", "INSERT t (5,null)"]);
    assert_eq!(get_changes(&mut client, "s", "p")?, []);
    let view = "SELECT slot_name, plugin, slot_type, database, temporary, active, wal_status,
        confirmed_flush_lsn = pg_current_wal_lsn() FROM pg_replication_slots";
    assert_eq!(value(&mut client, view)?, "s pgoutput logical postgres f f reserved t");
    Ok(())
}

#[tokio::test]
async fn slot_functions_take_parameters() -> Result<()> {
    use tokio_postgres::types::PgLsn;
    let (server, mut setup) = publisher()?;
    let address = format!("host=127.0.0.1 port={} user=postgres", server.target.port);
    let (client, connection) = tokio_postgres::connect(&address, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    let create = "SELECT lsn FROM pg_create_logical_replication_slot($1, $2, temporary => $3)";
    let start: PgLsn = client.query_one(create, &[&"own", &"pgoutput", &true]).await?.get(0);
    setup.simple("INSERT INTO t VALUES (1)")?;
    let peek = "SELECT lsn FROM pg_logical_slot_peek_binary_changes($1, $2, $3, VARIADIC $4)";
    let options = vec!["proto_version", "1", "publication_names", "p"];
    let rows = client.query(peek, &[&"own", &None::<PgLsn>, &9, &options]).await?;
    assert_eq!(rows.iter().filter(|row| row.get::<_, PgLsn>(0) > start).count(), 4);
    let get = "SELECT count(*) FROM pg_logical_slot_get_binary_changes($1, NULL, NULL,
        'proto_version', $2, 'publication_names', $3)";
    for n_messages in [4_i64, 0] {
        assert_eq!(
            client.query_one(get, &[&"own", &"1", &"p"]).await?.get::<_, i64>(0),
            n_messages
        );
    }
    let drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
        WHERE slot_name = $1";
    let guarded = "SELECT pg_drop_replication_slot($1)
        WHERE EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)";
    for (sql, slot) in [(drop, "own"), (guarded, "s")] {
        for n_dropped in [1, 0] {
            assert_eq!(client.query(sql, &[&slot]).await?.len(), n_dropped, "{sql}");
        }
    }
    Ok(())
}

#[test]
fn invalid_calls_fail_and_consume_nothing() -> Result<()> {
    let (server, mut client) = publisher()?;
    client.simple("INSERT INTO t VALUES (1)")?;
    let create = |arguments: &str| format!("pg_create_logical_replication_slot({arguments})");
    for (call, code) in [
        (create("'s', 'pgoutput'"), "42710"),
        (create("'No Name', 'pgoutput'"), "42602"),
        (create("'x', 'wal2json'"), "0A000"),
        (create("'x', 'pgoutput', false, true"), "0A000"),
        ("pg_drop_replication_slot('x')".to_owned(), "42704"),
        ("pg_replication_slot_advance('s', '0/0')".to_owned(), "22023"),
        ("pg_logical_slot_get_binary_changes('s', NULL, NULL)".to_owned(), "0A000"),
        (call("get", "x", "p", ""), "42704"),
        (call("get", "s", "misspelled", ""), "42704"),
        (call("get", "s", "p", ", 'binary'"), "22023"),
        (call("get", "s", "p", ", 'unknown', '1'"), "22023"),
        (call("get", "s", "p", ", 'streaming', 'on'"), "0A000"),
        (call("get", "s", "p", ", 'origin', 'none'"), "0A000"),
        (call("get", "s", "p", ", 'proto_version', '2'"), "42601"),
    ] {
        assert_eq!(refused(&mut client, &format!("SELECT * FROM {call}"))?, code, "{call}");
    }
    let after_write = format!("INSERT INTO t VALUES (2); SELECT {}", create("'x', 'pgoutput'"));
    assert_eq!(refused(&mut client, &after_write)?, "25001");

    client.simple("CREATE DATABASE other")?;
    let mut other = Client::connect(&Target { database: "other".into(), ..server.target.clone() })?;
    let get = format!("SELECT * FROM {}", call("get", "s", "p", ""));
    assert_eq!(refused(&mut other, &get)?, "55000");

    client.simple("UPDATE t SET v = repeat('x', 2000000)")?;
    client.simple("SET cortex.query_memory = '1MB'")?;
    assert_eq!(refused(&mut client, &get)?, "54000");
    client.simple("RESET cortex.query_memory")?;
    assert_eq!(row_changes(&get_changes(&mut client, "s", "p")?).len(), 2);
    Ok(())
}

#[test]
fn temporary_slot_ends_with_its_session_or_an_error() -> Result<()> {
    let (server, mut client) = publisher()?;
    let create = "SELECT pg_create_logical_replication_slot('own', 'pgoutput', true)";
    let count = "SELECT count(*) FROM pg_replication_slots WHERE temporary";
    let mut owner = server.connect()?;
    owner.simple(create)?;
    assert_eq!(refused(&mut client, "SELECT pg_drop_replication_slot('own')")?, "55006");
    refused(&mut owner, "SELECT 1 / 0")?;
    assert_eq!(value(&mut client, count)?, "0");
    owner.simple(create)?;
    assert_eq!(value(&mut client, count)?, "1");
    drop(owner);
    await_value(&mut client, count, "0")
}

#[test]
fn slots_need_the_replication_attribute() -> Result<()> {
    let (server, mut admin) = publisher()?;
    admin.simple("CREATE ROLE ann LOGIN NOSUPERUSER; INSERT INTO t VALUES (1)")?;
    let target = Target { user: "ann".into(), ..server.target.clone() };
    let mut ann = Client::connect(&target)?;
    let calls = [
        "pg_create_logical_replication_slot('x', 'pgoutput')".to_owned(),
        call("peek", "s", "p", ""),
        call("get", "s", "p", ""),
        "pg_replication_slot_advance('s', pg_current_wal_lsn())".to_owned(),
        "pg_drop_replication_slot('s')".to_owned(),
    ];
    for call in &calls {
        assert_eq!(refused(&mut ann, &format!("SELECT * FROM {call}"))?, "42501", "{call}");
    }
    let refusal = super::connection::Connection::open(&target).err().map(|it| it.to_string());
    let expected = "42501: must be superuser or replication role to start walsender";
    assert_eq!(refusal.as_deref(), Some(expected));
    assert_eq!(value(&mut ann, "SELECT slot_name FROM pg_replication_slots")?, "s");

    admin.simple("ALTER ROLE ann REPLICATION")?;
    for call in &calls {
        ann.simple(&format!("SELECT * FROM {call}"))?;
    }
    assert_eq!(refused(&mut ann, "SET max_slot_wal_keep_size = '1TB'")?, "42501");
    let mut replication = super::connection::Connection::open(&target)?;
    assert!(replication.query("TABLE t").is_err_and(|it| it.to_string().starts_with("42501")));
    Ok(())
}

#[test]
fn current_lsn_is_the_merged_one_only_with_a_publication_or_slot() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    let is_merged = "SELECT pg_current_wal_lsn() >= '10000/0'";
    assert_eq!(value(&mut client, is_merged)?, "f");
    client.simple("SET max_slot_wal_keep_size = 100")?;
    create_slot(&mut client, "s")?;
    assert_eq!(value(&mut client, is_merged)?, "t");
    let size = "SELECT round(safe_wal_size / 2.0 ^ 20) FROM pg_replication_slots";
    assert_eq!(value(&mut client, size)?, "100");
    client.simple("SELECT pg_drop_replication_slot('s')")?;
    assert_eq!(value(&mut client, is_merged)?, "f");
    client.simple("CREATE PUBLICATION p")?;
    assert_eq!(value(&mut client, is_merged)?, "t");

    // These ran when LSNs were text.
    let of_text =
        "SELECT split_part(pg_current_wal_lsn(), '/', 1), pg_current_wal_lsn() > '9/0'::text,
        pg_wal_lsn_diff(pg_current_wal_lsn(), '10000/0'::text) >= 0, pg_lsn('0/a'::text),
        coalesce(pg_last_wal_replay_lsn(), 'none'::text)";
    assert_eq!(value(&mut client, of_text)?, "10000 t t 0/A none");
    Ok(())
}

#[test]
fn standby_reports_the_merged_lsn_only_with_every_commit() -> Result<()> {
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("SET cortex.default_shard_by = primary_key")?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY)")?;
    client.simple("CREATE PUBLICATION p FOR TABLE t")?;
    create_slot(&mut client, "s")?;
    client.simple("SELECT cortex.add_replica(2, 1)")?;
    cluster.add_standby()?;
    let mut standby = cluster.connect(2)?;
    for n in 1..=10 {
        let table = ["t", "u"][n % 2];
        client.simple(&format!("INSERT INTO {table} VALUES ({n})"))?;
        let lsn = value(&mut client, "SELECT pg_current_wal_lsn()")?;
        await_value(&mut standby, &format!("SELECT pg_last_wal_replay_lsn() >= '{lsn}'"), "t")?;
        assert_eq!(value(&mut standby, &format!("SELECT max(id) FROM {table}"))?, n.to_string());
    }
    assert_eq!(refused(&mut standby, "SELECT pg_drop_replication_slot('s')")?, "0A000");
    // The standby cannot know whether the leader had more commits.
    cluster.kill(Node::Shard(2))?;
    assert_eq!(value(&mut standby, "SELECT pg_last_wal_replay_lsn() < '10000/0'")?, "t");
    Ok(())
}
