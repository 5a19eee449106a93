//! The process types of a cluster (node, meta, shard and gateway) and the related commands.
//!
//! Each process binds its port, locks its data directory, joins the cluster and serves until it is
//! stopped. This module holds that sequence and the shared code. The services are in `cluster`,
//! `cortex_session` and `cortex_shard_node`, and the transport is in `cortex_shard_rpc`.

pub mod meta;

pub mod shard;

pub mod node;

pub mod init;

mod delegates;
mod member;

mod replicas;

mod elections;

mod meta_addresses;

mod repair;

mod open_port;

pub mod temporary;

pub mod ready;

pub mod recover;

pub mod check;

pub mod certs;

pub mod visitor;

pub mod control;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use cortex_cluster::{Shards, remote::RemoteMeta};
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{
        ClusterError, Identity, Join, Joined, Member, MemberState, Members, MetaClient, Replica,
    },
};
use cortex_shard_rpc::{ClientConfig, Endpoint, RemoteShard, Server, client::refused};
use cortex_telemetry::say;
use parking_lot::Mutex;

use crate::config::{NodeConfig, NodeTls, addresses};

/// Pause between attempts to reach the meta process at the start.
const JOIN_PAUSE: Duration = Duration::from_millis(200);

/// Number of failed attempts before a message is printed.
const JOIN_QUIET: usize = 5;

/// Resolves a listen address.
async fn resolve(listen: &str) -> Result<SocketAddr> {
    let mut found = tokio::net::lookup_host(listen)
        .await
        .with_context(|| format!("could not listen on {listen}"))?;
    found.next().ok_or_else(|| anyhow!("could not listen on {listen}: the name has no address"))
}

/// Returns the advertised address, which must reach this process from other hosts too.
pub fn advertised(advertise: Option<&str>, listening: SocketAddr) -> Result<String> {
    match advertise {
        Some(address) => {
            let port = listening.port();
            let after_bracket = address.rsplit(']').next().unwrap_or(address);
            let has_port = after_bracket.contains(':');
            Ok(if has_port { address.to_owned() } else { format!("{address}:{port}") })
        }
        None if listening.ip().is_unspecified() => bail!(
            "other processes cannot reach the address {listening}: specify one with --advertise \
             HOST:PORT"
        ),
        None => Ok(listening.to_string()),
    }
}

/// Binds the port of a meta or shard process before its cluster is known. Returns the server and
/// the advertised address.
async fn bind(config: &NodeConfig) -> Result<(Server, String)> {
    let listen = resolve(&config.listen).await?;
    open_port::check(config, listen)?;
    let server = control::server_config(config.tls.clone());
    let server = Server::bind(listen, server).await?;
    let address = advertised(config.advertise.as_deref(), server.address())?;
    Ok((server, address))
}

fn client_config(tls: Option<&NodeTls>) -> ClientConfig {
    ClientConfig { tls: tls.cloned(), ..ClientConfig::default() }
}

/// Joins the cluster, waiting for the meta process; `address` may be a list.
pub async fn join(
    address: &str,
    tls: Option<&NodeTls>,
    join: Join,
) -> Result<(Arc<RemoteMeta>, Joined)> {
    join_or_fall_back(address, "", tls, join).await
}

/// Like `join`. The list `stored` is used while no process of `address` answers.
async fn join_or_fall_back(
    address: &str,
    stored: &str,
    tls: Option<&NodeTls>,
    join: Join,
) -> Result<(Arc<RemoteMeta>, Joined)> {
    let meta = RemoteMeta::new(address, &client_config(tls)).map_err(|error| anyhow!("{error}"))?;
    meta.fall_back_to(stored);
    let mut n_failed = 0;
    loop {
        match meta.join(join.clone()).await {
            Ok(joined) => return Ok((Arc::new(meta), joined)),
            Err(ClusterError::Unavailable { reason }) => {
                for address in addresses(address) {
                    if let Some(why) = refused(&address, tls).await {
                        bail!("could not join the meta process at {address}: {why}");
                    }
                }
                n_failed += 1;
                if n_failed == JOIN_QUIET {
                    say(format_args!("waiting for the meta process: {reason}"));
                }
                tokio::time::sleep(JOIN_PAUSE).await;
            }
            Err(error) => bail!("{error}"),
        }
    }
}

