//! Serves one client's stream: the handshake, requests, answers and clean-up.
//!
//! The task that sends answers also reads and starts requests, so a request that completes
//! immediately needs no task and no wake-up. A request that waits is spawned, and writes its answer
//! into the next outgoing buffer.
//!
//! A session owns transactions, snapshots and fragments whose batches have not been fetched. It
//! ends with the stream: when the client leaves, the connection dies or the server stops. Its
//! requests are then dropped, except commits that have begun. After those, its transactions are
//! rolled back and its snapshots closed.

use std::{
    collections::{HashMap, HashSet},
    future::Future,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use cortex_limits::{Interrupt, Monitor};
use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TxnId,
    client::{BatchStream, ShardClient},
    delegation::{Delegate, Delegates},
    report::FragmentReport,
};
use futures::{FutureExt, Stream, StreamExt, TryFutureExt, future::BoxFuture, task::noop_waker};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::AbortHandle,
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Status, Streaming, server::StreamingService};

use super::{
    SESSIONS_MAX, Shared,
    lazy_snapshots::{LazySnapshot, LazySnapshots, is_lazy},
    requests::{self, Started},
    response,
    tables::Tables,
};
use crate::protocol::{
    BEFORE_VERSIONS, Hello, Refusal, Welcome,
    call::Call,
    codec::Messages,
    frame::{self, FrameBuffer, FrameError, Kind, next_frame},
};

/// Timeout for the client's first message.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests of a session under way; more are refused. Far more than a gateway has sessions.
const RUNNING_MAX: usize = 1 << 15;

/// Frames started before the answers are flushed: about 100 microseconds of point reads.
const FRAMES_PER_TURN: usize = 32;

/// Transactions of a session: as many as a shard keeps for all.
const TRANSACTIONS_MAX: usize = 1 << 16;

/// Snapshots of a session: as many as a shard leases to all.
const SNAPSHOTS_MAX: usize = 1 << 16;

/// Limit on fragments whose batches are not being fetched yet.
const FRAGMENTS_MAX: usize = 1 << 16;

/// The order of a transaction's requests: each holds it until it is answered or dropped. Fair.
pub(super) type Turn = Arc<tokio::sync::Mutex<()>>;

/// State shared by the requests of one stream.
pub(crate) struct Session {
    pub shard: Arc<dyn ShardClient>,
    /// The protocol version that the client requested.
    pub version: u32,
    caller: String,
    out: Mutex<Out>,
    state: Mutex<State>,
    /// Cancelled when the session ends.
    pub ended: CancellationToken,
    /// Runtime for work that may outlive the connection.
    background: Handle,
    /// Runtime for long requests.
    queries: Handle,
    /// The connection's own thread, for all other work.
    lane: Handle,
    leftovers: watch::Sender<()>,
    delegates: Arc<OnceLock<Arc<dyn Delegates>>>,
    delegate: OnceLock<Arc<dyn Delegate>>,
}

#[derive(Default)]
struct Out {
    frames: FrameBuffer,
    /// Wakes the sender when it is idle.
    waker: Option<Waker>,
}

#[derive(Default)]
struct State {
    has_ended: bool,
    running: HashMap<u64, Running>,
    txns: HashMap<TxnId, Turn>,
    snapshots: HashSet<SnapshotId>,
    lazy_snapshots: LazySnapshots,
    fragments: HashMap<u64, Fragment>,
}

struct Running {
    task: AbortHandle,
    cancelled_by: CancelledBy,
    monitor: Option<Arc<Monitor>>,
}

impl Running {
    /// Ends a computation, which neither an abort nor a token reaches.
    fn interrupt(&self) {
        if let Some(monitor) = &self.monitor
            && !matches!(self.cancelled_by, CancelledBy::Nothing)
        {
            monitor.stop(Interrupt::Canceled);
        }
    }
}

/// How a request is cancelled.
#[derive(Debug)]
pub(super) enum CancelledBy {
    /// The request is dropped.
    Dropping,
    /// The request is signalled and reports its outcome.
    Token(CancellationToken),
    /// The request runs to completion.
    Nothing,
}

/// The output of a fragment.
pub(super) struct Batches {
    pub stream: BatchStream,
    /// Filled before the end of the stream, if the client asked for it.
    pub report: Option<Arc<FragmentReport>>,
}

enum Fragment {
    /// The fragment is running and waits for `DoGet`.
    Ready(Batches),
    /// `DoGet` waits for the fragment.
    Awaited(oneshot::Sender<Batches>),
}

