//! Directs a write on a table with partitions or children to the members that store its rows.
//!
//! The statement's rows and expressions have the layout of the root. Each write goes to one member,
//! with a `WriteRun` of that member, so shards see only ordinary tables.

mod row_wise;

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_functions::scalar;
use cortex_planner::{
    catalog::{
        Catalog, Table,
        deparse::{self, IndexPart},
        family::{Family, Member},
    },
    route::partitions::member_of_row,
};
use cortex_shard_api::{
    Datum, ShardId, TableDescriptor,
    client::{Arbiter, OnConflict, Row, WriteOp, WriteOutcome},
    key,
    row::apart::SkippedColumns,
    value::text,
};

pub(super) use self::row_wise::Transfer;
use super::{
    descriptor_for,
    outgoing::Batch,
    published::require_change,
    related,
    request::{Part, WriteRun},
};
use crate::{
    session::{environment::Environment, scope::Scope},
    transaction::{Transaction, constraints::deferred},
};

/// The family that a statement writes.
#[derive(Clone)]
pub(crate) struct Members {
    pub family: Arc<Family>,
    catalog: Arc<Catalog>,
    is_replica_role: bool,
}

impl Members {
    /// Returns `None` for a plain table.
    pub(super) fn of(env: &Environment<'_>, table: &Table) -> Option<Members> {
        let family = table.family.clone()?;
        let is_replica_role = env.settings.is_replica_role();
        Some(Members { family, catalog: env.catalog(), is_replica_role })
    }

    pub(super) fn get(&self, at: usize) -> &Member {
        &self.family.members[at]
    }

    /// Returns the state for the requests to one member.
    pub(super) fn run(
        &self,
        run: &WriteRun,
        at: usize,
        transaction: Option<&Transaction>,
    ) -> WriteRun {
        let member = self.get(at);
        let related = related(&self.catalog, &member.table);
        WriteRun {
            table: descriptor_for(&member.table, self.is_replica_role, || run.eval.clone()),
            deferred: deferred(transaction, &self.catalog, &member.table, &related),
            related,
            unreturned: if member.is_aligned() { run.unreturned } else { SkippedColumns::NONE },
            members: None,
            ..run.clone()
        }
    }

    /// Returns the partition for a new row, or `None` if there is none.
    pub(super) fn route(&self, run: &WriteRun, row: &[Datum]) -> Result<Option<usize>, PgError> {
        let at = member_of_row(&self.family, row, &run.eval)?;
        Ok(self.get(at).router.is_none().then_some(at))
    }

    /// Returns the error for a row without a partition. The error is stale if the partitions are.
    pub(super) async fn refuse(
        &self,
        scope: &mut Scope<'_>,
        run: &WriteRun,
        row: &[Datum],
    ) -> PgError {
        let refused = async {
            let own = self.run(run, 0, scope.transaction.as_ref());
            let nothing = WriteOp::Insert { rows: Vec::new(), on_conflict: OnConflict::Fail };
            scope
                .send_request(&own, key::shard_of_row(&own.table, row), nothing, Part::Last)
                .await?;
            self.no_partition(run, row)
        };
        refused.await.unwrap_or_else(|error| error)
    }

    fn no_partition(&self, run: &WriteRun, row: &[Datum]) -> Result<PgError, PgError> {
        let Member { table, router, .. } = self.get(member_of_row(&self.family, row, &run.eval)?);
        let (mut names, mut values) = (Vec::new(), Vec::new());
        for part in router.iter().flat_map(|it| &it.key.parts) {
            let format = IndexPart { pretty: true, ..IndexPart::default() };
            names.push(deparse::index_key(&self.catalog, self.family.root(), &part.expr, format));
            let mut shown = String::new();
            match scalar::evaluate(&part.expr, row, &[], &run.eval)? {
                Datum::Null => shown.push_str("null"),
                value => text::format(&value, part.expr.ty().ty, &run.eval.settings, &mut shown),
            }
            values.push(shown);
        }
        let (names, values, table) = (names.join(", "), values.join(", "), &table.descriptor);
        let message = format!("no partition of relation \"{}\" found for row", table.name);
        let mut error = PgError::new(SqlState::CHECK_VIOLATION, message).with_detail(format!(
            "Partition key of the failing row contains ({names}) = ({values})."
        ));
        (error.schema, error.table) = (Some(table.schema.clone()), Some(table.name.clone()));
        Ok(error)
    }

