//! Handlers of the requests of consumers with a log hold.

use cortex_shard_api::{
    ShardError,
    changes::{RowChanges, RowChangesRequest},
    copies::CopyCursor,
    hybrid_clock,
    log_holds::{HeldEntries, LogChange, LogStatus},
};

use super::gate::Admitted;
use crate::{log_reader::LogReader, row_changes, txn::request::Request};

impl Admitted<'_> {
    pub(super) async fn log_status(&self) -> Result<LogStatus, ShardError> {
        self.check_open()?;
        self.core.log_status()
    }

    pub(super) async fn change_log(&self, change: LogChange) -> Result<LogStatus, ShardError> {
        self.ask(|reply| Request::ChangeLog { tenure: self.tenure, change, reply }).await?;
        self.core.log_status()
    }

    pub(super) async fn read_row_changes(
        &self,
        request: RowChangesRequest,
    ) -> Result<RowChanges, ShardError> {
        self.check_open()?;
        if let Some(stamp) = request.pass
            && row_changes::read::newest_stamp(&self.core)? <= stamp
        {
            hybrid_clock::observe(stamp);
            self.change_log(LogChange::Heartbeat).await?;
        }
        row_changes::read::read(&self.core, request).await
    }

    pub(super) async fn read_held(
        &self,
        after: CopyCursor,
        last: CopyCursor,
    ) -> Result<Option<HeldEntries>, ShardError> {
        self.check_open()?;
        let (core, applied) = (&*self.core, self.core.published.load().applied);
        let read = async {
            // A promotion without Raft may have replaced the end that the consumer has seen.
            LogReader::new(core, last, applied)?;
            LogReader::new(core, after, last.after)?.entries().await
        };
        read.await.map(Some).or_else(|stop| stop.if_lost(core.id, None))
    }
}
