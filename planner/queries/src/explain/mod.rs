//! Formats a plan for EXPLAIN, as text or as the JSON that PostgreSQL plan viewers read.
//!
//! `nodes` builds the tree from a physical plan, and `expression` prints expressions.
//! `cortex_session` handles the statement and its options.
//!
//! For each table, the tree shows the shards that are read and their access path. Nodes below
//! `ShardFragment` run in the shards, and nodes above it run in the gateway.

use std::{fmt::Write, sync::Arc, time::Duration};

use cortex_shard_api::{ShardId, TableDescriptor};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use serde_json::{Value, json};

use self::{
    costs::{Cost, NodeEstimate},
    search::Searched,
};
use crate::route::Route;

mod costs;

/// Expressions as text.
mod expression;

/// Physical operators as nodes of the tree.
mod nodes;

pub(crate) mod operator_rows;

mod rows;

/// Searches by vector indexes.
mod search;

pub use rows::{Observed, StepCounts, explain_rows};
pub use search::explain_fast_search;

/// An explained statement.
#[derive(Clone, Debug)]
pub struct Explain {
    root: Node,
}

/// The level of detail of execution statistics.
#[derive(Clone, Copy, Debug)]
pub struct Detail {
    pub times: bool,
    /// True for VERBOSE: text output shows each operator of a fragment per shard. JSON always does.
    pub parts: bool,
}

impl Default for Detail {
    fn default() -> Detail {
        Detail { times: true, parts: false }
    }
}

/// One operator.
#[derive(Clone, Debug, Default)]
struct Node {
    /// Our name of it: `ShardFragment`, `TopK`.
    name: String,
    /// The nearest of PostgreSQL's node types, for plan viewers.
    node_type: &'static str,
    /// The details in order. A value with an empty key is printed without a label.
    details: Vec<(&'static str, String)>,
    actual: Option<Actual>,
    /// For a fragment: statistics per shard.
    shards: Vec<(ShardId, Actual)>,
    /// For a search: statistics per shard.
    searches: Vec<Searched>,
    /// For an operator inside a fragment: statistics per shard.
    parts: Vec<(ShardId, Actual)>,
    children: Vec<Node>,
    /// The DataFusion operator that the node shows.
    operator: Option<Arc<dyn ExecutionPlan>>,
    known: NodeEstimate,
    /// `None` with COSTS OFF.
    cost: Option<Cost>,
}

/// Execution statistics, with ANALYZE.
#[derive(Clone, Copy, Debug, Default)]
struct Actual {
    rows: usize,
    time: Option<Duration>,
    /// Only for the rows that a shuffle has delivered.
    bytes: Option<u64>,
}

/// Explains a plan. `analyze` adds execution statistics and requires a plan that ran to completion.
pub fn explain(plan: &Arc<dyn ExecutionPlan>, analyze: bool) -> Explain {
    let root = nodes::tree(plan, analyze);
    if plan.output_partitioning().partition_count() == 1 {
        return Explain { root };
    }
    // The caller that runs a plan with several streams merges them.
    let actual = root.actual.map(|actual| Actual { time: None, ..actual });
    let gather = Node {
        name: "Gather".to_owned(),
        node_type: "Gather",
        actual,
        children: vec![root],
        ..Node::default()
    };
    Explain { root: gather }
}

/// Explains a fast-path statement: `FastPath: select orders, route=One(shard 2), access=1 key`.
pub fn explain_fast(
    operation: &str,
    table: &TableDescriptor,
    route: &Route,
    filter: Option<&str>,
) -> Explain {
    let mut details = vec![
        ("", format!("{operation} {}", table.name)),
        ("route", route.to_string()),
        ("access", route.path.to_string()),
    ];
    details.extend(filter.map(|filter| ("filter", filter.to_owned())));
    let name = "FastPath".to_owned();
    Explain { root: Node { name, node_type: "Index Scan", details, ..Node::default() } }
}

impl Explain {
    /// Returns true if the plan searches this vector index.
    #[doc(hidden)]
    pub fn searches(&mut self, index: &str) -> bool {
        !self.details_of_searches(index).is_empty()
    }

    /// Adds a warning to each search of a vector index.
    #[doc(hidden)]
    pub fn warn_of(&mut self, index: &str, warning: &str) {
        self.details_of_searches(index)
            .into_iter()
            .for_each(|it| it.push(("warning", warning.to_owned())));
    }

    /// Adds the plan of a subquery that runs apart from the statement.
    #[doc(hidden)]
    pub fn add_subplan(&mut self, subplan: Explain) {
        let (name, children) = ("Subplan".to_owned(), vec![subplan.root]);
        self.root.children.push(Node {
            name,
            node_type: "Subquery Scan",
            children,
            ..Node::default()
        });
    }

