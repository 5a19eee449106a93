//! Lets FOR UPDATE and FOR SHARE reach the tables inside views and subqueries in FROM.
//!
//! Such a relation passes the identity columns of its tables on. So only the rows that the outer
//! query returns are locked. A relation with LIMIT, OFFSET or its own locks becomes a locking
//! subquery instead, because skipped rows must not count for those clauses.

use std::sync::Arc;

use cortex_shard_api::client::RowLock;
use cortex_sql_parser::marks;
use datafusion::{common::Column, logical_expr::LogicalPlan};
use sqlparser::ast::{LockClause, LockType, NonBlock, Query, SetExpr};

use super::{Identity, LockStrength, LockWait, Locking, Relational, volatile::is_open};
use crate::{
    PlanError,
    bind::{Binder, Scope},
    catalog::Table,
};

/// A table whose rows a query can lock: the name of its relation in FROM, its key and its version.
pub(crate) type Lockable = (String, Arc<Table>, Column, Column);

/// The clauses that leave no table rows to lock, as PostgreSQL names them.
pub(super) const UNLOCKABLE_CLAUSES: [&str; 7] = [
    "UNION/INTERSECT/EXCEPT",
    "GROUP BY clause",
    "HAVING clause",
    "DISTINCT clause",
    "aggregate functions",
    "window functions",
    "set-returning functions in the target list",
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct LockMode {
    pub strength: LockStrength,
    wait: LockWait,
    /// Whether a query around the relation has a join, and whether one has a LIMIT.
    is_joined: bool,
    is_limited: bool,
    /// True if OF names this relation.
    pub is_named: bool,
}

/// A locking clause of the query that is being bound.
#[derive(Clone, Debug)]
pub(crate) struct LockedName {
    /// `None` locks all relations.
    pub name: Option<String>,
    pub mode: LockMode,
    /// True once it has met a subquery or view, which may take the locks itself.
    pub has_subquery: bool,
}

impl LockedName {
    pub fn covers(&self, relation: &str) -> bool {
        self.name.as_deref().is_none_or(|it| it == relation)
    }
}

impl LockMode {
    pub fn of(lock: &LockClause) -> LockMode {
        let strength = match (lock.lock_type, marks::is_weak_lock(lock)) {
            (LockType::Update, false) => LockStrength::Update,
            (LockType::Update, true) => LockStrength::NoKeyUpdate,
            (LockType::Share, false) => LockStrength::Share,
            (LockType::Share, true) => LockStrength::KeyShare,
        };
        let wait = match lock.nonblock {
            None => LockWait::Wait,
            Some(NonBlock::Nowait) => LockWait::Nowait,
            Some(NonBlock::SkipLocked) => LockWait::SkipLocked,
        };
        let is_named = marks::locked_table(lock).is_some();
        LockMode { strength, wait, is_joined: false, is_limited: false, is_named }
    }

    /// Returns the lock for the relations of a query.
    pub fn within(mut self, query: &Query) -> LockMode {
        let from = query.body.as_select().map(|it| &it.from[..]).unwrap_or_default();
        self.is_joined |= from.len() > 1 || from.iter().any(|it| !it.joins.is_empty());
        self.is_limited |= has_counts(query);
        self
    }

    /// False where a locking subquery would lock many rows that the outer query does not return.
    fn goes_below_limit(self, subquery: &LogicalPlan) -> bool {
        match self.wait {
            LockWait::SkipLocked => !(self.is_limited && is_open(subquery)),
            LockWait::Wait | LockWait::Nowait => !self.is_joined,
        }
    }

    /// Combines two clauses for one table. NOWAIT overrides SKIP LOCKED, which overrides waiting.
    fn with(self, other: LockMode) -> LockMode {
        let strength = std::cmp::max_by_key(self.strength, other.strength, |it| RowLock::from(*it));
        let is_overridden = self.wait == LockWait::Wait || other.wait == LockWait::Nowait;
        LockMode { strength, wait: if is_overridden { other.wait } else { self.wait }, ..other }
    }

    /// Adds this lock for the table whose key is in `key_column`.
    pub fn add_to(self, all: &mut Vec<Locking>, table: &Arc<Table>, key_column: usize) {
        if let Some(known) = all.iter_mut().find(|it| it.key_column == key_column) {
            let both = self.with(LockMode { strength: known.strength, wait: known.wait, ..self });
            (known.strength, known.wait) = (both.strength, both.wait);
        } else {
            let (LockMode { strength, wait, .. }, table) = (self, table.clone());
            all.push(Locking { table, key_column, version_column: key_column + 1, strength, wait });
        }
    }
}

fn has_counts(query: &Query) -> bool {
    query.limit_clause.is_some() || query.fetch.is_some()
}

/// Like `has_counts`, but also looks into parentheses.
fn is_counted(query: &Query) -> bool {
    has_counts(query) || matches!(&*query.body, SetExpr::Query(inner) if is_counted(inner))
}

/// Returns the identity columns of a relation that `bind_lockable` has bound.
pub(super) fn inner_tables(
    rows: &Relational,
    name: &str,
    tables: Vec<Arc<Table>>,
) -> Vec<Lockable> {
    let column = |at| Column::from(rows.plan.schema().qualified_field(rows.columns.len() + at));
    let tables = tables.into_iter().enumerate();
    tables.map(|(at, it)| (name.to_owned(), it, column(2 * at), column(2 * at + 1))).collect()
}

/// Moves the clauses after a query in parentheses into it, unless they must follow its LIMIT.
pub(crate) fn without_parentheses(query: &Query) -> Option<Query> {
    let SetExpr::Query(inner) = &*query.body else { return None };
    if has_counts(inner) && (has_counts(query) || query.order_by.is_some()) {
        return None;
    }
    let mut inner = Query::clone(inner);
    inner.order_by = query.order_by.clone().or(inner.order_by);
    inner.limit_clause = query.limit_clause.clone().or(inner.limit_clause);
    inner.fetch = query.fetch.clone().or(inner.fetch);
    inner.locks.extend_from_slice(&query.locks);
    Some(inner)
}

impl Binder<'_> {
    /// Binds the query of a relation in FROM. If the outer query locks the relation, also returns
    /// the tables whose identity columns follow the query's own columns.
    pub(super) fn bind_lockable(
        &mut self,
        query: &Query,
        lock: Option<LockMode>,
    ) -> Result<(Relational, Vec<Arc<Table>>), PlanError> {
        let Some(lock) = lock else {
            let (rows, locking) = self.deeper(|binder| binder.bind_query_form(query, None))?;
            let rows = self.locked_subquery(rows, locking, true)?;
            let rows = self.search_apart(rows)?;
            return Ok((self.rows_on_demand(rows)?, Vec::new()));
        };
        let (in_sight, mut tables) = (self.ctes.len(), Vec::new());
        let bound = self.deeper(|it| it.bind_parts(query, None, Some((lock, &mut tables)), 0));
        self.ctes.truncate(in_sight);
        let (relational, mut locking) = bound?;
        // The row executor and vector indexes do not pass identities through a relation.
        let (shape, rows) = match tables.is_empty() {
            true => (relational.shape, relational.rows),
            false => (None, None),
        };
        let mut rows = Relational { shape, rows, ..relational };
        let is_limited =
            matches!(rows.plan, LogicalPlan::Limit(_)) && lock.goes_below_limit(&rows.plan);
        // The outer query refuses materialized views.
        let locks_itself = is_limited
            && tables
                .iter()
                .all(|it| self.namespace.catalog.materialized(it.descriptor.oid).is_none());
        let is_locked_outside = locking.is_empty() && !locks_itself;
        for (at, table) in tables.iter().enumerate() {
            lock.add_to(&mut locking, table, rows.columns.len() + 2 * at);
        }
        if is_locked_outside {
            if lock.wait == LockWait::SkipLocked && is_counted(query) && !locking.is_empty() {
                rows.plan = self.skipping_for_outer(rows.plan, locking)?;
            }
            return Ok((rows, tables));
        }
        let rows = self.locked_subquery(rows, locking, true)?;
        Ok((self.rows_on_demand(rows)?, Vec::new()))
    }

    /// Returns the lock that the query takes on a subquery or view.
    pub(super) fn lock_on_relation(&mut self, name: &str, identity: Identity) -> Option<LockMode> {
        let clauses = self.security.locked.iter_mut();
        let modes = clauses.filter(|it| identity == Identity::With && it.covers(name)).map(|it| {
            it.has_subquery = true;
            LockMode { is_named: it.name.is_some(), ..it.mode }
        });
        modes.reduce(LockMode::with)
    }

    /// Returns the tables of a FROM clause that have identity columns.
    pub(super) fn identities(&self, scope: &Scope, rows: &LogicalPlan) -> Vec<Lockable> {
        let mut all = Vec::new();
        for relation in &scope.relations {
            if let (Some((key, version)), Some(table)) = (&relation.identity, &relation.table) {
                all.push((relation.name.clone(), table.clone(), key.clone(), version.clone()));
            } else {
                let inner = self.inner_tables.iter().filter(|it| it.0 == relation.name);
                all.extend(inner.filter(|it| rows.schema().has_column(&it.2)).cloned());
            }
        }
        all
    }
}
