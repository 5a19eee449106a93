//! Sends requests for row locks: one to each shard, also for the rows of many partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_errors::{PgError, SqlState};
use cortex_planner::query::{LockStrength, LockWait};
use cortex_shard_api::{
    LogIndex, Oid, ShardError, ShardId, TableDescriptor,
    client::{Key, LockRowsRequest, LockedRow, RequestContext, WaitPolicy},
    cross_shard, key,
    row::apart::{self, SkippedColumns},
};
use futures::{FutureExt, future::join_all};

use crate::{
    cross_shard::ForeignKey,
    session::{Session, scope::lock_error, shared::Gateway},
    settings::Settings,
};

/// The first protocol version with `ShardClient::lock_rows_of_tables`.
const SEVERAL_TABLES_SINCE: u32 = 14;

/// A row's position in the result, its key and its version.
pub(crate) type Target = (usize, Key, LogIndex);

/// Tables, each with some of its rows.
pub(crate) type Targets<'t> = Vec<(&'t Arc<TableDescriptor>, Vec<Target>)>;

/// The rows of one table in a request.
#[derive(Clone)]
pub(crate) struct TableLocks<'t> {
    pub table: &'t Arc<TableDescriptor>,
    /// The columns that the shard need not return.
    pub skipped: SkippedColumns,
    pub rows: Vec<(Key, LogIndex)>,
    pub strength: LockStrength,
}

/// A shard, the tables of its request, and the positions of their rows.
pub(crate) type ShardLocks<'t> = (ShardId, Vec<TableLocks<'t>>, Vec<usize>);

/// Groups rows by the member of a family that stores them. The members have the order in which
/// writes lock them, which avoids deadlocks.
pub(crate) fn by_table<'t>(
    storing: impl Fn(&[u8]) -> (usize, &'t Arc<TableDescriptor>),
    targets: Vec<Target>,
) -> Targets<'t> {
    let mut groups = BTreeMap::new();
    for target in targets {
        let (member, own) = storing(&target.1);
        groups.entry(member).or_insert_with(|| (own, Vec::new())).1.push(target);
    }
    groups.into_values().collect()
}

