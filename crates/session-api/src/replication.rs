//! The interface between a replication connection and its session, and the messages of the
//! streaming replication protocol.
//!
//! An LSN is a plain number here. Times are microseconds since 1970-01-01 UTC.

use std::time::Duration;

use async_trait::async_trait;
use cortex_errors::PgError;
use cortex_shard_api::value::binary::EPOCH_2000_MICROS;

use crate::{encode::message, statement::Execution};

/// The result of a replication command.
pub enum Reply {
    Done(Execution),
    /// START_REPLICATION: the connection enters CopyBoth mode.
    Stream(Box<dyn ReplicationStream>),
}

/// The changes of a replication slot. The caller must end it with `finish`, also after an error.
#[async_trait]
pub trait ReplicationStream: Send {
    /// Appends XLogData messages until `out` should be flushed. Returns false if no more are
    /// available before `fill`.
    fn encode(&mut self, out: &mut Vec<u8>) -> Result<bool, PgError>;

    /// Fetches more changes, and waits up to `wait` for them. It is cancellation-safe.
    async fn fill(&mut self, wait: Duration) -> Result<(), PgError>;

    /// Returns the LSN up to which all transactions have been encoded.
    fn lsn(&self) -> u64;

    /// Records the progress of the client in memory.
    fn confirm(&mut self, status: StandbyStatus);

    /// Stores the confirmed position. Fails if the slot was lost.
    async fn save(&mut self) -> Result<(), PgError>;

    /// `wal_sender_timeout`; `None` is no limit.
    fn timeout(&self) -> Option<Duration>;

    /// Stores the confirmed position and releases the slot.
    async fn finish(self: Box<Self>) -> Result<(), PgError>;
}

/// A standby status update: how far the client has processed the stream. An LSN of 0 is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct StandbyStatus {
    pub written: u64,
    pub flushed: u64,
    pub applied: u64,
    pub wants_reply: bool,
}

impl StandbyStatus {
    /// Decodes the body of a client's CopyData. Returns `None` for hot standby feedback, which
    /// concerns only physical replication.
    pub fn decode(body: &[u8]) -> Result<Option<StandbyStatus>, PgError> {
        match body.split_first() {
            Some((b'r', fields)) => match fields.as_chunks() {
                ([written, flushed, applied, _clock], [wants_reply]) => Ok(Some(StandbyStatus {
                    written: u64::from_be_bytes(*written),
                    flushed: u64::from_be_bytes(*flushed),
                    applied: u64::from_be_bytes(*applied),
                    wants_reply: *wants_reply != 0,
                })),
                _ => Err(PgError::protocol("invalid length of standby status update")),
            },
            Some((b'h', _)) => Ok(None),
            Some((kind, _)) => Err(PgError::protocol(format!(
                "unexpected message type \"{}\"",
                kind.escape_ascii()
            ))),
            None => Err(PgError::protocol("no data left in message")),
        }
    }
}

/// Writes CopyBothResponse.
pub fn copy_both(out: &mut Vec<u8>) {
    message(out, b'W', |out| out.extend_from_slice(&[0; 3]));
}

/// Writes XLogData with the message of an output plugin.
#[inline]
pub fn xlog_data(out: &mut Vec<u8>, lsn: u64, now: i64, data: &[u8]) {
    message(out, b'd', |out| {
        out.push(b'w');
        out.extend_from_slice(&lsn.to_be_bytes());
        out.extend_from_slice(&lsn.to_be_bytes());
        out.extend_from_slice(&(now - EPOCH_2000_MICROS).to_be_bytes());
        out.extend_from_slice(data);
    });
}

/// Writes a primary keepalive message.
pub fn keepalive(out: &mut Vec<u8>, lsn: u64, now: i64, wants_reply: bool) {
    message(out, b'd', |out| {
        out.push(b'k');
        out.extend_from_slice(&lsn.to_be_bytes());
        out.extend_from_slice(&(now - EPOCH_2000_MICROS).to_be_bytes());
        out.push(u8::from(wants_reply));
    });
}
