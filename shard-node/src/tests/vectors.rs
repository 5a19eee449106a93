//! Checks nearest-neighbor searches against brute force over the test's own data.

mod lists;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use cortex_functions::distance::Distance;
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, ShardId, SqlType, StorageId, TableDescriptor, TxnId, TypeMod,
    ValueError,
    client::{Arbiter, OnConflict, RequestContext, Row, ShardClient, WriteOp},
    descriptor::{ColumnDescriptor, IndexDescriptor, IndexMethod, Placement},
    vector::{
        BuildPhase, NearestQuery, NearestRequest, NearestRows, NearestSearch, Quantization,
        SearchEffort, VectorEngine, VectorIndexSpec, VectorIndexStatus, VectorMetric,
        VectorProblem,
    },
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    column,
    copies::{Node, catch_up},
    decode, in_txn, index, insert, key_of,
    moving::{SOURCE, TARGET, clean, copy, split_at_100, upper},
    open, table, write,
};
use crate::{Shard, StorageKind};

const DIM: usize = 8;

/// `v` and the vector of each row.
type Model = BTreeMap<i32, (i32, Option<Vec<f32>>)>;

/// `table()` with a column `e` of vectors and an index over it.
fn vectors(oid: u32, metric: VectorMetric) -> TableDescriptor {
    vectors_with(oid, SqlType::Vector, |spec| spec.metric = metric)
}

fn vectors_with(
    oid: u32,
    ty: SqlType,
    adapt: impl FnOnce(&mut VectorIndexSpec),
) -> TableDescriptor {
    let mut table = table(oid);
    let ty = TypeMod { ty, typmod: DIM as i32 };
    table.columns.push(ColumnDescriptor { ty, ..column("e", ty.ty, false) });
    let mut spec = VectorIndexSpec {
        vector: ScalarExpr::Column { position: 2, ty },
        predicate: None,
        metric: VectorMetric::L2,
        dim: DIM as u16,
        m: 8,
        ef_construction: 32,
        quantization: Quantization::Int8,
        engine: VectorEngine::Graph,
    };
    adapt(&mut spec);
    table.indexes = vec![IndexDescriptor {
        storage: StorageId(oid + 1),
        method: IndexMethod::Vector(Arc::new(spec)),
        ..index(oid + 1, 2, false)
    }];
    table
}

fn random_vector(rng: &mut StdRng) -> Vec<f32> {
    (0..DIM).map(|_| rng.random_range(-1.0..1.0)).collect()
}

fn row_of(id: i32, (v, vector): &(i32, Option<Vec<f32>>)) -> Row {
    let vector = vector.as_ref().map_or(Datum::Null, |it| Datum::Vector(it.clone().into()));
    vec![Datum::Int4(id), Datum::Int4(*v), vector]
}

fn query(vector: &[f32], k: usize) -> NearestQuery {
    let (vector, parameters) = (vector.into(), [].into());
    NearestQuery { vector, k, parameters, distance_max: None, other: Datum::Null, ranked: None }
}

/// `v < $1`
fn below_parameter() -> ScalarExpr {
    ScalarExpr::Call {
        function: "int4lt(int4,int4)".to_owned(),
        args: vec![
            ScalarExpr::Column { position: 1, ty: TypeMod::plain(SqlType::Int4) },
            ScalarExpr::Parameter { index: 0, ty: SqlType::Int4 },
        ],
        ty: TypeMod::plain(SqlType::Bool),
    }
}

fn search(filter: Option<ScalarExpr>, queries: Vec<NearestQuery>) -> NearestSearch {
    let effort = SearchEffort { ef: 40, exact_below: 1_000_000, tuples_max: None, exact: false };
    NearestSearch { index: 0, filter, queries, effort, partitions: Vec::new() }
}

async fn nearest(
    shard: &Shard,
    context: RequestContext,
    table: &Arc<TableDescriptor>,
    search: NearestSearch,
) -> Result<Vec<NearestRows>, ShardError> {
    shard.nearest(NearestRequest { context, table: table.clone(), search }).await
}

/// Ids with their distances' bits.
fn found(table: &TableDescriptor, rows: &NearestRows) -> Vec<(i32, u64)> {
    rows.rows.iter().map(|it| (decode(table, &it.row).0, it.distance.to_bits())).collect()
}

/// Returns the expected result.
fn expected(
    model: &Model,
    distance: Distance,
    query: &NearestQuery,
    passes: impl Fn(i32) -> bool,
) -> Vec<(i32, u64)> {
    let rows = model.iter().filter(|(_, (v, _))| passes(*v));
    let with_vectors = rows.filter_map(|(id, (_, vector))| Some((*id, vector.as_ref()?)));
    let mut all: Vec<(i32, f64)> =
        with_vectors.map(|(id, vector)| (id, distance.of(vector, &query.vector))).collect();
    all.retain(|(_, distance)| query.distance_max.is_none_or(|max| *distance <= max));
    all.sort_by(|left, right| left.1.total_cmp(&right.1).then(left.0.cmp(&right.0)));
    all.truncate(query.k);
    all.into_iter().map(|(id, distance)| (id, distance.to_bits())).collect()
}

#[tokio::test]
async fn answers_are_those_of_brute_force() {
    let mut rng = StdRng::seed_from_u64(1);
    let metrics = [
        (VectorMetric::L2, Distance::L2),
        (VectorMetric::InnerProduct, Distance::NegativeInnerProduct),
        (VectorMetric::Cosine, Distance::Cosine),
    ];
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    for (n, (metric, distance)) in (1..).zip(metrics) {
        let t = Arc::new(vectors(100 * n, metric));
        let mut model = Model::new();
        for id in 0..300 {
            // Some are equal: then the key decides.
            let vector = match id % 10 {
                0 => None,
                1 => Some(vec![0.5; DIM]),
                _ => Some(random_vector(&mut rng)),
            };
            model.insert(id, (rng.random_range(0..100), vector));
        }
        let rows = model.iter().map(|(id, row)| row_of(*id, row)).collect();
        write(&shard, RequestContext::default(), &t, insert(rows)).await.expect("rows");
        let mut queries: Vec<_> =
            [0, 1, 10, 500].map(|k| query(&random_vector(&mut rng), k)).into();
        queries.push(query(&[0.5; DIM], 35));
        let asked = search(None, queries.clone());
        let answer = nearest(&shard, RequestContext::default(), &t, asked).await.expect("rows");
        for (query, rows) in queries.iter().zip(&answer) {
            assert_eq!(found(&t, rows), expected(&model, distance, query, |_| true));
        }
        // Each query has a condition of its own, and one a radius.
        for (below, query) in (0..).step_by(30).zip(&mut queries) {
            query.parameters = [Datum::Int4(below)].into();
        }
        let far = answer[3].rows[50].distance;
        queries[3].distance_max = Some(far);
        let asked = search(Some(below_parameter()), queries.clone());
        let answer = nearest(&shard, RequestContext::default(), &t, asked).await.expect("rows");
        for ((below, query), rows) in (0..).step_by(30).zip(&queries).zip(&answer) {
            assert_eq!(found(&t, rows), expected(&model, distance, query, |v| v < below));
        }
    }
}

