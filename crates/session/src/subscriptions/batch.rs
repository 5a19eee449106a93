//! Collects the changes of consecutive transactions, and writes them in one local transaction.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use cortex_cluster::subscriptions::{
    CarriedValues, Changed, Intent, Placements, Position, Subscription, TableState,
};
use cortex_errors::PgError;
use cortex_pg_client::pgoutput::Relation;
use cortex_planner::catalog::Table;
use cortex_shard_api::{
    client::Row,
    descriptor::Placement,
    row::{self, apart},
};

use super::{
    ledger::Ledger,
    lookup::{Identity, Wanted, read_values},
    net_effect::{Change, Committed, NetEffect},
    target::{Target, require_table},
    worker::Place,
};
use crate::{
    catalog::transaction::RowChange,
    routines::{evaluate, needs_session},
    session::Session,
    write::{
        RETRIES_MAX, concurrent_update, defaults::RowMaker, replicated::write_rows,
        table_lock::share_table,
    },
};

/// The buffered changes are written at either limit, so a transaction may have any size.
const CHUNK_CHANGES: usize = 8192;
const CHUNK_BYTES: usize = 8 << 20;

/// Limit on the `CarriedValues` of an intent. A larger transaction commits in parts.
const CARRIED_BYTES_MAX: usize = 1 << 20;

/// Counted for each carried row beside its values.
const CARRIED_ROW_BYTES: usize = 48;

/// Beyond this number, the stored placements of tables that a batch lacks are removed.
const PLACEMENTS_KEPT: usize = 32;

#[derive(Default)]
pub(super) struct Batch {
    /// The changes that are not written yet, by relation.
    chunk: BTreeMap<u32, (Arc<Relation>, Vec<Change>)>,
    /// The number and the bytes of the changes in `chunk`.
    buffered: (usize, usize),
    /// The same for the whole batch.
    total: (usize, usize),
    placements: Placements,
    carried: CarriedValues,
    carried_bytes: usize,
}

/// True if the changes of a transaction apply to a table, whose initial copy may have them.
pub(super) fn applies(subscription: &Subscription, table: &Table, at: Position) -> bool {
    let state = subscription.tables.get(&table.descriptor.oid);
    matches!(state, Some(TableState::Ready(lsn)) if at.commit_lsn >= *lsn)
}

fn is_same(left: &Placement, right: &Placement) -> bool {
    use Placement::{Hash, Home, Range, Reference};
    match (left, right) {
        (Home(left), Home(right)) => left == right,
        (Reference(left), Reference(right)) => left.first() == right.first(),
        (Hash { key, map }, Hash { key: other_key, map: other }) => {
            key == other_key && map == other
        }
        (Range { key, map }, Range { key: other_key, map: other }) => {
            key == other_key && map == other
        }
        _ => false,
    }
}

