//! Sessions of clients in the server's own process, without sockets, TLS or HTTP/2.
//!
//! They keep the frames of the protocol, so that transactions and snapshots end with a session as
//! they do over the network. Batches are passed without encoding.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use cortex_shard_api::{client::BatchStream, report::FragmentReport};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::{
    Server, Shared,
    session::{Answers, Batches, Session, SessionStream, accept},
};
use crate::{network::simulated, protocol::codec::Messages};

/// The servers of this process that accept local sessions, by advertised address.
static SERVERS: Mutex<Vec<(String, Weak<Shared>)>> = Mutex::new(Vec::new());

impl Server {
    /// Lets the shard clients of this process bypass the network for `address`. Call it after
    /// `with_cluster` and `with_queries`.
    pub fn serve_locally(&self, address: &str) {
        let mut servers = SERVERS.lock();
        servers.retain(|(known, _)| known != address);
        servers.push((address.to_owned(), Arc::downgrade(&self.shared)));
    }
}

fn find(address: &str) -> Option<Weak<Shared>> {
    let server = SERVERS.lock().iter().find(|(known, _)| known == address)?.1.clone();
    // Simulated processes share the list.
    simulated().is_none_or(|network| network.is_own(address)).then_some(server)
}

pub(crate) fn is_own(address: &str) -> bool {
    find(address).is_some()
}

pub(crate) struct LocalServer(Arc<Shared>);

impl LocalServer {
    pub fn at(address: &str) -> Option<LocalServer> {
        find(address)?.upgrade().map(LocalServer)
    }

    /// Opens a session. Polling the returned answers runs its requests.
    pub async fn connect(
        self,
        mut requests: impl Stream<Item = Bytes> + Send + Unpin + 'static,
    ) -> Result<(LocalSession, Messages), String> {
        if *self.0.is_stopping.borrow() {
            return Err("it is shut down".to_owned());
        }
        let hello = requests.next().await.unwrap_or_default();
        let session = accept(&self.0, &hello).map_err(|refusal| refusal.to_string())?;
        let local = LocalSession(Arc::downgrade(&session));
        let answers = SessionStream::new(self.0, session, requests.map(Ok).boxed());
        // The first message is the welcome.
        Ok((local, Answers::Session(Box::new(answers)).skip(1).boxed()))
    }
}

/// The client's handle of a session. It does not keep a deleted replica open.
pub(crate) struct LocalSession(Weak<Session>);

impl LocalSession {
    /// Takes the batches of a running fragment. `copy` receives its report after the last batch.
    pub async fn batches(&self, id: u64, copy: Option<Arc<FragmentReport>>) -> Option<BatchStream> {
        let Batches { stream, report } = self.0.upgrade()?.batches(id).await?;
        let counted = stream.map_ok(|batch| {
            cortex_limits::count_bytes(batch.get_array_memory_size().cast_signed());
            batch
        });
        let end = stream::poll_fn(move |_| {
            let operators = report.as_ref().and_then(|it| it.operators());
            if let Some((copy, operators)) = copy.as_ref().zip(operators) {
                copy.fill(operators.to_vec());
            }
            std::task::Poll::Ready(None)
        });
        Some(Box::pin(counted.chain(end)))
    }
}
