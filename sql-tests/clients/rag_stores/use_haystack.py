"""Haystack's pgvector store: writes and filters documents, and retrieves by embedding and keyword.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
"""

# Haystack reads its telemetry setting on import.
# ruff: noqa: E402
import os

os.environ["HAYSTACK_TELEMETRY_ENABLED"] = "False"

import corpus
from haystack import Document
from haystack.document_stores.types import DuplicatePolicy
from haystack.utils import Secret
from haystack_integrations.components.retrievers.pgvector import (
    PgvectorEmbeddingRetriever,
    PgvectorKeywordRetriever,
)
from haystack_integrations.document_stores.pgvector import PgvectorDocumentStore


def open_store():
    url = Secret.from_token(corpus.url("postgresql"))
    return PgvectorDocumentStore(connection_string=url, embedding_dimension=3, search_strategy="hnsw")


def document(key, text, meta):
    return Document(id=key, content=text, meta=meta, embedding=corpus.embed(text))


def where(field, operator, value):
    return {"field": f"meta.{field}", "operator": operator, "value": value}


def ids(result):
    return "".join(it.id for it in result["documents"])


def scores(result):
    return [(it.id, round(it.score, 2)) for it in result["documents"]]


corpus.skip_postgres_without_pgvector()
documents = [document(key, *it) for key, it in corpus.DOCUMENTS.items()]
assert open_store().write_documents(documents) == 4
assert corpus.index_methods("haystack_documents") == {"btree", "gin", "hnsw"}
# A second store finds the existing table and indexes.
store = open_store()
assert store.write_documents(documents, DuplicatePolicy.SKIP) == 0

by_embedding = PgvectorEmbeddingRetriever(document_store=store).run
assert scores(by_embedding(corpus.embed("cat"), top_k=2)) == [("a", 1), ("b", 0.9)]
for filters, expected in [
    (where("room", "!=", "garden"), "acd"),
    (where("year", ">=", 2022), "cd"),
    (where("room", "in", ["attic", "pond"]), "ad"),
    (where("room", "not in", ["attic", "pond"]), "bc"),
    (where("room", "like", "gar%"), "bc"),
    ({"operator": "OR", "conditions": [where("wet", "==", True), where("year", "<", 2021)]}, "ad"),
]:
    found = ids(by_embedding(corpus.embed("cat"), filters=filters))
    assert found == expected, (filters, found)

by_keyword = PgvectorKeywordRetriever(document_store=store).run
assert scores(by_keyword("chases")) == [("c", 0.2), ("b", 0.1)]
assert ids(by_keyword("the sleeping cats")) == "a"
assert ids(by_keyword("the")) == ""
assert ids(by_keyword("chases", filters=where("room", "==", "garden"))) == "b"

assert store.get_metadata_field_min_max("year") == {"min": 2020, "max": 2023}
store.write_documents([document("c", "A dog barks", {})], DuplicatePolicy.OVERWRITE)
assert ids(by_keyword("chases")) == "b" and ids(by_keyword("barking")) == "c"
assert store.update_by_filter(where("year", "==", 2021), {"room": "pond"}) == 1
assert store.delete_by_filter(where("room", "==", "pond")) == 2
assert ids(by_keyword("chases")) == "" and store.count_documents() == 2
store.delete_all_documents()
assert ids(by_keyword("barking")) == ""
store.delete_table()
print("Haystack ok")
