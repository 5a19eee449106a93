//! Collects the nearest rows of one query during a search.

use std::{cmp::Ordering, collections::BinaryHeap};

use bytes::Bytes;
use cortex_shard_api::{ShardError, client::StoredRow, vector::Neighbor};

/// Maximum bytes of rows for all queries of a request together, because the answer is built and
/// sent whole.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Memory overhead of a retained row.
const ROW_OVERHEAD_BYTES: usize = 128;

/// Tracks the memory of one request's rows.
#[derive(Debug, Default)]
pub(super) struct Budget {
    bytes: usize,
}

impl Budget {
    fn add(&mut self, bytes: usize) -> Result<(), ShardError> {
        self.bytes += bytes;
        if self.bytes <= ANSWER_BYTES_MAX {
            return Ok(());
        }
        let what = "size of the rows nearest to the query vectors of one request".to_owned();
        Err(ShardError::LimitExceeded { what, limit: format!("{ANSWER_BYTES_MAX} bytes") })
    }

    fn remove(&mut self, bytes: usize) {
        self.bytes -= bytes;
    }
}

/// A row in result order (the farthest is popped first), and the offset of its primary key.
struct Ranked(Neighbor, usize);

impl Ranked {
    fn bytes(&self) -> usize {
        self.0.row.key.len() + self.0.row.value.len() + ROW_OVERHEAD_BYTES
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Ranked) -> Ordering {
        self.0.order(&other.0, self.1)
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Ranked) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Ranked) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}

/// At most `k` rows, none farther than `distance_max`.
pub(super) struct Best {
    k: usize,
    distance_max: Option<f64>,
    /// Bytes of a key before the primary key.
    header: usize,
    rows: BinaryHeap<Ranked>,
}

impl Best {
    pub(super) fn new(k: usize, distance_max: Option<f64>, header: usize) -> Best {
        Best { k, distance_max, header, rows: BinaryHeap::new() }
    }

    /// Returns true if a row at this distance can be among the nearest, regardless of its key.
    pub(super) fn wants(&self, distance: f64) -> bool {
        // As in SQL, NaN is never below a limit.
        if self.distance_max.is_some_and(|max| distance.is_nan() || distance > max) {
            return false;
        }
        match self.rows.peek() {
            Some(Ranked(farthest, _)) if self.rows.len() >= self.k => {
                !Neighbor::order_of(distance, farthest.distance).is_gt()
            }
            Some(_) | None => self.k > 0,
        }
    }

    /// Like `wants`, for a row whose key decides a tie.
    pub(super) fn wants_row(&self, distance: f64, key: &[u8]) -> bool {
        let loses = |last: &Neighbor| {
            last.distance == distance && last.row.key.get(self.header..) < key.get(self.header..)
        };
        self.wants(distance) && !self.last().is_some_and(loses)
    }

    /// Returns the greatest distance that a further row may have.
    pub(super) fn limit(&self) -> Option<f64> {
        self.last().map(|it| it.distance).or(self.distance_max)
    }

    /// Returns the k-th row.
    fn last(&self) -> Option<&Neighbor> {
        self.rows.peek().filter(|_| self.rows.len() >= self.k).map(|it| &it.0)
    }

    /// Adds a row if it is among the nearest.
    pub(super) fn offer(
        &mut self,
        row: &StoredRow,
        distance: f64,
        budget: &mut Budget,
    ) -> Result<(), ShardError> {
        if !self.wants(distance) {
            return Ok(());
        }
        // The row is a slice of its block. Without a copy, it would keep the whole block alive.
        let row = StoredRow {
            key: Bytes::copy_from_slice(&row.key),
            value: Bytes::copy_from_slice(&row.value),
            version: row.version,
        };
        let ranked = Ranked(Neighbor { row, distance }, self.header);
        budget.add(ranked.bytes())?;
        self.rows.push(ranked);
        if self.rows.len() > self.k
            && let Some(farthest) = self.rows.pop()
        {
            budget.remove(farthest.bytes());
        }
        Ok(())
    }

    /// Drops the rows and releases their budget.
    pub(super) fn give_back(self, budget: &mut Budget) {
        self.rows.iter().for_each(|row| budget.remove(row.bytes()));
    }

    /// Nearest first.
    pub(super) fn finish(self) -> Vec<Neighbor> {
        self.rows.into_sorted_vec().into_iter().map(|Ranked(neighbor, _)| neighbor).collect()
    }
}
