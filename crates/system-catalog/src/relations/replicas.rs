//! Builds cortex.replicas and pg_stat_replication: the replicas of each shard and their lag.
//!
//! Each scan queries the leaders. If a leader does not answer, its shard's rows use only the
//! membership.

use std::net::IpAddr;

use cortex_cluster::{catalog::CatalogStore, standby_names::sync_state};
use cortex_shard_api::{
    Datum, ValueError,
    cluster::Replica,
    ids::Lsn,
    replica::{FollowerStatus, ReplicaRole},
    value::{Interval, counter::format_lsn},
};

use super::rows::{Rows, address, count, maybe_text, text};
use crate::{
    monitoring::cluster::{Leaders, lag_bytes, leaders, members, topology},
    session_info::SessionInfo,
};

/// Formats an LSN as PostgreSQL does.
pub fn lsn_text(lsn: Lsn) -> String {
    format_lsn(lsn.0)
}

fn follower<'a>(leaders: &'a Leaders, replica: &Replica) -> Option<&'a FollowerStatus> {
    let followers = &leaders.get(&replica.shard)?.followers;
    followers.iter().find(|follower| follower.node == replica.node)
}

/// Builds the rows of cortex.replicas.
pub async fn replicas(store: &CatalogStore, rows: &mut Rows) -> Result<(), ValueError> {
    let (members, leaders, topology) =
        tokio::join!(members(store), leaders(store), topology(store));
    for replica in &members.replicas {
        let leader = leaders.get(&replica.shard);
        let follower = follower(&leaders, replica);
        let progress = match replica.leads {
            true => leader.map(|leader| leader.progress),
            false => follower.map(|follower| follower.progress),
        };
        let role = match leader {
            Some(leader) if replica.leads => leader.role,
            _ if replica.leads => ReplicaRole::Leader,
            _ => ReplicaRole::Follower,
        };
        let lsn = |lsn: Option<Lsn>| lsn.map_or(Datum::Null, |lsn| text(lsn_text(lsn)));
        let lag = leader.zip(follower).map(|(leader, it)| count(lag_bytes(leader, it)));
        let seconds = follower.map(|it| Datum::Float8(it.lag.as_secs_f64()));
        rows.push([
            ("shard_id", Datum::Int4(replica.shard.0 as i32)),
            ("node_id", Datum::Int4(replica.node.0 as i32)),
            ("address", text(&replica.address)),
            ("role", text(role.to_string())),
            ("state", text(replica.state.to_string())),
            ("term", count(replica.term.0)),
            ("flushed_lsn", lsn(progress.map(|it| it.flushed.lsn))),
            ("applied_lsn", lsn(progress.map(|it| it.applied.lsn))),
            ("lag_bytes", lag.unwrap_or(Datum::Null)),
            ("lag_seconds", seconds.unwrap_or(Datum::Null)),
            ("last_seen", follower.map_or(Datum::Null, |it| Datum::Timestamptz(it.seen_micros))),
            ("votes", Datum::Bool(replica.votes)),
            ("node_name", topology.as_ref().map_or(Datum::Null, |it| text(it.name(replica.node)))),
        ]);
    }
    Ok(())
}

/// pg_stat_replication: a row for each follower of each shard, and for each replication connection.
pub async fn pg_stat_replication(
    session: &dyn SessionInfo,
    rows: &mut Rows,
) -> Result<(), ValueError> {
    let (store, names) = (session.store(), session.setting("synchronous_standby_names"));
    let names = names.unwrap_or_default();
    let (members, leaders) = tokio::join!(members(store), leaders(store));
    super::slots::push_senders(session, rows);
    for replica in members.replicas.iter().filter(|replica| !replica.leads) {
        let Some((leader, follower)) = leaders.get(&replica.shard).zip(follower(&leaders, replica))
        else {
            continue;
        };
        let sent = leader.progress.applied.lsn;
        let (flushed, applied) = (follower.progress.flushed.lsn, follower.progress.applied.lsn);
        let state = match (applied, sent) {
            (applied, sent) if applied == sent => "streaming",
            (Lsn(0), _) => "backup",
            _ => "catchup",
        };
        let micros = i64::try_from(follower.lag.as_micros()).unwrap_or(i64::MAX);
        let lag = || Datum::Interval(Interval { micros, ..Interval::default() });
        let (priority, sync_state) = match replica.votes {
            true => (1, "quorum"),
            false => sync_state(&names, replica.shard, replica.node),
        };
        let (host, port) = replica.address.rsplit_once(':').unwrap_or((&replica.address, ""));
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        rows.push([
            ("pid", Datum::Int4(replica.node.0 as i32)),
            ("application_name", text(format!("shard-{}@node-{}", replica.shard, replica.node))),
            ("client_addr", ip.map_or(Datum::Null, address)),
            ("client_hostname", maybe_text(ip.is_none().then_some(host))),
            ("client_port", port.parse().map_or(Datum::Null, Datum::Int4)),
            ("state", text(state)),
            ("sent_lsn", text(lsn_text(sent))),
            ("write_lsn", text(lsn_text(flushed))),
            ("flush_lsn", text(lsn_text(flushed))),
            ("replay_lsn", text(lsn_text(applied))),
            ("write_lag", lag()),
            ("flush_lag", lag()),
            ("replay_lag", lag()),
            ("sync_priority", Datum::Int4(priority)),
            ("sync_state", text(sync_state)),
            ("reply_time", Datum::Timestamptz(follower.seen_micros)),
        ]);
    }
    Ok(())
}
