//! Logs stamps, changes of the log holds, and the headers of row changes.

use std::sync::Arc;

use cortex_shard_api::{LogIndex, ShardError, log_holds::LogChange, replica::Place};

use super::{Group, Sequencer};
use crate::{
    entry::OpWriter,
    log_holds,
    row_changes::{definitions::Definition, headers::Headers},
    stamps,
    storage::Op,
    txn::request::Reply,
};

impl Sequencer {
    /// Logs one stamp for the requests that have arrived together, if a consumer needs it for the
    /// next entry.
    pub(super) fn stamp(&mut self, group: &mut Group, has_changes: bool) {
        if !group.is_stamped && (group.needs_stamps || self.core.log_holds.need_stamp(has_changes))
        {
            group.is_stamped = true;
            self.push_entry(group, stamps::entry());
        }
    }

    /// Returns the operations that announce so many bytes of row changes.
    pub(super) fn header(
        &mut self,
        n_bytes: u64,
        definitions: &[Arc<Definition>],
    ) -> Result<Vec<Op>, ShardError> {
        if n_bytes == 0 {
            return Ok(Vec::new());
        }
        let (core, state) = (&*self.core, self.core.published.load());
        let headers = self.headers.take().map_or_else(|| Headers::load(&*state.snapshot), Ok);
        let headers = self.headers.insert(headers.map_err(|error| core.storage_error(error))?);
        let held = Place { index: self.stages.before_open(state.applied), lsn: state.lsn };
        headers.ops(core, held, n_bytes, definitions).map_err(|error| core.storage_error(error))
    }

    /// Joins the group, so that commits do not wait for a separate write to the disk and the replicas.
    pub(super) fn take_heartbeat(
        &mut self,
        group: &mut Group,
        tenure: u64,
        reply: Reply<LogIndex>,
    ) {
        if let Err(error) = self.core.check_tenure(tenure) {
            let _ = reply.send(Err(error));
            return;
        }
        let before = std::mem::replace(&mut group.needs_stamps, true);
        self.take_payload(group, OpWriter::batch(&[]).finish(), reply);
        group.needs_stamps = before;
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
                let mut group = Group { needs_stamps: true, ..Group::default() };
                let mut writer = OpWriter::batch(&[]);
                ops.iter().for_each(|op| writer.put(op));
                self.take_payload(&mut group, writer.finish(), reply);
                self.finish(group).await;
            }
            Err(error) => _ = reply.send(Err(error)),
        }
    }
}
