"""LangGraph's PostgresStore: migrates, stores and searches items, and expires items by TTL.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
Skips the vector search on a PostgreSQL server without pgvector.
"""

import time

from langgraph.store.postgres import PostgresStore

ANN, BOB = ("users", "ann"), ("users", "bob")
WORDS = ["cat", "dog", "fish"]


def keys(items):
    return [it.key for it in items]


def items(store):
    store.put(ANN, "food", {"likes": "soup", "rank": 1})
    store.put(ANN, "drink", {"likes": "tea", "rank": 2})
    store.put(BOB, "sport", {"likes": "golf", "rank": 3})
    store.put(ANN, "food", {"likes": "rice", "rank": 1})
    assert store.get(ANN, "food").value == {"likes": "rice", "rank": 1}
    assert store.get(BOB, "food") is None
    # The most recently updated item comes first.
    assert keys(store.search(("users",))) == ["food", "sport", "drink"]
    assert keys(store.search(("users",), limit=1, offset=1)) == ["sport"]
    assert keys(store.search(ANN, filter={"likes": "tea"})) == ["drink"]
    assert keys(store.search(("users",), filter={"rank": {"$gt": 2}})) == ["sport"]
    assert store.list_namespaces(prefix=("users",)) == [ANN, BOB]
    assert store.list_namespaces(max_depth=1) == [("users",)]
    store.delete(BOB, "sport")
    assert store.search(BOB) == []


def ttl(store):
    def expiry(key):
        query = "SELECT expires_at FROM store WHERE key = %s"
        return store.conn.execute(query, [key]).fetchone()["expires_at"]

    # The unit of a TTL is the minute.
    store.put(BOB, "long", {}, ttl=60)
    first = expiry("long")
    store.get(BOB, "long", refresh_ttl=False)
    assert expiry("long") == first
    store.get(BOB, "long", refresh_ttl=True)
    assert expiry("long") > first
    store.put(BOB, "short", {}, ttl=0.01)
    time.sleep(1)
    assert store.sweep_ttl() == 1
    assert keys(store.search(BOB)) == ["long"]


def embed(texts):
    return [[text.count(word) + 0.01 for word in WORDS] for text in texts]


def vectors(store):
    for key, text in [("a", "cat cat dog"), ("b", "dog"), ("c", "fish"), ("d", "cat")]:
        store.put(("pets",), key, {"text": text, "long": " " in text})
    found = store.search(("pets",), query="cat", limit=2)
    assert keys(found) == ["d", "a"] and abs(found[0].score - 1) < 1e-5, found
    assert keys(store.search(("pets",), query="cat", filter={"long": True})) == ["a"]
    store.put(("pets",), "d", {"text": "fish dog"})
    store.delete(("pets",), "c")
    assert keys(store.search(("pets",), query="fish", limit=1)) == ["d"]
    assert store.conn.execute("SELECT count(*) FROM store_vectors").fetchone()["count"] == 3


with PostgresStore.from_conn_string("", ttl={"refresh_on_read": True}) as plain:
    plain.setup()
    # The second call finds no pending migration.
    plain.setup()
    items(plain)
    ttl(plain)
    has_vectors = plain.conn.execute(
        "SELECT 1 FROM pg_available_extensions WHERE name = 'vector'"
    ).fetchone()

if has_vectors:
    index = {"dims": len(WORDS), "embed": embed, "fields": ["text"]}
    with PostgresStore.from_conn_string("", index=index) as indexed:
        indexed.setup()
        vectors(indexed)
print("LangGraph ok,", "with" if has_vectors else "without", "vector search")
