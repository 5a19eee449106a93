//! The threads that serve connections. Each connection stays on one thread.
//!
//! A point request costs a few microseconds, less than waking another thread. Work-stealing
//! runtimes do that for each message. Here one thread that is already awake reads a request, runs
//! it and sends the answer. Long requests move to the query runtime (see `session`).

use std::{future::ready, io, net::TcpStream, num::NonZero, thread, time::Duration};

use futures::{StreamExt, future::join_all};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot, watch},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::transport;

use super::{Dispatch, ServerError, direct, handshake::Handshakes};
use crate::{
    PROBE_INTERVAL,
    network::{ByteStream, Incoming},
};

/// Threads at the most; a shard that has more cores needs them for queries.
const LANES_MAX: usize = 16;

/// Connections that were accepted and are not served yet, of a lane.
const WAITING_MAX: usize = 128;

/// Pause after a connection could not be accepted, mostly for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The threads that serve connections.
pub(super) struct Lanes {
    lanes: Vec<Lane>,
    is_stopping: watch::Sender<bool>,
}

struct Lane {
    connections: mpsc::Sender<TcpStream>,
    /// Receives the result of serving.
    served: oneshot::Receiver<Result<(), transport::Error>>,
    /// Keeps the thread running for the leftover work of connections, until this is dropped.
    _hold: oneshot::Sender<()>,
    /// Completes when the thread has closed all connections.
    ended: oneshot::Receiver<()>,
}

/// The arguments of a lane's thread.
struct Start {
    builder: transport::Server,
    dispatch: Dispatch,
    /// `None`: plaintext.
    handshakes: Option<Handshakes>,
    connections: mpsc::Receiver<TcpStream>,
    is_stopping: watch::Receiver<bool>,
    served: oneshot::Sender<Result<(), transport::Error>>,
    hold: oneshot::Receiver<()>,
}

impl Lanes {
    pub fn start(
        builder: &transport::Server,
        dispatch: &Dispatch,
        handshakes: Option<&Handshakes>,
    ) -> Result<Lanes, ServerError> {
        let is_stopping = watch::Sender::new(false);
        let n_lanes = thread::available_parallelism().map_or(1, NonZero::get).min(LANES_MAX);
        let one = |number| {
            let (connections, incoming) = mpsc::channel(WAITING_MAX);
            let (served, is_served) = oneshot::channel();
            let (hold, is_held) = oneshot::channel();
            let (ends, ended) = oneshot::channel();
            let start = Start {
                builder: builder.clone(),
                dispatch: dispatch.clone(),
                handshakes: handshakes.cloned(),
                connections: incoming,
                is_stopping: is_stopping.subscribe(),
                served,
                hold: is_held,
            };
            // With one worker, which a request that turns out to be long can hand over.
            let mut runtime = cortex_limits::threads::runtime(format!("cortexdb-lane-{number}"));
            let runtime = runtime.worker_threads(1).build()?;
            thread::Builder::new().name(format!("cortexdb-accept-{number}")).spawn(move || {
                runtime.block_on(run(start));
                drop(runtime);
                drop(ends);
            })?;
            Ok(Lane { connections, served: is_served, _hold: hold, ended })
        };
        let lanes: io::Result<Vec<Lane>> = (0..n_lanes).map(one).collect();
        let lanes = lanes.map_err(|error| ServerError::Serve(error.to_string()))?;
        Ok(Lanes { lanes, is_stopping })
    }

    /// Starts one lane as a task that accepts the connections of a simulation.
    pub fn simulated(builder: transport::Server, dispatch: Dispatch, incoming: Incoming) -> Lanes {
        let (is_stopping, stopping) = watch::channel(false);
        let (served, is_served) = oneshot::channel();
        let (ends, ended) = oneshot::channel();
        tokio::spawn(async move {
            let _ = served.send(serve(builder, dispatch, incoming, stopping).await);
            drop(ends);
        });
        let (connections, hold) = (mpsc::channel(1).0, oneshot::channel().0);
        let lane = Lane { connections, served: is_served, _hold: hold, ended };
        Lanes { lanes: vec![lane], is_stopping }
    }

    /// Distributes connections round robin while it is polled. A simulation has no listener.
    pub async fn accept(&self, listener: Option<TcpListener>) -> ServerError {
        let Some(listener) = listener else { return std::future::pending().await };
        loop {
            for lane in &self.lanes {
                match accept(&listener).await {
                    Ok(connection) => {
                        if lane.connections.send(connection).await.is_err() {
                            return ServerError::Serve("a thread of the server ended".to_owned());
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%error, "could not accept a connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        }
    }

    /// Shuts the connections down gracefully and waits for them.
    pub async fn stop(&mut self) -> Result<(), ServerError> {
        self.is_stopping.send_replace(true);
        for lane in &mut self.lanes {
            if let Ok(Err(error)) = (&mut lane.served).await {
                return Err(ServerError::Serve(crate::client::chain(&error)));
            }
        }
        Ok(())
    }

    /// Closes all open connections and waits until they are closed.
    pub async fn end(self) {
        // This drops the other fields of each lane, including its hold.
        join_all(self.lanes.into_iter().map(|lane| lane.ended)).await;
    }
}

/// A connection that belongs to no runtime yet.
async fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    let (connection, _peer) = listener.accept().await?;
    connection.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_INTERVAL);
    SockRef::from(&connection).set_tcp_keepalive(&probes)?;
    #[cfg(target_os = "linux")]
    SockRef::from(&connection).set_tcp_user_timeout(Some(crate::HOST_TIMEOUT))?;
    connection.into_std()
}

/// One thread.
async fn run(start: Start) {
    let Start { builder, dispatch, handshakes, connections, is_stopping, served, hold } = start;
    let sockets = ReceiverStream::new(connections).filter_map(|connection| {
        let socket = tokio::net::TcpStream::from_std(connection);
        let socket =
            socket.inspect_err(|error| tracing::warn!(%error, "could not accept a connection"));
        ready(socket.ok())
    });
    let incoming = match handshakes {
        Some(handshakes) => handshakes.over(sockets).map(erased).boxed(),
        None => sockets.map(erased).boxed(),
    };
    let _ = served.send(serve(builder, dispatch, incoming, is_stopping).await);
    let _ = hold.await;
}

fn erased(socket: impl ByteStream + 'static) -> Box<dyn ByteStream> {
    Box::new(socket)
}

/// Serves connections until the lane stops and they have ended.
async fn serve(
    builder: transport::Server,
    dispatch: Dispatch,
    incoming: Incoming,
    mut is_stopping: watch::Receiver<bool>,
) -> Result<(), transport::Error> {
    let signal = async move {
        // An error means that the sender was dropped, which also stops the lane.
        let _ = is_stopping.wait_for(|is_stopping| *is_stopping).await;
    };
    let sessions = TaskTracker::new();
    let others = direct::divert(incoming, dispatch.shared.clone(), sessions.clone());
    builder.serve_with_incoming_shutdown(dispatch, others.boxed(), signal).await?;
    sessions.close();
    sessions.wait().await;
    Ok(())
}
