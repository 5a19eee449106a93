//! The device's side of sync: runs rounds, in the background and for `cortex.sync()`.
//!
//! A `Round` pushes the `queue`, and then runs `pull`, which also keeps the local `tables` in line
//! with the publications. Only one round of a subscription runs at a time.

mod grants;
mod pull;
mod queue;
mod round;
mod tables;

use std::{sync::Arc, time::Duration};

use cortex_cluster::subscriptions::{self, Subscription, is_replaced, round_lock};
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Datum, Oid, client::Row};
use cortex_sync::client::{Address, Client};
use futures::future::BoxFuture;
use tokio::time::Instant;

use self::round::{Outcome, Round, Task};
use super::{connection::Connection, detached};
use crate::session::{Session, shared::Gateway};

/// The pause after a failed round doubles up to this value.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Interval between two background rounds that report the contact and recheck policies.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A subscription's state in schema `cortex_sync` has a number. Its slot name is this prefix and
/// the number, because pg_dump preserves that name, unlike the OID.
const SLOT_PREFIX: &str = "sync_";

pub(crate) fn new_slot_name() -> String {
    format!("{SLOT_PREFIX}{}", rand::random_range(1..=i32::MAX))
}

/// Returns the number in a slot name, if `new_slot_name` could have created it.
pub(crate) fn state_number(slot: &str) -> Option<u32> {
    let digits = slot.strip_prefix(SLOT_PREFIX)?;
    digits.parse().ok().filter(|it: &u32| it.to_string() == digits)
}

/// One revision of a subscription, with its connection to the cluster.
struct Agent {
    gateway: Arc<Gateway>,
    subscription: Subscription,
    client: Option<Client>,
}

impl Agent {
    async fn read(gateway: &Arc<Gateway>, oid: Oid) -> Result<Agent, PgError> {
        let subscription = Subscription::read_for_view(&**gateway.store.meta(), oid).await?;
        Ok(Agent {
            gateway: gateway.clone(),
            subscription: subscription.ok_or_else(changed)?,
            client: None,
        })
    }

    fn client(&mut self) -> Result<&mut Client, PgError> {
        let new = || Client::new(Address::parse(&self.subscription.definition.connection)?);
        let client = self.client.take().map_or_else(new, Ok)?;
        Ok(self.client.insert(client))
    }

    /// Returns a future that ends once the subscription is altered or dropped.
    fn replaced(&self) -> impl Future<Output = ()> + use<> {
        let (store, oid) = (self.gateway.store.clone(), self.subscription.definition.oid);
        let revision = self.subscription.progress.revision;
        // A device is one process, so its gateway runs every statement about a subscription.
        let mut changes = self.gateway.subscriptions_changed.subscribe();
        async move {
            while !is_replaced(&**store.meta(), oid, revision).await.unwrap_or(false)
                && changes.changed().await.is_ok()
            {}
        }
    }

    async fn run(&mut self, task: Task) -> Result<Outcome, PgError> {
        let (gateway, definition) = (self.gateway.clone(), &self.subscription.definition);
        let lock = [round_lock(definition.oid)];
        let _held = loop {
            if let Some(held) = gateway.advisory.hold_objects(lock, PAUSE_MAX).await? {
                break held;
            }
        };
        // DROP SUBSCRIPTION may have had the lock.
        let revision = self.subscription.progress.revision;
        if is_replaced(&**gateway.store.meta(), definition.oid, revision).await? {
            return Err(changed());
        }
        let mut own = Connection::own(&gateway, definition.database)?;
        let outcome = async { Round::open(self, &mut own).await?.run(task).await }.await;
        own.close().await;
        outcome
    }
}

fn changed() -> PgError {
    PgError::new(SqlState::SERIALIZATION_FAILURE, "the subscription was changed during the sync")
        .with_hint("Retry.")
}

fn run_once(
    gateway: &Arc<Gateway>,
    oid: Oid,
    task: Task,
) -> BoxFuture<'static, Result<Outcome, PgError>> {
    let gateway = gateway.clone();
    Box::pin(detached(async move { Agent::read(&gateway, oid).await?.run(task).await }))
}

/// Creates the tables of a new subscription. Returns warnings.
pub(crate) async fn create_tables(
    gateway: &Arc<Gateway>,
    oid: Oid,
) -> Result<Vec<String>, PgError> {
    Ok(run_once(gateway, oid, Task::CreateTables).await?.warnings)
}

/// Turns the tables into ordinary ones. Returns the number of edits that were still queued.
pub(crate) async fn detach_tables(gateway: &Arc<Gateway>, oid: Oid) -> Result<u64, PgError> {
    Ok(run_once(gateway, oid, Task::Detach).await?.n_conflicts)
}

/// Runs `cortex.sync()`.
pub(crate) async fn round(session: &mut Session, name: &str) -> Result<Vec<Row>, PgError> {
    let all = subscriptions::definitions(&**session.gateway.store.meta()).await?;
    let found = all.iter().find(|it| it.database == session.database && it.name == name);
    let Some(definition) = found.filter(|it| it.sync.is_some()) else {
        let message = format!("subscription \"{name}\" with sync = true does not exist");
        return Err(PgError::new(SqlState::UNDEFINED_OBJECT, message)
            .with_hint("List the subscriptions with SELECT * FROM cortex.sync_status."));
    };
    let task = Task::Sync { waits: true, checks: true };
    let Outcome { n_pushed, n_pulled, n_conflicts, warnings } =
        run_once(&session.gateway, definition.oid, task).await?;
    warnings.into_iter().for_each(|it| session.notices.warning(SqlState::WARNING.0, it));
    Ok(vec![[n_pushed, n_pulled, n_conflicts].map(|it| Datum::Int8(it.cast_signed())).into()])
}

/// Syncs until the subscription is changed. The supervisor then starts it again.
pub(crate) fn keep_syncing(gateway: Arc<Gateway>, oid: Oid) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Ok(mut agent) = Agent::read(&gateway, oid).await else { return };
        let definition = agent.subscription.definition.clone();
        let Some(options) = definition.sync.filter(|_| definition.is_enabled) else { return };
        let (mut pause, mut checked_at) = (options.interval, None::<Instant>);
        loop {
            let checks = checked_at.is_none_or(|it| it.elapsed() >= CHECK_INTERVAL);
            match agent.run(Task::Sync { waits: false, checks }).await {
                Ok(_) => {
                    pause = options.interval;
                    checked_at = if checks { Some(Instant::now()) } else { checked_at };
                }
                Err(error) => {
                    // Being offline is normal for a device. `cortex.sync_status` shows the error.
                    tracing::debug!(subscription = definition.name, %error, "could not sync");
                    pause = PAUSE_MAX.min(pause * 2).max(options.interval);
                }
            }
            // Devices that have lost the cluster together must not return together.
            let jittered = pause.mul_f32(0.75 + rand::random::<f32>() / 4.0);
            if tokio::time::timeout(jittered, agent.replaced()).await.is_ok() {
                return;
            }
        }
    })
}
