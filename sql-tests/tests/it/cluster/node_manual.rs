//! Follows docs/cluster.md while clients transfer money between shards.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{
    Client, SetAtEnd,
    client::Target,
    nodes::{HOSTS, Nodes},
    patience::await_value,
};
use parking_lot::Mutex;

use super::nodes::{await_healthy, await_moves};
use crate::{
    docs::{blocks, page, section, shell_lines},
    limits::{eventually, value},
};

const N_CLIENTS: usize = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// Time limit of a statement that copies shards.
const COPY_TIMEOUT: Duration = Duration::from_secs(1200);

/// A transfer has one row for each side, and three in four transfers span two shards.
const SCHEMA: &str = "CREATE TABLE entries (side int, id int8, amount int, PRIMARY KEY (side, id))
        WITH (shard_by = 'hash(side, id)');
    CREATE TABLE filler (id int PRIMARY KEY, body text) WITH (shard_by = 'hash(id)')";
const FILLER: &str = "SELECT count(*), sum(length(body) + ascii(md5(body))) FROM filler";

#[derive(Default)]
struct Load {
    stop: AtomicBool,
    next_id: AtomicU64,
    /// True from a kill until the cluster has failed over.
    is_failing: AtomicBool,
    acknowledged: Mutex<BTreeSet<u64>>,
    /// Transfers that failed during the kill, and may have committed on any of their shards.
    unknown: Mutex<BTreeSet<u64>>,
    unexpected: Mutex<Vec<String>>,
}

impl Load {
    fn run(&self, targets: &[Target], first: usize, password: &str) {
        for target in targets.iter().cycle().skip(first).take_while(|_| !self.stop.load(SeqCst)) {
            let Ok(mut client) = Client::log_in(target, Some(password)) else {
                thread::sleep(PAUSE);
                continue;
            };
            // The client changes its node now and then, so that every node has clients.
            for _ in (0..20).take_while(|_| !self.stop.load(SeqCst) && self.transfer(&mut client)) {
                thread::sleep(PAUSE);
            }
        }
    }

    /// Returns false if the connection has ended.
    fn transfer(&self, client: &mut Client) -> bool {
        let (id, was_failing) = (self.next_id.fetch_add(1, SeqCst), self.is_failing.load(SeqCst));
        let debit = format!("BEGIN; INSERT INTO entries VALUES (0, {id}, -1)");
        let credit = format!("INSERT INTO entries VALUES (1, {id}, 1)");
        let done = [&*debit, &*credit, "COMMIT"]
            .into_iter()
            .try_for_each(|sql| client.simple(sql).map(drop));
        let Err(error) = done else {
            self.acknowledged.lock().insert(id);
            return true;
        };
        match error.code() {
            Some("40001" | "57P01") => {}
            _ if was_failing || self.is_failing.load(SeqCst) => self.unknown.lock().extend([id]),
            None => {}
            Some(_) => self.unexpected.lock().push(format!("transfer {id}: {error}")),
        }
        client.simple("ROLLBACK").is_ok()
    }

    /// Waits for further transfers, and fails if a client has seen an unexpected error.
    fn check(&self, step: &str) -> Result<()> {
        let n = self.acknowledged.lock().len();
        eventually(step, || Ok(self.acknowledged.lock().len() > n + 10))?;
        let unexpected = self.unexpected.lock();
        ensure!(unexpected.is_empty(), "{step}: {unexpected:#?}");
        println!("{step}: {n} of {} transfers acknowledged", self.next_id.load(SeqCst));
        Ok(())
    }
}

fn line(text: &str, start: &str) -> Result<String> {
    shell_lines(text).into_iter().find(|it| it.starts_with(start)).with_context(|| start.to_owned())
}

fn run_section(client: &mut Client, text: &str, heading: &str) -> Result<()> {
    client.set_read_timeout(COPY_TIMEOUT)?;
    for sql in blocks(section(text, heading)?, "sql").concat().split(';') {
        client.simple(sql).with_context(|| sql.to_owned())?;
    }
    await_moves(client, COPY_TIMEOUT)
}