    /// Keeps the actual rows only for the result.
    #[doc(hidden)]
    pub fn omit_inner_counts(&mut self) {
        let result = self.root.actual;
        let mut pending = vec![&mut self.root];
        while let Some(node) = pending.pop() {
            (node.actual, node.shards, node.searches, node.parts) = Default::default();
            pending.extend(&mut node.children);
        }
        self.root.actual = result;
    }

    /// True if an operator reads a vector index.
    #[doc(hidden)]
    pub fn has_search(&self) -> bool {
        fn has(node: &Node) -> bool {
            node.name.starts_with("Vector") || node.children.iter().any(has)
        }
        has(&self.root)
    }

    /// Notes that a sort has replaced a vector search. Without a warning from the binder, the
    /// search has given up its index while it ran.
    #[doc(hidden)]
    pub fn warn_of_sort(&mut self, warning: Option<&str>) {
        let warning =
            warning.map_or_else(crate::query::sorted_search::fallback_warning, str::to_owned);
        self.root.details.push(("warning", warning));
    }

    fn details_of_searches(&mut self, index: &str) -> Vec<&mut Vec<(&'static str, String)>> {
        let (mut found, mut pending) = (Vec::new(), vec![&mut self.root]);
        while let Some(Node { details, children, .. }) = pending.pop() {
            found.extend(
                Some(details).filter(|all| all.iter().any(|it| it.0 == "index" && it.1 == index)),
            );
            pending.extend(children);
        }
        found
    }

    /// Puts the plan below a stage that runs outside DataFusion, such as `Update: orders`.
    pub fn below(self, name: &str, detail: &str) -> Explain {
        Explain {
            root: Node {
                name: name.to_owned(),
                node_type: "ModifyTable",
                details: vec![("", detail.to_owned())],
                children: vec![self.root],
                ..Node::default()
            },
        }
    }

    /// Explains plans that run one after another.
    pub fn in_order(mut parts: Vec<Explain>) -> Explain {
        if parts.len() == 1 {
            return parts.remove(0);
        }
        let mut whole = Explain::stage("Parts", "one after another, on one snapshot");
        whole.root.children = parts.into_iter().map(|part| part.root).collect();
        whole
    }

    /// Explains a single row that reads no table.
    pub fn one_row() -> Explain {
        let details = vec![("", "one row of values".to_owned())];
        let name = "FastPath".to_owned();
        Explain { root: Node { name, node_type: "Result", details, ..Node::default() } }
    }

    /// A stage without a plan below it: `Insert: orders, rows=3`.
    pub fn stage(name: &str, detail: &str) -> Explain {
        let details = vec![("", detail.to_owned())];
        Explain {
            root: Node {
                name: name.to_owned(),
                node_type: "ModifyTable",
                details,
                ..Node::default()
            },
        }
    }

    /// One line for each operator, children indented below it.
    pub fn text(&self, detail: Detail) -> Vec<String> {
        let mut lines = Vec::new();
        self.root.write(&mut lines, "", "", detail);
        lines
    }

    /// `[{"Plan": {...}}]`; times are added where they are known.
    pub fn json(
        &self,
        detail: Detail,
        planning: Option<Duration>,
        execution: Option<Duration>,
    ) -> String {
        let mut statement = json!({ "Plan": self.root.json(detail) });
        if let Some(planning) = planning {
            statement["Planning Time"] = json!(millis(planning));
        }
        if let Some(execution) = execution {
            statement["Execution Time"] = json!(millis(execution));
        }
        let pretty = serde_json::to_string_pretty(&json!([statement]));
        pretty.unwrap_or_else(|error| format!("[\"{error}\"]"))
    }
}

/// Milliseconds with three digits, as PostgreSQL prints times.
fn millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

impl Node {
    fn write(&self, lines: &mut Vec<String>, first: &str, rest: &str, detail: Detail) {
        let mut line = format!("{first}{}", self.name);
        for (number, (key, value)) in self.details.iter().enumerate() {
            line.push_str(if number == 0 { ": " } else { ", " });
            if !key.is_empty() {
                let _ = write!(line, "{key}=");
            }
            line.push_str(value);
        }
        if let Some(cost @ Cost { startup, total, .. }) = &self.cost {
            let (rows, width) = cost.rounded();
            let _ = write!(line, "  (cost={startup:.2}..{total:.2} rows={rows} width={width})");
        }
        if let Some(actual) = &self.actual {
            let _ = write!(line, " ({})", actual.text(detail));
        }
        lines.push(line);
        let bar = if self.children.is_empty() { "   " } else { "│  " };
        let parts = self.parts.iter().filter(|_| detail.parts);
        for (shard, actual) in self.shards.iter().chain(parts) {
            lines.push(format!("{rest}{bar}shard {shard}: {}", actual.text(detail)));
        }
        for Searched { shard, actual, details } in &self.searches {
            let details = details.iter().map(|(key, value)| format!(", {key}={value}"));
            let details: String = details.collect();
            lines.push(format!("{rest}{bar}shard {shard}: {}{details}", actual.text(detail)));
        }
        for (number, child) in self.children.iter().enumerate() {
            let is_last = number + 1 == self.children.len();
            let (branch, below) = if is_last { ("└─ ", "   ") } else { ("├─ ", "│  ") };
            child.write(lines, &format!("{rest}{branch}"), &format!("{rest}{below}"), detail);
        }
    }

