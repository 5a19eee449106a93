//! GROUP BY and aggregates.

use cortex_kernels::{aggregates, scalar};
use cortex_shard_api::{
    Datum, SqlType,
    client::Row,
    key::{KeyOrder, encode_datum},
};
use hashbrown::{HashMap, HashSet};

use crate::{
    Halt,
    block::copy_work,
    plan::{Aggregate, Block, Expr, Function, General, Grouping},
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
#[derive(Default)]
pub(super) struct State {
    value: Datum,
    count: i64,
    /// Used for DISTINCT.
    seen: HashSet<Vec<u8>>,
    /// The state of a `Function::General`, after its first row.
    general: Option<Box<dyn aggregates::State>>,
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
        let states = self.grouping.aggregates.iter().map(|_| State::default()).collect();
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

    /// Returns a row for each group: its key, its saved registers, and each value with its count.
    pub fn into_part(self) -> Vec<Row> {
        let mut keys = vec![Datum::Null; self.groups.len()];
        for (key, position) in self.positions {
            keys[position] = Datum::Bytea(key.into());
        }
        let rows = keys.into_iter().zip(self.groups).map(|(key, Group { saved, states })| {
            let states = states.into_iter().flat_map(State::into_part);
            std::iter::once(key).chain(saved).chain(states).collect()
        });
        rows.collect()
    }

    /// Adds the rows of `into_part`.
    pub fn merge(&mut self, run: &mut Run<'_>, rows: Vec<Row>) -> Result<(), Halt> {
        let grouping = self.grouping;
        for mut row in rows {
            run.charge(1 + grouping.aggregates.len() + copy_work(&row))?;
            let n_leading = row.len().checked_sub(2 * grouping.aggregates.len());
            let mut values = row.split_off(n_leading.ok_or(Halt::Invalid)?).into_iter();
            let mut position = 0;
            if let Some(Datum::Bytea(key)) = row.first() {
                position = *self.positions.entry(key.to_vec()).or_insert(self.groups.len());
                if position == self.groups.len() {
                    self.push(row.split_off(1));
                }
            }
            let group = self.groups.get_mut(position).ok_or(Halt::Invalid)?;
            for (aggregate, state) in grouping.aggregates.iter().zip(&mut group.states) {
                if let (Some(value), Some(Datum::Int8(count @ 1..))) =
                    (values.next(), values.next())
                {
                    state.combine(signature(aggregate), (value, count), run)?;
                }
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
        for (aggregate, mut state) in grouping.aggregates.iter().zip(self.states) {
            run.registers[aggregate.register] = state.finish(&aggregate.function, run)?;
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
        if let Function::General(general) = &aggregate.function {
            return self.add_row(general, &general.arguments(value, run)?, run);
        }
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
        self.combine(signature(aggregate), (value, 1), run)
    }

    /// Adds a value that stands for `count` rows.
    pub fn combine(
        &mut self,
        (function, ty): Signature<'_>,
        (value, count): (Datum, i64),
        run: &Run<'_>,
    ) -> Result<(), Halt> {
        self.count += count;
        let Some(ty) = ty else { return Ok(()) };
        let known = std::mem::take(&mut self.value);
        self.value = match function {
            Function::Count => known,
            Function::General(general) => {
                let Datum::Bytea(saved) = value else { return Err(Halt::Invalid) };
                return Ok(self.state_of(general)?.merge(&mut &saved[..])?);
            }
            _ if self.count == count => value,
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

    fn state_of(&mut self, general: &General) -> Result<&mut Box<dyn aggregates::State>, Halt> {
        let state = self.general.take().or_else(|| general.spec.state());
        Ok(self.general.insert(state.ok_or(Halt::Invalid)?))
    }

    pub fn add_row(
        &mut self,
        general: &General,
        row: &[Datum],
        run: &mut Run<'_>,
    ) -> Result<(), Halt> {
        self.count += 1;
        run.charge(2 + copy_work(row))?;
        Ok(self.state_of(general)?.update(row)?)
    }

    /// Returns the arguments of `combine`.
    fn into_part(self) -> [Datum; 2] {
        let value = self.general.map_or(self.value, |state| {
            let mut saved = Vec::new();
            state.save(&mut saved);
            Datum::Bytea(saved.into())
        });
        [value, Datum::Int8(self.count)]
    }

    /// Returns the result so far.
    pub fn finish(&mut self, function: &Function, run: &Run<'_>) -> Result<Datum, Halt> {
        let (value, count) = (self.value.clone(), Datum::Int8(self.count));
        Ok(match function {
            Function::Count => count,
            Function::Sum { divide: Some(divide), .. } => {
                scalar::evaluate(divide, &[value, count], &[], &run.eval)?
            }
            Function::Sum { .. } | Function::Least | Function::Greatest => value,
            Function::General(general) => self.state_of(general)?.finish()?,
        })
    }
}

impl General {
    /// Returns the arguments of the current row, followed by its sort key.
    fn arguments(&self, first: Datum, run: &Run<'_>) -> Result<Row, Halt> {
        let (mut key, mut row) = (Vec::new(), vec![first]);
        row.extend(self.second.as_ref().map(|it| run.evaluate(it)).transpose()?);
        for (expr, order) in &self.order {
            encode_datum(&mut key, &run.evaluate(expr)?, expr.ty().ty, *order);
        }
        row.push(Datum::Bytea(key.into()));
        Ok(row)
    }
}

/// A function, and the type of its argument if it has one.
type Signature<'a> = (&'a Function, Option<SqlType>);

fn signature(aggregate: &Aggregate<Expr>) -> Signature<'_> {
    (&aggregate.function, aggregate.argument.as_ref().map(|it| it.scalar.ty().ty))
}
