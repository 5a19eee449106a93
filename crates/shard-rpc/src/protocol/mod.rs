//! The shard protocol, which runs over a `direct` connection or a bidirectional gRPC stream.
//!
//! This file defines the handshake, the method names and the limits. `frame` packs frames into
//! messages, `call` lists the requests, and `check` validates them. docs/format/wire.md specifies
//! the bytes. Connections are in `client` and `server`.

use cortex_shard_api::{ShardError, ShardId, report::OperatorCounts, version::Versions};
use serde::{Deserialize, Serialize};

pub(crate) mod call;

pub(crate) mod plain;

pub(crate) mod check;

pub(crate) mod codec;

pub(crate) mod direct;

pub(crate) mod frame;

/// The version for messages that precede negotiation. They are the same in all versions.
pub(crate) const BEFORE_VERSIONS: u32 = 0;

/// The gRPC method of the stream.
pub(crate) const CONNECT_PATH: &str = "/cortexdb.Shard/Connect";

/// Maximum frame size: the largest statement that a gateway accepts, with its rows in stored form.
pub const FRAME_BYTES_MAX: usize = 256 << 20;

/// Frames are batched into one message up to this size. A larger frame is sent alone.
pub(crate) const MESSAGE_BYTES_TARGET: usize = 256 << 10;

/// The largest message that either side accepts.
pub(crate) const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_MAX + MESSAGE_BYTES_TARGET + 1024;

/// Returns the number of table descriptors that a connection may hold. A request can name half of
/// them, such as all partitions of a table.
pub(crate) const fn tables_max(version: u32) -> usize {
    if version < 14 { 2048 } else { 65_536 }
}

/// The first message of a client. The client offers its newest version, and retries with an older
/// one if the server rejects it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub protocol: u32,
    pub cluster: String,
    pub shard: ShardId,
    /// The caller's name, for logs.
    pub caller: String,
}

/// The first message of a server.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Welcome {
    /// The client is accepted. Tickets for `DoGet` refer to this session.
    Accepted {
        session: u64,
    },
    Refused(Refusal),
}

/// The reason why a server rejects a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// No common protocol version. `ours` is the server's newest.
    #[error("it speaks version {ours} of the shard protocol")]
    Protocol { ours: u32 },
    #[error("{}", match ours.as_str() {
        "" => "it has not joined a cluster yet".to_owned(),
        _ => format!("it belongs to another cluster ({ours})"),
    })]
    Cluster { ours: String },
    #[error("this process does not serve shard {shard}")]
    Shard { shard: ShardId },
    #[error("it has too many connections ({limit})")]
    Full { limit: usize },
    #[error("it does not understand the handshake")]
    Malformed,
}

/// Explains why a process with these versions cannot connect to one whose newest is `theirs`.
pub(crate) fn no_common_version(ours: Versions, theirs: u32) -> String {
    let older = if theirs < ours.oldest { "it" } else { "this process" };
    format!(
        "it speaks version {theirs} of the shard protocol, and this process speaks {ours}. Only \
         consecutive releases can run in one cluster: upgrade {older}, one release at a time"
    )
}

/// Names the batches of one `execute` in a `DoGet`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub session: u64,
    pub request: u64,
}

/// The optional end of an `execute` stream, in `app_metadata` of a Flight message without a header.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Trailer {
    /// The fragment failed. This is the last message.
    Failed(ShardError),
    /// The operators' counters, if the client requested them.
    Report(Vec<OperatorCounts>),
}
