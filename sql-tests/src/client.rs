//! A blocking client of the PostgreSQL wire protocol, version 3.
//!
//! Supports startup without a password, the simple and extended protocols, and COPY. Drivers hide
//! what a comparison needs (type OIDs, raw bytes in both formats, notices, every error field), so
//! this client sends pgwire's messages directly. Separate tests cover drivers, and the gateway's
//! own tests cover TLS and SCRAM.

use std::{
    fmt,
    io::{self, Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes, BytesMut};
use pgwire::{
    error::PgWireError,
    messages::{
        DecodeContext, Message, PgWireBackendMessage as Answer, ProtocolVersion,
        cancel::CancelRequest,
        copy::{CopyData, CopyDone, CopyFail},
        data::{DataRow, FieldDescription},
        extendedquery::{Bind, Close, Describe, Execute, Parse, Sync, TARGET_TYPE_BYTE_PORTAL},
        simplequery::Query,
        startup::{Authentication, SecretKey, Startup},
    },
};
use postgres_protocol::{
    authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
    message::frontend::{sasl_initial_response, sasl_response},
};

/// Read timeout, which turns a hang into a test failure with a message.
const READ_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval for polling the activity of other sessions.
const POLL: Duration = Duration::from_millis(20);
/// Size of one read or write, as in drivers.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum rows per COPY statement, so that each transaction fits in memory.
const COPY_ROWS: usize = 100_000;

/// Connection parameters.
#[derive(Clone, Debug)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub database: String,
}

impl Target {
    pub fn local(port: u16) -> Self {
        Self {
            host: "127.0.0.1".into(),
            port,
            user: "postgres".into(),
            database: "postgres".into(),
        }
    }

    /// Parses `postgres://user@host:port/database`. No password is sent, so the server must trust
    /// the user.
    pub fn parse(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"))?;
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (user, address) = authority.split_once('@').unwrap_or(("postgres", authority));
        let (host, port) = address.split_once(':').unwrap_or((address, "5432"));
        Some(Self {
            host: host.into(),
            port: port.parse().ok()?,
            user: user.split(':').next()?.into(),
            database: if database.is_empty() { "postgres" } else { database }.into(),
        })
    }
}

/// A column as RowDescription announces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub oid: u32,
}

/// Result of one statement: its columns, if any, the rows as raw bytes, and the command tag.
#[derive(Clone, Debug, Default)]
pub struct Reply {
    pub columns: Vec<Column>,
    pub rows: Vec<Vec<Option<Vec<u8>>>>,
    pub tag: String,
    /// The bytes of COPY TO STDOUT.
    pub copied: Vec<u8>,
}

impl Reply {
    /// The rows a statement wrote or returned, from its command tag.
    pub fn n_rows(&self) -> u64 {
        self.tag.rsplit(' ').next().and_then(|n| n.parse().ok()).unwrap_or(0)
    }

    /// Values of a text-format reply; NULL is `None`.
    pub fn text(&self) -> Vec<Vec<Option<String>>> {
        let value = |v: &Option<Vec<u8>>| v.as_ref().map(|b| String::from_utf8_lossy(b).into());
        self.rows.iter().map(|row| row.iter().map(value).collect()).collect()
    }
}

/// An error the server reported.
#[derive(Clone, Debug, Default)]
pub struct DbError {
    pub code: String,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// Character position in the statement, starting at 1.
    pub position: Option<usize>,
}

#[derive(Debug)]
pub enum ClientError {
    Db(DbError),
    /// The connection failed: the server closed it, timed out or violated the protocol.
    Io(io::Error),
}

impl ClientError {
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Db(error) => Some(&error.code),
            Self::Io(_) => None,
        }
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Db(error) => {
                write!(f, "{}: {}", error.code, error.message)?;
                if let Some(detail) = &error.detail {
                    write!(f, " DETAIL: {detail}")?;
                }
                if let Some(hint) = &error.hint {
                    write!(f, " HINT: {hint}")?;
                }
                Ok(())
            }
            Self::Io(error) => write!(f, "connection: {error}"),
        }
    }
}

impl std::error::Error for ClientError {}

impl From<io::Error> for ClientError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<PgWireError> for ClientError {
    fn from(error: PgWireError) -> Self {
        Self::Io(error.into())
    }
}

type Result<T> = std::result::Result<T, ClientError>;

