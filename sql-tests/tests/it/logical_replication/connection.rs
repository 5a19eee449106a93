//! A replication connection that gives a test control of each message.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Result, bail};
use bytes::Buf;
use cortex_sql_tests::client::Target;

use super::pgoutput::{Decoder, Message};

const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A message of the server in CopyBoth mode.
#[derive(Debug)]
pub enum Streamed {
    Data { lsn: u64, message: Message },
    Keepalive { lsn: u64, wants_reply: bool },
}

/// An ErrorResponse becomes an error whose text begins with the SQLSTATE.
pub struct Connection {
    socket: TcpStream,
    decoder: Decoder,
}

impl Connection {
    pub fn open(target: &Target) -> Result<Connection> {
        let mut socket = TcpStream::connect((target.host.as_str(), target.port))?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        let Target { user, database, .. } = target;
        let body =
            format!("\0\x03\0\0user\0{user}\0database\0{database}\0replication\0database\0\0");
        socket.write_all(&[&(body.len() as u32 + 4).to_be_bytes(), body.as_bytes()].concat())?;
        let mut connection = Connection { socket, decoder: Decoder::default() };
        connection.until_ready()?;
        Ok(connection)
    }

    fn send(&mut self, kind: u8, body: &[u8]) -> Result<()> {
        let length = (body.len() as u32 + 4).to_be_bytes();
        Ok(self.socket.write_all(&[&[kind][..], &length, body].concat())?)
    }

    fn receive(&mut self) -> Result<(u8, Vec<u8>)> {
        let mut head = [0; 5];
        self.socket.read_exact(&mut head)?;
        let mut body = vec![0; (&head[1..]).get_u32() as usize - 4];
        self.socket.read_exact(&mut body)?;
        if head[0] != b'E' {
            return Ok((head[0], body));
        }
        let fields = String::from_utf8(body)?;
        let field = |code| fields.split('\0').find_map(|it| it.strip_prefix(code)).unwrap_or("");
        if field('V') == "ERROR" {
            self.until_ready()?;
        }
        bail!("{}: {}", field('C'), field('M'))
    }

    /// Returns the values of all rows, and then the command tags. NULL is an empty string.
    fn until_ready(&mut self) -> Result<Vec<String>> {
        let mut values = Vec::new();
        loop {
            match self.receive()? {
                (b'Z', _) => return Ok(values),
                (b'C', tag) => values.push(String::from_utf8(tag)?.replace('\0', "")),
                (b'D', row) => {
                    let mut row = &row[..];
                    for _ in 0..row.get_u16() {
                        let length = usize::try_from(row.get_i32()).unwrap_or(0);
                        values.push(String::from_utf8(row.copy_to_bytes(length).into())?);
                    }
                }
                _ => {}
            }
        }
    }

    /// Runs a command or SQL, with the result of `until_ready`.
    pub fn query(&mut self, text: &str) -> Result<Vec<String>> {
        self.send(b'Q', format!("{text}\0").as_bytes())?;
        self.until_ready()
    }

    pub fn start(&mut self, slot: &str, lsn: u64, publication: &str) -> Result<()> {
        let command = format!(
            "START_REPLICATION SLOT {slot} LOGICAL {:X}/{:X} (proto_version '1', \
             publication_names '{publication}')\0",
            lsn >> 32,
            lsn as u32
        );
        self.send(b'Q', command.as_bytes())?;
        self.decoder = Decoder::default();
        match self.receive()? {
            (b'W', _) => Ok(()),
            other => bail!("{other:?} instead of CopyBothResponse"),
        }
    }

    pub fn read(&mut self) -> Result<Streamed> {
        let (b'd', body) = self.receive()? else { bail!("the stream has ended") };
        let mut body = &body[..];
        match (body.get_u8(), body.get_u64()) {
            (b'k', lsn) => Ok(Streamed::Keepalive { lsn, wants_reply: body[8] == 1 }),
            (_, lsn) => Ok(Streamed::Data { lsn, message: self.decoder.decode(&body[16..])? }),
        }
    }

    /// Returns the messages up to the next Commit.
    pub fn transaction(&mut self) -> Result<Vec<(u64, Message)>> {
        let mut messages = Vec::new();
        while !matches!(messages.last(), Some((_, Message::Commit { .. }))) {
            if let Streamed::Data { lsn, message } = self.read()? {
                messages.push((lsn, message));
            }
        }
        Ok(messages)
    }

    /// Reads until the stream fails, and returns the error.
    pub fn failure(&mut self) -> String {
        loop {
            if let Err(error) = self.read() {
                return error.to_string();
            }
        }
    }

    /// Sends a standby status update.
    pub fn confirm(&mut self, lsn: u64, wants_reply: bool) -> Result<()> {
        let positions = [lsn, lsn, lsn, 0].map(u64::to_be_bytes).concat();
        self.send(b'd', &[b"r", &positions[..], &[u8::from(wants_reply)]].concat())
    }

    /// Ends the stream with CopyDone. Returns the command tags.
    pub fn stop(&mut self) -> Result<Vec<String>> {
        self.send(b'c', &[])?;
        self.until_ready()
    }
}
