//! Register, list and set workloads, and a check of the recorded outcomes against the final data.
//!
//! Each write has a unique value and increments its row's write counter, which reveals lost,
//! duplicated and reordered writes. The caller injects the faults.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, ensure};

use crate::{
    client::{Client, ClientError, Target},
    transfers::{Connections, PAUSE, is_confirmed, may_fail},
};

/// Rows per table. A small number causes contention.
const KEYS: i64 = 6;

/// A statement's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    /// Committed, with this value of the row's write counter.
    Done(i64),
    Refused,
    /// The write may or may not have committed.
    Unknown,
}

/// A write and its reported outcome.
#[derive(Clone, Debug)]
struct Write {
    key: i64,
    value: i64,
    began: Instant,
    ended: Instant,
    outcome: Outcome,
}

/// One client's writes to each table.
#[derive(Debug, Default)]
pub struct History {
    registers: Vec<Write>,
    lists: Vec<Write>,
    set: Vec<Write>,
}

impl History {
    pub fn n_done(&self) -> usize {
        let all = self.registers.iter().chain(&self.lists).chain(&self.set);
        all.filter(|write| matches!(write.outcome, Outcome::Done(_))).count()
    }
}

pub fn create(client: &mut Client) -> Result<()> {
    for sql in [
        "CREATE TABLE registers (k int PRIMARY KEY, v int8, n int8) WITH (shard_by = 'hash(k)')",
        "CREATE TABLE lists (k int PRIMARY KEY, v int8[]) WITH (shard_by = 'hash(k)')",
        "CREATE TABLE elements (v int8 PRIMARY KEY) WITH (shard_by = 'hash(v)')",
    ] {
        client.simple(sql)?;
    }
    client.simple(&format!(
        "INSERT INTO registers SELECT k, 0, 0 FROM generate_series(1, {KEYS}) k"
    ))?;
    client
        .simple(&format!("INSERT INTO lists SELECT k, '{{}}' FROM generate_series(1, {KEYS}) k"))?;
    Ok(())
}

/// Writes until stopped, switching to the next gateway after a connection failure.
pub fn write(
    gateways: &[Target],
    client: i64,
    stop: &AtomicBool,
    history: &mut History,
) -> Result<()> {
    let mut connections = Connections::new(gateways, client as usize);
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let Some(session) = connections.session() else { continue };
        // The value is unique across clients.
        let (key, value) = ((n / 3 + client) % KEYS + 1, client * 1_000_000_000 + n);
        let (sql, writes) = match n % 3 {
            0 => (
                format!("UPDATE registers SET v = {value}, n = n + 1 WHERE k = {key} RETURNING n"),
                &mut history.registers,
            ),
            1 => (
                format!(
                    "UPDATE lists SET v = v || {value}::int8 WHERE k = {key} RETURNING cardinality(v)"
                ),
                &mut history.lists,
            ),
            _ => (format!("INSERT INTO elements VALUES ({value}) RETURNING 1"), &mut history.set),
        };
        let began = Instant::now();
        let answer = session.simple(&sql);
        let outcome = match answer {
            Ok(_) if !is_confirmed(session) => Outcome::Unknown,
            Ok(reply) => {
                let rows = reply.text();
                let number = rows.first().and_then(|row| row[0].as_deref());
                Outcome::Done(number.with_context(|| format!("{sql}: no row"))?.parse()?)
            }
            Err(ClientError::Db(error)) if error.code == "40003" => Outcome::Unknown,
            Err(ClientError::Db(error)) => {
                may_fail(&error.code).with_context(|| format!("{sql}: {error:?}"))?;
                thread::sleep(PAUSE);
                Outcome::Refused
            }
            Err(ClientError::Io(_)) => {
                connections.drop_session();
                Outcome::Unknown
            }
        };
        writes.push(Write { key, value, began, ended: Instant::now(), outcome });
    }
    Ok(())
}

