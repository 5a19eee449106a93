"""Tests of the Python client and of persistent servers. `CORTEX_TEST_SHARDS` defaults to 3."""

import asyncio
import contextlib
import fcntl
import os
import pickle
import socket
import subprocess
import sys
import tempfile
import threading
import time
import tracemalloc
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import cortexdb
import numpy as np
from cortexdb import Field

ODD = ["it's", 'a"b', "%s %(x)s 100%", "$1", "a\\", '\\"; --', "a.b[0]", "{x,y}", "é\n\t😀", "NULL"]

# A deferred trigger makes COMMIT itself fail with a chosen SQLSTATE.
FAILING_COMMITS = [
    "CREATE TABLE failures (code text PRIMARY KEY)",
    """CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS
       $$ BEGIN RAISE 'failed' USING ERRCODE = NEW.code, DETAIL = 'Shard 1: committed.'; END $$""",
    """CREATE CONSTRAINT TRIGGER fail AFTER INSERT ON failures
       DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fail()""",
]

# A deferred trigger makes COMMIT wait for an advisory lock.
WAITING_COMMITS = [
    "CREATE TABLE waits (id int PRIMARY KEY)",
    """CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS
       $$ BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END $$""",
    """CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON waits
       DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()""",
]


def setUpModule():
    global server, db
    server = cortexdb.start(shards=int(os.environ.get("CORTEX_TEST_SHARDS", "3")))
    unittest.addModuleCleanup(server.stop)
    db = cortexdb.connect(server.url)
    unittest.addModuleCleanup(db.close)
    for statement in FAILING_COMMITS:
        db.execute(statement)


@contextlib.contextmanager
def losing_reply_to(marker, clients=None):
    """Yields the URL of a proxy that drops the connection when the server answers `marker`.

    The proxy adds the socket of each client to the list `clients`.
    """

    def relay(client):
        if clients is not None:
            clients.append(client)
        with client, socket.create_connection(("127.0.0.1", server.port)) as upstream:
            is_marked = threading.Event()

            def forward_requests():
                with contextlib.suppress(OSError):
                    while data := client.recv(65536):
                        if marker in data:
                            is_marked.set()
                        upstream.sendall(data)
                    upstream.shutdown(socket.SHUT_WR)

            threading.Thread(target=forward_requests, daemon=True).start()
            with contextlib.suppress(OSError):
                while (data := upstream.recv(65536)) and not is_marked.is_set():
                    client.sendall(data)
                client.shutdown(socket.SHUT_RDWR)

    def accept():
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=relay, args=[listener.accept()[0]], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield f"postgresql://postgres@127.0.0.1:{listener.getsockname()[1]}/postgres"
        listener.shutdown(socket.SHUT_RDWR)


class Case(unittest.TestCase):
    def setUp(self):
        self.name = self._testMethodName[-60:]

    @contextlib.contextmanager
    def fails(self, sqlstate, kind=cortexdb.Error):
        with self.assertRaises(kind) as caught:
            yield caught
        self.assertEqual(caught.exception.sqlstate, sqlstate, caught.exception)


