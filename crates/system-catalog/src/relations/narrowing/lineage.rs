//! Traces the columns of a plan to the scans of system relations, and collects the equalities that
//! restrict those scans.

use std::sync::Arc;

use cortex_functions::{lower::equals_any, walk::Walk};
use cortex_planner::operators::once::Once;
use datafusion::{
    common::{DFSchema, JoinType, NullEquality, ScalarValue, tree_node::TreeNodeRecursion},
    logical_expr::{
        Aggregate, BinaryExpr, Distinct, Expr, Join, LogicalPlan, Operator, TableScan,
        utils::{split_binary, split_conjunction},
    },
};

use super::{SystemTable, keys, system_table};

/// Deeper parts of a plan are not narrowed, which bounds the recursion.
const DEPTH_MAX: usize = 100;

pub(super) struct Scan<'p> {
    pub plan: &'p TableScan,
    pub table: &'p SystemTable,
    /// The terms of the filter directly above the scan.
    pub conditions: Vec<&'p Expr>,
    /// True if only the rows of pg_class for which `pg_table_is_visible` holds can contribute.
    pub is_in_search_path: bool,
}

#[derive(Clone)]
pub(super) enum Origin<'p> {
    /// A scan, and a position among all columns of its relation.
    Scan(usize, usize),
    /// An expression without columns. It is computed only if a rule needs it.
    Constant(&'p Expr),
    Name(&'p str),
}

/// Only rows whose `target` column has a value of one of the origins can contribute to the result.
pub(super) struct Rule<'p> {
    pub target: (usize, usize),
    pub origins: Vec<Origin<'p>>,
}

#[derive(Clone, Default)]
struct Lineage<'p> {
    /// Together these have all values of the column, except NULL. `None` if they are unknown.
    origins: Option<Vec<Origin<'p>>>,
    /// Columns of scans. Without the rows that have some value there, the output loses only rows with
    /// that value, and gains only rows with NULL.
    targets: Vec<(usize, usize)>,
    /// The outer joins that set the column to NULL, as positions in `Analysis::if_inner`.
    padded_by: Vec<usize>,
}

impl<'p> Lineage<'p> {
    /// Returns the lineage above a node whose other rows can depend on each input row.
    fn without_targets(self) -> Lineage<'p> {
        Lineage { origins: self.origins, ..Lineage::default() }
    }

    fn union(mut self, other: Lineage<'p>) -> Lineage<'p> {
        self.origins = self.origins.zip(other.origins).map(|(a, b)| [a, b].concat());
        self.targets.extend(other.targets);
        self.padded_by.extend(other.padded_by);
        self
    }

    /// Returns the rules for a column that must equal `other`.
    fn rules(&self, other: &Lineage<'p>) -> Vec<Rule<'p>> {
        let rule = |target: &(usize, usize)| {
            Some(Rule { target: *target, origins: other.origins.clone()? })
        };
        self.targets.iter().filter_map(rule).collect()
    }
}

/// The columns that an expression can reference.
#[derive(Clone, Copy)]
struct Input<'a, 'p> {
    schema: &'a DFSchema,
    columns: &'a [Lineage<'p>],
}

pub(super) struct Analysis<'p> {
    pub scans: Vec<Scan<'p>>,
    pub rules: Vec<Rule<'p>>,
    /// For each outer join, the rules that apply once a condition rejects its padded rows.
    if_inner: Vec<Vec<Rule<'p>>>,
    /// The first column of each subquery that was visited.
    subqueries: Vec<(&'p Arc<LogicalPlan>, Lineage<'p>)>,
    depth: usize,
}

