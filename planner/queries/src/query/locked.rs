//! Plans subqueries that lock rows, as job queues use them.
//!
//! ```sql
//! UPDATE jobs SET taken = true
//! WHERE id IN (SELECT id FROM jobs WHERE NOT taken ORDER BY id LIMIT 5 FOR UPDATE SKIP LOCKED)
//! ```
//!
//! Operators do not lock rows; the session does, between plans (`cortex_session::read::locking`). A
//! locking subquery is therefore a leaf of its statement's plan. It runs first, once, and is
//! replaced by its rows.

use std::sync::Arc;

use cortex_async_impl::async_impl;
use cortex_functions::{effects::Calls, leaf, walk::WalkPlan};
use datafusion::{
    arrow::{
        datatypes::{Schema, SchemaRef},
        record_batch::RecordBatch,
    },
    catalog::{MemTable, Session, TableProvider},
    common::{
        ScalarValue, TableReference, not_impl_err,
        tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    },
    datasource::{provider_as_source, source_as_provider},
    error::Result,
    logical_expr::{
        BinaryExpr, Expr, FetchType, Filter, Limit, LogicalPlan, LogicalPlanBuilder, Operator,
        SkipType, TableScan, TableType, lit,
        utils::{conjunction, split_conjunction},
        when,
    },
    physical_plan::ExecutionPlan,
};

use super::{
    BoundQuery, Locking, PlanColumn, Relational, engine_error,
    finish::ARRIVAL,
    volatile::{any_node, is_open},
};
use crate::{
    PlanError,
    bind::Binder,
    operators::{IDENTITY_KEY, once::Once},
};

/// Maximum number of locked rows whose values are used as lookup keys.
const LISTED_MAX: usize = 1000;

/// A subquery with FOR UPDATE or FOR SHARE.
#[derive(Clone, Debug)]
pub struct LockedSubquery {
    pub query: Arc<BoundQuery>,
    /// Its columns without the identity columns, with names unique in the statement.
    schema: SchemaRef,
    /// False for a WITH query, which must also lock the rows that an outer condition rejects.
    pub(super) is_in_from: bool,
}

impl Binder<'_> {
    /// Returns the placeholder for a subquery until its rows are locked.
    pub(super) fn locked_subquery(
        &mut self,
        rows: Relational,
        locking: Vec<Locking>,
        is_in_from: bool,
    ) -> Result<Relational, PlanError> {
        if locking.is_empty() {
            return Ok(rows);
        }
        if is_open(&rows.plan) {
            return self.locked_per_row(rows, locking);
        }
        let fields = rows.plan.schema().fields().iter().take(rows.columns.len());
        let fields = fields.map(|field| field.as_ref().clone().with_name(self.fresh("locked")));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let (columns, shape, sources) =
            (rows.columns.clone(), rows.shape.clone(), rows.sources.clone());
        let query = Arc::new(self.bound_query(rows, locking)?);
        let source = provider_as_source(Arc::new(LockedSubquery { query, schema, is_in_from }));
        let plan =
            LogicalPlanBuilder::scan(TableReference::bare(self.qualifier("locked")), source, None)
                .and_then(|builder| builder.build())
                .map_err(engine_error)?;
        let columns = columns.into_iter().zip(plan.schema().columns());
        let columns = columns.map(|(known, column)| PlanColumn { column, ..known }).collect();
        Ok(Relational { shape, sources, ..Relational::new(plan, columns) })
    }
}

impl LockedSubquery {
    /// Returns the locking subquery that a node reads, if any.
    pub(crate) fn of(plan: &LogicalPlan) -> Option<LockedSubquery> {
        let LogicalPlan::TableScan(scan) = plan else { return None };
        source_as_provider(&scan.source).ok()?.downcast_ref().cloned()
    }

    /// Returns the distinct locking subqueries of a plan, without those nested inside them.
    pub fn all_in(plan: &LogicalPlan) -> Vec<LockedSubquery> {
        let mut all: Vec<LockedSubquery> = Vec::new();
        let walked = plan.walk_with_subqueries(|node| {
            let new = LockedSubquery::of(node).filter(|new| !all.iter().any(|it| it.is_same(new)));
            all.extend(new);
            Ok(TreeNodeRecursion::Continue)
        });
        debug_assert!(walked.is_ok(), "looking at a plan cannot fail");
        all
    }

