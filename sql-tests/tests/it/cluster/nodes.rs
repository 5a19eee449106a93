//! Tests `cortexdb node` and `cortexdb init` under mistakes and faults.

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    Client, KillAtEnd,
    nodes::Nodes,
    patience::{await_value, insist},
};

use crate::limits::{eventually, fails, value};

const PATIENCE: Duration = Duration::from_secs(90);
const INIT: &str = "cortexdb init --connect $HOST:7400";
const COUNT: &str = "SELECT count(*) FROM t";
const META_LEADER: &str =
    "SELECT node_name FROM cortex.replicas WHERE shard_id = 0 AND role <> 'follower'";
const PROBLEMS: &str = "SELECT coalesce(string_agg(DISTINCT kind, ' '), '') FROM cortex.problems
    WHERE kind ~ '^(node|replica|shard|zone|under|not)_'";

pub(super) fn await_moves(client: &mut Client, limit: Duration) -> Result<()> {
    let since = Instant::now();
    loop {
        let sql =
            "SELECT subject, phase, error FROM cortex.rebalance_status() WHERE phase <> 'done'";
        let open = client.simple(sql).map(|it| it.text());
        if open.as_ref().is_ok_and(Vec::is_empty) {
            return Ok(());
        }
        ensure!(since.elapsed() < limit, "{open:?}");
        thread::sleep(Duration::from_millis(200));
    }
}

/// Waits until exactly these nodes hold the replicas, and each shard has voters in three zones.
pub(super) fn await_healthy(client: &mut Client, names: &str) -> Result<()> {
    let holders =
        "SELECT string_agg(DISTINCT node_name, ' ' ORDER BY node_name) FROM cortex.replicas";
    await_value(client, holders, names)?;
    let spread = "SELECT DISTINCT count(*) = 3 AND count(DISTINCT zone) = 3 AND bool_and(votes)
        FROM cortex.replicas JOIN cortex.nodes n ON name = node_name AND n.role = 'node'
        GROUP BY shard_id";
    await_value(client, spread, "t")?;
    await_value(client, PROBLEMS, "")
}

fn fill(client: &mut Client) -> Result<()> {
    insist(client, "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)", PATIENCE)?;
    insist(client, "INSERT INTO t SELECT generate_series(1, 100) ON CONFLICT DO NOTHING", PATIENCE)
}

fn is_rejected(nodes: &mut Nodes, host: &str, line: &str, cause: &str) -> Result<()> {
    nodes.spawn(host, line)?;
    ensure!(
        !nodes.await_exit(host)?.success() && nodes.log(host).contains(cause),
        "{line}: {cause}"
    );
    Ok(())
}

