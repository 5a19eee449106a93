//! The session state that determines which replicas and row versions a statement reads.

use std::sync::Arc;

use cortex_cluster::Shards;
use cortex_shard_api::{client::RequestContext, rekeys::RekeyCheck};

use super::{functions::SessionHandle, scope::request_base, shared::Gateway};
use crate::{
    catalog::CatalogTransaction,
    command::CommandState,
    settings::Settings,
    transaction::{Transaction, exported::Snapshot},
};

/// A read-only view of the session for reading from shards.
pub(crate) struct Reads<'s> {
    pub gateway: &'s Arc<Gateway>,
    pub settings: &'s Settings,
    pub transaction: Option<&'s Transaction>,
    pub ddl: Option<&'s CatalogTransaction>,
    pub command: &'s CommandState,
    pub functions: &'s SessionHandle,
    pub statement_micros: i64,
    pub(super) readers: Option<&'s Shards>,
    pub(super) observed: Option<&'s Shards>,
}

impl<'s> Reads<'s> {
    /// Returns the context that all shard requests share.
    #[inline]
    pub fn request_base(&self) -> RequestContext {
        request_base(self.settings, self.transaction, self.statement_micros)
    }

    /// Returns the context for reads. It includes the transaction, so that reads see its writes.
    #[inline]
    pub fn read_base(&self) -> RequestContext {
        let txn = self.transaction.filter(|it| !it.touched().is_empty()).map(|it| it.id);
        let any_replica = self.readers.is_some() || self.settings.is_standby();
        let command = self.command.snapshot.as_ref().map(|it| it.command);
        let rekey_check = self.rekey_check();
        RequestContext { txn, any_replica, command, rekey_check, ..self.request_base() }
    }

    /// Like `read_base`, for a read that a row's change of shards cannot falsify.
    #[inline]
    pub fn unchecked_read_base(&self) -> RequestContext {
        RequestContext { rekey_check: None, ..self.read_base() }
    }

    /// Returns the check for all reads of a query that begins now. The snapshots of a transaction
    /// are checked when they are opened.
    #[inline]
    pub fn rekey_check(&self) -> Option<RekeyCheck> {
        if self.gateway.is_delegate {
            return self.transaction?.lent_rekey_check;
        }
        let cluster = self.gateway.store.cluster();
        self.snapshot().is_none().then(|| RekeyCheck {
            horizon: match self.reads_followers() {
                true => cluster.follower_horizon(),
                false => cluster.rekey_horizon(),
            },
            covers_all_tables: false,
        })
    }

    /// True if new snapshots may be opened on followers.
    #[inline]
    pub fn reads_followers(&self) -> bool {
        self.settings.is_standby()
            || self.readers.is_some() && self.snapshot().is_none() && !self.settings.reads_quorum()
    }

    /// Clients of the shards that the running statement reads from.
    #[inline]
    pub fn readers(&self) -> &'s Shards {
        self.command.pinned().map_or_else(|| self.unpinned_readers(), |it| &it.reads(self).shards)
    }

    #[inline]
    pub fn snapshot(&self) -> Option<&'s Snapshot> {
        self.transaction?.snapshot.as_deref()
    }

    /// Like `readers`, without the snapshot that the queries of a command share.
    pub fn unpinned_readers(&self) -> &'s Shards {
        self.observed.unwrap_or(self.replicas())
    }

    /// Like `unpinned_readers`, for reads that do not count as the statement's use of a shard.
    pub fn replicas(&self) -> &'s Shards {
        self.readers.unwrap_or(&self.gateway.shards)
    }
}
