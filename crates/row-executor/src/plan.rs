//! Plans: nested loops over keys and indexes, with open parameters.
//!
//! All expressions of a plan read one array of registers: `ScalarExpr::Column` names a register.
//! A correlated subquery therefore needs no parameters.
//!
//! Plans travel to shards (`program`), so a change of these types is a change of the protocol.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

#[doc(hidden)]
pub use cortex_kernels::aggregates::{OrderedBy, Spec};
use cortex_kernels::terms::TermPlan;
use cortex_shard_api::{
    Oid, ScalarExpr, ShardId, SqlType, TableDescriptor, client::RowLock, key::KeyOrder,
};
use serde::{Deserialize, Serialize};

use crate::operators::Combined;

/// One SELECT: nested loops over its relations, then grouping, sorting, locking and projection.
#[derive(Debug, Serialize, Deserialize)]
pub struct Block {
    /// Conditions that read none of the block's relations.
    pub filter: Vec<Expr>,
    pub steps: Vec<Step>,
    pub grouping: Option<Grouping>,
    /// Values in which rows must differ; `None` without DISTINCT.
    pub distinct: Option<Vec<Expr>>,
    /// Empty if the first step delivers the rows in order.
    pub sort: Vec<(Expr, KeyOrder)>,
    pub limit: Option<Expr>,
    pub offset: Option<Expr>,
    /// Under WITH TIES, the number of sort keys that define a tie. Only a search has any.
    #[doc(hidden)]
    #[serde(skip)]
    pub n_tie_keys: usize,
    pub locks: Vec<Lock>,
    /// Registers that are saved for each row until the outputs are computed.
    pub saved: Vec<usize>,
    pub outputs: Outputs,
    #[serde(skip)]
    pub estimate: BlockEstimate,
}

impl Block {
    /// Returns the block's only step if each row that the step reads is a row of the join.
    pub fn unfiltered_scan(&self) -> Option<(&Step, &TableAccess)> {
        let [step @ Step { source: Source::Table(access), .. }] = &self.steps[..] else {
            return None;
        };
        let is_plain = step.on.is_empty() && step.filter.is_empty() && !step.is_outer;
        (is_plain && access.reads_paths() && access.extent != Extent::Whole)
            .then_some((step, access))
    }

    /// Returns the table that is read before any other, if a step reads it.
    #[doc(hidden)]
    pub fn first_table(&self) -> Option<&TableAccess> {
        match &self.steps.first()?.source {
            Source::Table(access) => Some(access),
            Source::Query { block, .. } => block.first_table(),
        }
    }

    /// True if the block's rows are those that it has for each shard of its first step, in turn.
    pub fn is_separable(&self) -> bool {
        let Some(Step { source: Source::Table(first), is_outer: false, .. }) = self.steps.first()
        else {
            return false;
        };
        first.paths.iter().all(|path| path.direction.is_none())
            && self.sort.is_empty()
            && self.grouping.is_none()
            && self.distinct.is_none()
            && self.limit.is_none()
            && self.offset.is_none()
    }
}

/// The columns of a block's rows.
#[derive(Debug, Serialize, Deserialize)]
pub enum Outputs {
    /// The first values of `Block::saved`.
    Saved(usize),
    /// Computed after the sort and the limit.
    Computed(Vec<Expr>),
    /// Only in subqueries.
    Combined(Box<Combined>),
}

/// One relation of a join, which is read for each row of the steps before it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Step {
    /// The relation's columns. A table has two more registers: its row key and the row's version.
    pub registers: Range<usize>,
    pub source: Source,
    /// Conditions for a row to match.
    pub on: Vec<Expr>,
    /// True for the nullable side of a left join.
    pub is_outer: bool,
    /// Conditions that also see the NULL row of a left join.
    pub filter: Vec<Expr>,
    #[serde(skip)]
    pub estimate: Estimate,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Source {
    Table(TableAccess),
    Query {
        #[serde(deserialize_with = "crate::program::nested")]
        block: Box<Block>,
        is_correlated: bool,
    },
}

