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
    /// The edge of the rows with the same sort key.
    Peers,
    /// So many rows after the current one.
    Rows(i64),
}

/// The place of a row in its partition.
struct Place {
    at: usize,
    peers: Range<usize>,
    dense_rank: i64,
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
            let mut peers = 0..0;
            for (group, dense_rank) in keys.chunk_by(|left, right| left.1 == right.1).zip(1..) {
                peers = peers.end..peers.end + group.len();
                for at in peers.clone() {
                    let place = Place { at, peers: peers.clone(), dense_rank };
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
        let (own, frame) = (&partition[place.at], self.frame_of(place, partition.len()));
        Ok(match &self.function {
            WindowFunction::RowNumber => number(place.at),
            WindowFunction::Rank => number(place.peers.start),
            WindowFunction::DenseRank => Datum::Int8(place.dense_rank),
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
            WindowFunction::NthValue => value_of(partition[frame].get(positive(arg(own, 1))? - 1)),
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
            WindowFunction::FirstValue => value_of(partition[frame].first()),
            WindowFunction::LastValue => value_of(partition[frame].last()),
            WindowFunction::Aggregate(function) => {
                if frame.start != running.rows.start || frame.end < running.rows.end {
                    *running = Running { rows: frame.start..frame.start, state: State::default() };
                }
                let ty = self.args.first().map(|it| it.1);
                for row in &partition[running.rows.end..frame.end] {
                    run.charge(1)?;
                    let value = arg(row, 0);
                    let is_wanted =
                        self.filter.is_none_or(|at| matches!(row[at], Datum::Bool(true)));
                    if is_wanted && !matches!(value, Some(Datum::Null)) {
                        running.state.combine(
                            (function, ty),
                            (value.unwrap_or_default(), 1),
                            run,
                        )?;
                    }
                }
                running.rows.end = frame.end;
                running.state.clone().finish((function, ty), run)?
            }
        })
    }

    fn frame_of(&self, place: &Place, n_rows: usize) -> Range<usize> {
        let moved = |at: usize, by: i64| at.saturating_add_signed(by as isize).min(n_rows);
        let start = match self.frame[0] {
            Edge::Partition => 0,
            Edge::Peers => place.peers.start,
            Edge::Rows(by) => moved(place.at, by),
        };
        let end = match self.frame[1] {
            Edge::Partition => n_rows,
            Edge::Peers => place.peers.end,
            Edge::Rows(by) => moved(place.at + 1, by),
        };
        start..end.max(start)
    }
}