class Keys(Case):
    def test_values_keep_their_types(self):
        keys = db.keyspace()
        values = ["1", 1, 1.5, 10**30, True, None, "", "[1]", [1], {"a": {"b": None}}, b"\0\xff", b""]
        values += [1e16, 1e23, -1.2345e300, 1e-7, {"1e+5": ['\\"1e+5', 1.5e20]}]
        stored = {f"type:{n}": value for n, value in enumerate(values)}
        self.assertEqual(keys.put_many(stored), len(values))
        self.assertEqual(repr(keys.get_many(["missing", *stored])), repr(stored))
        for value in values:
            keys.put("one", value)
            self.assertEqual(repr(keys.get("one", "default")), repr(value))
            self.assertTrue(keys.compare_and_set("one", value, "next"))
            self.assertFalse(keys.compare_and_set("one", value, "later"))
        self.assertEqual(keys.get("missing", "default"), "default")

    def test_numpy_times_are_rejected_instead_of_stored_as_integers(self):
        for value in (np.datetime64(1, "ns"), np.timedelta64(1, "ns"), np.array([1], "M8[ns]")):
            self.assertRaises(TypeError, db.keyspace().put, "time", {"at": value})

    def test_handle_works_after_another_session_adds_a_column(self):
        keys, points = db.create_keyspace("altered_keys"), db.create_collection("altered_points", 1)
        with cortexdb.connect(server.url) as other:
            for column in "ab":
                for _ in range(7):
                    keys.put_many({"a": 1})
                    points.upsert_many([("a", [1])])
                    self.assertEqual((keys.get("a"), points.search([1])[0].id), (1, "a"))
                for it in (keys, points):
                    other.execute(f"ALTER TABLE {it.name} ADD {column} int")

    def test_writes_report_their_effect(self):
        keys = db.create_keyspace(self.name)
        self.assertEqual([keys.put("a", {"x": n}, if_absent=True) for n in (1, 2)], [True, False])
        self.assertEqual([keys.increment("n"), keys.increment("n", -2**40)], [1, 1 - 2**40])
        self.assertEqual([keys.update(key, {"y": 2}) for key in "anz"], [True, False, False])
        self.assertEqual(keys.get("a"), {"x": 1, "y": 2})
        self.assertEqual([keys.exists("a"), keys.delete("a")], [True, True])
        self.assertEqual([keys.exists("a"), keys.delete("a")], [False, False])
        self.assertRaises(TypeError, keys.delete_where)
        self.assertEqual(keys.delete_where(prefix=""), 1)

    def test_ttl_comes_from_the_call_or_the_keyspace(self):
        keys = db.create_keyspace(self.name, ttl=timedelta(hours=5))
        keys.put("a", 1)
        keys.put("b", 1, ttl=3600)
        keys.put_many({"c": 1, "d": 1, "e": 1}, ttl=7200)
        keys.put_many({"d": 1})
        self.assertEqual([keys.expire("e", 3 * 3600), keys.expire("z", 1)], [True, False])
        self.assertEqual([round(keys.ttl(it) / timedelta(hours=1)) for it in "abcde"], [5, 1, 2, 5, 3])
        keys.put_many({"a": 1}, ttl=0.001)
        time.sleep(0.01)
        self.assertEqual([keys.get("a"), keys.ttl("a")], [None, None])
        self.assertRaises(ValueError, keys.put, "a", 1, ttl=0)
        self.assertRaises(ValueError, keys.put_many, {"a": 1}, ttl=1e10)

    def test_scan_and_find_are_ordered_across_shards(self):
        keys = db.create_keyspace(self.name, shard_by="hash")
        stored = [(f"k{n:02}", {"n": n % 10}) for n in range(20)]
        keys.put_many([("", 0), *stored])
        self.assertEqual(list(keys.scan(batch_size=7)), [("", 0), *stored])
        self.assertEqual(list(keys.scan(Field("n") < 4, prefix="k1", batch_size=2)), stored[10:14])
        found = keys.find(prefix="k", order_by="n", descending=True, limit=3)
        self.assertEqual([it.key for it in found], ["k19", "k09", "k18"])
        self.assertEqual(len(keys.get_many(f"k{n:02}" for n in range(1010, -1, -1))), 20)

    def test_schema_and_unique_index_reject_documents(self):
        keys = db.create_keyspace(self.name, schema={'e"\\mail': "text"})
        for _ in range(2):
            keys.create_index('e"\\mail', unique=True)
        keys.put("a", {'e"\\mail': "x"})
        with self.fails("23505") as caught:
            keys.put("b", {'e"\\mail': "x"})
        with self.fails("23514"):
            keys.put_many({"b": {'e"\\mail': 1}})
        copy = pickle.loads(pickle.dumps(caught.exception))
        self.assertEqual((copy.sqlstate, str(copy)), ("23505", str(caught.exception)))


class Filters(Case):
    def test_keyspaces_and_collections_match_the_same_documents(self):
        documents = {
            "a": {"n": 1, "s": "ab", "tags": ["x", "y"], "in": {"k": True}},
            "b": {"n": 2.5, "s": "b"},
            "c": {"n": "2", "s": 7},
            "d": {"n": None},
            "e": {},
        }
        keys = db.create_keyspace("filtered keys")
        points = db.create_collection("filtered points", 1, metric="l2", index="flat")
        keys.put_many(documents)
        points.upsert_many((id, [1], meta or None) for id, meta in documents.items())
        n = Field("n")
        many = n == 0
        for value in range(1, 120):
            many |= n == value
        for where, expected in [
            (n == 1.0, "a"),
            (n != 1, "bcde"),
            (n > 1, "b"),
            (n <= np.float32(2.5), "ab"),
            (n >= "1", "c"),
            (n.is_in([1, "2", None]), "acd"),
            (n.is_in([]), ""),
            (n.exists(), "abcd"),
            (Field("s").like("%"), "ab"),
            (Field("tags", 1) == "y", "a"),
            ((Field("in", "k") < 1) | (Field("tags") == ["x", "y"]), "a"),
            ((n > 0) & {"s": "b"}, "b"),
            (many, "a"),
            ({"n": None}, "d"),
            ({}, "abcde"),
        ]:
            cases = [(where, list(expected))]
            if isinstance(where, cortexdb.Filter):
                cases.append((~where, [it for it in documents if it not in expected]))
            for condition, ids in cases:
                with self.subTest(condition):
                    self.assertEqual([it.key for it in keys.find(condition)], ids)
                    self.assertEqual([it.id for it in points.scan(condition)], ids)
                    self.assertEqual(sorted(it.id for it in points.search([1], where=condition)), ids)
        self.assertEqual([keys.delete_where(n > 0), points.delete_where(n > 0)], [2, 2])
        self.assertEqual([keys.count(n.exists()), points.count(n.exists())], [2, 2])

    def test_misuse_that_would_widen_a_filter_is_rejected(self):
        self.assertRaises(TypeError, lambda: 1 < Field("n") < 5)
        self.assertRaises(TypeError, db.keyspace().delete_where, "n > 1")
        self.assertRaises(TypeError, db.collection("c").delete_where, None)


