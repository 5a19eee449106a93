//! CREATE INDEX ... USING hnsw and ivfflat, with the real binder; names and errors are pgvector's.

use cortex_query_planner::catalog::deparse::{IndexPart, index_definition};
use cortex_shard_api::{
    vector::{Quantization, VectorEngine, VectorIndexSpec, VectorMetric},
    version::VERSION_MIN,
};

use super::*;

fn items() -> Fixture {
    let mut f = Fixture::new();
    f.binds = true;
    f.ok("CREATE TABLE items (id int PRIMARY KEY, e vector(3), h halfvec(3), any_e vector, n int)");
    f
}

fn spec(f: &Fixture, index: usize) -> Arc<VectorIndexSpec> {
    f.table("items").descriptor.indexes[index].vector().expect("a vector index").clone()
}

fn definition(f: &Fixture, index: usize) -> String {
    index_definition(&f.catalog, &f.table("items"), Some(index), IndexPart::default())
}

#[test]
fn an_index_is_known_at_once_and_built_by_its_shards() {
    let mut f = items();
    f.ok("CREATE INDEX ON items USING hnsw (e vector_cosine_ops)");
    assert!(matches!(f.work[..], [Work::Lock(_)]));
    assert!(f.names().contains(&"items_e_idx"));
    let made = spec(&f, 0);
    assert_eq!((made.metric, made.dim), (VectorMetric::Cosine, 3));
    assert_eq!((made.m, made.ef_construction), (16, 64));
    assert_eq!((made.quantization, made.engine), (Quantization::Int8, VectorEngine::Graph));
    f.ok("CREATE INDEX IF NOT EXISTS items_e_idx ON items USING hnsw (e vector_l2_ops)");
    assert_eq!(f.notices, ["relation \"items_e_idx\" already exists, skipping"]);
}

#[test]
fn definitions_read_back_as_they_were_written() {
    let mut f = items();
    let written = [
        "CREATE INDEX a ON public.items USING hnsw (e vector_ip_ops) WITH (m='8', engine='hnsw_rs', quantization='none')",
        "CREATE INDEX b ON public.items USING hnsw (((e)::halfvec(3)) halfvec_l2_ops) WHERE (n > 3)",
        "CREATE INDEX c ON public.items USING hnsw (((any_e)::vector(2)) vector_l2_ops)",
    ];
    for (index, sql) in written.iter().enumerate() {
        f.ok(sql);
        assert_eq!(definition(&f, index), *sql);
    }
    let first = spec(&f, 0);
    assert_eq!((first.m, first.quantization), (8, Quantization::None));
    assert_eq!(first.engine, VectorEngine::HnswRs);
    f.ok("CREATE INDEX ON items USING hnsw ((e::halfvec(3)) halfvec_l2_ops)");
    assert!(f.names().contains(&"items_e_idx"));
    f.ok("ALTER TABLE items RENAME COLUMN n TO size");
    assert!(definition(&f, 1).ends_with("WHERE (size > 3)"));
}

#[test]
fn refusals_are_pgvectors() {
    let mut f = items();
    let cases = [
        ("(e)", "data type vector has no default operator class for access method \"hnsw\""),
        ("(any_e vector_l2_ops)", "column does not have dimensions"),
        ("(h vector_l2_ops)", "operator class \"vector_l2_ops\" does not accept data type halfvec"),
        (
            "(e vector_x_ops)",
            "operator class \"vector_x_ops\" does not exist for access method \"hnsw\"",
        ),
        (
            "(e vector_l1_ops) WITH (quantization = int8)",
            "quantization \"int8\" is not supported with this operator class",
        ),
        (
            "((h::sparsevec(3)) sparsevec_l2_ops) WITH (engine = hnsw_rs)",
            "engine \"hnsw_rs\" is not supported with this operator class",
        ),
        (
            "((n::bit(64001)) bit_hamming_ops)",
            "column cannot have more than 64000 dimensions for hnsw index",
        ),
        ("(e vector_l2_ops) WITH (m = 1)", "value 1 out of bounds for option \"m\""),
        ("(e vector_l2_ops) WITH (m = 101)", "value 101 out of bounds for option \"m\""),
        ("(e vector_l2_ops) WITH (m = x)", "invalid value for integer option \"m\": x"),
        (
            "(e vector_l2_ops) WITH (m = 40)",
            "ef_construction must be greater than or equal to 2 * m",
        ),
        ("(e vector_l2_ops) WITH (m = 4, m = 5)", "parameter \"m\" specified more than once"),
        ("(e vector_l2_ops) WITH (lists = 4)", "unrecognized parameter \"lists\""),
        (
            "(e vector_l2_ops, h halfvec_l2_ops)",
            "access method \"hnsw\" does not support multicolumn indexes",
        ),
        (
            "(e vector_l2_ops) INCLUDE (n)",
            "access method \"hnsw\" does not support included columns",
        ),
        ("(e vector_l2_ops DESC)", "access method \"hnsw\" does not support ASC/DESC options"),
        (
            "((e::vector(3)) vector_l2_ops) WHERE now() > '2020-01-01'",
            "functions in index predicate must be marked IMMUTABLE",
        ),
    ];
    for (rest, message) in cases {
        let error = f.error(&format!("CREATE INDEX ON items USING hnsw {rest}"));
        assert_eq!(error.message, message, "{rest}");
    }
    let error = f.error("CREATE UNIQUE INDEX ON items USING hnsw (e vector_l2_ops)");
    assert_eq!(error.message, "access method \"hnsw\" does not support unique indexes");
}

