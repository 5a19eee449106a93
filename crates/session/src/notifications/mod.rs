//! LISTEN, UNLISTEN and NOTIFY.
//!
//! The statements only add to the transaction's `outbox`. At the commit, the notifications go into
//! the log entry of one shard, so they are exactly as durable as the commit. Each gateway with
//! listeners reads them from all shards (`hub`), and the wire layer sends them between
//! transactions.

pub(crate) mod hub;

pub(crate) mod outbox;

use std::{
    collections::BTreeSet,
    sync::Arc,
    task::{Context, Poll},
};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::Execution;
use cortex_shard_api::{
    Datum, ShardId, ValueError, ValueErrorKind,
    client::RequestContext,
    notifications::{Notification, SINCE},
};

use self::{hub::Subscription, outbox::Action};
use super::{
    session::{Session, functions::SessionHandle, shared::needs_upgrade},
    transaction::Transaction,
};
use crate::session::shared::Gateway;

/// PostgreSQL's limits, in bytes.
const CHANNEL_BYTES_MAX: usize = 63;
const PAYLOAD_BYTES_MAX: usize = 7999;

/// Maximum number of channels that a session listens on.
const CHANNELS_MAX: usize = 100_000;

pub(crate) fn run_notify(
    session: &mut Session,
    channel: &str,
    payload: &str,
) -> Result<Execution, PgError> {
    session.ensure_transaction();
    session.functions.notify(channel, payload)?;
    Ok(Execution::command("NOTIFY"))
}

pub(crate) fn run_listen(session: &mut Session, channel: &str) -> Result<Execution, PgError> {
    session.functions.check_notifications("LISTEN")?;
    session.ensure_transaction();
    session.functions.outbox.push(Action::Listen(channel.to_owned()))?;
    Ok(Execution::command("LISTEN"))
}

/// `None` stands for all channels.
pub(crate) fn run_unlisten(
    session: &mut Session,
    channel: Option<&str>,
) -> Result<Execution, PgError> {
    session.ensure_transaction();
    session.functions.outbox.push(Action::Unlisten(channel.map(str::to_owned)))?;
    Ok(Execution::command("UNLISTEN"))
}

impl SessionHandle {
    /// Runs NOTIFY and `pg_notify`.
    pub(crate) fn notify(&self, channel: &str, payload: &str) -> Result<(), ValueError> {
        self.check_notifications("NOTIFY")?;
        let invalid = |message| Err(ValueError::new(ValueErrorKind::InvalidParameter, message));
        if channel.is_empty() {
            return invalid("channel name cannot be empty");
        } else if channel.len() > CHANNEL_BYTES_MAX {
            return invalid("channel name too long");
        } else if payload.len() > PAYLOAD_BYTES_MAX {
            return invalid("payload string too long");
        }
        self.outbox.push(Action::Notify(Arc::new(Notification {
            database: self.database,
            process_id: self.process_id,
            channel: channel.to_owned(),
            payload: payload.to_owned(),
        })))
    }

    fn check_notifications(&self, statement: &str) -> Result<(), ValueError> {
        let cluster = self.gateway.store.cluster();
        if cluster.is_standby() {
            let message = format!("cannot execute {statement} during recovery");
            return Err(ValueError::new(ValueErrorKind::ReadOnlyTransaction, message));
        }
        if !self.gateway.supports(SINCE) {
            return Err(needs_upgrade(statement));
        }
        Ok(())
    }

    /// Runs the functions about notifications. Returns `None` for any other function.
    pub(crate) fn about_notifications(
        &self,
        name: &str,
        args: &[Datum],
    ) -> Option<Result<Datum, ValueError>> {
        let text = |index: usize| match args.get(index) {
            Some(Datum::Text(text)) => &**text,
            _ => "",
        };
        Some(match name {
            "pg_notify" => self.notify(text(0), text(1)).map(|()| Datum::Text("".into())),
            "pg_notification_queue_usage" => Ok(Datum::Float8(self.gateway.listeners.usage())),
            // The set-returning function splits the text. A name cannot contain NUL.
            "pg_listening_channels" => {
                let channels = self.gateway.listeners.channels(self.process_id);
                Ok(Datum::Text(Vec::from_iter(channels).join("\0").into()))
            }
            _ => return None,
        })
    }
}

