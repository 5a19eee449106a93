//! Runs the changes of one table in memory, so that each row is written once. It does no I/O.
//!
//! After a partial commit, the rows of the committed shards are ahead of the stream. They are
//! invisible to the changes that they already have, so the other rows change as the first time.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use cortex_cluster::subscriptions::{CarriedValues, PartialBatch, Position};
use cortex_errors::PgError;
use cortex_pg_client::pgoutput::{RowChange, Value};
use cortex_shard_api::{
    Datum, LogIndex, TableDescriptor,
    client::{Key, Row, RowUpdate, StoredRow},
    key,
    row::apart::{self, SkippedColumns},
};

use super::{lookup::Identity, target::Target};
use crate::write::replicated::RowWrites;

pub(super) type Change = (Position, RowChange);

/// The partial commits of one table, each with the table under the placement of that time.
pub(super) struct Committed<'p>(Vec<(&'p PartialBatch, TableDescriptor)>);

impl<'p> Committed<'p> {
    pub fn new(batches: &'p [PartialBatch], table: &TableDescriptor) -> Committed<'p> {
        let placed = batches.iter().filter_map(|batch| {
            let placement = batch.placements.get(&table.oid)?.clone();
            Some((batch, TableDescriptor { placement, ..table.clone() }))
        });
        Committed(placed.collect())
    }

    /// True if the shard of this row has committed the change at this position.
    fn covers(&self, at: Position, row: &[Datum]) -> bool {
        self.0.iter().any(|(batch, table)| {
            at < batch.end && batch.committed.contains(&key::shard_of_row(table, row))
        })
    }

    fn carried(&self, at: Position) -> Option<&'p [(usize, Datum)]> {
        self.0.iter().find_map(|(batch, _)| {
            let found = batch.carried.binary_search_by_key(&at, |it| it.0).ok()?;
            Some(&batch.carried[found].1[..])
        })
    }
}

#[derive(Default)]
struct LocalRow {
    /// `None` for a row that the changes have inserted.
    stored: Option<(Key, LogIndex)>,
    /// `None` after a delete.
    values: Option<Row>,
    is_changed: bool,
    /// True if a key has changed. Such rows are deleted before any is inserted again, because an
    /// update could collide with a key that another row has yet to give up.
    is_replaced: bool,
    /// True if the unpublished columns need their defaults.
    is_new: bool,
}

pub(super) struct NetEffect<'e> {
    target: &'e Target,
    /// `None` if all changes are inserts.
    identity: Option<&'e Identity<'e>>,
    committed: &'e Committed<'e>,
    rows: Vec<LocalRow>,
    /// The places in `rows` of the rows that exist.
    by_identity: HashMap<Bytes, Vec<usize>>,
    assigned: BTreeSet<usize>,
    pub carried: CarriedValues,
}

