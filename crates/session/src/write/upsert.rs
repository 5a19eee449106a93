//! Runs ON CONFLICT DO UPDATE in the gateway, so that calls and triggers run under the row's lock.

use std::{collections::HashSet, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_functions::scalar;
use cortex_planner::{bind::write::Returning, catalog::triggers::TriggerEvent};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, SqlType,
    client::{Arbiter, OnConflict, Row, WriteOp},
    key, row,
};

use super::{
    global_conflict::Proposed,
    policy::check_assigned,
    request::Written,
    row_wise::assigned_by_upsert,
    row_writer::{RowWriter, already_modified, changed_columns},
};
use crate::{
    routines::{evaluate, triggers::Event},
    session::Session,
};

/// The DO UPDATE clause of a running statement.
pub(super) struct Upsert<'p> {
    pub arbiter: Arbiter,
    pub assignments: &'p [(usize, ScalarExpr)],
    pub predicate: Option<&'p ScalarExpr>,
    /// The policies for the old and the new row.
    pub checks: Option<&'p [Returning; 2]>,
    /// The rows written so far, while a shard may lack `RequestContext::command`.
    pub written: HashSet<String>,
}

enum Placed {
    Inserted(Row),
    /// The existing row, which is now locked.
    Conflict(Row),
}

async fn send(
    session: &mut Session,
    writer: &RowWriter,
    proposed: &Row,
    on_conflict: OnConflict,
) -> Result<Written, PgError> {
    let shard = key::shard_of_row(&writer.run.table, proposed);
    writer.send(session, shard, WriteOp::Insert { rows: vec![proposed.clone()], on_conflict }).await
}

