//! Tests backups: copying a shard at one log position during writes, and restoring a new shard from
//! the copy.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use cortex_shard_api::{
    client::{RequestContext, ShardClient},
    ids::{NodeId, Term},
    replica::{BACKUP, CopyStart, LogAnswer, LogRequest, PageRequest},
};

use super::{insert, int_row, open, rows, table, write};
use crate::{PARTS, Shard, ShardConfig, StorageKind, restore_shard};

type Pages = VecDeque<(u8, Vec<(bytes::Bytes, bytes::Bytes)>)>;

pub(super) async fn read(shard: &Shard, start: &CopyStart) -> Pages {
    let mut pages = VecDeque::new();
    for part in 1..=PARTS {
        let mut next = Some(bytes::Bytes::new());
        while let Some(start_key) = next {
            let request = PageRequest { copy: start.copy, part, start: start_key };
            let page = shard.read_page(request).await.expect("a page");
            pages.push_back((part, page.entries));
            next = page.next;
        }
    }
    pages
}

/// Returns the request of a follower that has all of a shard's log.
fn question(follower: &Shard, term: Term) -> LogRequest {
    let (request, _) = crate::replica::follow::request(&follower.core, NodeId(9), Duration::ZERO);
    // Unrelated shards share term numbers, so the term of the last entry is left out.
    LogRequest { term, last_term: Term(0), ..request }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_shard_and_the_copied_one_do_not_follow_each_other() {
    let (one, other) = (tempfile::tempdir(), tempfile::tempdir());
    let (one, other) = (one.expect("a directory"), other.expect("a directory"));
    let original = open(one.path(), StorageKind::Disk);
    let table = Arc::new(table(20_000));
    let add = async |shard: &Shard, ids: std::ops::Range<i32>| {
        let rows = ids.map(|id| int_row(id, id)).collect();
        write(shard, RequestContext::default(), &table, insert(rows)).await.expect("written");
    };
    add(&original, 0..100).await;
    let as_copied = question(&original, original.term());
    let start = original.begin_copy(BACKUP).await.expect("a state");
    // It is no follower, and needs no log.
    original.keep_followers(&[]);
    assert!(original.replica_status().await.expect("a status").followers.is_empty());
    add(&original, 100..110).await;
    let mut pages = read(&original, &start).await;
    let again = PageRequest { copy: start.copy, part: 1, start: bytes::Bytes::new() };
    assert!(original.read_page(again).await.is_err(), "what is read is let go");

    let config = ShardConfig::new(original.id(), other.path().join("shard"));
    let mut next_page = |part| Ok(pages.pop_front_if(|(of, _)| *of == part).map(|(_, it)| it));
    restore_shard(&config, &start, &mut next_page).expect("restored");
    let (restored, _) = Shard::open_follower(config).expect("opens");
    restored.lead(Term(restored.term().0 + 1)).await.expect("leads");
    restored.settle().await.expect("says so in its log");
    assert_eq!(rows(&restored, RequestContext::default(), &table).await.len(), 100);
    assert_eq!(rows(&original, RequestContext::default(), &table).await.len(), 110);

    let ask = async |leader: &Shard, question: LogRequest| {
        matches!(leader.read_log(question).await, Ok(LogAnswer::Apart))
    };
    assert!(ask(&restored, as_copied).await, "a follower that had what was copied");
    assert!(ask(&restored, question(&original, restored.term())).await, "one that has more");
    assert!(
        ask(&original, question(&restored, original.term())).await,
        "one of the restored shard"
    );
    add(&restored, 100..101).await;
    assert!(ask(&original, question(&restored, original.term())).await, "that has more, too");
}
