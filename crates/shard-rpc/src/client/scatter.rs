//! Lets the reads of one statement share a connection if their shards are in the same process.
//!
//! Frames that are written together leave as one message, so a scatter costs one message for each
//! process instead of one for each shard. Other statements keep the shards' own connections, which
//! the server spreads over its threads.

use std::{
    cell::RefCell,
    sync::{Arc, atomic::Ordering},
};

use cortex_shard_api::ShardError;
use serde::de::DeserializeOwned;

use super::{
    Shared,
    connection::{Connection, InUse, Tables},
};
use crate::protocol::{call::Call, direct::SINCE_VERSION};

tokio::task_local! {
    /// The first connection to each process that the statement has used.
    static CARRIERS: RefCell<Vec<Arc<Connection>>>;
}

/// Runs work whose short reads share one connection to each process.
#[doc(hidden)]
pub fn scattered<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CARRIERS.scope(RefCell::default(), work)
}

impl Shared {
    /// Like `call`, for a read, which may travel on the connection of another shard.
    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        build: impl FnOnce(&mut Tables<'_>) -> Result<Call, ShardError>,
    ) -> Result<T, ShardError> {
        // The shard's own connection has the snapshots, so it stays in use until the answer.
        let own = self.connection().await?;
        let carrier = carrier(&own);
        let connection = carrier.as_ref().unwrap_or(&own);
        connection.room().await;
        let request = connection.send_for(self, &own, build)?;
        request.ok_or_else(|| self.nobody_asked())?.answer().await
    }
}

/// Returns the statement's connection to the process of `own`. If it has none, `own` becomes that.
fn carrier(own: &Arc<Connection>) -> Option<InUse> {
    if own.version < SINCE_VERSION || own.local.get().is_some() {
        return None;
    }
    let found = CARRIERS.try_with(|carriers| {
        let mut carriers = carriers.borrow_mut();
        carriers
            .retain(|it| !it.closed.is_cancelled() && !it.is_superseded.load(Ordering::Acquire));
        let found =
            carriers.iter().find(|it| it.flight.address == own.flight.address).map(InUse::new);
        carriers.extend(found.is_none().then(|| own.clone()));
        found
    });
    found.ok().flatten()
}
