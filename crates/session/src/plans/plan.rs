//! The plan of a statement that is bound to the catalog. Parse creates it, and Execute runs it.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use cortex_errors::PgError;
use cortex_planner::{
    bind::{
        Binder, OutputColumn,
        ddl::DdlCommand,
        fast::{FastRow, FastSelect},
        fast_search::FastSearch,
        security::Principal,
        write::BoundWrite,
    },
    catalog::{Catalog, Namespace},
    operators::tables_read,
    query::{
        BoundQuery, Locking, has_effects,
        locked::LockedSubquery,
        locked_per_row,
        streamed_search::{fallback_warning, has_top_k},
    },
};
use cortex_session_api::{
    parse::{Ast, CopyDirection, DiscardTarget, Parsed, TransactionStatement},
    statement::Prepared,
};
use cortex_shard_api::{Oid, SqlType, value::ValueSettings};
use cortex_system_catalog::monitoring::statements::Entry;
use datafusion::logical_expr::LogicalPlan;
use sqlparser::ast::Query;

use super::access::Access;
use crate::{
    administration::AdministrationPlan,
    routines::{UserCode, triggers::Event},
    row_executor::{CostedPlans, compiled::Compiled},
    write::{
        parts::{PartPlan, PartsPlan},
        row_wise::statement_events,
    },
};

/// How a statement runs.
#[derive(Debug)]
pub(crate) enum Plan {
    FastRow(FastRow),
    FastSelect(FastSelect),
    FastSearch(Box<SearchPlan>),
    Query(Box<QueryPlan>),
    Write(WritePlan),
    /// MERGE, or a statement with writes in WITH.
    Parts(PartsPlan),
    /// The schema changes of one statement.
    Ddl(Vec<DdlCommand>),
    /// USE: sets the session's keyspace.
    Use(String),
    /// An administration function, and the query over its result.
    Administration(Box<AdministrationPlan>),
    /// DECLARE, with the query of its cursor.
    Declare(Arc<Prepared>),
    /// CALL.
    Call(Box<cortex_planner::bind::routines::BoundProcedure>),
    /// A statement that runs from its AST: transaction control, settings, cursors, COPY.
    Utility,
    /// EXPLAIN, with the plan of the explained statement.
    Explain(Box<PreparedPlan>),
}

/// A bound query and, from its first execution on, DataFusion's optimized plan with unbound
/// parameters.
#[derive(Debug)]
pub(crate) struct QueryPlan {
    /// The tables whose row keys the result keeps, for WHERE CURRENT OF.
    pub identified: Vec<Locking>,
    pub bound: BoundQuery,
    pub optimized: OnceLock<LogicalPlan>,
    /// Subqueries with FOR UPDATE or FOR SHARE, which run before it.
    pub locked: Box<[LockedSubquery]>,
    /// The locks of correlated subqueries, which are taken after it has run.
    pub locked_per_row: Vec<Arc<Locking>>,
    /// The plan of the row executor, which is tried before DataFusion.
    pub rows: Option<Compiled>,
    /// The plans that replace `rows` once there are statistics.
    pub costed: Option<CostedPlans>,
    /// The text for EXPLAIN, if DataFusion answers a vector search of the query without the index.
    pub search_warning: Option<Arc<str>>,
    pub columns: Arc<[OutputColumn]>,
    /// The form for a cursor, if this one joins subqueries to the rows of `locked`.
    pub without_joins: Option<Box<(Plan, Access)>>,
    tables_read: OnceLock<BTreeSet<Oid>>,
    has_effects: OnceLock<bool>,
    for_cursor: OnceLock<Option<Arc<Plan>>>,
    /// Whether `optimized` has conditions with values of the session.
    pub has_session_values: OnceLock<bool>,
}

impl QueryPlan {
    pub fn new(mut bound: BoundQuery) -> QueryPlan {
        let locked: Box<[_]> = LockedSubquery::all_in(&bound.plan).into();
        // The row executor would lock all rows of the subquery.
        let is_limited = matches!(&*locked, [only] if only.limited_by(&bound.plan).is_some());
        let shape = bound.shape.take().filter(|_| !is_limited);
        let rows = shape.as_deref().and_then(Compiled::new);
        let sorts = rows.as_ref().is_some_and(|it| it.plan.has_search)
            && !has_top_k(&bound.plan).unwrap_or(false);
        QueryPlan {
            search_warning: sorts.then(|| fallback_warning().into()),
            costed: shape.filter(|_| rows.is_some()).map(CostedPlans::new),
            locked,
            locked_per_row: locked_per_row::locks_in(&bound.plan),
            identified: Vec::new(),
            rows,
            columns: bound.columns.clone().into(),
            bound,
            optimized: OnceLock::new(),
            tables_read: OnceLock::new(),
            has_effects: OnceLock::new(),
            for_cursor: OnceLock::new(),
            without_joins: None,
            has_session_values: OnceLock::new(),
        }
    }

