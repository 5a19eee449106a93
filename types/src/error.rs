//! Errors of values and of operations on them. `cortex_errors` gives each kind its SQLSTATE.

use cortex_limits::Interrupt;
use serde::{Deserialize, Serialize};

/// A value that cannot be, or an operation that has no result: the user's input is wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct ValueError {
    pub kind: ValueErrorKind,
    /// Postgres's own wording, without "ERROR:".
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// The classes of value errors; each has one SQLSTATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueErrorKind {
    /// 22P02
    InvalidText,
    /// 22P03
    InvalidBinary,
    /// 22003
    OutOfRange,
    /// 22012
    DivisionByZero,
    /// 22001
    StringTooLong,
    /// 22007
    InvalidDatetime,
    /// 22008
    DatetimeOverflow,
    /// 22015
    IntervalOverflow,
    /// 22023
    InvalidParameter,
    /// 22021
    InvalidCharacter,
    /// 22025
    InvalidEscape,
    /// 2201B
    InvalidRegex,
    /// 22011
    SubstringLength,
    /// 2202E
    ArraySubscript,
    /// 2201E: logarithm of zero or a negative number.
    InvalidArgument,
    /// 2201F: root of a negative number, zero to a negative power.
    InvalidPower,
    /// 2201G: bounds or count of width_bucket.
    InvalidBucket,
    /// 54000: a result longer than can be.
    LimitExceeded,
    /// 22004
    NullNotAllowed,
    /// 21000: more than one row where one value is wanted.
    Cardinality,
    /// 2201W: LIMIT below zero.
    InvalidRowCount,
    /// 2201X: OFFSET below zero.
    InvalidRowOffset,
    /// 42P01
    UndefinedTable,
    /// 42703
    UndefinedColumn,
    /// 42704
    UndefinedObject,
    /// 42883
    UndefinedFunction,
    /// 42725
    AmbiguousFunction,
    /// 3F000
    UndefinedSchema,
    /// 42809
    WrongObjectType,
    /// 42602
    InvalidName,
    /// 55000
    NotInPrerequisiteState,
    /// 2200H
    SequenceExhausted,
    /// 0A000
    Unsupported,
    /// 42P22, 42804 and others that the binder missed and only execution saw.
    TypeMismatch,
    /// 58000: a function needs a shard that is down.
    ShardUnavailable,
    /// XX000
    Internal,
    /// 22000: pgvector's class for most of what it refuses.
    DataException,
    /// 22026: a bit string of another length.
    StringLengthMismatch,
    /// 23514: a function of a CHECK says itself what is wrong.
    CheckViolation,
    /// 22P05: a character that the other encoding does not have.
    UntranslatableCharacter,
    /// 22013: an offset of a window's frame below zero.
    InvalidFrameOffset,
    /// 22014: argument of ntile.
    InvalidNtile,
    /// 22016: argument of nth_value.
    InvalidNthValue,
    /// 55P03: an advisory lock, within `lock_timeout`.
    LockNotAvailable,
    /// 40P01: an advisory lock.
    Deadlock,
    /// 53200: no more advisory locks.
    OutOfMemory,
    /// 23514: of a domain.
    DomainViolation,
    /// 23502: of a domain.
    DomainNull,
    /// 22009. Since protocol version 11.
    InvalidZoneDisplacement,
    /// 42601: a malformed template of `to_char` or escape of `unistr`. Since protocol version 11.
    InvalidTemplate,
    /// 55P04. Only gateways read enum labels, so it never travels.
    UnsafeEnumValue,
    /// 25006. Only gateways call sequence functions, so it never travels.
    ReadOnlyTransaction,
    /// 2200C. Since protocol version 11.
    InvalidEscapeUse,
    /// 57014. Since protocol version 13.
    QueryCanceled,
    /// 53100: a temporary file. Since protocol version 13.
    DiskFull,
}

impl ValueErrorKind {
    /// Returns this kind, or `older` while a process below protocol `version` could not read it.
    pub fn or_before(self, version: u32, older: ValueErrorKind) -> ValueErrorKind {
        if crate::version::is_spoken_by_all(version) { self } else { older }
    }
}

impl From<Interrupt> for ValueError {
    fn from(reason: Interrupt) -> ValueError {
        let (detail, hint) = match reason {
            Interrupt::Canceled | Interrupt::Timeout => {
                let kind = ValueErrorKind::QueryCanceled.or_before(13, ValueErrorKind::Internal);
                return ValueError::new(kind, reason.to_string());
            }
            Interrupt::QueryMemory => (
                "Planning the statement or computing one batch of its values exceeds its budget.",
                "Raise cortex.query_memory, lower cortex.batch_rows, or compute smaller values.",
            ),
            Interrupt::ProcessMemory => (
                "The server process is near its memory limit, and this is one of its largest \
                 statements.",
                "Retry later, lower cortex.query_memory, or start the server with a larger --memory.",
            ),
        };
        let error = ValueError::new(ValueErrorKind::OutOfMemory, reason.to_string());
        ValueError { detail: Some(detail.to_owned()), ..error }.with_hint(hint)
    }
}

impl ValueError {
    /// Returns the error for a temporary file that cannot be written or read.
    pub fn temporary_file(error: &std::io::Error) -> ValueError {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        let kind = match error.kind() {
            StorageFull | QuotaExceeded => {
                ValueErrorKind::DiskFull.or_before(13, ValueErrorKind::LimitExceeded)
            }
            _ => ValueErrorKind::ShardUnavailable,
        };
        ValueError::new(kind, format!("could not use a temporary file: {error}"))
            .with_hint("Free disk space, or start the server with --temp-dir on another volume.")
    }

    /// An error without detail or hint.
    pub fn new(kind: ValueErrorKind, message: impl Into<String>) -> ValueError {
        ValueError { kind, message: message.into(), detail: None, hint: None }
    }

    /// `invalid input syntax for type integer: "x"`
    pub fn invalid_text(type_name: &str, input: &str) -> ValueError {
        ValueError::new(
            ValueErrorKind::InvalidText,
            format!("invalid input syntax for type {type_name}: \"{input}\""),
        )
    }

    /// `integer out of range`
    pub fn out_of_range(type_name: &str) -> ValueError {
        ValueError::new(ValueErrorKind::OutOfRange, format!("{type_name} out of range"))
    }

    /// `division by zero`
    pub fn division_by_zero() -> ValueError {
        ValueError::new(ValueErrorKind::DivisionByZero, "division by zero")
    }

    /// The same error with a DETAIL line.
    pub fn with_detail(mut self, detail: impl Into<String>) -> ValueError {
        self.detail = Some(detail.into());
        self
    }

    /// The same error with a HINT line.
    pub fn with_hint(mut self, hint: impl Into<String>) -> ValueError {
        self.hint = Some(hint.into());
        self
    }
}
