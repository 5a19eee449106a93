//! A connection with `replication=database`: login, simple queries, COPY TO and CopyBoth.

use std::{
    cell::Cell,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use postgres_protocol::{
    authentication::{
        md5_hash,
        sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
    },
    message::frontend,
};
use rustls_pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixStream},
};

use crate::{ConnectionInfo, Error, NO_PASSWORD, conninfo::SslMode, take_string, take_value, tls};

/// Free space before each read from the socket.
const READ_BYTES: usize = 256 << 10;

/// PostgreSQL cannot build a larger message.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// Limit on a message before the login has succeeded, when the peer may be any program.
const LOGIN_BYTES_MAX: usize = 64 << 10;

/// Limit on the rows of a query, which are all kept. The queries list tables and columns.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// Microseconds from 1970 to 2000, when the protocol's times begin.
const EPOCH_MICROS: i64 = 946_684_800_000_000;

/// Gives values a text form that every server reads back exactly.
const SETTINGS: &str = "-c datestyle=ISO -c intervalstyle=postgres -c extra_float_digits=3 \
    -c standard_conforming_strings=on -c statement_timeout=0 \
    -c idle_in_transaction_session_timeout=0";

pub trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

type Connect = fn() -> Box<dyn Socket>;

thread_local! {
    static SIMULATED: Cell<Option<Connect>> = const { Cell::new(None) };
}

/// Makes this thread connect to the server of a deterministic simulation.
pub fn simulate(connect: Connect) {
    SIMULATED.set(Some(connect));
}

/// A message of the replication stream. Times are microseconds since 1970.
pub enum Streamed {
    Data { lsn: u64, sent_micros: i64, data: Bytes },
    Keepalive { lsn: u64, sent_micros: i64, wants_reply: bool },
}

pub struct Connection {
    pub(crate) socket: Box<dyn Socket>,
    pub(crate) input: BytesMut,
    message_bytes_max: usize,
    /// The body of BackendKeyData, which a cancel request repeats.
    pub(crate) cancel_key: Bytes,
    /// The server's major version.
    pub version: u32,
}

pub(crate) async fn open_socket(
    info: &ConnectionInfo,
    host: &str,
    port: u16,
) -> Result<Box<dyn Socket>, Error> {
    if let Some(connect) = SIMULATED.get() {
        return Ok(connect());
    }
    if host.starts_with('/') {
        return Ok(Box::new(UnixStream::connect(format!("{host}/.s.PGSQL.{port}")).await?));
    }
    let mut socket = TcpStream::connect((host, port)).await?;
    socket.set_nodelay(true)?;
    if info.ssl_mode == SslMode::Disable {
        return Ok(Box::new(socket));
    }
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    match socket.read_u8().await? {
        b'S' => {}
        b'N' if info.ssl_mode == SslMode::Prefer => return Ok(Box::new(socket)),
        b'N' => return Err(Error::new("server does not support SSL, but SSL was required")),
        _ => return Err(Error::new("received invalid response to SSL negotiation")),
    }
    let config = tls::config(info.ca.as_deref()).map_err(|it| Error::new(format!("{it:#}")))?;
    let name = ServerName::try_from(host.to_owned()).map_err(|it| Error::new(it.to_string()))?;
    Ok(Box::new(tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, socket).await?))
}

fn server_error(mut body: Bytes) -> Result<Error, Error> {
    let mut error = Error::new("");
    while let field @ 1.. = body.try_get_u8()? {
        let text = take_string(&mut body)?;
        match field {
            b'C' => error.code = Some(text),
            b'M' => error.message.insert_str(0, &text),
            b'D' => error.message += &format!(" DETAIL: {text}"),
            b'H' => error.message += &format!(" HINT: {text}"),
            _ => {}
        }
    }
    Ok(error)
}

fn unexpected(tag: u8) -> Error {
    Error::new(format!("the server has sent the unexpected message {:?}", char::from(tag)))
}

impl Connection {
    /// Logs in to the first server that accepts. `application_name` applies unless `info` has one.
    pub async fn open(info: &ConnectionInfo, application_name: &str) -> Result<Connection, Error> {
        let mut error = Error::new("the connection string names no host");
        for (host, port) in Vec::from_iter(info.addresses()) {
            match Connection::open_at(info, (host, *port), application_name).await {
                Ok(connection) => return Ok(connection),
                Err(last) => error = last,
            }
        }
        Err(error)
    }

