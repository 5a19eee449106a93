//! Serves one connection of the PostgreSQL wire protocol, from accept to close.
//!
//! This file holds the message loop. `cortex_session` handles SQL and transactions behind
//! `SqlSession`, and `encode` encodes values.
//!
//! Invariants: nothing executes before AuthenticationOk, nothing is read after a FATAL error, and a
//! panic closes only its own connection.

use std::{
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    encode,
    names::Names,
    statement::{Connections, SqlSession, TransactionStatus},
};
use cortex_shard_api::encoding::Encoding;
use futures::FutureExt;

use crate::{listener::Shared, login::Peer};

pub mod cancel;

mod copy;

mod encoding;

mod extended;

mod function_call;

pub mod framing;

mod log;

mod pipeline;
mod portal;

pub(crate) mod registry;

mod replication;

mod simple;

pub mod startup;

use cancel::{Guard, Signal};
use framing::{Frame, Phase, Stream, Wire};
use log::SessionLog;
use registry::{Client, Registration};
use startup::{Parameters, Start};

/// Time limit from accept to the first ReadyForQuery, so that a slow client cannot hold a slot.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for sending the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for the client to close after the last message.
const LINGER: Duration = Duration::from_secs(2);
/// Replaces `LINGER` at shutdown. An idle client notices only at its next statement, and the
/// shutdown must not wait for that.
const LINGER_STOPPING: Duration = Duration::from_millis(100);

/// One authenticated connection.
struct Connection {
    wire: Wire,
    guard: Guard,
    signal: Arc<Signal>,
    sql: Box<dyn SqlSession>,
    names: Arc<Names>,
    /// An error in the extended protocol: everything up to Sync is skipped.
    skips_to_sync: bool,
    /// A statement ran since the last Sync and left the implicit transaction open.
    implicit_open: bool,
    look_ahead: pipeline::LookAhead,
    /// An error waits in the buffer; the client may want to read it before it sends Sync.
    flushes_when_idle: bool,
    log: SessionLog,
    /// True after ReadyForQuery was sent. Idle time counts from then.
    is_ready: bool,
    /// True if simple queries may be replication commands.
    is_replication: bool,
}

/// Whether the loop goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Continue,
    Close,
}

/// Serves one connection until it closes. Handles all errors itself. With `login`, the client is
/// already authenticated and sends no startup packet.
pub(crate) async fn run(
    stream: Stream,
    peer: Peer,
    login: Option<Parameters>,
    shared: Arc<Shared>,
) {
    let mut wire = Wire::new(stream);
    let result = AssertUnwindSafe(serve(&mut wire, peer, login, &shared)).catch_unwind().await;
    let error = match result {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(error),
        Err(panic) => Some(panicked(panic.as_ref())),
    };
    // Health checks connect repeatedly and close when they are asked for a password.
    let is_worth_a_word = |error: &&PgError| {
        ![SqlState::CANNOT_CONNECT_NOW, SqlState::ADMIN_SHUTDOWN, SqlState::CONNECTION_FAILURE]
            .contains(&error.code)
    };
    if let Some(error) = error.as_ref().filter(is_worth_a_word) {
        let (code, why) = (error.code.0, error.message.as_str());
        tracing::warn!(target: "connections", code, error = why, client = %peer, "refused a connection");
    }
    end(&mut wire, error).await;
}

/// Sends the error, if any, and closes the connection.
async fn end(wire: &mut Wire, error: Option<PgError>) {
    let mut linger = LINGER;
    if let Some(mut error) = error {
        if error.code == SqlState::ADMIN_SHUTDOWN {
            linger = LINGER_STOPPING;
        }
        if !error.is_fatal() {
            error.severity = cortex_errors::client::Severity::Fatal;
        }
        tracing::debug!(code = error.code.0, %error, "connection ends");
        if !wire.is_closed() {
            encode::error_response(&mut wire.out, &error);
        }
    }
    if tokio::time::timeout(CLOSE_TIMEOUT, wire.finish()).await.is_ok() {
        let _ = tokio::time::timeout(linger, wire.linger()).await;
    }
}

