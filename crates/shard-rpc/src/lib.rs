//! Network access to shards: a remote `ShardClient`, and a server for any `ShardClient`.
//!
//! The crate covers the wire format (docs/format/wire.md), connections and their failures, TLS, and
//! a helper for other calls between nodes. The shard defines what a request means. Membership and
//! shard addresses are in `cortex_cluster`.
//!
//! ```text
//! RemoteShard ──► Link ──► Connection ═══ messages, batched both ways ══════► Session ──► Arc<dyn ShardClient>
//!      └──────────── execute: Arrow Flight DoGet, a connection of its own ═══► Flight ──────┘
//! ```

pub mod protocol;

pub mod client;

pub mod server;

pub mod service;

pub mod network;

pub mod tls;

/// Silence after which a peer is disconnected and its transactions end. It is much longer than a
/// busy machine starves a process of CPU time.
const KEEP_ALIVE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// A host that acknowledges no packet for this long is considered lost or unreachable. Its kernel
/// acknowledges even for a process without CPU time.
#[cfg(target_os = "linux")]
const HOST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(6);

/// Interval of TCP keepalive probes on an idle connection. After a partition the peer may have
/// closed the connection without a trace. HTTP/2 sends nothing while a ping is unanswered, so there
/// only a probe detects that before `KEEP_ALIVE_TIMEOUT`.
const PROBE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

pub use client::{ClientConfig, Endpoint, LinkState, RemoteShard};
pub use server::{Server, ServerConfig};
pub use service::{CallError, Service, ServiceClient};
pub use tls::TlsConfig;

#[cfg(test)]
mod tests;
