//! Turns a shape into scalar expressions over registers, and merges simple subqueries of FROM into
//! the query around them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
};

use cortex_functions::{
    registry::{Volatility, is_routine},
    scalar::{calls_routine, columns_of},
};
use cortex_row_executor::{
    operators::{Combined, Operator},
    plan::General,
};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TableDescriptor, TypeMod, key::KeyOrder, version::is_spoken_by_all,
};
use datafusion::common::Column;

use super::{
    Aggregate, Function, Lock, SubqueryResult, aggregates,
    guards::{Guards, may_leak},
    is_keyed,
    nearest::{self, Nearest},
    shape::{RELATIONS_MAX, Shape, ShapeSource, is_shallow},
};
use crate::{
    bind::typed::{AggregateCall, ColumnRef, Kind, SortKey, SubqueryExpr, SubqueryKind, TypedExpr},
    catalog::Table,
    route::condition::is_comparable,
};

/// Nested queries at most; the executor recurses once for each.
const NESTING_MAX: usize = 8;

/// Expression nodes of a statement at most, counted after views are merged.
const NODES_MAX: usize = 10_000;

/// A SELECT over registers whose join order and access paths are still open.
#[derive(Clone, Debug, Default)]
pub(super) struct Select {
    pub relations: Vec<Relation>,
    pub filter: Vec<ScalarExpr>,
    pub guards: Guards,
    pub groups: Option<Vec<ScalarExpr>>,
    pub aggregates: Vec<Aggregate<ScalarExpr>>,
    pub having: Vec<ScalarExpr>,
    pub outputs: Vec<ScalarExpr>,
    pub is_distinct: bool,
    pub order_by: Vec<(ScalarExpr, KeyOrder)>,
    pub limit: Option<ScalarExpr>,
    pub offset: Option<ScalarExpr>,
    /// See `Block::n_tie_keys`.
    pub n_tie_keys: usize,
    /// Here `Lock::key` is the register of the row key.
    pub locks: Vec<Lock>,
    pub then: Option<(Operator, Option<Arc<Nested>>)>,
    pub nearest: Option<Nearest>,
    /// The positions of the relations of merged MATERIALIZED queries.
    pub materialized: Vec<usize>,
}

#[derive(Clone, Debug)]
pub(super) struct Relation {
    pub registers: Range<usize>,
    pub rows: Rows,
    pub outer_on: Option<Vec<ScalarExpr>>,
    /// The late terms of that condition. See `guards`.
    pub late_on: Vec<ScalarExpr>,
    /// Set for a table that is read with its descendants.
    pub family: Option<Arc<Table>>,
}

