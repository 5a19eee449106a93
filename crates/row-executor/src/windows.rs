//! Window functions over the finished rows of a block.

use std::ops::Range;

use cortex_shard_api::{
    Datum,
    client::Row,
    key::{KeyOrder, encode_datum},
};
use serde::{Deserialize, Serialize};

use crate::{
    Halt,
    block::copy_work,
    groups::State,
    operators::{Column, key_of},
    plan::Function,
    run::Run,
};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Window {
    pub function: WindowFunction,
    pub args: Vec<Column>,
    /// An aggregate skips the rows in which this column is not true.
    pub filter: Option<usize>,
    pub partition: Vec<Column>,
    pub order: Vec<(Column, KeyOrder)>,
    /// The first and the last row of the frame.
    pub frame: [Edge; 2],
    pub excludes_row: bool,
    /// True if the frame lacks the other rows with the same sort key.
    pub excludes_ties: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WindowFunction {
    RowNumber,
    Rank,
    DenseRank,
    PercentRank,
    CumeDist,
    Ntile,
    Lag,
    Lead,
    FirstValue,
    LastValue,
    NthValue,
    Aggregate(Function),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Edge {
    Partition,
    /// So many groups of equal sort keys after the current one.
    Groups(i64),
    /// The rows whose sort key, in the column `key`, reaches the current row's `bound`.
    Range {
        key: Column,
        bound: Column,
    },
    /// So many rows after the current one.
    Rows(i64),
}

/// The place of a row in its partition.
struct Place {
    at: usize,
    peers: Range<usize>,
    /// The number of groups of peers before it.
    group: usize,
    frame: Range<usize>,
}

/// An aggregate over some rows of a partition. A frame that only grows reuses it.
#[derive(Default)]
struct Running {
    rows: Range<usize>,
    state: State,
}

/// DataFusion handles any other count.
fn positive(count: Option<Datum>) -> Result<usize, Halt> {
    match count {
        Some(Datum::Int4(count @ 1..)) => Ok(count as usize),
        _ => Err(Halt::Invalid),
    }
}

impl Window {
    /// Sorts the rows by partition and order, and appends the function's value to each.
    pub(crate) fn append(&self, rows: Vec<Row>, run: &mut Run<'_>) -> Result<Vec<Row>, Halt> {
        run.charge_rows(&rows)?;
        let keyed = rows.into_iter().map(|row| {
            let mut key = Vec::new();
            for ((at, ty), order) in &self.order {
                encode_datum(&mut key, &row[*at], *ty, *order);
            }
            ((key_of(&row, &self.partition), key), row)
        });
        let mut keyed = Vec::from_iter(keyed);
        keyed.sort_by(|left, right| left.0.cmp(&right.0));
        let (keys, mut rows): (Vec<_>, Vec<_>) = keyed.into_iter().unzip();
        let mut values = Vec::with_capacity(rows.len());
        for keys in keys.chunk_by(|left, right| left.0 == right.0) {
            let (partition, mut running) =
                (&rows[values.len()..][..keys.len()], Running::default());
            let mut starts = vec![0];
            for peers in keys.chunk_by(|left, right| left.1 == right.1) {
                starts.push(starts[starts.len() - 1] + peers.len());
            }
            let mut edges = [0, 0];
            for (group, peers) in starts.windows(2).map(|it| it[0]..it[1]).enumerate() {
                for at in peers.clone() {
                    // As in PostgreSQL, no edge moves back, although months and days vary in length.
                    edges = [0, 1]
                        .map(|end| edges[end].max(self.edge(end, partition, &starts, (at, group))));
                    let frame = edges[0]..edges[1].max(edges[0]);
                    let place = Place { at, peers: peers.clone(), group, frame };
                    let value = self.value(partition, &place, &mut running, run)?;
                    run.charge(copy_work(std::slice::from_ref(&value)))?;
                    values.push(value);
                }
            }
        }
        rows.iter_mut().zip(values).for_each(|(row, value)| row.push(value));
        Ok(rows)
    }

    fn value(
        &self,
        partition: &[Row],
        place: &Place,
        running: &mut Running,
        run: &mut Run<'_>,
    ) -> Result<Datum, Halt> {
        let arg = |row: &Row, at: usize| self.args.get(at).map(|it| row[it.0].clone());
        let value_of = |row: Option<&Row>| row.and_then(|it| arg(it, 0)).unwrap_or_default();
        let number = |at: usize| Datum::Int8(at as i64 + 1);
        let (own, frame) = (&partition[place.at], place.frame.clone());
        let has_gaps = self.excludes_row || self.excludes_ties;
        run.charge(if has_gaps { frame.len() } else { 0 })?;
        let is_excluded = |at: &usize| match *at == place.at {
            true => self.excludes_row,
            false => self.excludes_ties && place.peers.contains(at),
        };
        let rows_in =
            |range: Range<usize>| range.filter(|at| !is_excluded(at)).map(|at| &partition[at]);
        Ok(match &self.function {
            WindowFunction::RowNumber => number(place.at),
            WindowFunction::Rank => number(place.peers.start),
            WindowFunction::DenseRank => number(place.group),
            WindowFunction::PercentRank => {
                Datum::Float8(place.peers.start as f64 / (partition.len() - 1).max(1) as f64)
            }
            WindowFunction::CumeDist => {
                Datum::Float8(place.peers.end as f64 / partition.len() as f64)
            }
            WindowFunction::Ntile => {
                let n_tiles = positive(arg(&partition[0], 0))?;
                // The first tiles have one more row.
                let (size, n_larger) = (partition.len() / n_tiles, partition.len() % n_tiles);
                let tile = match place.at < n_larger * (size + 1) {
                    true => place.at / (size + 1),
                    false => (place.at - n_larger) / size,
                };
                Datum::Int4(tile as i32 + 1)
            }
            WindowFunction::NthValue => {
                let n_before = positive(arg(own, 1))? - 1;
                value_of(if has_gaps {
                    rows_in(frame).nth(n_before)
                } else {
                    partition[frame].get(n_before)
                })
            }
            WindowFunction::Lag | WindowFunction::Lead => {
                let distance = match arg(own, 1) {
                    None => 1,
                    Some(Datum::Int4(distance)) => distance as isize,
                    Some(Datum::Null) => return Ok(Datum::Null),
                    Some(_) => return Err(Halt::Invalid),
                };
                let sign = if matches!(self.function, WindowFunction::Lag) { -1 } else { 1 };
                match place.at.checked_add_signed(sign * distance).and_then(|at| partition.get(at))
                {
                    Some(row) => value_of(Some(row)),
                    None => arg(own, 2).unwrap_or_default(),
                }
            }
            WindowFunction::FirstValue => value_of(rows_in(frame).next()),
            WindowFunction::LastValue => value_of(rows_in(frame).next_back()),
            WindowFunction::Aggregate(function) => {
                if has_gaps || frame.start != running.rows.start {
                    *running = Running { rows: frame.start..frame.start, state: State::default() };
                }
                for row in rows_in(running.rows.end..frame.end) {
                    self.add(&mut running.state, function, row, run)?;
                }
                running.rows.end = frame.end;
                running.state.finish(function, run)?
            }
        })
    }

    fn add(
        &self,
        state: &mut State,
        function: &Function,
        row: &Row,
        run: &mut Run<'_>,
    ) -> Result<(), Halt> {
        run.charge(1)?;
        if self.filter.is_some_and(|at| !matches!(row[at], Datum::Bool(true))) {
            return Ok(());
        }
        match (function, self.args.first()) {
            (Function::General(general), _) => state.add_row(
                general,
                &Vec::from_iter(self.args.iter().map(|it| row[it.0].clone())),
                run,
            ),
            (_, Some((at, _))) if row[*at].is_null() => Ok(()),
            (_, Some((at, ty))) => state.combine((function, Some(*ty)), (row[*at].clone(), 1), run),
            (_, None) => state.combine((function, None), (Datum::Null, 1), run),
        }
    }

    /// Returns the start of a row's frame if `end` is 0, and its exclusive end if `end` is 1. `starts`
    /// has the first row of each group of peers, and then the number of rows.
    fn edge(
        &self,
        end: usize,
        partition: &[Row],
        starts: &[usize],
        (at, group): (usize, usize),
    ) -> usize {
        let moved = |from: usize, by: i64| (from + end).saturating_add_signed(by as isize);
        match self.frame[end] {
            Edge::Partition => end * partition.len(),
            Edge::Rows(by) => moved(at, by).min(partition.len()),
            Edge::Groups(by) => starts.get(moved(group, by)).copied().unwrap_or(partition.len()),
            Edge::Range { key, bound } => {
                let encoded = |row: &Row, (at, ty): Column| {
                    let mut bytes = Vec::new();
                    encode_datum(&mut bytes, &row[at], ty, self.order[0].1);
                    bytes
                };
                let bound = encoded(&partition[at], bound);
                partition.partition_point(|row| match end {
                    0 => encoded(row, key) < bound,
                    _ => encoded(row, key) <= bound,
                })
            }
        }
    }
}
