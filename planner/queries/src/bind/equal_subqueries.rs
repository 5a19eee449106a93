//! Recognizes the repetitions of a subquery in the clauses of one SELECT. Each has its own plan,
//! but GROUP BY, DISTINCT ON and ORDER BY must see them as one value.

use std::{
    collections::{HashMap, VecDeque},
    ops::ControlFlow,
    sync::Arc,
};

use cortex_sql_parser::walk;
use sqlparser::ast::{Expr, Ident, InTarget, ObjectName, ObjectNamePart, Query, Value, VisitorMut};

use super::{
    Binder, Scope, TypedExpr,
    names::fold_ident,
    typed::{ColumnRef, Kind},
};
use crate::query::{locked_inside::without_parentheses, volatile::is_volatile_plan};

#[derive(Debug, Default)]
pub(crate) struct EqualSubqueries {
    /// The address of the clauses' scope. The same text can mean something else in another scope.
    scope: usize,
    /// By normal form and, for a row subquery, field.
    numbers: Vec<((Expr, Option<usize>), u32)>,
}

impl EqualSubqueries {
    pub fn of(scope: &Scope) -> EqualSubqueries {
        EqualSubqueries { scope: address(scope), numbers: Vec::new() }
    }
}

/// The column that a name has resolved to.
#[derive(Debug)]
pub(crate) struct ResolvedName {
    /// The address of the name in the syntax tree.
    name: usize,
    column: Arc<ColumnRef>,
}

/// The binder's counts before it binds an expression.
#[derive(Clone, Copy)]
pub(super) struct Start {
    n_names: usize,
    n_instances: usize,
}

impl Binder<'_> {
    pub(super) fn expression_start(&self) -> Start {
        Start { n_names: self.resolved_names.len(), n_instances: self.instances }
    }

    /// Gives a subquery the number of an equal earlier one, or a new number.
    pub(super) fn number_subquery(
        &mut self,
        bound: &mut TypedExpr,
        written: &Expr,
        scope: &Scope,
        start: Start,
    ) {
        let is_numbered = self.equal_subqueries.scope == address(scope);
        match &mut bound.kind {
            Kind::Column { column, .. } if is_numbered || !self.outer.is_empty() => {
                self.resolved_names
                    .push(ResolvedName { name: address(written), column: column.clone() });
            }
            Kind::Not(inner) if is_numbered && matches!(inner.kind, Kind::Subquery(_)) => {
                self.number_subquery(inner, written, scope, start);
            }
            Kind::Subquery(it)
                if is_numbered
                    && bound.subquery_number.is_none()
                    && !is_volatile_plan(&it.plan).unwrap_or(true) =>
            {
                let form = (self.normal_form(written, start), it.field());
                // Each repetition takes a number, so that the instances after it stay comparable.
                let Ok(new) = u32::try_from(self.next_instance()) else { return };
                let numbers = &mut self.equal_subqueries.numbers;
                let earlier = numbers.iter().find(|it| it.0 == form).map(|it| it.1);
                if earlier.is_none() {
                    numbers.push((form, new));
                }
                bound.subquery_number = earlier.or(Some(new));
            }
            _ => {}
        }
    }

    /// Removes the differences in parentheses, letter case and qualifiers.
    fn normal_form(&self, written: &Expr, start: Start) -> Expr {
        let resolved: HashMap<_, _> =
            self.resolved_names[start.n_names..].iter().map(|it| (it.name, &it.column)).collect();
        let mut columns = VecDeque::new();
        let _: ControlFlow<()> = walk::expressions(written, |expr| {
            if matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) {
                columns.push_back(resolved.get(&address(expr)).map(|it| {
                    // Each repetition has its own instances of the relations inside it.
                    let instance =
                        it.instance.checked_sub(start.n_instances + 1).ok_or(it.instance);
                    format!("{instance:?} {} {}", it.position, it.relation)
                }));
            }
            ControlFlow::Continue(())
        });
        let mut form = written.clone();
        let _ = walk::visit_mut(&mut form, &mut Normalizer { columns });
        // The binder puts this NOT around the subquery.
        if let Expr::Exists { negated, .. }
        | Expr::In { target: InTarget::Subquery(_), negated, .. } = &mut form
        {
            *negated = false;
        }
        form
    }
}

fn address<T>(value: &T) -> usize {
    std::ptr::from_ref(value).addr()
}

struct Normalizer {
    /// For each remaining name: the identity of its column, if it has one.
    columns: VecDeque<Option<String>>,
}

fn fold(name: &mut ObjectName) {
    for part in &mut name.0 {
        if let ObjectNamePart::Identifier(it) = part {
            *it = Ident::new(fold_ident(it));
        }
    }
}

impl VisitorMut for Normalizer {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                if let Some(column) = self.columns.pop_front().flatten() {
                    *expr = Expr::value(Value::Placeholder(column));
                }
            }
            Expr::Nested(inner) => {
                *expr = std::mem::replace(&mut **inner, Expr::value(Value::Null))
            }
            Expr::Function(call) => fold(&mut call.name),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        fold(name);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if query.with.is_none()
            && let Some(inner) = without_parentheses(query)
        {
            *query = inner;
        }
        ControlFlow::Continue(())
    }
}
