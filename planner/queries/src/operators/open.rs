//! Opens a plan's reads on all shards concurrently, before any shard returns rows.
//!
//! A shard rejects a fragment that was planned on an older schema or shard map, and the statement
//! is then replanned. That is possible only before the client receives a row. No rows are therefore
//! read until every shard has accepted its part. This costs one round trip:
//!
//! - A single fragment that runs once uses `execute` on each shard. No other request reads there,
//!   so no request needs the snapshot's ID.
//! - Several fragments, or one that runs repeatedly, use `open_snapshot` on each shard, with the
//!   tables to read there. The fragments refer to that snapshot.

use std::{collections::BTreeMap, sync::Arc};

use cortex_functions::table_scan::TableScanExec;
use cortex_shard_api::{Oid, ShardId, TableDescriptor};
use datafusion::{
    common::internal_datafusion_err,
    error::{DataFusionError, Result},
    execution::TaskContext,
    physical_plan::{
        ExecutionPlan,
        aggregates::AggregateExec,
        coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec,
        filter::FilterExec,
        joins::HashJoinExec,
        limit::{GlobalLimitExec, LocalLimitExec},
        projection::ProjectionExec,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
        union::UnionExec,
        unnest::UnnestExec,
        windows::{BoundedWindowAggExec, WindowAggExec},
    },
};
use futures::future::join_all;

use super::{
    InOrderExec, RebatchExec, RowWiseExec, ShardFragmentExec, StatementContext, once::OnceExec,
    scatter::external, shuffle::shuffles_of,
};

/// The tables that a plan reads on each shard.
type Tables = BTreeMap<ShardId, BTreeMap<Oid, Arc<TableDescriptor>>>;

/// Opens the plan's reads. Only the first call for a statement has an effect. Run the plan with the
/// same context.
///
/// Returns one error for each shard that is unreachable or rejects its part.
pub async fn open_shards(
    plan: &Arc<dyn ExecutionPlan>,
    context: &Arc<TaskContext>,
) -> Result<(), Vec<DataFusionError>> {
    let missing = || vec![internal_datafusion_err!("the statement has no shards")];
    let statement =
        context.session_config().get_extension::<StatementContext>().ok_or_else(missing)?;
    if !statement.open_once() {
        return Ok(());
    }
    let mut read = Read::default();
    read.collect(plan);
    // Subqueries of RETURNING must use the snapshots that were opened before the write.
    let asked = match read.only().filter(|_| !statement.has_snapshots()) {
        Some(fragment) => fragment.start(context, &statement).await,
        None => {
            join_all(read.tables.iter().map(|(shard, tables)| {
                let tables: Vec<_> = tables.values().cloned().collect();
                let statement = &statement;
                async move { statement.open(*shard, &tables).await.map_err(external) }
            }))
            .await
        }
    };
    let failed: Vec<DataFusionError> = asked.into_iter().filter_map(Result::err).collect();
    if failed.is_empty() { Ok(()) } else { Err(failed) }
}

/// The fragments that a plan reads.
#[derive(Default)]
struct Read<'a> {
    fragments: Vec<&'a ShardFragmentExec>,
    tables: Tables,
    /// A part of it may be run more than once.
    may_repeat: bool,
}

impl<'a> Read<'a> {
    fn collect(&mut self, plan: &'a Arc<dyn ExecutionPlan>) {
        if let Some(fragment) = plan.downcast_ref::<ShardFragmentExec>() {
            self.add(fragment);
        } else if !plan.children().is_empty() {
            self.may_repeat |= !runs_inputs_once(plan.as_ref());
        }
        for child in plan.children() {
            self.collect(child);
        }
    }

    fn add(&mut self, fragment: &'a ShardFragmentExec) {
        self.fragments.push(fragment);
        for shard in fragment.shards() {
            let tables = self.tables.entry(*shard).or_default();
            scanned(fragment.fragment(), *shard, tables);
        }
        shuffles_of(fragment.fragment()).into_iter().for_each(|it| self.add(&it.producer));
    }

    /// Returns the fragment if it is the only read, and runs once on all of its shards.
    fn only(&self) -> Option<&'a ShardFragmentExec> {
        let [only] = self.fragments[..] else { return None };
        (!self.may_repeat && only.broadcasts().is_empty()).then_some(only)
    }
}

/// Whether an operator is known to run its inputs at most once. Others are not: recursive queries, and joins that begin anew
/// when their memory does not suffice.
pub(super) fn runs_inputs_once(plan: &dyn ExecutionPlan) -> bool {
    plan.is::<CoalescePartitionsExec>()
        || plan.is::<SortPreservingMergeExec>()
        || plan.is::<CooperativeExec>()
        || plan.is::<ProjectionExec>()
        || plan.is::<RowWiseExec>()
        || plan.is::<RebatchExec>()
        || plan.is::<OnceExec>()
        || plan.is::<FilterExec>()
        || plan.is::<AggregateExec>()
        || plan.is::<SortExec>()
        || plan.is::<LocalLimitExec>()
        || plan.is::<GlobalLimitExec>()
        || plan.is::<WindowAggExec>()
        || plan.is::<BoundedWindowAggExec>()
        || plan.is::<HashJoinExec>()
        || plan.is::<UnionExec>()
        || plan.is::<UnnestExec>()
        || plan.is::<InOrderExec>()
}

fn scanned(
    plan: &Arc<dyn ExecutionPlan>,
    shard: ShardId,
    tables: &mut BTreeMap<Oid, Arc<TableDescriptor>>,
) {
    if let Some(scan) = plan.downcast_ref::<TableScanExec>() {
        let members = scan.members_on(shard).into_iter().flat_map(|it| it.iter());
        for spec in scan.partitions().iter().map(|it| &it.spec).chain(members) {
            let table = &spec.table;
            tables.entry(table.oid).or_insert_with(|| table.clone());
        }
    }
    for child in plan.children() {
        scanned(child, shard, tables);
    }
}
