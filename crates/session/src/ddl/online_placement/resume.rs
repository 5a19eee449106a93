//! Resumes the placement changes of gateways that have stopped, and shows those of other gateways.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_cluster::catalog::placement_changes::PlacementChange;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{MoveId, cross_shard};

use super::{Outcome, abandon, run};
use crate::{
    session::{Session, shared::Gateway},
    settings::Settings,
};

/// Interval between two reads of the records.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the gateway is dropped.
pub(crate) async fn resume_periodically(gateway: Weak<Gateway>) {
    while let Some(gateway) = gateway.upgrade() {
        let store = &gateway.store;
        if gateway.supports(cross_shard::SINCE)
            && !store.cluster().is_standby()
            && let Ok(changes) = PlacementChange::all(store).await
        {
            // This gateway shows its own runs as they proceed.
            let others = changes
                .iter()
                .filter(|it| it.gateway != store.cluster().number() || it.error.is_some());
            store.locks().changes().show_stored(&store.current(), others);
            for id in changes.iter().map(|it| it.id) {
                let held = store
                    .advisory()
                    .hold_objects([PlacementChange::lock(id)], Duration::ZERO)
                    .await;
                if let Ok(Some(held)) = held {
                    let gateway = gateway.clone();
                    tokio::spawn(async move {
                        resume(&gateway, id).await;
                        drop(held);
                    });
                }
            }
        }
        drop(gateway);
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn resume(gateway: &Arc<Gateway>, id: MoveId) {
    let Ok(Some(change)) = PlacementChange::read(&gateway.store, id).await else { return };
    if gateway.store.refresh().await.is_err() {
        return;
    }
    tracing::info!(%id, "resuming a change of placement");
    let outcome = match session_for(gateway, &change) {
        Ok(mut session) => Box::pin(run(&mut session, change)).await,
        Err(error) => Outcome::Failed(error),
    };
    if let Outcome::Failed(error) = outcome {
        tracing::warn!(%id, %error, "could not change the placement; the tables stay as they are");
        // After a failure, the next round resumes the change, which fails again.
        let _ = abandon(gateway, id).await;
    }
}

/// Returns a session with the privileges of the role that began the change.
fn session_for(gateway: &Arc<Gateway>, change: &PlacementChange) -> Result<Session, PgError> {
    let catalog = gateway.catalog_of(change.database);
    let Some(role) = catalog.role(change.role) else {
        return Err(PgError::new(SqlState::UNDEFINED_OBJECT, "the role of the change was dropped"));
    };
    let options = [
        ("search_path", change.search_path.as_str()),
        ("lock_timeout", "0"),
        ("default_transaction_isolation", "read committed"),
        ("default_transaction_read_only", "off"),
    ];
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let settings = Settings::for_login(&catalog, role, &options, false)?;
    let mut session = Session::new(gateway.clone(), &role.name, change.database, 0, settings);
    session.begin_statement(&Arc::from("resume a change of placement"));
    Ok(session)
}