    pub fn tables_read(&self) -> &BTreeSet<Oid> {
        self.tables_read.get_or_init(|| tables_read(&self.bound.plan))
    }

    /// Returns true if the query or one of its locking subqueries makes calls with effects.
    pub fn has_effects(&self) -> bool {
        *self.has_effects.get_or_init(|| {
            has_effects(&self.bound.plan)
                || self.locked.iter().any(|it| has_effects(&it.query.plan))
        })
    }

    /// True if the rows that the query skips must not count for the LIMIT of a subquery.
    pub fn skips_inside(&self) -> bool {
        !self.locked_per_row.is_empty() && locked_per_row::skips_inside(&self.bound.plan)
    }

    /// Returns a copy of the query with another logical plan.
    pub fn with_plan(&self, plan: LogicalPlan) -> QueryPlan {
        let identified = self.identified.clone();
        let copy = QueryPlan::new(BoundQuery { plan, ..self.bound.clone() });
        QueryPlan { identified, ..self.with_warning(copy) }
    }

    /// Plans a form of this locking query whose rows keep the identity columns after `columns`.
    pub fn with_identities(&self, bound: BoundQuery) -> QueryPlan {
        let (columns, identified) = (bound.columns.clone().into(), bound.locking.clone());
        let copy = QueryPlan::new(bound.with_identities());
        QueryPlan { columns, identified, ..self.with_warning(copy) }
    }

    fn with_warning(&self, copy: QueryPlan) -> QueryPlan {
        QueryPlan { search_warning: self.search_warning.clone(), ..copy }
    }

    /// Returns the query `with_identities`, if each of its rows comes from certain locked rows.
    pub fn for_cursor(&self) -> Option<Arc<Plan>> {
        let plan = || {
            let bound = match self.bound.locking.is_empty() {
                true if self.has_effects() || self.without_joins.is_some() => return None,
                true => self.bound.with_lifted_locks()?,
                false => {
                    // Only the row executor reads a vector index for a locking query.
                    let search = self.costed.as_ref().filter(|_| self.is_search());
                    BoundQuery { shape: search.map(CostedPlans::shape), ..self.bound.clone() }
                }
            };
            Some(Arc::new(Plan::Query(Box::new(self.with_identities(bound)))))
        };
        self.for_cursor.get_or_init(plan).clone()
    }

    /// True if the row executor's plan reads a vector index.
    pub fn is_search(&self) -> bool {
        self.rows.as_ref().is_some_and(|it| it.plan.has_search)
    }

    pub fn locks_rows(&self) -> bool {
        !self.bound.locking.is_empty() || !self.locked.is_empty() || !self.locked_per_row.is_empty()
    }

    /// Returns the tables whose rows this query or its subqueries lock.
    pub fn tables_locked(&self) -> impl Iterator<Item = Oid> {
        let inside = self.locked.iter().flat_map(|subquery| &subquery.query.locking);
        self.bound
            .locking
            .iter()
            .chain(inside)
            .chain(self.locked_per_row.iter().map(Arc::as_ref))
            .map(|locking| locking.table.descriptor.oid)
    }
}

/// A bound search with its fallback query, which uses no index.
#[derive(Debug)]
pub(crate) struct SearchPlan {
    pub fast: FastSearch,
    /// The fallback query, which sorts all matching rows.
    pub sorted: SpareQuery,
}

/// The fallback query of a fast-path statement. It is bound on first use.
#[derive(Debug)]
pub(crate) struct SpareQuery {
    sql: Arc<str>,
    query: Query,
    /// The catalog that the statement was described with. A later change is detected when the query
    /// runs.
    pub catalog: Arc<Catalog>,
    principal: Principal,
    plan: OnceLock<Box<QueryPlan>>,
}

impl SpareQuery {
    /// Creates an unbound fallback query.
    pub fn new(
        sql: Arc<str>,
        query: &Query,
        catalog: Arc<Catalog>,
        principal: Principal,
    ) -> SpareQuery {
        SpareQuery { sql, query: query.clone(), catalog, principal, plan: OnceLock::new() }
    }

    /// Returns the query if it is already bound.
    pub fn get(&self) -> Option<&QueryPlan> {
        self.plan.get().map(|plan| &**plan)
    }

