//! Three devices and a Raft cluster edit the same rows under faults, and end as a model predicts.
//!
//! The model shares no code with the server. Every written note is unique, so it must end as the
//! row's note, be listed in a conflict, or have been replaced by a writer that saw it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, atomic::Ordering::SeqCst},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    cluster::{ClusterServer, Node, free_port},
    patience::{await_value, insist},
    raft::replicate,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{Device, Relay, rows, server_with};
use crate::subscriptions::move_slots;

const N_ROWS: i64 = 12;

const PATIENCE: Duration = Duration::from_secs(120);

const TABLES: &str =
    "CREATE TABLE users (id int PRIMARY KEY, total bigint DEFAULT 0, high int DEFAULT 0,
        tags text[] DEFAULT '{}', doc jsonb DEFAULT '{}', note text DEFAULT '', extra0 int)
        WITH (shard_by = 'hash(id)');
    ALTER TABLE users ALTER total SET (merge = 'sum'), ALTER high SET (merge = 'max'),
        ALTER tags SET (merge = 'set'), ALTER doc SET (merge = 'json');
    CREATE TABLE items (id int PRIMARY KEY, n int CHECK (n >= 0)) WITH (shard_by = 'hash(id)');
    CREATE KEYSPACE kv;
    CREATE PUBLICATION p FOR ALL TABLES WITH (sync = true)";

#[derive(Default)]
struct Model {
    totals: BTreeMap<i64, i64>,
    highs: BTreeMap<i64, i64>,
    /// The row, the tag, and its writer.
    tags: BTreeSet<(i64, String, usize)>,
    members: BTreeMap<(i64, usize), i64>,
    /// The notes that no writer has replaced.
    notes: BTreeSet<String>,
    /// The writer of each item.
    items: BTreeMap<i64, usize>,
    rejected: BTreeSet<i64>,
    n_hits: i64,
    n_edits: i64,
}

impl Model {
    /// Makes one random edit. Writer 0 is a client of the cluster.
    fn edit(&mut self, client: &mut Client, writer: usize, random: &mut StdRng) -> Result<()> {
        self.n_edits += 1;
        let (id, n) = (random.random_range(1..=N_ROWS), self.n_edits);
        let update = |set: String| format!("UPDATE users SET {set} WHERE id = {id}");
        let own_tag = self.tags.iter().find(|it| (it.0, it.2) == (id, writer)).cloned();
        let own_item = self.items.iter().find(|it| *it.1 == writer).map(|it| *it.0);
        let sql = match (random.random_range(0..11), own_tag, own_item) {
            // The rows of a device's transaction are on all shards.
            (0..=2, ..) if writer > 0 => {
                (1..=N_ROWS).for_each(|id| *self.totals.entry(id).or_default() += n * id);
                format!("UPDATE users SET total = total + {n} * id")
            }
            (3, ..) => {
                let high = random.random_range(1..1000);
                self.highs.entry(id).and_modify(|it| *it = high.max(*it)).or_insert(high);
                update(format!("high = greatest(high, {high})"))
            }
            (4, Some(tag), _) => {
                self.tags.remove(&tag);
                update(format!("tags = array_remove(tags, '{}')", tag.1))
            }
            (4 | 5, ..) => {
                self.tags.insert((id, format!("t{n}"), writer));
                update(format!("tags = tags || 't{n}'::text"))
            }
            (6, ..) => {
                self.members.insert((id, writer), n);
                update(format!("doc = doc || '{{\"{writer}\": {n}}}'"))
            }
            (7, ..) => {
                let seen =
                    rows(client, &(update(format!("note = 'n{n}'")) + " RETURNING old.note"))?;
                self.notes.remove(&seen);
                self.notes.insert(format!("n{n}"));
                return Ok(());
            }
            (8, _, Some(item)) => {
                self.items.remove(&item);
                format!("DELETE FROM items WHERE id = {item}")
            }
            (8, ..) if writer > 0 => {
                self.rejected.insert(n);
                format!(
                    "{}; INSERT INTO items VALUES ({n}, -1)",
                    update("total = total + 1".into())
                )
            }
            (9, ..) => {
                self.items.insert(n, writer);
                format!("INSERT INTO items VALUES ({n}, 1)")
            }
            _ => {
                self.n_hits += n;
                format!("INCR \"hits\" BY {n}")
            }
        };
        rows(client, &sql).map(drop)
    }