impl Batch {
    pub fn push(&mut self, relation: &Arc<Relation>, change: Change, n_bytes: usize) {
        let entry = self.chunk.entry(relation.id).or_insert_with(|| (relation.clone(), Vec::new()));
        entry.1.push(change);
        for (n_changes, bytes) in [&mut self.buffered, &mut self.total] {
            (*n_changes, *bytes) = (*n_changes + 1, *bytes + n_bytes);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.total.0 == 0
    }

    pub fn must_write(&self) -> bool {
        self.buffered.0 >= CHUNK_CHANGES || self.buffered.1 >= CHUNK_BYTES
    }

    /// True if the batch should take no other transaction. Most batches are thus one chunk.
    pub fn is_full(&self) -> bool {
        self.total.0 >= CHUNK_CHANGES / 2 || self.total.1 >= CHUNK_BYTES / 2
    }

    pub fn must_commit(&self) -> bool {
        self.carried_bytes >= CARRIED_BYTES_MAX
    }

    /// True if buffered changes have another description of this relation or of its local table.
    pub fn conflicts_with(&self, new: &Relation) -> bool {
        self.chunk.values().any(|(old, _)| {
            **old != *new && (old.id == new.id || old.schema == new.schema && old.name == new.name)
        })
    }

    /// Writes the buffered changes. Without foreign keys and triggers, tables need no order.
    pub async fn write(
        &mut self,
        session: &mut Session,
        subscription: &Subscription,
        place: &mut Place,
    ) -> Result<(), PgError> {
        self.buffered = (0, 0);
        for (relation, mut changes) in std::mem::take(&mut self.chunk).into_values() {
            place.table = Some(format!("{}.{}", relation.schema, relation.name));
            session.begin_statement(&Arc::from("apply the changes of a subscription"));
            session.look_at_catalog();
            let table = require_table(&session.catalog(), &relation)?;
            changes.retain(|it| applies(subscription, &table, it.0));
            if changes.is_empty() {
                continue;
            }
            let descriptor = &table.descriptor;
            share_table(session, descriptor, RowChange::Any, false).await?;
            let first = self.placements.entry(descriptor.oid);
            if !is_same(
                first.or_insert_with(|| descriptor.placement.clone()),
                &descriptor.placement,
            ) {
                return Err(PgError::schema_changed("The table has moved."));
            }
            let committed = Committed::new(&subscription.progress.partial, descriptor);
            let outer = session.act_as_owner(table.owner);
            let target = Target::new(session, table.clone(), &relation)?;
            self.write_table(session, (&target, &relation), &committed, &changes).await?;
            session.stop_acting(outer);
        }
        place.table = None;
        Ok(())
    }

    async fn write_table(
        &mut self,
        session: &mut Session,
        (target, relation): (&Target, &Relation),
        committed: &Committed<'_>,
        mut changes: &[Change],
    ) -> Result<(), PgError> {
        let only_inserts = changes.iter().all(|it| it.1.is_insert);
        let identity = (!only_inserts).then(|| Identity::new(target, relation)).transpose()?;
        let (mut n_taken, mut n_retries) = (changes.len(), 0);
        while !changes.is_empty() {
            let part = &changes[..n_taken.min(changes.len())];
            let (olds, wanted) = identities(target, identity.as_ref(), part)?;
            let mut found = match &identity {
                Some(identity) => identity.find(session, &wanted).await?,
                None => Vec::new(),
            };
            let run = |found: &[_]| {
                let mut effect = NetEffect::new(target, identity.as_ref(), committed, found)?;
                for (change, old) in part.iter().zip(&olds) {
                    if !effect.apply(change, old.as_ref())? {
                        return Ok(None);
                    }
                }
                Ok::<_, PgError>(Some(effect))
            };
            let mut effect = run(&found)?;
            if effect.is_none() {
                let n_bytes: usize = found.iter().map(|it| apart::whole_len(&it.value)).sum();
                if n_bytes > CHUNK_BYTES && part.len() > 1 {
                    n_taken = part.len() / 2;
                    continue;
                }
                read_values(session, target, &mut found).await?;
                effect = run(&found)?;
            }
            let mut effect = effect.ok_or_else(|| PgError::internal("a row lacks its values"))?;
            let carried = std::mem::take(&mut effect.carried);
            let (mut writes, new_rows) = effect.into_writes();
            fill_defaults(session, target, &mut writes.inserts, &new_rows).await?;
            if !write_rows(session, &target.table, writes).await? {
                n_retries += 1;
                if n_retries > RETRIES_MAX {
                    return Err(concurrent_update());
                }
                continue;
            }
            if !carried.is_empty() {
                session.ensure_transaction().note_rekey(target.descriptor().oid);
            }
            for (_, values) in &carried {
                let sizes =
                    values.iter().map(|it| row::estimated_size(std::slice::from_ref(&it.1)));
                self.carried_bytes += CARRIED_ROW_BYTES + sizes.sum::<usize>();
            }
            self.carried.extend(carried);
            changes = &changes[part.len()..];
        }
        Ok(())
    }

    /// Commits the batch, which has all changes before `end`, and leaves it empty.
    pub async fn commit(
        &mut self,
        session: &mut Session,
        ledger: &mut Ledger,
        place: &mut Place,
        end: Position,
    ) -> Result<(), PgError> {
        self.write(session, &ledger.stored, place).await?;
        let Batch { placements, mut carried, .. } = std::mem::take(self);
        let shards = session.transaction.as_ref().map(|it| it.written_shards()).unwrap_or_default();
        let (stored, mut changed) = (&mut ledger.stored.placements, Changed::Progress);
        let is_stored =
            placements.iter().all(|(oid, new)| stored.get(oid).is_some_and(|it| is_same(it, new)));
        // One shard cannot commit partly.
        if shards.len() > 1 && !is_stored {
            if stored.len() > PLACEMENTS_KEPT {
                stored.clear();
            }
            stored.extend(placements);
            changed = Changed::ProgressAndPlacements;
        }
        carried.sort_by_key(|it| it.0);
        ledger.commit(session, Intent::Batch { end, shards, carried }, changed).await
    }
}

/// Returns the identity that each update and delete names, and the rows to look up.
fn identities(
    target: &Target,
    identity: Option<&Identity<'_>>,
    changes: &[Change],
) -> Result<(Vec<Option<Bytes>>, Wanted), PgError> {
    let (mut olds, mut wanted) = (Vec::with_capacity(changes.len()), Wanted::new());
    for (_, change) in changes {
        let sent = change.old.as_ref().or(change.new.as_ref()).filter(|_| !change.is_insert);
        let Some((identity, sent)) = identity.zip(sent) else {
            olds.push(None);
            continue;
        };
        let row = target.row(sent, |at| identity.columns.contains(&at))?;
        let old = identity.of(&row)?;
        wanted.entry(old.clone()).or_insert_with(|| (identity.shard_of(&row), 0)).1 += 1;
        olds.push(Some(old));
    }
    Ok((olds, wanted))
}

/// Sets the unpublished columns of the rows at these places.
async fn fill_defaults(
    session: &mut Session,
    target: &Target,
    rows: &mut [Row],
    places: &[usize],
) -> Result<(), PgError> {
    for position in target.unpublished.iter().filter(|_| !places.is_empty()) {
        let (default, eval) = ([target.table.default_of(*position)], session.eval_context());
        let each = std::iter::repeat_n(&default[..], places.len());
        let mut maker = RowMaker::new(&session.functions, each).await?;
        for place in places {
            rows[*place][*position] = match needs_session(&default[0]) {
                true => evaluate(session, &default[0], &[], &[], &eval).await?,
                false => maker.row(&default, &[], &[], &eval)?.swap_remove(0),
            };
        }
    }
    Ok(())
}
