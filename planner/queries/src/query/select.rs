//! SELECT: its clauses, from FROM to ORDER BY.
//!
//! A SELECT becomes a `Stage`: the plan below its select list, and the list itself still as typed
//! expressions, so that a set operation or an INSERT around it can give untyped literals their
//! types. `Binder::finish` turns it into a plan.

use std::sync::Arc;

use cortex_functions::collation::Collation;
use datafusion::{common::Column, logical_expr::LogicalPlan};
use sqlparser::ast::{
    self, Distinct, Expr as AstExpr, GroupByExpr, OrderBy, OrderByKind, Select, SelectItem,
    SelectItemQualifiedWildcardKind, Spanned, Value, WildcardAdditionalOptions,
};

use super::{
    Identity,
    aggregate::Groups,
    narrowed_domain::with_narrow_domains,
    output::column_name,
    search_below::{Below, below_joins, below_ranks},
    with::has_recursive_reference,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope,
        collation::key,
        equal_subqueries::EqualSubqueries,
        names::fold_ident,
        search::{TableRows, conjuncts},
        typed::{Kind, SortKey, TypedExpr},
    },
    catalog::Table,
    rows::Shape,
};

/// Maximum number of columns in a select list, as in PostgreSQL.
const COLUMNS_MAX: usize = 1664;

/// A query before its select list is computed.
#[derive(Debug)]
pub(crate) struct Stage {
    pub plan: LogicalPlan,
    pub items: Vec<Item>,
    pub order_by: Vec<StageSort>,
    pub distinct: StageDistinct,
    /// Tables whose identity columns the plan has.
    pub identities: Vec<(String, Arc<Table>, Column, Column)>,
    /// PostgreSQL's name for the construct that prevents row locking, if any.
    pub unlockable: Option<&'static str>,
    /// Set if each row of the plan is a row of one table with vector indexes.
    pub rows: Option<TableRows>,
    /// Set if the first rows come from the first rows of a part of the plan.
    pub below: Option<Below>,
    /// Numbers the rows of set-returning calls, which keep their order among the ties of ORDER BY.
    pub set_order: Option<Column>,
    /// Lacks LIMIT, locks and the types of untyped items.
    pub shape: Option<Shape>,
    /// Those of the finished query below the stage, if any.
    pub sources: super::sorted_search::Sources,
}

/// One column of a select list.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub name: String,
    pub expr: TypedExpr,
    /// Identifies an item with a subquery, which has another plan each time it is bound.
    syntax: Option<Box<AstExpr>>,
}

impl Item {
    pub fn new(name: String, expr: TypedExpr) -> Item {
        Item { name, expr, syntax: None }
    }

    fn from_syntax(name: String, expr: TypedExpr, syntax: &AstExpr) -> Item {
        let may_have_subplan = expr.has(cortex_functions::effects::Calls::WithEffects);
        let syntax = (may_have_subplan || expr.has_subquery()).then(|| Box::new(syntax.clone()));
        Item { name, expr, syntax }
    }

