//! Lets FOR UPDATE and FOR SHARE reach the tables inside views and subqueries in FROM.
//!
//! Such a relation passes the identity columns of its tables on. So only the rows that the outer
//! query returns are locked.

use std::sync::Arc;

use datafusion::common::Column;
use sqlparser::ast::Query;

use super::{Identity, Relational, from::FromItem};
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

impl Binder<'_> {
    /// Binds the query of a relation in FROM. If the outer query locks the relation, also returns
    /// the tables whose identity columns follow the query's own columns.
    pub(super) fn bind_lockable(
        &mut self,
        query: &Query,
        is_locked: bool,
    ) -> Result<(Relational, Vec<Arc<Table>>), PlanError> {
        if !is_locked || !query.locks.is_empty() {
            let (rows, locking) = self.deeper(|binder| binder.bind_query_form(query, None))?;
            let rows = self.locked_subquery(rows, locking, true)?;
            return Ok((self.rows_on_demand(rows)?, Vec::new()));
        }
        let (in_sight, mut tables) = (self.ctes.len(), Vec::new());
        let bound = self.deeper(|it| it.bind_parts(query, None, Some(&mut tables)));
        self.ctes.truncate(in_sight);
        let (relational, _) = bound?;
        // The row executor and vector indexes do not pass identities through a relation.
        let (shape, rows) = match tables.is_empty() {
            true => (relational.shape, relational.rows),
            false => (None, None),
        };
        Ok((Relational { shape, rows, ..relational }, tables))
    }

    pub(super) fn locks_relation(&self, name: &str, identity: Identity) -> bool {
        identity == Identity::With && self.is_locked(name)
    }

    /// Records the identity columns of a relation that `bind_lockable` has bound.
    pub(super) fn note_inner_tables(&mut self, item: &FromItem, tables: Vec<Arc<Table>>) {
        let Some(relation) = item.scope.relations.first().filter(|_| !tables.is_empty()) else {
            return;
        };
        let columns = item.plan.schema().columns();
        let pairs = columns[relation.columns.len()..].chunks_exact(2).zip(tables);
        let lockable =
            pairs.map(|(it, table)| (relation.name.clone(), table, it[0].clone(), it[1].clone()));
        self.inner_tables.extend(relation.instance().map(|it| (it, lockable.collect())));
    }

    /// Returns the tables of a FROM clause that have identity columns.
    pub(super) fn identities(&self, scope: &Scope) -> Vec<Lockable> {
        let mut all = Vec::new();
        for relation in &scope.relations {
            if let (Some((key, version)), Some(table)) = (&relation.identity, &relation.table) {
                all.push((relation.name.clone(), table.clone(), key.clone(), version.clone()));
            } else if let Some(inner) =
                relation.instance().and_then(|it| self.inner_tables.get(&it))
            {
                all.extend(inner.iter().cloned());
            }
        }
        all
    }
}
