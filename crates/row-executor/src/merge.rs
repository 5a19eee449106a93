//! Runs a block on several shards at once, and merges their sorted rows or their groups.
//!
//! Each shard reads its own rows of the first step. Without groups, it returns the first
//! `LIMIT + OFFSET` result rows, each followed by its position in the order. With groups, it returns
//! their states, and the gateway runs the rest of the block.

use cortex_shard_api::{Datum, client::Row};

use crate::{
    Halt,
    plan::{Block, Direction, Expr, Extent, Function, Outputs, Source},
    run::Run,
};

/// The share of a block's work that `Run::select` does.
pub(crate) enum Stage {
    Whole,
    /// Like `Whole`. A vector search finds so many spare rows, to replace those that are locked.
    WithSpares(usize),
    Part,
    /// The work after the grouping, on the groups of all parts.
    Merge(Vec<Row>),
}

impl Block {
    /// True if `Run::part` and `Run::merge` can run the block, and save requests.
    #[doc(hidden)]
    pub fn is_mergeable(&self) -> bool {
        let Some(first) = self.steps.first().filter(|it| !it.is_outer) else { return false };
        let Source::Table(access) = &first.source else { return false };
        let is_plain = |expr: &Expr| expr.subqueries.is_empty();
        let has_plain_outputs = match &self.outputs {
            Outputs::Saved(_) => true,
            Outputs::Computed(outputs) => outputs.iter().all(is_plain),
            Outputs::Combined(_) => return false,
        };
        // The gateway must read no rows, because it has not the snapshots of the parts.
        let fits = match &self.grouping {
            Some(grouping) => {
                let sort = self.sort.iter().map(|it| &it.0);
                let mut later = grouping.having.iter().chain(sort);
                let mut aggregates = grouping.aggregates.iter();
                has_plain_outputs
                    && later.all(is_plain)
                    && self.direction().is_none()
                    && aggregates
                        .all(|it| !it.is_distinct || matches!(it.function, Function::General(_)))
            }
            // A plain scan is merged page by page, which reads fewer rows.
            None => {
                self.distinct.is_none()
                    && !(self.unfiltered_scan().is_some()
                        && self.sort.is_empty()
                        && has_plain_outputs)
                    && (self.direction().is_none() || access.extent != Extent::Whole)
            }
        };
        fits && self.limit.iter().chain(&self.offset).all(is_plain)
    }

    /// Returns the direction in which the first step orders the rows.
    fn direction(&self) -> Option<Direction> {
        let Source::Table(access) = &self.steps.first()?.source else { return None };
        access.paths.first()?.direction
    }
}

impl Run<'_> {
    /// Returns one shard's input for `merge`.
    #[doc(hidden)]
    pub async fn part(&mut self, block: &Block) -> Result<Vec<Row>, Halt> {
        self.ordering_step = block.direction().map(|_| block.steps[0].registers.start);
        let mut rows = self.select(block, Stage::Part).await?;
        if block.grouping.is_none() {
            let positions = Vec::from_iter(rows.iter_mut().filter_map(Vec::pop));
            rows = self.project(block, rows).await?;
            rows.iter_mut().zip(positions).for_each(|(row, position)| row.push(position));
        }
        Ok(rows)
    }

    /// Returns the block's rows from those of its parts.
    #[doc(hidden)]
    pub async fn merge(&mut self, block: &Block, mut rows: Vec<Row>) -> Result<Vec<Row>, Halt> {
        if block.grouping.is_some() {
            let rows = self.select(block, Stage::Merge(rows)).await?;
            return self.project(block, rows).await;
        }
        fn position(row: &Row) -> &[u8] {
            if let Some(Datum::Bytea(position)) = row.last() { position } else { &[] }
        }
        match block.direction().filter(|_| block.sort.is_empty()) {
            Some(Direction::Backward) => rows.sort_by(|a, b| position(b).cmp(position(a))),
            Some(Direction::Forward) | None => rows.sort_by(|a, b| position(a).cmp(position(b))),
        }
        let offset = self.count(block.offset.as_ref()).await?.unwrap_or(0);
        let limit = self.count(block.limit.as_ref()).await?.unwrap_or(usize::MAX);
        let mut rows = Vec::from_iter(rows.into_iter().skip(offset).take(limit));
        rows.iter_mut().for_each(|row| drop(row.pop()));
        Ok(rows)
    }
}
