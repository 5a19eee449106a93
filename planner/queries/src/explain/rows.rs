//! The tree of a plan of the row executor.

use std::collections::BTreeSet;

pub use cortex_row_executor::StepCounts;
use cortex_row_executor::operators::Operator;
use cortex_row_executor::search::scans_key;
use cortex_shard_api::{ShardId, client::Access, descriptor::Placement};

use super::{Actual, Explain, Node, costs::NodeEstimate};
use crate::{
    query::LockWait,
    route::{self, Route, ShardScan},
    rows::{Block, Direction, Estimate, Expr, Outputs, Path, Source, Step, TableAccess},
};

/// The part of an explanation that depends on the parameter values.
#[derive(Debug, Default)]
pub struct Observed {
    /// The shards that the first step of the outermost block reads.
    pub shards: Option<Vec<ShardId>>,
    /// With ANALYZE: the number of result rows, and the rows that each step read.
    pub actual: Option<(usize, StepCounts)>,
}

/// Explains the outermost block of a statement.
pub fn explain_rows(block: &Block, observed: &Observed) -> Explain {
    let mut tree = Tree {
        counts: observed.actual.as_ref().map(|(_, counts)| counts),
        first: block.steps.first().map(|step| step.registers.start).zip(observed.shards.as_deref()),
        shown: BTreeSet::new(),
    };
    let mut root = node("RowExecutor", "Result", vec![tree.block(block)]);
    root.actual =
        observed.actual.as_ref().map(|(rows, _)| Actual { rows: *rows, time: None, bytes: None });
    Explain { root }
}

fn node(name: &str, node_type: &'static str, children: Vec<Node>) -> Node {
    Node { name: name.to_owned(), node_type, children, ..Node::default() }
}

fn with(mut node: Node, detail: &str) -> Node {
    node.details.push(("", detail.to_owned()));
    node
}

struct Tree<'a> {
    counts: Option<&'a StepCounts>,
    /// The first register of the step whose shards are known, and these shards.
    first: Option<(usize, &'a [ShardId])>,
    /// Registers of the subqueries that are in the tree already.
    shown: BTreeSet<usize>,
}

impl Tree<'_> {
    fn block(&mut self, block: &Block) -> Node {
        let (mut joined, mut rows, mut width) = (None, 1.0, 0.0);
        for step in &block.steps {
            let read = self.step(step);
            (rows, width) = (rows * step.estimate.rows, width + step.estimate.width);
            joined = Some(match joined {
                None => read,
                Some(left) => {
                    let mut join = node("LookupJoin", "Nested Loop", vec![left, read]);
                    (join.known.rows, join.known.width) = (Some(rows), Some(width));
                    with(join, if step.is_outer { "left" } else { "inner" })
                }
            });
        }
        let mut top = joined.unwrap_or_else(|| node("OneRow", "Result", Vec::new()));
        self.add_subqueries(&mut top, &block.filter);
        if let Some(grouping) = &block.grouping {
            top = node("Aggregate", "Aggregate", vec![top]);
            top.known.rows = Some(block.estimate.groups);
            let inputs =
                grouping.aggregates.iter().flat_map(|it| it.argument.iter().chain(&it.filter));
            self.add_subqueries(&mut top, inputs.chain(&grouping.keys).chain(&grouping.having));
        }
        if block.distinct.is_some() {
            top = node("Distinct", "Unique", vec![top]);
            top.known.rows = Some(block.estimate.distinct);
        }
        if !block.sort.is_empty() {
            top = node("Sort", "Sort", vec![top]);
            self.add_subqueries(&mut top, block.sort.iter().map(|(key, _)| key));
        }
        for lock in &block.locks {
            let strength = lock.strength.clause().trim_start_matches("FOR ").to_lowercase();
            let wait = match lock.wait {
                LockWait::Wait => "",
                LockWait::Nowait => " nowait",
                LockWait::SkipLocked => " skip locked",
            };
            let detail = format!("{} for {strength}{wait}", lock.table.name);
            top = with(node("LockRows", "LockRows", vec![top]), &detail);
        }
        if block.limit.is_some() || block.offset.is_some() {
            top = node("Limit", "Limit", vec![top]);
            top.known.rows = Some(block.estimate.result.rows.max(1.0));
            self.add_subqueries(&mut top, block.limit.iter().chain(&block.offset));
        }
        top = self.outputs(top, &block.outputs);
        top.known.width = Some(block.estimate.result.width);
        top
    }

    fn outputs(&mut self, mut top: Node, outputs: &Outputs) -> Node {
        let combined = match outputs {
            Outputs::Saved(_) => return top,
            Outputs::Computed(outputs) => {
                self.add_subqueries(&mut top, outputs);
                return top;
            }
            Outputs::Combined(combined) => combined,
        };
        let (name, node_type) = match combined.operator {
            Operator::Append => ("Union", "Append"),
            Operator::Match { keeps_matches: true, .. } => ("Intersect", "SetOp"),
            Operator::Match { .. } => ("Except", "SetOp"),
            Operator::FirstOfEach(_) => ("DistinctOn", "Unique"),
            Operator::Windows(_) => ("Window", "WindowAgg"),
            Operator::Recursion { .. } => ("RecursiveUnion", "Recursive Union"),
            Operator::Sets(_) => ("FunctionScan", "Function Scan"),
            Operator::LastRows(_) => return node("WorkTable", "WorkTable Scan", Vec::new()),
        };
        let mut inputs = vec![self.outputs(top, &combined.outputs)];
        inputs.extend(combined.other.as_ref().map(|it| self.block(it)));
        node(name, node_type, inputs)
    }

    fn step(&mut self, step: &Step) -> Node {
        let mut read = match &step.source {
            Source::Query { block, .. } => {
                node("SubqueryScan", "Subquery Scan", vec![self.block(block)])
            }
            Source::Table(access) => {
                let shards = self.first.filter(|(first, _)| *first == step.registers.start);
                let mut read = table(access, shards.map(|(_, shards)| shards));
                let members = access.members.iter().flat_map(|it| it.reads.values());
                let steps = members.map(|it| it.first_register).chain([step.registers.start]);
                let rows = (self.counts).map(|counts| steps.filter_map(|it| counts.get(&it)).sum());
                read.actual = rows.map(|rows| Actual { rows, time: None, bytes: None });
                self.add_subqueries(&mut read, access.paths.iter().flat_map(Path::exprs));
                self.add_subqueries(&mut read, access.search.iter().map(|it| &it.vector));
                let n_scans = self.counts.and_then(|it| it.get(&scans_key(step.registers.start)));
                if n_scans.is_some_and(|it| *it > 0) {
                    read.details.push(("strategy", "all rows".to_owned()));
                }
                read
            }
        };
        let Estimate { rows, width, work, setup, .. } = step.estimate;
        let n_read = if matches!(step.source, Source::Table(_)) { work + setup } else { 0.0 };
        read.known = NodeEstimate { rows: Some(rows.max(1.0)), width: Some(width), n_read };
        if !step.on.is_empty() || !step.filter.is_empty() {
            read.details.push(("filter", "on the row".to_owned()));
        }
        self.add_subqueries(&mut read, step.on.iter().chain(&step.filter));
        read
    }

    fn add_subqueries<'e>(&mut self, to: &mut Node, exprs: impl IntoIterator<Item = &'e Expr>) {
        for subquery in exprs.into_iter().flat_map(|expr| &expr.subqueries) {
            if self.shown.insert(subquery.register) {
                let plan = node("Subquery", "Subquery Scan", vec![self.block(&subquery.block)]);
                let runs = if subquery.is_correlated { "for each row" } else { "once" };
                to.children.push(with(plan, runs));
            }
        }
    }
}

