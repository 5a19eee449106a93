//! Logs stamps and changes of the log holds.

use cortex_shard_api::{LogIndex, log_holds::LogChange};

use super::{Group, Sequencer};
use crate::{entry::OpWriter, log_holds, stamps, txn::request::Reply};

impl Sequencer {
    /// Logs one stamp for the requests that have arrived together, if the log has a consumer.
    pub(super) fn stamp(&mut self, group: &mut Group) {
        if !std::mem::replace(&mut group.is_stamped, true)
            && (group.changes_holds || self.core.log_holds.any_valid())
        {
            self.push_entry(group, stamps::entry());
        }
    }

    /// Runs between groups, so the published state has all holds and stages.
    pub(super) async fn change_log(
        &mut self,
        tenure: u64,
        change: LogChange,
        reply: Reply<LogIndex>,
    ) {
        let status = self.core.check_tenure(tenure).and_then(|()| self.core.log_status());
        match status.and_then(|status| log_holds::ops_of(change, &status)) {
            Ok(ops) => {
                let mut group = Group { changes_holds: true, ..Group::default() };
                let mut writer = OpWriter::batch(&[]);
                ops.iter().for_each(|op| writer.put(op));
                self.take_payload(&mut group, writer.finish(), reply);
                self.finish(group).await;
            }
            Err(error) => _ = reply.send(Err(error)),
        }
    }
}
