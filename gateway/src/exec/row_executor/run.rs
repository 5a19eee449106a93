//! The state of one attempt: its registers, its work limit and its snapshots.

use std::{collections::BTreeMap, sync::Arc};

use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::{
    explain::StepCounts,
    rows::{Block, Expr, RowPlan, Subquery, SubqueryResult},
};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, SnapshotId,
    client::{RequestContext, Row, ShardClient},
    value::ArrayValue,
};

use super::{Halt, SMALL_TABLE_ROWS};
use crate::exec::{session::Session, settings::RowExecutor};

/// Work of one attempt at most. One unit is roughly half a microsecond, so an attempt that fails
/// costs a few times as much as DataFusion's planning.
const WORK_MAX: usize = 32_768;

/// The limits grow by this factor under `cortex.row_executor = always`.
const ALWAYS_FACTOR: usize = 64;

const REQUEST_WORK: usize = 12;

/// Work of waiting for another process. DataFusion joins more rows in fewer round trips.
const ROUND_TRIP_WORK: usize = 400;

/// Expression nodes, or array elements, that count as one unit.
const NODES_PER_UNIT: usize = 8;

/// Work after which other tasks get the thread, and a cancellation takes effect.
const YIELD_WORK: usize = 2_048;

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub opens_snapshots: bool,
    /// EXPLAIN ANALYZE counts rows and takes no locks.
    pub explains: bool,
    /// Attempts that ended because a row had changed.
    pub n_retries: usize,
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

pub(super) struct Run<'a> {
    pub session: &'a mut Session,
    pub options: Options,
    pub registers: Vec<Datum>,
    pub eval: EvalContext,
    /// Rows that do not depend on the enclosing rows, by the first register of their step.
    pub cached_rows: BTreeMap<usize, Arc<[Row]>>,
    pub small_table_rows: usize,
    plan: &'a RowPlan,
    parameters: &'a [Datum],
    base: RequestContext,
    visited: BTreeMap<ShardId, Visited>,
    /// Registers of the uncorrelated subqueries that have run.
    computed: Vec<usize>,
    counts: StepCounts,
    work: usize,
    work_max: usize,
    next_yield: usize,
}

impl<'a> Run<'a> {
    pub fn new(
        session: &'a mut Session,
        plan: &'a RowPlan,
        parameters: &'a [Datum],
        options: Options,
    ) -> Run<'a> {
        let is_forced = session.settings.row_executor() == RowExecutor::Always;
        let factor = if is_forced { ALWAYS_FACTOR } else { 1 };
        Run {
            options,
            registers: vec![Datum::Null; plan.n_registers],
            eval: session.eval_context(),
            cached_rows: BTreeMap::new(),
            small_table_rows: SMALL_TABLE_ROWS * factor,
            plan,
            parameters,
            base: session.read_base(),
            visited: BTreeMap::new(),
            computed: Vec::new(),
            counts: StepCounts::new(),
            work: 0,
            work_max: WORK_MAX * factor,
            next_yield: YIELD_WORK,
            session,
        }
    }

    /// Returns the rows of the statement's outermost block.
    pub async fn statement(&mut self, block: &Block) -> Result<Vec<Row>, Halt> {
        self.compute_constants()?;
        let rows = self.select(block).await?;
        if !self.plan.has_effects {
            return self.project(block, rows).await;
        }
        // DataFusion would repeat the effects, so from here on the attempt cannot be given up.
        self.work_max = usize::MAX;
        self.project(block, rows).await.map_err(|halt| match halt {
            Halt::Value(error) => Halt::Failed(Box::new((*error).into())),
            halt => halt,
        })
    }

    pub fn compute_constants(&mut self) -> Result<(), Halt> {
        for (register, constant) in &self.plan.constants {
            self.registers[*register] = self.evaluate(constant)?;
        }
        Ok(())
    }

    pub fn into_counts(self) -> StepCounts {
        self.counts
    }

    pub fn count_read(&mut self, first_register: usize, n_rows: usize) {
        if self.options.explains {
            *self.counts.entry(first_register).or_default() += n_rows;
        }
    }

    /// Adds work, and fails once the attempt has reached its limit.
    pub fn charge(&mut self, work: usize) -> Result<(), Halt> {
        self.work = self.work.saturating_add(work);
        if self.work > self.work_max { Err(Halt::TooLarge) } else { Ok(()) }
    }

    pub fn work_left(&self) -> usize {
        self.work_max.saturating_sub(self.work)
    }

    /// Fails if so much more work would exceed the limit.
    pub fn expect(&self, work: usize) -> Result<(), Halt> {
        if self.work.saturating_add(work) > self.work_max { Err(Halt::TooLarge) } else { Ok(()) }
    }

    /// Lets other tasks run now and then. Requests to a shard in this process never do.
    pub async fn cooperate(&mut self) {
        if self.work >= self.next_yield {
            self.next_yield = self.work + YIELD_WORK;
            tokio::task::yield_now().await;
        }
    }

    /// Returns the client and the context for one request. All requests to a shard see one state.
    pub async fn reach(
        &mut self,
        shard: ShardId,
    ) -> Result<(Arc<dyn ShardClient>, RequestContext), Halt> {
        if !self.visited.contains_key(&shard) {
            let client = self.session.readers().get(shard)?;
            let snapshot = match self.options.opens_snapshots {
                true => Some(client.open_snapshot(&self.base, &[]).await?),
                false => None,
            };
            self.visited.insert(shard, Visited { client, snapshot });
        } else if !self.options.opens_snapshots {
            return Err(Halt::NeedsSnapshots);
        }
        let Visited { client, snapshot } = &self.visited[&shard];
        let reached = (client.clone(), RequestContext { snapshot: *snapshot, ..self.base.clone() });
        self.charge(REQUEST_WORK).map(|()| reached)
    }

    /// Charges for requests that are sent together.
    pub fn charge_round_trip(&mut self, client: &dyn ShardClient) -> Result<(), Halt> {
        self.charge(if client.is_remote() { ROUND_TRIP_WORK } else { 0 })
    }

    fn evaluate(&self, expr: &ScalarExpr) -> Result<Datum, Halt> {
        Ok(scalar::evaluate(expr, &self.registers, self.parameters, &self.eval)?)
    }

    /// Runs the subqueries of an expression, and charges for its evaluation.
    async fn prepare(&mut self, expr: &Expr) -> Result<(), Halt> {
        for subquery in &expr.subqueries {
            if subquery.is_correlated || !self.computed.contains(&subquery.register) {
                self.registers[subquery.register] = self.subquery(subquery).await?;
                self.computed.extend((!subquery.is_correlated).then_some(subquery.register));
            }
        }
        let n_elements: usize = expr.arrays.iter().map(|array| self.array_length(array)).sum();
        self.charge((expr.n_nodes + n_elements) / NODES_PER_UNIT)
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

    pub async fn value(&mut self, expr: &Expr) -> Result<Datum, Halt> {
        self.prepare(expr).await?;
        self.evaluate(&expr.scalar)
    }

    /// True if all terms hold for the current registers.
    pub async fn holds(&mut self, terms: &[Expr]) -> Result<bool, Halt> {
        for term in terms {
            self.prepare(term).await?;
            if !scalar::holds(&term.scalar, &self.registers, self.parameters, &self.eval)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub fn save(&self, registers: &[usize]) -> Row {
        registers.iter().map(|register| self.registers[*register].clone()).collect()
    }

    pub fn restore(&mut self, registers: &[usize], values: Row) {
        for (register, value) in registers.iter().zip(values) {
            self.registers[*register] = value;
        }
    }
}
