//! `cortex.multi_shard_reads = 'strict'`: refuses a statement that reads more than one shard.
//!
//! The rule applies to the requests that are sent, so it holds for every executor, and for shards
//! that only parameter values select. Reference tables do not count: every shard has a copy.

use std::sync::{Arc, OnceLock};

use cortex_cluster::observed_reads::ReadObserver;
use cortex_shard_api::{ShardError, ShardId, TableDescriptor, ValueError, ValueErrorKind};

/// The shard that a statement has read.
#[derive(Debug, Default)]
pub(super) struct OneShard(OnceLock<ShardId>);

impl ReadObserver for OneShard {
    fn before_read(
        &self,
        shard: ShardId,
        tables: &[Arc<TableDescriptor>],
    ) -> Result<(), ShardError> {
        match tables.iter().find(|table| table.primary_copy().is_none()) {
            Some(table) if *self.0.get_or_init(|| shard) != shard => {
                let message = format!(
                    "the statement would read more than one shard, for table \"{}\"",
                    table.name
                );
                let hint = "Filter by the shard key, or SET cortex.multi_shard_reads = 'allow'.";
                Err(ValueError::new(ValueErrorKind::Unsupported, message).with_hint(hint).into())
            }
            Some(_) | None => Ok(()),
        }
    }
}