    fn json(&self, detail: Detail) -> Value {
        let mut node = json!({ "Node Type": self.node_type, "Stage": self.name });
        for (key, value) in &self.details {
            node[json_key(self.node_type, key)] = json!(value);
        }
        if let Some(cost) = &self.cost {
            let (rows, width) = cost.rounded();
            node["Startup Cost"] = json!((cost.startup * 100.0).round() / 100.0);
            node["Total Cost"] = json!((cost.total * 100.0).round() / 100.0);
            node["Plan Rows"] = json!(rows);
            node["Plan Width"] = json!(width);
        }
        if let Some(actual) = &self.actual {
            actual.write_json(&mut node, detail);
        }
        if !(self.shards.is_empty() && self.parts.is_empty()) {
            let shards = self.shards.iter().chain(&self.parts).map(|(shard, actual)| {
                let mut entry = json!({ "Shard": shard.0 });
                actual.write_json(&mut entry, detail);
                entry
            });
            node["Shards"] = Value::Array(shards.collect());
        }
        if !self.searches.is_empty() {
            let shards = self.searches.iter().map(|search| {
                let mut entry = json!({ "Shard": search.shard.0 });
                search.actual.write_json(&mut entry, detail);
                for (key, value) in &search.details {
                    entry[json_key("", key)] = json!(value);
                }
                entry
            });
            node["Shards"] = Value::Array(shards.collect());
        }
        if !self.children.is_empty() {
            let children = self.children.iter().map(|child| child.json(detail));
            node["Plans"] = Value::Array(children.collect());
        }
        node
    }
}

/// The name under which viewers look for a detail.
fn json_key(node_type: &str, key: &str) -> String {
    match (node_type, key) {
        (_, "on") => "Hash Cond".to_owned(),
        (_, "order") => "Sort Key".to_owned(),
        (_, "groups") => "Group Key".to_owned(),
        (_, "columns") => "Output".to_owned(),
        (_, "filter") | ("Result", "") => "Filter".to_owned(),
        ("Seq Scan" | "Index Scan" | "ModifyTable", "") => "Relation Name".to_owned(),
        ("Hash Join" | "Nested Loop", "") => "Join Type".to_owned(),
        (_, "") => "Detail".to_owned(),
        (_, other) => {
            let mut letters = other.chars();
            let first = letters.next().map(|letter| letter.to_ascii_uppercase());
            first.into_iter().chain(letters).collect()
        }
    }
}

impl Actual {
    fn write_json(&self, node: &mut Value, detail: Detail) {
        node["Actual Rows"] = json!(self.rows);
        node["Actual Loops"] = json!(1);
        if let Some(bytes) = self.bytes {
            node["Actual Bytes"] = json!(bytes);
        }
        if let Some(time) = self.time.filter(|_| detail.times) {
            node["Actual Startup Time"] = json!(0.0);
            node["Actual Total Time"] = json!(millis(time));
        }
    }

    fn text(&self, detail: Detail) -> String {
        let bytes = self.bytes.map(|bytes| format!(" bytes={bytes}")).unwrap_or_default();
        let rows = format!("actual rows={}{bytes}", self.rows);
        match self.time.filter(|_| detail.times) {
            Some(time) => format!("{rows} time={:.3} ms", millis(time)),
            None => rows,
        }
    }
}

impl std::iter::Sum for Actual {
    fn sum<I: Iterator<Item = Actual>>(all: I) -> Actual {
        all.fold(Actual::default(), |sum, one| Actual {
            rows: sum.rows.saturating_add(one.rows),
            time: Some(sum.time.unwrap_or_default() + one.time.unwrap_or_default()),
            bytes: one.bytes.map(|bytes| bytes + sum.bytes.unwrap_or(0)),
        })
    }
}
