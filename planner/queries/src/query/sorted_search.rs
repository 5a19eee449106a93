//! Recognizes a search that sorts its rows although their table has a vector index, for EXPLAIN and
//! `cortex.problems`. Each relation says which of its columns come from such a table.

use cortex_shard_api::{Datum, SqlType, expr::columns_of};

use super::{
    search_below::equality,
    select::{Item, Stage, StageSort, sorted},
};
use crate::{
    bind::{
        Binder, Scope, TypedExpr,
        calls::uncast,
        typed::{ColumnRef, Kind, SubqueryKind},
    },
    rows::shape::is_shallow,
};

/// For each column. Nested unions could otherwise multiply them.
const SOURCES_MAX: usize = 4;

/// A sort of at most this many rows is too cheap for a warning.
const FEW_ROWS: i64 = 1_000;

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
    /// that another search has found.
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
            self.n_sorted_searches += usize::from(!has_index && !stage.sources.has_search);
            self.n_searches += 1;
        }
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
                Some(it) if it.descriptor.indexes.iter().any(|it| it.vector().is_some()) => {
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

/// True for any measure between an indexed vector and another vector.
fn is_distance(expr: &TypedExpr) -> bool {
    let Kind::Call { args, .. } = &expr.kind else { return false };
    let [left, right] = &args[..] else { return false };
    let is_vector = |it: &TypedExpr| it.ty.ty.is_vector() || it.ty.ty == SqlType::Bit;
    let mut is_indexed = |part: &TypedExpr| {
        let Kind::Column { column, level: 0 } = &part.kind else { return false };
        let indexes = column.table.iter().flat_map(|it| &it.descriptor.indexes);
        let mut vectors = indexes.filter_map(|it| it.vector());
        vectors.any(|it| columns_of(&it.vector).contains(&column.position))
    };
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
