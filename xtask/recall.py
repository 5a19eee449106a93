"""Plots the recall of vector searches against their speed, beside FAISS and Qdrant (Linux).

The rows are mixtures of real embeddings, and the queries are other real embeddings. Both files
hold NumPy arrays with one vector in each row. docs/benchmarks.md lists the required packages.
"""

import argparse
import os
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib import import_module
from statistics import median
from typing import Any

# Idle BLAS threads spin, which would count as CPU time.
os.environ["OMP_NUM_THREADS"] = os.environ["OPENBLAS_NUM_THREADS"] = "1"
numpy = import_module("numpy")

K = 10
TURNS = 5
BLOCK_ROWS = 5_000
EF = [20, 40, 80, 160, 320, 640]

Array = Any


@dataclass
class Engine:
    """A built index. `search` takes all queries and an effort, and returns their rows."""

    name: str
    build_seconds: float
    efforts: list[int]
    search: Callable[[Array, int], list[list[int]]]
    cpu: Callable[[], float] = time.process_time


def normalized(vectors: Array) -> Array:
    return vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)


def nearest(queries: Array, vectors: Array, count: int) -> Array:
    return import_module("faiss").knn(queries, vectors, count)[1]


def mixtures(real: Array, n_rows: int) -> Array:
    """Adds differences of related and of unrelated embeddings, so that rows are not near copies."""
    random = numpy.random.default_rng(1)
    related, blocks = nearest(real, real, 128), []
    for start in range(0, n_rows, BLOCK_ROWS):
        own, *others = random.integers(len(real), size=(3, min(BLOCK_ROWS, n_rows - start)))
        near, far = real[related[own, random.integers(128, size=(3, len(own)))]], real[others]
        mixed = 3 * real[own] + near[0] + 2 * (near[1] - near[2]) + far[0] - far[1]
        blocks.append(normalized(mixed))
    return numpy.concatenate(blocks)


def encoded(vector: Array) -> bytes:
    return struct.pack(">hh", len(vector), 0) + bytes(vector.astype(">f4"))


def when_idle(cpu: Callable[[], float]) -> float:
    """Returns the CPU seconds once background work has ended."""
    while True:
        before = cpu()
        time.sleep(2)
        if cpu() - before < 0.05:
            return cpu()