impl<'p> Analysis<'p> {
    pub fn of(plan: &'p LogicalPlan) -> Analysis<'p> {
        let mut analysis = Analysis {
            scans: Vec::new(),
            rules: Vec::new(),
            if_inner: Vec::new(),
            subqueries: Vec::new(),
            depth: 0,
        };
        analysis.visit(plan);
        analysis
    }

    /// Returns the lineage of each output column.
    fn visit(&mut self, plan: &'p LogicalPlan) -> Vec<Lineage<'p>> {
        let mut columns = Vec::new();
        if self.depth < DEPTH_MAX {
            self.depth += 1;
            columns = self.visit_node(plan);
            self.depth -= 1;
        }
        columns.resize(plan.schema().fields().len(), Lineage::default());
        columns
    }

    /// May omit columns at the end, of which nothing is known.
    fn visit_node(&mut self, plan: &'p LogicalPlan) -> Vec<Lineage<'p>> {
        let inputs = plan.inputs();
        let mut below = Vec::from_iter(inputs.iter().map(|it| self.visit(it)));
        let input = Input {
            schema: inputs.first().map_or(plan.schema(), |it| it.schema()),
            columns: below.first().map_or(&[], |it| it),
        };
        match plan {
            LogicalPlan::TableScan(scan) => self.visit_scan(scan),
            LogicalPlan::Filter(filter) => {
                let terms = split_conjunction(&filter.predicate);
                if matches!(&*filter.input, LogicalPlan::TableScan(it) if system_table(it).is_some())
                {
                    self.scans
                        .last_mut()
                        .into_iter()
                        .for_each(|it| it.conditions.clone_from(&terms));
                }
                self.visit_expression(&filter.predicate);
                terms.into_iter().for_each(|term| self.visit_term(term, input));
                below.swap_remove(0)
            }
            LogicalPlan::Projection(node) => {
                node.expr.iter().map(|it| self.trace(it, input)).collect()
            }
            LogicalPlan::Join(join) => self.visit_join(join, below),
            LogicalPlan::Aggregate(node) => self.visit_aggregate(node, input),
            LogicalPlan::Values(node) => {
                let rows = node
                    .values
                    .iter()
                    .map(|row| row.iter().map(|it| self.trace(it, input)).collect());
                united(Vec::from_iter(rows))
            }
            LogicalPlan::Union(_) => united(below),
            LogicalPlan::Unnest(node) if node.struct_type_columns.is_empty() => {
                node.dependency_indices.iter().map(|at| input.columns[*at].clone()).collect()
            }
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => below.swap_remove(0),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Distinct(Distinct::All(_)) => {
                below.swap_remove(0)
            }
            LogicalPlan::Sort(_) | LogicalPlan::Limit(_) | LogicalPlan::Window(_) => {
                below.swap_remove(0).into_iter().map(Lineage::without_targets).collect()
            }
            _ if Once::of(plan).is_some() => {
                below.swap_remove(0).into_iter().map(Lineage::without_targets).collect()
            }
            _ => Vec::new(),
        }
    }

    fn visit_subquery(&mut self, plan: &'p Arc<LogicalPlan>) -> Lineage<'p> {
        if let Some((_, known)) = self.subqueries.iter().find(|it| Arc::ptr_eq(it.0, plan)) {
            return known.clone();
        }
        let column = self.visit(plan).into_iter().next().unwrap_or_default().without_targets();
        self.subqueries.push((plan, column.clone()));
        column
    }

    /// Visits the subqueries inside an expression.
    fn visit_expression(&mut self, expr: &'p Expr) {
        let visited = expr.apply(|it| {
            if let Expr::ScalarSubquery(subquery) = it {
                self.visit_subquery(&subquery.subquery);
            }
            Ok(TreeNodeRecursion::Continue)
        });
        debug_assert!(visited.is_ok());
    }

    fn visit_scan(&mut self, plan: &'p TableScan) -> Vec<Lineage<'p>> {
        let (Some(table), at) = (system_table(plan), self.scans.len()) else { return Vec::new() };
        self.scans.push(Scan { plan, table, conditions: Vec::new(), is_in_search_path: false });
        let positions =
            plan.projection.clone().unwrap_or_else(|| (0..table.facts.columns.len()).collect());
        let lineage = |column| Lineage {
            origins: Some(vec![Origin::Scan(at, column)]),
            targets: Vec::from_iter(keys::is_key(table.facts, column).then_some((at, column))),
            padded_by: Vec::new(),
        };
        positions.into_iter().map(lineage).collect()
    }

    fn visit_aggregate(&mut self, node: &'p Aggregate, input: Input<'_, 'p>) -> Vec<Lineage<'p>> {
        if node.group_expr.iter().any(|it| matches!(it, Expr::GroupingSet(_))) {
            return Vec::new();
        }
        let mut columns = Vec::from_iter(node.group_expr.iter().map(|it| self.trace(it, input)));
        for expr in &node.aggr_expr {
            columns.push(match unaliased(expr) {
                // The value of a scalar subquery.
                Expr::AggregateFunction(call) if call.func.name() == "single_value" => {
                    self.trace(&call.params.args[0], input).without_targets()
                }
                _ => Lineage::default(),
            });
        }
        columns
    }

    fn visit_join(&mut self, join: &'p Join, mut below: Vec<Vec<Lineage<'p>>>) -> Vec<Lineage<'p>> {
        use JoinType::{
            Full, Inner, Left, LeftAnti, LeftMark, LeftSemi, Right, RightAnti, RightMark, RightSemi,
        };
        // For each side, whether its rows without a match have no effect.
        let are_dropped = match join.join_type {
            _ if join.null_aware => [false, false],
            Inner | LeftSemi | RightSemi => [true, true],
            Left | LeftAnti | LeftMark => [false, true],
            Right | RightAnti | RightMark => [true, false],
            Full => [false, false],
        };
        let sides = [0, 1].map(|at| {
            let kept = |it: &Lineage<'p>| {
                if are_dropped[at] { it.clone() } else { it.clone().without_targets() }
            };
            Vec::from_iter(below[at].iter().map(kept))
        });
        let mut if_inner = Vec::new();
        for (left, right) in
            join.on.iter().filter(|_| join.null_equality == NullEquality::NullEqualsNothing)
        {
            let left = self.trace(left, Input { schema: join.left.schema(), columns: &below[0] });
            let right =
                self.trace(right, Input { schema: join.right.schema(), columns: &below[1] });
            for (subject, other, is_dropped) in
                [(&left, &right, are_dropped[0]), (&right, &left, are_dropped[1])]
            {
                if is_dropped {
                    self.equate(subject, other);
                } else {
                    if_inner.extend(subject.rules(other));
                }
            }
        }
        if let Some(filter) = &join.filter
            && let Ok(schema) = join.left.schema().join(join.right.schema())
        {
            let input = Input { schema: &schema, columns: &sides.concat() };
            split_conjunction(filter).into_iter().for_each(|term| self.visit_term(term, input));
        }
        if matches!(join.join_type, Left | Right) {
            let padded = &mut below[usize::from(join.join_type == Left)];
            padded.iter_mut().for_each(|it| it.padded_by.push(self.if_inner.len()));
            self.if_inner.push(if_inner);
        }
        match join.join_type {
            Inner | Left | Right | Full => below.concat(),
            LeftSemi | LeftAnti | LeftMark => below[0].clone(),
            RightSemi | RightAnti | RightMark => below[1].clone(),
        }
    }

    /// Adds the rules of a condition that each contributing row satisfies.
    fn visit_term(&mut self, term: &'p Expr, input: Input<'_, 'p>) {
        if let Expr::ScalarFunction(call) = term
            && call.name() == "pg_table_is_visible"
        {
            for (at, column) in self.trace(&call.args[0], input).targets {
                let scan = &mut self.scans[at];
                scan.is_in_search_path |= scan.table.facts.position("oid") == Some(column);
            }
            return;
        }
        let alternatives =
            split_binary(term, Operator::Or).into_iter().map(|it| self.equality(it, input));
        let mut alternatives = Vec::from_iter(alternatives).into_iter();
        let Some(Some((subject, mut other))) = alternatives.next() else { return };
        let own = self.trace(subject, input);
        if alternatives.len() == 0 && matches!(term, Expr::BinaryExpr(_)) {
            self.equate(&other, &own);
        }
        for alternative in alternatives {
            let Some((_, more)) = alternative.filter(|it| it.0 == subject) else { return };
            other = other.union(more);
        }
        self.equate(&own, &other);
    }

    /// Returns the subject of a condition that is true only if it has a value of the lineage.
    fn equality(
        &mut self,
        term: &'p Expr,
        input: Input<'_, 'p>,
    ) -> Option<(&'p Expr, Lineage<'p>)> {
        match term {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
                let (subject, other) =
                    if left.any_column_refs() { (left, right) } else { (right, left) };
                Some((subject, self.trace(other, input)))
            }
            Expr::InList(list) if !list.negated => {
                let items = Vec::from_iter(list.list.iter().map(|it| self.trace(it, input)));
                Some((&list.expr, items.into_iter().reduce(Lineage::union)?))
            }
            Expr::ScalarFunction(call) => match (call.name(), &call.args[..]) {
                (
                    "nameregexeq" | "textregexeq",
                    [subject, Expr::Literal(ScalarValue::Utf8(Some(pattern)), _)],
                ) => Some((
                    subject,
                    Lineage {
                        origins: Some(vec![Origin::Name(only_match(pattern)?)]),
                        ..Lineage::default()
                    },
                )),
                (_, [subject, array]) if equals_any(&call.func) => {
                    Some((subject, self.trace(array, input)))
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn equate(&mut self, subject: &Lineage<'p>, other: &Lineage<'p>) {
        self.rules.extend(subject.rules(other));
        for join in &subject.padded_by {
            self.rules.append(&mut self.if_inner[*join]);
        }
    }

    fn trace(&mut self, expr: &'p Expr, input: Input<'_, 'p>) -> Lineage<'p> {
        match unaliased(expr) {
            Expr::Column(column) => input
                .schema
                .maybe_index_of_column(column)
                .and_then(|at| input.columns.get(at))
                .cloned()
                .unwrap_or_default(),
            Expr::ScalarSubquery(subquery) => self.visit_subquery(&subquery.subquery),
            expr => {
                self.visit_expression(expr);
                let origins = (!expr.any_column_refs()).then(|| vec![Origin::Constant(expr)]);
                Lineage { origins, ..Lineage::default() }
            }
        }
    }
}

fn unaliased(mut expr: &Expr) -> &Expr {
    while let Expr::Alias(alias) = expr {
        expr = &alias.expr;
    }
    expr
}

fn united<'p>(inputs: Vec<Vec<Lineage<'p>>>) -> Vec<Lineage<'p>> {
    let unite = |all: Vec<Lineage<'p>>, next: Vec<Lineage<'p>>| {
        all.into_iter().zip(next).map(|(a, b)| a.union(b)).collect()
    };
    inputs.into_iter().reduce(unite).unwrap_or_default()
}

/// Returns the name in a pattern such as `^(orders)$`, with which psql finds a table.
fn only_match(pattern: &str) -> Option<&str> {
    let name = pattern.strip_prefix("^(")?.strip_suffix(")$")?;
    name.chars().all(|it| it.is_alphanumeric() || it == '_').then_some(name)
}