impl Relation {
    fn new(registers: Range<usize>, rows: Rows) -> Relation {
        Relation { registers, rows, outer_on: None, late_on: Vec::new(), family: None }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Rows {
    Table(Arc<TableDescriptor>),
    Query(Arc<Nested>),
}

/// A query inside another one.
#[derive(Debug)]
pub(super) struct Nested {
    pub select: Select,
    /// Registers of the queries around it that it reads.
    pub free: BTreeSet<usize>,
    /// True if it calls a user's function.
    has_call: bool,
}

/// The subqueries of expressions, by the register of their result.
#[derive(Clone, Debug, Default)]
pub(super) struct Subqueries(pub BTreeMap<usize, (SubqueryResult, Arc<Nested>)>);

impl Subqueries {
    /// Returns the registers that must be filled before an expression and its subqueries can run.
    pub fn inputs(&self, expr: &ScalarExpr) -> BTreeSet<usize> {
        let mut inputs = BTreeSet::new();
        for register in columns_of(expr) {
            match self.0.get(&register) {
                Some((_, nested)) => inputs.extend(&nested.free),
                None => inputs.extend([register]),
            }
        }
        inputs
    }

    /// True if a subquery of the expression calls a user's function.
    pub fn have_call(&self, expr: &ScalarExpr) -> bool {
        columns_of(expr).iter().any(|at| self.0.get(at).is_some_and(|it| it.1.has_call))
    }

    pub fn nest(&self, select: Select) -> Arc<Nested> {
        let (mut free, mut has_call) = (BTreeSet::new(), false);
        let mut exprs: Vec<&ScalarExpr> = select.filter.iter().chain(&select.having).collect();
        exprs.extend(select.outputs.iter().chain(select.groups.iter().flatten()));
        exprs.extend(&select.guards.late);
        exprs.extend(select.order_by.iter().map(|(expr, _)| expr));
        exprs.extend(select.limit.iter().chain(&select.offset));
        exprs.extend(select.aggregates.iter().flat_map(|it| it.argument.iter().chain(&it.filter)));
        exprs.extend(select.aggregates.iter().flat_map(|it| it.function.inputs()));
        for relation in &select.relations {
            exprs.extend(relation.outer_on.iter().flatten().chain(&relation.late_on));
            if let Rows::Query(nested) = &relation.rows {
                free.extend(&nested.free);
                has_call |= nested.has_call;
            }
        }
        has_call |= exprs.iter().any(|it| calls_routine(it) || self.have_call(it));
        free.extend(exprs.into_iter().flat_map(|expr| self.inputs(expr)));
        free.retain(|register| !select.fills(*register));
        if let Some((operator, other)) = &select.then {
            free.extend(other.iter().flat_map(|it| &it.free));
            has_call |= other.as_ref().is_some_and(|it| it.has_call);
            // A query that reads the last rows of a recursion must run again for each step.
            match operator {
                Operator::LastRows(register) => free.extend([register]),
                Operator::Recursion { register, .. } => free.retain(|it| it != register),
                _ => {}
            }
        }
        Arc::new(Nested { select, free, has_call })
    }
}

impl Select {
    /// True if the register holds a column or an aggregate of this query.
    pub fn fills(&self, register: usize) -> bool {
        self.relations.iter().any(|it| it.registers.contains(&register))
            || self.aggregates.iter().any(|it| it.register == register)
    }
}

/// A resolved statement.
#[derive(Debug, Default)]
pub(super) struct Resolved {
    pub select: Select,
    pub subqueries: Subqueries,
    pub n_registers: usize,
    /// See `RowPlan::expressions`.
    pub expressions: Vec<ScalarExpr>,
    pub tables: Vec<Arc<TableDescriptor>>,
    pub families: Vec<Arc<Table>>,
    pub has_effects: bool,
    pub has_calls: bool,
    pub has_locks: bool,
    pub has_search: bool,
    pub is_target: bool,
    pub is_guarded: bool,
}

pub(super) fn resolve(shape: &Shape) -> Option<Resolved> {
    let mut resolver =
        Resolver { arguments: shape.arguments.iter().copied().collect(), ..Resolver::default() };
    resolver.resolved.is_guarded = shape.is_guarded;
    let select = resolver.select(shape).filter(|_| !resolver.has_function)?;
    let resolved = Resolved { select, is_target: shape.is_target, ..resolver.resolved };
    // Partitions and users' functions cost requests for each row, which only a search makes up for.
    (resolved.has_search || resolved.families.is_empty() && !resolved.has_calls).then_some(())?;
    // A function must not run after an effect that it could see.
    (!resolved.has_calls || !resolved.has_effects).then_some(())?;
    // A subquery can end the row executor after a volatile function has had its effect.
    let is_subquery = |register: usize| resolved.subqueries.0.contains_key(&register);
    let has_subquery = resolved.select.outputs.iter().flat_map(columns_of).any(is_subquery);
    (!(resolved.has_effects && has_subquery)).then_some(resolved)
}

/// What the columns of a relation are.
enum Columns {
    /// Registers from this one on.
    Registers(usize),
    /// The resolved items of a merged subquery.
    Items(Vec<TypedExpr>),
}

#[derive(Default)]
struct Resolver {
    resolved: Resolved,
    /// By `ColumnRef::instance`. A WITH query that is used twice replaces its earlier entries.
    columns: HashMap<usize, Columns>,
    /// See `Shape::arguments`.
    arguments: HashMap<(usize, usize), usize>,
    /// The aggregates of the query that is being resolved.
    aggregates: Vec<Aggregate<ScalarExpr>>,
    /// The register of each enclosing recursion, by its ID.
    recursions: HashMap<usize, usize>,
    allows_effects: bool,
    /// True if the query reads the rows of a function outside of a search. DataFusion streams them,
    /// and sends the searches for all of them together.
    has_function: bool,
    nesting: usize,
    n_nodes: usize,
}

impl Resolver {
    fn allocate(&mut self, count: usize) -> Range<usize> {
        let first = self.resolved.n_registers;
        self.resolved.n_registers += count;
        first..first + count
    }

    fn nested<T>(&mut self, work: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.nesting += 1;
        let allows_effects = std::mem::take(&mut self.allows_effects);
        let done = (self.nesting <= NESTING_MAX).then(|| work(self)).flatten();
        self.allows_effects = allows_effects;
        self.nesting -= 1;
        done
    }

    fn select(&mut self, shape: &Shape) -> Option<Select> {
        let around = std::mem::take(&mut self.aggregates);
        let had_function = std::mem::take(&mut self.has_function);
        let mut select = Select { is_distinct: shape.is_distinct, ..Select::default() };
        self.add_from(shape, &mut select)?;
        if let Some(groups) = &shape.groups {
            select.groups = Some(groups.iter().map(|it| self.key(it)).collect::<Option<_>>()?);
        }
        for condition in &shape.having {
            add_conjuncts(self.scalar(condition)?, &mut select.having);
        }
        let mut is_by_distance = false;
        if let Some((first, others)) = shape.order_by.split_first() {
            let key = self.typed(&first.expr).filter(|it| is_keyed(it.ty.ty))?;
            is_by_distance = has_vector(&key);
            let order = KeyOrder { descending: !first.ascending, nulls_first: first.nulls_first };
            select.order_by = [vec![(self.record(&key)?, order)], self.order(others)?].concat();
        }
        select.limit = self.optional(shape.limit.as_ref())?;
        select.offset = self.optional(shape.offset.as_ref())?;
        if shape.is_target {
            let key = select.relations.first()?.registers.end - 2;
            select.outputs.extend(self.identity(key));
        }
        self.allows_effects = shape.is_target;
        for item in &shape.items {
            let output = if shape.is_distinct { self.key(item) } else { self.scalar(item) };
            select.outputs.push(output?);
        }
        self.allows_effects = false;
        for relation in select.relations.iter().filter(|_| shape.has_identities) {
            // Nothing reads the columns of an unlocked table, so any lock can fill them.
            let own = select.locks.iter().find(|it| relation.registers.contains(&it.key));
            select.outputs.extend(self.identity(own.or(select.locks.first())?.key));
        }
        select.aggregates = std::mem::replace(&mut self.aggregates, around);
        if is_by_distance {
            let nearest =
                nearest::find(&select, &self.resolved.subqueries).filter(|_| !shape.is_target)?;
            select.order_by.extend(nearest.ties.iter().map(|it| (it.clone(), KeyOrder::default())));
            self.resolved.expressions.extend(nearest.ties.iter().cloned());
            (select.nearest, self.resolved.has_search) = (Some(nearest), true);
        }
        if shape.with_ties {
            select.n_tie_keys = is_by_distance.then_some(shape.order_by.len())?;
        }
        if self.resolved.is_guarded || self.has_function {
            (!select.has_early_reader(&self.resolved.subqueries)).then_some(())?;
        }
        self.has_function = had_function || self.has_function && !is_by_distance;
        if let Some((operator, other)) = &shape.then {
            select.then = Some(self.operator(operator.clone(), other.as_deref())?);
        }
        Some(select)
    }

    fn operator(
        &mut self,
        mut operator: Operator,
        other: Option<&Shape>,
    ) -> Option<(Operator, Option<Arc<Nested>>)> {
        is_spoken_by_all(Combined::SINCE).then_some(())?;
        match &mut operator {
            Operator::Recursion { register, .. } => {
                let id = std::mem::replace(register, self.allocate(1).start);
                self.recursions.insert(id, *register);
            }
            Operator::LastRows(id) => *id = *self.recursions.get(id)?,
            _ => {}
        }
        let Some(other) = other else { return Some((operator, None)) };
        let other = self.nested(|this| this.select(other))?;
        Some((operator, Some(self.resolved.subqueries.nest(other))))
    }

    /// Returns the row key in the register `key` and the version after it.
    fn identity(&mut self, key: usize) -> [ScalarExpr; 2] {
        let column = |position, ty| ScalarExpr::Column { position, ty: TypeMod::plain(ty) };
        let identity = [column(key, SqlType::Bytea), column(key + 1, SqlType::Int8)];
        self.resolved.expressions.extend(identity.clone());
        identity
    }

    /// Adds the relations and the filter of `shape` to `select`.
    fn add_from(&mut self, shape: &Shape, select: &mut Select) -> Option<()> {
        for relation in &shape.from {
            let (mut family, n_before) = (None, select.relations.len());
            if let ShapeSource::Query(query) = &relation.source {
                self.has_function |= query.is_function;
                relation.hiding.is_empty().then_some(())?;
            }
            let (registers, rows) = match &relation.source {
                ShapeSource::Query(query) if relation.outer_on.is_none() && can_merge(query) => {
                    let items = self.nested(|this| {
                        this.add_from(query, select)?;
                        query.items.iter().map(|item| this.typed(item)).collect()
                    })?;
                    if query.is_materialized {
                        select.materialized.extend(n_before..select.relations.len());
                    }
                    if query.is_barrier {
                        select.close_barrier(n_before);
                    }
                    self.columns.insert(relation.instance, Columns::Items(items));
                    continue;
                }
                ShapeSource::Query(query) => {
                    let inner = self.nested(|this| this.select(query))?;
                    let rows = Rows::Query(self.resolved.subqueries.nest(inner));
                    (self.allocate(query.n_columns()), rows)
                }
                ShapeSource::Table(table) => {
                    family = table.family.is_some().then(|| table.clone());
                    self.resolved.families.extend(family.clone());
                    let table = table.descriptor.clone();
                    let registers = self.allocate(table.columns.len() + 2);
                    if let Some((strength, wait)) = relation.lock {
                        // A WITH query must lock once, however often it is named.
                        (!self.columns.contains_key(&relation.instance)).then_some(())?;
                        let key = registers.end - 2;
                        self.identity(key);
                        self.resolved.has_locks = true;
                        select.locks.push(Lock { table: table.clone(), key, strength, wait });
                    }
                    self.resolved.tables.push(table.clone());
                    (registers, Rows::Table(table))
                }
            };
            self.columns.insert(relation.instance, Columns::Registers(registers.start));
            let hiding = relation.hiding.iter().enumerate();
            let hiding = hiding.flat_map(|(at, terms)| terms.iter().map(move |it| (it, at == 0)));
            let Some(conditions) = &relation.outer_on else {
                select.relations.push(Relation { family, ..Relation::new(registers, rows) });
                for (term, is_innermost) in hiding {
                    self.add_filter(term, is_innermost, select)?;
                    select.close_barrier(n_before);
                }
                continue;
            };
            let (mut on, mut late_on) = (Vec::new(), Vec::new());
            for (term, is_innermost) in hiding.chain(conditions.iter().map(|it| (it, false))) {
                let term = self.typed(term)?;
                self.add_terms(&term, is_innermost, (&mut on, &mut late_on))?;
            }
            select.relations.push(Relation {
                registers,
                rows,
                outer_on: Some(on),
                late_on,
                family,
            });
        }
        shape.filter.iter().try_for_each(|it| self.add_filter(it, false, select))?;
        (select.relations.len() <= RELATIONS_MAX).then_some(())
    }

    /// `is_innermost` is true for a condition that may see all rows of its table.
    fn add_filter(
        &mut self,
        condition: &TypedExpr,
        is_innermost: bool,
        select: &mut Select,
    ) -> Option<()> {
        match &condition.kind {
            Kind::And(terms) => {
                terms.iter().try_for_each(|it| self.add_filter(it, is_innermost, select))
            }
            Kind::Subquery(it)
                if let SubqueryKind::Quantified { left, .. } = &it.kind
                    && left.len() > 1 =>
            {
                self.add_semi_join(it, select)
            }
            _ => {
                let term = self.typed(condition)?;
                self.add_terms(&term, is_innermost, (&mut select.filter, &mut select.guards.late))
            }
        }
    }

    /// Adds `(a, b) IN (query)` as a join with the distinct rows of the query.
    fn add_semi_join(&mut self, subquery: &SubqueryExpr, select: &mut Select) -> Option<()> {
        let SubqueryKind::Quantified { left, comparisons, right, all: false } = &subquery.kind
        else {
            return None;
        };
        let shape = subquery.shape.as_deref().filter(|_| subquery.outer.is_empty())?;
        let inner = self.nested(|this| this.nested(|this| this.select(shape)))?;
        let (found, joined) = (self.allocate(shape.n_columns()), self.allocate(left.len()));
        let mut outputs = Vec::new();
        for (at, ((left, call), right)) in left.iter().zip(comparisons).zip(right).enumerate() {
            // Otherwise two distinct rows could match one row.
            (is_keyed(right.ty.ty) && is_comparable(left.ty.ty, right.ty.ty)).then_some(())?;
            let item = TypedExpr::new(register(found.start + at), shape.items.get(at)?.ty);
            outputs.push(self.record(&with_item(right.clone(), &item))?);
            let args =
                vec![self.typed(left)?, TypedExpr::new(register(joined.start + at), right.ty)];
            let equality = TypedExpr::boolean(Kind::Call { call: call.clone(), args });
            self.add_terms(&equality, false, (&mut select.filter, &mut select.guards.late))?;
        }
        let relation = |registers, select| {
            Relation::new(registers, Rows::Query(self.resolved.subqueries.nest(select)))
        };
        let relations = vec![relation(found, inner)];
        let distinct = Select { relations, outputs, is_distinct: true, ..Select::default() };
        select.relations.push(relation(joined, distinct));
        Some(())
    }

    /// Adds the conjuncts of a resolved condition to the ordinary or the late terms.
    fn add_terms(
        &mut self,
        condition: &TypedExpr,
        is_innermost: bool,
        (terms, late): (&mut Vec<ScalarExpr>, &mut Vec<ScalarExpr>),
    ) -> Option<()> {
        let scalar = self.record(condition)?;
        let Resolved { is_guarded, subqueries, .. } = &self.resolved;
        let is_late = *is_guarded && !is_innermost && may_leak(condition, &scalar, subqueries);
        add_conjuncts(scalar, if is_late { late } else { terms });
        Some(())
    }

    /// Resolves an expression by which rows are sorted or grouped.
    fn key(&mut self, expr: &TypedExpr) -> Option<ScalarExpr> {
        let typed = self.typed(expr)?;
        // An order by distance belongs to the vector search, which also defines the order of ties.
        (is_keyed(typed.ty.ty) && !has_vector(&typed)).then(|| self.record(&typed))?
    }

    fn optional(&mut self, expr: Option<&TypedExpr>) -> Option<Option<ScalarExpr>> {
        match expr {
            Some(expr) => self.scalar(expr).map(Some),
            None => Some(None),
        }
    }

    fn scalar(&mut self, expr: &TypedExpr) -> Option<ScalarExpr> {
        let typed = self.typed(expr)?;
        self.record(&typed)
    }

    fn record(&mut self, resolved: &TypedExpr) -> Option<ScalarExpr> {
        let scalar = resolved.to_row_scalar()?;
        self.resolved.expressions.push(scalar.clone());
        Some(scalar)
    }

    /// Returns the expression with registers in place of its columns, aggregates and subqueries.
    fn typed(&mut self, expr: &TypedExpr) -> Option<TypedExpr> {
        let mut expr = expr.clone();
        self.replace(&mut expr)?;
        is_shallow(&expr).then_some(expr)
    }

    fn replace(&mut self, expr: &mut TypedExpr) -> Option<()> {
        self.n_nodes += 1;
        if self.n_nodes > NODES_MAX {
            return None;
        }
        expr.kind = match &expr.kind {
            Kind::Column { column, .. }
                if let Some(index) = self.arguments.get(&(column.instance, column.position)) =>
            {
                Kind::Parameter(*index)
            }
            Kind::Column { column, .. } => match self.columns.get(&column.instance)? {
                Columns::Registers(first) => register(first + column.position),
                Columns::Items(items) => {
                    let item = items.get(column.position)?;
                    item.any(&mut |_| {
                        self.n_nodes += 1;
                        false
                    });
                    *expr = item.clone();
                    return Some(());
                }
            },
            // DataFusion would repeat the call if the row executor gave up.
            Kind::Call { call, .. }
                if is_routine(&call.signature) && call.volatility == Volatility::Volatile =>
            {
                return None;
            }
            Kind::Aggregate(call) => register(self.aggregate(call)?),
            Kind::Subquery(subquery) => self.subquery(subquery)?,
            kind => {
                if matches!(kind, Kind::Call { call, .. } if call.volatility == Volatility::Volatile)
                {
                    self.allows_effects.then_some(())?;
                    self.resolved.has_effects = true;
                }
                self.resolved.has_calls |=
                    matches!(kind, Kind::Call { call, .. } if is_routine(&call.signature));
                return expr.children_mut().into_iter().try_for_each(|child| self.replace(child));
            }
        };
        Some(())
    }

    fn aggregate(&mut self, call: &AggregateCall) -> Option<usize> {
        let (function, argument) = match aggregates::function(call) {
            None => self.general(call)?,
            Some(function) => {
                let argument = self.optional(call.args.first())?;
                let argument = argument.map(|value| aggregates::argument(call, &function, value));
                (function, argument)
            }
        };
        let filter = self.optional(call.filter.as_ref())?;
        let (register, is_distinct) = (self.allocate(1).start, call.distinct);
        self.aggregates.push(Aggregate { register, function, argument, filter, is_distinct });
        Some(register)
    }

    /// Returns the function of `aggregates::general`, and its first argument.
    fn general(&mut self, call: &AggregateCall) -> Option<(Function, Option<ScalarExpr>)> {
        let (spec, args) = aggregates::general(call)?;
        let (first, second) = (self.optional(args.first())?, self.optional(args.get(1))?);
        // The state of an ordered-set aggregate sorts its last argument.
        let order = if spec.ordered_set { Vec::new() } else { self.order(&call.order_by)? };
        let function = Function::General(Box::new(General { spec, second, order }));
        let mut registers = function.inputs().into_iter().flat_map(columns_of);
        let has_subquery = registers.any(|it| self.resolved.subqueries.0.contains_key(&it));
        drop(registers);
        (!has_subquery).then_some((function, first))
    }

    fn order(&mut self, keys: &[SortKey]) -> Option<Vec<(ScalarExpr, KeyOrder)>> {
        let resolved = keys.iter().map(|key| {
            let order = KeyOrder { descending: !key.ascending, nulls_first: key.nulls_first };
            Some((self.key(&key.expr)?, order))
        });
        resolved.collect()
    }

    fn subquery(&mut self, subquery: &SubqueryExpr) -> Option<Kind> {
        let shape = subquery.shape.as_deref()?;
        match &subquery.kind {
            SubqueryKind::Scalar => self.add_subquery(SubqueryResult::Scalar, shape),
            SubqueryKind::Exists => {
                let mut shape = shape.clone();
                // Constants stay, because the plan cache has to find each of them in the plan.
                let is_constant =
                    |item: &TypedExpr| matches!(item.kind, Kind::Literal(_) | Kind::Parameter(_));
                if shape.items.iter().any(TypedExpr::has_set) {
                    return None;
                } else if !shape.is_distinct {
                    shape.items.retain(is_constant);
                }
                self.add_subquery(SubqueryResult::Exists, &shape)
            }
            SubqueryKind::Quantified { left, comparisons, right, all } => {
                let ([left], [call], [right]) = (&left[..], &comparisons[..], &right[..]) else {
                    return None;
                };
                let mut shape = shape.clone();
                let is_converted = !matches!(right.kind, Kind::Plan(_));
                if !is_keyed(right.ty.ty) || is_converted && shape.is_distinct {
                    return None;
                }
                shape.items = vec![with_item(right.clone(), shape.items.first()?)];
                let array = self.add_subquery(SubqueryResult::Array(right.ty.ty), &shape)?;
                Some(Kind::Quantified {
                    left: Box::new(self.typed(left)?),
                    array: Box::new(TypedExpr::new(array, right.ty.ty.array()?)),
                    call: call.clone(),
                    all: *all,
                })
            }
            SubqueryKind::Array => {
                let element = shape.items.first()?.ty.ty;
                let is_flat = element.element().is_none() && element != SqlType::Record;
                self.add_subquery(SubqueryResult::Array(element), is_flat.then_some(shape)?)
            }
            SubqueryKind::Field(_) => None,
        }
    }

    fn add_subquery(&mut self, result: SubqueryResult, shape: &Shape) -> Option<Kind> {
        let mut select = self.nested(|this| this.select(shape))?;
        if result == SubqueryResult::Exists && select.limit.is_none() {
            select.limit = Some(one_row());
        }
        let (nested, index) = (self.resolved.subqueries.nest(select), self.allocate(1).start);
        self.resolved.subqueries.0.insert(index, (result, nested));
        Some(register(index))
    }
}

fn add_conjuncts(condition: ScalarExpr, terms: &mut Vec<ScalarExpr>) {
    match condition {
        ScalarExpr::And(parts) => parts.into_iter().for_each(|part| add_conjuncts(part, terms)),
        term => terms.push(term),
    }
}

fn has_vector(expr: &TypedExpr) -> bool {
    use SqlType::{Bit, Halfvec, Sparsevec, Vector};
    expr.any(&mut |node| matches!(node.ty.ty, Bit | Halfvec | Sparsevec | Vector))
}

/// Returns the value of `LIMIT 1`.
pub(super) fn one_row() -> ScalarExpr {
    ScalarExpr::literal(Datum::Int8(1), SqlType::Int8)
}

/// True if a subquery of FROM only joins, filters and projects.
fn can_merge(query: &Shape) -> bool {
    query.groups.is_none()
        && query.then.is_none()
        && !query.is_distinct
        && query.order_by.is_empty()
        && query.limit.is_none()
        && query.offset.is_none()
        && query.from.iter().all(|relation| relation.lock.is_none())
        && !query.items.iter().any(|item| item.has_set() || item.has_window())
}

/// Puts the item of a subquery in place of its plan column.
pub(super) fn with_item(mut expr: TypedExpr, item: &TypedExpr) -> TypedExpr {
    if matches!(expr.kind, Kind::Plan(_)) {
        return item.clone();
    }
    for child in expr.children_mut() {
        *child = with_item(child.clone(), item);
    }
    expr
}

/// Returns a column that `TypedExpr::to_scalar` turns into a register.
fn register(position: usize) -> Kind {
    column_of(usize::MAX, position)
}

pub(super) fn column_of(instance: usize, position: usize) -> Kind {
    let column = ColumnRef {
        instance,
        position,
        relation: String::new(),
        name: String::new(),
        column: Column::from_name(""),
        table: None,
        system: None,
    };
    Kind::Column { column: Arc::new(column), level: 0 }
}
