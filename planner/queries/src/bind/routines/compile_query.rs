//! Compiles the queries of a function, which read only sets such as `unnest(array)`.

use cortex_functions::{
    compiled::{self, Aggregate, Relation, Rows, Step, Take},
    registry::set_columns,
};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TypeMod, key::KeyOrder, revision};
use sqlparser::ast::{
    Distinct, Expr, GroupByExpr, JoinConstraint, JoinOperator, OrderByExpr, OrderByKind, Query,
    Select, SelectItem, SetExpr, TableAlias, TableFactor, Value,
};

use super::compile::{Compiled, Unit, refuse};
use crate::{
    bind::{
        Binder, Clause, Scope, TypedExpr,
        expr::no_array_type,
        names::{ScopeColumn, ScopeRelation, fold_ident, stand_in},
        search::conjuncts,
        typed::{AggregateCall, Kind, SortKey, is_stable},
    },
    query::{locked_inside::without_parentheses, output::column_name},
    rows::{accumulator, is_keyed},
};

/// Returns the scope of a query inside `outer`. Its own names hide equal names of `outer`.
fn within(own: &Scope, outer: &Scope) -> Scope {
    let mut scope = own.clone();
    let relations =
        outer.relations.iter().filter(|it| own.relations.iter().all(|own| own.name != it.name));
    let columns =
        outer.visible.iter().filter(|it| own.visible.iter().all(|own| own.name != it.name));
    scope.relations.extend(relations.cloned());
    scope.visible.extend(columns.cloned());
    scope
}

/// Adds a relation to a scope, with the names that its alias gives.
fn add_relation(
    scope: &mut Scope,
    name: String,
    alias: Option<&TableAlias>,
    mut columns: Vec<ScopeColumn>,
    scalar: bool,
) {
    for (column, written) in columns.iter_mut().zip(alias.iter().flat_map(|it| &it.columns)) {
        column.name = fold_ident(&written.name);
    }
    scope.visible.extend_from_slice(&columns);
    scope.relations.push(ScopeRelation {
        name,
        schema: None,
        table_name: None,
        oid: None,
        columns,
        identity: None,
        table: None,
        blocked: false,
        scalar,
        rows: None,
        constants: None,
        hidden: Vec::new(),
    });
}

/// True if the expression reads a register in this range.
fn reads(expr: &TypedExpr, registers: &std::ops::Range<usize>) -> bool {
    expr.any(&mut |it| matches!(&it.kind, Kind::Column { column, .. } if registers.contains(&column.position)))
}

fn plain_select(query: &Query) -> Compiled<&Select> {
    let has_ties = query.fetch.as_ref().is_some_and(|it| it.with_ties);
    match &*query.body {
        SetExpr::Select(select)
            if query.with.is_none()
                && !has_ties
                && select.having.is_none()
                && !matches!(select.distinct, Some(Distinct::On(_)))
                && matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty()) =>
        {
            Ok(select)
        }
        _ => refuse("it has a query with WITH, VALUES, GROUP BY, DISTINCT ON or a set operation"),
    }
}

