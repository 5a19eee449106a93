//! Carries the messages of a session directly over a byte stream, without HTTP/2.
//!
//! One task reads and writes, so a request wakes no other task between the socket and its caller.
//! docs/format/wire.md specifies the bytes.

use std::{io, sync::Arc, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf},
    sync::Mutex,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::{MESSAGE_BYTES_MAX, MESSAGE_BYTES_TARGET, codec::Messages};
use crate::network::ByteStream;

/// The first protocol version with direct connections, `Kind::Sibling` and lazy snapshots.
pub(crate) const SINCE_VERSION: u32 = 14;

/// The first bytes of both sides. HTTP/2 begins with another letter.
pub(crate) const MAGIC: [u8; 8] = *b"CORTEXDB";

const LENGTH_BYTES: usize = 4;

/// The least room for a read from the socket, and the room that is made when less is left.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES: usize = 32 << 10;

/// A peer cannot ask for more frequent heartbeats.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(10);

type Socket = Box<dyn ByteStream>;

/// How one side detects that its peer hangs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeepAlive {
    /// The longest pause that the peer is asked to make.
    pub interval: Duration,
    /// How much longer the peer may be silent.
    pub timeout: Duration,
}

/// Exchanges the preambles. Fails if the peer speaks something else.
pub(crate) async fn open(
    mut socket: Socket,
    keep_alive: KeepAlive,
) -> io::Result<(Sender, Messages)> {
    let interval = u32::try_from(keep_alive.interval.as_millis()).unwrap_or(u32::MAX);
    socket.write_all(&[&MAGIC[..], &interval.to_le_bytes()].concat()).await?;
    socket.flush().await?;
    // Another protocol may answer with fewer bytes than the magic has.
    for expected in MAGIC {
        if socket.read_u8().await? != expected {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it speaks another protocol"));
        }
    }
    let interval = Duration::from_millis(socket.read_u32_le().await?.into());
    let patience = keep_alive.interval.saturating_add(keep_alive.timeout);
    let (reading, writing) = tokio::io::split(socket);
    let writer = Writer { socket: writing, patience, last_sent: Instant::now() };
    let writer = Arc::new(Mutex::new(writer));
    // A task of its own also runs while a long request occupies the task of the session.
    let heartbeats = send_heartbeats(writer.clone(), interval.max(HEARTBEAT_INTERVAL_MIN));
    let sender = Sender { writer, _heartbeats: AbortOnDropHandle::new(tokio::spawn(heartbeats)) };
    let reader = Reader { socket: reading, patience, buffer: BytesMut::new() };
    let messages = stream::try_unfold(reader, |mut reader| async move {
        let message = reader.receive().await.map_err(|error| lost(&error))?;
        Ok(message.map(|message| (message, reader)))
    });
    Ok((sender, messages.boxed()))
}

fn lost(error: &io::Error) -> Status {
    Status::unavailable(error.to_string())
}

fn silent(patience: Duration) -> io::Error {
    let seconds = patience.as_secs_f32();
    io::Error::new(io::ErrorKind::TimedOut, format!("it did not respond for {seconds:.0} s"))
}

/// The sending side of a connection.
pub(crate) struct Sender {
    writer: Arc<Mutex<Writer>>,
    _heartbeats: AbortOnDropHandle<()>,
}

impl Sender {
    /// Sends messages until they end or the connection fails, and returns the reason.
    pub async fn send_all(self, mut messages: impl Stream<Item = Bytes> + Unpin) -> Status {
        while let Some(message) = messages.next().await {
            if let Err(error) = self.writer.lock().await.send(message).await {
                return lost(&error);
            }
        }
        // Without this, TLS reports a truncated stream to the peer.
        let mut writer = self.writer.lock().await;
        let _ = timeout(writer.patience, writer.socket.shutdown()).await;
        Status::unavailable("the connection was closed")
    }
}

struct Writer {
    socket: WriteHalf<Socket>,
    /// How long the peer may accept no byte.
    patience: Duration,
    last_sent: Instant,
}

impl Writer {
    async fn send(&mut self, message: Bytes) -> io::Result<()> {
        let length = u32::try_from(message.len()).map_err(io::Error::other)?.to_le_bytes();
        let mut rest = Buf::chain(&length[..], message);
        let patience = self.patience;
        while rest.has_remaining() {
            let written = timeout(patience, self.socket.write_buf(&mut rest)).await;
            if written.map_err(|_| silent(patience))?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        self.last_sent = Instant::now();
        timeout(patience, self.socket.flush()).await.map_err(|_| silent(patience))?
    }
}

/// Sends an empty message after each pause of `interval`.
async fn send_heartbeats(writer: Arc<Mutex<Writer>>, interval: Duration) {
    loop {
        let mut writer = writer.lock().await;
        if writer.last_sent.elapsed() >= interval && writer.send(Bytes::new()).await.is_err() {
            // A part of the length may have been sent, so no message may follow.
            let _ = timeout(writer.patience, writer.socket.shutdown()).await;
            return;
        }
        let next = writer.last_sent + interval;
        drop(writer);
        sleep_until(next).await;
    }
}

struct Reader {
    socket: ReadHalf<Socket>,
    /// How long the peer may send no byte.
    patience: Duration,
    buffer: BytesMut,
}

impl Reader {
    /// Returns the next message that is not a heartbeat, or `None` at the end of the stream.
    async fn receive(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            if !self.fill(LENGTH_BYTES).await? {
                return Ok(None);
            }
            let length = self.buffer.get_u32_le() as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a message is too large"));
            }
            if !self.fill(length).await? {
                return Ok(None);
            }
            let message = self.buffer.split_to(length).freeze();
            if length > 2 * MESSAGE_BYTES_TARGET {
                // The connection must not keep the memory of its largest message.
                self.buffer = BytesMut::from(&self.buffer[..]);
            }
            if length > 0 {
                return Ok(Some(message));
            }
        }
    }

    /// Reads until the buffer has `length` bytes. Returns false if the stream ends first.
    async fn fill(&mut self, length: usize) -> io::Result<bool> {
        while self.buffer.len() < length {
            let missing = length - self.buffer.len();
            if self.buffer.capacity() - self.buffer.len() < missing.max(READ_BYTES_MIN) {
                self.buffer.reserve(missing + READ_BYTES);
            }
            let read = timeout(self.patience, self.socket.read_buf(&mut self.buffer)).await;
            if read.map_err(|_| silent(self.patience))?? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
