//! Explains vector index searches on every execution path.
//!
//! ```text
//! TopKMerge: k=10, order=[distance, key]
//! └─ VectorTopK: items, index=items_e_idx, engine=graph, metric=cosine, k=10, ef=24, route=All(4), filter=tenant = 7
//!       shard 1: actual rows=10 time=0.210 ms, strategy=graph, candidates=180, passed=90
//! ```

use std::{collections::BTreeMap, time::Duration};

use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, SqlType, TableDescriptor, TypeMod, vector::SearchEffort,
};
use datafusion::physical_plan::placeholder_row::PlaceholderRowExec;

use super::{
    Actual, Explain, Node,
    costs::NodeEstimate,
    expression::{Names, expression},
};
use crate::{
    bind::fast_search::FastSearch,
    catalog::{Catalog, deparse::Deparser},
    operators::{
        nearest::Asked,
        vector_top_k::{Planned, VectorTopKExec},
    },
    route::Route,
};

/// Search statistics of one shard.
#[derive(Clone, Debug)]
pub(super) struct Searched {
    pub shard: ShardId,
    pub actual: Actual,
    pub details: Vec<(&'static str, String)>,
}

/// The details that EXPLAIN shows for a search.
struct SearchDetails<'a> {
    table: &'a TableDescriptor,
    index: usize,
    k: String,
    effort: SearchEffort,
    /// `None` if each query has its own route.
    route: Option<Route>,
    filter: Option<String>,
    /// With ANALYZE.
    asked: Option<&'a [Asked]>,
}

/// Explains a fast-path search: its route, its filter values and, with ANALYZE, per-shard
/// statistics.
pub fn explain_fast_search(
    fast: &FastSearch,
    (k, parameters): (usize, &[Datum]),
    route: Route,
    effort: SearchEffort,
    asked: Option<&[Asked]>,
) -> Explain {
    let table = &fast.table.descriptor;
    let types = parameter_types(fast);
    let texts: Vec<String> = parameters.iter().zip(types).map(|(it, ty)| value(it, ty)).collect();
    let filter = fast.filter.as_ref().map(|filter| condition(table, filter, &texts));
    let index = fast.index;
    let described =
        SearchDetails { table, index, k: k.to_string(), effort, route: Some(route), filter, asked };
    let root = Node {
        name: "FastPath".to_owned(),
        node_type: "Result",
        details: vec![("", format!("search {}", table.name))],
        children: vec![search(described, vec![])],
        ..Node::default()
    };
    Explain { root }
}

fn parameter_types(fast: &FastSearch) -> impl Iterator<Item = TypeMod> {
    fast.parameters.iter().map(ScalarExpr::ty)
}

/// Returns the operator's node. `children` are the source of its queries and its fallback sort.
pub(super) fn operator(
    search_exec: &VectorTopKExec,
    analyze: bool,
    names: &Names,
    children: Vec<Node>,
) -> Node {
    let Planned { shape, asked, route, effort, .. } = search_exec.planned.as_ref();
    let table = &shape.table.descriptor;
    let texts: Vec<String> =
        asked.parameters.iter().map(|parameter| expression(parameter, names)).collect();
    let limit = expression(&asked.limit, names);
    let k = match expression(&asked.offset, names).as_str() {
        "0" => limit,
        offset => format!("{limit} + {offset}"),
    };
    let search_metrics = search_exec.search_metrics();
    let described = SearchDetails {
        table,
        index: shape.index,
        k,
        effort: *effort,
        route: route.clone(),
        filter: shape.filter.as_ref().map(|filter| condition(table, filter, &texts)),
        asked: analyze.then_some(&search_metrics.asked[..]),
    };
    search(described, children)
}

/// Whether a plan is the one row of a plain query.
pub(super) fn is_plain(search: &VectorTopKExec) -> bool {
    search.queries().is::<PlaceholderRowExec>()
}