class Sql(Case):
    def test_repeated_statement_follows_a_change_by_another_session(self):
        db.execute("CREATE TABLE altered (a int)")
        with cortexdb.connect(server.url) as other:
            for _ in range(8):
                other.execute("INSERT INTO altered (a) VALUES ($1)", "007")
                other.query("SELECT * FROM altered")
            db.execute("TRUNCATE altered")
            db.execute("ALTER TABLE altered ALTER a TYPE text, ADD b int")
            other.execute("INSERT INTO altered (a) VALUES ($1)", "007")
            self.assertEqual(other.query("SELECT * FROM altered"), [{"a": "007", "b": None}])
        with cortexdb.connect(server.url, prepare_threshold=0) as preparing:
            preparing.query("SELECT * FROM altered")
            db.execute("ALTER TABLE altered DROP b")
            with self.fails("0A000"):
                preparing.query("SELECT * FROM altered")
            self.assertEqual(preparing.query("SELECT * FROM altered"), [{"a": "007"}])

    def test_numpy_array_is_a_vector_and_no_other_type(self):
        array = np.array([1.5, 2])
        for expression in ("$1", "$1::halfvec"):
            self.assertEqual(db.query(f"SELECT {expression} AS v", array), [{"v": [1.5, 2.0]}])
        for expression in ("$1::bigint", "$1::bytea"):
            with self.fails("42846"):
                db.query(f"SELECT {expression}", np.array([7]))
        with self.fails("42883") as caught:
            db.query("SELECT $1 <=> $2", array, [1.0, 2.0])
        self.assertIn("$1::vector", caught.exception.hint)

    def test_elements_of_a_list_are_converted_like_parameters(self):
        self.assertEqual(db.query("SELECT $1 AS a", [{"b": 1}, None]), [{"a": [{"b": 1}, None]}])
        self.assertEqual(db.query("SELECT $1 AS a", [np.ones(2)]), [{"a": [[1.0, 1.0]]}])
        self.assertRaisesRegex(TypeError, "type object", db.query, "SELECT $1", object())

    def test_value_that_python_cannot_represent_is_returned_as_text(self):
        db.execute("CREATE TABLE returned (a int)")
        rows = db.query("INSERT INTO returned VALUES (7) RETURNING a, 'infinity'::date AS b, NULL AS c")
        self.assertEqual(rows, [{"a": 7, "b": "infinity", "c": None}])

    def test_repeated_column_names_keep_every_value(self):
        self.assertEqual(db.query("SELECT 1 a, 2 a, 3 a_2"), [{"a": 1, "a_3": 2, "a_2": 3}])

    def test_several_statements_and_copy_are_rejected_before_they_run(self):
        db.execute("CREATE TABLE several (a int);")
        with self.fails("42601"):
            db.execute("INSERT INTO several VALUES (1); COMMIT; SELECT 1 / 0")
        for statement in ("COPY several FROM STDIN", "/* a */ copy several to stdout;"):
            with self.fails("0A000"):
                db.execute(statement)
        self.assertEqual(db.query("SELECT count(*), ';' AS a FROM several;"), [{"count": 0, "a": ";"}])

    def test_statement_without_parameters_reports_a_failed_or_lost_commit(self):
        with self.fails("40001", cortexdb.TransactionConflict):
            db.execute("INSERT INTO failures VALUES ('40001');")
        with losing_reply_to(b"marked") as url, cortexdb.connect(url) as lossy:
            with self.fails("40003", cortexdb.UnknownCommit):
                lossy.execute("SELECT 'marked';")
            self.assertEqual(lossy.execute("SELECT 1;"), 1)

    def test_too_many_parameters_are_an_invalid_argument(self):
        self.assertRaises(ValueError, db.keyspace().delete_where, Field("a").is_in(range(70_000)))


