//! Tests that no orphan row remains when one session deletes a parent, another commits its child,
//! and the server is killed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, ClientError, CortexServer, client::Target};

use crate::limits::eventually;

/// Sessions that delete, and as many that insert.
const PAIRS: usize = 4;
const PARENTS_OF_A_PAIR: usize = 10_000;
/// Minimum interval between two kills.
const RUN: Duration = Duration::from_millis(1200);

/// Two sessions that come to the same parent at about the same time.
#[derive(Default)]
struct Pair {
    /// Progress of each session.
    at: [AtomicUsize; 2],
    is_over: AtomicBool,
}

impl Pair {
    /// Runs one session until the server is killed. Returns its position and its acknowledged
    /// commits.
    fn run(&self, client: &mut Client, first: usize, side: usize) -> Result<(usize, Vec<usize>)> {
        let mut committed = Vec::new();
        for step in 0.. {
            self.at[side].store(step, Ordering::SeqCst);
            while self.at[1 - side].load(Ordering::SeqCst) < step {
                if self.is_over.load(Ordering::SeqCst) {
                    return Ok((first + step, committed));
                }
                thread::yield_now();
            }
            let id = first + step;
            let change = if side == 0 {
                format!("DELETE FROM parent WHERE id = {id}")
            } else {
                format!("INSERT INTO child VALUES ({id}, {id})")
            };
            // Every other time the two statements are in their transactions before either of them commits.
            let pause = if step % 2 == 0 { "SELECT 1" } else { "SELECT pg_sleep(0.002)" };
            for sql in ["BEGIN", &change, pause, "COMMIT"] {
                match client.simple(sql) {
                    Ok(reply) if reply.tag == "COMMIT" => committed.push(id),
                    Ok(_) => {}
                    Err(ClientError::Db(error)) if error.code == "23503" => {
                        // One of the two must lose, at its statement or at its COMMIT.
                        if sql != "COMMIT" {
                            client.simple("ROLLBACK")?;
                        }
                        break;
                    }
                    Err(ClientError::Db(error)) if !error.code.starts_with("57") => {
                        self.is_over.store(true, Ordering::SeqCst);
                        anyhow::bail!("{sql}: {error:?}");
                    }
                    Err(_) => {
                        self.is_over.store(true, Ordering::SeqCst);
                        return Ok((id, committed));
                    }
                }
            }
        }
        Ok((first, committed))
    }
}

fn numbers(client: &mut Client, sql: &str) -> Result<Vec<usize>> {
    let rows = client.simple(sql)?.text();
    Ok(rows.iter().flatten().flatten().map(|id| id.parse()).collect::<Result<_, _>>()?)
}

/// Lets the sessions of all pairs run from their next parent on, until the server is killed.
fn until_killed(server: &mut CortexServer, next: &mut [usize]) -> Result<[Vec<usize>; 2]> {
    let target: Target = server.target.clone();
    let (mut running, mut pairs) = (Vec::new(), Vec::new());
    for first in next.iter().copied() {
        let pair = Arc::new(Pair::default());
        for side in [0, 1] {
            let (pair, mut client) = (pair.clone(), Client::connect(&target)?);
            running.push((side, thread::spawn(move || pair.run(&mut client, first, side))));
        }
        pairs.push(pair);
    }
    thread::sleep(RUN);
    for pair in pairs {
        eventually("both sessions have finished three rounds", || {
            let has_run = pair.at.iter().all(|at| at.load(Ordering::SeqCst) >= 3);
            Ok(has_run || pair.is_over.load(Ordering::SeqCst))
        })?;
    }
    server.kill()?;
    let mut committed = [Vec::new(), Vec::new()];
    for (n, (side, thread)) in running.into_iter().enumerate() {
        let done = thread.join().map_err(|_| anyhow::anyhow!("a session panicked"))??;
        next[n / 2] = next[n / 2].max(done.0 + 1);
        committed[side].extend(done.1);
    }
    Ok(committed)
}

#[test]
fn no_child_outlives_its_parent_over_kill_9() -> Result<()> {
    let mut server = CortexServer::start(2)?;
    for option in ["none", "hash(id)"] {
        let mut client = server.connect()?;
        let with = format!("WITH (shard_by = '{option}')");
        client.simple(&format!("CREATE TABLE parent (id int PRIMARY KEY) {with}"))?;
        let key = if option == "none" { "id int, parent int" } else { "note int, parent int" };
        let with = with.replace("(id)", "(parent)");
        client.simple(&format!(
            "CREATE TABLE child ({key}, PRIMARY KEY (parent),
             FOREIGN KEY (parent) REFERENCES parent DEFERRABLE INITIALLY DEFERRED) {with}"
        ))?;
        let n = PAIRS * PARENTS_OF_A_PAIR;
        client.simple(&format!("INSERT INTO parent SELECT generate_series(0, {})", n - 1))?;
        let mut next: Vec<usize> = (0..PAIRS).map(|pair| pair * PARENTS_OF_A_PAIR).collect();
        for _ in 0..3 {
            let [deleted, inserted] = until_killed(&mut server, &mut next)?;
            server.restart()?;
            client = server.connect()?;
            let orphans = "SELECT parent FROM child c
                           WHERE NOT EXISTS (SELECT 1 FROM parent p WHERE p.id = c.parent)";
            let orphans = numbers(&mut client, orphans)?;
            ensure!(orphans.is_empty(), "without a parent: {orphans:?}");
            ensure!(deleted.len() + inserted.len() > PAIRS, "{} rounds", deleted.len());
            let there = numbers(&mut client, "SELECT parent FROM child")?;
            let lost = inserted.iter().find(|id| !there.contains(id));
            ensure!(lost.is_none(), "child {lost:?} was committed and is lost");
            let parents = numbers(&mut client, "SELECT id FROM parent ORDER BY id")?;
            let back = deleted.iter().find(|id| parents.binary_search(id).is_ok());
            ensure!(back.is_none(), "parent {back:?} was deleted and is back");
        }
        client.simple("DROP TABLE child, parent")?;
    }
    server.stop()
}
