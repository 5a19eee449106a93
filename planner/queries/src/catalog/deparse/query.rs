//! Prints the query of a view as PostgreSQL 15 does.
//!
//! The input is spelled out (`bind::spelled_out`), so its names are already unambiguous. Every
//! function returns `None` for syntax that it does not know; `view` then prints the stored text.

use std::collections::HashSet;

use cortex_shard_api::{SqlType, TypeMod, value::ValueSettings};
use cortex_sql_parser::{
    marks::{self, is_rows_from, using_columns},
    print_ident,
};
use sqlparser::ast::{
    CteAsMaterialized, Distinct, Expr, FunctionArg, FunctionArgExpr, FunctionArguments,
    GroupByExpr, Ident, Join, JoinConstraint, JoinOperator, LimitClause, NamedWindowExpr, NonBlock,
    ObjectName, OrderByExpr, OrderByKind, OrderBySort, Query, Select, SelectItem, SetExpr,
    SetOperator, SetQuantifier, Spanned, TableFactor, TableWithJoins, Value, Values, With,
};

use super::{
    identifier,
    layout::{LIST_INDENT, QUERY_INDENT, Text, deeper},
    node::Node,
    search_cycle::Branch,
    view::{first_select, output_names},
};
use crate::{
    bind::{
        names::fold_ident,
        resolution::{Resolution, alias_of, name_parts},
        spelled_out::{constraint_of, no_condition},
    },
    catalog::Namespace,
    query::output::column_name,
};

pub(super) struct QueryPrinter<'a> {
    /// Names that this search path finds are not qualified.
    pub namespace: &'a Namespace,
    pub settings: &'a ValueSettings,
    pub resolution: &'a Resolution,
    pub pretty: bool,
    /// The names of all WITH queries, which would hide unqualified relations.
    pub with_names: HashSet<String>,
    /// The routine that contains the query, and whether its name qualifies its parameters.
    pub routine: Option<(&'a crate::catalog::routines::Routine, bool)>,
}

/// How the output columns of a query are labeled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Labels<'a> {
    /// The columns of the view, whose names replace those of the query.
    pub columns: Option<&'a [(String, TypeMod)]>,
    /// True if other operands of a set operation determine the type of an untyped NULL.
    pub is_operand: bool,
    /// False if nothing can refer to the names.
    pub are_visible: bool,
    /// Number of columns at the end that SEARCH and CYCLE added.
    pub n_added: usize,
}

impl Labels<'_> {
    pub const OWN: Labels<'static> =
        Labels { columns: None, is_operand: false, are_visible: true, n_added: 0 };
    pub const HIDDEN: Labels<'static> = Labels { are_visible: false, ..Labels::OWN };
}

/// Returns a name, in quotes if necessary.
pub(super) fn quoted(name: &str) -> String {
    print_ident(&identifier(name))
}

pub(super) fn name_of(ident: &Ident) -> String {
    quoted(&fold_ident(ident))
}

