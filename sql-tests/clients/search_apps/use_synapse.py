"""Synapse: migrates, registers users, delivers messages, and searches messages and users.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
Creates its own database, because Synapse requires the locale C.
"""

import base64
import json
import os
import pathlib
import secrets
import tempfile

import psycopg
from service import START_TIMEOUT_SECONDS, free_port, serve, wait_for

DATABASE = f"synapse_{os.getpid()}"
CLIENT_API = "/_matrix/client/v3"
MESSAGES = ["The cats are sleeping", "A cat chased the other cats", "Dogs chase balls"]


def configure(directory, port):
    listener = {"type": "http", "bind_addresses": ["127.0.0.1"], "port": port}
    config = {
        "server_name": "localhost",
        "listeners": [{**listener, "resources": [{"names": ["client"]}]}],
        "database": {"name": "psycopg2", "args": {"dbname": DATABASE}},
        "media_store_path": str(directory / "media"),
        "signing_key": "ed25519 a " + base64.b64encode(secrets.token_bytes(32)).decode(),
        "macaroon_secret_key": secrets.token_hex(),
        "enable_registration": True,
        "enable_registration_without_verification": True,
        "bcrypt_rounds": 4,
        "rc_message": {"per_second": 100, "burst_count": 100},
        "background_updates": {"sleep_enabled": False},
        # The server contacts no other host.
        "report_stats": False,
        "trusted_key_servers": [],
        "federation_domain_whitelist": [],
    }
    path = directory / "homeserver.yaml"
    path.write_text(json.dumps(config))
    return path


def wait_for_background_updates():
    """Waits for the migrations that run after the start, which create many of the indexes."""
    with psycopg.connect(dbname=DATABASE, autocommit=True) as connection:

        def are_done():
            return not connection.execute("SELECT 1 FROM background_updates").fetchall()

        wait_for("the background updates", are_done, START_TIMEOUT_SECONDS)


def register(api, name):
    """Returns a function that sends a request as the new user."""
    account = {"username": name, "password": secrets.token_hex(), "auth": {"type": "m.login.dummy"}}
    token = api("POST", f"{CLIENT_API}/register", account)["access_token"]
    headers = {"Authorization": f"Bearer {token}"}
    return lambda method, path, body=None: api(method, CLIENT_API + path, body, headers=headers)


def bodies(events):
    return [it["content"]["body"] for it in events if it["type"] == "m.room.message"]


def search(user, term, order="recent"):
    query = {"search_categories": {"room_events": {"search_term": term, "order_by": order}}}
    found = user("POST", "/search", query)["search_categories"]["room_events"]
    positions = [MESSAGES.index(it) for it in bodies(it["result"] for it in found["results"])]
    return positions, sorted(found["highlights"])


def chat(api):
    ann, bob = register(api, "ann"), register(api, "bob")
    ann("PUT", "/profile/@ann:localhost/displayname", {"displayname": "Ann Lindgren"})
    room = ann("POST", "/createRoom", {"name": "Pets", "invite": ["@bob:localhost"]})["room_id"]
    bob("POST", f"/join/{room}", {})
    joined = bob("GET", f"/rooms/{room}/messages?dir=b&limit=1")["chunk"][0]
    bob("POST", f"/rooms/{room}/receipt/m.read/{joined['event_id']}", {})
    since = bob("GET", "/sync")["next_batch"]
    sent = [
        ann("PUT", f"/rooms/{room}/send/m.room.message/{n}", {"msgtype": "m.text", "body": body})
        for n, body in enumerate(MESSAGES)
    ]
    synced = bob("GET", f"/sync?since={since}")["rooms"]["join"][room]
    assert bodies(synced["timeline"]["events"]) == MESSAGES, synced
    assert synced["unread_notifications"]["notification_count"] == 3, synced
    bob("POST", f"/rooms/{room}/receipt/m.read/{sent[-1]['event_id']}", {})
    assert bodies(bob("GET", f"/rooms/{room}/messages?dir=b")["chunk"]) == MESSAGES[::-1]

    assert search(bob, "cat", order="rank") == ([1, 0], ["cat", "cats"])
    assert search(bob, "chasing") == ([2, 1], ["chase", "chased"])
    for term, expected in [("cat -sleep", [1]), ('"chase balls"', [2]), ("dog or sleep", [2, 0])]:
        assert search(bob, term)[0] == expected, term
    ann("PUT", f"/rooms/{room}/redact/{sent[2]['event_id']}/3", {})
    assert search(bob, "chasing")[0] == [1]

    prefix = {"search_term": "lindg"}
    users = wait_for("the directory", lambda: bob("POST", "/user_directory/search", prefix)["results"])
    assert [it["user_id"] for it in users] == ["@ann:localhost"], users

    keys = {"curve25519:first": "key"}
    ann("POST", "/keys/upload", {"one_time_keys": keys})
    device = ann("GET", "/account/whoami")["device_id"]
    claimed = bob("POST", "/keys/claim", {"one_time_keys": {"@ann:localhost": {device: "curve25519"}}})
    assert claimed["one_time_keys"] == {"@ann:localhost": {device: keys}}, claimed
    bob("POST", f"/rooms/{room}/leave", {})
    assert list(ann("GET", f"/rooms/{room}/joined_members")["joined"]) == ["@ann:localhost"]
    bob("POST", "/logout", {})


if __name__ == "__main__":
    with psycopg.connect(autocommit=True) as admin, tempfile.TemporaryDirectory() as home:
        admin.execute(f"CREATE DATABASE {DATABASE} ENCODING 'UTF8' LOCALE 'C' TEMPLATE template0")
        try:
            port = free_port()
            server = ["synapse.app.homeserver", "-c", configure(pathlib.Path(home), port)]
            with serve(server, f"http://127.0.0.1:{port}", error_pattern=r"^psycopg2\.") as api:
                wait_for_background_updates()
                chat(api)
        finally:
            admin.execute(f"DROP DATABASE {DATABASE} WITH (FORCE)")
    print("Synapse ok")
