//! Simulates a move between two shards, with transactions, crashes, and lost and duplicated
//! requests at every step.
//!
//! A small coordinator moves half of the slots and moves them back, while clients read and write
//! with possibly stale maps. Each row must exist exactly once, on the shard that the map assigns,
//! and indexes and counts must agree with the rows. A seed replays a run's decisions. Threads and
//! timeouts are real, so their interleaving may differ.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{
    Datum, LogIndex, MoveId, Oid, ShardError, ShardId, SnapshotId, SqlType, StorageId,
    TableDescriptor, TxnId,
    client::{Access, RequestContext, Row, ScanRowsRequest, ShardClient, WriteOp},
    copies::CopyCursor,
    descriptor::{Fence, IndexColumn, IndexDescriptor, Placement, SLOTS, SlotMap},
    key,
    moves::{
        ApplyMoving, HoldRanges, MovePosition, MovingFrom, MovingRequest, MovingRows, TableRanges,
    },
    row,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{column, copies::Node, index, insert, scan_spec, table, write};
use crate::{
    Shard,
    large_values::{VALUE_BYTES_MIN, is_value_key},
    moves::Ranges,
    storage::{KeyRange, Keyspace},
    txn::snapshot::ReadView,
};

/// Runs of the normal test.
const SEEDS: std::ops::Range<u64> = 0..150;

/// Runs of the long one.
const NIGHTLY_SEEDS: std::ops::Range<u64> = 1000..4000;

/// What clients and the coordinator do in a run before everything is brought to its end.
const ROUNDS: usize = 160;

pub(super) const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
pub(super) const GROUP: Oid = Oid(7);
const TENANTS: i32 = 12;

/// Requests may wait for a hold; a client gives up soon.
const PATIENCE: Duration = Duration::from_millis(4);
const GRACE: Duration = Duration::from_millis(2);
const LIMIT: Duration = Duration::from_millis(200);

/// (tenant, id) → u
type Model = BTreeMap<(i32, i32), i32>;

/// Rows with their new values.
type Changes = Vec<((i32, i32), Option<i32>)>;

/// The owner of the moving slots, and the map's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Map {
    pub epoch: u64,
    pub owner: ShardId,
}

/// Tables `(tenant, id, u, text)` with a primary key and unique `u`s, and `(tenant, u)` without
/// any key. Only the keys of the second begin with the slot.
pub(super) fn tables(map: Map) -> [Arc<TableDescriptor>; 2] {
    let mut owner = vec![map.owner; usize::from(SLOTS)];
    owner[usize::from(SLOTS) / 2..].fill(SHARDS[0]);
    let slots = Arc::new(SlotMap { group: GROUP, epoch: map.epoch, owner });
    let placement = Placement::Hash { key: vec![0], map: slots };
    let int = |name| column(name, SqlType::Int4, true);
    let by = |column| IndexColumn { column: Some(column), descending: false, nulls_first: false };
    let unique = IndexDescriptor { columns: vec![by(0), by(2)], ..index(101, 2, true) };
    let keyed = TableDescriptor {
        columns: vec![int("tenant"), int("id"), int("u"), column("text", SqlType::Text, true)],
        omits_slot: true,
        primary_key: vec![0, 1],
        placement: placement.clone(),
        indexes: vec![unique, IndexDescriptor { omits_slot: true, ..index(102, 2, false) }],
        ..table(100)
    };
    let keyless = TableDescriptor {
        columns: vec![int("tenant"), int("u")],
        primary_key: vec![],
        primary_key_name: None,
        placement,
        indexes: vec![index(201, 1, false)],
        ..table(200)
    };
    [Arc::new(keyed), Arc::new(keyless)]
}

/// The slots that move, of both tables.
pub(super) fn ranges(map: Map) -> Vec<TableRanges> {
    let of = |table: Arc<TableDescriptor>| {
        let at = |slot| Bytes::copy_from_slice(&key::slot_prefix(table.storage, slot));
        let slot = cortex_shard_api::ids::Slot;
        TableRanges { ranges: vec![(at(slot(0)), at(slot(SLOTS / 2)))], table: table.clone() }
    };
    tables(map).into_iter().map(of).collect()
}

