//! Runs the SQL functions that administer the cluster.
//!
//! A statement contains exactly one call, as in `SELECT cortex.split_range('t', '5')` or `SELECT *
//! FROM cortex.rebalance_plan()`. The session evaluates the arguments, runs the function for each
//! row of them, and then runs the statement as a query over the returned rows. WHERE, ORDER BY,
//! aliases and Describe therefore work as for any relation.
//! `system_catalog::administration` lists the functions.

mod bind;

mod result;

mod ranges;

mod kinds;

mod tenants;

mod scatter;

mod citus;

mod undrop;

mod moves;

mod rebalance;

mod shards;

mod replicas;

mod nodes;

mod promotion;

mod recovery;

mod recall;

mod backup;

use cortex_cluster::partial_commits;
use cortex_errors::{PgError, SqlState};
use cortex_functions::scalar;
use cortex_session_api::statement::{Execution, RowSource};
use cortex_shard_api::{Datum, MoveId, Oid, ShardId, SqlType, client::Row, ids::NodeId};
use cortex_system_catalog::administration::{Administration, Function};
use futures::StreamExt;

pub(crate) use self::bind::{AdministrationPlan, Call};
use self::{
    backup::{backup_begin, backup_read},
    kinds::{create_distributed_table, create_reference_table, undistribute_table},
    moves::{
        abort_move, move_range, move_schema, move_slots, rebalance_status, retry_move, verify_move,
    },
    promotion::{end_standby, promote_replica},
    ranges::{merge_ranges, split_range},
    rebalance::{rebalance_plan, rebalance_start, rebalance_stop},
    recall::measure_recall,
    replicas::{add_replica, remove_replica, set_replication, verify_replicas},
    shards::{add_shard, drain_shard, remove_shard},
};
use super::{
    ddl::online_placement::cancel_changes,
    plans::plan::QueryPlan,
    read::{
        query::run_query,
        readers::{position, wait_for_position},
        rows::BatchRows,
    },
    session::Session,
    sync,
};

const CALLS_MAX: usize = 100_000;

pub(crate) async fn run_administration(
    session: &mut Session,
    plan: &AdministrationPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    let function = plan.function;
    check_may_administrate(session, function)?;
    let sources = match &plan.source {
        Some(query) => read_all(session, query, types, parameters).await?,
        None => vec![Row::new()],
    };
    let (is_only_call, mut rows) = (sources.len() == 1, Vec::new());
    for source in sources {
        let eval = session.eval_context();
        let values =
            plan.arguments.iter().map(|it| scalar::evaluate(it, &source, parameters, &eval));
        let values = values.collect::<Result<_, _>>()?;
        let arguments =
            Arguments { function, values, may_commit: is_only_call || !function.in_block };
        rows.extend(call_administration(session, &arguments).await?);
    }
    plan.result.set(rows)?;
    let execution = run_query(session, &plan.query, types, parameters).await;
    if function.id.uses_slot() || function.id == Administration::SyncPull {
        // The running query has the rows. A cached plan must not keep so large a result.
        plan.result.set(Vec::new())?;
    }
    execution
}

/// Returns the rows whose values are the arguments of the calls.
async fn read_all(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Vec<Row>, PgError> {
    let Execution::Rows { rows: RowSource::Batches(mut batches), .. } =
        run_query(session, query, types, parameters).await?
    else {
        return Err(PgError::internal("a query without batches"));
    };
    let (types, mut rows) = (Vec::from_iter(query.columns.iter().map(|it| it.ty.ty)), Vec::new());
    while let Some(batch) = batches.next().await.transpose()? {
        if rows.len() + batch.num_rows() > CALLS_MAX {
            let message = format!("a statement can make at most {CALLS_MAX} administration calls");
            return Err(
                PgError::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message).with_hint("Add a LIMIT.")
            );
        }
        for index in 0..batch.num_rows() {
            rows.push(BatchRows::new(&batch, &types).row(index)?);
        }
    }
    Ok(rows)
}