#[test]
fn vectors_of_every_kind_have_their_classes() {
    let mut f = items();
    let classes = [
        ("e vector_l1_ops", VectorMetric::L1, 3),
        ("(h::sparsevec(3)) sparsevec_cosine_ops", VectorMetric::Cosine, 0),
        ("(binary_quantize(e)::bit(3)) bit_hamming_ops", VectorMetric::Hamming, 3),
        ("(binary_quantize(e)::bit(3)) bit_jaccard_ops", VectorMetric::Jaccard, 3),
    ];
    for (index, (class, metric, dim)) in classes.into_iter().enumerate() {
        f.ok(&format!("CREATE INDEX ON items USING hnsw ({class})"));
        let made = spec(&f, index);
        assert_eq!((made.metric, made.dim, made.dimensions()), (metric, dim, 3));
        assert_eq!(made.quantization, Quantization::None);
    }
}

#[test]
fn ivfflat_indexes_keep_their_definition() {
    let mut f = items();
    let written = [
        "CREATE INDEX a ON public.items USING ivfflat (e) WITH (lists='50')",
        "CREATE INDEX b ON public.items USING ivfflat (e vector_ip_ops)",
    ];
    for (index, sql) in written.iter().enumerate() {
        f.ok(sql);
        assert_eq!(definition(&f, index), *sql);
        assert!(f.notices.is_empty());
    }
    assert_eq!(spec(&f, 0).engine, VectorEngine::Ivfflat { lists: 50 });
    assert_eq!(spec(&f, 1).engine, VectorEngine::Ivfflat { lists: 100 });
    let cases = [
        ("(h)", "data type halfvec has no default operator class for access method \"ivfflat\""),
        (
            "(e vector_l1_ops)",
            "operator class \"vector_l1_ops\" does not exist for access method \"ivfflat\"",
        ),
        ("(e) WITH (lists = 0)", "value 0 out of bounds for option \"lists\""),
        ("(e) WITH (m = 8)", "unrecognized parameter \"m\""),
        ("(e, h)", "access method \"ivfflat\" does not support multicolumn indexes"),
    ];
    for (rest, message) in cases {
        let error = f.error(&format!("CREATE INDEX ON items USING ivfflat {rest}"));
        assert_eq!(error.message, message, "{rest}");
    }
}

#[test]
fn new_index_features_wait_for_the_cluster_upgrade() {
    let mut f = items();
    f.version = VERSION_MIN;
    f.ok("CREATE INDEX ON items USING hnsw (e vector_l2_ops)");
    for rest in ["hnsw (e vector_l1_ops)", "ivfflat (e)"] {
        let error = f.error(&format!("CREATE INDEX ON items USING {rest}"));
        assert_eq!(error.kind, PlanErrorKind::Unsupported);
    }
}

#[test]
fn int4_waits_for_the_cluster_upgrade() {
    let mut f = items();
    let create = "CREATE INDEX ON items USING hnsw (e vector_l2_ops) WITH (quantization = int4)";
    f.version = 12;
    assert_eq!(f.error(create).kind, PlanErrorKind::WrongState);
    f.version = 13;
    f.ok(create);
}

#[test]
fn indexes_follow_their_columns() {
    let mut f = items();
    f.ok("CREATE INDEX plain ON items USING hnsw (e vector_l2_ops)");
    f.ok("CREATE INDEX part ON items USING hnsw (h halfvec_l2_ops) WITH (m = 8) WHERE n > 3");
    let storage = f.table("items").descriptor.indexes[0].storage;
    f.ok("ALTER TABLE items ALTER e TYPE vector(4)");
    assert_eq!(spec(&f, 0).dim, 4);
    assert_ne!(f.table("items").descriptor.indexes[0].storage, storage);
    let error = f.error("ALTER TABLE items ALTER e TYPE vector");
    assert_eq!(error.message, "column does not have dimensions");
    f.ok("ALTER TABLE items DROP COLUMN n");
    let names: Vec<String> =
        f.table("items").descriptor.indexes.iter().map(|index| index.name.clone()).collect();
    assert_eq!(names, ["plain"]);
    assert!(f.table("items").index_options.is_empty());
    f.ok("DROP INDEX plain");
    assert!(f.table("items").descriptor.indexes.is_empty());
}