#[tokio::test]
async fn a_transaction_finds_its_own_rows_and_others_do_not() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = Arc::new(vectors(100, VectorMetric::L2));
    let at = |x: f32| (0, Some([x].repeat(DIM)));
    let rows = [(1, 0.1), (2, 0.2), (3, 0.3)].map(|(id, x)| row_of(id, &at(x)));
    write(&shard, RequestContext::default(), &t, insert(rows.into())).await.expect("rows");
    let ids = async |context: RequestContext| {
        let asked = search(None, vec![query(&[0.0; DIM], 2)]);
        let answer = nearest(&shard, context, &t, asked).await.expect("rows");
        found(&t, &answer[0]).into_iter().map(|(id, _)| id).collect::<Vec<_>>()
    };
    let before = shard.open_snapshot(&RequestContext::default(), &[]).await.expect("a snapshot");
    write(&shard, in_txn(1, 1), &t, insert(vec![row_of(4, &at(0.0))])).await.expect("a row");
    let op =
        WriteOp::DeleteByKey { key: key_of(&t, 1), predicate: None, parameters: Arc::from([]) };
    write(&shard, in_txn(1, 2), &t, op).await.expect("a deletion");
    assert_eq!(ids(in_txn(1, 3)).await, [4, 2]);
    assert_eq!(ids(RequestContext::default()).await, [1, 2]);
    shard.rollback_to(TxnId(1), 2).await.expect("a rollback");
    assert_eq!(ids(in_txn(1, 3)).await, [4, 1]);
    shard.commit(TxnId(1)).await.expect("a commit");
    assert_eq!(ids(RequestContext::default()).await, [4, 1]);
    let old = RequestContext { snapshot: Some(before), ..RequestContext::default() };
    assert_eq!(ids(old).await, [1, 2]);
}

#[tokio::test]
async fn a_query_of_other_dimensions_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = Arc::new(vectors(100, VectorMetric::L2));
    let asked = search(None, vec![query(&[0.0; 3], 2)]);
    let error = nearest(&shard, RequestContext::default(), &t, asked).await.expect_err("refused");
    let ShardError::Value(ValueError { message, .. }) = error else { panic!("{error:?}") };
    assert_eq!(message, "different vector dimensions 8 and 3");
}

