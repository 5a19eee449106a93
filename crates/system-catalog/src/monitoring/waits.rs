//! Finds the sessions of all gateways, and the locks that they wait for.
//!
//! Shards know transactions and gateways know sessions, so the waits are joined by transaction ID.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use cortex_cluster::{catalog::objects, clock::ANSWER_WAIT};
use cortex_shard_api::{
    Oid, ShardId, TxnId,
    advisory::AdvisoryEntry,
    backend::{BackendSignal, SIGNALS_VERSION, SignalKind, process_prefix},
    cluster::MemberState,
    usage::{LockTarget, LockWait, session_of},
};
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{cluster::ask_shards, sessions::ActivityRow, state::Monitoring};

/// The gateways whose sessions are wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Gateways {
    This,
    All,
}

/// The answer to `SignalKind::Report`, in CBOR.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    sessions: Vec<ActivityRow>,
    /// The waits for the table locks of the gateway itself.
    table_waits: Vec<(Oid, TxnId, Vec<TxnId>)>,
}

impl Report {
    fn of(monitoring: &Monitoring) -> Report {
        let locks = monitoring.store.locks();
        let mut blockers: HashMap<_, _> = locks.waits().into_iter().collect();
        let waiting = locks.snapshot().into_iter().filter(|(.., is_granted)| !is_granted);
        let waits =
            waiting.filter_map(|(table, txn, ..)| Some((table, txn, blockers.remove(&txn)?)));
        Report { sessions: monitoring.sessions(), table_waits: waits.collect() }
    }
}

/// Returns this gateway's report for another gateway.
pub fn report(monitoring: &Monitoring) -> Option<Bytes> {
    let mut bytes = Vec::new();
    ciborium::into_writer(&Report::of(monitoring), &mut bytes).ok()?;
    Some(bytes.into())
}

/// The object for which a session waits.
#[derive(Clone, Copy, Debug)]
pub enum Awaited {
    Data(LockTarget),
    Advisory,
    /// A catalog object other than a table.
    Object,
}

impl Awaited {
    /// Returns PostgreSQL's `wait_event`.
    pub fn event(self) -> &'static str {
        match self {
            Awaited::Data(LockTarget::Row(_)) => "transactionid",
            Awaited::Data(LockTarget::Table(_)) => "relation",
            Awaited::Advisory => "advisory",
            Awaited::Object => "object",
        }
    }
}

/// A session that waits for a lock.
#[derive(Debug)]
pub struct Wait {
    pub process_id: i32,
    /// The blocking sessions that were found.
    pub blockers: BTreeSet<i32>,
    pub awaited: Awaited,
    pub shard: Option<ShardId>,
    /// Known only for the locks of shards.
    pub since_micros: Option<i64>,
}

/// Sessions and their waits.
#[derive(Debug, Default)]
pub struct ClusterActivity {
    /// Each session with the ID of its gateway.
    pub sessions: Vec<(u32, ActivityRow)>,
    pub waits: Vec<Wait>,
    /// Messages about the gateways that did not answer.
    pub warnings: Vec<String>,
}

