//! Estimates from a statement's text which hash tables it reads on all shards.
//!
//! A recorded statement has lost its constants, so it cannot be planned. A table is found on few
//! shards if equalities tie its shard key, or a unique key, to parameters.

use std::{collections::BTreeSet, convert::Infallible, ops::ControlFlow};

use cortex_planner::bind::names::fold_ident;
use cortex_session_api::parse::{self, Ast};
use cortex_shard_api::{TableDescriptor, descriptor::Placement};
use cortex_sql_parser::walk;
use cortexql::Preference;
use sqlparser::ast::{
    BinaryOperator, Expr, InTarget, JoinConstraint, JoinOperator, Select, Statement, TableFactor,
    TableWithJoins, Visitor,
};

/// Finds a table by its schema and name.
type Find<'f, 't> = &'f dyn Fn(Option<&str>, &str) -> Option<&'t TableDescriptor>;

/// A position in `Conditions::tables`, and a column of that table.
type Column = (usize, usize);

/// A column's name, with the name that qualifies it.
type Name = (Option<String>, String);

struct Conditions<'f, 't> {
    find: Find<'f, 't>,
    /// The tables, each with the name that its columns are qualified by.
    tables: Vec<(String, &'t TableDescriptor)>,
    /// Pairs of a column and the column that it equals. `None` stands for constants.
    equalities: Vec<(Name, Option<Name>)>,
}

pub(super) fn scattered_tables<'t>(sql: &str, find: Find<'_, 't>) -> Vec<&'t TableDescriptor> {
    let mut conditions = Conditions { find, tables: Vec::new(), equalities: Vec::new() };
    for parsed in parse::parse(sql, Preference::Sql).unwrap_or_default() {
        if let Ast::Sql(statement) = &*parsed.ast {
            let ControlFlow::Continue(()) = walk::visit(&**statement, &mut conditions);
        }
    }
    let known = conditions.known_columns();
    let tables = conditions.tables.iter().map(|it| it.1).enumerate();
    let mut scattered = Vec::from_iter(tables.filter_map(|(at, table)| {
        let is_routed = table.shard_key().iter().all(|column| known.contains(&(at, *column)));
        (matches!(table.placement, Placement::Hash { .. }) && !is_routed).then_some(table)
    }));
    scattered.sort_by_key(|it| it.oid);
    scattered.dedup_by_key(|it| it.oid);
    scattered
}

fn name_of(expr: &Expr) -> Option<Name> {
    match expr {
        Expr::Identifier(name) => Some((None, fold_ident(name))),
        Expr::CompoundIdentifier(parts) => match &parts[..] {
            [.., table, column] => Some((Some(fold_ident(table)), fold_ident(column))),
            _ => None,
        },
        Expr::Nested(inner) => name_of(inner),
        _ => None,
    }
}

fn is_constant(expr: &Expr) -> bool {
    let find = |it: &Expr| name_of(it).map_or(ControlFlow::Continue(()), ControlFlow::Break);
    walk::expressions(expr, find).is_continue()
}

impl Conditions<'_, '_> {
    fn add(&mut self, condition: &Expr) {
        match condition {
            Expr::Nested(inner) => self.add(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.add(left);
                self.add(right);
            }
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
            | Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => {
                for (column, other) in [(left, right), (right, left)] {
                    let other = name_of(other).map(Some).or(is_constant(other).then_some(None));
                    self.equalities.extend(name_of(column).zip(other));
                }
            }
            Expr::In { expr, target: InTarget::List(list), negated: false, global: false }
                if list.iter().all(is_constant) =>
            {
                self.equalities.extend(name_of(expr).zip(Some(None)));
            }
            _ => {}
        }
    }

    fn add_joins(&mut self, from: &TableWithJoins) {
        for join in &from.joins {
            use JoinOperator::{Inner, Join, Left, LeftOuter};
            let (Join(on) | Inner(on) | Left(on) | LeftOuter(on)) = &join.join_operator else {
                continue;
            };
            match on {
                JoinConstraint::On(condition) => self.add(condition),
                JoinConstraint::Using(names) | JoinConstraint::UsingAlias(names, _) => {
                    let names = names
                        .iter()
                        .filter_map(|it| Some((None, fold_ident(it.0.last()?.as_ident()?))));
                    self.equalities.extend(names.map(|name| (name.clone(), Some(name))));
                }
                JoinConstraint::Natural | JoinConstraint::None => {}
            }
        }
    }

    fn columns(&self, (qualifier, name): &Name) -> Vec<Column> {
        let tables = self.tables.iter().enumerate();
        let tables = tables.filter(|(_, it)| qualifier.as_ref().is_none_or(|name| *name == it.0));
        tables.filter_map(|(at, it)| Some((at, it.1.column(name)?))).collect()
    }

    /// Returns the columns that have only a few values.
    fn known_columns(&self) -> BTreeSet<Column> {
        let mut known = BTreeSet::new();
        loop {
            let n_known = known.len();
            for (name, other) in &self.equalities {
                let is_known = |it: &Name| self.columns(it).iter().any(|it| known.contains(it));
                if other.as_ref().is_none_or(is_known) {
                    known.extend(self.columns(name));
                }
            }
            for (at, (_, table)) in self.tables.iter().enumerate() {
                let unique =
                    table.public_indexes().filter(|it| it.unique && it.predicate.is_none());
                let mut keys =
                    unique.filter_map(|it| it.plain_columns()).chain([table.primary_key.clone()]);
                if keys
                    .any(|key| !key.is_empty() && key.iter().all(|it| known.contains(&(at, *it))))
                {
                    known.extend((0..table.columns.len()).map(|column| (at, column)));
                }
            }
            if known.len() == n_known {
                return known;
            }
        }
    }
}

impl Visitor for Conditions<'_, '_> {
    type Break = Infallible;

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::Table { name, alias, args: None, .. } = factor {
            let mut parts = name.0.iter().rev().filter_map(|it| it.as_ident().map(fold_ident));
            let (name, schema) = (parts.next().unwrap_or_default(), parts.next());
            let found = (self.find)(schema.as_deref(), &name);
            let shown = alias.as_ref().map_or(name, |it| fold_ident(&it.name));
            self.tables.extend(found.map(|table| (shown, table)));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<Infallible> {
        select.from.iter().for_each(|from| self.add_joins(from));
        select.selection.iter().for_each(|condition| self.add(condition));
        ControlFlow::Continue(())
    }

    fn pre_visit_statement(&mut self, statement: &Statement) -> ControlFlow<Infallible> {
        let condition = match statement {
            Statement::Update(update) => update.selection.as_ref(),
            Statement::Delete(delete) => delete.selection.as_ref(),
            Statement::Merge(merge) => Some(&*merge.on),
            _ => None,
        };
        condition.into_iter().for_each(|condition| self.add(condition));
        ControlFlow::Continue(())
    }
}
