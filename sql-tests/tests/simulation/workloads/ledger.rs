//! Record of writes that each add one distinct value, and the check of what exists afterwards.

use std::{cell::RefCell, collections::BTreeSet};

use anyhow::Result;

use crate::{
    client::{Answer, Client, integers},
    world::history::violation,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// In flight, or ended with an ambiguous error.
    Unknown,
    /// Acknowledged, or seen by a reader.
    Committed,
    Refused,
}

/// The outcomes by value. Values count from 0.
#[derive(Default)]
pub struct Ledger(RefCell<Vec<Outcome>>);

impl Ledger {
    /// Returns the value for a new write.
    pub fn begin(&self) -> i64 {
        self.0.borrow_mut().push(Outcome::Unknown);
        self.n_writes() - 1
    }

    pub fn n_writes(&self) -> i64 {
        self.0.borrow().len() as i64
    }

    pub fn outcome(&self, value: i64) -> Outcome {
        self.0.borrow()[value as usize]
    }

    /// Records the answer to the statement that commits a write.
    pub fn end(&self, value: i64, answer: &Answer) {
        match answer {
            Ok(_) => self.settle(value, Outcome::Committed),
            Err(failure) if failure.is_ambiguous() => {}
            Err(_) => self.settle(value, Outcome::Refused),
        }
    }

    /// Records an outcome that is certain.
    pub fn settle(&self, value: i64, outcome: Outcome) {
        let before = std::mem::replace(&mut self.0.borrow_mut()[value as usize], outcome);
        if before != Outcome::Unknown && before != outcome {
            violation(format_args!("the write of {value} was refused, but a reader saw it"));
        }
    }

    /// Runs the single statement of a new write.
    pub async fn write(&self, client: &mut Client, sql: impl FnOnce(i64) -> String) -> Result<i64> {
        let value = self.begin();
        let answer = client.run(sql(value)).await;
        self.end(value, &answer);
        answer?;
        Ok(value)
    }

    /// Reads one value by key. A committed value must exist, and a value that exists must stay.
    pub async fn read(&self, client: &mut Client, table: &str, value: i64) -> Result<()> {
        let before = self.outcome(value);
        if !client.run(format!("SELECT id FROM {table} WHERE id = {value}")).await?.is_empty() {
            self.settle(value, Outcome::Committed);
        } else if before == Outcome::Committed {
            violation(format_args!("{table}: a read misses the committed row {value}"));
        }
        Ok(())
    }

    /// Reads the column `id` of a table and compares it with the record.
    pub async fn check_table(&self, client: &mut Client, table: &str) -> Result<()> {
        let rows = client.run(format!("SELECT id FROM {table}")).await?;
        self.check(table, &integers(&rows, 0));
        Ok(())
    }

    /// Checks that no committed value is lost, that none is doubled, and that no other appears.
    pub fn check(&self, what: &str, found: &[i64]) {
        let mut distinct = BTreeSet::new();
        for &value in found {
            if !distinct.insert(value) {
                violation(format_args!("{what}: {value} exists twice"));
            } else if value >= self.n_writes() || self.outcome(value) == Outcome::Refused {
                violation(format_args!("{what}: {value} exists, but its write was refused"));
            }
        }
        let is_lost = |it: &i64| self.outcome(*it) == Outcome::Committed && !distinct.contains(it);
        let lost: Vec<i64> = (0..self.n_writes()).filter(is_lost).collect();
        if !lost.is_empty() {
            violation(format_args!("{what}: committed values are lost: {lost:?}"));
        }
    }
}
