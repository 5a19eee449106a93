//! The connections over which a shard fetches the rows of shuffles from other processes.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{ShardError, ShardId};
use cortex_shard_node::exec::Peers;
use cortex_shard_rpc::{LinkState, RemoteShard};
use parking_lot::Mutex;

use super::Host;

impl Host {
    /// Returns a function that connects on first use, and only to replicas of this cluster.
    pub(super) fn shuffle_peers(&self) -> Arc<Peers> {
        let (remote, members) = (self.peers(), self.members.clone());
        let clients = Mutex::new(BTreeMap::<(ShardId, String), Arc<RemoteShard>>::new());
        Arc::new(move |shard, address| {
            if !members.borrow().replicas_of(shard).any(|it| it.address == address) {
                return Err(ShardError::Unavailable {
                    shard,
                    reason: format!("it has no replica at {address}"),
                });
            }
            let mut clients = clients.lock();
            clients.retain(|_, client| !matches!(client.state(), LinkState::Down { .. }));
            let client = clients.entry((shard, address.to_owned()));
            Ok(client.or_insert_with(|| remote.client(shard, address)).clone())
        })
    }
}
