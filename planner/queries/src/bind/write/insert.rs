//! Binds INSERT: the source of each column's value, and the ON CONFLICT action.

use std::sync::Arc;

use cortex_shard_api::{Datum, ScalarExpr, TypeMod, client::Arbiter};
use cortex_sql_parser::marks::target_subscripts;
use sqlparser::ast::{
    Expr, Insert, MergeInsertExpr, MergeInsertKind, ObjectName, OnConflictAction, OnInsert, Query,
    SetExpr, TableObject, Values,
};

use super::{
    BoundConflict, BoundInsert, InsertSource, WriteTarget,
    conflict_target::IndexTarget,
    effects::is_pushable,
    overriding::Overriding,
    parts::{Part, check_parts},
    target::{Verb, assigned_twice, refuse_shard_key},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        names::fold_ident,
        object_names::last_ident,
        security::ConflictPolicies,
        typed::Kind,
        types::{Target, has_interval_fields},
    },
    catalog::{
        Identity, Table,
        expressions::index_expressions,
        security::{PolicyCommand, Privileges},
        triggers::TriggerEvent,
    },
    query::BoundQuery,
};

const TOO_MANY_VALUES: &str = "INSERT has more expressions than target columns";

/// Where the values of an INSERT go.
#[derive(Clone, Copy)]
struct Destination<'t> {
    table: &'t Arc<Table>,
    /// Positions of the columns that get values, in order.
    targets: &'t [usize],
    /// There is no column list: values may be fewer than columns.
    is_implicit: bool,
    /// The error for a value after `targets`, if the view's next column cannot take one.
    excess: Option<&'t PlanError>,
    overriding: Option<Overriding>,
}

impl<'t> Destination<'t> {
    fn wanted(&self) -> Vec<Target<'t>> {
        let columns = self.targets.iter().map(|position| &self.table.descriptor.columns[*position]);
        columns.map(|column| Target { column: &column.name, ty: column.ty }).collect()
    }
}

