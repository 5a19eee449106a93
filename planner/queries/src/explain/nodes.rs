//! Physical operators as nodes of the explained tree.

use std::{cell::Cell, sync::Arc, time::Duration};

use cortex_functions::{
    broadcast_rows::BroadcastRowsExec, lookup_join::KeyTapExec, table_scan::TableScanExec,
};
use cortex_shard_api::{ShardId, report::OperatorCounts};
use datafusion::{
    common::JoinType,
    physical_expr::{
        PhysicalExpr,
        aggregate::AggregateFunctionExpr,
        expressions::{Column, Literal},
    },
    physical_plan::{
        ExecutionPlan,
        aggregates::{AggregateExec, AggregateMode},
        coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec,
        display::DisplayableExecutionPlan,
        empty::EmptyExec,
        filter::FilterExec,
        joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec},
        limit::{GlobalLimitExec, LocalLimitExec},
        metrics::MetricsSet,
        placeholder_row::PlaceholderRowExec,
        projection::ProjectionExec,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
        union::UnionExec,
        windows::{BoundedWindowAggExec, WindowAggExec},
    },
};

use super::{
    Actual, Node,
    expression::{Names, expression, list, name, order},
    search,
};
use crate::{
    operators::{
        InOrderExec, RebatchExec, RowWiseExec, ShardFragmentExec,
        for_each_row::{ForEachRowExec, RUNS},
        once::OnceExec,
        scatter::SHARD_TIME,
        shuffle::ShuffleExec,
        table::ScanNote,
        vector_top_k::VectorTopKExec,
    },
    query::sorted_search::fallback_warning,
    route::Path,
};

/// Maximum number of listed columns and expressions.
const LISTED_MAX: usize = 20;

/// How DataFusion names an expression that it computes once for several uses.
const COMMON_PREFIX: &str = "__common_expr";

/// The tree of a plan.
pub fn tree(plan: &Arc<dyn ExecutionPlan>, analyze: bool) -> Node {
    let mut names = Names::new();
    collect_names(plan, &mut names);
    build(plan, if analyze { MetricsSource::Here } else { MetricsSource::Not }, &names)
}

/// Where the counts of an operator are.
#[derive(Clone, Copy)]
enum MetricsSource<'a> {
    Not,
    /// The operator ran in the gateway and holds its own metrics.
    Here,
    /// The operator ran in shards, which reported its metrics.
    InShards(&'a Reports<'a>),
}

/// The reports of a fragment's shards. Operators are visited in report order.
struct Reports<'a> {
    shards: Vec<(ShardId, &'a [OperatorCounts])>,
    next: Cell<usize>,
}

impl Reports<'_> {
    /// Returns the next operator's statistics on each shard that reported them.
    fn next(&self) -> Vec<(ShardId, OperatorCounts)> {
        let place = self.next.replace(self.next.get() + 1);
        let of =
            |(shard, counts): &(ShardId, &[OperatorCounts])| Some((*shard, *counts.get(place)?));
        self.shards.iter().filter_map(of).collect()
    }
}

pub(super) fn as_projection(plan: &dyn ExecutionPlan) -> Option<&ProjectionExec> {
    plan.downcast_ref().or_else(|| plan.downcast_ref().map(RowWiseExec::projection))
}

/// Collects the expressions of the aggregate and group columns that the binder names by number.
/// Goes innermost first, so that later expressions can reference earlier ones.
fn collect_names(plan: &Arc<dyn ExecutionPlan>, names: &mut Names) {
    if let Some(fragment) = plan.downcast_ref::<ShardFragmentExec>() {
        fragment.broadcasts().iter().for_each(|small| collect_names(small, names));
        collect_names(fragment.fragment(), names);
        return;
    }
    if let Some(shuffle) = plan.downcast_ref::<ShuffleExec>() {
        collect_names(shuffle.producer.fragment(), names);
    }
    for child in plan.children() {
        collect_names(child, names);
    }
    if let Some(projection) = as_projection(&**plan) {
        let shared = |alias: &str| alias.starts_with(COMMON_PREFIX);
        for output in projection.expr().iter().filter(|output| shared(&output.alias)) {
            names.insert(output.alias.clone(), expression(&output.expr, names));
        }
    }
    let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else { return };
    if matches!(aggregate.mode(), AggregateMode::Final | AggregateMode::FinalPartitioned) {
        return;
    }
    let groups = aggregate.group_expr().expr().iter();
    for (expr, alias) in groups.filter(|(expr, _)| !expr.is::<Column>()) {
        names.insert(alias.clone(), expression(expr, names));
    }
    for call in aggregate.aggr_expr() {
        names.insert(call.name().to_owned(), aggregate_call(call, names));
    }
}

