//! Chooses the join order by estimated effort, and decides whether the row executor should run.
//!
//! The first relation matters most, because all other loops run for each of its rows. So the
//! planner completes the join greedily for a few first relations, and compares the totals.

use cortex_shard_api::ScalarExpr;

use super::{Choice, Join, Planner};
use crate::rows::{
    Block, BlockEstimate, Estimate, Extent, Grouping, Source, Step,
    access::{Candidate, Table},
    conditions::Finder,
    estimate::Estimator,
    resolve::{Relation, Rows, Select},
};

/// Relations that are tried as the first one of a join.
const STARTS_MAX: usize = 4;

/// Rows that an attempt can read within its work limit.
const FEASIBLE_WORK: f64 = 8_000.0;

/// A plan is not even tried above this effort. The margin allows for errors of the estimate.
const HOPELESS_WORK: f64 = 32_768.0;

/// A scan that a LIMIT ends counts this many times, because matching rows may lie at its end.
const LIMITED_RISK: f64 = 2.0;

/// Effort of sorting or grouping a row, relative to reading it.
const SORTED_ROW_WORK: f64 = 0.1;

/// The join of no relations.
const ONE_ROW: Estimate =
    Estimate { rows: 1.0, work: 0.0, setup: 0.0, width: 0.0, is_too_large: false };

/// Returns the rows that a block needs from its loops, if a LIMIT can end them.
fn n_wanted(estimator: &Estimator, select: &Select, is_ordered: bool) -> Option<f64> {
    (select.groups.is_none() && (is_ordered || select.order_by.is_empty())).then_some(())?;
    let offset = estimator.count(select.offset.as_ref()).unwrap_or(0.0);
    Some(estimator.count(select.limit.as_ref())? + offset)
}

impl Planner {
    /// Makes the statistics of a block's tables known to the estimator.
    pub(super) fn add_tables(&self, select: &Select) {
        for relation in &select.relations {
            if let (Some(estimator), Rows::Table(table)) = (&self.estimator, &relation.rows) {
                estimator.add_table(&relation.registers, table);
            }
        }
    }

    /// Returns the terms that can be checked once a relation is read, and not before.
    fn own_terms<'t>(&self, join: &Join<'t>, relation: &'t Relation) -> Vec<&'t ScalarExpr> {
        let is_own = |term: &&ScalarExpr| {
            let inputs = self.subqueries.inputs(term);
            let mut open = inputs.iter().filter(|it| join.is_open(**it)).peekable();
            open.peek().is_some() && open.all(|it| relation.registers.contains(it))
        };
        match &relation.outer_on {
            Some(terms) => terms.iter().collect(),
            None => join.terms.iter().map(|(_, term)| *term).filter(is_own).collect(),
        }
    }

    /// Returns an estimate for each candidate; zeros without an estimator.
    pub(super) fn estimate_table(
        &self,
        join: &Join<'_>,
        position: usize,
        table: &Table<'_>,
        candidates: &[Candidate],
    ) -> Vec<Estimate> {
        let Some(estimator) = &self.estimator else {
            return vec![Estimate::default(); candidates.len()];
        };
        let relation = &join.select.relations[position];
        let (terms, n_rows) = (self.own_terms(join, relation), estimator.table_rows(table.table));
        let share = estimator.terms_share(&table.finder, &terms, n_rows);
        let read = table.table.columns.iter().zip(relation.registers.clone());
        let read = read.filter(|(_, register)| self.read.contains_key(register));
        let read = read.map(|(column, position)| ScalarExpr::Column { position, ty: column.ty });
        let width = read.map(|column| estimator.width(&column)).sum();
        let estimates = candidates.iter().map(|it| table.estimate(estimator, it, share));
        let estimates: Vec<Estimate> = estimates.collect();
        // A unique key limits the result, whichever way the table is read.
        let rows = estimates.iter().map(|it| it.rows).fold(f64::MAX, f64::min);
        let rows = rows.max(least_rows(join, relation));
        estimates.into_iter().map(|it| Estimate { rows, width, ..it }).collect()
    }