impl ClusterActivity {
    // Boxed, so that the future is compiled in this crate only.
    pub fn collect(monitoring: &Monitoring, gateways: Gateways) -> BoxFuture<'_, ClusterActivity> {
        Box::pin(async move {
            let store = &monitoring.store;
            let mut found = ClusterActivity::default();
            let mut reports = vec![(store.cluster().number(), Report::of(monitoring))];
            if gateways == Gateways::All {
                for (gateway, report) in other_reports(monitoring).await {
                    match report {
                        Some(report) => reports.push((gateway, report)),
                        None => found
                            .warnings
                            .push(format!("gateway {gateway} did not report its sessions")),
                    }
                }
            }
            let mut waits = Vec::new();
            for (gateway, report) in reports {
                found.sessions.extend(report.sessions.into_iter().map(|it| (gateway, it)));
                waits.extend(report.table_waits.into_iter().map(|(table, txn, blockers)| {
                    (
                        None,
                        LockWait {
                            txn,
                            blockers,
                            target: LockTarget::Table(table),
                            since_micros: 0,
                        },
                    )
                }));
            }
            let (of_shards, advisory) =
                tokio::join!(
                    ask_shards(store, store.data_shards(), |shard| async move {
                        shard.lock_waits().await
                    }),
                    store.advisory().entries(ANSWER_WAIT),
                );
            for (shard, of_shard) in of_shards {
                waits.extend(of_shard.into_iter().map(|wait| (Some(shard), wait)));
            }
            found.add_transaction_waits(waits);
            found.add_advisory_waits(&advisory);
            found
        })
    }

    fn add_transaction_waits(&mut self, waits: Vec<(Option<ShardId>, LockWait)>) {
        let sessions: HashMap<TxnId, i32> =
            self.sessions.iter().filter_map(|(_, it)| Some((it.txn?, it.process_id))).collect();
        let session = |txn: &TxnId| sessions.get(txn).copied().or_else(|| session_of(*txn));
        self.waits.extend(waits.into_iter().filter_map(|(shard, wait)| {
            Some(Wait {
                process_id: session(&wait.txn)?,
                blockers: wait.blockers.iter().filter_map(session).collect(),
                awaited: Awaited::Data(wait.target),
                shard,
                since_micros: shard.map(|_| wait.since_micros),
            })
        }));
    }

    fn add_advisory_waits(&mut self, entries: &[AdvisoryEntry]) {
        for (position, waiter) in entries.iter().enumerate().filter(|it| !it.1.is_granted) {
            let wanted = waiter.request.lock;
            // Lock holders come first, then earlier waiters.
            let blockers = entries[..position].iter().filter(|other| {
                let is_same = (other.gateway, other.request.session)
                    == (waiter.gateway, waiter.request.session);
                let held = other.request.lock;
                wanted.key == held.key && !is_same && !(wanted.is_shared && held.is_shared)
            });
            self.waits.push(Wait {
                process_id: waiter.request.process_id,
                blockers: blockers.map(|it| it.request.process_id).collect(),
                awaited: match objects::shown(&wanted.key) {
                    Some(("relation", _, table)) => Awaited::Data(LockTarget::Table(table)),
                    Some(_) => Awaited::Object,
                    None => Awaited::Advisory,
                },
                shard: None,
                since_micros: None,
            });
        }
    }

    pub fn session(&self, process_id: i32) -> Option<&ActivityRow> {
        self.sessions.iter().map(|it| &it.1).find(|it| it.process_id == process_id)
    }

    pub fn blockers_of(&self, process_id: i32) -> BTreeSet<i32> {
        let waits = self.waits.iter().filter(|it| it.process_id == process_id);
        waits.flat_map(|it| it.blockers.iter().copied()).collect()
    }

    /// Returns `wait_event_type` and `wait_event` of a session.
    pub fn wait_event(&self, session: &ActivityRow) -> Option<(&'static str, &'static str)> {
        let wait = self.waits.iter().find(|it| it.process_id == session.process_id);
        match wait {
            Some(wait) => Some(("Lock", wait.awaited.event())),
            None if session.awaits_followers => Some(("IPC", "SyncRep")),
            None => (session.state != "active").then_some(("Client", "ClientRead")),
        }
    }
}

async fn other_reports(monitoring: &Monitoring) -> Vec<(u32, Option<Report>)> {
    let cluster = monitoring.store.cluster();
    let members = cluster.members();
    let others =
        members.gateways().filter(|it| it.id != cluster.number() && it.state != MemberState::Down);
    let others: Vec<u32> = others.map(|it| it.id).collect();
    let ask = async |gateway: u32| {
        if members.version < SIGNALS_VERSION {
            return None;
        }
        let signal =
            BackendSignal { process_id: process_prefix(gateway), kind: SignalKind::Report };
        let bytes =
            timeout(ANSWER_WAIT, cluster.meta().signal_backend(signal)).await.ok()?.ok()??;
        ciborium::from_reader(&bytes[..]).ok()
    };
    let reports = join_all(others.iter().copied().map(ask).collect::<Vec<_>>()).await;
    others.into_iter().zip(reports).collect()
}
