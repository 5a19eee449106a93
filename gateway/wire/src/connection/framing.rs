//! Splits the socket's byte stream into messages and buffers the output.
//!
//! This module also enforces the size limit of each message type. `message` decodes the bodies, and
//! the session loop in `connection` decides when to flush. A frame's length is checked before its
//! body is awaited. Memory grows with the bytes received, never with the declared length.

use std::{
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::{encode::FLUSH_BYTES, statement::Encryption};
use cortex_shard_api::encoding::Encoding;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf},
    net::{TcpStream, UnixStream},
};
use tokio_rustls::server::TlsStream;

use super::encoding::{self, Columns, Unconvertible};

/// Message size limit before authentication, as in PostgreSQL (`MAX_STARTUP_PACKET_LENGTH`).
pub(crate) const STARTUP_BYTES_MAX: usize = 10_000;
/// Size limit for SQL strings, parameters and COPY data. PostgreSQL allows 1 GiB, but here 500
/// connections share one process.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Messages that hold a name and a number or two.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// Space for one read of the socket, and how far it grows while reads fill it (COPY).
const READ_BYTES: usize = 8 << 10;
const READ_BYTES_MAX: usize = 64 << 10;
/// While a query runs, no more than this is read ahead.
const READ_AHEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum number of unread client bytes that are discarded at close.
const LINGER_BYTES_MAX: usize = 1 << 20;
/// A buffer that a large message has grown beyond this size is released afterwards.
const KEEP_BYTES_MAX: usize = 256 << 10;

/// A client's connection, with or without TLS.
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Unix(UnixStream),
    /// A request to the HTTP API, with the encryption of its own connection.
    Local(DuplexStream, Option<Encryption>),
    /// During the TLS handshake, and after the close.
    Closed,
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Unix(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Local(stream, _) => Pin::new(stream).poll_read(cx, buf),
            Stream::Closed => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Stream::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Stream::Unix(stream) => Pin::new(stream).poll_write(cx, buf),
            Stream::Local(stream, _) => Pin::new(stream).poll_write(cx, buf),
            Stream::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Local(stream, _) => Pin::new(stream).poll_flush(cx),
            Stream::Closed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Local(stream, _) => Pin::new(stream).poll_shutdown(cx),
            Stream::Closed => Poll::Ready(Ok(())),
        }
    }
}

/// One message: its type byte and its body, exactly as long as its length field says.
#[derive(Debug)]
pub(crate) struct Frame {
    pub kind: u8,
    pub body: Bytes,
}

/// The phase of a connection, which determines the allowed messages and their size limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Only answers to an authentication request.
    Authentication,
    /// Everything a client may send to a session.
    Session,
}

/// The connection with its buffers.
pub(crate) struct Wire {
    pub(crate) stream: Stream,
    inbound: BytesMut,
    read_bytes: usize,
    /// Unsent messages. Callers append to it, and `flush` sends it.
    pub(crate) out: Vec<u8>,
    sent: usize,
    /// The client encoding, and how much of `out` is converted. Messages are first written in
    /// UTF-8.
    encoding: Encoding,
    translated: usize,
    /// The client has closed, or the socket failed: nothing can be sent or read.
    closed: bool,
}

impl Wire {
    pub(crate) fn new(stream: Stream) -> Wire {
        let inbound = BytesMut::new();
        Wire {
            stream,
            inbound,
            read_bytes: READ_BYTES,
            out: Vec::new(),
            sent: 0,
            encoding: Encoding::UTF8,
            translated: 0,
            closed: false,
        }
    }

    #[inline]
    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Sets the encoding of all messages written from now on.
    pub(crate) fn set_encoding(&mut self, encoding: Encoding) {
        self.translate_rest();
        self.encoding = encoding;
    }

    /// Converts the buffered messages to the client encoding. `columns` describes their rows. Fails
    /// with 22P05 and removes the message if a row or column name has an unconvertible character.
    pub(crate) fn translate(&mut self, columns: Option<Columns<'_>>) -> Result<(), PgError> {
        if !self.encoding.is_foreign() {
            return Ok(());
        }
        let unfit = Unconvertible::Refuse(columns);
        let done = encoding::translate(&mut self.out, self.translated, self.encoding, unfit);
        self.translated = self.out.len();
        done
    }

