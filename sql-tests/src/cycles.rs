//! A list-append workload, and a search for cycles among the dependencies of its transactions.
//!
//! Each transaction reads lists of one tenant, and most append a unique number to another list.
//! The final lists show the order of all writes, and each read shows which of them it saw. The
//! history is serializable if and only if these dependencies have no cycle. The caller injects the
//! faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    client::{Client, ClientError, Target},
    transfers::{Connections, PAUSE, may_fail},
};

/// Few tenants and lists cause conflicts.
pub const TENANTS: i64 = 3;
const LISTS: i64 = 4;

/// A tenant and the number of one of its lists.
type List = (i64, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Committed,
    Aborted,
    Unknown,
}

/// A transaction as its client saw it.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The number that it appends.
    id: i64,
    /// The length and the last number of each list that it read.
    reads: Vec<(List, usize, Option<i64>)>,
    appends_to: Option<List>,
    outcome: Outcome,
}

impl Transaction {
    pub fn is_committed(&self) -> bool {
        self.outcome == Outcome::Committed
    }
}

pub fn create(client: &mut Client) -> Result<()> {
    client.simple(&format!(
        "CREATE TABLE appended (tenant int, list int, label int, items bigint[] DEFAULT '{{}}',
                                PRIMARY KEY (tenant, list)) WITH (shard_by = 'hash(tenant)');
         CREATE INDEX ON appended (tenant, label);
         INSERT INTO appended SELECT t, l, l
         FROM generate_series(1, {TENANTS}) t, generate_series(1, {LISTS}) l"
    ))?;
    Ok(())
}

/// Runs transactions at an isolation level until `stop`. Each `client` needs its own number.
pub fn run(
    gateways: &[Target],
    (client, level): (i64, &str),
    stop: &AtomicBool,
) -> Result<Vec<Transaction>> {
    let mut connections = Connections::new(gateways, usize::try_from(client)?);
    let (mut random, mut history) = (StdRng::seed_from_u64(client.unsigned_abs()), Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let Some(session) = connections.session() else { continue };
        let id = client << 32 | i64::try_from(history.len())?;
        let mut it =
            Transaction { id, reads: Vec::new(), appends_to: None, outcome: Outcome::Aborted };
        let result = attempt(session, level, &mut random, &mut it);
        let code = result.as_ref().err().map(ClientError::code);
        match code {
            None => it.outcome = Outcome::Committed,
            Some(None | Some("40003")) => {}
            Some(Some(code)) => {
                may_fail(code).with_context(|| format!("{result:?}"))?;
                // A gateway that shuts down or times out may have sent the commit.
                if code.starts_with("40") {
                    it.outcome = Outcome::Aborted;
                }
            }
        }
        if code.is_some() && session.simple("ROLLBACK").is_err() {
            connections.drop_session();
        }
        if code.is_some_and(|code| code != Some("40001")) {
            thread::sleep(PAUSE);
        }
        history.push(it);
    }
    Ok(history)
}

fn attempt(
    session: &mut Client,
    level: &str,
    random: &mut StdRng,
    it: &mut Transaction,
) -> Result<(), ClientError> {
    let tenant = random.random_range(1..=TENANTS);
    session.simple(&format!("BEGIN ISOLATION LEVEL {level}"))?;
    for _ in 0..2 {
        let list = random.random_range(1..=LISTS);
        // One form for each access path.
        let selected = match random.random_range(0..4) {
            0 => format!("list = {list}"),
            1 => format!("label = {list}"),
            2 => format!("list >= {list} ORDER BY list LIMIT 1"),
            _ => format!("list <= {list} ORDER BY list DESC LIMIT 2"),
        };
        let reply = session.simple(&format!(
            "SELECT list, cardinality(items), items[cardinality(items)] FROM appended
             WHERE tenant = {tenant} AND {selected}"
        ))?;
        for row in reply.text() {
            let number = |at: usize| row[at].as_deref().and_then(|it| it.parse::<i64>().ok());
            let length = number(1).and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
            it.reads.push(((tenant, number(0).unwrap_or(0)), length, number(2)));
        }
    }
    if random.random_range(0..4) > 0 {
        let list = random.random_range(1..=LISTS);
        let column = if random.random() { "list" } else { "label" };
        it.appends_to = Some((tenant, list));
        session.simple(&format!(
            "UPDATE appended SET items = items || {}::bigint
             WHERE tenant = {tenant} AND {column} = {list}",
            it.id
        ))?;
    }
    it.outcome = Outcome::Unknown;
    session.simple("COMMIT").map(drop)
}