    /// Returns the estimate for a subquery in FROM.
    pub(super) fn estimate_query(&self, join: &Join<'_>, position: usize) -> Estimate {
        let relation = &join.select.relations[position];
        let (Some(estimator), Some(block), Rows::Query(nested)) =
            (&self.estimator, join.blocks.get(&position), &relation.rows)
        else {
            return Estimate::default();
        };
        let is_own = |register: &usize| relation.registers.contains(register);
        let inputs = |expr: &ScalarExpr| self.subqueries.inputs(expr);
        let finder = Finder {
            is_target: &|expr| inputs(expr).first().is_some() && inputs(expr).iter().all(is_own),
            is_value: &|expr| !inputs(expr).iter().any(is_own),
        };
        let all = block.estimate.result;
        let share = estimator.terms_share(&finder, &self.own_terms(join, relation), all.rows);
        let rows = (all.rows * share).max(least_rows(join, relation));
        match nested.free.is_empty() {
            true => Estimate { rows, setup: all.work, work: all.rows * SORTED_ROW_WORK, ..all },
            false => Estimate { rows, ..all },
        }
    }

    /// Returns the next step of a join.
    pub(super) fn choose_by_cost(
        &self,
        estimator: &Estimator,
        join: &mut Join<'_>,
    ) -> Option<Choice> {
        let select = join.select;
        if join.open.len() < select.relations.len() {
            return self.cheapest_inner(join);
        }
        let total = |choice: &Choice, inner: Estimate| {
            let all = choice.estimate.then(inner);
            let is_ordered = choice.candidate.as_ref().is_some_and(|it| it.is_ordered);
            let is_limited = choice.extent() == Some(Extent::Limited);
            let work = all.work_for(n_wanted(estimator, select, is_ordered));
            let work = work * if is_limited { LIMITED_RISK } else { 1.0 };
            let sort = if is_ordered { 0.0 } else { all.rows * SORTED_ROW_WORK };
            // The nullable side of a left join removes no rows, so it must not drive the join.
            let is_outer = select.relations[choice.relation].outer_on.is_some();
            Rank([is_outer, all.is_too_large], work + sort)
        };
        let mut choices = self.useful_choices(join);
        choices.sort_by(|a, b| total(a, ONE_ROW).order(&total(b, ONE_ROW)));
        let mut starts: Vec<(usize, Estimate)> = Vec::new();
        let mut best: Option<(Rank, Choice)> = None;
        for choice in choices {
            let inner = match starts.iter().find(|(start, _)| *start == choice.relation) {
                Some((_, inner)) => *inner,
                None if starts.len() == STARTS_MAX => continue,
                None => {
                    let inner = self.complete(join, choice.relation);
                    starts.push((choice.relation, inner));
                    inner
                }
            };
            let rank = total(&choice, inner);
            if best.as_ref().is_none_or(|(best, _)| rank.order(best).is_lt()) {
                best = Some((rank, choice));
            }
        }
        best.map(|(_, choice)| choice)
    }

    /// Returns the choices without the full scans of tables that have a key for the conditions. A
    /// table may have outgrown its statistics, and a full scan would then fail.
    fn useful_choices(&self, join: &Join<'_>) -> Vec<Choice> {
        let mut choices = self.choices(join);
        let is_whole = |choice: &Choice| choice.extent() == Some(Extent::Whole);
        let keyed = choices.iter().filter(|it| !is_whole(it)).map(|it| it.relation);
        let keyed: Vec<usize> = keyed.collect();
        choices.retain(|it| !is_whole(it) || !keyed.contains(&it.relation));
        choices
    }

    /// Returns the estimate of the inner loops for each row of the first relation.
    fn complete(&self, join: &mut Join<'_>, first: usize) -> Estimate {
        let (open, mut inner) = (join.open.clone(), ONE_ROW);
        join.open.retain(|position| *position != first);
        while let Some(choice) = self.cheapest_inner(join) {
            join.open.retain(|position| *position != choice.relation);
            inner = inner.then(choice.estimate);
        }
        join.open = open;
        inner
    }

