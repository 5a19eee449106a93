//! The query of a view with all spelled out that could mean something else later.
//!
//! A view is kept as text and bound whenever it is read. By then its tables may have more columns,
//! and the reader another search path:
//!
//! ```text
//!   SELECT * FROM a NATURAL JOIN b WHERE v = 'ok'::mood
//!   SELECT a.id, a.v, b.w FROM a JOIN b USING (id) WHERE a.v = 'ok'::public.mood
//! ```
//!
//! The binder notes what it has found by the places in the text. Not here: the schemas of relations
//! (`ddl_binder`).

use std::{collections::HashMap, convert::Infallible, ops::ControlFlow};

use sqlparser::{
    ast::{
        ArrayElemTypeDef, DataType, Expr, Ident, JoinConstraint, JoinOperator, Query, Select,
        SelectItem, Spanned, TableFactor, TableWithJoins, Value, VisitMut, VisitorMut,
        WildcardAdditionalOptions,
    },
    keywords::ALL_KEYWORDS,
    tokenizer::Span,
};

use super::{
    Binder, Scope,
    names::{ScopeColumn, fold_ident},
    types::data_type,
    write::split_name,
};
use crate::catalog::{Namespace, deparse::identifier};

/// What the binder has found, by place.
#[derive(Debug, Default)]
pub(crate) struct Meanings {
    /// The relations of columns that were named without.
    relations: HashMap<Span, String>,
    stars: HashMap<Span, Vec<SelectItem>>,
    /// Common columns of NATURAL JOIN, by the place of its right side.
    joins: HashMap<Span, Vec<String>>,
}

impl Binder<'_> {
    /// `None` if nobody asks, and in the texts of other views.
    fn meanings(&mut self) -> Option<&mut Meanings> {
        self.meanings.as_mut().filter(|_| self.view_depth == 0)
    }

    pub(super) fn note_column(&mut self, written: &Ident, scope: &Scope) {
        if self.meanings().is_none() || written.span == Span::empty() {
            return;
        }
        let name = fold_ident(written);
        let scopes: Vec<&Scope> =
            [scope].into_iter().chain(self.outer.iter().rev().map(|it| &**it)).collect();
        let found = scopes.iter().enumerate().find_map(|(level, scope)| {
            Some((level, scope.visible.iter().find(|column| column.name == name)?))
        });
        if let Some(relation) =
            found.and_then(|(level, column)| relation_of(column, &scopes[..=level]))
            && let Some(meanings) = self.meanings()
        {
            meanings.relations.insert(written.span, relation);
        }
    }

    pub(crate) fn note_star(
        &mut self,
        star: &WildcardAdditionalOptions,
        columns: &[ScopeColumn],
        scope: &Scope,
    ) {
        let Some(meanings) = self.meanings() else { return };
        let item = |column: &ScopeColumn| {
            let name = identifier(&column.name);
            Some(SelectItem::UnnamedExpr(match relation_of(column, &[scope]) {
                Some(relation) => Expr::CompoundIdentifier(vec![in_front(&relation), name]),
                None if is_only(column, &scope.visible) => Expr::Identifier(in_front(&column.name)),
                // Two columns of a subquery have one name.
                None => return None,
            }))
        };
        if let Some(items) = columns.iter().map(item).collect() {
            meanings.stars.insert(star.wildcard_token.0.span, items);
        }
    }

    pub(crate) fn note_natural_join(
        &mut self,
        right: &TableFactor,
        common: impl FnOnce() -> Vec<String>,
    ) {
        if let Some(meanings) = self.meanings() {
            meanings.joins.insert(right.span(), common());
        }
    }
}

/// The relation by whose name the column of the last scope is found from the first one. The merged
/// columns of FULL JOIN have none.
fn relation_of(column: &ScopeColumn, scopes: &[&Scope]) -> Option<String> {
    let relation = scopes.last()?.relations.iter().find(|it| is_only(column, &it.columns))?;
    let all = scopes.iter().flat_map(|scope| &scope.relations);
    (all.filter(|it| it.name == relation.name).count() == 1).then(|| relation.name.clone())
}

/// Whether its name means this column among those.
fn is_only(column: &ScopeColumn, columns: &[ScopeColumn]) -> bool {
    let mut named = columns.iter().filter(|it| it.name == column.name);
    named.next().is_some_and(|it| it.expr.same(&column.expr)) && named.next().is_none()
}

/// The first name of an expression or a type, where many keywords mean something.
fn in_front(name: &str) -> Ident {
    let is_keyword = ALL_KEYWORDS.binary_search(&name.to_uppercase().as_str()).is_ok();
    if is_keyword { Ident::with_quote('"', name) } else { identifier(name) }
}

/// Writes into a query what was found when it was bound.
pub(super) fn spell_out(query: &mut Query, meanings: Meanings, namespace: &Namespace) {
    let ControlFlow::Continue(()) = query.visit(&mut Speller { meanings, namespace });
}

struct Speller<'a> {
    meanings: Meanings,
    namespace: &'a Namespace,
}

impl Speller<'_> {
    fn joins(&mut self, item: &mut TableWithJoins) {
        use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
        for join in &mut item.joins {
            if let Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on)
            | FullOuter(on) = &mut join.join_operator
                && let Some(common) = self.meanings.joins.remove(&join.relation.span())
            {
                *on = match common.is_empty() {
                    true => JoinConstraint::On(Expr::value(Value::Boolean(true))),
                    false => JoinConstraint::Using(
                        common.iter().map(|it| vec![identifier(it)].into()).collect(),
                    ),
                };
            }
        }
    }

    fn user_type(&self, ty: &mut DataType) {
        if data_type(ty).is_ok() {
            return;
        }
        match ty {
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => self.user_type(element),
            DataType::Custom(written, _)
                if let Ok((None, name)) = split_name(written)
                    && let Some(found) = self.namespace.user_type(None, &name)
                    && let Some(schema) = self.namespace.catalog.schemas.get(&found.schema) =>
            {
                *written = vec![in_front(&schema.name), identifier(&name)].into();
            }
            _ => {}
        }
    }
}

impl VisitorMut for Speller<'_> {
    type Break = Infallible;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        select.from.iter_mut().for_each(|item| self.joins(item));
        let items =
            std::mem::take(&mut select.projection).into_iter().flat_map(|item| match &item {
                SelectItem::Wildcard(star) | SelectItem::QualifiedWildcard(_, star)
                    if let Some(items) =
                        self.meanings.stars.remove(&star.wildcard_token.0.span) =>
                {
                    items
                }
                _ => vec![item],
            });
        select.projection = items.collect();
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
            self.joins(table_with_joins);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        match expr {
            Expr::Identifier(column)
                if let Some(relation) = self.meanings.relations.get(&column.span) =>
            {
                *expr = Expr::CompoundIdentifier(vec![in_front(relation), column.clone()]);
            }
            Expr::Cast { data_type, .. } => self.user_type(data_type),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