pub(super) fn keyed_row(tenant: i32, id: i32, u: i32) -> Row {
    let text = u.to_string().repeat(if u % 8 == 3 { VALUE_BYTES_MIN } else { 0 });
    vec![Datum::Int4(tenant), Datum::Int4(id), Datum::Int4(u), Datum::Text(text.into())]
}

fn own() -> RequestContext {
    RequestContext::default()
}

/// A client's transaction: on which shard it wrote what.
struct Open {
    id: TxnId,
    tenants: BTreeSet<i32>,
    mark: u32,
    writes: BTreeMap<ShardId, BTreeMap<(i32, i32), Option<i32>>>,
    /// Rows without a key that it adds.
    added: BTreeMap<ShardId, Vec<(i32, i32)>>,
}

/// What the coordinator remembers durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    Moving,
    Cutover,
    /// The map is published and the source must be cleaned, or the move is aborted and the target
    /// must be cleaned.
    Cleaning(ShardId),
}

struct World {
    rng: StdRng,
    nodes: [Node; 2],
    map: Map,
    older: Vec<Map>,
    committed: Model,
    /// Rows of the table without a key, including duplicates.
    bag: BTreeMap<(i32, i32), u32>,
    open: Vec<Open>,
    next_txn: u64,
    move_id: u32,
    phase: Phase,
    from: ShardId,
    snapshot: Option<SnapshotId>,
    /// Requests that may arrive once more, at any time.
    late: Vec<(ShardId, ApplyMoving)>,
    n_moved: usize,
}

type Done = Result<(), ShardError>;

impl World {
    fn new(seed: u64) -> World {
        World {
            rng: StdRng::seed_from_u64(seed),
            nodes: SHARDS.map(Node::new),
            map: Map { epoch: 1, owner: SHARDS[0] },
            older: Vec::new(),
            committed: Model::new(),
            bag: BTreeMap::new(),
            open: Vec::new(),
            next_txn: 1,
            move_id: 0,
            phase: Phase::Idle,
            from: SHARDS[0],
            snapshot: None,
            late: Vec::new(),
            n_moved: 0,
        }
    }

    fn shard(&self, id: ShardId) -> Arc<Shard> {
        self.nodes[id.0 as usize - 1].shard.clone()
    }

    fn chance(&mut self, one_in: u32) -> bool {
        self.rng.random_range(0..one_in) == 0
    }

    /// The newest map, or what a gateway may still have.
    fn some_map(&mut self) -> Map {
        if self.chance(4) && !self.older.is_empty() {
            self.older[self.rng.random_range(0..self.older.len())]
        } else {
            self.map
        }
    }

    /// Simulates a power loss and a restart.
    fn crash(&mut self, id: ShardId) {
        let node = &mut self.nodes[id.0 as usize - 1];
        node.disk.heal();
        node.crash(&mut self.rng);
        if id == self.from {
            self.snapshot = None;
        }
        for open in &mut self.open {
            open.writes.remove(&id);
            open.added.remove(&id);
        }
    }

    /// A transaction's own view of a row.
    fn seen(&self, txn: &Open, at: (i32, i32)) -> Option<i32> {
        let written = txn.writes.values().find_map(|writes| writes.get(&at));
        written.copied().unwrap_or_else(|| self.committed.get(&at).copied())
    }

    async fn begin(&mut self) {
        let used: BTreeSet<i32> =
            self.open.iter().flat_map(|open| open.tenants.iter().copied()).collect();
        let mut tenants = BTreeSet::new();
        for _ in 0..2 {
            let tenant = self.rng.random_range(0..TENANTS);
            if !used.contains(&tenant) {
                tenants.insert(tenant);
            }
        }
        if tenants.is_empty() {
            return;
        }
        let id = TxnId(self.next_txn);
        self.next_txn += 1;
        let (writes, added) = (BTreeMap::new(), BTreeMap::new());
        self.open.push(Open { id, tenants, mark: 0, writes, added });
    }

