//! Chooses the join order of each SELECT, and puts every condition at the first step that can check
//! it.

mod cost;
mod members;
mod search;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_functions::{
    registry::compared_with_any,
    scalar::{
        calls_routine, children, children_mut, columns_of, is_volatile,
        repeated::{has_again, is_again},
        runs_in_shard,
    },
};
use cortex_row_executor::operators::Combined;
use cortex_shard_api::{ScalarExpr, key::KeyOrder};

use super::{
    Aggregate, Block, Estimate, Expr, Extent, Function, Grouping, Lock, Outputs, RowPlan, Source,
    Step, Subquery, SubqueryResult, TableAccess,
    access::{Candidate, TABLE_ROWS, Table},
    conditions::Finder,
    estimate::{Estimator, Sensitivity},
    resolve::{Relation, Resolved, Rows, Select, Subqueries, one_row},
};

/// Assumed rows of a subquery in FROM that reads a part of a key.
const SUBQUERY_ROWS: f64 = 10.0;

/// `was_promising` is the verdict without statistics, for an estimator that decides.
pub(super) fn plan(
    resolved: Resolved,
    estimator: Option<Estimator>,
    was_promising: bool,
) -> Option<(RowPlan, Sensitivity)> {
    let mut planner = Planner {
        estimator,
        subqueries: resolved.subqueries.clone(),
        read: count_reads(resolved.expressions.iter().collect()),
        n_registers: resolved.n_registers,
        is_guarded: resolved.is_guarded,
        ..Planner::default()
    };
    let first = planner.block(&resolved.select);
    let is_promising = if planner.estimator.as_ref().is_some_and(|it| it.decides) {
        planner.is_promising_by_cost(&first).unwrap_or(was_promising)
    } else {
        // An UPDATE or DELETE of a small table is common, and planning would dominate its time.
        is_selective(&first) && planner.has_lookup
            || resolved.is_target && resolved.tables.len() == 1
    };
    // A write of one whole table has no other plan, and a sample would be outdated by its end.
    let has_choice = is_promising && planner.has_lookup || resolved.tables.len() > 1;
    let wants_statistics = planner.has_guess && has_choice && !resolved.has_search;
    let mut variants = vec![first];
    if resolved.has_search {
        (planner.avoids_search, planner.subqueries) = (true, resolved.subqueries);
        planner.planned.clear();
        let sorted = planner.block(&resolved.select);
        if !planner.needs_search {
            variants.insert(0, sorted);
        }
    } else if planner.has_passed_order {
        (planner.prefers_order, planner.subqueries) = (true, resolved.subqueries);
        planner.planned.clear();
        variants.push(planner.block(&resolved.select));
    }
    let is_one_lookup = resolved.tables.len() == 1
        && planner.subqueries.0.is_empty()
        && !planner.has_union
        && resolved.select.offset.is_none()
        && !resolved.has_locks;
    let runs_in_shard = !resolved.has_locks
        && !resolved.has_search
        && !resolved.has_effects
        && resolved.expressions.iter().all(can_travel);
    let sensitivity = planner.estimator.map(|it| it.take_sensitivity()).unwrap_or_default();
    let plan = RowPlan {
        runs_in_shard,
        first_owner: resolved.tables.first().and_then(|it| it.written_shards().first().copied()),
        variants,
        n_registers: planner.n_registers,
        constants: planner.constants,
        expressions: resolved.expressions,
        tables: resolved.tables,
        families: resolved.families,
        has_effects: resolved.has_effects,
        has_calls: resolved.has_calls,
        is_promising,
        is_one_lookup,
        wants_statistics,
        has_search: resolved.has_search,
    };
    (!plan.tables.is_empty() && !planner.has_failed).then_some((plan, sensitivity))
}

/// Returns how often the expressions name each register.
fn count_reads(mut pending: Vec<&ScalarExpr>) -> BTreeMap<usize, usize> {
    let mut counts = BTreeMap::new();
    while let Some(expr) = pending.pop() {
        match expr {
            ScalarExpr::Column { position, .. } => *counts.entry(*position).or_default() += 1,
            _ => pending.extend(children(expr)),
        }
    }
    counts
}

fn is_constant(expr: &ScalarExpr) -> bool {
    !matches!(expr, ScalarExpr::Column { .. })
        && !is_again(expr)
        && children(expr).into_iter().all(is_constant)
}

