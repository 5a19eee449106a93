//! Reads the input rows of a write from its query.

use cortex_shard_api::{Datum, SqlType, client::Row};
use futures::StreamExt;

use super::request::WriteRun;
use crate::{
    error::PgError,
    exec::{
        plans::plan::QueryPlan,
        read::{
            locking::locked_rows,
            query::{Batches, physical_plan, query_run},
            rows::BatchRows,
        },
        row_executor::try_rows,
        session::Session,
    },
};

pub(super) enum Source {
    /// All rows, from the row executor; `None` once they are taken.
    Rows(Option<Vec<Row>>),
    Batches {
        batches: Batches,
        types: Vec<SqlType>,
        has_identity: bool,
    },
}

impl Source {
    /// Returns some more rows, or `None` at the end.
    pub async fn next_rows(&mut self) -> Result<Option<Vec<Row>>, PgError> {
        let (batches, types, has_identity) = match self {
            Source::Rows(rows) => return Ok(rows.take()),
            Source::Batches { batches, types, has_identity } => (batches, types, *has_identity),
        };
        let Some(batch) = batches.next().await.transpose()? else { return Ok(None) };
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

/// Starts the query of a write. It reads each shard as it is before the first row is written.
/// With `has_identity`, each row begins with its key and its version.
pub(super) async fn source(
    session: &mut Session,
    query: &QueryPlan,
    run: &WriteRun,
    has_identity: bool,
) -> Result<Source, PgError> {
    if let Some(rows) = try_rows(session, query, &run.parameters).await? {
        return Ok(Source::Rows(Some(rows)));
    }
    let batches = if query.locks_rows() {
        Box::pin(locked_rows(session, query, &run.types, &run.parameters)).await?
    } else if session.routines.code.calls {
        crate::exec::routines::served_rows(session, query, &run.types, &run.parameters).await?
    } else {
        let query_run = query_run(session, session.read_base())?;
        query_run
            .stream(Box::pin(physical_plan(&query_run, query, &run.types, &run.parameters)).await?)
    };
    let identity = [SqlType::Bytea, SqlType::Int8].into_iter().filter(|_| has_identity);
    let types = identity.chain(query.columns.iter().map(|column| column.ty.ty)).collect();
    Ok(Source::Batches { batches, types, has_identity })
}
