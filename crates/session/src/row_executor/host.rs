//! The session as the host of the row executor.

use std::sync::Arc;

use cortex_async_impl::async_impl;
use cortex_cluster::Shards;
use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::{
    catalog::Table,
    route::{partitions::members_for_scalar, shards_for_scalar},
    rows::{Lock, RowPlan},
};
use cortex_row_executor::{
    Halt, Host, RowsToLock, Statement,
    search::{Batch, Nearest, Reached},
};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, TableDescriptor,
    client::{Key, LockedRow, ShardClient},
};

use crate::{
    cross_shard::lookup::locate,
    read::lock_requests::{by_shard, by_table, lock_rows},
    routines::{self, served::DEPTH_OF_QUERY},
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
    /// See `RowPlan::families`.
    families: &'a [Arc<Table>],
    /// The reason for `Halt::Host`.
    error: Option<Box<PgError>>,
    /// The error of an attempt that has met a rekey. It stands if this one needs a second shard.
    met_rekey: Option<PgError>,
    first_shard: Option<ShardId>,
}

impl<'a> InGateway<'a> {
    pub fn new(session: &'a mut Session, plan: &'a RowPlan) -> InGateway<'a> {
        InGateway::after(session, plan, None)
    }

    pub fn after(
        session: &'a mut Session,
        plan: &'a RowPlan,
        met_rekey: Option<PgError>,
    ) -> InGateway<'a> {
        InGateway { session, families: &plan.families, error: None, met_rekey, first_shard: None }
    }

    /// Compares addresses, because a statement can also read the same table with ONLY.
    fn family_of(&self, table: &Arc<TableDescriptor>) -> Option<&'a Table> {
        self.families.iter().map(|it| &**it).find(|it| Arc::ptr_eq(&it.descriptor, table))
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

    async fn lock_all(
        &mut self,
        lock: &Lock,
        rows: RowsToLock,
    ) -> Result<Vec<(usize, LockedRow)>, Halt> {
        let whole = self.family_of(&lock.table);
        let storing = |key: &[u8]| whole.map_or((0, &lock.table), |it| it.storing_member(key));
        let shards = by_shard(by_table(storing, rows), lock.strength);
        lock_rows(self.session, shards, lock.wait).await.map_err(|error| self.refuse(error))
    }

    fn matching_members(
        &self,
        table: &Arc<TableDescriptor>,
        filter: Option<&ScalarExpr>,
        parameters: &[Datum],
        eval: &EvalContext,
    ) -> Result<Vec<usize>, Halt> {
        let whole = self.family_of(table).ok_or(Halt::Invalid)?;
        Ok(members_for_scalar(whole, filter, parameters, eval))
    }

    async fn evaluate(
        &mut self,
        expr: &ScalarExpr,
        registers: &[Datum],
        parameters: &[Datum],
        eval: &EvalContext,
    ) -> Result<Datum, Halt> {
        self.session.routines.depth += DEPTH_OF_QUERY;
        let value = routines::evaluate(self.session, expr, registers, parameters, eval).await;
        self.session.routines.depth -= DEPTH_OF_QUERY;
        value.map_err(|error| self.refuse(error))
    }

    fn searched_shards(&self, asked: &Nearest, eval: &EvalContext) -> Vec<ShardId> {
        shards_for_scalar(&asked.table, asked.search.filter.as_ref(), &asked.parameters, eval)
    }

    async fn nearest(&mut self, asked: &Nearest, shards: Reached) -> Result<Batch, Halt> {
        let whole = self.family_of(&asked.table).map(|it| (it, self.session.eval_context()));
        let Session { settings, gateway, .. } = &*self.session;
        super::search::find((settings, &gateway.centroids), asked, whole, shards).await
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
