//! Tests the logging and reading of the row changes of published tables.

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{
    Datum, Oid, ShardError, TableDescriptor, TxnId,
    changes::{ChangeCursor, ChangeKind, Record, Relation, RowChanges, RowChangesRequest},
    client::{RequestContext, RowUpdate, ShardClient, WriteOp},
    hybrid_clock,
    ids::Term,
    isolation::RecentState,
    log_holds::{LogChange, LogHold},
    published::{Actions, IdentityKind, Membership, Published, Refusal},
};

use super::{
    get, in_txn, int_row, key_of,
    staging::{N_ROWS, Outcome, catch_up, count, indexed, pair, rows_of},
    write,
};
use crate::{
    Shard,
    storage::{KeyRange, Keyspace},
};

/// The kind of a change, with the old and the new key.
type Change = (ChangeKind, Option<i32>, Option<i32>);

fn published(delete_refusal: Option<Refusal>) -> Arc<TableDescriptor> {
    let actions = Actions { insert: true, update: true, delete: true, truncate: true };
    let published = Published {
        database: Oid(5),
        identity: IdentityKind::Default,
        key: vec![0],
        generation: 0,
        restarts_identity: false,
        publications: vec![Membership { name: "p".into(), actions, columns: None, filter: None }],
        update_refusal: None,
        delete_refusal,
        sync_key: Vec::new(),
    };
    Arc::new(TableDescriptor { published: Some(Arc::new(published)), ..(*indexed()).clone() })
}

fn hold() -> LogHold {
    LogHold { name: "h".to_owned(), bytes_max: u64::MAX, ..LogHold::default() }
}

fn inserts(ids: impl IntoIterator<Item = i32>) -> Vec<Change> {
    ids.into_iter().map(|id| (ChangeKind::Insert, None, Some(id))).collect()
}

/// Reads all transactions after a cursor, and advances it.
async fn read(shard: &Shard, cursor: &mut ChangeCursor) -> Outcome<Vec<Vec<Change>>> {
    let mut transactions: Vec<(u64, Relation, Vec<u8>)> = Vec::new();
    let mut has_more = true;
    while has_more {
        let request = RowChangesRequest {
            hold: hold().name,
            after: *cursor,
            pass: None,
            wait: Duration::ZERO,
        };
        let RowChanges::Found(found) = shard.read_row_changes(request).await? else {
            panic!("the position is lost: {cursor:?}");
        };
        for piece in found.pieces {
            if transactions.last().is_none_or(|it| it.0 != piece.end) {
                let stored = found.relations.iter().find(|it| it.0 == piece.relations[0]);
                let relation = ciborium::from_reader(&stored.expect("a definition").1[..]);
                transactions.push((piece.end, relation.expect("CBOR"), Vec::new()));
            }
            transactions.last_mut().expect("a transaction").2.extend_from_slice(&piece.records);
        }
        (*cursor, has_more) = (found.next, found.has_more);
    }
    let id = |row: &[Datum]| if let [Datum::Int4(id), ..] = row { Some(*id) } else { None };
    let decode = |(_, relation, records): &(u64, Relation, Vec<u8>)| {
        let mut rest = &records[..];
        let changes = std::iter::from_fn(|| Record::take(&mut rest)).map(|record| {
            let change = record.decode(relation).expect("a record");
            (change.kind, change.old.as_deref().and_then(id), id(&change.new))
        });
        let changes = Vec::from_iter(changes);
        assert!(rest.is_empty());
        changes
    };
    Ok(transactions.iter().map(decode).collect())
}

#[tokio::test]
async fn changes_of_any_size_are_read_in_execution_order_without_the_undone() -> Outcome {
    // One batch, chunks, and a stage.
    for n_rows in [3, 150, N_ROWS] {
        let ([leader, follower], t) = (pair().await?, published(None));
        let (shard, mut cursor) = (&*leader.shard, ChangeCursor::default());
        shard.change_log(LogChange::Create(hold())).await?;
        write(shard, in_txn(1, 1), &t, rows_of(n_rows..2 * n_rows)).await?;
        write(shard, in_txn(1, 2), &t, rows_of(2 * n_rows..3 * n_rows)).await?;
        shard.rollback_to(TxnId(1), 2).await?;
        write(shard, in_txn(1, 3), &t, rows_of(0..n_rows)).await?;
        shard.commit(TxnId(1)).await?;
        let expected = inserts((n_rows..2 * n_rows).chain(0..n_rows));
        assert_eq!(read(shard, &mut cursor).await?, [expected]);
        assert_eq!((read(shard, &mut cursor).await?.len(), count(shard)), (0, 2 * n_rows));
        catch_up(&follower, shard).await?;
    }
    Ok(())
}

