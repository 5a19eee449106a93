//! The requests with which a continuous backup reads the logs. They and their answers are CBOR, so
//! that they pass through `cortex.backup_log`.

use bytes::{Buf, BufMut, Bytes};
use cortex_catalog::format::encode;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    ShardId,
    copies::CopyCursor,
    ids::Term,
    log_holds::{HeldEntries, LogChange, LogHold, RestorePoint, SINCE},
    replica::LogRecord,
};
use cortex_shard_node::stamps::restore_point_of;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::{Cluster, log_holds};

/// The limit of the names of holds and restore points, as in PostgreSQL.
pub const NAME_BYTES_MAX: usize = 63;

/// Enough for the positions of several thousand shards.
const REQUEST_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Returns the cluster's identity as a string.
    Identify,
    Hold(LogHold),
    /// Returns a `Moment`.
    Moment,
    /// Returns a `Chunk`, or `None` if the log lacks either position.
    Read {
        shard: ShardId,
        after: CopyCursor,
        last: CopyCursor,
    },
    Advance(Vec<(ShardId, LogHold)>),
    Release(String),
}

/// Consecutive entries of one shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The stored form, which `take_entry` reads.
    pub entries: Bytes,
    pub next: CopyCursor,
    pub points: Vec<RestorePoint>,
}

impl Chunk {
    fn new(shard: ShardId, HeldEntries { entries, next }: HeldEntries) -> Chunk {
        let (mut bytes, mut points) = (Vec::new(), Vec::new());
        for LogRecord { term, payload } in entries {
            bytes.put_u64(term.0);
            bytes.put_u32(payload.len() as u32);
            bytes.put_slice(&payload);
            if shard == ShardId::META {
                points.extend(restore_point_of(&payload));
            }
        }
        Chunk { entries: bytes.into(), next, points }
    }
}

/// Takes the next entry of `Chunk::entries`, if it is complete.
pub fn take_entry(entries: &mut Bytes) -> Option<LogRecord> {
    let (term, length) = (Term(entries.try_get_u64().ok()?), entries.try_get_u32().ok()? as usize);
    (length <= entries.len()).then(|| LogRecord { term, payload: entries.split_to(length) })
}

fn decode(bytes: &[u8]) -> Option<Request> {
    let request =
        (bytes.len() <= REQUEST_BYTES_MAX).then(|| ciborium::from_reader(bytes).ok())??;
    let is_name = |it: &str| {
        (1..=NAME_BYTES_MAX).contains(&it.len())
            && it.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
    };
    let is_valid = match &request {
        Request::Hold(LogHold { name, .. }) | Request::Release(name) => is_name(name),
        Request::Advance(holds) => holds.iter().all(|it| is_name(&it.1.name)),
        Request::Identify | Request::Moment | Request::Read { .. } => true,
    };
    is_valid.then_some(request)
}

/// Runs an encoded request, and returns the encoded answer.
pub async fn serve(cluster: &Cluster, request: &[u8]) -> Result<Vec<u8>, PgError> {
    let Some(request) = decode(request) else {
        return Err(PgError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            "could not decode the backup request",
        )
        .with_hint("Run cortexdb backup of the server's release."));
    };
    if !cluster.supports(SINCE) {
        let message = "could not start a continuous backup: a process runs an earlier release";
        return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            .with_hint("Upgrade all processes, or take a full backup."));
    }
    match request {
        Request::Identify => encode(&cluster.identity().to_string()),
        Request::Hold(hold) => encode(&log_holds::create(cluster, hold).await?),
        Request::Moment => encode(&log_holds::moment(cluster).await?),
        Request::Read { shard, after, last } => {
            let read = cluster.led_shard(shard).await?.read_held(after, last).await?;
            encode(&read.map(|it| Chunk::new(shard, it)))
        }
        Request::Advance(holds) => {
            let advance =
                |(shard, hold)| log_holds::change(cluster, shard, LogChange::Advance(hold));
            try_join_all(holds.into_iter().map(advance)).await?;
            encode(&())
        }
        Request::Release(name) => encode(&log_holds::release(cluster, &name).await?),
    }
}