impl Session {
    /// Appends an answer. `wake`: the sender may be asleep.
    fn answer(&self, id: u64, body: &[u8], wake: bool) {
        let mut out = self.out.lock();
        let pushed = out.frames.push(id, |frame| {
            frame.extend_from_slice(body);
            Ok(())
        });
        if pushed.is_err() {
            let error = response::too_large();
            // A short error fits.
            let _ = out
                .frames
                .push(id, |frame| frame::write(frame, self.version, &Err::<(), _>(error)));
        }
        let waker = if wake { out.waker.take() } else { None };
        drop(out);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns the runner of delegated statements, if the process has one.
    pub fn delegate(&self) -> Option<&Arc<dyn Delegate>> {
        let delegates = self.delegates.get()?;
        Some(self.delegate.get_or_init(|| delegates.clone().open(self.shard.clone())))
    }

    /// The turn of a transaction that begins here.
    pub fn begin(&self, txn: TxnId) -> Result<Turn, ShardError> {
        let mut state = self.state.lock();
        if state.txns.len() >= TRANSACTIONS_MAX && !state.txns.contains_key(&txn) {
            return Err(ShardError::LimitExceeded {
                what: "number of open transactions".to_owned(),
                limit: TRANSACTIONS_MAX.to_string(),
            });
        }
        Ok(state.txns.entry(txn).or_default().clone())
    }

    /// The turn of a transaction that has begun.
    pub fn turn(&self, txn: TxnId) -> Option<Turn> {
        self.state.lock().txns.get(&txn).cloned()
    }

    /// The turn of a transaction that ends with the request.
    pub fn end_txn(&self, txn: TxnId) -> Option<Turn> {
        self.state.lock().txns.remove(&txn)
    }

    pub fn has_snapshot(&self, snapshot: SnapshotId) -> bool {
        self.state.lock().snapshots.contains(&snapshot)
    }

    /// Returns the snapshot of a read, if the client has named it.
    pub(super) fn lazy_snapshot(
        &self,
        snapshot: Option<SnapshotId>,
    ) -> Result<Option<Arc<LazySnapshot>>, ShardError> {
        let Some(id) = snapshot.filter(|it| is_lazy(*it)) else { return Ok(None) };
        let mut state = self.state.lock();
        let has_room = !state.has_ended && state.lazy_snapshots.len() < SNAPSHOTS_MAX;
        let found = has_room.then(|| state.lazy_snapshots.get(id, &self.shard)).flatten();
        found.map(Some).ok_or_else(|| response::lost_snapshot(self.shard.id()))
    }

    /// Whether another snapshot may be opened.
    pub fn has_room(&self) -> bool {
        self.state.lock().snapshots.len() < SNAPSHOTS_MAX
    }

    /// Takes ownership of an open snapshot. Closes it if the session has ended.
    pub fn keep_snapshot(&self, snapshot: SnapshotId) {
        let mut state = self.state.lock();
        if state.has_ended {
            drop(state);
            self.shard.close_snapshot(snapshot);
        } else {
            state.snapshots.insert(snapshot);
        }
    }

    fn close_snapshot(&self, snapshot: SnapshotId) {
        if is_lazy(snapshot) {
            self.state.lock().lazy_snapshots.close(snapshot);
        } else if self.state.lock().snapshots.remove(&snapshot) {
            self.shard.close_snapshot(snapshot);
        }
    }

    /// Stores a fragment's batches for `DoGet`, or passes them to a waiting one.
    pub fn keep_batches(&self, id: u64, batches: Batches) -> Result<(), ShardError> {
        let mut state = self.state.lock();
        if state.has_ended {
            return Ok(());
        }
        match state.fragments.remove(&id) {
            Some(Fragment::Awaited(reply)) => {
                drop(state);
                // If the reader is gone, the batches are dropped, which ends the fragment.
                drop(reply.send(batches));
                Ok(())
            }
            Some(Fragment::Ready(_)) | None if state.fragments.len() < FRAGMENTS_MAX => {
                state.fragments.insert(id, Fragment::Ready(batches));
                Ok(())
            }
            Some(Fragment::Ready(_)) | None => Err(ShardError::LimitExceeded {
                what: "number of fragments without a reader".to_owned(),
                limit: FRAGMENTS_MAX.to_string(),
            }),
        }
    }

    /// Records that a request's batches will not be delivered.
    pub fn drop_batches(&self, id: u64) {
        let fragment = self.state.lock().fragments.remove(&id);
        drop(fragment);
    }

    /// Waits for a request's batches, for `DoGet`. Returns `None` if the fragment does not run.
    pub async fn batches(&self, id: u64) -> Option<Batches> {
        let answer = {
            let mut state = self.state.lock();
            if state.has_ended {
                return None;
            }
            match state.fragments.remove(&id) {
                Some(Fragment::Ready(batches)) => return Some(batches),
                // The newer of two `DoGet` calls gets the batches.
                Some(Fragment::Awaited(_)) | None => {}
            }
            if state.fragments.len() >= FRAGMENTS_MAX {
                return None;
            }
            let (reply, answer) = oneshot::channel();
            state.fragments.insert(id, Fragment::Awaited(reply));
            answer
        };
        let forget = ForgetOnDrop { session: self, id };
        let batches = answer.await.ok();
        std::mem::forget(forget);
        batches
    }

    fn cancel(&self, id: u64) {
        let mut state = self.state.lock();
        let fragment = state.fragments.remove(&id);
        let running = state.running.get(&id).inspect(|running| running.interrupt());
        match running.map(|running| &running.cancelled_by) {
            Some(CancelledBy::Dropping) => {
                state.running.remove(&id).inspect(|running| running.task.abort());
            }
            Some(CancelledBy::Token(cancel)) => {
                let cancel = cancel.clone();
                drop(state);
                cancel.cancel();
                return;
            }
            Some(CancelledBy::Nothing) | None => {}
        }
        drop(state);
        drop(fragment);
    }

    /// Ends the session and releases what it owns. Later calls have no effect.
    pub fn end(&self) {
        let state = {
            let mut state = self.state.lock();
            if state.has_ended {
                return;
            }
            std::mem::replace(&mut *state, State { has_ended: true, ..State::default() })
        };
        self.ended.cancel();
        tracing::info!(caller = %self.caller, shard = %self.shard.id(), "client disconnected");
        for running in state.running.into_values() {
            running.interrupt();
            if !matches!(running.cancelled_by, CancelledBy::Nothing) {
                running.task.abort();
            }
        }
        drop(state.fragments);
        for snapshot in state.snapshots {
            self.shard.close_snapshot(snapshot);
        }
        for (txn, turn) in state.txns {
            let shard = self.shard.clone();
            let leftover = self.leftovers.subscribe();
            self.background.spawn(async move {
                let _turn = turn.lock_owned().await;
                if let Err(error) = shard.rollback(txn).await {
                    tracing::warn!(shard = %shard.id(), %txn, %error, "could not roll back an abandoned transaction");
                }
                drop(leftover);
            });
        }
    }
}

/// `DoGet` was dropped while it waited.
struct ForgetOnDrop<'a> {
    session: &'a Session,
    id: u64,
}

