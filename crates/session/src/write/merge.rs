//! MERGE: sorts each batch of its query by action, and passes the rows to DELETE, UPDATE and INSERT.

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::write::merge::{ACTION_COLUMN, BoundMerge, MergeAction, MergeChange},
    query::target::IDENTITY_COLUMNS,
};
use cortex_row_executor::identity;
use cortex_shard_api::{
    Datum,
    client::{OnConflict, Row},
    row,
};

use super::{
    defaults::RowMaker,
    insert::{InsertSender, push_rows},
    key_set::KeySet,
    request::{Attempt, WriteRun, Written},
    source::{Source, source},
    update::{delete_found, update_found},
};
use crate::{plans::plan::WritePlan, session::Session};

/// Smaller batches of the query are joined.
const GATHERED_BYTES: usize = 1 << 20;

pub(super) async fn attempt_merge(
    session: &mut Session,
    merge: &BoundMerge,
    plan: &WritePlan,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let mut found = source(session, plan.read()?, run, true).await?;
    let (mut changed, mut affected) = (KeySet::default(), 0);
    let mut has_more = true;
    while has_more {
        // Each partition returns its own batch, and must not cost its own request.
        let (mut rows, mut n_bytes) = (Vec::new(), 0);
        while has_more && n_bytes < GATHERED_BYTES {
            let more = found.next_rows(session).await?;
            has_more = more.is_some();
            n_bytes += more.iter().flatten().map(|it| row::estimated_size(it)).sum::<usize>();
            rows.extend(more.into_iter().flatten());
        }
        let mut by_action = vec![Vec::new(); merge.actions.len()];
        for row in rows {
            let action = checked_action(merge, &row, &mut changed)?;
            if let Some(parts) = run.parts.as_ref().filter(|it| it.are_several())
                && !matches!(merge.actions[action].change, MergeChange::Insert(_))
                && parts.has_changed(&identity(&row)?.0)?
            {
                return Err(affected_twice());
            }
            by_action[action].push(row);
        }
        let mut steps: Vec<_> = merge.actions.iter().zip(by_action).collect();
        // Keys are freed before they are taken.
        steps.sort_by_key(|(action, _)| match action.change {
            MergeChange::Delete => 0,
            MergeChange::Update { .. } => 1,
            MergeChange::Insert(_) => 2,
        });
        for (action, rows) in steps.into_iter().filter(|(_, rows)| !rows.is_empty()) {
            match apply(session, action, rows, run).await? {
                Attempt::Done(written) => affected += written.affected,
                Attempt::Retry => return Ok(Attempt::Retry),
            }
        }
    }
    Ok(Attempt::Done(Written { affected, ..Written::default() }))
}

/// Returns the position of a row's action. Fails if it violates a policy or repeats a target row.
pub(super) fn checked_action(
    merge: &BoundMerge,
    row: &Row,
    changed: &mut KeySet,
) -> Result<usize, PgError> {
    let Datum::Int4(number) = row[ACTION_COLUMN] else {
        return Err(PgError::internal("a row of MERGE has no action"));
    };
    let number = number.unsigned_abs() as usize;
    let action = &merge.actions[number];
    let is_violated = |(column, _): &&(usize, String)| !matches!(row[*column], Datum::Bool(true));
    if let Some((_, message)) = action.required.iter().find(is_violated) {
        return Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
    }
    if !matches!(action.change, MergeChange::Insert(_)) && !changed.insert(&identity(row)?.0)? {
        return Err(affected_twice());
    }
    Ok(number)
}

pub(super) fn affected_twice() -> PgError {
    PgError::new(SqlState::CARDINALITY_VIOLATION, "MERGE command cannot affect row a second time")
        .with_hint("Ensure that not more than one source row matches any one target row.")
}

async fn apply(
    session: &mut Session,
    action: &MergeAction,
    rows: Vec<Row>,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let check = action.policy_check.as_deref();
    match &action.change {
        MergeChange::Delete => {
            delete_found(session, (Vec::new(), Source::Rows(Some(rows))), run).await
        }
        MergeChange::Update { assigned, values } => {
            let updated = |mut row: Row| {
                let columns = (0..IDENTITY_COLUMNS).chain(values.iter().copied());
                columns.map(|column| std::mem::take(&mut row[column])).collect()
            };
            let rows = Source::Rows(Some(rows.into_iter().map(updated).collect()));
            // As in PostgreSQL 15, MERGE computes every generated column.
            let generated = run.table.generated.iter().map(|it| it.column);
            let assigned = Vec::from_iter(assigned.iter().copied().chain(generated));
            update_found(session, rows, &assigned, check, run).await
        }
        MergeChange::Insert(exprs) => {
            let each = std::iter::repeat_n(exprs.as_slice(), rows.len());
            let mut maker = RowMaker::new(&session.functions, each).await?;
            let made = rows.into_iter().map(|row| maker.new_row(exprs, &row, run));
            let mut sender = InsertSender::new(OnConflict::Fail);
            push_rows(session, check, run, &mut sender, made).await?;
            sender.finish(&mut session.scope(), run).await
        }
    }
}