#[test]
fn init_needs_all_nodes_can_be_repeated_and_succeeds_once() -> Result<()> {
    let _alone = super::alone();
    Nodes::test(|nodes| {
        for host in ["a", "b"] {
            nodes.start(host)?;
            nodes.await_log(host, "waiting for a cluster")?;
        }
        nodes.await_status("a", "/liveness", "200")?;
        nodes.await_status("a", "/readiness", "503")?;
        assert_eq!(
            Client::connect(&nodes.target("a")).err().as_ref().and_then(|it| it.code()),
            Some("57P03")
        );
        let from_f = |flags: &str| format!("cortexdb init --connect a:7400 {flags}");
        is_rejected(nodes, "f", &from_f("--replicas 2"), "must be 1, 3, 5 or 7")?;
        is_rejected(nodes, "f", &from_f("--replicas 1 --wait 0"), "cannot be reached")?;
        ensure!(
            !nodes.data_dir("a").join("meta").exists()
                && !nodes.data_dir("b").join("meta").exists()
        );

        // Two concurrent commands create one cluster, and wait for five nodes until they are killed.
        nodes.start("c")?;
        nodes.variables.insert("POSTGRES_PASSWORD".to_owned(), "secret".to_owned());
        let mut commands = Vec::new();
        for host in ["a", "b"] {
            let mut command = nodes.command(host, &format!("{INIT} --shards 3 --replicas 5"))?;
            commands.push(KillAtEnd(command.stderr(Stdio::null()).spawn()?));
        }
        for host in ["a", "b", "c"] {
            nodes.await_log(host, "has replicated the shards")?;
        }
        drop(commands);
        is_rejected(nodes, "f", &from_f("--shards 2"), "has 3 shards, not 2")?;
        for host in ["a", "b", "c"] {
            nodes.kill(host);
            nodes.start(host)?;
        }
        ensure!(nodes.run("c", INIT)?.contains("nodes: 3, shards: 3, replicas of each shard: 3"));
        let mut client = nodes.connect("b")?;
        await_healthy(&mut client, "a b c")?;
        await_value(&mut client, "SELECT count(DISTINCT leader) FROM cortex.shards", "3")?;
        fill(&mut client)?;
        insist(&mut client, "DROP TABLE t", PATIENCE)?;
        insist(&mut client, "SELECT cortex.undrop('t')", PATIENCE)?;
        assert_eq!(value(&mut client, COUNT)?, "100");
        let follower =
            "SELECT min(node_id) FROM cortex.replicas WHERE shard_id = 1 AND role = 'follower'";
        let follower = value(&mut client, follower)?;
        client.simple(&format!("SELECT cortex.remove_replica(1, {follower}, force => true)"))?;
        await_value(&mut client, PROBLEMS, "under_replicated")?;
        await_value(
            &mut client,
            "SELECT reason FROM cortex.rebalance_plan()",
            "a replica is missing",
        )?;
        client.simple("SELECT cortex.rebalance_start()")?;
        await_healthy(&mut client, "a b c")?;
        ensure!(nodes.get("b", "/metrics")?.contains("cortexdb_shard_term{shard=\"3\""));
        is_rejected(nodes, "f", &from_f(""), "is already initialized")?;
        nodes.run("b", &format!("{INIT} --if-not-exists"))?;

        let refused = client.simple("SELECT cortex.add_replica(0)").err();
        ensure!(format!("{refused:?}").contains("the nodes place the replicas"), "{refused:?}");
        fails(&mut client, "SELECT cortex.decommission('x')", "42704")?;
        fails(&mut client, "SELECT cortex.decommission('a')", "55000")?;
        let twin = nodes.node_line.replace("--name $HOST", "--name a");
        is_rejected(nodes, "d", &twin, "choose another --name")?;
        let shard = "cortexdb shard --join a,b,c --listen e:7400 --data-dir data";
        is_rejected(nodes, "e", shard, "the cluster consists of nodes")
    })
}

#[test]
fn node_with_a_wiped_disk_holds_nothing_until_it_is_refilled() -> Result<()> {
    let _alone = super::alone();
    Nodes::test(|nodes| {
        nodes.form(1)?;
        let mut client = nodes.connect("a")?;
        fill(&mut client)?;
        let wiped = &value(&mut client, META_LEADER)?;
        nodes.kill(wiped);
        fs::remove_dir_all(nodes.data_dir(wiped))?;
        nodes.start(wiped)?;
        ensure!(nodes.run(wiped, &format!("{INIT} --if-not-exists"))?.contains("already"));
        nodes.await_status(wiped, "/primary", "200")?;
        let mut client = nodes.connect(wiped)?;
        await_value(&mut client, PROBLEMS, "node_replaced")?;
        await_value(&mut client, COUNT, "100")?;
        nodes.await_status(wiped, "/readiness", "503")?;
        ensure!(!nodes.data_dir(wiped).join("shard-1").exists());
        await_value(&mut client, "SELECT count(*) FROM cortex.rebalance_plan()", "2")?;
        client.simple("SELECT cortex.rebalance_start()")?;
        nodes.await_ready(wiped)?;
        await_healthy(&mut client, "a b c")?;

        // The refilled node is the only survivor.
        for host in ["a", "b", "c"].into_iter().filter(|it| it != wiped) {
            nodes.kill(host);
        }
        nodes.await_status(wiped, "/readiness", "503")?;
        let up = "SELECT string_agg(DISTINCT coalesce(name, role), ' ') FROM cortex.nodes
            WHERE state = 'up'";
        await_value(&mut client, up, wiped)?;
        let fixes = "SELECT count(*) || ' ' || count(fix) FROM cortex.problems
            WHERE kind = 'node_down'";
        await_value(&mut client, fixes, "2 0")?;
        nodes.kill(wiped);
        ensure!(nodes.run(wiped, "cortexdb check data")?.contains("shard 1: intact"));
        nodes.run(wiped, "cortexdb recover data")?;
        nodes.start(wiped)?;
        eventually("the survivor serves", || Ok(nodes.connect(wiped).is_ok()))?;
        let mut client = nodes.connect(wiped)?;
        client.simple("SELECT cortex.promote(1, force => true)")?;
        for host in ["a", "b", "c"].into_iter().filter(|it| it != wiped) {
            fs::remove_dir_all(nodes.data_dir(host))?;
            nodes.start(host)?;
            nodes.await_status(host, "/primary", "200")?;
        }
        client.simple("SELECT cortex.rebalance_start()")?;
        await_moves(&mut client, PATIENCE)?;
        await_healthy(&mut client, "a b c")?;
        await_value(&mut client, COUNT, "100")
    })
}