    /// Converts the messages that must always be sent: errors, notices and command tags.
    fn translate_rest(&mut self) {
        if self.encoding.is_foreign() {
            // This cannot fail.
            let _ = encoding::translate(
                &mut self.out,
                self.translated,
                self.encoding,
                Unconvertible::Replace,
            );
            self.translated = self.out.len();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self.stream, Stream::Tls(_))
    }

    pub(crate) fn encryption(&self) -> Option<Encryption> {
        match &self.stream {
            Stream::Tls(stream) => crate::tls::encryption(stream.get_ref().1),
            Stream::Local(_, encryption) => encryption.clone(),
            Stream::Plain(_) | Stream::Unix(_) | Stream::Closed => None,
        }
    }

    /// Returns true if the input buffer holds unconsumed bytes.
    pub(crate) fn has_unread(&self) -> bool {
        !self.inbound.is_empty()
    }

    /// Returns true if the next message is already buffered and is a Sync.
    pub(crate) fn next_is_sync(&self) -> bool {
        self.inbound.starts_with(&[b'S', 0, 0, 0, 4])
    }

    /// Returns the kind and the body of each complete message in the input buffer.
    pub(crate) fn buffered(&self) -> impl Iterator<Item = (u8, &[u8])> {
        let mut rest = &self.inbound[..];
        std::iter::from_fn(move || {
            let (&kind, after) = rest.split_first()?;
            let length = usize::try_from(i32::from_be_bytes(*after.first_chunk()?)).ok()?;
            let (message, next) = after.split_at_checked(length)?;
            rest = next;
            Some((kind, message.get(4..)?))
        })
    }

    /// Takes the next message from the input buffer. Returns `None` if it is incomplete.
    pub(crate) fn take_frame(&mut self, phase: Phase) -> Result<Option<Frame>, PgError> {
        let Some(&kind) = self.inbound.first() else { return Ok(None) };
        let bound = body_bytes_max(kind, phase)?;
        let Some(length) = self.inbound.get(1..5) else { return Ok(None) };
        let length = i32::from_be_bytes(length.try_into().unwrap_or_default());
        let Some(body) = usize::try_from(length).ok().and_then(|length| length.checked_sub(4))
        else {
            return Err(PgError::protocol("invalid message length"));
        };
        if body > bound {
            return Err(too_long(kind, body, bound));
        }
        if self.inbound.len() < body + 5 {
            return Ok(None);
        }
        self.inbound.advance(5);
        Ok(Some(Frame { kind, body: self.inbound.split_to(body).freeze() }))
    }

    /// Cuts the next startup packet (which has no type byte) off the inbound bytes.
    pub(crate) fn take_startup(&mut self) -> Result<Option<Bytes>, PgError> {
        let Some(length) = self.inbound.get(0..4) else { return Ok(None) };
        let length = u32::from_be_bytes(length.try_into().unwrap_or_default()) as usize;
        if !(8..=STARTUP_BYTES_MAX).contains(&length) {
            return Err(PgError::protocol("invalid length of startup packet"));
        }
        if self.inbound.len() < length {
            return Ok(None);
        }
        self.inbound.advance(4);
        Ok(Some(self.inbound.split_to(length - 4).freeze()))
    }

