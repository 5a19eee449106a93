//! Finds the columns that a query may reference, to narrow system relations.
//!
//! System relations have up to thirty columns, and tools often join half a dozen relations to read
//! a few columns. Planning visits every column many times, so such a relation exposes only the
//! columns whose names appear in the query.

use std::{collections::HashSet, ops::ControlFlow};

use cortex_sql_parser::walk;
use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, JoinConstraint, JoinOperator,
    ObjectName, Query, Select, SelectItem, SetExpr, TableFactor, TableWithJoins, Visitor,
};

use crate::bind::names::fold_ident;

/// Returns the names in a query, or `None` if it can use columns without naming them: `*`, NATURAL.
pub(crate) fn mentioned_names(query: &Query) -> Option<Names> {
    let mut names = Names::default();
    walk::visit(query, &mut names).is_continue().then_some(names)
}

/// See `mentioned_names`.
#[derive(Debug, Default)]
pub(crate) struct Names {
    all: HashSet<String>,
    /// Unqualified names, of a column or of a whole row.
    alone: HashSet<String>,
}

impl Names {
    /// True if the query may reference this column of a relation.
    pub fn can_mean(&self, relation: &str, column: &str) -> bool {
        self.all.contains(column) || self.alone.contains(relation)
    }

    fn add(&mut self, ident: &Ident) {
        self.all.insert(fold_ident(ident));
    }

    fn joins(&mut self, from: &TableWithJoins) -> ControlFlow<()> {
        for join in &from.joins {
            match constraint(&join.join_operator) {
                Some(JoinConstraint::Using(columns)) => {
                    let parts = columns.iter().flat_map(|name| &name.0);
                    parts.filter_map(|part| part.as_ident()).for_each(|ident| self.add(ident));
                }
                Some(JoinConstraint::On(_) | JoinConstraint::None) => {}
                Some(JoinConstraint::Natural | JoinConstraint::UsingAlias(..)) | None => {
                    return ControlFlow::Break(());
                }
            }
        }
        ControlFlow::Continue(())
    }
}

fn constraint(operator: &JoinOperator) -> Option<&JoinConstraint> {
    match operator {
        JoinOperator::Join(constraint)
        | JoinOperator::Inner(constraint)
        | JoinOperator::CrossJoin(constraint)
        | JoinOperator::Left(constraint)
        | JoinOperator::LeftOuter(constraint)
        | JoinOperator::Right(constraint)
        | JoinOperator::RightOuter(constraint)
        | JoinOperator::FullOuter(constraint) => Some(constraint),
        _ => None,
    }
}

/// `TABLE t` is `SELECT * FROM t`.
fn has_table(body: &SetExpr) -> bool {
    match body {
        SetExpr::Table(_) => true,
        SetExpr::SetOperation { left, right, .. } => has_table(left) || has_table(right),
        _ => false,
    }
}

/// Its text is a query of its own.
fn is_cortexql(name: &ObjectName) -> bool {
    let last = name.0.last().and_then(|part| part.as_ident());
    last.is_some_and(|ident| ident.value.eq_ignore_ascii_case("cortexql"))
}

fn goes_on(goes_on: bool) -> ControlFlow<()> {
    if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

impl Visitor for Names {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        goes_on(!has_table(&query.body))
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let is_star = |item: &SelectItem| {
            matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
        };
        goes_on(!select.projection.iter().any(is_star))?;
        select.from.iter().try_for_each(|from| self.joins(from))
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        match factor {
            TableFactor::NestedJoin { table_with_joins, .. } => self.joins(table_with_joins),
            TableFactor::Table { name, .. } | TableFactor::Function { name, .. } => {
                goes_on(!is_cortexql(name))
            }
            _ => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        match expr {
            Expr::Identifier(ident) => {
                self.add(ident);
                self.alone.insert(fold_ident(ident));
            }
            Expr::CompoundIdentifier(parts) => parts.iter().for_each(|part| self.add(part)),
            Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => return ControlFlow::Break(()),
            Expr::Function(function) => {
                let FunctionArguments::List(list) = &function.args else {
                    return ControlFlow::Continue(());
                };
                let is_row = |arg: &FunctionArg| {
                    let FunctionArg::Unnamed(arg) = arg else { return false };
                    matches!(arg, FunctionArgExpr::QualifiedWildcard(_))
                };
                return goes_on(!list.args.iter().any(is_row));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