/// Returns the request for each shard, in ascending order. The requests ask for no columns.
pub(crate) fn by_shard(targets: Targets<'_>, strength: LockStrength) -> Vec<ShardLocks<'_>> {
    let mut shards: BTreeMap<ShardId, (Vec<TableLocks<'_>>, Vec<usize>)> = BTreeMap::new();
    for (table, targets) in targets {
        for (position, key, version) in targets {
            let (tables, positions) = shards.entry(key::shard_of_key(table, &key)).or_default();
            positions.push(position);
            match tables.last_mut().filter(|it| it.table.oid == table.oid) {
                Some(last) => last.rows.push((key, version)),
                None => {
                    let (skipped, rows) = (SkippedColumns::ALL, vec![(key, version)]);
                    tables.push(TableLocks { table, skipped, rows, strength });
                }
            }
        }
    }
    shards.into_iter().map(|(shard, (tables, positions))| (shard, tables, positions)).collect()
}

/// Locks rows for a query, and returns the outcomes with their positions. Those of the later shards
/// are missing after a changed row.
pub(crate) async fn lock_rows(
    session: &mut Session,
    mut shards: Vec<ShardLocks<'_>>,
    wait: LockWait,
) -> Result<Vec<(usize, LockedRow)>, PgError> {
    let mut keys = BTreeMap::new();
    let tables = shards.iter_mut().flat_map(|it| &mut it.1);
    for locks in tables.filter(|it| it.strength == LockStrength::Update) {
        let keys =
            keys.entry(locks.table.oid).or_insert_with(|| crossing_keys(session, locks.table));
        let columns = keys.iter().flat_map(|it| &it.child.foreign_keys[it.position].parent_columns);
        locks.skipped = SkippedColumns::ALL.except(columns.copied());
    }
    keys.retain(|_, it| !it.is_empty());
    let (positions, mut locked) = match wait {
        _ if keys.is_empty() => lock_on_shards(session, shards, wait, None).await?,
        LockWait::SkipLocked => lock_unless_referenced(session, shards, &keys).boxed().await?,
        LockWait::Wait | LockWait::Nowait => {
            let outcomes = lock_on_shards(session, shards, wait, None).await?;
            let busy = find_busy_parents(session, &keys, &outcomes.1, wait).boxed().await?;
            busy.into_values().next().map_or(Ok(outcomes), |parent| Err(not_at_once(parent)))?
        }
    };
    if let Some(command) = &session.command.running {
        command.check_locked(&mut locked, wait)?;
    }
    Ok(positions.into_iter().zip(locked).collect())
}

/// The positions of rows, and the outcomes of their locks.
type Outcomes = (Vec<usize>, Vec<LockedRow>);

/// The foreign keys that `crossing_keys` returns for each table.
type CrossingKeys = BTreeMap<Oid, Vec<ForeignKey>>;

/// `mark` replaces the mark of the running command.
async fn lock_on_shards(
    session: &mut Session,
    shards: Vec<ShardLocks<'_>>,
    wait: LockWait,
    mark: Option<u32>,
) -> Result<Outcomes, PgError> {
    let (mut locked, mut requests, mut positions) = (Vec::new(), Vec::new(), Vec::new());
    for (shard, tables, own_positions) in shards {
        positions.extend(own_positions);
        let mut request = lock_requests(session, shard, tables, wait).await?;
        request.iter_mut().for_each(|it| it.context.mark = mark.unwrap_or(it.context.mark));
        if wait != LockWait::Wait {
            requests.push((shard, request));
            continue;
        }
        // Statements that wait avoid deadlocks by locking the shards in order.
        locked.extend(send_locks(&session.gateway, &session.settings, shard, request).await?);
        if locked.iter().any(|it| matches!(it, LockedRow::Changed)) {
            break;
        }
    }
    let send = |(shard, request)| send_locks(&session.gateway, &session.settings, shard, request);
    for outcomes in join_all(Vec::from_iter(requests.into_iter().map(send))).await {
        locked.extend(outcomes?);
    }
    Ok((positions, locked))
}

/// Runs SKIP LOCKED on parents of children on other shards. The writers of these children are found
/// only after the locks are taken. If there are any, the other rows are locked again without
/// theirs.
async fn lock_unless_referenced(
    session: &mut Session,
    mut shards: Vec<ShardLocks<'_>>,
    keys: &CrossingKeys,
) -> Result<Outcomes, PgError> {
    let (wait, mut skipped) = (LockWait::SkipLocked, BTreeSet::new());
    loop {
        // An undo releases only the locks with a later mark.
        let transaction = session.ensure_transaction();
        let (start, mark) = (transaction.next_mark(), transaction.next_mark());
        let (mut positions, mut locked) =
            lock_on_shards(session, shards.clone(), wait, Some(mark)).await?;
        let busy = find_busy_parents(session, keys, &locked, wait).await?;
        if busy.is_empty() {
            locked.extend(skipped.iter().map(|_| LockedRow::Skipped));
            positions.extend(skipped);
            return Ok((positions, locked));
        }
        let clients = session.gateway.shards.clone();
        session.ensure_transaction().undo_on_shards(start, &clients).await?;
        skipped.extend(busy.into_keys().map(|at| positions[at]));
        for (_, tables, positions) in &mut shards {
            let mut is_kept = positions.iter().map(|it| !skipped.contains(it));
            tables.iter_mut().for_each(|it| it.rows.retain(|_| is_kept.next() == Some(true)));
            tables.retain(|it| !it.rows.is_empty());
            positions.retain(|it| !skipped.contains(it));
        }
        shards.retain(|it| !it.1.is_empty());
    }
}

/// Returns which of the locked rows no statement has written that began at `mark` or later.
pub(super) async fn unwritten_since(
    session: &mut Session,
    targets: Targets<'_>,
    mark: u32,
    mask: &mut [bool],
) -> Result<(), PgError> {
    // The transaction has at least this lock, so the request takes no new one.
    for (shard, tables, positions) in by_shard(targets, LockStrength::KeyShare) {
        let txn = Some(session.ensure_transaction().id);
        let context = RequestContext { txn, command: Some(mark), ..session.request_base() };
        let request = |it: TableLocks<'_>| it.request(context.clone(), LockWait::Wait);
        let requests = tables.into_iter().map(request).collect();
        // A move may have taken the rows to another shard, which the rollback must reach.
        session.ensure_transaction().touch(shard);
        let outcomes = send_locks(&session.gateway, &session.settings, shard, requests).await?;
        let commands = &session.ensure_transaction().commands_of_marks;
        let is_later = |written| commands.get(&written).is_none_or(|it| *it >= mark);
        for (position, outcome) in positions.into_iter().zip(outcomes) {
            mask[position] = !matches!(outcome, LockedRow::Written(it) if is_later(it));
        }
    }
    Ok(())
}

/// Returns the foreign keys whose children do not lock their parent in this table.
fn crossing_keys(session: &Session, parent: &Arc<TableDescriptor>) -> Vec<ForeignKey> {
    if parent.referenced_by.is_empty() && parent.foreign_keys.is_empty()
        || !session.gateway.supports(cross_shard::SINCE)
    {
        return Vec::new();
    }
    let (catalog, mut keys) = (session.catalog(), Vec::new());
    for child in BTreeSet::from_iter(parent.referenced_by.iter().chain([&parent.oid])) {
        let Some(child) = catalog.tables.get(child).map(|it| &it.descriptor) else { continue };
        for (position, key) in child.foreign_keys.iter().enumerate() {
            if key.parent == parent.oid && cross_shard::crosses_shards(child, key, parent) {
                keys.push(ForeignKey { child: child.clone(), position, parent: parent.clone() });
            }
        }
    }
    keys
}

/// Treats the writers of children on other shards as holders of the parents' locks. Unless it waits
/// for them, returns the positions in `locked` of these parents, each with its table.
async fn find_busy_parents<'k>(
    session: &mut Session,
    keys: &'k CrossingKeys,
    locked: &[LockedRow],
    wait: LockWait,
) -> Result<BTreeMap<usize, &'k TableDescriptor>, PgError> {
    let mut parents = BTreeMap::new();
    for keys in keys.values() {
        let prefix = key::storage_prefix(keys[0].parent.storage).to_vec();
        parents.insert(prefix, (keys, Vec::new(), Vec::new()));
    }
    for (place, outcome) in locked.iter().enumerate() {
        if let LockedRow::Same(stored) = outcome
            && let Some((keys, places, rows)) = parents.get_mut(&stored.key[..key::STORAGE_LEN])
        {
            rows.push(apart::decode(&keys[0].parent, &stored.value, SkippedColumns::NONE)?);
            places.push(place);
        }
    }
    let (mut checks, mut owners) = (Vec::new(), Vec::new());
    for (keys, places, rows) in parents.values().filter(|it| !it.1.is_empty()) {
        checks.extend(keys.iter().map(|key| (key, &rows[..])));
        owners.extend(keys.iter().map(|key| (&*key.parent, places)));
    }
    let answers = session.scope().await_children(&checks, wait == LockWait::Wait).await?;
    let busy = owners.into_iter().zip(answers).flat_map(|((parent, places), are_busy)| {
        places.iter().zip(are_busy).filter(|it| it.1).map(move |(place, _)| (*place, parent))
    });
    Ok(busy.collect())
}

