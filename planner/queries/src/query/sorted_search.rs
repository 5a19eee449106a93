//! Recognizes a search that sorts its rows although their table has a vector index, for EXPLAIN and
//! `cortex.problems`. Each relation says which of its columns come from such a table.

use std::sync::Arc;

use cortex_shard_api::{Datum, SqlType, descriptor::IndexState, expr::columns_of};

use super::{
    BoundQuery,
    search_below::equality,
    select::{Item, Stage, StageSort, sorted},
    streamed_search::{StreamedSearches, has_top_k},
};
use crate::{
    PlanError,
    bind::{
        Binder, Scope, TypedExpr,
        calls::uncast,
        search::{is_constant, operator, other_side},
        typed::{ColumnRef, Kind, SubqueryKind},
    },
    catalog::Table,
    rows::{
        Shape,
        shape::{has_vector_index, is_shallow},
    },
};

/// For each column. Nested unions could otherwise multiply them.
const SOURCES_MAX: usize = 4;

/// A sort of at most this many rows is too cheap for a warning.
const FEW_ROWS: i64 = 1_000;

const SORTS: &str = "the vector index cannot provide these rows, so all matching rows are sorted";

const OTHER_CAUSES: &str = "a grouping, DISTINCT, set operation, window, lock, outer join, complex \
                            subquery, or volatile or set-returning function comes before the LIMIT, \
                            or ORDER BY is in another query";

/// How a relation derives from tables with a vector index.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    /// Positions of columns, with their values over the row of such a table.
    columns: Vec<(usize, TypedExpr)>,
    /// True if the rows are sorted by the distance of an index.
    is_by_distance: bool,
    /// True if a SELECT sorts its groups by the distance of an index.
    has_sorted_groups: bool,
    /// True for a WITH query that contains a search, and for a SELECT that only reranks the rows
    /// that another search has found, or that finds one row.
    pub(super) has_search: bool,
}

impl Sources {
    pub(super) fn union(self, other: Sources) -> Sources {
        Sources { columns: [self.columns, other.columns].concat(), ..Sources::default() }
    }

    /// Returns the sources after a LIMIT. A search, or a few rows, can be sorted again without a
    /// warning.
    pub(super) fn limited(self, limit: &TypedExpr) -> Sources {
        let is_few = matches!(limit.kind, Kind::Literal(Datum::Int8(n)) if n <= FEW_ROWS);
        if is_few || self.is_by_distance { Sources::default() } else { self }
    }

    fn at(&self, position: usize) -> Vec<TypedExpr> {
        self.columns
            .iter()
            .filter(|it| it.0 == position)
            .take(SOURCES_MAX)
            .map(|it| it.1.clone())
            .collect()
    }
}

