//! Binds INSERT, UPDATE, DELETE and MERGE into a `BoundWrite`.
//!
//! A write that needs only the primary key to find and compute its row becomes a `…ByKey` form. The
//! shard executes that form under the row lock, without DataFusion. Every other write reads its
//! rows through a bound query with the hidden identity columns.
//!
//! `cortex_session::write` sends writes to the shards, which enforce the constraints.

pub(crate) mod change;
pub mod conflict_target;
pub mod current_of;
mod effects;
mod insert;
pub mod merge;
pub use cortex_sql_parser::overriding;

/// Assignments to elements and members.
pub mod parts;
mod returning;
mod target;
mod through_view;
mod triggers;
pub mod updatable;
mod update;

use std::sync::Arc;

use cortex_shard_api::{ScalarExpr, client::Arbiter, expr::columns_of, row::apart::SkippedColumns};
use sqlparser::ast::{Query, SetExpr, Statement};

pub use self::{
    insert::column_default,
    target::key_of,
    triggers::{cascades_across_shards, cascades_to, cascades_to_triggers},
    updatable::updatable_columns,
};
pub(crate) use self::{target::WriteTarget, through_view::TargetRow};
use super::{Binder, OutputColumn};
pub(crate) use super::{object_names::split_name, typed::is_stable};
pub use crate::deprecated::Direct;
use crate::{
    PlanError, PlanErrorKind,
    catalog::Table,
    query::{BoundQuery, returned::ReturningQuery},
};

/// True if a query is a write preceded by WITH. The parser represents both as a query.
pub fn is_write(query: &Query) -> bool {
    matches!(
        &*query.body,
        SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_)
    )
}

impl Binder<'_> {
    /// Binds INSERT, UPDATE or DELETE. `by_key` allows the forms that run without DataFusion.
    pub fn bind_write(
        &mut self,
        statement: &Statement,
        by_key: bool,
    ) -> Result<BoundWrite, PlanError> {
        let write = self.bind_secured(|binder| match statement {
            Statement::Insert(insert) => Ok(BoundWrite::Insert(binder.bind_insert(insert)?)),
            Statement::Update(update) => binder.bind_update(update, by_key),
            Statement::Delete(delete) => binder.bind_delete(delete, by_key),
            Statement::Merge(merge) => Ok(BoundWrite::Merge(binder.bind_merge(merge)?)),
            _ => Err(PlanError::new(PlanErrorKind::Internal, "not a write statement")),
        })?;
        self.routines.is_row_wise |= write.has_ordered_effects()
            || write.routes_each_row()
            || write.returning().is_some_and(|it| it.reads_change);
        Ok(write)
    }

    /// Binds a write preceded by WITH queries, which are visible in the whole statement.
    pub fn bind_with_write(
        &mut self,
        query: &Query,
        by_key: bool,
    ) -> Result<BoundWrite, PlanError> {
        let (SetExpr::Insert(write)
        | SetExpr::Update(write)
        | SetExpr::Delete(write)
        | SetExpr::Merge(write)) = &*query.body
        else {
            return Err(PlanError::new(PlanErrorKind::Internal, "not a write statement"));
        };
        let in_sight = self.ctes.len();
        if let Some(with) = &query.with {
            if with.recursive && matches!(write, Statement::Merge(_)) {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "WITH RECURSIVE is not supported for MERGE statement",
                ));
            }
            self.bind_with(query)?;
        }
        let bound = self.bind_write(write, by_key);
        self.ctes.truncate(in_sight);
        bound
    }
}

/// A statement that writes rows of one table.
#[derive(Clone, Debug)]
pub enum BoundWrite {
    Insert(BoundInsert),
    Update(BoundUpdate),
    Delete(BoundDelete),
    UpdateByKey(BoundUpdateByKey),
    DeleteByKey(BoundDeleteByKey),
    Merge(merge::BoundMerge),
}

impl BoundWrite {
    pub fn table(&self) -> &Arc<Table> {
        match self {
            BoundWrite::Insert(it) => &it.table,
            BoundWrite::Update(it) => &it.table,
            BoundWrite::Delete(it) => &it.table,
            BoundWrite::UpdateByKey(it) => &it.table,
            BoundWrite::DeleteByKey(it) => &it.table,
            BoundWrite::Merge(it) => &it.table,
        }
    }

    /// True for a write to a family that only the gateway's row-wise path can run.
    fn routes_each_row(&self) -> bool {
        let table = self.table();
        let Some(family) = &table.family else { return false };
        // A child can have more columns than its parent, and a row can change its partition.
        let needs_member = |assigned: &[usize], check: &Option<Box<Returning>>| {
            let mut read = check.iter().flat_map(|it| &it.exprs).flat_map(columns_of);
            !table.is_partitioned()
                || assigned.iter().any(|it| family.key_inputs.contains(it))
                || read.any(|it| Some(it) == table.table_oid_position())
        };
        match self {
            BoundWrite::UpdateByKey(_) | BoundWrite::DeleteByKey(_) => false,
            // The foreign keys of several members are checked together.
            _ if family.refers_to_itself => true,
            BoundWrite::Insert(_) | BoundWrite::Delete(_) => false,
            BoundWrite::Update(update) => needs_member(&update.assigned, &update.policy_check),
            BoundWrite::Merge(merge) => merge.actions.iter().any(|it| match &it.change {
                merge::MergeChange::Update { assigned, .. } => {
                    needs_member(assigned, &it.policy_check)
                }
                _ => needs_member(&[], &it.policy_check),
            }),
        }
    }