    async fn open_at(
        info: &ConnectionInfo,
        (host, port): (&str, u16),
        application_name: &str,
    ) -> Result<Connection, Error> {
        let opening = async {
            let options = format!("{} {SETTINGS}", info.options);
            let own = [("replication", "database"), ("options", options.trim())];
            let mut connection =
                Connection::start(info, (host, port), application_name, &own).await?;
            // Row filters and names must not resolve to objects of the publisher's users.
            connection.query("SELECT pg_catalog.set_config('search_path', '', false)").await?;
            Ok(connection)
        };
        let opened = tokio::time::timeout(info.connect_timeout, opening).await;
        opened.unwrap_or_else(|_| Err(Error::new("timeout expired")))
    }

    /// Connects and logs in. `own` are the startup parameters that differ between callers.
    pub(crate) async fn start(
        info: &ConnectionInfo,
        (host, port): (&str, u16),
        application_name: &str,
        own: &[(&str, &str)],
    ) -> Result<Connection, Error> {
        let mut connection = Connection {
            socket: open_socket(info, host, port).await?,
            input: BytesMut::new(),
            message_bytes_max: LOGIN_BYTES_MAX,
            cancel_key: Bytes::new(),
            version: 0,
        };
        connection.log_in(info, application_name, own).await?;
        connection.message_bytes_max = MESSAGE_BYTES_MAX;
        Ok(connection)
    }

    async fn log_in(
        &mut self,
        info: &ConnectionInfo,
        application_name: &str,
        own: &[(&str, &str)],
    ) -> Result<(), Error> {
        let parameters = [
            ("user", info.user.as_str()),
            ("database", info.database.as_deref().unwrap_or(&info.user)),
            ("client_encoding", "UTF8"),
            ("application_name", info.application_name.as_deref().unwrap_or(application_name)),
        ];
        let mut output = BytesMut::new();
        frontend::startup_message(parameters.iter().chain(own).copied(), &mut output)?;
        let password = || {
            let password = info.password.as_deref().map(str::as_bytes);
            password.ok_or_else(|| Error::new(NO_PASSWORD))
        };
        // Set until the server has proved that it knows the password.
        let mut scram: Option<ScramSha256> = None;
        loop {
            self.send(&output.split()).await?;
            let (tag, mut body) = self.receive().await?;
            match tag {
                b'R' => match (body.try_get_i32()?, &mut scram) {
                    (0, None) => {}
                    (3, None) => frontend::password_message(password()?, &mut output)?,
                    (5, None) => {
                        let salt = body.try_get_u32()?.to_be_bytes();
                        let hash = md5_hash(info.user.as_bytes(), password()?, salt);
                        frontend::password_message(hash.as_bytes(), &mut output)?;
                    }
                    (10, None) => {
                        let begun = ScramSha256::new(password()?, ChannelBinding::unsupported());
                        frontend::sasl_initial_response(
                            SCRAM_SHA_256,
                            begun.message(),
                            &mut output,
                        )?;
                        scram = Some(begun);
                    }
                    (11, Some(begun)) => {
                        begun.update(&body)?;
                        frontend::sasl_response(begun.message(), &mut output)?;
                    }
                    (12, Some(begun)) => {
                        begun.finish(&body)?;
                        scram = None;
                    }
                    _ => return Err(Error::new("the authentication method is not supported")),
                },
                b'K' => self.cancel_key = Bytes::copy_from_slice(&body),
                b'Z' if scram.is_none() => return Ok(()),
                tag => return Err(unexpected(tag)),
            }
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.socket.write_all(bytes).await?;
        Ok(self.socket.flush().await?)
    }

    /// Returns the tag and the body of the next message that has arrived whole.
    pub(crate) fn frame(&mut self) -> Result<Option<(u8, Bytes)>, Error> {
        let Some(&[tag, a, b, c, d]) = self.input.first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if !(4..=self.message_bytes_max).contains(&length) {
            return Err(Error::new("the server has sent a message with an invalid length"));
        }
        if self.input.len() <= length {
            self.input.reserve(length + 1 - self.input.len());
            return Ok(None);
        }
        self.input.advance(5);
        Ok(Some((tag, self.input.split_to(length - 4).freeze())))
    }

    /// Like `frame`, but skips notices and parameters. An ErrorResponse becomes the error.
    fn buffered(&mut self) -> Result<Option<(u8, Bytes)>, Error> {
        while let Some((tag, mut body)) = self.frame()? {
            match tag {
                b'E' => return Err(server_error(body)?),
                b'S' => {
                    if take_string(&mut body)? == "server_version" {
                        let text = take_string(&mut body)?;
                        let major = text.split(|it: char| !it.is_ascii_digit()).next();
                        self.version = major.and_then(|it| it.parse().ok()).unwrap_or(0);
                    }
                }
                b'N' => {}
                _ => return Ok(Some((tag, body))),
            }
        }
        Ok(None)
    }

    /// Waits for more bytes. Cancel safe.
    pub async fn fill(&mut self) -> Result<(), Error> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 8 {
            self.input.reserve(READ_BYTES);
        }
        match self.socket.read_buf(&mut self.input).await? {
            0 => Err(Error::new("server closed the connection unexpectedly")),
            _ => Ok(()),
        }
    }