class Quoting(Case):
    def test_odd_keys_and_field_names_stay_data(self):
        name = "".join(ODD[:8])
        keys = db.create_keyspace(f"K{name}")
        points = db.create_collection(f"C{name}", 1, metric="l2")
        keys.put_many({it: {it: it} for it in ODD})
        points.upsert_many((it, [1], {it: it}) for it in ODD)
        for it in ODD:
            with self.subTest(it):
                self.assertEqual(keys.find({it: it}, prefix=it, order_by=it), [(it, {it: it})])
                self.assertEqual(list(points.scan({it: it})), [(it, [1], {it: it})])
                self.assertEqual([hit.id for hit in points.search([1], where={it: it})], [it])
        self.assertEqual([it.id for it in points.get_many(ODD)], ODD)
        points.create_index(name)
        points.create_text_index(Field(name, name))
        points.upsert("z", [9], {name: {name: "needle"}})
        self.assertEqual(points.hybrid_search([1], "needle", field=Field(name, name))[0].id, "z")
        self.assertIn(keys.name, db.list_keyspaces())
        self.assertIn(points.name, db.list_collections())
        with self.fails("42809"):
            db.drop_collection(keys.name, if_exists=True)
        for _ in range(2):
            db.drop_keyspace(keys.name, if_exists=True)
            db.drop_collection(points.name, if_exists=True)
        self.assertFalse({keys.name, points.name} & {*db.list_keyspaces(), *db.list_collections()})

    def test_nul_and_long_names_are_rejected_instead_of_cut(self):
        keys = db.create_keyspace(self.name)
        keys.put("a", 1)
        for call in [
            lambda: keys.delete("a\0b"),
            lambda: keys.put_many({"a\0b": 2}),
            lambda: keys.find({"a\0b": 1}),
            lambda: db.drop_keyspace(f"{self.name}\0"),
            lambda: db.execute("SELECT 1\0, 2"),
        ]:
            with self.fails("22021"):
                call()
        with self.fails("22P05"):
            keys.put("a", "\0")
        with self.fails("22P05"):
            keys.put_many({"a": "\0"})
        self.assertRaises(ValueError, db.collection, "é" * 32)
        self.assertRaises(ValueError, db.create_collection, "c", 1, metric="l2 INDEX flat")
        self.assertEqual(keys.find(), [("a", 1)])


class Collections(Case):
    def test_points_are_replaced_updated_and_deleted(self):
        points = db.create_collection(self.name, 2, metric="dot", quantization="none")
        points.upsert("a", [0.1, 2], {"x": 1})
        self.assertEqual(points.get("a"), cortexdb.Point("a", [0.1, 2.0], {"x": 1}))
        points.upsert("a", (3, 4))
        self.assertEqual([points.update(id, {"y": 2}) for id in "az"], [True, False])
        self.assertEqual(points.search([1, 1]), [cortexdb.Hit("a", -7, {"y": 2})])
        self.assertEqual([points.delete(), points.delete("a", "z"), points.get("a")], [0, 1, None])

    def test_handle_follows_a_recreated_collection(self):
        # psycopg prepares a statement after five executions.
        with cortexdb.connect(server.url) as other:
            points = other.collection(self.name)
            for vector, metric, distance in [([2], "l2", 0), ([1, 2], "dot", -5)]:
                db.create_collection(self.name, len(vector), metric=metric, index="flat")
                for _ in range(7):
                    points.upsert("a", vector)
                    self.assertEqual(points.get("a").vector, vector)
                    self.assertEqual(points.search(vector)[0].distance, distance)
                db.drop_collection(self.name)

    def test_numpy_arrays_of_any_layout_are_vectors(self):
        points = db.create_collection(self.name, 3, metric="l2")
        matrix = np.arange(12).reshape(3, 4).T
        for dtype in ("f2", "<f4", ">f8", "i8"):
            points.upsert_many(zip(np.array(list("abcd")), matrix.astype(dtype)))
            self.assertEqual([it.vector for it in points.scan(batch_size=3)], matrix.tolist())
        points.upsert("e", matrix[0] + 0.5, {"n": np.int64(1), "v": np.ones(1)})
        self.assertEqual(points.get("e"), ("e", [0.5, 4.5, 8.5], {"n": 1, "v": [1]}))
        self.assertEqual(points.search(matrix[2], limit=np.int64(1))[0].id, "c")
        self.assertEqual(db.query("SELECT vector_dims($1::vector) AS n", matrix[0]), [{"n": 3}])

    def test_invalid_vectors_are_rejected(self):
        points = db.create_collection(self.name, 2)
        for vector in ("12", ["1", "2"], None, np.array([1j, 2])):
            self.assertRaises(TypeError, points.upsert, "a", vector)
        for vector in ([], [1e300, 0], np.ones((1, 2))):
            self.assertRaises(ValueError, points.upsert, "a", vector)
        for vector in ([1, 2, 3], [float("nan"), 1]):
            with self.fails("22000"):
                points.upsert("a", vector)
            with self.fails("22000"):
                points.upsert_many([("a", vector)])
        self.assertEqual(points.count(), 0)

    def test_sharded_collection_is_on_every_shard(self):
        def create(tx):
            tx.create_collection("spread", 2, sharded=True)
            tx.create_collection("whole", 2)

        db.transaction(create)
        placed = "SELECT DISTINCT shard_id FROM cortex.placements WHERE table_name = $1"
        counts = [len(db.query(placed, name)) for name in ("spread", "whole")]
        self.assertEqual(counts, [len(db.query("SHOW SHARDS")), 1])

    def test_hybrid_search_filters_both_sides(self):
        points = db.create_collection(self.name, 1, metric="l2", sharded=True)
        points.upsert_many((str(n), [n], {"n": n, "t": "red" if n > 2 else "blue"}) for n in range(5))
        with self.fails("42704") as caught:
            points.hybrid_search([0], "red", field="t")
        self.assertEqual(caught.exception.hint, "Call create_text_index(Field('t')).")
        for _ in range(2):
            points.create_text_index("t")
        hits = points.hybrid_search([0], "red", field="t", where=Field("n").is_in([1, 2, 4]))
        self.assertEqual([it.id for it in hits], ["4", "1", "2"])


