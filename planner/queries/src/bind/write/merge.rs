//! Binds MERGE: one query that picks an action for each joined row and computes its values.

use std::sync::Arc;

use cortex_shard_api::{Datum, ScalarExpr, SqlType};
use sqlparser::ast::{
    self, Merge, MergeClause, MergeClauseKind, MergeUpdateExpr, TableFactor, TableWithJoins,
};

use super::{
    Returning, WriteTarget,
    change::Returner,
    insert::default_row,
    split_name,
    target::{Verb, refuse_shard_key},
    update::unread_value,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, Scope, TypedExpr, names::fold_ident, typed::Kind},
    catalog::{
        Relation, Table,
        security::{PolicyCommand, Privileges},
        triggers::TriggerEvent,
    },
    query::{BoundQuery, merge_rows::MergeJoin, target::IDENTITY_COLUMNS},
};

/// Position of the action's number in the rows of `BoundMerge::query`.
pub const ACTION_COLUMN: usize = IDENTITY_COLUMNS;

/// Maximum number of WHEN clauses.
const CLAUSES_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub struct BoundMerge {
    pub table: Arc<Table>,
    /// Yields the key and version of the target row, a position in `actions`, and the values that
    /// the actions refer to.
    pub query: Box<BoundQuery>,
    pub actions: Vec<MergeAction>,
    #[doc(hidden)]
    pub returning: Option<Returning>,
}

/// A WHEN clause that changes rows.
#[derive(Clone, Debug)]
pub struct MergeAction {
    pub change: MergeChange,
    /// Columns of the query that must be true, each with the message of the policy that it checks.
    pub required: Vec<(usize, String)>,
    /// See `BoundInsert::policy_check`.
    pub policy_check: Option<Box<Returning>>,
}

#[derive(Clone, Debug)]
pub enum MergeChange {
    Delete,
    Update {
        /// Positions of the assigned columns in the table.
        assigned: Vec<usize>,
        /// For each live column, the column of the query that has its new value.
        values: Vec<usize>,
    },
    /// Every column by position, over the query's row.
    Insert(Vec<ScalarExpr>),
}

/// The columns of the query after the action.
#[derive(Default)]
struct Outputs {
    exprs: Vec<TypedExpr>,
    /// Where the unchanged columns of the target are, by their place among the live columns.
    unchanged: Vec<Option<usize>>,
}

impl Outputs {
    fn push(&mut self, expr: TypedExpr) -> usize {
        self.exprs.push(expr);
        ACTION_COLUMN + self.exprs.len()
    }

    /// Adds a value that is computed only for the rows of one action. It may fail for others.
    fn push_if(&mut self, condition: &TypedExpr, value: TypedExpr) -> usize {
        let ty = value.ty;
        let branches = vec![(condition.clone(), value)];
        self.push(TypedExpr::new(Kind::Case { branches, otherwise: None }, ty))
    }

    fn unchanged(&mut self, place: usize, column: &TypedExpr) -> usize {
        self.unchanged.resize(self.unchanged.len().max(place + 1), None);
        let position = self.unchanged[place].unwrap_or_else(|| self.push(column.clone()));
        *self.unchanged[place].insert(position)
    }
}

