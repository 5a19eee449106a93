//! Opens a transaction's snapshot on each shard when it is first needed, in the state that the shard
//! had when the transaction began (docs/adr/0051).

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use cortex_shard_api::{
    LogIndex, ShardError, ShardId, SnapshotId,
    client::{RequestContext, ShardClient},
    isolation::{CopyVersion, RECENT_KEPT_FOR, RecentSnapshot, RecentState},
    rekeys::Ticket,
};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, oneshot},
    time::{Instant, sleep, timeout},
};

use crate::{Shards, snapshot_reads::SnapshotShard};

/// Clocks are assumed to run at the same rate within one part in this many.
const DRIFT_PARTS: u32 = 2000;

/// A transaction opens its remaining snapshots at an age in this range, before the shards forget
/// the states or the drift exceeds a quarter of its first statement.
const AGE_MIN: Duration = Duration::from_millis(100);
const AGE_MAX: Duration = Duration::from_secs(1);

/// Requests for one snapshot, while each arrives too late to identify the state.
const ATTEMPTS_MAX: usize = 16;

/// The fastest of fewer round trips says too little about the distance of a shard.
const SAMPLES_MIN: u32 = 4;

const COPIES_AVOIDED_FOR: Duration = Duration::from_secs(600);

/// After a transaction has met a rekey, later ones open all snapshots in a pause for this long.
const REKEYS_AVOIDED_FOR: Duration = Duration::from_secs(60);

/// What a gateway knows about the recent states that its shards keep.
#[derive(Debug, Default)]
pub struct RecentStates(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The revision of the members, for which the other fields hold.
    revision: u64,
    /// The time at which all shards were last asked.
    asked: Option<Instant>,
    /// The fastest round trip to each shard, and the number of samples.
    distances: BTreeMap<ShardId, (Duration, u32)>,
    /// The last time that a copy and its primary copy have shown a transaction different rows.
    copies_differed: Option<Instant>,
    /// The last rekey that a transaction has met, with the time.
    rekey: Option<(Ticket, Instant)>,
}

impl RecentStates {
    /// False if a transaction must open all snapshots, which makes the shards keep their states.
    pub fn are_kept(&self, revision: u64) -> bool {
        let known = self.0.lock();
        known.revision == revision
            && known.asked.is_some_and(|it| it.elapsed() < RECENT_KEPT_FOR / 2)
    }

    pub fn note_asked(&self, revision: u64) {
        let mut known = self.0.lock();
        if known.revision != revision {
            *known = Known { revision, rekey: known.rekey, ..Known::default() };
        }
        known.asked = Some(Instant::now());
    }

    /// Makes the next transaction open all snapshots.
    pub fn distrust(&self) {
        self.0.lock().asked = None;
    }

    /// Returns the rekey that has recently failed a transaction.
    pub fn met_rekey(&self) -> Option<Ticket> {
        self.0.lock().rekey.filter(|it| it.1.elapsed() < REKEYS_AVOIDED_FOR).map(|it| it.0)
    }

    /// True while transactions read only primary copies, because a reference table changes often.
    fn avoids_copies(&self) -> bool {
        self.0.lock().copies_differed.is_some_and(|it| it.elapsed() < COPIES_AVOIDED_FOR)
    }

    /// Adds a sample, and returns the time that any round trip to the shard takes.
    fn distance(&self, shard: ShardId, sample: Duration) -> Duration {
        let mut known = self.0.lock();
        let (fastest, n_samples) = known.distances.entry(shard).or_insert((sample, 0));
        (*fastest, *n_samples) = (sample.min(*fastest), n_samples.saturating_add(1));
        if *n_samples < SAMPLES_MIN { Duration::ZERO } else { *fastest }
    }
}

/// The snapshots of one transaction.
#[derive(Debug)]
pub struct LateSnapshots {
    states: Arc<RecentStates>,
    context: RequestContext,
    begun: Instant,
    /// The end of the first statement. No commit that begins later may be visible.
    settled: OnceLock<Instant>,
    shards: BTreeMap<ShardId, Slot>,
    copies: Mutex<CopyUse>,
    rekeys: Mutex<UsedRekeys>,
    /// Ends the task of `open_later` when it is dropped.
    _is_alive: oneshot::Sender<()>,
}