    /// Returns true if a key of GROUP BY or ORDER BY repeats this item's subquery.
    pub(super) fn is_written_as(&self, key: &AstExpr) -> bool {
        self.syntax.as_deref() == Some(key)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum SortTarget {
    Output(usize),
    Expr(TypedExpr),
}

#[derive(Debug)]
pub(crate) struct StageSort {
    pub target: SortTarget,
    /// The sort collation. `None` for code point order and for non-string types.
    pub collation: Option<Collation>,
    pub ascending: bool,
    pub nulls_first: bool,
}

impl StageSort {
    /// Returns the expression that the sort compares for a value of this key.
    pub fn compared(&self, value: TypedExpr) -> Result<TypedExpr, PlanError> {
        match self.collation {
            Some(collation) => key(value, collation),
            None => Ok(value),
        }
    }
}

#[derive(Debug)]
pub(crate) enum StageDistinct {
    No,
    All,
    On(Vec<SortTarget>),
}

/// A partly planned SELECT: the plan below the select list, and the expressions still to compute.
struct Clauses {
    scope: Scope,
    plan: LogicalPlan,
    /// See `Stage::rows`.
    rows: Option<TableRows>,
    /// The conditions of WHERE.
    selected: Vec<TypedExpr>,
    /// True if a vector search in FROM or WHERE chooses the rows by their keys, or there is one
    /// row.
    reranks: bool,
    items: Vec<Item>,
    having: Option<TypedExpr>,
    groups: Option<Groups>,
    distinct: StageDistinct,
    order_by: Vec<StageSort>,
}

impl Clauses {
    /// Returns all expressions that are evaluated after HAVING.
    fn exprs(&mut self) -> Vec<&mut TypedExpr> {
        stage_exprs(&mut self.items, &mut self.order_by, &mut self.distinct)
    }

    fn is_grouped(&mut self) -> bool {
        self.groups.is_some()
            || self.having.is_some()
            || self.exprs().iter().any(|expr| expr.has_aggregate())
    }

    /// Adds the other clauses to the shape of FROM.
    fn shape(&mut self, mut shape: Shape, binder: &mut Binder<'_>) -> Option<Shape> {
        if self.groups.as_ref().is_some_and(|groups| groups.sets.len() > 1) {
            return None;
        }
        shape.groups = self.is_grouped().then(Vec::new);
        if let Some(groups) = &self.groups {
            shape.groups = Some(groups.exprs.clone());
        }
        shape.filter.extend(self.selected.iter().cloned());
        shape.having.extend(self.having.clone());
        shape.items = self.items.iter().map(|item| item.expr.clone()).collect();
        shape.is_distinct = matches!(self.distinct, StageDistinct::All);
        let keys = self.order_by.iter().map(|key| compared_key(&self.items, key));
        shape.order_by = keys.collect::<Option<_>>()?;
        let targets =
            if let StageDistinct::On(targets) = &self.distinct { &targets[..] } else { &[] };
        let distinct_on = targets.iter().map(|target| match target {
            SortTarget::Output(index) => self.items[*index].expr.clone(),
            SortTarget::Expr(expr) => expr.clone(),
        });
        binder.shape_with_operators(shape.checked()?, distinct_on.collect())
    }
}

impl Binder<'_> {
    /// Binds all clauses, and computes what is below the select list.
    pub(crate) fn bind_select(
        &mut self,
        select: &Select,
        order_by: Option<&OrderBy>,
        identity: Identity,
    ) -> Result<Stage, PlanError> {
        refuse_foreign(select)?;
        // Bind all clauses before grouping, because any clause may make the query an aggregate.
        let around = std::mem::take(&mut self.equal_subqueries);
        let clauses = self.bind_clauses(select, order_by, identity);
        self.equal_subqueries = around;
        let mut clauses = clauses?;
        let is_first_of_each = matches!(clauses.distinct, StageDistinct::On(_));
        let keys = if is_first_of_each { &clauses.order_by[..] } else { &[] };
        self.note_selection_by_distance(&clauses.scope, &clauses.selected, (&clauses.items, keys));
        let shape = self.shape_of_from(&select.from, &clauses.scope, None);
        let shape = shape.and_then(|from| clauses.shape(from, self));
        // Then follow SQL's evaluation order. Each step replaces what it computed by columns, so
        // the next step sees aggregates, window functions and sets as plain values.
        let mut sources = match clauses.is_grouped() {
            true => self.sources_of_groups(&clauses.items, clauses.order_by.first()),
            false => self.inherited_order(&clauses.scope),
        };
        sources.has_search = clauses.reranks;
        let is_grouped = self.group(&mut clauses)?;
        let below = match clauses.distinct {
            StageDistinct::No if !is_grouped => below(
                &clauses.scope,
                &clauses.plan,
                &clauses.selected,
                clauses.rows.as_ref(),
                &clauses.items,
                &clauses.order_by,
            ),
            _ => None,
        };
        let Clauses { scope, mut plan, rows, mut items, mut distinct, mut order_by, .. } = clauses;
        let mut exprs = stage_exprs(&mut items, &mut order_by, &mut distinct);
        let is_windowed = exprs.iter().any(|expr| expr.has_window());
        if is_windowed {
            plan = self.windows(plan, &mut exprs)?;
        }
        let has_sets = exprs.iter().any(|expr| expr.has_set());
        let mut set_order = None;
        if has_sets {
            plan = self.distinct_before_sets(plan, &mut items, &mut order_by, &mut distinct)?;
            let mut exprs = stage_exprs(&mut items, &mut order_by, &mut distinct);
            plan = self.expand_sets(plan, &mut exprs)?;
            if !order_by.is_empty() && matches!(distinct, StageDistinct::No) {
                (plan, set_order) = self.number_rows(plan).map(|(plan, it)| (plan, Some(it)))?;
            }
        }
        let unlockable = if is_grouped {
            Some(grouped_by(select))
        } else if is_windowed {
            Some("window functions")
        } else if has_sets {
            Some("set-returning functions in the target list")
        } else if !matches!(distinct, StageDistinct::No) {
            Some("DISTINCT clause")
        } else {
            None
        };
        let rows = rows.filter(|_| unlockable.is_none());
        let below = below.filter(|_| !has_sets);
        let identities = self.identities(&scope, &plan);
        Ok(Stage {
            plan,
            items,
            order_by,
            distinct,
            identities,
            unlockable,
            rows,
            below,
            set_order,
            shape,
            sources,
        })
    }

    /// FROM and WHERE as a plan, the other clauses as expressions. The select list comes before
    /// GROUP BY, DISTINCT ON and ORDER BY, which may name its columns.
    fn bind_clauses(
        &mut self,
        select: &Select,
        order_by: Option<&OrderBy>,
        identity: Identity,
    ) -> Result<Clauses, PlanError> {
        self.note_whole_rows(&select.from, select);
        order_by.into_iter().for_each(|order_by| self.note_whole_rows(&select.from, order_by));
        let n_searches = self.n_searches;
        let from = self.bind_from(&select.from, identity)?;
        let (mut scope, mut plan) = (from.scope, from.plan);
        let mut rows = only_rows(&scope);
        scope.window_names = self.named_windows(&select.named_window)?;
        let mut selected = Vec::new();
        if let Some(selection) = &select.selection {
            let predicate = self.bind_predicate(selection, &scope, Clause::Where)?;
            selected = conjuncts(predicate.clone());
            rows = rows.and_then(|rows| rows.filtered(&predicate));
            plan = super::set_returning::guard_sets(plan, &selected)?;
            plan = self.filter_in_place(with_narrow_domains(plan, &selected)?, predicate)?;
        }
        let reranks = self.n_searches > n_searches && self.has_key_condition(&scope, &selected)
            || order_by.is_some() && self.finds_one_row(&scope, &selected);
        let is_ungrouped =
            matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty());
        if !is_ungrouped || select.distinct.is_some() {
            self.equal_subqueries = EqualSubqueries::of(&scope);
        }
        let items = self.bind_items(&select.projection, &scope)?;
        let having = match &select.having {
            Some(having) => Some(self.bind_predicate(having, &scope, Clause::Having)?),
            None => None,
        };
        let groups = self.bind_group_by(&select.group_by, &items, &scope)?;
        let written = match order_by.map(|it| &it.kind) {
            Some(OrderByKind::Expressions(keys)) => &keys[..],
            _ => &[],
        };
        let order_by = self.bind_order_by(order_by, &items, &scope)?;
        let distinct = match &select.distinct {
            None | Some(Distinct::All) => StageDistinct::No,
            Some(Distinct::Distinct) => StageDistinct::All,
            Some(Distinct::On(exprs)) => {
                let mut targets = Vec::new();
                for expr in exprs {
                    // A volatile subquery that is bound twice would not equal itself.
                    targets.push(match written.iter().position(|key| key.expr == *expr) {
                        Some(position) => order_by[position].target.clone(),
                        // Equality is the same in every collation.
                        None => self.sort_target(expr, &items, &scope, Clause::DistinctOn)?.0,
                    });
                }
                StageDistinct::On(targets)
            }
        };
        Ok(Clauses {
            scope,
            plan,
            rows,
            selected,
            reranks,
            items,
            having,
            groups,
            distinct,
            order_by,
        })
    }

