//! Exposes tables to DataFusion, with one partition for each shard that can hold matching rows.
//!
//! Provides the schema, the pushdown decisions and the scan's plan. `route` prunes shards, and
//! `functions::table_scan` reads the rows. Filters stay above the scan, because a route may
//! include extra rows. Only `rules::exact_search` removes some.

use std::{collections::BTreeSet, fmt, sync::Arc};

use cortex_async_impl::async_impl;
use cortex_functions::{
    table_scan::{ScanPartition, TableScanExec},
    walk::WalkPlan,
};
use cortex_shard_api::{
    Oid, SqlType, TableDescriptor, TypeMod,
    client::{Access, ScanSpec},
    descriptor::Placement,
    key::row_key_columns,
    value::arrow::plan_field,
};
use datafusion::{
    arrow::{
        compute::SortOptions,
        datatypes::{DataType, Field, Schema, SchemaRef},
    },
    catalog::{Session, TableProvider},
    common::{DFSchema, tree_node::TreeNodeRecursion},
    datasource::source_as_provider,
    error::Result,
    logical_expr::{
        Expr, LogicalPlan, TableProviderFilterPushDown, TableType,
        physical_planning_context::PhysicalPlanningContext,
    },
    physical_expr::{
        LexOrdering, PhysicalExpr, PhysicalSortExpr, create_physical_expr, expressions::Column,
    },
    physical_plan::{ExecutionPlan, empty::EmptyExec, projection::ProjectionExec},
};
use futures::future::{join_all, try_join_all};

use super::{
    ShardFragmentExec, StatementContext,
    family_scan::{self, FamilyScan},
};
use crate::{
    catalog::{self, family::TABLE_OID},
    query::locked::LockedSubquery,
    route::{self, Path, Route},
    statistics::LARGE_TABLE_ROWS,
};

/// The hidden column that holds a row's key.
pub const IDENTITY_KEY: &str = "cortex_key";

/// The hidden column that holds the version of a row that the statement saw.
pub const IDENTITY_VERSION: &str = "cortex_version";

/// The field of the system column `xmin`.
pub(crate) const WRITER: &str = "xmin";

/// A table for a logical plan. With `identity` the columns `cortex_key` (Binary) and `cortex_version` (UInt64) follow
/// the table's own live columns: the read half of UPDATE and DELETE needs them.
pub fn provider(table: &Arc<catalog::Table>, identity: bool) -> Arc<dyn TableProvider> {
    provider_with(table, identity, false)
}

/// Like `provider`. With `has_writer`, the column `xmin` follows the table's own columns.
pub(crate) fn provider_with(
    table: &Arc<catalog::Table>,
    identity: bool,
    has_writer: bool,
) -> Arc<dyn TableProvider> {
    Arc::new(ShardedTable::new(table, identity, has_writer))
}

/// Returns the table of a node that scans one.
pub(crate) fn scanned_table(node: &LogicalPlan) -> Option<Arc<TableDescriptor>> {
    table_of(node).map(|it| it.descriptor.clone())
}

/// Returns the table of a node that scans one, with its partitions and children.
pub(crate) fn stored_tables(node: &LogicalPlan) -> Vec<Arc<TableDescriptor>> {
    let table = table_of(node);
    table.iter().flat_map(|it| it.members()).map(|it| it.descriptor.clone()).collect()
}

fn table_of(node: &LogicalPlan) -> Option<Arc<catalog::Table>> {
    let LogicalPlan::TableScan(scan) = node else { return None };
    Some(source_as_provider(&scan.source).ok()?.downcast_ref::<ShardedTable>()?.table.clone())
}

/// Tables that a query reads, in its subqueries, too.
pub fn tables_read(plan: &LogicalPlan) -> BTreeSet<Oid> {
    let mut tables = BTreeSet::new();
    let walked = plan.walk_with_subqueries(|node| {
        if let Some(table) = table_of(node) {
            tables.extend(table.members().map(|it| it.descriptor.oid));
        } else if let Some(locked) = LockedSubquery::of(node) {
            tables.extend(tables_read(&locked.query.plan));
        }
        Ok(TreeNodeRecursion::Continue)
    });
    debug_assert!(walked.is_ok(), "looking at a plan cannot fail");
    tables
}

