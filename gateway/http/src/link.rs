//! The client's end of an in-process connection of the wire protocol.
//!
//! Dropping it closes the connection, which cancels the statement and rolls the transaction back.

use std::io;

use bytes::BytesMut;
use cortex_errors::{PgError, SqlState};
use cortex_wire::{
    connection::{cancel::admin_shutdown, framing::Stream, startup::Parameters},
    listener::Shared,
};
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{self, ErrorFields};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::{
    access::Client,
    reply::{Failure, Message},
};

const BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Link {
    stream: DuplexStream,
    inbound: BytesMut,
    /// Messages that the next `receive` sends first.
    pub outbound: BytesMut,
}

/// Returns the error for a connection that broke without a message.
pub(crate) fn broken(error: io::Error) -> Failure {
    let message = format!("the session ended unexpectedly: {error}");
    PgError::new(SqlState::CONNECTION_FAILURE, message)
        .with_hint("Check whether the statement took effect.")
        .into()
}

impl Link {
    /// Opens the session of a client that is authenticated.
    pub async fn open(
        shared: &Shared,
        client: &Client,
        login: Parameters,
    ) -> Result<Link, Failure> {
        let (stream, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let session = (Stream::Local(theirs, client.encryption.clone()), client.peer, login);
        shared.local.send(session).await.map_err(|_| admin_shutdown())?;
        let mut link = Link { stream, inbound: BytesMut::new(), outbound: BytesMut::new() };
        while !matches!(link.receive().await?, backend::Message::ReadyForQuery(_)) {}
        Ok(link)
    }

    /// Returns the next message. An ErrorResponse is returned as an error.
    pub async fn receive(&mut self) -> Result<backend::Message, Failure> {
        if !self.outbound.is_empty() {
            // If the session has ended, its last message has the reason.
            let _ = self.stream.write_all(&self.outbound.split()).await;
        }
        loop {
            match backend::Message::parse(&mut self.inbound).map_err(broken)? {
                Some(backend::Message::ErrorResponse(body)) => {
                    return Err(Box::new(message(body.fields())));
                }
                Some(message) => return Ok(message),
                None => self.inbound.reserve(BUFFER_BYTES / 8),
            }
            if self.stream.read_buf(&mut self.inbound).await.map_err(broken)? == 0 {
                return Err(broken(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

/// Converts the fields of an error or a notice.
pub(crate) fn message(mut fields: ErrorFields<'_>) -> Message {
    let mut message = Message::default();
    while let Ok(Some(field)) = fields.next() {
        let value = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'S' => message.severity = value,
            b'C' => message.code = value,
            b'M' => message.message = value,
            b'D' => message.detail = Some(value),
            b'H' => message.hint = Some(value),
            b'P' => message.position = value.parse().ok(),
            b'n' => message.constraint = Some(value),
            _ => {}
        }
    }
    message
}