impl Binder<'_> {
    pub fn bind_insert(&mut self, insert: &Insert) -> Result<BoundInsert, PlanError> {
        let TableObject::TableName(name) = &insert.table else {
            return Err(PlanError::new(PlanErrorKind::Syntax, "INSERT INTO requires a table name"));
        };
        let alias = insert.table_alias.as_ref().map(|it| fold_ident(&it.alias));
        let target = self.write_target((name, false), alias, Verb::Insert)?;
        let table = target.table.clone();
        self.note_insert(&table);
        let (targets, excess) = match insert.columns.is_empty() {
            true => implicit_targets(&target),
            false => {
                let is_whole = |index| target_subscripts(insert, index).is_none();
                (self.insert_targets(&target, &insert.columns, is_whole)?, None)
            }
        };
        let into = Destination {
            table: &table,
            targets: &targets,
            is_implicit: insert.columns.is_empty(),
            excess: excess.as_ref(),
            overriding: Overriding::of(insert),
        };
        let source = match &insert.source {
            None => InsertSource::Values(vec![default_row(&table)]),
            Some(query) if (0..targets.len()).any(|it| target_subscripts(insert, it).is_some()) => {
                self.bind_insert_parts(into, insert, query)?
            }
            Some(query) => match plain_values(query) {
                Some(values) => match self.bind_insert_values(into, values)? {
                    Some(source) => source,
                    None => self.bind_insert_computed(into, values)?,
                },
                None => self.bind_insert_query(into, query)?,
            },
        };
        let n_values = match (&source, insert.source.as_deref().map(plain_values)) {
            (_, Some(Some(values))) => values.rows.first().map_or(0, |row| row.len()),
            (InsertSource::Query { query, .. }, _) => query.columns.len(),
            (InsertSource::Values(_), _) => 0,
        };
        self.note_written(&target, Privileges::INSERT, &targets[..n_values.min(targets.len())]);
        if insert.on.is_some() {
            // DO UPDATE has no other form of subquery, even if the write is only checked or printed.
            self.enable_subplans();
        }
        let mut on_conflict = self.bind_on_conflict(&target, insert)?;
        self.routines.is_row_wise |= !on_conflict.exprs().into_iter().all(is_pushable);
        // The existing row may be on another shard.
        self.routines.is_row_wise |= match &on_conflict {
            BoundConflict::Fail => false,
            BoundConflict::DoNothing { arbiter: None } => {
                table.members().any(|it| it.descriptor.global_indexes().next().is_some())
            }
            BoundConflict::DoNothing { arbiter: Some(arbiter) }
            | BoundConflict::DoUpdate { arbiter, .. } => {
                table.descriptor.global_index(*arbiter).is_some()
            }
        };
        let (conflict_checks, conflict_values) =
            match self.secure_conflict(&target, &mut on_conflict)? {
                ConflictPolicies::None => (None, None),
                ConflictPolicies::InGateway(checks) => (Some(checks), None),
                ConflictPolicies::InShard(values) => (None, values),
            };
        let policy_check = self.policy_check(&target, PolicyCommand::Insert)?;
        let returning = self.bind_returning(
            insert.returning.as_deref(),
            &target,
            super::change::Returner::Insert,
        )?;
        Ok(BoundInsert {
            table,
            source,
            on_conflict,
            conflict_values,
            conflict_checks,
            policy_check,
            returning,
        })
    }

    /// Binds the INSERT action of MERGE. Returns the values of the columns that do not take their
    /// defaults.
    pub(super) fn bind_merge_insert(
        &mut self,
        target: &WriteTarget,
        insert: &MergeInsertExpr,
        scope: &Scope,
    ) -> Result<Vec<(usize, TypedExpr)>, PlanError> {
        self.note_insert(&target.table);
        let mut targets = self.insert_targets(target, &insert.columns, |_| true)?;
        let is_implicit = targets.is_empty();
        if is_implicit {
            targets = implicit_targets(target).0;
        }
        let values = match &insert.kind {
            MergeInsertKind::Values(values) => {
                values.rows.first().map_or(&[][..], |row| &row.content)
            }
            MergeInsertKind::Row => &[],
            MergeInsertKind::Wildcard => {
                return Err(PlanError::unsupported(
                    "INSERT * is not supported",
                    "List the values.",
                ));
            }
        };
        let (table, overriding) = (&target.table, Overriding::of_merge(insert));
        check_width(
            Destination { table, targets: &targets, is_implicit, excess: None, overriding },
            values.len(),
        )?;
        self.note_written(target, Privileges::INSERT, &targets[..values.len()]);
        let mut bound = Vec::new();
        for (position, expr) in targets.iter().zip(values).filter(|(_, it)| !is_default(it)) {
            let is_taken = takes_value(table, *position, overriding)?;
            let value = self.bind_value_for(table, *position, expr, scope, Clause::Values)?;
            bound.extend(is_taken.then_some((*position, value)));
        }
        bound.sort_by_key(|(position, _)| *position);
        Ok(bound)
    }

    /// Returns the positions of the columns in the column list. `is_whole` is false for the index of
    /// a column with subscripts.
    fn insert_targets(
        &self,
        target: &WriteTarget,
        columns: &[ObjectName],
        is_whole: impl Fn(usize) -> bool,
    ) -> Result<Vec<usize>, PlanError> {
        let mut targets = Vec::with_capacity(columns.len());
        for name in columns {
            let ident = last_ident(name)?;
            let position = self.target_column(target, ident)?;
            // Several parts of one column may be given, but not beside its whole value.
            if let Some(first) = targets.iter().position(|it| *it == position)
                && (is_whole(first) || is_whole(targets.len()))
            {
                // Two columns of a view can be one column of the table.
                if fold_ident(last_ident(&columns[first])?) != fold_ident(ident) {
                    return Err(assigned_twice(&target.table, position));
                }
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateColumn,
                    format!("column \"{}\" specified more than once", fold_ident(ident)),
                )
                .at(self.position(ident.span)));
            }
            targets.push(position);
        }
        Ok(targets)
    }

    /// VALUES lists, if their values need no query.
    fn bind_insert_values(
        &mut self,
        into: Destination<'_>,
        values: &Values,
    ) -> Result<Option<InsertSource>, PlanError> {
        let Destination { table, targets, overriding, .. } = into;
        let width = values.rows.first().map_or(0, |row| row.len());
        let clause = Clause::of_inserted_rows(values.rows.len());
        let mut rows = Vec::with_capacity(values.rows.len());
        if values.rows.iter().any(|row| row.len() != width) {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "VALUES lists must all be the same length",
            ));
        }
        for row in &values.rows {
            check_width(into, row.len())?;
            let mut bound = default_row(table);
            for (position, expr) in targets.iter().zip(row.iter()) {
                if is_default(expr) {
                    continue;
                }
                let is_taken = takes_value(table, *position, overriding)?;
                let value = self.bind_value_for(table, *position, expr, &Scope::empty(), clause)?;
                if !is_taken {
                    continue;
                }
                let Some(value) = value.to_scalar().filter(|_| !value.has_set()) else {
                    return Ok(None);
                };
                bound[*position] = value;
            }
            rows.push(bound);
        }
        Ok(Some(InsertSource::Values(rows)))
    }

    /// Binds `INSERT INTO t (a[1], a[2]) VALUES ...`. The parts are assigned to a NULL value.
    fn bind_insert_parts(
        &mut self,
        into: Destination<'_>,
        insert: &Insert,
        query: &Query,
    ) -> Result<InsertSource, PlanError> {
        let unsupported = || {
            PlanError::unsupported(
                "INSERT with subscripts in the column list is not supported with a query",
                "Build the whole value in the query, such as ARRAY[a, b].",
            )
        };
        let Destination { table, targets, overriding, .. } = into;
        check_parts((0..targets.len()).filter_map(|it| target_subscripts(insert, it)).count())?;
        let (wanted, scope) = (into.wanted(), Scope::empty());
        let mut rows = Vec::new();
        for row in &plain_values(query).ok_or_else(unsupported)?.rows {
            check_width(into, row.len())?;
            let mut values: Vec<Option<TypedExpr>> = vec![None; table.descriptor.columns.len()];
            for (index, (position, expr)) in targets.iter().zip(row.iter()).enumerate() {
                let target = wanted[index];
                let part = target_subscripts(insert, index).and_then(|it| Part::new(it, expr));
                if part.is_none() && is_default(expr) || !takes_value(table, *position, overriding)?
                {
                    continue;
                }
                values[*position] = Some(match part {
                    Some(part) => {
                        let null = TypedExpr::new(Kind::Literal(Datum::Null), target.ty);
                        let whole = values[*position].take().unwrap_or(null);
                        self.bind_part(whole, &part, target, &scope, Clause::Values)?
                    }
                    None => self.bind_value_for(table, *position, expr, &scope, Clause::Values)?,
                });
            }
            let mut bound = default_row(table);
            for (column, value) in bound.iter_mut().zip(values) {
                if let Some(value) = value {
                    *column = value.to_scalar().ok_or_else(unsupported)?;
                }
            }
            rows.push(bound);
        }
        Ok(InsertSource::Values(rows))
    }

    /// Binds VALUES lists with subqueries or sets as a query. A query cannot contain DEFAULT, so a
    /// column that takes its default in all rows is omitted.
    fn bind_insert_computed(
        &mut self,
        into: Destination<'_>,
        values: &Values,
    ) -> Result<InsertSource, PlanError> {
        let rows = || values.rows.iter().map(|row| &row.content);
        let width = rows().next().map_or(0, Vec::len);
        let given: Vec<usize> =
            (0..width).filter(|column| !rows().all(|row| is_default(&row[*column]))).collect();
        if given.iter().any(|column| rows().any(|row| is_default(&row[*column]))) {
            return Err(PlanError::unsupported(
                "DEFAULT in some rows of VALUES lists with subqueries is not supported",
                "Insert the rows one by one.",
            ));
        }
        let targets: Vec<usize> = given.iter().map(|column| into.targets[*column]).collect();
        let mut values = values.clone();
        for row in &mut values.rows {
            let cells = std::mem::take(&mut row.content).into_iter().enumerate();
            row.content = cells.filter(|(at, _)| given.contains(at)).map(|(_, it)| it).collect();
        }
        let into = Destination { targets: &targets, is_implicit: false, ..into };
        let query = self.bind_values_into(&values, &into.wanted())?;
        self.insert_rows_of(into, query)
    }

    /// An expression as it is stored in a column.
    pub(super) fn bind_value_for(
        &mut self,
        table: &Table,
        position: usize,
        expr: &Expr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let column = &table.descriptor.columns[position];
        let target = Target { column: &column.name, ty: column.ty };
        let is_domain = table.columns.get(position).is_some_and(|extra| extra.domain.is_some());
        if is_domain && has_interval_fields(column.ty) && matches!(expr, Expr::Value(_)) {
            let value = self.bind_expr(expr, scope, clause)?;
            let value = self.read_domain_elements(value, column.ty)?;
            return self.assign(value, target);
        }
        self.bind_assignment(expr, scope, clause, target)
    }

    fn bind_insert_query(
        &mut self,
        into: Destination<'_>,
        query: &Query,
    ) -> Result<InsertSource, PlanError> {
        let query =
            self.bind_query_into(query, &into.wanted()).map_err(|error| match into.excess {
                Some(excess) if error.message == TOO_MANY_VALUES => excess.clone(),
                _ => error,
            })?;
        self.insert_rows_of(into, query)
    }

    fn insert_rows_of(
        &mut self,
        into: Destination<'_>,
        query: BoundQuery,
    ) -> Result<InsertSource, PlanError> {
        let Destination { table, targets, overriding, .. } = into;
        check_width(into, query.columns.len())?;
        let mut row = default_row(table);
        for (index, (position, output)) in targets.iter().zip(query.columns.iter()).enumerate() {
            let is_taken = takes_value(table, *position, overriding)?;
            let column = &table.descriptor.columns[*position];
            let value = self.cast_column(index, output.ty, &column.name, column.ty)?;
            if is_taken {
                row[*position] = value;
            }
        }
        Ok(InsertSource::Query { query: Box::new(query), row })
    }

    /// Column `index` of a source row, assigned to a column of the table.
    fn cast_column(
        &mut self,
        index: usize,
        from: TypeMod,
        column: &str,
        to: TypeMod,
    ) -> Result<ScalarExpr, PlanError> {
        let value = ScalarExpr::Column { position: index, ty: from };
        if from == to {
            return Ok(value);
        }
        // The same checks and texts as for any assignment; only the argument is a column of the source row.
        let probe = TypedExpr::new(Kind::Parameter(0), from);
        let cast = self.assign(probe, Target { column, ty: to })?;
        let Some(mut cast) = cast.to_scalar() else {
            return Err(PlanError::new(PlanErrorKind::Internal, "assignment is not scalar"));
        };
        replace_parameter(&mut cast, &value);
        Ok(cast)
    }

    fn bind_on_conflict(
        &mut self,
        target: &WriteTarget,
        insert: &Insert,
    ) -> Result<BoundConflict, PlanError> {
        let conflict = match &insert.on {
            None => return Ok(BoundConflict::Fail),
            Some(OnInsert::OnConflict(conflict)) => conflict,
            Some(_) => {
                return Err(PlanError::unsupported(
                    "ON DUPLICATE KEY UPDATE is not supported",
                    "Use ON CONFLICT (column) DO UPDATE SET ...",
                ));
            }
        };
        let arbiter = self.arbiter(target, conflict, IndexTarget::of(insert))?;
        self.note_compared(
            target,
            &arbiter.map(|it| arbiter_columns(&target.table, it)).unwrap_or_default(),
        );
        let update = match &conflict.action {
            OnConflictAction::DoNothing => return Ok(BoundConflict::DoNothing { arbiter }),
            OnConflictAction::DoUpdate(update) => update,
        };
        let Some(arbiter) = arbiter else {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            )
            .with_hint("For example, ON CONFLICT (column_name)."));
        };
        let assigned = self.assigned_positions(target, &update.assignments)?;
        self.note_written(target, Privileges::UPDATE, &assigned);
        self.note_triggers(&target.table, TriggerEvent::Update, &assigned);
        let scope = self.conflict_scope(target)?;
        let mut assignments = Vec::new();
        for (position, value) in
            self.bind_assignments(target, &update.assignments, &scope, Clause::OnConflict)?
        {
            refuse_shard_key(&target.table, position)?;
            assignments.push((position, conflict_scalar(&value)?));
        }
        // PostgreSQL computes the values in the order of the columns.
        assignments.sort_by_key(|(position, _)| *position);
        let predicate = match &update.selection {
            Some(selection) => Some(conflict_scalar(&self.bind_predicate(
                selection,
                &scope,
                Clause::OnConflict,
            )?)?),
            None => None,
        };
        Ok(BoundConflict::DoUpdate { arbiter, assignments, predicate })
    }
}

