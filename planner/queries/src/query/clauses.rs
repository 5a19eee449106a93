//! Binds the clauses around a query body: WITH, ORDER BY, LIMIT and locking.

use std::sync::Arc;

use cortex_functions::{effects::Calls, registry::CastContext};
use cortex_shard_api::{Datum, SqlType, TypeMod, ValueErrorKind};
use cortex_sql_parser::{marks, walk};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use sqlparser::ast::{Expr as AstExpr, LimitClause, LockClause, NonBlock, Query, Spanned};

use super::{
    BoundQuery, Identity, LockWait, Locking, Relational, engine_error,
    expr::{check_count, lower},
    from::mentioned::mentioned_names,
    locked_inside::{LockMode, LockedName, UNLOCKABLE_CLAUSES, without_parentheses},
    select::Stage,
    set_returning::limit_series,
    volatile::computed_once,
    with_ties::with_ties,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        names::fold_ident,
        typed::{Kind, TypedExpr},
        types::Target,
    },
    catalog::Table,
};

/// The LIMIT and OFFSET of a query.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    pub limit: Option<TypedExpr>,
    pub offset: Option<TypedExpr>,
    /// True if rows that tie with the last row under ORDER BY are kept.
    pub with_ties: bool,
}

impl Counts {
    fn has_subquery(&self) -> bool {
        self.limit.iter().chain(&self.offset).any(TypedExpr::has_subquery)
    }

    /// `n_keys`: of ORDER BY.
    fn apply(&self, plan: LogicalPlan, n_keys: usize) -> Result<LogicalPlan, PlanError> {
        if self.limit.is_none() && self.offset.is_none() {
            return Ok(plan);
        }
        let lowered = |count: &Option<TypedExpr>| count.as_ref().map(lower).transpose();
        if self.with_ties
            && let Some(limit) = lowered(&self.limit)?
        {
            return with_ties(plan, n_keys, &limit, lowered(&self.offset)?.as_ref());
        }
        let (limit, offset) = (lowered(&self.limit)?, lowered(&self.offset)?);
        let is_fixed = |count: &Expr| !count.contains_outer() && !count.is_volatile();
        let plan = match &limit {
            Some(limit) if is_fixed(limit) && offset.iter().all(is_fixed) => {
                limit_series(plan, limit, offset.as_ref())?
            }
            _ => plan,
        };
        LogicalPlanBuilder::from(plan)
            .limit_by_expr(offset, limit)
            .and_then(|builder| builder.build())
            .map_err(engine_error)
    }
}

type WithDomains = (BoundQuery, Vec<cortex_catalog::ValueDomain>);