impl Binder<'_> {
    /// Returns what a SELECT without groups inherits from its relations.
    pub(super) fn inherited_order(&self, scope: &Scope) -> Sources {
        let mut all = scope.relations.iter().filter_map(|it| self.sources.get(&it.instance()?));
        Sources { is_by_distance: all.any(|it| it.is_by_distance), ..Sources::default() }
    }

    /// Traces the items of a SELECT with groups, before their aggregates become columns.
    pub(super) fn sources_of_groups(&self, items: &[Item], first: Option<&StageSort>) -> Sources {
        Sources {
            has_sorted_groups: first.is_some_and(|key| self.has_distance(items, key, None)),
            ..self.sources_of_columns(items.iter().map(|it| &it.expr), None)
        }
    }

    /// True if WHERE or a join looks up the rows of a table with a vector index by a unique key.
    pub(super) fn has_key_condition(&self, scope: &Scope, selected: &[TypedExpr]) -> bool {
        let joins = scope.joins.iter().chain(&self.lateral_joins);
        let terms = selected.iter().chain(joins.flat_map(|it| &it.on));
        terms.filter(|it| is_shallow(it)).any(|term| match &term.kind {
            Kind::Subquery(query) if matches!(query.kind, SubqueryKind::Exists) => {
                query.outer.iter().any(|it| completes_key(&it.column))
            }
            _ => compared_operands(term).into_iter().any(|operand| {
                self.sources_of(uncast(operand), None).iter().any(
                    |it| matches!(&it.kind, Kind::Column { column, .. } if completes_key(column)),
                )
            }),
        })
    }

    pub(super) fn sources_of_columns<'e>(
        &self,
        exprs: impl Iterator<Item = &'e TypedExpr>,
        stage: Option<&Stage>,
    ) -> Sources {
        let columns = exprs.enumerate().filter(|it| is_shallow(it.1)).flat_map(|(at, expr)| {
            self.sources_of(expr, stage).into_iter().filter(is_shallow).map(move |it| (at, it))
        });
        Sources { columns: columns.collect(), ..Sources::default() }
    }

    pub(super) fn sources_of_stage(&self, stage: &Stage) -> Sources {
        if stage.sources.has_search {
            return Sources::default();
        }
        let items = stage.items.iter().map(|it| &it.expr);
        Sources {
            is_by_distance: self.is_by_distance(stage),
            ..self.sources_of_columns(items, Some(stage))
        }
    }

    /// Counts a stage with a LIMIT that orders its rows by the distance of a vector index.
    pub(super) fn count_sorted_search(&mut self, stage: &Stage, has_index: bool) {
        if self.is_by_distance(stage) {
            if !has_index && !stage.sources.has_search {
                self.sorted_searches.push(self.cause_of_sort(stage));
            }
            self.n_searches += 1;
        }
    }

    /// Lets the row executor run a query that needs its security barriers, if it has a search.
    pub(super) fn guard_shape(&mut self, query: &mut BoundQuery) -> Result<(), PlanError> {
        let Some(shape) = query.shape.take().filter(|it| it.may_search()) else { return Ok(()) };
        let guarded = Shape { is_guarded: true, ..Shape::clone(&shape) };
        if guarded.has_search() {
            query.shape = Some(Arc::new(guarded));
        } else if shape.has_search() && !has_top_k(&query.plan)? {
            let cause = "a condition that can fail or calls a function must wait for a policy or \
                         a security barrier";
            self.sorted_searches.insert(0, Some(cause.to_owned()));
        }
        Ok(())
    }

    /// True if WHERE has a value for the whole primary key of the only table.
    pub(super) fn finds_one_row(&self, scope: &Scope, selected: &[TypedExpr]) -> bool {
        let ([relation], true) = (&scope.relations[..], self.may_search(scope)) else {
            return false;
        };
        let is_column = |it: &TypedExpr, at: usize| matches!(&uncast(it).kind, Kind::Column { column, level: 0 } if column.position == at);
        let has_value = |at: &usize| {
            let mut equalities = selected.iter().filter(|it| is_shallow(it)).filter_map(equality);
            equalities.any(|(left, right)| {
                is_column(left, *at) && is_constant(right)
                    || is_column(right, *at) && is_constant(left)
            })
        };
        let key = relation.table.as_ref().map_or(&[][..], |it| it.unique_key());
        !key.is_empty() && key.iter().all(has_value)
    }

    /// Notes a radius, a least distance, or an order of all rows by distance in an aggregate, a
    /// window or the keys of DISTINCT ON.
    pub(super) fn note_selection_by_distance(
        &mut self,
        scope: &Scope,
        selected: &[TypedExpr],
        (items, first_of_each): (&[Item], &[StageSort]),
    ) {
        if !self.may_search(scope) {
            return;
        }
        let has_distance = |expr: &TypedExpr| {
            self.sources_of(expr, None).iter().any(|it| it.any(&mut is_distance))
        };
        let mut selects = |expr: &TypedExpr| match &expr.kind {
            Kind::Aggregate(it) => {
                has_distance(expr) || it.order_by.first().is_some_and(|key| has_distance(&key.expr))
            }
            Kind::Window(it) => it.order_by.first().is_some_and(|key| has_distance(&key.expr)),
            _ => false,
        };
        let keys = first_of_each.iter().map(|it| sorted(items, it));
        let mut items = items.iter().map(|it| &it.expr).filter(|it| is_shallow(it));
        let is_found = selected.iter().chain(keys).filter(|it| is_shallow(it)).any(has_distance)
            || items.any(|it| it.any(&mut selects));
        self.selects_by_distance |= is_found && !self.has_key_condition(scope, selected);
    }

    /// Returns the warning for a statement that DataFusion would run without its vector index.
    #[doc(hidden)]
    pub fn search_warning(&self) -> Option<String> {
        if let Some(cause) = self.sorted_searches.iter().flatten().next() {
            return Some(format!("{SORTS}: {cause}"));
        }
        if !self.sorted_searches.is_empty() || self.streamed_searches == StreamedSearches::Found {
            return Some(format!("{SORTS}: {OTHER_CAUSES}"));
        }
        let warning = "the query has no ORDER BY distance with a LIMIT, so it compares all \
                       matching rows without the vector index";
        (self.selects_by_distance && self.n_searches == 0).then(|| warning.to_owned())
    }

    /// True if a column of the scope may come from a table with a vector index.
    fn may_search(&self, scope: &Scope) -> bool {
        scope.relations.iter().any(|relation| match &relation.table {
            Some(table) => table.family.is_some() || has_vector_index(table),
            None => true,
        })
    }

    fn cause_of_sort(&self, stage: &Stage) -> Option<String> {
        let first = stage.order_by.first()?;
        let keys = self.sources_of_columns([sorted(&stage.items, first)].into_iter(), Some(stage));
        let (_, key) = keys.columns.iter().find(|it| it.1.any(&mut is_distance))?;
        let mut table = None;
        key.any(&mut |part| {
            table = indexed_table(part).cloned();
            table.is_some()
        });
        let table = table?;
        cause_in_table(&table, key, first.ascending && !first.nulls_first)
    }

    fn is_by_distance(&self, stage: &Stage) -> bool {
        let Some(first) = stage.order_by.first() else { return stage.sources.is_by_distance };
        stage.sources.has_sorted_groups || self.has_distance(&stage.items, first, Some(stage))
    }

    fn has_distance(&self, items: &[Item], first: &StageSort, stage: Option<&Stage>) -> bool {
        let keys = self.sources_of_columns([sorted(items, first)].into_iter(), stage);
        keys.columns.iter().any(|(_, key)| key.any(&mut is_distance))
    }

    /// Returns copies of an expression, each with one column traced to its table.
    fn sources_of(&self, expr: &TypedExpr, stage: Option<&Stage>) -> Vec<TypedExpr> {
        if let Some(stage) = stage.filter(|it| !it.sources.columns.is_empty())
            && let Some(position) = stage.items.iter().position(|it| it.expr.same(expr))
        {
            return stage.sources.at(position);
        }
        if let Kind::Column { column, level: 0 } = &expr.kind {
            return match &column.table {
                Some(it) if has_vector_index(it) || indexed_table(expr).is_some() => {
                    vec![expr.clone()]
                }
                _ => self
                    .sources
                    .get(&column.instance)
                    .map(|it| it.at(column.position))
                    .unwrap_or_default(),
            };
        }
        if let Kind::Aggregate(it) = &expr.kind {
            return match (it.call.signature.split('(').next(), &it.args[..]) {
                (Some("min" | "max"), [argument]) => self.sources_of(argument, stage),
                _ => Vec::new(),
            };
        }
        let traced = expr.children().into_iter().enumerate().flat_map(|(at, child)| {
            self.sources_of(child, stage).into_iter().map(move |source| {
                let mut copy = expr.clone();
                if let Some(child) = copy.children_mut().into_iter().nth(at) {
                    *child = source;
                }
                copy
            })
        });
        traced.take(SOURCES_MAX).collect()
    }
}

