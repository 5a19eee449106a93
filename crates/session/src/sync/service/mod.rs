//! The cluster's side of sync: `cortex.sync_push` and `cortex.sync_pull`.
//!
//! `offer` resolves the publications for a role. `push` applies each `edit`, lists the rows of each
//! `cascade`, and commits through the `ledger`.
//! `pull` reads the current rows of the keys that the `window` lists.

mod cascade;
mod edit;
mod ledger;
mod offer;
mod pull;
mod push;
mod window;

use std::{collections::HashMap, fmt, sync::Arc};

use cortex_cluster::subscriptions;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{Datum, Oid, client::Row};
use cortex_sync::protocol::{Device, PullRequest, PushRequest};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use self::{offer::Offers, window::Window};
use super::{check_device_name, detached, to_json};
use crate::session::{
    Session,
    shared::{Gateway, needs_upgrade},
};

/// Each comparison scans a table. After the restart of a gateway, all its devices ask for one.
const COMPARISONS_MAX: usize = 2;

const PUBLICATIONS_MAX: usize = 1000;

/// The state that the devices of one gateway share.
pub(crate) struct Service {
    offers: Offers,
    /// By database.
    windows: tokio::sync::Mutex<HashMap<Oid, Arc<Window>>>,
    comparisons: Semaphore,
}

impl Default for Service {
    fn default() -> Service {
        let comparisons = Semaphore::new(COMPARISONS_MAX);
        Service { offers: Offers::default(), windows: Default::default(), comparisons }
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

/// The login of a request.
struct Caller {
    gateway: Arc<Gateway>,
    database: Oid,
    role: Oid,
}

fn invalid(cause: impl fmt::Display) -> PgError {
    PgError::new(SqlState::INVALID_PARAMETER_VALUE, format!("invalid sync request: {cause}"))
        .with_hint("/v1/openapi.json describes the request.")
}

fn parse<T: DeserializeOwned>(request: &str) -> Result<T, PgError> {
    serde_json::from_str(request).map_err(invalid)
}

fn admit(session: &Session, device: &Device, publications: &[String]) -> Result<Caller, PgError> {
    let gateway = session.gateway.clone();
    // A SECURITY DEFINER function would get the rows of its caller.
    session.refuse_in_block("a request of a device")?;
    check_device_name(&device.name)?;
    if !(16..=200).contains(&device.secret.len()) {
        return Err(invalid("the secret of a device must have 16 to 200 bytes"));
    } else if !(1..=PUBLICATIONS_MAX).contains(&publications.len()) {
        return Err(invalid(format_args!("it must name 1 to {PUBLICATIONS_MAX} publications")));
    } else if !gateway.supports(subscriptions::SINCE) {
        return Err(needs_upgrade("sync").into());
    } else if gateway.store.cluster().is_standby() {
        return Err(PgError::new(SqlState::READ_ONLY_SQL_TRANSACTION, "a standby cannot sync")
            .with_hint("Sync with the primary cluster."));
    }
    // The request runs in a new login. After SET ROLE, that would change `session_user`.
    Ok(Caller { gateway, database: session.database, role: session.settings.session_role() })
}

pub(crate) async fn push(session: &mut Session, request: &str) -> Result<Vec<Row>, PgError> {
    let request: PushRequest = parse(request)?;
    let caller = admit(session, &request.device, &request.publications)?;
    let response = detached(async move { push::answer(&caller, &request).await }).await?;
    Ok(vec![vec![Datum::Text(to_json(&response)?.into())]])
}

pub(crate) async fn pull(session: &mut Session, request: &str) -> Result<Vec<Row>, PgError> {
    let request: PullRequest = parse(request)?;
    let caller = admit(session, &request.device, &request.publications)?;
    let response = detached(async move { pull::answer(&caller, &request).await }).await?;
    Ok(vec![vec![Datum::Text(to_json(&response)?.into())]])
}