fn final_lists(client: &mut Client) -> Result<BTreeMap<List, Vec<i64>>> {
    let mut lists = BTreeMap::new();
    let sql = "SELECT tenant, list, array_to_string(items, ' ') FROM appended";
    for row in client.simple(sql)?.text() {
        let text = |at: usize| row[at].as_deref().context("a NULL");
        let items = text(2)?.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        lists.insert((text(0)?.parse()?, text(1)?.parse()?), items);
    }
    Ok(lists)
}

/// Returns the number of transactions that are on a cycle or depend on one. Fails if a write was
/// lost, repeated or invented, or if a read saw a state that never existed.
pub fn count_unordered(client: &mut Client, history: &[Transaction]) -> Result<usize> {
    let lists = final_lists(client)?;
    let written: BTreeSet<i64> = lists.values().flatten().copied().collect();
    ensure!(written.len() == lists.values().map(Vec::len).sum::<usize>(), "a write was repeated");
    let mut edges: BTreeSet<(i64, i64)> = BTreeSet::new();
    edges.extend(lists.values().flat_map(|items| items.windows(2)).map(|it| (it[0], it[1])));
    for it in history {
        let is_written = written.contains(&it.id);
        match (it.outcome, it.appends_to) {
            (Outcome::Committed, Some(_)) => ensure!(is_written, "{it:?} was lost"),
            (Outcome::Aborted, _) => ensure!(!is_written, "{it:?} was committed"),
            _ => {}
        }
        for (list, length, last) in &it.reads {
            let items = lists.get(list).with_context(|| format!("{it:?} read an unknown list"))?;
            let seen = items.get(..*length).with_context(|| format!("{it:?} read lost writes"))?;
            ensure!(seen.last() == last.as_ref(), "{it:?} read another order");
            if is_written || it.appends_to.is_none() {
                edges.extend(last.map(|writer| (writer, it.id)));
                edges.extend(items.get(*length).map(|overwriter| (it.id, *overwriter)));
            }
        }
    }
    edges.retain(|(from, to)| from != to);
    Ok(left_by_topological_sort(&edges))
}

fn left_by_topological_sort(edges: &BTreeSet<(i64, i64)>) -> usize {
    let mut n_before: BTreeMap<i64, usize> = edges.iter().map(|(from, _)| (*from, 0)).collect();
    edges.iter().for_each(|(_, to)| *n_before.entry(*to).or_default() += 1);
    let mut ready: Vec<i64> = n_before.iter().filter(|it| *it.1 == 0).map(|it| *it.0).collect();
    while let Some(node) = ready.pop() {
        for (_, next) in edges.range((node, i64::MIN)..=(node, i64::MAX)) {
            let count = n_before.entry(*next).or_insert(1);
            *count -= 1;
            ready.extend((*count == 0).then_some(*next));
        }
    }
    n_before.values().filter(|count| **count > 0).count()
}

/// Runs `disturb` under the workload, and returns the history.
pub fn record(
    gateways: &[Target],
    level: &str,
    disturb: impl FnOnce() -> Result<()>,
) -> Result<Vec<Transaction>> {
    const CLIENTS: i64 = 6;
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let end = crate::SetAtEnd(stop);
        let spawn = |client| scope.spawn(move || run(gateways, (client, level), stop));
        let clients: Vec<_> = (1..=CLIENTS).map(spawn).collect();
        disturb()?;
        drop(end);
        let mut history = Vec::new();
        for client in clients {
            history.extend(client.join().ok().context("a client panicked")??);
        }
        Ok(history)
    })
}