#[test]
fn decommission_survives_the_death_of_its_gateway_and_coordinator() -> Result<()> {
    let _alone = super::alone();
    Nodes::test(|nodes| {
        nodes.node_line = nodes.node_line.replace("$ZONE", "$HOST");
        nodes.form(2)?;
        nodes.start("d")?;
        let mut client = nodes.await_ready("d")?;
        fill(&mut client)?;
        let first = value(&mut client, META_LEADER)?;
        nodes
            .connect(&first)?
            .simple(&format!("SELECT cortex.decommission('{first}', wait => false)"))?;
        nodes.kill(&first);
        await_moves(&mut client, PATIENCE)?;
        await_healthy(&mut client, &"a b c d".replace(&format!("{first} "), ""))?;
        client.simple(&format!("SELECT cortex.decommission('{first}')"))?;
        is_rejected(nodes, &first, &nodes.node_line.clone(), "was decommissioned")?;

        // A running meta leader decommissions itself.
        nodes.start("e")?;
        let mut client = nodes.await_ready("e")?;
        let second = value(&mut client, META_LEADER)?;
        nodes.connect(&second)?.simple(&format!("SELECT cortex.decommission('{second}')"))?;
        let is_deleted = |name| !nodes.data_dir(&second).join(name).exists();
        eventually("its replicas are deleted", || {
            Ok(["meta", "shard-1", "shard-2"].into_iter().all(is_deleted))
        })?;
        await_value(&mut client, PROBLEMS, "")?;
        await_value(&mut client, COUNT, "100")
    })
}

/// Forwards the connections of a new port to `target`, and counts their bytes.
fn counting_proxy(target: String) -> Result<(String, Arc<AtomicUsize>)> {
    let (listener, n_bytes) = (TcpListener::bind("127.0.0.1:0")?, Arc::new(AtomicUsize::new(0)));
    let result = (listener.local_addr()?.to_string(), n_bytes.clone());
    thread::spawn(move || {
        for client in listener.incoming().flatten().map(Arc::new) {
            let Ok(server) = TcpStream::connect(&target).map(Arc::new) else { continue };
            for (from, to) in [(client.clone(), server.clone()), (server, client)] {
                let (n_bytes, mut buffer) = (n_bytes.clone(), [0; 4096]);
                thread::spawn(move || {
                    while let Ok(n @ 1..) = (&*from).read(&mut buffer)
                        && (&*to).write_all(&buffer[..n]).is_ok()
                    {
                        n_bytes.fetch_add(n, Ordering::Relaxed);
                    }
                    to.shutdown(Shutdown::Both)
                });
            }
        }
    });
    Ok(result)
}

