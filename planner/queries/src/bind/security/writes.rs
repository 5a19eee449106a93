//! The privileges and policies of the target of INSERT, UPDATE and DELETE.

use cortex_functions::{registry, scalar};
use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, TypeMod};

use super::{
    RelationUse, mark_columns,
    policies::{PolicyTerm, Side},
};
use crate::{
    PlanError,
    bind::{
        Binder, Scope, TypedExpr,
        names::{ScopeColumn, ScopeRelation, stand_in, table_relation},
        typed::Kind,
        write::{BoundConflict, BoundWrite, Returning, WriteTarget, updatable::table_position},
    },
    catalog::{
        Table,
        security::{PolicyCommand, Privileges},
    },
};

fn violation(table: &Table, term: &PolicyTerm, clause: &str) -> String {
    let policy = term.policy.as_ref().map(|name| format!(" \"{name}\"")).unwrap_or_default();
    format!(
        "new row violates row-level security policy{policy}{clause} for table \"{}\"",
        table.descriptor.name
    )
}

/// The place where the policies of ON CONFLICT DO UPDATE are checked.
pub(in crate::bind) enum ConflictPolicies {
    None,
    /// The checks of the old and the new row.
    InGateway(Box<[Returning; 2]>),
    /// The policies are part of the predicate. It reads the values of these subqueries as columns
    /// after the existing and the proposed row.
    InShard(Option<Box<Returning>>),
}

/// Returns the expression `CASE WHEN condition THEN value ELSE false END`.
fn only_if(condition: ScalarExpr, value: ScalarExpr) -> ScalarExpr {
    let otherwise = Some(Box::new(ScalarExpr::literal(Datum::Bool(false), SqlType::Bool)));
    ScalarExpr::Case {
        branches: vec![(condition, value)],
        otherwise,
        ty: TypeMod::plain(SqlType::Bool),
    }
}

