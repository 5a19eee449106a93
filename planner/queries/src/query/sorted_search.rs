//! Recognizes a search that sorts its rows although their table has a vector index, for EXPLAIN and
//! `cortex.problems`. Each relation says which of its columns come from such a table.

use super::select::{Stage, sorted};
use crate::{
    bind::{Binder, Scope, TypedExpr, search::TableRows, typed::Kind},
    rows::shape::is_shallow,
};

/// For each column. Nested unions could otherwise multiply them.
const SOURCES_MAX: usize = 4;

/// How a relation derives from tables with a vector index. It is empty after a LIMIT.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    /// Positions of columns, with their values over the row of such a table.
    columns: Vec<(usize, TypedExpr)>,
    /// True if the rows are sorted by the distance of an index.
    is_by_distance: bool,
    /// True for a WITH query that contains a search, and for a SELECT with a search in FROM or WHERE.
    /// Such a SELECT only reranks the rows that the other search has found.
    pub(super) has_search: bool,
}

impl Sources {
    pub(super) fn union(self, other: Sources) -> Sources {
        Sources { columns: [self.columns, other.columns].concat(), ..Sources::default() }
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
        let keys = self.sources_of_columns([sorted(&stage.items, first)].into_iter(), Some(stage));
        keys.columns.iter().any(|(_, key)| {
            key.any(&mut |part| {
                let Kind::Column { column, level: 0 } = &part.kind else { return false };
                let rows = column.table.as_ref().and_then(TableRows::of_table);
                rows.is_some_and(|it| it.is_nearest_first(key, first.ascending))
            })
        })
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
