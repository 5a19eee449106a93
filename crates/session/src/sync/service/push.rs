//! Answers a push: groups the edits into transactions, retries them, and rejects those that fail.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use cortex_cluster::clock::now_micros;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::ShardId;
use cortex_sync::protocol::{Conflict, Edit, ITEMS_MAX, PushRequest, PushResponse, kind};

use super::{
    Caller,
    cascade::{self, Deleted, Unseen},
    edit::Target,
    invalid,
    ledger::{Fate, Intent, Ledger},
    offer::Offer,
    window::Window,
};
use crate::sync::connection::Connection;

/// Small transactions of a device commit together up to this many edits. More would hold their
/// locks for too long.
const GROUP_EDITS: usize = 200;

/// Attempts of one transaction before the device has to send it again.
const ATTEMPTS_MAX: u32 = 8;

/// Each edit of a rejected transaction repeats the message, which can contain a value.
const MESSAGE_CHARS_MAX: usize = 500;

const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// True if the cause is in the edit or the role's privileges, so that a retry would fail again.
fn is_rejection(error: &PgError) -> bool {
    let transient = ["08", "25", "40", "53", "55006", "55P03", "57", "58", "CX", "XX"];
    // A trigger can raise any code, but its error would not pass.
    let is_raised = error.context.as_ref().is_some_and(|it| it.contains(" at RAISE"));
    is_raised || !error.is_stale && !transient.iter().any(|it| error.code.0.starts_with(it))
}

fn check(request: &PushRequest) -> Result<(), PgError> {
    let PushRequest { edits, layouts, .. } = request;
    let is_whole = |edit: &Edit| {
        layouts.get(edit.layout).is_some_and(|it| it.key.len() == edit.key.len())
            && (edit.old.is_some() || edit.new.is_some())
    };
    if !(1..=ITEMS_MAX).contains(&edits.len()) || layouts.len() > ITEMS_MAX {
        Err(invalid(format_args!("it must have 1 to {ITEMS_MAX} edits")))
    } else if edits[0].id <= 0 || !edits.is_sorted_by(|left, right| left.id < right.id) {
        Err(invalid("the IDs of its edits must be positive and ascend"))
    } else if let Some(edit) = edits.iter().find(|it| !is_whole(it)) {
        Err(invalid(format_args!("edit {} lacks its layout, its key or its values", edit.id)))
    } else {
        Ok(())
    }
}

pub(super) async fn answer(
    caller: &Caller,
    request: &PushRequest,
) -> Result<PushResponse, PgError> {
    check(request)?;
    let (Caller { gateway, database, role }, received_micros) = (caller, now_micros());
    gateway.store.refresh().await?;
    Offer::of(caller, &request.publications)?;
    let mut own = Connection::own(gateway, *database)?;
    let mut role = Connection::of_role(gateway, *database, *role)?;
    let response = async {
        let mut ledger = Ledger::open(caller, &request.device, &mut own).await?;
        ledger.settle().await?;
        let window = Window::existing(caller).await;
        let mut push = Push { caller, request, received_micros, window, role: &mut role, ledger };
        push.apply_all().await?;
        let ids = [request.edits[0].id, request.edits[request.edits.len() - 1].id];
        Ok(PushResponse { conflicts: push.ledger.conflicts(request.stream, ids).await? })
    };
    let response = response.await;
    role.close().await;
    own.close().await;
    response
}

struct Push<'p> {
    caller: &'p Caller,
    request: &'p PushRequest,
    received_micros: i64,
    window: Option<Arc<Window>>,
    role: &'p mut Connection,
    ledger: Ledger<'p>,
}

