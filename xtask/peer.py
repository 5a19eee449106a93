"""Runs tantivy or FAISS for `cargo xtask bench`: peer.py LIBRARY FILE.

Prints the CPU seconds of indexing the file. Then prints the CPU seconds per search for each
request line of the standard input.
"""

import sys
import time
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any

K = 10
Searches = Callable[[str], float]


def timed(search: Callable[[Any], object], queries: Sequence[Any]) -> float:
    """Returns the mean CPU time of a search, over at least half a second."""
    since, count = time.process_time(), 0
    while time.process_time() - since < 0.5:
        for query in queries:
            search(query)
        count += len(queries)
    return (time.process_time() - since) / count


def with_tantivy(path: str) -> Searches:
    """Indexes lines of an ID, a tab and a text. A request is a list of queries with commas."""
    tantivy = import_module("tantivy")
    schema = tantivy.SchemaBuilder()
    schema.add_text_field("body", tokenizer_name="en_stem", index_option="freq")
    index = tantivy.Index(schema.build())
    writer = index.writer(heap_size=1_000_000_000, num_threads=1)
    with open(path, encoding="utf-8") as lines:
        for line in lines:
            writer.add_document(tantivy.Document(body=line.partition("\t")[2]))
    writer.commit()
    writer.wait_merging_threads()
    index.reload()
    searcher = index.searcher()

    def search(words: str) -> object:
        # Counting the matches would prevent block skipping.
        return searcher.search(index.parse_query(words, ["body"]), K, count=False).hits

    return lambda request: timed(search, request.split(","))


def with_faiss(path: str) -> Searches:
    """Indexes vectors by cosine distance. A request is the recall to reach.

    The file holds 32-bit floats: the dimensions, the number of queries, the queries, the vectors.
    """
    faiss, numpy = import_module("faiss"), import_module("numpy")
    faiss.omp_set_num_threads(1)
    numbers = numpy.fromfile(path, dtype="<f4")
    dimensions, n_queries = int(numbers[0]), int(numbers[1])
    rows = numbers[2:].reshape(-1, dimensions)
    faiss.normalize_L2(rows)
    queries, vectors = rows[:n_queries], rows[n_queries:]
    index = faiss.IndexHNSWFlat(dimensions, 16, faiss.METRIC_INNER_PRODUCT)
    index.hnsw.efConstruction = 64
    index.add(vectors)
    _, truth = faiss.knn(queries, vectors, K, faiss.METRIC_INNER_PRODUCT)

    def recall() -> float:
        _, found = index.search(queries, K)
        return float((found[:, :, None] == truth[:, None, :]).any(axis=2).mean())

    def measure(request: str) -> float:
        while recall() < float(request):
            index.hnsw.efSearch += 5
            if index.hnsw.efSearch > 1000:
                sys.exit(f"FAISS does not reach the recall {request}")
        return timed(lambda query: index.search(query, K), list(queries[:, None, :]))

    return measure


def main() -> None:
    library, path = sys.argv[1:]
    measure = {"tantivy": with_tantivy, "faiss": with_faiss}[library](path)
    print(time.process_time(), flush=True)
    for request in sys.stdin:
        print(measure(request.strip()), flush=True)


if __name__ == "__main__":
    main()