    fn check(&self, client: &mut Client) -> Result<()> {
        let mut expect = |sql: &str, mut expected: Vec<String>| {
            expected.sort();
            let (found, expected) = (rows(client, sql)?, expected.join(";"));
            ensure!(found == expected, "{sql}: {found}, not {expected}");
            Ok(())
        };
        let pairs = |values: &BTreeMap<i64, i64>| {
            values.iter().map(|it| format!("{}|{}", it.0, it.1)).collect()
        };
        expect("SELECT id, total FROM users WHERE total > 0", pairs(&self.totals))?;
        expect("SELECT id, high FROM users WHERE high > 0", pairs(&self.highs))?;
        expect(
            "SELECT id, unnest(tags) FROM users",
            self.tags.iter().map(|it| format!("{}|{}", it.0, it.1)).collect(),
        )?;
        let members = self.members.iter().map(|((id, writer), n)| format!("{id}|{writer}|{n}"));
        expect("SELECT id, key, value FROM users, jsonb_each(doc)", members.collect())?;
        expect("SELECT id FROM items", self.items.keys().map(i64::to_string).collect())?;
        expect("SELECT value FROM kv", vec![self.n_hits.to_string()])?;
        let rejected =
            "SELECT key ->> 'id' FROM cortex.sync_conflicts WHERE table_name = 'public.items'";
        expect(rejected, self.rejected.iter().map(i64::to_string).collect())?;
        let notes = rows(
            client,
            "SELECT note FROM users UNION SELECT lost ->> 'note' FROM cortex.sync_conflicts",
        )?;
        let lost = Vec::from_iter(
            self.notes.iter().filter(|it| !notes.split(';').any(|kept| kept == *it)),
        );
        ensure!(lost.is_empty(), "the notes {lost:?} have disappeared");
        Ok(())
    }
}

/// Starts a device whose clock differs by so many seconds, if libfaketime is given.
fn device_server(faketime: Option<&Path>, seconds: i64, directory: &Path) -> Result<CortexServer> {
    let Some(library) = faketime else { return CortexServer::start(1) };
    let variables =
        format!("LD_PRELOAD='{}' DONT_FAKE_MONOTONIC=1 FAKETIME={seconds:+}", library.display());
    let server = server_with(&variables, &directory.join(format!("cortexdb{seconds}")))?;
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs().cast_signed();
    let is_skewed = format!("SELECT abs(extract(epoch FROM now()) - {}) < 60", now + seconds);
    ensure!(rows(&mut server.connect()?, &is_skewed)? == "t", "the clock is not skewed");
    Ok(server)
}

struct Run {
    cluster: ClusterServer,
    devices: Vec<Device>,
    /// One for each gateway.
    relays: Vec<Arc<Relay>>,
    model: Model,
    random: StdRng,
}

impl Run {
    fn start(seed: u64, faketime: Option<&Path>) -> Result<Run> {
        let mut cluster = ClusterServer::start_with_lease(3, 2, Duration::from_secs(5))?;
        let (mut relays, mut hosts, mut devices) = (Vec::new(), Vec::new(), Vec::new());
        for node in [Node::Gateway(1), Node::Gateway(2)] {
            let http = format!("127.0.0.1:{}", free_port()?);
            cluster.stop(node)?;
            cluster.add_flags(node, &["--http", &http, "--drain-delay", "0"])?;
            cluster.restart(node)?;
            let (relay, host) = Relay::start(http)?;
            relays.push(relay);
            hosts.push(host);
        }
        let mut client = cluster.connect(1)?;
        replicate(&mut client)?;
        TABLES.split(";\n").try_for_each(|it| rows(&mut client, it).map(drop))?;
        rows(
            &mut client,
            &format!("INSERT INTO users (id) SELECT generate_series(1, {N_ROWS}); PUT \"hits\" 0"),
        )?;
        for seconds in [0, -86_400 * 400, 7200] {
            let mut device = Device::start(device_server(faketime, seconds, cluster.directory())?)?;
            hosts.reverse();
            device.run(&format!(
                "CREATE SUBSCRIPTION s CONNECTION 'http://postgres@{}' PUBLICATION p \
                 WITH (sync = true, sync_interval = '100ms')",
                hosts.join(",")
            ))?;
            device.sync()?;
            devices.push(device);
        }
        Ok(Run {
            cluster,
            devices,
            relays,
            model: Model::default(),
            random: StdRng::seed_from_u64(seed),
        })
    }