    /// GROUP BY, aggregates and HAVING; whether there are any.
    fn group(&mut self, clauses: &mut Clauses) -> Result<bool, PlanError> {
        if !clauses.is_grouped() {
            return Ok(false);
        }
        let has_aggregate = clauses.having.as_ref().is_some_and(TypedExpr::has_aggregate)
            || clauses.exprs().iter().any(|expr| expr.has_aggregate());
        if has_aggregate && !self.is_in_view() && has_recursive_reference(&clauses.plan) {
            return Err(PlanError::new(
                PlanErrorKind::InvalidRecursion,
                "aggregate functions are not allowed in a recursive query's recursive term",
            ));
        }
        let mut groups = clauses.groups.take().unwrap_or_default();
        let mut having = clauses.having.take();
        let plan = std::mem::take(&mut clauses.plan);
        let plan = self.separate_repeated_items(plan, &mut groups, &mut clauses.items)?;
        let mut exprs = clauses.exprs();
        exprs.extend(having.as_mut());
        let plan = self.expand_grouped_sets(plan, &mut groups.exprs, &mut exprs)?;
        let plan = self.aggregate(plan, groups, &mut exprs)?;
        clauses.plan = match having {
            Some(having) => self.filter(plan, having)?,
            None => plan,
        };
        Ok(true)
    }

