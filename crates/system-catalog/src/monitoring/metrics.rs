//! Collects the metrics of a process, of a gateway and of shards. docs/monitoring.md lists them.

use std::sync::{Arc, LazyLock};

use cortex_cluster::clock::{ANSWER_WAIT, now_micros};
use cortex_functions::version;
use cortex_shard_api::{ShardId, client::ShardClient, cluster::MemberState, replica::ReplicaRole};
use futures::future::join_all;
use tokio::time::timeout;

use super::{
    cluster::{lag_bytes, leaders, members, serving},
    problems::{self, Severity},
    samples::{Labels, Samples, counter, gauge, histogram},
    state::Monitoring,
    totals::StatementKind,
};

const STATES: [&str; 4] =
    ["active", "idle", "idle in transaction", "idle in transaction (aborted)"];

/// Linux reports CPU times in hundredths of a second on every architecture.
const TICKS_PER_SECOND: f64 = 100.0;

/// The time of its first use, which `cortex_server::process::control` forces at the start.
pub static STARTED_MICROS: LazyLock<i64> = LazyLock::new(now_micros);

/// The shards whose metrics a gateway includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shards {
    /// Shard processes serve their own metrics, so Prometheus must not get them twice.
    Embedded,
    All,
}

/// Returns the metrics that every process has. `process` is its type.
pub fn of_process(process: &str) -> Samples {
    let mut out = Samples::default();
    let build = gauge("cortexdb_build_info", "The version and the type of the process.");
    out.add(build, &[("version", &version::program()), ("process", &process)], 1.0);
    out.add(
        gauge("process_start_time_seconds", "The start time of the process since 1970."),
        &[],
        *STARTED_MICROS as f64 / 1e6,
    );
    if let Some(bytes) = cortex_limits::process::limit() {
        out.add(
            gauge("cortexdb_memory_limit_bytes", "The memory limit of the process."),
            &[],
            bytes as f64,
        );
    }
    for (part, bytes) in cortex_limits::budget::parts() {
        let used = gauge("cortexdb_memory_bytes", "The memory of caches, buffers and indexes.");
        out.add(used, &[("part", &part)], bytes as f64);
    }
    let read =
        |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
    let (status, stat) = (read("status"), read("stat"));
    let resident = status.lines().find_map(|it| {
        it.strip_prefix("VmRSS:")?.trim_end_matches("kB").trim().parse::<u64>().ok()
    });
    if let Some(kilobytes) = resident {
        out.add_count(
            gauge("process_resident_memory_bytes", "The resident memory of the process."),
            &[],
            kilobytes << 10,
        );
    }
    // The user and system times follow the program's name, which may contain spaces.
    if let Some((_, fields)) = stat.rsplit_once(") ") {
        let ticks: f64 =
            fields.split(' ').skip(11).take(2).filter_map(|it| it.parse::<f64>().ok()).sum();
        out.add(
            counter("process_cpu_seconds_total", "User and system CPU time."),
            &[],
            ticks / TICKS_PER_SECOND,
        );
    }
    out
}