    /// One statement of an open transaction; one that fails ends it.
    async fn work(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let mut txn = self.open.swap_remove(self.rng.random_range(0..self.open.len()));
        if self.statement(&mut txn).await.is_ok() {
            self.open.push(txn);
        } else {
            self.roll_back(&txn).await;
        }
    }

    async fn roll_back(&mut self, txn: &Open) {
        for id in SHARDS {
            self.shard(id).rollback(txn.id).await.expect("a rollback");
        }
    }

    async fn statement(&mut self, txn: &mut Open) -> Done {
        let tenants: Vec<i32> = txn.tenants.iter().copied().collect();
        let tenant = tenants[self.rng.random_range(0..tenants.len())];
        let mut map = self.some_map();
        let plan: Changes = match self.rng.random_range(0..10) {
            // Two rows exchange their unique values.
            0..3 => {
                let mut of_tenant: Vec<_> = (0..8)
                    .filter_map(|id| Some(((tenant, id), self.seen(txn, (tenant, id))?)))
                    .collect();
                let Some(((a, u), (b, v))) = of_tenant.pop().zip(of_tenant.pop()) else {
                    return Ok(());
                };
                vec![(a, None), (b, None), (a, Some(v)), (b, Some(u))]
            }
            // Many at once.
            3 => {
                let from = self.rng.random_range(100..400);
                let n = self.rng.random_range(20..250);
                let new = (from..from + n).filter(|id| self.seen(txn, (tenant, *id)).is_none());
                new.map(|id| ((tenant, id), Some(id))).collect()
            }
            4 => {
                let gone = (100..400).filter(|id| self.seen(txn, (tenant, *id)).is_some());
                gone.take(40).map(|id| ((tenant, id), None)).collect()
            }
            // As two rows, but so many that their transaction is read in parts.
            6 => {
                let all = (100..400).filter_map(|id| Some((id, self.seen(txn, (tenant, id))?)));
                let all: Vec<(i32, i32)> = all.collect();
                if all.len() < 80 {
                    return Ok(());
                }
                let pairs = || all[..40].iter().zip(all[all.len() - 40..].iter().rev());
                let gone = pairs().flat_map(|(low, high)| [low.0, high.0]);
                let new = pairs().flat_map(|(low, high)| [(low.0, high.1), (high.0, low.1)]);
                let new = new.map(|(id, u)| ((tenant, id), Some(u)));
                gone.map(|id| ((tenant, id), None)).chain(new).collect()
            }
            5 => return self.add_keyless(txn, tenant, map).await,
            _ => {
                let at = (tenant, self.rng.random_range(0..8));
                let u = self.rng.random_range(1000..1_000_000);
                match self.seen(txn, at) {
                    Some(_) if self.rng.random() => vec![(at, None)],
                    Some(_) => vec![(at, None), (at, Some(u))],
                    None => vec![(at, Some(u))],
                }
            }
        };
        // Deletions one by one, many new rows at once.
        let n_gone = plan.iter().take_while(|(_, u)| u.is_none()).count();
        let is_load = plan.len() - n_gone > 8;
        let (gone, new) = plan.split_at(if is_load { n_gone } else { plan.len() });
        let mut steps: Vec<Changes> = gone.iter().map(|step| vec![*step]).collect();
        steps.extend((!new.is_empty()).then(|| new.to_vec()));
        for step in steps {
            txn.mark += 1;
            loop {
                let [t, _] = tables(map);
                let owner = key::shard_of_row(&t, &keyed_row(tenant, 0, 0));
                let op = match &step[..] {
                    [((tenant, id), None)] => {
                        let key =
                            key::row_key(&t, &keyed_row(*tenant, *id, 0), None).expect("a key");
                        WriteOp::DeleteByKey { key, predicate: None, parameters: Arc::from([]) }
                    }
                    rows => insert(
                        rows.iter()
                            .map(|((t, id), u)| keyed_row(*t, *id, u.unwrap_or(0)))
                            .collect(),
                    ),
                };
                // What it wrote before the rows moved cannot be committed any more, and is not seen here.
                let elsewhere = txn.writes.iter().filter(|(shard, _)| **shard != owner);
                if elsewhere.flat_map(|(_, writes)| writes.keys()).any(|at| at.0 == tenant) {
                    let shard = owner;
                    return Err(ShardError::TransactionLost { shard });
                }
                match self.write(txn, owner, &t, op).await {
                    Ok(affected) => {
                        assert_eq!(affected, step.len() as u64, "{step:?} under {map:?}");
                        txn.writes.entry(owner).or_default().extend(step.iter().copied());
                        break;
                    }
                    // The gateway's answer to a map that is too old.
                    Err(ShardError::StaleEpoch { .. }) if map != self.map => map = self.map,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    async fn add_keyless(&mut self, txn: &mut Open, tenant: i32, map: Map) -> Done {
        txn.mark += 1;
        let [_, t] = tables(map);
        let added = (tenant, self.rng.random_range(0..5));
        let row = vec![Datum::Int4(added.0), Datum::Int4(added.1)];
        let owner = key::shard_of_row(&t, &row);
        self.write(txn, owner, &t, insert(vec![row])).await?;
        txn.added.entry(owner).or_default().push(added);
        Ok(())
    }

    async fn write(
        &mut self,
        txn: &Open,
        owner: ShardId,
        t: &Arc<TableDescriptor>,
        op: WriteOp,
    ) -> Result<u64, ShardError> {
        let context = RequestContext { txn: Some(txn.id), mark: txn.mark, ..own() };
        let shard = self.shard(owner);
        match tokio::time::timeout(PATIENCE, write(&shard, context, t, op)).await {
            Ok(done) => done,
            Err(_) => Err(ShardError::LockNotAvailable { message: "patience".to_owned() }),
        }
    }

    async fn commit(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let txn = self.open.swap_remove(self.rng.random_range(0..self.open.len()));
        for id in SHARDS {
            let writes = txn.writes.get(&id).cloned().unwrap_or_default();
            let added = txn.added.get(&id).cloned().unwrap_or_default();
            let shard = self.shard(id);
            let n_before = count(&shard, &added);
            if self.chance(8) {
                self.nodes[id.0 as usize - 1].disk.crash_after(self.rng.random_range(0..6));
            }
            let is_committed = match shard.commit(txn.id).await {
                Ok(_) => true,
                Err(
                    ShardError::OutcomeUnknown { .. }
                    | ShardError::Io { .. }
                    | ShardError::Poisoned { .. },
                ) => {
                    self.crash(id);
                    self.has_committed(id, &writes, &added, n_before)
                }
                Err(_) => false,
            };
            self.nodes[id.0 as usize - 1].disk.heal();
            if self.shard(id).core.poison.get().is_some() {
                self.crash(id);
            }
            if is_committed {
                for (at, u) in writes {
                    match u {
                        Some(u) => self.committed.insert(at, u),
                        None => self.committed.remove(&at),
                    };
                }
                for row in added {
                    *self.bag.entry(row).or_insert(0) += 1;
                }
            }
        }
    }

    /// Returns whether the writes survived a crash. They are the only evidence of the transaction.
    fn has_committed(
        &self,
        id: ShardId,
        writes: &BTreeMap<(i32, i32), Option<i32>>,
        added: &[(i32, i32)],
        n_before: usize,
    ) -> bool {
        let stored = stored_rows(&self.shard(id));
        let is_new = |(at, u): (&(i32, i32), &Option<i32>)| {
            self.committed.get(at) != u.as_ref() && stored.get(at) == u.as_ref()
        };
        writes.iter().any(is_new) || count(&self.shard(id), added) > n_before
    }

    /// A tenant's rows as a gateway with the newest map sees them.
    async fn look(&mut self) {
        let tenant = self.rng.random_range(0..TENANTS);
        let map = self.some_map();
        for map in [map, self.map] {
            let [t, _] = tables(map);
            let owner = key::shard_of_row(&t, &keyed_row(tenant, 0, 0));
            let spec = scan_spec(&t, Access::Full);
            let request = ScanRowsRequest { context: own(), spec, reverse: false };
            match self.shard(owner).scan_rows(request).await {
                Ok(found) => {
                    let found: Model = found.iter().map(|row| decode(&t, &row.value)).collect();
                    let is_here =
                        |at: &(i32, i32)| key::shard_of_row(&t, &keyed_row(at.0, 0, 0)) == owner;
                    let expected = self.committed.iter().filter(|(at, _)| is_here(at));
                    let expected: Model = expected.map(|(at, u)| (*at, *u)).collect();
                    if found.len() < cortex_shard_api::client::SCAN_ROWS_MAX {
                        assert_eq!(found, expected, "rows of {owner} under {map:?}");
                    }
                    return;
                }
                Err(ShardError::StaleEpoch { .. })
                    // Between the fences and the new map, no read succeeds.
                    if map != self.map || self.phase == Phase::Cutover => {}
                Err(error) => panic!("reading on {owner} under {map:?}: {error}"),
            }
        }
    }

    fn target(&self) -> ShardId {
        if self.from == SHARDS[0] { SHARDS[1] } else { SHARDS[0] }
    }

    /// The answer of a request may get lost, and the coordinator with it.
    fn lose(&mut self) -> Done {
        if self.chance(12) {
            let reason = "the coordinator is gone".to_owned();
            return Err(ShardError::Unavailable { shard: self.from, reason });
        }
        Ok(())
    }

    /// One step of the coordinator. What it remembers is `phase`, the map, and what the target says.
    async fn advance(&mut self) -> Done {
        match self.phase {
            Phase::Idle => {
                self.move_id += 1;
                self.from = self.map.owner;
                self.snapshot = None;
                self.phase = Phase::Moving;
                Ok(())
            }
            Phase::Moving => {
                if self.chance(40) {
                    return self.abort().await;
                }
                if self.step(self.map).await? && self.chance(2) {
                    self.phase = Phase::Cutover;
                }
                Ok(())
            }
            Phase::Cutover => {
                if self.chance(10) {
                    return self.abort().await;
                }
                self.cut_over().await
            }
            Phase::Cleaning(on) => {
                let (id, map) = (MoveId(self.move_id), self.map);
                let shard = self.shard(on);
                shard.drop_ranges(id, ranges(map)).await?;
                self.lose()?;
                if shard.is_range_clean(id).await? {
                    self.phase = Phase::Idle;
                }
                Ok(())
            }
        }
    }

    /// Copies a page or a part of the log; true if nothing was new.
    async fn step(&mut self, map: Map) -> Result<bool, ShardError> {
        let (id, tables) = (MoveId(self.move_id), ranges(map));
        let (source, target) = (self.shard(self.from), self.shard(self.target()));
        let position = target.move_position(id).await?;
        self.lose()?;
        let page_from = match &position {
            None => Some(None),
            Some(MovePosition::Copying { next: Some(next), .. }) => Some(Some(next.clone())),
            Some(MovePosition::Copying { next: None, .. } | MovePosition::Following { .. }) => None,
        };
        let request = match page_from {
            Some(start) => {
                let snapshot = match self.snapshot {
                    Some(snapshot) => snapshot,
                    None => source.open_snapshot(&own(), &[]).await?,
                };
                self.snapshot = Some(snapshot);
                let from = MovingFrom::Snapshot { snapshot, start };
                MovingRequest { id, tables: tables.clone(), from }
            }
            None => {
                let cursor = cursor_of(position.as_ref());
                let from = MovingFrom::Log { cursor, wait: Duration::ZERO };
                MovingRequest { id, tables: tables.clone(), from }
            }
        };
        let rows = source.read_moving(request).await?;
        self.lose()?;
        let (page, rows, to) = match rows {
            MovingRows::Page { start, end, rows, next, log: from } => {
                // What a snapshot shows that was taken later is read once more from the log: that changes nothing.
                let log = match &position {
                    Some(MovePosition::Copying { log, .. }) => *log,
                    _ => from,
                };
                if next.is_none()
                    && let Some(snapshot) = self.snapshot.take()
                {
                    source.close_snapshot(snapshot);
                }
                (Some((start, end)), rows, MovePosition::Copying { next, log })
            }
            MovingRows::Log { rows, next, .. } => {
                if next == cursor_of(position.as_ref()) {
                    return Ok(true);
                }
                (None, rows, MovePosition::Following { log: next })
            }
            MovingRows::Behind => {
                if let Some(snapshot) = self.snapshot.take() {
                    source.close_snapshot(snapshot);
                }
                let snapshot = source.open_snapshot(&own(), &[]).await?;
                self.snapshot = Some(snapshot);
                let first = tables[0].ranges[0].0.clone();
                let from = MovingFrom::Snapshot { snapshot, start: None };
                let request = MovingRequest { id, tables: tables.clone(), from };
                let MovingRows::Page { log, .. } = source.read_moving(request).await? else {
                    panic!("a page");
                };
                (None, Vec::new(), MovePosition::Copying { next: Some(first), log })
            }
        };
        let request = ApplyMoving { id, tables, page, rows, from: position, to };
        if self.late.len() < 4 {
            self.late.push((self.target(), request.clone()));
        }
        target.apply_moving(request.clone()).await?;
        if self.chance(5) {
            target.apply_moving(request).await?;
        }
        self.lose()?;
        Ok(false)
    }

    async fn cut_over(&mut self) -> Done {
        let (id, map) = (MoveId(self.move_id), self.map);
        let next = Map { epoch: map.epoch + 1, owner: self.target() };
        // The fences may be there from an attempt before; what is planned with this epoch passes either way.
        let raised = Map { epoch: map.epoch + 1, owner: map.owner };
        let (source, target) = (self.shard(self.from), self.shard(self.target()));
        let is_short = self.chance(3);
        let limit = if is_short { 2 * GRACE } else { LIMIT };
        let hold = HoldRanges { id, tables: ranges(map), grace: GRACE, limit };
        let asked = Instant::now();
        let held = source.hold_ranges(hold).await?;
        // Nothing changes in the ranges after this, as long as the hold lasts.
        let before = moving_rows(&source);
        self.lose()?;
        self.drain(raised, held).await?;
        // Clients that try now wait, or have a part that does not move. Or the hold ends too early.
        if is_short {
            tokio::time::sleep(2 * GRACE).await;
        }
        self.serve().await;
        let rows = moving_rows(&source);
        // On a busy machine the hold may have ended by now.
        if asked.elapsed() < LIMIT && !is_short && Arc::ptr_eq(&source, &self.shard(self.from)) {
            assert_eq!(rows, before, "a write behind a hold");
        }
        let fence = || vec![Fence::Placement { id: GROUP, epoch: map.epoch + 1 }];
        self.shard(self.target()).fence(&own(), fence()).await?;
        self.lose()?;
        if self.chance(3) {
            self.serve().await;
        }
        let fenced = self.shard(self.from).fence(&own(), fence()).await?;
        self.lose()?;
        if self.chance(3) {
            self.serve().await;
        }
        // Even if the hold ended earlier, nothing can have changed after the fence.
        self.drain(raised, fenced).await?;
        drop(target);
        self.publish(next);
        self.phase = Phase::Cleaning(self.from);
        self.n_moved += 1;
        self.lose()?;
        self.shard(self.from).release_ranges(id).await
    }

    /// What clients do at a bad moment.
    async fn serve(&mut self) {
        for _ in 0..self.rng.random_range(1..4) {
            self.work().await;
        }
        if self.rng.random() {
            self.commit().await;
        }
    }

    async fn drain(&mut self, map: Map, until: LogIndex) -> Done {
        loop {
            let target = self.shard(self.target());
            let position = target.move_position(MoveId(self.move_id)).await?;
            let is_done = match &position {
                Some(
                    MovePosition::Following { log } | MovePosition::Copying { next: None, log },
                ) => log.part.is_none() && log.after >= until,
                Some(MovePosition::Copying { .. }) | None => false,
            };
            if is_done {
                return Ok(());
            }
            self.step(map).await?;
        }
    }

    fn publish(&mut self, map: Map) {
        self.older.push(self.map);
        if self.older.len() > 3 {
            self.older.remove(0);
        }
        self.map = map;
    }

    async fn abort(&mut self) -> Done {
        let id = MoveId(self.move_id);
        self.publish(Map { epoch: self.map.epoch + 2, owner: self.from });
        self.phase = Phase::Cleaning(self.target());
        self.shard(self.from).release_ranges(id).await
    }

    async fn round(&mut self) {
        match self.rng.random_range(0..100) {
            0..10 => self.begin().await,
            10..35 => self.work().await,
            35..45 => self.commit().await,
            45..50 => self.look().await,
            50..54 => {
                let id = SHARDS[self.rng.random_range(0..2)];
                self.crash(id);
            }
            54..57 => {
                let id = SHARDS[self.rng.random_range(0..2)];
                self.shard(id).checkpoint().await.expect("a checkpoint");
            }
            57..60 if !self.late.is_empty() => {
                let (on, request) =
                    self.late.swap_remove(self.rng.random_range(0..self.late.len()));
                // Refused, or without effect.
                let _ = self.shard(on).apply_moving(request).await;
            }
            60..63 => {
                let on = if self.rng.random() { self.from } else { self.target() };
                self.nodes[on.0 as usize - 1].disk.crash_after(self.rng.random_range(0..12));
                let _ = self.advance().await;
                self.crash(on);
            }
            _ => {
                let _ = self.advance().await;
            }
        }
        for id in SHARDS {
            let poison = self.shard(id).core.poison.get().cloned();
            match poison {
                // Background work hit a fault just before it was healed, and reports it only now.
                Some(reason) if reason.contains("no power") => self.crash(id),
                other => assert_eq!(other, None, "shard {id}"),
            }
        }
    }

    /// Lets the move and the transactions finish, and verifies everything.
    async fn finish(&mut self, seed: u64) {
        for txn in std::mem::take(&mut self.open) {
            self.roll_back(&txn).await;
        }
        for n in 0..2000 {
            if self.phase == Phase::Idle {
                break;
            }
            if matches!(self.phase, Phase::Cleaning(_)) {
                // Later pauses are longer, because the cleaning thread may be delayed for seconds.
                tokio::time::sleep(Duration::from_millis(if n < 1000 { 1 } else { 30 })).await;
            }
            let done = self.advance().await;
            assert!(n < 1999, "seed {seed}: no end in {:?}: {done:?}", self.phase);
        }
        let [t, keyless] = tables(self.map);
        let mut all = Model::new();
        let mut bag = BTreeMap::new();
        for id in SHARDS {
            let shard = self.shard(id);
            for (at, u) in stored_rows(&shard) {
                let owner = key::shard_of_row(&t, &keyed_row(at.0, 0, 0));
                assert_eq!(owner, id, "seed {seed}: a row of another shard: {at:?}");
                assert!(all.insert(at, u).is_none(), "seed {seed}: a row twice: {at:?}");
            }
            for value in values(&shard, &keyless) {
                let row = row::decode(&keyless, &value).expect("a row");
                let at = (int(&row[0]), int(&row[1]));
                *bag.entry(at).or_insert(0) += 1;
            }
            for table in [&t, &keyless] {
                let prefix = key::storage_prefix(table.storage);
                let whole =
                    (Bytes::copy_from_slice(&prefix), key::prefix_end(&prefix).expect("an end"));
                let part = TableRanges { table: table.clone(), ranges: vec![whole] };
                let sums = shard.checksum_ranges(&own(), vec![part]).await;
                let sums = sums.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                let storages = table.indexes.iter().map(|index| index.storage);
                for storage in storages.chain([table.storage]) {
                    check_counts(&shard, storage).await;
                }
                assert_eq!(sums[0].rows, values(&shard, table).len() as u64);
            }
            assert!(shard.core.locks.is_idle(), "seed {seed}");
        }
        assert_eq!(all, self.committed, "seed {seed}");
        assert_eq!(bag, self.bag, "seed {seed}");
    }
}

fn cursor_of(position: Option<&MovePosition>) -> CopyCursor {
    match position {
        Some(MovePosition::Copying { log, .. } | MovePosition::Following { log }) => *log,
        None => CopyCursor::default(),
    }
}

fn int(value: &Datum) -> i32 {
    match value {
        Datum::Int4(value) => *value,
        other => panic!("not an int4: {other:?}"),
    }
}

fn decode(t: &TableDescriptor, value: &[u8]) -> ((i32, i32), i32) {
    let row = row::decode(t, value).expect("a row");
    ((int(&row[0]), int(&row[1])), int(&row[2]))
}

/// Every stored row of a table, whoever owns it.
fn values(shard: &Shard, t: &TableDescriptor) -> Vec<Bytes> {
    let range = KeyRange::prefix(&key::storage_prefix(t.storage));
    let rows = ReadView::of_state(shard.core.published.load_full()).stored_rows(range, false);
    rows.map(|row| row.expect("a row with its values").value).collect()
}

/// How many rows without a key are equal to one of these.
fn count(shard: &Shard, rows: &[(i32, i32)]) -> usize {
    let [_, t] = tables(Map { epoch: 0, owner: SHARDS[0] });
    let is_one = |value: &Bytes| {
        let row = row::decode(&t, value).expect("a row");
        rows.contains(&(int(&row[0]), int(&row[1])))
    };
    if rows.is_empty() { 0 } else { values(shard, &t).iter().filter(|it| is_one(it)).count() }
}

fn stored_rows(shard: &Shard) -> Model {
    let [t, _] = tables(Map { epoch: 0, owner: SHARDS[0] });
    values(shard, &t).iter().map(|value| decode(&t, value)).collect()
}

/// The rows of the moving slots as they are stored.
fn moving_rows(shard: &Shard) -> Vec<(Bytes, Bytes)> {
    let snapshot = shard.core.published.load().snapshot.clone();
    let moving =
        Ranges::new(SHARDS[0], &ranges(Map { epoch: 0, owner: SHARDS[0] })).expect("ranges");
    let entries = snapshot.range(Keyspace::Rows, KeyRange::prefix(&[]), false);
    entries.map(|entry| entry.expect("an entry")).filter(|it| moving.contains(&it.0)).collect()
}

async fn check_counts(shard: &Shard, storage: StorageId) {
    let snapshot = shard.core.published.load().snapshot.clone();
    let (mut rows, mut n_bytes) = (0, 0);
    for keyspace in [Keyspace::Rows, Keyspace::Index] {
        for entry in
            snapshot.range(keyspace, KeyRange::prefix(&key::storage_prefix(storage)), false)
        {
            let (key, value) = entry.expect("an entry");
            rows += u64::from(!is_value_key(keyspace, &key));
            n_bytes += (key.len() + value.len()) as u64;
        }
    }
    let stats = shard.storage_stats(storage).await.expect("counts");
    assert_eq!((stats.rows, stats.bytes), (rows, n_bytes), "counts of {storage}");
}

async fn run(seeds: std::ops::Range<u64>) {
    let (mut n_moved, n_seeds) = (0, seeds.end - seeds.start);
    for seed in seeds {
        eprintln!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..ROUNDS {
            world.round().await;
        }
        world.finish(seed).await;
        n_moved += world.n_moved;
    }
    assert!(n_moved as u64 >= n_seeds / 2, "{n_moved} moves came to their end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_move_once_whatever_happens() {
    run(SEEDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the nightly length of the same: CORTEX_MOVE_SEEDS=from..to"]
async fn rows_move_once_whatever_happens_over_many_seeds() {
    run(super::seeds_of("CORTEX_MOVE_SEEDS", NIGHTLY_SEEDS)).await;
}