    fn arbiter(&self, at: usize, arbiter: Arbiter) -> Result<Arbiter, PgError> {
        let member = self.get(at);
        member.own_index(self.family.root(), arbiter).ok_or_else(|| {
            let message = format!(
                "partition \"{}\" lacks the unique index of the ON CONFLICT specification",
                member.table.descriptor.name
            );
            PgError::new(SqlState("42P10"), message)
                .with_hint("Create the index, and attach it with ALTER INDEX ... ATTACH PARTITION.")
        })
    }

    /// Converts an update or a delete to the layout of a member.
    pub(super) fn convert(&self, at: usize, op: &mut WriteOp) -> Result<(), PgError> {
        let member = self.get(at);
        match op {
            WriteOp::UpdateByKey { assignments, .. } => {
                *assignments = member.own_assignments(assignments);
            }
            WriteOp::Update { rows, assigned } => {
                *assigned = member.positions(assigned);
                for update in rows {
                    update.row = member.own_row(std::mem::take(&mut update.row), None);
                }
            }
            _ => {}
        }
        if let WriteOp::UpdateByKey { predicate, .. } | WriteOp::DeleteByKey { predicate, .. } = op
        {
            *predicate = predicate.as_ref().map(|it| member.own_expr(it));
        }
        let is_delete = matches!(op, WriteOp::Delete { .. } | WriteOp::DeleteByKey { .. });
        require_change(&member.table.descriptor, is_delete)
    }

    pub(super) fn conflict(
        &self,
        at: usize,
        on_conflict: &OnConflict,
    ) -> Result<OnConflict, PgError> {
        let (member, mut own) = (self.get(at), on_conflict.clone());
        match &mut own {
            OnConflict::DoNothing { arbiter: Some(arbiter) } | OnConflict::Lock { arbiter } => {
                *arbiter = self.arbiter(at, *arbiter)?;
            }
            OnConflict::DoUpdate { arbiter, assignments, predicate, .. } => {
                *arbiter = self.arbiter(at, *arbiter)?;
                *assignments = member.own_assignments(assignments);
                *predicate = predicate.as_ref().map(|it| member.own_expr(it));
            }
            OnConflict::Fail | OnConflict::DoNothing { arbiter: None } => {}
        }
        Ok(own)
    }
}

/// The runs of the members that have received rows.
#[derive(Default)]
pub(super) struct MemberRuns(BTreeMap<usize, WriteRun>);

impl MemberRuns {
    /// Like `get`, for a member that may be new.
    pub fn add<'a>(
        &'a mut self,
        run: &'a WriteRun,
        member: usize,
        transaction: Option<&Transaction>,
    ) -> &'a WriteRun {
        let Some(members) = &run.members else { return run };
        self.0.entry(member).or_insert_with(|| members.run(run, member, transaction))
    }

    /// Returns the run of a member, or `run` itself for a plain table.
    pub fn get<'a>(&'a self, run: &'a WriteRun, member: usize) -> &'a WriteRun {
        self.0.get(&member).unwrap_or(run)
    }

    /// Keeps the tables and shards that need a final request, and returns its kind.
    pub fn keep_last<T>(
        &self,
        scope: &Scope<'_>,
        run: &WriteRun,
        pending: &mut BTreeMap<ShardId, Batch<T>>,
    ) -> Result<Part, PgError> {
        pending.retain(|_, Batch { tables, .. }| {
            tables.retain(|it| !it.1.items.is_empty() || self.get(run, it.0).needs_last_request());
            !tables.is_empty()
        });
        scope.refuse_several(pending.keys().copied())?;
        let n_writes: usize = pending.values().map(|it| it.tables.len()).sum();
        Ok(if n_writes == 1 && scope.transaction.is_none() { Part::Only } else { Part::Last })
    }
}

impl WriteRun {
    /// Returns the member that stores a row, and its descriptor.
    pub(super) fn storing(&self, key: &[u8]) -> (usize, &Arc<TableDescriptor>) {
        let Some(members) = &self.members else { return (0, &self.table) };
        let at = members.family.member_of_key(key);
        (at, &members.get(at).table.descriptor)
    }

    /// Converts the rows that a member has returned. An empty one stands for a skipped row.
    pub(super) fn outcome_of(&self, member: usize, mut outcome: WriteOutcome) -> WriteOutcome {
        if let (Some(members), WriteOutcome::Done { rows, .. }) = (&self.members, &mut outcome) {
            let convert = |row: &mut Row| *row = members.get(member).root_row(row);
            rows.iter_mut().filter(|it| !it.is_empty()).for_each(convert);
        }
        outcome
    }
}