#[derive(Debug)]
struct Slot {
    client: Arc<dyn ShardClient>,
    opened: OnceCell<RecentSnapshot>,
}

/// Reference tables must show one version, so a transaction reads at most one other copy.
#[derive(Debug, Default)]
struct CopyUse {
    /// The shard of that copy, and the shards of the primary copies that it has replaced.
    read: Option<(ShardId, Vec<ShardId>)>,
    /// The shards on which statements may have used reference tables.
    used: Vec<ShardId>,
    /// The first shard of any request.
    first: Option<ShardId>,
}

/// The rekeys that the used snapshots show. Only a second shard can contradict the first.
#[derive(Debug, Default)]
struct UsedRekeys {
    first: Option<ShardId>,
    has_several: bool,
    newest: Option<Ticket>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.opened.get().inspect(|it| self.client.close_snapshot(it.id));
    }
}

fn version_of(snapshot: &RecentSnapshot, source: ShardId) -> CopyVersion {
    let found = snapshot.copies.iter().find(|it| it.0 == source);
    found.map_or(CopyVersion { first: LogIndex(0), last: LogIndex(0) }, |it| it.1)
}

impl LateSnapshots {
    /// Returns the snapshots as of now, and clients that read them. It sends no request.
    pub fn begin(
        shards: &Shards,
        states: Arc<RecentStates>,
        context: RequestContext,
    ) -> (Arc<LateSnapshots>, Shards) {
        let (all, (is_alive, ended)) = (shards.all(), oneshot::channel());
        let data = all.iter().filter(|it| *it.0 != ShardId::META);
        let slots =
            data.map(|(id, it)| (*id, Slot { client: it.clone(), opened: OnceCell::new() }));
        let late = Arc::new(LateSnapshots {
            states,
            context,
            begun: Instant::now(),
            settled: OnceLock::new(),
            shards: slots.collect(),
            copies: Mutex::default(),
            rekeys: Mutex::default(),
            _is_alive: is_alive,
        });
        tokio::spawn(open_later(Arc::downgrade(&late), ended));
        let clients = late.shards.values().map(|it| SnapshotShard::late(&it.client, &late));
        let clients = shards.reached_by(clients.chain(all.get(&ShardId::META).cloned()));
        (late, clients)
    }

    /// Opens all snapshots. It waits only briefly for a shard that does not answer, and a statement
    /// that needs such a shard reports its error.
    pub async fn open_all(&self) {
        let opened = join_all(self.shards.keys().map(|shard| self.open(*shard)));
        let _ = timeout(AGE_MAX, opened).await;
    }

    pub fn is_settled(&self) -> bool {
        self.settled.get().is_some()
    }

    /// Called before the first statement returns.
    pub async fn settle(&self) {
        if !self.is_settled() && !self.shards.values().any(|it| it.opened.initialized()) {
            // Later requests need some time between `begun` and `settled` to aim at.
            sleep(Duration::from_millis(1)).await;
        }
        self.settled.get_or_init(Instant::now);
    }

    pub(crate) fn known_id(&self, shard: ShardId) -> Option<SnapshotId> {
        Some(self.shards.get(&shard)?.opened.get()?.id)
    }

    /// Returns a shard's snapshot for a request, which may use reference tables.
    pub async fn id_on(
        &self,
        shard: ShardId,
        uses_references: bool,
    ) -> Result<SnapshotId, ShardError> {
        let copy = {
            let mut copies = self.copies.lock();
            copies.first.get_or_insert(shard);
            if uses_references && !copies.used.contains(&shard) {
                copies.used.push(shard);
            }
            copies
                .read
                .as_ref()
                .filter(|it| uses_references && it.1.contains(&shard))
                .map(|it| it.0)
        };
        let opened = self.open(shard).await?;
        if let Some(copy) = copy
            && !version_of(self.open(copy).await?, shard).is_same(version_of(opened, shard))
        {
            self.states.0.lock().copies_differed = Some(Instant::now());
            let reason = "a concurrent change of a reference table".to_owned();
            return Err(ShardError::Conflict { reason });
        }
        self.check_rekeys(shard, opened)?;
        Ok(opened.id)
    }

