"""Reads a slot with psycopg2's replication cursor. The PG* variables name the server."""

import psycopg2
from psycopg2.extras import LogicalReplicationConnection, StopReplication

sql = psycopg2.connect("")
sql.autocommit = True
run = sql.cursor().execute
run("CREATE TABLE t (id int PRIMARY KEY, v text)")
run("CREATE PUBLICATION p FOR TABLE t")


def connect():
    return psycopg2.connect("client_encoding=LATIN1", connection_factory=LogicalReplicationConnection)


def next_transaction():
    """Returns the messages of one transaction, which it confirms on a new connection."""
    connection, messages = connect(), []
    cursor = connection.cursor()
    cursor.start_replication("s", options={"proto_version": "2", "publication_names": "p", "streaming": "on"})

    def consume(message):
        messages.append(message.payload)
        if message.payload.startswith(b"C"):
            cursor.send_feedback(flush_lsn=message.data_start, force=True)
            raise StopReplication

    try:
        cursor.consume_stream(consume)
    except StopReplication:
        connection.close()
    return messages


connect().cursor().create_replication_slot("s", output_plugin="pgoutput")
run("INSERT INTO t VALUES (1, 'é')")
run("DELETE FROM t")
first, second = next_transaction(), next_transaction()
assert [it[:1] for it in first + second] == [b"B", b"R", b"I", b"C", b"B", b"R", b"D", b"C"], first + second
assert first[2].endswith(b"t\0\0\0\x01\xe9"), first[2]
connect().cursor().drop_replication_slot("s")