impl Binder<'_> {
    /// Compiles a subquery of one column into the value of its only or first row.
    pub(crate) fn compile_value(
        &mut self,
        query: &Query,
        take: Take,
        scope: &Scope,
    ) -> Compiled<TypedExpr> {
        self.subprogram(|binder, unit, _| {
            let (relation, value) = binder.compile_column(unit, query, scope)?;
            Ok((Step::Select { relation, take, then: Vec::new() }, value))
        })
    }

    /// Compiles `ARRAY(query)`.
    pub(crate) fn compile_array(&mut self, query: &Query, scope: &Scope) -> Compiled<TypedExpr> {
        self.subprogram(|binder, unit, _| {
            let (relation, value) = binder.compile_column(unit, query, scope)?;
            let element = value.ty.ty;
            let ty = element.array().filter(|_| element.element().is_none());
            let ty = TypeMod { ty: ty.ok_or_else(|| no_array_type(element))?, ..value.ty };
            let array = stand_in(relation.first, ty).with_collation(value.collation());
            Ok((Step::Select { relation, take: Take::Array(element), then: Vec::new() }, array))
        })
    }

    /// Compiles `EXISTS (query)`.
    pub(crate) fn compile_exists(&mut self, query: &Query, scope: &Scope) -> Compiled<TypedExpr> {
        self.subprogram(|binder, unit, found| {
            let (mut relation, _) = binder.compile_relation(unit, query, scope)?;
            // As in PostgreSQL, the select list is not evaluated.
            if let Rows::Query(query) = &mut relation.rows
                && !query.is_distinct
            {
                query.outputs.clear();
            }
            let step = Step::Select { relation, take: Take::First, then: Vec::new() };
            Ok((step, stand_in(found, SqlType::Bool.into())))
        })
    }

    fn compile_column(
        &mut self,
        unit: &mut Unit,
        query: &Query,
        scope: &Scope,
    ) -> Compiled<(Relation, TypedExpr)> {
        let (relation, columns) = self.compile_relation(unit, query, scope)?;
        match <[ScopeColumn; 1]>::try_from(columns) {
            Ok([only]) => Ok((relation, only.expr)),
            Err(_) => refuse("subquery must return only one column"),
        }
    }

    /// Gives rows their registers. Returns the columns as references to those.
    fn relation_of(
        &mut self,
        rows: Rows,
        mut columns: Vec<ScopeColumn>,
    ) -> (Relation, Vec<ScopeColumn>) {
        let (first, n_columns) = (self.registers(columns.len()), columns.len());
        for (position, column) in (first..).zip(&mut columns) {
            let collated = column.expr.collation().as_column();
            column.expr = stand_in(position, column.expr.ty).with_collation(collated);
        }
        (Relation { rows, first, n_columns, has_ordinality: false }, columns)
    }

    /// Compiles a call of a set-returning function.
    fn compile_set(
        &mut self,
        unit: &mut Unit,
        set: &TypedExpr,
        has_ordinality: bool,
    ) -> Compiled<(Relation, Vec<ScopeColumn>)> {
        let (call, args) = match &set.kind {
            Kind::Call { call, args } if call.returns_set => (call, args),
            _ => return refuse("FROM has a function that returns no set"),
        };
        let args = args.iter().map(|it| self.operand(unit, it)).collect::<Compiled<_>>()?;
        let function = revision::for_cluster(&call.signature);
        // The type of a row with several columns would be refused.
        let rows = ScalarExpr::Call { function, args, ty: SqlType::Unknown.into() };
        unit.add_needs(&rows)?;
        let number = has_ordinality.then(|| ("ordinality".to_owned(), SqlType::Int8));
        let columns = set_columns(call).into_iter().chain(number).map(|(name, ty)| {
            let expr = TypedExpr::new(Kind::Literal(Datum::Null), ty);
            let expr = if ty == set.ty.ty { expr.with_collation(set.collation()) } else { expr };
            ScopeColumn { name, expr }
        });
        let (relation, columns) = self.relation_of(Rows::Set(rows), columns.collect());
        Ok((Relation { has_ordinality, ..relation }, columns))
    }

    /// Compiles an item of FROM, and adds it to the query's `own` scope.
    fn compile_factor(
        &mut self,
        unit: &mut Unit,
        factor: &TableFactor,
        own: &mut Scope,
        outer: &Scope,
    ) -> Compiled<Relation> {
        let left = within(own, outer);
        match factor {
            TableFactor::Table { name, args: None, .. } => {
                refuse(format!("it reads the table {name}"))
            }
            TableFactor::Derived { lateral, subquery, alias, .. } => {
                let (relation, columns) =
                    self.compile_relation(unit, subquery, if *lateral { &left } else { outer })?;
                let name = alias.as_ref().map(|it| fold_ident(&it.name)).unwrap_or_default();
                add_relation(own, name, alias.as_ref(), columns, false);
                Ok(relation)
            }
            _ => {
                let function = self.table_function(factor)?;
                let is_typed = function
                    .alias
                    .iter()
                    .flat_map(|it| &it.columns)
                    .any(|it| it.data_type.is_some());
                let (calls, name) = (self.bind_table_calls(&function, &left)?, function.name);
                let ([call], false) = (&calls[..], is_typed) else {
                    return refuse("FROM has ROWS FROM, unnest of several arrays or column types");
                };
                let (relation, mut columns) = self.compile_set(unit, call, function.ordinality)?;
                let is_single = columns.len() == 1 + usize::from(function.ordinality);
                let shown = function.alias.map_or_else(|| name.clone(), |it| fold_ident(&it.name));
                if is_single && columns[0].name == name {
                    columns[0].name.clone_from(&shown);
                }
                let is_scalar = columns.len() == 1;
                add_relation(own, shown, function.alias, columns, is_scalar);
                Ok(relation)
            }
        }
    }

    /// Compiles FROM and WHERE. Returns the scope of the query's own relations.
    fn compile_from(
        &mut self,
        unit: &mut Unit,
        select: &Select,
        outer: &Scope,
        query: &mut compiled::Query,
    ) -> Compiled<Scope> {
        let (mut own, mut conditions) = (Scope::empty(), Vec::new());
        for item in &select.from {
            query.from.push(self.compile_factor(unit, &item.relation, &mut own, outer)?);
            for join in &item.joins {
                query.from.push(self.compile_factor(unit, &join.relation, &mut own, outer)?);
                match &join.join_operator {
                    JoinOperator::CrossJoin(JoinConstraint::None) => {}
                    JoinOperator::Join(JoinConstraint::On(on))
                    | JoinOperator::Inner(JoinConstraint::On(on)) => {
                        conditions.push(self.bind_predicate(
                            on,
                            &within(&own, outer),
                            Clause::JoinOn,
                        )?);
                    }
                    _ => return refuse("it has an outer join, or a join with USING"),
                }
            }
        }
        if let Some(condition) = &select.selection {
            conditions.push(self.bind_predicate(condition, &within(&own, outer), Clause::Where)?);
        }
        // As in PostgreSQL, a condition guards the sets that it does not read.
        for term in conditions.into_iter().flat_map(conjuncts) {
            let is_read = |it: &Relation| {
                !is_stable(&term) || reads(&term, &(it.first..it.first + it.n_columns))
            };
            let n_before = query.from.iter().rposition(is_read).map_or(0, |last| last + 1);
            query.filters.push((n_before, self.operand(unit, &term)?));
        }
        Ok(own)
    }

    fn compile_items(
        &mut self,
        select: &Select,
        own: &Scope,
        scope: &Scope,
    ) -> Compiled<Vec<ScopeColumn>> {
        let mut items = Vec::new();
        for item in &select.projection {
            let (expr, name) = match item {
                SelectItem::UnnamedExpr(expr) => (expr, column_name(expr)),
                SelectItem::ExprWithAlias { expr, alias } => (expr, fold_ident(alias)),
                SelectItem::Wildcard(_) => {
                    items.extend_from_slice(&own.visible);
                    continue;
                }
                _ => return refuse("it selects relation.*"),
            };
            items.push(ScopeColumn { name, expr: self.bind_typed(expr, scope, Clause::Select)? });
        }
        Ok(items)
    }

    /// Binds a key of ORDER BY, which may be the name or the number of an output.
    fn compile_key(
        &mut self,
        key: &OrderByExpr,
        items: &[ScopeColumn],
        scope: &Scope,
    ) -> Compiled<SortKey> {
        let output = match &key.expr {
            Expr::Identifier(name) => items.iter().find(|it| it.name == fold_ident(name)),
            Expr::Value(value) if let Value::Number(number, _) = &value.value => {
                number.parse::<usize>().ok().and_then(|it| items.get(it.checked_sub(1)?))
            }
            _ => None,
        };
        let expr = match output {
            Some(item) => item.expr.clone(),
            None => self.bind_typed(&key.expr, scope, Clause::OrderBy)?,
        };
        let (ascending, nulls_first) = crate::bind::calls::sort_direction(key);
        Ok(SortKey { expr: expr.in_order()?, ascending, nulls_first })
    }

    fn compile_order(
        &mut self,
        unit: &mut Unit,
        keys: &[SortKey],
    ) -> Compiled<Vec<(ScalarExpr, KeyOrder)>> {
        let compile = |key: &SortKey| {
            let order = KeyOrder { descending: !key.ascending, nulls_first: key.nulls_first };
            match is_keyed(key.expr.ty.ty) {
                true => Ok((self.operand(unit, &key.expr)?, order)),
                false => refuse(format!("it sorts values of type {}", key.expr.ty.ty.sql_name())),
            }
        };
        keys.iter().map(compile).collect()
    }

    fn compile_aggregate(&mut self, unit: &mut Unit, call: &AggregateCall) -> Compiled<Aggregate> {
        let Some((accumulator, args)) = accumulator(call) else {
            return refuse(format!("it uses the aggregate {}", call.call.signature));
        };
        Ok(Aggregate {
            register: self.registers(1),
            accumulator,
            args: args.iter().map(|it| self.operand(unit, it)).collect::<Compiled<_>>()?,
            filter: call.filter.as_ref().map(|it| self.operand(unit, it)).transpose()?,
            order: self.compile_order(unit, &call.order_by)?,
        })
    }

    /// Replaces the aggregates and the set in an output by registers. `set` is the call behind
    /// `Query::set`.
    fn take_apart(
        &mut self,
        unit: &mut Unit,
        expr: &mut TypedExpr,
        query: &mut compiled::Query,
        set: &mut Option<String>,
    ) -> Compiled<()> {
        let register = match &expr.kind {
            Kind::Aggregate(call) => {
                query.aggregates.push(self.compile_aggregate(unit, call)?);
                query.aggregates[query.aggregates.len() - 1].register
            }
            Kind::Call { call, args } if call.returns_set => {
                let args = Vec::from_iter(args.iter().map(TypedExpr::to_row_scalar));
                let identity = format!("{} {args:?}", call.signature);
                if query.set.is_none() {
                    (query.set, *set) =
                        (Some(self.compile_set(unit, expr, false)?.0), Some(identity.clone()));
                }
                match &query.set {
                    Some(rows) if rows.n_columns == 1 && *set == Some(identity) => rows.first,
                    _ => return refuse("a select list has several sets, or a set of rows"),
                }
            }
            _ => {
                return expr
                    .children_mut()
                    .into_iter()
                    .try_for_each(|it| self.take_apart(unit, it, query, set));
            }
        };
        *expr = stand_in(register, expr.ty).with_collation(expr.collation());
        Ok(())
    }

    /// Compiles a query. `outer` has the columns of the queries around it.
    pub(super) fn compile_relation(
        &mut self,
        unit: &mut Unit,
        source: &Query,
        outer: &Scope,
    ) -> Compiled<(Relation, Vec<ScopeColumn>)> {
        if let Some(inner) = without_parentheses(source).filter(|_| source.with.is_none()) {
            return self.deeper(|it| it.compile_relation(unit, &inner, outer));
        }
        let (select, mut query, first) =
            (plain_select(source)?, compiled::Query::default(), self.registers(0));
        let own = self.deeper(|it| it.compile_from(unit, select, outer, &mut query))?;
        let (scope, registers) = (within(&own, outer), first..self.registers(0));
        let mut items = self.compile_items(select, &own, &scope)?;
        let mut keys = match source.order_by.as_ref().map(|it| &it.kind) {
            Some(OrderByKind::Expressions(keys)) => keys
                .iter()
                .map(|it| self.compile_key(it, &items, &scope))
                .collect::<Compiled<_>>()?,
            _ => Vec::new(),
        };
        let mut set = None;
        for expr in
            items.iter_mut().map(|it| &mut it.expr).chain(keys.iter_mut().map(|it| &mut it.expr))
        {
            let is_of_outer = |it: &TypedExpr| {
                matches!(it.kind, Kind::Aggregate(_))
                    && !reads(it, &registers)
                    && reads(it, &(0..first))
            };
            if !outer.visible.is_empty() && expr.any(&mut |it| is_of_outer(it)) {
                return refuse("it has an aggregate of an outer query in a subquery");
            }
            self.take_apart(unit, expr, &mut query, &mut set)?;
        }
        if !query.aggregates.is_empty() && items.iter().any(|it| reads(&it.expr, &registers)) {
            return refuse("it selects a column beside an aggregate");
        }
        query.is_distinct = matches!(select.distinct, Some(Distinct::Distinct));
        if let Some(item) = items.iter().find(|it| query.is_distinct && !is_keyed(it.expr.ty.ty)) {
            return refuse(format!("it has DISTINCT over type {}", item.expr.ty.ty.sql_name()));
        }
        query.outputs =
            items.iter().map(|it| self.operand(unit, &it.expr)).collect::<Compiled<_>>()?;
        query.order = self.compile_order(unit, &keys)?;
        let counts = self.bind_counts(source)?;
        query.offset = counts.offset.map(|it| self.operand(unit, &it)).transpose()?;
        query.limit = counts.limit.map(|it| self.operand(unit, &it)).transpose()?;
        Ok(self.relation_of(Rows::Query(Box::new(query)), items))
    }
}
