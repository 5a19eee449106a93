//! Finds the current problems of the cluster, each with its remedy.

mod nodes;
mod vectors;

use cortex_cluster::{
    catalog::store::CatalogStore,
    clock::{ANSWER_WAIT, now_micros},
    moves::record::Records,
};
use cortex_errors::client::LOST_QUORUM_HINT;
use cortex_planner::catalog::{deparse::quote, edit::SUPERUSER};
use cortex_shard_api::{
    ShardId,
    client::ShardStatus,
    cluster::{MemberState, Members},
    usage::{ShardUsage, StorageHealth},
};
use futures::future::join_all;

use super::{
    cluster::{Leaders, ask_shards, leaders, members, serving, topology},
    state::Monitoring,
    waits::{ClusterActivity, Gateways},
};

const LAG_SECONDS_MAX: u64 = 30;
const LOCK_WAIT_SECONDS_MAX: i64 = 10;
/// Applies to idle transactions and to open snapshots.
const IDLE_SECONDS_MAX: i64 = 300;
/// Applies to disk space and to connections.
const FREE_PERCENT_MIN: u64 = 10;
/// A large volume is not low on space while it has this much.
const FREE_BYTES_ENOUGH: u64 = 10 << 30;

/// The urgency of a problem, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Critical,
    Warning,
    Info,
}

impl Severity {
    pub const NAMES: [&str; 3] = ["critical", "warning", "info"];
}

/// A row of `cortex.problems`.
#[derive(Debug)]
pub(crate) struct Problem {
    pub severity: Severity,
    pub kind: &'static str,
    pub subject: String,
    pub message: String,
    pub hint: &'static str,
    /// The statement that removes the problem, if there is one.
    pub fix: Option<String>,
}

struct Problems(Vec<Problem>);

