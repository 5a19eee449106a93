//! A client of PostgreSQL's logical replication protocol, which tokio-postgres lacks, and a
//! connection that passes on every message of the server.
//!
//! Subscriptions, `cortexdb import` and `cortexdb sql` use it. It depends on no other CortexDB
//! crate.

#![doc(hidden)]

mod connection;
mod conninfo;
mod decoded;
pub mod pgoutput;
mod raw;
pub mod tls;

pub use connection::{Connection, Socket, Streamed, simulate};
pub use conninfo::ConnectionInfo;
pub use decoded::Decoded;
pub use raw::{Canceller, RawConnection};

const NO_PASSWORD: &str = "the server requires a password, and none was given";

/// An error of the server, the network or the protocol.
#[derive(Clone, Debug)]
pub struct Error {
    /// The SQLSTATE, if the server has sent the error.
    pub code: Option<String>,
    pub message: String,
}

impl Error {
    fn new(message: impl Into<String>) -> Error {
        Error { code: None, message: message.into() }
    }

    pub fn has_code(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }

    /// Returns true if the login can be retried with a password.
    pub fn lacks_password(&self) -> bool {
        self.code.is_none() && self.message == NO_PASSWORD
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::new(error.to_string())
    }
}

impl From<bytes::TryGetError> for Error {
    fn from(_: bytes::TryGetError) -> Error {
        Error::new("the server has sent an incomplete message")
    }
}

/// Parses an LSN such as `16/B374D848`.
pub fn parse_lsn(text: &str) -> Option<u64> {
    let half = |digits: &str| {
        let is_valid = digits.len() <= 8 && digits.bytes().all(|it| it.is_ascii_hexdigit());
        u64::from_str_radix(digits, 16).ok().filter(|_| is_valid)
    };
    let (high, low) = text.split_once('/')?;
    Some(half(high)? << 32 | half(low)?)
}

pub fn format_lsn(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn as u32)
}

/// Takes a string that ends with a zero byte.
pub fn take_string(bytes: &mut bytes::Bytes) -> Result<String, Error> {
    let end = bytes.iter().position(|it| *it == 0);
    let end = end.ok_or_else(|| Error::new("the server has sent an unterminated string"))?;
    Ok(String::from_utf8_lossy(&bytes.split_to(end + 1)[..end]).into_owned())
}

/// Takes a value that follows its length. A negative length is NULL.
pub fn take_value(bytes: &mut bytes::Bytes) -> Result<Option<bytes::Bytes>, Error> {
    match usize::try_from(bytes::Buf::try_get_i32(bytes)?) {
        Ok(length) if length > bytes.len() => {
            Err(Error::new("the server has sent an incomplete value"))
        }
        Ok(length) => Ok(Some(bytes.split_to(length))),
        Err(_) => Ok(None),
    }
}