/// Returns a generous estimate of the rows that a plan reads and of their bytes, or `None` if it
/// has no statistics or creates rows.
pub(crate) fn estimated_size(
    plan: &LogicalPlan,
    statement: &StatementContext,
) -> Option<(f64, f64)> {
    /// Joins rarely return more than this multiple of their inputs.
    const JOIN_FACTOR: f64 = 4.0;
    let factor = match plan {
        LogicalPlan::Unnest(_) | LogicalPlan::RecursiveQuery(_) => return None,
        LogicalPlan::TableScan(scan) => {
            let provider = source_as_provider(&scan.source).ok()?;
            let Some(table) = provider.downcast_ref::<ShardedTable>() else {
                return Some((0.0, 0.0));
            };
            let all: Vec<usize> = (0..table.positions.len()).collect();
            let read = scan.projection.as_ref().unwrap_or(&all);
            let mut stored = table.table.members().filter(|it| !it.is_partitioned());
            return stored.try_fold((0.0, 0.0), |sum, member| {
                let statistics = statement.statistics(&member.descriptor)?;
                let own = |at: &usize| table.table.position_in(member, *table.positions.get(*at)?);
                let columns = read.iter().filter_map(|at| statistics.columns.get(own(at)?));
                let width: f64 = columns.flatten().map(|column| column.width).sum();
                Some((sum.0 + statistics.n_rows, sum.1 + statistics.n_rows * width))
            });
        }
        LogicalPlan::Join(_) => JOIN_FACTOR,
        _ => 1.0,
    };
    plan.inputs().into_iter().try_fold((0.0, 0.0), |sum, input| {
        let (n_rows, bytes) = estimated_size(input, statement)?;
        Some((sum.0 + factor * n_rows, sum.1 + factor * bytes))
    })
}

/// One version of a table.
struct ShardedTable {
    table: Arc<catalog::Table>,
    /// Position in the descriptor of each field but the identity's.
    positions: Vec<usize>,
    schema: SchemaRef,
}

impl ShardedTable {
    fn new(table: &Arc<catalog::Table>, identity: bool, has_writer: bool) -> ShardedTable {
        let mut positions = Vec::new();
        let mut fields = Vec::new();
        for (position, column) in table.descriptor.live_columns() {
            positions.push(position);
            fields.push(plan_field(&column.name, column.ty, !column.not_null));
        }
        if has_writer {
            positions.push(cortex_shard_api::row::writer::POSITION);
            fields.push(plan_field(WRITER, SqlType::Xid.into(), false));
        }
        if identity {
            fields.push(Field::new(IDENTITY_KEY, DataType::Binary, false));
            fields.push(Field::new(IDENTITY_VERSION, DataType::UInt64, false));
        }
        if table.family.is_some() {
            fields.push(plan_field(TABLE_OID, TypeMod::plain(SqlType::Oid), false));
        }
        let schema = Arc::new(Schema::new(fields));
        ShardedTable { table: table.clone(), positions, schema }
    }
}

impl fmt::Debug for ShardedTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShardedTable({})", self.table.descriptor.qualified_name())
    }
}

#[async_impl]
impl TableProvider for ShardedTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| {
            let members = self.table.members().skip(1).map(|it| &it.descriptor);
            if [&self.table.descriptor]
                .into_iter()
                .chain(members)
                .any(|it| route::understands(it, filter))
            {
                TableProviderFilterPushDown::Inexact
            } else {
                TableProviderFilterPushDown::Unsupported
            }
        };
        Ok(filters.iter().map(support).collect())
    }

    /// DataFusion gives a limit only when no filter is left above the scan, so each shard may stop there.
    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let all: Vec<usize> = (0..self.schema.fields().len()).collect();
        let projection = projection.unwrap_or(&all);
        let shape = self.shape(projection)?;
        let (mut route, searched) = route::with_searched(&self.table.descriptor, filters);
        // The members of a family are read from their primary copies, which can differ.
        route.replicas.retain(|_| self.table.family.is_none());
        self.choose_copies(state, &shape, &mut route);
        let empty =
            || Ok(Arc::new(EmptyExec::new(Arc::new(self.schema.project(projection)?))) as _);
        let spec = |access: &Access| ScanSpec {
            table: self.table.descriptor.clone(),
            columns: shape.columns.clone(),
            with_identity: shape.with_identity,
            access: access.clone(),
            limit,
            batch_rows: state.config().batch_size(),
        };
        if let Some(family) = &self.table.family {
            let spec = ScanSpec { table: family.root().descriptor.clone(), ..spec(&Access::Empty) };
            let FamilyScan { partitions, members, routes } =
                family_scan::plan((&self.table, family), filters, &route, &spec);
            // A condition on `ctid` can exclude the root and select a member.
            if partitions.is_empty() {
                return empty();
            }
            let note = Arc::new(ScanNote { route, filters: filters.len() });
            let scan = TableScanExec::new(shape.schema.clone(), partitions, None, note)
                .with_members(members, shape.has_table_oid)
                .with_rows(expected_rows_of_all(state, &routes).await);
            return shape.fragment(scan);
        }
        if route.scans.is_empty() {
            return empty();
        }
        let partitions = route
            .scans
            .iter()
            .map(|scan| ScanPartition { shard: scan.shard, spec: spec(&scan.access) })
            .collect();
        let ordering = key_ordering(&self.table.descriptor, &route, &shape);
        let replicas = route.replicas.clone();
        let rows = expected_rows(state, &self.table.descriptor, &route).await;
        let note = Arc::new(ScanNote { route, filters: filters.len() });
        let scan = TableScanExec::new(shape.schema.clone(), partitions, ordering, note)
            .with_replicas(replicas)
            .with_rows(rows)
            .with_searched(physical_terms(&searched, &shape, state))
            .with_distinct_counts(self.distinct_counts(state, &shape, rows).unwrap_or_default());
        shape.fragment(scan)
    }
}