/// True if a shard can evaluate an expression whose constants the gateway has computed.
fn can_travel(expr: &ScalarExpr) -> bool {
    // `runs_in_shard` takes a repeated value for a constant, which `extract_constants` does not.
    runs_in_shard(expr) && !has_again(expr) && !is_volatile(expr)
}

/// True unless the outermost loop reads a whole table.
fn is_selective(block: &Block) -> bool {
    if let Outputs::Combined(combined) = &block.outputs
        && combined.other.as_ref().is_some_and(|it| !is_selective(it))
    {
        return false;
    }
    block.steps.first().is_none_or(|step| match &step.source {
        Source::Table(access) => access.extent != Extent::Whole,
        Source::Query { block, .. } => is_selective(block),
    })
}

#[derive(Default)]
struct Planner {
    subqueries: Subqueries,
    planned: BTreeMap<usize, Arc<Subquery>>,
    /// Registers that any expression reads, each with the number of its uses.
    read: BTreeMap<usize, usize>,
    n_registers: usize,
    constants: Vec<(usize, ScalarExpr)>,
    /// The results of `extract_calls`, each with its register.
    calls: Vec<(usize, ScalarExpr)>,
    /// True if an ordered scan under a LIMIT wins against any other access.
    prefers_order: bool,
    /// True if such a scan has lost against a condition that may turn out to be unselective.
    has_passed_order: bool,
    /// True if rows are sorted by distance without their vector index.
    avoids_search: bool,
    /// True if such a plan has turned out to be unpromising.
    needs_search: bool,
    /// True if a query vector depends on the searched table through other relations.
    has_failed: bool,
    /// See `Shape::is_guarded`.
    is_guarded: bool,
    has_lookup: bool,
    has_union: bool,
    /// True if a table is read in another way than by a unique key.
    has_guess: bool,
    estimator: Option<Estimator>,
}

/// A relation as the next step of a join.
struct Choice {
    relation: usize,
    /// `None` for a subquery.
    candidate: Option<Candidate>,
    rows: f64,
    estimate: Estimate,
}

/// A join whose order is being chosen.
struct Join<'a> {
    select: &'a Select,
    /// Positions of the relations that have no step yet.
    open: Vec<usize>,
    /// Terms of the filter that no step checks yet, with their numbers.
    terms: Vec<(usize, &'a ScalarExpr)>,
    /// The same for `Guards::late`.
    late: Vec<(usize, &'a ScalarExpr)>,
    /// Subqueries of FROM by position.
    blocks: BTreeMap<usize, Block>,
}

impl Join<'_> {
    fn new(select: &Select) -> Join<'_> {
        Join {
            select,
            open: (0..select.relations.len()).collect(),
            terms: select.filter.iter().enumerate().collect(),
            late: (select.filter.len()..).zip(&select.guards.late).collect(),
            blocks: BTreeMap::new(),
        }
    }

    fn is_open(&self, register: usize) -> bool {
        self.open.iter().any(|at| self.select.relations[*at].registers.contains(&register))
    }
}

impl Planner {
    fn block(&mut self, select: &Select) -> Block {
        self.add_tables(select);
        if let Some(select) = self.extremes_by_index(select) {
            return self.block(&select);
        }
        let mut join = Join::new(select);
        for (position, relation) in select.relations.iter().enumerate() {
            if let Rows::Query(nested) = &relation.rows {
                join.blocks.insert(position, self.block(&nested.select));
            }
        }
        let filter = self.take_ready(&mut join, &[]);
        let (mut steps, mut is_ordered) = (Vec::new(), select.relations.is_empty());
        if let Some(nearest) = select.nearest.as_ref().filter(|_| !self.avoids_search) {
            steps = self.search_steps(&mut join, nearest).unwrap_or_default();
            self.has_failed |= steps.is_empty();
        }
        while let Some(choice) = self.choose(&mut join) {
            is_ordered |= choice.candidate.as_ref().is_some_and(|it| it.is_ordered);
            steps.extend(self.step(&mut join, choice));
        }
        if let Some(nearest) = select.nearest.as_ref().filter(|_| self.avoids_search) {
            self.needs_search |= !search::is_reached_by_lookups(
                &steps,
                select.relations[nearest.relation].registers.start,
            );
        }
        let sort = if is_ordered { &[] } else { &select.order_by[..] };
        let sort = sort.iter().map(|(key, order)| (self.expr(key), *order)).collect();
        let (saved, mut outputs, locks) = self.outputs(select);
        let mut estimate = self.estimate_block(select, &steps, is_ordered);
        if let Some((operator, other)) = select.then.clone() {
            let other = other.map(|it| self.block(&it.select));
            if let Some(added) = other.as_ref().map(|it| it.estimate.result) {
                estimate.result.rows += added.rows;
                estimate.result.work += added.work;
                estimate.result.is_too_large |= added.is_too_large;
            }
            outputs = Outputs::Combined(Box::new(Combined { outputs, operator, other }));
        }
        Block {
            estimate,
            filter,
            steps,
            grouping: select.groups.as_ref().map(|keys| self.grouping(select, keys)),
            distinct: select.is_distinct.then(|| self.exprs(&select.outputs)),
            sort,
            limit: select.limit.as_ref().map(|limit| self.expr(limit)),
            offset: select.offset.as_ref().map(|offset| self.expr(offset)),
            n_tie_keys: select.n_tie_keys,
            locks,
            saved,
            outputs,
        }
    }

