//! Runs a whole plan of the row executor on one view of this shard.

use std::{fmt, panic::AssertUnwindSafe, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_row_executor::{Halt, Host, Options, Run, Statement, program};
use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{
        GetRequest, ProgramCall, ProgramOutcome, ProgramRequest, RequestContext, SCAN_BYTES_MAX,
        ScanRowsRequest, ShardClient, StoredRow,
    },
    row,
};
use futures::FutureExt;

use super::reads;
use crate::{core::Core, txn::snapshot::ReadView, write::eval_context};

pub(super) async fn run(
    core: Arc<Core>,
    view: ReadView,
    ProgramRequest { context, tables, call }: ProgramRequest,
) -> Result<ProgramOutcome, ShardError> {
    let ProgramCall { program, registers, parameters, is_part, reads_copies, is_forced, is_merged } =
        call;
    let shard = core.id;
    let invalid =
        || ShardError::Internal { shard, what: "a request has an invalid program".into() };
    let block = program::decode(&program, &tables).ok_or_else(invalid)?;
    let first = block.steps.first().filter(|_| is_part);
    let options = Options {
        opens_snapshots: true,
        is_forced,
        copies_on: reads_copies.then_some(shard),
        part: first.map(|step| (step.registers.start, shard)),
        ..Options::default()
    };
    let eval = eval_context(&context);
    let statement = Statement { registers, parameters: &parameters, eval, base: context };
    let mut host = InShard(Arc::new(Pinned { core, view }));
    let mut run = Run::new(&mut host, statement, options);
    let rows =
        async { if is_merged { run.part(&block).await } else { run.rows(&block, false).await } };
    // The executor trusts the positions in a plan, and this one came from another process.
    match AssertUnwindSafe(rows).catch_unwind().await.map_err(|_| invalid())? {
        Ok(rows)
            if rows.iter().map(|it| row::estimated_size(it)).sum::<usize>() > SCAN_BYTES_MAX =>
        {
            Ok(ProgramOutcome::TooLarge)
        }
        Ok(rows) => Ok(ProgramOutcome::Rows(rows)),
        Err(Halt::TooLarge) => Ok(ProgramOutcome::TooLarge),
        Err(Halt::Shard(error)) => Err(*error),
        Err(_) => Ok(ProgramOutcome::Declined),
    }
}

struct InShard(Arc<Pinned>);

#[async_impl]
impl Host for InShard {
    fn shard(&mut self, shard: ShardId) -> Result<Arc<dyn ShardClient>, Halt> {
        if shard == self.0.core.id { Ok(self.0.clone()) } else { Err(Halt::Host) }
    }
}

/// Answers every read from the view of the request, which has passed the gate.
struct Pinned {
    core: Arc<Core>,
    view: ReadView,
}

#[async_impl]
impl ShardClient for Pinned {
    fn id(&self) -> ShardId {
        self.core.id
    }

    async fn open_snapshot(
        &self,
        _: &RequestContext,
        _: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        Ok(SnapshotId(0))
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        reads::get(&self.core, &self.view, &request)
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        reads::scan_rows(&self.core, &self.view, &request)
    }
}

impl fmt::Debug for Pinned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pinned").field("shard", &self.core.id).finish_non_exhaustive()
    }
}