fn table(access: &TableAccess, shards: Option<&[ShardId]>) -> Node {
    if let Some(search) = &access.search {
        let mut read = with(node("VectorScan", "Index Scan", Vec::new()), &access.table.name);
        read.details.push(("index", access.table.indexes[search.index].name.clone()));
        read.details.extend(search.filter.is_some().then(|| ("pushed", "filter".to_owned())));
        return read;
    }
    let is_whole = |path: &Path| {
        path.probes.iter().all(|probe| probe.prefix.is_empty() && probe.bounds.is_empty())
    };
    let (name, node_type) = match access.paths.as_slice() {
        [path] if path.is_index_only => ("IndexOnlyScan", "Index Only Scan"),
        [path] if path.index.is_some() || path.terms.is_some() => ("IndexScan", "Index Scan"),
        [path] if is_whole(path) && path.direction.is_none() => ("TableScan", "Seq Scan"),
        [_] => ("KeyScan", "Index Scan"),
        _ => ("UnionScan", "BitmapOr"),
    };
    let key = |path: &Path| match path.terms.as_ref().map(|it| it.0.index).or(path.index) {
        Some(index) => format!("index {}", access.table.indexes[index].name),
        None if path.n_skipped > 0 => route::Path::KeySkips.to_string(),
        None if path.merges_slots => "key, merging slots".to_owned(),
        None if path.is_points => "key".to_owned(),
        None if is_whole(path) => "full scan".to_owned(),
        None => "key range".to_owned(),
    };
    let mut read = with(node(name, node_type, Vec::new()), &access.table.name);
    read.details
        .push(("route", shards.map_or_else(|| route(access), |it| known_route(access, it))));
    read.details.push(("access", access.paths.iter().map(key).collect::<Vec<_>>().join(" or ")));
    read.details.extend(access.paths.iter().find_map(|path| match path.direction? {
        Direction::Forward => Some(("order", "forward".to_owned())),
        Direction::Backward => Some(("order", "backward".to_owned())),
    }));
    read
}

fn known_route(access: &TableAccess, shards: &[ShardId]) -> String {
    let scans = shards.iter().map(|shard| ShardScan { shard: *shard, access: Access::Full });
    let (n_shards, path) = (access.shards.len(), route::Path::Full);
    Route { scans: scans.collect(), n_shards, replicas: Vec::new(), path }.to_string()
}

/// Describes the shards of a lookup, which the values choose when the statement runs.
fn route(access: &TableAccess) -> String {
    let is_range = matches!(access.table.placement, Placement::Range { .. });
    let is_pruned = |path: &Path| {
        path.probes.iter().all(|probe| {
            let has_range = !probe.prefix.is_empty() || !probe.bounds.is_empty();
            probe.shard_key.is_some()
                || is_range && path.index.is_none() && path.n_skipped == 0 && has_range
        })
    };
    match access.shards.as_slice() {
        [only] => format!("One(shard {only})"),
        all if access.paths.iter().all(is_pruned) => format!("ByShardKey({})", all.len()),
        all => format!("All({})", all.len()),
    }
}
