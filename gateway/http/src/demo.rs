//! The routes that only `cortexdb demo` has.

use async_trait::async_trait;
use cortex_errors::SqlState;
use cortex_session::session::gateway::DATABASE;
use cortex_wire::listener::Shared;
use hyper::{Request, StatusCode, body::Incoming};
use serde::Deserialize;
use serde_json::Value;

use super::{
    access::Client,
    api,
    reply::{self, Failure, Reply, refusal},
};

/// The controls of a demo cluster.
#[async_trait]
pub trait Demo: Send + Sync {
    fn status(&self) -> Value;

    /// Kills the process that leads a shard.
    async fn kill_leader(&self, shard: Option<i32>) -> anyhow::Result<()>;
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Kill {
    shard: Option<i32>,
}

pub(crate) fn status(demo: &dyn Demo) -> Reply {
    reply::whole(StatusCode::OK, reply::JSON, demo.status().to_string())
}

pub(crate) async fn kill_leader(
    shared: &Shared,
    demo: &dyn Demo,
    client: &Client,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    let (head, body) = request.into_parts();
    let (user, body) = api::admit(shared, client, &head, body).await?;
    // The first role and the first database have the same name.
    if user != DATABASE {
        return Err(refusal(
            StatusCode::FORBIDDEN,
            SqlState::INSUFFICIENT_PRIVILEGE,
            "permission denied to kill a leader",
            "Log in as postgres.",
        ));
    }
    demo.kill_leader(body.parse::<Kill>()?.shard).await.map_err(|error| {
        let message = format!("could not kill the leader: {error:#}");
        refusal(
            StatusCode::CONFLICT,
            SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
            message,
            "Wait until every replica is up.",
        )
    })?;
    Ok(status(demo))
}