impl Drop for ForgetOnDrop<'_> {
    fn drop(&mut self) {
        let mut state = self.session.state.lock();
        if matches!(state.fragments.get(&self.id), Some(Fragment::Awaited(_))) {
            state.fragments.remove(&self.id);
        }
    }
}

/// The gRPC method, for clients that have no direct connection.
pub(super) struct Connect(pub Arc<Shared>);

impl StreamingService<Bytes> for Connect {
    type Response = Bytes;
    type ResponseStream = Answers;
    type Future = BoxFuture<'static, Result<tonic::Response<Answers>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        answer(self.0.clone(), request.into_inner().boxed()).map_ok(tonic::Response::new).boxed()
    }
}

/// Takes the handshake, and returns the messages for the client.
pub(super) async fn answer(shared: Arc<Shared>, mut inbound: Messages) -> Result<Answers, Status> {
    let hello = tokio::time::timeout(HELLO_TIMEOUT, inbound.next()).await;
    let hello = hello.map_err(|_| Status::deadline_exceeded("no handshake"))?;
    let hello = hello.ok_or_else(|| Status::invalid_argument("no handshake"))??;
    match accept(&shared, &hello) {
        Ok(session) => Ok(Answers::Session(Box::new(SessionStream::new(shared, session, inbound)))),
        Err(refusal) => {
            // A client of a newer release retries with another version, and reports the error if
            // it cannot. Clients also poll for a replica that is being opened.
            if !matches!(refusal, Refusal::Protocol { .. } | Refusal::Shard { .. }) {
                tracing::warn!(%refusal, "refused a client");
            }
            let welcome = frame::encode(BEFORE_VERSIONS, &Welcome::Refused(refusal));
            let welcome = welcome.map_err(|error| Status::internal(error.to_string()))?;
            Ok(Answers::Refused(Some(welcome.freeze())))
        }
    }
}

