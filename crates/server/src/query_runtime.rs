//! Runs analytic queries on threads of their own, so that they do not delay short statements.

use std::time::Duration;

use anyhow::Result;
use tokio::runtime::{Handle, Runtime};

/// A query that outlives its connection is abandoned after this time.
const QUERIES_END_TIMEOUT: Duration = Duration::from_secs(2);

/// The runtime of analytic queries.
pub struct Queries {
    pub handle: Handle,
    /// `None` after shutdown has begun, and in a simulation.
    runtime: Option<Runtime>,
}

impl Queries {
    /// Shuts the runtime down without blocking the calling thread.
    pub fn end(mut self) {
        if let Some(runtime) = self.runtime.take() {
            std::thread::spawn(move || runtime.shutdown_timeout(QUERIES_END_TIMEOUT));
        }
    }
}

impl Drop for Queries {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

pub fn query_runtime() -> Result<Queries> {
    if cortex_limits::simulation::system().is_some() {
        return Ok(Queries { handle: Handle::current(), runtime: None });
    }
    let runtime = cortex_limits::threads::low_priority_runtime("cortexdb-query").build()?;
    Ok(Queries { handle: runtime.handle().clone(), runtime: Some(runtime) })
}
