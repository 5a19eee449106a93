//! Reads the rows of a query as values, for a write or a subplan.

use std::collections::BTreeSet;

use cortex_errors::PgError;
use cortex_planner::operators::independent_shards;
use cortex_shard_api::{Datum, ShardId, SqlType, client::Row};
use futures::TryStreamExt;

use super::request::{Attempt, WriteRun, Written};
use crate::{
    delegation::BulkWrite,
    plans::plan::QueryPlan,
    read::{
        locking::locked_rows,
        query::{Batches, physical_plan, query_run_without},
        rows::BatchRows,
    },
    routines::served::ServedQuery,
    row_executor::{Purpose, note_fallback, try_rows},
    session::Session,
};

pub(crate) enum Source {
    /// All rows, from the row executor; `None` once they are taken.
    Rows(Option<Vec<Row>>),
    /// The shards have run the whole write, and have changed this many rows.
    Written(u64),
    Batches {
        batches: Producer,
        types: Vec<SqlType>,
        has_identity: bool,
    },
}

pub(crate) enum Producer {
    /// The query runs ahead of its reader.
    Ahead(Batches),
    /// The query's calls alternate with the work of its reader.
    OnDemand(ServedQuery),
}

impl Source {
    /// Starts a query. It reads each shard as it is before the first row is written. With
    /// `has_identity`, each row begins with its key and its version. With `bulk`, the shards may run
    /// that write instead.
    pub async fn open(
        session: &mut Session,
        query: &QueryPlan,
        (types, parameters): (&[SqlType], &[Datum]),
        has_identity: bool,
        bulk: Option<BulkWrite>,
    ) -> Result<Source, PgError> {
        let code = session.routines.code;
        let has_effects = code.is_any() && query.has_effects();
        let purpose = if bulk.is_some() { Purpose::BulkWrite } else { Purpose::Statement };
        if !has_effects
            && session.own_part().is_none()
            && let Some(rows) = try_rows(session, query, parameters, purpose).await?
        {
            return Ok(Source::Rows(Some(rows)));
        }
        note_fallback(session, query);
        let batches = if query.locks_rows() {
            Producer::Ahead(Box::pin(locked_rows(session, query, types, parameters)).await?)
        } else if code.calls || has_effects {
            Producer::OnDemand(ServedQuery::new(session, query, types, parameters).await?)
        } else {
            let run =
                query_run_without(&session.environment(), session.read_base(), others(session))?;
            let physical = Box::pin(physical_plan(&run, query, types, parameters)).await?;
            if let Some(bulk) = bulk
                && let Some(shards) = independent_shards(&query.bound.plan, &physical)
                && shards.len() > 1
                && let Some(n_rows) = Box::pin(bulk.run(session, &shards, parameters)).await?
            {
                return Ok(Source::Written(n_rows));
            }
            Producer::Ahead(run.stream(physical))
        };
        let identity = [SqlType::Bytea, SqlType::Int8].into_iter().filter(|_| has_identity);
        let types = identity.chain(query.columns.iter().map(|column| column.ty.ty)).collect();
        Ok(Source::Batches { batches, types, has_identity })
    }

    /// Returns the outcome of a write that needs no rows.
    pub fn outcome(&self) -> Option<Attempt> {
        let Source::Written(affected) = *self else { return None };
        Some(Attempt::Done(Written { affected, ..Written::default() }))
    }

    /// Returns some more rows, or `None` at the end.
    pub async fn next_rows(&mut self, session: &mut Session) -> Result<Option<Vec<Row>>, PgError> {
        let (batches, types, has_identity) = match self {
            Source::Rows(rows) => return Ok(rows.take()),
            Source::Written(_) => return Ok(None),
            Source::Batches { batches, types, has_identity } => (batches, types, *has_identity),
        };
        let batch = match batches {
            Producer::Ahead(batches) => batches.try_next().await?,
            Producer::OnDemand(query) => query.next(session).await?,
        };
        let Some(batch) = batch else { return Ok(None) };
        cortex_limits::check()?;
        let rows = BatchRows::new(&batch, types);
        let row = |index| {
            if !has_identity {
                return rows.row(index);
            }
            let (key, version) = rows.identity(index)?;
            let identity = [Datum::Bytea(key[..].into()), Datum::Int8(version.0.cast_signed())];
            let values = rows.values_after(index, identity.len())?;
            Ok(identity.into_iter().chain(values).collect())
        };
        (0..batch.num_rows()).map(row).collect::<Result<_, _>>().map(Some)
    }
}

/// Returns the shards that one part of a write ignores.
fn others(session: &Session) -> BTreeSet<ShardId> {
    let Some(own) = session.own_part() else { return BTreeSet::new() };
    session.gateway.store.data_shards().into_iter().filter(|it| *it != own).collect()
}

/// Starts the query of a write.
pub(super) async fn source(
    session: &mut Session,
    query: &QueryPlan,
    run: &WriteRun,
    has_identity: bool,
) -> Result<Source, PgError> {
    let bulk = session.delegation.bulk.take();
    Source::open(session, query, (&run.types, &run.parameters), has_identity, bulk).await
}