pub(super) fn without_parentheses(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

impl QueryPrinter<'_> {
    pub fn query(&self, query: &Query, labels: Labels<'_>) -> Option<Text> {
        if query.settings.is_some() || query.format_clause.is_some() {
            return None;
        }
        let mut text = match &query.with {
            Some(with) => self.with(with)?,
            None => Text::default(),
        };
        let select = match &*query.body {
            SetExpr::Select(select) => Some(&**select),
            _ => None,
        };
        text = text.then(match &*query.body {
            SetExpr::Select(select) => self.select(select, labels)?,
            SetExpr::Values(values) => self.values(values, labels)?,
            body => deeper(|| self.set_operand(body, labels))?,
        });
        if let Some(order_by) = &query.order_by {
            let OrderByKind::Expressions(keys) = &order_by.kind else { return None };
            let keys = self.sort_keys(keys, &|key| match select {
                Some(select) => self.key(key, select),
                None => ordinal(key, &query.body),
            })?;
            text = text.clause(" ORDER BY ", 1).then(keys);
        }
        self.locks(self.limits(text, query)?, query)
    }

    fn with(&self, with: &With) -> Option<Text> {
        let tables = with.cte_tables.iter().map(|cte| {
            let mut text = Text::from(name_of(&cte.alias.name));
            let (columns, clauses) = self.search_and_cycle(cte)?;
            if !columns.is_empty() {
                let names = columns.iter().map(|it| name_of(&it.name).into());
                text = text.then(Text::call("", names));
            }
            text = text.then(match cte.materialized {
                None => " AS (",
                Some(CteAsMaterialized::Materialized) => " AS MATERIALIZED (",
                Some(CteAsMaterialized::NotMaterialized) => " AS NOT MATERIALIZED (",
            });
            let query = self.query(&cte.query, Labels::OWN).filter(|_| cte.from.is_none())?;
            Some(text.line(0, 0, 0).query(query).line(0, 0, 0).then(")").then(clauses))
        });
        let tables = Text::join(tables.collect::<Option<Vec<_>>>()?, ", ");
        let text = Text::from(if with.recursive { " WITH RECURSIVE " } else { " WITH " });
        Some(text.indent(QUERY_INDENT).then(tables).indent(-QUERY_INDENT).line(0, 0, 0))
    }

    fn limits(&self, mut text: Text, query: &Query) -> Option<Text> {
        let (limit, offset) = match &query.limit_clause {
            None => (None, None),
            Some(LimitClause::LimitOffset { limit, offset, .. }) => {
                (limit.as_ref(), offset.as_ref())
            }
            Some(LimitClause::OffsetCommaLimit { .. }) => return None,
        };
        if let Some(offset) = offset {
            text = text.clause(" OFFSET ", 0).then(self.expr(&offset.value)?);
        }
        let count = match (&query.fetch, limit) {
            (None, None) => return Some(text),
            (None, Some(Expr::Value(value))) if value.value == Value::Null => "ALL".into(),
            (None, Some(count)) => self.expr(count)?,
            (Some(fetch), _) => match &fetch.quantity {
                Some(count) => self.expr(count)?,
                None => "1".into(),
            },
        };
        Some(match query.fetch.as_ref().is_some_and(|fetch| fetch.with_ties) {
            true => text.clause(" FETCH FIRST ", 0).then(count).then(" ROWS WITH TIES"),
            false => text.clause(" LIMIT ", 0).then(count),
        })
    }

    fn locks(&self, mut text: Text, query: &Query) -> Option<Text> {
        for lock in &query.locks {
            let keyword = format!(" {}", marks::lock_keywords(lock));
            let of = marks::locked_table(lock).and_then(|name| name_parts(&name).pop());
            text = text.clause(&keyword, 0).then_some(" OF ", of.map(|it| quoted(&it).into()));
            text = text.then(match lock.nonblock {
                None => "",
                Some(NonBlock::Nowait) => " NOWAIT",
                Some(NonBlock::SkipLocked) => " SKIP LOCKED",
            });
        }
        Some(text)
    }

    fn set_operand(&self, body: &SetExpr, labels: Labels<'_>) -> Option<Text> {
        let (left, operator, right) = match plain_body(body) {
            body if let Some(branch) = Branch::of(body) => {
                let labels = Labels { n_added: branch.n_passed(), ..labels };
                return self.set_operand(branch.written, labels);
            }
            SetExpr::Select(select) => {
                return Some(Text::default().query(self.select(select, labels)?));
            }
            SetExpr::Values(values) => {
                return Some(Text::default().query(self.values(values, labels)?));
            }
            SetExpr::Query(query) => {
                return Some(Text::from("(").query(self.query(query, labels)?).then(")"));
            }
            operation @ SetExpr::SetOperation { left, right, .. } => {
                (left, set_operator(operation)?, right)
            }
            _ => return None,
        };
        let labels = Labels { is_operand: true, ..labels };
        let first = deeper(|| self.set_operand(left, labels))?;
        let text = match set_operator(left).is_some_and(|other| other != operator) {
            true => {
                let text = Text::from("(").line(QUERY_INDENT, 0, 0).then(first);
                text.line(-QUERY_INDENT, 0, 0).then(") ")
            }
            false => first.line(0, 0, 0),
        };
        let second = deeper(|| self.set_operand(right, Labels { are_visible: false, ..labels }))?;
        Some(match set_operator(right) {
            Some(_) => {
                let text = text.then(operator).then("(").line(QUERY_INDENT, 0, 0).then(second);
                text.line(-QUERY_INDENT, 0, 0).then(")")
            }
            None => text.then(operator).line(0, 0, 0).then(second),
        })
    }

    fn values(&self, values: &Values, labels: Labels<'_>) -> Option<Text> {
        let mut names = labels.columns.into_iter().flatten().zip(1..);
        if labels.are_visible && names.any(|((name, _), n)| *name != format!("column{n}")) {
            return None;
        }
        let rows = Vec::from_iter(values.rows.iter().map(|it| &it.content[..]));
        let types = self.column_types(&rows);
        let rows = rows
            .iter()
            .map(|row| Some(Text::join(self.typed_items(row, &types)?, ",").in_parentheses()));
        let rows = Text::join(rows.collect::<Option<Vec<_>>>()?, ", ");
        Some(Text::from(" VALUES ").indent(QUERY_INDENT).then(rows))
    }

    fn select(&self, select: &Select, labels: Labels<'_>) -> Option<Text> {
        let mut text = Text::from(" SELECT").indent(QUERY_INDENT);
        match &select.distinct {
            None | Some(Distinct::All) => {}
            Some(Distinct::Distinct) => text = text.then(" DISTINCT"),
            Some(Distinct::On(keys)) => {
                text = text.then(" DISTINCT ON ").then(self.keys(keys, select)?.in_parentheses());
            }
        }
        let n_written = select.projection.len().checked_sub(labels.n_added)?;
        let items = select.projection[..n_written].iter().enumerate();
        let items = items.map(|(index, item)| self.select_item(item, index, labels));
        text = text.items(items.collect::<Option<_>>()?);
        if !select.from.is_empty() {
            let items = select.from.iter().map(|item| self.joins(item, false));
            text = text.clause(" FROM", 2).items(items.collect::<Option<_>>()?);
        }
        if let Some(condition) = &select.selection {
            text = text.clause(" WHERE ", 1).then(self.expr(condition)?);
        }
        match &select.group_by {
            GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() => {
                if !keys.is_empty() {
                    text = text.clause(" GROUP BY ", 1).then(self.keys(keys, select)?);
                }
            }
            _ => return None,
        }
        if let Some(condition) = &select.having {
            text = text.clause(" HAVING ", 0).then(self.expr(condition)?);
        }
        for (index, window) in select.named_window.iter().enumerate() {
            let NamedWindowExpr::WindowSpec(spec) = &window.1 else { return None };
            text = if index == 0 { text.clause(" WINDOW ", 1) } else { text.then(", ") };
            text = text.then(name_of(&window.0)).then(" AS ").then(self.window(spec)?);
        }
        Some(text)
    }

    fn select_item(&self, item: &SelectItem, index: usize, labels: Labels<'_>) -> Option<Text> {
        let (expr, own_name) = match item {
            SelectItem::UnnamedExpr(expr) => (expr, column_name(expr)),
            SelectItem::ExprWithAlias { expr, alias } => (expr, fold_ident(alias)),
            _ => return None,
        };
        let (name, null_type) = match labels.columns {
            Some(columns) => columns.get(index).map(|(name, ty)| (name, Some(ty.ty)))?,
            None => (&own_name, (!labels.is_operand).then_some(SqlType::Text)),
        };
        if let Some(row) = self.typed_row(expr) {
            return Some(row.then(" AS ").then(quoted(name)));
        }
        let is_untyped = self.sql_type(expr) == Some(SqlType::Unknown);
        let implied = match without_parentheses(expr) {
            column @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => {
                Some(column_name(column))
            }
            _ => (!labels.are_visible).then(|| "?column?".to_owned()),
        };
        let alias = (implied.as_ref() != Some(name)).then(|| quoted(name).into());
        Some(self.expr_as(expr, null_type.filter(|_| is_untyped))?.then_some(" AS ", alias))
    }

    fn keys(&self, keys: &[Expr], select: &Select) -> Option<Text> {
        let keys = keys.iter().map(|key| self.key(key, select));
        Some(Text::join(keys.collect::<Option<Vec<_>>>()?, ", "))
    }

    /// Prints a key of GROUP BY, ORDER BY or DISTINCT ON. An ordinal becomes its expression.
    fn key(&self, key: &Expr, select: &Select) -> Option<Text> {
        let sets = |name: &str, sets: &[Vec<Expr>], is_bare: &dyn Fn(&Expr) -> bool| {
            let sets = sets.iter().map(|set| match set.as_slice() {
                [only] if is_bare(only) => self.key(only, select),
                set => Some(self.keys(set, select)?.in_parentheses()),
            });
            Some(Text::call(name, sets.collect::<Option<Vec<_>>>()?))
        };
        let expr = match key {
            Expr::Rollup(list) => return sets("ROLLUP", list, &|_| true),
            Expr::Cube(list) => return sets("CUBE", list, &|_| true),
            Expr::GroupingSets(list) => {
                return sets("GROUPING SETS ", list, &|key| {
                    matches!(key, Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_))
                });
            }
            Expr::Tuple(keys) => return Some(self.keys(keys, select)?.in_parentheses()),
            Expr::Value(value) if let Value::Number(digits, _) = &value.value => {
                match select.projection.get(digits.parse::<usize>().ok()?.checked_sub(1)?)? {
                    SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => expr,
                    _ => return None,
                }
            }
            key => key,
        };
        match without_parentheses(expr) {
            // A row would be read as a list of keys, and a subquery would be another subquery.
            Expr::Tuple(_) | Expr::Subquery(_) if !std::ptr::eq(expr, key) => self.expr(key),
            _ => self.sort_expr(expr),
        }
    }

    pub fn sort_keys(
        &self,
        keys: &[OrderByExpr],
        print: &dyn Fn(&Expr) -> Option<Text>,
    ) -> Option<Text> {
        let keys = keys.iter().map(|key| {
            let words = match (&key.options.sort, key.options.nulls_first) {
                (Some(OrderBySort::Desc), Some(false)) => " DESC NULLS LAST",
                (Some(OrderBySort::Desc), _) => " DESC",
                (_, Some(true)) => " NULLS FIRST",
                _ => "",
            };
            Some(print(&key.expr).filter(|_| key.with_fill.is_none())?.then(words))
        });
        Some(Text::join(keys.collect::<Option<Vec<_>>>()?, ", "))
    }

    /// `is_enclosed`: the outermost join needs parentheses in every style.
    fn joins(&self, item: &TableWithJoins, is_enclosed: bool) -> Option<Text> {
        let mut text = deeper(|| self.factor(&item.relation, false))?;
        for (join, count) in item.joins.iter().zip(1..) {
            text = self.join(text, join)?;
            if !self.pretty || (is_enclosed && count == item.joins.len()) {
                text = text.in_parentheses();
            }
        }
        Some(text)
    }

    fn join(&self, left: Text, join: &Join) -> Option<Text> {
        let keyword = match &join.join_operator {
            _ if join.global => return None,
            JoinOperator::CrossJoin(_) => " CROSS JOIN ",
            JoinOperator::Join(_) | JoinOperator::Inner(_) => " JOIN ",
            JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => " LEFT JOIN ",
            JoinOperator::Right(_) | JoinOperator::RightOuter(_) => " RIGHT JOIN ",
            JoinOperator::FullOuter(_) => " FULL JOIN ",
            _ => return None,
        };
        let right = deeper(|| self.factor(&join.relation, true))?;
        let text = left.clause(keyword, LIST_INDENT).then(right);
        Some(match constraint_of(&join.join_operator) {
            None | Some(JoinConstraint::None) => text,
            Some(JoinConstraint::On(on)) if *on == no_condition() => text.then(" ON TRUE"),
            Some(JoinConstraint::On(condition)) => match self.pretty {
                true => text.then(" ON ").then(self.expr(condition)?),
                false => text.then(" ON ").then(self.expr(condition)?.in_parentheses()),
            },
            Some(JoinConstraint::Using(names)) => {
                let (names, alias) = using_columns(names);
                let names = names.iter().flat_map(name_parts).map(|name| quoted(&name).into());
                let alias = alias.map(|alias| name_of(alias).into());
                text.then(Text::call(" USING ", names)).then_some(" AS ", alias)
            }
            Some(JoinConstraint::Natural | JoinConstraint::UsingAlias(..)) => return None,
        })
    }

    fn factor(&self, factor: &TableFactor, is_right: bool) -> Option<Text> {
        let alias = alias_of(factor);
        let text = match factor {
            TableFactor::Table { sample: Some(_), .. } => return None,
            TableFactor::Table { with_hints, .. } if !with_hints.is_empty() => return None,
            TableFactor::Table { name, args: None, .. } => {
                let only = if cortex_sql_parser::marks::is_only(factor) { "ONLY " } else { "" };
                format!("{only}{}", self.relation_name(name)?).into()
            }
            TableFactor::Table { name, args: Some(args), with_ordinality, .. } => {
                let calls = vec![(name_parts(name).pop()?, positional(&args.args)?)];
                return self.function_item(factor, calls, false, *with_ordinality);
            }
            TableFactor::Function { lateral, name, args, with_ordinality, .. } => {
                let calls = match is_rows_from(name) {
                    true => {
                        positional(args)?.into_iter().map(listed_call).collect::<Option<_>>()?
                    }
                    false => vec![(name_parts(name).pop()?, positional(args)?)],
                };
                return self.function_item(factor, calls, *lateral, *with_ordinality);
            }
            TableFactor::UNNEST { array_exprs, with_ordinality, .. } => {
                let calls = vec![("unnest".to_owned(), array_exprs.iter().collect())];
                return self.function_item(factor, calls, false, *with_ordinality);
            }
            TableFactor::Derived { lateral, subquery, sample: None, .. } => {
                let text = Text::from(if *lateral { "LATERAL (" } else { "(" });
                text.query(self.query(subquery, Labels::OWN)?).then(")")
            }
            TableFactor::NestedJoin { table_with_joins, .. } => {
                self.joins(table_with_joins, is_right || alias.is_some())?
            }
            _ => return None,
        };
        let Some(alias) = alias else { return Some(text) };
        let text = text.then(" ").then(name_of(&alias.name));
        let names = alias.columns.iter().map(|column| name_of(&column.name).into());
        Some(if alias.columns.is_empty() { text } else { text.then(Text::call("", names)) })
    }

    /// Returns the calls of one FROM item. `unnest(a, b)` is one call for each array.
    fn table_calls(&self, calls: &[TableCall<'_>]) -> Option<Node<'_>> {
        let mut single: Vec<(&str, &[&Expr])> = Vec::new();
        for (name, args) in calls {
            match name.as_str() {
                "unnest" => single.extend(args.chunks(1).map(|array| ("unnest", array))),
                name => single.push((name, args)),
            }
        }
        if let [(name, args)] = single[..] {
            return self.plain_call(name, args);
        }
        if single.iter().all(|(name, _)| *name == "unnest") {
            let arrays = single.iter().flat_map(|(_, args)| args.iter().copied());
            return Some(Node::keyword("UNNEST", self.nodes_as(arrays, None)?));
        }
        let calls = single.iter().map(|(name, args)| self.plain_call(name, args));
        Some(Node::keyword("ROWS FROM", calls.collect::<Option<Vec<_>>>()?))
    }

    /// Prints functions in FROM. The item always has an alias with all its columns.
    fn function_item(
        &self,
        factor: &TableFactor,
        calls: Vec<TableCall<'_>>,
        is_lateral: bool,
        has_ordinality: bool,
    ) -> Option<Text> {
        let relation = self.resolution.relation(factor)?;
        let mut args = calls.iter().flat_map(|(_, args)| args);
        let is_lateral = is_lateral || args.any(|arg| self.reads_own_column(arg));
        let is_routine = |name: &ObjectName| self.resolution.routines.contains_key(&name.span());
        let calls_routine =
            |it: &&Expr| matches!(it, Expr::Function(call) if is_routine(&call.name));
        let call = match factor {
            TableFactor::Table { name, args: Some(args), .. } if is_routine(name) => {
                self.routine_call(name, &args.args)?
            }
            TableFactor::Function { name, args, .. } if is_routine(name) => {
                self.routine_call(name, args)?
            }
            TableFactor::Function { name, args, .. }
                if is_rows_from(name) && positional(args)?.iter().any(calls_routine) =>
            {
                Node::keyword("ROWS FROM", self.nodes_as(positional(args)?, None)?)
            }
            _ => self.table_calls(&calls)?,
        };
        let list = alias_of(factor).map_or(&[][..], |alias| &alias.columns);
        let columns = relation.columns.iter().enumerate().map(|(index, column)| {
            let is_defined = list.get(index).is_some_and(|it| it.data_type.is_some());
            let ty = is_defined.then(|| self.type_name(column.ty).into());
            Text::from(quoted(&column.name)).then_some(" ", ty)
        });
        let text = Text::from(if is_lateral { "LATERAL " } else { "" }).then(self.print(call));
        let text = text.then(if has_ordinality { " WITH ORDINALITY " } else { " " });
        Some(text.then(Text::call(&quoted(&relation.name), columns)))
    }

    fn relation_name(&self, name: &ObjectName) -> Option<String> {
        match name_parts(name).as_slice() {
            [with_query] => Some(quoted(with_query)),
            [.., schema, name] if self.with_names.contains(name) => {
                Some(format!("{}.{}", quoted(schema), quoted(name)))
            }
            [.., schema, name] => Some(self.visible_relation(schema, name)),
            [] => None,
        }
    }

    /// Returns the name of a relation, qualified unless the search path finds it.
    pub fn visible_relation(&self, schema: &str, name: &str) -> String {
        let find = |schema| self.namespace.relation_oid(schema, name);
        match find(None) == find(Some(schema)) {
            true => quoted(name),
            false => format!("{}.{}", quoted(schema), quoted(name)),
        }
    }
}

/// Name and arguments of a function in FROM.
type TableCall<'e> = (String, Vec<&'e Expr>);