/// Returns the warning for a search that has given up its index while it ran.
pub fn fallback_warning() -> String {
    format!(
        "{SORTS}: the query vector is NULL, the result needs rows without a vector, or the search \
         or its joins read too many rows"
    )
}

/// Returns why no index of the table provides the order of `key`.
fn cause_in_table(table: &Table, key: &TypedExpr, is_ascending: bool) -> Option<String> {
    let name = &table.descriptor.name;
    let indexes = table.descriptor.indexes.iter().enumerate();
    let indexes = Vec::from_iter(indexes.filter_map(|(at, it)| Some((at, it, it.vector()?))));
    let has_operator = |spec| matches!(&key.kind, Kind::Call { call, .. } if Some(&call.signature) == operator(spec).as_ref());
    let fitting = indexes.iter().filter(|it| is_ascending && has_operator(it.2));
    let mut fitting = fitting.filter_map(|it| Some((it, other_side(key, it.2)?)));
    let Some(((at, index, spec), vector)) = fitting.next() else {
        let orders =
            indexes.iter().map(|it| format!("{} has {}", it.1.name, it.2.metric.operator()));
        let mut is_own = |part: &TypedExpr| {
            let Kind::Column { column, level: 0 } = &part.kind else { return false };
            indexes.iter().any(|it| columns_of(&it.2.vector).contains(&column.position))
        };
        return Some(match key.any(&mut is_own) {
            false => format!("not all tables below {name} have the same index"),
            true => format!(
                "the first sort key is not the ascending distance of an indexed column or \
                 expression (index {})",
                Vec::from_iter(orders).join(", ")
            ),
        });
    };
    let mut is_of_row = |it: &TypedExpr| {
        matches!(&it.kind, Kind::Column { column, level: 0 }
            if column.table.as_deref().is_some_and(|own| std::ptr::eq(own, table)))
    };
    let index_name = &index.name;
    Some(if vector.any(&mut is_of_row) {
        "the query vector depends on the row".to_owned()
    } else if table.family.is_some() && !table.is_partitioned() {
        format!("table {name} has children; search each table with ONLY")
    } else if index.state != IndexState::Public
        || table.family.is_some() && !table.has_index_in_all_partitions(*at)
    {
        format!("index {index_name} is not valid")
    } else if spec.predicate.is_some() && fitting.all(|it| it.0.2.predicate.is_some()) {
        format!("WHERE lacks the predicate of the partial index {index_name}, or {OTHER_CAUSES}")
    } else if table.unique_key().is_empty() {
        format!(
            "table {name} has no primary key for a join, subquery, lock or WITH TIES, or {OTHER_CAUSES}"
        )
    } else {
        return None;
    })
}