/// Waits until searches use the index.
async fn ready(shard: &Shard, table: &Arc<TableDescriptor>) -> VectorIndexStatus {
    for _ in 0..12_000 {
        let status = shard.vector_index(table.clone(), 0).await.expect("a status");
        if status.phase == BuildPhase::Ready {
            return status;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the index is not ready after 60 seconds");
}

/// Asks for the rows nearest to some random vectors and compares them with brute force; whether the index found them.
async fn check(
    shard: &Shard,
    context: RequestContext,
    table: &Arc<TableDescriptor>,
    model: &Model,
    rng: &mut StdRng,
) -> bool {
    let mut queries = vec![query(&random_vector(rng), 5), query(&random_vector(rng), 40)];
    for query in &mut queries {
        query.parameters = [Datum::Int4(rng.random_range(0..100))].into();
    }
    let mut is_indexed = true;
    for filter in [None, Some(below_parameter())] {
        let asked = search(filter.clone(), queries.clone());
        let answer = nearest(shard, context.clone(), table, asked).await.expect("rows");
        for (query, rows) in queries.iter().zip(&answer) {
            let Datum::Int4(below) = query.parameters[0] else { panic!("an int4") };
            let passes = |v| filter.is_none() || v < below;
            let right = expected(model, Distance::L2, query, passes);
            assert_eq!(found(table, rows), right, "{:?}", rows.statistics);
            is_indexed &= rows.statistics.strategy != "all rows";
        }
    }
    is_indexed
}

/// A random change of a row, in the model too.
async fn change(
    shard: &Shard,
    context: RequestContext,
    table: &Arc<TableDescriptor>,
    model: &mut Model,
    rng: &mut StdRng,
) {
    let id = rng.random_range(0..500);
    let vector = (id % 17 != 0).then(|| random_vector(rng));
    let row = (rng.random_range(0..100), vector);
    let op = match (model.contains_key(&id), rng.random_range(0..3)) {
        (false, _) => insert(vec![row_of(id, &row)]),
        (true, 0) => {
            model.remove(&id);
            let (key, parameters) = (key_of(table, id), Arc::from([]));
            let op = WriteOp::DeleteByKey { key, predicate: None, parameters };
            assert_eq!(write(shard, context, table, op).await.expect("a deletion"), 1);
            return;
        }
        (true, _) => {
            let literal = |value: &Datum, ty| ScalarExpr::literal(value.clone(), ty);
            let values = row_of(id, &row);
            let assignments = vec![
                (1, literal(&values[1], SqlType::Int4)),
                (2, literal(&values[2], SqlType::Vector)),
            ];
            let (key, parameters) = (key_of(table, id), Arc::from([]));
            WriteOp::UpdateByKey { key, predicate: None, assignments, parameters }
        }
    };
    assert_eq!(write(shard, context, table, op).await.expect("a change"), 1);
    model.insert(id, row);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_answers_as_brute_force_through_all_changes() {
    through_all_changes(Arc::new(vectors(100, VectorMetric::L2))).await;
}

async fn through_all_changes(t: Arc<TableDescriptor>) {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (mut rng, mut model) = (StdRng::seed_from_u64(2), Model::new());
    let auto = RequestContext::default;
    for _ in 0..300 {
        change(&shard, auto(), &t, &mut model, &mut rng).await;
    }
    // While it is being made, too.
    check(&shard, auto(), &t, &model, &mut rng).await;
    ready(&shard, &t).await;
    let mut old = Vec::new();
    let mut n_indexed = 0;
    for step in 0..600 {
        let txn = step + 1;
        match rng.random_range(0..10) {
            0 => {
                // Own writes are found, and gone after a rollback.
                let mut own = model.clone();
                for mark in 0..rng.random_range(1..5) {
                    change(&shard, in_txn(txn, mark), &t, &mut own, &mut rng).await;
                }
                check(&shard, in_txn(txn, 9), &t, &own, &mut rng).await;
                if rng.random() {
                    shard.commit(TxnId(txn)).await.expect("a commit");
                    model = own;
                } else {
                    shard.rollback(TxnId(txn)).await.expect("a rollback");
                }
            }
            1 if old.len() < 5 => {
                let snapshot = shard.open_snapshot(&auto(), &[]).await.expect("a snapshot");
                old.push((snapshot, model.clone()));
            }
            2 if !old.is_empty() => {
                let (snapshot, model) = old.swap_remove(rng.random_range(0..old.len()));
                let context = RequestContext { snapshot: Some(snapshot), ..auto() };
                check(&shard, context, &t, &model, &mut rng).await;
                shard.close_snapshot(snapshot);
            }
            _ => change(&shard, auto(), &t, &mut model, &mut rng).await,
        }
        n_indexed += u32::from(check(&shard, auto(), &t, &model, &mut rng).await);
    }
    assert!(n_indexed > 500, "the index was used {n_indexed} times");
    let with_vectors = model.values().filter(|(_, vector)| vector.is_some()).count();
    // Ended entries were collected, or dropped when the index was rebuilt.
    let status = ready(&shard, &t).await;
    assert!(status.rows_dead < 200, "{status:?}");
    assert_eq!(status.rows_total, model.len() as u64);
    assert!(status.rows_done.abs_diff(with_vectors as u64) <= 5, "{status:?} {with_vectors}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_links_only_what_changed_since_the_index_was_saved() {
    let t = vectors(100, VectorMetric::L2);
    // Rows of these are known by other means.
    let placement = Placement::Reference(vec![ShardId(1)]);
    start_again(TableDescriptor { placement, ..t.clone() }).await;
    start_again(t).await;
}

async fn start_again(t: TableDescriptor) {
    let directory = tempfile::tempdir().expect("a directory");
    let t = Arc::new(t);
    let (mut rng, mut model) = (StdRng::seed_from_u64(3), Model::new());
    let auto = RequestContext::default;
    let mut shard = open(directory.path(), StorageKind::Disk);
    for _ in 0..400 {
        change(&shard, auto(), &t, &mut model, &mut rng).await;
    }
    ready(&shard, &t).await;
    shard.shutdown().await.expect("an end");
    drop(shard);
    // The first time after an orderly end, then after kills.
    for round in 0..4 {
        shard = open(directory.path(), StorageKind::Disk);
        ready(&shard, &t).await;
        let linked = shard.core.vectors.rows_linked();
        assert!(linked <= [0, 20, 70, 70][round], "round {round}: {linked} rows were linked");
        assert!(check(&shard, auto(), &t, &model, &mut rng).await);
        for _ in 0..[20, 70, 70, 0][round] {
            change(&shard, auto(), &t, &mut model, &mut rng).await;
        }
        check(&shard, auto(), &t, &model, &mut rng).await;
        drop(shard);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_that_a_stop_interrupts_goes_on_after_the_start() {
    const ROWS: usize = 4_000;
    let directory = tempfile::tempdir().expect("a directory");
    let t = Arc::new(vectors(100, VectorMetric::L2));
    let mut rng = StdRng::seed_from_u64(15);
    let row = |id| (id, (id % 100, Some(random_vector(&mut rng))));
    let model: Model = (0..ROWS as i32).map(row).collect();
    let shard = open(directory.path(), StorageKind::Disk);
    let rows = model.iter().map(|(id, row)| row_of(*id, row)).collect();
    write(&shard, RequestContext::default(), &t, insert(rows)).await.expect("rows");
    while shard.core.vectors.rows_linked() < 500 {
        shard.vector_index(t.clone(), 0).await.expect("a status");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    shard.shutdown().await.expect("an end");
    let linked_before = shard.core.vectors.rows_linked() as usize;
    drop(shard);
    let shard = open(directory.path(), StorageKind::Disk);
    ready(&shard, &t).await;
    let linked = shard.core.vectors.rows_linked() as usize;
    assert_eq!(linked_before + linked, ROWS, "{linked} after the start");
    assert!(check(&shard, RequestContext::default(), &t, &model, &mut rng).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vectors_without_a_direction_come_last() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = Arc::new(vectors(100, VectorMetric::Cosine));
    let mut rng = StdRng::seed_from_u64(16);
    let vector = |id| if id % 3 == 0 { vec![0.0; DIM] } else { random_vector(&mut rng) };
    let vectors: Vec<_> = (0..100).map(vector).collect();
    let rows = (0..).zip(vectors).map(|(id, vector)| row_of(id, &(0, Some(vector)))).collect();
    write(&shard, RequestContext::default(), &t, insert(rows)).await.expect("rows");
    ready(&shard, &t).await;
    for k in [10, 66, 80, 100, 200] {
        let mut asked = search(None, vec![query(&random_vector(&mut rng), k)]);
        asked.effort.exact_below = 0;
        let by_index = nearest(&shard, RequestContext::default(), &t, asked.clone()).await;
        asked.effort.exact = true;
        let exact = nearest(&shard, RequestContext::default(), &t, asked).await.expect("rows");
        let by_index = by_index.expect("rows");
        assert_eq!(found(&t, &by_index[0]), found(&t, &exact[0]), "{:?}", by_index[0].statistics);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_vectors_and_rows_that_are_gone_hide_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = Arc::new(vectors(100, VectorMetric::L2));
    let mut rng = StdRng::seed_from_u64(17);
    // A few are alone, the others are one of five.
    let crowds: Vec<_> = (0..5).map(|_| random_vector(&mut rng)).collect();
    let mut vector = |id: i32| match id % 50 {
        0 => random_vector(&mut rng),
        n => crowds[n as usize % 5].clone(),
    };
    let rows: Vec<Row> = (0..2_000).map(|id| row_of(id, &(id % 100, Some(vector(id))))).collect();
    write(&shard, RequestContext::default(), &t, insert(rows.clone())).await.expect("rows");
    ready(&shard, &t).await;
    check_distances(&shard, &t, &mut rng).await;
    // A reader still uses the old state, so nothing can be collected.
    let old = shard.open_snapshot(&RequestContext::default(), &[]).await.expect("opens");
    for round in 0..5 {
        for row in rows.iter().filter(|row| decode_id(row) % 50 != round + 1) {
            let key = key_of(&t, decode_id(row));
            let op = match round {
                4 if decode_id(row) % 50 != 0 => {
                    WriteOp::DeleteByKey { key, predicate: None, parameters: Arc::from([]) }
                }
                _ => {
                    let value = ScalarExpr::literal(Datum::Int4(round), SqlType::Int4);
                    let (assignments, parameters) = (vec![(1, value)], Arc::from([]));
                    WriteOp::UpdateByKey { key, predicate: None, assignments, parameters }
                }
            };
            write(&shard, in_txn(1, 1), &t, op).await.expect("a change");
        }
        shard.commit(TxnId(1)).await.expect("a commit");
        ready(&shard, &t).await;
        check_distances(&shard, &t, &mut rng).await;
    }
    shard.close_snapshot(old);
}

/// Which of equally near rows are found is open, but not how near they are.
async fn check_distances(shard: &Shard, t: &Arc<TableDescriptor>, rng: &mut StdRng) {
    for (k, below) in [(10, None), (10, Some(3)), (60, Some(50)), (700, None), (2_000, None)] {
        let mut query = query(&random_vector(rng), k);
        query.parameters = below.map(Datum::Int4).into_iter().collect();
        let mut asked = search(below.map(|_| below_parameter()), vec![query]);
        asked.effort = SearchEffort { exact_below: 0, ef: 200, ..asked.effort };
        let context = RequestContext::default;
        let by_index = nearest(shard, context(), t, asked.clone()).await.expect("rows");
        asked.effort.exact = true;
        let exact = nearest(shard, context(), t, asked).await.expect("rows");
        let distances =
            |rows: &NearestRows| -> Vec<f64> { rows.rows.iter().map(|row| row.distance).collect() };
        let what = format!("k {k}, v < {below:?}, {:?}", by_index[0].statistics);
        assert_eq!(by_index[0].rows.len(), exact[0].rows.len(), "{what}");
        assert_eq!(distances(&by_index[0]), distances(&exact[0]), "{what}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_snapshot_is_rebuilt() {
    let directory = tempfile::tempdir().expect("a directory");
    let t = Arc::new(vectors(100, VectorMetric::L2));
    let (mut rng, mut model) = (StdRng::seed_from_u64(4), Model::new());
    let auto = RequestContext::default;
    let shard = open(directory.path(), StorageKind::Disk);
    for _ in 0..200 {
        change(&shard, auto(), &t, &mut model, &mut rng).await;
    }
    ready(&shard, &t).await;
    shard.shutdown().await.expect("an end");
    drop(shard);
    let path = directory.path().join("vectors/100-101.vectors");
    let whole = std::fs::read(&path).expect("the snapshot");
    for part in 0..8 {
        let mut damaged = whole.clone();
        let at = whole.len() * part / 8 + rng.random_range(0..whole.len() / 8);
        if part % 2 == 0 {
            damaged[at] ^= 1 << rng.random_range(0..8);
        } else {
            damaged.truncate(at);
        }
        std::fs::write(&path, damaged).expect("a damage");
        let shard = open(directory.path(), StorageKind::Disk);
        ready(&shard, &t).await;
        assert!(check(&shard, auto(), &t, &model, &mut rng).await);
        assert!(shard.core.vectors.rows_linked() > 100, "{at} of {}", whole.len());
        drop(shard);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_index_leaves_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Disk);
    let (mut rng, mut model) = (StdRng::seed_from_u64(5), Model::new());
    let t = Arc::new(vectors(100, VectorMetric::L2));
    for _ in 0..200 {
        change(&shard, RequestContext::default(), &t, &mut model, &mut rng).await;
    }
    ready(&shard, &t).await;
    let path = directory.path().join("vectors/100-101.vectors");
    let exists = async |wanted: bool| {
        for _ in 0..12_000 {
            if path.exists() == wanted {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("the snapshot is there: {}", !wanted);
    };
    exists(true).await;
    assert!(shard.storages().await.expect("storages").contains(&StorageId(101)));
    shard.drop_storage(vec![StorageId(101)]).await.expect("a drop");
    exists(false).await;
    assert!(!shard.storages().await.expect("storages").contains(&StorageId(101)));
    // A request with the old descriptor gets the right answer, and creates no index.
    assert!(!check(&shard, RequestContext::default(), &t, &model, &mut rng).await);
    shard.vector_index(t.clone(), 0).await.expect_err("no index");
    change(&shard, RequestContext::default(), &t, &mut model, &mut rng).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_changes_at_once_than_are_remembered_are_found() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (mut rng, mut model) = (StdRng::seed_from_u64(6), Model::new());
    let t = Arc::new(vectors(100, VectorMetric::L2));
    for _ in 0..200 {
        change(&shard, RequestContext::default(), &t, &mut model, &mut rng).await;
    }
    ready(&shard, &t).await;
    for txn in 1..4 {
        let row = |n| (txn * 10_000 + n, (n % 100, Some(random_vector(&mut rng))));
        let rows: Vec<_> = (0..1_500).map(row).collect();
        let all = rows.iter().map(|(id, row)| row_of(*id, row)).collect();
        write(&shard, in_txn(txn as u64, 1), &t, insert(all)).await.expect("rows");
        check(&shard, RequestContext::default(), &t, &model, &mut rng).await;
        shard.commit(TxnId(txn as u64)).await.expect("a commit");
        model.extend(rows);
        for _ in 0..20 {
            check(&shard, RequestContext::default(), &t, &model, &mut rng).await;
            change(&shard, RequestContext::default(), &t, &mut model, &mut rng).await;
        }
    }
    let status = ready(&shard, &t).await;
    assert!(status.rows_done > 4_500, "{status:?}");
    assert!(check(&shard, RequestContext::default(), &t, &model, &mut rng).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_of_a_newer_table_version_wait_for_its_descriptor() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (mut rng, mut model) = (StdRng::seed_from_u64(7), Model::new());
    let old = Arc::new(vectors(100, VectorMetric::L2));
    for _ in 0..100 {
        change(&shard, RequestContext::default(), &old, &mut model, &mut rng).await;
    }
    ready(&shard, &old).await;
    let mut new = TableDescriptor { version: 2, ..TableDescriptor::clone(&old) };
    new.columns.push(ColumnDescriptor { added_in: 2, ..column("w", SqlType::Int4, false) });
    let new = Arc::new(new);
    let vector = random_vector(&mut rng);
    let mut row = row_of(1_000, &(5, Some(vector.clone())));
    row.push(Datum::Int4(6));
    write(&shard, RequestContext::default(), &new, insert(vec![row])).await.expect("a row");
    model.insert(1_000, (5, Some(vector)));
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(check(&shard, RequestContext::default(), &new, &model, &mut rng).await);
    ready(&shard, &new).await;
    assert!(check(&shard, RequestContext::default(), &new, &model, &mut rng).await);
}

/// Returns a later version of a table, which has added a column with this default.
fn altered(
    old: &TableDescriptor,
    version: u32,
    added: Option<(SqlType, Datum)>,
) -> Arc<TableDescriptor> {
    let mut new = TableDescriptor { version, ..old.clone() };
    new.columns.extend(added.map(|(ty, missing)| ColumnDescriptor {
        added_in: version,
        missing,
        ..column("w", ty, false)
    }));
    Arc::new(new)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schema_change_that_was_rolled_back_leaves_no_trace() {
    let old = Arc::new(vectors(100, VectorMetric::L2));
    let committed = altered(&old, 2, Some((SqlType::Int4, Datum::Int4(1))));
    let rolled_back = [
        altered(&old, 2, Some((SqlType::Int4, Datum::Int4(99)))),
        altered(&old, 2, Some((SqlType::Text, Datum::Null))),
        altered(&old, 2, None),
        altered(&old, 3, Some((SqlType::Int4, Datum::Int4(1)))),
    ];
    let ScalarExpr::Call { function, mut args, ty } = below_50() else { panic!("a call") };
    args[0] = ScalarExpr::Column { position: 3, ty: TypeMod::plain(SqlType::Int4) };
    let added_below_50 = ScalarExpr::Call { function, args, ty };
    for rolled_back in rolled_back {
        let directory = tempfile::tempdir().expect("a directory");
        let shard = open(directory.path(), StorageKind::Memory);
        let (mut rng, mut model, auto) =
            (StdRng::seed_from_u64(19), Model::new(), RequestContext::default);
        load(&shard, &old, &mut model, 0..100).await;
        ready(&shard, &rolled_back).await;
        // This row is the only one that does not pass the filter.
        let vector = random_vector(&mut rng);
        let mut row = row_of(100, &(5, Some(vector.clone())));
        row.push(Datum::Int4(60));
        write(&shard, auto(), &committed, insert(vec![row])).await.expect("a row");
        until("the new row", async || shard.core.vectors.n_changed() == 0).await;

        let query = query(&vector, 5);
        for is_rebuilt in [false, true] {
            let asked = search(Some(added_below_50.clone()), vec![query.clone()]);
            let rows = &nearest(&shard, auto(), &committed, asked).await.expect("rows")[0];
            assert_eq!(found(&committed, rows), expected(&model, Distance::L2, &query, |_| true));
            assert!(!is_rebuilt || rows.statistics.strategy != "all rows", "the index is unused");
            ready(&shard, &committed).await;
        }
        let vectors = &shard.core.vectors;
        assert!(vectors.has_discarded(&rolled_back, 0), "a follower would copy it again");
        assert!(!vectors.has_discarded(&committed, 0) && !vectors.has_discarded(&old, 0));
        model.insert(100, (5, Some(vector)));
        assert!(check(&shard, auto(), &committed, &model, &mut rng).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_schema_changes_keep_the_index() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let old = Arc::new(vectors(100, VectorMetric::L2));
    let added = altered(&old, 2, Some((SqlType::Varchar, Datum::Text("a".into()))));
    let mut retyped = TableDescriptor::clone(&altered(&added, 3, None));
    retyped.columns[3].ty = TypeMod::plain(SqlType::Text);
    let mut dropped = TableDescriptor { version: 4, ..retyped.clone() };
    dropped.columns[3].dropped = true;
    load(&shard, &old, &mut Model::new(), 0..100).await;
    for table in [&old, &added, &Arc::new(retyped), &Arc::new(dropped), &added, &old] {
        ready(&shard, table).await;
        assert_eq!(shard.core.vectors.rows_linked(), 100);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_right_after_crashes() {
    let mut node = Node::new(ShardId(1));
    let (mut rng, mut model) = (StdRng::seed_from_u64(8), Model::new());
    let t = Arc::new(vectors(100, VectorMetric::L2));
    for _ in 0..15 {
        for _ in 0..rng.random_range(1..100) {
            change(&node.shard, RequestContext::default(), &t, &mut model, &mut rng).await;
        }
        if rng.random() {
            ready(&node.shard, &t).await;
        }
        node.crash(&mut rng);
        check(&node.shard, RequestContext::default(), &t, &model, &mut rng).await;
        ready(&node.shard, &t).await;
        assert!(check(&node.shard, RequestContext::default(), &t, &model, &mut rng).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moving_rows_are_in_the_index_before_they_are_the_targets() {
    let (source, target) = (Node::new(SOURCE), Node::new(TARGET));
    let (mut rng, mut model) = (StdRng::seed_from_u64(9), Model::new());
    let placed = |placement| TableDescriptor { placement, ..vectors(100, VectorMetric::L2) };
    let before = Arc::new(placed(split_at_100(SOURCE, 1)));
    let after = Arc::new(placed(split_at_100(TARGET, 2)));
    let all = (0..300).map(|id| (id, (0, Some(random_vector(&mut rng)))));
    model.extend(all);
    let rows = model.iter().map(|(id, row)| row_of(*id, row)).collect();
    write(&source.shard, RequestContext::default(), &before, insert(rows)).await.expect("rows");
    ready(&source.shard, &before).await;
    copy(&source.shard, &target.shard, &upper(&before)).await;
    // Every row once, by the old map and by the new one.
    let status = target.shard.vector_index(before.clone(), 0).await.expect("a status");
    // A few may be on their way into it.
    assert!(status.phase == BuildPhase::Ready && status.rows_done >= 180, "{status:?}");
    let (mut lower, mut higher) = (model.clone(), model.clone());
    lower.retain(|id, _| *id < 100);
    higher.retain(|id, _| *id >= 100);
    let none = Model::new();
    let owned = [(&source, &before, &model), (&target, &before, &none)];
    for (node, t, model) in
        owned.into_iter().chain([(&source, &after, &lower), (&target, &after, &higher)])
    {
        assert!(check(&node.shard, RequestContext::default(), t, model, &mut rng).await);
    }
    clean(&source.shard, upper(&after)).await;
    assert!(check(&source.shard, RequestContext::default(), &after, &lower, &mut rng).await);
    for _ in 0..12_000 {
        if ready(&source.shard, &after).await.rows_done == 100 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("rows that have moved away are in the index");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_reference_tables_have_indexes_of_their_own() {
    let (source, mut copy) = (Node::new(SOURCE), Node::new(TARGET));
    let (mut rng, mut model) = (StdRng::seed_from_u64(10), Model::new());
    let placement = Placement::Reference(vec![SOURCE, TARGET]);
    let t = Arc::new(TableDescriptor { placement, ..vectors(100, VectorMetric::L2) });
    for round in 0..6 {
        for _ in 0..60 {
            change(&source.shard, RequestContext::default(), &t, &mut model, &mut rng).await;
        }
        let old = copy.shard.open_snapshot(&RequestContext::default(), &[]).await.expect("opens");
        let before = model.clone();
        catch_up(&copy, &source).await.expect("catches up");
        check(&copy.shard, RequestContext::default(), &t, &model, &mut rng).await;
        for node in [&source, &copy] {
            ready(&node.shard, &t).await;
            assert!(check(&node.shard, RequestContext::default(), &t, &model, &mut rng).await);
        }
        for _ in 0..20 {
            change(&source.shard, RequestContext::default(), &t, &mut model, &mut rng).await;
        }
        let snapshot =
            copy.shard.open_snapshot(&RequestContext::default(), &[]).await.expect("opens");
        catch_up(&copy, &source).await.expect("catches up");
        ready(&copy.shard, &t).await;
        let context = RequestContext { snapshot: Some(snapshot), ..RequestContext::default() };
        check(&copy.shard, context, &t, &before, &mut rng).await;
        copy.shard.close_snapshot(snapshot);
        copy.shard.close_snapshot(old);
        if round % 2 == 0 {
            copy.crash(&mut rng);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_beside_writers_has_their_newest_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (mut rng, auto) = (StdRng::seed_from_u64(12), RequestContext::default);
    // Rows of reference tables do not say when they came to this shard.
    let reference = Placement::Reference(vec![shard.core.id]);
    let tables = [
        vectors(100, VectorMetric::L2),
        TableDescriptor { placement: reference, ..vectors(200, VectorMetric::L2) },
    ];
    for t in tables.map(Arc::new) {
        let mut model = Model::new();
        for _ in 0..400 {
            change(&shard, auto(), &t, &mut model, &mut rng).await;
        }
        while shard.vector_index(t.clone(), 0).await.expect("a status").phase != BuildPhase::Ready {
            change(&shard, auto(), &t, &mut model, &mut rng).await;
        }
        for _ in 0..50 {
            check(&shard, auto(), &t, &model, &mut rng).await;
        }
    }
}

/// `v < 50`
fn below_50() -> ScalarExpr {
    let ScalarExpr::Call { function, mut args, ty } = below_parameter() else { panic!("a call") };
    args[1] = ScalarExpr::literal(Datum::Int4(50), SqlType::Int4);
    ScalarExpr::Call { function, args, ty }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_index_finds_the_nearest() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let mut rng = StdRng::seed_from_u64(11);
    let kinds = [
        vectors_with(100, SqlType::Vector, |spec| spec.quantization = Quantization::None),
        vectors_with(200, SqlType::Vector, |spec| spec.engine = VectorEngine::HnswRs),
        vectors_with(300, SqlType::Halfvec, |_| {}),
        vectors_with(400, SqlType::Vector, |spec| spec.predicate = Some(below_50())),
        vectors_with(500, SqlType::Vector, |spec| spec.quantization = Quantization::Int4),
    ];
    for t in kinds.map(Arc::new) {
        let mut model = Model::new();
        for id in 0..2_000 {
            // What a half holds, too.
            let exact = |x: f32| (x * 64.0).round() / 64.0;
            let vector = random_vector(&mut rng).into_iter().map(exact).collect();
            model.insert(id, (rng.random_range(0..100), Some(vector)));
        }
        let is_half = t.columns[2].ty.ty == SqlType::Halfvec;
        let stored = |(id, row): (&i32, &(i32, Option<Vec<f32>>))| {
            let mut values = row_of(*id, row);
            if let (true, Some(vector)) = (is_half, &row.1) {
                let halves = vector.iter().map(|x| half::f16::from_f32(*x)).collect();
                values[2] = Datum::Halfvec(halves);
            }
            values
        };
        let rows = model.iter().map(stored).collect();
        write(&shard, RequestContext::default(), &t, insert(rows)).await.expect("rows");
        let status = ready(&shard, &t).await;
        let (mut n_right, mut n_wanted) = (0, 0);
        // Comparisons with a column that filters do not have in memory: all pass, or none.
        let vector = || Box::new(ScalarExpr::Column { position: 2, ty: t.columns[2].ty });
        let with_vector = ScalarExpr::Not(Box::new(ScalarExpr::IsNull(vector())));
        let filters = [
            (below_50(), true),
            (ScalarExpr::And(vec![below_50(), with_vector]), true),
            (ScalarExpr::And(vec![below_50(), ScalarExpr::IsNull(vector())]), false),
        ];
        for (filter, is_passed) in filters {
            let queries: Vec<_> = (0..20).map(|_| query(&random_vector(&mut rng), 10)).collect();
            let mut asked = search(Some(filter), queries.clone());
            // The graph is to be walked.
            asked.effort = SearchEffort { exact_below: 0, ef: 80, ..asked.effort };
            let answer = nearest(&shard, RequestContext::default(), &t, asked).await.expect("rows");
            for (query, rows) in queries.iter().zip(&answer) {
                let mut query = query.clone();
                if is_half {
                    let half = |x: &f32| half::f16::from_f32(*x).to_f32();
                    query.vector = query.vector.iter().map(half).collect();
                }
                let right = expected(&model, Distance::L2, &query, |v| is_passed && v < 50);
                let found = found(&t, rows);
                assert_eq!(found.len(), right.len(), "{status:?} {:?}", rows.statistics);
                n_wanted += right.len();
                n_right += right.iter().filter(|row| found.contains(row)).count();
            }
        }
        assert!(n_right * 100 >= n_wanted * 95, "{n_right} of {n_wanted}, {:?}", t.indexes[0]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_resume_when_memory_becomes_available() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (mut rng, auto) = (StdRng::seed_from_u64(14), RequestContext::default);
    let (old, new) = (vectors(100, VectorMetric::L2), vectors(200, VectorMetric::L2));
    let mut tables = [old, new].map(|t| (Arc::new(t), Model::new()));
    for (t, model) in &mut tables {
        for _ in 0..100 {
            change(&shard, auto(), t, model, &mut rng).await;
        }
    }
    ready(&shard, &tables[0].0).await;
    shard.core.vectors.memory.is_full.store(true, Ordering::Relaxed);
    for (is_built, (t, model)) in [true, false].into_iter().zip(&mut tables) {
        for _ in 0..50 {
            change(&shard, auto(), t, model, &mut rng).await;
        }
        // One index is used as it is, the other cannot be made.
        assert_eq!(check(&shard, auto(), t, model, &mut rng).await, is_built);
    }
    let begun = Instant::now();
    while shard.vector_index(tables[1].0.clone(), 0).await.is_ok() {
        assert!(begun.elapsed() < Duration::from_secs(60), "nobody is told");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let linked = shard.core.vectors.rows_linked();
    shard.core.vectors.memory.is_full.store(false, Ordering::Relaxed);
    for (t, model) in &tables {
        let begun = Instant::now();
        while shard.vector_index(t.clone(), 0).await.is_err() {
            assert!(begun.elapsed() < Duration::from_secs(60), "it is not tried again");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        ready(&shard, t).await;
        assert!(check(&shard, auto(), t, model, &mut rng).await);
    }
    assert!(shard.core.vectors.rows_linked() > linked + 50, "both have taken in rows");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_of_few_rows_that_change_often_stays_small() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (mut rng, mut model) = (StdRng::seed_from_u64(13), Model::new());
    let t = Arc::new(vectors(100, VectorMetric::L2));
    let mut ended_most = 0;
    for _ in 0..40 {
        for id in 0..30 {
            // With unchanged vectors, only the numbers of the versions call for a rebuild.
            let row = model.remove(&id).unwrap_or_else(|| (0, Some(random_vector(&mut rng))));
            let delete = WriteOp::DeleteByKey {
                key: key_of(&t, id),
                predicate: None,
                parameters: Arc::from([]),
            };
            write(&shard, in_txn(1, 1), &t, delete).await.expect("a deletion");
            write(&shard, in_txn(1, 2), &t, insert(vec![row_of(id, &row)])).await.expect("a row");
            shard.commit(TxnId(1)).await.expect("a commit");
            model.insert(id, row);
        }
        check(&shard, RequestContext::default(), &t, &model, &mut rng).await;
        ready(&shard, &t).await;
        assert!(check(&shard, RequestContext::default(), &t, &model, &mut rng).await);
        ended_most = ended_most.max(shard.core.vectors.numbers_ended());
    }
    // Of 1,200 versions; 160 and what comes while a new index is made.
    assert!((100..300).contains(&ended_most), "{ended_most} numbers of ended versions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn searches_beside_writers_see_one_moment() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = Arc::new(vectors(100, VectorMetric::L2));
    let is_over = Arc::new(AtomicBool::new(false));
    let pause_max_ms = Arc::new(AtomicU64::new(50));
    let writers: Vec<_> = (0..3)
        .map(|seed| {
            let (shard, t, is_over) = (shard.clone(), t.clone(), is_over.clone());
            let pause_max_ms = pause_max_ms.clone();
            tokio::spawn(async move {
                let mut rng = StdRng::seed_from_u64(seed);
                while !is_over.load(Ordering::Relaxed) {
                    let row =
                        |_| row_of(rng.random_range(0..2_000), &(0, Some(random_vector(&mut rng))));
                    let mut rows: Vec<Row> = (0..20).map(row).collect();
                    rows.sort_by_key(decode_id);
                    rows.dedup_by_key(|row| decode_id(row));
                    let assignments =
                        vec![(2, ScalarExpr::Column { position: 5, ty: t.columns[2].ty })];
                    let on_conflict = OnConflict::DoUpdate {
                        arbiter: Arbiter::PrimaryKey,
                        assignments,
                        predicate: None,
                        parameters: Arc::from([]),
                    };
                    let op = WriteOp::Insert { rows, on_conflict };
                    write(&shard, RequestContext::default(), &t, op).await.expect("rows");
                    // Sometimes more than the index can take in, sometimes less.
                    let pause_ms = rng.random_range(0..pause_max_ms.load(Ordering::Relaxed));
                    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                }
            })
        })
        .collect();
    let mut rng = StdRng::seed_from_u64(100);
    let (mut n_searches, mut n_indexed, begun) = (0, 0, Instant::now());
    while n_searches < 300 || n_indexed <= 10 {
        n_searches += 1;
        if n_searches > 300 {
            // On a busy machine the writers outrun the index until they slow down.
            assert!(begun.elapsed().as_secs() < 300, "the index was used {n_indexed} times");
            pause_max_ms.fetch_add(10, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let snapshot = shard.open_snapshot(&RequestContext::default(), &[]).await.expect("opens");
        let context = RequestContext { snapshot: Some(snapshot), ..RequestContext::default() };
        let mut asked = search(None, vec![query(&random_vector(&mut rng), 20)]);
        let by_index = nearest(&shard, context.clone(), &t, asked.clone()).await.expect("rows");
        asked.effort.exact = true;
        let exact = nearest(&shard, context, &t, asked).await.expect("rows");
        shard.close_snapshot(snapshot);
        assert_eq!(found(&t, &by_index[0]), found(&t, &exact[0]), "{:?}", by_index[0].statistics);
        n_indexed += u32::from(by_index[0].statistics.strategy != "all rows");
    }
    is_over.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("a writer");
    }
}

fn decode_id(row: &Row) -> i32 {
    let Datum::Int4(id) = row[0] else { panic!("an int4") };
    id
}

#[cfg_attr(feature = "benchmarks", tokio::test(flavor = "multi_thread", worker_threads = 2))]
#[cfg_attr(not(feature = "benchmarks"), allow(dead_code, reason = "a benchmark"))]
async fn benchmark_vector_searches() {
    const DIMENSIONS: usize = 384;
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Disk);
    let mut rng = StdRng::seed_from_u64(12);
    let mut t = vectors_with(100, SqlType::Vector, |spec| {
        (spec.dim, spec.m, spec.ef_construction) = (DIMENSIONS as u16, 16, 64);
        spec.metric = VectorMetric::Cosine;
    });
    t.columns[2].ty.typmod = DIMENSIONS as i32;
    let t = Arc::new(t);
    let mut around = |center: &[f32], by: f32| -> Vec<f32> {
        center.iter().map(|x| x + rng.random_range(-by..by)).collect()
    };
    let centers: Vec<_> = (0..300).map(|_| around(&[0.0; DIMENSIONS], 1.0)).collect();
    let mut near = |n: usize| around(&centers[n * 7 % 300], 0.7);
    let started = Instant::now();
    for start in (0..30_000).step_by(1_000) {
        let row = |id: i32| row_of(id, &(id % 100, Some(near(id as usize))));
        let rows = (start..start + 1_000).map(row).collect();
        write(&shard, RequestContext::default(), &t, insert(rows)).await.expect("rows");
    }
    println!("30,000 rows written in {:?}", started.elapsed());
    let started = Instant::now();
    while shard.vector_index(t.clone(), 0).await.expect("a status").phase != BuildPhase::Ready {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!("linked in {:?}: {:?}", started.elapsed(), shard.vector_index(t.clone(), 0).await);
    for (name, below, is_exact) in [
        ("graph", None, false),
        ("50 %", Some(50), false),
        ("1 %", Some(1), false),
        ("exact", None, true),
    ] {
        let n_searches = if is_exact { 20 } else { 2_000 };
        let started = Instant::now();
        let mut statistics = None;
        for n in 0..n_searches {
            let mut query = query(&near(n), 10);
            query.parameters = below.map(Datum::Int4).into_iter().collect();
            let mut asked = search(below.map(|_| below_parameter()), vec![query]);
            asked.effort = SearchEffort { exact_below: 0, exact: is_exact, ..asked.effort };
            let answer = nearest(&shard, RequestContext::default(), &t, asked).await.expect("rows");
            statistics = answer.into_iter().next().map(|answer| answer.statistics);
        }
        println!("{name}: {:?} each, {statistics:?}", started.elapsed() / n_searches as u32);
    }
}

/// Inserts rows with these IDs in one request.
async fn load(
    shard: &Shard,
    t: &Arc<TableDescriptor>,
    model: &mut Model,
    ids: std::ops::Range<i32>,
) {
    let mut rng = StdRng::seed_from_u64(ids.end as u64);
    model.extend(ids.clone().map(|id| (id, (id % 100, Some(random_vector(&mut rng))))));
    let rows = model.range(ids).map(|(id, row)| row_of(*id, row)).collect();
    write(shard, RequestContext::default(), t, insert(rows)).await.expect("rows");
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < Duration::from_secs(60), "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_of_another_column_links_nothing_and_deletes_free_memory() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (t, auto) = (Arc::new(vectors(100, VectorMetric::L2)), RequestContext::default);
    let (mut rng, mut model) = (StdRng::seed_from_u64(18), Model::new());
    load(&shard, &t, &mut model, 0..3_000).await;
    let before = ready(&shard, &t).await;
    for (id, row) in model.range_mut(..900) {
        let assignments = vec![(1, ScalarExpr::literal(Datum::Int4(7), SqlType::Int4))];
        let (key, parameters) = (key_of(&t, *id), Arc::from([]));
        let op = WriteOp::UpdateByKey { key, predicate: None, assignments, parameters };
        write(&shard, auto(), &t, op).await.expect("a change");
        row.0 = 7;
    }
    until("the new versions", async || shard.core.vectors.numbers_ended() == 900).await;
    until("their links", async || ready(&shard, &t).await.rows_done == 3_000).await;
    assert_eq!(shard.core.vectors.rows_linked(), 3_000);
    assert!(check(&shard, auto(), &t, &model, &mut rng).await);
    for id in model.split_off(&1_400).into_keys() {
        let op = WriteOp::DeleteByKey {
            key: key_of(&t, id),
            predicate: None,
            parameters: Arc::from([]),
        };
        write(&shard, auto(), &t, op).await.expect("a deletion");
    }
    until("a smaller index", async || ready(&shard, &t).await.bytes < before.bytes * 9 / 10).await;
    assert!(check(&shard, auto(), &t, &model, &mut rng).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_follows_changes_and_leaves_the_index_in_use() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (t, auto) = (Arc::new(vectors(100, VectorMetric::L2)), RequestContext::default);
    let (mut rng, mut model) = (StdRng::seed_from_u64(19), Model::new());
    load(&shard, &t, &mut model, 0..4_000).await;
    ready(&shard, &t).await;
    shard.core.vectors.memory.is_full.store(true, Ordering::Relaxed);
    shard.rebuild_vector_index(StorageId(101)).await.expect_err("no memory");
    assert!(check(&shard, auto(), &t, &model, &mut rng).await);
    let n_bypassed = async || {
        let problems = shard.vector_problems().await.expect("problems");
        problems.iter().filter(|it| matches!(it.1, VectorProblem::Bypassed(_))).count()
    };
    until("a problem", async || n_bypassed().await == 1).await;
    shard.core.vectors.memory.is_full.store(false, Ordering::Relaxed);
    shard.rebuild_vector_index(StorageId(101)).await.expect("a rebuild");
    for _ in 0..40 {
        change(&shard, auto(), &t, &mut model, &mut rng).await;
        assert!(check(&shard, auto(), &t, &model, &mut rng).await);
    }
    ready(&shard, &t).await;
    assert!(shard.core.vectors.rows_linked() >= 8_000);
    assert!(check(&shard, auto(), &t, &model, &mut rng).await);
    assert_eq!(n_bypassed().await, 0);
}

/// Returns a table whose rows are linked much more slowly than they are stored.
fn slowly_linked(oid: u32) -> Arc<TableDescriptor> {
    Arc::new(vectors_with(oid, SqlType::Vector, |it| (it.m, it.ef_construction) = (32, 1_000)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_builds_serve_searches_and_let_a_small_index_pass() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let (large, mut model) = ([100, 200].map(slowly_linked), Model::new());
    let phase = async |t: &Arc<TableDescriptor>| {
        shard.vector_index(t.clone(), 0).await.expect("a status").phase
    };
    for t in &large {
        load(&shard, t, &mut model, 0..30_000).await;
    }
    for t in &large {
        until("the rows", async || phase(t).await != BuildPhase::Loading).await;
    }
    let small = Arc::new(vectors(300, VectorMetric::L2));
    load(&shard, &small, &mut Model::new(), 0..200).await;
    ready(&shard, &small).await;
    for t in &large {
        assert_eq!(phase(t).await, BuildPhase::Building);
        assert!(
            check(&shard, RequestContext::default(), t, &model, &mut StdRng::seed_from_u64(20))
                .await
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_waits_for_an_index_in_use() {
    let directory = tempfile::tempdir().expect("a directory");
    let shard = open(directory.path(), StorageKind::Memory);
    let t = Arc::new(vectors_with(100, SqlType::Vector, |it| it.ef_construction = 200));
    let (mut rng, mut model) = (StdRng::seed_from_u64(21), Model::new());
    ready(&shard, &t).await;
    check(&shard, RequestContext::default(), &t, &model, &mut rng).await;
    for first in (0..10_000).step_by(500) {
        load(&shard, &t, &mut model, first..first + 500).await;
        // An overflow of the delta would start a build, which no load waits for.
        until("an empty delta", async || shard.core.vectors.n_changed() == 0).await;
    }
    let linked = shard.core.vectors.rows_linked();
    assert!(linked >= 6_000, "only {linked} rows are linked");
}
