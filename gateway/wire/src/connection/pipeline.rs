//! Looks ahead in a pipeline, so that its statements can reach their shard in one request.
//!
//! Only messages that cannot fail are passed over: Bind, Describe and Execute of the unnamed portal,
//! for statements that exist. The connection then handles them as usual.

use std::sync::Arc;

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_session_api::{message::Bind, statement::Prepared};
use cortex_shard_api::Datum;

use super::Connection;

const STATEMENTS_MAX: usize = 1024;

/// The body of Execute for all rows of the unnamed portal.
const EXECUTE_ALL: &[u8] = &[0; 5];

type Call = (Arc<Prepared>, Vec<Datum>);

/// Limits the statements that are decoded in vain, if a pipeline keeps changing its shard.
#[derive(Debug)]
pub(super) struct LookAhead(usize);

impl Default for LookAhead {
    fn default() -> LookAhead {
        LookAhead(STATEMENTS_MAX)
    }
}

impl Connection {
    /// Offers a statement to the session, together with those that the client has sent after it.
    pub(super) async fn run_ahead(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: &[Datum],
    ) -> Result<(), PgError> {
        // In another encoding, a row can fail after its transaction has committed.
        if self.wire.next_is_sync() || !self.sql.runs_ahead() || self.wire.encoding().is_foreign() {
            return Ok(());
        }
        let mut calls = vec![(prepared.clone(), parameters.to_vec())];
        let reaches_sync = cortex_limits::guard(|| self.add_buffered(&mut calls))?;
        if calls.len() > 1 {
            let work = self.sql.run_ahead(&calls, reaches_sync && !self.implicit_open);
            let n_run = self.guard.run(&mut self.wire, work).await?;
            self.n_ahead = n_run.saturating_sub(1);
            self.look_ahead = LookAhead((4 * n_run).clamp(4, STATEMENTS_MAX));
        }
        Ok(())
    }

    /// Returns true if Sync follows the last added statement.
    fn add_buffered(&self, calls: &mut Vec<Call>) -> bool {
        let mut bound = None;
        for (kind, body) in self.wire.buffered() {
            match (kind, body, bound.take()) {
                (b'B', [0, ..], None) if calls.len() < self.look_ahead.0 => {
                    let Some(call) = self.call_of(body) else { break };
                    bound = Some(call);
                }
                (b'D', b"P\0", Some(call)) => bound = Some(call),
                (b'E', EXECUTE_ALL, Some(call)) => calls.push(call),
                (b'S', [], None) => return true,
                _ => break,
            }
        }
        false
    }

    fn call_of(&self, bind: &[u8]) -> Option<Call> {
        let message = Bind::decode(Bytes::copy_from_slice(bind)).ok()?;
        let name = message.statement.read(self.wire.encoding()).ok()?;
        let prepared = self.names.statement(&name).ok()?.prepared?;
        let parameters = self.parameters(&message, Some(&prepared)).ok()?;
        Some((prepared, parameters))
    }
}
