//! Concurrent clients that run transactions of prepared statements.

use std::{
    collections::HashMap,
    fmt::Display,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{Client, ClientError, Reply, client::Parameter};

use super::servers::Side;

/// Serialization failure and deadlock: an application rolls back and continues.
const CONFLICTS: [&str; 2] = ["40001", "40P01"];

/// Runs one transaction.
pub type Transaction<'a> = &'a (dyn Fn(&mut Session) -> Result<()> + Sync);

/// A connection with its prepared statements and its random numbers.
pub struct Session {
    client: Client,
    /// Statement names by SQL string.
    names: HashMap<&'static str, String>,
    random_state: u64,
    /// Index among the sessions of one server.
    pub index: u64,
}

impl Session {
    /// Opens sessions. Both servers get the same random numbers.
    pub fn open_all(side: &Side, n_clients: u64) -> Result<Vec<Session>> {
        let open = |index| {
            let client = side.connect()?;
            Ok(Session { client, names: HashMap::new(), random_state: index, index })
        };
        (0..n_clients).map(open).collect()
    }

    /// Returns a uniform number from `first` to `last`, inclusive (SplitMix64).
    pub fn random(&mut self, first: u64, last: u64) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.random_state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        first + (bits ^ (bits >> 31)) % (last - first + 1)
    }

    /// Runs a statement whose parameter types the server infers.
    pub fn run(&mut self, sql: &'static str, values: &[&dyn Display]) -> Result<Reply> {
        self.run_typed(sql, &[], values)
    }

    /// As `run`, and fails unless the statement returns or writes exactly one row.
    pub fn run_one(&mut self, sql: &'static str, values: &[&dyn Display]) -> Result<Reply> {
        let reply = self.run(sql, values)?;
        ensure!(reply.n_rows() == 1, "expected one row, got {}: {sql}", reply.tag);
        Ok(reply)
    }

    /// Runs a statement, and prepares it with these parameter types on first use.
    pub fn run_typed(
        &mut self,
        sql: &'static str,
        oids: &[u32],
        values: &[&dyn Display],
    ) -> Result<Reply> {
        if !self.names.contains_key(sql) {
            let name = format!("s{}", self.names.len());
            self.client.prepare(&name, sql, oids).context(sql)?;
            self.names.insert(sql, name);
        }
        let parameters: Vec<Parameter> =
            values.iter().map(|value| Parameter::text(Some(&value.to_string()))).collect();
        self.client.prepared(&self.names[sql], &parameters, false).context(sql)
    }

    /// Returns the number of transactions that committed before the deadline.
    fn repeat(&mut self, transaction: Transaction, deadline: Instant) -> Result<u64> {
        let mut n_committed = 0;
        while Instant::now() < deadline {
            let Err(error) = transaction(self) else {
                n_committed += 1;
                continue;
            };
            let code = error.downcast_ref::<ClientError>().and_then(ClientError::code);
            let is_conflict = code.is_some_and(|code| CONFLICTS.contains(&code));
            // Also before a failure: the other clients may be waiting for this client's locks.
            let rolled_back = self.client.simple("ROLLBACK");
            if !is_conflict {
                return Err(error);
            }
            rolled_back?;
        }
        Ok(n_committed)
    }
}

/// Repeats a transaction on all sessions at once, and returns the number of commits.
pub fn run_for(sessions: &mut [Session], seconds: u32, transaction: Transaction) -> Result<u64> {
    let deadline = Instant::now() + Duration::from_secs(seconds.into());
    let n_committed = thread::scope(|scope| {
        let threads: Vec<_> = sessions
            .iter_mut()
            .map(|session| scope.spawn(move || session.repeat(transaction, deadline)))
            .collect();
        let counts =
            threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("client panic"))?);
        counts.sum::<Result<u64>>()
    })?;
    ensure!(n_committed > 0, "no transaction committed");
    Ok(n_committed)
}

/// Returns the integer in the first column of a row.
pub fn integer(reply: &Reply, row: usize) -> Result<u64> {
    let value = reply.rows.get(row).and_then(|row| row.first()?.as_deref());
    Ok(str::from_utf8(value.context("the statement returned no value")?)?.parse()?)
}