impl Binder<'_> {
    /// Binds a write. SELECT privileges and policies apply only if it reads a column of its target,
    /// and that is known only after binding.
    pub(in crate::bind) fn bind_secured(
        &mut self,
        bind: impl Fn(&mut Self) -> Result<BoundWrite, PlanError>,
    ) -> Result<BoundWrite, PlanError> {
        let n_uses = self.security.uses.len();
        self.security.is_blind_write = false;
        let mut bound = bind(self)?;
        let is_read = self
            .security
            .target
            .first()
            .is_some_and(|it| !self.security.uses[*it].selected.is_empty());
        if !is_read && self.is_under_policies(bound.table(), self.target_role())? {
            self.security.uses.truncate(n_uses);
            self.security.is_blind_write = true;
            bound = bind(self)?;
        }
        for used in &self.security.target {
            self.security.uses[*used].is_read = is_read;
        }
        Ok(bound)
    }

    /// Starts the uses of a write's target.
    pub(in crate::bind) fn note_target(&mut self, target: &WriteTarget) {
        self.security.target.clear();
        let mut role = self.acting_role();
        for level in 0..=target.views.len() {
            let view = target.views.get(level).map(|it| &*it.view);
            let relation = view.map_or(target.table.descriptor.oid, |it| it.oid);
            let used = role.map(|role| self.add_use(RelationUse::new(relation, role)));
            self.security.target.extend(used);
            role = view.and_then(|view| self.role_inside(view));
        }
    }

    /// Returns the role whose privileges and policies apply to the target's table.
    pub(in crate::bind) fn target_role(&self) -> Option<Oid> {
        self.security.target.last().map(|it| self.security.uses[*it].role)
    }

    /// Records a privilege that the write needs on columns of the table, and on the columns of the
    /// views above them.
    pub(in crate::bind) fn note_written(
        &mut self,
        target: &WriteTarget,
        privilege: Privileges,
        positions: &[usize],
    ) {
        for (level, used) in self.security.target.iter().enumerate() {
            let columns = columns_at(target, level, positions);
            self.security.uses[*used].writes.push((privilege, columns));
        }
        if [Privileges::INSERT, Privileges::UPDATE].contains(&privilege)
            && !self.namespace.catalog.routines.is_empty()
        {
            for routine in target.table.called_routines(privilege == Privileges::INSERT) {
                self.require_execute(routine);
            }
        }
    }

    /// Records that the write compares these columns of the table with the stored rows.
    pub(in crate::bind) fn note_compared(&mut self, target: &WriteTarget, positions: &[usize]) {
        for (level, used) in self.security.target.iter().enumerate() {
            self.security.uses[*used].selected.extend(columns_at(target, level, positions));
        }
    }

    /// Gives origins to the row of the target's view at `level`, or of the table after the views.
    pub(in crate::bind) fn mark_target(&self, relation: &mut ScopeRelation, level: usize) {
        self.security.target.get(level).into_iter().for_each(|used| mark_columns(relation, *used));
    }

    /// Returns true if rows of the target are hidden, so that only a query may find its rows.
    pub(in crate::bind) fn hides_rows(&self, target: &WriteTarget) -> Result<bool, PlanError> {
        let has_barrier = target.views.iter().any(|it| it.view.is_barrier == Some(true));
        Ok(self.is_under_policies(&target.table, self.target_role())? || has_barrier)
    }

    fn target_terms(
        &mut self,
        relation: &ScopeRelation,
        command: PolicyCommand,
        side: Side,
    ) -> Result<Vec<PolicyTerm>, PlanError> {
        let wanted = [(command, side), (PolicyCommand::Select, Side::Using)];
        let wanted = if self.security.is_blind_write { &wanted[..1] } else { &wanted[..] };
        self.policy_terms(relation, self.target_role(), wanted)
    }

    /// Returns the conditions on the rows that UPDATE or DELETE may find.
    pub(crate) fn target_conditions(
        &mut self,
        relation: &ScopeRelation,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let writes =
            self.security.target.last().into_iter().flat_map(|it| &self.security.uses[*it].writes);
        let deletes = writes.into_iter().any(|it| it.0 == Privileges::DELETE);
        let command = if deletes { PolicyCommand::Delete } else { PolicyCommand::Update };
        Ok(self
            .target_terms(relation, command, Side::Using)?
            .into_iter()
            .map(|it| it.expr)
            .collect())
    }

    /// Returns the conditions on the target rows that MERGE may match.
    pub(crate) fn readable_conditions(
        &mut self,
        relation: &ScopeRelation,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let wanted = [(PolicyCommand::Select, Side::Using)];
        let terms = self.policy_terms(relation, self.target_role(), &wanted)?;
        Ok(terms.into_iter().map(|it| it.expr).collect())
    }

    /// Returns the conditions that a matched row must satisfy for an action of MERGE, named by their
    /// error messages.
    pub(in crate::bind) fn changeable_conditions(
        &mut self,
        relation: &ScopeRelation,
        command: PolicyCommand,
    ) -> Result<Vec<ScopeColumn>, PlanError> {
        let Some(table) = &relation.table else { return Ok(Vec::new()) };
        let terms = self.policy_terms(relation, self.target_role(), &[(command, Side::Using)])?;
        let named = |term: PolicyTerm| ScopeColumn {
            name: violation(table, &term, " (USING expression)").replacen("new", "target", 1),
            expr: term.expr,
        };
        Ok(terms.into_iter().map(named).collect())
    }

    /// Like `policy_check`. As in PostgreSQL, a row that MERGE inserts need not be readable.
    pub(in crate::bind) fn merge_policy_check(
        &mut self,
        target: &WriteTarget,
        command: PolicyCommand,
    ) -> Result<Option<Box<Returning>>, PlanError> {
        let is_blind = self.security.is_blind_write;
        self.security.is_blind_write |= command == PolicyCommand::Insert;
        let check = self.policy_check(target, command);
        self.security.is_blind_write = is_blind;
        check
    }

    /// Returns the conditions on new rows as a list whose `checked_views` are the error messages.
    pub(in crate::bind) fn policy_check(
        &mut self,
        target: &WriteTarget,
        command: PolicyCommand,
    ) -> Result<Option<Box<Returning>>, PlanError> {
        self.row_check(target, command, Side::Check)
    }

    /// Applies the policies to DO UPDATE. The gateway checks them if triggers can change the row,
    /// or if a shard cannot evaluate them.
    pub(in crate::bind) fn secure_conflict(
        &mut self,
        target: &WriteTarget,
        conflict: &mut BoundConflict,
    ) -> Result<ConflictPolicies, PlanError> {
        let BoundConflict::DoUpdate { assignments, predicate, .. } = conflict else {
            return Ok(ConflictPolicies::None);
        };
        if !self.is_under_policies(&target.table, self.target_role())? {
            return Ok(ConflictPolicies::None);
        }
        if !self.runs_code()
            && let Some(policies) = self.secure_in_shard(target, assignments, predicate)?
        {
            return Ok(policies);
        }
        self.routines.is_row_wise = true;
        let old = self.row_check(target, PolicyCommand::Update, Side::Using)?;
        let (old, new) = old
            .zip(self.row_check(target, PolicyCommand::Update, Side::Check)?)
            .ok_or_else(|| {
                PlanError::new(
                    crate::PlanErrorKind::Internal,
                    "the policies of an upsert have no checks",
                )
            })?;
        Ok(ConflictPolicies::InGateway(Box::new([*old, *new])))
    }

    pub(in crate::bind) fn runs_code(&self) -> bool {
        self.routines.fires_triggers || self.routines.has_calls || self.routines.is_row_wise
    }

    fn row_check(
        &mut self,
        target: &WriteTarget,
        command: PolicyCommand,
        side: Side,
    ) -> Result<Option<Box<Returning>>, PlanError> {
        let clause = if matches!(side, Side::Using) { " (USING expression)" } else { "" };
        if !target.table.row_security.is_enabled {
            return Ok(None);
        }
        let qualifier = self.qualifier(&target.table.descriptor.name);
        let relation = table_relation(&target.table, None, 0, 0, Some(&qualifier));
        let terms = self.target_terms(&relation, command, side)?.into_iter();
        let checks: Vec<_> = terms
            .map(|it| ScopeColumn { name: violation(&target.table, &it, clause), expr: it.expr })
            .collect();
        Ok(self
            .bind_joined_returning(None, &checks, &Scope::empty(), Some(0), usize::MAX)?
            .map(|it| Box::new(it.0)))
    }

    /// Adds the policies for UPDATE to the predicate of ON CONFLICT DO UPDATE. Only the shard sees
    /// the conflicting row, so the predicate itself raises the errors.
    ///
    /// Returns `None` if a shard cannot evaluate the policies.
    fn secure_in_shard(
        &mut self,
        target: &WriteTarget,
        assignments: &[(usize, ScalarExpr)],
        predicate: &mut Option<ScalarExpr>,
    ) -> Result<Option<ConflictPolicies>, PlanError> {
        let table = &target.table;
        let descriptor = &table.descriptor;
        let (width, mut subqueries) = (descriptor.columns.len(), Vec::new());
        let assigned = |position: usize| match assignments.iter().find(|it| it.0 == position) {
            Some((_, value)) => value.clone(),
            None => ScalarExpr::Column { position, ty: descriptor.columns[position].ty },
        };
        let updated = |position: usize| {
            descriptor
                .generation(position)
                .map_or_else(|| assigned(position), |it| scalar::replace_columns(it, &assigned))
        };
        let function =
            registry::resolve_function("cortex_require", &[SqlType::Bool, SqlType::Text])?
                .signature;
        let relation = table_relation(table, None, 0, 0, None);
        let mut required = |side: Side| -> Result<Option<ScalarExpr>, PlanError> {
            let mut calls = Vec::new();
            for mut term in self
                .preferring_arrays(|it| it.target_terms(&relation, PolicyCommand::Update, side))?
            {
                take_subqueries(&mut term.expr, 2 * width, &mut subqueries);
                let Some(condition) = term.expr.to_row_scalar() else { return Ok(None) };
                let (condition, clause) = match side {
                    Side::Using => (condition, " (USING expression)"),
                    Side::Check => (with_columns(&condition, width, &updated), ""),
                };
                if scalar::is_volatile(&condition) || !scalar::runs_in_shard(&condition) {
                    return Ok(None);
                }
                let message = ScalarExpr::literal(
                    Datum::Text(violation(table, &term, clause).into()),
                    SqlType::Text,
                );
                calls.push(ScalarExpr::Call {
                    function: function.clone(),
                    args: vec![condition, message],
                    ty: SqlType::Bool.into(),
                });
            }
            Ok(Some(ScalarExpr::And(calls)))
        };
        let checks = required(Side::Using)?.zip(required(Side::Check)?);
        let Some((may_find, may_write)) = checks.filter(|_| !self.runs_code()) else {
            return Ok(None);
        };
        let wanted = match predicate.take() {
            Some(own) => only_if(own, may_write),
            None => may_write,
        };
        *predicate = Some(only_if(may_find, wanted));
        let values =
            self.bind_joined_returning(None, &subqueries, &Scope::empty(), Some(0), usize::MAX)?;
        Ok(Some(ConflictPolicies::InShard(values.map(|it| Box::new(it.0)))))
    }
}

