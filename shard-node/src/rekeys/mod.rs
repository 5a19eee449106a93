//! A shard's part in hiding the two commits of a shard key change from readers (docs/adr/0052).

pub(crate) mod queue;

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{
    Oid, ShardError,
    rekeys::{Rekey, RekeyCheck, Ticket},
};

/// The newest rekey of each table whose commit has reached this shard.
#[derive(Clone, Default)]
pub(crate) struct SeenRekeys(Arc<BTreeMap<Oid, Ticket>>);

impl SeenRekeys {
    pub(crate) fn add(&mut self, rekey: &Rekey) {
        for table in &rekey.tables {
            let newest = Arc::make_mut(&mut self.0).entry(*table).or_default();
            *newest = rekey.ticket.max(*newest);
        }
    }

    pub(crate) fn newest(&self) -> Option<Ticket> {
        self.0.values().copied().max()
    }

    pub(crate) fn check(&self, check: RekeyCheck, table: Oid) -> Result<(), ShardError> {
        match if check.covers_all_tables { self.newest() } else { self.0.get(&table).copied() } {
            Some(ticket) if ticket >= check.horizon => Err(ShardError::Rekeyed { ticket }),
            _ => Ok(()),
        }
    }
}