    /// Rewrites `min` and `max` as subqueries with `ORDER BY ... LIMIT 1`, if keys give that order.
    fn extremes_by_index(&mut self, select: &Select) -> Option<Select> {
        let is_one_group = select.groups.as_ref().is_some_and(Vec::is_empty);
        let is_one_table =
            matches!(select.relations[..], [Relation { rows: Rows::Table(_), outer_on: None, .. }]);
        (is_one_group && is_one_table && !select.aggregates.is_empty()).then_some(())?;
        let mut firsts = Vec::new();
        for aggregate in &select.aggregates {
            let descending = matches!(aggregate.function, Function::Greatest);
            (descending || matches!(aggregate.function, Function::Least)).then_some(())?;
            let value = aggregate.argument.clone()?;
            // The aggregate's expressions become conditions, which could see a hidden row.
            let is_plain = aggregate.filter.is_none() && matches!(value, ScalarExpr::Column { .. });
            (is_plain || !self.is_guarded).then_some(())?;
            let not_null = ScalarExpr::Not(Box::new(ScalarExpr::IsNull(Box::new(value.clone()))));
            let terms = select.filter.iter().chain(&aggregate.filter).cloned();
            let first = Select {
                relations: select.relations.clone(),
                filter: terms.chain([not_null]).collect(),
                guards: select.guards.clone(),
                order_by: vec![(value.clone(), KeyOrder { descending, nulls_first: false })],
                outputs: vec![value],
                limit: Some(one_row()),
                ..Select::default()
            };
            let candidate = self.choose(&mut Join::new(&first))?.candidate?;
            (candidate.is_ordered && candidate.extent != Extent::Whole).then_some(())?;
            firsts.push((aggregate.register, self.subqueries.nest(first)));
        }
        let firsts = firsts.into_iter().map(|(at, first)| (at, (SubqueryResult::Scalar, first)));
        self.subqueries.0.extend(firsts);
        Some(Select {
            filter: select.having.clone(),
            outputs: select.outputs.clone(),
            limit: select.limit.clone(),
            offset: select.offset.clone(),
            then: select.then.clone(),
            ..Select::default()
        })
    }

    /// Returns the ways to read the relations whose inputs are available.
    fn choices(&self, join: &Join<'_>) -> Vec<Choice> {
        let mut choices: Vec<Choice> = Vec::new();
        for position in &join.open {
            let relation = &join.select.relations[*position];
            let outer_on = relation.outer_on.iter().flatten().chain(&relation.late_on);
            let mut inputs: BTreeSet<usize> =
                outer_on.flat_map(|term| self.subqueries.inputs(term)).collect();
            if let Rows::Query(nested) = &relation.rows {
                inputs.extend(&nested.free);
            }
            if !inputs.iter().any(|it| join.is_open(*it) && !relation.registers.contains(it)) {
                self.add_choices(join, *position, &mut choices);
            }
        }
        choices
    }

    /// Returns the choice with the fewest estimated rows.
    fn choose(&mut self, join: &mut Join<'_>) -> Option<Choice> {
        if let Some(estimator) = self.estimator.as_ref().filter(|it| it.decides) {
            return self.choose_by_cost(estimator, join);
        }
        let mut choices = self.choices(join);
        let stops_early = |choice: &Choice| {
            join.select.limit.is_some()
                && !join.select.order_by.is_empty()
                && choice.candidate.as_ref().is_some_and(|it| it.is_ordered)
        };
        let has_ordered = choices.iter().any(stops_early);
        if has_ordered && self.prefers_order {
            choices.retain(stops_early);
        }
        let best = choices.into_iter().min_by(|a, b| a.rows.total_cmp(&b.rows))?;
        self.has_passed_order |= has_ordered && !stops_early(&best) && best.rows > 1.0;
        Some(best)
    }