/// Checks the final data against the clients' histories. Call it after the cluster has recovered.
pub fn check(client: &mut Client, histories: &[History]) -> Result<()> {
    let mut rows = |sql: &str| -> Result<Vec<Vec<String>>> {
        let rows = client.simple(sql)?.text().into_iter();
        Ok(rows.map(|row| row.into_iter().map(Option::unwrap_or_default).collect()).collect())
    };
    let registers = rows("SELECT k, v, n FROM registers")?;
    let lists = rows("SELECT k, array_to_string(v, ' ') FROM lists")?;
    let elements = rows("SELECT '0', v FROM elements")?;
    let of = |table: fn(&History) -> &Vec<Write>| -> Vec<&Write> {
        histories.iter().flat_map(table).collect()
    };
    let all = of(|it| &it.registers);
    for row in &registers {
        let (key, value, number): (i64, i64, i64) =
            (row[0].parse()?, row[1].parse()?, row[2].parse()?);
        let writes: Vec<&Write> = all.iter().copied().filter(|it| it.key == key).collect();
        check_order(&writes).with_context(|| format!("register {key}"))?;
        let count = |outcome: fn(&Outcome) -> bool| {
            writes.iter().filter(|it| outcome(&it.outcome)).count() as i64
        };
        let (n_done, n_unknown) =
            (count(|it| matches!(it, Outcome::Done(_))), count(|it| *it == Outcome::Unknown));
        ensure!(
            (n_done..=n_done + n_unknown).contains(&number),
            "register {key} was written {number} times; {n_done} writes were acknowledged, {n_unknown} are unknown"
        );
        let last = writes.iter().find(|it| it.outcome == Outcome::Done(number));
        ensure!(
            last.is_none_or(|it| it.value == value),
            "register {key} has {value}, not {last:?}"
        );
    }
    let mut appended: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for row in &lists {
        let values = row[1].split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        appended.insert(row[0].parse()?, values);
    }
    let all = of(|it| &it.lists);
    for (key, values) in &appended {
        let writes: Vec<&Write> = all.iter().copied().filter(|it| it.key == *key).collect();
        check_order(&writes).with_context(|| format!("list {key}"))?;
        check_members(values, &writes).with_context(|| format!("list {key}"))?;
        for write in &writes {
            if let Outcome::Done(at) = write.outcome {
                ensure!(values.get(at as usize - 1) == Some(&write.value), "list {key}: {write:?}");
            }
        }
    }
    let values: Vec<i64> = elements.iter().map(|row| row[1].parse()).collect::<Result<_, _>>()?;
    check_members(&values, &of(|it| &it.set)).context("the set")
}

/// Each value is there once if it was acknowledged, and not at all if it was refused.
fn check_members(values: &[i64], writes: &[&Write]) -> Result<()> {
    let mut found: BTreeMap<i64, usize> = BTreeMap::new();
    values.iter().for_each(|value| *found.entry(*value).or_default() += 1);
    for write in writes {
        let n = found.remove(&write.value).unwrap_or_default();
        let is_right = match write.outcome {
            Outcome::Done(_) => n == 1,
            Outcome::Refused => n == 0,
            Outcome::Unknown => n <= 1,
        };
        ensure!(is_right, "{write:?} is there {n} times");
    }
    ensure!(found.is_empty(), "nobody wrote {found:?}");
    Ok(())
}

/// Checks that counter values are unique and follow the real-time order of the writes.
fn check_order(writes: &[&Write]) -> Result<()> {
    let number = |write: &&Write| match write.outcome {
        Outcome::Done(number) => Some((number, write.began, write.ended)),
        _ => None,
    };
    let mut done: Vec<_> = writes.iter().filter_map(number).collect();
    done.sort();
    // The latest start time among the preceding writes.
    let mut latest: Option<(i64, Instant)> = None;
    for (number, began, ended) in done {
        if let Some((before, begun)) = latest {
            ensure!(before != number, "write {number} was given twice");
            ensure!(begun <= ended, "write {before} began after write {number} was over");
        }
        latest = Some((number, latest.map_or(began, |(_, begun)| begun.max(began))));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn checker_finds_lost_duplicated_and_late_writes() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let write = |value, began, ended, outcome| Write {
            key: 1,
            value,
            began: at(began),
            ended: at(ended),
            outcome,
        };
        let one = write(1, 0, 10, Outcome::Done(1));
        let two = write(2, 5, 20, Outcome::Done(2));
        let late = write(3, 30, 40, Outcome::Done(1));
        let lost = write(4, 0, 50, Outcome::Unknown);
        assert!(check_order(&[&two, &one, &lost]).is_ok());
        assert!(check_order(&[&one, &late]).is_err(), "given twice");
        assert!(check_order(&[&two, &late]).is_err(), "it began behind the second");
        assert!(check_members(&[1, 2], &[&one, &two, &lost]).is_ok());
        assert!(check_members(&[1, 4, 2], &[&one, &two, &lost]).is_ok());
        assert!(check_members(&[1], &[&one, &two]).is_err(), "one is lost");
        assert!(check_members(&[1, 2, 2], &[&one, &two]).is_err(), "one is doubled");
        assert!(check_members(&[1, 9], &[&one]).is_err(), "nobody wrote it");
    }
}