/// The node of an operator.
fn build(plan: &Arc<dyn ExecutionPlan>, counted: MetricsSource<'_>, names: &Names) -> Node {
    if let Some(fragment) = plan.downcast_ref::<ShardFragmentExec>() {
        return shard_fragment(fragment, !matches!(counted, MetricsSource::Not), names);
    }
    if let Some(search) = plan.downcast_ref::<VectorTopKExec>() {
        return vector_search(search, counted, names);
    }
    if let Some(input) = plan.downcast_ref::<ShuffleExec>() {
        return shuffle(input, counted, names);
    }
    let (actual, parts, copied) = match counted {
        MetricsSource::Not => (None, vec![], None),
        MetricsSource::Here => (Some(actual(plan.as_ref())), vec![], None),
        MetricsSource::InShards(reports) => {
            let counts = reports.next();
            let copied = columns_used(&counts);
            let parts: Vec<(ShardId, Actual)> =
                counts.iter().map(|(shard, counts)| (*shard, in_shard(counts))).collect();
            let is_there = !parts.is_empty();
            (is_there.then(|| parts.iter().map(|(_, actual)| *actual).sum()), parts, copied)
        }
    };
    let mut children: Vec<Node> =
        plan.children().into_iter().map(|child| build(child, counted, names)).collect();
    let is_silent = plan.is::<RebatchExec>()
        || plan.is::<CooperativeExec>()
        || plan.is::<KeyTapExec>()
        || plan.downcast_ref::<OnceExec>().is_some_and(|once| !once.is_shared());
    if is_silent && let Some(only) = children.pop() {
        return only;
    }
    let (node_type, name, mut details) = describe(plan.as_ref(), names);
    if let Some((copied, read)) = copied {
        details.extend([("from columns", copied.to_string()), ("from rows", read.to_string())]);
    }
    let operator = Some(plan.clone());
    Node { name, node_type, details, actual, parts, children, operator, ..Node::default() }
}

fn in_shard(counts: &OperatorCounts) -> Actual {
    Actual {
        rows: usize::try_from(counts.rows).unwrap_or(usize::MAX),
        time: Some(Duration::from_nanos(counts.nanos)),
        bytes: None,
    }
}

/// Returns the rows read from the column cache and the rows read from storage in addition. `None`
/// if the cache supplied no rows.
fn columns_used(counts: &[(ShardId, OperatorCounts)]) -> Option<(u64, u64)> {
    let sum = |of: fn(&OperatorCounts) -> u64| counts.iter().map(|(_, counts)| of(counts)).sum();
    let (rows, copied): (u64, u64) = (sum(|counts| counts.rows), sum(|counts| counts.copied));
    (copied > 0).then(|| (copied, rows.saturating_sub(copied)))
}

fn actual(plan: &dyn ExecutionPlan) -> Actual {
    let metrics = plan.metrics().unwrap_or_default();
    let nanos = metrics.elapsed_compute().unwrap_or(0);
    Actual {
        rows: metrics.output_rows().unwrap_or(0),
        time: Some(Duration::from_nanos(nanos as u64)),
        bytes: None,
    }
}

/// Returns the node of a search, with its queries if there are several, and its fallback sort.
fn vector_search(vectors: &VectorTopKExec, counted: MetricsSource<'_>, names: &Names) -> Node {
    let mut children = Vec::new();
    if !search::is_plain(vectors) {
        children.push(build(vectors.queries(), counted, names));
    }
    let n_sorted = vectors.search_metrics().exact;
    if n_sorted > 0 {
        children.push(Node {
            name: "SortedInstead".to_owned(),
            node_type: "Result",
            details: vec![("queries", n_sorted.to_string()), ("warning", fallback_warning())],
            children: vec![build(&vectors.exact(), counted, names)],
            ..Node::default()
        });
    }
    search::operator(vectors, !matches!(counted, MetricsSource::Not), names, children)
}