impl Push<'_> {
    async fn apply_all(&mut self) -> Result<(), PgError> {
        let (mut rest, mut is_single, mut n_attempts) = (&self.request.edits[..], false, 0);
        while !rest.is_empty() {
            let mut ends =
                rest.chunk_by(|a, b| a.transaction == b.transaction).scan(0, |end, it| {
                    *end += it.len();
                    Some(*end)
                });
            let first = ends.next().unwrap_or(rest.len());
            let end =
                ends.take_while(|it| !is_single && *it <= GROUP_EDITS).last().unwrap_or(first);
            let (edits, offer) =
                (&rest[..end], Offer::of(self.caller, &self.request.publications)?);
            let Some(error) = self.attempt(&offer, edits).await? else {
                (rest, n_attempts) = (&rest[end..], 0);
                continue;
            };
            self.role.command("ROLLBACK").await?;
            (is_single, n_attempts) = (true, n_attempts + 1);
            // Another writer can insert a key or change the table between two statements.
            let may_pass = error.code == SqlState::UNIQUE_VIOLATION && n_attempts == 1
                || self.caller.gateway.store.refresh().await?.version != offer.catalog.version;
            if is_rejection(&error) && end == first && !may_pass {
                self.reject(edits, &error).await?;
                (rest, n_attempts) = (&rest[end..], 0);
            } else if n_attempts == ATTEMPTS_MAX || error.code == SqlState::LOCK_NOT_AVAILABLE {
                return Err(error);
            } else if !is_rejection(&error) {
                let pause = RETRY_PAUSE * 2_u32.pow(n_attempts);
                tokio::time::sleep(pause.mul_f32(rand::random())).await;
            }
        }
        Ok(())
    }

    /// Returns the error of the role's transaction. Fails if the ledger cannot be written.
    async fn attempt(&mut self, offer: &Offer, edits: &[Edit]) -> Result<Option<PgError>, PgError> {
        if edits.iter().all(|it| self.ledger.fate(self.request.stream, it.id) == Fate::Finished) {
            return Ok(None);
        }
        match self.write(offer, edits).await {
            Ok(intent) => self.ledger.commit(self.role, intent).await,
            Err(error) => Ok(Some(error)),
        }
    }

    /// Writes the edits in a new transaction, and notes the shards that each has written.
    async fn write(&mut self, offer: &Offer, edits: &[Edit]) -> Result<Intent, PgError> {
        let PushRequest { layouts, stream, sent_micros, .. } = self.request;
        let mut intent = Intent { stream: *stream, ..Intent::default() };
        let (mut targets, mut shards_of_rows) = (HashMap::new(), HashMap::new());
        let mut deleted = Vec::new();
        self.role.command("BEGIN").await?;
        for edit in edits {
            let (layout, mut shards) = (&layouts[edit.layout], BTreeSet::new());
            match self.ledger.fate(*stream, edit.id) {
                Fate::Finished => continue,
                Fate::InDoubt => intent.conflicts.push(layout.conflict(edit, kind::PARTIAL)),
                Fate::Open => {
                    let target = match targets.entry(edit.layout) {
                        Entry::Occupied(known) => known.into_mut(),
                        Entry::Vacant(free) => free.insert(Target::new(offer, layout)?),
                    };
                    // Only the age counts, so the device's clock may be wrong.
                    let age = sent_micros.saturating_sub(edit.edited_micros).max(0);
                    let edited_micros = self.received_micros.saturating_sub(age).max(1);
                    let before = self.write_counts();
                    intent.conflicts.extend(target.apply(self.role, edit, edited_micros).await?);
                    shards = self.written_since(&before);
                    if edit.new.is_none() && !shards.is_empty() {
                        let conflict = layout.conflict(edit, kind::OVERWROTE);
                        deleted.push(Deleted { row: (target.table, edit.key.clone()), conflict });
                    }
                    // An edit without effect has seen the earlier edits of its row.
                    let of_row: &mut BTreeSet<_> =
                        shards_of_rows.entry((layout.table, &edit.key)).or_default();
                    match shards.is_empty() {
                        true => shards.clone_from(of_row),
                        false => of_row.clone_from(&shards),
                    }
                }
            }
            intent.edits.insert(edit.id, shards);
        }
        if !deleted.is_empty() {
            let since = self.request.seen.as_deref().and_then(|it| offer.lsn(it));
            let unseen =
                self.window.as_deref().zip(since).map(|(window, since)| Unseen { window, since });
            let found = cascade::conflicts(self.caller, offer, self.role, unseen, &deleted);
            intent.conflicts.extend(Box::pin(found).await?);
        }
        let before = self.write_counts();
        self.role.command("SET CONSTRAINTS ALL IMMEDIATE").await?;
        // Any edit can have caused the writes of a deferred trigger.
        let deferred = self.written_since(&before);
        intent.edits.values_mut().for_each(|it| it.extend(&deferred));
        Ok(intent)
    }

    fn write_counts(&mut self) -> BTreeMap<ShardId, u64> {
        self.role.session.ensure_transaction().write_counts().clone()
    }

    fn written_since(&mut self, before: &BTreeMap<ShardId, u64>) -> BTreeSet<ShardId> {
        let now = self.write_counts().into_iter().filter(|it| it.0 != ShardId::TEMPORARY);
        now.filter(|(shard, n)| n > before.get(shard).unwrap_or(&0)).map(|it| it.0).collect()
    }

    async fn reject(&mut self, edits: &[Edit], error: &PgError) -> Result<(), PgError> {
        let mut intent = Intent { stream: self.request.stream, ..Intent::default() };
        let message = [Some(&error.message), error.detail.as_ref()].into_iter().flatten();
        let message: String =
            Vec::from_iter(message.cloned()).join(". ").chars().take(MESSAGE_CHARS_MAX).collect();
        for edit in edits {
            let kind = match self.ledger.fate(intent.stream, edit.id) {
                Fate::Finished => continue,
                Fate::InDoubt => kind::PARTIAL,
                Fate::Open => kind::REJECTED,
            };
            intent.edits.insert(edit.id, BTreeSet::new());
            intent.conflicts.push(Conflict {
                sqlstate: Some(error.code.0.to_owned()),
                message: Some(message.clone()),
                ..self.request.layouts[edit.layout].conflict(edit, kind)
            });
        }
        self.ledger.record(intent, &BTreeMap::new()).await
    }
}