    /// The select list, `*` expanded.
    pub(crate) fn bind_items(
        &mut self,
        projection: &[SelectItem],
        scope: &Scope,
    ) -> Result<Vec<Item>, PlanError> {
        self.bind_items_in(projection, scope, Clause::Select)
    }

    /// A select list in another place: RETURNING.
    pub(crate) fn bind_items_in(
        &mut self,
        projection: &[SelectItem],
        scope: &Scope,
        clause: Clause,
    ) -> Result<Vec<Item>, PlanError> {
        let mut items = Vec::new();
        for item in projection {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    let name = column_name(expr);
                    items.push(Item::from_syntax(name, self.bind_expr(expr, scope, clause)?, expr));
                }
                SelectItem::ExprWithAlias { expr, alias } => {
                    let name = fold_ident(alias);
                    items.push(Item::from_syntax(name, self.bind_expr(expr, scope, clause)?, expr));
                }
                SelectItem::Wildcard(options) => {
                    check_wildcard(options)?;
                    if scope.relations.is_empty() {
                        return Err(PlanError::new(
                            PlanErrorKind::Syntax,
                            "SELECT * with no tables specified is not valid",
                        )
                        .at(self.position(options.wildcard_token.0.span)));
                    }
                    self.note_star(options, &scope.visible);
                    self.note_reads(&scope.visible);
                    items.extend(star_items(scope.visible.clone()));
                }
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    options,
                ) => {
                    check_wildcard(options)?;
                    let parts: Vec<_> =
                        name.0.iter().filter_map(|part| part.as_ident()).cloned().collect();
                    let columns = self.star_columns(&parts, scope)?;
                    self.note_star(options, &columns);
                    items.extend(star_items(columns));
                }
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::Expr(row), _) => {
                    let row = self.bind_expr(row, scope, clause)?;
                    let fields = self.all_fields(&row)?.into_iter();
                    items.extend(fields.map(|(name, expr)| Item::new(name, expr)));
                }
                other => {
                    return Err(PlanError::unsupported(
                        format!("{other} in a select list is not supported"),
                        "Name the columns.",
                    )
                    .at(self.position(other.span())));
                }
            }
        }
        if items.len() > COLUMNS_MAX {
            return Err(PlanError::new(
                PlanErrorKind::TooManyColumns,
                format!("target lists can have at most {COLUMNS_MAX} entries"),
            ));
        }
        Ok(items)
    }

    pub(crate) fn bind_order_by(
        &mut self,
        order_by: Option<&OrderBy>,
        items: &[Item],
        scope: &Scope,
    ) -> Result<Vec<StageSort>, PlanError> {
        let Some(order_by) = order_by else { return Ok(Vec::new()) };
        let OrderByKind::Expressions(keys) = &order_by.kind else {
            return Err(PlanError::new(PlanErrorKind::Syntax, "syntax error at or near \"ALL\""));
        };
        keys.iter()
            .map(|key| {
                let (target, collation) =
                    self.sort_target(&key.expr, items, scope, Clause::OrderBy)?;
                let (ascending, nulls_first) = crate::bind::calls::sort_direction(key);
                Ok(StageSort { target, collation, ascending, nulls_first })
            })
            .collect()
    }

    /// Resolves a key of ORDER BY or DISTINCT ON (an ordinal, an output name or an expression) with
    /// its collation.
    fn sort_target(
        &mut self,
        expr: &AstExpr,
        items: &[Item],
        scope: &Scope,
        clause: Clause,
    ) -> Result<(SortTarget, Option<Collation>), PlanError> {
        if let Some(index) = self.output_reference(expr, items, clause)? {
            let item = &items[index].expr;
            crate::bind::check_orderable(item)?;
            item.check_collation()?;
            return Ok((SortTarget::Output(index), item.order()?));
        }
        let bound = self.bind_typed(expr, scope, clause)?;
        crate::bind::check_orderable(&bound)?;
        bound.check_collation()?;
        let collation = bound.order()?;
        let target = match items
            .iter()
            .position(|item| item.expr.same(&bound) || item.is_written_as(expr))
        {
            Some(index) => SortTarget::Output(index),
            None => SortTarget::Expr(bound),
        };
        Ok((target, collation))
    }

    /// The select item that an ordinal or an output name means.
    pub(super) fn output_reference(
        &self,
        expr: &AstExpr,
        items: &[Item],
        clause: Clause,
    ) -> Result<Option<usize>, PlanError> {
        let position = self.position(expr.span());
        match expr {
            AstExpr::Value(value) => match &value.value {
                Value::Number(text, _) => match text.parse::<usize>() {
                    Ok(ordinal) if (1..=items.len()).contains(&ordinal) => Ok(Some(ordinal - 1)),
                    Ok(ordinal) => Err(PlanError::new(
                        PlanErrorKind::InvalidColumnReference,
                        format!("{} position {ordinal} is not in select list", clause.name()),
                    )
                    .at(position)),
                    Err(_) => Err(non_integer_constant(clause).at(position)),
                },
                Value::Placeholder(_) | Value::Null => Ok(None),
                _ => Err(non_integer_constant(clause).at(position)),
            },
            AstExpr::Identifier(ident) => {
                let name = fold_ident(ident);
                let mut found = items.iter().enumerate().filter(|(_, item)| item.name == name);
                let Some((index, first)) = found.next() else { return Ok(None) };
                if found.any(|(_, other)| !other.expr.same(&first.expr)) {
                    return Err(PlanError::new(
                        PlanErrorKind::AmbiguousColumn,
                        format!("{} \"{name}\" is ambiguous", clause.name()),
                    )
                    .at(position));
                }
                Ok(Some(index))
            }
            _ => Ok(None),
        }
    }
}