    fn add_choices(&self, join: &Join<'_>, position: usize, choices: &mut Vec<Choice>) {
        let (select, relation) = (join.select, &join.select.relations[position]);
        let is_first = join.open.len() == select.relations.len();
        // The nullable side of a left join removes no rows, so it must not drive the join.
        let penalty = if is_first && relation.outer_on.is_some() { TABLE_ROWS } else { 1.0 };
        let Rows::Table(table) = &relation.rows else {
            let is_small = join.blocks.get(&position).is_some_and(is_selective);
            let rows = penalty * if is_small { SUBQUERY_ROWS } else { TABLE_ROWS };
            let estimate = self.estimate_query(join, position);
            choices.push(Choice { relation: position, candidate: None, rows, estimate });
            return;
        };
        let outer_on: Option<Vec<_>> =
            relation.outer_on.as_ref().map(|on| on.iter().enumerate().collect());
        let is_target = |expr: &ScalarExpr| {
            let columns = columns_of(expr);
            !columns.is_empty() && columns.iter().all(|it| relation.registers.contains(it))
        };
        let inputs = |expr: &ScalarExpr| self.subqueries.inputs(expr).into_iter();
        let is_value = |expr: &ScalarExpr| !inputs(expr).any(|it| join.is_open(it));
        let may_order =
            is_first && outer_on.is_none() && select.groups.is_none() && relation.family.is_none();
        let table = Table {
            table,
            registers: relation.registers.clone(),
            terms: outer_on.as_ref().unwrap_or(&join.terms),
            finder: Finder { is_target: &is_target, is_value: &is_value },
            order: may_order.then_some(&select.order_by[..]),
            is_limited: select.limit.is_some(),
        };
        let candidates = table.candidates();
        let estimates = self.estimate_table(join, position, &table, &candidates);
        for (candidate, estimate) in candidates.into_iter().zip(estimates) {
            // A lookup by the current row avoids a cross product.
            let is_joined = candidate.values().flat_map(inputs).any(|it| select.fills(it));
            let rows = penalty * candidate.rows * if is_joined { 0.5 } else { 1.0 };
            choices.push(Choice { relation: position, candidate: Some(candidate), rows, estimate });
        }
    }

    fn step(&mut self, join: &mut Join<'_>, choice: Choice) -> Option<Step> {
        let relation = &join.select.relations[choice.relation];
        let registers = relation.registers.clone();
        join.open.retain(|position| *position != choice.relation);
        // Each member of a family has a candidate of its own.
        let exact = choice.candidate.as_ref().filter(|_| relation.family.is_none());
        let answered = exact.map(Candidate::answered_terms).unwrap_or_default();
        let searched = exact.map(Candidate::searched_terms).unwrap_or_default();
        let source = match &relation.rows {
            Rows::Query(nested) => Source::Query {
                block: Box::new(join.blocks.remove(&choice.relation)?),
                is_correlated: !nested.free.is_empty(),
            },
            Rows::Table(table) => {
                let (candidate, first) = (choice.candidate?, registers.start);
                self.has_guess |= !candidate.is_unique();
                let read: BTreeSet<usize> =
                    self.read.range(registers.clone()).map(|it| *it.0).collect();
                let columns = read.iter().map(|register| register - first);
                let (extent, mut expr) = (candidate.extent, |it: &ScalarExpr| self.expr(it));
                let paths = candidate.into_paths(table, (first, &read), &mut expr);
                self.has_lookup |= extent != Extent::Whole;
                self.has_union |= paths.len() > 1;
                Source::Table(TableAccess {
                    table: table.clone(),
                    shards: table.written_shards(),
                    columns: columns.filter(|position| *position < table.columns.len()).collect(),
                    columns_after_search: self.columns_after_search(
                        join.select,
                        choice.relation,
                        &searched,
                    ),
                    needs_identity: read.contains(&(registers.end - 2)),
                    extent,
                    paths,
                    search: None,
                    members: self.members(join, relation).map(Box::new),
                })
            }
        };
        let (on, filter) = match &relation.outer_on {
            Some(terms) => {
                let open = terms.iter().enumerate().filter(|(at, _)| !answered.contains(at));
                let mut on = self.conditions(open, &searched);
                on.extend(self.exprs(&relation.late_on));
                (on, self.take_ready(join, &[]))
            }
            None => {
                join.terms.retain(|(number, _)| !answered.contains(number));
                (self.take_ready(join, &searched), Vec::new())
            }
        };
        let is_outer = relation.outer_on.is_some();
        Some(Step { registers, source, on, is_outer, filter, estimate: choice.estimate })
    }