impl<'e> NetEffect<'e> {
    pub fn new(
        target: &'e Target,
        identity: Option<&'e Identity<'e>>,
        committed: &'e Committed<'e>,
        found: &[StoredRow],
    ) -> Result<NetEffect<'e>, PgError> {
        let (rows, assigned, carried) = Default::default();
        let by_identity = HashMap::with_capacity(found.len());
        let mut effect =
            NetEffect { target, identity, committed, rows, by_identity, assigned, carried };
        for row in found {
            let values = apart::decode(target.descriptor(), &row.value, SkippedColumns::NONE)?;
            if let Some(identity) = identity {
                effect
                    .by_identity
                    .entry(identity.of(&values)?)
                    .or_default()
                    .push(effect.rows.len());
            }
            let stored = Some((row.key.clone(), row.version));
            effect.rows.push(LocalRow { stored, values: Some(values), ..LocalRow::default() });
        }
        Ok(effect)
    }

    /// Returns the index among the rows of an identity of one that a change can see.
    fn visible(&self, at: Position, identity: &Bytes) -> Option<usize> {
        self.by_identity.get(identity)?.iter().rposition(|place| {
            self.rows[*place].values.as_ref().is_some_and(|it| !self.committed.covers(at, it))
        })
    }

    /// Stores a row's values under their identity, unless its shard already has the change.
    fn put(&mut self, at: Position, place: usize, values: Row) -> Result<(), PgError> {
        if self.committed.covers(at, &values) {
            return Ok(());
        }
        if let Some(identity) = self.identity {
            let bytes = identity.of(&values)?;
            if let Some(error) = self.visible(at, &bytes).and_then(|_| identity.duplicate(&values))
            {
                return Err(error);
            }
            self.by_identity.entry(bytes).or_default().push(place);
        }
        self.rows[place].values = Some(values);
        Ok(())
    }

    fn insert(&mut self, at: Position, values: Row, is_new: bool) -> Result<(), PgError> {
        self.rows.push(LocalRow { is_new, ..LocalRow::default() });
        self.put(at, self.rows.len() - 1, values)
    }

    /// Runs a change. `old` is the identity that an update or a delete names. Returns false if the
    /// change needs large values that were not read.
    pub fn apply(&mut self, (at, change): &Change, old: Option<&Bytes>) -> Result<bool, PgError> {
        let (at, target) = (*at, self.target);
        let found = old.and_then(|old| {
            let index = self.visible(at, old)?;
            Some(self.by_identity.get_mut(old)?.swap_remove(index))
        });
        let taken = found.and_then(|place| Some((place, self.rows[place].values.take()?)));
        let Some(sent) = &change.new else { return Ok(true) };
        let mut new = target.row(sent, |_| true)?;
        let Some((place, mut row)) = taken else {
            if change.is_insert {
                self.insert(at, new, true)?;
            } else if let Some(carried) = self.committed.carried(at) {
                carried.iter().for_each(|(position, value)| new[*position] = value.clone());
                self.insert(at, new, carried.len() < self.unsent(sent).count())?;
            }
            // As in PostgreSQL, an update of a row that does not exist has no effect.
            return Ok(true);
        };
        let table = target.descriptor();
        let (old_shard, mut changes_key) = (key::shard_of_row(table, &row), false);
        for (_, position) in
            sent.iter().zip(&target.positions).filter(|it| *it.0 != Value::Unchanged)
        {
            if !row[*position].is_identical(&new[*position]) {
                std::mem::swap(&mut row[*position], &mut new[*position]);
                changes_key |= target.keyed.contains(position);
                self.rows[place].is_changed = true;
                self.assigned.insert(*position);
            }
        }
        if changes_key {
            if (0..row.len()).any(|position| apart::is_unread(table, &row, position)) {
                return Ok(false);
            }
            self.rows[place].is_replaced = true;
            if key::shard_of_row(table, &row) != old_shard {
                // The defaults of a new row are not computed yet.
                let is_new = self.rows[place].is_new;
                let known =
                    self.unsent(sent).filter(|it| !is_new || !target.unpublished.contains(it));
                let values = known.map(|position| (position, row[position].clone())).collect();
                self.carried.push((at, values));
            }
        }
        self.put(at, place, row).map(|()| true)
    }

    /// Returns the columns for which an update has no value.
    fn unsent<'s>(&self, sent: &'s [Value]) -> impl Iterator<Item = usize> + use<'s, 'e> {
        let target: &'e Target = self.target;
        let unchanged = sent.iter().zip(&target.positions).filter(|it| *it.0 == Value::Unchanged);
        unchanged.map(|it| it.1).chain(&target.unpublished).copied()
    }

    /// Returns the writes, and the places among their inserts of the rows that need defaults.
    pub fn into_writes(self) -> (RowWrites, Vec<usize>) {
        let mut writes =
            RowWrites { assigned: Vec::from_iter(self.assigned), ..RowWrites::default() };
        let mut new_rows = Vec::new();
        for LocalRow { stored, values, is_changed, is_replaced, is_new } in self.rows {
            match (stored, values) {
                (Some(_), Some(_)) if !is_changed => {}
                (Some(stored), Some(row)) if is_replaced => {
                    writes.replaced.0.push(stored);
                    writes.replaced.1.push(row);
                }
                (Some((key, seen)), Some(row)) => {
                    writes.updates.push(RowUpdate { key, seen, row });
                }
                (stored, values) => {
                    writes.deletes.extend(stored);
                    new_rows.extend((is_new && values.is_some()).then_some(writes.inserts.len()));
                    writes.inserts.extend(values);
                }
            }
        }
        (writes, new_rows)
    }
}
