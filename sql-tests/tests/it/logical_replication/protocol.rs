//! The commands of a replication connection, and its messages in CopyBoth mode.

use anyhow::Result;
use cortex_sql_tests::patience::await_value;

use super::{
    connection::{Connection, Streamed},
    pgoutput::{parse_lsn, row_changes},
    publisher,
};
use crate::locks::{refused, value};

fn error_of<T>(result: Result<T>) -> String {
    result.err().map(|it| it.to_string()).unwrap_or_default()
}

#[test]
fn stream_resumes_after_the_confirmed_or_requested_position() -> Result<()> {
    let (server, mut client) = publisher()?;
    let mut connection = Connection::open(&server.target)?;
    connection.start("s", 0, "p")?;
    let mut ends = Vec::new();
    for id in 1..=3 {
        client.simple(&format!("INSERT INTO t VALUES ({id})"))?;
        let transaction = connection.transaction()?;
        assert_eq!(row_changes(&transaction), [format!("INSERT t ({id},null)")]);
        ends.extend(transaction.last().map(|it| it.0));
    }
    connection.confirm(ends[0], false)?;
    let sender = "SELECT concat_ws(' ', state, sent_lsn - '0/0', flush_lsn - '0/0')
        FROM pg_stat_replication JOIN pg_replication_slots ON pid = active_pid";
    await_value(&mut client, sender, &format!("streaming {} {}", ends[2], ends[0]))?;
    assert_eq!(refused(&mut client, "SELECT pg_drop_replication_slot('s')")?, "55006");
    assert_eq!(connection.stop()?, ["COPY 0", "START_REPLICATION"]);

    for (start, first) in [(0, "INSERT t (2,null)"), (ends[1], "INSERT t (3,null)")] {
        connection.start("s", start, "p")?;
        assert_eq!(row_changes(&connection.transaction()?), [first]);
        connection.stop()?;
    }
    assert_eq!(connection.query("DROP_REPLICATION_SLOT s WAIT")?, ["DROP_REPLICATION_SLOT"]);
    Ok(())
}

#[test]
fn slot_snapshot_shows_exactly_the_rows_before_the_stream() -> Result<()> {
    let (server, mut client) = publisher()?;
    let mut connection = Connection::open(&server.target)?;
    client.simple("INSERT INTO t VALUES (1)")?;
    let created = connection.query("CREATE_REPLICATION_SLOT a LOGICAL pgoutput EXPORT_SNAPSHOT")?;
    client.simple("INSERT INTO t VALUES (2)")?;
    let import = format!("SET TRANSACTION SNAPSHOT '{}'", created[2]);
    client.simple("BEGIN ISOLATION LEVEL REPEATABLE READ")?;
    client.simple(&import)?;
    assert_eq!(value(&mut client, "SELECT id FROM t")?, "1");
    client.simple("COMMIT")?;
    connection.start("a", parse_lsn(&created[1])?, "p")?;
    assert_eq!(row_changes(&connection.transaction()?), ["INSERT t (2,null)"]);
    connection.stop()?;
    client.simple("BEGIN ISOLATION LEVEL REPEATABLE READ")?;
    assert_eq!(refused(&mut client, &import)?, "22023");
    client.simple("ROLLBACK")?;

    connection.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ")?;
    connection.query("CREATE_REPLICATION_SLOT b TEMPORARY LOGICAL pgoutput (SNAPSHOT 'use')")?;
    client.simple("INSERT INTO t VALUES (3)")?;
    assert_eq!(connection.query("SELECT max(id) FROM t; COMMIT")?, ["2", "SELECT 1", "COMMIT"]);
    connection.start("b", 0, "p")?;
    assert_eq!(row_changes(&connection.transaction()?), ["INSERT t (3,null)"]);
    Ok(())
}