fn shard_fragment(fragment: &ShardFragmentExec, analyze: bool, names: &Names) -> Node {
    let reported = fragment.reports().filter_map(|(shard, it)| Some((shard, it.operators()?)));
    let reports = Reports { shards: reported.collect(), next: Cell::new(0) };
    let unreported = fragment.reports().filter(|(_, report)| report.operators().is_none());
    let unreported: Vec<String> = unreported.map(|(shard, _)| shard.to_string()).collect();
    let metrics = fragment.metrics().filter(|_| analyze).unwrap_or_default();
    let shards: Vec<(ShardId, Actual)> = if analyze {
        let shards = fragment.shards().iter().enumerate();
        shards.map(|(partition, shard)| (*shard, of_partition(&metrics, partition))).collect()
    } else {
        vec![]
    };
    let broadcasts = fragment.broadcasts().iter();
    let numbers = fragment.shards().iter().map(|shard| shard.to_string());
    let mut details = vec![("shards", list(numbers))];
    if analyze && !unreported.is_empty() {
        // The reader stopped early, so these shards reported no statistics.
        details.push(("stopped", list(unreported)));
    }
    let here = if analyze { MetricsSource::Here } else { MetricsSource::Not };
    let inside = if analyze { MetricsSource::InShards(&reports) } else { MetricsSource::Not };
    Node {
        name: "ShardFragment".to_owned(),
        node_type: "Custom Scan",
        details,
        actual: analyze.then(|| Actual {
            rows: metrics.output_rows().unwrap_or(0),
            time: None,
            bytes: None,
        }),
        shards,
        children: [build(fragment.fragment(), inside, names)]
            .into_iter()
            .chain(broadcasts.enumerate().map(|(number, small)| {
                let mut details = vec![("", format!("rows {number}"))];
                if fragment.joined_here() == Some(true) {
                    details.push(("", "too many to be sent: joined here".to_owned()));
                }
                let child = build(small, here, names);
                let actual = child.actual.map(|actual| Actual { time: None, ..actual });
                Node {
                    name: "Broadcast".to_owned(),
                    node_type: "Custom Scan",
                    details,
                    actual,
                    children: vec![child],
                    ..Node::default()
                }
            }))
            .collect(),
        ..Node::default()
    }
}

/// Returns a node with the rows that each shard received, over one with those that each has sent.
fn shuffle(input: &ShuffleExec, counted: MetricsSource<'_>, names: &Names) -> Node {
    let total = |shards: &[(ShardId, Actual)]| {
        (!shards.is_empty()).then(|| Actual { time: None, ..shards.iter().map(|it| it.1).sum() })
    };
    let received =
        if let MetricsSource::InShards(reports) = counted { reports.next() } else { vec![] };
    let shards =
        Vec::from_iter(received.iter().map(|(shard, it)| {
            (*shard, Actual { time: None, bytes: Some(it.bytes), ..in_shard(it) })
        }));
    let mut stage = shard_fragment(&input.producer, !matches!(counted, MetricsSource::Not), names);
    let sent = stage.children[0].parts.iter();
    stage.shards = sent.map(|(shard, it)| (*shard, Actual { time: None, ..*it })).collect();
    (stage.name, stage.actual) = ("Stage".to_owned(), total(&stage.shards));
    let detail = match &input.keys[..] {
        [] => ("", "all rows to each shard".to_owned()),
        keys => ("keys", listed(keys.iter().map(|key| expression(key, names)))),
    };
    Node {
        name: "Shuffle".to_owned(),
        node_type: "Custom Scan",
        details: vec![detail],
        actual: total(&shards),
        shards,
        children: vec![stage],
        ..Node::default()
    }
}

/// Returns one shard's row count and the time from the request to its last row.
fn of_partition(metrics: &MetricsSet, partition: usize) -> Actual {
    let own = || metrics.iter().filter(|metric| metric.partition() == Some(partition));
    let sum = |name: &str| -> usize {
        own().filter(|metric| metric.value().name() == name).map(|m| m.value().as_usize()).sum()
    };
    Actual {
        rows: sum("output_rows"),
        time: Some(Duration::from_nanos(sum(SHARD_TIME) as u64)),
        bytes: None,
    }
}

type Description = (&'static str, String, Vec<(&'static str, String)>);

fn describe(plan: &dyn ExecutionPlan, names: &Names) -> Description {
    scan(plan)
        .or_else(|| one_input(plan, names))
        .or_else(|| for_each_row(plan, names))
        .or_else(|| merge(plan, names))
        .or_else(|| join(plan, names))
        .unwrap_or_else(|| other(plan))
}