/// Returns PostgreSQL's name for the grouping construct that prevents row locking.
fn grouped_by(select: &Select) -> &'static str {
    match &select.group_by {
        ast::GroupByExpr::Expressions(list, _) if list.is_empty() => match select.having {
            Some(_) => "HAVING clause",
            None => "aggregate functions",
        },
        _ => "GROUP BY clause",
    }
}

/// The rows of a FROM clause that has one relation, if it is of that kind.
fn only_rows(scope: &Scope) -> Option<TableRows> {
    match scope.relations.as_slice() {
        [only] => only.rows.as_deref().cloned(),
        _ => None,
    }
}

/// Returns the searchable part of a plan with joins or windows.
fn below(
    scope: &Scope,
    plan: &LogicalPlan,
    selected: &[TypedExpr],
    rows: Option<&TableRows>,
    items: &[Item],
    order_by: &[StageSort],
) -> Option<Below> {
    if order_by.is_empty() || !scope.relations.iter().any(|relation| relation.rows.is_some()) {
        return None;
    }
    let keys = order_by.iter().map(|key| compared_key(items, key));
    let keys: Vec<SortKey> = keys.collect::<Option<_>>()?;
    let exprs: Vec<&TypedExpr> =
        items.iter().map(|item| &item.expr).chain(keys.iter().map(|key| &key.expr)).collect();
    match (exprs.iter().any(|expr| expr.has_window()), rows) {
        (true, Some(rows)) => below_ranks(rows.clone(), plan, &exprs, keys.clone()),
        (true, None) => None,
        (false, _) => below_joins(scope, plan, selected, keys),
    }
}