    fn edit_on_devices(&mut self, n_edits: usize) -> Result<()> {
        for _ in 0..n_edits {
            let at = self.random.random_range(0..self.devices.len());
            self.model.edit(&mut self.devices[at].sql, at + 1, &mut self.random)?;
            thread::sleep(Duration::from_millis(self.random.random_range(0..20)));
        }
        Ok(())
    }

    fn round(&mut self, round: usize) -> Result<()> {
        // A client of the cluster cannot repeat a write whose outcome is unknown.
        let mut client = self.cluster.connect(1 + round % 2)?;
        insist(&mut client, "UPDATE users SET high = high", PATIENCE)?;
        (0..5).try_for_each(|_| self.model.edit(&mut client, 0, &mut self.random))?;
        let change = match round % 3 {
            0 => format!("ALTER TABLE users RENAME extra{round} TO renamed{round}"),
            1 => format!("ALTER TABLE users ADD COLUMN extra{} int DEFAULT {round}", round + 2),
            _ => format!("ALTER TABLE users DROP COLUMN renamed{}", round - 2),
        };
        insist(&mut client, &change, PATIENCE)?;
        let (from, to) = (1 + round % 3, 1 + (round + 1) % 3);
        let sql = move_slots(&mut client, from, to, false)?;
        insist(&mut client, &sql, PATIENCE)?;
        self.relays.iter().for_each(|it| it.n_to_lose.store(1, SeqCst));
        self.edit_on_devices(20)?;
        let node = [
            Node::Shard(1),
            Node::Gateway(1),
            Node::Shard(2),
            Node::Gateway(2),
            Node::Shard(3),
            Node::Meta,
        ][round % 6];
        self.cluster.kill(node)?;
        self.edit_on_devices(10)?;
        let at = self.random.random_range(0..self.devices.len());
        self.devices[at].restart()?;
        self.edit_on_devices(10)?;
        self.cluster.restart(node)?;
        let open = "SELECT count(*) FROM cortex.rebalance_status() WHERE ended_at IS NULL";
        await_value(&mut self.cluster.connect(1)?, open, "0")?;
        self.sync_all()
    }

    fn sync_all(&mut self) -> Result<()> {
        let since = Instant::now();
        for device in &mut self.devices {
            while let Err(error) = device.sync() {
                ensure!(since.elapsed() < PATIENCE, "{error:#}");
                thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(())
    }

    fn check(&mut self) -> Result<()> {
        self.sync_all()?;
        let mut client = self.cluster.connect(1)?;
        self.model.check(&mut client)?;
        let mut n_conflicts = 0;
        for device in &mut self.devices {
            for sql in ["TABLE users", "TABLE items", "TABLE kv"] {
                assert_eq!(device.run(sql)?, rows(&mut client, sql)?, "{sql}");
            }
            n_conflicts +=
                device.run("SELECT count(*) FROM cortex.sync_conflicts")?.parse::<u64>()?;
        }
        assert_eq!(
            rows(&mut client, "SELECT count(*) FROM cortex.sync_conflicts")?,
            n_conflicts.to_string()
        );
        let n_lost: usize = self.relays.iter().map(|it| it.n_lost.load(SeqCst)).sum();
        println!("{} edits, {n_conflicts} conflicts, {n_lost} lost responses", self.model.n_edits);
        ensure!(n_lost > 0, "no response was lost");
        Ok(())
    }
}

fn converges(n_rounds: usize, faketime: Option<&Path>) -> Result<()> {
    let seed = std::env::var("CORTEX_CHAOS_SEED").map_or(Ok(rand::random()), |it| it.parse())?;
    let mut run = Run::start(seed, faketime)?;
    let result = (0..n_rounds).try_for_each(|round| run.round(round)).and_then(|()| run.check());
    result.with_context(|| format!("CORTEX_CHAOS_SEED={seed}"))
}

#[test]
fn devices_converge_under_faults() -> Result<()> {
    converges(2, None)
}

#[test]
#[ignore = "slow, and needs libfaketime: .ci/nightly sync"]
fn devices_with_wrong_clocks_converge_under_many_faults() -> Result<()> {
    let library = std::env::var("CORTEX_FAKETIME").context("CORTEX_FAKETIME")?;
    converges(18, Some(Path::new(&library)))
}
