"""Shards the schema of a running application, and checks where its rows are."""

import concurrent.futures
import itertools
import threading

import psycopg

ROUNDS_BEFORE = 12


def shard_under_load(tenant_table, work, **connection):
    """Calls `work(n)` for n = 0, 1, ... before, during and after cortex.shard_schema."""
    for n in range(ROUNDS_BEFORE):
        work(n)
    is_sharded = threading.Event()

    def load():
        for n in itertools.count(ROUNDS_BEFORE):
            is_last = is_sharded.is_set()
            work(n)
            if is_last:
                return n + 1

    with (
        concurrent.futures.ThreadPoolExecutor() as pool,
        psycopg.connect(autocommit=True, **connection) as admin,
    ):
        rounds = pool.submit(load)
        try:
            admin.execute("SELECT cortex.shard_schema(%s::regclass)", [tenant_table])
        finally:
            is_sharded.set()
        return rounds.result()


def expect_spread(tables, **connection):
    """Checks that each of the three shards has rows of each table."""
    with psycopg.connect(autocommit=True, **connection) as admin:
        for table in tables:
            rows = admin.execute(
                "SELECT rows FROM cortex.placements"
                " WHERE table_oid = %s::regclass AND placement = 'hash'",
                [table],
            ).fetchall()
            assert len(rows) == 3 and all(it[0] > 0 for it in rows), (table, rows)