    fn check_rekeys(&self, shard: ShardId, opened: &RecentSnapshot) -> Result<(), ShardError> {
        let mut used = self.rekeys.lock();
        used.has_several |= *used.first.get_or_insert(shard) != shard;
        used.newest = used.newest.max(opened.rekey);
        match used.newest.zip(self.context.rekey_check) {
            Some((ticket, check)) if used.has_several && ticket >= check.horizon => {
                self.states.0.lock().rekey = Some((ticket, Instant::now()));
                Err(ShardError::Rekeyed { ticket })
            }
            _ => Ok(()),
        }
    }

    /// Returns the shard whose copies the transaction has read, or else the first one that it used.
    pub fn nearest(&self) -> Option<ShardId> {
        let copies = self.copies.lock();
        copies.read.as_ref().map(|it| it.0).or(copies.first)
    }

    /// True if the transaction may read the copies on a shard instead of the primary copies on
    /// `source`. They must have the changes up to `required`.
    pub async fn take_copy(&self, copy: ShardId, source: ShardId, required: LogIndex) -> bool {
        let may_take = |copies: &CopyUse| match &copies.read {
            Some((read, sources)) if sources.contains(&source) => Some(*read == copy),
            Some((read, _)) if *read != copy => Some(false),
            _ => copies.used.contains(&source).then_some(false),
        };
        if let Some(may) = may_take(&self.copies.lock()) {
            return may;
        }
        if self.states.avoids_copies()
            || !self.open(copy).await.is_ok_and(|it| version_of(it, source).last >= required)
        {
            return false;
        }
        let mut copies = self.copies.lock();
        may_take(&copies).unwrap_or_else(|| {
            copies.read.get_or_insert((copy, Vec::new())).1.push(source);
            true
        })
    }

    async fn open(&self, shard: ShardId) -> Result<&RecentSnapshot, ShardError> {
        let slot = self.shards.get(&shard).ok_or(ShardError::TransactionLost { shard })?;
        slot.opened.get_or_try_init(|| Box::pin(self.request(&*slot.client))).await
    }

    /// The request's delay only makes the state newer, so it has all commits from before `begun`.
    async fn request(&self, client: &dyn ShardClient) -> Result<RecentSnapshot, ShardError> {
        let shard = client.id();
        for _ in 0..ATTEMPTS_MAX {
            let sent = Instant::now();
            let age = sent - self.begun;
            let state = RecentState::Aged(age - age / DRIFT_PARTS);
            let opened = client.open_recent(&self.context, state).await?;
            // A commit that the first statement's answer has caused must travel to the shard too.
            let lag = opened.age + self.states.distance(shard, sent.elapsed());
            if self.settled.get().is_none_or(|settled| settled.elapsed() <= lag) {
                return Ok(opened);
            }
            client.close_snapshot(opened.id);
        }
        self.states.distrust();
        let reason = format!("changes on shard {shard} since the transaction began");
        Err(ShardError::Conflict { reason })
    }
}

/// Opens the remaining snapshots of a long transaction.
async fn open_later(late: Weak<LateSnapshots>, ended: oneshot::Receiver<()>) {
    if timeout(AGE_MIN, ended).await.is_ok() {
        return;
    }
    let window = late.upgrade().and_then(|it| Some(*it.settled.get()? - it.begun));
    let age = window.map_or(AGE_MAX, |it| (it * (DRIFT_PARTS / 4)).clamp(AGE_MIN, AGE_MAX));
    sleep(age - AGE_MIN).await;
    let Some(late) = late.upgrade() else { return };
    let mut opened = FuturesUnordered::from_iter(late.shards.keys().map(|it| late.open(*it)));
    // A shard that does not answer must not keep the other snapshots open after the transaction.
    while Arc::strong_count(&late) > 1 && !matches!(timeout(AGE_MIN, opened.next()).await, Ok(None))
    {
    }
}