/// Clients of the shards, with their current addresses.
#[derive(Debug)]
pub struct RemoteShards {
    shards: Shards,
    /// The same clients as concrete types, so that their addresses can be changed.
    clients: Mutex<Vec<Arc<RemoteShard>>>,
    cluster: Identity,
    caller: String,
    config: ClientConfig,
}

impl RemoteShards {
    pub fn new(cluster: Identity, caller: String, tls: Option<&NodeTls>) -> RemoteShards {
        RemoteShards {
            shards: Shards::new([]),
            clients: Mutex::default(),
            cluster,
            caller,
            config: client_config(tls),
        }
    }

    /// Returns the address for requests to a shard: the leader's, or that of a follower that is up.
    /// A follower that was chosen before is kept.
    fn place_of(&self, members: &Members, shard: &Member, from_followers: bool) -> String {
        let id = ShardId(shard.id);
        let followers =
            members.replicas_of(id).filter(|it| !it.leads && it.state == MemberState::Up);
        let followers: Vec<&Replica> = followers.filter(|_| from_followers).collect();
        let now = self.clients.lock().iter().find(|it| it.id() == id).map(|it| it.address());
        let stays = followers.iter().find(|it| Some(&it.address) == now.as_ref());
        stays.or(followers.first()).map_or(&shard.address, |it| &it.address).clone()
    }

    /// Returns a client for one fixed replica, regardless of which replica leads.
    fn client(&self, shard: ShardId, address: &str) -> Arc<RemoteShard> {
        let endpoint = Endpoint {
            shard,
            address: address.to_owned(),
            cluster: self.cluster.to_string(),
            caller: self.caller.clone(),
        };
        RemoteShard::connect_lazy(endpoint, self.config.clone())
    }

    /// Returns a client for a shard whose address may change.
    fn connect(&self, shard: ShardId, address: &str) -> Arc<RemoteShard> {
        let client = self.client(shard, address);
        self.clients.lock().push(client.clone());
        client
    }

    /// Adds the meta shard.
    fn add_meta(&self, address: &str) {
        let client: Arc<dyn ShardClient> = self.connect(ShardId::META, address);
        self.shards.keep(&[ShardId::META], |_| client.clone());
    }

    /// Applies a new membership: adds clients for new members, updates addresses and drops removed
    /// members.
    fn follow(&self, members: &Members) {
        self.follow_from(members, false);
    }

    /// Like `follow`. With `from_followers`, requests go to followers where a shard has any.
    fn follow_from(&self, members: &Members, from_followers: bool) {
        let place = |it: &Member| (ShardId(it.id), self.place_of(members, it, from_followers));
        let mut known: Vec<_> = members.shards().map(place).collect();
        let meta = members.replicas_of(ShardId::META).find(|it| it.leads);
        known.extend(meta.map(|it| (ShardId::META, it.address.clone())));
        let find = |id: ShardId| known.iter().find(|(known, _)| *known == id);
        self.clients.lock().retain(|client| {
            let id = client.id();
            if let Some((_, address)) = find(id) {
                client.set_address(address);
            }
            id == ShardId::META || find(id).is_some()
        });
        let shards = known.iter().map(|(id, _)| *id).filter(|id| *id != ShardId::META);
        let mut ids: Vec<ShardId> = shards.collect();
        if self.shards.all().contains_key(&ShardId::META) {
            ids.push(ShardId::META);
        }
        self.shards.keep(&ids, |id| {
            let address = find(id).map_or("", |(_, address)| address.as_str());
            self.connect(id, address)
        });
    }
}
