//! Binds the policies of a table, and hides rows behind a barrier.

use std::{convert::Infallible, ops::ControlFlow};

use cortex_shard_api::Oid;
use cortex_sql_parser::{parse_expr, print_expr, print_query, walk};
use datafusion::logical_expr::{Expr, LogicalPlan};
use sqlparser::{
    ast,
    ast::{Query, SetExpr, Visitor},
};

use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        definition::Definition,
        names::{ScopeRelation, fold_ident},
        resolution::alias_of,
        search::conjuncts,
    },
    catalog::{
        Table,
        deparse::parse_view,
        security::{Policy, PolicyCommand, PolicyCondition, denied},
    },
    operators::barrier::Barrier,
    query::{from::FromItem, project},
};

/// Selects the condition of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Using,
    /// WITH CHECK, or USING if a policy has none.
    Check,
}

/// A condition that a row must satisfy.
pub(super) struct PolicyTerm {
    /// The name of a restrictive policy. `None` for the union of the permissive ones.
    pub policy: Option<String>,
    pub expr: TypedExpr,
}

struct FindQuery;

impl Visitor for FindQuery {
    type Break = ();

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        ControlFlow::Break(())
    }
}

/// Replaces each `x IN (subquery)` by `x = ANY (ARRAY(subquery))`.
fn with_arrays(condition: &ast::Expr) -> ast::Expr {
    let mut condition = condition.clone();
    let ControlFlow::Continue(()) = walk::expressions_mut(&mut condition, |expr| {
        if let ast::Expr::In {
            expr: value,
            target: ast::InTarget::Subquery(subquery),
            negated: false,
            global: false,
        } = expr
            && !matches!(**value, ast::Expr::Tuple(_))
            && let Ok(parsed) = parse_expr(&format!(
                "(({}) = ANY (ARRAY({})))",
                print_expr(value),
                print_query(subquery)
            ))
        {
            *expr = parsed;
        }
        ControlFlow::<Infallible>::Continue(())
    });
    condition
}

