//! The session state from which shard requests are built: settings, transaction and statement time.
//!
//! COPY FROM has its own scope while its data arrives, because the wire layer holds the session.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_cluster::{clock::now_micros, standby_names::Standbys};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::CommitShield;
use cortex_shard_api::{
    ShardError, ShardId, client::RequestContext, cross_shard, usage::BRIEF_WAIT,
    value::check_settings::CheckSettings,
};
use cortex_system_catalog::monitoring::activity::ActivityHandle;
use parking_lot::Mutex;

use super::shared::Gateway;
use crate::{
    settings::Settings,
    transaction::{Block, Transaction},
};

/// A borrowed view of the session for building shard requests.
pub(crate) struct Scope<'s> {
    pub gateway: &'s Arc<Gateway>,
    pub settings: &'s mut Settings,
    pub transaction: &'s mut Option<Transaction>,
    pub activity: &'s ActivityHandle,
    pub shield: &'s Arc<CommitShield>,
    pub statement_micros: i64,
    /// Commits that followers must confirm before the client gets a response.
    pub unconfirmed: &'s mut Vec<Unconfirmed>,
}

impl<'s> Scope<'s> {
    pub fn begin(&mut self, block: Block) {
        *self.transaction = Some(self.new_transaction(block));
    }

    fn new_transaction(&mut self, block: Block) -> Transaction {
        self.settings.begin_transaction();
        let txn = self.gateway.next_txn();
        self.activity.update(|activity| activity.txn = Some(txn));
        Transaction::new(txn, block, now_micros())
    }

    /// The open transaction; begins an implicit one if there is none.
    pub fn into_transaction(mut self) -> &'s mut Transaction {
        let open = self.transaction.take();
        let open = open.unwrap_or_else(|| self.new_transaction(Block::Implicit));
        self.transaction.insert(open)
    }

    /// Like `into_transaction`, but only borrows the scope.
    pub fn ensure_transaction(&mut self) -> &mut Transaction {
        self.reborrow().into_transaction()
    }

    fn reborrow(&mut self) -> Scope<'_> {
        Scope {
            gateway: self.gateway,
            settings: self.settings,
            transaction: self.transaction,
            activity: self.activity,
            shield: self.shield,
            statement_micros: self.statement_micros,
            unconfirmed: self.unconfirmed,
        }
    }

    pub fn request_base(&self) -> RequestContext {
        request_base(self.settings, self.transaction.as_ref(), self.statement_micros)
    }

    /// Returns the context for a write or lock. Begins a transaction if there is none, and
    /// registers the shard with it.
    pub async fn write_context(&mut self, shard: ShardId) -> Result<RequestContext, PgError> {
        // A delegate must decline another shard before its snapshot is found to be missing.
        self.gateway.shards.get(shard)?;
        let is_strict = self.settings.refuses_several_shards();
        let transaction = self.ensure_transaction();
        let crosses = transaction.touches_another(shard);
        if is_strict && crosses {
            return Err(several_shards());
        }
        let base = transaction.base_on(shard).await?;
        transaction.touch(shard);
        let (txn, mark) = (transaction.id, transaction.mark);
        Ok(RequestContext { txn: Some(txn), mark, base, ..self.waiting_base(crosses) })
    }

    /// Like `request_base`, for a request that may wait for locks. `crosses` is true if the
    /// transaction has locks on another shard.
    pub fn waiting_base(&self, crosses: bool) -> RequestContext {
        let mut context = self.request_base();
        if self.transaction.as_ref().and_then(brief_wait).is_none() {
            context.lock_timeout = self.settings.lock_limit(crosses);
            context.waits_across_shards = crosses && self.gateway.supports(cross_shard::SINCE);
        }
        context
    }

    /// Under `cortex.multi_shard_writes = 'strict'`, rejects a multi-shard write before any request
    /// is sent.
    pub fn refuse_several(&self, shards: impl IntoIterator<Item = ShardId>) -> Result<(), PgError> {
        let touched = self.transaction.iter().flat_map(|it| it.touched().iter().copied());
        let mut all: BTreeSet<ShardId> = touched.chain(shards).collect();
        all.remove(&ShardId::TEMPORARY);
        match all.len() > 1 && self.settings.refuses_several_shards() {
            true => Err(several_shards()),
            false => Ok(()),
        }
    }

    pub fn lock_error(
        &self,
        shard: ShardId,
        context: &RequestContext,
        error: ShardError,
    ) -> PgError {
        lock_error(self.settings, shard, context, error)
    }
}