/// The rows of a bare VALUES list, if the query is one and each item is one value.
fn plain_values(query: &Query) -> Option<&Values> {
    let is_star = |it: &Expr| {
        matches!(it, Expr::QualifiedWildcard(..))
            || crate::bind::records::expanded_row(it).is_some()
    };
    let bare = query.with.is_none()
        && query.order_by.is_none()
        && query.limit_clause.is_none()
        && query.fetch.is_none();
    match &*query.body {
        SetExpr::Values(values)
            if bare && !values.rows.iter().flat_map(|it| &it.content).any(is_star) =>
        {
            Some(values)
        }
        SetExpr::Query(inner) if bare && query.locks.is_empty() => plain_values(inner),
        _ => None,
    }
}

/// `DEFAULT` in a VALUES list or as an assigned value.
pub(super) fn is_default(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(ident) if ident.quote_style.is_none() && ident.value.eq_ignore_ascii_case("default"))
}

/// Defaults of all columns by position.
pub(super) fn default_row(table: &Table) -> Vec<ScalarExpr> {
    (0..table.descriptor.columns.len()).map(|position| table.default_of(position)).collect()
}

/// Returns the default of a column; see `Table::default_of`.
pub fn column_default(table: &Table, position: usize) -> ScalarExpr {
    table.default_of(position)
}

