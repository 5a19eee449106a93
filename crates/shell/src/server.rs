//! Gives the shell a blocking connection to the server.

use std::{io, time::Duration};

use bytes::{Buf, Bytes};
use cortex_pg_client::{Canceller, ConnectionInfo, RawConnection, take_string, take_value};
use tokio::runtime::Runtime;

use crate::{
    encoding,
    failure::{Failure, Result, invalid},
    output::{Column, Row},
    password,
    report::Report,
};

const APPLICATION_NAME: &str = "cortexdb sql";

/// Limit on each wait of `look_up`, during which the terminal does not deliver Ctrl-C.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Transaction {
    None,
    Open,
    Failed,
}

/// A message of the server.
pub(crate) enum Message {
    Columns(Vec<Column>),
    Row(Row),
    /// The command tag.
    Complete(String),
    Error(Report),
    Notice(Report),
    /// A notification, as psql words it.
    Notification(String),
    CopyIn {
        is_binary: bool,
    },
    CopyOut,
    CopyData(Bytes),
    Ready,
    /// A message that needs no action, such as ParameterStatus.
    Other,
}

pub(crate) struct Server {
    /// `None` after the connection was lost.
    connection: Option<RawConnection>,
    runtime: Runtime,
    /// Includes a password from the prompt, for later connections.
    pub login: ConnectionInfo,
    /// The address that has accepted the login.
    pub address: String,
    pub transaction: Transaction,
    /// The client encoding, unless it is UTF-8.
    pub encoding: Option<String>,
}