    fn cheapest_inner(&self, join: &Join<'_>) -> Option<Choice> {
        let is_joined = |relation: &Relation| {
            let terms = self.own_terms(join, relation);
            let mut inputs = terms.iter().flat_map(|term| self.subqueries.inputs(term));
            inputs.any(|it| join.select.fills(it) && !relation.registers.contains(&it))
        };
        let rank = |choice: &Choice| {
            let Estimate { rows, work, is_too_large, .. } = choice.estimate;
            let multiplies = rows > 1.0 && !is_joined(&join.select.relations[choice.relation]);
            Rank([is_too_large, multiplies], work + rows)
        };
        let ranked = self.useful_choices(join).into_iter().map(|it| (rank(&it), it));
        ranked.min_by(|a, b| a.0.order(&b.0)).map(|(_, choice)| choice)
    }

    pub(super) fn estimate_block(
        &self,
        select: &Select,
        steps: &[Step],
        is_ordered: bool,
    ) -> BlockEstimate {
        let Some(estimator) = &self.estimator else { return BlockEstimate::default() };
        let all = steps.iter().fold(ONE_ROW, |outer, step| outer.then(step.estimate));
        let groups = select.groups.as_ref().map_or(all.rows, |it| estimator.groups(it, all.rows));
        let distinct =
            if select.is_distinct { estimator.groups(&select.outputs, groups) } else { groups };
        let offset = estimator.count(select.offset.as_ref()).unwrap_or(0.0);
        let limit = estimator.count(select.limit.as_ref()).unwrap_or(f64::MAX);
        let result = Estimate {
            rows: (distinct - offset).clamp(0.0, limit),
            work: all.work_for(n_wanted(estimator, select, is_ordered)),
            setup: 0.0,
            width: select.outputs.iter().map(|it| estimator.width(it)).sum(),
            is_too_large: all.is_too_large,
        };
        let stops_early = select.limit.is_some() && (is_ordered || select.order_by.is_empty());
        BlockEstimate { groups, distinct, result, stops_early }
    }

    /// Returns whether the row executor should try a statement; `None` if the estimates leave it
    /// open. A needless attempt costs little, so only a reliable estimate rules it out.
    pub(super) fn is_promising_by_cost(&self, block: &Block) -> Option<bool> {
        let Estimate { work, is_too_large, .. } = block.estimate.result;
        // Shards count keys much faster than they return rows.
        let only_counts = |it: &Grouping| {
            it.keys.is_empty() && it.aggregates.iter().all(|it| it.argument.is_none())
        };
        let may_count =
            block.grouping.as_ref().is_some_and(only_counts) && block.unfiltered_scan().is_some();
        let is_reliable =
            !(self.estimator.as_ref()?.has_assumed.get() || may_count || stops_early(block));
        if is_too_large || is_reliable && work > HOPELESS_WORK {
            return Some(false);
        }
        (self.has_lookup && work <= FEASIBLE_WORK).then_some(true)
    }
}

fn stops_early(block: &Block) -> bool {
    let inside =
        |step: &Step| matches!(&step.source, Source::Query { block, .. } if stops_early(block));
    block.estimate.stops_early || block.steps.iter().any(inside)
}

/// Returns the rows that a step yields at least. A left join keeps every row, and a first step is
/// assumed to find one, or else the order of all other steps would not count.
fn least_rows(join: &Join<'_>, relation: &Relation) -> f64 {
    let is_first = join.open.len() == join.select.relations.len();
    if is_first || relation.outer_on.is_some() { 1.0 } else { 0.0 }
}

impl Choice {
    fn extent(&self) -> Option<Extent> {
        self.candidate.as_ref().map(|it| it.extent)
    }
}

/// Drawbacks, the worst one first, and then an effort.
struct Rank([bool; 2], f64);

impl Rank {
    fn order(&self, other: &Rank) -> std::cmp::Ordering {
        self.0.cmp(&other.0).then(self.1.total_cmp(&other.1))
    }
}