    pub fn returning(&self) -> Option<&Returning> {
        match self {
            BoundWrite::Insert(it) => it.returning.as_ref(),
            BoundWrite::Update(it) => it.returning.as_ref(),
            BoundWrite::Delete(it) => it.returning.as_ref(),
            BoundWrite::UpdateByKey(it) => it.returning.as_ref(),
            BoundWrite::DeleteByKey(it) => it.returning.as_ref(),
            BoundWrite::Merge(it) => it.returning.as_ref(),
        }
    }

    /// Returns the columns that the client receives, or `None` without a RETURNING clause.
    pub fn result_columns(&self) -> Option<&Arc<[OutputColumn]>> {
        self.returning().filter(|it| it.is_requested).map(|it| &it.columns)
    }

    /// Returns the query that finds or supplies the rows. `None` for writes by key or from values.
    pub fn query(&self) -> Option<&BoundQuery> {
        match self {
            BoundWrite::Insert(it) => match &it.source {
                InsertSource::Query { query, .. } => Some(query),
                InsertSource::Values(_) => None,
            },
            BoundWrite::Update(it) => Some(&it.query),
            BoundWrite::Delete(it) => Some(&it.query),
            BoundWrite::Merge(it) => Some(&it.query),
            BoundWrite::UpdateByKey(_) | BoundWrite::DeleteByKey(_) => None,
        }
    }
}

/// A RETURNING list. Its expressions read the table's row, followed by values that the write's
/// query computes from joined tables. Those `joined` columns follow the columns that the write
/// itself needs.
#[derive(Clone, Debug)]
pub struct Returning {
    pub exprs: Vec<ScalarExpr>,
    pub joined: usize,
    /// Computes the list from the values of `exprs`, if the list has subqueries.
    pub query: Option<Arc<ReturningQuery>>,
    pub columns: Arc<[OutputColumn]>,
    /// The views whose conditions a CHECK OPTION enforces. The list has a value for each view
    /// after `columns`, which must be true and is not sent to the client.
    pub checked_views: Vec<String>,
    /// False if the statement has no RETURNING, and the list exists only for `checked_views`.
    pub is_requested: bool,
    /// True if the command, such as `UPDATE`, and the old row follow the joined values.
    #[doc(hidden)]
    pub reads_change: bool,
}

impl Returning {
    /// Returns the columns of the table's row that the list does not read.
    pub fn skipped_columns(&self) -> SkippedColumns {
        match self.checked_views.is_empty() && !self.reads_change {
            true => SkippedColumns::ALL.except_inputs(&self.exprs),
            // A violation shows the whole row.
            false => SkippedColumns::NONE,
        }
    }
}

#[derive(Clone, Debug)]
pub struct BoundInsert {
    pub table: Arc<Table>,
    pub source: InsertSource,
    pub on_conflict: BoundConflict,
    /// The subqueries that policies add to the predicate of DO UPDATE. Their values are its columns
    /// after the proposed row.
    pub conflict_values: Option<Box<Returning>>,
    /// The policies for the old and the new row of DO UPDATE, if the statement runs user code.
    /// Otherwise they are part of its predicate.
    pub conflict_checks: Option<Box<[Returning; 2]>>,
    /// The conditions of policies on new rows. Its `checked_views` are the error messages.
    pub policy_check: Option<Box<Returning>>,
    pub returning: Option<Returning>,
}

#[derive(Clone, Debug)]
pub enum InsertSource {
    /// Every column of every row by position, without column references. Dropped columns are NULL.
    Values(Vec<Vec<ScalarExpr>>),
    /// Every column by position, over the query's row.
    Query { query: Box<BoundQuery>, row: Vec<ScalarExpr> },
}

#[derive(Clone, Debug)]
pub enum BoundConflict {
    Fail,
    DoNothing {
        arbiter: Option<Arbiter>,
    },
    /// Expressions over the existing row followed by the proposed row.
    DoUpdate {
        arbiter: Arbiter,
        assignments: Vec<(usize, ScalarExpr)>,
        predicate: Option<ScalarExpr>,
    },
}

#[derive(Clone, Debug)]
pub struct BoundUpdate {
    pub table: Arc<Table>,
    /// Positions of assigned columns.
    pub assigned: Vec<usize>,
    /// See `BoundInsert::policy_check`.
    pub policy_check: Option<Box<Returning>>,
    /// Yields row key, version, then the new value of each live column in order, or
    /// `row::apart::UNREAD`.
    pub query: Box<BoundQuery>,
    /// Always `None`.
    pub direct: Option<Direct>,
    pub returning: Option<Returning>,
    /// The values that are computed as each row is written, over the row that the query returns.
    pub deferred: Vec<(usize, ScalarExpr)>,
}

#[derive(Clone, Debug)]
pub struct BoundDelete {
    pub table: Arc<Table>,
    /// Yields row key and version.
    pub query: Box<BoundQuery>,
    /// Always `None`.
    pub direct: Option<Direct>,
    pub returning: Option<Returning>,
}

#[derive(Clone, Debug)]
pub struct BoundUpdateByKey {
    pub table: Arc<Table>,
    /// The values of `TableDescriptor::locating_columns`. They reference no columns.
    pub key: Vec<ScalarExpr>,
    /// The remaining WHERE terms, over the row.
    pub predicate: Option<ScalarExpr>,
    pub assignments: Vec<(usize, ScalarExpr)>,
    pub returning: Option<Returning>,
}

#[derive(Clone, Debug)]
pub struct BoundDeleteByKey {
    pub table: Arc<Table>,
    pub key: Vec<ScalarExpr>,
    pub predicate: Option<ScalarExpr>,
    pub returning: Option<Returning>,
}