    async fn receive(&mut self) -> Result<(u8, Bytes), Error> {
        loop {
            match self.buffered()? {
                Some(message) => return Ok(message),
                None => self.fill().await?,
            }
        }
    }

    async fn send_query(&mut self, sql: &str) -> Result<(), Error> {
        let mut output = BytesMut::new();
        frontend::query(sql, &mut output)?;
        self.send(&output).await
    }

    /// Runs SQL or a replication command, and returns its rows. An error ends the connection's use.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Vec<Option<String>>>, Error> {
        self.send_query(sql).await?;
        let (mut rows, mut n_bytes) = (Vec::new(), 0);
        loop {
            match self.receive().await? {
                (b'D', mut body) => {
                    n_bytes += body.len();
                    if n_bytes > RESULT_BYTES_MAX {
                        return Err(Error::new("the server has sent too many rows"));
                    }
                    let mut row = Vec::new();
                    for _ in 0..body.try_get_u16()? {
                        let value = take_value(&mut body)?;
                        row.push(value.map(|it| String::from_utf8_lossy(&it).into_owned()));
                    }
                    rows.push(row);
                }
                (b'T' | b'C' | b'I', _) => {}
                (b'Z', _) => return Ok(rows),
                (tag, _) => return Err(unexpected(tag)),
            }
        }
    }

    /// Runs COPY TO STDOUT or START_REPLICATION until its data begins.
    pub async fn begin_copy(&mut self, sql: &str) -> Result<(), Error> {
        self.send_query(sql).await?;
        match self.receive().await? {
            (b'H' | b'W', _) => Ok(()),
            (tag, _) => Err(unexpected(tag)),
        }
    }

    /// Returns the data of COPY TO that has arrived, or `None` after its end.
    pub async fn copy_data(&mut self) -> Result<Option<Bytes>, Error> {
        let mut data = BytesMut::new();
        loop {
            if !data.is_empty() && self.input.first() != Some(&b'd') {
                return Ok(Some(data.freeze()));
            }
            match self.buffered()? {
                Some((b'd', row)) => data.extend_from_slice(&row),
                Some((b'c' | b'C', _)) => {}
                Some((b'Z', _)) => return Ok(None),
                Some((tag, _)) => return Err(unexpected(tag)),
                None if data.is_empty() => self.fill().await?,
                None => return Ok(Some(data.freeze())),
            }
        }
    }

    /// Returns the next message of the replication stream, or `None` if it needs `fill`.
    pub fn streamed(&mut self) -> Result<Option<Streamed>, Error> {
        let mut body = match self.buffered()? {
            None => return Ok(None),
            Some((b'd', body)) => body,
            Some((b'c' | b'C', _)) => return Err(Error::new("the server has ended the stream")),
            Some((tag, _)) => return Err(unexpected(tag)),
        };
        let (tag, lsn) = (body.try_get_u8()?, body.try_get_u64()?);
        if tag == b'w' {
            body.try_get_u64()?;
        }
        let sent_micros = body.try_get_i64()?.saturating_add(EPOCH_MICROS);
        Ok(Some(match tag {
            b'w' => Streamed::Data { lsn, sent_micros, data: body },
            b'k' => Streamed::Keepalive { lsn, sent_micros, wants_reply: body.try_get_u8()? != 0 },
            tag => return Err(unexpected(tag)),
        }))
    }

    /// Reports the LSN up to which the server may discard the changes.
    pub async fn confirm(&mut self, lsn: u64, wants_reply: bool) -> Result<(), Error> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut message = vec![b'd', 0, 0, 0, 38, b'r'];
        // Written, flushed and applied.
        (0..3).for_each(|_| message.put_u64(lsn));
        message.put_i64(now.as_micros() as i64 - EPOCH_MICROS);
        message.put_u8(wants_reply.into());
        self.send(&message).await
    }

    /// Sends Terminate, without which the server logs the end of the connection as an error.
    pub async fn close(mut self) {
        let _ = self.send(&[b'X', 0, 0, 0, 4]).await;
    }
}