    /// Binds the query, without vector indexes, in a namespace over `catalog`. `types` are the
    /// parameter types.
    pub fn bind(
        &self,
        namespace: &Namespace,
        settings: &ValueSettings,
        types: &[SqlType],
    ) -> Result<&QueryPlan, PgError> {
        let types = types.iter().map(|ty| Some(*ty)).collect();
        let mut binder =
            Binder::for_principal(self.principal, namespace, settings, self.sql.clone(), types);
        binder.uses_vector_indexes = false;
        let plan = Box::new(QueryPlan::new(binder.bind_query(&self.query)?));
        Ok(self.plan.get_or_init(|| plan))
    }
}

/// A bound write, and the plan of the query that it reads its rows from.
#[derive(Debug)]
pub(crate) struct WritePlan {
    pub bound: BoundWrite,
    read: Option<Box<QueryPlan>>,
    /// The statement's name in its command tag and in messages.
    pub verb: &'static str,
    /// The cursor of WHERE CURRENT OF.
    pub cursor: Option<cortex_planner::bind::write::current_of::CursorName>,
}

impl WritePlan {
    pub fn new(bound: BoundWrite) -> WritePlan {
        let read = bound.query().cloned().map(|query| Box::new(QueryPlan::new(query)));
        let verb = match bound {
            BoundWrite::Insert(_) => "INSERT",
            BoundWrite::Merge(_) => "MERGE",
            BoundWrite::Update(_) | BoundWrite::UpdateByKey(_) => "UPDATE",
            BoundWrite::Delete(_) | BoundWrite::DeleteByKey(_) => "DELETE",
        };
        WritePlan { bound, read, verb, cursor: None }
    }

    /// Whether its query has FOR UPDATE or FOR SHARE.
    pub fn locks_rows(&self) -> bool {
        self.read.as_ref().is_some_and(|read| read.locks_rows())
    }

    /// Returns the query of the write, or an internal error if it has none.
    pub fn read(&self) -> Result<&QueryPlan, PgError> {
        self.read.as_deref().ok_or_else(|| PgError::internal("a write without its query"))
    }
}

/// What `Prepared::plan` holds.
#[derive(Clone, Debug)]
pub(crate) struct PreparedPlan {
    pub parsed: Parsed,
    /// The text that was bound. `parsed` can have the constants that became parameters.
    pub bound_sql: Arc<str>,
    pub plan: Arc<Plan>,
    pub parameters: Vec<SqlType>,
    /// The catalog version at bind time, which `prepare::is_current` compares.
    pub catalog_version: u64,
    /// The version whose grants were checked. It is newer only in a snapshot transaction.
    pub authority_version: u64,
    /// The value of `TemporaryObjects::generation` at bind time.
    pub temporary: u64,
    pub in_ddl: bool,
    pub search_path: Arc<[String]>,
    pub keyspace: String,
    pub principal: Principal,
    pub access: Access,
    /// The entry in `pg_stat_statements`, from the first execution on. Copies share it.
    pub statistics: Arc<OnceLock<Arc<Entry>>>,
    pub successor: Successor,
}

/// The newest plan of a statement whose own plan is outdated. The prepared statement still
/// holds the old plan, and would otherwise be bound again at every execution.
#[derive(Debug, Default)]
pub(crate) struct Successor(pub parking_lot::Mutex<Option<Arc<Prepared>>>);