/// What remains to be done for a transaction's outbox once its outcome is known.
#[derive(Debug, Default)]
pub(crate) struct Committing {
    /// The session's channels before and after the transaction, if it changes them.
    channels: Option<(BTreeSet<String>, BTreeSet<String>)>,
    /// The shard that logs the notifications, if a session of this gateway waits for any of them.
    awaited: Option<ShardId>,
}

impl Committing {
    pub fn is_empty(&self) -> bool {
        self.channels.is_none() && self.awaited.is_none()
    }

    /// Starts to listen on the new channels, so that no notification after the commit is missed,
    /// and passes the notifications to a shard.
    pub async fn prepare(
        &mut self,
        session: &mut Session,
        transaction: &mut Transaction,
        has_ddl: bool,
    ) -> Result<(), PgError> {
        let (hub, process_id) = (session.gateway.listeners.clone(), session.functions.process_id);
        let mut notifications = Vec::new();
        let unchanged = || {
            let before = hub.channels(process_id);
            (before.clone(), before)
        };
        for action in session.functions.outbox.take() {
            let channels = &mut self.channels;
            match action {
                Action::Notify(it) => notifications.push(Arc::unwrap_or_clone(it)),
                Action::Listen(it) => _ = channels.get_or_insert_with(unchanged).1.insert(it),
                Action::Unlisten(Some(it)) => {
                    channels.get_or_insert_with(unchanged).1.remove(&it);
                }
                Action::Unlisten(None) => channels.get_or_insert_with(unchanged).1.clear(),
            }
        }
        if let Some((before, after)) = &self.channels
            && !after.is_subset(before)
        {
            if after.len() > CHANNELS_MAX {
                let message = format!("a session can listen on at most {CHANNELS_MAX} channels");
                return Err(PgError::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
            }
            if session.subscription.is_none() {
                session.subscription = Some(hub.subscribe(session.database, process_id).await?);
            }
            hub.set_channels(process_id, before | after);
        }
        if notifications.is_empty() {
            return Ok(());
        }
        let shards = &session.gateway.shards;
        let first = || shards.data().first().copied().unwrap_or(ShardId::HOME);
        let shard = transaction.choose_carrier(has_ddl, first);
        self.awaited = hub.is_awaited(&notifications).then_some(shard);
        let context = RequestContext { txn: Some(transaction.id), ..session.request_base() };
        Ok(shards.get(shard)?.notify(&context, notifications).await?)
    }

    /// Applies LISTEN and UNLISTEN. As in PostgreSQL, the listeners of this gateway have the
    /// notifications before the sender gets its response.
    pub async fn finish(
        self,
        gateway: &Gateway,
        functions: &SessionHandle,
        subscription: &mut Option<Subscription>,
        is_committed: bool,
    ) {
        let hub = gateway.listeners.clone();
        if let Some((before, after)) = self.channels {
            let channels = if is_committed { after } else { before };
            if channels.is_empty() {
                *subscription = None;
            }
            hub.set_channels(functions.process_id, channels);
        }
        if let Some(shard) = self.awaited.filter(|_| is_committed) {
            hub.catch_up(shard).await;
        }
    }
}

/// Returns the notifications for the client. There are none during a transaction.
pub(crate) fn poll_delivery(
    subscription: Option<&Subscription>,
    transaction: Option<&Transaction>,
    cx: &mut Context<'_>,
) -> Poll<Result<Vec<Arc<Notification>>, PgError>> {
    match subscription {
        Some(subscription) => subscription.poll(cx, transaction.is_none()),
        None => Poll::Pending,
    }
}