@contextmanager
def server(binary: str, n_shards: int) -> Iterator[tuple[Any, Callable[[], float]]]:
    """Starts a server, and yields a connection and the server's CPU clock."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    with tempfile.TemporaryDirectory() as directory:
        flags = ["--listen", address, "--shards", str(n_shards), "--data-dir", directory]
        process = subprocess.Popen([binary, "start", *flags])
        try:
            ready = [binary, "ready", "--connect", address]
            while subprocess.run(ready, capture_output=True, check=False).returncode:
                if process.poll() is not None:
                    raise SystemExit("the server did not start")
                time.sleep(0.1)
            url = f"postgres://postgres@{address}/postgres"
            with import_module("psycopg").connect(url, autocommit=True) as connection:
                # This is the result of clock_getcpuclockid, which Python lacks.
                yield connection, lambda: time.clock_gettime(~process.pid << 3 | 2)
        finally:
            process.kill()
            process.wait()


def with_cortex(stack: ExitStack, binary: str, method: str, n_shards: int, rows: Array) -> Engine:
    connection, cpu = stack.enter_context(server(binary, n_shards))
    columns = f"id int PRIMARY KEY, e vector({rows.shape[1]})"
    connection.execute(f"CREATE TABLE t ({columns}) WITH (shard_by = 'hash(id)')")
    with connection.cursor().copy("COPY t FROM STDIN (FORMAT binary)") as copy:
        copy.set_types(["int4", "bytea"])
        for number, row in enumerate(rows):
            copy.write_row((number, encoded(row)))
    before = when_idle(cpu)
    connection.execute(f"CREATE INDEX ON t USING {method} (e vector_cosine_ops)")
    connection.pgconn.prepare(b"s", b"SELECT id FROM t ORDER BY e <=> $1 LIMIT %d" % K)
    is_graph = method == "hnsw"

    def search(queries: Array, effort: int) -> list[list[int]]:
        connection.execute(f"SET {method}.{'ef_search' if is_graph else 'probes'} = {effort}")
        results = [connection.pgconn.exec_prepared(b"s", [encoded(it)], [1]) for it in queries]
        return [[int(it.get_value(row, 0)) for row in range(K)] for it in results]

    name = f"CortexDB {method}" + (f", {n_shards} shards" if n_shards > 1 else "")
    return Engine(name, when_idle(cpu) - before, EF if is_graph else [1, 2, 3, 6], search, cpu)


def with_faiss(rows: Array) -> Engine:
    faiss, n_lists, before = import_module("faiss"), int(2 * len(rows) ** 0.5), time.process_time()
    index = faiss.index_factory(rows.shape[1], f"RR,IVF{n_lists},RaBitQfs,RFlat")
    lists = faiss.downcast_index(faiss.extract_index_ivf(index))
    lists.cp.spherical, index.k_factor = True, 16
    index.train(rows[: 40 * n_lists])
    index.add(rows)

    def search(queries: Array, effort: int) -> list[list[int]]:
        lists.nprobe = effort
        return [index.search(it[None], K)[1][0].tolist() for it in queries]

    probes = [24, 48, 96, 192, 384]
    return Engine("FAISS IVF-RaBitQ", time.process_time() - before, probes, search)


def with_qdrant(stack: ExitStack, rows: Array) -> Engine:
    edge = import_module("qdrant_edge")
    config = edge.EdgeConfig(
        vectors=edge.EdgeVectorParams(rows.shape[1], edge.Distance.Cosine),
        hnsw_config=edge.HnswIndexConfig(m=16, ef_construct=64, full_scan_threshold=10),
        quantization_config=edge.ScalarQuantizationConfig(edge.ScalarType.Int8),
        optimizers=edge.EdgeOptimizersConfig(default_segment_number=1, max_segment_size=1 << 24),
    )
    shard = edge.EdgeShard.create(stack.enter_context(tempfile.TemporaryDirectory()), config)
    stack.callback(shard.close)
    for start in range(0, len(rows), BLOCK_ROWS):
        block = enumerate(rows[start : start + BLOCK_ROWS].tolist(), start)
        shard.update(edge.UpdateOperation.upsert_points([edge.Point(*it) for it in block]))
    before = time.process_time()
    shard.optimize()

    def search(queries: Array, effort: int) -> list[list[int]]:
        rescoring = edge.QuantizationSearchParams(rescore=True, oversampling=2.0)
        params = edge.SearchParams(hnsw_ef=effort, quantization=rescoring)
        asked = map(edge.Query.Nearest, queries.tolist())
        results = [shard.search(edge.SearchRequest(it, K, params=params)) for it in asked]
        return [[point.id for point in it] for it in results]

    return Engine("Qdrant HNSW", time.process_time() - before, EF, search)


def curves(engines: list[Engine], queries: Array, truth: Array) -> list[Array]:
    """Returns each engine's pairs of recall and searches per CPU second, from alternating runs."""
    recalls: dict[tuple[str, int], float] = {}
    rates: dict[tuple[str, int], list[float]] = {}
    for engine in TURNS * engines:
        for effort in engine.efforts:
            key, before = (engine.name, effort), engine.cpu()
            found = engine.search(queries, effort)
            rates.setdefault(key, []).append(len(queries) / (engine.cpu() - before))
            recalls[key] = (numpy.array(found)[:, :, None] == truth[:, None]).any(axis=2).mean()
    keys = [[(it.name, effort) for effort in it.efforts] for it in engines]
    return [numpy.array([(recalls[it], median(rates[it])) for it in own]) for own in keys]


def draw(engines: list[Engine], points: list[Array], title: str, path: str) -> None:
    pyplot = import_module("matplotlib.pyplot")
    pyplot.rcParams["svg.fonttype"] = "none"
    figure, axes = pyplot.subplots(figsize=(7.9, 4.6), layout="constrained")
    for engine, curve, marker in zip(engines, points, "os^Dv", strict=True):
        axes.plot(*curve.T, marker=marker, label=engine.name)
    axes.set(title=title, xlabel=f"recall of the {K} nearest", ylabel="searches per CPU second")
    axes.set(xlim=(0.88, 1.0), ylim=(0, None))
    axes.grid(alpha=0.3)
    axes.legend()
    figure.savefig(path, metadata=dict.fromkeys(["Creator", "Date", "Format", "Type"]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in "binary", "embeddings", "queries", "svg":
        parser.add_argument(name)
    parser.add_argument("--rows", type=int, default=300_000)
    given = parser.parse_args()
    files = given.embeddings, given.queries
    real, queries = (normalized(numpy.load(it).astype("f4")) for it in files)
    rows = mixtures(real, given.rows)
    with ExitStack() as stack:
        setups = ("ivfflat", 1), ("ivfflat", 4), ("hnsw", 1)
        engines = [with_cortex(stack, given.binary, *it, rows) for it in setups]
        engines += [with_faiss(rows), with_qdrant(stack, rows)]
        points = curves(engines, queries, nearest(queries, rows, K))
    print("| index | build (CPU s) | recall 0.95 | recall 0.99 |\n|---|---|---|---|")
    for engine, curve in zip(engines, points, strict=True):
        usual, high = numpy.interp([0.95, 0.99], *curve.T, right=numpy.nan)
        print(f"| {engine.name} | {engine.build_seconds:.0f} | {usual:,.0f} | {high:,.0f} |")
    draw(engines, points, f"{len(rows):,} vectors, generated from real embeddings", given.svg)


if __name__ == "__main__":
    main()
