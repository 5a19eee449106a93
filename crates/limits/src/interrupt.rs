//! The reasons for which a statement is ended.

use std::fmt;

/// The reason for which a statement must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Interrupt {
    /// A cancel request arrived, or the result is no longer wanted.
    Canceled = 1,
    Timeout,
    /// One computation needs more than the statement's memory budget.
    QueryMemory,
    /// The process is near its memory limit, and this is its largest statement.
    ProcessMemory,
}

impl Interrupt {
    pub(crate) fn from_code(code: u8) -> Option<Interrupt> {
        use Interrupt::{Canceled, ProcessMemory, QueryMemory, Timeout};
        [Canceled, Timeout, QueryMemory, ProcessMemory].into_iter().find(|it| *it as u8 == code)
    }
}

impl fmt::Display for Interrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Interrupt::Canceled => "canceling statement due to user request",
            Interrupt::Timeout => "canceling statement due to statement timeout",
            Interrupt::QueryMemory | Interrupt::ProcessMemory => "out of memory",
        })
    }
}

impl std::error::Error for Interrupt {}