impl Problems {
    fn add(
        &mut self,
        (severity, kind): (Severity, &'static str),
        subject: &str,
        predicate: &str,
        hint: &'static str,
        fix: Option<String>,
    ) {
        let (subject, message) = (subject.to_owned(), format!("{subject} {predicate}"));
        self.0.push(Problem { severity, kind, subject, message, hint, fix });
    }
}

fn seconds_since(micros: i64) -> i64 {
    (now_micros() - micros) / 1_000_000
}

/// Returns all problems, the most urgent first.
pub(crate) async fn find(monitoring: &Monitoring) -> Vec<Problem> {
    let store = &monitoring.store;
    let status = ask_shards(store, store.data_shards(), |shard| async move {
        // A shard of an earlier release reports no usage or health.
        Ok((shard.status().await?, shard.usage().await.ok(), shard.storage_health().await.ok()))
    });
    let moves = async { Records(store.shard(ShardId::META).ok()?).all().await.ok() };
    let (members, topology, mut leaders, serving, status, moves, activity, losses, holds) = tokio::join!(
        members(store),
        topology(store),
        leaders(store),
        serving(store),
        status,
        tokio::time::timeout(ANSWER_WAIT, moves),
        ClusterActivity::collect(monitoring, Gateways::All),
        super::losses::find(store),
        super::log_holds::problems(store),
    );
    leaders.retain(|shard, _| serving.contains(shard));
    let mut found = Problems(losses);
    found.0.extend(holds);
    found.of_replicas(&members, &leaders, store);
    if let Some(topology) = &topology {
        found.of_nodes(topology, &members);
    }
    for (shard, (status, usage, health)) in &status {
        found.of_shard(*shard, status, usage.as_ref());
        health.iter().for_each(|health| found.of_storage(*shard, health));
    }
    found.of_vector_indexes(store, status.keys().copied().collect()).await;
    found.of_damage(store, &members).await;
    found.0.extend(super::subscriptions::problems(store).await);
    for record in moves.ok().flatten().unwrap_or_default().iter().filter(|it| it.is_open()) {
        if let Some(error) = &record.failed {
            let (id, hint) =
                (record.id.0, "Remove the cause and retry the move, or end it with cortex.abort.");
            let fix = Some(format!("SELECT cortex.retry({id})"));
            found.add(
                (Severity::Warning, "move_failed"),
                &format!("move {id}"),
                &format!("has failed: {error}"),
                hint,
                fix,
            );
        }
    }
    found.of_sessions(&activity);
    found.of_gateway(monitoring);
    found.of_sorted_searches(monitoring);
    found.0.sort_by_key(|it| it.severity);
    found.0
}

impl Problems {
    fn of_replicas(&mut self, members: &Members, leaders: &Leaders, store: &CatalogStore) {
        for shard in std::iter::once(ShardId::META).chain(store.data_shards()) {
            let subject = if shard == ShardId::META {
                "the meta shard".to_owned()
            } else {
                format!("shard {shard}")
            };
            let followers: Vec<_> = members.replicas_of(shard).filter(|it| !it.leads).collect();
            let Some(leader) = leaders.get(&shard) else {
                if let Some(nodes) = store.cluster().missing_voters_in(members, shard) {
                    let predicate = store.cluster().describe_lost_quorum(&nodes);
                    let kind = (Severity::Critical, "shard_down");
                    self.add(kind, &subject, &predicate, LOST_QUORUM_HINT, None);
                    continue;
                }
                let can_promote = shard != ShardId::META
                    && followers.iter().any(|it| it.state == MemberState::Up && !it.votes);
                let fix = can_promote.then(|| format!("SELECT cortex.promote({shard})"));
                let hint = "Restart its process. Under Raft, a majority of the replicas elects a leader. Otherwise promote a follower.";
                self.add(
                    (Severity::Critical, "shard_down"),
                    &subject,
                    "has no reachable leader",
                    hint,
                    fix,
                );
                continue;
            };
            let has_nodes = store.cluster().topology().is_some();
            let has_other_node =
                !has_nodes && members.shards().filter(|it| !it.address.is_empty()).count() > 1;
            let idle = members.shards().find(|it| it.id == shard.0 && it.is_draining);
            if let Some(joining) = idle.filter(|it| it.state == MemberState::Joining) {
                let process = members.processes().find(|it| it.node.0 == shard.0);
                let address =
                    process.as_ref().map_or(&joining.address, |it| &it.address).replace('\'', "''");
                self.add(
                    (Severity::Warning, "shard_joining"),
                    &subject,
                    "takes no rows, because it has fewer replicas or voters than the other shards",
                    "Add its replicas.",
                    Some(format!("SELECT cortex.add_shard('{address}')")),
                );
            } else if followers.is_empty() && has_other_node && shard != ShardId::META {
                let is_exception = idle.is_none()
                    && members.replicas.iter().any(|it| !it.leads && it.shard != ShardId::META);
                let severity = if is_exception { Severity::Warning } else { Severity::Info };
                let fix = Some(format!("SELECT cortex.add_replica({shard})"));
                self.add(
                    (severity, "no_follower"),
                    &subject,
                    "has no follower",
                    "Add a replica, so that the shard survives the loss of its machine.",
                    fix,
                );
            }
            for follower in followers {
                let subject = format!("the replica of {subject} on node {}", follower.node);
                let status = leader.followers.iter().find(|it| it.node == follower.node);
                let lag = status.map_or(0, |it| it.lag.as_secs());
                let is_running = members
                    .processes()
                    .any(|it| it.node == follower.node && it.state != MemberState::Down);
                if follower.state == MemberState::Down && has_nodes && !is_running {
                    // `of_nodes` reports the node once, instead of each of its replicas.
                    continue;
                }
                if follower.state == MemberState::Down {
                    let fix =
                        Some(format!("SELECT cortex.remove_replica({shard}, {})", follower.node));
                    self.add((Severity::Warning, "replica_down"), &subject, "is down", "Restart its process. Remove the replica only if its machine is permanently lost.", fix);
                } else if lag > LAG_SECONDS_MAX {
                    self.add(
                        (Severity::Warning, "replica_lag"),
                        &subject,
                        &format!("lags by {lag} s"),
                        "Check the disk, the network and the log of that node.",
                        None,
                    );
                }
            }
        }
    }