pub(super) fn accept(shared: &Shared, hello: &[u8]) -> Result<Arc<Session>, Refusal> {
    let (version, _) = postcard::take_from_bytes::<u32>(hello).map_err(|_| Refusal::Malformed)?;
    if !shared.versions.has(version) {
        return Err(Refusal::Protocol { ours: shared.versions.newest });
    }
    let hello: Hello = frame::decode(BEFORE_VERSIONS, hello).map_err(|_| Refusal::Malformed)?;
    if hello.cluster != shared.cluster {
        return Err(Refusal::Cluster { ours: shared.cluster.clone() });
    }
    let shard = shared.shards.read().get(&hello.shard).cloned();
    let shard = shard.ok_or(Refusal::Shard { shard: hello.shard })?;
    let mut sessions = shared.sessions.lock();
    sessions.retain(|_, session| session.strong_count() > 0);
    if sessions.len() >= SESSIONS_MAX || *shared.is_stopping.borrow() {
        return Err(Refusal::Full { limit: SESSIONS_MAX });
    }
    let id = shared.new_session_id();
    let mut out = Out { frames: FrameBuffer::new(version), ..Out::default() };
    let welcome = frame::encode(BEFORE_VERSIONS, &Welcome::Accepted { session: id });
    let welcome = welcome.map_err(|_| Refusal::Malformed)?;
    out.frames.push_message(welcome.freeze());
    tracing::info!(caller = %hello.caller, shard = %hello.shard, version, "client connected");
    let session = Arc::new(Session {
        shard,
        version,
        caller: hello.caller,
        out: Mutex::new(out),
        state: Mutex::default(),
        ended: CancellationToken::new(),
        background: shared.background.clone(),
        lane: Handle::current(),
        queries: shared.queries.clone(),
        leftovers: shared.leftovers.clone(),
        delegates: shared.delegates.clone(),
        delegate: OnceLock::new(),
    });
    sessions.insert(id, Arc::downgrade(&session));
    Ok(session)
}

/// The stream of answers to a client.
pub(super) enum Answers {
    Refused(Option<Bytes>),
    Session(Box<SessionStream>),
}

impl Stream for Answers {
    type Item = Result<Bytes, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.get_mut() {
            Answers::Refused(message) => Poll::Ready(message.take().map(Ok)),
            Answers::Session(session) => session.poll(context),
        }
    }
}

