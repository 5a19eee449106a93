//! `RemoteShard`, the client of a shard in another process.
//!
//! `link` maintains the connection (connecting, backoff, address changes), `connection` sends
//! requests and routes answers, `calls` implements the trait, and `execute` fetches batches.
//!
//! Nothing here blocks. Without a connection, a request triggers a new attempt, waits briefly for
//! it and then fails. Transactions and snapshots belong to the connection on which they began. A
//! process must keep one `RemoteShard` per shard, because it tracks the open transactions. Call
//! `set_address` when the shard's address changes.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use cortex_shard_api::{
    ShardError, ShardId, SnapshotId, TxnId, client::RequestContext, version::Versions,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
};

use crate::{KEEP_ALIVE_TIMEOUT, protocol::call::TxnUse, server::local, tls::TlsConfig};

mod calls;
mod connection;
mod execute;
mod flight_channels;
mod link;
mod refused;
mod scatter;
mod stateful;
mod transport;

pub(crate) use connection::reason_of;
use connection::{Connection, InUse};
pub(crate) use link::{chain, connector, endpoint};
pub use refused::refused;
pub use scatter::scattered;

/// Identifies the shard, its address and the caller.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub shard: ShardId,
    /// `host:port`
    pub address: String,
    /// The cluster's identity. A shard of another cluster rejects the connection.
    pub cluster: String,
    /// The caller's name in the shard's logs, such as `gateway 3`.
    pub caller: String,
}

/// Settings for opening and monitoring connections.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// `None`: plaintext.
    pub tls: Option<TlsConfig>,
    /// Timeout of one attempt, including the handshake.
    pub connect_timeout: Duration,
    /// Idle time after which the peer is pinged.
    pub keep_alive_interval: Duration,
    /// Time after which an unanswered ping closes the connection. A lost host is detected sooner
    /// (`HOST_TIMEOUT`). This timeout is for a hung process, and must tolerate one that gets no CPU
    /// time.
    pub keep_alive_timeout: Duration,
    /// Pause after the first failed attempt; doubles up to `backoff_max`.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    /// The supported protocol versions. The peer must support at least one.
    pub versions: Versions,
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        ClientConfig {
            tls: None,
            connect_timeout: Duration::from_secs(2),
            keep_alive_interval: Duration::from_secs(2),
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            versions: Versions::OURS,
        }
    }
}

/// How long a request to an unreachable shard waits for a new attempt. It is enough to find a
/// restarted shard, and does not stall a client if the host is silent.
const PROBE_WAIT: Duration = Duration::from_millis(150);

/// The state of the connection to a shard, for views.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkState {
    Connecting,
    Up,
    Down { reason: String },
}

/// The state of the link.
#[derive(Clone, Debug)]
enum State {
    /// The first attempt: after the start, a new address, or a broken connection.
    Connecting,
    Up(Arc<Connection>),
    Down(Arc<str>),
}

/// A client of a shard in another process.
pub struct RemoteShard {
    shared: Arc<Shared>,
    link: AbortHandle,
}

struct Shared {
    endpoint: Endpoint,
    config: ClientConfig,
    address: watch::Sender<String>,
    state: watch::Sender<State>,
    /// Signalled by a request to an unreachable shard, to start the next attempt early.
    asked: Notify,
    /// The epoch of the last connection.
    last_epoch: AtomicU64,
    /// Transactions that have begun on the shard, with the connection they belong to.
    txns: Mutex<HashMap<TxnId, u64>>,
}

impl fmt::Debug for RemoteShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteShard")
            .field("id", &self.shared.endpoint.shard)
            .field("address", &*self.shared.address.borrow())
            .finish_non_exhaustive()
    }
}

impl Drop for RemoteShard {
    fn drop(&mut self) {
        self.link.abort();
        if let State::Up(connection) = &*self.shared.state.borrow() {
            connection.close("the client was dropped");
        }
    }
}

impl RemoteShard {
    /// Starts connecting in the background and returns. Must be called within a tokio runtime.
    pub fn connect_lazy(endpoint: Endpoint, config: ClientConfig) -> Arc<RemoteShard> {
        let shared = Arc::new(Shared {
            address: watch::Sender::new(endpoint.address.clone()),
            state: watch::Sender::new(State::Connecting),
            asked: Notify::new(),
            last_epoch: AtomicU64::new(0),
            txns: Mutex::default(),
            endpoint,
            config,
        });
        let link = tokio::spawn(link::run(shared.clone())).abort_handle();
        Arc::new(RemoteShard { shared, link })
    }