    fn of_shard(&mut self, shard: ShardId, status: &ShardStatus, usage: Option<&ShardUsage>) {
        let subject = format!("shard {shard}");
        if let Some(reason) = &status.poisoned {
            self.add(
                (Severity::Critical, "writes_stopped"),
                &subject,
                &format!("rejects writes: {reason}"),
                "Remove the cause, then restart its process.",
                None,
            );
        }
        let hint = "Enlarge the volume, delete data, or move data to another shard.";
        if usage.is_some_and(|it| !it.has_room) {
            self.add(
                (Severity::Critical, "disk_full"),
                &subject,
                "rejects new rows because its disk is full",
                hint,
                None,
            );
        } else if let Some((free, size)) = usage.and_then(|it| it.disk)
            && free < FREE_BYTES_ENOUGH.min(size / 100 * FREE_PERCENT_MIN)
        {
            self.add(
                (Severity::Warning, "disk_low"),
                &subject,
                &format!("has {} MB of free disk space", free >> 20),
                hint,
                None,
            );
        }
        if let Some(age) =
            status.oldest_read_micros.map(seconds_since).filter(|it| *it > IDLE_SECONDS_MAX)
        {
            let predicate = format!(
                "retains {} MB for a read that began over {age} s ago",
                status.kept_bytes >> 20
            );
            let hint =
                "Close old cursors and REPEATABLE READ transactions. cortex.activity lists them.";
            self.add((Severity::Warning, "old_snapshot"), &subject, &predicate, hint, None);
        }
    }

    /// Adds the damaged files of leaders and followers, including those of the meta shard.
    async fn of_damage(&mut self, store: &CatalogStore, members: &Members) {
        let mut asked = Vec::new();
        for shard in std::iter::once(ShardId::META).chain(store.data_shards()) {
            let is_down =
                members.replicas_of(shard).any(|it| it.leads && it.state == MemberState::Down);
            let mut replicas =
                Vec::from_iter((!is_down).then(|| (format!("shard {shard}"), store.shard(shard))));
            for it in
                members.replicas_of(shard).filter(|it| !it.leads && it.state == MemberState::Up)
            {
                let subject = format!("the replica of shard {shard} on node {}", it.node);
                replicas.push((subject, store.cluster().replica(shard, &it.address)));
            }
            for (subject, client) in replicas {
                asked.push(tokio::time::timeout(ANSWER_WAIT, async move {
                    Some((subject, client.ok()?.storage_health().await.ok()?.damage?))
                }));
            }
        }
        for (subject, damage) in join_all(asked).await.into_iter().flatten().flatten() {
            let predicate =
                format!("has a damaged file: {}", store.current().name_storages(&damage));
            let hint = "Check the disk. The repair is automatic if an intact replica is up; under \
                        Raft, a majority must be intact. Otherwise restore a backup, or stop the \
                        process and run \"cortexdb check\".";
            self.add((Severity::Critical, "damaged_file"), &subject, &predicate, hint, None);
        }
    }

    fn of_storage(&mut self, shard: ShardId, health: &StorageHealth) {
        let subject = format!("shard {shard}");
        if let Some(failure) = &health.failure {
            let predicate = format!("cannot flush or compact {failure}");
            let hint = "Check the disk. The work is retried automatically.";
            self.add((Severity::Critical, "storage_failure"), &subject, &predicate, hint, None);
        } else if health.is_stalled {
            let predicate = "delays writes until flushes and compactions have caught up";
            let hint = "Write more slowly, use a faster disk, or move data to another shard.";
            self.add((Severity::Warning, "write_stall"), &subject, predicate, hint, None);
        }
    }

