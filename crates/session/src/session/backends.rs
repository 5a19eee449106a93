//! SQL functions about sessions: cancelling and terminating backends, connection details, and the
//! current transaction and statement.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use cortex_cluster::clock::ANSWER_WAIT;
use cortex_functions::session::Stop;
use cortex_limits::in_place;
use cortex_shard_api::{
    Datum, SqlType, TxnId, ValueError, ValueErrorKind,
    backend::{BackendSignal, SignalKind},
    value::{ArrayValue, counter::xid8, inet::Inet},
};
use cortex_system_catalog::{
    functions::wait_for,
    monitoring::waits::{ClusterActivity, Gateways},
    relations::replicas::lsn_text,
    session_info::SessionInfo,
};

use super::functions::SessionHandle;
use crate::{reload, replication::position::merged_lsn};

/// Polling interval while waiting for a terminated session to exit.
const TERMINATE_SLICE: Duration = Duration::from_millis(10);

/// Maximum wait for a termination in milliseconds. The wait blocks a thread.
const TERMINATE_WAIT_MAX: i64 = 600_000;

/// Maximum wait for the LSN of all shards, which covers a failover. The wait blocks a thread.
const MERGED_LSN_WAIT: Duration = Duration::from_secs(15);

/// Converts a transaction ID to its SQL value.
fn shown(txn: TxnId) -> Datum {
    Datum::Int8(txn.0 as i64)
}

impl SessionHandle {
    /// Evaluates the function if this module implements it.
    pub(crate) fn about_backends(
        &self,
        name: &str,
        args: &[Datum],
    ) -> Option<Result<Datum, ValueError>> {
        let process_id = match args.first() {
            Some(Datum::Int4(process_id)) => *process_id,
            _ => 0,
        };
        let gateway = &self.gateway;
        Some(match name {
            "cortex_catalog_xmin" => Ok(Datum::Oid(gateway.catalog_txn().0 as u32)),
            "cortex_current_of" => self.current_of(args),
            "pg_export_snapshot" => self.export_snapshot(),
            "current_query" => Ok(Datum::Text(self.running().query().into())),
            "txid_current" => Ok(shown(self.running().transaction(|| gateway.next_txn()))),
            "txid_current_if_assigned" => Ok(self.running().assigned().map_or(Datum::Null, shown)),
            "pg_current_xact_id" => Ok(xid8(self.running().transaction(|| gateway.next_txn()).0)),
            "pg_current_xact_id_if_assigned" => {
                Ok(self.running().assigned().map_or(Datum::Null, |txn| xid8(txn.0)))
            }
            "pg_postmaster_start_time" => Ok(Datum::Timestamptz(gateway.started_micros)),
            "pg_conf_load_time" => {
                Ok(Datum::Timestamptz(reload::reloaded_micros().max(gateway.started_micros)))
            }
            "pg_reload_conf" if !self.catalog().is_superuser(self.current_role()) => {
                Err(ValueError::new(
                    ValueErrorKind::InsufficientPrivilege,
                    "permission denied for function pg_reload_conf",
                ))
            }
            "pg_reload_conf" => {
                let reloaded = in_place(reload::reload);
                Ok(Datum::Bool(reloaded.map_err(|error| self.warn(format!("{error:#}"))).is_ok()))
            }
            "pg_is_in_recovery" => Ok(Datum::Bool(gateway.store.cluster().is_standby())),
            "pg_is_wal_replay_paused" => self.check_standby().map(|()| Datum::Bool(false)),
            "pg_current_wal_lsn"
            | "pg_current_wal_insert_lsn"
            | "pg_current_wal_flush_lsn"
            | "pg_last_wal_receive_lsn"
            | "pg_last_wal_replay_lsn"
            | "pg_last_xact_replay_timestamp" => self.place_in_log(name),
            "inet_client_addr" | "inet_client_port" | "inet_server_addr" | "inet_server_port" => {
                let ends = gateway.connections().and_then(|it| it.addresses(self.process_id));
                Ok(ends.map_or(Datum::Null, |(client, server)| {
                    let end = if name.starts_with("inet_client") { client } else { server };
                    match name.ends_with("port") {
                        true => Datum::Int4(end.port().into()),
                        false => Inet::host(end.ip()).datum(SqlType::Inet),
                    }
                }))
            }
            "pg_cancel_backend" => self
                .signal(process_id, SignalKind::Cancel)
                .map(|found| self.found(process_id, found)),
            "pg_terminate_backend" => self.terminate(process_id, args.get(1)),
            "pg_blocking_pids" => Ok(Datum::Array(Box::new(ArrayValue::flat(
                SqlType::Int4,
                self.blocking(process_id).into_iter().map(Datum::Int4).collect(),
            )))),
            _ => return None,
        })
    }

    /// Fails with 55000 unless this gateway is a standby.
    fn check_standby(&self) -> Result<(), ValueError> {
        match self.gateway.store.cluster().is_standby() {
            true => Ok(()),
            false => Err(ValueError::new(
                ValueErrorKind::NotInPrerequisiteState,
                "recovery is not in progress",
            )),
        }
    }

