//! Separates direct connections from HTTP/2, which share the port, and serves their sessions.

use std::{future::ready, io, sync::Arc, time::Duration};

use futures::{Stream, StreamExt};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    time::timeout,
};
use tokio_util::task::TaskTracker;

use super::{
    Shared,
    session::{self, HELLO_TIMEOUT},
};
use crate::{
    network::{Accepted, ByteStream},
    protocol::direct::{self, MAGIC, SINCE_VERSION},
};

/// A client that is silent for this long gets HTTP/2, in which the server may speak first.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connections of a thread whose first byte is awaited. Further connections wait.
const UNDECIDED_MAX: usize = 1024;

/// Serves the direct connections in `sessions`, and returns the others.
pub(super) fn divert(
    incoming: impl Stream<Item = Box<dyn ByteStream>>,
    shared: Arc<Shared>,
    sessions: TaskTracker,
) -> impl Stream<Item = io::Result<Accepted>> {
    incoming.map(first_byte).buffer_unordered(UNDECIDED_MAX).filter_map(move |(first, socket)| {
        if first == Some(MAGIC[0]) && shared.versions.newest >= SINCE_VERSION {
            sessions.spawn(serve(shared.clone(), socket));
            return ready(None);
        }
        ready(Some(Ok(Accepted(socket))))
    })
}

/// Returns the first byte without consuming it.
async fn first_byte(socket: Box<dyn ByteStream>) -> (Option<u8>, Box<dyn ByteStream>) {
    // Later reads bypass a buffer of one byte.
    let mut socket = BufReader::with_capacity(1, socket);
    let read = timeout(FIRST_BYTE_TIMEOUT, socket.fill_buf()).await;
    let first = read.ok().and_then(Result::ok).and_then(|bytes| bytes.first().copied());
    (first, Box::new(socket))
}

/// A client that fails in the handshake finds the reason on its side.
async fn serve(shared: Arc<Shared>, socket: Box<dyn ByteStream>) {
    let opened = timeout(HELLO_TIMEOUT, direct::open(socket, shared.keep_alive)).await;
    let Ok(Ok((sender, inbound))) = opened else { return };
    let Ok(answers) = session::answer(shared, inbound).await else { return };
    // An error is the last item, and the session has logged it.
    sender.send_all(answers.filter_map(|answer| ready(answer.ok()))).await;
}
