//! Plans the read half of MERGE: joins the source with the target, and picks each row's action.

use cortex_functions::effects::Calls;
use cortex_shard_api::SqlType;
use datafusion::{
    common::{Column, ScalarValue},
    logical_expr::{Expr, LogicalPlan, Sort, lit, when},
};
use sqlparser::ast::{Merge, MergeClauseKind};

use super::{
    BoundQuery, Identity, engine_error, expr::lower, filtered, from::FromItem,
    input_order::joins_subquery, project, volatile::computed_once,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, OutputColumn, Scope,
        names::ScopeRelation,
        typed::{Kind, TypedExpr},
        write::WriteTarget,
    },
    operators::table::{IDENTITY_KEY, IDENTITY_VERSION},
};

/// Each source row with its target rows, or with NULLs if it has none. For NOT MATCHED BY SOURCE,
/// also the target rows without a source row.
pub(crate) struct MergeJoin {
    plan: LogicalPlan,
    identity: (Column, Column),
    /// The column that `finish_merge` fills with each row's action.
    action: Column,
    pub target: ScopeRelation,
    /// The names of WHEN MATCHED: the target, then the source.
    pub matched: Scope,
    /// The names of WHEN NOT MATCHED, which cannot read the target.
    pub not_matched: Scope,
    /// The names of WHEN NOT MATCHED BY SOURCE, which cannot read the source.
    by_source: Scope,
    /// A column that is NULL in the rows without a source row, if there are any.
    source_marker: Option<Column>,
}

impl MergeJoin {
    /// Returns the scope of a WHEN clause, and the condition for its rows.
    pub fn rows_of(&self, kind: MergeClauseKind) -> (&Scope, TypedExpr) {
        let key = Expr::Column(self.identity.0.clone());
        let marker = self.source_marker.clone().map(Expr::Column);
        let (scope, condition) = match (kind, marker) {
            (MergeClauseKind::Matched, None) => (&self.matched, key.is_not_null()),
            (MergeClauseKind::Matched, Some(marker)) => {
                (&self.matched, key.is_not_null().and(marker.is_not_null()))
            }
            (MergeClauseKind::NotMatchedBySource, Some(marker)) => {
                (&self.by_source, marker.is_null())
            }
            _ => (&self.not_matched, key.is_null()),
        };
        (scope, TypedExpr::boolean(Kind::Plan(condition)))
    }

    /// Returns the names of RETURNING: the source, then the target, which always has a row there.
    pub fn returning_scope(&self) -> Scope {
        let mut scope = self.not_matched.clone().join(self.by_source.clone());
        scope.nullable.retain(|it| it.name != self.target.name);
        scope
    }

    /// Returns the condition that a row takes an action.
    pub fn takes(&self, action: i32) -> TypedExpr {
        TypedExpr::boolean(Kind::Plan(Expr::Column(self.action.clone()).eq(lit(action))))
    }
}

impl Binder<'_> {
    pub(crate) fn join_for_merge(
        &mut self,
        target: &WriteTarget,
        merge: &Merge,
    ) -> Result<MergeJoin, PlanError> {
        let own = self.scan_table(&target.table, target.alias.as_deref(), None, Identity::With)?;
        let FromItem { plan, mut scope } = own;
        let Some((identity, mut stored)) =
            scope.relations.pop().and_then(|it| Some((it.identity.clone()?, it)))
        else {
            return Err(PlanError::new(PlanErrorKind::Internal, "target without identity"));
        };
        let visible = self.readable_conditions(&stored)?;
        let plan = self.hide_rows(plan, &mut stored, visible)?;
        let scope = self.through_views(stored.clone(), &[], target.alias.as_deref())?.scope;
        let n_own = scope.visible.len();
        let by_source = scope.clone();
        let keeps_target =
            merge.clauses.iter().any(|it| it.clause_kind == MergeClauseKind::NotMatchedBySource);
        let source_marker = keeps_target.then(|| Column::from_name(self.fresh("in_source")));
        let FromItem { plan, scope } = self.right_join(
            FromItem { plan, scope },
            (&merge.source, source_marker.as_ref()),
            &merge.on,
        )?;
        self.note_factor(&merge.source, &scope);
        let mut not_matched = scope.clone();
        not_matched.relations.remove(0);
        not_matched.visible.drain(..n_own);
        let action = Column::from_name(self.fresh("action"));
        Ok(MergeJoin {
            plan,
            identity,
            action,
            target: stored,
            matched: scope,
            not_matched,
            by_source,
            source_marker,
        })
    }

    /// Returns the query of the rows for which `action` is not NULL. It yields the key and version
    /// of the target row, the action, and then `outputs`.
    pub(crate) fn finish_merge(
        &mut self,
        join: MergeJoin,
        mut action: TypedExpr,
        keeps_unmatched: bool,
        mut outputs: Vec<TypedExpr>,
    ) -> Result<BoundQuery, PlanError> {
        let (key, version) = (Expr::Column(join.identity.0), Expr::Column(join.identity.1));
        let mut plan = join.plan;
        if !keeps_unmatched {
            // The optimizer turns this into an inner join.
            plan = filtered(plan, vec![key.clone().is_not_null()])?;
        }
        let has_effects = outputs.iter().chain([&action]).any(|it| it.has(Calls::WithEffects));
        if has_effects {
            // A join with a subquery would change the order of the rows, and so of the calls.
            outputs.iter_mut().chain([&mut action]).try_for_each(|it| self.subplans_in(it))?;
        }
        let mut order = None;
        if keeps_unmatched && !has_effects && outputs.iter().chain([&action]).any(joins_subquery) {
            // Sequences and triggers show the order of the new rows, which a join would change.
            let (numbered, number) = self.number_rows(plan)?;
            (plan, order) = (numbered, Some(Expr::Column(number).sort(true, false)));
        }
        let plan = self.mark_subqueries(plan, &mut [&mut action])?;
        let columns = plan.schema().columns().into_iter().map(Expr::Column);
        let columns: Vec<Expr> =
            columns.chain([lower(&action)?.alias(&join.action.name)]).collect();
        let chosen = Expr::Column(join.action);
        let plan =
            filtered(computed_once(project(plan, columns)?), vec![chosen.clone().is_not_null()])?;
        outputs.insert(0, TypedExpr::new(Kind::Plan(chosen), SqlType::Int4));
        let plan = self.mark_subqueries(plan, &mut outputs.iter_mut().collect::<Vec<_>>())?;
        let plan = match order {
            Some(key) => {
                LogicalPlan::Sort(Sort { expr: vec![key], input: plan.into(), fetch: None })
            }
            None => plan,
        };
        let or = |value: Expr, otherwise: ScalarValue| {
            when(value.clone().is_null(), lit(otherwise)).otherwise(value).map_err(engine_error)
        };
        let mut projection = vec![
            or(key, ScalarValue::Binary(Some(Vec::new())))?.alias(IDENTITY_KEY),
            or(version, ScalarValue::UInt64(Some(0)))?.alias(IDENTITY_VERSION),
        ];
        let mut columns = Vec::new();
        for output in &outputs {
            let name = self.fresh("merged");
            projection.push(lower(output)?.alias(&name));
            columns.push(OutputColumn { name, ty: output.ty, source: (0, 0) });
        }
        let (plan, collated, locking) = (project(plan, projection)?, Vec::new(), Vec::new());
        self.settle_barriers(BoundQuery { plan, columns, collated, locking, shape: None })
    }
}
