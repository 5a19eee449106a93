//! The sequencer's part in receipts: the first of a commit and its abort decides.

use cortex_shard_api::{LogIndex, ShardError, commits::Receipt};

use super::{Group, Sequencer};
use crate::{
    entry::OpWriter,
    storage::Op,
    txn::{
        receipts::{self, Slots},
        request::Reply,
    },
};

impl Sequencer {
    /// Returns the slots, which the first receipt of a tenure loads.
    fn slots(&mut self) -> Result<&mut Slots, ShardError> {
        let load = || Slots::load(&*self.core.published.load().snapshot);
        let slots = self.slots.take().map_or_else(load, Ok);
        Ok(self.slots.insert(slots.map_err(|error| self.core.storage_error(error))?))
    }

    /// Returns the receipt of a commit. Fails if its gateway has given up on the commit.
    pub(super) fn receipt_op(
        &mut self,
        receipt: Receipt,
        response: &[u8],
    ) -> Result<Op, ShardError> {
        match self.slots()?.is_unused(receipt) {
            true => Ok(receipts::op(receipt, self.next, Some(response))),
            false => Err(ShardError::TransactionLost { shard: self.core.id }),
        }
    }

    /// Aborts a commit unless it has an outcome. Answers once the outcome is published.
    pub(super) fn take_abort(
        &mut self,
        group: &mut Group,
        tenure: u64,
        receipt: Receipt,
        reply: Reply<LogIndex>,
    ) {
        match self.core.check_tenure(tenure).and_then(|()| self.log_abort(group, receipt)) {
            Ok(()) => self.take_barrier(group, reply),
            Err(error) => _ = reply.send(Err(error)),
        }
    }

    fn log_abort(&mut self, group: &mut Group, receipt: Receipt) -> Result<(), ShardError> {
        let known = receipts::resolution(&*self.core.published.load().snapshot, receipt);
        if known.map_err(|it| self.core.storage_error(it))?.is_none()
            && self.slots()?.is_unused(receipt)
        {
            self.core.check_writable()?;
            let mut writer = OpWriter::batch(&[]);
            writer.put(&receipts::op(receipt, self.next, None));
            let index = self.push(group, writer.finish());
            self.slots()?.note(receipt, index);
        }
        Ok(())
    }

    /// Deletes old receipts in a group of their own, if there are too many.
    pub(super) async fn evict_receipts(&mut self) {
        let Some(slots) =
            self.slots.take_if(|it| it.is_full() && self.core.check_writable().is_ok())
        else {
            return;
        };
        let evictions = slots.evictions(&*self.core.published.load().snapshot);
        match evictions {
            Ok(ops) => {
                let (mut group, mut writer) = (Group::default(), OpWriter::batch(&[]));
                ops.iter().for_each(|op| writer.put(op));
                self.push(&mut group, writer.finish());
                self.finish(group).await;
            }
            Err(error) => {
                tracing::warn!(shard = %self.core.id, %error, "could not delete receipts")
            }
        }
    }
}