class Bulk(Case):
    def test_new_keys_go_through_copy_and_existing_keys_through_insert(self):
        keys = db.create_keyspace(self.name, shard_by="hash")
        with losing_reply_to(b"INSERT") as url, cortexdb.connect(url) as without_insert:
            new = without_insert.keyspace(self.name)
            self.assertEqual(new.put_many({"a": 1, "b": b"", "é": None}, ttl=3600, batch_size=2), 3)
            with self.fails("08006"):
                new.put_many({"a": 2})
        self.assertEqual(keys.find(), [("a", 1), ("b", b""), ("é", None)])
        self.assertEqual(round(keys.ttl("é") / timedelta(minutes=1)), 60)

    def test_existing_key_keeps_the_earlier_writes_of_the_transaction(self):
        keys = db.create_keyspace(self.name, shard_by="hash")
        # The sample of the second batch misses these keys, so its COPY fails.
        keys.put_many({"101": 0, "201": 0})
        stored = [(f"{n:03}", n) for n in range(300)]

        def load(tx):
            tx.keyspace(self.name).put("z", 1)
            tx.keyspace(self.name).put_many(stored, batch_size=100)

        db.transaction(load)
        self.assertEqual(keys.find(), [*stored, ("z", 1)])
        keys.delete_where(prefix="")
        keys.put("101", 0)
        keys.put_many(stored)
        self.assertEqual(keys.find(), stored)

    def test_concurrent_loads_of_the_same_keys_succeed(self):
        keys = db.create_keyspace(self.name, shard_by="hash")
        stored = [(f"{n:03}", n) for n in range(200)]
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda _: keys.put_many(stored, batch_size=25), range(4)))
        self.assertEqual(keys.find(), stored)

    def test_role_with_row_security_can_load(self):
        keys = db.create_keyspace("secured")
        db.execute("CREATE ROLE loader LOGIN")
        db.execute("GRANT ALL ON secured TO loader")
        db.execute("ALTER TABLE secured ENABLE ROW LEVEL SECURITY")
        db.execute("CREATE POLICY only_a ON secured USING (key = 'a')")
        with cortexdb.connect(server.url, user="loader") as loader:
            loader.keyspace("secured").put_many({"a": 1})
            with self.fails("42501"):
                loader.keyspace("secured").put_many({"b": 1})
        self.assertEqual(keys.find(), [("a", 1)])

    def test_table_with_other_column_types_is_rejected(self):
        db.execute("CREATE TABLE numbered (id bigint PRIMARY KEY, embedding vector(1), meta jsonb)")
        with self.fails("42809"):
            db.collection("numbered").upsert_many([("12345678", [1])])

    def test_later_duplicate_wins_and_other_columns_stay(self):
        points = db.create_collection(self.name, 1, sharded=True)
        db.execute(f"ALTER TABLE {self.name} ADD note text")
        points.upsert("a", [1], {"old": 1})
        db.execute(f"UPDATE {self.name} SET note = $1", "kept")
        rows = [("a", [2]), ("a", [3]), ("b", [4]), ("b", [5])]
        self.assertEqual([points.upsert_many(rows, batch_size=2), points.upsert_many([])], [4, 0])
        self.assertEqual(list(points.scan()), [("a", [3], {}), ("b", [5], {})])
        self.assertEqual(db.query(f"SELECT note FROM {self.name} WHERE id = 'a'"), [{"note": "kept"}])

    def test_error_keeps_earlier_batches_unless_in_a_transaction(self):
        points = db.create_collection(self.name, 1)
        rows = [("a", [1]), ("b", [1]), ("c", [1]), ("d", [1, 2])]
        with self.fails("22000"):
            db.transaction(lambda tx: tx.collection(self.name).upsert_many(rows, batch_size=2))
        self.assertEqual(points.count(), 0)
        with self.fails("22000"):
            points.upsert_many(rows, batch_size=2)
        self.assertEqual(points.count(), 2)

    def test_batch_above_the_limit_of_parameters_is_split(self):
        keys = db.create_keyspace(self.name)
        keys.put_many(((str(n), n) for n in range(22_000)), batch_size=22_000)
        self.assertEqual(keys.count(), 22_000)

    def test_memory_does_not_grow_beyond_a_batch(self):
        keys = db.create_keyspace(self.name)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        keys.put_many(((str(n), bytes(20_000)) for n in range(300)), batch_size=10)
        self.assertLess(tracemalloc.get_traced_memory()[1], 2_000_000)
        self.assertEqual(keys.count(), 300)