/// Reads and starts requests, and sends their answers.
pub(super) struct SessionStream {
    shared: Arc<Shared>,
    session: Arc<Session>,
    inbound: Messages,
    /// The unread rest of a message.
    message: Bytes,
    tables: Tables,
    is_over: bool,
    /// True if answers must be sent before more is read. gRPC buffers until the stream is pending.
    must_flush: bool,
    /// True if a read of another shard has got a task since the last message.
    awaits_siblings: bool,
    /// The error to send at the end of the stream.
    failure: Option<Status>,
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl SessionStream {
    pub fn new(shared: Arc<Shared>, session: Arc<Session>, inbound: Messages) -> SessionStream {
        // The server's stop is the session's end.
        let mut stopping = shared.is_stopping.subscribe();
        let ended = session.ended.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = stopping.wait_for(|is_stopping| *is_stopping) => ended.cancel(),
                () = ended.cancelled() => {}
            }
        });
        SessionStream {
            ended: Box::pin(session.ended.clone().cancelled_owned()),
            shared,
            session,
            inbound,
            message: Bytes::new(),
            tables: Tables::default(),
            is_over: false,
            must_flush: false,
            awaits_siblings: false,
            failure: None,
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if !self.is_over && self.ended.as_mut().poll(context).is_ready() {
            self.is_over = true;
        }
        if std::mem::take(&mut self.must_flush) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut n_frames = 0;
        let mut is_waiting = false;
        while !self.is_over && n_frames < FRAMES_PER_TURN {
            match next_frame(&mut self.message) {
                Ok(Some((id, body))) => {
                    n_frames += 1;
                    if let Err(error) = self.frame(id, body) {
                        self.broken(&error);
                    }
                }
                Ok(None) => match Pin::new(&mut self.inbound).poll_next(context) {
                    Poll::Ready(Some(Ok(message))) => self.message = message,
                    Poll::Ready(Some(Err(_)) | None) => self.is_over = true,
                    Poll::Pending => {
                        is_waiting = true;
                        break;
                    }
                },
                Err(error) => self.broken(&error),
            }
        }
        let mut out = self.session.out.lock();
        if out.frames.len() > 0 && std::mem::take(&mut self.awaits_siblings) {
            // The other parts of a scatter are ready to run. Their answers can join this message.
            drop(out);
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Some(message) = out.frames.take() {
            self.must_flush = n_frames == FRAMES_PER_TURN;
            return Poll::Ready(Some(Ok(message)));
        }
        if self.is_over {
            return Poll::Ready(self.failure.take().map(Err));
        }
        out.waker = Some(context.waker().clone());
        drop(out);
        if !is_waiting {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Ends the stream after a decoding error, because later frames cannot be trusted.
    fn broken(&mut self, error: &FrameError) {
        self.is_over = true;
        self.failure = Some(Status::invalid_argument(error.to_string()));
        tracing::warn!(caller = %self.session.caller, %error, "could not decode a client message");
    }

    fn frame(&mut self, id: u64, mut body: Bytes) -> Result<(), FrameError> {
        let kind = body.first().copied().and_then(Kind::of).ok_or(FrameError::Decode)?;
        let body = body.split_off(1);
        match kind {
            Kind::Call | Kind::Begin => self.call(id, kind, None, &body),
            Kind::Sibling => {
                let (shard, body) = body.split_first_chunk().ok_or(FrameError::Decode)?;
                let shard = ShardId(u32::from_le_bytes(*shard));
                let (owner, body) = body.split_first_chunk().ok_or(FrameError::Decode)?;
                let owner = self.shared.session(u64::from_le_bytes(*owner));
                match owner.filter(|it| it.shard.id() == shard && !it.ended.is_cancelled()) {
                    Some(sibling) => self.call(id, kind, Some(&sibling), body),
                    None => {
                        let reason = "the shard ended the connection".to_owned();
                        self.refuse(id, &ShardError::Unavailable { shard, reason });
                        Ok(())
                    }
                }
            }
            Kind::Cancel => {
                self.session.cancel(id);
                Ok(())
            }
            Kind::CloseSnapshot => {
                self.session.close_snapshot(frame::decode(self.session.version, &body)?);
                Ok(())
            }
            Kind::Table => self.tables.learn(self.session.version, &body),
            Kind::ForgetTables => {
                self.tables.forget();
                Ok(())
            }
        }
    }

    fn call(
        &mut self,
        id: u64,
        kind: Kind,
        sibling: Option<&Arc<Session>>,
        body: &[u8],
    ) -> Result<(), FrameError> {
        let call = match frame::decode::<Call>(self.session.version, body) {
            Ok(call) if sibling.is_none() || call.is_plain_read() => call,
            _ => {
                self.refuse(id, &response::unreadable(self.session.shard.id()));
                return Ok(());
            }
        };
        let (is_uncancellable, is_long) = (call.is_uncancellable(), call.is_long());
        let is_full = self.session.state.lock().running.len() >= RUNNING_MAX;
        if is_full && !is_uncancellable {
            let error = ShardError::LimitExceeded {
                what: "number of requests in flight on a connection".to_owned(),
                limit: RUNNING_MAX.to_string(),
            };
            self.refuse(id, &error);
            return Ok(());
        }
        let (owner, begins) = (sibling.unwrap_or(&self.session), kind == Kind::Begin);
        let started = requests::start(owner, &self.tables, id, begins, call);
        let Started { mut work, cancelled_by, monitor } = match started {
            Ok(started) => started,
            Err(error) => {
                self.refuse(id, &error);
                return Ok(());
            }
        };
        // Most requests complete on the first poll. Any other is polled again by its task, which
        // registers the real waker.
        let waker = noop_waker();
        if let Poll::Ready(body) = work.poll_unpin(&mut Context::from_waker(&waker)) {
            self.session.answer(id, &body, false);
            return Ok(());
        }
        self.awaits_siblings |= sibling.is_some();
        let session = self.session.clone();
        let leftover = is_uncancellable.then(|| session.leftovers.subscribe());
        let mut state = self.session.state.lock();
        let runtime = match (is_uncancellable, is_long) {
            (true, _) => &self.session.background,
            (false, true) => &self.session.queries,
            (false, false) => &self.session.lane,
        };
        let task = runtime.spawn(async move {
            let body = work.await;
            session.state.lock().running.remove(&id);
            session.answer(id, &body, true);
            drop(leftover);
        });
        let running = Running { task: task.abort_handle(), cancelled_by, monitor };
        state.running.insert(id, running);
        Ok(())
    }

    fn refuse(&self, id: u64, error: &ShardError) {
        // An error without a bound would be a table's name; whatever it is, it fits.
        if let Ok(body) = frame::encode(self.session.version, &Err::<(), _>(error)) {
            self.session.answer(id, &body, false);
        }
    }
}

impl Drop for SessionStream {
    fn drop(&mut self) {
        self.session.end();
    }
}