/// Returns the table of a column that a vector index reads, also in a partition or a child.
fn indexed_table(expr: &TypedExpr) -> Option<&Arc<Table>> {
    let Kind::Column { column, level: 0 } = &expr.kind else { return None };
    let reads = |table: &Table, position: usize| {
        let mut vectors = table.descriptor.indexes.iter().filter_map(|it| it.vector());
        vectors.any(|it| columns_of(&it.vector).contains(&position))
    };
    column.table.as_ref().filter(|table| {
        let family = table.family.iter().filter(|_| expr.ty.ty.is_vector());
        reads(table, column.position)
            || family.flat_map(|it| &it.members).any(|member| {
                member.position(column.position).is_some_and(|own| reads(&member.table, own))
            })
    })
}

/// True for any measure between an indexed vector and another vector.
fn is_distance(expr: &TypedExpr) -> bool {
    let Kind::Call { args, .. } = &expr.kind else { return false };
    let [left, right] = &args[..] else { return false };
    let is_vector = |it: &TypedExpr| it.ty.ty.is_vector() || it.ty.ty == SqlType::Bit;
    let mut is_indexed = |part: &TypedExpr| indexed_table(part).is_some();
    expr.ty.ty == SqlType::Float8
        && args.iter().all(is_vector)
        && left.any(&mut is_indexed) != right.any(&mut is_indexed)
}

/// Returns the operands that a condition looks up: both sides of `=`, or the left side of IN.
fn compared_operands(term: &TypedExpr) -> Vec<&TypedExpr> {
    match &term.kind {
        Kind::Subquery(query) => match &query.kind {
            SubqueryKind::Quantified { left, all: false, .. } => left.iter().collect(),
            _ => Vec::new(),
        },
        Kind::Quantified { left, all: false, .. } => vec![left],
        _ => equality(term).map_or_else(Vec::new, |(left, right)| vec![left, right]),
    }
}

/// True for the last column of a unique key. The columns before it usually name a tenant.
fn completes_key(column: &ColumnRef) -> bool {
    column.table.as_ref().is_some_and(|table| {
        let unique = table.descriptor.indexes.iter().filter(|it| it.unique);
        let mut last = unique.map(|it| it.columns.last().and_then(|it| it.column));
        table.descriptor.primary_key.last() == Some(&column.position)
            || last.any(|it| it == Some(column.position))
    })
}