    /// True if both are the same subquery. A WITH query appears once for each reference.
    pub fn is_same(&self, other: &LockedSubquery) -> bool {
        Arc::ptr_eq(&self.query, &other.query)
    }

    pub(super) fn is_read_by(&self, plan: &LogicalPlan) -> bool {
        LockedSubquery::of(plan).is_some_and(|read| read.is_same(self))
    }

    /// Returns the subquery's plan with the LIMIT of its only reader in `outer`, if there is one.
    /// PostgreSQL locks only the rows that are read.
    pub fn limited_by(&self, outer: &LogicalPlan) -> Option<LogicalPlan> {
        let (mut n_reads, mut n_rows) = (0, None);
        let mut visit = |node: &LogicalPlan| {
            n_reads += usize::from(self.is_read_by(node));
            if let LogicalPlan::Limit(limit) = node
                && self.is_passed_on_by(&limit.input)
            {
                n_rows = match (&limit.skip, limit.get_skip_type()?, limit.get_fetch_type()?) {
                    // The copy is computed separately.
                    (None, ..) => limit
                        .fetch
                        .clone()
                        .filter(|it| !it.is_volatile() && !Calls::Ordered.in_logical(it)),
                    (_, SkipType::Literal(skip), FetchType::Literal(Some(fetch))) => {
                        i64::try_from(skip + fetch).ok().map(|it| Box::new(lit(it)))
                    }
                    _ => None,
                };
            }
            Ok(false)
        };
        any_node(outer, &mut visit).ok()?;
        let wanted = n_rows.filter(|_| n_reads == 1)?;
        let own = match &self.query.plan {
            LogicalPlan::Limit(own) => own.clone(),
            rows => Limit { skip: None, fetch: None, input: Arc::new(rows.clone()) },
        };
        let fetch = match (*wanted, own.fetch.as_deref()) {
            (wanted, None) => wanted,
            (Expr::Literal(wanted, _), Some(Expr::Literal(own, _))) => {
                (wanted < *own).then(|| lit(wanted))?
            }
            (_, Some(own)) if own.is_volatile() || Calls::Ordered.in_logical(own) => return None,
            (wanted, Some(own)) => {
                let is_less = own.clone().is_null().or(wanted.clone().lt(own.clone()));
                when(is_less, wanted).otherwise(own.clone()).ok()?
            }
        };
        Some(LogicalPlan::Limit(Limit { fetch: Some(Box::new(fetch)), ..own }))
    }

    /// Returns true if the plan has one row for each row of this subquery, in the same order.
    fn is_passed_on_by(&self, plan: &LogicalPlan) -> bool {
        match plan {
            LogicalPlan::Window(it)
                if it.window_expr.iter().all(|expr| is_arrival(expr, &it.input)) =>
            {
                self.is_passed_on_by(&it.input)
            }
            LogicalPlan::Sort(it) if it.expr.iter().all(|key| is_arrival(&key.expr, &it.input)) => {
                self.is_passed_on_by(&it.input)
            }
            LogicalPlan::Projection(it) => self.is_passed_on_by(&it.input),
            LogicalPlan::SubqueryAlias(it) => self.is_passed_on_by(&it.input),
            _ if let Some(once) = Once::of(plan) => self.is_passed_on_by(&once.input),
            _ => self.is_read_by(plan),
        }
    }

    /// Returns the plan with this subquery replaced by `rows`.
    pub fn answered(&self, plan: LogicalPlan, rows: &[RecordBatch]) -> Result<LogicalPlan> {
        let rows = rows.iter().map(|batch| leaf::rename(batch, &self.schema));
        let rows = rows.collect::<Result<Vec<_>>>()?;
        let is_short = rows.iter().map(RecordBatch::num_rows).sum::<usize>() <= LISTED_MAX;
        let table = MemTable::try_new(self.schema.clone(), vec![rows.clone()])?;
        let source = provider_as_source(Arc::new(table));
        plan.rewrite_down_with_subqueries(|node| {
            let is_read = self.is_read_by(&node);
            Ok(match node {
                LogicalPlan::TableScan(scan) if is_read => {
                    Transformed::yes(LogicalPlan::TableScan(TableScan {
                        source: source.clone(),
                        ..scan
                    }))
                }
                LogicalPlan::Filter(filter) if is_short => {
                    Transformed::yes(LogicalPlan::Filter(self.with_lists(filter, &rows)?))
                }
                other => Transformed::no(other),
            })
        })
        .data()
    }

