//! Prints the SEARCH and CYCLE clauses of a view.
//!
//! The parser replaces these clauses by further columns of the recursive query, and wraps each
//! branch of its UNION in a SELECT that computes them. The clauses are read back from that SELECT.

use cortex_sql_parser::marks::is_search_branch;
use sqlparser::ast::{
    Cte, Expr, FunctionArguments, SelectItem, SetExpr, TableAliasColumnDef, TableFactor,
    TableWithJoins, Value,
};

use super::{
    layout::Text,
    query::{QueryPrinter, name_of, plain_body, positional},
};
use crate::bind::names::fold_ident;

/// The SELECT around one branch of the UNION.
pub(super) struct Branch<'q> {
    /// The branch as the user wrote it, but for the columns of `n_passed`.
    pub written: &'q SetExpr,
    /// The columns of `written`.
    inputs: &'q [TableAliasColumnDef],
    /// Number of columns that the user wrote.
    n_own: usize,
    /// The values of the added columns.
    added: Vec<&'q Expr>,
}

impl<'q> Branch<'q> {
    pub fn of(body: &'q SetExpr) -> Option<Branch<'q>> {
        let SetExpr::Select(select) = body else { return None };
        let [TableWithJoins { relation, .. }] = &select.from[..] else { return None };
        let TableFactor::Derived { subquery, alias: Some(alias), .. } = relation else {
            return None;
        };
        if !is_search_branch(&alias.name) {
            return None;
        }
        let values = select.projection.iter().map(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
        let mut added: Vec<&Expr> = values.collect::<Option<_>>()?;
        let n_own = added.iter().take_while(|it| matches!(it, Expr::CompoundIdentifier(_))).count();
        added.drain(..n_own);
        Some(Branch { written: &subquery.body, inputs: &alias.columns, n_own, added })
    }

    /// Returns the number of columns of the parent row that were appended to the select list.
    pub fn n_passed(&self) -> usize {
        self.inputs.len().saturating_sub(self.n_own)
    }

    /// Prints the keys of a clause with the names that they have in `columns`.
    fn keys(&self, keys: &[&Expr], columns: &[TableAliasColumnDef]) -> Option<Text> {
        let names = keys.iter().map(|key| {
            let Expr::CompoundIdentifier(parts) = key else { return None };
            let name = fold_ident(parts.last()?);
            let index = self.inputs.iter().position(|input| fold_ident(&input.name) == name)?;
            Some(Text::from(name_of(&columns.get(index)?.name)))
        });
        Some(Text::join(names.collect::<Option<Vec<_>>>()?, ", "))
    }
}

impl QueryPrinter<'_> {
    /// Returns the columns of a WITH query that the user wrote, and its SEARCH and CYCLE clauses.
    pub fn search_and_cycle<'q>(&self, cte: &'q Cte) -> Option<(&'q [TableAliasColumnDef], Text)> {
        let first = match plain_body(&cte.query.body) {
            SetExpr::SetOperation { left, .. } => Branch::of(left),
            _ => None,
        };
        let Some(first) = first else { return Some((&cte.alias.columns, Text::default())) };
        let (own, names) = cte.alias.columns.split_at_checked(first.n_own)?;
        let names = names.iter().map(|column| name_of(&column.name));
        let added: Vec<(&Expr, String)> = first.added.iter().copied().zip(names).collect();
        // SEARCH adds one column, and CYCLE two.
        let (search, cycle) = added.split_at(added.len() % 2);
        let mut text = Text::default();
        if let [(value, name)] = search {
            let (order, keys) = match path_keys(value) {
                Some(keys) => ("DEPTH", keys),
                None => ("BREADTH", row_fields(value)?.get(1..)?.to_vec()),
            };
            text = text.then(format!(" SEARCH {order} FIRST BY ")).then(first.keys(&keys, own)?);
            text = text.then(format!(" SET {name}"));
        }
        if let [(mark, name), (path, path_name)] = cycle {
            text = text.then(" CYCLE ").then(first.keys(&path_keys(path)?, own)?);
            text = text.then(format!(" SET {name}")).then(self.cycle_values(mark)?);
            text = text.then(format!(" USING {path_name}"));
        }
        Some((own, text))
    }

    /// Prints `TO ... DEFAULT ...`, unless the values are true and false.
    fn cycle_values(&self, mark: &Expr) -> Option<Text> {
        let Expr::Case { conditions, else_result: Some(otherwise), .. } = mark else { return None };
        let found = &conditions.first()?.result;
        let is = |expr: &Expr, value| *expr == Expr::value(Value::Boolean(value));
        if is(found, true) && is(otherwise, false) {
            return Some(Text::default());
        }
        let text = Text::from(" TO ").then(self.expr(found)?);
        Some(text.then(" DEFAULT ").then(self.expr(otherwise)?))
    }
}

/// Returns the keys of `ARRAY[ROW(keys)]`.
fn path_keys(path: &Expr) -> Option<Vec<&Expr>> {
    let Expr::Array(array) = path else { return None };
    row_fields(array.elem.first()?)
}

fn row_fields(row: &Expr) -> Option<Vec<&Expr>> {
    let Expr::Function(function) = row else { return None };
    let FunctionArguments::List(list) = &function.args else { return None };
    positional(&list.args)
}
