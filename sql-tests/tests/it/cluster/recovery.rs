//! The runbooks of docs/recovery.md, each after the loss that it describes.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClientError, ClusterServer,
    cluster::{ClusterOptions, Node},
    patience::{await_value, insist},
};

use crate::{
    backup::{back_up, program, refused},
    docs::{blocks, page, section},
};

/// Limit of every wait, generous for a busy machine.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

const COUNT: &str = "SELECT count(*) FROM t";
const CREATE: &str = "CREATE TABLE t (id int PRIMARY KEY); \
                      INSERT INTO t SELECT generate_series(1, 100)";

pub(super) fn value(client: &mut Client, sql: &str) -> Result<String> {
    client.simple(sql)?.text().into_iter().flatten().flatten().next().context("no value")
}

pub(super) fn await_log(cluster: &ClusterServer, node: Node, text: &str) -> Result<()> {
    let since = Instant::now();
    while !cluster.log(node).contains(text) {
        ensure!(since.elapsed() < PATIENCE, "{node} did not log {text:?}: {}", cluster.logs());
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Adds replicas to a shard, waits for all of its replicas, and sets the replication mode.
pub(super) fn replicate(client: &mut Client, shard: u32, nodes: &[u32], mode: &str) -> Result<()> {
    for node in nodes {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
    }
    let lagging = format!(
        "SELECT count(*) FROM cortex.replicas WHERE shard_id = {shard} AND \
         (state <> 'up' OR role = 'follower' AND lag_bytes IS DISTINCT FROM 0)"
    );
    await_value(client, &lagging, "0")?;
    client.simple(&format!("SELECT cortex.set_replication({shard}, '{mode}')"))?;
    Ok(())
}

fn lines_of(heading: &str, language: &str) -> Result<Vec<String>> {
    let text = page("docs/recovery.md")?;
    let text = blocks(section(&text, heading)?, language).concat();
    Ok(text.lines().map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect())
}

/// Runs the shell commands of a section with `paths` in place of its own. Returns their output.
fn run_commands(heading: &str, paths: &[&Path]) -> Result<String> {
    let (mut paths, mut output) = (paths.iter(), String::new());
    for line in lines_of(heading, "sh")? {
        let mut words = line.split_whitespace().skip(1);
        let mut command = program(words.next().context("no command")?)?;
        for word in words {
            match word.starts_with('/') {
                true => command.arg(paths.next().context("too few paths")?),
                false => command.arg(word),
            };
        }
        let ended = command.output()?;
        output += &String::from_utf8_lossy(&ended.stderr);
        ensure!(ended.status.success(), "{line}: {output}");
    }
    Ok(output)
}

fn run_statements(client: &mut Client, heading: &str) -> Result<()> {
    for sql in lines_of(heading, "sql")? {
        client.simple(&sql).with_context(|| sql.clone())?;
    }
    Ok(())
}

/// Runs the commands of a section, then its statements. Returns the output of the commands.
pub(super) fn follow_runbook(
    client: &mut Client,
    heading: &str,
    paths: &[&Path],
) -> Result<String> {
    let output = run_commands(heading, paths)?;
    run_statements(client, heading).map(|()| output)
}

pub(super) fn await_voters(client: &mut Client, shard: u32, nodes: &str) -> Result<()> {
    let voters = format!(
        "SELECT string_agg(node_id::text, ' ' ORDER BY node_id) FROM cortex.replicas \
         WHERE shard_id = {shard} AND votes"
    );
    await_value(client, &voters, nodes)
}

/// Starts shard 1, a gateway and three voting meta processes, which are the nodes 0, 2 and 3.
pub(super) fn three_metas() -> Result<(ClusterServer, Client)> {
    let options = ClusterOptions { n_metas: 3, ..ClusterOptions::new(1, 1)? };
    let cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    replicate(&mut client, 0, &[], "raft")?;
    client.simple(CREATE)?;
    Ok((cluster, client))
}

/// Starts shard 1 with voting replicas on the nodes 2 and 3, which have no shard of their own.
pub(super) fn three_replicas() -> Result<(ClusterServer, Client)> {
    let mut cluster = ClusterServer::start(1, 1)?;
    let mut client = cluster.connect(1)?;
    for node in ["2", "3"] {
        cluster.add_replica(1)?;
        await_value(&mut client, "SELECT count(*) FROM cortex.replicas WHERE shard_id = 1", node)?;
    }
    replicate(&mut client, 1, &[], "raft")?;
    client.simple(CREATE)?;
    await_value(&mut client, "SELECT count(*) FROM cortex.verify_replicas(1) WHERE is_equal", "3")?;
    Ok((cluster, client))
}

pub(super) fn restart_on_new_disk(cluster: &mut ClusterServer, node: Node) -> Result<()> {
    cluster.kill(node)?;
    fs::remove_dir_all(cluster.data_dir(node))?;
    cluster.restart(node)
}

#[test]
fn shard_process_on_a_new_disk_replaces_the_old_node() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_replicas()?;
    restart_on_new_disk(&mut cluster, Node::Replica(1))?;
    let mut checked = || {
        await_value(&mut client, "SELECT count(*) FROM cortex.replicas WHERE shard_id = 1", "4")?;
        follow_runbook(&mut client, "A shard process lost its disk", &[])?;
        let listed = "SELECT count(*) FROM cortex.nodes WHERE role = 'node' AND node_id = 2";
        ensure!(value(&mut client, listed)? == "0", "the dead node stays in cortex.nodes");
        await_log(&cluster, Node::Replica(1), "the data directory of node 2")?;
        await_voters(&mut client, 1, "1 3 4")?;
        cluster.kill(Node::Shard(1))?;
        insist(&mut client, "INSERT INTO t VALUES (0) ON CONFLICT DO NOTHING", PATIENCE)?;
        await_value(&mut client, COUNT, "101")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn meta_process_on_a_new_disk_at_its_old_address_votes() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_metas()?;
    restart_on_new_disk(&mut cluster, Node::MetaFollower(1))?;
    let mut checked = || {
        await_value(&mut client, "SELECT state FROM cortex.replicas WHERE node_id = 4", "up")?;
        await_value(&mut client, "SELECT lag_bytes FROM cortex.replicas WHERE node_id = 4", "0")?;
        // This call waits for admissions. With a fourth voter, one machine would end the quorum.
        client.simple("SELECT cortex.set_replication(0, 'raft')")?;
        thread::sleep(Duration::from_millis(500));
        cluster.kill(Node::MetaFollower(1))?;
        insist(&mut client, "COMMENT ON TABLE t IS 'two of three machines'", PATIENCE)?;
        cluster.restart(Node::MetaFollower(1))?;
        // The removal waits only for the admission of replicas that have rejoined.
        await_value(&mut client, "SELECT state FROM cortex.replicas WHERE node_id = 4", "up")?;
        client.simple("SELECT cortex.remove_replica(0, 2)")?;
        await_voters(&mut client, 0, "0 3 4")?;
        cluster.kill(Node::Meta)?;
        insist(&mut client, "CREATE TABLE IF NOT EXISTS u (id int PRIMARY KEY)", PATIENCE)?;
        await_voters(&mut client, 0, "0 3 4")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn meta_processes_at_new_addresses_keep_their_votes() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_metas()?;
    let mut checked = || {
        cluster.kill(Node::MetaFollower(1))?;
        await_value(&mut client, "SELECT state FROM cortex.replicas WHERE node_id = 2", "down")?;
        follow_runbook(&mut client, "A meta process lost its disk", &[])?;
        await_voters(&mut client, 0, "0 3")?;
        // The leader has to find the other voter, whose address it does not know.
        cluster.kill(Node::Meta)?;
        cluster.kill(Node::MetaFollower(2))?;
        cluster.change_port(Node::MetaFollower(2))?;
        cluster.add_flags(Node::Meta, &["--join", &cluster.address(Node::MetaFollower(2))?])?;
        cluster.restart(Node::MetaFollower(2))?;
        cluster.restart(Node::Meta)?;
        cluster.stop(Node::Gateway(1))?;
        cluster.restart(Node::Gateway(1))?;
        await_voters(&mut cluster.connect(1)?, 0, "0 3")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn shard_without_quorum_continues_on_its_survivor() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_replicas()?;
    let mut checked = || {
        // Node 3 misses a commit.
        cluster.kill(Node::Replica(2))?;
        client.simple("INSERT INTO t VALUES (-1)")?;
        cluster.kill(Node::Shard(1))?;
        cluster.kill(Node::Replica(1))?;
        cluster.restart(Node::Replica(2))?;
        client.simple("SELECT cortex.promote(1, force => true)")?;
        await_voters(&mut client, 1, "3")?;
        insist(&mut client, "INSERT INTO t VALUES (0) ON CONFLICT DO NOTHING", PATIENCE)?;
        // The old voters return with the missed commit, and cannot outvote the survivor.
        cluster.restart(Node::Shard(1))?;
        cluster.restart(Node::Replica(1))?;
        await_voters(&mut client, 1, "1 2 3")?;
        await_log(&cluster, Node::Shard(1), ".lost-")?;
        await_value(&mut client, "SELECT min(id) FROM t", "0")?;
        // This time the leader survives.
        cluster.kill(Node::Shard(1))?;
        cluster.kill(Node::Replica(1))?;
        follow_runbook(&mut client, "A shard lost its quorum", &[])?;
        insist(&mut client, "INSERT INTO t VALUES (101) ON CONFLICT DO NOTHING", PATIENCE)?;
        await_value(&mut client, COUNT, "102")?;
        await_value(&mut client, "SELECT count(*) FROM cortex.nodes WHERE state = 'down'", "0")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn meta_survivor_becomes_the_only_voter_and_old_processes_rejoin() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_metas()?;
    let (survivor, lost) = (Node::MetaFollower(1), [Node::Meta, Node::MetaFollower(2)]);
    let directory = cluster.data_dir(survivor);
    let mut checked = || {
        // The survivor misses a table, a rewrite and the start of a gateway.
        let lag = "SELECT lag_bytes FROM cortex.replicas WHERE node_id = 2";
        await_value(&mut client, lag, "0")?;
        cluster.kill(survivor)?;
        cluster.stop(Node::Gateway(1))?;
        cluster.restart(Node::Gateway(1))?;
        client = cluster.connect(1)?;
        client.simple("CREATE TABLE missed (id int PRIMARY KEY); INSERT INTO missed VALUES (1)")?;
        client.simple("ALTER TABLE t ALTER id TYPE bigint")?;
        lost.into_iter().try_for_each(|node| cluster.kill(node))?;
        cluster.restart(survivor)?;
        let promoted = client.simple("SELECT cortex.promote(0, force => true)");
        let is_refused = matches!(&promoted, Err(ClientError::Db(error)) if error.code == "55000");
        ensure!(is_refused, "promotion without a quorum: {promoted:?}");
        refused(program("recover")?.arg(&directory), &["in use by another cortexdb"])?;

        cluster.stop(survivor)?;
        let report = follow_runbook(&mut client, "The meta quorum is lost", &[&directory])?;
        for line in ["node 2 is the only meta process", "removed meta process 3", "may be lost"] {
            ensure!(report.contains(line), "{report}");
        }
        cluster.restart(survivor)?;
        insist(&mut client, "CREATE TABLE IF NOT EXISTS u (id int PRIMARY KEY)", PATIENCE)?;
        await_voters(&mut client, 0, "2")?;
        await_value(&mut client, COUNT, "100")?;
        await_value(&mut client, "SELECT count(*) FROM missed", "1")?;
        client.simple("SELECT cortex.confirm_recovery()")?;
        await_value(&mut client, "SELECT count(*) FROM u", "0")?;
        // The old majority must not take over, even while the survivor is down.
        cluster.kill(survivor)?;
        lost.into_iter().try_for_each(|node| cluster.restart(node))?;
        await_log(&cluster, Node::Meta, "was recovered without this process")?;
        cluster.restart(survivor)?;
        let voters = "SELECT count(*) FROM cortex.replicas WHERE shard_id = 0 AND votes";
        await_value(&mut client, voters, "3")?;
        cluster.kill(survivor)?;
        insist(&mut client, "ALTER TABLE u ADD COLUMN IF NOT EXISTS v int", PATIENCE)?;
        cluster.kill(Node::Shard(1))?;
        cluster.restart(Node::Shard(1))?;
        await_value(&mut client, COUNT, "100")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn lost_cluster_is_restored_from_its_backup() -> Result<()> {
    let _alone = super::alone();
    let folder = tempfile::tempdir()?;
    let (backup, restored) = (folder.path().join("backup"), folder.path().join("restored"));
    let old = ClusterServer::start(2, 1)?;
    let mut client = old.connect(1)?;
    client.simple(CREATE)?;
    replicate(&mut client, 1, &[2], "raft")?;
    back_up(&old.target(1)?, &backup)?;
    drop(old);
    run_commands("Everything is lost", &[&backup, &restored])?;
    let options = ClusterOptions { directory: Some(restored), ..ClusterOptions::new(2, 1)? };
    let cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    run_statements(&mut client, "Everything is lost").with_context(|| cluster.logs())?;
    await_voters(&mut client, 1, "1 2")?;
    await_value(&mut client, COUNT, "100")
}
