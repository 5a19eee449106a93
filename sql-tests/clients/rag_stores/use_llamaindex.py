"""LlamaIndex's PGVectorStore in hybrid mode: retrieves by vector, by text and by both.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
"""

import asyncio

import corpus
from llama_index.core import MockEmbedding, QueryBundle, VectorStoreIndex
from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters
from llama_index.vector_stores.postgres import PGVectorStore

FILTERS = [
    ("room", "==", "garden", "b"),
    ("year", ">", 2021, "cd"),
    ("room", "in", ["attic", "pond"], "ad"),
    ("room", "text_match", "gar", "bc"),
    ("tags", "contains", "loud", "bc"),
    ("tags", "any", ["calm", "fast"], "ac"),
    ("tags", "all", ["loud", "fast"], "c"),
    ("wet", "is_empty", None, "abc"),
]
# The embedding is nearest to document a, and the text matches documents c and b.
QUESTION = QueryBundle("Who is chasing?", embedding=corpus.embed("cat"))


def open_store():
    return PGVectorStore.from_params(
        connection_string=corpus.url("postgresql+psycopg2"),
        async_connection_string=corpus.url("postgresql+asyncpg"),
        table_name="pets",
        embed_dim=3,
        hybrid_search=True,
        use_jsonb=True,
        hnsw_kwargs={"hnsw_m": 16, "hnsw_ef_construction": 64, "hnsw_ef_search": 40},
        indexed_metadata_keys={("room", "text"), ("tags", "text[]")},
    )


def node(key, text, metadata):
    source = {NodeRelationship.SOURCE: RelatedNodeInfo(node_id=f"source-{key}")}
    embedding = corpus.embed(text)
    return TextNode(id_=key, text=text, metadata=metadata, embedding=embedding, relationships=source)


def retriever(store, mode, limit, filters=None):
    index = VectorStoreIndex.from_vector_store(store, embed_model=MockEmbedding(3))
    return index.as_retriever(
        vector_store_query_mode=mode, similarity_top_k=limit, sparse_top_k=4, filters=filters
    )


def ids(nodes):
    return "".join(it.node_id for it in nodes)


async def with_asyncpg():
    store = open_store()
    await store.async_add([node("e", "A fish chases a fish", {})])
    assert ids(await retriever(store, "hybrid", 1).aretrieve(QUESTION)) == "ace"
    await store.aclear()
    assert await retriever(store, "hybrid", 1).aretrieve(QUESTION) == []
    await store.close()


corpus.skip_postgres_without_pgvector()
store = open_store()
store.add([node(key, *document) for key, document in corpus.DOCUMENTS.items()])
# LlamaIndex only logs a failure to create an index.
assert corpus.index_methods("data_pets") == {"btree", "gin", "hnsw"}

assert ids(retriever(store, "default", 3).retrieve(QUESTION)) == "abc"
ranks = [(it.node_id, round(it.score, 4)) for it in retriever(store, "sparse", 4).retrieve(QUESTION)]
assert ranks == [("c", 0.076), ("b", 0.0608)], ranks
assert ids(retriever(store, "hybrid", 1).retrieve(QUESTION)) == "acb"
for key, operator, value, expected in FILTERS:
    filters = MetadataFilters(filters=[MetadataFilter(key=key, operator=operator, value=value)])
    found = ids(retriever(store, "hybrid", 4, filters).retrieve(QUESTION))
    assert found == expected, (filters, found)
store.delete("source-b")
asyncio.run(with_asyncpg())
print("LlamaIndex ok")