fn follow_page(nodes: &mut Nodes, text: &str, load: &Load) -> Result<()> {
    load.check("one process")?;
    nodes.stop("a")?;
    for host in &HOSTS[..3] {
        nodes.start(host)?;
    }
    nodes.run("a", &line(text, "cortexdb init")?)?;
    let mut client = nodes.await_ready("b")?;
    run_section(&mut client, text, "Create a cluster")?;
    await_healthy(&mut client, "a b c")?;
    load.check("three nodes")?;

    for host in ["d", "e"] {
        nodes.start(host)?;
        nodes.await_ready(host)?;
    }
    await_value(
        &mut client,
        "SELECT kind FROM cortex.problems WHERE subject = 'the cluster'",
        "unbalanced",
    )?;
    run_section(&mut client, text, "Add nodes")?;
    await_healthy(&mut client, "a b c d e")?;
    load.check("five nodes")?;

    for host in &HOSTS[..5] {
        nodes.stop(host)?;
        nodes.start(host)?;
        client = nodes.await_ready(host)?;
    }
    await_value(&mut client, "SELECT count(DISTINCT leader) FROM cortex.shards", "4")?;
    load.check("rolling restart")?;

    load.is_failing.store(true, SeqCst);
    nodes.kill("c");
    nodes.start("f")?;
    nodes.await_ready("f")?;
    for host in ["a", "b", "d", "e", "f"] {
        nodes.await_status(host, "/primary", "200")?;
    }
    load.is_failing.store(false, SeqCst);
    run_section(&mut client, text, "Replace a lost node")?;
    await_healthy(&mut client, "a b d e f")?;
    load.check("replacement")?;

    run_section(&mut client, text, "Remove a node")?;
    nodes.await_status("a", "/readiness", "503")?;
    nodes.stop("a")?;
    await_healthy(&mut client, "b d e f")?;
    load.check("decommission")
}

#[test]
#[ignore = "nightly: runs five nodes under load for minutes"]
fn one_process_grows_to_five_nodes_and_shrinks_without_loss() -> Result<()> {
    let _alone = super::alone();
    let text = page("docs/cluster.md")?;
    let megabytes: u64 = std::env::var("CORTEX_CLUSTER_MB").map_or(Ok(1), |it| it.parse())?;
    Nodes::test(|nodes| {
        nodes.run("a", &line(&text, "cortexdb certs")?)?;
        nodes.node_line = line(&text, "cortexdb node")?;
        for line in shell_lines(&text) {
            let variable = line.strip_prefix("export ").and_then(|it| it.split_once('='));
            nodes
                .variables
                .extend(variable.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        nodes.spawn("a", "cortexdb start --listen a:5432 --data-dir data")?;
        let mut client = nodes.await_ready("a")?;
        client.simple(SCHEMA)?;
        for first in (0..megabytes).map(|it| it << 10) {
            let body =
                || String::from_iter((0..32).map(|_| format!("{:032x}", rand::random::<u128>())));
            let rows =
                String::from_iter((first..first + 1024).map(|id| format!("{id}\t{}\n", body())));
            client.copy_in("COPY filler FROM STDIN", rows.as_bytes())?;
        }
        let filler = value(&mut client, FILLER)?;

        let (load, targets) = (&Load::default(), &HOSTS.map(|it| nodes.target(it)));
        let password = &nodes.variables["POSTGRES_PASSWORD"].clone();
        thread::scope(|scope| {
            let _end = SetAtEnd(&load.stop);
            for first in 0..N_CLIENTS {
                scope.spawn(move || load.run(targets, 2 * first, password));
            }
            follow_page(nodes, &text, load)
        })?;

        let mut client = nodes.connect("f")?;
        await_value(&mut client, "SELECT count(DISTINCT leader) FROM cortex.shards", "4")?;
        assert_eq!(value(&mut client, FILLER)?, filler);
        for side in 0..2 {
            let ids = client.simple(&format!("SELECT id FROM entries WHERE side = {side}"))?.text();
            let ids = ids.iter().flatten().flatten().map(|it| it.parse());
            let stored = &ids.collect::<Result<BTreeSet<u64>, _>>()? - &*load.unknown.lock();
            if let Some(id) = stored.symmetric_difference(&load.acknowledged.lock()).next() {
                bail!(
                    "side {side} of transfer {id} contradicts the outcome that its client received"
                );
            }
        }
        for shard in 0..=4 {
            let equal =
                format!("SELECT count(*) FROM cortex.verify_replicas({shard}) WHERE is_equal");
            await_value(&mut client, &equal, "3")?;
        }
        Ok(())
    })
}