#[test]
fn single_node_bypasses_the_network_and_drains_open_transactions() -> Result<()> {
    Nodes::test(|nodes| {
        let (proxy, n_bytes) = counting_proxy(nodes.address("a"))?;
        nodes.node_line = nodes.node_line.replace("--join a,b,c", &format!("--advertise {proxy}"));
        nodes.start("a")?;
        nodes.run("a", &format!("{INIT} --replicas 1 --shards 2"))?;
        let (mut busy, mut idle) = (nodes.await_ready("a")?, nodes.connect("a")?);
        busy.simple("CREATE TABLE t (id int PRIMARY KEY, v text) WITH (shard_by = 'hash(id)')")?;
        busy.simple(
            "BEGIN; INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(1, 2000) g",
        )?;
        assert_eq!(busy.simple("TABLE t")?.rows.len(), 2000);
        ensure!(n_bytes.load(Ordering::Relaxed) < 1_000_000);

        nodes.terminate("a")?;
        eventually("the idle session ends", || Ok(idle.simple("SELECT 1").is_err()))?;
        nodes.await_status("a", "/readiness", "503")?;
        assert_eq!(busy.simple("COMMIT")?.tag, "COMMIT");
        ensure!(nodes.await_exit("a")?.success());
        is_rejected(
            nodes,
            "a",
            "cortexdb start --listen a:5432 --data-dir data",
            "`cortexdb node`",
        )?;
        nodes.start("a")?;
        assert_eq!(value(&mut nodes.await_ready("a")?, COUNT)?, "2000");

        // Another database is not adopted into this cluster, or onto an open port.
        let start = "cortexdb start --listen b:5432 --data-dir data --shards 1";
        nodes.spawn("b", start)?;
        nodes.await_ready("b")?;
        nodes.stop("b")?;
        let node = "cortexdb node --listen b:5432 --data-dir data --join a,b --cluster-listen";
        is_rejected(nodes, "b", &format!("{node} b:7400"), "holds another database")?;
        is_rejected(nodes, "b", &format!("{node} 0.0.0.0:0"), "without cluster certificates")?;
        nodes.spawn("b", start)?;
        nodes.await_ready("b").map(drop)
    })
}

#[test]
fn cluster_restarts_at_new_addresses_with_late_volumes() -> Result<()> {
    let _alone = super::alone();
    Nodes::test(|nodes| {
        nodes.form(1)?;
        fill(&mut nodes.connect("a")?)?;
        let rename = |nodes: &Nodes, host, from, to| {
            fs::rename(nodes.data_dir(host).join(from), nodes.data_dir(host).join(to))
        };
        for host in ["a", "b", "c"] {
            nodes.kill(host);
            nodes.renumber(host)?;
            rename(nodes, host, "meta", "unmounted")?;
        }
        for host in ["a", "b", "c"] {
            nodes.start(host)?;
            nodes.await_log(host, "the meta replica is stopped")?;
            rename(nodes, host, "unmounted", "meta")?;
        }
        let mut client = nodes.await_ready("a")?;
        await_healthy(&mut client, "a b c")?;
        await_value(&mut client, COUNT, "100")
    })
}

#[test]
fn placement_keeps_the_fault_tolerance_and_leaves_a_failing_target() -> Result<()> {
    let _alone = super::alone();
    Nodes::test(|nodes| {
        nodes.form(1)?;
        nodes.start("d")?;
        nodes.await_ready("d")?;
        let mut client = nodes.connect("b")?;
        fill(&mut client)?;
        let follower =
            "SELECT min(node_id) FROM cortex.replicas WHERE shard_id = 1 AND role = 'follower'";
        let follower = value(&mut client, follower)?;
        fails(&mut client, &format!("SELECT cortex.remove_replica(1, {follower})"), "55000")?;
        fails(&mut client, "SELECT cortex.set_replication(1, 'async')", "55000")?;
        fails(&mut client, "SELECT cortex.decommission('c')", "55000")?;

        // A file blocks the directory of the copy.
        fs::write(nodes.data_dir("d").join("shard-1.new"), "")?;
        client.simple("SELECT cortex.decommission('c', wait => false, force => true)")?;
        let failing =
            "SELECT count(*) FROM cortex.rebalance_status() WHERE error LIKE '%could not copy%'";
        await_value(&mut client, failing, "1")?;
        client.simple("SELECT cortex.rebalance_stop()")?;
        await_value(&mut client, &format!("{failing} AND phase <> 'aborted'"), "0")?;
        client.simple("SELECT cortex.decommission('c', wait => false, force => true)")?;
        await_value(&mut client, failing, "1")?;
        nodes.kill("d");
        nodes.start("f")?;
        nodes.await_ready("f")?;
        client.simple("SELECT cortex.rebalance_start()")?;
        await_moves(&mut client, PATIENCE)?;
        let voters = "SELECT string_agg(node_name || votes::int, ' ' ORDER BY node_name)
            FROM cortex.replicas WHERE shard_id = 1";
        await_value(&mut client, voters, "a1 b1 f1")?;
        await_value(
            &mut client,
            "SELECT subject FROM cortex.problems WHERE kind = 'zone_shared'",
            "shard 0",
        )?;
        await_value(&mut client, COUNT, "100")
    })
}
