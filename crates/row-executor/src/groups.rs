//! GROUP BY and aggregates.

use cortex_kernels::scalar;
use cortex_shard_api::{
    Datum,
    client::Row,
    key::{KeyOrder, encode_datum},
};
use hashbrown::{HashMap, HashSet};

use crate::{
    Halt,
    block::copy_work,
    plan::{Aggregate, Block, Expr, Function, Grouping},
    run::Run,
    scan::Scan,
};

/// The groups of a block, in the order of their first rows.
pub(super) struct Groups<'p> {
    grouping: &'p Grouping,
    positions: HashMap<Vec<u8>, usize>,
    groups: Vec<Group>,
}

pub(super) struct Group {
    /// See `Grouping::saved`.
    saved: Row,
    states: Vec<State>,
}

/// The values of one aggregate so far.
#[derive(Clone, Default)]
struct State {
    value: Datum,
    count: i64,
    /// Used for DISTINCT.
    seen: HashSet<Vec<u8>>,
}

impl<'p> Groups<'p> {
    pub fn new(grouping: &'p Grouping) -> Groups<'p> {
        let mut groups = Groups { grouping, positions: HashMap::new(), groups: Vec::new() };
        if grouping.keys.is_empty() {
            groups.push(Row::new());
        }
        groups
    }

    fn push(&mut self, saved: Row) {
        let states = vec![State::default(); self.grouping.aggregates.len()];
        self.groups.push(Group { saved, states });
    }

    /// Answers a block whose only aggregate is `count(*)` without reading rows, if that is possible.
    pub async fn count_in_shards(
        &mut self,
        run: &mut Run<'_>,
        block: &Block,
    ) -> Result<bool, Halt> {
        let counts_rows = |it: &Aggregate<Expr>| it.argument.is_none() && it.filter.is_none();
        let is_count =
            self.grouping.keys.is_empty() && self.grouping.aggregates.iter().all(counts_rows);
        let Some((step, access)) = block.unfiltered_scan().filter(|_| is_count) else {
            return Ok(false);
        };
        let Some(n_rows) = Scan::count(run, access, step.registers.start).await? else {
            return Ok(false);
        };
        for state in &mut self.groups[0].states {
            state.count = i64::try_from(n_rows).map_err(|_| Halt::TooLarge)?;
        }
        Ok(true)
    }

    /// Adds the row in the registers to its group.
    pub async fn add(&mut self, run: &mut Run<'_>) -> Result<(), Halt> {
        let (grouping, mut position) = (self.grouping, 0);
        if !grouping.keys.is_empty() {
            let key = run.encode(&grouping.keys).await?;
            position = *self.positions.entry(key).or_insert(self.groups.len());
            if position == self.groups.len() {
                let saved = run.save(&grouping.saved);
                run.charge(1 + copy_work(&saved))?;
                self.push(saved);
            }
        }
        for (aggregate, state) in grouping.aggregates.iter().zip(&mut self.groups[position].states)
        {
            if aggregate.filter.is_none() || run.holds(aggregate.filter.as_slice()).await? {
                state.add(aggregate, run).await?;
            }
        }
        Ok(())
    }

    pub fn finish(self) -> Vec<Group> {
        self.groups
    }
}

impl Group {
    /// Puts the group's first row and its aggregates into the registers.
    pub fn load(self, run: &mut Run<'_>, grouping: &Grouping) -> Result<(), Halt> {
        run.restore(&grouping.saved, self.saved);
        for (aggregate, state) in grouping.aggregates.iter().zip(self.states) {
            let count = Datum::Int8(state.count);
            run.registers[aggregate.register] = match &aggregate.function {
                Function::Count => count,
                Function::Sum { divide: Some(divide), .. } => {
                    scalar::evaluate(divide, &[state.value, count], &[], &run.eval)?
                }
                Function::Sum { .. } | Function::Least | Function::Greatest => state.value,
            };
        }
        Ok(())
    }
}

impl State {
    async fn add(&mut self, aggregate: &Aggregate<Expr>, run: &mut Run<'_>) -> Result<(), Halt> {
        let Some(argument) = &aggregate.argument else {
            self.count += 1;
            return Ok(());
        };
        let (value, ty) = (run.value(argument).await?, argument.scalar.ty().ty);
        if matches!(value, Datum::Null) {
            return Ok(());
        }
        run.charge(1)?;
        if aggregate.is_distinct {
            let mut key = Vec::new();
            encode_datum(&mut key, &value, ty, KeyOrder::default());
            run.charge(copy_work(std::slice::from_ref(&value)))?;
            if !self.seen.insert(key) {
                return Ok(());
            }
        }
        self.count += 1;
        let known = std::mem::take(&mut self.value);
        self.value = match &aggregate.function {
            Function::Count => known,
            _ if self.count == 1 => value,
            Function::Sum { .. }
                if let (Datum::Int8(known), Datum::Int8(value)) = (&known, &value)
                    && let Some(sum) = known.checked_add(*value) =>
            {
                Datum::Int8(sum)
            }
            Function::Sum { add, .. } => scalar::evaluate(add, &[known, value], &[], &run.eval)?,
            Function::Least if scalar::compare(&value, &known, ty).is_lt() => value,
            Function::Greatest if scalar::compare(&value, &known, ty).is_gt() => value,
            Function::Least | Function::Greatest => known,
        };
        Ok(())
    }
}