fn panicked(panic: &(dyn std::any::Any + Send)) -> PgError {
    let what = panic
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default();
    tracing::error!(panic = what, "a connection panicked");
    PgError::fatal(SqlState::INTERNAL_ERROR, "internal error: the connection panicked")
        .with_detail(what)
        .with_hint("This is a bug in CortexDB; see the server log for details.")
}

/// Runs the startup with a timeout, then the session.
async fn serve(
    wire: &mut Wire,
    peer: Peer,
    login: Option<Parameters>,
    shared: &Arc<Shared>,
) -> Result<(), PgError> {
    let startup = tokio::time::timeout(STARTUP_TIMEOUT, async {
        match login {
            Some(login) => open(wire, peer, shared, &login).await.map(Some),
            None => start(wire, peer, shared).await,
        }
    });
    let started = tokio::select! {
        biased;
        started = startup => started.unwrap_or_else(|_| {
            Err(PgError::fatal(SqlState::QUERY_CANCELED, "canceling authentication due to timeout"))
        })?,
        () = shared.stopping.cancelled() => return Err(cancel::admin_shutdown()),
    };
    let Some(Started { sql, registration, log, is_replication }) = started else { return Ok(()) };
    // The session may have been registered after the others were told to drain.
    if shared.stopping.is_cancelled() {
        return Err(cancel::admin_shutdown());
    }
    let signal = registration.signal.clone();
    let (ended, monitor) = (signal.clone(), sql.shield().monitor().clone());
    sql.shield().on_end(move |reason| ended.end(reason));
    let mut session = Connection {
        wire: std::mem::replace(wire, Wire::new(Stream::Closed)),
        guard: Guard::new(signal.clone(), sql.shield()),
        signal,
        names: sql.names(),
        sql,
        skips_to_sync: false,
        implicit_open: false,
        look_ahead: Default::default(),
        flushes_when_idle: false,
        log,
        is_ready: true,
        is_replication,
    };
    session.log.connected(session.sql.log_settings());
    let result = AssertUnwindSafe(monitor.over(session.serve())).catch_unwind().await;
    let error = match result {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(error),
        Err(panic) => Some(panicked(panic.as_ref())),
    };
    session.log.disconnected(session.sql.log_settings());
    // Release rows and snapshots before their transaction.
    session.names.close_portals();
    if let Err(panic) = AssertUnwindSafe(session.sql.close()).catch_unwind().await {
        panicked(panic.as_ref());
    }
    // Free the slot once the SQL session has closed, without waiting for a slow client to read.
    // The session goes first, or `pg_stat_activity` would show it without its address.
    let mut wire = std::mem::replace(&mut session.wire, Wire::new(Stream::Closed));
    drop((session, registration));
    end(&mut wire, error).await;
    Ok(())
}

/// The result of a successful startup.
struct Started {
    sql: Box<dyn SqlSession>,
    registration: Registration,
    log: SessionLog,
    is_replication: bool,
}

/// Runs the startup. Returns `None` if the connection needs no session.
async fn start(
    wire: &mut Wire,
    peer: Peer,
    shared: &Arc<Shared>,
) -> Result<Option<Started>, PgError> {
    let settings = shared.registry.settings();
    let mut parameters: Parameters = match startup::negotiate(wire, settings.tls.as_ref()).await? {
        Start::Session(parameters) => parameters,
        Start::Cancel { process_id, secret } => {
            // A load balancer may have sent it to another gateway than the session's.
            if !shared.registry.cancel_with_key(process_id, secret)
                && let Some(service) = shared.service.get()
            {
                service.forward_cancel(process_id, secret).await;
            }
            return Ok(None);
        }
        Start::Gone => return Ok(None),
    };

    // `cortexdb ready` has no password. The HTTP health checks reveal as much.
    if parameters.options.extract_if(.., |(name, _)| name == "cortex.health_check").count() > 0
        && shared.service()?.lacks_quorum().await
    {
        return Err(PgError::fatal(SqlState::CANNOT_CONNECT_NOW, "a shard has lost its quorum"));
    }
    let end_point = settings.end_point.as_deref();
    startup::authenticate(wire, shared, shared.service()?, &parameters, peer, end_point).await?;
    open(wire, peer, shared, &parameters).await.map(Some)
}

