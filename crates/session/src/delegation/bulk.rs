//! Runs a large write on all of its shards at once, if each one needs only its own rows.
//!
//! Every delegate runs the whole statement, and ignores the other shards. If one of them declines,
//! all parts are undone and the gateway runs the statement.

use std::borrow::Cow;

use cortex_catalog::{Catalog, edit::Grouped};
use cortex_errors::PgError;
use cortex_planner::bind::write::{BoundWrite, InsertSource};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, ShardId, TableDescriptor,
    client::RequestContext,
    cross_shard::crosses_shards,
    delegation::{DelegateAnswer, DelegateRequest},
};
use futures::future::join_all;

use super::{
    message::{self, Answer, Request, Tag},
    send::{keep_locks, record, statements, unreadable},
};
use crate::{
    plans::plan::{Plan, PreparedPlan, QueryPlan},
    read::copies::may_read_copies,
    session::Session,
    write::related,
};

/// True if each row is written on the shard from which it is read, and needs no other.
pub(super) fn can_run_in_parts(session: &Session, plan: &PreparedPlan) -> bool {
    let Plan::Write(write) = &*plan.plan else { return false };
    let (Ok(query), table) = (write.read(), &write.bound.table().descriptor) else { return false };
    let catalog = session.catalog();
    let stays = match &write.bound {
        BoundWrite::Update(update) => {
            update.policy_check.is_none()
                && !update.assigned.iter().any(|it| table.shard_key().contains(it))
        }
        BoundWrite::Insert(insert) if let InsertSource::Query { row, .. } = &insert.source => {
            insert.policy_check.is_none()
                && insert.conflict_values.is_none()
                && copies_shard_key(&catalog, table, row, query)
        }
        bound => matches!(bound, BoundWrite::Delete(_)),
    };
    let has_remote_keys = || {
        let related = related(&catalog, write.bound.table());
        let all = || related.iter().chain([table]);
        all().any(|child| {
            child.foreign_keys.iter().any(|key| {
                let parent = all().find(|it| it.oid == key.parent);
                parent
                    .is_some_and(|it| it.primary_copy().is_none() && crosses_shards(child, key, it))
            })
        })
    };
    stays
        && table.group().is_some()
        && table.global_indexes().next().is_none()
        && write.bound.returning().is_none()
        && !plan.access.code.is_any()
        && plan.access.command.is_none()
        && !query.locks_rows()
        && !session.settings.refuses_several_shards()
        && !session.settings.reads_one_shard()
        && !has_remote_keys()
}

/// True if the shard key of a new row is that of a co-located table.
fn copies_shard_key(
    catalog: &Catalog,
    table: &TableDescriptor,
    row: &[ScalarExpr],
    query: &QueryPlan,
) -> bool {
    table.shard_key().iter().enumerate().all(|(nth, at)| {
        let Some(ScalarExpr::Column { position: column, .. }) = row.get(*at) else { return false };
        let Some((oid, number)) = query.columns.get(*column).map(|it| it.source) else {
            return false;
        };
        catalog.tables.get(&Oid(oid)).map(|it| &it.descriptor).is_some_and(|source| {
            let position = source.shard_key().get(nth).map(|it| it + 1);
            source.group() == table.group() && position == usize::try_from(number).ok()
        })
    })
}

/// Returns the number of written rows, or `None` if the gateway must run the statement. Its query
/// must be independent on each of the shards.
pub(crate) async fn write_in_shards(
    session: &mut Session,
    shards: &[ShardId],
    parameters: &[Datum],
) -> Result<Option<u64>, PgError> {
    let Some((prepared, settings)) = session.delegation.bulk.take() else { return Ok(None) };
    let (gateway, plan) = (session.gateway.clone(), PreparedPlan::of(&prepared)?);
    // A rollback to this mark also releases the locks of the parts, which use later ones.
    let (mark, mut parts) = (session.ensure_transaction().next_mark(), Vec::new());
    for &shard in shards {
        if !may_read_copies(&session.reads(), shard).await {
            return Ok(None);
        }
        let transaction = session.ensure_transaction();
        let (base, mut lent) = (transaction.base_on(shard).await?, transaction.lend_to(shard));
        let (txn, is_open) = (transaction.id, transaction.touched().contains(&shard));
        lent.part_on = Some(shard);
        let body = message::encode(&Request {
            catalog_version: plan.catalog_version,
            database: session.database,
            settings: Cow::Borrowed(&settings),
            is_read_only: session.settings.modes().read_only,
            transaction: lent,
            spare_values: Vec::new(),
            sequence_cache: Cow::Owned(Default::default()),
            statements: statements(&[(&prepared, parameters)])?,
        })?;
        let context = RequestContext { txn: Some(txn), base, ..session.request_base() };
        let query_memory = session.settings.query_memory() as u64;
        parts.push((
            gateway.shards.get(shard)?,
            DelegateRequest { context, is_open, query_memory, body },
        ));
    }
    let transaction = session.ensure_transaction();
    let txn = transaction.id;
    let were_open = Vec::from_iter(parts.iter().map(|it| it.1.is_open));
    // A cancellation must find the shards.
    shards.iter().for_each(|shard| transaction.touch(*shard));
    let sent = parts.into_iter().map(async |(client, request)| client.delegate(request).await);
    let mut answers = Vec::new();
    for answer in join_all(sent).await {
        let DelegateAnswer { is_open, body } = answer?;
        answers.push(match body.is_empty() {
            true => (is_open, Answer::default()),
            false => (is_open, message::decode(&body).ok_or_else(unreadable)?),
        });
    }

    let error = answers.iter_mut().find_map(|it| it.1.error.take());
    let is_declined = error.is_none() && answers.iter().any(|it| it.1.results.is_empty());
    record(session, plan, is_declined);
    let totals = &gateway.monitoring.totals;
    if is_declined { &totals.declined } else { &totals.delegated }.add(1);
    let (mut n_rows, mut values) = (0, Vec::new());
    for ((&shard, was_open), (mut is_open, mut answer)) in shards.iter().zip(were_open).zip(answers)
    {
        if is_declined {
            let client = gateway.shards.get(shard)?;
            match (was_open, is_open) {
                (true, _) => client.rollback_to(txn, mark).await?,
                (false, true) => client.rollback(txn).await?,
                (false, false) => {}
            }
            (is_open, answer) = (
                was_open,
                Answer { transaction: answer.transaction.undone(), ..Answer::default() },
            );
        }
        session.ensure_transaction().take_back(shard, is_open, answer.transaction);
        keep_locks(session, answer.table_locks);
        values.extend(answer.current_values);
        for done in answer.results {
            let Tag::Command(tag) = done.tag else { return Err(unreadable()) };
            let count = tag.rsplit(' ').next().and_then(|it| it.parse::<u64>().ok());
            n_rows += count.ok_or_else(unreadable)?;
            session.notices.extend(done.notices.into_iter().map(message::Error::into_notice));
        }
    }
    for (sequence, _) in &values {
        // `currval` is the value that was taken last, by any part.
        let ascends =
            session.catalog().sequences.get(sequence).is_none_or(|it| it.spec.increment > 0);
        let taken = values.iter().filter(|it| it.0 == *sequence).map(|it| it.1);
        if let Some(last) = if ascends { taken.max() } else { taken.min() } {
            session.functions.note_sequence_value(*sequence, last);
        }
    }
    match error {
        Some((error, _)) => Err(error.into_error()),
        None => Ok((!is_declined).then_some(n_rows)),
    }
}