fn check_may_administrate(session: &Session, function: &Function) -> Result<(), PgError> {
    // These have their own checks, and also run in a read-only transaction.
    if function.id.uses_slot() {
        return Ok(());
    }
    let name = function.qualified_name();
    // As in PostgreSQL, a restore point is no write, and stays after a rollback.
    let writes = !function.reads_only && function.id != Administration::CreateRestorePoint;
    if writes && session.transaction.is_some() && !function.in_block {
        return Err(PgError::new(
            SqlState::ACTIVE_SQL_TRANSACTION,
            format!("{name}() cannot run inside a transaction block"),
        )
        .with_hint("Call it outside a transaction block: it cannot be rolled back."));
    }
    let is_standby = session.gateway.store.cluster().is_standby();
    if (writes || is_standby && !function.reads_only) && function.id != Administration::EndStandby {
        session.refuse_in_read_only(&format!("{name}()"))?;
    }
    let catalog = session.catalog();
    let authority = catalog.authority(session.settings.current_role());
    if function.id.is_open_to(&authority, function.reads_only) {
        return Ok(());
    }
    Err(PgError::new(
        SqlState::INSUFFICIENT_PRIVILEGE,
        format!("permission denied for function {}", function.name),
    )
    .with_hint(
        "Connect as a superuser. cortexdb backup needs only REPLICATION, and checks pg_monitor.",
    ))
}