/// Delegates on several shards lock in no order, so one that waits longer gives up. The gateway
/// then runs the statements.
fn brief_wait(transaction: &Transaction) -> Option<Duration> {
    transaction.never_waits.then_some(Duration::ZERO).or(transaction.part.map(|_| BRIEF_WAIT))
}

/// Returns the context that all shard requests share.
pub(crate) fn request_base(
    settings: &Settings,
    transaction: Option<&Transaction>,
    statement_micros: i64,
) -> RequestContext {
    RequestContext {
        txn: None,
        mark: transaction.map_or(0, |transaction| transaction.mark),
        snapshot: None,
        now_micros: transaction.map_or_else(now_micros, |transaction| transaction.started_micros),
        statement_micros,
        any_replica: false,
        lock_timeout: transaction.and_then(brief_wait).or(settings.lock_timeout()),
        timeout: settings.statement_timeout(),
        check_settings: CheckSettings::of(settings.value_settings()),
        trace: None,
        process_id: 0,
        base: None,
        tracks_reads: false,
        skipped_columns: Default::default(),
        part: None,
        command: None,
        receipt: None,
        checks_remotely: false,
        lists_keys: false,
        rekey_check: None,
        removal: Default::default(),
        waits_across_shards: false,
        edited_micros: transaction.and_then(|transaction| transaction.edited_micros),
        opens_lazily: false,
        is_queued: None,
        cancel: None,
    }
}

/// Converts a shard error. A lock timeout counts as a deadlock if the transaction holds locks on
/// another shard.
pub(crate) fn lock_error(
    settings: &Settings,
    shard: ShardId,
    context: &RequestContext,
    error: ShardError,
) -> PgError {
    let crossed = context.lock_timeout != settings.lock_timeout();
    match error {
        ShardError::LockNotAvailable { .. } if crossed => ShardError::Deadlock {
            detail: format!(
                "A lock on shard {shard} was not granted within cortex.cross_shard_lock_timeout \
                 while the transaction holds locks on other shards."
            ),
        }
        .into(),
        error => with_move_retry(error.into()),
    }
}

/// Makes a statement that has changed a shard key undo its attempt, as after a schema change.
pub(crate) fn with_move_retry(error: PgError) -> PgError {
    if error.moves_rows { error.stale() } else { error }
}

/// Returns the 0A000 error of `cortex.multi_shard_writes = 'strict'`.
fn several_shards() -> PgError {
    PgError::new(
        SqlState::FEATURE_NOT_SUPPORTED,
        "the transaction would write on more than one shard",
    )
    .with_detail("Each shard commits on its own: such a transaction is not atomic.")
    .with_hint(
        "Keep a transaction's rows under one shard key, or SET cortex.multi_shard_writes = \
         'best_effort'.",
    )
}

/// The slot in which a lent transaction is returned.
pub(crate) type Returned = Arc<Mutex<Option<Transaction>>>;

/// The scope of a COPY FROM. It holds the session's transaction and returns it when the COPY ends,
/// on success or failure.
#[derive(Debug)]
pub(crate) struct LentScope {
    pub gateway: Arc<Gateway>,
    pub settings: Settings,
    pub transaction: Option<Transaction>,
    pub activity: Arc<ActivityHandle>,
    pub shield: Arc<CommitShield>,
    pub statement_micros: i64,
    /// Always empty, because the session commits the transaction.
    pub unconfirmed: Vec<Unconfirmed>,
    pub returned: Returned,
}

impl LentScope {
    pub fn scope(&mut self) -> Scope<'_> {
        Scope {
            gateway: &self.gateway,
            settings: &mut self.settings,
            transaction: &mut self.transaction,
            activity: &self.activity,
            shield: &self.shield,
            statement_micros: self.statement_micros,
            unconfirmed: &mut self.unconfirmed,
        }
    }
}

impl Drop for LentScope {
    fn drop(&mut self) {
        *self.returned.lock() = self.transaction.take();
    }
}

/// A commit that followers have not confirmed yet.
#[derive(Clone, Debug)]
pub(crate) struct Unconfirmed {
    pub(crate) shard: ShardId,
    /// The connection that carried the commit. Only the leader on that connection can confirm it.
    pub(crate) connection: u64,
    pub(crate) standbys: Arc<Standbys>,
}
