//! Defines the reasons for an early end, and the exit status of each.

use std::io;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Debug)]
pub(crate) enum Failure {
    /// An error that has been printed. The connection is still usable.
    Reported,
    /// An error of a backslash command or an input file. The connection is still usable.
    Invalid(String),
    /// The connection could not be opened, or was lost.
    Connection(String),
    /// The terminal could not be read.
    Terminal(String),
    /// Ctrl-C.
    Interrupted,
    /// Standard output could not be written.
    Output(io::Error),
    /// `\q`.
    Quit,
}

/// The status that a shell reports for a process that SIGINT has ended.
pub(crate) const INTERRUPTED_STATUS: u8 = 130;

/// The status that a shell reports for a process that SIGPIPE has ended.
const BROKEN_PIPE_STATUS: u8 = 141;

impl Failure {
    pub fn exit_status(&self) -> u8 {
        match self {
            Failure::Quit => 0,
            Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                BROKEN_PIPE_STATUS
            }
            Failure::Reported | Failure::Invalid(_) | Failure::Terminal(_) | Failure::Output(_) => {
                1
            }
            Failure::Connection(_) => 2,
            Failure::Interrupted => INTERRUPTED_STATUS,
        }
    }

    /// Returns the message that remains to be printed.
    pub fn message(&self) -> Option<String> {
        match self {
            Failure::Invalid(message) | Failure::Connection(message) => Some(message.clone()),
            Failure::Terminal(cause) => Some(format!("could not read from the terminal: {cause}")),
            // A reader such as `head` closes the pipe on purpose.
            Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => None,
            Failure::Output(error) => Some(format!("could not write the output: {error}")),
            Failure::Reported | Failure::Interrupted | Failure::Quit => None,
        }
    }
}

impl From<cortex_pg_client::Error> for Failure {
    fn from(error: cortex_pg_client::Error) -> Failure {
        Failure::Connection(format!("the connection to the server was lost: {error}"))
    }
}

impl From<bytes::TryGetError> for Failure {
    fn from(error: bytes::TryGetError) -> Failure {
        cortex_pg_client::Error::from(error).into()
    }
}

/// Returns the failure for a message about the user's input.
pub(crate) fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Failure::Invalid(message.into()))
}
