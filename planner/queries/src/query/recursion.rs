//! The form of WITH RECURSIVE: the order of its queries, and where a query may read itself.

use std::{convert::Infallible, ops::ControlFlow, ptr};

use cortex_sql_parser::walk;
use sqlparser::{
    ast::{
        Expr, FunctionArguments, InTarget, JoinOperator, LimitClause, Query, Select, SetExpr,
        SetOperator, SetQuantifier, Spanned, TableFactor, TableWithJoins, Visitor, With,
    },
    tokenizer::Span,
};

use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, names::fold_ident},
};

type Flow = ControlFlow<Infallible>;

/// A query of the form `start UNION [ALL] step`, whose step reads the query itself.
pub(super) struct Recursion<'q> {
    /// Both terms may read its WITH queries.
    pub query: &'q Query,
    pub start: &'q SetExpr,
    pub step: &'q SetExpr,
    pub all: bool,
}

impl Binder<'_> {
    /// Returns the positions of the queries in an order in which each follows those it reads.
    pub(super) fn binding_order(&self, with: &With) -> Result<Vec<usize>, PlanError> {
        let queries = &with.cte_tables;
        let mut pending: Vec<usize> = (0..queries.len()).collect();
        if !with.recursive {
            return Ok(pending);
        }
        let names: Vec<String> = queries.iter().map(|cte| fold_ident(&cte.alias.name)).collect();
        let read_by = |reader: usize| -> Vec<usize> {
            let is_read =
                |other: &usize| !references(&*queries[reader].query, &names[*other]).is_empty();
            (0..queries.len()).filter(|other| *other != reader).filter(is_read).collect()
        };
        let read: Vec<Vec<usize>> = (0..queries.len()).map(read_by).collect();
        let mut order = Vec::new();
        while let Some(first) = pending.first() {
            let is_ready = |index: &usize| read[*index].iter().all(|it| !pending.contains(it));
            let Some(next) = pending.iter().position(is_ready) else {
                return Err(PlanError::new(
                    PlanErrorKind::Unsupported,
                    "mutual recursion between WITH items is not implemented",
                )
                .at(self.position(queries[*first].alias.name.span)));
            };
            order.push(pending.remove(next));
        }
        Ok(order)
    }

    /// Splits a query of WITH RECURSIVE into its terms; returns `None` if it does not read itself.
    pub(super) fn recursion<'q>(
        &self,
        name: &str,
        mut query: &'q Query,
    ) -> Result<Option<Recursion<'q>>, PlanError> {
        let all = references(query, name);
        let Some(first) = all.first() else { return Ok(None) };
        let invalid = |message: String, span: Span| {
            PlanError::new(PlanErrorKind::InvalidRecursion, message).at(self.position(span))
        };
        let misplaced = |place: &str, span| {
            invalid(
                format!("recursive reference to query \"{name}\" must not appear {place}"),
                span,
            )
        };
        while let SetExpr::Query(inner) = &*query.body
            && query.with.is_none()
            && trailing_clause(query).is_none()
        {
            query = inner;
        }
        let SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier, right } =
            &*query.body
        else {
            let form = "non-recursive-term UNION [ALL] recursive-term";
            let message = format!("recursive query \"{name}\" does not have the form {form}");
            return Err(invalid(message, first.span));
        };
        let mut places = Places { all: &all, found: None };
        places.refuse(&query.with, "within a subquery");
        if let Some((place, span)) = places.found {
            return Err(misplaced(place, span));
        }
        if let Some(clause) = trailing_clause(query) {
            let message = format!("{clause} in a recursive query is not implemented");
            return Err(PlanError::new(PlanErrorKind::Unsupported, message));
        }
        places.refuse(&**left, "within its non-recursive term");
        if !self.is_in_view() {
            places.set_operations(right);
            let ControlFlow::Continue(()) = walk::visit(right, &mut places);
        }
        if let Some((place, span)) = places.found {
            return Err(misplaced(place, span));
        }
        if let Some(second) = all.get(1) {
            return Err(misplaced("more than once", second.span));
        }
        let all = *set_quantifier == SetQuantifier::All;
        Ok(Some(Recursion { query, start: left, step: right, all }))
    }
}

/// Returns the name of a clause that follows the query's body.
fn trailing_clause(query: &Query) -> Option<&'static str> {
    if query.order_by.is_some() {
        Some("ORDER BY")
    } else if query.limit_clause.is_some() || query.fetch.is_some() {
        Some("LIMIT or OFFSET")
    } else {
        (!query.locks.is_empty()).then_some("FOR UPDATE/SHARE")
    }
}

/// Returns the number of FROM items in a query that read the WITH query `name`.
pub(super) fn count_references(part: &impl walk::Tree, name: &str) -> usize {
    references(part, name).len()
}

/// Counts the reads of one of a query's WITH queries, apart from its own.
pub(super) fn count_reads(query: &Query, index: usize) -> usize {
    let Some(with) = &query.with else { return 0 };
    let name = &fold_ident(&with.cte_tables[index].alias.name);
    let others = with
        .cte_tables
        .iter()
        .enumerate()
        .filter(|it| it.0 > index || with.recursive && it.0 < index);
    let counts = match &query.limit_clause {
        Some(LimitClause::LimitOffset { limit, offset, .. }) => {
            [limit.as_ref(), offset.as_ref().map(|it| &it.value)]
        }
        _ => [None, None],
    };
    let counts = counts.into_iter().flatten().chain(query.fetch.iter().flat_map(|it| &it.quantity));
    // Each step of a recursion reads it again.
    let in_query = |cte: &sqlparser::ast::Cte| {
        let n_reads = count_references(&cte.query, name);
        let repeats = n_reads > 0
            && with.recursive
            && count_references(&cte.query, &fold_ident(&cte.alias.name)) > 0;
        n_reads + usize::from(repeats)
    };
    others.map(|it| in_query(it.1)).sum::<usize>()
        + references(&*query.body, name).len()
        + query.order_by.as_ref().map_or(0, |it| references(it, name).len())
        + counts.map(|it| references(it, name).len()).sum::<usize>()
}

