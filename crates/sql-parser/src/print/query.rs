//! Prints queries.

use sqlparser::ast::{
    Cte, Distinct, GroupByExpr, Join, JoinConstraint, JoinOperator, LimitClause, LockClause,
    NamedWindowDefinition, NamedWindowExpr, OrderByExpr, OrderByKind, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr, SetQuantifier, TableAlias, TableFactor,
    TableSampleKind, TableWithJoins,
};

use super::Printer;
use crate::{marks, stack::with_stack};

impl Printer {
    pub(super) fn query(&mut self, query: &Query) -> &mut Self {
        if let Some(with) = &query.with {
            self.text("WITH ").text_if(with.recursive, "RECURSIVE ");
            self.list(&with.cte_tables, Self::cte).text(" ");
        }
        self.body(&query.body);
        match query.order_by.as_ref().map(|order| &order.kind) {
            None => &mut *self,
            Some(OrderByKind::Expressions(keys)) => self.order_by(" ", keys),
            Some(OrderByKind::All(options)) => self.text(" ORDER BY ALL").display(options),
        };
        match &query.limit_clause {
            None => &mut *self,
            Some(LimitClause::LimitOffset { limit, offset, .. }) => self
                .clause(" LIMIT ", limit.as_ref())
                .separated(offset.as_slice(), "", |it, offset| {
                    it.text(" OFFSET ").expr(&offset.value).display(offset.rows)
                }),
            Some(other) => self.display(other),
        };
        if let Some(fetch) = &query.fetch {
            self.text(" FETCH FIRST").clause(" ", fetch.quantity.as_ref());
            self.text(if fetch.with_ties { " ROWS WITH TIES" } else { " ROWS ONLY" });
        }
        self.separated(&query.locks, "", Self::lock)
    }

    fn cte(&mut self, cte: &Cte) -> &mut Self {
        self.alias_name(&cte.alias).text(" AS ");
        if let Some(materialized) = &cte.materialized {
            self.display(materialized).text(" ");
        }
        self.text("(").query(&cte.query).text(")")
    }

    fn lock(&mut self, lock: &LockClause) -> &mut Self {
        self.text(" ").text(crate::marks::lock_keywords(lock));
        self.list_clause(" OF ", crate::marks::locked_table(lock).as_slice(), Self::name);
        self.list_clause(" ", lock.nonblock.as_slice(), |printer, wait| printer.display(wait))
    }

    /// Appends `separator` and an ORDER BY clause, unless there are no keys.
    pub(super) fn order_by(&mut self, separator: &str, keys: &[OrderByExpr]) -> &mut Self {
        self.text_if(!keys.is_empty(), separator);
        self.list_clause("ORDER BY ", keys, |it, key| it.expr(&key.expr).display(&key.options))
    }

    fn body(&mut self, body: &SetExpr) -> &mut Self {
        with_stack(|| {
            self.body_form(body);
        });
        self
    }

