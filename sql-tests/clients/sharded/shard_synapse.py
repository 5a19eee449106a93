"""Synapse: is sharded by room while users chat, does its usual work, and migrates again."""

import pathlib
import tempfile

import psycopg
from service import free_port, serve
from sharding import expect_spread, shard_under_load
from use_synapse import DATABASE, bodies, chat, configure, register, wait_for_background_updates

# Synapse builds its indexes in background updates. These two run again on the sharded tables.
UPDATES = {
    "event_contains_url_index": "event_contains_url_index",
    "events_jump_to_date_index": "events_jump_to_date_idx",
}


def main(home, admin):
    port = free_port()
    config = configure(pathlib.Path(home), port)
    unlimited = '{"per_second": 100, "burst_count": 100}'
    limits = f'{{"rc_room_creation": {unlimited}, "rc_registration": {unlimited}, '
    config.write_text(limits + config.read_text()[1:])
    server = (["synapse.app.homeserver", "-c", config], f"http://127.0.0.1:{port}")
    rooms = []
    with serve(*server, error_pattern=r"^psycopg2\.") as api:
        wait_for_background_updates()
        # The lambda lets the user outlive the restart below.
        user = register(lambda *request, **options: api(*request, **options), "load")

        def talk(n):
            room = user("POST", "/createRoom", {})["room_id"]
            user("PUT", f"/rooms/{room}/send/m.room.message/{n}", {"msgtype": "m.text", "body": str(n)})
            rooms.append(room)

        for n in range(shard_under_load("rooms", talk, dbname=DATABASE), 30):
            talk(n)
        expect_spread(["rooms", "events", "event_json", "state_events", "event_auth"], dbname=DATABASE)
        chat(api)

    for update, index in UPDATES.items():
        admin.execute(f"DROP INDEX {index}")
        admin.execute("INSERT INTO background_updates (update_name, progress_json) VALUES (%s, '{}')", [update])
    with serve(*server, error_pattern=r"^psycopg2\.") as api:
        wait_for_background_updates()
        for index in UPDATES.values():
            admin.execute("SELECT %s::regclass", [index])
        for n, room in enumerate(rooms):
            assert bodies(user("GET", f"/rooms/{room}/messages?dir=b")["chunk"]) == [str(n)]


with psycopg.connect(autocommit=True) as connection:
    connection.execute(f"CREATE DATABASE {DATABASE} ENCODING 'UTF8' LOCALE 'C' TEMPLATE template0")
with psycopg.connect(dbname=DATABASE, autocommit=True) as connection, tempfile.TemporaryDirectory() as folder:
    main(folder, connection)
print("sharded Synapse ok")