#[tokio::test]
async fn cursor_holds_the_chunks_of_an_open_stage() -> Outcome {
    let ([leader, follower], t) = (pair().await?, published(None));
    let (shard, mut cursor) = (&*leader.shard, ChangeCursor::default());
    shard.change_log(LogChange::Create(hold())).await?;
    write(shard, in_txn(1, 1), &t, rows_of(1..N_ROWS)).await?;
    shard.validate(TxnId(1)).await?;
    write(shard, RequestContext::default(), &t, rows_of(0..1)).await?;
    assert_eq!(read(shard, &mut cursor).await?, [inserts(0..1)]);
    shard.commit(TxnId(1)).await?;
    shard.change_log(LogChange::Advance(LogHold { after: cursor.held, ..hold() })).await?;
    catch_up(&follower, shard).await?;

    let shard = &*follower.shard;
    shard.lead(Term(3)).await?;
    shard.core.followers.retain_after(shard.core.progress().applied);
    shard.checkpoint().await?;
    write(shard, RequestContext::default(), &t, rows_of(N_ROWS..N_ROWS + 1)).await?;
    assert_eq!(read(shard, &mut cursor).await?, [inserts(1..N_ROWS), inserts([N_ROWS])]);
    Ok(())
}

#[tokio::test]
async fn row_whose_key_an_earlier_row_takes_is_deleted_first() -> Outcome {
    let ([leader, _], t) = (pair().await?, published(None));
    let (shard, mut cursor) = (&*leader.shard, ChangeCursor::default());
    shard.change_log(LogChange::Create(hold())).await?;
    write(shard, RequestContext::default(), &t, rows_of(1..3)).await?;
    let seen = get(shard, RequestContext::default(), &t, 1).await.expect("a row").version;
    let rows = [1, 2].map(|id| RowUpdate { key: key_of(&t, id), seen, row: int_row(id + 1, id) });
    let shift = WriteOp::Update { rows: rows.into(), assigned: vec![0] };
    write(shard, RequestContext::default(), &t, shift).await?;
    let expected = [
        (ChangeKind::Delete, Some(2), None),
        (ChangeKind::Update, Some(1), Some(2)),
        (ChangeKind::Update, Some(2), Some(3)),
    ];
    assert_eq!(read(shard, &mut cursor).await?[1], expected);

    let (key, t) = (key_of(&t, 2), published(Some(Refusal::NoIdentity)));
    let delete = WriteOp::DeleteByKey { key, predicate: None, parameters: Default::default() };
    let refused = write(shard, RequestContext::default(), &t, delete).await;
    assert!(matches!(refused, Err(ShardError::Unidentified { is_delete: true, .. })));
    Ok(())
}

#[tokio::test]
async fn snapshot_at_a_stamp_has_exactly_the_changes_before_its_cursor() -> Outcome {
    let ([leader, _], t, context) = (pair().await?, published(None), RequestContext::default());
    let shard = &*leader.shard;
    shard.change_log(LogChange::Create(hold())).await?;
    let unkept = hybrid_clock::tick();
    write(shard, context.clone(), &t, rows_of(0..1)).await?;
    let late = shard.open_recent(&context, RecentState::Stamped(unkept)).await;
    assert!(matches!(late, Err(ShardError::Conflict { .. })));
    let stamp = hybrid_clock::tick();
    write(shard, context.clone(), &t, rows_of(1..2)).await?;
    let opened = shard.open_recent(&context, RecentState::Stamped(stamp)).await?;
    let at = RequestContext { snapshot: Some(opened.id), ..context };
    assert_eq!(super::rows(shard, at, &t).await, [(0, Some(0))]);
    assert_eq!(read(shard, &mut opened.cursor.expect("a cursor")).await?, [inserts(1..2)]);
    Ok(())
}

#[tokio::test]
async fn definition_is_deleted_only_after_the_holds_have_passed_its_last_use() -> Outcome {
    let ([leader, _], old) = (pair().await?, published(None));
    let new = Arc::new(TableDescriptor { name: "renamed".to_owned(), ..(*old).clone() });
    let (shard, mut cursor) = (&*leader.shard, ChangeCursor::default());
    let n_stored = || {
        let state = shard.core.published.load().snapshot.clone();
        state.range(Keyspace::Meta, KeyRange::prefix(b"relation/"), false).count()
    };
    shard.change_log(LogChange::Create(hold())).await?;
    write(shard, RequestContext::default(), &old, rows_of(0..1)).await?;
    for (ids, n_expected) in [(1..50, 2), (50..99, 1)] {
        for id in ids {
            write(shard, RequestContext::default(), &new, rows_of(id..id + 1)).await?;
        }
        assert_eq!(n_stored(), n_expected);
        assert_eq!(read(shard, &mut cursor).await?.len(), 48 + n_expected);
        shard.change_log(LogChange::Advance(LogHold { after: cursor.held, ..hold() })).await?;
    }
    Ok(())
}
