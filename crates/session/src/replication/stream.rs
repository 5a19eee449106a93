//! The stream of START_REPLICATION: a slot's changes as XLogData messages.

use std::{sync::Arc, time::Duration};

use cortex_async_impl::async_impl;
use cortex_cluster::{changes::ChangeStream, clock::now_micros};
use cortex_errors::PgError;
use cortex_session_api::{
    encode::FLUSH_BYTES,
    replication::{ReplicationStream, StandbyStatus, xlog_data},
};
use cortex_shard_api::ids::Lsn;
use cortex_system_catalog::monitoring::senders::{Sender, SenderState};

use super::{parse::CommandOption, pgoutput::Output, slots::HeldSlot};
use crate::session::Session;

pub(super) struct SlotStream {
    changes: ChangeStream,
    slot: HeldSlot,
    output: Output,
    sender: Arc<Sender>,
    timeout: Option<Duration>,
}

impl SlotStream {
    pub async fn open(
        session: &mut Session,
        sender: Arc<Sender>,
        slot: &str,
        start: Lsn,
        options: &[CommandOption],
    ) -> Result<SlotStream, PgError> {
        let slot = HeldSlot::acquire(session, slot).await?;
        let output = Output::new(session, options).await?;
        let changes = slot.stream(start).await?;
        let timeout = session.settings.wal_sender_timeout();
        Ok(SlotStream { changes, slot, output, sender, timeout })
    }
}

#[async_impl]
impl ReplicationStream for SlotStream {
    fn encode(&mut self, out: &mut Vec<u8>) -> Result<bool, PgError> {
        let now = now_micros();
        while out.len() < FLUSH_BYTES
            && let Some(event) = self.changes.next()?
        {
            self.output.encode(event, &mut |lsn, message| {
                // As in PostgreSQL, the description of a table or a type has no position.
                let is_description = matches!(message.first(), Some(b'R' | b'Y'));
                xlog_data(out, if is_description { 0 } else { lsn.0 }, now, message);
            })?;
        }
        let has_more = out.len() >= FLUSH_BYTES;
        self.sender.update(|it| {
            it.sent = self.changes.lsn().0;
            if it.state != SenderState::Streaming {
                it.state = if has_more { SenderState::Catchup } else { SenderState::Streaming };
            }
        });
        Ok(has_more)
    }

    async fn fill(&mut self, wait: Duration) -> Result<(), PgError> {
        self.changes.fill(wait).await?;
        self.output.follow_catalog()
    }

    fn lsn(&self) -> u64 {
        self.changes.lsn().0
    }

    fn confirm(&mut self, status: StandbyStatus) {
        self.changes.confirm(Lsn(status.flushed));
        self.sender.update(|it| it.reply = Some((status, now_micros())));
    }

    async fn save(&mut self) -> Result<(), PgError> {
        self.changes.save().await
    }

    fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    async fn finish(self: Box<Self>) -> Result<(), PgError> {
        let SlotStream { mut changes, slot, sender, .. } = *self;
        sender.update(|it| it.state = SenderState::Startup);
        let saved = changes.save().await;
        drop(changes);
        slot.release().await;
        saved
    }
}
