"""Documents, embeddings and checks that the tests of the vector stores share."""

import os
import sys

import psycopg

WORDS = ["cat", "dog", "fish"]
# The order by cosine distance from "cat" is a, b, c, d.
DOCUMENTS = {
    "a": ("The cat sleeps all day", {"room": "attic", "year": 2020, "tags": ["calm"]}),
    "b": ("Two cats chased a cat and a dog", {"room": "garden", "year": 2021, "tags": ["loud"]}),
    "c": (
        "Dogs chase a cat, and keep chasing dogs",
        {"room": "garage", "year": 2022, "tags": ["loud", "fast"]},
    ),
    "d": ("A fish is swimming in circles", {"room": "pond", "year": 2023, "tags": [], "wet": True}),
}


def embed(text):
    return [text.lower().count(word) + 0.01 for word in WORDS]


def url(scheme):
    return scheme + "://{PGUSER}@{PGHOST}:{PGPORT}/{PGDATABASE}".format(**os.environ)


def query(statement, *parameters):
    with psycopg.connect("") as connection:
        return [row[0] for row in connection.execute(statement, parameters)]


def index_methods(table):
    definitions = query("SELECT indexdef FROM pg_indexes WHERE tablename = %s", table)
    return {it.split(" USING ")[1].split()[0] for it in definitions}


def skip_postgres_without_pgvector():
    is_cortexdb = query("SELECT 1 FROM pg_namespace WHERE nspname = 'cortex'")
    if not is_cortexdb and not query("SELECT 1 FROM pg_available_extensions WHERE name = 'vector'"):
        print("skipped, because pgvector is not installed")
        sys.exit()