    /// Returns the position of logical replication, or else the log position of the home shard.
    fn place_in_log(&self, name: &str) -> Result<Datum, ValueError> {
        let (store, is_last) = (&self.gateway.store, name.starts_with("pg_last"));
        match (store.cluster().is_standby(), is_last) {
            (false, true) => return Ok(Datum::Null),
            (true, false) => {
                return Err(ValueError::new(
                    ValueErrorKind::NotInPrerequisiteState,
                    "recovery is in progress",
                ));
            }
            _ => {}
        }
        if name.ends_with("_lsn") {
            let (gateway, database) = (self.gateway.clone(), self.database);
            let merged = async move { merged_lsn(&gateway, database).await };
            match wait_for(merged, Some(MERGED_LSN_WAIT), &Stop::default()) {
                Some(Ok(Some(lsn))) => return Ok(Datum::Text(lsn_text(lsn).into())),
                Some(Ok(None)) => {}
                None if is_last => {}
                failed => {
                    let cause = failed.and_then(Result::err).map(|error| error.message.clone());
                    let cause = cause.as_deref().unwrap_or("a shard does not answer");
                    let message = format!("could not determine the current LSN: {cause}");
                    return Err(ValueError::new(ValueErrorKind::ShardUnavailable, message));
                }
            }
        }
        // The first shard is the home shard, unless that was removed.
        let home = store.data_shards().first().and_then(|it| store.shard(*it).ok());
        let status = async move { home?.replica_status().await.ok() };
        let status = wait_for(status, Some(ANSWER_WAIT), &Stop::default()).flatten();
        let Some(status) = status else { return Ok(Datum::Null) };
        let (flushed, applied) = (status.progress.flushed, status.progress.applied);
        Ok(match name {
            "pg_last_xact_replay_timestamp" => {
                status.leader.map_or(Datum::Null, |it| Datum::Timestamptz(it.seen_micros))
            }
            "pg_current_wal_flush_lsn" | "pg_last_wal_receive_lsn" => {
                Datum::Text(lsn_text(flushed.lsn).into())
            }
            _ => Datum::Text(lsn_text(applied.lsn).into()),
        })
    }

    /// Returns the sessions of any gateway that block a session on a lock.
    fn blocking(&self, process_id: i32) -> BTreeSet<i32> {
        // Monitoring queries call this for every session, and most sessions are idle.
        if self.gateway.activities.is_idle(process_id) {
            return BTreeSet::new();
        }
        let monitoring = self.gateway.monitoring.clone();
        let found = async move { ClusterActivity::collect(&monitoring, Gateways::All).await };
        let found = wait_for(found, None, &Stop::default()).unwrap_or_default();
        found.warnings.iter().for_each(|warning| self.warn(warning.clone()));
        found.blockers_of(process_id)
    }

    /// Signals a session of any gateway, and returns whether it exists.
    fn signal(&self, process_id: i32, kind: SignalKind) -> Result<bool, ValueError> {
        let role = self.current_role();
        if matches!(kind, SignalKind::Cancel | SignalKind::Terminate)
            && !self.catalog().is_superuser(role)
            && !self.signal(process_id, SignalKind::IsOpenTo(role.0))?
        {
            if !self.signal(process_id, SignalKind::Probe)? {
                return Ok(false);
            }
            let action = if matches!(kind, SignalKind::Cancel) {
                "query is being canceled"
            } else {
                "process is being terminated"
            };
            let message = format!(
                "must be a member of the role whose {action} or member of pg_signal_backend"
            );
            return Err(ValueError::new(ValueErrorKind::InsufficientPrivilege, message)
                .with_hint("Only a superuser can signal the session of a superuser."));
        }
        let gateway = self.gateway.clone();
        let sent = async move { gateway.signal(BackendSignal { process_id, kind }).await };
        let found = wait_for(sent, None, &Stop::default()).unwrap_or(Ok(false));
        found.map_err(|error| {
            let message = format!("could not signal PID {process_id}: {error}");
            ValueError::new(ValueErrorKind::ShardUnavailable, message)
                .with_hint("Retry, or connect to the gateway of that session.")
        })
    }

    fn found(&self, process_id: i32, is_found: bool) -> Datum {
        if !is_found {
            self.warn(format!("PID {process_id} is not a PostgreSQL backend process"));
        }
        Datum::Bool(is_found)
    }

    /// Terminates a session. With a timeout in milliseconds, waits for it to exit.
    fn terminate(&self, process_id: i32, timeout: Option<&Datum>) -> Result<Datum, ValueError> {
        let timeout = match timeout {
            Some(Datum::Int8(timeout)) => *timeout,
            _ => 0,
        };
        if !(0..=TERMINATE_WAIT_MAX).contains(&timeout) {
            return Err(ValueError::new(
                ValueErrorKind::OutOfRange,
                format!("\"timeout\" must be between 0 and {TERMINATE_WAIT_MAX} milliseconds"),
            ));
        }
        if !self.signal(process_id, SignalKind::Terminate)? {
            return Ok(self.found(process_id, false));
        }
        if timeout == 0 {
            return Ok(Datum::Bool(true));
        }
        let until = Instant::now() + Duration::from_millis(timeout.unsigned_abs());
        let has_ended = loop {
            let exists = self.signal(process_id, SignalKind::Probe)?;
            if !exists || Instant::now() >= until {
                break !exists;
            }
            cortex_limits::check()?;
            in_place(|| std::thread::sleep(TERMINATE_SLICE));
        };
        if !has_ended {
            self.warn(format!(
                "backend with PID {process_id} did not terminate within {timeout} milliseconds"
            ));
        }
        Ok(Datum::Bool(has_ended))
    }
}
