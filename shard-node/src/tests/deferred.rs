//! Foreign keys that are checked before the commit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use cortex_shard_api::{
    LogIndex, Oid, ShardError, TableDescriptor, TxnId,
    client::{
        CheckDeferredRequest, GetRequest, RequestContext, ShardClient, WriteOp, WriteOutcome,
        WriteRequest,
    },
    descriptor::{ForeignKeyDescriptor, ReferentialAction},
};

use super::{get, in_txn, insert, int_row, key_of, request, rows, table};
use crate::{Shard, ShardConfig, StorageKind};

const PARENT: Oid = Oid(100);
const CHILD: Oid = Oid(200);
const KEY: Oid = Oid(300);

/// `child.v` refers to `parent.id`.
struct Family {
    shard: Arc<Shard>,
    parent: Arc<TableDescriptor>,
    child: Arc<TableDescriptor>,
    next: AtomicU64,
    _directory: tempfile::TempDir,
}

impl Family {
    fn new(write_set_bytes: usize) -> Family {
        Family::with(write_set_bytes, true)
    }

    fn with(write_set_bytes: usize, is_indexed: bool) -> Family {
        let directory = tempfile::tempdir().expect("a directory");
        let id = cortex_shard_api::ShardId(1);
        let config = ShardConfig {
            storage: StorageKind::Memory,
            write_set_bytes,
            ..ShardConfig::new(id, directory.path())
        };
        let (mut parent, mut child) = (table(PARENT.0), table(CHILD.0));
        parent.referenced_by = vec![CHILD];
        if is_indexed {
            child.indexes = vec![super::index(201, 1, false)];
        }
        child.foreign_keys = vec![ForeignKeyDescriptor {
            oid: KEY,
            name: "t200_v_fkey".into(),
            columns: vec![1],
            parent: PARENT,
            parent_columns: vec![0],
            on_delete: ReferentialAction::NoAction,
            on_update: ReferentialAction::NoAction,
            set_default: Vec::new(),
            match_full: false,
            delete_sets: Vec::new(),
            part_of: None,
        }];
        Family {
            shard: Shard::open(config).expect("the shard opens").0,
            parent: Arc::new(parent),
            child: Arc::new(child),
            next: AtomicU64::new(1),
            _directory: directory,
        }
    }