/// Returns the metrics of a gateway and of its process.
pub async fn of_gateway(monitoring: &Monitoring, shards: Shards) -> Samples {
    let (store, mut out) = (&monitoring.store, of_process("gateway"));
    add_statements(&mut out, monitoring);
    let loads = counter("cortexdb_catalog_loads_total", "Reloads of the whole catalog.");
    out.add_count(loads, &[], cortex_cluster::catalog::journal::n_whole_loads());
    let rows =
        counter("cortexdb_catalog_rows_total", "Rows that queries have read from system catalogs.");
    out.add_count(
        rows,
        &[],
        crate::relations::N_ROWS_READ.load(std::sync::atomic::Ordering::Relaxed),
    );
    let clients = store.data_shards().into_iter().filter_map(|id| store.shard(id).ok());
    let clients: Vec<_> = clients.filter(|it| shards == Shards::All || !it.is_remote()).collect();
    let (members, leaders, serving, problems, n_partial, restorable, of_shards) = tokio::join!(
        members(store),
        leaders(store),
        serving(store),
        problems::find(monitoring),
        super::losses::n_partial_commits(store),
        super::log_holds::restorable_until(store),
        of_shards(clients)
    );
    out.0.extend(of_shards.0);
    let help = "The newest time that a continuous backup can restore, since 1970, or 0.";
    // The sample without a hold lets operators alert on a cluster that has no backup.
    for (hold, stamp) in
        restorable.is_empty().then(|| (String::new(), 0)).into_iter().chain(restorable)
    {
        out.add(
            gauge("cortexdb_restorable_time_seconds", help),
            &[("hold", &hold)],
            stamp as f64 / 1e6,
        );
    }
    if let Some(n) = n_partial {
        let partial = gauge("cortexdb_partial_commits", "Transactions in cortex.partial_commits.");
        out.add(partial, &[], n as f64);
    }
    for (level, name) in Severity::NAMES.iter().enumerate() {
        let n = problems.iter().filter(|it| it.severity as usize == level).count();
        out.add(
            gauge("cortexdb_problems", "Rows of cortex.problems."),
            &[("severity", name)],
            n as f64,
        );
    }
    for shard in std::iter::once(ShardId::META).chain(store.data_shards()) {
        let up = gauge("cortexdb_shard_up", "1 if the leader of the shard serves this gateway.");
        out.add_count(up, &[("shard", &shard)], serving.contains(&shard).into());
    }
    for replica in &members.replicas {
        let labels: Labels<'_> = &[("shard", &replica.shard), ("node", &replica.node)];
        out.add_count(
            gauge("cortexdb_replica_up", "1 if the process of the replica is up."),
            labels,
            (replica.state == MemberState::Up).into(),
        );
        if let Some(leader) = leaders.get(&replica.shard)
            && let Some(follower) = leader.followers.iter().find(|it| it.node == replica.node)
        {
            out.add_count(
                gauge(
                    "cortexdb_replica_lag_bytes",
                    "Bytes of log that the follower has not applied.",
                ),
                labels,
                lag_bytes(leader, follower),
            );
            out.add(
                gauge("cortexdb_replica_lag_seconds", "The time by which the follower lags."),
                labels,
                follower.lag.as_secs_f64(),
            );
        }
    }
    out
}

fn add_statements(out: &mut Samples, monitoring: &Monitoring) {
    let totals = &monitoring.totals;
    for (kind, count) in StatementKind::NAMES.iter().zip(&totals.statements) {
        out.add_count(
            counter("cortexdb_statements_total", "Executed statements, including failed ones."),
            &[("kind", kind)],
            count.total(),
        );
    }
    for (outcome, count) in [("run", &totals.delegated), ("declined", &totals.declined)] {
        out.add_count(
            counter("cortexdb_delegated_statements_total", "Statements sent to a shard's process."),
            &[("outcome", &outcome)],
            count.total(),
        );
    }
    let mut errors = totals.errors.lock().clone();
    // An alert needs the zero to see the first error of these classes.
    for class in ["40", "53", "58", "CX", "XX"] {
        errors.entry(class).or_default();
    }
    for (class, count) in errors {
        out.add_count(
            counter("cortexdb_statement_errors_total", "Errors by SQLSTATE class."),
            &[("class", &class)],
            count,
        );
    }
    let times = histogram(
        "cortexdb_statement_duration_seconds",
        "The time from the start of an execution to its last row.",
    );
    out.add_histogram(times, &[], &totals.times.read());
    for (outcome, count) in
        [("commit", totals.sum(|it| &it.commits)), ("rollback", totals.sum(|it| &it.rollbacks))]
    {
        out.add_count(
            counter("cortexdb_transactions_total", "Ended transactions."),
            &[("outcome", &outcome)],
            count,
        );
    }
    let sessions = monitoring.sessions();
    for state in STATES {
        let n = sessions.iter().filter(|it| it.state == state).count();
        out.add(gauge("cortexdb_sessions", "Open sessions."), &[("state", &state)], n as f64);
    }
    if let Some(connections) = monitoring.connections.get() {
        out.add(
            gauge("cortexdb_connections_max", "The limit of open sessions."),
            &[],
            connections.max() as f64,
        );
    }
}

