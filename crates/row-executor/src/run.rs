//! The state of one attempt: its registers, its work limit and its snapshots.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_kernels::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, SnapshotId, TableDescriptor, ValueError,
    client::{RequestContext, Row, ShardClient},
    row::{self, RowLayout},
    value::ArrayValue,
};
use futures::future::BoxFuture;

use crate::{
    Halt, Host, SMALL_TABLE_ROWS,
    merge::Stage,
    plan::{Block, Expr, Path, Subquery, SubqueryResult},
};

/// Rows that each step has read, by the step's first register.
pub type StepCounts = BTreeMap<usize, usize>;

/// Work of one attempt at most. One unit is roughly half a microsecond, so an attempt that fails
/// costs a few times as much as DataFusion's planning.
const WORK_MAX: usize = 32_768;

/// The limits grow by this factor under `cortex.row_executor = always`.
const ALWAYS_FACTOR: usize = 64;

/// The limit grows by this factor for a vector search, whose alternative reads all vectors.
const SEARCH_FACTOR: usize = 8;

const REQUEST_WORK: usize = 12;

/// Work of waiting for another process. DataFusion joins more rows in fewer round trips.
const ROUND_TRIP_WORK: usize = 400;

/// Work of a request to another process that shares its round trip.
const BATCHED_WORK: usize = 60;

/// Expression nodes, or array elements, that count as one unit.
const NODES_PER_UNIT: usize = 8;

/// Work after which other tasks get the thread, and a cancellation takes effect.
const YIELD_WORK: usize = 2_048;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub opens_snapshots: bool,
    /// EXPLAIN ANALYZE counts rows and takes no locks.
    pub explains: bool,
    /// True if the statement that EXPLAIN ANALYZE stands for would send its requests together.
    #[doc(hidden)]
    pub explains_batches: bool,
    /// `cortex.row_executor = always`
    pub is_forced: bool,
    /// True if SKIP LOCKED also skips rows that have changed since they were read.
    pub skips_changed: bool,
    /// Reference tables are read from the copy on this shard, where there is one.
    pub copies_on: Option<ShardId>,
    /// The step with this first register reads only this shard.
    pub part: Option<(usize, ShardId)>,
}

/// The inputs of an attempt for one execution of a statement.
#[derive(Clone)]
pub struct Statement<'a> {
    pub registers: Vec<Datum>,
    pub parameters: &'a [Datum],
    pub eval: EvalContext,
    /// The context of all requests.
    pub base: RequestContext,
}

/// A shard that the attempt has read.
struct Visited {
    client: Arc<dyn ShardClient>,
    snapshot: Option<SnapshotId>,
}

impl Drop for Visited {
    fn drop(&mut self) {
        if let Some(snapshot) = self.snapshot {
            self.client.close_snapshot(snapshot);
        }
    }
}

pub struct Run<'a> {
    pub(crate) host: &'a mut dyn Host,
    pub(crate) options: Options,
    pub(crate) registers: Vec<Datum>,
    pub(crate) eval: EvalContext,
    /// Rows that do not depend on the enclosing rows, by the first register of their step.
    pub(crate) cached_rows: BTreeMap<usize, Arc<[Row]>>,
    /// The input of each recursive term, by the register of its recursion.
    pub(crate) last_rows: BTreeMap<usize, Vec<Row>>,
    pub(crate) small_table_rows: usize,
    /// In a part, the first register of the step that orders the rows, and the key of its row.
    pub(crate) ordering_step: Option<usize>,
    pub(crate) scanned_key: bytes::Bytes,
    /// The layout of the row that each step has decoded last, with the step's first register.
    layouts: Vec<(usize, RowLayout)>,
    parameters: &'a [Datum],
    base: RequestContext,
    visited: BTreeMap<ShardId, Visited>,
    has_revisited: bool,
    /// Registers of the uncorrelated subqueries that have run.
    computed: Vec<usize>,
    counts: StepCounts,
    work: usize,
    work_max: usize,
    /// The part of `work` that `refund_requests` can take back.
    request_work: usize,
    pub(crate) has_search: bool,
    next_yield: usize,
}