/// True if a column takes the given value instead of its default. Fails with 428C9 for GENERATED
/// ALWAYS AS IDENTITY without OVERRIDING.
fn takes_value(
    table: &Table,
    position: usize,
    overriding: Option<Overriding>,
) -> Result<bool, PlanError> {
    if table.descriptor.generation(position).is_some() {
        let name = &table.descriptor.columns[position].name;
        return Err(PlanError::new(
            PlanErrorKind::GeneratedAlways,
            format!("cannot insert a non-DEFAULT value into column \"{name}\""),
        )
        .with_detail(format!("Column \"{name}\" is a generated column.")));
    }
    let identity = table.columns.get(position).and_then(|extra| extra.identity);
    match (identity, overriding) {
        (Some(_), Some(Overriding::UserValue)) => return Ok(false),
        (Some(Identity::Always), None) => {}
        _ => return Ok(true),
    }
    let name = &table.descriptor.columns[position].name;
    Err(PlanError::new(
        PlanErrorKind::GeneratedAlways,
        format!("cannot insert a non-DEFAULT value into column \"{name}\""),
    )
    .with_detail(format!("Column \"{name}\" is an identity column defined as GENERATED ALWAYS."))
    .with_hint("Use OVERRIDING SYSTEM VALUE to override."))
}