impl Clone for Successor {
    /// A plan is copied in order to change it, and the successor would lack that change.
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Plan {
    /// Whether the statement may be rebound and retried after a concurrent schema change.
    pub fn can_run_again(&self) -> bool {
        match self {
            Plan::FastRow(_)
            | Plan::FastSelect(_)
            | Plan::FastSearch(_)
            | Plan::Query(_)
            | Plan::Write(_)
            | Plan::Parts(_) => true,
            Plan::Explain(inner) => inner.plan.can_run_again(),
            _ => false,
        }
    }

    /// Returns the tables that the statement reads but does not modify.
    pub fn tables_read(&self) -> BTreeSet<Oid> {
        match self {
            Plan::Query(query) => query.tables_read().clone(),
            Plan::FastSelect(fast) => [fast.table.descriptor.oid].into(),
            Plan::FastSearch(search) => [search.fast.table.descriptor.oid].into(),
            Plan::Explain(inner) => inner.plan.tables_read(),
            Plan::Declare(query) => {
                PreparedPlan::of(query).map(|it| it.plan.tables_read()).unwrap_or_default()
            }
            Plan::Parts(plan) => plan
                .parts
                .iter()
                .filter_map(PartPlan::query)
                .flat_map(QueryPlan::tables_read)
                .copied()
                .collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns the query that the statement runs, or that finds the rows of a write.
    pub fn query(&self) -> Option<&QueryPlan> {
        match self {
            Plan::Query(query) => Some(query),
            Plan::Write(write) => write.read.as_deref(),
            _ => None,
        }
    }

    /// Records that a search of the statement sorts. The binder does not say in which part.
    pub fn mark_sorted_search(&mut self, warning: &str) {
        let queries = match self {
            Plan::Query(query) => vec![query],
            Plan::Write(write) => Vec::from_iter(&mut write.read),
            Plan::Parts(plan) => Vec::from_iter(plan.parts.iter_mut().filter_map(|it| match it {
                PartPlan::Query(query) => Some(query),
                PartPlan::Write(write) => write.read.as_mut(),
            })),
            _ => return,
        };
        if queries.iter().all(|it| it.search_warning.is_none()) {
            for query in queries.into_iter().filter(|it| !it.tables_read().is_empty()) {
                query.search_warning = Some(warning.into());
            }
        }
    }

    /// True if the statement is expected to run without the analytic planner.
    pub fn is_fast(&self) -> bool {
        match (self, self.query()) {
            (_, Some(query)) => query.rows.as_ref().is_some_and(|rows| rows.plan.is_promising),
            (Plan::FastRow(_) | Plan::FastSelect(_) | Plan::FastSearch(_) | Plan::Write(_), _) => {
                true
            }
            _ => false,
        }
    }
}

impl PreparedPlan {
    /// Whether the statement begins an implicit transaction if more statements follow before Sync.
    pub fn wants_transaction(&self) -> bool {
        match &*self.plan {
            Plan::Administration(plan) => plan.function.in_block,
            Plan::Explain(_) => false,
            // An error or ROLLBACK undoes these statements.
            Plan::Utility => matches!(
                *self.parsed.ast,
                Ast::Do { .. }
                    | Ast::Set { .. }
                    | Ast::Reset { .. }
                    | Ast::SetConstraints { .. }
                    | Ast::Discard(DiscardTarget::Temp)
                    | Ast::Transaction(TransactionStatement::Set { .. })
            ),
            Plan::FastRow(_)
            | Plan::FastSelect(_)
            | Plan::FastSearch(_)
            | Plan::Query(_)
            | Plan::Write(_)
            | Plan::Parts(_)
            | Plan::Ddl(_)
            | Plan::Use(_)
            | Plan::Call(_)
            | Plan::Declare(_) => true,
        }
    }

    /// True for INSERT, UPDATE, DELETE, MERGE and COPY FROM.
    pub fn writes_rows(&self) -> bool {
        match (&*self.plan, &*self.parsed.ast) {
            (Plan::Write(_) | Plan::Parts(_), _) => true,
            (Plan::Explain(inner), _) => matches!(*inner.plan, Plan::Write(_) | Plan::Parts(_)),
            (_, Ast::Do { .. } | Ast::Call(_)) => true,
            _ if self.access.code.calls => true,
            (_, Ast::Copy(copy)) => copy.direction != CopyDirection::ToStdout,
            _ => false,
        }
    }

    /// Returns the plan of a prepared statement.
    pub fn of(prepared: &Prepared) -> Result<&PreparedPlan, PgError> {
        prepared
            .plan
            .downcast_ref::<PreparedPlan>()
            .ok_or_else(|| PgError::internal("a prepared statement of another session kind"))
    }
}

impl Plan {
    /// Returns the events of the statement triggers, if the plan is a write that runs user code.
    pub(crate) fn trigger_events(&self, code: UserCode) -> Option<Vec<Event>> {
        match self {
            _ if !code.is_any() => None,
            Plan::Write(write) => Some(statement_events(&write.bound)),
            // Each part fires its own.
            Plan::Parts(_) => Some(Vec::new()),
            _ => None,
        }
    }

    /// Returns the tables that the statement reads or writes.
    pub fn tables_used(&self) -> BTreeSet<Oid> {
        let mut tables =
            self.query().map_or_else(|| self.tables_read(), |it| it.tables_read().clone());
        let written = |write: &WritePlan| write.bound.table().descriptor.oid;
        match self {
            Plan::Write(write) => tables.extend([written(write)]),
            Plan::Parts(parts) => tables.extend(parts.writes().map(written)),
            _ => {}
        }
        tables
    }
}
