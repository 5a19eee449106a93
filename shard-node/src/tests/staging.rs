//! Tests large transactions whose rows are logged before their commit. `validate` stages them.

use std::{ops::Range, sync::Arc, time::Duration};

use cortex_shard_api::{
    LogIndex, ShardError, TableDescriptor, TxnId,
    client::{RequestContext, ShardClient, WriteOp},
    ids::{NodeId, Term},
};

use super::{
    crash_replica::{CrashReplica, Disks, dump},
    get, in_txn, index, insert, int_row, key_of, open, table, write,
};
use crate::{
    Shard, StorageKind,
    replica::{clock::Clock, follow::step},
    storage::Keyspace,
    txn::staging::stages::Stages,
};

pub(super) type Outcome<T = ()> = Result<T, ShardError>;

pub(super) const N_ROWS: i32 = 3_000;

pub(super) fn indexed() -> Arc<TableDescriptor> {
    Arc::new(TableDescriptor { indexes: vec![index(11, 1, true)], ..table(10) })
}

pub(super) fn rows_of(ids: Range<i32>) -> WriteOp {
    insert(ids.map(|id| int_row(id, id)).collect())
}

fn has_stage(shard: &Shard) -> bool {
    Stages::load(&*shard.core.published.load().snapshot).expect("a read").any_open()
}

/// Transaction `n` inserts the `n`th range of IDs.
pub(super) async fn stage(shard: &Shard, n: i32) -> Outcome<TxnId> {
    write(shard, in_txn(n as u64, 1), &indexed(), rows_of(n * N_ROWS..(n + 1) * N_ROWS)).await?;
    shard.validate(TxnId(n as u64)).await?;
    assert!(has_stage(shard));
    Ok(TxnId(n as u64))
}

pub(super) fn count(shard: &Shard) -> i32 {
    dump(shard).0.keys().filter(|it| it.0 == Keyspace::Rows as u8).count() as i32
}

async fn await_discard(shard: &Shard) {
    let mut applied = shard.core.applied.subscribe();
    applied.wait_for(|_| !has_stage(shard)).await.expect("the shard is open");
}

pub(super) async fn catch_up(follower: &CrashReplica, leader: &Shard) -> Outcome {
    while follower.shard.core.progress() != leader.core.progress() {
        assert!(step(&follower.shard, follower.node, leader, Duration::ZERO).await?);
    }
    assert!(dump(&follower.shard) == dump(leader));
    Ok(())
}

pub(super) async fn pair() -> Outcome<[CrashReplica; 2]> {
    let replicas = [1, 2].map(|node| CrashReplica::new(NodeId(node), Clock::default()));
    replicas[0].shard.lead(Term(2)).await?;
    Ok(replicas)
}

#[tokio::test]
async fn commit_links_files_and_gives_their_rows_its_version() -> Outcome {
    let (directory, t) = (tempfile::tempdir().expect("a directory"), indexed());
    let mut shard = open(directory.path(), StorageKind::Disk);
    let (first, second) = tokio::try_join!(stage(&shard, 1), stage(&shard, 2))?;
    write(&shard, RequestContext::default(), &t, rows_of(0..1)).await?;
    assert_eq!(count(&shard), 1);
    // Without its chunks, a commit can succeed only by linking.
    let before = shard.core.log.last_index();
    shard.core.log.purge_to(before).expect("a purge");
    let commits = [shard.commit(second).await?, shard.commit(first).await?];
    assert_eq!(commits, [1, 2].map(|n| LogIndex(before.0 + n)));
    let version = async |shard: &Shard, id| {
        get(shard, RequestContext::default(), &t, id).await.map(|row| row.version)
    };
    for _ in 0..2 {
        assert_eq!(count(&shard), 2 * N_ROWS + 1);
        assert_eq!(version(&shard, N_ROWS).await, Some(commits[1]));
        assert_eq!(version(&shard, 2 * N_ROWS).await, Some(commits[0]));
        crate::release_shard(shard).await?;
        shard = open(directory.path(), StorageKind::Disk);
    }
    Ok(())
}