    fn body_form(&mut self, body: &SetExpr) -> &mut Self {
        match body {
            SetExpr::Select(select) => self.select(select),
            SetExpr::Query(query) => self.text("(").query(query).text(")"),
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                self.body(left).display(format_args!(" {op} "));
                let has_quantifier = *set_quantifier != SetQuantifier::None;
                self.display(set_quantifier).text_if(has_quantifier, " ").body(right)
            }
            SetExpr::Values(values) => self
                .text("VALUES ")
                .list(&values.rows, |it, row| it.text("(").exprs(&row.content).text(")")),
            SetExpr::Insert(statement)
            | SetExpr::Update(statement)
            | SetExpr::Delete(statement)
            | SetExpr::Merge(statement) => self.statement(statement),
            SetExpr::Table(_) => self.display(body),
        }
    }

    fn select(&mut self, select: &Select) -> &mut Self {
        self.text("SELECT");
        match &select.distinct {
            None => &mut *self,
            Some(Distinct::All) => self.text(" ALL"),
            Some(Distinct::Distinct) => self.text(" DISTINCT"),
            Some(Distinct::On(exprs)) => self.text(" DISTINCT ON (").exprs(exprs).text(")"),
        };
        self.list_clause(" ", &select.projection, Self::select_item);
        self.list_clause(" FROM ", &select.from, Self::joined_table);
        self.clause(" WHERE ", select.selection.as_ref());
        match &select.group_by {
            GroupByExpr::Expressions(items, _) if marks::is_distinct_grouping(&select.group_by) => {
                self.text(" GROUP BY DISTINCT ").exprs(items)
            }
            GroupByExpr::Expressions(items, _) => self.list_clause(" GROUP BY ", items, Self::expr),
            all @ GroupByExpr::All(_) => self.text(" ").display(all),
        };
        self.clause(" HAVING ", select.having.as_ref());
        self.list_clause(" WINDOW ", &select.named_window, Self::named_window)
    }

    fn named_window(&mut self, definition: &NamedWindowDefinition) -> &mut Self {
        self.ident(&definition.0).text(" AS ");
        match &definition.1 {
            NamedWindowExpr::NamedWindow(name) => self.text("(").ident(name).text(")"),
            NamedWindowExpr::WindowSpec(spec) => self.window(spec),
        }
    }

    pub(super) fn select_item(&mut self, item: &SelectItem) -> &mut Self {
        match item {
            SelectItem::UnnamedExpr(expr) => self.expr(expr),
            SelectItem::ExprWithAlias { expr, alias } => self.expr(expr).text(" AS ").ident(alias),
            SelectItem::Wildcard(_) => self.text("*"),
            SelectItem::QualifiedWildcard(kind, _) => match kind {
                SelectItemQualifiedWildcardKind::ObjectName(name) => self.name(name).text(".*"),
                SelectItemQualifiedWildcardKind::Expr(expr) => self.expr(expr).text(".*"),
            },
            SelectItem::ExprWithAliases { .. } => self.display(item),
        }
    }

    pub(super) fn joined_table(&mut self, table: &TableWithJoins) -> &mut Self {
        with_stack(|| {
            self.factor(&table.relation).separated(&table.joins, "", Self::join);
        });
        self
    }

    fn join(&mut self, join: &Join) -> &mut Self {
        let (keywords, constraint) = match &join.join_operator {
            JoinOperator::Join(constraint) => (" JOIN ", constraint),
            JoinOperator::Inner(constraint) => (" INNER JOIN ", constraint),
            JoinOperator::Left(constraint) => (" LEFT JOIN ", constraint),
            JoinOperator::LeftOuter(constraint) => (" LEFT OUTER JOIN ", constraint),
            JoinOperator::Right(constraint) => (" RIGHT JOIN ", constraint),
            JoinOperator::RightOuter(constraint) => (" RIGHT OUTER JOIN ", constraint),
            JoinOperator::FullOuter(constraint) => (" FULL JOIN ", constraint),
            JoinOperator::CrossJoin(constraint) => (" CROSS JOIN ", constraint),
            _ => return self.text(" ").display(join),
        };
        self.text_if(matches!(constraint, JoinConstraint::Natural), " NATURAL");
        self.text(keywords).factor(&join.relation);
        match constraint {
            JoinConstraint::On(condition) => self.text(" ON ").expr(condition),
            JoinConstraint::Using(names) => {
                let (columns, alias) = marks::using_columns(names);
                self.text(" USING(").list(columns, Self::name).text(")");
                match alias {
                    Some(alias) => self.text(" AS ").ident(alias),
                    None => self,
                }
            }
            JoinConstraint::UsingAlias(columns, alias) => {
                self.text(" USING(").list(columns, Self::name).text(") AS ").ident(alias)
            }
            // A view of an earlier release may lack the condition of a join.
            JoinConstraint::None if keywords != " CROSS JOIN " => self.text(" ON true"),
            JoinConstraint::Natural | JoinConstraint::None => self,
        }
    }

    pub(super) fn factor(&mut self, factor: &TableFactor) -> &mut Self {
        const ORDINALITY: &str = " WITH ORDINALITY";
        match factor {
            TableFactor::Table { name, alias, args, with_ordinality, sample, .. } => {
                self.text_if(marks::is_only(factor), "ONLY ").name(name);
                if let Some(args) = args {
                    self.text("(").list(&args.args, Self::argument).text(")");
                }
                self.text_if(*with_ordinality, ORDINALITY).alias(alias.as_ref());
                self.separated(sample.as_slice(), "", Self::sample)
            }
            TableFactor::Derived { lateral, subquery, alias, .. } => {
                self.text_if(*lateral, "LATERAL ").text("(").query(subquery).text(")");
                self.alias(alias.as_ref())
            }
            TableFactor::Function { lateral, name, args, with_ordinality, alias } => {
                self.text_if(*lateral, "LATERAL ");
                if marks::is_rows_from(name) {
                    self.text("ROWS FROM ")
                } else {
                    self.name(name)
                };
                self.text("(").list(args, Self::argument).text(")");
                self.text_if(*with_ordinality, ORDINALITY).alias(alias.as_ref())
            }
            TableFactor::UNNEST { alias, array_exprs, with_ordinality, .. } => {
                self.text("UNNEST(").exprs(array_exprs).text(")");
                self.text_if(*with_ordinality, ORDINALITY).alias(alias.as_ref())
            }
            TableFactor::NestedJoin { table_with_joins, alias } => {
                self.text("(").joined_table(table_with_joins).text(")").alias(alias.as_ref())
            }
            _ => self.display(factor),
        }
    }

    fn sample(&mut self, sample: &TableSampleKind) -> &mut Self {
        let (TableSampleKind::BeforeTableAlias(sample) | TableSampleKind::AfterTableAlias(sample)) =
            sample;
        self.text(" TABLESAMPLE ").list(sample.name.as_slice(), |it, method| it.display(method));
        self.text(" (").clause("", sample.quantity.as_ref().map(|it| &it.value)).text(")");
        match marks::sample_seed(sample) {
            Some(seed) => self.text(" REPEATABLE (").expr(&seed).text(")"),
            None => self,
        }
    }

    fn alias(&mut self, alias: Option<&TableAlias>) -> &mut Self {
        match alias {
            Some(alias) => self.text(if alias.explicit { " AS " } else { " " }).alias_name(alias),
            None => self,
        }
    }

    fn alias_name(&mut self, alias: &TableAlias) -> &mut Self {
        self.ident(&alias.name).list_clause(" (", &alias.columns, |printer, column| {
            let ty = column.data_type.as_slice();
            printer.ident(&column.name).list_clause(" ", ty, Self::data_type)
        });
        self.text_if(!alias.columns.is_empty(), ")")
    }
}