/// A FROM item that names a WITH query. The address identifies the item and is never read.
struct Reference {
    item: *const TableFactor,
    span: Span,
}

/// Returns the FROM items in `part` that read `name`, except where an inner WITH redefines it.
fn references(part: &impl walk::Tree, name: &str) -> Vec<Reference> {
    let mut finder = Finder { name, hidden_depth: 0, found: Vec::new() };
    let ControlFlow::Continue(()) = walk::visit(part, &mut finder);
    finder.found
}

struct Finder<'a> {
    name: &'a str,
    /// Number of open queries, counted from the one that redefines the name.
    hidden_depth: usize,
    found: Vec<Reference>,
}

impl Visitor for Finder<'_> {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &Query) -> Flow {
        if self.hidden_depth > 0 {
            self.hidden_depth += 1;
        } else if let Some(with) = &query.with
            && let Some(index) =
                with.cte_tables.iter().position(|cte| fold_ident(&cte.alias.name) == self.name)
        {
            // Without RECURSIVE, the new definition starts after its own query.
            for cte in with.cte_tables.iter().take(if with.recursive { 0 } else { index + 1 }) {
                self.found.extend(references(&*cte.query, self.name));
            }
            self.hidden_depth = 1;
        }
        Flow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &Query) -> Flow {
        self.hidden_depth = self.hidden_depth.saturating_sub(1);
        Flow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, item: &TableFactor) -> Flow {
        if self.hidden_depth == 0
            && let TableFactor::Table { name, args: None, .. } = item
            && let [only] = name.0.as_slice()
            && only.as_ident().is_some_and(|ident| fold_ident(ident) == self.name)
        {
            self.found.push(Reference { item, span: name.span() });
        }
        Flow::Continue(())
    }
}

/// Finds the first recursive reference in a place that does not allow one.
struct Places<'a> {
    all: &'a [Reference],
    found: Option<(&'static str, Span)>,
}

impl Places<'_> {
    fn refuse(&mut self, part: &impl walk::Tree, place: &'static str) {
        struct Search<'a>(&'a [Reference]);
        impl Visitor for Search<'_> {
            type Break = Span;

            fn pre_visit_table_factor(&mut self, item: &TableFactor) -> ControlFlow<Span> {
                let found = self.0.iter().find(|reference| ptr::eq(reference.item, item));
                found.map_or(ControlFlow::Continue(()), |it| ControlFlow::Break(it.span))
            }
        }
        if self.found.is_none() {
            self.found =
                walk::visit(part, &mut Search(self.all)).break_value().map(|span| (place, span));
        }
    }

    fn set_operations(&mut self, body: &SetExpr) {
        let SetExpr::SetOperation { left, op, set_quantifier, right } = body else { return };
        match (op, *set_quantifier == SetQuantifier::All) {
            (SetOperator::Intersect, true) => self.refuse(body, "within INTERSECT"),
            (SetOperator::Except, true) => self.refuse(body, "within EXCEPT"),
            (SetOperator::Except, false) => self.refuse(&**right, "within EXCEPT"),
            _ => {}
        }
        self.set_operations(left);
        self.set_operations(right);
    }

    /// Refuses the nullable sides of outer joins.
    fn joins(&mut self, from: &TableWithJoins) {
        use JoinOperator::{FullOuter, Left, LeftOuter, Right, RightOuter};
        const PLACE: &str = "within an outer join";
        let is_left_nullable =
            |it: &JoinOperator| matches!(it, Right(_) | RightOuter(_) | FullOuter(_));
        let last = from.joins.iter().rposition(|join| is_left_nullable(&join.join_operator));
        if last.is_some() {
            self.refuse(&from.relation, PLACE);
        }
        for (index, join) in from.joins.iter().enumerate() {
            let is_nullable = matches!(join.join_operator, Left(_) | LeftOuter(_) | FullOuter(_));
            if is_nullable || last.is_some_and(|last| index < last) {
                self.refuse(&join.relation, PLACE);
            }
        }
    }
}

impl Visitor for Places<'_> {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &Query) -> Flow {
        self.set_operations(&query.body);
        Flow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> Flow {
        select.from.iter().for_each(|from| self.joins(from));
        Flow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, item: &TableFactor) -> Flow {
        if let TableFactor::NestedJoin { table_with_joins, .. } = item {
            self.joins(table_with_joins);
        }
        Flow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> Flow {
        let query = match expr {
            Expr::Subquery(query)
            | Expr::Exists { subquery: query, .. }
            | Expr::In { target: InTarget::Subquery(query), .. } => query,
            Expr::Function(function) if let FunctionArguments::Subquery(query) = &function.args => {
                query
            }
            _ => return Flow::Continue(()),
        };
        self.refuse(&**query, "within a subquery");
        Flow::Continue(())
    }
}
