//! Logical replication out: slots, the replication protocol, pgoutput and real consumers.

pub mod connection;
mod consumers;
mod messages;
pub mod pgoutput;
mod protocol;
mod slot_functions;

use anyhow::Result;
use cortex_sql_tests::{Client, CortexServer};

/// Starts a server with the hash table `t`, the publication `p` and the slot `s`.
fn publisher() -> Result<(CortexServer, Client)> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v text) WITH (shard_by = 'hash(id)')")?;
    client.simple("CREATE PUBLICATION p FOR TABLE t")?;
    pgoutput::create_slot(&mut client, "s")?;
    Ok((server, client))
}