impl Binder<'_> {
    /// Binds a SELECT, VALUES or set operation.
    pub fn bind_query(&mut self, query: &Query) -> Result<BoundQuery, PlanError> {
        Ok(self.bind_whole(query, None)?.0)
    }

    /// Binds a query. Also returns the domain, or array of a domain, of each output column.
    pub fn bind_query_with_domains(&mut self, query: &Query) -> Result<WithDomains, PlanError> {
        self.bind_whole(query, None)
    }

    /// Binds the query of an INSERT. Untyped literals and parameters in its select list take the
    /// types of the target columns. Fails with 42601 if there are more columns than targets. The
    /// caller handles missing columns and other casts.
    pub fn bind_query_into(
        &mut self,
        query: &Query,
        targets: &[Target<'_>],
    ) -> Result<BoundQuery, PlanError> {
        Ok(self.bind_whole(query, Some(targets))?.0)
    }

    fn bind_whole(
        &mut self,
        query: &Query,
        targets: Option<&[Target<'_>]>,
    ) -> Result<WithDomains, PlanError> {
        // WITH in front of a write is another part of the statement.
        self.mentioned = if self.ctes.is_empty() { mentioned_names(query) } else { None };
        let bound = self.bind_query_form(query, targets);
        self.mentioned = None;
        let (relational, locking) = bound?;
        let domains = relational.columns.iter().map(|it| it.domain).collect();
        Ok((self.bound_query(relational, locking)?, domains))
    }

    /// A query inside another one.
    pub(crate) fn bind_subselect(&mut self, query: &Query) -> Result<Relational, PlanError> {
        let (relational, locking) = self.deeper(|binder| binder.bind_query_form(query, None))?;
        let rows = self.locked_subquery(relational, locking, false)?;
        self.search_apart(rows)
    }

    pub(super) fn bind_query_form(
        &mut self,
        query: &Query,
        targets: Option<&[Target<'_>]>,
    ) -> Result<(Relational, Vec<Locking>), PlanError> {
        let foreign = query.for_clause.is_some()
            || query.settings.is_some()
            || query.format_clause.is_some()
            || !query.pipe_operators.is_empty();
        if foreign {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "syntax error: a clause of another SQL dialect",
            ));
        }
        let in_sight = self.ctes.len();
        let bound = self.bind_parts(query, targets, None, 0);
        self.ctes.truncate(in_sight);
        bound
    }

    /// With `inner`, an outer query locks the rows, and it receives the tables that they come from.
    /// The last `n_moved` locking clauses stood after parentheses around the query.
    pub(super) fn bind_parts(
        &mut self,
        query: &Query,
        targets: Option<&[Target<'_>]>,
        inner: Option<(LockMode, &mut Vec<Arc<Table>>)>,
        n_moved: usize,
    ) -> Result<(Relational, Vec<Locking>), PlanError> {
        self.bind_with(query)?;
        let locks = !query.locks.is_empty() || inner.is_some();
        // Untyped literals take the types of their target columns also inside parentheses.
        if (locks || targets.is_some())
            && let Some(plain) = without_parentheses(query)
        {
            return self.deeper(|it| it.bind_parts(&plain, targets, inner, query.locks.len()));
        }
        let identity = if locks { Identity::With } else { Identity::Without };
        let name =
            |lock: &LockClause| marks::locked_table(lock)?.0.last()?.as_ident().map(fold_ident);
        let locked = query.locks.iter().map(|lock| (name(lock), LockMode::of(lock)));
        let locked = locked.chain(inner.as_ref().map(|it| (None, it.0)));
        let locked = locked.map(|(name, mode)| LockedName {
            name,
            mode: mode.within(query),
            has_subquery: false,
        });
        let around = std::mem::replace(&mut self.security.locked, locked.collect());
        let stage = self.bind_body(&query.body, query.order_by.as_ref(), identity);
        let locked = std::mem::replace(&mut self.security.locked, around);
        let mut stage = stage?;
        if let Some(targets) = targets
            && stage.items.len() > targets.len()
        {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "INSERT has more expressions than target columns",
            )
            .at(stage.items[targets.len()].expr.position));
        }
        let n_own = query.locks.len() - n_moved;
        if let Some(reason) = stage.unlockable {
            check_unlockable(reason, &locked, n_own)?;
            stage.identities.clear();
        }
        let locking = self.bind_locks(&query.locks, &locked, &stage)?;
        if let Some((_, inner)) = inner {
            *inner = stage.identities.iter().map(|(_, table, ..)| table.clone()).collect();
        } else if locking.is_empty() {
            stage.identities.clear();
        }
        let counts = self.bind_counts(query)?;
        let n_keys = stage.order_by.len();
        let is_numbered = counts.with_ties || counts.has_subquery();
        if counts.with_ties {
            check_ties(n_keys, &query.locks[..n_own])?;
        } else if n_own > 0 && counts.has_subquery() {
            return Err(PlanError::unsupported(
                "FOR UPDATE and FOR SHARE are not supported with a subquery in LIMIT or OFFSET",
                "Run the subquery first and pass the number as a parameter.",
            ));
        }
        let has_index = !locks && !is_numbered && self.search_index(&mut stage, &counts)?;
        if counts.limit.is_some() {
            self.count_sorted_search(&stage, has_index);
        }
        if counts.limit.is_some() && !is_numbered {
            self.stop_calls_at_limit(&mut stage)?;
        }
        self.stream_after_calls(&mut stage)?;
        // As in PostgreSQL, the select list is also computed for the rows that OFFSET skips.
        let skips_calls = counts.offset.is_some()
            && !is_numbered
            && stage.items.iter().any(|item| item.expr.has(Calls::WithEffects));
        let shape = stage.shape.take().filter(|_| !skips_calls);
        let mut relational = self.finish(stage, targets, locks)?;
        if skips_calls {
            relational.plan = computed_once(relational.plan);
        }
        if let Some(mut shape) = shape {
            (shape.limit, shape.offset) = (counts.limit.clone(), counts.offset.clone());
            shape.with_ties = counts.with_ties;
            relational.shape = self.complete_shape(shape, targets, &locking);
            super::streamed_search::search_below_ranks(&mut relational)?;
        }
        if let Some(limit) = &counts.limit {
            relational.sources = relational.sources.limited(limit);
        }
        if counts.limit.is_some() || counts.offset.is_some() {
            relational.plan = match counts.has_subquery() {
                true => self.computed_limit(relational.plan, counts, n_keys)?,
                false => counts.apply(relational.plan, n_keys)?,
            };
            relational.rows = None;
            relational.constants = None;
        }
        if is_numbered && locking.iter().any(|it| it.wait == LockWait::SkipLocked) {
            relational.shape = None;
            relational.plan = self.skipping_for_outer(relational.plan, locking.clone())?;
        }
        Ok((relational, locking))
    }

    /// LIMIT and OFFSET, as int8; `None` where there is none.
    pub(crate) fn bind_counts(&mut self, query: &Query) -> Result<Counts, PlanError> {
        let (mut limit, offset) = match &query.limit_clause {
            None => (None, None),
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) => {
                if !limit_by.is_empty() {
                    return Err(PlanError::new(PlanErrorKind::Syntax, "LIMIT BY is not SQL"));
                }
                (limit.as_ref(), offset.as_ref().map(|offset| &offset.value))
            }
            Some(LimitClause::OffsetCommaLimit { .. }) => {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "LIMIT #,# syntax is not supported",
                )
                .with_hint("Use separate LIMIT and OFFSET clauses."));
            }
        };
        let one = AstExpr::value(sqlparser::ast::Value::Number("1".to_owned(), false));
        if let Some(fetch) = &query.fetch {
            if fetch.percent {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "syntax error at or near \"PERCENT\"",
                ));
            }
            limit = Some(fetch.quantity.as_ref().unwrap_or(&one));
        }
        let with_ties = query.fetch.as_ref().is_some_and(|fetch| fetch.with_ties);
        let is_null =
            matches!(limit, Some(AstExpr::Value(it)) if it.value == sqlparser::ast::Value::Null);
        if with_ties && is_null && !self.is_in_view() {
            return Err(PlanError::new(
                PlanErrorKind::Value(ValueErrorKind::InvalidRowCount),
                "row count cannot be null in FETCH FIRST ... WITH TIES clause",
            ));
        }
        let offset = self.row_count(offset, Clause::Offset)?;
        let limit = self.row_count(limit, Clause::Limit)?;
        Ok(Counts { limit, offset, with_ties })
    }

    /// LIMIT and OFFSET are int8; NULL means none.
    fn row_count(
        &mut self,
        expr: Option<&AstExpr>,
        clause: Clause,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let Some(expr) = expr else { return Ok(None) };
        let bound = match self.bind_expr(expr, &Scope::empty(), clause) {
            // Any column reference is a variable, which LIMIT does not allow.
            Err(error) if error.kind == PlanErrorKind::UndefinedColumn && names_column(expr) => {
                return Err(PlanError::new(
                    PlanErrorKind::InvalidColumnReference,
                    format!("argument of {} must not contain variables", clause.name()),
                )
                .at(error.position));
            }
            other => other?,
        };
        let position = bound.position;
        let from = bound.ty.ty;
        let to = TypeMod::plain(SqlType::Int8);
        let Ok(count) = self.try_coerce(bound, to, CastContext::Assignment)? else {
            return Err(PlanError::new(
                PlanErrorKind::DatatypeMismatch,
                format!(
                    "argument of {} must be type bigint, not type {}",
                    clause.name(),
                    from.sql_name()
                ),
            )
            .at(position));
        };
        match &count.kind {
            Kind::Literal(Datum::Null) => return Ok(None),
            Kind::Literal(value) => check_count(value, clause.name())?,
            _ => {}
        }
        Ok(Some(count))
    }

    /// Binds FOR UPDATE and FOR SHARE: returns the tables to lock, with their identity column
    /// positions.
    fn bind_locks(
        &mut self,
        locks: &[LockClause],
        locked: &[LockedName],
        stage: &Stage,
    ) -> Result<Vec<Locking>, PlanError> {
        let mut found: Vec<Locking> = Vec::new();
        for (lock, locked) in locks.iter().zip(locked) {
            let clause = locked.mode.strength.clause();
            if let (Some(name), Some(folded)) = (marks::locked_table(lock), &locked.name)
                && !locked.has_subquery
                && !stage.identities.iter().any(|(other, ..)| other == folded)
            {
                let message =
                    format!("relation \"{folded}\" in {clause} clause not found in FROM clause");
                return Err(PlanError::new(PlanErrorKind::UndefinedTable, message)
                    .at(self.position(name.span())));
            }
            for (index, (relation, table, ..)) in stage.identities.iter().enumerate() {
                if !locked.covers(relation) {
                    continue;
                }
                if self.namespace.catalog.materialized(table.descriptor.oid).is_some() {
                    let name = &table.descriptor.name;
                    let message = format!("cannot lock rows in materialized view \"{name}\"");
                    return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
                }
                locked.mode.add_to(&mut found, table, stage.items.len() + 2 * index);
            }
        }
        Ok(found)
    }
}

