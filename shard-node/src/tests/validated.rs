//! Tests that planned operations do not reject a transaction between its validation and its commit.

use std::{pin::pin, sync::Arc, time::Duration};

use cortex_shard_api::{
    MoveId, Oid, ShardError, TxnId,
    client::{RequestContext, ShardClient},
    descriptor::Fence,
    moves::{HoldRanges, TableRanges},
};
use futures::{future::maybe_done, poll};

use super::{in_txn, insert, int_row, key_of, open, table, write};
use crate::{Shard, StorageKind};

type Outcome = Result<(), ShardError>;

const LONG: Duration = Duration::from_secs(30);
const FENCE: Fence = Fence::Shape { table: Oid(100), version: 2 };

/// Starts an operation while transaction 1 is validated and transaction 2 is not.
async fn spares_only_the_validated(operation: impl AsyncFn(&Shard) -> Outcome) -> Outcome {
    let directory = tempfile::tempdir().expect("a directory");
    let (shard, t) = (open(directory.path(), StorageKind::Memory), Arc::new(table(100)));
    for id in [1, 2] {
        write(&shard, in_txn(id as u64, 1), &t, insert(vec![int_row(id, 0)])).await?;
    }
    shard.validate(TxnId(1)).await?;
    let mut operation = pin!(maybe_done(operation(&shard)));
    assert!(poll!(&mut operation).is_pending());
    let (late, committed, ()) =
        tokio::join!(shard.validate(TxnId(2)), shard.commit(TxnId(1)), &mut operation);
    committed?;
    assert!(late.is_err_and(|error| error.is_retryable()));
    operation.take_output().expect("the operation has ended")
}

#[tokio::test]
async fn pause_waits_for_a_validated_commit() -> Outcome {
    spares_only_the_validated(async |shard| shard.pause_writes(LONG).await.map(drop)).await
}

#[tokio::test]
async fn fence_waits_for_a_validated_commit() -> Outcome {
    let context = RequestContext::default();
    spares_only_the_validated(async |shard| shard.fence(&context, vec![FENCE]).await.map(drop))
        .await
}

#[tokio::test]
async fn schema_change_waits_for_a_validated_commit() -> Outcome {
    spares_only_the_validated(async |shard| {
        shard.fence(&in_txn(3, 1), vec![FENCE]).await?;
        shard.commit(TxnId(3)).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn hold_waits_for_a_validated_commit_after_its_grace() -> Outcome {
    spares_only_the_validated(async |shard| {
        let table = Arc::new(table(100));
        let ranges = vec![(key_of(&table, 0), key_of(&table, 9))];
        let tables = vec![TableRanges { table, ranges }];
        let hold = HoldRanges { id: MoveId(1), tables, grace: Duration::ZERO, limit: LONG };
        shard.hold_ranges(hold).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn shutdown_waits_for_a_validated_commit() -> Outcome {
    spares_only_the_validated(async |shard| {
        shard.finish_commits().await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn pause_proceeds_if_the_commit_never_arrives() -> Outcome {
    let directory = tempfile::tempdir().expect("a directory");
    let (shard, t) = (open(directory.path(), StorageKind::Memory), Arc::new(table(100)));
    write(&shard, in_txn(1, 1), &t, insert(vec![int_row(1, 0)])).await?;
    shard.validate(TxnId(1)).await?;
    shard.pause_writes(LONG).await?;
    assert!(shard.validate(TxnId(1)).await.is_err());
    Ok(())
}

#[tokio::test]
async fn resolved_outcome_is_final_and_survives_a_restart() -> Outcome {
    let directory = tempfile::tempdir().expect("a directory");
    let (shard, t) = (open(directory.path(), StorageKind::Disk), Arc::new(table(100)));
    // The requests of transaction 2 arrive late.
    assert!(!shard.resolve_commit(TxnId(2)).await?);
    for id in [1, 2] {
        write(&shard, in_txn(id, 1), &t, insert(vec![int_row(id as i32, 0)])).await?;
        shard.mark_commit(TxnId(id)).await?;
        assert_eq!(shard.validate(TxnId(id)).await.is_ok(), id == 1);
        assert_eq!(shard.commit(TxnId(id)).await.is_ok(), id == 1);
    }
    drop(shard);
    let shard = open(directory.path(), StorageKind::Disk);
    assert!(shard.resolve_commit(TxnId(1)).await? && !shard.resolve_commit(TxnId(2)).await?);
    Ok(())
}
