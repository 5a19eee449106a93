//! Handles the header `Cortex-Request-Key`, with which a resent request never runs twice.
//!
//! The client sees only the response to the last copy of a request. Every failure before the key is
//! claimed therefore has an unknown outcome: an earlier copy may have run.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};

use cortex_cluster::{
    catalog::CatalogStore,
    request_keys::{self, Claim, RequestKey, SKEW_MAX},
};
use cortex_errors::{PgError, SqlState};
use hyper::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use uuid::Uuid;

use super::reply::{Failure, invalid, refusal};

const HEADER: &str = "cortex-request-key";

/// Least time between two sweeps of one gateway. Only a request with a key starts one.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

const CHECK_HINT: &str = "Check whether the write was committed before you repeat it.";

/// The gateway's access to the keys of the cluster.
#[derive(Default)]
pub(crate) struct RequestKeys {
    store: OnceLock<Weak<CatalogStore>>,
    swept_at: Mutex<Option<Instant>>,
}

/// Returns the key of a request, if it has one.
pub(crate) fn of(headers: &HeaderMap) -> Result<Option<RequestKey>, Failure> {
    let Some(value) = headers.get(HEADER) else { return Ok(None) };
    match Uuid::try_parse_ascii(value.as_bytes()) {
        Ok(uuid) if uuid.get_version_num() == 7 => Ok(Some(RequestKey(uuid.into_bytes()))),
        _ => Err(invalid(
            "the header Cortex-Request-Key is not a UUID of version 7",
            "Create a new UUID of version 7 for each request.",
        )),
    }
}

fn unknown(status: StatusCode, cause: &str, hint: &str) -> Failure {
    let message = format!("the outcome of the request is unknown: {cause}");
    refusal(status, SqlState::STATEMENT_COMPLETION_UNKNOWN, message, hint)
}

/// Converts a failure that precedes the claim. A wrong login or body has failed in each copy.
pub(crate) fn unchecked(headers: &HeaderMap, failure: Failure) -> Failure {
    let status = failure.status();
    let is_temporary = status.is_server_error()
        || [StatusCode::NOT_FOUND, StatusCode::REQUEST_TIMEOUT].contains(&status);
    if is_temporary && headers.contains_key(HEADER) {
        unavailable(&failure.message)
    } else {
        failure
    }
}

fn unavailable(cause: &str) -> Failure {
    let cause = format!("could not check its key: {cause}");
    let hint = "Send the request again with the same key, or check whether it has committed.";
    unknown(StatusCode::SERVICE_UNAVAILABLE, &cause, hint)
}

impl RequestKeys {
    pub fn open(&self, store: &Arc<CatalogStore>) {
        self.store.get_or_init(|| Arc::downgrade(store));
    }

    /// Fails with 40003 unless this is the first request with the key.
    pub async fn claim(&self, key: RequestKey) -> Result<(), Failure> {
        let store = self.store.get().and_then(Weak::upgrade);
        let store = store.ok_or_else(|| unavailable("the gateway is starting or stopping"))?;
        // A standby commits nothing, and cannot store the key.
        if store.cluster().is_standby() {
            return Ok(());
        }
        let claim = key.claim(&**store.meta()).await;
        match claim.map_err(|error| unavailable(&PgError::from(error).message))? {
            Claim::Granted => {
                self.start_sweep(&store);
                Ok(())
            }
            Claim::Repeated => {
                Err(unknown(StatusCode::CONFLICT, "an earlier request has its key", CHECK_HINT))
            }
            Claim::Expired => {
                let minutes = SKEW_MAX.as_secs() / 60;
                let cause =
                    format!("its key is more than {minutes} minutes from the server's clock");
                Err(unknown(StatusCode::CONFLICT, &cause, CHECK_HINT))
            }
        }
    }

    fn start_sweep(&self, store: &CatalogStore) {
        let mut swept_at = self.swept_at.lock();
        if swept_at.is_some_and(|it| it.elapsed() < SWEEP_INTERVAL) {
            return;
        }
        *swept_at = Some(Instant::now());
        let meta = store.meta().clone();
        tokio::spawn(async move {
            if let Err(error) = request_keys::sweep(&*meta).await {
                tracing::debug!(%error, "could not delete old request keys");
            }
        });
    }
}
