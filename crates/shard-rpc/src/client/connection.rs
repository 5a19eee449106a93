//! Multiplexes requests over one connection: sends them in order and routes each answer to its
//! caller.
//!
//! Callers write frames into a shared buffer under a lock. The buffer is sent as one message
//! whenever possible, so frames written during a send are batched. The reader passes the bodies to
//! the callers, which decode them.

use std::{
    collections::HashMap,
    ops::Deref,
    pin::{Pin, pin},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::{BufMut, Bytes};
use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TableDescriptor, isolation::RecentSnapshot,
};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::flight_channels::FlightChannels;
use super::{Entered, Shared};
use crate::protocol::{
    call::{Call, LAZY_SNAPSHOT, TableNumber, TxnUse},
    codec::Messages,
    direct::SINCE_VERSION,
    frame::{self, FrameBuffer, FrameError, Kind, next_frame},
    plain::Numbers,
    tables_max,
};
use crate::server::local::LocalSession;

/// Bytes that wait to be sent before new requests wait, too: the peer or the network does not keep up.
const OUT_BYTES_MAX: usize = 64 << 20;

/// The number of descriptors at which a connection forgets them, unless its requests need more.
const TABLES_KEPT_MIN: usize = 1024;

/// How long a shard may take to answer a canceled request that commits nothing.
const CANCELED_WAIT: Duration = Duration::from_millis(500);

/// The reason given for a request that the server's protocol version lacks.
const TOO_NEW: &str = "it runs the previous release, which does not support this request";

/// Bits of a snapshot's number that are the server's; above them is the connection's.
const SNAPSHOT_BITS: u32 = 40;

/// The number by which the server knows a snapshot; `None` if it is of another connection.
pub(super) fn remote_snapshot(snapshot: SnapshotId, epoch: u64) -> Option<SnapshotId> {
    (snapshot.0 >> SNAPSHOT_BITS == epoch)
        .then_some(SnapshotId(snapshot.0 & ((1 << SNAPSHOT_BITS) - 1)))
}

/// A snapshot's number for callers; `None` if the server's is out of bounds.
pub(super) fn local_snapshot(snapshot: SnapshotId, epoch: u64) -> Option<SnapshotId> {
    (snapshot.0 >> SNAPSHOT_BITS == 0).then_some(SnapshotId(epoch << SNAPSHOT_BITS | snapshot.0))
}

/// One stream of messages with its pending requests.
pub(super) struct Connection {
    pub shard: ShardId,
    /// The sequence number of this connection within its `RemoteShard`, from 1.
    pub epoch: u64,
    /// The protocol version, provided that the server accepts it.
    pub version: u32,
    /// The session ID for Flight tickets and sibling frames, once the server has sent it.
    pub session: AtomicU64,
    /// Separate connections for batches, so that they do not delay answers.
    pub flight: FlightChannels,
    /// Replaces `flight` if the server is in this process.
    pub local: OnceLock<LocalSession>,
    /// Cancelled by `close`. Ends the streams of batches, which a frozen shard would not end.
    pub closed: CancellationToken,
    /// True once the shard has another address.
    pub is_superseded: AtomicBool,
    out: Mutex<Out>,
    /// Something was sent while callers waited for room.
    drained: Notify,
    pending: Mutex<HashMap<u64, Waiter>>,
    n_uses: AtomicUsize,
    n_lazy_snapshots: AtomicU64,
}

/// A connection on which a caller is about to send, or is reading batches. A change of address
/// gives that caller time to finish.
pub(super) struct InUse(Arc<Connection>);

impl InUse {
    /// Call this while the link's state is borrowed, so that the link cannot miss the use.
    pub fn new(connection: &Arc<Connection>) -> InUse {
        connection.n_uses.fetch_add(1, Ordering::AcqRel);
        InUse(connection.clone())
    }
}

impl Deref for InUse {
    type Target = Arc<Connection>;

