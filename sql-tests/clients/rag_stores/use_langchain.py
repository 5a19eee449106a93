"""LangChain's PGVector: stores documents, and searches them with every filter operator.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
"""

import corpus
from langchain_core.documents import Document
from langchain_core.embeddings import Embeddings
from langchain_postgres import PGVector

FILTERS = [
    ({"room": "garden"}, "b"),
    ({"room": "garden", "year": 2020}, ""),
    ({"wet": True}, "d"),
    ({"tags": "loud"}, "bc"),
    ({"year": "2021"}, ""),
    ({"year": {"$eq": 2021}}, "b"),
    ({"room": {"$ne": "garden"}}, "acd"),
    ({"year": {"$lt": 2021}}, "a"),
    ({"year": {"$lte": 2021}}, "ab"),
    ({"year": {"$gt": 2021.5}}, "cd"),
    ({"room": {"$gte": "garden"}}, "bd"),
    ({"year": {"$between": [2021, 2022]}}, "bc"),
    ({"year": {"$in": [2020, 2023]}}, "ad"),
    ({"room": {"$nin": ["attic", "pond"]}}, "bc"),
    ({"room": {"$like": "gar%"}}, "bc"),
    ({"room": {"$ilike": "%ON%"}}, "d"),
    ({"wet": {"$exists": True}}, "d"),
    ({"wet": {"$exists": False}}, "abc"),
    ({"$and": [{"tags": "loud"}, {"year": {"$gt": 2021}}]}, "c"),
    ({"$or": [{"room": "attic"}, {"wet": True}]}, "ad"),
    ({"$not": {"wet": True}}, "abc"),
]


class WordCounts(Embeddings):
    def embed_documents(self, texts):
        return [corpus.embed(text) for text in texts]

    def embed_query(self, text):
        return corpus.embed(text)


def collection(name):
    url = corpus.url("postgresql+psycopg")
    return PGVector(WordCounts(), connection=url, collection_name=name, embedding_length=3)


def ids(documents):
    return "".join(it.id for it in documents)


corpus.skip_postgres_without_pgvector()
store, other = collection("pets"), collection("other")
assert "gin" in corpus.index_methods("langchain_pg_embedding")
store.add_documents(
    [Document(text, id=key, metadata=meta) for key, (text, meta) in corpus.DOCUMENTS.items()]
)
other.add_texts(["cat"], ids=["z"])

scored = [(it.id, round(score, 2)) for it, score in store.similarity_search_with_score("cat", k=2)]
assert scored == [("a", 0), ("b", 0.1)], scored
assert ids(store.max_marginal_relevance_search("cat", k=2, lambda_mult=0.1)) == "ad"
for condition, expected in FILTERS:
    found = ids(store.similarity_search("cat", filter=condition))
    assert found == expected, (condition, found)

store.add_texts(["A dog"], [{"room": "pond"}], ids=["a"])
assert ids(store.as_retriever(search_kwargs={"filter": {"room": "pond"}}).invoke("dog")) == "ad"
store.delete(["d"])
assert ids(store.get_by_ids(["a", "d"])) == "a"
store.delete_collection()
assert corpus.query("SELECT id FROM langchain_pg_embedding") == ["z"]
store.drop_tables()
print("LangChain ok")