/// Returns the columns of the target's view at `level` that stand for these columns of the table.
fn columns_at(target: &WriteTarget, level: usize, positions: &[usize]) -> Vec<usize> {
    let Some(simple) = target.views.get(level) else { return positions.to_vec() };
    let is_one = |column: &usize| {
        table_position(&target.views[level..], *column).is_ok_and(|it| positions.contains(&it))
    };
    (0..simple.view.columns.len()).filter(is_one).collect()
}

/// Moves the uncorrelated subqueries into `found`, and leaves columns from position `first` on.
fn take_subqueries(expr: &mut TypedExpr, first: usize, found: &mut Vec<ScopeColumn>) {
    let is_value = matches!(&expr.kind, Kind::Subquery(it) if it.outer.is_empty())
        && expr.children().is_empty();
    if !is_value {
        return expr
            .children_mut()
            .into_iter()
            .for_each(|child| take_subqueries(child, first, found));
    }
    let column = stand_in(first + found.len(), expr.ty);
    found.push(ScopeColumn { name: String::new(), expr: std::mem::replace(expr, column) });
}

/// Replaces the columns before position `width`.
fn with_columns(
    expr: &ScalarExpr,
    width: usize,
    value: &dyn Fn(usize) -> ScalarExpr,
) -> ScalarExpr {
    if let ScalarExpr::Column { position, .. } = expr
        && *position < width
    {
        return value(*position);
    }
    let mut replaced = expr.clone();
    scalar::children_mut(&mut replaced)
        .into_iter()
        .for_each(|it| *it = with_columns(it, width, value));
    replaced
}
