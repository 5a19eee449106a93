//! Plans the step that reads a vector index.

use cortex_row_executor::plan::Search;
use cortex_shard_api::{ScalarExpr, key::storage_prefix};

use super::{Join, Planner, can_travel};
use crate::rows::{
    Estimate, Extent, Source, Step, TableAccess,
    guards::after,
    nearest::{Nearest, over_row},
    resolve::{Relation, Rows, Select},
};

impl Planner {
    /// Returns the steps that compute the query vector, and then the search.
    pub(super) fn search_steps(
        &mut self,
        join: &mut Join<'_>,
        nearest: &Nearest,
    ) -> Option<Vec<Step>> {
        let (inputs, mut steps) = (self.subqueries.inputs(&nearest.vector), Vec::new());
        while inputs.iter().any(|it| join.is_open(*it)) {
            let others =
                self.choices(join).into_iter().filter(|it| it.relation != nearest.relation);
            let choice = others.min_by(|a, b| a.rows.total_cmp(&b.rows))?;
            steps.extend(self.step(join, choice));
        }
        let relation = &join.select.relations[nearest.relation];
        let (Rows::Table(table), registers) = (&relation.rows, relation.registers.clone()) else {
            return None;
        };
        join.open.retain(|it| *it != nearest.relation);
        let (mut filter, parameters, may_reject) = self.search_filter(join, nearest);
        let key = registers.end - 2;
        // The last column of a family is `tableoid`, which its rows do not contain.
        let stored = registers.start..key - usize::from(relation.family.is_some());
        let members = relation.family.iter().filter(|_| self.read.contains_key(&stored.end));
        let table_oids = members.flat_map(|it| it.members()).map(|it| &it.descriptor);
        let table_oids =
            table_oids.map(|it| (storage_prefix(it.storage).to_vec(), it.oid)).collect();
        let search = Search {
            index: nearest.index,
            vector: self.expr(&nearest.vector),
            filter: if filter.len() > 1 { Some(ScalarExpr::And(filter)) } else { filter.pop() },
            parameters: self.exprs(&parameters),
            distance_max: nearest.radius.as_ref().map(|it| self.expr(&it.1)),
            may_reject,
            table_oids,
        };
        let source = Source::Table(TableAccess {
            table: table.clone(),
            shards: table.written_shards(),
            columns: self.read.range(stored).map(|it| it.0 - registers.start).collect(),
            columns_after_search: None,
            needs_identity: self.read.contains_key(&key),
            extent: Extent::Narrow,
            paths: Vec::new(),
            search: Some(search.into()),
            members: None,
        });
        self.has_lookup = true;
        let (on, estimate) = (
            self.take_ready(join, &[]),
            Estimate { rows: super::SUBQUERY_ROWS, ..Estimate::default() },
        );
        steps.push(Step { registers, source, on, is_outer: false, filter: Vec::new(), estimate });
        Some(steps)
    }

    /// Returns `Search::filter` as terms, `Search::parameters` and `Search::may_reject`.
    fn search_filter(
        &self,
        join: &Join<'_>,
        nearest: &Nearest,
    ) -> (Vec<ScalarExpr>, Vec<ScalarExpr>, bool) {
        let Select { relations, filter: all, guards, .. } = join.select;
        let (mut filter, mut late, mut parameters) = (Vec::new(), Vec::new(), Vec::new());
        // True while the shards know all conditions that may hide a row of the table.
        let (mut knows_hidden, mut may_reject) = (!guards.has_join, false);
        for (number, term) in join.terms.iter().chain(&join.late) {
            let is_radius = nearest.radius.as_ref().is_some_and(|it| it.0 == *number);
            let is_ready = !self.subqueries.inputs(term).into_iter().any(|it| join.is_open(it));
            let is_late = *number >= all.len();
            let may_send = is_ready && !is_radius && (knows_hidden || !is_late);
            let relation = &relations[nearest.relation];
            match may_send.then(|| self.sent_term(term, relation, &mut parameters)).flatten() {
                Some(term) if is_late => late.push(term),
                Some(term) => filter.push(term),
                None => {
                    may_reject |= !is_radius;
                    knows_hidden &= !is_ready || *number >= all.len() + guards.n_hiding;
                }
            }
        }
        filter.extend(after(&filter, late));
        (filter, parameters, may_reject)
    }

    /// Returns a term over the row of a table and `parameters`, if a shard can evaluate it.
    pub(super) fn sent_term(
        &self,
        term: &ScalarExpr,
        relation: &Relation,
        parameters: &mut Vec<ScalarExpr>,
    ) -> Option<ScalarExpr> {
        let (mut term, n_before) = (can_travel(term).then(|| term.clone())?, parameters.len());
        let sent = over_row(&mut term, (&relation.registers, &self.subqueries), parameters);
        if sent.is_none() {
            parameters.truncate(n_before);
        }
        sent.map(|()| term)
    }
}

/// True if selective conditions on other tables lead to the rows of the searched one. Sorting these
/// rows is then probably faster than reading the index until enough of them turn up.
pub(super) fn is_reached_by_lookups(steps: &[Step], first_register: usize) -> bool {
    let is_narrow = |step: &Step| match &step.source {
        Source::Table(access) => access.extent == Extent::Narrow,
        Source::Query { block, .. } => block.steps.is_empty(),
    };
    steps
        .iter()
        .take_while(|it| is_narrow(it))
        .skip(1)
        .any(|it| it.registers.start == first_register)
}