    fn of_sessions(&mut self, activity: &ClusterActivity) {
        let terminate = |id: i32| Some(format!("SELECT pg_terminate_backend({id})"));
        let long_waits: Vec<_> = activity
            .waits
            .iter()
            .filter(|wait| {
                let since = wait
                    .since_micros
                    .or(activity.session(wait.process_id).map(|it| it.query_started_micros));
                since.is_some_and(|it| seconds_since(it) >= LOCK_WAIT_SECONDS_MAX)
            })
            .collect();
        for (_, session) in &activity.sessions {
            let (id, idle) = (session.process_id, seconds_since(session.state_changed_micros));
            let subject = format!("session {id} of role {}", quote(&session.user));
            let n_blocked = long_waits.iter().filter(|it| it.blockers.contains(&id)).count();
            // Only the head of a queue is reported.
            if n_blocked > 0 && activity.blockers_of(id).is_empty() {
                let noun = if n_blocked == 1 { "session" } else { "sessions" };
                let predicate =
                    format!("has blocked {n_blocked} {noun} for over {LOCK_WAIT_SECONDS_MAX} s");
                self.add(
                    (Severity::Warning, "blocking_session"),
                    &subject,
                    &predicate,
                    "End its transaction. Terminating the session rolls the transaction back.",
                    terminate(id),
                );
            } else if session.state.starts_with("idle in transaction") && idle > IDLE_SECONDS_MAX {
                let predicate = format!("has been idle in a transaction for {idle} s");
                self.add(
                    (Severity::Warning, "idle_transaction"),
                    &subject,
                    &predicate,
                    "End its transaction, and set idle_in_transaction_session_timeout.",
                    terminate(id),
                );
            }
        }
    }

    fn of_gateway(&mut self, monitoring: &Monitoring) {
        let (catalog, n_sessions) = (monitoring.store.current(), monitoring.sessions().len());
        if let Some(max) = monitoring.connections.get().map(|it| it.max())
            && max.saturating_sub(n_sessions) * 100 < max * FREE_PERCENT_MIN as usize
        {
            let predicate = format!("uses {n_sessions} of its {max} connections");
            self.add(
                (Severity::Warning, "connections"),
                "this gateway",
                &predicate,
                "Use a connection pool, or raise --max-connections.",
                None,
            );
        }
        for table in catalog.tables.values().map(|it| &it.descriptor).filter(|it| it.ttl.is_some())
        {
            if table.published.as_ref().is_some_and(|it| it.delete_refusal.is_some()) {
                self.add(
                    (Severity::Warning, "expired_rows_kept"),
                    &format!("table {}", table.qualified_name()),
                    "keeps its expired rows, because a publication cannot identify their deletes",
                    "Set a replica identity that fits the publication's columns and filter.",
                    None,
                );
            }
        }
        for (table, position) in catalog.outdated_indexes() {
            let table = &table.descriptor;
            let name = format!("{}.{}", quote(&table.schema), quote(&table.indexes[position].name));
            let (predicate, fix) = (
                "uses a function whose results have changed, so queries ignore it",
                Some(format!("REINDEX INDEX {name}")),
            );
            self.add(
                (Severity::Warning, "outdated_index"),
                &format!("index {name}"),
                predicate,
                "Rebuild the index in its database.",
                fix,
            );
        }
        if let Some(role) = catalog.role(SUPERUSER).filter(|it| it.password.is_none()) {
            // An empty password changes nothing, so the statement is harmless until it is edited.
            let (name, hint) = (
                quote(&role.name),
                "Every user of this machine can log in. Type a password between the quotes.",
            );
            self.add(
                (Severity::Info, "no_password"),
                &format!("role {name}"),
                "has no password",
                hint,
                Some(format!("ALTER ROLE {name} PASSWORD ''")),
            );
        }
    }
}