#[tokio::test]
pub(super) async fn staged_delete_covers_rows_that_are_only_in_memory() -> Outcome {
    let (directory, t) = (tempfile::tempdir().expect("a directory"), indexed());
    let (shard, mut rows) = (open(directory.path(), StorageKind::Disk), Vec::new());
    for first in (0..N_ROWS).step_by(500) {
        write(&shard, in_txn(1, 1), &t, rows_of(first..first + 500)).await?;
        let version = shard.commit(TxnId(1)).await?;
        rows.extend((first..first + 500).map(|id| (key_of(&t, id), version)));
    }
    write(&shard, in_txn(2, 1), &t, WriteOp::Delete { rows }).await?;
    shard.validate(TxnId(2)).await?;
    assert!(has_stage(&shard));
    shard.commit(TxnId(2)).await?;
    assert_eq!(count(&shard), 0);
    Ok(())
}

#[tokio::test]
async fn checkpoints_and_crashes_keep_the_chunks_of_a_stage() -> Outcome {
    let [mut leader, mut follower] = pair().await?;
    let txn = stage(&leader.shard, 1).await?;
    for seed in 0..2 {
        catch_up(&follower, &leader.shard).await?;
        follower.shard.core.followers.retain_after(leader.shard.core.progress().applied);
        follower.shard.checkpoint().await?;
        follower.lose_power(seed);
        follower.open();
    }
    leader.shard.core.followers.reset();
    leader.shard.checkpoint().await?;
    leader.shard.commit(txn).await?;
    catch_up(&follower, &leader.shard).await?;
    leader.lose_power(0);
    leader.open();
    leader.shard.lead(Term(3)).await?;
    assert_eq!(count(&leader.shard), N_ROWS);
    Ok(())
}

#[tokio::test]
async fn rollback_and_new_leader_discard_a_stage() -> Outcome {
    let [leader, follower] = pair().await?;
    let txn = stage(&leader.shard, 1).await?;
    catch_up(&follower, &leader.shard).await?;
    leader.shard.rollback(txn).await?;
    leader.shard.core.followers.reset();
    follower.shard.lead(Term(3)).await?;
    for shard in [&leader.shard, &follower.shard] {
        await_discard(shard).await;
        shard.checkpoint().await?;
        assert!(shard.core.log.first_index() > shard.core.log.last_index());
        assert_eq!(count(shard), 0);
    }
    Ok(())
}

#[tokio::test]
async fn write_after_a_stage_is_committed_too() -> Outcome {
    let [leader, follower] = pair().await?;
    let txn = stage(&leader.shard, 1).await?;
    write(&leader.shard, in_txn(1, 2), &indexed(), rows_of(0..1)).await?;
    leader.shard.commit(txn).await?;
    await_discard(&leader.shard).await;
    assert_eq!(count(&leader.shard), N_ROWS + 1);
    catch_up(&follower, &leader.shard).await
}

#[tokio::test]
async fn replica_that_is_copied_during_a_stage_can_commit_it() -> Outcome {
    let [leader, mut follower] = pair().await?;
    let (leader, txn) = (&*leader.shard, stage(&leader.shard, 1).await?);
    write(leader, RequestContext::default(), &indexed(), rows_of(0..1)).await?;
    leader.checkpoint().await?;
    follower.replace(Disks::copy(follower.node, leader).await?).await;
    leader.commit(txn).await?;
    assert_eq!(count(leader), N_ROWS + 1);
    catch_up(&follower, leader).await
}

#[tokio::test]
async fn nothing_is_staged_beside_the_previous_release() -> Outcome {
    let [leader, follower] = pair().await?;
    leader.shard.set_cluster_version(13);
    write(&leader.shard, RequestContext::default(), &indexed(), rows_of(0..N_ROWS)).await?;
    let entries = leader.shard.core.log.replay(LogIndex(1)..LogIndex(u64::MAX));
    assert_eq!(entries.map(|it| it.expect("an entry").payload[1]).max(), Some(3));
    assert_eq!(count(&leader.shard), N_ROWS);
    catch_up(&follower, &leader.shard).await
}