impl Upsert<'_> {
    /// Inserts a row that has passed its BEFORE INSERT triggers, or updates the existing row.
    pub async fn write(
        &mut self,
        session: &mut Session,
        writer: &mut RowWriter,
        mut event: Event,
    ) -> Result<(), PgError> {
        let proposed = event.new.take().unwrap_or_default();
        if session.routines.code.moves_rows || writer.run.table.global_index(self.arbiter).is_some()
        {
            return Box::pin(self.write_anywhere(session, writer, event, proposed)).await;
        }
        let row = match self.place(session, writer, &proposed).await? {
            Placed::Inserted(row) => row,
            Placed::Conflict(old) => {
                let n_writes = session.routines.n_writes;
                let Some(new) = self.new_row(session, writer, &old, &proposed).await? else {
                    return Ok(());
                };
                event.kind = TriggerEvent::Update;
                event.assigned = assigned_by_upsert(&writer.table, self.assignments).into();
                (event.old, event.new) = (Some(old), Some(new));
                if event.has_before_row_trigger()
                    && session.routines.n_writes != n_writes
                    && self.is_modified(session, writer, &event, &proposed).await?
                {
                    return Err(already_modified(event.kind));
                }
                if !writer.admit(session, &mut event, self.checks.map(|[_, new]| new)).await? {
                    return Ok(());
                }
                if session.routines.n_writes != n_writes
                    && self.is_modified(session, writer, &event, &proposed).await?
                {
                    return writer.check_unwritten(&event).and(Err(already_modified(event.kind)));
                }
                let literal = |at: usize| {
                    let (value, ty) =
                        (event.new.as_ref()?[at].clone(), writer.run.table.columns[at].ty);
                    Some((at, ScalarExpr::Literal { value, ty }))
                };
                let change =
                    self.do_update(changed_columns(&event).filter_map(literal).collect(), true);
                send(session, writer, &proposed, change).await?.rows.concat()
            }
        };
        if writer.run.command.is_none() {
            self.written.insert(format!("{row:?}"));
        }
        writer.done(session, Event { new: Some(row), ..event }, Vec::new()).await
    }

    /// Like `write`, if the existing or the updated row can be on another shard.
    async fn write_anywhere(
        &self,
        session: &mut Session,
        writer: &mut RowWriter,
        mut event: Event,
        proposed: Row,
    ) -> Result<(), PgError> {
        let stored = match writer.insert_or_lock(session, &proposed, self.arbiter).await? {
            Proposed::Existing(_, stored) => stored,
            Proposed::Inserted(row) => {
                return writer.done(session, Event { new: Some(row), ..event }, Vec::new()).await;
            }
        };
        writer.n_writes = session.routines.n_writes;
        let old = row::decode(&writer.run.table, &stored.value)?;
        let Some(new) = self.new_row(session, writer, &old, &proposed).await? else {
            return Ok(());
        };
        event.kind = TriggerEvent::Update;
        event.assigned = assigned_by_upsert(&writer.table, self.assignments).into();
        (event.old, event.new) = (Some(old), Some(new));
        let check = self.checks.map(|[_, new]| new);
        let written = async {
            writer.write(session, event, Some(stored), Vec::new(), check).await?;
            writer.flush(session).await
        };
        written.await.map_err(refuse_new_partition)
    }

    fn do_update(&self, assignments: Vec<(usize, ScalarExpr)>, applies: bool) -> OnConflict {
        let predicate = Some(ScalarExpr::literal(Datum::Bool(applies), SqlType::Bool));
        OnConflict::DoUpdate {
            arbiter: self.arbiter,
            assignments,
            predicate,
            parameters: Arc::default(),
        }
    }

    /// Fails with 21000 if the statement or a nested one has written the existing row.
    async fn place(
        &self,
        session: &mut Session,
        writer: &RowWriter,
        proposed: &Row,
    ) -> Result<Placed, PgError> {
        let on_conflict = match writer.run.command {
            Some(_) => OnConflict::Lock { arbiter: self.arbiter },
            None => self.do_update(Vec::new(), false),
        };
        let Written { affected, rows, .. } = send(session, writer, proposed, on_conflict).await?;
        if affected > 0 {
            return Ok(Placed::Inserted(rows.concat()));
        } else if writer.run.command.is_some() {
            return Ok(Placed::Conflict(rows.concat()));
        }
        // A shard of version 0.3 returns the existing row only from an update.
        let old =
            send(session, writer, proposed, self.do_update(Vec::new(), true)).await?.rows.concat();
        match self.written.contains(&format!("{old:?}")) {
            true => Err(ShardError::CardinalityViolation.into()),
            false => Ok(Placed::Conflict(old)),
        }
    }

    /// Returns the row after SET, or `None` if the WHERE clause rejects it.
    async fn new_row(
        &self,
        session: &mut Session,
        writer: &RowWriter,
        old: &Row,
        proposed: &Row,
    ) -> Result<Option<Row>, PgError> {
        let (mut excluded, mut new, run) = (proposed.clone(), old.clone(), &writer.run);
        for generated in &run.table.generated {
            excluded[generated.column] =
                scalar::evaluate(&generated.expr, proposed, &[], &run.eval)?;
        }
        if let Some([using, _]) = self.checks {
            Box::pin(check_assigned(session, using, run, vec![old.clone()], &[])).await?;
        }
        let both = [&old[..], &excluded].concat();
        if let Some(predicate) = self.predicate {
            let holds = evaluate(session, predicate, &both, &run.parameters, &run.eval).await?;
            if !matches!(holds, Datum::Bool(true)) {
                return Ok(None);
            }
        }
        for (at, value) in self.assignments {
            new[*at] = evaluate(session, value, &both, &run.parameters, &run.eval).await?;
        }
        Ok(Some(new))
    }

    /// Returns true if a nested statement has changed or deleted the locked row. The statement must
    /// then fail, because the proposed row may have been inserted in its place.
    async fn is_modified(
        &self,
        session: &mut Session,
        writer: &RowWriter,
        event: &Event,
        proposed: &Row,
    ) -> Result<bool, PgError> {
        let old = event.old.as_deref().unwrap_or_default();
        match self.place(session, writer, proposed).await {
            Ok(Placed::Conflict(now)) => {
                Ok(!now.iter().zip(old).all(|(now, old)| now.is_identical(old)))
            }
            Err(error) if error.code != SqlState::CARDINALITY_VIOLATION => Err(error),
            _ => Ok(true),
        }
    }
}

/// Replaces the violation of a partition's bounds, unless it comes from a trigger's statement.
fn refuse_new_partition(error: PgError) -> PgError {
    match (&error.table, &error.constraint, &error.context) {
        (Some(_), None, None) if error.code == SqlState::CHECK_VIOLATION => {
            cortex_functions::row_checks::upsert_changes_partition().into()
        }
        _ => error,
    }
}
