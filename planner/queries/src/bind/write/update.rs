//! UPDATE and DELETE: by primary key where the predicate gives it, through a query otherwise.

use cortex_functions::effects::Calls;
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TypeMod,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
    version::is_spoken_by_all,
};
use cortex_sql_parser::marks;
use sqlparser::ast::{
    Assignment, AssignmentTarget, Delete, Expr, FromTable, FunctionArg, FunctionArgExpr,
    FunctionArguments, ObjectName, SelectItem, TableFactor, TableWithJoins, Update,
    UpdateTableFromKind,
};

use super::{
    BoundDelete, BoundDeleteByKey, BoundUpdate, BoundUpdateByKey, BoundWrite, Returning, TargetRow,
    WriteTarget,
    change::{Returner, named_rows},
    effects::is_pushable,
    insert::is_default,
    key_of,
    parts::{Part, check_parts},
    target::{Verb, assigned_twice, refuse_shard_key},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        names::{ScopeRelation, fold_ident},
        object_names::last_ident,
        typed::Kind,
        types::Target,
        user_types::parsed,
    },
    catalog::{
        Identity, Namespace, Table,
        deparse::Deparser,
        security::{PolicyCommand, Privileges},
        triggers::TriggerEvent,
    },
    query::{
        TargetQuery,
        target::{Outputs, TableRow},
    },
};