/// Returns the metrics of the replicas that answer in time.
pub async fn of_shards(replicas: Vec<Arc<dyn ShardClient>>) -> Samples {
    let asked: Vec<_> = replicas.iter().map(|it| timeout(ANSWER_WAIT, of_shard(&**it))).collect();
    Samples(join_all(asked).await.into_iter().flatten().flatten().flat_map(|it| it.0).collect())
}

async fn of_shard(shard: &dyn ShardClient) -> Option<Samples> {
    let (status, replica, usage) =
        tokio::try_join!(shard.status(), shard.replica_status(), shard.usage()).ok()?;
    let (total, mut out) = (usage.total, Samples::default());
    let labels: Labels<'_> = &[("shard", &shard.id())];
    let has_lease = shard.confirm_lead(std::time::Duration::ZERO).await.is_ok();
    let accepts_writes = status.poisoned.is_none() && usage.has_room;
    for (metric, value) in [
        (
            gauge("cortexdb_shard_leader", "1 if this replica leads and has its quorum."),
            (replica.role != ReplicaRole::Follower && has_lease).into(),
        ),
        (
            gauge("cortexdb_shard_term", "The term, which grows with each change of the leader."),
            replica.term.0,
        ),
        (
            gauge("cortexdb_shard_healthy", "0 after an I/O error, and while the disk is full."),
            accepts_writes.into(),
        ),
        (
            gauge(
                "cortexdb_shard_stored_bytes",
                "The uncompressed size of rows and index entries.",
            ),
            status.bytes,
        ),
        (
            gauge("cortexdb_shard_log_bytes", "Bytes of log that a restart would replay."),
            status.log_bytes,
        ),
        (
            counter("cortexdb_shard_reads_total", "Scans and lookups."),
            total.full_scans + total.key_scans,
        ),
        (
            counter("cortexdb_shard_rows_read_total", "Rows that scans and lookups have read."),
            total.full_scan_rows + total.key_scan_rows,
        ),
        (
            counter("cortexdb_shard_rows_written_total", "Inserted, updated and deleted rows."),
            total.inserted + total.updated + total.deleted,
        ),
        (gauge("cortexdb_shard_lock_waits", "Transactions that wait for a lock."), usage.n_waiting),
        (
            counter("cortexdb_shard_lock_conflicts_total", "Lock requests that had to wait."),
            usage.n_waits,
        ),
    ] {
        out.add_count(metric, labels, value);
    }
    if let Ok(health) = shard.storage_health().await {
        let runs = gauge("cortexdb_shard_sorted_runs", "The runs of the highest LSM tree.");
        out.add_count(runs, labels, health.n_runs);
        let damaged = gauge("cortexdb_shard_damaged_files", "Files in which a read found damage.");
        out.add_count(damaged, labels, health.n_damaged_files);
        let stalls = counter(
            "cortexdb_shard_write_stall_seconds_total",
            "The wait of writes for flushes and compactions.",
        );
        out.add(stalls, labels, health.stalled_micros as f64 / 1e6);
    }
    if let Some((free, size)) = usage.disk {
        out.add_count(
            gauge("cortexdb_shard_disk_free_bytes", "Free space on the fullest volume."),
            labels,
            free,
        );
        out.add_count(
            gauge("cortexdb_shard_disk_size_bytes", "The size of the fullest volume."),
            labels,
            size,
        );
    }
    let age = status.oldest_read_micros.map_or(0, |since| (now_micros() - since).max(0));
    out.add(
        gauge(
            "cortexdb_shard_oldest_snapshot_seconds",
            "The age of the oldest state that a read retains.",
        ),
        labels,
        age as f64 / 1e6,
    );
    let commits = histogram(
        "cortexdb_shard_commit_duration_seconds",
        "The wait of a group of commits for the disk and the quorum.",
    );
    out.add_histogram(commits, labels, &usage.commit_times);
    Some(out)
}
