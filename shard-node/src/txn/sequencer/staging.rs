//! Logs the entries of staging transactions.

use std::time::Duration;

use bytes::Bytes;
use cortex_shard_api::LogIndex;

use super::{Answer, Group, Sequencer};
use crate::{
    entry,
    txn::{request::Reply, staging::Owner},
};

/// How often an idle sequencer checks whether the transactions of its stages have ended.
const POLL: Duration = Duration::from_millis(100);

pub(super) async fn next_check() {
    tokio::time::sleep(POLL).await;
}

impl Sequencer {
    pub(super) fn take_staged(
        &mut self,
        group: &mut Group,
        tenure: u64,
        (entries, owner): (Vec<Bytes>, Option<Owner>),
        reply: Reply<LogIndex>,
    ) {
        if let Err(error) = self.core.check_writable().and(self.core.check_tenure(tenure)) {
            let _ = reply.send(Err(error));
            return;
        }
        entries.into_iter().for_each(|entry| _ = self.push(group, entry));
        let index = LogIndex(self.next.0 - 1);
        self.stages.owners.extend(owner.map(|owner| (index, owner)));
        group.answers.push(Answer::Write { index, reply });
    }

    /// Ends the stages of failed transactions and of earlier leaders, which hold files and the log.
    pub(super) async fn discard_abandoned(&mut self) {
        if self.core.check_writable().and(self.core.check_readable()).is_ok() {
            let mut group = Group::default();
            for first in self.stages.abandoned() {
                self.push(&mut group, entry::discard(first));
            }
            self.finish(group).await;
        }
    }
}