    /// `id IN (subquery)` gets `AND id IN (7, 8)`, by which rows are found without a scan.
    fn with_lists(&self, mut filter: Filter, rows: &[RecordBatch]) -> Result<Filter> {
        let mut lists = Vec::new();
        for term in split_conjunction(&filter.predicate) {
            let Some((compared @ Expr::Column(_), place)) = self.equality(term, rows) else {
                continue;
            };
            let mut values = Vec::new();
            for batch in rows {
                for row in 0..batch.num_rows() {
                    values.push(lit(ScalarValue::try_from_array(batch.column(place), row)?));
                }
            }
            lists.push(if values.is_empty() {
                lit(false)
            } else {
                compared.clone().in_list(values, false)
            });
        }
        if let Some(lists) = conjunction(lists) {
            filter.predicate = filter.predicate.and(lists);
        }
        Ok(filter)
    }

    /// Returns the expression that a term compares with one of the columns, and that column's
    /// position.
    fn equality<'a>(&self, term: &'a Expr, rows: &[RecordBatch]) -> Option<(&'a Expr, usize)> {
        let place = |expr: &Expr| match expr.clone().unalias() {
            Expr::Column(column) => self.schema.index_of(&column.name).ok(),
            // More than one row is an error, which must not be lost by filtering out the outer
            // rows.
            Expr::ScalarSubquery(it)
                if rows.iter().map(RecordBatch::num_rows).sum::<usize>() <= 1 =>
            {
                // `one_row` has kept the name.
                self.schema.index_of(it.subquery.schema().fields().first()?.name()).ok()
            }
            _ => None,
        };
        match term {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
                Some(&**left).zip(place(right)).or_else(|| Some(&**right).zip(place(left)))
            }
            Expr::InSubquery(it) if !it.negated => match &*it.subquery.subquery {
                LogicalPlan::Projection(keys) => Some(&*it.expr).zip(place(keys.expr.first()?)),
                _ => None,
            },
            _ => None,
        }
    }
}

/// True for the number by which rows keep their order across the join of a scalar subquery.
fn is_arrival(expr: &Expr, input: &LogicalPlan) -> bool {
    match (expr, input) {
        (Expr::Alias(it), _) => it.name.starts_with(ARRIVAL) || is_arrival(&it.expr, input),
        (Expr::Column(it), _) if it.name.starts_with(ARRIVAL) => true,
        (Expr::Column(column), LogicalPlan::Projection(it)) => {
            it.schema.index_of_column(column).is_ok_and(|at| is_arrival(&it.expr[at], &it.input))
        }
        _ => false,
    }
}

/// Restricts a query to one row of the table that it locks. Returns `None` unless exactly one scan
/// reads row keys.
pub fn with_locked_key(plan: LogicalPlan, key: &[u8]) -> Result<Option<LogicalPlan>> {
    let mut n_scans = 0;
    let restricted = plan.rewrite_up_with_subqueries(|node| {
        let column = node.schema().columns().into_iter().find(|it| it.name == IDENTITY_KEY);
        let (LogicalPlan::TableScan(_), Some(column)) = (&node, column) else {
            return Ok(Transformed::no(node));
        };
        n_scans += 1;
        let filter = Filter::try_new(Expr::Column(column).eq(lit(key)), Arc::new(node))?;
        Ok(Transformed::yes(LogicalPlan::Filter(filter)))
    })?;
    Ok((n_scans == 1).then_some(restricted.data))
}

/// Returns the plan with its locking subqueries as ordinary subqueries, for EXPLAIN.
pub fn without_locks(plan: LogicalPlan) -> Result<LogicalPlan> {
    plan.rewrite_down_with_subqueries(|node| {
        let Some(locked) = LockedSubquery::of(&node) else { return Ok(Transformed::no(node)) };
        let rows = locked.query.plan.clone();
        let columns = rows.schema().columns().into_iter().zip(node.schema().columns());
        let columns =
            columns.map(|(from, to)| Expr::Column(from).alias_qualified(to.relation, to.name));
        LogicalPlanBuilder::from(rows).project(columns)?.build().map(Transformed::yes)
    })
    .data()
    .and_then(|plan| Ok(super::locked_per_row::recording(plan)?.0))
}

#[async_impl]
impl TableProvider for LockedSubquery {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    async fn scan(
        &self,
        _state: &dyn Session,
        _projection: Option<&Vec<usize>>,
        _filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        not_impl_err!("FOR UPDATE and FOR SHARE in a subquery of this statement")
    }
}