    fn deref(&self) -> &Arc<Connection> {
        &self.0
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.n_uses.fetch_sub(1, Ordering::AcqRel);
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Out {
    frames: FrameBuffer,
    /// Wakes the sender when it is idle.
    waker: Option<Waker>,
    tables: HashMap<usize, KnownTable>,
    /// The most descriptors that one request has added.
    n_tables_at_once: usize,
    last_id: u64,
    last_sent: Option<Instant>,
    /// Requests up to this ID have been passed to the transport.
    taken_id: u64,
    closed: Option<Arc<str>>,
}

/// A descriptor that the server knows: named by its address, which it keeps by being alive.
struct KnownTable {
    number: TableNumber,
    _descriptor: Arc<TableDescriptor>,
}

/// The recipient of an answer.
enum Waiter {
    Caller(oneshot::Sender<Bytes>),
    /// The caller is gone, but the answer names a snapshot that must be closed.
    AbandonedSnapshot,
}

/// The connection's table numbers, used while a request is encoded.
pub(super) struct Tables<'a> {
    out: &'a mut Out,
    shard: ShardId,
    pub epoch: u64,
    version: u32,
}

impl Numbers for Tables<'_> {
    fn snapshot(&self, snapshot: SnapshotId) -> Result<SnapshotId, ShardError> {
        remote_snapshot(snapshot, self.epoch)
            .ok_or(ShardError::TransactionLost { shard: self.shard })
    }

    /// The number of a descriptor, which is sent if the server does not have it.
    fn number(&mut self, table: &Arc<TableDescriptor>) -> Result<TableNumber, ShardError> {
        let address = Arc::as_ptr(table) as usize;
        if let Some(known) = self.out.tables.get(&address) {
            return Ok(known.number);
        }
        if self.out.tables.len() >= tables_max(self.version) {
            return Err(ShardError::LimitExceeded {
                what: "number of tables in one request".to_owned(),
                limit: (tables_max(self.version) / 2).to_string(),
            });
        }
        let number = u32::try_from(self.out.tables.len()).unwrap_or(u32::MAX);
        let written = self.out.frames.push(0, |frame| {
            frame.put_u8(Kind::Table as u8);
            frame::write(frame, self.version, &(number, &**table))
        });
        written.map_err(|error| too_large(self.shard, error))?;
        let known = KnownTable { number: TableNumber(number), _descriptor: table.clone() };
        self.out.tables.insert(address, known);
        Ok(TableNumber(number))
    }
}

/// Returns the error for a request that cannot be encoded.
fn too_large(shard: ShardId, error: FrameError) -> ShardError {
    match error {
        FrameError::TooLarge => ShardError::LimitExceeded {
            what: "size of a request to a shard".to_owned(),
            limit: format!("{} MB", crate::protocol::FRAME_BYTES_MAX >> 20),
        },
        FrameError::Encode | FrameError::Decode | FrameError::Torn => {
            ShardError::Internal { shard, what: error.to_string() }
        }
    }
}

impl Connection {
    pub fn new(
        shard: ShardId,
        epoch: u64,
        version: u32,
        flight: FlightChannels,
        hello: Bytes,
    ) -> Connection {
        let mut out = Out { frames: FrameBuffer::new(version), ..Out::default() };
        out.frames.push_message(hello);
        Connection {
            shard,
            epoch,
            version,
            session: AtomicU64::new(0),
            flight,
            local: OnceLock::new(),
            closed: CancellationToken::new(),
            is_superseded: AtomicBool::new(false),
            out: Mutex::new(out),
            drained: Notify::new(),
            pending: Mutex::default(),
            n_uses: AtomicUsize::new(0),
            n_lazy_snapshots: AtomicU64::new(0),
        }
    }

    /// Waits until the connection can take another request.
    pub async fn room(&self) {
        loop {
            let drained = self.drained.notified();
            {
                let out = self.out.lock();
                if out.frames.len() < OUT_BYTES_MAX || out.closed.is_some() {
                    return;
                }
            }
            drained.await;
        }
    }