/// Like `request_table_locks`, for one table.
pub(crate) async fn request_locks(
    session: &mut Session,
    shard: ShardId,
    (table, skipped): (&Arc<TableDescriptor>, SkippedColumns),
    rows: Vec<(Key, LogIndex)>,
    (strength, wait): (LockStrength, LockWait),
) -> Result<Vec<LockedRow>, PgError> {
    let tables = vec![TableLocks { table, skipped, rows, strength }];
    request_table_locks(session, shard, tables, wait).await
}

/// Like `lock_rows` for one shard, but a changed row does not end the running command.
pub(crate) async fn request_table_locks(
    session: &mut Session,
    shard: ShardId,
    tables: Vec<TableLocks<'_>>,
    wait: LockWait,
) -> Result<Vec<LockedRow>, PgError> {
    let requests = lock_requests(session, shard, tables, wait).await?;
    send_locks(&session.gateway, &session.settings, shard, requests).await
}

async fn lock_requests(
    session: &mut Session,
    shard: ShardId,
    tables: Vec<TableLocks<'_>>,
    wait: LockWait,
) -> Result<Vec<LockRowsRequest>, PgError> {
    let mut context = session.scope().write_context(shard).await?;
    if let Some(command) = &session.command.running {
        // Locks with the first mark outlast the undo before a retry.
        context.mark = if command.can_retry() { command.number } else { context.mark };
        context.command = Some(command.number);
    }
    if tables.iter().any(|it| it.strength == LockStrength::KeyShare)
        && context.base.is_none()
        && let Some(snapshot) = session.command.pinned().filter(|_| session.readers.is_none())
    {
        // The shard compares a changed row's keys with those that the statement has read.
        context.snapshot = Some(snapshot.reads(&session.reads()).snapshot(shard).await?);
    }
    Ok(tables.into_iter().map(|it| it.request(context.clone(), wait)).collect())
}

