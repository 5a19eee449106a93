//! Batches the lookups of a plan that runs in the gateway (docs/adr/0019).
//!
//! A round runs the plan on cached answers, and takes each missing answer as empty. Its result counts
//! only if it has missed nothing. Otherwise the missing requests are sent together. A round that
//! has missed an answer ends before it would lock a row, search or call a volatile function.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_async_impl::async_impl;
use cortex_cluster::statement_reads::StatementReads;
use cortex_functions::session::EvalContext;
use cortex_planner::rows::{Block, Lock};
use cortex_row_executor::{
    Halt, Host, Options, RowsToLock, Run, Statement,
    search::{Batch, Nearest, Reached},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, ShardError, ShardId, SnapshotId, TableDescriptor,
    client::{
        Access, Counted, GetRequest, Key, LockedRow, RequestContext, Row, SCAN_BYTES_MAX,
        ScanRowsRequest, ScanSpec, ShardClient, StoredRow,
    },
    row_reads::{ReadAllRequest, RowRead},
};
use futures::{FutureExt, StreamExt, TryFutureExt, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use serde::Serialize;

use super::host::InGateway;

/// Each round repeats the work of the earlier ones, so DataFusion runs a deeper plan.
const ROUNDS_MAX: usize = 64;

/// Each vector search needs its own rounds, so a larger batch sends its lookups one by one.
const SEARCHES_MAX: usize = 16;

/// A round ends at this many misses. Under a LIMIT, it cannot know how many lookups it needs.
const MISSES_MAX: usize = 128;

/// The shard and the encoded arguments of a request.
type RequestKey = (ShardId, Vec<u8>);

/// An error counts only if the last round needs the answer.
type Answer = Result<Vec<Option<StoredRow>>, ShardError>;

#[derive(Default)]
struct Cache {
    answers: BTreeMap<RequestKey, Answer>,
    missing: BTreeMap<RequestKey, BoxFuture<'static, Answer>>,
    n_bytes: usize,
}

/// The directory entries of one global index.
struct Located {
    table: Arc<TableDescriptor>,
    shards: BTreeMap<Key, Vec<ShardId>>,
    missing: BTreeSet<Key>,
}

struct Rounds<'h, 's> {
    host: &'h mut InGateway<'s>,
    reads: StatementReads,
    cache: Arc<Mutex<Cache>>,
    located: BTreeMap<(Oid, usize), Located>,
    /// All lock requests with their outcomes. Each round makes the same requests in the same order.
    locked: Vec<(RowsToLock, Vec<(usize, LockedRow)>)>,
    /// The lock requests of this round.
    n_locks: usize,
    /// The same for vector searches.
    searched: Vec<Batch>,
    n_searches: usize,
}

/// Runs a block like `Run::rows`. Also returns `Run::has_revisited`.
pub(super) async fn run_in_rounds(
    host: &mut InGateway<'_>,
    statement: Statement<'_>,
    (block, has_effects): (&Block, bool),
    options: Options,
) -> Result<(Vec<Row>, bool), Halt> {
    let reads = StatementReads::new(host.readers(), &statement.base);
    let (cache, located, locked, searched) = Default::default();
    let mut rounds =
        Rounds { host, reads, cache, located, locked, n_locks: 0, searched, n_searches: 0 };
    for _ in 0..ROUNDS_MAX {
        (rounds.n_locks, rounds.n_searches) = (0, 0);
        let mut run = Run::new(&mut rounds, statement.clone(), options);
        let result = run.rows(block, has_effects).await.map(|rows| (rows, run.has_revisited()));
        drop(run);
        if !rounds.has_guessed() {
            return result;
        }
        if rounds.searched.len() > SEARCHES_MAX && rounds.locked.is_empty() {
            let mut run = Run::new(rounds.host, statement, options);
            let rows = Box::pin(run.rows(block, has_effects)).await?;
            return Ok((rows, run.has_revisited()));
        }
        rounds.locate_missing().await?;
        rounds.read_missing().await?;
    }
    Err(Halt::TooLarge)
}

impl Rounds<'_, '_> {
    async fn read_missing(&mut self) -> Result<(), Halt> {
        let (mut sent, mut pins) = (FuturesUnordered::new(), BTreeMap::new());
        for (key, request) in std::mem::take(&mut self.cache.lock().missing) {
            // Each request would otherwise wait in turn for an unreachable shard.
            let pin = pins.entry(key.0).or_insert_with(|| self.reads.pin(key.0).boxed().shared());
            sent.push(pin.clone().and_then(|()| request).map(|answer| (key, answer)));
        }
        while let Some((key, answer)) = sent.next().await {
            let (mut cache, rows) = (self.cache.lock(), answer.iter().flatten().flatten());
            cache.n_bytes +=
                rows.map(|it| size_of_val(it) + it.key.len() + it.value.len()).sum::<usize>();
            if cache.n_bytes > SCAN_BYTES_MAX {
                return Err(Halt::TooLarge);
            }
            cache.answers.insert(key, answer);
        }
        Ok(())
    }

    /// Like `read_missing`, for directory entries.
    async fn locate_missing(&mut self) -> Result<(), Halt> {
        for ((_, index), located) in &mut self.located {
            let keys = Vec::from_iter(std::mem::take(&mut located.missing));
            if !keys.is_empty() {
                let shards = self.host.locate(&located.table, *index, &keys).await?;
                let shards = shards.unwrap_or_else(|| vec![located.table.shards(); keys.len()]);
                located.shards.extend(keys.into_iter().zip(shards));
            }
        }
        Ok(())
    }
}

#[async_impl]
impl Host for Rounds<'_, '_> {
    fn shard(&mut self, shard: ShardId) -> Result<Arc<dyn ShardClient>, Halt> {
        Ok(Arc::new(CachedShard {
            shard: self.reads.shards.client(shard)?,
            cache: self.cache.clone(),
        }))
    }

    fn batches_requests(&self) -> bool {
        true
    }

    fn has_guessed(&self) -> bool {
        !self.cache.lock().missing.is_empty()
            || self.located.values().any(|it| !it.missing.is_empty())
    }

    async fn lock_all(
        &mut self,
        lock: &Lock,
        rows: RowsToLock,
    ) -> Result<Vec<(usize, LockedRow)>, Halt> {
        if self.has_guessed() {
            return Err(Halt::Invalid);
        }
        if self.n_locks == self.locked.len() {
            self.locked.push((rows.clone(), self.host.lock_all(lock, rows).await?));
        } else if self.locked[self.n_locks].0 != rows {
            return Err(Halt::Invalid);
        }
        self.n_locks += 1;
        Ok(self.locked[self.n_locks - 1].1.clone())
    }

    fn matching_members(
        &self,
        table: &Arc<TableDescriptor>,
        filter: Option<&ScalarExpr>,
        parameters: &[Datum],
        eval: &EvalContext,
    ) -> Result<Vec<usize>, Halt> {
        self.host.matching_members(table, filter, parameters, eval)
    }

    fn searched_shards(&self, asked: &Nearest, eval: &EvalContext) -> Vec<ShardId> {
        self.host.searched_shards(asked, eval)
    }

    async fn nearest(&mut self, asked: &Nearest, mut shards: Reached) -> Result<Batch, Halt> {
        if self.has_guessed() {
            return Err(Halt::Invalid);
        }
        if self.n_searches == self.searched.len() {
            for (shard, (client, _)) in &mut shards {
                *client = self.reads.shards.client(*shard)?;
            }
            self.searched.push(self.host.nearest(asked, shards).await?);
        }
        self.n_searches += 1;
        Ok(self.searched[self.n_searches - 1].clone())
    }

    async fn locate(
        &mut self,
        table: &Arc<TableDescriptor>,
        index: usize,
        keys: &[Key],
    ) -> Result<Option<Vec<Vec<ShardId>>>, Halt> {
        let Located { shards, missing, .. } =
            self.located.entry((table.oid, index)).or_insert_with(|| Located {
                table: table.clone(),
                shards: BTreeMap::new(),
                missing: BTreeSet::new(),
            });
        missing.extend(keys.iter().filter(|it| !shards.contains_key(*it)).cloned());
        if missing.len() >= MISSES_MAX {
            return Err(Halt::Invalid);
        }
        Ok(Some(keys.iter().map(|it| shards.get(it).cloned().unwrap_or_default()).collect()))
    }
}

struct CachedShard {
    shard: Arc<dyn ShardClient>,
    cache: Arc<Mutex<Cache>>,
}

impl CachedShard {
    fn key(&self, arguments: &impl Serialize) -> Result<RequestKey, ShardError> {
        let (shard, encoded) = (self.id(), postcard::to_vec(arguments));
        Ok((shard, encoded.map_err(|it| ShardError::Internal { shard, what: it.to_string() })?))
    }

    /// Returns no rows for a request that has not been sent yet.
    fn answer(
        &self,
        key: RequestKey,
        request: impl Future<Output = Answer> + Send + 'static,
    ) -> Answer {
        let mut cache = self.cache.lock();
        if let Some(answer) = cache.answers.get(&key) {
            return answer.clone();
        }
        cache.missing.insert(key, request.boxed());
        if cache.missing.len() < MISSES_MAX { Ok(Vec::new()) } else { Err(ShardError::Canceled) }
    }
}

#[async_impl]
impl ShardClient for CachedShard {
    fn id(&self) -> ShardId {
        self.shard.id()
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        Some(&*self.shard)
    }

    /// The first request that is sent opens the real snapshot, beside those of other shards.
    async fn open_snapshot(
        &self,
        _: &RequestContext,
        _: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        Ok(SnapshotId(0))
    }

    async fn get(&self, request: GetRequest) -> Result<Vec<Option<StoredRow>>, ShardError> {
        let key = self.key(&("get", request.context.skipped_columns, &request.keys))?;
        let shard = self.shard.clone();
        self.answer(key, async move { shard.get(request).await })
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        let ScanRowsRequest { context, spec, reverse } = &request;
        let key = self.key(&("scan", context.skipped_columns, arguments_of(spec, *reverse)))?;
        let (shard, is_count) = (self.shard.clone(), matches!(spec.access, Access::Count { .. }));
        let rows = self.answer(key, async move {
            Ok(shard.scan_rows(request).await?.into_iter().map(Some).collect())
        })?;
        Ok(match is_count && rows.is_empty() {
            true => vec![Counted::default().into()],
            false => rows.into_iter().flatten().collect(),
        })
    }

    /// In the cache, `None` ends the rows of each read.
    async fn read_all(&self, request: ReadAllRequest) -> Result<Vec<Vec<StoredRow>>, ShardError> {
        let reads = Vec::from_iter(request.reads.iter().map(|read| match read {
            RowRead::Get { keys, .. } => (Some(keys), None),
            RowRead::Scan { spec, reverse } => (None, Some(arguments_of(spec, *reverse))),
        }));
        let key = self.key(&("all", request.context.skipped_columns, reads))?;
        let (shard, n_reads) = (self.shard.clone(), request.reads.len());
        let rows = self.answer(key, async move {
            let pages = shard.read_all(request).await?.into_iter();
            Ok(pages.flat_map(|it| it.into_iter().map(Some).chain([None])).collect())
        })?;
        let mut rows = rows.into_iter();
        Ok((0..n_reads).map(|_| rows.by_ref().map_while(|it| it).collect()).collect())
    }
}

fn arguments_of(spec: &ScanSpec, reverse: bool) -> impl Serialize {
    (spec.table.oid, &spec.columns, spec.with_identity, &spec.access, spec.limit, reverse)
}

impl std::fmt::Debug for CachedShard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CachedShard").field("shard", &self.id()).finish_non_exhaustive()
    }
}
