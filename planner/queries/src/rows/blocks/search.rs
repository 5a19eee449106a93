//! Plans the step that reads a vector index.

use cortex_row_executor::plan::Search;
use cortex_shard_api::{ScalarExpr, key::storage_prefix};

use super::{Join, Planner, can_travel};
use crate::rows::{
    Estimate, Extent, Source, Step, TableAccess,
    nearest::{Nearest, over_row},
    resolve::Rows,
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
        let (mut filter, mut parameters, mut may_reject) = (Vec::new(), Vec::new(), false);
        for (_, term) in join
            .terms
            .iter()
            .filter(|it| nearest.radius.as_ref().is_none_or(|radius| radius.0 != it.0))
        {
            let (mut term, n_before) = ((*term).clone(), parameters.len());
            let is_sent = !self.subqueries.inputs(&term).into_iter().any(|it| join.is_open(it))
                && can_travel(&term)
                && over_row(&mut term, (&registers, &self.subqueries), &mut parameters).is_some();
            if is_sent {
                filter.push(term);
            } else {
                parameters.truncate(n_before);
                may_reject = true;
            }
        }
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
}

/// True if selective conditions on other tables lead to the rows of the searched one. Sorting these
/// rows is then probably faster than reading the index until enough of them turn up.
pub(super) fn is_reached_by_lookups(steps: &[Step], first_register: usize) -> bool {
    let is_narrow =
        |step: &Step| matches!(&step.source, Source::Table(it) if it.extent == Extent::Narrow);
    steps
        .iter()
        .take_while(|it| is_narrow(it))
        .skip(1)
        .any(|it| it.registers.start == first_register)
}