impl Server {
    /// Logs in to the first host that accepts.
    pub fn connect(mut login: ConnectionInfo, may_prompt: bool) -> Result<Server> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.or_else(|error| invalid(format!("could not start: {error}")))?;
        let mut errors = Vec::new();
        for (host, port) in Vec::from_iter(login.addresses().map(|it| (it.0.clone(), *it.1))) {
            let open = |login: &ConnectionInfo| {
                runtime.block_on(RawConnection::open(login, (&host, port), APPLICATION_NAME))
            };
            let lacks_password = |opened: &Result<_, cortex_pg_client::Error>| {
                opened.as_ref().is_err_and(|error| error.lacks_password())
            };
            let mut opened = open(&login);
            if lacks_password(&opened) {
                // The file's password is for this host and database only, so it is not stored.
                let mut own = login.clone();
                let name = if host.starts_with('/') { "localhost" } else { &host };
                let database = login.database.as_deref().unwrap_or_default();
                own.password = password::from_file([name, &port.to_string(), database, &own.user]);
                if own.password.is_none() && may_prompt {
                    login.password = password::from_terminal(&login.user)?;
                    own.password.clone_from(&login.password);
                }
                if own.password.is_some() {
                    opened = open(&own);
                }
            }
            let address = if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            };
            match opened {
                Ok(connection) => {
                    let (connection, transaction) = (Some(connection), Transaction::None);
                    return Ok(Server {
                        connection,
                        runtime,
                        login,
                        address,
                        transaction,
                        encoding: None,
                    });
                }
                Err(error) => errors.push(not_connected(&address, &error)),
            }
        }
        Err(Failure::Connection(errors.join("\n")))
    }

    pub fn database(&self) -> &str {
        self.login.database.as_deref().unwrap_or(&self.login.user)
    }

    pub fn canceller(&self) -> Option<&Canceller> {
        self.connection.as_ref().map(RawConnection::canceller)
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Drops the connection, whose state is unknown after an error.
    pub fn disconnect(&mut self) {
        (self.connection, self.transaction) = (None, Transaction::None);
    }

    fn parts(&mut self) -> Result<(&Runtime, &mut RawConnection)> {
        let closed = || Failure::Connection("the connection to the server was lost".into());
        Ok((&self.runtime, self.connection.as_mut().ok_or_else(closed)?))
    }

    pub fn send(&mut self, tag: u8, body: &[u8]) -> Result<()> {
        let (runtime, connection) = self.parts()?;
        Ok(runtime.block_on(connection.send(tag, body))?)
    }

    pub fn send_query(&mut self, text: &str) -> Result<()> {
        self.send(b'Q', &[text.as_bytes(), b"\0"].concat())
    }

    /// Returns the next message that has been read from the socket.
    pub fn buffered(&mut self) -> Result<Option<Message>> {
        let Some((tag, body)) = self.parts()?.1.buffered()? else { return Ok(None) };
        if tag == b'Z' {
            self.transaction = match body.first() {
                Some(b'T') => Transaction::Open,
                Some(b'E') => Transaction::Failed,
                _ => Transaction::None,
            };
        }
        if tag == b'S' {
            let mut body = body.clone();
            if take_string(&mut body)? == "client_encoding" {
                self.encoding =
                    Some(take_string(&mut body)?).filter(|it| encoding::is_converted(it));
            }
        }
        decode(tag, body).map(Some)
    }

    /// Waits for more bytes.
    pub fn fill(&mut self) -> Result<()> {
        let (runtime, connection) = self.parts()?;
        Ok(runtime.block_on(connection.fill())?)
    }

    /// Like `fill`, but returns false after the timeout.
    pub fn fill_within(&mut self, timeout: Duration) -> Result<bool> {
        let (runtime, connection) = self.parts()?;
        let filled =
            runtime.block_on(async { tokio::time::timeout(timeout, connection.fill()).await });
        Ok(filled.ok().transpose()?.is_some())
    }

    /// Runs a query that the user has not typed. Cancels it if it is slow, and returns no rows if
    /// it fails. Notifications go to `notified`.
    pub fn look_up(&mut self, sql: &str, notified: &mut Vec<String>) -> Result<Vec<Row>> {
        self.send_query(sql)?;
        let (mut rows, mut is_canceled) = (Vec::new(), false);
        loop {
            match self.buffered()? {
                Some(Message::Row(row)) => rows.push(row),
                Some(Message::Ready) => return Ok(rows),
                Some(Message::Notification(text)) => notified.push(text),
                Some(_) => {}
                None if self.fill_within(LOOKUP_TIMEOUT)? => {}
                None if is_canceled => {
                    let error = io::Error::from(io::ErrorKind::TimedOut);
                    return Err(cortex_pg_client::Error::from(error).into());
                }
                None => {
                    let (runtime, connection) = self.parts()?;
                    runtime.block_on(connection.canceller().cancel())?;
                    is_canceled = true;
                }
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.runtime.block_on(connection.close());
        }
    }
}

/// Describes a failed login, and names the remedy where there is one.
fn not_connected(address: &str, error: &cortex_pg_client::Error) -> String {
    let hint = if error.lacks_password() {
        "\nHINT:  Set PGPASSWORD, or add the password to ~/.pgpass."
    } else if error.code.is_none() && error.message.starts_with("Connection refused") {
        "\nHINT:  Start a server with \"cortexdb start\", or name one with --connect HOST:PORT."
    } else if error.code.is_none() && error.message.starts_with("received invalid response") {
        "\nHINT:  Use the SQL port of the server, not its HTTP port."
    } else {
        ""
    };
    format!("could not connect to {address}: {error}{hint}")
}

fn decode(tag: u8, mut body: Bytes) -> Result<Message> {
    Ok(match tag {
        b'T' => {
            let columns = (0..body.try_get_u16()?).map(|_| column(&mut body));
            Message::Columns(columns.collect::<Result<_>>()?)
        }
        b'D' => {
            let values = (0..body.try_get_u16()?).map(|_| take_value(&mut body));
            Message::Row(values.collect::<Result<_, _>>()?)
        }
        b'C' => Message::Complete(take_string(&mut body)?),
        b'E' => Message::Error(Report::decode(body)?),
        b'N' => Message::Notice(Report::decode(body)?),
        b'A' => Message::Notification(notification(body)?),
        b'G' => Message::CopyIn { is_binary: body.try_get_u8()? == 1 },
        b'H' => Message::CopyOut,
        b'd' => Message::CopyData(body),
        b'Z' => Message::Ready,
        b'S' | b'I' | b'c' => Message::Other,
        _ => {
            let tag = char::from(tag);
            return Err(Failure::Connection(format!("unexpected message {tag:?} from the server")));
        }
    })
}

fn notification(mut body: Bytes) -> Result<String> {
    let (process_id, channel) = (body.try_get_i32()?, take_string(&mut body)?);
    let payload = match take_string(&mut body)? {
        payload if payload.is_empty() => payload,
        payload => format!(" with payload \"{payload}\""),
    };
    Ok(format!(
        "Asynchronous notification \"{channel}\"{payload} received from server process with PID \
         {process_id}."
    ))
}

fn column(body: &mut Bytes) -> Result<Column> {
    let name = take_string(body)?;
    let (_table, _position) = (body.try_get_u32()?, body.try_get_u16()?);
    let type_oid = body.try_get_u32()?;
    let (_size, _modifier) = (body.try_get_u16()?, body.try_get_u32()?);
    Ok(Column::new(name, type_oid, body.try_get_u16()? == 1))
}
