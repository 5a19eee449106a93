//! Tests that the outcome of a commit with a receipt is final.

use std::sync::Arc;

use cortex_shard_api::{
    ShardError,
    client::{RequestContext, ShardClient},
    commits::{
        Receipt,
        Resolution::{Aborted, Committed, Forgotten},
    },
};

use super::{insert, int_row, open, table, write};
use crate::{Shard, StorageKind};

async fn commit(shard: &Shard, receipt: Receipt) -> Result<u64, ShardError> {
    let context = RequestContext { receipt: Some(receipt), ..RequestContext::default() };
    let row = int_row((100 * receipt.slot + receipt.serial) as i32, 0);
    write(shard, context, &Arc::new(table(100)), insert(vec![row])).await
}

#[tokio::test]
async fn aborted_receipt_rejects_a_late_commit_after_a_restart() -> Result<(), ShardError> {
    let directory = tempfile::tempdir().expect("a directory");
    let [late, next] = [1, 2].map(|serial| Receipt { slot: 1, serial });
    let shard = open(directory.path(), StorageKind::Disk);
    assert!(matches!(shard.resolve_receipt(late).await?, Aborted));
    assert!(commit(&shard, late).await.is_err());
    commit(&shard, next).await?;
    drop(shard);
    let shard = open(directory.path(), StorageKind::Disk);
    assert!(commit(&shard, late).await.is_err());
    assert!(matches!(shard.resolve_receipt(next).await?, Committed(Some(_))));
    Ok(())
}

#[tokio::test]
async fn evicted_receipt_is_not_reported_as_aborted() -> Result<(), ShardError> {
    let directory = tempfile::tempdir().expect("a directory");
    let (shard, first) =
        (open(directory.path(), StorageKind::Memory), |slot| Receipt { slot, serial: 1 });
    for slot in 1..=20 {
        commit(&shard, first(slot)).await?;
    }
    assert!(matches!(shard.resolve_receipt(first(1)).await?, Forgotten));
    assert!(matches!(shard.resolve_receipt(first(20)).await?, Committed(_)));
    assert!(matches!(shard.resolve_receipt(first(21)).await?, Aborted));
    Ok(())
}