/// How a step finds the rows of a table.
#[derive(Debug, Serialize, Deserialize)]
pub struct TableAccess {
    #[serde(with = "crate::program::table")]
    pub table: Arc<TableDescriptor>,
    /// All shards with rows; for a reference table only the shard with the primary copy.
    pub shards: Vec<ShardId>,
    /// Positions of the columns that the statement reads.
    pub columns: Vec<usize>,
    /// The columns that are still read if a search in a GIN index turns out to be exact. `None`
    /// if no condition has `Expr::is_searched`.
    pub columns_after_search: Option<Vec<usize>>,
    /// True if the statement reads the row key or the version.
    pub needs_identity: bool,
    pub extent: Extent,
    /// The rows are the union of these paths.
    pub paths: Vec<Path>,
    /// Replaces the paths. A plan with a search does not travel.
    #[doc(hidden)]
    #[serde(skip)]
    pub search: Option<Arc<Search>>,
    /// Replaces the paths for a table with descendants. Only a plan with a search has such a table.
    #[doc(hidden)]
    #[serde(skip)]
    pub members: Option<Box<Members>>,
}

impl TableAccess {
    pub(crate) fn reads_paths(&self) -> bool {
        self.search.is_none() && self.members.is_none()
    }
}

/// Reads a table and its descendants together. The step checks all conditions itself.
#[doc(hidden)]
#[derive(Debug)]
pub struct Members {
    /// The conditions that can exclude a member, over the table's row and `parameters`.
    pub filter: Option<ScalarExpr>,
    pub parameters: Vec<Expr>,
    /// By position in the family.
    pub reads: BTreeMap<usize, MemberRead>,
}

/// Reads one stored table into registers of its own.
#[doc(hidden)]
#[derive(Debug)]
pub struct MemberRead {
    pub access: TableAccess,
    pub first_register: usize,
    /// The value for each register of the whole table.
    pub row: Vec<ScalarExpr>,
}

/// Reads the nearest rows from a vector index, until they yield the block's LIMIT and OFFSET. The
/// block sorts by that distance first, and checks all conditions itself.
#[doc(hidden)]
#[derive(Debug)]
pub struct Search {
    /// Position in `TableDescriptor::indexes`.
    pub index: usize,
    pub vector: Expr,
    /// The conditions that the shards check too, over the table's row and `parameters`.
    pub filter: Option<ScalarExpr>,
    pub parameters: Vec<Expr>,
    pub distance_max: Option<Expr>,
    /// True if other conditions or joins may reject a row.
    pub may_reject: bool,
    /// If the statement reads `tableoid`, the OID of each partition by the prefix of its row keys.
    pub table_oids: BTreeMap<Vec<u8>, Oid>,
}

/// Why a step is expected to read few rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extent {
    /// Conditions select a part of a key or an index.
    Narrow,
    /// LIMIT ends the scan.
    Limited,
    /// The table is read whole, which only a small table allows.
    Whole,
}

/// Ranges of the row key or of one index.
#[derive(Debug, Serialize, Deserialize)]
pub struct Path {
    /// Position in `TableDescriptor::indexes`; `None` for the row key.
    pub index: Option<usize>,
    /// Leading columns of the row key that may have any value; see `Access::KeySkips`.
    pub n_skipped: usize,
    /// True if the keys omit the slot of a hash table; see `Access::AcrossSlots`.
    pub merges_slots: bool,
    /// Type and order of each key column after the skipped ones.
    pub columns: Vec<(SqlType, KeyOrder)>,
    pub probes: Vec<Probe>,
    /// True if each probe names whole primary keys.
    pub is_points: bool,
    /// True if the index entries contain every column that the statement reads.
    pub is_index_only: bool,
    /// `None` if the order of the rows does not matter.
    pub direction: Option<Direction>,
    /// The search in a GIN index that selects among the row keys, with its values.
    pub terms: Option<(TermPlan, Vec<Expr>)>,
}