impl TableLocks<'_> {
    fn request(self, context: RequestContext, wait: LockWait) -> LockRowsRequest {
        LockRowsRequest {
            context: RequestContext { skipped_columns: self.skipped, ..context },
            table: Arc::clone(self.table),
            rows: self.rows,
            lock: self.strength.into(),
            wait: match wait {
                LockWait::Wait => WaitPolicy::Wait,
                LockWait::Nowait => WaitPolicy::NoWait,
                LockWait::SkipLocked => WaitPolicy::SkipLocked,
            },
        }
    }
}

async fn send_locks(
    gateway: &Gateway,
    settings: &Settings,
    shard: ShardId,
    requests: Vec<LockRowsRequest>,
) -> Result<Vec<LockedRow>, PgError> {
    let client = gateway.shards.get(shard)?;
    if requests.len() > 1 && gateway.supports(SEVERAL_TABLES_SINCE) {
        let context = requests[0].context.clone();
        let tables = Vec::from_iter(requests.iter().map(|it| (it.table.clone(), it.rows.len())));
        let locked = gateway.deadlocks.watch(&context, client.lock_rows_of_tables(requests)).await;
        let locked = locked.map_err(|error| lock_error(settings, shard, &context, error))?;
        let mut n_left = locked.len();
        for (table, n_rows) in tables {
            n_left = n_left.checked_sub(n_rows).ok_or_else(|| not_at_once(&table))?;
        }
        return Ok(locked);
    }
    let mut all = Vec::new();
    for request in requests {
        let (context, table, wait) = (request.context.clone(), request.table.clone(), request.wait);
        let locked = gateway.deadlocks.watch(&context, client.lock_rows(request)).await;
        all.extend(locked.map_err(|error| match error {
            ShardError::LockNotAvailable { .. } if wait == WaitPolicy::NoWait => {
                not_at_once(&table)
            }
            error => lock_error(settings, shard, &context, error),
        })?);
    }
    Ok(all)
}

/// Returns the error for NOWAIT.
fn not_at_once(table: &TableDescriptor) -> PgError {
    let message = format!("could not obtain lock on row in relation \"{}\"", table.name);
    PgError::new(SqlState::LOCK_NOT_AVAILABLE, message)
}
