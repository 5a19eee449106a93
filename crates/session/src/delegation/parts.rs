//! Delegates statements to several shards at once. If one shard declines, all parts are undone.

use cortex_errors::PgError;
use cortex_planner::catalog::Table;
use cortex_shard_api::{
    ShardError, ShardId,
    client::RequestContext,
    cross_shard::crosses_shards,
    delegation::{DelegateAnswer, DelegateRequest},
};
use futures::future::join_all;

use super::{
    effects::SequenceValues,
    message::{self, Answer, Request, SessionSettings},
    send::{Call, decode_answer, keep_locks, record, request},
};
use crate::{
    plans::plan::PreparedPlan, read::copies::may_read_copies, session::Session,
    transaction::delegated::Part, write::connected,
};

/// True if no constraint of the table looks at another shard, where a part may be running.
pub(super) fn has_local_constraints(session: &Session, table: &Table) -> bool {
    let catalog = session.catalog();
    let all = connected(&catalog, table.members());
    let has_remote_keys = all.values().any(|child| {
        child.foreign_keys.iter().any(|key| {
            let parent = all.get(&key.parent);
            parent.is_some_and(|it| it.primary_copy().is_none() && crosses_shards(child, key, it))
        })
    });
    !has_remote_keys && table.members().all(|it| it.descriptor.global_indexes().next().is_none())
}

/// Returns the answer of each shard, or `None` if the gateway must run the statements. `values_of`
/// returns the sequence values that a shard's statements take.
pub(super) async fn send_parts(
    session: &mut Session,
    parts: &[(ShardId, Part, &[Call<'_>])],
    settings: &SessionSettings,
    values_of: impl Fn(ShardId) -> SequenceValues,
) -> Result<Option<Vec<Answer>>, PgError> {
    let (gateway, plan) = (session.gateway.clone(), PreparedPlan::of(parts[0].2[0].0)?);
    // A rollback to this mark also releases the locks of the parts, which use later ones.
    let (mark, mut requests) = (session.ensure_transaction().next_mark(), Vec::new());
    let rekey_check = session.reads().rekey_check();
    for &(shard, part, calls) in parts {
        if !may_read_copies(&session.reads(), shard).await {
            return Ok(None);
        }
        let transaction = session.ensure_transaction();
        let (base, lent) = (transaction.base_on(shard).await?, transaction.lend_part(shard, part));
        let (txn, is_open) = (transaction.id, transaction.touched().contains(&shard));
        let statements = request(session, settings, lent, calls)?;
        let body = message::encode(&Request { spare_values: values_of(shard), ..statements })?;
        let context =
            RequestContext { txn: Some(txn), base, rekey_check, ..session.request_base() };
        let query_memory = session.settings.query_memory() as u64;
        let request = DelegateRequest { context, is_open, query_memory, body };
        requests.push((gateway.shards.get(shard)?, request));
    }
    let transaction = session.ensure_transaction();
    let (txn, were_open) = (transaction.id, Vec::from_iter(requests.iter().map(|it| it.1.is_open)));
    transaction.has_read = true;
    // A cancellation must find the shards.
    parts.iter().for_each(|it| transaction.touch(it.0));
    let sent = requests.into_iter().map(async |(client, request)| client.delegate(request).await);
    let mut answers = Vec::new();
    for answer in join_all(sent).await {
        let DelegateAnswer { is_open, body } = answer?;
        let answer = decode_answer(&body)?.unwrap_or_default();
        if answer.canceled.is_some() {
            return Err(ShardError::Canceled.into());
        }
        answers.push((is_open, answer));
    }

    let is_declined = answers
        .iter()
        .zip(parts)
        .any(|((_, it), (.., calls))| it.error.is_none() && it.results.len() < calls.len());
    record(session, plan, is_declined);
    let totals = &gateway.monitoring.totals;
    if is_declined { &totals.declined } else { &totals.delegated }.add(1);
    for ((&(shard, ..), was_open), (is_open, answer)) in
        parts.iter().zip(were_open).zip(&mut answers)
    {
        let returned = std::mem::take(&mut answer.transaction);
        if !is_declined {
            session.ensure_transaction().take_back(shard, *is_open, returned);
            keep_locks(session, std::mem::take(&mut answer.table_locks));
            continue;
        }
        match (was_open, *is_open) {
            (true, _) => gateway.shards.get(shard)?.rollback_to(txn, mark).await?,
            (false, true) => gateway.shards.get(shard)?.rollback(txn).await?,
            (false, false) => {}
        }
        session.ensure_transaction().take_back(shard, was_open, returned.undone());
    }
    Ok((!is_declined).then(|| answers.into_iter().map(|it| it.1).collect()))
}