/// Returns the positions for an INSERT without a column list. For a view they end before the
/// first column that cannot take a value, whose error is returned too.
fn implicit_targets(target: &WriteTarget) -> (Vec<usize>, Option<PlanError>) {
    let Some(view) = target.view() else {
        let columns = target.table.descriptor.live_columns();
        return (columns.map(|(position, _)| position).collect(), None);
    };
    let mut targets = Vec::new();
    for column in 0..view.columns.len() {
        match target.assignable(column) {
            Ok(position) if targets.contains(&position) => {
                return (targets, Some(assigned_twice(&target.table, position)));
            }
            Ok(position) => targets.push(position),
            Err(error) => return (targets, Some(error)),
        }
    }
    (targets, None)
}

fn check_width(into: Destination<'_>, values: usize) -> Result<(), PlanError> {
    let targets = into.targets.len();
    if values > targets {
        if let Some(error) = into.excess {
            return Err(error.clone());
        }
        return Err(PlanError::new(PlanErrorKind::Syntax, TOO_MANY_VALUES));
    }
    if values < targets && !into.is_implicit {
        return Err(PlanError::new(
            PlanErrorKind::Syntax,
            "INSERT has more target columns than expressions",
        ));
    }
    Ok(())
}

/// Returns an expression over the existing and the proposed row.
fn conflict_scalar(expr: &TypedExpr) -> Result<ScalarExpr, PlanError> {
    expr.to_row_scalar().ok_or_else(no_subquery)
}

fn no_subquery() -> PlanError {
    PlanError::unsupported(
        "this subquery is not supported in ON CONFLICT DO UPDATE",
        "Compute the value first, or use UPDATE ... FROM.",
    )
}

/// Puts `value` in the place of the only parameter of a cast chain.
fn replace_parameter(expr: &mut ScalarExpr, value: &ScalarExpr) {
    match expr {
        ScalarExpr::Parameter { .. } => *expr = value.clone(),
        ScalarExpr::Cast { arg, .. } => replace_parameter(arg, value),
        ScalarExpr::Call { args, .. } => {
            args.iter_mut().for_each(|arg| replace_parameter(arg, value))
        }
        _ => {}
    }
}

/// Returns the columns that the unique index of a conflict target reads.
fn arbiter_columns(table: &Table, arbiter: Arbiter) -> Vec<usize> {
    let Arbiter::Index(position) = arbiter else { return table.descriptor.primary_key.clone() };
    let index = &table.descriptor.indexes[position];
    let computed = index_expressions(index).flat_map(cortex_functions::scalar::columns_of);
    index.columns.iter().filter_map(|it| it.column).chain(computed).collect()
}

impl Binder<'_> {
    /// Notes the user's code that an insert runs: triggers, and functions in defaults.
    fn note_insert(&mut self, table: &Table) {
        self.note_triggers(table, TriggerEvent::Insert, &[]);
        self.routines.has_calls |= table
            .columns
            .iter()
            .filter_map(|it| it.default.as_ref())
            .any(|it| cortex_functions::scalar::calls_routine(&it.expr));
    }
}
