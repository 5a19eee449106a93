//! Serves logical replication: the commands of a replication connection, the SQL functions on
//! slots, and the output plugin pgoutput (docs/adr/0055).
//!
//! `cortex_cluster::changes` has the slots and merges the changes of the shards.

mod commands;
pub(crate) mod functions;
mod options;
mod parse;
mod pgoutput;
pub(crate) mod position;
mod slots;
mod stream;
mod table_format;

use std::sync::Arc;

use cortex_cluster::changes::Slot;
use cortex_system_catalog::monitoring::senders::Sender;

pub(crate) use self::{
    commands::{begin_replication, run_command},
    slots::drop_temporary_slots,
};
use crate::transaction::exported::Snapshot;

/// The replication state of a session.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    /// Set on a replication connection.
    sender: Option<Arc<Sender>>,
    temporary_slots: Vec<Arc<Slot>>,
    /// The snapshot of the last CREATE_REPLICATION_SLOT, which lasts until the next command.
    exported: Option<Arc<Snapshot>>,
}

impl Replication {
    pub fn has_temporary_slots(&self) -> bool {
        !self.temporary_slots.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use cortex_cluster::changes::SLOTS_MAX;
    use cortex_shard_api::log_holds::BYTES_DEFAULT;
    use cortex_system_catalog::monitoring::senders::SENDERS_MAX;

    use crate::settings::Settings;

    #[test]
    fn settings_show_the_limits() {
        let settings = Settings::new("postgres", &[]).expect("default settings");
        assert_eq!(settings.integer("max_replication_slots"), SLOTS_MAX as i64);
        assert_eq!(settings.integer("max_wal_senders"), SENDERS_MAX as i64);
        assert_eq!(settings.slot_bytes_max(), BYTES_DEFAULT);
    }
}
