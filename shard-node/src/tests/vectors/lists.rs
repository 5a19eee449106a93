//! The life of an IVF index's files.

use std::path::{Path, PathBuf};

use super::*;

fn with_lists() -> Arc<TableDescriptor> {
    Arc::new(vectors_with(100, SqlType::Vector, |it| {
        it.engine = VectorEngine::Ivfflat { lists: 100 }
    }))
}

fn segments(directory: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(directory.join("vectors")).expect("a directory").flatten();
    files
        .map(|it| it.path())
        .filter(|it| it.extension().is_some_and(|it| it == "segment"))
        .collect()
}

/// Returns the strategy of a search whose effort suffices for the exact result.
async fn strategy(shard: &Shard, t: &Arc<TableDescriptor>, model: &Model) -> String {
    let query = query(&[0.1; DIM], 10);
    let mut asked = search(None, vec![query.clone()]);
    (asked.effort.exact_below, asked.effort.ef) = (0, 1_000);
    let answer = nearest(shard, RequestContext::default(), t, asked).await.expect("rows");
    assert_eq!(found(t, &answer[0]), expected(model, Distance::L2, &query, |_| true));
    answer[0].statistics.strategy.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_own_writes_and_reference_tables_work_as_for_a_graph() {
    through_all_changes(with_lists()).await;
    let placement = Placement::Reference(vec![ShardId(1)]);
    start_again(TableDescriptor { placement, ..TableDescriptor::clone(&with_lists()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_survive_kills_are_rebuilt_after_damage_and_go_with_the_index() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, t, mut model) = (directory.path(), with_lists(), Model::new());
    for round in 0..4 {
        let shard = open(path, StorageKind::Disk);
        load(&shard, &t, &mut model, 1_500 * round..1_500 * (round + 1)).await;
        until("the lists", async || strategy(&shard, &t, &model).await == "lists").await;
    }
    for damaged in [None, Some(0), Some(1)] {
        if let Some(file) = damaged.map(|at| segments(path).remove(at)) {
            std::fs::write(&file, vec![7; file.metadata().expect("a size").len() as usize])
                .expect("damaged");
        }
        let shard = open(path, StorageKind::Disk);
        ready(&shard, &t).await;
        until("the lists", async || strategy(&shard, &t, &model).await == "lists").await;
        until("all rows", async || ready(&shard, &t).await.rows_done == 6_000).await;
        shard.shutdown().await.expect("an end");
        assert!(damaged.is_none() || shard.core.vectors.rows_linked() > 5_000);
    }
    let shard = open(path, StorageKind::Disk);
    ready(&shard, &t).await;
    assert_eq!(shard.core.vectors.rows_linked(), 0);
    shard.drop_storage(vec![StorageId(101)]).await.expect("a drop");
    until("the removal", async || segments(path).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saved_graph_stays_until_a_rebuild() {
    let directory = tempfile::tempdir().expect("a directory");
    let (graph, t, mut model) =
        (Arc::new(vectors(100, VectorMetric::L2)), with_lists(), Model::new());
    let shard = open(directory.path(), StorageKind::Disk);
    load(&shard, &graph, &mut model, 0..2_500).await;
    ready(&shard, &graph).await;
    shard.shutdown().await.expect("an end");
    drop(shard);
    // The shard must learn the definition from the request, as the file's header names hnsw.
    let (file, hidden) =
        (directory.path().join("vectors/100-101.vectors"), directory.path().join("vectors/hidden"));
    std::fs::rename(&file, &hidden).expect("hidden");
    let shard = open(directory.path(), StorageKind::Disk);
    std::fs::rename(&hidden, &file).expect("restored");
    ready(&shard, &t).await;
    assert_ne!(strategy(&shard, &t, &model).await, "lists");
    assert_eq!(shard.core.vectors.rows_linked(), 0);
    shard.rebuild_vector_index(StorageId(101)).await.expect("a rebuild");
    until("the lists", async || strategy(&shard, &t, &model).await == "lists").await;
}
