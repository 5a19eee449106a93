//! Offline sync between devices and a cluster (docs/adr/0064).
//!
//! `service` is the cluster's side, and `device` the other. Both run SQL on a `connection`, read
//! rows through `access`, and keep their progress in the tables of `storage`. `cortex_sync` has
//! the protocol and the merge rules.

mod access;
mod connection;
mod device;
mod service;
mod storage;

use cortex_errors::{PgError, SqlState};
use cortex_sql_parser::Ast;
use cortexql::ast::{KeyValue, Statement};
use serde::{Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::{
    device::{create_tables, detach_tables, keep_syncing, new_slot_name, round, state_number},
    service::{Service, pull, push},
};

const NAME_BYTES_MAX: usize = 200;

pub(crate) fn check_device_name(name: &str) -> Result<(), PgError> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the name of a device can have at most {NAME_BYTES_MAX} bytes");
    Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, message).with_hint("Use a shorter name."))
}

/// True for CortexQL's INCR, whose edit merges as a sum.
pub(crate) fn is_increment(ast: &Ast) -> bool {
    let Ast::CortexQl(parsed) = ast else { return false };
    matches!(parsed.statement.node, Statement::KeyValue { command: KeyValue::Incr { .. }, .. })
}

/// Runs work to its end even if the calling statement is cancelled, so that it closes its
/// connections.
async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, PgError>> + Send + 'static,
) -> Result<T, PgError> {
    tokio::spawn(work).await.map_err(|error| PgError::internal(format!("sync failed: {error}")))?
}

fn to_json(value: &impl Serialize) -> Result<String, PgError> {
    serde_json::to_string(value).map_err(|error| PgError::internal(error.to_string()))
}

/// Reads a value that `to_json` has stored in a table.
fn from_json<T: DeserializeOwned>(text: Option<&str>) -> Result<T, PgError> {
    serde_json::from_str(text.unwrap_or("null")).map_err(|error| {
        PgError::new(SqlState::DATA_CORRUPTED, format!("could not read the state of sync: {error}"))
            .with_hint("Do not change the tables in schema cortex_sync.")
    })
}

fn hash_of(value: &impl Serialize) -> Result<i64, PgError> {
    Ok(xxh3_64(to_json(value)?.as_bytes()).cast_signed())
}