/// Opens the session of an authenticated client.
async fn open(
    wire: &mut Wire,
    peer: Peer,
    shared: &Arc<Shared>,
    parameters: &Parameters,
) -> Result<Started, PgError> {
    let service = shared.service()?;
    // Take the slot after authentication, so that unauthenticated clients cannot use up slots.
    let may_use_reserve = service.may_use_reserve(&parameters.user);
    let client = Client { peer, encryption: wire.encryption(), may_use_reserve };
    let registration = shared.registry.register(service.process_prefix(), client)?;
    let Parameters { user, database, options, .. } = parameters;
    let process_id = registration.process_id;
    let mut sql = service.open(user, database, process_id, options).await?;
    let is_replication = parameters.is_replication;
    if is_replication {
        sql.begin_replication()?;
    }
    report_parameters(wire, sql.as_mut());
    encode::backend_key_data(&mut wire.out, process_id, registration.secret);
    for notice in sql.take_notices() {
        encode::notice_response(&mut wire.out, &notice);
    }
    encode::ready_for_query(&mut wire.out, sql.transaction_status());
    wire.flush().await;
    let log = SessionLog::new(user, database, peer, process_id);
    Ok(Started { sql, registration, log, is_replication })
}

/// Sends the changed settings. A new `client_encoding` takes effect from that point.
fn report_parameters(wire: &mut Wire, sql: &mut dyn SqlSession) {
    for (name, value) in sql.take_parameter_changes() {
        if name == "client_encoding" {
            wire.set_encoding(Encoding::by_name(&value).unwrap_or(Encoding::UTF8));
        }
        encode::parameter_status(&mut wire.out, &name, &value);
    }
}

impl Connection {
    /// Reads messages until the client goes or something fatal happens.
    async fn serve(&mut self) -> Result<(), PgError> {
        while let Some(frame) = self.next_frame().await? {
            let extended = matches!(frame.kind, b'P' | b'B' | b'D' | b'E' | b'C' | b'H');
            match self.handle(frame).await {
                Ok(Next::Continue) => {}
                Ok(Next::Close) => return Ok(()),
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => {
                    self.report(&error).await;
                    self.skips_to_sync = extended;
                    self.flushes_when_idle = true;
                }
            }
        }
        Ok(())
    }

    /// Returns the next message, or `None` if the client has disconnected.
    async fn next_frame(&mut self) -> Result<Option<Frame>, PgError> {
        let mut silence = None;
        loop {
            if let Some(frame) = self.wire.take_frame(Phase::Session)? {
                self.is_ready = false;
                return Ok(Some(frame));
            }
            if silence.is_none() && self.is_ready {
                let limit = self.sql.idle_limit();
                silence = limit.map(|(limit, error)| (Box::pin(tokio::time::sleep(limit)), error));
            }
            if self.flushes_when_idle {
                self.flushes_when_idle = false;
                self.guard.flush_end(&mut self.wire).await?;
            }
            if self.is_ready {
                self.log.forget();
            }
            self.wire.shrink();
            let is_in_transaction = self.implicit_open
                || !matches!(self.sql.transaction_status(), TransactionStatus::Idle);
            std::future::poll_fn(|cx| {
                if self.signal.poll_idle_stop(is_in_transaction, cx).is_ready() {
                    return std::task::Poll::Ready(Err(self.signal.reason()));
                }
                if let Some((limit, error)) = &mut silence
                    && limit.as_mut().poll(cx).is_ready()
                {
                    return std::task::Poll::Ready(Err(error.clone()));
                }
                if self.is_ready && self.queue_notifications(cx)? {
                    self.flushes_when_idle = true;
                    return std::task::Poll::Ready(Ok(()));
                }
                self.wire.poll_fill(cx).map(Ok)
            })
            .await?;
            if self.wire.is_closed() {
                return Ok(None);
            }
            self.signal.forget_cancel();
        }
    }