impl Binder<'_> {
    pub fn bind_update(&mut self, update: &Update, by_key: bool) -> Result<BoundWrite, PlanError> {
        let target = self.target_of(&update.table, Verb::Update)?;
        let table = target.table.clone();
        if !update.order_by.is_empty() || update.limit.is_some() {
            return Err(no_limit("UPDATE"));
        }
        let from: &[TableWithJoins] = match &update.from {
            None => &[],
            Some(UpdateTableFromKind::BeforeSet(from) | UpdateTableFromKind::AfterSet(from)) => {
                from
            }
        };
        self.note_whole_rows(from, update);
        let row = self.target_row(&target)?;
        let by_key = by_key
            && !self.hides_rows(&target)?
            && named_rows(update.returning.as_deref()).is_empty();
        let by_key = self.has_scalar_condition(&table, update.selection.as_ref()) && by_key;
        // Report invalid statements before unsupported ones.
        let assigned = self.assigned_positions(&target, &update.assignments)?;
        self.note_written(&target, Privileges::UPDATE, &assigned);
        for assignment in &update.assignments {
            let is_value = !is_default(&assignment.value)
                && !matches!(assignment.value, Expr::Tuple(_) | Expr::Subquery(_));
            for position in self.assigned_positions(&target, std::slice::from_ref(assignment))? {
                if is_value {
                    refuse_generated(&table, position)?;
                }
                refuse_shard_key(&table, position)?;
            }
        }
        let fired = self.routines.fires_triggers;
        let fires = self.note_triggers(&table, TriggerEvent::Update, &assigned);
        if by_key
            && from.is_empty()
            && let Some(write) = self.update_by_key(&target, &row, update, fires)?
        {
            self.routines.fires_triggers = fired;
            return Ok(write);
        }
        let rows = TargetQuery {
            table: &table,
            alias: target.alias.as_deref(),
            with: None,
            from,
            selection: update.selection.as_ref(),
        };
        let policy_check = self.policy_check(&target, PolicyCommand::Update)?;
        let unread = self.unread_columns(&table, policy_check.as_deref());
        let (mut returning, mut deferred) = (None, Vec::new());
        let query = self.bind_target_rows(rows, &target.views, |binder, scope, stored| {
            let mut values =
                binder.bind_assignments(&target, &update.assignments, scope, Clause::Update)?;
            deferred.clear();
            // PostgreSQL computes the values in the order of the columns.
            values.sort_by_key(|(position, _)| *position);
            let has_effects = values.iter().any(|(_, value)| value.has(Calls::WithEffects));
            for (position, value) in
                values.iter_mut().filter(|(_, value)| has_effects && value.has(Calls::Ordered))
            {
                deferred.extend(
                    binder
                        .defer_calls(value, *position)?
                        .and_then(|it| Some((*position, it.to_row_scalar()?))),
                );
            }
            let mut outputs = new_row(&table, &stored.relation, &values);
            let descriptor = &table.descriptor;
            let key = descriptor.primary_key.iter().chain(descriptor.shard_key());
            let mut key = key.chain(table.family.iter().flat_map(|it| &it.key_inputs));
            let changes_key = key.any(|it| assigned.contains(it));
            let items = (update.returning.as_deref(), Returner::Update { changes_key });
            returning = binder.returning_of_query(items, scope, stored, &target, &mut outputs)?;
            let unreturned =
                returning.as_ref().map_or(SkippedColumns::ALL, Returning::skipped_columns);
            for ((at, _), (_, value)) in table.descriptor.live_columns().zip(&mut outputs) {
                if unread.contains(at)
                    && unreturned.contains(at)
                    && !assigned.contains(&at)
                    && deferred.is_empty()
                {
                    *value = unread_value();
                }
            }
            Ok(outputs)
        })?;
        let query = Box::new(query);
        Ok(BoundWrite::Update(BoundUpdate {
            table,
            assigned,
            policy_check,
            query,
            direct: None,
            returning,
            deferred,
        }))
    }

    /// Returns the columns that an update can leave in their shard, unless it assigns or returns them.
    pub(super) fn unread_columns<'c>(
        &self,
        table: &Table,
        policy_checks: impl IntoIterator<Item = &'c Returning>,
    ) -> SkippedColumns {
        let (is_family, table) = (table.family.is_some(), &table.descriptor);
        if is_family
            || !is_spoken_by_all(apart::SINCE)
            || !self.namespace.catalog.tables.contains_key(&table.oid)
        {
            return SkippedColumns::NONE;
        }
        let small = table.live_columns().filter(|(_, it)| row::fixed_width(it.ty.ty).is_some());
        // The gateway checks a row that another part of the statement has changed.
        let skipped = SkippedColumns::ALL
            .except_inputs(table.checks.iter().map(|it| &it.expr))
            .except_inputs(table.bound_exprs())
            .except(small.map(|it| it.0).chain(table.shard_key().iter().copied()));
        policy_checks.into_iter().fold(skipped, |skipped, check| {
            skipped
                .except_inputs(&check.exprs)
                .except_inputs(table.generated.iter().map(|it| &it.expr))
        })
    }

    /// The fast form, if the predicate fixes the primary key and nothing needs a query.
    fn update_by_key(
        &mut self,
        target: &WriteTarget,
        row: &TargetRow,
        update: &Update,
        fires: bool,
    ) -> Result<Option<BoundWrite>, PlanError> {
        let (table, scope) = (&target.table, &row.scope);
        if let Some(family) = &table.family {
            let assigned = self.assigned_positions(target, &update.assignments)?;
            // The row may move to another partition.
            if fires || assigned.iter().any(|it| family.key_inputs.contains(it)) {
                return Ok(None);
            }
        }
        let predicate = self.target_predicate(update.selection.as_ref(), scope, &row.conditions)?;
        let Some(predicate) = predicate else { return Ok(None) };
        let Some((key, predicate)) = key_of(table, &predicate) else { return Ok(None) };
        let mut assignments = Vec::new();
        let values = self.bind_assignments(target, &update.assignments, scope, Clause::Update)?;
        let Some(values) = (if fires {
            self.with_trigger_assignments(target, scope, values)
        } else {
            Some(values)
        }) else {
            return Ok(None);
        };
        for (position, value) in values {
            match value.to_scalar() {
                Some(value) if is_pushable(&value) => assignments.push((position, value)),
                _ => return Ok(None),
            }
        }
        if !predicate.as_ref().is_none_or(is_pushable) {
            return Ok(None);
        }
        let returning = self.bind_returning(
            update.returning.as_deref(),
            target,
            Returner::Update { changes_key: true },
        )?;
        Ok(Some(BoundWrite::UpdateByKey(BoundUpdateByKey {
            table: table.clone(),
            key,
            predicate,
            assignments,
            returning,
        })))
    }

    pub fn bind_delete(&mut self, delete: &Delete, by_key: bool) -> Result<BoundWrite, PlanError> {
        let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
        let [target] = &from[..] else {
            return Err(PlanError::new(PlanErrorKind::Syntax, "DELETE takes one table"));
        };
        if !delete.order_by.is_empty() || delete.limit.is_some() {
            return Err(no_limit("DELETE"));
        }
        let target = self.target_of(target, Verb::Delete)?;
        self.note_written(&target, Privileges::DELETE, &[]);
        let by_key = !self.note_triggers(&target.table, TriggerEvent::Delete, &[]) && by_key;
        let by_key = by_key && !self.hides_rows(&target)?;
        let table = target.table.clone();
        let by_key = self.has_scalar_condition(&table, delete.selection.as_ref()) && by_key;
        let row = self.target_row(&target)?;
        let using = delete.using.as_deref().unwrap_or_default();
        self.note_whole_rows(using, delete);
        if by_key
            && using.is_empty()
            && named_rows(delete.returning.as_deref()).is_empty()
            && let Some(predicate) =
                self.target_predicate(delete.selection.as_ref(), &row.scope, &row.conditions)?
            && let Some((key, predicate)) = key_of(&table, &predicate)
            && predicate.as_ref().is_none_or(is_pushable)
        {
            let returning =
                self.bind_returning(delete.returning.as_deref(), &target, Returner::Delete)?;
            return Ok(BoundWrite::DeleteByKey(BoundDeleteByKey {
                table,
                key,
                predicate,
                returning,
            }));
        }
        let rows = TargetQuery {
            table: &table,
            alias: target.alias.as_deref(),
            with: None,
            from: using,
            selection: delete.selection.as_ref(),
        };
        let mut returning = None;
        let query = self.bind_target_rows(rows, &target.views, |binder, scope, stored| {
            let mut outputs = Vec::new();
            let items = (delete.returning.as_deref(), Returner::Delete);
            returning = binder.returning_of_query(items, scope, stored, &target, &mut outputs)?;
            Ok(outputs)
        })?;
        let query = Box::new(query);
        Ok(BoundWrite::Delete(BoundDelete { table, query, direct: None, returning }))
    }

    /// Binds RETURNING for a write with a query. Adds the needed columns of joined tables to its
    /// outputs.
    fn returning_of_query(
        &mut self,
        (items, returner): (Option<&[SelectItem]>, Returner),
        scope: &Scope,
        stored: &TableRow,
        target: &WriteTarget,
        outputs: &mut Outputs,
    ) -> Result<Option<Returning>, PlanError> {
        let width = target.table.descriptor.columns.len();
        let checks = if target.is_checked() { &stored.checks[..] } else { &[] };
        let scope = self.scope_of_change(items, (scope, stored.relation.instance()), returner)?;
        let Some((returning, joined)) =
            self.bind_joined_returning(items, checks, &scope, stored.relation.instance(), width)?
        else {
            return Ok(None);
        };
        if !target.views.is_empty() {
            super::returning::refuse_system_columns(&joined, stored.relation.instance())?;
        }
        outputs.extend(joined.into_iter().map(|expr| ("returned".to_owned(), expr)));
        Ok(Some(returning))
    }

    /// Resolves the target of UPDATE and DELETE.
    fn target_of(&mut self, target: &TableWithJoins, verb: Verb) -> Result<WriteTarget, PlanError> {
        match &target.relation {
            TableFactor::Table { name, alias, .. } if target.joins.is_empty() => {
                let alias = alias.as_ref().map(|alias| fold_ident(&alias.name));
                self.write_target((name, marks::is_only(&target.relation)), alias, verb)
            }
            _ => Err(PlanError::new(PlanErrorKind::Syntax, "a table name is expected here")
                .with_hint("Join other tables with UPDATE ... FROM or DELETE ... USING.")),
        }
    }

    /// SET's values by position, in order.
    pub(super) fn bind_assignments(
        &mut self,
        target: &WriteTarget,
        assignments: &[Assignment],
        scope: &Scope,
        clause: Clause,
    ) -> Result<Vec<(usize, TypedExpr)>, PlanError> {
        let table = &target.table;
        let mut bound: Vec<(usize, TypedExpr)> = Vec::new();
        for assignment in assignments {
            match &assignment.target {
                AssignmentTarget::ColumnName(name)
                    if let Some(part) = Part::of(&assignment.value) =>
                {
                    let position = self.target_column(target, last_ident(name)?)?;
                    refuse_generated(table, position)?;
                    // Another part of it may have been assigned before.
                    let whole = match bound.iter().position(|(other, _)| *other == position) {
                        Some(before) => bound.remove(before).1,
                        None => old_value(scope, &fold_ident(last_ident(name)?))?,
                    };
                    let column = &table.descriptor.columns[position];
                    let target = Target { column: &column.name, ty: column.ty };
                    bound.push((position, self.bind_part(whole, &part, target, scope, clause)?));
                }
                AssignmentTarget::ColumnName(name) => {
                    let position = self.target_column(target, last_ident(name)?)?;
                    bound.push((
                        position,
                        self.assigned_value(target, position, &assignment.value, scope, clause)?,
                    ));
                }
                AssignmentTarget::Tuple(names) => {
                    bound.extend(self.bind_row(target, names, &assignment.value, scope, clause)?);
                }
            }
        }
        Ok(bound)
    }

    /// `(a, b) = (1, 2)`, `(a, b) = ROW (1, 2)`, `(a, b) = (SELECT ...)`
    fn bind_row(
        &mut self,
        target: &WriteTarget,
        names: &[ObjectName],
        value: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Vec<(usize, TypedExpr)>, PlanError> {
        let table = &target.table;
        let positions = names.iter().map(|name| self.target_column(target, last_ident(name)?));
        let positions = positions.collect::<Result<Vec<usize>, _>>()?;
        let check = |n_values: usize| match n_values == positions.len() {
            true => Ok(()),
            false => Err(PlanError::new(
                PlanErrorKind::Syntax,
                "number of columns does not match number of values",
            )),
        };
        if let Expr::Subquery(query) = value {
            let fields = self.bind_row_subquery(query, scope, clause)?;
            check(fields.len())?;
            let assigned = positions.iter().zip(fields).map(|(position, field)| {
                refuse_generated(table, *position)?;
                let column = &table.descriptor.columns[*position];
                let target = Target { column: &column.name, ty: column.ty };
                Ok((*position, self.assign(field, target)?))
            });
            return assigned.collect();
        }
        let values: Vec<&Expr> = match value {
            Expr::Tuple(values) => values.iter().collect(),
            value => arguments_of(value, "row").ok_or_else(|| {
                PlanError::unsupported(
                    "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression",
                    "Write (a, b) = (SELECT ...) or (a, b) = ROW(...).",
                )
            })?,
        };
        check(values.len())?;
        let assigned = positions.iter().zip(values).map(|(position, value)| {
            Ok((*position, self.assigned_value(target, *position, value, scope, clause)?))
        });
        assigned.collect()
    }

    fn assigned_value(
        &mut self,
        target: &WriteTarget,
        position: usize,
        value: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let table = &target.table;
        // In PostgreSQL, DEFAULT is the default of the view's column: NULL, except for a domain.
        if is_default(value)
            && target.view().is_some()
            && table.columns.get(position).is_none_or(|extra| extra.domain.is_none())
            && refuse_generated(table, position).is_ok()
        {
            let ty = table.descriptor.columns[position].ty;
            return Ok(TypedExpr::new(Kind::Literal(Datum::Null), ty));
        }
        if is_default(value) {
            return match table.default_of(position) {
                ScalarExpr::Literal { value, ty } => Ok(TypedExpr::new(Kind::Literal(value), ty)),
                computed => self.bind_default(table, position, &computed),
            };
        }
        refuse_generated(table, position)?;
        self.bind_value_for(table, position, value, scope, clause)
    }

    /// Binds a stored default within this statement, by way of its SQL string.
    fn bind_default(
        &mut self,
        table: &Table,
        position: usize,
        default: &ScalarExpr,
    ) -> Result<TypedExpr, PlanError> {
        let namespace = Namespace { search_path: Vec::new(), ..self.namespace.clone() };
        let sql = Deparser { catalog: &namespace.catalog, columns: &[], pretty: false }
            .rebindable(default);
        self.routines.has_calls |= cortex_functions::scalar::calls_routine(default);
        let mut binder = self.with_namespace(&namespace);
        let definition = crate::bind::definition::Definition::of_expression(table.schema, default);
        let value = binder.in_definition(definition, |it| {
            it.bind_value_for(table, position, &parsed(&sql)?, &Scope::empty(), Clause::Update)
        });
        self.require(binder.take_requirements());
        value
    }

    /// Positions that SET names. 42601 when one is named twice, unless for parts of it.
    pub(super) fn assigned_positions(
        &self,
        target: &WriteTarget,
        assignments: &[Assignment],
    ) -> Result<Vec<usize>, PlanError> {
        let (mut positions, mut parts) = (Vec::new(), Vec::new());
        for assignment in assignments {
            let names = match &assignment.target {
                AssignmentTarget::ColumnName(name) => std::slice::from_ref(name),
                AssignmentTarget::Tuple(names) => names,
            };
            for name in names {
                let position = self.target_column(target, last_ident(name)?)?;
                if Part::of(&assignment.value).is_some() {
                    let is_known = parts.contains(&position);
                    parts.push(position);
                    check_parts(parts.len())?;
                    if is_known {
                        continue;
                    }
                }
                if positions.contains(&position) {
                    return Err(assigned_twice(&target.table, position));
                }
                positions.push(position);
            }
        }
        Ok(positions)
    }
}