    /// Sends a request. Returns `None` if its transaction has ended and nothing needs to be sent.
    pub fn send(
        self: &Arc<Connection>,
        shared: &Shared,
        build: impl FnOnce(&mut Tables<'_>) -> Result<Call, ShardError>,
    ) -> Result<Option<InFlight>, ShardError> {
        self.send_for(shared, self, build)
    }

    /// Like `send`, for a request that uses the snapshots and transactions of `owner`.
    pub fn send_for(
        self: &Arc<Connection>,
        shared: &Shared,
        owner: &Connection,
        build: impl FnOnce(&mut Tables<'_>) -> Result<Call, ShardError>,
    ) -> Result<Option<InFlight>, ShardError> {
        let mut build = Some(build);
        self.send_call(shared, owner, &mut |tables| {
            build.take().expect("a call is built once")(tables)
        })
    }

    /// Implements `send` without type parameters, so that all kinds of requests share the code.
    fn send_call(
        self: &Arc<Connection>,
        shared: &Shared,
        owner: &Connection,
        build: &mut dyn FnMut(&mut Tables<'_>) -> Result<Call, ShardError>,
    ) -> Result<Option<InFlight>, ShardError> {
        let mut out = self.out.lock();
        if let Some(reason) = &out.closed {
            return Err(shared.unavailable(&**reason));
        }
        // No descriptor may be forgotten while a request is encoded.
        let n_kept =
            (2 * out.n_tables_at_once).clamp(TABLES_KEPT_MIN, tables_max(self.version) / 2);
        if out.tables.len() >= n_kept {
            out.tables.clear();
            let written = out.frames.push(0, |frame| {
                frame.put_u8(Kind::ForgetTables as u8);
                Ok(())
            });
            written.map_err(|error| too_large(self.shard, error))?;
        }
        let (shard, epoch, version) = (owner.shard, owner.epoch, self.version);
        let n_known = out.tables.len();
        let call = build(&mut Tables { out: &mut out, shard, epoch, version })?;
        out.n_tables_at_once = out.n_tables_at_once.max(out.tables.len() - n_known);
        if let Call::Plain(request) = &call
            && !request.is_known_in(version)
        {
            return Err(shared.unavailable(TOO_NEW));
        }
        let entered = match call.txn() {
            Some(txn) => shared.enter(txn, epoch)?,
            None => Entered::GoesOn,
        };
        let kind = match entered {
            _ if !std::ptr::eq(owner, &**self) => Kind::Sibling,
            Entered::Begins => Kind::Begin,
            Entered::GoesOn => Kind::Call,
            Entered::IsOver => return Ok(None),
        };
        let id = out.last_id + 1;
        let written = out.frames.push(id, |frame| {
            frame.put_u8(kind as u8);
            if kind == Kind::Sibling {
                frame.put_u32_le(shard.0);
                frame.put_u64_le(owner.session.load(Ordering::Acquire));
            }
            frame::write(frame, self.version, &call)
        });
        if let Err(error) = written {
            if let (Entered::Begins, Some(TxnUse::Statement(txn))) = (entered, call.txn()) {
                shared.forget(txn);
            }
            return Err(too_large(self.shard, error));
        }
        out.last_id = id;
        out.last_sent = Some(Instant::now());
        let (reply, answer) = oneshot::channel();
        self.pending.lock().insert(id, Waiter::Caller(reply));
        let waker = out.waker.take();
        drop(out);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(Some(InFlight {
            connection: self.clone(),
            id,
            answer,
            commits: call.commits(),
            opens_snapshot: matches!(call, Call::OpenSnapshot { .. } | Call::OpenRecent { .. }),
            is_answered: false,
        }))
    }

    /// Sends a frame that has no answer, unless the connection is closed.
    fn tell(&self, id: u64, kind: Kind, snapshot: Option<SnapshotId>) {
        let mut out = self.out.lock();
        if out.closed.is_some() {
            return;
        }
        // A few bytes: they fit every bound.
        let _ = out.frames.push(id, |frame| {
            frame.put_u8(kind as u8);
            match snapshot {
                Some(snapshot) => frame::write(frame, self.version, &snapshot),
                None => Ok(()),
            }
        });
        let waker = out.waker.take();
        drop(out);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns an ID for a snapshot that its first read opens, if the server supports that.
    pub fn lazy_snapshot(&self) -> Option<SnapshotId> {
        let id = LAZY_SNAPSHOT + self.n_lazy_snapshots.fetch_add(1, Ordering::Relaxed);
        local_snapshot(SnapshotId(id), self.epoch).filter(|_| self.version >= SINCE_VERSION)
    }

    /// Closes a snapshot by the server's number.
    pub fn close_snapshot(&self, snapshot: SnapshotId) {
        self.tell(0, Kind::CloseSnapshot, Some(snapshot));
    }

    /// Closes the snapshot that an answer names.
    fn close_opened(&self, answer: &[u8]) {
        let recent = frame::decode::<Result<RecentSnapshot, ShardError>>(self.version, answer);
        let opened = recent
            .map(|it| it.map(|it| it.id))
            .or_else(|_| frame::decode::<Result<SnapshotId, ShardError>>(self.version, answer));
        if let Ok(Ok(snapshot)) = opened {
            self.close_snapshot(snapshot);
        }
    }

    /// Tells the shard that the batches of a request are not wanted.
    pub fn cancel(&self, id: u64) {
        self.tell(id, Kind::Cancel, None);
    }

    /// Dispatches answers until the connection ends, and returns the reason.
    pub async fn read(&self, mut inbound: Messages) -> String {
        loop {
            let mut message = match inbound.next().await.transpose() {
                Ok(Some(message)) => message,
                Ok(None) => return "the shard ended the connection".to_owned(),
                Err(status) => return reason_of(&status),
            };
            loop {
                match next_frame(&mut message) {
                    Ok(Some((id, body))) => self.deliver(id, body),
                    Ok(None) => break,
                    Err(error) => {
                        return format!("could not decode a message from the shard: {error}");
                    }
                }
            }
            // A local session has no socket that would make this task yield.
            tokio::task::coop::consume_budget().await;
        }
    }

    fn deliver(&self, id: u64, body: Bytes) {
        let waiter = self.pending.lock().remove(&id);
        match waiter {
            // A dropped caller has already sent its cancellation.
            Some(Waiter::Caller(reply)) => drop(reply.send(body)),
            Some(Waiter::AbandonedSnapshot) => {
                self.close_opened(&body);
            }
            None => {}
        }
    }

    /// True if a request is about to be sent or in flight.
    pub fn is_awaited(&self) -> bool {
        self.n_uses.load(Ordering::Acquire) > 0 || !self.pending.lock().is_empty()
    }

    /// Returns the time of the newest request.
    pub fn last_sent(&self) -> Option<Instant> {
        self.out.lock().last_sent
    }

    /// Closes the connection. Pending requests fail, and nothing more is sent.
    pub fn close(&self, reason: &str) {
        let waker = {
            let mut out = self.out.lock();
            out.closed.get_or_insert_with(|| Arc::from(reason));
            out.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        self.drained.notify_waiters();
        self.closed.cancel();
        let pending = std::mem::take(&mut *self.pending.lock());
        drop(pending);
    }

    /// Returns the error for a request whose answer was lost.
    fn lost(&self, id: u64, commits: bool) -> ShardError {
        let out = self.out.lock();
        let was_sent = id <= out.taken_id;
        if commits && was_sent {
            return ShardError::OutcomeUnknown { shard: self.shard };
        }
        let reason = out.closed.as_deref().unwrap_or("the connection was lost").to_owned();
        ShardError::Unavailable { shard: self.shard, reason }
    }
}

/// Formats a gRPC status with its causes.
pub(crate) fn reason_of(status: &tonic::Status) -> String {
    let mut reason = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        let text = error.to_string();
        if !reason.contains(&text) {
            reason = if reason.is_empty() { text } else { format!("{reason}: {text}") };
        }
        source = error.source();
    }
    reason
}

/// A request that was sent. Dropping it before its answer cancels it.
pub(super) struct InFlight {
    connection: Arc<Connection>,
    pub id: u64,
    answer: oneshot::Receiver<Bytes>,
    commits: bool,
    opens_snapshot: bool,
    is_answered: bool,
}

impl InFlight {
    /// True if the server runs the requests of a transaction in the order of their arrival.
    pub fn keeps_order(&self) -> bool {
        self.connection.version >= SINCE_VERSION
    }

    /// Waits for the answer even after a cancellation, because only the shard knows whether that
    /// came in time. A request that commits nothing gets only `CANCELED_WAIT` for its notices.
    pub async fn outcome<T: DeserializeOwned>(
        &mut self,
        cancel: &CancellationToken,
    ) -> Result<T, ShardError> {
        let (connection, id, commits) = (self.connection.clone(), self.id, self.commits);
        let mut answer = pin!(self.answer());
        if let Some(answer) = cancel.run_until_cancelled(&mut answer).await {
            return answer;
        }
        connection.cancel(id);
        if commits {
            return answer.await;
        }
        tokio::time::timeout(CANCELED_WAIT, answer).await.unwrap_or(Err(ShardError::Canceled))
    }

    /// Waits for the answer.
    pub async fn answer<T: DeserializeOwned>(&mut self) -> Result<T, ShardError> {
        let body = (&mut self.answer).await;
        self.is_answered = true;
        let version = self.connection.version;
        match body {
            Ok(body) => {
                let answer = frame::decode::<Result<T, ShardError>>(version, &body);
                answer.unwrap_or_else(|error| {
                    let shard = self.connection.shard;
                    Err(if self.commits {
                        ShardError::OutcomeUnknown { shard }
                    } else {
                        let what = format!("could not decode the response: {error}");
                        ShardError::Internal { shard, what }
                    })
                })
            }
            Err(_closed) => Err(self.connection.lost(self.id, self.commits)),
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        let mut pending = self.connection.pending.lock();
        // No entry: the answer is being delivered, or the connection is closed.
        let Some(waiter) = pending.get_mut(&self.id) else {
            drop(pending);
            self.drop_answer();
            return;
        };
        if self.opens_snapshot {
            *waiter = Waiter::AbandonedSnapshot;
            return;
        }
        pending.remove(&self.id);
        drop(pending);
        self.connection.cancel(self.id);
    }
}

impl InFlight {
    /// Discards an answer that arrived but will not be read.
    fn drop_answer(&mut self) {
        self.answer.close();
        let Ok(body) = self.answer.try_recv() else { return };
        if !self.opens_snapshot {
            return;
        }
        self.connection.close_opened(&body);
    }
}

/// The requests of a connection, as messages.
pub(super) struct Outgoing {
    connection: Arc<Connection>,
    /// True after yielding once to other tasks that may have requests.
    has_gathered: bool,
    /// The number of messages since two requests were last open together.
    n_alone: u32,
}

/// After this many single requests, a connection sends each one at once.
const ALONE_MAX: u32 = 4;

impl Outgoing {
    pub fn new(connection: Arc<Connection>) -> Outgoing {
        Outgoing { connection, has_gathered: false, n_alone: 0 }
    }
}

impl Stream for Outgoing {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let this = self.get_mut();
        let is_busy = this.connection.pending.lock().len() > 1;
        let mut out = this.connection.out.lock();
        if out.closed.is_some() {
            return Poll::Ready(None);
        }
        if out.frames.len() > 0 && !this.has_gathered && (is_busy || this.n_alone < ALONE_MAX) {
            // Yield to runnable tasks, which may have requests too. A batched message costs little
            // more than a single request. But the yield also wakes another thread.
            this.has_gathered = true;
            drop(out);
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        this.has_gathered = false;
        let was_full = out.frames.len() >= OUT_BYTES_MAX;
        let Some(message) = out.frames.take() else {
            out.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        this.n_alone = if is_busy { 0 } else { this.n_alone.saturating_add(1) };
        out.taken_id = out.last_id;
        if was_full && out.frames.len() < OUT_BYTES_MAX {
            this.connection.drained.notify_waiters();
        }
        Poll::Ready(Some(message))
    }
}
