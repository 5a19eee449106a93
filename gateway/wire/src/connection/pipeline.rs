//! Looks ahead in a pipeline or a query string, so that its statements can reach their shard in one
//! request.
//!
//! Only messages that cannot fail are passed over: Parse of the unnamed statement, and Bind,
//! Describe and Execute of the unnamed portal. The connection then handles them as usual.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_session_api::{
    message::{Bind, Parse},
    statement::{ParsedStatement, Prepared, SqlSession},
};
use cortex_shard_api::{Datum, encoding::Encoding};

use super::Connection;

const STATEMENTS_MAX: usize = 1024;

/// The body of Execute for all rows of the unnamed portal.
const EXECUTE_ALL: &[u8] = &[0; 5];

type Call = (Arc<Prepared>, Vec<Datum>);

/// The result of Parse, with the statement's text.
pub(super) type Parsed = (Arc<Prepared>, Arc<str>);

/// The state of looking ahead until Sync, or until the end of a query string.
pub(super) struct LookAhead {
    /// Limits the statements that are decoded in vain, if a pipeline keeps changing its shard.
    n_max: usize,
    /// The number of coming Execute messages whose statements have already run.
    n_run: usize,
    /// The results of the Parse messages before those.
    parsed: VecDeque<Parsed>,
}

impl Default for LookAhead {
    fn default() -> LookAhead {
        LookAhead { n_max: STATEMENTS_MAX, n_run: 0, parsed: VecDeque::new() }
    }
}

impl LookAhead {
    /// Returns true if the statement of this Execute has already run.
    pub fn take_execute(&mut self) -> bool {
        self.n_run.checked_sub(1).map(|n_left| self.n_run = n_left).is_some()
    }

    /// Returns the result of this Parse, if its statement has already run.
    pub fn take_parse(&mut self) -> Option<Parsed> {
        self.parsed.pop_front()
    }
}

/// The statements that follow the current one.
struct Found {
    calls: Vec<Call>,
    /// Each with the position in `calls` of the next statement.
    parsed: Vec<(usize, Parsed)>,
}

impl Connection {
    fn may_run_ahead(&self) -> bool {
        // In another encoding, a row can fail after its transaction has committed.
        self.sql.runs_ahead() && !self.wire.encoding().is_foreign()
    }

    /// Returns how many of the statements have run.
    async fn offer(&mut self, calls: &[Call], is_whole: bool) -> Result<usize, PgError> {
        if calls.len() < 2 {
            return Ok(0);
        }
        let n_run = self.guard.run(&mut self.wire, self.sql.run_ahead(calls, is_whole)).await?;
        // A batch often begins with commands that run alone, such as BEGIN.
        self.look_ahead.n_max = (4 * n_run).max(self.look_ahead.n_max / 4).clamp(4, STATEMENTS_MAX);
        Ok(n_run)
    }

    /// Offers a statement to the session, together with those that the client has sent after it.
    pub(super) async fn run_ahead(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: &[Datum],
    ) -> Result<(), PgError> {
        if self.wire.next_is_sync() || !self.may_run_ahead() {
            return Ok(());
        }
        let calls = vec![(prepared.clone(), parameters.to_vec())];
        let mut found = Found { calls, parsed: Vec::new() };
        let reaches_sync = cortex_limits::guard(|| self.add_buffered(&mut found))?;
        let n_run = self.offer(&found.calls, reaches_sync && !self.implicit_open).await?;
        self.look_ahead.n_run = n_run.saturating_sub(1);
        let passed = found.parsed.into_iter().take_while(|it| it.0 < n_run);
        self.look_ahead.parsed = passed.map(|it| it.1).collect();
        Ok(())
    }

    /// Offers the first statements of a query string to the session. Returns those that have run.
    pub(super) async fn run_statements_ahead(
        &mut self,
        statements: &[ParsedStatement],
        is_first: bool,
    ) -> Result<Vec<Arc<Prepared>>, PgError> {
        if statements.len() < 2 || !self.may_run_ahead() {
            return Ok(Vec::new());
        }
        let Connection { wire, guard, sql, look_ahead, .. } = self;
        let bind = |it| sql.prepare_ahead(it, &[]).filter(|it| it.parameters.is_empty());
        let bound = statements.iter().take(look_ahead.n_max).map_while(bind);
        let calls = async { Ok(Vec::from_iter(bound.map(|it| (it, Vec::new())))) };
        let calls = guard.run(wire, calls).await?;
        let n_run = self.offer(&calls, is_first && calls.len() == statements.len()).await?;
        Ok(calls.into_iter().take(n_run).map(|it| it.0).collect())
    }

    /// Returns true if Sync follows the last added statement.
    fn add_buffered(&mut self, Found { calls, parsed }: &mut Found) -> bool {
        let (mut bound, encoding) = (None, self.wire.encoding());
        for (kind, body) in self.wire.buffered() {
            let has_room = calls.len() < self.look_ahead.n_max;
            match (kind, body, bound.take()) {
                (b'P', [0, ..], None) if has_room => {
                    let Some(statement) = parse_ahead(&mut *self.sql, body, encoding) else {
                        break;
                    };
                    parsed.push((calls.len(), statement));
                }
                (b'B', [0, ..], None) if has_room => {
                    let unnamed = parsed.last().map(|(_, (prepared, _))| prepared);
                    let Some(call) = self.call_of(body, unnamed) else { break };
                    bound = Some(call);
                }
                (b'D', b"S\0", None) if !parsed.is_empty() => {}
                (b'D', b"P\0", Some(call)) => bound = Some(call),
                (b'E', EXECUTE_ALL, Some(call)) => calls.push(call),
                // A last Parse without Execute runs in its turn, inside the transaction.
                (b'S', [], None) => return parsed.last().is_none_or(|it| it.0 < calls.len()),
                _ => break,
            }
        }
        false
    }

    /// `unnamed` is the statement of a Parse that has been passed over.
    fn call_of(&self, bind: &[u8], unnamed: Option<&Arc<Prepared>>) -> Option<Call> {
        let message = Bind::decode(Bytes::copy_from_slice(bind)).ok()?;
        let name = message.statement.read(self.wire.encoding()).ok()?;
        let prepared = match unnamed.filter(|_| name.is_empty()) {
            Some(unnamed) => unnamed.clone(),
            None => self.names.statement(&name).ok()?.prepared?,
        };
        let parameters = self.parameters(&message, Some(&prepared)).ok()?;
        Some((prepared, parameters))
    }
}

fn parse_ahead(session: &mut dyn SqlSession, body: &[u8], encoding: Encoding) -> Option<Parsed> {
    let message = Parse::decode(Bytes::copy_from_slice(body)).ok()?;
    let statements = session.parse(&message.sql.read(encoding).ok()?).ok()?;
    let [statement] = &statements[..] else { return None };
    Some((session.prepare_ahead(statement, &message.parameter_oids)?, statement.sql.clone()))
}