    /// Switches to a new address, and closes the connection to the old one.
    pub fn set_address(&self, address: &str) {
        self.shared.address.send_if_modified(|current| {
            let is_new = current != address;
            if is_new {
                address.clone_into(current);
            }
            is_new
        });
    }

    pub fn address(&self) -> String {
        self.shared.address.borrow().clone()
    }

    pub fn state(&self) -> LinkState {
        match &*self.shared.state.borrow() {
            State::Connecting => LinkState::Connecting,
            State::Up(_) => LinkState::Up,
            State::Down(reason) => LinkState::Down { reason: reason.to_string() },
        }
    }

    /// Returns the negotiated protocol version, if connected.
    pub fn version(&self) -> Option<u32> {
        match &*self.shared.state.borrow() {
            State::Up(connection) => Some(connection.version),
            State::Connecting | State::Down(_) => None,
        }
    }

    /// Returns the number of open transactions on the shard.
    pub fn n_transactions(&self) -> usize {
        self.shared.txns.lock().len()
    }

    /// Waits up to `timeout` for a connection. Returns true if there is one.
    pub async fn ready(&self, timeout: Duration) -> bool {
        let mut state = self.shared.state.subscribe();
        let is_up = state.wait_for(|state| matches!(state, State::Up(_)));
        tokio::time::timeout(timeout, is_up).await.is_ok_and(|state| state.is_ok())
    }
}

/// Limits a message to one in 10 seconds. Each campaign and each probe has new clients.
fn is_unlogged(shard: ShardId, reason: &str) -> bool {
    const PAUSE: Duration = Duration::from_secs(10);
    static LOGGED: Mutex<Vec<(ShardId, String, std::time::Instant)>> = Mutex::new(Vec::new());
    let mut logged = LOGGED.lock();
    logged.retain(|it| it.2.elapsed() < PAUSE);
    let is_new = !logged.iter().any(|it| it.0 == shard && it.1 == reason);
    logged.extend(is_new.then(|| (shard, reason.to_owned(), std::time::Instant::now())));
    is_new
}

impl Shared {
    fn unavailable(&self, reason: impl Into<String>) -> ShardError {
        ShardError::Unavailable { shard: self.endpoint.shard, reason: reason.into() }
    }

    /// Marks the shard as unreachable, and logs the change.
    fn down(&self, address: &str, reason: &str) {
        let reason = format!("{address}: {reason}");
        let is_news = match &*self.state.borrow() {
            State::Down(before) => **before != *reason,
            State::Connecting | State::Up(_) => true,
        };
        // A process logs the start and the stop of its own replicas.
        if is_news && !local::is_own(address) && is_unlogged(self.endpoint.shard, &reason) {
            tracing::warn!(shard = %self.endpoint.shard, reason, "shard cannot be reached");
        }
        self.state.send_replace(State::Down(reason.into()));
    }

    /// Returns the connection. Waits for an attempt in progress, or briefly for a new one if the
    /// shard is unreachable.
    async fn connection(&self) -> Result<InUse, ShardError> {
        let down = match &*self.state.borrow() {
            State::Up(connection) => return Ok(InUse::new(connection)),
            State::Down(reason) => Some(reason.clone()),
            State::Connecting => None,
        };
        if let Some(reason) = down {
            return self.probe(&reason).await;
        }
        let mut state = self.state.subscribe();
        let decided = state.wait_for(|state| !matches!(state, State::Connecting));
        match tokio::time::timeout(self.config.connect_timeout, decided).await {
            Ok(Ok(state)) => match &*state {
                State::Up(connection) => Ok(InUse::new(connection)),
                State::Down(reason) => Err(self.unavailable(&**reason)),
                State::Connecting => Err(self.unavailable("the connection is not established yet")),
            },
            Ok(Err(_)) => Err(self.unavailable("the client is shut down")),
            Err(_) => Err(self.unavailable("the connection attempt timed out")),
        }
    }

