//! Errors of values and of operations on them. `cortex_errors` gives each kind its SQLSTATE.

use cortex_limits::Interrupt;
use serde::{Deserialize, Serialize};

/// An invalid value or a failed operation on values, usually caused by the user's input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct ValueError {
    pub kind: ValueErrorKind,
    /// PostgreSQL's own wording, without "ERROR:".
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// The classes of value errors; each has one SQLSTATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueErrorKind {
    /// SQLSTATE 22P02, `invalid_text_representation`.
    InvalidText,
    /// SQLSTATE 22P03, `invalid_binary_representation`.
    InvalidBinary,
    /// SQLSTATE 22003, `numeric_value_out_of_range`.
    OutOfRange,
    /// SQLSTATE 22012, `division_by_zero`.
    DivisionByZero,
    /// SQLSTATE 22001, `string_data_right_truncation`.
    StringTooLong,
    /// SQLSTATE 22007, `invalid_datetime_format`.
    InvalidDatetime,
    /// SQLSTATE 22008, `datetime_field_overflow`.
    DatetimeOverflow,
    /// SQLSTATE 22015, `interval_field_overflow`.
    IntervalOverflow,
    /// SQLSTATE 22023, `invalid_parameter_value`.
    InvalidParameter,
    /// SQLSTATE 22021, `character_not_in_repertoire`.
    InvalidCharacter,
    /// SQLSTATE 22025, `invalid_escape_sequence`.
    InvalidEscape,
    /// SQLSTATE 2201B, `invalid_regular_expression`.
    InvalidRegex,
    /// SQLSTATE 22011, `substring_error`.
    SubstringLength,
    /// SQLSTATE 2202E, `array_subscript_error`.
    ArraySubscript,
    /// SQLSTATE 2201E: logarithm of zero or a negative number.
    InvalidArgument,
    /// SQLSTATE 2201F: root of a negative number, zero to a negative power.
    InvalidPower,
    /// SQLSTATE 2201G: bounds or count of width_bucket.
    InvalidBucket,
    /// SQLSTATE 54000: a result exceeds a size limit.
    LimitExceeded,
    /// SQLSTATE 22004, `null_value_not_allowed`.
    NullNotAllowed,
    /// SQLSTATE 21000: more than one row where a single value is expected.
    Cardinality,
    /// SQLSTATE 2201W: LIMIT below zero.
    InvalidRowCount,
    /// SQLSTATE 2201X: OFFSET below zero.
    InvalidRowOffset,
    /// SQLSTATE 42P01, `undefined_table`.
    UndefinedTable,
    /// SQLSTATE 42703, `undefined_column`.
    UndefinedColumn,
    /// SQLSTATE 42704, `undefined_object`.
    UndefinedObject,
    /// SQLSTATE 42883, `undefined_function`.
    UndefinedFunction,
    /// SQLSTATE 42725, `ambiguous_function`.
    AmbiguousFunction,
    /// SQLSTATE 3F000, `invalid_schema_name`.
    UndefinedSchema,
    /// SQLSTATE 42809, `wrong_object_type`.
    WrongObjectType,
    /// SQLSTATE 42602, `invalid_name`.
    InvalidName,
    /// SQLSTATE 55000, `object_not_in_prerequisite_state`.
    NotInPrerequisiteState,
    /// SQLSTATE 2200H, `sequence_generator_limit_exceeded`.
    SequenceExhausted,
    /// SQLSTATE 0A000, `feature_not_supported`.
    Unsupported,
    /// SQLSTATE 42804: a type error (such as 42P22 or 42804) that the binder missed and execution
    /// found.
    TypeMismatch,
    /// SQLSTATE 58000: a function needs a shard that is down.
    ShardUnavailable,
    /// SQLSTATE XX000, `internal_error`.
    Internal,
    /// SQLSTATE 22000, which pgvector uses for most of its errors.
    DataException,
    /// SQLSTATE 22026: a bit string of another length.
    StringLengthMismatch,
    /// SQLSTATE 22026: a bit string has the wrong length.
    CheckViolation,
    /// SQLSTATE 22P05: a character that the target encoding lacks.
    UntranslatableCharacter,
    /// SQLSTATE 22013: an offset of a window's frame below zero.
    InvalidFrameOffset,
    /// SQLSTATE 22014: argument of ntile.
    InvalidNtile,
    /// SQLSTATE 22016: argument of nth_value.
    InvalidNthValue,
    /// SQLSTATE 55P03: an advisory lock was not acquired within `lock_timeout`.
    LockNotAvailable,
    /// SQLSTATE 40P01: a deadlock between advisory locks.
    Deadlock,
    /// SQLSTATE 53200: the limit on advisory locks is reached.
    OutOfMemory,
    /// SQLSTATE 23514: a value violates a domain's CHECK constraint.
    DomainViolation,
    /// SQLSTATE 23502: a value violates a domain's NOT NULL constraint.
    DomainNull,
    /// SQLSTATE 22009. Since protocol version 11.
    InvalidZoneDisplacement,
    /// SQLSTATE 42601: a malformed template of `to_char` or escape of `unistr`. Since protocol
    /// version 11.
    InvalidTemplate,
    /// SQLSTATE 55P04. Only gateways read enum labels, so it is never sent between processes.
    UnsafeEnumValue,
    /// SQLSTATE 25006. Only gateways call sequence functions, so it is never sent between
    /// processes.
    ReadOnlyTransaction,
    /// SQLSTATE 2200C. Since protocol version 11.
    InvalidEscapeUse,
    /// SQLSTATE 57014. Since protocol version 13.
    QueryCanceled,
    /// SQLSTATE 53100: no disk space for a temporary file. Since protocol version 13.
    DiskFull,
    /// SQLSTATE 42501. Since protocol version 13.
    InsufficientPrivilege,
    /// SQLSTATE 3D000. Only gateways look up databases, so it is never sent between processes.
    UndefinedDatabase,
    /// SQLSTATE 42601: a malformed `tsvector`, `tsquery` or `jsonpath`. Since protocol version 13.
    Syntax,
    /// SQLSTATE 22031. Since protocol version 13.
    JsonDatetime,
    /// SQLSTATE 22033. Since protocol version 13.
    JsonSubscript,
    /// SQLSTATE 22036. Since protocol version 13.
    JsonNonNumeric,
    /// SQLSTATE 22038. Since protocol version 13.
    JsonSingleton,
    /// SQLSTATE 22039. Since protocol version 13.
    JsonArrayNotFound,
    /// SQLSTATE 2203A. Since protocol version 13.
    JsonMemberNotFound,
    /// SQLSTATE 2203B. Since protocol version 13.
    JsonNumberNotFound,
    /// SQLSTATE 2203C. Since protocol version 13.
    JsonObjectNotFound,
    /// SQLSTATE 2200F. Since protocol version 13.
    ZeroLengthString,
    /// SQLSTATE XX001. Since protocol version 14.
    DataCorrupted,
    /// SQLSTATE 0A000: an update by key would change the shard key. Since protocol version 14.
    ShardKeyChange,
    /// The SQLSTATE of RAISE in a function that a shard runs. Since protocol version 14.
    #[doc(hidden)]
    Raised([u8; 5]),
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
        use std::io::ErrorKind::{InvalidData, QuotaExceeded, StorageFull};
        if error.kind() == InvalidData {
            let kind =
                ValueErrorKind::DataCorrupted.or_before(14, ValueErrorKind::ShardUnavailable);
            return ValueError::new(kind, format!("could not read a temporary file: {error}"))
                .with_hint("Check the disk, and retry the statement.");
        }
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

    /// Adds a DETAIL line.
    pub fn with_detail(mut self, detail: impl Into<String>) -> ValueError {
        self.detail = Some(detail.into());
        self
    }

    /// Adds a HINT line.
    pub fn with_hint(mut self, hint: impl Into<String>) -> ValueError {
        self.hint = Some(hint.into());
        self
    }
}