    async fn handle(&mut self, frame: Frame) -> Result<Next, PgError> {
        match frame.kind {
            b'X' => return Ok(Next::Close),
            b'S' => self.sync().await?,
            _ if self.skips_to_sync => {}
            b'Q' => {
                self.log.hear(frame.kind, &frame.body);
                let begun = self.begun();
                self.query(frame.body).await?;
                self.log.done(self.sql.log_settings(), begun);
            }
            b'P' => {
                self.log.hear(frame.kind, &frame.body);
                self.parse(frame.body).await?;
            }
            b'B' => cortex_limits::guard(|| self.bind(frame.body))??,
            b'D' => self.describe(frame.body)?,
            b'E' => {
                let begun = self.begun();
                self.execute(frame.body).await?;
                self.log.done(self.sql.log_settings(), begun);
            }
            b'C' => self.close(frame.body)?,
            b'H' => self.guard.flush_end(&mut self.wire).await?,
            // Leftover messages of a failed COPY.
            b'd' | b'c' | b'f' => {}
            b'F' => Box::pin(self.function_call(frame.body)).await?,
            kind => {
                return Err(PgError::protocol(format!("invalid frontend message type {kind}")));
            }
        }
        Ok(Next::Continue)
    }

    /// Returns the current time if statement durations are logged.
    fn begun(&self) -> Option<Instant> {
        self.sql.log_settings().slower_than.map(|_| Instant::now())
    }

    /// Sends an error and tells the SQL side that its transaction has failed.
    async fn report(&mut self, error: &PgError) {
        let explained = self.sql.explain_error(error);
        let error = explained.as_ref().unwrap_or(error);
        self.log.failed(self.sql.log_settings(), error);
        self.guard.end();
        self.sql.count_error(error);
        self.sql.failed().await;
        self.drop_portals_outside_transaction();
        self.tell();
        encode::error_response(&mut self.wire.out, error);
    }

    /// Ends the implicit transaction. An error here is a commit that failed.
    ///
    /// It runs without the guard: a commit whose answer is not waited for is a commit of unknown outcome.
    async fn end_implicit(&mut self) -> Result<(), PgError> {
        self.implicit_open = false;
        self.sql.sync().await
    }

    /// Rolls back the implicit transaction after an error, without sending a second error.
    async fn roll_back_implicit(&mut self) {
        if let Err(error) = self.end_implicit().await {
            tracing::warn!(code = error.code.0, %error, "could not roll back after an error");
        }
    }

    /// Sends the messages that the SQL layer produced besides its results.
    fn tell(&mut self) {
        for notice in self.sql.take_notices() {
            encode::notice_response(&mut self.wire.out, &notice);
        }
        report_parameters(&mut self.wire, self.sql.as_mut());
    }

    /// Removes the prepared statements that the SQL layer has deallocated.
    fn forget_deallocated(&mut self) {
        for name in self.sql.take_deallocated() {
            match name {
                Some(name) => drop(self.names.drop_statement(&name)),
                None => self.names.drop_statements(),
            }
        }
    }

    /// Adds the notifications of LISTEN to the output. Returns false if there are none.
    fn queue_notifications(&mut self, cx: &mut std::task::Context<'_>) -> Result<bool, PgError> {
        let std::task::Poll::Ready(notifications) = self.sql.poll_notifications(cx) else {
            return Ok(false);
        };
        for notification in notifications? {
            encode::notification_response(&mut self.wire.out, &notification);
        }
        Ok(true)
    }

    /// Sends ReadyForQuery and flushes the output.
    async fn ready(&mut self) -> Result<(), PgError> {
        self.tell();
        self.queue_notifications(&mut std::task::Context::from_waker(std::task::Waker::noop()))?;
        encode::ready_for_query(&mut self.wire.out, self.sql.transaction_status());
        self.flushes_when_idle = false;
        self.is_ready = true;
        self.guard.flush_end(&mut self.wire).await
    }
}