    /// Returns the columns of a table that more than the `searched` terms read.
    fn columns_after_search(
        &self,
        select: &Select,
        relation: usize,
        searched: &[usize],
    ) -> Option<Vec<usize>> {
        searched.first()?;
        let relation = &select.relations[relation];
        let (terms, registers) =
            (relation.outer_on.as_ref().unwrap_or(&select.filter), &relation.registers);
        let saved = count_reads(searched.iter().map(|number| &terms[*number]).collect());
        let read = self.read.range(registers.start..registers.end - 2);
        let left = read.filter(|(register, n_uses)| saved.get(register) != Some(n_uses));
        Some(left.map(|(register, _)| register - registers.start).collect())
    }

    /// Removes and returns the terms that read no open relation.
    fn take_ready(&mut self, join: &mut Join<'_>, searched: &[usize]) -> Vec<Expr> {
        let waits = |(_, term): &(usize, &ScalarExpr)| {
            self.subqueries.inputs(term).into_iter().any(|it| join.is_open(it))
        };
        let (waiting, ready): (Vec<_>, Vec<_>) = join.terms.iter().copied().partition(waits);
        let is_hidden_later = join.select.guards.has_join && !join.open.is_empty();
        let (still_late, late): (Vec<_>, Vec<_>) =
            join.late.iter().copied().partition(|it| is_hidden_later || waits(it));
        (join.terms, join.late) = (waiting, still_late);
        let mut terms = self.conditions(ready.into_iter(), searched);
        terms.extend(late.into_iter().map(|it| self.expr(it.1)));
        terms
    }

    /// Returns the terms, those with subqueries and calls last.
    fn conditions<'e>(
        &mut self,
        terms: impl Iterator<Item = (usize, &'e ScalarExpr)>,
        searched: &[usize],
    ) -> Vec<Expr> {
        let expr =
            |(number, term)| Expr { is_searched: searched.contains(&number), ..self.expr(term) };
        let mut terms: Vec<Expr> = terms.map(expr).collect();
        terms.sort_by_key(|term| (term.calls_routine, !term.subqueries.is_empty()));
        terms
    }

