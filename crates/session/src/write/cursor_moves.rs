//! Lets WHERE CURRENT OF follow a row that was deleted, or got a new key, under an open cursor.

use std::collections::HashMap;

use cortex_planner::bind::write::{BoundConflict, BoundWrite, cascades_to};
use cortex_shard_api::{Oid, client::Key};

use super::parts::PartPlan;
use crate::{
    plans::plan::{Plan, PreparedPlan},
    session::Session,
};

/// The changes of row keys in a transaction, by the old key.
#[derive(Debug, Default)]
pub(crate) struct CursorMoves(HashMap<Key, Vec<Move>>);

#[derive(Debug)]
struct Move {
    mark: u32,
    /// The statement's first mark. It moves a row only once.
    command: u32,
    /// The number of portals that were opened before.
    n_portals: u64,
    to: Fate,
}

#[derive(Clone, Debug)]
pub(crate) enum Fate {
    At(Key),
    /// Only the shard knows the new key.
    Unknown,
    Deleted,
}

impl CursorMoves {
    pub fn undo(&mut self, mark: u32) {
        self.0.values_mut().for_each(|moves| moves.retain(|it| it.mark < mark));
    }

    /// Returns the fate of the row that had `key` when a portal was opened.
    pub fn follow(&self, mut key: Key, portal: u64) -> Fate {
        let (mut mark, mut commands) = (0, Vec::new());
        while let Some(next) =
            self.0.get(&key).into_iter().flatten().find(|it| {
                it.n_portals >= portal && it.mark >= mark && !commands.contains(&it.command)
            })
        {
            let Fate::At(to) = &next.to else { return next.to.clone() };
            commands.push(next.command);
            (mark, key) = (next.mark, to.clone());
        }
        Fate::At(key)
    }
}

/// Records what the running statement has done to the row with this key.
pub(super) fn note_fate(session: &mut Session, key: Key, to: Fate) {
    let n_portals = session.names().opened_portals();
    let command = session.command.running.as_ref().map(|it| it.number);
    // A cursor that outlives its transaction identifies no rows.
    if let Some(transaction) = &mut session.transaction {
        let (mark, moves) = (transaction.mark, transaction.cursor_moves.0.entry(key).or_default());
        moves.push(Move { mark, command: command.unwrap_or(mark), n_portals, to });
    }
}

pub(super) fn has_cursor_on(session: &Session, table: Oid) -> bool {
    let reads = |plan: &PreparedPlan| plan.plan.tables_read().contains(&table);
    session.names().has_cursor(|it| PreparedPlan::of(it).is_ok_and(reads))
}

/// True if the statement must write its rows one by one, so that their new keys become known.
pub(crate) fn may_move_cursor_rows(session: &Session, plan: &Plan) -> bool {
    let may_move = |write: &BoundWrite| {
        let (table, has_cursor) = (&write.table().descriptor, |it| has_cursor_on(session, it));
        // Each member has its own keys and references.
        if write.table().family.is_some()
            && matches!(write, BoundWrite::Update(_) | BoundWrite::Delete(_) | BoundWrite::Merge(_))
        {
            return session.names().has_cursor(|_| true);
        }
        let is_key = |at| table.locating_columns().any(|it| it == at);
        if may_assign(write, &is_key) && has_cursor(table.oid) {
            return true;
        }
        // A shard would run the actions of foreign keys, and not report their rows.
        !table.referenced_by.is_empty()
            && session.names().has_cursor(|_| true)
            && (matches!(write, BoundWrite::Delete(_) | BoundWrite::DeleteByKey(_))
                || may_assign(write, &|_| true))
            && cascades_to(&session.catalog(), write.table(), &has_cursor)
    };
    match plan {
        Plan::Write(write) => may_move(&write.bound),
        Plan::Parts(plan) => {
            plan.parts.iter().any(|it| matches!(it, PartPlan::Write(it) if may_move(&it.bound)))
        }
        _ => false,
    }
}

fn may_assign(write: &BoundWrite, is_key: &dyn Fn(usize) -> bool) -> bool {
    match write {
        BoundWrite::Update(update) => update.assigned.iter().any(|it| is_key(*it)),
        BoundWrite::UpdateByKey(update) => update.assignments.iter().any(|it| is_key(it.0)),
        BoundWrite::Insert(insert) => matches!(&insert.on_conflict,
            BoundConflict::DoUpdate { assignments, .. } if assignments.iter().any(|it| is_key(it.0))),
        BoundWrite::Merge(_) => true,
        BoundWrite::Delete(_) | BoundWrite::DeleteByKey(_) => false,
    }
}