impl Path {
    /// Returns the expressions of all probes.
    pub fn exprs(&self) -> Vec<&Expr> {
        let mut exprs = Vec::from_iter(self.terms.iter().flat_map(|it| &it.1));
        for probe in &self.probes {
            exprs.extend(probe.prefix.iter().flat_map(|values| match values {
                Values::Null => &[],
                Values::List(list) => list.as_slice(),
                Values::Elements(array) => std::slice::from_ref(array),
            }));
            exprs.extend(probe.bounds.iter().filter_map(|bound| match bound {
                Bound::NotNull => None,
                Bound::Compare(_, value) | Bound::Like(value) | Bound::StartsWith(value) => {
                    Some(value)
                }
            }));
            exprs.extend(probe.shard_key.iter().flatten().filter_map(|part| match part {
                ShardKeyValue::Prefix(_) => None,
                ShardKeyValue::Value(value) => Some(value),
            }));
        }
        exprs
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    Forward,
    Backward,
}

/// Values for the first columns of a key, and bounds for the next column.
#[derive(Debug, Serialize, Deserialize)]
pub struct Probe {
    pub prefix: Vec<Values>,
    pub bounds: Vec<Bound>,
    /// The columns of the shard key; `None` unless all of them are known.
    pub shard_key: Option<Vec<ShardKeyValue>>,
}

/// The values that a key column may have.
#[derive(Debug, Serialize, Deserialize)]
pub enum Values {
    Null,
    List(Vec<Expr>),
    /// The elements of an array.
    Elements(Expr),
}

/// A restriction of a key column. Every bound excludes NULL.
#[derive(Debug, Serialize, Deserialize)]
pub enum Bound {
    NotNull,
    Compare(Comparison, Expr),
    Like(Expr),
    StartsWith(Expr),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ShardKeyValue {
    /// Position in `Probe::prefix`.
    Prefix(usize),
    Value(Expr),
}

/// A scalar expression over registers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Expr {
    pub scalar: ScalarExpr,
    /// Subqueries that fill registers of `scalar` before it is evaluated.
    pub subqueries: Vec<Arc<Subquery>>,
    pub n_nodes: usize,
    /// Array operands of `= ANY`, which is as expensive as the array is long.
    pub arrays: Vec<ScalarExpr>,
    /// True for a condition in `Step::on` that an exact search in a GIN index makes needless.
    pub is_searched: bool,
    /// True if only the host can evaluate `scalar`. Only a plan with a search has such expressions.
    #[doc(hidden)]
    #[serde(skip)]
    pub calls_routine: bool,
    /// True if a subquery with such a call is in a branch, which a row may skip.
    #[doc(hidden)]
    #[serde(skip)]
    pub skips_subqueries: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Subquery {
    pub register: usize,
    pub result: SubqueryResult,
    #[serde(deserialize_with = "crate::program::nested")]
    pub block: Block,
    pub is_correlated: bool,
}

/// The value that a subquery stores in its register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubqueryResult {
    Scalar,
    Exists,
    /// An array with elements of this type.
    Array(SqlType),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Grouping {
    /// Empty: all rows form one group, which also exists without rows.
    pub keys: Vec<Expr>,
    pub aggregates: Vec<Aggregate<Expr>>,
    /// Registers that are saved from the first row of each group.
    pub saved: Vec<usize>,
    pub having: Vec<Expr>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Aggregate<E> {
    pub register: usize,
    pub function: Function,
    /// `None` for `count(*)`.
    pub argument: Option<E>,
    pub filter: Option<E>,
    pub is_distinct: bool,
}

/// How an aggregate combines its values.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Function {
    Count,
    Least,
    Greatest,
    /// `add` reads the sum and the next value. `divide` reads the sum and the count.
    Sum {
        add: ScalarExpr,
        divide: Option<ScalarExpr>,
    },
    General(Box<General>),
}

impl Function {
    /// Returns the expressions that the function evaluates besides `Aggregate::argument`.
    #[doc(hidden)]
    pub fn inputs(&self) -> Vec<&ScalarExpr> {
        let Function::General(general) = self else { return Vec::new() };
        general.second.iter().chain(general.order.iter().map(|it| &it.0)).collect()
    }
}

/// Any other aggregate, with the state that DataFusion uses too. Its expressions have no subqueries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct General {
    pub spec: Spec,
    /// The second argument.
    pub second: Option<ScalarExpr>,
    pub order: Vec<(ScalarExpr, KeyOrder)>,
}

impl General {
    /// First protocol version with these aggregates in programs.
    pub const SINCE: u32 = 14;
}

/// FOR UPDATE or FOR SHARE of one table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lock {
    #[serde(with = "crate::program::table")]
    pub table: Arc<TableDescriptor>,
    /// Position of the row key in `Block::saved`. The version follows it.
    pub key: usize,
    pub strength: LockStrength,
    pub wait: LockWait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockStrength {
    Update,
    Share,
    NoKeyUpdate,
    KeyShare,
}

impl LockStrength {
    /// Returns the keywords of the locking clause.
    pub fn clause(self) -> &'static str {
        match self {
            LockStrength::Update => "FOR UPDATE",
            LockStrength::NoKeyUpdate => "FOR NO KEY UPDATE",
            LockStrength::Share => "FOR SHARE",
            LockStrength::KeyShare => "FOR KEY SHARE",
        }
    }
}