impl Binder<'_> {
    /// Returns true if the policies of a table apply. Fails with 42501 if they would, and
    /// `row_security` is off.
    pub(in crate::bind) fn is_under_policies(
        &self,
        table: &Table,
        role: Option<Oid>,
    ) -> Result<bool, PlanError> {
        let applies = role.filter(|_| !self.describes_only).is_some_and(|role| {
            table.row_security.is_enabled
                && self.namespace.catalog.authority(role).is_under_policies(table)
                && !(self.routines.is_maintenance
                    && self.namespace.catalog.authority(role).acts_as(table.owner))
        });
        if applies && self.security.principal.is_some_and(|it| !it.row_security) {
            let message = format!(
                "query would be affected by row-level security policy for table \"{}\"",
                table.descriptor.name
            );
            return Err(denied(message)
                .with_hint("Connect as a role with BYPASSRLS, or SET row_security = on."));
        }
        Ok(applies)
    }

    /// Returns the conditions of the policies for these commands, over a relation of the table.
    pub(super) fn policy_terms(
        &mut self,
        relation: &ScopeRelation,
        role: Option<Oid>,
        wanted: &[(PolicyCommand, Side)],
    ) -> Result<Vec<PolicyTerm>, PlanError> {
        let (Some(table), Some(role)) = (&relation.table, role) else { return Ok(Vec::new()) };
        if !self.is_under_policies(table, Some(role))? {
            return Ok(Vec::new());
        }
        let authority = self.namespace.catalog.authority(role);
        let mut groups: Vec<(Option<&str>, Vec<&PolicyCondition>)> = Vec::new();
        for (command, side) in wanted {
            let applies = |it: &&Policy| {
                [PolicyCommand::All, *command].contains(&it.command)
                    && it.roles.iter().any(|role| authority.acts_as(*role))
            };
            let policies = table.row_security.policies.iter().filter(applies);
            let conditions = policies.filter_map(|it| {
                Some((
                    it,
                    it.check.as_ref().filter(|_| *side == Side::Check).or(it.using.as_ref())?,
                ))
            });
            let (permissive, restrictive): (Vec<_>, Vec<_>) =
                conditions.partition(|it| it.0.is_permissive);
            let union = (None, permissive.into_iter().map(|it| it.1).collect());
            for group in [union]
                .into_iter()
                .chain(restrictive.into_iter().map(|it| (Some(&*it.0.name), vec![it.1])))
            {
                if !groups.contains(&group) {
                    groups.push(group);
                }
            }
        }
        let mut terms = Vec::new();
        for (policy, conditions) in groups {
            let bind = |condition: &PolicyCondition| {
                let definition = Definition::new(table.schema, &condition.uses);
                self.as_role(Some(role), |it| {
                    it.in_definition(definition, |it| {
                        it.apart(|it| it.bind_policy(table, relation, condition))
                    })
                })
            };
            let expr = TypedExpr::or(conditions.into_iter().map(bind).collect::<Result<_, _>>()?);
            terms.push(PolicyTerm { policy: policy.map(str::to_owned), expr });
        }
        Ok(terms)
    }

    fn bind_policy(
        &mut self,
        table: &Table,
        relation: &ScopeRelation,
        condition: &PolicyCondition,
    ) -> Result<TypedExpr, PlanError> {
        let (query, descriptor) = (parse_view(&condition.sql)?, &table.descriptor);
        let stored = match &*query.body {
            SetExpr::Select(select) => select.from.first().zip(select.selection.as_ref()),
            _ => None,
        };
        let (from, selection) = stored.ok_or_else(|| {
            PlanError::new(PlanErrorKind::Internal, "could not read the condition of a policy")
        })?;
        if self.security.expanding.contains(&descriptor.oid)
            && walk::visit(selection, &mut FindQuery).is_break()
        {
            let message = format!(
                "infinite recursion detected in policy for relation \"{}\"",
                descriptor.name
            );
            return Err(PlanError::new(PlanErrorKind::InvalidObjectDefinition, message));
        }
        // The policy sees the table under its own names, and needs no privilege on its columns.
        let alias = alias_of(&from.relation);
        let mut row = relation.clone();
        row.name = alias.map_or_else(|| descriptor.name.clone(), |it| fold_ident(&it.name));
        (row.schema, row.table_name) = (Some(descriptor.schema.clone()), None);
        for (column, (_, own)) in row.columns.iter_mut().zip(descriptor.live_columns()) {
            column.name.clone_from(&own.name);
            column.expr.origin = None;
        }
        self.rename_columns(&mut row, alias)?;
        let scope =
            Scope { visible: row.columns.clone(), relations: vec![row], ..Scope::default() };
        self.security.expanding.push(descriptor.oid);
        let rewritten = self.security.prefers_arrays.then(|| with_arrays(selection));
        let bound =
            self.bind_predicate(rewritten.as_ref().unwrap_or(selection), &scope, Clause::Where);
        self.security.expanding.pop();
        bound.map_err(|error| PlanError { position: None, ..error })
    }

    /// Applies the policies for reading, or for locking, to a scan of a table.
    pub(crate) fn secure_scan(
        &mut self,
        mut item: FromItem,
        table: &Table,
    ) -> Result<FromItem, PlanError> {
        self.note_relation(table.descriptor.oid, &mut item.scope);
        let [relation] = &mut item.scope.relations[..] else { return Ok(item) };
        let wanted = [(PolicyCommand::Select, Side::Using), (PolicyCommand::Update, Side::Using)];
        let wanted = if self.is_locked(&relation.name) { &wanted[..] } else { &wanted[..1] };
        let terms = self.policy_terms(relation, self.acting_role(), wanted)?;
        let searchable =
            relation.rows.clone().filter(|_| terms.iter().any(|it| it.expr.has_subquery()));
        item.plan =
            self.hide_rows(item.plan, relation, terms.into_iter().map(|it| it.expr).collect())?;
        if let Some(rows) = searchable
            && let Ok(terms) =
                self.preferring_arrays(|it| it.policy_terms(relation, it.acting_role(), wanted))
        {
            let rows = (*rows)
                .clone()
                .filtered(&TypedExpr::and(terms.into_iter().map(|it| it.expr).collect()));
            relation.rows = rows.map(|rows| rows.behind_barrier().into());
        }
        Ok(item)
    }

    /// Binds policies in a form whose subqueries are values that can be sent to a shard.
    pub(super) fn preferring_arrays<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.security.prefers_arrays, true);
        let bound = work(self);
        self.security.prefers_arrays = before;
        bound
    }

    /// Restricts the scan of a relation by conditions that precede all others.
    pub(crate) fn hide_rows(
        &mut self,
        plan: LogicalPlan,
        relation: &mut ScopeRelation,
        conditions: Vec<TypedExpr>,
    ) -> Result<LogicalPlan, PlanError> {
        if conditions.is_empty() {
            return Ok(plan);
        }
        let (condition, columns) =
            (TypedExpr::and(conjuncts(TypedExpr::and(conditions))), plan.schema().columns());
        let rows = relation.rows.take().and_then(|rows| (*rows).clone().filtered(&condition));
        relation.rows = rows.map(|rows| rows.behind_barrier().into());
        if let Some(instance) = relation.instance() {
            self.security
                .conditions
                .entry(instance)
                .or_default()
                .push(conjuncts(condition.clone()));
        }
        let mut plan = self.filter(plan, condition)?;
        // Subqueries add columns.
        if plan.schema().fields().len() != columns.len() {
            plan = project(plan, columns.into_iter().map(Expr::Column))?;
        }
        Ok(self.barrier(plan))
    }

    pub(crate) fn barrier(&mut self, input: LogicalPlan) -> LogicalPlan {
        self.security.has_barriers = true;
        Barrier { input }.into_plan()
    }
}