fn broken(message: impl Into<String>) -> ClientError {
    ClientError::Io(io::Error::new(io::ErrorKind::InvalidData, message.into()))
}

/// A parameter of Bind, with the type that Parse declares for it; OID 0 leaves the type to the
/// server.
#[derive(Clone, Debug)]
pub struct Parameter {
    pub oid: u32,
    pub binary: bool,
    /// `None` is NULL.
    pub bytes: Option<Vec<u8>>,
}

impl Parameter {
    pub fn text(value: Option<&str>) -> Self {
        Self { oid: 0, binary: false, bytes: value.map(|text| text.as_bytes().to_vec()) }
    }
}

/// Key that identifies a session in a CancelRequest.
#[derive(Clone, Debug, Default)]
pub struct CancelKey {
    address: String,
    process_id: i32,
    secret: SecretKey,
}

impl CancelKey {
    /// Sends a CancelRequest on a new connection. The server closes it without a response.
    pub fn cancel(&self) -> Result<()> {
        self.cancel_at(&self.address)
    }

    /// Sends the request to another server, as a load balancer may do.
    pub fn cancel_at(&self, address: &str) -> Result<()> {
        let mut stream = TcpStream::connect(address)?;
        let mut packet = BytesMut::new();
        CancelRequest::new(self.process_id, self.secret.clone()).encode(&mut packet)?;
        stream.write_all(&packet)?;
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest)?;
        Ok(())
    }
}

pub struct Client {
    stream: TcpStream,
    received: BytesMut,
    /// Messages that wait for `flush`.
    unsent: BytesMut,
    context: DecodeContext,
    /// Notice messages received since the caller last took them.
    pub notices: Vec<String>,
    /// The notifications received since the caller last took them.
    pub notifications: Vec<Notification>,
    pub cancel_key: CancelKey,
}

impl Client {
    pub fn connect(target: &Target) -> Result<Self> {
        Self::log_in(target, None)
    }