fn search(described: SearchDetails<'_>, children: Vec<Node>) -> Node {
    let mut details = vec![("", described.table.name.clone())];
    if let Some(index) = described.table.indexes.get(described.index) {
        details.push(("index", index.name.clone()));
        if let Some(spec) = index.vector() {
            details.push(("engine", spec.engine.to_string()));
            details.push(("metric", spec.metric.name().to_owned()));
        }
    }
    details.push(("k", described.k.clone()));
    let is_text =
        described.table.indexes.get(described.index).is_some_and(|it| it.bm25().is_some());
    details.extend((!is_text).then(|| ("ef", described.effort.ef.to_string())));
    let route = described.route.as_ref().map_or_else(|| "by query".to_owned(), ToString::to_string);
    details.push(("route", route));
    details.extend(described.filter.map(|filter| ("filter", filter)));
    let searches: Vec<Searched> = by_shard(described.asked).into_values().map(searched).collect();
    let rows = |searches: &[Searched]| searches.iter().map(|it| it.actual.rows).sum();
    // `k` is an expression if it depends on another row.
    let k: f64 = described.k.split(" + ").map(|it| it.parse().unwrap_or(1.0)).sum();
    let top_k = Node {
        known: NodeEstimate {
            rows: Some(k),
            width: None,
            n_read: k.max(described.effort.ef as f64),
        },
        name: if is_text { "TextTopK" } else { "VectorTopK" }.to_owned(),
        node_type: "Index Scan",
        details,
        actual: described.asked.map(|_| Actual { rows: rows(&searches), time: None, bytes: None }),
        searches,
        children,
        ..Node::default()
    };
    if described.route.is_some_and(|route| route.scans.len() < 2) {
        return top_k;
    }
    Node {
        name: "TopKMerge".to_owned(),
        node_type: "Gather Merge",
        details: vec![("k", described.k), ("order", "[distance, key]".to_owned())],
        children: vec![top_k],
        ..Node::default()
    }
}

/// Sums the statistics of all requests per shard.
fn by_shard(asked: Option<&[Asked]>) -> BTreeMap<ShardId, Asked> {
    let mut shards: BTreeMap<ShardId, Asked> = BTreeMap::new();
    for one in asked.unwrap_or_default() {
        match shards.get_mut(&one.shard) {
            Some(all) => all.add(one.clone()),
            None => drop(shards.insert(one.shard, one.clone())),
        }
    }
    shards
}

fn searched(asked: Asked) -> Searched {
    let Asked { shard, queries, rows, statistics } = asked;
    let mut details = vec![
        ("strategy", statistics.strategy),
        ("candidates", statistics.candidates.to_string()),
        ("passed", statistics.passed.to_string()),
    ];
    details.extend(statistics.shares_centroids.then(|| ("centroids", "shared".to_owned())));
    if queries > 1 {
        details.push(("queries", queries.to_string()));
    }
    let time = Some(Duration::from_nanos(statistics.nanos));
    Searched { shard, actual: Actual { rows, time, bytes: None }, details }
}

/// A filter over the table's row, with these texts for its parameters.
fn condition(table: &TableDescriptor, filter: &ScalarExpr, parameters: &[String]) -> String {
    let columns: Vec<String> = table.columns.iter().map(|column| column.name.clone()).collect();
    let catalog = Catalog::default();
    let mut text = Deparser { catalog: &catalog, columns: &columns, pretty: true }.top(filter);
    // Replace in reverse order, because `$1` is a prefix of `$10`.
    for (index, parameter) in parameters.iter().enumerate().rev() {
        text = text.replace(&format!("${}", index + 1), parameter);
    }
    text
}

fn value(value: &Datum, ty: TypeMod) -> String {
    let literal = ScalarExpr::Literal { value: value.clone(), ty };
    let catalog = Catalog::default();
    let text = Deparser { catalog: &catalog, columns: &[], pretty: true }.top(&literal);
    // Omit the type name, which the adjacent column makes redundant.
    match (ty.ty == SqlType::Text, text.strip_suffix("::text")) {
        (true, Some(bare)) => bare.to_owned(),
        _ => text,
    }
}