    /// Waits for the next message. `None`: the client has closed between two messages.
    pub(crate) async fn read_frame(&mut self, phase: Phase) -> Result<Option<Frame>, PgError> {
        loop {
            if let Some(frame) = self.take_frame(phase)? {
                return Ok(Some(frame));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Waits for a startup packet.
    pub(crate) async fn read_startup(&mut self) -> Result<Option<Bytes>, PgError> {
        loop {
            if let Some(packet) = self.take_startup()? {
                return Ok(Some(packet));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Reads once; false at the end of the stream.
    async fn fill(&mut self) -> Result<bool, PgError> {
        std::future::poll_fn(|cx| self.poll_fill(cx)).await;
        Ok(!self.closed)
    }

    /// Reads once. An error of the socket is the end of the connection, like its close.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.closed {
            return Poll::Ready(());
        }
        // Doubling: a long message costs few reads and at most twice what has arrived of it.
        let space = self.read_bytes.max(self.inbound.len());
        self.inbound.reserve(space);
        let read = pin!(self.stream.read_buf(&mut self.inbound));
        match ready!(read.poll(cx)) {
            Ok(0) | Err(_) => self.closed = true,
            Ok(n) if n >= self.read_bytes => {
                self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
            }
            Ok(_) => {}
        }
        Poll::Ready(())
    }

    /// Detects a disconnect during a query; ready means closed. Buffers incoming bytes up to a
    /// limit.
    pub(crate) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.closed {
            if self.inbound.len() >= READ_AHEAD_BYTES_MAX {
                return Poll::Pending;
            }
            ready!(self.poll_fill(cx));
        }
        Poll::Ready(())
    }

    /// Returns true if the output buffer should be flushed before more is appended.
    pub(crate) fn should_flush(&self) -> bool {
        self.out.len() >= FLUSH_BYTES
    }

    /// Sends the buffered output. It is cancellation-safe: nothing is sent twice.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.translate_rest();
        while self.sent < self.out.len() && !self.closed {
            let written = Pin::new(&mut self.stream).poll_write(cx, &self.out[self.sent..]);
            match ready!(written) {
                Ok(0) | Err(_) => self.closed = true,
                Ok(n) => self.sent += n,
            }
        }
        if !self.closed && ready!(Pin::new(&mut self.stream).poll_flush(cx)).is_err() {
            self.closed = true;
        }
        (self.sent, self.translated) = (0, 0);
        if self.out.capacity() > KEEP_BYTES_MAX {
            self.out = Vec::new();
        } else {
            self.out.clear();
        }
        Poll::Ready(())
    }

    pub(crate) async fn flush(&mut self) {
        std::future::poll_fn(|cx| self.poll_flush(cx)).await;
    }

    /// Sends the remaining output and ends the server's side of the connection.
    pub(crate) async fn finish(&mut self) {
        self.flush().await;
        if !self.closed && self.stream.shutdown().await.is_err() {
            self.closed = true;
        }
    }

    /// Discards the client's unread bytes after `finish`, until the client closes. Closing with
    /// unread bytes would reset the connection, and the client would lose the last message.
    pub(crate) async fn linger(&mut self) {
        let mut swallowed = 0;
        while swallowed < LINGER_BYTES_MAX && !self.closed {
            self.inbound.clear();
            let _ = self.fill().await;
            swallowed += self.inbound.len();
        }
    }

    /// Releases a buffer that a large message has grown. Called between commands.
    pub(crate) fn shrink(&mut self) {
        if self.inbound.is_empty() && self.inbound.capacity() > KEEP_BYTES_MAX {
            self.inbound = BytesMut::new();
            self.read_bytes = READ_BYTES;
        }
    }
}

/// The longest body of a message of this kind. Unknown kinds end the connection: their length cannot be trusted.
fn body_bytes_max(kind: u8, phase: Phase) -> Result<usize, PgError> {
    let bound = match (phase, kind) {
        (Phase::Authentication, b'p') => STARTUP_BYTES_MAX,
        (Phase::Authentication, b'X') => 0,
        (Phase::Authentication, _) => {
            return Err(PgError::protocol(format!(
                "expected password response, got message type {kind}"
            )));
        }
        (Phase::Session, b'Q' | b'P' | b'B' | b'd' | b'F') => MESSAGE_BYTES_MAX,
        (Phase::Session, b'D' | b'C' | b'E' | b'f') => SMALL_BYTES_MAX,
        (Phase::Session, b'S' | b'H' | b'c' | b'X') => 0,
        (Phase::Session, _) => {
            return Err(PgError::protocol(format!("invalid frontend message type {kind}")));
        }
    };
    Ok(bound)
}

fn too_long(kind: u8, body: usize, bound: usize) -> PgError {
    let name = char::from(kind);
    if bound == 0 {
        return PgError::protocol(format!("invalid message format: '{name}' has no body"));
    }
    if bound < MESSAGE_BYTES_MAX {
        return PgError::protocol(format!(
            "message '{name}' of {body} bytes is longer than its limit of {bound} bytes"
        ));
    }
    PgError::fatal(
        SqlState::PROGRAM_LIMIT_EXCEEDED,
        format!("message '{name}' of {body} bytes is longer than the limit of {bound} bytes"),
    )
    .with_hint("Send large data in parts, for example with COPY.")
}