impl<'a> Run<'a> {
    pub fn new(host: &'a mut dyn Host, statement: Statement<'a>, options: Options) -> Run<'a> {
        let Statement { registers, parameters, eval, base } = statement;
        let factor = if options.is_forced { ALWAYS_FACTOR } else { 1 };
        Run {
            host,
            options,
            registers,
            eval,
            cached_rows: BTreeMap::new(),
            last_rows: BTreeMap::new(),
            small_table_rows: SMALL_TABLE_ROWS * factor,
            ordering_step: None,
            scanned_key: bytes::Bytes::new(),
            layouts: Vec::new(),
            parameters,
            base,
            visited: BTreeMap::new(),
            has_revisited: false,
            computed: Vec::new(),
            counts: StepCounts::new(),
            work: 0,
            request_work: 0,
            has_search: false,
            work_max: WORK_MAX * factor,
            next_yield: YIELD_WORK,
        }
    }

    /// Returns the rows of the statement's outermost block. `has_effects` is true if its outputs
    /// call a volatile function.
    pub async fn rows(&mut self, block: &Block, has_effects: bool) -> Result<Vec<Row>, Halt> {
        let rows = self.select(block, Stage::Whole).await?;
        if !has_effects {
            return self.project(block, rows).await;
        }
        if self.host.has_guessed() {
            return Err(Halt::Invalid);
        }
        // DataFusion would repeat the effects, so from here on the attempt cannot be given up.
        self.work_max = usize::MAX;
        self.project(block, rows).await.map_err(|halt| match halt {
            Halt::Value(error) => Halt::Failed(error),
            halt => halt,
        })
    }

    /// Returns the shards that the first step reads, if they are known without reading a row.
    pub async fn first_shards(&mut self, block: &Block) -> Option<Vec<ShardId>> {
        let access = block.first_table().filter(|it| it.reads_paths())?;
        if access.paths.iter().flat_map(Path::exprs).any(|expr| !expr.subqueries.is_empty()) {
            return None;
        }
        let mut shards = BTreeSet::new();
        for path in &access.paths {
            shards.extend(self.ranges(access, path).await.ok()?.into_keys());
        }
        Some(shards.into_iter().collect())
    }

    /// Decodes some columns of a stored row into the registers of its step.
    pub(crate) fn decode(
        &mut self,
        table: &TableDescriptor,
        first_register: usize,
        (bytes, columns): (&[u8], &[usize]),
    ) -> Result<(), ValueError> {
        let version = row::version_of(bytes)?;
        let known = self.layouts.iter().position(|(step, _)| *step == first_register);
        let at = known.unwrap_or_else(|| {
            self.layouts.push((first_register, RowLayout::new(table, version)));
            self.layouts.len() - 1
        });
        let layout = &mut self.layouts[at].1;
        if layout.version != version {
            *layout = RowLayout::new(table, version);
        }
        row::decode_into(table, layout, bytes, columns, &mut self.registers[first_register..])
    }

    /// True if a shard has received several requests, which needs a snapshot.
    pub fn has_revisited(&self) -> bool {
        self.has_revisited
    }

    pub fn into_counts(self) -> StepCounts {
        self.counts
    }

    pub(crate) fn count_read(&mut self, first_register: usize, n_rows: usize) {
        if self.options.explains {
            *self.counts.entry(first_register).or_default() += n_rows;
        }
    }

    /// Adds work, and fails once the attempt has reached its limit.
    pub(crate) fn charge(&mut self, work: usize) -> Result<(), Halt> {
        self.work = self.work.saturating_add(work);
        if self.work > self.work_max { Err(Halt::TooLarge) } else { Ok(()) }
    }

    pub(crate) fn allow_search(&mut self) {
        self.work_max = self.work_max.max(SEARCH_FACTOR * WORK_MAX);
        self.small_table_rows = self.small_table_rows.max(crate::search::WHOLE_TABLE_ROWS);
        self.has_search = true;
    }

    /// Takes back the work of all requests so far. The limit still bounds the memory.
    pub(crate) fn refund_requests(&mut self) {
        self.work_max = self.work_max.saturating_add(std::mem::take(&mut self.request_work));
    }

    pub(crate) fn charge_request(&mut self, work: usize) -> Result<(), Halt> {
        self.request_work += work;
        self.charge(work)
    }

    pub(crate) fn work_left(&self) -> usize {
        self.work_max.saturating_sub(self.work)
    }

    /// Fails if so much more work would exceed the limit.
    pub(crate) fn expect(&self, work: usize) -> Result<(), Halt> {
        if self.work.saturating_add(work) > self.work_max { Err(Halt::TooLarge) } else { Ok(()) }
    }

    /// Lets other tasks run now and then. Requests to a shard in this process never do.
    pub(crate) async fn cooperate(&mut self) {
        if self.work >= self.next_yield {
            self.next_yield = self.work + YIELD_WORK;
            tokio::task::yield_now().await;
        }
    }

    /// Returns the client and the context for one request. All requests to a shard see one state.
    pub(crate) async fn reach(
        &mut self,
        shard: ShardId,
    ) -> Result<(Arc<dyn ShardClient>, RequestContext), Halt> {
        if !self.visited.contains_key(&shard) {
            let client = self.host.shard(shard)?;
            let snapshot = match self.options.opens_snapshots {
                true => Some(client.open_snapshot(&self.base, &[]).await?),
                false => None,
            };
            self.visited.insert(shard, Visited { client, snapshot });
        } else if self.options.opens_snapshots {
            self.has_revisited = true;
        } else {
            return Err(Halt::NeedsSnapshots);
        }
        let Visited { client, snapshot } = &self.visited[&shard];
        let reached = (client.clone(), RequestContext { snapshot: *snapshot, ..self.base.clone() });
        self.charge_request(REQUEST_WORK).map(|()| reached)
    }

    /// Charges for requests that are sent together.
    pub(crate) fn charge_round_trip(&mut self, client: &dyn ShardClient) -> Result<(), Halt> {
        let is_batched = self.host.batches_requests() || self.options.explains_batches;
        let work = if is_batched { BATCHED_WORK } else { ROUND_TRIP_WORK };
        self.charge_request(if client.is_remote() { work } else { 0 })
    }

    pub(crate) fn evaluate(&self, expr: &ScalarExpr) -> Result<Datum, Halt> {
        Ok(scalar::evaluate(expr, &self.registers, self.parameters, &self.eval)?)
    }

    /// Runs the subqueries of an expression, and charges for its evaluation.
    async fn prepare(&mut self, expr: &Expr) -> Result<(), Halt> {
        if expr.skips_subqueries {
            self.run_reached_subqueries(&expr.scalar, expr).await?;
        } else {
            for subquery in &expr.subqueries {
                self.run_subquery(subquery).await?;
            }
        }
        let n_elements: usize = expr.arrays.iter().map(|array| self.array_length(array)).sum();
        self.charge((expr.n_nodes + n_elements) / NODES_PER_UNIT)
    }

    /// Fills the register of a subquery.
    pub(crate) async fn run_subquery(&mut self, subquery: &Subquery) -> Result<(), Halt> {
        if subquery.is_correlated || !self.computed.contains(&subquery.register) {
            // A future is copied when it is created, so those of each row box their rare parts.
            self.registers[subquery.register] = Box::pin(self.subquery(subquery)).await?;
            self.computed.extend((!subquery.is_correlated).then_some(subquery.register));
        }
        Ok(())
    }

    /// Returns the length of an array that needs no evaluation, and otherwise 0.
    fn array_length(&self, array: &ScalarExpr) -> usize {
        let value = match array {
            ScalarExpr::Literal { value, .. } => Some(value),
            ScalarExpr::Column { position, .. } => self.registers.get(*position),
            ScalarExpr::Parameter { index, .. } => self.parameters.get(*index),
            _ => None,
        };
        if let Some(Datum::Array(array)) = value { array.elements.len() } else { 0 }
    }

    async fn subquery(&mut self, subquery: &Subquery) -> Result<Datum, Halt> {
        self.charge(1)?;
        let rows = self.nested(&subquery.block).await?;
        let n_rows = rows.len();
        let mut values = rows.into_iter().filter_map(|row| row.into_iter().next());
        Ok(match subquery.result {
            SubqueryResult::Exists => Datum::Bool(n_rows > 0),
            SubqueryResult::Scalar if n_rows > 1 => return Err(Halt::Invalid),
            SubqueryResult::Scalar => values.next().unwrap_or_default(),
            SubqueryResult::Array(element) => {
                Datum::Array(Box::new(ArrayValue::flat(element, values.collect())))
            }
        })
    }

    pub(crate) async fn value(&mut self, expr: &Expr) -> Result<Datum, Halt> {
        self.prepare(expr).await?;
        if expr.calls_routine {
            return self.call(&expr.scalar).await;
        }
        self.evaluate(&expr.scalar)
    }

    /// Evaluates an expression that calls a user's function. That is not charged, because
    /// DataFusion would make the call for more rows.
    pub(crate) fn call<'r>(
        &'r mut self,
        expr: &'r ScalarExpr,
    ) -> BoxFuture<'r, Result<Datum, Halt>> {
        self.host.evaluate(expr, &self.registers, self.parameters, &self.eval)
    }

    /// True if all terms hold for the current registers.
    pub(crate) fn holds(&mut self, terms: &[Expr]) -> impl Future<Output = Result<bool, Halt>> {
        self.holds_after_search(terms, false)
    }

    /// Like `holds`. After an exact search, it skips the terms that the search has answered.
    pub(crate) async fn holds_after_search(
        &mut self,
        terms: &[Expr],
        is_exact: bool,
    ) -> Result<bool, Halt> {
        for term in terms {
            if is_exact && term.is_searched {
                continue;
            }
            self.prepare(term).await?;
            let holds = match term.calls_routine {
                true => matches!(self.call(&term.scalar).await?, Datum::Bool(true)),
                false => scalar::holds(&term.scalar, &self.registers, self.parameters, &self.eval)?,
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(crate) fn save(&self, registers: &[usize]) -> Row {
        registers.iter().map(|register| self.registers[*register].clone()).collect()
    }

    pub(crate) fn restore(&mut self, registers: &[usize], values: Row) {
        for (register, value) in registers.iter().zip(values) {
            self.registers[*register] = value;
        }
    }
}