/// A column of the target as it is before the statement.
fn old_value(scope: &Scope, name: &str) -> Result<TypedExpr, PlanError> {
    let mut columns = scope.relations.iter().take(1).flat_map(|target| &target.columns);
    let found = columns.find(|column| column.name == name).map(|column| column.expr.clone());
    found.ok_or_else(|| PlanError::new(PlanErrorKind::Internal, "missing target column"))
}

/// Returns the arguments if the value is a call of this function.
pub(super) fn arguments_of<'a>(value: &'a Expr, function: &str) -> Option<Vec<&'a Expr>> {
    let Expr::Function(call) = value else { return None };
    let FunctionArguments::List(list) = &call.args else { return None };
    let is_it = call.name.0.last()?.as_ident().is_some_and(|name| fold_ident(name) == function);
    let item = |arg| match arg {
        &FunctionArg::Unnamed(FunctionArgExpr::Expr(ref item)) => Some(item),
        _ => None,
    };
    if is_it { list.args.iter().map(item).collect() } else { None }
}

/// The new value of each live column in order: assigned, or as it is.
fn new_row(
    table: &Table,
    stored: &ScopeRelation,
    values: &[(usize, TypedExpr)],
) -> Vec<(String, TypedExpr)> {
    table
        .descriptor
        .live_columns()
        .zip(&stored.columns)
        .map(|((position, _), column)| {
            let assigned = values.iter().find(|(assigned, _)| *assigned == position);
            let value = assigned.map_or_else(|| column.expr.clone(), |(_, value)| value.clone());
            (column.name.clone(), value)
        })
        .collect()
}

/// Returns the new value of a column that stays in its shard, because it can be large.
pub(super) fn unread_value() -> TypedExpr {
    TypedExpr::new(Kind::Literal(apart::UNREAD), TypeMod::plain(SqlType::Bool))
}

/// Fails with 428C9 if a GENERATED ALWAYS column gets a value other than DEFAULT.
fn refuse_generated(table: &Table, position: usize) -> Result<(), PlanError> {
    let identity = table.columns.get(position).and_then(|extra| extra.identity);
    let what = match identity {
        _ if table.descriptor.generation(position).is_some() => "a generated column",
        Some(Identity::Always) => "an identity column defined as GENERATED ALWAYS",
        _ => return Ok(()),
    };
    let name = &table.descriptor.columns[position].name;
    Err(PlanError::new(
        PlanErrorKind::GeneratedAlways,
        format!("column \"{name}\" can only be updated to DEFAULT"),
    )
    .with_detail(format!("Column \"{name}\" is {what}.")))
}

fn no_limit(statement: &str) -> PlanError {
    PlanError::unsupported(
        format!("{statement} with ORDER BY or LIMIT is not supported"),
        "Select the keys in a subquery: WHERE id IN (SELECT id ... LIMIT n).",
    )
}