/// A key with what it compares.
pub(super) fn compared_key(items: &[Item], key: &StageSort) -> Option<SortKey> {
    Some(SortKey {
        expr: key.compared(sorted(items, key).clone()).ok()?,
        ascending: key.ascending,
        nulls_first: key.nulls_first,
    })
}

/// What a key sorts by.
pub(super) fn sorted<'s>(items: &'s [Item], key: &'s StageSort) -> &'s TypedExpr {
    match &key.target {
        SortTarget::Output(index) => &items[*index].expr,
        SortTarget::Expr(expr) => expr,
    }
}

/// Every expression over the plan below the select list.
pub(super) fn stage_exprs<'s>(
    items: &'s mut [Item],
    order_by: &'s mut [StageSort],
    distinct: &'s mut StageDistinct,
) -> Vec<&'s mut TypedExpr> {
    let mut exprs: Vec<&mut TypedExpr> = items.iter_mut().map(|item| &mut item.expr).collect();
    exprs.extend(order_by.iter_mut().filter_map(|key| target_expr(&mut key.target)));
    if let StageDistinct::On(targets) = distinct {
        exprs.extend(targets.iter_mut().filter_map(target_expr));
    }
    exprs
}

fn target_expr(target: &mut SortTarget) -> Option<&mut TypedExpr> {
    match target {
        SortTarget::Expr(expr) => Some(expr),
        SortTarget::Output(_) => None,
    }
}

fn star_items(columns: Vec<crate::bind::names::ScopeColumn>) -> impl Iterator<Item = Item> {
    columns.into_iter().map(|column| Item::new(column.name, column.expr))
}

pub(super) fn source_of(expr: &TypedExpr) -> (u32, i16) {
    match &expr.kind {
        Kind::Column { column, level: 0 } => column.source(),
        _ => (0, 0),
    }
}

fn non_integer_constant(clause: Clause) -> PlanError {
    PlanError::new(PlanErrorKind::Syntax, format!("non-integer constant in {}", clause.name()))
}

fn check_wildcard(options: &WildcardAdditionalOptions) -> Result<(), PlanError> {
    let WildcardAdditionalOptions {
        opt_ilike: None,
        opt_exclude: None,
        opt_except: None,
        opt_replace: None,
        opt_rename: None,
        opt_alias: None,
        ..
    } = options
    else {
        return Err(PlanError::new(PlanErrorKind::Syntax, "options after * are not SQL"));
    };
    Ok(())
}

/// Clauses of other dialects that the parser knows.
fn refuse_foreign(select: &Select) -> Result<(), PlanError> {
    let foreign = select.top.is_some()
        || !select.lateral_views.is_empty()
        || select.prewhere.is_some()
        || !select.connect_by.is_empty()
        || !select.cluster_by.is_empty()
        || !select.distribute_by.is_empty()
        || !select.sort_by.is_empty()
        || select.qualify.is_some()
        || select.value_table_mode.is_some()
        || select.exclude.is_some()
        || select.select_modifiers.as_ref().is_some_and(|modifiers| modifiers.is_any_set());
    if foreign {
        return Err(PlanError::new(
            PlanErrorKind::Syntax,
            "syntax error: a clause of another SQL dialect",
        ));
    }
    if select.into.is_some() {
        return Err(PlanError::unsupported(
            "SELECT INTO is not supported",
            "Use CREATE TABLE AS or INSERT ... SELECT.",
        ));
    }
    Ok(())
}