    /// Returns the registers that `select` fills and `exprs` read.
    fn own_inputs<'e>(
        &self,
        select: &Select,
        exprs: impl Iterator<Item = &'e ScalarExpr>,
    ) -> Vec<usize> {
        let inputs: BTreeSet<usize> = exprs.flat_map(|expr| self.subqueries.inputs(expr)).collect();
        inputs.into_iter().filter(|register| select.fills(*register)).collect()
    }

    fn outputs(&mut self, select: &Select) -> (Vec<usize>, Outputs, Vec<Lock>) {
        let register = |expr: &ScalarExpr| match expr {
            ScalarExpr::Column { position, .. } if select.fills(*position) => Some(*position),
            _ => None,
        };
        let (mut saved, outputs) =
            match select.outputs.iter().map(register).collect::<Option<Vec<_>>>() {
                Some(registers) => (registers, Outputs::Saved(select.outputs.len())),
                None => {
                    let saved = self.own_inputs(select, select.outputs.iter());
                    (saved, Outputs::Computed(self.exprs(&select.outputs)))
                }
            };
        let mut locks = select.locks.clone();
        for lock in &mut locks {
            saved.extend([lock.key, lock.key + 1]);
            lock.key = saved.len() - 2;
        }
        (saved, outputs, locks)
    }

    fn grouping(&mut self, select: &Select, keys: &[ScalarExpr]) -> Grouping {
        let mut aggregates = Vec::new();
        for Aggregate { register, function, argument, filter, is_distinct } in &select.aggregates {
            let mut function = function.clone();
            if let Function::General(general) = &mut function {
                let keys = general.order.iter_mut().map(|it| &mut it.0);
                general.second.iter_mut().chain(keys).for_each(|it| self.extract_constants(it));
            }
            aggregates.push(Aggregate {
                register: *register,
                function,
                argument: argument.as_ref().map(|argument| self.expr(argument)),
                filter: filter.as_ref().map(|filter| self.expr(filter)),
                is_distinct: *is_distinct,
            });
        }
        let sort = select.order_by.iter().map(|(key, _)| key);
        let saved =
            self.own_inputs(select, select.outputs.iter().chain(&select.having).chain(sort));
        let having = self.conditions(select.having.iter().enumerate(), &[]);
        Grouping { keys: self.exprs(keys), aggregates, saved, having }
    }

    fn exprs(&mut self, exprs: &[ScalarExpr]) -> Vec<Expr> {
        exprs.iter().map(|expr| self.expr(expr)).collect()
    }

    fn expr(&mut self, scalar: &ScalarExpr) -> Expr {
        let mut scalar = scalar.clone();
        self.extract_calls(&mut scalar);
        self.expr_in_place(scalar)
    }

    /// Turns calls of users' functions without columns into subqueries, which run once and only if
    /// a row needs them. A call in a branch stays there.
    fn extract_calls(&mut self, expr: &mut ScalarExpr) {
        if !calls_routine(expr) {
            return;
        }
        if !is_constant(expr) {
            if !matches!(expr, ScalarExpr::Case { .. } | ScalarExpr::Coalesce { .. }) {
                children_mut(expr).into_iter().for_each(|child| self.extract_calls(child));
            }
            return;
        }
        let known = self.calls.iter().find(|it| it.1.is_same(expr)).map(|it| it.0);
        let register = known.unwrap_or_else(|| {
            let register = self.n_registers;
            self.n_registers += 1;
            self.calls.push((register, expr.clone()));
            register
        });
        if !self.planned.contains_key(&register) {
            let outputs = Outputs::Computed(vec![self.expr_in_place(expr.clone())]);
            let block = Block { outputs, ..self.block(&Select::default()) };
            let (result, is_correlated) = (SubqueryResult::Scalar, false);
            self.planned
                .insert(register, Arc::new(Subquery { register, result, block, is_correlated }));
        }
        *expr = ScalarExpr::Column { position: register, ty: expr.ty() };
    }

    fn expr_in_place(&mut self, mut scalar: ScalarExpr) -> Expr {
        let registers = columns_of(&scalar).into_iter();
        let subqueries = registers.filter_map(|register| self.subquery(register)).collect();
        self.extract_constants(&mut scalar);
        let (mut n_nodes, mut arrays, mut pending) = (0, Vec::new(), vec![&scalar]);
        let (has_call, mut skips_subqueries) = (self.subqueries.have_call(&scalar), false);
        while let Some(node) = pending.pop() {
            use ScalarExpr::{And, Case, Coalesce, Or};
            n_nodes += 1;
            skips_subqueries |= has_call
                && matches!(node, And(_) | Or(_) | Case { .. } | Coalesce { .. })
                && self.subqueries.have_call(node);
            if let ScalarExpr::Call { function, args, .. } = node
                && compared_with_any(function).is_some()
            {
                arrays.extend(args.last().cloned());
            }
            pending.extend(children(node));
        }
        let calls_routine = calls_routine(&scalar);
        Expr {
            scalar,
            subqueries,
            n_nodes,
            arrays,
            is_searched: false,
            calls_routine,
            skips_subqueries,
        }
    }

    fn subquery(&mut self, register: usize) -> Option<Arc<Subquery>> {
        if let Some(planned) = self.planned.get(&register) {
            return Some(planned.clone());
        }
        let (result, nested) = self.subqueries.0.get(&register)?.clone();
        let (block, is_correlated) = (self.block(&nested.select), !nested.free.is_empty());
        let planned = Arc::new(Subquery { register, result, block, is_correlated });
        Some(self.planned.entry(register).or_insert(planned).clone())
    }

    /// Moves computations without columns into registers. As in PostgreSQL, their errors then occur
    /// even if no row matches.
    fn extract_constants(&mut self, expr: &mut ScalarExpr) {
        if matches!(expr, ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. }) {
            return;
        }
        if !is_constant(expr) || is_volatile(expr) || calls_routine(expr) {
            children_mut(expr).into_iter().for_each(|child| self.extract_constants(child));
            return;
        }
        let register = ScalarExpr::Column { position: self.n_registers, ty: expr.ty() };
        self.constants.push((self.n_registers, std::mem::replace(expr, register)));
        self.n_registers += 1;
    }
}