fn described(
    node_type: &'static str,
    name: &str,
    details: Vec<(&'static str, String)>,
) -> Option<Description> {
    Some((node_type, name.to_owned(), details))
}

fn scan(plan: &dyn ExecutionPlan) -> Option<Description> {
    let scan = plan.downcast_ref::<TableScanExec>()?;
    let spec = &scan.partitions().first()?.spec;
    let mut details = vec![("", spec.table.name.clone())];
    let mut node_type = "Seq Scan";
    if let Some(note) = scan.note().downcast_ref::<ScanNote>() {
        details.push(("route", note.route.to_string()));
        details.push(("access", note.route.path.to_string()));
        if !matches!(note.route.path, Path::Full | Path::Slots(_)) {
            node_type = "Index Scan";
        }
    }
    if let Some(members) = scan.members() {
        const SHOWN_MAX: usize = 8;
        let mut seen = std::collections::BTreeSet::new();
        let tables = Vec::from_iter(members.map(|it| &it.table).filter(|it| seen.insert(it.oid)));
        let names = tables.iter().take(SHOWN_MAX).map(|it| it.name.clone());
        let more = (tables.len() > SHOWN_MAX).then(|| format!("{} more", tables.len() - SHOWN_MAX));
        details.push(("partitions", listed(names.chain(more))));
    }
    let columns = spec.columns.iter().filter_map(|position| spec.table.columns.get(*position));
    details.push(("columns", listed(columns.map(|column| column.name.clone()))));
    details.extend(spec.limit.map(|limit| ("limit", limit.to_string())));
    described(node_type, "TableScan", details)
}

fn one_input(plan: &dyn ExecutionPlan, names: &Names) -> Option<Description> {
    if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        let limit = filter.fetch().map(|limit| ("limit", limit.to_string()));
        let details = [("", expression(filter.predicate(), names))].into_iter().chain(limit);
        return described("Result", "Filter", details.collect());
    }
    if let Some(projection) = as_projection(plan) {
        let outputs =
            projection.expr().iter().map(|output| aliased(&output.expr, &output.alias, names));
        return described("Result", "Project", vec![("columns", listed(outputs))]);
    }
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        return described("Aggregate", "Aggregate", aggregate_details(aggregate, names));
    }
    if let Some(sort) = plan.downcast_ref::<SortExec>() {
        let order = ("order", order(sort.expr(), names));
        return match sort.fetch() {
            Some(k) => described("Sort", "TopK", vec![("k", k.to_string()), order]),
            None => described("Sort", "Sort", vec![order]),
        };
    }
    if let Some(limit) = plan.downcast_ref::<LocalLimitExec>() {
        return described("Limit", "Limit", vec![("limit", limit.fetch().to_string())]);
    }
    if let Some(limit) = plan.downcast_ref::<GlobalLimitExec>() {
        let fetch = limit.fetch().map(|fetch| ("limit", fetch.to_string()));
        let skip = (limit.skip() > 0).then(|| ("offset", limit.skip().to_string()));
        return described("Limit", "Limit", fetch.into_iter().chain(skip).collect());
    }
    let windows = plan
        .downcast_ref::<WindowAggExec>()
        .map(WindowAggExec::window_expr)
        .or_else(|| plan.downcast_ref::<BoundedWindowAggExec>().map(|plan| plan.window_expr()))?;
    let windows = windows.iter().map(|window| name(window.name(), names));
    described("WindowAgg", "Window", vec![("functions", listed(windows))])
}

/// Describes a per-row subquery and its correlated values.
fn for_each_row(plan: &dyn ExecutionPlan, names: &Names) -> Option<Description> {
    let each = plan.downcast_ref::<ForEachRowExec>()?;
    let mut details = vec![("", listed(each.asked().iter().map(|it| expression(it, names))))];
    let runs = plan.metrics().and_then(|metrics| metrics.sum_by_name(RUNS));
    details.extend(runs.map(|runs| ("runs", runs.as_usize().to_string())));
    described("Nested Loop", "ForEachRow", details)
}

