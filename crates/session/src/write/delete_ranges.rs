//! Runs a large DELETE inside the shards, if ranges of the primary key alone select its rows.

use std::sync::Arc;

use cortex_cluster::statement_reads::StatementReads;
use cortex_errors::PgError;
use cortex_shard_api::{
    client::{Access, RequestContext, ScanRowsRequest, ScanSpec, WriteOp},
    row::apart::SkippedColumns,
    version::is_spoken_by_all,
};
use futures::future::try_join_all;

use super::{
    cursor_moves::has_cursor_on,
    request::{Attempt, Part, WriteRun, Written},
    source::source,
    update::delete_found,
};
use crate::{plans::plan::QueryPlan, row_executor::key_ranges, session::Session};

/// For fewer rows, the additional round trips cost more than sending the keys.
const ROWS_MIN: usize = 4_096;

pub(super) async fn attempt_delete(
    session: &mut Session,
    query: &QueryPlan,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let (mut found, mut first) = (source(session, query, run, true).await?, Vec::new());
    let is_plain = !run.returning
        && run.parts.is_none()
        && run.members.is_none()
        && run.table.referenced_by.is_empty()
        && session.readers.is_none()
        && !has_cursor_on(session, run.table.oid)
        && is_spoken_by_all(WriteOp::DELETE_RANGES_SINCE);
    while is_plain && first.len() < ROWS_MIN {
        match found.next_rows(session).await? {
            Some(rows) => first.extend(rows),
            None => return delete_found(session, (first, found), run).await,
        }
    }
    let ranges =
        if is_plain { Box::pin(key_ranges(session, query, &run.parameters)).await } else { None };
    let Some(mut ranges) = ranges else { return delete_found(session, (first, found), run).await };
    ranges.retain(|shard, _| session.own_part().is_none_or(|own| own == *shard));
    drop(found);
    let context = RequestContext { skipped_columns: SkippedColumns::ALL, ..session.read_base() };
    let reads = run
        .reads
        .clone()
        .unwrap_or_else(|| Arc::new(StatementReads::new(&session.gateway.shards, &context)));
    // These reads open all snapshots before the first write. A shard without rows must not join
    // the transaction.
    let mut probes = Vec::new();
    for (shard, ranges) in &ranges {
        let spec = ScanSpec {
            table: run.table.clone(),
            columns: Vec::new(),
            with_identity: true,
            access: Access::KeyRanges(ranges.clone()),
            limit: Some(1),
            batch_rows: 1,
        };
        let (client, context) = (reads.shards.client(*shard)?, context.clone());
        probes.push(async move {
            client.scan_rows(ScanRowsRequest { context, spec, reverse: false }).await
        });
    }
    let (probes, mut written) = (try_join_all(probes).await?, Written::default());
    let ranges: Vec<_> =
        ranges.into_iter().zip(probes).filter(|it| !it.1.is_empty()).map(|it| it.0).collect();
    session.scope().refuse_several(ranges.iter().map(|it| it.0))?;
    for (shard, ranges) in ranges {
        let op = WriteOp::DeleteRanges { snapshot: reads.snapshot(shard).await?, ranges };
        if !written.add(session.scope().send_request(run, shard, op, Part::Last).await?) {
            return Ok(Attempt::Retry);
        }
    }
    Ok(Attempt::Done(written))
}