    /// Connects. With a password, the server must ask for it by SCRAM.
    pub fn log_in(target: &Target, password: Option<&str>) -> Result<Self> {
        let stream = TcpStream::connect((target.host.as_str(), target.port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let address = format!("{}:{}", target.host, target.port);
        let mut client = Self {
            stream,
            received: BytesMut::new(),
            unsent: BytesMut::new(),
            context: DecodeContext::new(ProtocolVersion::PROTOCOL3_0),
            notices: Vec::new(),
            notifications: Vec::new(),
            cancel_key: CancelKey { address, ..CancelKey::default() },
        };
        let mut startup = Startup::new();
        for (name, value) in [("user", &target.user), ("database", &target.database)] {
            startup.parameters.insert(name.to_owned(), value.clone());
        }
        client.put(startup)?;
        client.flush()?;
        if let Some(password) = password {
            client.authenticate(password)?;
        }
        client.until_ready()?;
        Ok(client)
    }

    fn authenticate(&mut self, password: &str) -> Result<()> {
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        loop {
            match self.receive()? {
                Answer::Authentication(Authentication::SASL(_)) => {
                    sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut self.unsent)?;
                }
                Answer::Authentication(Authentication::SASLContinue(challenge)) => {
                    scram.update(&challenge)?;
                    sasl_response(scram.message(), &mut self.unsent)?;
                }
                Answer::Authentication(Authentication::SASLFinal(proof)) => {
                    return Ok(scram.finish(&proof)?);
                }
                Answer::ErrorResponse(found) => {
                    return Err(ClientError::Db(db_error(found.fields)));
                }
                other => return Err(broken(format!("unexpected message {other:?}"))),
            }
            self.flush()?;
        }
    }

    /// Sets the read timeout, for statements that run longer than usual in a test.
    pub fn set_read_timeout(&self, timeout: Duration) -> Result<()> {
        Ok(self.stream.set_read_timeout(Some(timeout))?)
    }

    /// Waits until another session runs a statement that matches the LIKE pattern. On a busy
    /// machine the statement may start late.
    pub fn await_statement(&mut self, like: &str) -> Result<()> {
        let since = Instant::now();
        let running = format!(
            "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query LIKE '{like}' \
             AND pid <> pg_backend_pid()"
        );
        while self.simple(&running)?.rows.is_empty() {
            if since.elapsed() > READ_TIMEOUT {
                return Err(broken(format!("nobody runs {like}")));
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Runs one Query message and returns the result of its last statement.
    pub fn simple(&mut self, sql: &str) -> Result<Reply> {
        self.send_query(sql)?;
        self.until_ready()
    }

    /// Sends a Query message without waiting. `answer` reads the result.
    pub fn send_query(&mut self, sql: &str) -> Result<()> {
        self.put(Query::new(sql.to_owned()))?;
        self.flush()
    }

    /// Sends Parse, Bind, Describe, Execute and Sync, with text parameters and text or binary
    /// results.
    pub fn extended(
        &mut self,
        sql: &str,
        parameters: &[Option<String>],
        binary: bool,
    ) -> Result<Reply> {
        let parameters: Vec<_> =
            parameters.iter().map(|value| Parameter::text(value.as_deref())).collect();
        self.extended_with(sql, &parameters, binary)
    }

    /// Like `extended`, with an explicit type and format for each parameter.
    pub fn extended_with(
        &mut self,
        sql: &str,
        parameters: &[Parameter],
        binary: bool,
    ) -> Result<Reply> {
        let oids: Vec<u32> = parameters.iter().map(|it| it.oid).collect();
        self.parse("", sql, &oids)?;
        self.run("", parameters, binary)
    }

    /// Sends Parse, Bind and Execute for each statement, then one Sync.
    pub fn pipeline(&mut self, statements: &[&str]) -> Result<Reply> {
        for sql in statements {
            self.parse("", sql, &[])?;
            self.put(Bind::new(None, None, vec![], vec![], vec![]))?;
            self.put(Execute::new(None, 0))?;
        }
        self.put(Sync::new())?;
        self.flush()?;
        self.until_ready()
    }

    /// Prepares a named statement. `oids` are the types of its first parameters.
    pub fn prepare(&mut self, name: &str, sql: &str, oids: &[u32]) -> Result<()> {
        self.parse(name, sql, oids)?;
        self.put(Sync::new())?;
        self.flush()?;
        self.until_ready().map(drop)
    }

    /// Runs a named statement.
    pub fn prepared(
        &mut self,
        name: &str,
        parameters: &[Parameter],
        binary: bool,
    ) -> Result<Reply> {
        self.run(name, parameters, binary)
    }

    /// Sends Bind and Execute for each named statement with its text values, then one Sync.
    pub fn prepared_pipeline(&mut self, runs: &[(&str, &[&str])]) -> Result<Reply> {
        for &(name, row) in runs {
            let values = row.iter().map(|it| Some(Bytes::copy_from_slice(it.as_bytes()))).collect();
            self.put(Bind::new(None, Some(name.to_owned()), vec![], values, vec![]))?;
            self.put(Execute::new(None, 0))?;
        }
        self.put(Sync::new())?;
        self.flush()?;
        self.until_ready()
    }

    /// Binds a named statement without parameters repeatedly, executes the last portal, and then
    /// sends a single Sync.
    pub fn run_behind_binds(&mut self, name: &str, binds: usize) -> Result<Reply> {
        for _ in 0..binds {
            self.put(Bind::new(None, Some(name.to_owned()), vec![], vec![], vec![]))?;
        }
        self.put(Execute::new(None, 0))?;
        self.put(Sync::new())?;
        self.flush()?;
        self.until_ready()
    }

    fn parse(&mut self, name: &str, sql: &str, oids: &[u32]) -> Result<()> {
        self.put(Parse::new(Some(name.to_owned()), sql.to_owned(), oids.to_vec()))
    }

    /// Bind, Describe, Execute and Sync.
    fn run(&mut self, name: &str, parameters: &[Parameter], binary: bool) -> Result<Reply> {
        let formats = parameters.iter().map(|it| i16::from(it.binary)).collect();
        let values = parameters.iter().map(|it| it.bytes.clone().map(Bytes::from)).collect();
        let results = vec![i16::from(binary)];
        self.put(Bind::new(None, Some(name.to_owned()), formats, values, results))?;
        self.put(Describe::new(TARGET_TYPE_BYTE_PORTAL, None))?;
        self.put(Execute::new(None, 0))?;
        self.put(Sync::new())?;
        self.flush()?;
        self.until_ready()
    }

    /// Sends Describe, Execute and Sync for an existing portal. Fetches at most `rows_max` rows, or
    /// all rows if it is 0.
    pub fn run_portal(&mut self, name: &str, rows_max: i32) -> Result<Reply> {
        self.put(Describe::new(TARGET_TYPE_BYTE_PORTAL, Some(name.to_owned())))?;
        self.put(Execute::new(Some(name.to_owned()), rows_max))?;
        self.put(Sync::new())?;
        self.flush()?;
        self.until_ready()
    }

    /// Closes a portal with Close and Sync.
    pub fn close_portal(&mut self, name: &str) -> Result<()> {
        self.put(Close::new(TARGET_TYPE_BYTE_PORTAL, Some(name.to_owned())))?;
        self.put(Sync::new())?;
        self.flush()?;
        self.until_ready().map(drop)
    }

    /// Runs COPY FROM STDIN with the complete input, in messages of a size that drivers use.
    pub fn copy_in(&mut self, sql: &str, mut input: impl Read) -> Result<Reply> {
        self.copy_begin(sql)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let n = input.read(&mut chunk)?;
            if n == 0 {
                break;
            }
            self.copy_data(&chunk[..n])?;
        }
        self.copy_done()
    }

    /// Streams rows through as many COPY FROM STDIN statements as needed. Returns the row count.
    pub fn copy_lines(&mut self, sql: &str, lines: impl Iterator<Item = String>) -> Result<u64> {
        let mut lines = lines.peekable();
        let mut n_rows = 0;
        while lines.peek().is_some() {
            self.copy_begin(sql)?;
            let mut chunk = Vec::with_capacity(2 * CHUNK_BYTES);
            for line in lines.by_ref().take(COPY_ROWS) {
                chunk.extend_from_slice(line.as_bytes());
                chunk.push(b'\n');
                if chunk.len() >= CHUNK_BYTES {
                    self.copy_data(&chunk)?;
                    chunk.clear();
                }
            }
            self.copy_data(&chunk)?;
            n_rows += self.copy_done()?.n_rows();
        }
        Ok(n_rows)
    }

    /// Begins COPY FROM STDIN and waits until the server asks for data.
    pub fn copy_begin(&mut self, sql: &str) -> Result<()> {
        self.send_query(sql)?;
        loop {
            match self.receive()? {
                Answer::CopyInResponse(_) => return Ok(()),
                Answer::ErrorResponse(error) => {
                    let error = db_error(error.fields);
                    self.until_ready()?;
                    return Err(ClientError::Db(error));
                }
                Answer::NoticeResponse(notice) => {
                    self.notices.push(db_error(notice.fields).message);
                }
                other => return Err(broken(format!("{other:?} instead of CopyInResponse"))),
            }
        }
    }

    /// Sends one CopyData message immediately.
    pub fn copy_data(&mut self, data: &[u8]) -> Result<()> {
        self.put(CopyData::new(Bytes::copy_from_slice(data)))?;
        self.flush()
    }

    pub fn copy_done(&mut self) -> Result<Reply> {
        self.put(CopyDone::new())?;
        self.flush()?;
        self.until_ready()
    }

    pub fn copy_fail(&mut self, reason: &str) -> Result<Reply> {
        self.put(CopyFail::new(reason.to_owned()))?;
        self.flush()?;
        self.until_ready()
    }

    /// Reads the response to the messages sent so far, up to ReadyForQuery.
    pub fn answer(&mut self) -> Result<Reply> {
        self.until_ready()
    }

    /// Returns the next notification, and waits for it while the session is idle.
    pub fn await_notification(&mut self) -> Result<Notification> {
        if !self.notifications.is_empty() {
            return Ok(self.notifications.remove(0));
        }
        match self.receive()? {
            Answer::NotificationResponse(it) => Ok(it.into()),
            Answer::ErrorResponse(found) => Err(ClientError::Db(db_error(found.fields))),
            other => Err(broken(format!("unexpected message {other:?}"))),
        }
    }

    /// True if the server sends nothing for this long.
    pub fn is_silent_for(&mut self, time: Duration) -> Result<bool> {
        let before = self.stream.read_timeout()?;
        self.stream.set_read_timeout(Some(time))?;
        let is_silent = self.received.is_empty() && self.stream.peek(&mut [0]).is_err();
        self.stream.set_read_timeout(before)?;
        Ok(is_silent)
    }

    fn put(&mut self, message: impl Message) -> Result<()> {
        Ok(message.encode(&mut self.unsent)?)
    }

    fn flush(&mut self) -> Result<()> {
        let bytes = self.unsent.split();
        Ok(self.stream.write_all(&bytes)?)
    }

    fn receive(&mut self) -> Result<Answer> {
        loop {
            if let Some(answer) = Answer::decode(&mut self.received, &self.context)? {
                return Ok(answer);
            }
            let held = self.received.len();
            self.received.resize(held + CHUNK_BYTES, 0);
            let read = self.stream.read(&mut self.received[held..]);
            self.received.truncate(held + read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => return Err(ClientError::Io(io::ErrorKind::UnexpectedEof.into())),
                // The kernel does not restart a read with a timeout after a signal.
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return Err(error.into());
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Reads up to ReadyForQuery. Returns the first error, after which the connection stays usable.
    fn until_ready(&mut self) -> Result<Reply> {
        let mut reply = Reply::default();
        let mut error = None;
        loop {
            let answer = match (self.receive(), error.take()) {
                // A fatal error is the server's last message.
                (Err(_), Some(error)) => return Err(ClientError::Db(error)),
                (received, before) => {
                    error = before;
                    received?
                }
            };
            match answer {
                Answer::ReadyForQuery(_) => {
                    return error.map_or(Ok(reply), |e| Err(ClientError::Db(e)));
                }
                Answer::RowDescription(described) => {
                    let column = |it: FieldDescription| Column { name: it.name, oid: it.type_id };
                    let columns = described.fields.into_iter().map(column).collect();
                    reply = Reply { columns, ..Reply::default() };
                }
                Answer::DataRow(row) => reply.rows.push(values(row)?),
                Answer::CopyData(message) => reply.copied.extend(message.data),
                Answer::CommandComplete(complete) => reply.tag = complete.tag,
                Answer::ErrorResponse(found) => {
                    let found = db_error(found.fields);
                    // During startup, an error ends the connection.
                    let fatal = found.code.starts_with("28") || found.code.starts_with("53300");
                    if fatal {
                        return Err(ClientError::Db(found));
                    }
                    error.get_or_insert(found);
                }
                Answer::NoticeResponse(notice) => {
                    self.notices.push(db_error(notice.fields).message);
                }
                Answer::NotificationResponse(it) => self.notifications.push(it.into()),
                Answer::BackendKeyData(key) => {
                    self.cancel_key.process_id = key.pid;
                    self.cancel_key.secret = key.secret_key;
                }
                Answer::Authentication(Authentication::Ok)
                | Answer::ParameterStatus(_)
                | Answer::ParseComplete(_)
                | Answer::BindComplete(_)
                | Answer::CloseComplete(_)
                | Answer::NoData(_)
                | Answer::EmptyQueryResponse(_)
                | Answer::PortalSuspended(_)
                | Answer::ParameterDescription(_)
                | Answer::CopyOutResponse(_)
                | Answer::CopyDone(_) => {}
                other => return Err(broken(format!("unexpected message {other:?}"))),
            }
        }
    }
}

/// A message of NOTIFY.
#[derive(Clone, Debug)]
pub struct Notification {
    pub process_id: i32,
    pub channel: String,
    pub payload: String,
}

impl From<pgwire::messages::response::NotificationResponse> for Notification {
    fn from(it: pgwire::messages::response::NotificationResponse) -> Self {
        Self { process_id: it.pid, channel: it.channel, payload: it.payload }
    }
}

fn values(mut row: DataRow) -> Result<Vec<Option<Vec<u8>>>> {
    let data = &mut row.data;
    (0..row.field_count)
        .map(|_| {
            let length = data.try_get_i32().map_err(|_| broken("truncated row"))?;
            let Ok(length) = usize::try_from(length) else { return Ok(None) };
            if length > data.len() {
                return Err(broken("truncated row"));
            }
            Ok(Some(data.split_to(length).to_vec()))
        })
        .collect()
}

fn db_error(fields: Vec<(u8, String)>) -> DbError {
    let mut error = DbError::default();
    for (field, text) in fields {
        match field {
            b'C' => error.code = text,
            b'M' => error.message = text,
            b'D' => error.detail = Some(text),
            b'H' => error.hint = Some(text),
            b'P' => error.position = text.parse().ok(),
            _ => {}
        }
    }
    error
}