/// Operators that bring the shards' streams together in the gateway.
fn merge(plan: &dyn ExecutionPlan, names: &Names) -> Option<Description> {
    if let Some(merge) = plan.downcast_ref::<SortPreservingMergeExec>() {
        let order = ("order", order(merge.expr(), names));
        return match merge.fetch() {
            Some(k) => described("Gather Merge", "TopKMerge", vec![("k", k.to_string()), order]),
            None => described("Gather Merge", "OrderedMerge", vec![order]),
        };
    }
    if !plan.is::<CoalescePartitionsExec>() && !plan.is::<InOrderExec>() {
        return None;
    }
    let limit = plan.fetch().map(|limit| ("limit", limit.to_string()));
    described("Gather", "Gather", limit.into_iter().collect())
}

fn join(plan: &dyn ExecutionPlan, names: &Names) -> Option<Description> {
    if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        let pairs = join.on().iter();
        let on = pairs.map(|(left, right)| {
            format!("{} = {}", expression(left, names), expression(right, names))
        });
        let mut details = vec![("", kind(join.join_type())), ("on", list(on))];
        details
            .extend(join.filter().map(|filter| ("filter", expression(filter.expression(), names))));
        return described("Hash Join", "HashJoin", details);
    }
    if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>() {
        let mut details = vec![("", kind(join.join_type()))];
        details
            .extend(join.filter().map(|filter| ("filter", expression(filter.expression(), names))));
        return described("Nested Loop", "NestedLoopJoin", details);
    }
    plan.is::<CrossJoinExec>().then(|| ("Nested Loop", "CrossJoin".to_owned(), vec![]))
}

fn kind(join: &JoinType) -> String {
    join.to_string().to_lowercase()
}

fn other(plan: &dyn ExecutionPlan) -> Description {
    let known = if let Some(rows) = plan.downcast_ref::<BroadcastRowsExec>() {
        described("Result", "BroadcastRows", vec![("", format!("rows {}", rows.number()))])
    } else if plan.is::<EmptyExec>() {
        described("Result", "Empty", vec![("", "no row can match".to_owned())])
    } else if plan.is::<PlaceholderRowExec>() {
        described("Result", "OneRow", vec![])
    } else if plan.is::<UnionExec>() {
        described("Append", "Union", vec![])
    } else {
        None
    };
    known.unwrap_or_else(|| {
        let name = plan.name().strip_suffix("Exec").unwrap_or(plan.name());
        // Use the operator's own description, without its name.
        let line = DisplayableExecutionPlan::new(plan).one_line().to_string();
        let words =
            line.trim().strip_prefix(plan.name()).unwrap_or("").trim_start_matches(':').trim();
        let details = if words.is_empty() { vec![] } else { vec![("", words.to_owned())] };
        ("Result", name.to_owned(), details)
    })
}

fn aggregate_details(aggregate: &AggregateExec, names: &Names) -> Vec<(&'static str, String)> {
    let mode = match aggregate.mode() {
        AggregateMode::Partial => "partial",
        AggregateMode::Final | AggregateMode::FinalPartitioned => "final",
        AggregateMode::Single | AggregateMode::SinglePartitioned => "whole",
        _ => "partial",
    };
    let mut details = vec![("mode", mode.to_owned())];
    let groups = aggregate.group_expr();
    if !groups.is_empty() {
        let groups = groups.expr().iter().map(|(expr, alias)| match expr.is::<Column>() {
            true => expression(expr, names),
            false if mode == "final" => name(alias, names),
            false => expression(expr, names),
        });
        details.push(("groups", listed(groups)));
    }
    if !aggregate.aggr_expr().is_empty() {
        let calls = aggregate.aggr_expr().iter().map(|call| aggregate_call(call, names));
        details.push(("aggregates", listed(calls)));
    }
    details
}

fn aggregate_call(call: &AggregateFunctionExpr, names: &Names) -> String {
    let args = call.expressions();
    let name = call.fun().name();
    if let ("count", [only]) = (name, args.as_slice())
        && only.is::<Literal>()
    {
        return "count(*)".to_owned();
    }
    let args: Vec<String> = args.iter().map(|arg| expression(arg, names)).collect();
    let distinct = if call.is_distinct() { "DISTINCT " } else { "" };
    format!("{name}({distinct}{})", args.join(", "))
}

fn aliased(expr: &Arc<dyn PhysicalExpr>, alias: &str, names: &Names) -> String {
    let text = expression(expr, names);
    let alias = name(alias, names);
    if text == alias { text } else { format!("{text} AS {alias}") }
}

fn listed(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.collect();
    let more = items.len().saturating_sub(LISTED_MAX);
    if more > 0 {
        items.truncate(LISTED_MAX);
        items.push(format!("and {more} more"));
    }
    list(items)
}
