//! Reads the rows of a query as values, for a write or a subplan.

use cortex_errors::PgError;
use cortex_shard_api::{Datum, SqlType, client::Row};
use futures::TryStreamExt;

use super::request::WriteRun;
use crate::{
    plans::plan::QueryPlan,
    read::{
        locking::locked_rows,
        query::{Batches, physical_plan, query_run},
        rows::BatchRows,
    },
    routines::served::ServedQuery,
    row_executor::try_rows,
    session::Session,
};

pub(crate) enum Source {
    /// All rows, from the row executor; `None` once they are taken.
    Rows(Option<Vec<Row>>),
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
    /// `has_identity`, each row begins with its key and its version.
    pub async fn open(
        session: &mut Session,
        query: &QueryPlan,
        types: &[SqlType],
        parameters: &[Datum],
        has_identity: bool,
    ) -> Result<Source, PgError> {
        let code = session.routines.code;
        let has_effects = code.is_any() && query.has_effects();
        if !has_effects && let Some(rows) = try_rows(session, query, parameters).await? {
            return Ok(Source::Rows(Some(rows)));
        }
        let batches = if query.locks_rows() {
            Producer::Ahead(Box::pin(locked_rows(session, query, types, parameters)).await?)
        } else if code.calls || has_effects {
            Producer::OnDemand(ServedQuery::new(session, query, types, parameters).await?)
        } else {
            let run = query_run(&session.environment(), session.read_base())?;
            Producer::Ahead(
                run.stream(Box::pin(physical_plan(&run, query, types, parameters)).await?),
            )
        };
        let identity = [SqlType::Bytea, SqlType::Int8].into_iter().filter(|_| has_identity);
        let types = identity.chain(query.columns.iter().map(|column| column.ty.ty)).collect();
        Ok(Source::Batches { batches, types, has_identity })
    }

    /// Returns some more rows, or `None` at the end.
    pub async fn next_rows(&mut self, session: &mut Session) -> Result<Option<Vec<Row>>, PgError> {
        let (batches, types, has_identity) = match self {
            Source::Rows(rows) => return Ok(rows.take()),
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

/// Starts the query of a write.
pub(super) async fn source(
    session: &mut Session,
    query: &QueryPlan,
    run: &WriteRun,
    has_identity: bool,
) -> Result<Source, PgError> {
    Source::open(session, query, &run.types, &run.parameters, has_identity).await
}