class Transactions(Case):
    def setUp(self):
        super().setUp()
        self.keys = db.create_keyspace(self.name)
        self.keys.put("n", 0)
        self.n_calls = 0

    def conflicting(self, n_conflicts):
        """Returns a function that adds 1, while another connection adds 10 in the first calls."""

        def add(tx):
            self.n_calls += 1
            value = tx.keyspace(self.name).get("n")
            if self.n_calls <= n_conflicts:
                self.keys.increment("n", 10)
            tx.keyspace(self.name).put("n", value + 1)
            return value + 1

        return add

    def test_serialization_failure_is_retried(self):
        self.assertEqual(db.transaction(self.conflicting(2), isolation="repeatable read"), 21)
        self.assertEqual((self.n_calls, self.keys.get("n")), (3, 21))

    def test_retries_end_after_the_last_attempt(self):
        with self.fails("40001", cortexdb.TransactionConflict):
            db.transaction(self.conflicting(9), isolation="serializable", attempts=2)
        self.assertEqual((self.n_calls, self.keys.get("n")), (2, 20))

    def test_caught_error_does_not_pass_for_a_commit(self):
        def swallow(tx):
            with contextlib.suppress(cortexdb.Error):
                self.conflicting(1)(tx)
                tx.execute("SELECT 1 / 0")

        with self.fails("22012"):
            db.transaction(swallow, isolation="repeatable read")
        self.assertEqual((self.n_calls, self.keys.get("n")), (2, 10))

    def test_savepoint_recovers_from_an_error(self):
        def recover(tx):
            tx.execute("SAVEPOINT s")
            with self.fails("22012"):
                tx.execute("SELECT 1 / 0")
            tx.execute("ROLLBACK TO s")
            tx.keyspace(self.name).put("n", 1)

        db.transaction(recover)
        self.assertEqual(self.keys.get("n"), 1)

    def test_exception_rolls_back_and_ends_the_handles(self):
        handles = []

        def fail(tx):
            handles.append(tx.keyspace(self.name))
            handles[0].put("n", 1)
            raise KeyError

        self.assertRaises(KeyError, db.transaction, fail)
        with self.fails("25P01"):
            handles[0].put("n", 2)
        self.assertEqual((len(handles), self.keys.get("n")), (1, 0))

    def test_only_a_conflict_at_commit_is_retried(self):
        for code, kind, n_calls in [
            ("CX001", cortexdb.PartialCommit, 1),
            ("40003", cortexdb.UnknownCommit, 1),
            ("58000", cortexdb.Error, 1),
            ("40001", cortexdb.TransactionConflict, 3),
            ("40P01", cortexdb.TransactionConflict, 3),
        ]:
            counts = []

            def insert(tx):
                counts.append(tx.execute("INSERT INTO failures VALUES ($1)", code))

            with self.fails(code, kind) as caught:
                db.transaction(insert, attempts=3)
            self.assertEqual((counts, caught.exception.detail), ([1] * n_calls, "Shard 1: committed."))

    def test_lost_reply_to_commit_is_unknown_and_not_retried(self):
        with losing_reply_to(b"COMMIT") as url, cortexdb.connect(url) as lossy:
            with self.fails("40003", cortexdb.UnknownCommit):
                lossy.transaction(self.conflicting(0))
            self.assertEqual((self.n_calls, lossy.keyspace(self.name).get("n")), (1, 1))

    def test_connection_lost_while_commit_waits_is_unknown_and_not_retried(self):
        waiting = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        for statement in WAITING_COMMITS:
            db.execute(statement)

        def insert(tx):
            self.n_calls += 1
            tx.execute("INSERT INTO waits VALUES (1)")

        def cut_during_commit(holder):
            holder.execute("SELECT pg_advisory_xact_lock(7)")
            call = threads.submit(lossy.transaction, insert)
            while not (call.done() or db.query(waiting)):
                time.sleep(0.02)
            for it in clients:
                it.shutdown(socket.SHUT_RDWR)
            call.result(60)

        clients = []
        with losing_reply_to(b"no marker", clients) as url, cortexdb.connect(url) as lossy:
            with ThreadPoolExecutor() as threads, self.fails("40003", cortexdb.UnknownCommit):
                db.transaction(cut_during_commit)
        self.assertEqual(self.n_calls, 1)

    def test_lost_reply_is_unknown_only_if_a_commit_was_possible(self):
        with losing_reply_to(b"marked") as url, cortexdb.connect(url) as lossy:
            with self.fails("40003", cortexdb.UnknownCommit):
                lossy.keyspace(self.name).put("marked", 1)
            with self.fails("08006", cortexdb.ConnectionFailure):
                lossy.keyspace(self.name).get("marked")
            with self.fails("08006", cortexdb.ConnectionFailure):
                lossy.transaction(lambda tx: tx.keyspace(self.name).put("marked", 2))

    def test_transaction_statements_outside_the_helper_are_rejected(self):
        async def asynchronous(tx):
            tx.keyspace(self.name).put("n", 1)

        def generator(tx):
            yield tx.keyspace(self.name).put("n", 1)

        with self.fails("25001"):
            db.execute("BEGIN")
        disguised = "; /* /* to */ */ ROLLBACK -- to\n AND CHAIN"
        for ending in ("COMMIT", "# a\nend", "abort and chain", disguised):
            with self.fails("2D000"):
                db.transaction(lambda tx: (tx.keyspace(self.name).put("n", 1), tx.execute(ending)))
        self.assertRaises(TypeError, db.transaction, asynchronous)
        self.assertRaises(TypeError, db.transaction, generator)
        self.assertEqual(self.keys.get("n"), 0)

    def test_threads_share_a_client_without_lost_updates(self):
        def add(_):
            db.transaction(self.conflicting(0), isolation="repeatable read", attempts=50)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(add, range(12)))
        self.assertEqual(self.keys.get("n"), 12)