impl ShardedTable {
    /// Returns the distinct counts of the columns of a scan that yields many rows.
    fn distinct_counts(
        &self,
        state: &dyn Session,
        shape: &ScanShape,
        rows: Option<usize>,
    ) -> Option<Vec<Option<usize>>> {
        rows.filter(|rows| *rows as f64 >= LARGE_TABLE_ROWS)?;
        let table = &self.table.descriptor;
        let statistics = state.config().get_extension::<StatementContext>()?.statistics(table)?;
        let count = |position: &usize| {
            let column = statistics.column(*position, table.columns.get(*position)?.ty.ty)?;
            Some(column.n_distinct as usize).filter(|count| *count > 0)
        };
        Some(shape.columns.iter().map(count).collect())
    }

    /// Chooses the readable copies of a reference table. Rows to write or lock come from the
    /// primary copy.
    fn choose_copies(&self, state: &dyn Session, shape: &ScanShape, route: &mut Route) {
        let statement = state.config().get_extension::<StatementContext>();
        if shape.with_identity || statement.as_ref().is_some_and(|it| it.reads_primary_only()) {
            route.replicas.clear();
        }
        if let Some(statement) = statement {
            statement.plan_copies(&route.replicas);
            if let Some(near) = statement.near_copy.get() {
                route.use_other_copy(|shard| shard != *near);
            }
            // If the primary copy's shard is skipped, use any other copy. The statement reports
            // that it may be stale.
            route.use_other_copy(|shard| statement.is_left_out(shard));
        }
    }
}

/// Returns the terms as the filter above the scan has them. It lacks those whose columns are not read.
fn physical_terms(
    terms: &[Expr],
    shape: &ScanShape,
    state: &dyn Session,
) -> Vec<Arc<dyn PhysicalExpr>> {
    let physical = |term| {
        let (schema, context) =
            (DFSchema::try_from(shape.schema.clone()).ok()?, PhysicalPlanningContext::default());
        create_physical_expr(term, &schema, state.execution_props(), &context).ok()
    };
    terms.iter().filter_map(physical).collect()
}

/// Default selectivity: one in this many rows matches a key range or an index lookup.
const ROWS_PER_HIT: usize = 20;

/// Estimates the rows that the route visits from the shards' row counts. Returns `None` when
/// planning without shards, and for a statement without joins. Only join order and method depend on
/// the count, so an unreachable shard is not an error yet.
async fn expected_rows(
    state: &dyn Session,
    table: &TableDescriptor,
    route: &Route,
) -> Option<usize> {
    if let Path::KeyPoints(n) = route.path {
        return Some(n);
    }
    let statement = state.config().get_extension::<StatementContext>()?;
    if !statement.counts_rows() {
        return None;
    }
    let mut clients = Vec::with_capacity(route.scans.len());
    for scan in route.scans.iter().filter(|scan| !statement.is_left_out(scan.shard)) {
        clients.push(statement.client(scan.shard).ok()?);
    }
    // Send the requests concurrently, because shards may be remote.
    let counts = clients.iter().map(|client| client.storage_stats(table.storage));
    let counts = try_join_all(counts).await.ok()?;
    let rows = usize::try_from(counts.iter().map(|stats| stats.rows).sum::<u64>()).ok()?;
    match route.path {
        Path::Full | Path::Slots(_) => Some(rows),
        Path::Empty => Some(0),
        Path::KeyPoints(n) => Some(n),
        Path::KeyRanges | Path::KeySkips | Path::Index { .. } => Some(rows.div_ceil(ROWS_PER_HIT)),
    }
}

/// Like `expected_rows`, for the members of a family. It extrapolates from a few of them.
async fn expected_rows_of_all(
    state: &dyn Session,
    routes: &[(Arc<TableDescriptor>, Route)],
) -> Option<usize> {
    const SAMPLES_MAX: usize = 8;
    let sampled = routes.iter().step_by(routes.len().div_ceil(SAMPLES_MAX).max(1));
    let counts = Vec::from_iter(sampled.map(|(table, route)| expected_rows(state, table, route)));
    let counts = join_all(counts).await;
    let n_rows = counts.iter().copied().sum::<Option<usize>>()?;
    Some(n_rows.saturating_mul(routes.len()) / counts.len().max(1))
}

