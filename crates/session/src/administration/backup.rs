//! The functions for backups, log holds and restore points.

use std::sync::Arc;

use cortex_cluster::{
    backup::{
        copy,
        log::{self, NAME_BYTES_MAX},
    },
    log_holds,
};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Datum, client::Row};
use cortex_system_catalog::{monitoring, relations::replicas::lsn_text};

use super::Arguments;
use crate::{
    replication::position::merged_lsn,
    session::{Session, shared::Gateway},
};

/// Runs `cortex.backup_begin`, which returns one row for each shard.
pub(super) async fn backup_begin(gateway: &Arc<Gateway>) -> Result<Vec<Row>, PgError> {
    let begun = copy::begin(gateway.store.cluster()).await?;
    let row = |begun: copy::PinnedState| {
        let start = begun.start.encode().map_err(PgError::internal)?;
        Ok(vec![
            Datum::Int4(begun.shard.0 as i32),
            Datum::Int8(begun.copy as i64),
            Datum::Int8(begun.start.index.0 as i64),
            Datum::Bytea(start.into()),
        ])
    };
    begun.into_iter().map(row).collect()
}

pub(super) async fn backup_read(
    gateway: &Arc<Gateway>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let (shard, copy) = (arguments.shard(0)?, arguments.int8(1)?);
    let shard = gateway.store.cluster().shards.get(shard)?;
    let piece = copy::read(&*shard, copy as u64, arguments.bytes(2)?).await?;
    let next = piece.next.map_or(Datum::Null, |next| Datum::Bytea(next.into()));
    Ok(vec![vec![Datum::Bytea(piece.pages.into()), next]])
}

pub(super) async fn backup_log(
    gateway: &Gateway,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let answer = log::serve(gateway.store.cluster(), arguments.bytes(0)?).await?;
    Ok(vec![vec![Datum::Bytea(answer.into())]])
}

/// Runs `cortex.log_holds`. A shard that does not answer has NULLs.
pub(super) async fn list_holds(gateway: &Gateway) -> Result<Vec<Row>, PgError> {
    let holds = log_holds::list(gateway.store.cluster()).await?;
    let (shards, mut rows) = (monitoring::log_holds::statuses(&gateway.store).await, Vec::new());
    let size = |bytes: u64| Datum::Int8(i64::try_from(bytes).unwrap_or(i64::MAX));
    for hold in holds {
        for (shard, status) in &shards {
            let own = status.as_ref().and_then(|it| Some((it.hold(&hold.name)?, it.end.lsn)));
            rows.push(vec![
                Datum::Text(hold.name.as_str().into()),
                Datum::Int4(shard.0.cast_signed()),
                own.map_or(Datum::Null, |(it, end)| size(it.n_bytes(end))),
                size(hold.bytes_max),
                if hold.confirmed > 0 { Datum::Timestamptz(hold.confirmed) } else { Datum::Null },
                own.map_or(Datum::Null, |(it, _)| Datum::Bool(!it.is_invalid)),
            ]);
        }
    }
    Ok(rows)
}

pub(super) async fn release_hold(gateway: &Gateway, name: &str) -> Result<(), PgError> {
    let cluster = gateway.store.cluster();
    if !log_holds::list(cluster).await?.iter().any(|it| it.name == name) {
        return Err(PgError::new(
            SqlState::UNDEFINED_OBJECT,
            format!("log hold \"{name}\" does not exist"),
        )
        .with_hint("List the holds with SELECT * FROM cortex.log_holds()."));
    }
    log_holds::release(cluster, name).await
}

pub(super) async fn create_restore_point(
    session: &mut Session,
    name: Option<&str>,
) -> Result<Vec<Row>, PgError> {
    let Some(name) = name else { return Ok(vec![vec![Datum::Null]]) };
    if name.len() > NAME_BYTES_MAX {
        let message =
            format!("value too long for restore point (maximum {NAME_BYTES_MAX} characters)");
        return Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, message)
            .with_hint("Use a shorter name."));
    }
    let cluster = session.gateway.store.cluster().clone();
    let (has_backup, lsn) = log_holds::create_restore_point(&cluster, name).await?;
    if !has_backup {
        let message =
            "the restore point may be unusable: no continuous backup has a full backup yet";
        session.notices.warning(SqlState::WARNING.0, message);
    }
    let lsn = merged_lsn(&session.gateway, session.database).await?.unwrap_or(lsn);
    Ok(vec![vec![Datum::Text(lsn_text(lsn).into())]])
}
