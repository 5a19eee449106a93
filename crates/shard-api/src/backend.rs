//! Process IDs of sessions, and the signals that gateways forward to each other's sessions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The low bits of a process ID identify the session, and the high bits identify the gateway.
pub const SESSION_BITS: u32 = 17;

/// The protocol version from which the meta process forwards signals.
pub const SIGNALS_VERSION: u32 = 13;

const N_PREFIXES: u32 = 1 << (i32::BITS - 1 - SESSION_BITS);

/// Returns the high bits of a gateway's process IDs. No two running gateways have the same.
pub fn process_prefix(gateway: u32) -> i32 {
    ((gateway % N_PREFIXES) << SESSION_BITS).cast_signed()
}

/// Returns the prefix of the gateway that a process ID belongs to.
pub fn prefix_of(process_id: i32) -> i32 {
    process_id >> SESSION_BITS << SESSION_BITS
}

/// A request to a session. Since protocol version 13.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendSignal {
    pub process_id: i32,
    pub kind: SignalKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SignalKind {
    /// Only asks whether the session exists.
    Probe,
    Cancel,
    /// A client's CancelRequest, which needs the session's secret key.
    CancelWithKey(i32),
    Terminate,
    /// Asks whether the role with this OID may signal the session.
    IsOpenTo(u32),
    /// Asks the gateway for a report of all its sessions. Only the prefix of the ID counts.
    Report,
}

/// A signal with the ID under which its answer is returned.
pub type QueuedSignal = (u64, BackendSignal);

/// The answer to a signal: `None` for no, and otherwise the requested report or no bytes.
pub type SignalAnswer = Option<Bytes>;
