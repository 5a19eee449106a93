//! The sessions of a server by process ID, and the limit on their number.

use std::{collections::HashMap, net::SocketAddr, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::{Connections, Encryption};
use cortex_shard_api::backend::SESSION_BITS;
use parking_lot::Mutex;

use super::cancel::{CANCEL, DRAIN, FINISH, Signal, TERMINATE};
use crate::{listener::PortSettings, login::Peer};

/// A client that has logged in.
#[derive(Debug)]
pub(crate) struct Client {
    pub peer: Peer,
    pub encryption: Option<Encryption>,
    pub may_use_reserve: bool,
}

#[derive(Debug)]
struct Entry {
    client: Client,
    /// The key that the client sends in a CancelRequest.
    secret: i32,
    signal: Arc<Signal>,
}

#[derive(Debug, Default)]
struct Sessions {
    by_id: HashMap<i32, Entry>,
    /// The low bits of the last process ID.
    last: i32,
}

#[derive(Debug)]
pub struct Registry {
    sessions: Mutex<Sessions>,
    settings: Mutex<Arc<PortSettings>>,
}

/// A session's entry, which is removed when this is dropped.
pub(crate) struct Registration {
    registry: Arc<Registry>,
    pub(crate) process_id: i32,
    pub(crate) secret: i32,
    pub(crate) signal: Arc<Signal>,
}

impl Registry {
    pub(crate) fn new(settings: PortSettings) -> Registry {
        Registry { sessions: Mutex::default(), settings: Mutex::new(Arc::new(settings)) }
    }

    pub fn settings(&self) -> Arc<PortSettings> {
        self.settings.lock().clone()
    }

    /// Replaces the settings for later connections.
    pub(crate) fn configure(&self, settings: PortSettings) {
        *self.settings.lock() = Arc::new(settings);
    }

    /// Adds a session whose process ID begins with `prefix`. Fails with 53300 at the limit.
    pub(crate) fn register(
        self: &Arc<Registry>,
        prefix: i32,
        client: Client,
    ) -> Result<Registration, PgError> {
        let (settings, mut sessions) = (self.settings(), self.sessions.lock());
        let n_free = settings.connections_max.saturating_sub(sessions.by_id.len());
        if n_free == 0 || (n_free <= settings.n_reserved && !client.may_use_reserve) {
            let message = match n_free {
                0 => "sorry, too many clients already",
                _ => {
                    "remaining connection slots are reserved for non-replication superuser connections"
                }
            };
            return Err(PgError::fatal(SqlState::TOO_MANY_CONNECTIONS, message).with_hint(
                "Close connections, use a pool, or start with a larger --max-connections.",
            ));
        }
        // The largest `connections_max` is below the number of IDs.
        let process_id = loop {
            sessions.last = sessions.last % ((1 << SESSION_BITS) - 1) + 1;
            if !sessions.by_id.contains_key(&(prefix | sessions.last)) {
                break prefix | sessions.last;
            }
        };
        let (signal, secret) = (Arc::new(Signal::default()), rand::random());
        sessions.by_id.insert(process_id, Entry { client, secret, signal: signal.clone() });
        Ok(Registration { registry: self.clone(), process_id, secret, signal })
    }

    fn with_entry<T>(&self, process_id: i32, read: impl FnOnce(&Entry) -> T) -> Option<T> {
        self.sessions.lock().by_id.get(&process_id).map(read)
    }

    /// Returns false if there is no such session.
    fn raise(&self, process_id: i32, bit: u8) -> bool {
        let signal = self.with_entry(process_id, |entry| entry.signal.clone());
        signal.inspect(|signal| signal.raise(bit)).is_some()
    }

    /// Ends idle connections now, and busy ones when they become idle.
    pub(crate) fn drain(&self, awaits_transactions: bool) {
        let bit = if awaits_transactions { FINISH } else { DRAIN };
        self.sessions.lock().by_id.values().for_each(|entry| entry.signal.raise(bit));
    }

    /// Ends all connections now.
    pub(crate) fn terminate_all(&self) {
        self.sessions.lock().by_id.values().for_each(|entry| entry.signal.raise(TERMINATE));
    }
}

impl Connections for Registry {
    fn cancel(&self, process_id: i32) -> bool {
        self.raise(process_id, CANCEL)
    }

    fn terminate(&self, process_id: i32) -> bool {
        self.raise(process_id, TERMINATE)
    }

    fn addresses(&self, process_id: i32) -> Option<(SocketAddr, SocketAddr)> {
        match self.with_entry(process_id, |entry| entry.client.peer)? {
            Peer::Tcp { client, server } => Some((client, server)),
            Peer::Unix { .. } => None,
        }
    }

    fn exists(&self, process_id: i32) -> bool {
        self.with_entry(process_id, |_| ()).is_some()
    }

    fn max(&self) -> usize {
        self.settings().connections_max
    }

    fn reserved(&self) -> usize {
        self.settings().n_reserved
    }

    fn cancel_with_key(&self, process_id: i32, secret: i32) -> bool {
        self.with_entry(process_id, |entry| entry.secret) == Some(secret) && self.cancel(process_id)
    }

    fn offers_tls(&self) -> bool {
        self.settings().tls.is_some()
    }

    fn encryption(&self, process_id: i32) -> Option<Encryption> {
        self.with_entry(process_id, |entry| entry.client.encryption.clone())?
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.sessions.lock().by_id.remove(&self.process_id);
    }
}