impl From<LockStrength> for RowLock {
    fn from(strength: LockStrength) -> RowLock {
        match strength {
            LockStrength::Update => RowLock::Update,
            LockStrength::NoKeyUpdate => RowLock::NoKeyUpdate,
            LockStrength::Share => RowLock::Share,
            LockStrength::KeyShare => RowLock::KeyShare,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockWait {
    Wait,
    Nowait,
    SkipLocked,
}

/// A comparison with a constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// The comparison with its sides swapped.
    pub fn flipped(self) -> Comparison {
        match self {
            Comparison::Equal => Comparison::Equal,
            Comparison::NotEqual => Comparison::NotEqual,
            Comparison::Less => Comparison::Greater,
            Comparison::LessOrEqual => Comparison::GreaterOrEqual,
            Comparison::Greater => Comparison::Less,
            Comparison::GreaterOrEqual => Comparison::LessOrEqual,
        }
    }
}

/// The expected size and effort of a step or a block. All zero in a plan without an `Estimator`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Estimate {
    /// Rows that result; for a step, from each row of the steps before it.
    pub rows: f64,
    /// Effort of producing `rows`, in rows read.
    pub work: f64,
    /// Effort that does not repeat, because the executor caches the rows.
    pub setup: f64,
    /// Bytes of a row.
    pub width: f64,
    /// True if a table is read whole that is too large for that.
    pub is_too_large: bool,
}

/// The estimates for the stages of a block.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockEstimate {
    /// Rows after GROUP BY.
    pub groups: f64,
    /// Rows after DISTINCT.
    pub distinct: f64,
    pub result: Estimate,
    /// True if a LIMIT can end the loops.
    pub stops_early: bool,
}

impl Estimate {
    /// Returns the estimate of these loops with another one inside.
    pub fn then(self, inner: Estimate) -> Estimate {
        Estimate {
            rows: self.rows * inner.rows,
            work: self.work + self.rows * inner.work,
            setup: self.setup + inner.setup,
            width: self.width + inner.width,
            is_too_large: self.is_too_large || inner.is_too_large,
        }
    }

    /// Returns the effort until `n_wanted` rows are found.
    pub fn work_for(self, n_wanted: Option<f64>) -> f64 {
        self.setup + self.work * n_wanted.map_or(1.0, |n| (n / self.rows.max(1.0)).min(1.0))
    }
}
