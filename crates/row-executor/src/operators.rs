//! The operators over the finished rows of a block: set operations, DISTINCT ON and recursion.

use cortex_shard_api::{
    SqlType,
    client::Row,
    key::{KeyOrder, encode_datum},
};
use hashbrown::{HashMap, HashSet};
use serde::{Deserialize, Serialize};

use crate::{
    Halt,
    block::copy_work,
    plan::{Block, Outputs},
    run::Run,
    sets::Sets,
    windows::Window,
};

/// A position in a row, with its type.
pub type Column = (usize, SqlType);

/// The outputs of a block, and an operator that replaces its rows.
#[derive(Debug, Serialize, Deserialize)]
pub struct Combined {
    #[serde(deserialize_with = "crate::program::nested")]
    pub outputs: Outputs,
    pub operator: Operator,
    /// The right side of a set operation, or the recursive term.
    #[serde(deserialize_with = "crate::program::nested")]
    pub other: Option<Block>,
}

impl Combined {
    /// First protocol version with these outputs in programs.
    pub const SINCE: u32 = 14;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Operator {
    /// UNION ALL.
    Append,
    /// INTERSECT keeps the rows that the other side has, and EXCEPT those that it lacks. With
    /// `pairs`, each row of the other side matches only one row.
    Match { key: Vec<Column>, keeps_matches: bool, pairs: bool },
    /// Keeps the first row of each key.
    FirstOfEach(Vec<Column>),
    /// Appends a column for each function.
    Windows(Vec<Window>),
    /// Runs the other side until it adds no rows. `key` is `None` for UNION ALL.
    Recursion { register: usize, key: Option<Vec<Column>> },
    /// The rows that the recursion with this register has added last.
    LastRows(usize),
    /// Replaces the only row, which has the arguments. Only a plan with a search has such a block.
    Sets(Sets),
}

/// Returns bytes that are equal for rows with equal columns.
pub(crate) fn key_of(row: &Row, columns: &[Column]) -> Vec<u8> {
    let mut key = Vec::new();
    columns.iter().for_each(|(at, ty)| encode_datum(&mut key, &row[*at], *ty, KeyOrder::default()));
    key
}

impl Run<'_> {
    pub(crate) async fn combine(
        &mut self,
        Combined { operator, other, .. }: &Combined,
        mut rows: Vec<Row>,
    ) -> Result<Vec<Row>, Halt> {
        self.charge_rows(&rows)?;
        match (operator, other) {
            (Operator::Append, Some(other)) => rows.extend(self.nested(other).await?),
            (Operator::Match { key, keeps_matches, pairs }, Some(other)) => {
                let mut counts: HashMap<Vec<u8>, usize> = HashMap::new();
                let others = self.nested(other).await?;
                self.charge_rows(&others)?;
                others.iter().for_each(|row| *counts.entry(key_of(row, key)).or_default() += 1);
                rows.retain(|row| {
                    let count = counts.get_mut(&key_of(row, key)).filter(|it| **it > 0);
                    count.map(|it| *it -= usize::from(*pairs)).is_some() == *keeps_matches
                });
            }
            (Operator::FirstOfEach(key), None) => {
                let mut seen = HashSet::new();
                rows.retain(|row| seen.insert(key_of(row, key)));
            }
            (Operator::Windows(windows), None) => {
                for window in windows {
                    rows = window.append(rows, self)?;
                    self.cooperate().await;
                }
            }
            (Operator::Recursion { register, key }, Some(other)) => {
                let (mut added, mut seen) = (std::mem::take(&mut rows), HashSet::new());
                loop {
                    added.retain(|row| key.as_ref().is_none_or(|it| seen.insert(key_of(row, it))));
                    if added.is_empty() {
                        break;
                    }
                    self.charge_rows(&added)?;
                    rows.extend_from_slice(&added);
                    self.last_rows.insert(*register, added);
                    added = self.nested(other).await?;
                }
            }
            (Operator::LastRows(register), None) => {
                rows = self.last_rows.get(register).ok_or(Halt::Invalid)?.clone();
                self.charge_rows(&rows)?;
            }
            (Operator::Sets(sets), None) => {
                rows = self.expand(sets, rows.pop().ok_or(Halt::Invalid)?)?;
            }
            _ => return Err(Halt::Invalid),
        }
        Ok(rows)
    }

    pub(crate) fn charge_rows(&mut self, rows: &[Row]) -> Result<(), Halt> {
        self.charge(rows.iter().map(|row| 1 + copy_work(row)).sum())
    }
}