/// Whether a plan joins anything, in a subquery too.
pub fn has_joins(plan: &LogicalPlan) -> Result<bool> {
    let mut found = false;
    plan.walk_with_subqueries(|node| {
        found |= matches!(node, LogicalPlan::Join(_));
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(found)
}

/// The details of a scan that EXPLAIN shows.
#[derive(Clone, Debug)]
pub struct ScanNote {
    pub route: Route,
    /// Filters that the route was made from.
    pub filters: usize,
}

/// The columns that shards are asked for.
struct ScanShape {
    /// Positions in the descriptor.
    columns: Vec<usize>,
    with_identity: bool,
    has_table_oid: bool,
    /// The schema of the columns, followed by the identity columns and `tableoid`.
    schema: SchemaRef,
    /// Where each output column stands in `schema`, if not in that order.
    reorder: Option<Vec<usize>>,
}

impl ShardedTable {
    /// Shards return the table columns, then both identity columns. Other orders are projected from
    /// that.
    fn shape(&self, projection: &[usize]) -> Result<ScanShape> {
        let n_own = self.positions.len();
        let own: Vec<usize> = projection.iter().copied().filter(|field| *field < n_own).collect();
        let table_oid = self.table.family.as_ref().map(|_| self.schema.fields().len() - 1);
        let table_oid = table_oid.filter(|it| projection.contains(it));
        let with_identity = projection.iter().any(|it| *it >= n_own && Some(*it) != table_oid);
        let identity = if with_identity { vec![n_own, n_own + 1] } else { vec![] };
        let given: Vec<usize> = own.iter().copied().chain(identity).chain(table_oid).collect();
        let reorder = (given != projection).then(|| {
            let place = |field: &usize| given.iter().position(|given| given == field);
            projection.iter().filter_map(place).collect()
        });
        Ok(ScanShape {
            columns: own.iter().filter_map(|field| self.positions.get(*field)).copied().collect(),
            with_identity,
            has_table_oid: table_oid.is_some(),
            schema: Arc::new(self.schema.project(&given)?),
            reorder,
        })
    }
}

impl ScanShape {
    fn fragment(&self, scan: TableScanExec) -> Result<Arc<dyn ExecutionPlan>> {
        let shards = scan.partitions().iter().map(|partition| partition.shard).collect();
        let fragment = reordered(Arc::new(scan), &self.reorder)?;
        Ok(Arc::new(ShardFragmentExec::try_new(fragment, shards)?))
    }
}

fn reordered(
    scan: Arc<dyn ExecutionPlan>,
    order: &Option<Vec<usize>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(order) = order else { return Ok(scan) };
    let schema = scan.schema();
    let columns: Vec<(Arc<dyn PhysicalExpr>, String)> = order
        .iter()
        .map(|place| {
            let name = schema.field(*place).name();
            (Arc::new(Column::new(name, *place)) as _, name.clone())
        })
        .collect();
    Ok(Arc::new(ProjectionExec::try_new(columns, scan)?))
}

/// Returns the order of the row key, as far as Arrow orders its values in the same way. Hash tables
/// declare none: DataFusion would merge the shards in order below a GROUP BY of the shard key, which
/// each shard can finish alone.
fn key_ordering(table: &TableDescriptor, route: &Route, shape: &ScanShape) -> Option<LexOrdering> {
    let by_key = matches!(route.path, Path::Full | Path::KeyPoints(_) | Path::KeyRanges);
    if !by_key || matches!(table.placement, Placement::Hash { .. }) {
        return None;
    }
    let columns = row_key_columns(table).into_iter().map_while(|position| {
        let column = table.columns.get(position)?;
        let place = shape.columns.iter().position(|column| *column == position)?;
        let options = SortOptions { descending: false, nulls_first: false };
        let expr: Arc<dyn PhysicalExpr> = Arc::new(Column::new(&column.name, place));
        is_ordered_as_key(column.ty.ty).then(|| PhysicalSortExpr::new(expr, options))
    });
    LexOrdering::new(columns)
}

/// Types whose Arrow order is the order of their keys; the others compare by a key of their own (numeric, floats, char(n)).
fn is_ordered_as_key(ty: SqlType) -> bool {
    ty.is_integer()
        || ty.is_oid_like()
        || matches!(
            ty,
            SqlType::Bool
                | SqlType::Text
                | SqlType::Varchar
                | SqlType::Bytea
                | SqlType::Date
                | SqlType::Time
                | SqlType::Timetz
                | SqlType::Money
                | SqlType::Timestamp
                | SqlType::Timestamptz
                | SqlType::Uuid
        )
}
