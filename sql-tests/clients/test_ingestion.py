"""Tests of `cortexdb.ingestion`.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. The package `cortexdb` must be importable.
"""

import random
import unittest

import numpy
import psycopg
from cortexdb.ingestion import Document, IngestResult, ingest, split_text
from psycopg.rows import dict_row

DOCUMENTS = [Document(f"d{n}", f"first{n} second{n}") for n in range(10)]


class SplitText(unittest.TestCase):
    def test_chunk_ends_at_the_strongest_boundary(self):
        for text, first in [
            ("aaa bbb ccc\n\ndd. ee ff gg", "aaa bbb ccc"),
            ("aaa bbb ccc dd. ee\nff gg", "aaa bbb ccc dd."),
            ("aaa bbb ccc dd ee ff gg", "aaa bbb ccc dd ee ff"),
            ("字" * 12 + "。" + "字" * 12, "字" * 12 + "。"),
            ("a" * 30, "a" * 20),
        ]:
            self.assertEqual(split_text(text, 20)[0], first)

    def test_overlap_repeats_whole_words(self):
        self.assertEqual(split_text("aa bb cc dd ee", 8, 4), ["aa bb cc", "cc dd ee"])

    def test_random_text_is_covered_by_chunks_within_the_size(self):
        generator = random.Random(1)
        for _ in range(1000):
            gaps = generator.choices(["", "", " ", "\n", "\n\n", " " * 30], k=generator.randrange(50))
            # Every letter is distinct, which identifies the repeated letters.
            text = "".join(chr(0x4E00 + n) + gap for n, gap in enumerate(gaps))
            size = generator.randint(1, 30)
            overlap = generator.randint(0, size // 2)
            covered = ""
            for chunk in split_text(text, size, overlap):
                self.assertTrue(chunk in text and chunk == chunk.strip() and len(chunk) <= size)
                letters = "".join(chunk.split())
                new = "".join(it for it in letters if it not in covered)
                self.assertTrue(new and len(letters) - len(new) <= overlap)
                covered += new
            self.assertEqual(covered, "".join(text.split()))

    def test_invalid_sizes_are_rejected(self):
        self.assertRaisesRegex(ValueError, "size must be at least 1", split_text, "a", 0)
        self.assertRaisesRegex(ValueError, "overlap must be at most 5", split_text, "a", 10, 6)


class Ingest(unittest.TestCase):
    def setUp(self):
        self.connection = psycopg.connect(autocommit=True)
        self.addCleanup(self.connection.close)
        self.addCleanup(self.connection.execute, "DROP TABLE IF EXISTS chunks")
        self.calls = []

    def embed(self, texts):
        self.calls.append(texts)
        return [[len(text), 0.5] for text in texts]

    def ingest(self, documents=DOCUMENTS, **options):
        defaults = dict(connection=self.connection, table="chunks", embed=self.embed)
        defaults.update(model="m", dimensions=2, split=str.split)
        return ingest(documents=documents, **{**defaults, **options})

    def assert_stored(self, documents, table="chunks"):
        query = f"SELECT document_id, chunk_index, body, metadata, embedding::text FROM {table}"
        expected = [
            (it.id, index, word, it.metadata, f"[{len(word)},0.5]")
            for it in documents
            for index, word in enumerate(it.text.split())
        ]
        self.assertCountEqual(self.connection.execute(query).fetchall(), expected)

    def test_role_under_a_policy_writes_only_permitted_rows(self) -> None:
        self.ingest([])
        self.addCleanup(self.connection.execute, "RESET ROLE")
        self.connection.execute(
            """CREATE ROLE loader; GRANT SELECT, INSERT, DELETE ON chunks TO loader;
               ALTER TABLE chunks ENABLE ROW LEVEL SECURITY;
               CREATE POLICY own ON chunks USING (body <> 'forbidden')"""
        )
        self.connection.execute("SET ROLE loader")
        documents = [Document("a", "é 'x'", {"k": [1]}), Document("b", "y")]
        self.ingest(documents)
        self.assertEqual(self.ingest(documents), IngestResult(unchanged=2))
        with self.assertRaises(psycopg.errors.InsufficientPrivilege):
            self.ingest([Document("a", "forbidden")])
        self.ingest([Document("b", "")])
        self.assert_stored(documents[:1])

    def test_special_characters_and_numpy_vectors_are_stored(self):
        documents = [Document("a'\",{\\", "é \\N 😀", {"é": [None, "😀\\u0000"]}), Document("NULL", "x")]
        self.ingest(documents, embed=lambda texts: numpy.array(self.embed(texts), "float32"))
        self.assert_stored(documents)
        self.assertEqual(self.ingest(documents), IngestResult(unchanged=2))

    def test_unchanged_document_is_not_embedded(self):
        self.ingest([Document("a", "x", {"p": 1, "q": 2})])
        result = self.ingest([Document("a", "x", {"q": 2, "p": 1}), Document("b", "y z")])
        self.assertEqual(result, IngestResult(written=1, unchanged=1, chunks=2))
        self.assertEqual(self.calls, [["x"], ["y", "z"]])

    def test_changed_document_leaves_no_old_chunks(self):
        self.ingest()
        changed = [
            Document("d0", "first0"),
            Document("d1", "first1 second1 third1"),
            Document("d2", "first2 other"),
            Document("d3", "first3 second3", {"new": True}),
            Document("d4", ""),
        ]
        self.assertEqual(self.ingest(changed), IngestResult(written=5, chunks=8))
        self.assert_stored(changed + DOCUMENTS[5:])

    def test_other_model_or_splitter_rewrites_documents(self):
        self.ingest()
        self.assertEqual(self.ingest(model="n"), IngestResult(written=10, chunks=20))
        self.assertEqual(self.ingest(model="n", split=split_text), IngestResult(written=10, chunks=10))

    def test_repeated_id_stores_the_last_document(self):
        documents = [Document("a", "x"), Document("a", "y z"), Document("a", "x")]
        self.ingest(documents)
        self.assert_stored(documents[-1:])

    def test_lost_connection_keeps_committed_batches(self):
        connection = psycopg.connect(row_factory=dict_row)

        def disconnect_in_third_batch(texts):
            if len(self.calls) == 2:
                connection.close()
            return self.embed(texts)

        with self.assertRaises(psycopg.OperationalError):
            self.ingest(connection=connection, embed=disconnect_in_third_batch, batch_size=4)
        self.assert_stored(DOCUMENTS[:4])
        self.assertEqual(self.ingest(), IngestResult(written=6, unchanged=4, chunks=12))
        self.assert_stored(DOCUMENTS)

    def test_failed_copy_keeps_the_old_version(self):
        self.ingest()
        self.connection.execute("ALTER TABLE chunks ADD CHECK (body <> 'bad')")
        with self.assertRaises(psycopg.errors.CheckViolation):
            self.ingest([Document("d0", "good bad")])
        self.assert_stored(DOCUMENTS)

    def test_rows_of_a_partial_commit_are_repaired(self):
        self.ingest()
        # The states that a partial commit can leave, under any shard key.
        self.connection.execute("""
            DELETE FROM chunks WHERE document_id = 'd1';
            DELETE FROM chunks WHERE document_id = 'd3' AND chunk_index = 1;
            UPDATE chunks SET body = 'old', fingerprint = 'old'
                WHERE document_id = 'd5' AND chunk_index = 1;
            INSERT INTO chunks VALUES ('d7', 2, 'old', '{}', 'old', '[0,0]')
        """)
        self.assertEqual(self.ingest(), IngestResult(written=4, unchanged=6, chunks=8))
        self.assert_stored(DOCUMENTS)

    def test_large_document_is_embedded_in_parts_and_written_on_one_shard(self):
        self.ingest([])
        self.connection.execute("SET cortex.multi_shard_writes = 'strict'")
        self.addCleanup(self.connection.execute, "RESET cortex.multi_shard_writes")
        documents = [Document("a", "word " * 20)]
        self.ingest(documents, batch_size=8)
        self.assertEqual([len(texts) for texts in self.calls], [8, 8, 4])
        self.assert_stored(documents)

    def test_stream_is_read_at_most_one_batch_ahead(self):
        def stream(text):
            for n in range(12):
                [(stored,)] = self.connection.execute("SELECT count(*) FROM chunks")
                committed = stored if text else 12 - stored
                self.assertLessEqual(n - committed, 3)
                yield Document(str(n), text)

        for text in ["word", ""]:
            self.assertEqual(self.ingest(stream(text), batch_size=3).written, 12)

    def test_identifiers_are_quoted(self):
        self.connection.execute('CREATE SCHEMA "My.Schema"')
        self.addCleanup(self.connection.execute, 'DROP SCHEMA "My.Schema" CASCADE')
        names = dict(schema="My.Schema", table='A"; %s $1 {} --')
        self.ingest(**names)
        self.assert_stored(DOCUMENTS, '"My.Schema"."A""; %s $1 {} --"')
        self.assertRaisesRegex(ValueError, "embedding", self.ingest, dimensions=3, **names)

    def test_longest_id_is_stored(self):
        self.assertEqual(self.ingest([Document("é" * 1000, "x")]).written, 1)

    def test_open_transaction_is_rejected(self):
        with self.connection.transaction():
            self.assertRaisesRegex(ValueError, "open transaction", self.ingest)

    def test_table_with_other_columns_is_rejected(self):
        self.connection.execute("CREATE TABLE chunks (document_id text)")
        self.assertRaisesRegex(ValueError, '"chunk_index" must be integer, but is missing', self.ingest)

    def test_invalid_input_is_named_and_writes_nothing(self):
        self.ingest()
        for argument, value, error, message in [
            ("connection", "host=x", TypeError, "must be a psycopg.Connection"),
            ("table", "é" * 32, ValueError, "table must have 1 to 63 bytes"),
            ("schema", "a\0b", ValueError, "schema contains U.0000"),
            ("model", None, TypeError, "model must be a str"),
            ("dimensions", "2", TypeError, "dimensions must be an int"),
            ("dimensions", 3, ValueError, r"must be vector\(3\), but is vector\(2\)"),
            ("batch_size", 0, ValueError, "batch_size must be at least 1"),
            ("documents", DOCUMENTS[0], TypeError, "must be an iterable of Document"),
            ("documents", ["text"], TypeError, "must be a Document"),
            ("documents", [Document(1, "x")], TypeError, "id must be a str"),
            ("documents", [Document("", "x")], ValueError, "id must have 1 to"),
            ("documents", [Document("a", "\ud800")], ValueError, "'a': text contains U.D800"),
            ("documents", [Document("a", "x", [])], TypeError, "must be a mapping"),
            ("documents", [Document("a", "x", {"k": {1}})], ValueError, "not valid JSON"),
            ("documents", [Document("a", "x", {"k": ["\0"]})], ValueError, "metadata contains"),
            ("split", str.strip, TypeError, "split must return an iterable of str"),
            ("split", lambda _: [1], TypeError, "a chunk must be a str"),
            ("embed", None, TypeError, "embed must be callable"),
            ("embed", lambda _: None, TypeError, "embed must return vectors"),
            ("embed", lambda _: [], ValueError, "0 vectors for 1 texts"),
            ("embed", lambda _: [[1]], ValueError, "'d0': the embedding has 1 dimensions"),
            ("embed", lambda _: ["12"], TypeError, "sequence of numbers"),
            ("embed", lambda _: [[1, float("nan")]], ValueError, "NaN"),
            ("embed", lambda _: [[1, 1e39]], ValueError, "out of range"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(error, message):
                self.ingest(**{"documents": [Document("d0", "x")], argument: value})
        self.assert_stored(DOCUMENTS)


if __name__ == "__main__":
    unittest.main()
