//! The session as the host of the row executor.

use std::sync::Arc;

use cortex_async_impl::async_impl;
use cortex_cluster::Shards;
use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::{
    route::shards_for_scalar,
    rows::{Lock, RowPlan},
};
use cortex_row_executor::{
    Halt, Host, RowsToLock, Statement,
    search::{Batch, Nearest, Reached},
};
use cortex_shard_api::{
    Datum, LogIndex, ShardId, TableDescriptor,
    client::{Key, LockedRow, ShardClient},
    row::apart::SkippedColumns,
};

use crate::{
    cross_shard::lookup::locate,
    read::lock_requests::{TableLocks, lock_rows},
    session::{Session, environment::Environment},
};

/// Reason why a variant of a plan gives no rows.
#[derive(Debug)]
pub(super) enum Stop {
    /// Another variant may read fewer rows.
    TooLarge,
    /// DataFusion has to run the statement.
    Declined,
    Failed(Box<PgError>),
}

impl From<PgError> for Stop {
    fn from(error: PgError) -> Stop {
        Stop::Failed(Box::new(error))
    }
}

pub(super) struct InGateway<'a> {
    session: &'a mut Session,
    /// The reason for `Halt::Host`.
    error: Option<Box<PgError>>,
    /// The error of an attempt that has met a rekey. It stands if this one needs a second shard.
    met_rekey: Option<PgError>,
    first_shard: Option<ShardId>,
}

impl InGateway<'_> {
    pub fn new(session: &mut Session) -> InGateway<'_> {
        InGateway::after(session, None)
    }

    pub fn after(session: &mut Session, met_rekey: Option<PgError>) -> InGateway<'_> {
        InGateway { session, error: None, met_rekey, first_shard: None }
    }

    pub fn readers(&self) -> &Shards {
        self.session.readers()
    }

    fn allow_several_shards(&mut self) -> Result<(), Halt> {
        self.met_rekey.clone().map_or(Ok(()), |error| Err(self.refuse(error)))
    }

    pub fn stop(self, halt: Halt) -> Stop {
        match halt {
            Halt::TooLarge => Stop::TooLarge,
            Halt::Failed(error) => PgError::from(*error).into(),
            Halt::Shard(error) => PgError::from(*error).into(),
            Halt::Host => self.error.map_or(Stop::Declined, Stop::Failed),
            Halt::Value(_) | Halt::Invalid | Halt::NeedsSnapshots | Halt::Changed => Stop::Declined,
        }
    }

    fn refuse(&mut self, error: PgError) -> Halt {
        self.error = Some(Box::new(error));
        Halt::Host
    }
}

#[async_impl]
impl Host for InGateway<'_> {
    fn shard(&mut self, shard: ShardId) -> Result<Arc<dyn ShardClient>, Halt> {
        if *self.first_shard.get_or_insert(shard) != shard {
            self.allow_several_shards()?;
        }
        self.session.readers().get(shard).map_err(|error| self.refuse(error))
    }

    async fn lock_rows(
        &mut self,
        shard: ShardId,
        lock: &Lock,
        rows: Vec<(Key, LogIndex)>,
    ) -> Result<Vec<LockedRow>, Halt> {
        self.lock_all(lock, [(shard, rows)].into()).await
    }

    async fn lock_all(&mut self, lock: &Lock, rows: RowsToLock) -> Result<Vec<LockedRow>, Halt> {
        let (table, skipped, strength) = (&lock.table, SkippedColumns::ALL, lock.strength);
        let shards = Vec::from_iter(rows.into_iter().map(|(shard, rows)| {
            let positions = Vec::from_iter(0..rows.len());
            (shard, vec![TableLocks { table, skipped, rows, strength }], positions)
        }));
        let locked = lock_rows(self.session, shards, lock.wait).await;
        Ok(locked.map_err(|error| self.refuse(error))?.into_iter().map(|it| it.1).collect())
    }

    fn searched_shards(&self, asked: &Nearest, eval: &EvalContext) -> Vec<ShardId> {
        shards_for_scalar(&asked.table, asked.search.filter.as_ref(), &asked.parameters, eval)
    }

    async fn nearest(&mut self, asked: &Nearest, shards: Reached) -> Result<Batch, Halt> {
        super::search::find(&self.session.settings, &self.session.gateway.centroids, asked, shards)
            .await
    }

    async fn locate(
        &mut self,
        table: &Arc<TableDescriptor>,
        index: usize,
        keys: &[Key],
    ) -> Result<Option<Vec<Vec<ShardId>>>, Halt> {
        self.allow_several_shards()?;
        let located = locate(&self.session.reads(), table, index, keys).await;
        located.map_err(|error| self.refuse(error))
    }
}

/// Returns the inputs of an attempt, with the plan's constants in their registers.
pub(super) fn row_statement<'a>(
    env: &Environment<'_>,
    plan: &RowPlan,
    parameters: &'a [Datum],
) -> Result<Statement<'a>, Stop> {
    let (mut registers, eval) = (vec![Datum::Null; plan.n_registers], env.eval_context());
    for (register, constant) in &plan.constants {
        let value = scalar::evaluate(constant, &registers, parameters, &eval);
        registers[*register] = value.map_err(|_| Stop::Declined)?;
    }
    Ok(Statement { registers, parameters, eval, base: env.reads.read_base() })
}