class Pool(Case):
    def test_terminated_idle_connection_is_replaced(self):
        with cortexdb.connect(server.url) as other:
            [row] = other.query("SELECT pg_backend_pid() AS pid")
            db.execute("SELECT pg_terminate_backend($1)", row["pid"])
            while db.query("SELECT 1 FROM pg_stat_activity WHERE pid = $1", row["pid"]):
                time.sleep(0.01)
            self.assertNotEqual(other.query("SELECT pg_backend_pid() AS pid"), [row])

    def test_exhausted_or_closed_pool_fails(self):
        with cortexdb.connect(server.url, max_connections=1, pool_timeout=0.01) as small:
            with self.fails("08001", cortexdb.ConnectionFailure):
                small.transaction(lambda _: small.query("SELECT 1"))
            self.assertEqual(small.execute("SELECT 1"), 1)
        with self.fails("08003", cortexdb.ConnectionFailure):
            small.query("SELECT 1")


class Asynchronous(Case, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.db = await cortexdb.connect_async(server.url, max_connections=2)
        self.addAsyncCleanup(self.db.close)

    async def test_async_copy_search_and_scan(self):
        async def rows():
            for n in range(5):
                yield str(n), np.array([n, 0]), {"t": f"word{n}"}

        points = await self.db.create_collection(self.name, 2, metric="l2", sharded=True)
        self.assertEqual(await points.upsert_many(rows(), batch_size=2), 5)
        found = await asyncio.gather(*(points.search([n, 0], limit=1) for n in range(5)))
        self.assertEqual([hit.id for [hit] in found], list("01234"))
        self.assertEqual([it.id async for it in points.scan(batch_size=2)], list("01234"))

    async def test_async_several_statements_and_a_missing_await_are_rejected(self):
        async def forgetful(tx):
            return tx.execute("SELECT 1")

        with self.fails("42601"):
            await self.db.query("SELECT 1; SELECT 2")
        self.assertEqual(await self.db.query("SELECT 1 AS a;"), [{"a": 1}])
        with self.assertRaises(TypeError):
            await self.db.transaction(forgetful)

    async def test_concurrent_bulk_upserts_share_a_transaction(self):
        keys = await self.db.create_keyspace(self.name)

        async def load(tx):
            await asyncio.gather(*(tx.keyspace(self.name).put_many({it: 1}) for it in "ab"))

        await self.db.transaction(load)
        self.assertEqual(await keys.count(), 2)

    async def test_async_conflict_is_retried_but_a_doubtful_commit_is_not(self):
        keys = await self.db.create_keyspace(self.name)
        await keys.put("n", 0)
        seen = []

        async def add(tx):
            seen.append(await tx.keyspace(self.name).get("n"))
            if len(seen) == 1:
                await keys.put("n", 10)
            await tx.keyspace(self.name).put("n", seen[-1] + 1)

        async def commit_partly(tx):
            seen.append(await tx.execute("INSERT INTO failures VALUES ('CX001')"))

        await self.db.transaction(add, isolation="repeatable read")
        with losing_reply_to(b"COMMIT") as url, self.fails("40003", cortexdb.UnknownCommit):
            async with cortexdb.connect_async(url) as lossy:
                await lossy.transaction(add)
        with self.fails("CX001", cortexdb.PartialCommit):
            await self.db.transaction(commit_partly)
        self.assertEqual((seen, await keys.get("n")), ([0, 10, 11, 1], 12))

    async def test_cancelled_transactions_roll_back_and_free_the_pool(self):
        keys = await self.db.create_keyspace(self.name)
        has_written = asyncio.Event()

        async def hang(tx):
            await tx.keyspace(self.name).increment("n")
            has_written.set()
            await tx.execute("SELECT pg_sleep(60)")

        for _ in range(3):
            has_written.clear()
            task = asyncio.create_task(self.db.transaction(hang))
            await has_written.wait()
            await asyncio.sleep(0.05)
            task.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await task
        self.assertEqual(await keys.increment("n"), 1)


def run_python(code, *arguments):
    setup = f"import sys; sys.path[:0] = {sys.path[:1]!r}\n"
    command = [sys.executable, "-c", setup + code, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


class Embedded(Case):
    def test_data_survives_a_stop_and_a_killed_python(self):
        killed = """
import cortexdb, os
cortexdb.PROGRAM = sys.argv[1]
server = cortexdb.start(data_dir=sys.argv[2])
print(cortexdb.connect(server.url).keyspace().increment("n"), flush=True)
os.kill(os.getpid(), 9)
"""
        with tempfile.TemporaryDirectory() as parent:
            directory = Path(parent, "new", "my data")
            with cortexdb.start(2, data_dir=directory) as first, cortexdb.connect(first.url) as client:
                client.keyspace().put_many({"n": 1})
                with self.assertRaisesRegex(RuntimeError, "in use"):
                    cortexdb.start(data_dir=directory)
            first.stop()
            self.assertIn("ready in", first.log())
            output = run_python(killed, cortexdb.PROGRAM, directory)
            self.assertEqual(output.stdout, "2\n", output.stderr)
            with open(directory / "cortexdb.lock") as lock:
                # The server ends shortly after its Python process.
                fcntl.flock(lock, fcntl.LOCK_EX)
            with cortexdb.start(data_dir=directory) as last, cortexdb.connect(last.url) as client:
                self.assertEqual(client.keyspace().get("n"), 2)
                self.assertEqual(len(client.query("SHOW SHARDS")), 2)

    def test_package_imports_without_psycopg_and_client_without_numpy(self):
        code = """
sys.modules.update(psycopg=None, numpy=None)
import cortexdb
try:
    cortexdb.connect
except ImportError as error:
    print("pip install" in str(error))
del sys.modules["psycopg"]
print(cortexdb.connect(sys.argv[1]).query("SELECT $1 AS a", {"b": 1}))
"""
        output = run_python(code, server.url)
        self.assertEqual(output.stdout, "True\n[{'a': {'b': 1}}]\n", output.stderr)
        self.assertEqual(list(cortexdb._CLIENT_NAMES), cortexdb.client.__all__)


if __name__ == "__main__":
    unittest.main()