async fn call_administration(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    match arguments.function.id {
        Administration::SplitRange => split_range(session, arguments).await.map(|()| void()),
        Administration::MergeRanges => merge_ranges(session, arguments).await.map(|()| void()),
        Administration::CreateDistributedTable => {
            create_distributed_table(session, arguments).await.map(|()| void())
        }
        Administration::CreateReferenceTable => {
            create_reference_table(session, arguments).await.map(|()| void())
        }
        Administration::UndistributeTable => {
            undistribute_table(session, arguments).await.map(|()| void())
        }
        Administration::AlterDistributedTable => {
            kinds::alter_distributed_table(session, arguments).await.map(|()| void())
        }
        Administration::ShardingPlan => tenants::sharding_plan(&session.environment(), arguments),
        Administration::ShardSchema => Box::pin(tenants::shard_schema(session, arguments)).await,
        Administration::CancelTableChange => {
            Ok(vec![vec![Datum::Bool(cancel_changes(session, arguments.oid(0)?).await?)]])
        }
        Administration::LocateTenant => {
            let (slot, shard) = tenants::locate_tenant(&session.environment(), arguments)?;
            Ok(vec![vec![Datum::Int4(slot.0.into()), Datum::Int4(shard.0.cast_signed())]])
        }
        Administration::MoveTenant => {
            let (to, waits) = (arguments.shard(2)?, arguments.boolean(3)?);
            tenants::move_tenant(&session.environment(), arguments, Some(to), waits).await
        }
        id @ (Administration::ShardOfTenant | Administration::IsolateTenant) => {
            if id == Administration::IsolateTenant {
                tenants::move_tenant(&session.environment(), arguments, None, true).await?;
            }
            let (_, shard) = tenants::locate_tenant(&session.environment(), arguments)?;
            Ok(vec![vec![Datum::Int8(shard.0.into())]])
        }
        Administration::CitusVersion => Ok(citus::citus_version()),
        Administration::RebalanceTableShards => {
            citus::rebalance_table_shards(session, arguments).await
        }
        Administration::CitusAddNode => citus::add_node(session, arguments),
        Administration::DistributeFunction => Ok(citus::distribute_function(session)),
        Administration::CitusRebalanceStart => {
            citus::citus_rebalance_start(session, arguments).await
        }
        Administration::DistributeSchema => citus::place_schema(session, arguments, true).await,
        Administration::UndistributeSchema => citus::place_schema(session, arguments, false).await,
        Administration::Undrop => Box::pin(undrop::undrop(session, arguments)).await,
        Administration::PurgeDropped => undrop::purge_dropped(session, arguments).await,
        Administration::MoveSlots => move_slots(&session.gateway, arguments).await,
        Administration::MoveRange => move_range(&session.environment(), arguments).await,
        Administration::MoveSchema => {
            move_schema(&session.gateway, &mut session.notices, arguments).await
        }
        Administration::RebalancePlan => rebalance_plan(&session.environment(), arguments).await,
        Administration::RebalanceStart => rebalance_start(session, arguments.text(0)?).await,
        Administration::RebalanceStop => rebalance_stop(&session.gateway).await,
        Administration::RebalanceStatus => rebalance_status(&session.environment()).await,
        Administration::Retry => retry_move(&session.gateway, arguments).await.map(|()| void()),
        Administration::Abort => abort_move(&session.gateway, arguments).await.map(|()| void()),
        Administration::Verify => verify_move(&session.gateway, arguments).await,
        Administration::AddShard => add_shard(&session.gateway, arguments).await,
        Administration::DrainShard => drain_shard(&session.gateway, arguments).await,
        Administration::RemoveShard => remove_shard(session, arguments).await.map(|()| void()),
        Administration::Decommission => {
            nodes::decommission(&session.gateway, arguments).await.map(|()| void())
        }
        Administration::AddReplica => add_replica(&session.gateway, arguments).await,
        Administration::RemoveReplica => remove_replica(session, arguments).await.map(|()| void()),
        Administration::Promote => {
            promote_replica(session, arguments, arguments.maybe_node(1)?, arguments.boolean(2)?)
                .await
        }
        Administration::Transfer => {
            promote_replica(session, arguments, Some(arguments.node(1)?), false).await
        }
        Administration::VerifyReplicas => verify_replicas(&session.gateway, arguments).await,
        Administration::SetReplication => {
            set_replication(&session.gateway, arguments).await.map(|()| void())
        }
        Administration::EndStandby => end_standby(&session.gateway, arguments).await,
        Administration::ConfirmRecovery => {
            recovery::confirm_recovery(session, arguments.boolean(0)?).await.map(|()| void())
        }
        Administration::ClearPartialCommit => {
            partial_commits::clear(&session.gateway.store, arguments.int8(0)?)
                .await
                .map(|()| void())
        }
        Administration::Position => position(&session.gateway).await,
        Administration::WaitForPosition => wait_for_position(session, arguments).await,
        Administration::MeasureRecall => measure_recall(&session.environment(), arguments).await,
        Administration::BackupBegin => backup_begin(&session.gateway).await,
        Administration::BackupRead => backup_read(&session.gateway, arguments).await,
        Administration::BackupLog => {
            Box::pin(backup::backup_log(&session.gateway, arguments)).await
        }
        Administration::LogHolds => Box::pin(backup::list_holds(&session.gateway)).await,
        Administration::ReleaseLogHold => {
            Box::pin(backup::release_hold(&session.gateway, arguments.text(0)?))
                .await
                .map(|()| void())
        }
        id @ (Administration::CreateSlot
        | Administration::DropSlot
        | Administration::AdvanceSlot
        | Administration::GetChanges
        | Administration::PeekChanges) => {
            Box::pin(crate::replication::functions::call(session, id, arguments)).await
        }
        Administration::Sync => Box::pin(sync::round(session, arguments.text(0)?)).await,
        Administration::SyncPush => Box::pin(sync::push(session, arguments.text(0)?)).await,
        Administration::SyncPull => Box::pin(sync::pull(session, arguments.text(0)?)).await,
        Administration::CreateRestorePoint => {
            Box::pin(backup::create_restore_point(session, arguments.maybe_text(0))).await
        }
    }
}

/// Returns the 42704 error for an unknown move.
fn no_move(id: impl std::fmt::Display) -> PgError {
    PgError::new(SqlState::UNDEFINED_OBJECT, format!("move {id} does not exist"))
        .with_hint("List the moves with SELECT * FROM cortex.rebalance_status().")
}

/// The row of a function that returns nothing.
fn void() -> Vec<Row> {
    vec![vec![Datum::Text("".into())]]
}

/// Evaluated arguments of a call.
pub(crate) struct Arguments {
    function: &'static Function,
    values: Vec<Datum>,
    /// False if the call must be atomic with the other calls of its statement.
    may_commit: bool,
}

