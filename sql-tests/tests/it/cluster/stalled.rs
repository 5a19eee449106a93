//! Tests failover when a leader's disk stalls: the process accepts requests but cannot complete
//! them.
//!
//! Needs root and loop devices, to freeze the file system that holds the leader's data. Otherwise
//! the test is skipped with a message.

use std::{
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    ClusterServer,
    cluster::{ClusterOptions, Node},
    note_skip,
    patience::{await_value, insist},
};

/// Size of the sparse disk image.
const DISK_BYTES: u64 = 4 << 30;

/// Until another replica leads, on a busy machine. An idle one takes two seconds.
const LEADER_MAX: Duration = Duration::from_secs(20);

fn run(command: &[&str]) -> Result<()> {
    let out =
        Command::new(command[0]).args(&command[1..]).output().context(command[0].to_owned())?;
    let said = String::from_utf8_lossy(&out.stderr).trim().to_owned();
    ensure!(out.status.success(), "{}: {said}", command.join(" "));
    Ok(())
}

/// A file system that can be frozen, removed on drop.
struct Disk {
    place: PathBuf,
}

impl Disk {
    /// Creates the file system. Reports a skip and returns `None` if that is not permitted.
    fn make(image: &Path, place: &Path) -> Result<Option<Disk>> {
        std::fs::File::create(image)?.set_len(DISK_BYTES)?;
        std::fs::create_dir_all(place)?;
        let [image, path] = [image, place].map(|path| path.display().to_string());
        let made = run(&["mkfs.ext4", "-q", "-F", &image])
            .and_then(|()| run(&["mount", "-o", "loop", &image, &path]));
        if let Err(error) = made {
            note_skip(format!("no file system of its own: {error:#}"));
            return Ok(None);
        }
        // A data directory begins empty.
        std::fs::remove_dir(place.join("lost+found"))?;
        Ok(Some(Disk { place: place.to_owned() }))
    }

    /// Freezes or thaws the file system. Writes block while it is frozen.
    fn freeze(&self, is_frozen: bool) -> Result<()> {
        let flag = if is_frozen { "--freeze" } else { "--unfreeze" };
        run(&["fsfreeze", flag, &self.place.display().to_string()])
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.freeze(false);
        let _ = run(&["umount", "--lazy", &self.place.display().to_string()]);
    }
}

#[test]
fn a_leader_whose_disk_stalls_is_replaced() -> Result<()> {
    let _alone = super::alone();
    let directory = tempfile::tempdir()?;
    let place = directory.path().join("cluster");
    let image = directory.path().join("disk");
    let Some(disk) = Disk::make(&image, &place.join(Node::Shard(1).to_string()))? else {
        return Ok(());
    };
    let options = ClusterOptions { directory: Some(place), ..ClusterOptions::new(3, 1)? };
    let cluster = ClusterServer::start_with(options)?;
    let stalled = stall(&cluster, &disk);
    // Thaw before stopping the cluster: even kill -9 cannot end a process blocked on the disk.
    disk.freeze(false).or_else(|error| if stalled.is_err() { Ok(()) } else { Err(error) })?;
    stalled.with_context(|| cluster.logs())?;
    let mut client = cluster.connect(1)?;
    let lagging = "SELECT count(*) FROM cortex.replicas WHERE shard_id = 1 AND (role = 'follower' \
                   AND lag_bytes IS DISTINCT FROM 0 OR state <> 'up')";
    await_value(&mut client, lagging, "0").with_context(|| cluster.logs())?;
    let equal = "SELECT count(*) FROM cortex.verify_replicas(1) WHERE is_equal";
    await_value(&mut client, equal, "3")
}

/// Leaves the disk frozen.
fn stall(cluster: &ClusterServer, disk: &Disk) -> Result<()> {
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY, n int)")?;
    for node in [2, 3] {
        client.simple(&format!("SELECT cortex.add_replica(1, {node})"))?;
    }
    client.simple("SELECT cortex.set_replication(1, 'raft')")?;
    let voting = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
    await_value(&mut client, voting, "2")?;
    client.simple("INSERT INTO t (n) VALUES (0)")?;
    let mut watcher = cluster.connect(1)?;
    disk.freeze(true)?;
    let since = Instant::now();
    thread::scope(|scope| -> Result<()> {
        let replaced = scope.spawn(|| -> Result<Duration> {
            let is_other = "SELECT leader <> 1 FROM cortex.shards WHERE shard_id = 1";
            await_value(&mut watcher, is_other, "t")?;
            Ok(since.elapsed())
        });
        insist(&mut client, "INSERT INTO t (n) VALUES (1)", LEADER_MAX)?;
        println!("a write is answered {:?} after the disk stalled", since.elapsed());
        let replaced = replaced.join().map_err(|_| anyhow!("the watcher panicked"))??;
        println!("another one leads after {replaced:?}");
        Ok(())
    })?;
    let rows = client.simple("SELECT count(*) >= 2 FROM t")?.text();
    ensure!(rows == [[Some("t".to_owned())]], "{rows:?}");
    Ok(())
}
