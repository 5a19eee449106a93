//! Runs a large write on all of its shards at once, if each one needs only its own rows.
//!
//! Every delegate runs the whole statement, and ignores the other shards.

use std::sync::Arc;

use cortex_catalog::{Catalog, edit::Grouped};
use cortex_errors::PgError;
use cortex_planner::bind::write::{BoundWrite, InsertSource};
use cortex_session_api::statement::Prepared;
use cortex_shard_api::{Datum, Oid, ScalarExpr, ShardId, TableDescriptor};

use super::{
    message::{self, SessionSettings, Tag},
    parts::{has_local_constraints, send_parts},
    send::unreadable,
};
use crate::{
    plans::plan::{Plan, PreparedPlan, QueryPlan},
    session::Session,
    transaction::delegated::Part,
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
    stays
        // A child can have another placement than its parent.
        && (write.bound.table().family.is_none() || write.bound.table().is_partitioned())
        && table.group().is_some()
        && write.bound.returning().is_none()
        && !plan.access.code.is_any()
        && plan.access.command.is_none()
        && !query.locks_rows()
        && !session.settings.refuses_several_shards()
        && !session.settings.reads_one_shard()
        && has_local_constraints(session, write.bound.table())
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

/// A statement that `can_run_in_parts`.
#[derive(Debug)]
pub(crate) struct BulkWrite {
    pub(super) prepared: Arc<Prepared>,
    pub(super) settings: Arc<SessionSettings>,
}

impl BulkWrite {
    /// Returns the number of written rows, or `None` if the gateway must run the statement. Its query
    /// must be independent on each of the shards.
    pub async fn run(
        self,
        session: &mut Session,
        shards: &[ShardId],
        parameters: &[Datum],
    ) -> Result<Option<u64>, PgError> {
        let calls = [(&self.prepared, parameters)];
        let parts = Vec::from_iter(shards.iter().map(|it| (*it, Part::OfRows(*it), &calls[..])));
        let Some(answers) = send_parts(session, &parts, &self.settings, |_| Vec::new()).await?
        else {
            return Ok(None);
        };
        let (mut n_rows, mut values) = (0, Vec::new());
        for answer in answers {
            if let Some((error, _)) = answer.error {
                return Err(error.into_error());
            }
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
        Ok(Some(n_rows))
    }
}