impl Arguments {
    /// Returns the 22004 error for a NULL argument.
    fn null(&self, position: usize) -> PgError {
        let name = self.function.arguments.get(position).map_or("?", |argument| argument.name);
        PgError::new(
            SqlState::NULL_VALUE_NOT_ALLOWED,
            format!("argument \"{name}\" of {}() must not be NULL", self.function.qualified_name()),
        )
    }

    pub fn value(&self, position: usize) -> Option<&Datum> {
        self.values.get(position)
    }

    /// Returns a text argument, or `None` for NULL.
    pub fn maybe_text(&self, position: usize) -> Option<&str> {
        match self.values.get(position) {
            Some(Datum::Text(text)) => Some(text),
            _ => None,
        }
    }

    pub fn text(&self, position: usize) -> Result<&str, PgError> {
        self.maybe_text(position).ok_or_else(|| self.null(position))
    }

    pub fn boolean(&self, position: usize) -> Result<bool, PgError> {
        match self.values.get(position) {
            Some(Datum::Bool(value)) => Ok(*value),
            _ => Err(self.null(position)),
        }
    }

    /// Returns an integer argument, which must be between 1 and `max`.
    pub fn count(&self, position: usize, max: usize) -> Result<usize, PgError> {
        let Some(Datum::Int4(value)) = self.values.get(position) else {
            return Err(self.null(position));
        };
        let count = usize::try_from(*value).unwrap_or_default();
        if (1..=max).contains(&count) {
            return Ok(count);
        }
        let name = self.function.arguments.get(position).map_or("?", |argument| argument.name);
        Err(PgError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("{name} must be between 1 and {max}"),
        ))
    }

    /// Returns a duration argument, which must not be negative.
    pub fn milliseconds(&self, position: usize) -> Result<u64, PgError> {
        let Some(Datum::Int4(value)) = self.values.get(position) else {
            return Err(self.null(position));
        };
        u64::try_from(*value).map_err(|_| {
            let name = self.function.arguments.get(position).map_or("?", |argument| argument.name);
            PgError::new(SqlState::INVALID_PARAMETER_VALUE, format!("{name} must not be negative"))
        })
    }

    pub fn node(&self, position: usize) -> Result<NodeId, PgError> {
        self.maybe_node(position)?.ok_or_else(|| self.null(position))
    }

    pub fn maybe_node(&self, position: usize) -> Result<Option<NodeId>, PgError> {
        match self.values.get(position) {
            Some(Datum::Int4(id)) => u32::try_from(*id).map(|id| Some(NodeId(id))).map_err(|_| {
                PgError::new(SqlState::INVALID_PARAMETER_VALUE, format!("there is no node {id}"))
            }),
            _ => Ok(None),
        }
    }

    pub fn shard(&self, position: usize) -> Result<ShardId, PgError> {
        match self.values.get(position) {
            Some(Datum::Int4(id)) => u32::try_from(*id).map(ShardId).map_err(|_| {
                PgError::new(SqlState::INVALID_PARAMETER_VALUE, format!("there is no shard {id}"))
            }),
            _ => Err(self.null(position)),
        }
    }

    pub fn int8(&self, position: usize) -> Result<i64, PgError> {
        match self.values.get(position) {
            Some(Datum::Int8(value)) => Ok(*value),
            _ => Err(self.null(position)),
        }
    }

    pub fn bytes(&self, position: usize) -> Result<&[u8], PgError> {
        match self.values.get(position) {
            Some(Datum::Bytea(bytes)) => Ok(bytes),
            _ => Err(self.null(position)),
        }
    }

    pub fn move_id(&self, position: usize) -> Result<MoveId, PgError> {
        match self.values.get(position) {
            Some(Datum::Int8(id)) => u32::try_from(*id).map(MoveId).map_err(|_| no_move(*id)),
            _ => Err(self.null(position)),
        }
    }

    /// Returns the OID of a `regclass` argument.
    pub fn oid(&self, position: usize) -> Result<Oid, PgError> {
        match self.values.get(position) {
            Some(Datum::Oid(oid)) => Ok(Oid(*oid)),
            _ => Err(self.null(position)),
        }
    }
}
