"""Debezium copies a table, follows its changes, and resumes after a stop.

The PG* variables name the server. The first run has the argument `start`, and the second `resume`.
The working directory keeps Debezium's offsets between them.
"""

import json
import os
import sys
import threading
import time

import psycopg2
from pydbzengine import BasePythonChangeHandler, DebeziumJsonEngine

PATIENCE_SECONDS = 90

sql = psycopg2.connect("")
sql.autocommit = True
cursor = sql.cursor()
copy, operations = {}, set()


class Handler(BasePythonChangeHandler):
    def handleJsonBatch(self, records):
        for record in records:
            event = json.loads(str(record.value()))
            operations.add(event["op"])
            if event["op"] == "d":
                copy.pop(event["before"]["id"], None)
            else:
                row = event["after"]
                copy[row["id"]] = (row["name"], row["mood"])


def table(name):
    cursor.execute(f"SELECT id, name, mood FROM {name}")
    return {row[0]: row[1:] for row in cursor}


def await_copy():
    rows = table("people")
    deadline = time.monotonic() + PATIENCE_SECONDS
    while copy != rows:
        assert time.monotonic() < deadline, f"{copy} is not {rows}"
        time.sleep(0.1)


def capture(statements):
    """Runs Debezium until the copy equals the table, before and after each statement."""
    properties = {
        "name": "people",
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": os.environ["PGHOST"],
        "database.port": os.environ["PGPORT"],
        "database.user": os.environ["PGUSER"],
        "database.password": "unused",
        "database.dbname": os.environ["PGDATABASE"],
        "topic.prefix": "test",
        "table.include.list": "public.people",
        "tombstones.on.delete": "false",
        "converter.schemas.enable": "false",
        "offset.storage": "org.apache.kafka.connect.storage.FileOffsetBackingStore",
        "offset.storage.file.filename": os.path.abspath("offsets"),
        "offset.flush.interval.ms": "0",
    }
    engine = DebeziumJsonEngine(properties=properties, handler=Handler())
    thread = threading.Thread(target=engine.run, daemon=True)
    thread.start()
    try:
        await_copy()
        for statement in statements:
            cursor.execute(statement)
            await_copy()
    finally:
        engine.close()
        thread.join(PATIENCE_SECONDS)


if sys.argv[1] == "start":
    cursor.execute("CREATE TYPE mood AS ENUM ('sad', 'ok')")
    cursor.execute(
        "CREATE TABLE people (id int PRIMARY KEY, name text, mood mood, seen timestamptz DEFAULT now())"
        " WITH (shard_by = 'hash(id)')"
    )
    cursor.execute("INSERT INTO people SELECT n, 'copied', 'sad' FROM generate_series(1, 20) n")
    capture(["INSERT INTO people SELECT n, 'streamed', 'ok' FROM generate_series(21, 40) n"])
    assert operations == {"r", "c"}, operations
    cursor.execute("CREATE TABLE copied AS TABLE people")
    cursor.execute("UPDATE people SET name = 'while stopped' WHERE id % 2 = 0")
    cursor.execute("ALTER TABLE people ADD COLUMN added int")
else:
    copy.update(table("copied"))
    capture(["DELETE FROM people WHERE id % 3 = 0", "UPDATE people SET id = -id WHERE id < 5"])
    assert operations == {"c", "u", "d"}, operations