    /// Has the link try again at once.
    async fn probe(&self, reason: &str) -> Result<InUse, ShardError> {
        let mut state = self.state.subscribe();
        self.asked.notify_one();
        let tried = tokio::time::timeout(PROBE_WAIT, state.changed()).await;
        match &*self.state.borrow() {
            State::Up(connection) => Ok(InUse::new(connection)),
            State::Down(reason) if tried.is_ok() => Err(self.unavailable(&**reason)),
            State::Down(_) | State::Connecting => Err(self.unavailable(reason)),
        }
    }

    /// Registers a request with its transaction, and determines whether it begins the transaction
    /// on this connection. It runs under the send lock, so requests are sent in the order of
    /// registration.
    fn enter(&self, txn: TxnUse, epoch: u64) -> Result<Entered, ShardError> {
        let lost = || Err(ShardError::TransactionLost { shard: self.endpoint.shard });
        let mut txns = self.txns.lock();
        match txn {
            TxnUse::Statement(id) => match txns.get(&id) {
                None => {
                    txns.insert(id, epoch);
                    Ok(Entered::Begins)
                }
                Some(began) if *began == epoch => Ok(Entered::GoesOn),
                Some(_) => lost(),
            },
            TxnUse::Existing(id) => match txns.get(&id) {
                Some(began) if *began == epoch => Ok(Entered::GoesOn),
                Some(_) | None => lost(),
            },
            TxnUse::Commit(id) => match txns.remove(&id) {
                Some(began) if began == epoch => Ok(Entered::GoesOn),
                Some(_) | None => lost(),
            },
            TxnUse::Rollback(id) => match txns.remove(&id) {
                Some(began) if began == epoch => Ok(Entered::GoesOn),
                Some(_) | None => Ok(Entered::IsOver),
            },
        }
    }

    fn has_begun(&self, txn: TxnId) -> bool {
        self.txns.lock().contains_key(&txn)
    }

    fn forget(&self, txn: TxnId) {
        self.txns.lock().remove(&txn);
    }

    /// The context as the server knows it: snapshots by its own numbers.
    fn context(&self, context: &RequestContext, epoch: u64) -> Result<RequestContext, ShardError> {
        let mut context = context.clone();
        context.trace = cortex_limits::footprint::current_trace().map(Box::new);
        if let Some(snapshot) = context.snapshot {
            context.snapshot = Some(match self.snapshot(snapshot, epoch) {
                Ok(remote) => remote,
                Err(_) if context.txn.is_some() => {
                    return Err(ShardError::TransactionLost { shard: self.endpoint.shard });
                }
                Err(error) => return Err(error),
            });
        }
        if let Some(base) = &mut context.base {
            let lost = ShardError::TransactionLost { shard: self.endpoint.shard };
            base.snapshot = connection::remote_snapshot(base.snapshot, epoch).ok_or(lost)?;
        }
        Ok(context)
    }

    /// Like `enter`, for a read. A read must not begin its transaction, whose end is sent only to
    /// shards on which it wrote or locked. Elsewhere it has no changes to see.
    fn reading(&self, context: &RequestContext, epoch: u64) -> Result<RequestContext, ShardError> {
        let mut context = self.context(context, epoch)?;
        context.txn = context.txn.filter(|txn| self.has_begun(*txn));
        Ok(context)
    }

    /// A snapshot's number on the server.
    fn snapshot(&self, snapshot: SnapshotId, epoch: u64) -> Result<SnapshotId, ShardError> {
        connection::remote_snapshot(snapshot, epoch)
            .ok_or_else(|| self.unavailable("the connection with its snapshot was lost"))
    }
}

/// See `Shared::enter`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entered {
    Begins,
    GoesOn,
    /// Nothing needs to be sent to the shard.
    IsOver,
}

#[cfg(test)]
mod tests {
    use crate::{
        protocol::{call::Call, plain::Plain},
        tests::Served,
    };

    #[tokio::test]
    async fn request_that_chose_the_old_address_is_still_sent() {
        let (old, new) = (Served::start().await, Served::start().await);
        let shard = old.client().await;
        let connection = shard.shared.connection().await.expect("a connection");
        // The paused clock advances only after the link has handled the change.
        tokio::time::pause();
        shard.set_address(&new.endpoint().address);
        tokio::time::sleep(super::Duration::from_millis(20)).await;
        let sent = connection.send(&shard.shared, |_| Ok(Call::Plain(Plain::Status())));
        assert!(sent.expect("an open connection").is_some());
    }
}