impl Binder<'_> {
    pub(super) fn bind_merge(&mut self, merge: &Merge) -> Result<BoundMerge, PlanError> {
        check_clauses(&merge.clauses)?;
        let target = self.merge_target(&merge.table)?;
        let source = TableWithJoins { relation: merge.source.clone(), joins: Vec::new() };
        self.note_whole_rows(&[source], merge);
        let join = self.join_for_merge(&target, merge)?;
        let (mut branches, mut actions, mut outputs) = (Vec::new(), Vec::new(), Outputs::default());
        for clause in &merge.clauses {
            let (scope, applies) = join.rows_of(clause.clause_kind);
            let number = actions.len() as i32;
            let own =
                clause.predicate.as_ref().map(|it| self.bind_predicate(it, scope, Clause::Where));
            let applies = match own.transpose()? {
                // AND may evaluate its terms in any order.
                Some(own) => TypedExpr::boolean(Kind::Case {
                    branches: vec![(applies, own)],
                    otherwise: None,
                }),
                None => applies,
            };
            let action = self.bind_merge_action(
                &target,
                &join,
                clause,
                (&join.takes(number), &mut outputs),
            )?;
            let number = if action.is_some() { Datum::Int4(number) } else { Datum::Null };
            branches.push((applies, TypedExpr::literal(number, SqlType::Int4)));
            actions.extend(action);
        }
        let unread = self.unread_columns(
            &target.table,
            actions.iter().filter_map(|it| it.policy_check.as_deref()),
        );
        for ((position, _), column) in target.table.descriptor.live_columns().zip(outputs.unchanged)
        {
            if let Some(column) =
                column.filter(|_| unread.contains(position) && merge.output.is_none())
            {
                outputs.exprs[column - ACTION_COLUMN - 1] = unread_value();
            }
        }
        let items = cortex_sql_parser::marks::merge_returning(merge);
        let (scope, written) = (join.returning_scope(), join.target.instance());
        let scope = self.scope_of_change(items, (&scope, written), Returner::Merge)?;
        let width = target.table.descriptor.columns.len();
        let (returning, joined) =
            self.bind_joined_returning(items, &[], &scope, written, width)?.unzip();
        outputs.exprs.extend(joined.into_iter().flatten());
        self.routines.is_row_wise |= returning.is_some();
        let inserts = actions.iter().any(|it| matches!(it.change, MergeChange::Insert(_)));
        let action = TypedExpr::new(Kind::Case { branches, otherwise: None }, SqlType::Int4);
        let query = Box::new(self.finish_merge(join, action, inserts, outputs.exprs)?);
        Ok(BoundMerge { table: target.table, query, actions, returning })
    }

    fn merge_target(&mut self, table: &TableFactor) -> Result<WriteTarget, PlanError> {
        let TableFactor::Table { name, alias, .. } = table else {
            return Err(PlanError::new(PlanErrorKind::Syntax, "MERGE INTO requires a table name"));
        };
        let (schema, relation) = split_name(name)?;
        let kind = match self.namespace.relation(schema.as_deref(), &relation) {
            Some(Relation::View(_)) => Some("views"),
            Some(Relation::Table(table)) => self
                .namespace
                .catalog
                .materialized(table.descriptor.oid)
                .map(|_| "materialized views"),
            _ => None,
        };
        if let Some(kind) = kind {
            let message = format!("cannot execute MERGE on relation \"{relation}\"");
            return Err(PlanError::unsupported(message, "Name a table as the target.")
                .with_detail(format!("This operation is not supported for {kind}.")));
        }
        let named = (name, cortex_sql_parser::marks::is_only(table));
        self.write_target(named, alias.as_ref().map(|it| fold_ident(&it.name)), Verb::Update)
    }

    /// Returns `None` for DO NOTHING. `takes` holds for the rows of this action.
    fn bind_merge_action(
        &mut self,
        target: &WriteTarget,
        join: &MergeJoin,
        clause: &MergeClause,
        (takes, outputs): (&TypedExpr, &mut Outputs),
    ) -> Result<Option<MergeAction>, PlanError> {
        let (command, change) = match &clause.action {
            ast::MergeAction::DoNothing { .. } => {
                // Without this, a statement of DO NOTHING alone would need no privilege.
                self.note_written(target, Privileges::SELECT, &[]);
                return Ok(None);
            }
            ast::MergeAction::Update(update) => (
                PolicyCommand::Update,
                self.merge_update(
                    target,
                    (join, join.rows_of(clause.clause_kind).0),
                    update,
                    (takes, outputs),
                )?,
            ),
            ast::MergeAction::Delete { .. } => {
                self.note_written(target, Privileges::DELETE, &[]);
                self.note_triggers(&target.table, TriggerEvent::Delete, &[]);
                (PolicyCommand::Delete, MergeChange::Delete)
            }
            ast::MergeAction::Insert(insert) => {
                let mut row = default_row(&target.table);
                for (position, value) in
                    self.bind_merge_insert(target, insert, &join.not_matched)?
                {
                    let ty = value.ty;
                    row[position] =
                        ScalarExpr::Column { position: outputs.push_if(takes, value), ty };
                }
                (PolicyCommand::Insert, MergeChange::Insert(row))
            }
        };
        let required = match command {
            PolicyCommand::Insert => Vec::new(),
            _ => self.changeable_conditions(&join.target, command)?,
        };
        let required = required.into_iter().map(|it| (outputs.push_if(takes, it.expr), it.name));
        let required = required.collect();
        let policy_check = match command {
            PolicyCommand::Delete => None,
            _ => self.merge_policy_check(target, command)?,
        };
        Ok(Some(MergeAction { change, required, policy_check }))
    }

    fn merge_update(
        &mut self,
        target: &WriteTarget,
        (join, scope): (&MergeJoin, &Scope),
        update: &MergeUpdateExpr,
        (takes, outputs): (&TypedExpr, &mut Outputs),
    ) -> Result<MergeChange, PlanError> {
        let ast::MergeUpdateKind::Set(assignments) = &update.kind else {
            return Err(PlanError::unsupported(
                "UPDATE SET * is not supported",
                "List the columns.",
            ));
        };
        let assigned = self.assigned_positions(target, assignments)?;
        self.note_written(target, Privileges::UPDATE, &assigned);
        self.note_triggers(&target.table, TriggerEvent::Update, &assigned);
        let mut new = self.bind_assignments(target, assignments, scope, Clause::Update)?;
        assigned.iter().try_for_each(|position| refuse_shard_key(&target.table, *position))?;
        let columns = target.table.descriptor.live_columns().zip(&join.target.columns).enumerate();
        let values = columns.map(|(place, ((position, _), old))| {
            match new.iter().position(|(assigned, _)| *assigned == position) {
                Some(index) => outputs.push_if(takes, new.swap_remove(index).1),
                None => outputs.unchanged(place, &old.expr),
            }
        });
        Ok(MergeChange::Update { values: values.collect(), assigned })
    }
}

fn check_clauses(clauses: &[MergeClause]) -> Result<(), PlanError> {
    if clauses.len() > CLAUSES_MAX {
        let message = format!("MERGE can have at most {CLAUSES_MAX} WHEN clauses");
        return Err(PlanError::new(PlanErrorKind::TooComplex, message));
    }
    for kind in
        [MergeClauseKind::Matched, MergeClauseKind::NotMatched, MergeClauseKind::NotMatchedBySource]
    {
        let mut of_kind = clauses.iter().filter(|clause| clause.clause_kind == kind);
        if of_kind.any(|clause| clause.predicate.is_none()) && of_kind.next().is_some() {
            let message = "unreachable WHEN clause specified after unconditional WHEN clause";
            return Err(PlanError::new(PlanErrorKind::Syntax, message));
        }
    }
    Ok(())
}