    fn begin(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    async fn write(
        &self,
        context: RequestContext,
        table: &Arc<TableDescriptor>,
        op: WriteOp,
        waits: bool,
    ) -> Result<(), ShardError> {
        let request = WriteRequest {
            related: Arc::new([self.parent.clone(), self.child.clone()]),
            deferred: if waits { Arc::new([KEY]) } else { Arc::default() },
            ..request(context, table, op)
        };
        match self.shard.write(request).await? {
            WriteOutcome::Done { .. } => Ok(()),
            _ => panic!("no row is written by two"),
        }
    }

    async fn parent(&self, id: i32) {
        let row = insert(vec![int_row(id, 0)]);
        let written = self.write(RequestContext::default(), &self.parent, row, false).await;
        written.expect("a parent");
    }

    fn delete(&self, table: &TableDescriptor, id: i32) -> WriteOp {
        WriteOp::DeleteByKey { key: key_of(table, id), predicate: None, parameters: Arc::new([]) }
    }

    async fn check(&self, txn: u64, mark: u32) -> Result<Vec<Oid>, ShardError> {
        let request = CheckDeferredRequest {
            context: in_txn(txn, mark),
            tables: Arc::new([self.parent.clone(), self.child.clone()]),
            constraints: None,
        };
        self.shard.check_deferred(request).await
    }

    async fn waiting(&self, txn: u64) -> Vec<Oid> {
        let request = CheckDeferredRequest {
            context: in_txn(txn, 99),
            tables: Arc::new([]),
            constraints: Some(Vec::new()),
        };
        self.shard.check_deferred(request).await.expect("nothing is checked")
    }

    /// As a gateway does it.
    async fn commit(&self, txn: u64) -> Result<LogIndex, ShardError> {
        let checked = self.check(txn, 50).await;
        if let Err(error) = checked {
            self.shard.rollback(TxnId(txn)).await.expect("rolled back");
            return Err(error);
        }
        self.shard.commit(TxnId(txn)).await
    }

    /// Children without a parent, of children with the same number as their parent.
    async fn orphans(&self, n: i32) -> Vec<i32> {
        let mut orphans = Vec::new();
        for id in 0..n {
            let child = get(&self.shard, RequestContext::default(), &self.child, id).await;
            let parent = get(&self.shard, RequestContext::default(), &self.parent, id).await;
            orphans.extend((child.is_some() && parent.is_none()).then_some(id));
        }
        orphans
    }
}

fn is_violation<T: std::fmt::Debug>(result: &Result<T, ShardError>, side: &str) -> bool {
    matches!(result, Err(ShardError::ForeignKeyViolation { message, .. }) if message.starts_with(side))
}

#[tokio::test]
async fn deferred_constraints_hold_or_nothing_commits() {
    let family = Family::new(usize::MAX);
    let (parent, child) = (&family.parent, &family.child);
    let txn = family.begin();
    family.write(in_txn(txn, 1), child, insert(vec![int_row(10, 5)]), true).await.expect("waits");
    assert_eq!(family.waiting(txn).await, [CHILD]);
    let missing = family.check(txn, 2).await;
    assert!(is_violation(&missing, "insert or update"), "{missing:?}");
    // A check that is rolled back does not count.
    family.write(in_txn(txn, 3), parent, insert(vec![int_row(5, 0)]), true).await.expect("parent");
    assert!(family.check(txn, 4).await.expect("all are there").is_empty());
    family.shard.rollback_to(TxnId(txn), 3).await.expect("undone");
    assert_eq!(family.waiting(txn).await, [CHILD]);
    let missing = family.commit(txn).await;
    assert!(is_violation(&missing, "insert or update"), "{missing:?}");

    // A caller that forgets the check does not get its commit.
    let txn = family.begin();
    family.write(in_txn(txn, 1), child, insert(vec![int_row(10, 5)]), true).await.expect("waits");
    let forgotten = family.shard.commit(TxnId(txn)).await;
    assert!(matches!(forgotten, Err(ShardError::Internal { .. })), "{forgotten:?}");
    assert!(rows(&family.shard, RequestContext::default(), child).await.is_empty());

    // A rolled-back change has no pending check.
    let txn = family.begin();
    family.write(in_txn(txn, 1), child, insert(vec![int_row(10, 5)]), true).await.expect("waits");
    family.shard.rollback_to(TxnId(txn), 1).await.expect("undone");
    assert!(family.waiting(txn).await.is_empty());
    family.shard.commit(TxnId(txn)).await.expect("nothing waits");
    assert!(family.shard.core.locks.is_idle());
}

#[tokio::test]
async fn deleted_parents_must_have_no_children_at_commit() {
    let family = Family::new(usize::MAX);
    let (parent, child) = (&family.parent, &family.child);
    family.parent(1).await;
    let auto = RequestContext::default;
    family.write(auto(), child, insert(vec![int_row(10, 1)]), false).await.expect("a child");

    let txn = family.begin();
    family.write(in_txn(txn, 1), parent, family.delete(parent, 1), true).await.expect("waits");
    assert_eq!(family.waiting(txn).await, [PARENT]);
    let left = family.commit(txn).await;
    assert!(is_violation(&left, "update or delete"), "{left:?}");

    let txn = family.begin();
    family.write(in_txn(txn, 1), parent, family.delete(parent, 1), true).await.expect("waits");
    family.write(in_txn(txn, 2), parent, insert(vec![int_row(1, 7)]), true).await.expect("again");
    family.commit(txn).await.expect("the parent is there again");

    // A parent and a child of the same transaction, of which only the parent goes.
    let txn = family.begin();
    family.write(in_txn(txn, 1), parent, insert(vec![int_row(2, 0)]), false).await.expect("new");
    family.write(in_txn(txn, 2), child, insert(vec![int_row(11, 2)]), false).await.expect("new");
    family.write(in_txn(txn, 3), parent, family.delete(parent, 2), true).await.expect("waits");
    let left = family.commit(txn).await;
    assert!(is_violation(&left, "insert or update"), "{left:?}");

    let txn = family.begin();
    family.write(in_txn(txn, 1), parent, family.delete(parent, 1), true).await.expect("waits");
    family.write(in_txn(txn, 2), child, family.delete(child, 10), true).await.expect("goes, too");
    family.commit(txn).await.expect("nobody is left");
    assert!(family.shard.core.locks.is_idle());
}

/// More keys than are looked for at once, of a write set that has gone to disk; with and without an
/// index to the children.
#[tokio::test]
async fn large_transactions_are_checked_to_their_last_row() {
    for is_indexed in [true, false] {
        check_large(&Family::with(200 << 10, is_indexed)).await;
    }
}

async fn check_large(family: &Family) {
    const ROWS: i32 = 7_000;
    let (parent, child) = (&family.parent, &family.child);
    for is_complete in [false, true] {
        let txn = family.begin();
        let ids: Vec<i32> = (0..ROWS).collect();
        for (n, ids) in ids.chunks(1_000).enumerate() {
            let children = ids.iter().map(|id| int_row(*id, *id)).collect();
            let context = in_txn(txn, n as u32 + 1);
            family.write(context, child, insert(children), true).await.expect("children");
        }
        let parents = ids.iter().filter(|id| is_complete || **id != ROWS - 1);
        let parents = insert(parents.map(|id| int_row(*id, 0)).collect());
        family.write(in_txn(txn, 20), parent, parents, true).await.expect("parents");
        let committed = family.commit(txn).await;
        assert_eq!(committed.is_ok(), is_complete, "{committed:?}");
    }
    // All parents go, and all children but the last.
    let txn = family.begin();
    for (mark, table, n) in [(1, parent, ROWS), (2, child, ROWS - 1)] {
        let keys = (0..n).map(|id| key_of(table, id)).collect();
        let stored = GetRequest { context: in_txn(txn, mark), table: table.clone(), keys };
        let stored = family.shard.get(stored).await.expect("a read");
        let rows = stored.into_iter().flatten().map(|row| (row.key, row.version)).collect();
        let deleted = family.write(in_txn(txn, mark), table, WriteOp::Delete { rows }, true).await;
        deleted.expect("deleted");
    }
    let left = family.commit(txn).await;
    assert!(is_violation(&left, "update or delete"), "{left:?}");
}

/// Each parent was once found by reading half a block of what had gone to disk: 300,000 rows took
/// minutes, in which nothing else told that the server was alive.
#[tokio::test]
async fn a_commit_takes_no_much_longer_when_its_rows_have_gone_to_disk() {
    const ROWS: i32 = 20_000;
    let mut times = Vec::new();
    for write_set_bytes in [usize::MAX, 1 << 20] {
        let family = Family::new(write_set_bytes);
        let txn = family.begin();
        for (mark, table) in [(1, &family.child), (2, &family.parent)] {
            // Neither in the order of the keys nor all at once.
            for ids in 0..10 {
                let ids = (0..ROWS).map(|n| n * 7 % ROWS).filter(|id| id % 10 == ids);
                let rows = insert(ids.map(|id| int_row(id, id)).collect());
                family.write(in_txn(txn, mark), table, rows, true).await.expect("rows");
            }
        }
        let begun = Instant::now();
        family.commit(txn).await.expect("all have their parents");
        times.push(begun.elapsed());
    }
    // A busy machine can delay either commit by two seconds.
    assert!(times[1] < 5 * times[0] + Duration::from_secs(2), "{times:?}");
}

/// One deletes the parent while another one commits its child, some thousand times and with each side checked at once or later.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn parent_delete_and_child_insert_do_not_both_commit() {
    const PAIRS: i32 = 16;
    const ROUNDS: i32 = 250;
    let family = Arc::new(Family::new(usize::MAX));
    let pauses = |n: i32| async move {
        for _ in 0..n {
            tokio::task::yield_now().await;
        }
    };
    let mut pairs = Vec::new();
    for pair in 0..PAIRS {
        let family = family.clone();
        pairs.push(tokio::spawn(async move {
            let mut outcomes = [0, 0];
            for round in 0..ROUNDS {
                let id = pair * ROUNDS + round;
                family.parent(id).await;
                let run = |is_child: bool| {
                    let family = family.clone();
                    tokio::spawn(async move {
                        let waits = round & (1 + i32::from(is_child)) != 0;
                        let table = if is_child { &family.child } else { &family.parent };
                        let op = if is_child {
                            insert(vec![int_row(id, id)])
                        } else {
                            family.delete(table, id)
                        };
                        let txn = family.begin();
                        pauses(if is_child { round % 7 } else { round % 5 }).await;
                        let written = family.write(in_txn(txn, 1), table, op, waits).await;
                        pauses(round % 3).await;
                        match written {
                            Ok(()) => family.commit(txn).await,
                            Err(error) => {
                                family.shard.rollback(TxnId(txn)).await.expect("rolled back");
                                Err(error)
                            }
                        }
                    })
                };
                let (deleted, inserted) = tokio::join!(run(false), run(true));
                match (deleted.expect("a task"), inserted.expect("a task")) {
                    (Ok(_), Err(ShardError::ForeignKeyViolation { .. })) => outcomes[0] += 1,
                    (Err(ShardError::ForeignKeyViolation { .. }), Ok(_)) => outcomes[1] += 1,
                    other => panic!("round {round}: {other:?}"),
                }
            }
            outcomes
        }));
    }
    let mut all = [0, 0];
    for pair in pairs {
        let [deleted, inserted] = pair.await.expect("no orphan");
        all = [all[0] + deleted, all[1] + inserted];
    }
    assert!(all.iter().all(|n| *n > 0), "they never met: {all:?}");
    let orphans = family.orphans(PAIRS * ROUNDS).await;
    assert!(orphans.is_empty(), "{orphans:?}");
    assert!(family.shard.core.locks.is_idle());
}
