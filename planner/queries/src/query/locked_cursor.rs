//! Gives a locking query the form for a cursor, in which each row names its locked rows.

use std::sync::Arc;

use cortex_functions::walk::Walk;
use cortex_shard_api::SqlType;
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, LogicalPlanBuilder};

use super::{BoundQuery, OutputColumn, locked::LockedSubquery, project};

impl BoundQuery {
    /// Returns the query with its identity columns among `columns`.
    pub fn with_identities(mut self) -> BoundQuery {
        let n_hidden = self.plan.schema().fields().len() - self.columns.len();
        let hidden =
            |ty: SqlType| OutputColumn { name: String::new(), ty: ty.into(), source: (0, 0) };
        let types = [SqlType::Bytea, SqlType::Int8].into_iter().cycle();
        self.columns.extend(types.take(n_hidden).map(hidden));
        self.shape = self.shape.and_then(|it| it.with_identities(n_hidden / 2)).map(Arc::new);
        self
    }

    /// Moves the locks of a subquery to a query that passes its rows on one by one. The query must
    /// have no calls with effects.
    pub fn with_lifted_locks(&self) -> Option<BoundQuery> {
        let Lifted { rows, limit, subquery } = lift(&self.plan)?;
        if !self.locking.is_empty()
            || LockedSubquery::all_in(&rows).iter().any(|it| it.is_same(&subquery))
        {
            return None;
        }
        let mut locking = subquery.query.locking.clone();
        for at in locking.iter_mut().flat_map(|it| [&mut it.key_column, &mut it.version_column]) {
            *at = *at - subquery.query.columns.len() + self.columns.len();
        }
        let plan = match limit {
            Some(limit) => LogicalPlan::Limit(Limit { input: Arc::new(rows), ..limit }),
            None => rows,
        };
        Some(BoundQuery { plan, locking, shape: None, ..self.clone() })
    }
}

struct Lifted {
    /// The plan without its LIMIT, and with the subquery's identity columns at the end.
    rows: LogicalPlan,
    limit: Option<Limit>,
    subquery: LockedSubquery,
}

fn lift(plan: &LogicalPlan) -> Option<Lifted> {
    if let Some(subquery) = LockedSubquery::of(plan) {
        let (rows, limit) = match &subquery.query.plan {
            LogicalPlan::Limit(limit) => (&*limit.input, Some(limit.clone())),
            rows => (rows, None),
        };
        let mut names = plan.schema().columns().into_iter();
        let columns = rows.schema().columns().into_iter().map(Expr::Column).enumerate();
        let columns = columns.map(|(at, column)| match names.next() {
            Some(name) => column.alias_qualified(name.relation, name.name),
            None => column.alias(format!("#identity{at}")),
        });
        let rows = project(rows.clone(), Vec::from_iter(columns)).ok()?;
        return Some(Lifted { rows, limit, subquery });
    }
    let [input] = plan.inputs()[..] else { return None };
    let mut lifted = lift(input)?;
    let builder = LogicalPlanBuilder::from(lifted.rows.clone());
    match plan {
        LogicalPlan::Projection(it) => {
            let hidden = lifted.rows.schema().columns().split_off(input.schema().fields().len());
            let exprs = it.expr.iter().cloned().chain(hidden.into_iter().map(Expr::Column));
            lifted.rows = project(lifted.rows, Vec::from_iter(exprs)).ok()?;
        }
        LogicalPlan::SubqueryAlias(it) => {
            lifted.rows = builder.alias(it.alias.clone()).ok()?.build().ok()?
        }
        LogicalPlan::Filter(it) if lifted.limit.is_none() && lifted.subquery.is_in_from => {
            // PostgreSQL makes a join of such a condition, and locks the rows that it rejects.
            let is_join =
                it.predicate.exists(|it| Ok(matches!(it, Expr::Exists(_) | Expr::InSubquery(_))));
            (!is_join.ok()?).then_some(())?;
            lifted.rows = builder.filter(it.predicate.clone()).ok()?.build().ok()?;
        }
        LogicalPlan::Limit(it) if lifted.limit.is_none() => lifted.limit = Some(it.clone()),
        _ => return None,
    }
    Some(lifted)
}