/// Refuses to lock a query without table rows. PostgreSQL also refuses the clauses after the first
/// `n_own`, which come from outside, but earlier releases ran those without OF.
fn check_unlockable(reason: &str, locked: &[LockedName], n_own: usize) -> Result<(), PlanError> {
    let is_clause = UNLOCKABLE_CLAUSES.contains(&reason);
    let named = locked.iter().find(|it| is_clause && it.mode.is_named);
    let Some(refused) = locked[..n_own].first().or(named) else { return Ok(()) };
    let clause = refused.mode.strength.clause();
    let message = match is_clause {
        true => format!("{clause} is not allowed with {reason}"),
        false => format!("{clause} cannot be applied to {reason}"),
    };
    Err(PlanError::new(PlanErrorKind::Unsupported, message))
}

fn check_ties(n_keys: usize, locks: &[LockClause]) -> Result<(), PlanError> {
    if n_keys == 0 {
        return Err(PlanError::new(
            PlanErrorKind::Syntax,
            "WITH TIES cannot be specified without ORDER BY clause",
        ));
    }
    if locks.iter().any(|lock| lock.nonblock == Some(NonBlock::SkipLocked)) {
        return Err(PlanError::new(
            PlanErrorKind::Syntax,
            "SKIP LOCKED and WITH TIES options cannot be used together",
        ));
    }
    if !locks.is_empty() {
        return Err(PlanError::unsupported(
            "FOR UPDATE and FOR SHARE are not supported with WITH TIES",
            "Choose the rows in a subquery: WHERE id IN (SELECT id ... WITH TIES).",
        ));
    }
    Ok(())
}

fn names_column(expr: &AstExpr) -> bool {
    let mut found = false;
    let _ = walk::expressions(expr, |inner| {
        found |= matches!(inner, AstExpr::Identifier(_) | AstExpr::CompoundIdentifier(_));
        std::ops::ControlFlow::<()>::Continue(())
    });
    found
}