/// Returns one function of ROWS FROM.
fn listed_call(call: &Expr) -> Option<TableCall<'_>> {
    let Expr::Function(function) = call else { return None };
    let FunctionArguments::List(list) = &function.args else { return None };
    Some((name_parts(&function.name).pop()?, positional(&list.args)?))
}

/// Removes the parentheses around a query that has no clauses of its own.
pub(super) fn plain_body(body: &SetExpr) -> &SetExpr {
    match body {
        SetExpr::Query(query)
            if query.with.is_none()
                && query.order_by.is_none()
                && query.limit_clause.is_none()
                && query.fetch.is_none()
                && query.locks.is_empty() =>
        {
            plain_body(&query.body)
        }
        body => body,
    }
}

fn set_operator(body: &SetExpr) -> Option<&'static str> {
    let SetExpr::SetOperation { op, set_quantifier, .. } = plain_body(body) else { return None };
    Some(match (op, *set_quantifier == SetQuantifier::All) {
        (SetOperator::Union, false) => "UNION ",
        (SetOperator::Union, true) => "UNION ALL ",
        (SetOperator::Intersect, false) => "INTERSECT ",
        (SetOperator::Intersect, true) => "INTERSECT ALL ",
        (SetOperator::Except | SetOperator::Minus, false) => "EXCEPT ",
        (SetOperator::Except | SetOperator::Minus, true) => "EXCEPT ALL ",
    })
}

/// Prints a sort key of a set operation as the position of its column.
fn ordinal(key: &Expr, body: &SetExpr) -> Option<Text> {
    match key {
        Expr::Value(value) if let Value::Number(digits, _) = &value.value => {
            Some(digits.as_str().into())
        }
        Expr::Identifier(name) => {
            let (name, names) = (fold_ident(name), output_names(first_select(body)?)?);
            Some((names.iter().position(|other| *other == name)? + 1).to_string().into())
        }
        _ => None,
    }
}

/// Returns the arguments of a call if all are expressions without names.
pub(super) fn positional(args: &[FunctionArg]) -> Option<Vec<&Expr>> {
    let exprs = args.iter().map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    exprs.collect()
}