#[test]
fn unsupported_and_misplaced_commands_fail() -> Result<()> {
    let (server, _) = publisher()?;
    let mut connection = Connection::open(&server.target)?;
    let create = |options: &str| format!("CREATE_REPLICATION_SLOT x LOGICAL pgoutput {options}");
    let in_block = "BEGIN ISOLATION LEVEL REPEATABLE READ";
    for (before, command, code) in [
        ("", "BASE_BACKUP".to_owned(), "0A000"),
        ("", "START_REPLICATION 0/0".to_owned(), "0A000"),
        ("", "CREATE_REPLICATION_SLOT x PHYSICAL".to_owned(), "0A000"),
        ("", "CREATE_REPLICATION_SLOT x LOGICAL test_decoding".to_owned(), "0A000"),
        ("", create("TWO_PHASE"), "0A000"),
        ("", create("USE_SNAPSHOT EXPORT_SNAPSHOT"), "42601"),
        ("", create("USE_SNAPSHOT"), "25P01"),
        ("BEGIN", create("USE_SNAPSHOT"), "25001"),
        (in_block, create(""), "25001"),
        (&format!("{in_block}; SELECT 1"), create("USE_SNAPSHOT"), "25001"),
        ("", "DROP_REPLICATION_SLOT x".to_owned(), "42704"),
    ] {
        connection.query(before)?;
        assert_eq!(error_of(connection.query(&command)).get(..5), Some(code), "{command}");
        connection.query("ROLLBACK")?;
    }
    assert_eq!(connection.query("IDENTIFY_SYSTEM")?[3..], ["postgres", "IDENTIFY_SYSTEM"]);
    assert_eq!(connection.query("SHOW wal_level")?, ["logical", "SHOW"]);
    Ok(())
}

#[test]
fn keepalives_pass_filtered_changes_and_end_a_silent_client() -> Result<()> {
    let (server, mut client) = publisher()?;
    client.simple("CREATE PUBLICATION empty")?;
    client.simple("INSERT INTO t VALUES (1)")?;
    let end = parse_lsn(&value(&mut client, "SELECT pg_current_wal_lsn()")?)?;
    let mut connection = Connection::open(&server.target)?;
    connection.query("SET statement_timeout = '1s'; SET wal_sender_timeout = '2s'")?;
    connection.start("s", 0, "empty")?;
    loop {
        match connection.read()? {
            Streamed::Keepalive { lsn, wants_reply: true } if lsn == end => break,
            Streamed::Keepalive { lsn, wants_reply: true } => connection.confirm(lsn, false)?,
            other => assert!(matches!(other, Streamed::Keepalive { .. }), "{other:?}"),
        }
    }
    connection.confirm(end, true)?;
    assert!(matches!(connection.read()?, Streamed::Keepalive { wants_reply: false, .. }));
    assert_eq!(
        connection.failure(),
        "08006: terminating walsender process due to replication timeout"
    );
    let slot = "SELECT confirmed_flush_lsn - '0/0' FROM pg_replication_slots WHERE NOT active";
    await_value(&mut client, slot, &end.to_string())
}

#[test]
fn stream_ends_on_cancel_termination_dropped_publication_and_shutdown() -> Result<()> {
    let (mut server, mut client) = publisher()?;
    let signal = |name| format!("SELECT pg_{name}_backend(active_pid) FROM pg_replication_slots");
    for (sql, code) in [
        (signal("cancel"), "57014"),
        (signal("terminate"), "57P01"),
        ("ALTER PUBLICATION p RENAME TO q".to_owned(), "42704"),
    ] {
        let mut connection = Connection::open(&server.target)?;
        connection.start("s", 0, "p")?;
        client.simple(&sql)?;
        assert_eq!(&connection.failure()[..5], code, "{sql}");
    }
    let mut connection = Connection::open(&server.target)?;
    connection.start("s", 0, "q")?;
    server.stop()?;
    assert_eq!(&connection.failure()[..5], "57P01");
    Ok(())
}

#[test]
fn client_that_does_not_read_stops_the_stream() -> Result<()> {
    // More than the buffers of the sockets hold.
    const N_ROWS: usize = 400;
    let (server, mut client) = publisher()?;
    for id in 0..N_ROWS / 100 {
        let ids = format!("generate_series({id} * 100, {id} * 100 + 99)");
        client.simple(&format!("INSERT INTO t SELECT n, repeat('x', 100000) FROM {ids} n"))?;
    }
    let mut connection = Connection::open(&server.target)?;
    connection.query("SET wal_sender_timeout = '2s'")?;
    connection.start("s", 0, "p")?;
    await_value(&mut client, "SELECT active FROM pg_replication_slots", "f")?;
    let mut n_received = 0;
    while let Ok(transaction) = connection.transaction() {
        n_received += row_changes(&transaction).len();
    }
    assert!(n_received < N_ROWS);

    let (mut connection, mut n_received) = (Connection::open(&server.target)?, 0);
    connection.start("s", 0, "p")?;
    while n_received < N_ROWS {
        n_received += row_changes(&connection.transaction()?).len();
    }
    assert_eq!(n_received, N_ROWS);
    Ok(())
}
