//! Shards over the network: a `ShardClient` that speaks gRPC, and the server that answers it for any `ShardClient`.
//!
//! Lives here: the bytes between processes (docs/format/wire.md), connections and what happens when they break, TLS, and a
//! small helper for other calls between nodes. Not here: what a request means (the shard), who is a member of the cluster
//! and which shard has which address (the gateway).
//!
//! ```text
//! RemoteShard ──► Link ──► Connection ═══ gRPC stream, batched both ways ═══► Session ──► Arc<dyn ShardClient>
//!      └──────────── execute: Arrow Flight DoGet, a connection of its own ═══► Flight ──────┘
//! ```

/// What goes over the wire, and its bounds.
pub mod protocol;

/// `RemoteShard`.
pub mod client;

/// The server.
pub mod server;

/// Other calls between nodes, on the same port.
pub mod service;

/// TCP, or the network of a simulation.
pub mod network;

/// Certificates between nodes.
pub mod tls;

/// A process that says nothing for so long is given up: much longer than a busy machine leaves one
/// without CPU time. Its transactions end with that.
const KEEP_ALIVE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// A host that acknowledges nothing for so long has vanished, or the way to it. Its kernel
/// acknowledges also for a process that gets no CPU time.
#[cfg(target_os = "linux")]
const HOST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(6);

/// Interval of TCP keepalive probes on an idle connection. After a partition the peer may have
/// closed the connection without a trace. HTTP/2 sends nothing while a ping is unanswered, so only
/// a probe detects that before `KEEP_ALIVE_TIMEOUT`.
const PROBE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

pub use client::{ClientConfig, Endpoint, LinkState, RemoteShard};
pub use server::{Server, ServerConfig};
pub use service::{CallError, Service, ServiceClient};
pub use tls::TlsConfig;

#[cfg(test)]
mod tests;
