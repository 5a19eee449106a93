//! Converts the errors of all layers into a SQLSTATE, message, position and hint for the client.
//!
//! Defines `SqlState` and `PgError`, with exhaustive matches on the errors of the lower layers.
//! `cortex_session_api::encode` serializes errors, and `cortex_wire` decides when a connection
//! ends.

use std::{
    collections::BTreeSet,
    ops::{Deref, DerefMut},
    panic::Location,
    sync::{Mutex, PoisonError},
};

use cortex_shard_api::{
    ShardError, ShardId, ValueError, ValueErrorKind, cluster::ClusterError, published::Refusal,
};

use crate::plan::{PlanError, PlanErrorKind};

/// A SQLSTATE: five characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SqlState(pub &'static str);

macro_rules! states {
    ($($name:ident = $code:literal;)*) => {
        impl SqlState {
            $(#[doc = $code] pub const $name: SqlState = SqlState($code);)*
        }
    };
}

states! {
    SUCCESSFUL_COMPLETION = "00000";
    WARNING = "01000";
    PROTOCOL_VIOLATION = "08P01";
    CONNECTION_FAILURE = "08006";
    FEATURE_NOT_SUPPORTED = "0A000";
    STACKED_DIAGNOSTICS_WITHOUT_HANDLER = "0Z002";
    CASE_NOT_FOUND = "20000";
    CARDINALITY_VIOLATION = "21000";
    INVALID_ROW_COUNT_IN_LIMIT = "2201W";
    INVALID_ROW_COUNT_IN_OFFSET = "2201X";
    DATA_EXCEPTION = "22000";
    EXCLUSION_VIOLATION = "23P01";
    STRING_DATA_RIGHT_TRUNCATION = "22001";
    NUMERIC_VALUE_OUT_OF_RANGE = "22003";
    NULL_VALUE_NOT_ALLOWED = "22004";
    INVALID_DATETIME_FORMAT = "22007";
    DATETIME_FIELD_OVERFLOW = "22008";
    SUBSTRING_ERROR = "22011";
    DIVISION_BY_ZERO = "22012";
    INVALID_PRECEDING_OR_FOLLOWING_SIZE = "22013";
    INVALID_ARGUMENT_FOR_NTILE = "22014";
    INVALID_ARGUMENT_FOR_NTH_VALUE = "22016";
    INVALID_TIME_ZONE_DISPLACEMENT_VALUE = "22009";
    INTERVAL_FIELD_OVERFLOW = "22015";
    INVALID_ARGUMENT_FOR_LOG = "2201E";
    INVALID_ARGUMENT_FOR_POWER = "2201F";
    INVALID_ARGUMENT_FOR_WIDTH_BUCKET = "2201G";
    INVALID_REGULAR_EXPRESSION = "2201B";
    CHARACTER_NOT_IN_REPERTOIRE = "22021";
    UNTRANSLATABLE_CHARACTER = "22P05";
    INVALID_PARAMETER_VALUE = "22023";
    INVALID_ESCAPE_SEQUENCE = "22025";
    INVALID_USE_OF_ESCAPE_CHARACTER = "2200C";
    STRING_DATA_LENGTH_MISMATCH = "22026";
    ARRAY_SUBSCRIPT_ERROR = "2202E";
    INVALID_TABLESAMPLE_REPEAT = "2202G";
    INVALID_TABLESAMPLE_ARGUMENT = "2202H";
    INVALID_TEXT_REPRESENTATION = "22P02";
    INVALID_BINARY_REPRESENTATION = "22P03";
    BAD_COPY_FILE_FORMAT = "22P04";
    NOT_NULL_VIOLATION = "23502";
    FOREIGN_KEY_VIOLATION = "23503";
    UNIQUE_VIOLATION = "23505";
    CHECK_VIOLATION = "23514";
    INVALID_CURSOR_STATE = "24000";
    ACTIVE_SQL_TRANSACTION = "25001";
    READ_ONLY_SQL_TRANSACTION = "25006";
    NO_ACTIVE_SQL_TRANSACTION = "25P01";
    IN_FAILED_SQL_TRANSACTION = "25P02";
    IDLE_IN_TRANSACTION_SESSION_TIMEOUT = "25P03";
    INVALID_SQL_STATEMENT_NAME = "26000";
    TRIGGERED_DATA_CHANGE_VIOLATION = "27000";
    INVALID_AUTHORIZATION = "28000";
    INVALID_PASSWORD = "28P01";
    INVALID_GRANT_OPERATION = "0LP01";
    DEPENDENT_OBJECTS_STILL_EXIST = "2BP01";
    INVALID_TRANSACTION_TERMINATION = "2D000";
    FUNCTION_EXECUTED_NO_RETURN_STATEMENT = "2F005";
    INVALID_CURSOR_NAME = "34000";
    INVALID_SAVEPOINT = "3B001";
    TRIGGER_PROTOCOL_VIOLATED = "39P01";
    INVALID_CATALOG_NAME = "3D000";
    INVALID_SCHEMA_NAME = "3F000";
    SEQUENCE_LIMIT_EXCEEDED = "2200H";
    SERIALIZATION_FAILURE = "40001";
    STATEMENT_COMPLETION_UNKNOWN = "40003";
    DEADLOCK_DETECTED = "40P01";
    INSUFFICIENT_PRIVILEGE = "42501";
    SYNTAX_ERROR = "42601";
    INVALID_NAME = "42602";
    INVALID_COLUMN_DEFINITION = "42611";
    DUPLICATE_COLUMN = "42701";
    DUPLICATE_FUNCTION = "42723";
    AMBIGUOUS_COLUMN = "42702";
    UNDEFINED_COLUMN = "42703";
    UNDEFINED_OBJECT = "42704";
    DUPLICATE_OBJECT = "42710";
    DUPLICATE_ALIAS = "42712";
    AMBIGUOUS_FUNCTION = "42725";
    GROUPING_ERROR = "42803";
    DATATYPE_MISMATCH = "42804";
    WRONG_OBJECT_TYPE = "42809";
    INVALID_FOREIGN_KEY = "42830";
    CANNOT_COERCE = "42846";
    UNDEFINED_FUNCTION = "42883";
    GENERATED_ALWAYS = "428C9";
    UNDEFINED_TABLE = "42P01";
    WITH_CHECK_OPTION_VIOLATION = "44000";
    UNDEFINED_PARAMETER = "42P02";
    DUPLICATE_CURSOR = "42P03";
    DUPLICATE_PREPARED_STATEMENT = "42P05";
    DUPLICATE_SCHEMA = "42P06";
    RESERVED_NAME = "42939";
    DUPLICATE_TABLE = "42P07";
    AMBIGUOUS_PARAMETER = "42P08";
    AMBIGUOUS_ALIAS = "42P09";
    INVALID_COLUMN_REFERENCE = "42P10";
    DUPLICATE_DATABASE = "42P04";
    INVALID_CURSOR_DEFINITION = "42P11";
    INVALID_FUNCTION_DEFINITION = "42P13";
    INVALID_SCHEMA_DEFINITION = "42P15";
    INVALID_TABLE_DEFINITION = "42P16";
    INVALID_OBJECT_DEFINITION = "42P17";
    INDETERMINATE_DATATYPE = "42P18";
    COLLATION_MISMATCH = "42P21";
    INDETERMINATE_COLLATION = "42P22";
    INVALID_RECURSION = "42P19";
    WINDOWING_ERROR = "42P20";
    INSUFFICIENT_RESOURCES = "53000";
    DISK_FULL = "53100";
    OUT_OF_MEMORY = "53200";
    TOO_MANY_CONNECTIONS = "53300";
    CONFIGURATION_LIMIT_EXCEEDED = "53400";
    PROGRAM_LIMIT_EXCEEDED = "54000";
    STATEMENT_TOO_COMPLEX = "54001";
    TOO_MANY_COLUMNS = "54011";
    TOO_MANY_ARGUMENTS = "54023";
    OBJECT_NOT_IN_PREREQUISITE_STATE = "55000";
    OBJECT_IN_USE = "55006";
    CANT_CHANGE_RUNTIME_PARAM = "55P02";
    LOCK_NOT_AVAILABLE = "55P03";
    UNSAFE_NEW_ENUM_VALUE_USAGE = "55P04";
    QUERY_CANCELED = "57014";
    ADMIN_SHUTDOWN = "57P01";
    CANNOT_CONNECT_NOW = "57P03";
    IDLE_SESSION_TIMEOUT = "57P05";
    SYSTEM_ERROR = "58000";
    IO_ERROR = "58030";
    PARTIAL_COMMIT = "CX001";
    RAISE_EXCEPTION = "P0001";
    NO_DATA_FOUND = "P0002";
    TOO_MANY_ROWS = "P0003";
    ASSERT_FAILURE = "P0004";
    INTERNAL_ERROR = "XX000";
    DATA_CORRUPTED = "XX001";
}

/// Hint for an unreachable meta shard.
const META_DOWN_HINT: &str = "Restart the nodes or meta processes that are down. \
    If they are permanently lost, run \"cortexdb recover\" on a survivor. \
    Without Raft, run SELECT cortex.promote(0) instead.";

/// Hint for a shard that has lost the majority of its voters.
pub const LOST_QUORUM_HINT: &str = "Restart one of these nodes. If they are permanently lost, \
    run cortex.promote(shard, force => true), which discards commits that only they had, and \
    remove them with cortex.remove_replica. \
    For shard 0, run \"cortexdb recover\" on a survivor. If no replica is left, restore a backup.";

/// Hint for a shard that is down.
pub const SHARD_DOWN_HINT: &str = "Restart the shard and retry. Statements that do not need this \
    shard still work. SET cortex.partial_reads = 'allow' lets a SELECT over several shards \
    answer without it.";

/// The effect of an error on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Ends the statement.
    Error,
    /// Ends the connection.
    Fatal,
    /// Ends the process. Included for completeness with PostgreSQL.
    Panic,
}

impl Severity {
    /// Returns the name used in ErrorResponse.
    pub const fn name(self) -> &'static str {
        match self {
            Severity::Error => "ERROR",
            Severity::Fatal => "FATAL",
            Severity::Panic => "PANIC",
        }
    }
}

/// The fields of an error as the client sees it.
#[derive(Clone, Debug)]
pub struct ErrorFields {
    pub severity: Severity,
    pub code: SqlState,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// Character position in the statement, from 1.
    pub position: Option<usize>,
    pub schema: Option<String>,
    pub table: Option<String>,
    pub column: Option<String>,
    pub constraint: Option<String>,
    pub data_type: Option<String>,
    /// CONTEXT, such as `COPY t, line 3, column b: "x"`.
    pub context: Option<String>,
    /// True if the statement was bound to an outdated schema and had no effect, so it may be bound
    /// again.
    pub is_stale: bool,
    /// True if the statement has changed a shard key, and must be bound again to move the row.
    pub moves_rows: bool,
    /// The rekey of another transaction that a read has met.
    pub rekey: Option<cortex_shard_api::rekeys::Ticket>,
    /// The unreachable shard that caused the error, if any.
    pub down: Option<ShardId>,
    /// The shard that temporarily has no leader. Nothing was written there.
    pub leaderless: Option<ShardId>,
    /// The source location that raised the error.
    pub raised: &'static Location<'static>,
    /// The PostgreSQL routine that raises this error, if clients identify the error by it.
    pub routine: Option<&'static str>,
}

/// An error as the client sees it. It is boxed to keep `Result`s small, and dereferences to its
/// fields.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", .0.message)]
pub struct PgError(Box<ErrorFields>);

impl Deref for PgError {
    type Target = ErrorFields;

    fn deref(&self) -> &ErrorFields {
        &self.0
    }
}

impl DerefMut for PgError {
    fn deref_mut(&mut self) -> &mut ErrorFields {
        &mut self.0
    }
}

impl PgError {
    /// An ERROR without further fields.
    #[track_caller]
    pub fn new(code: SqlState, message: impl Into<String>) -> PgError {
        PgError(Box::new(ErrorFields {
            severity: Severity::Error,
            code,
            message: message.into(),
            detail: None,
            hint: None,
            position: None,
            schema: None,
            table: None,
            column: None,
            constraint: None,
            data_type: None,
            context: None,
            is_stale: false,
            moves_rows: false,
            rekey: None,
            down: None,
            leaderless: None,
            raised: Location::caller(),
            routine: None,
        }))
    }

    /// Marks the error as that of a statement which had no effect because the schema changed after
    /// binding.
    pub fn stale(mut self) -> PgError {
        self.is_stale = true;
        self
    }

    /// Returns error 40001 for a transaction whose schema or shard map has changed.
    #[track_caller]
    pub fn schema_changed(detail: impl Into<String>) -> PgError {
        PgError::new(
            SqlState::SERIALIZATION_FAILURE,
            "could not serialize access due to a change of the schema or of the shard map",
        )
        .with_detail(detail)
        .with_hint("Retry the transaction.")
    }

    /// An error after which the connection ends.
    #[track_caller]
    pub fn fatal(code: SqlState, message: impl Into<String>) -> PgError {
        let mut error = PgError::new(code, message);
        error.severity = Severity::Fatal;
        error
    }

    /// Returns error 0A000 with a hint that names an alternative.
    #[track_caller]
    pub fn unsupported(message: impl Into<String>, hint: impl Into<String>) -> PgError {
        PgError::new(SqlState::FEATURE_NOT_SUPPORTED, message).with_hint(hint)
    }

    /// Returns error XX000, which indicates a bug in CortexDB.
    #[track_caller]
    pub fn internal(message: impl Into<String>) -> PgError {
        PgError::new(SqlState::INTERNAL_ERROR, message)
    }

    /// Returns a fatal error 08P01, because later messages on the connection cannot be trusted.
    #[track_caller]
    pub fn protocol(message: impl Into<String>) -> PgError {
        PgError::fatal(SqlState::PROTOCOL_VIOLATION, message)
    }

    /// Whether the connection must end.
    pub fn is_fatal(&self) -> bool {
        match self.severity {
            Severity::Error => false,
            Severity::Fatal | Severity::Panic => true,
        }
    }

    /// Sets the character position (from 1), unless the error already has one.
    pub fn at(mut self, position: Option<usize>) -> PgError {
        self.position = self.position.or(position);
        self
    }

    /// Converts a position in one statement to the position in the whole query text.
    pub fn shifted(mut self, offset: usize) -> PgError {
        self.position = self.position.map(|position| position + offset);
        self
    }

    pub fn with_detail(mut self, detail: impl Into<String>) -> PgError {
        self.detail = Some(detail.into());
        self
    }

    pub fn with_hint(mut self, hint: impl Into<String>) -> PgError {
        self.hint = Some(hint.into());
        self
    }

    /// Names the routine that raises it in PostgreSQL.
    pub fn with_routine(mut self, routine: &'static str) -> PgError {
        self.routine = Some(routine);
        self
    }

    pub fn with_context(mut self, context: impl Into<String>) -> PgError {
        self.context = Some(context.into());
        self
    }

    /// Names the table (and constraint or column) that the error is about.
    fn about(mut self, schema: String, table: String) -> PgError {
        self.schema = Some(schema);
        self.table = Some(table);
        self
    }

    fn constraint(mut self, constraint: String) -> PgError {
        self.constraint = Some(constraint);
        self
    }
}

/// The SQLSTATE of a class of value errors.
pub const fn value_state(kind: ValueErrorKind) -> SqlState {
    match kind {
        ValueErrorKind::InvalidText => SqlState::INVALID_TEXT_REPRESENTATION,
        ValueErrorKind::InvalidBinary => SqlState::INVALID_BINARY_REPRESENTATION,
        ValueErrorKind::OutOfRange => SqlState::NUMERIC_VALUE_OUT_OF_RANGE,
        ValueErrorKind::DivisionByZero => SqlState::DIVISION_BY_ZERO,
        ValueErrorKind::StringTooLong => SqlState::STRING_DATA_RIGHT_TRUNCATION,
        ValueErrorKind::InvalidDatetime => SqlState::INVALID_DATETIME_FORMAT,
        ValueErrorKind::DatetimeOverflow => SqlState::DATETIME_FIELD_OVERFLOW,
        ValueErrorKind::InvalidZoneDisplacement => SqlState::INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
        ValueErrorKind::InvalidTemplate => SqlState::SYNTAX_ERROR,
        ValueErrorKind::IntervalOverflow => SqlState::INTERVAL_FIELD_OVERFLOW,
        ValueErrorKind::InvalidParameter => SqlState::INVALID_PARAMETER_VALUE,
        ValueErrorKind::InvalidCharacter => SqlState::CHARACTER_NOT_IN_REPERTOIRE,
        ValueErrorKind::InvalidEscape => SqlState::INVALID_ESCAPE_SEQUENCE,
        ValueErrorKind::InvalidEscapeUse => SqlState::INVALID_USE_OF_ESCAPE_CHARACTER,
        ValueErrorKind::InvalidRegex => SqlState::INVALID_REGULAR_EXPRESSION,
        ValueErrorKind::SubstringLength => SqlState::SUBSTRING_ERROR,
        ValueErrorKind::ArraySubscript => SqlState::ARRAY_SUBSCRIPT_ERROR,
        ValueErrorKind::InvalidArgument => SqlState::INVALID_ARGUMENT_FOR_LOG,
        ValueErrorKind::InvalidPower => SqlState::INVALID_ARGUMENT_FOR_POWER,
        ValueErrorKind::InvalidBucket => SqlState::INVALID_ARGUMENT_FOR_WIDTH_BUCKET,
        ValueErrorKind::LimitExceeded => SqlState::PROGRAM_LIMIT_EXCEEDED,
        ValueErrorKind::NullNotAllowed => SqlState::NULL_VALUE_NOT_ALLOWED,
        ValueErrorKind::Cardinality => SqlState::CARDINALITY_VIOLATION,
        ValueErrorKind::InvalidRowCount => SqlState::INVALID_ROW_COUNT_IN_LIMIT,
        ValueErrorKind::InvalidRowOffset => SqlState::INVALID_ROW_COUNT_IN_OFFSET,
        ValueErrorKind::UndefinedTable => SqlState::UNDEFINED_TABLE,
        ValueErrorKind::UndefinedColumn => SqlState::UNDEFINED_COLUMN,
        ValueErrorKind::UndefinedObject => SqlState::UNDEFINED_OBJECT,
        ValueErrorKind::UndefinedFunction => SqlState::UNDEFINED_FUNCTION,
        ValueErrorKind::AmbiguousFunction => SqlState::AMBIGUOUS_FUNCTION,
        ValueErrorKind::UndefinedSchema => SqlState::INVALID_SCHEMA_NAME,
        ValueErrorKind::WrongObjectType => SqlState::WRONG_OBJECT_TYPE,
        ValueErrorKind::InvalidName => SqlState::INVALID_NAME,
        ValueErrorKind::NotInPrerequisiteState => SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        ValueErrorKind::SequenceExhausted => SqlState::SEQUENCE_LIMIT_EXCEEDED,
        ValueErrorKind::Unsupported | ValueErrorKind::ShardKeyChange => {
            SqlState::FEATURE_NOT_SUPPORTED
        }
        ValueErrorKind::TypeMismatch => SqlState::DATATYPE_MISMATCH,
        ValueErrorKind::ShardUnavailable => SqlState::SYSTEM_ERROR,
        ValueErrorKind::Internal => SqlState::INTERNAL_ERROR,
        ValueErrorKind::DataException => SqlState::DATA_EXCEPTION,
        ValueErrorKind::StringLengthMismatch => SqlState::STRING_DATA_LENGTH_MISMATCH,
        ValueErrorKind::CheckViolation | ValueErrorKind::DomainViolation => {
            SqlState::CHECK_VIOLATION
        }
        ValueErrorKind::DomainNull => SqlState::NOT_NULL_VIOLATION,
        ValueErrorKind::UnsafeEnumValue => SqlState::UNSAFE_NEW_ENUM_VALUE_USAGE,
        ValueErrorKind::UntranslatableCharacter => SqlState::UNTRANSLATABLE_CHARACTER,
        ValueErrorKind::InvalidFrameOffset => SqlState::INVALID_PRECEDING_OR_FOLLOWING_SIZE,
        ValueErrorKind::InvalidNtile => SqlState::INVALID_ARGUMENT_FOR_NTILE,
        ValueErrorKind::InvalidNthValue => SqlState::INVALID_ARGUMENT_FOR_NTH_VALUE,
        ValueErrorKind::LockNotAvailable => SqlState::LOCK_NOT_AVAILABLE,
        ValueErrorKind::UndefinedDatabase => SqlState::INVALID_CATALOG_NAME,
        ValueErrorKind::InsufficientPrivilege => SqlState::INSUFFICIENT_PRIVILEGE,
        ValueErrorKind::ReadOnlyTransaction => SqlState::READ_ONLY_SQL_TRANSACTION,
        ValueErrorKind::Deadlock => SqlState::DEADLOCK_DETECTED,
        ValueErrorKind::OutOfMemory => SqlState::OUT_OF_MEMORY,
        ValueErrorKind::QueryCanceled => SqlState::QUERY_CANCELED,
        ValueErrorKind::DataCorrupted => SqlState::DATA_CORRUPTED,
        ValueErrorKind::DiskFull => SqlState::DISK_FULL,
        ValueErrorKind::ZeroLengthString => SqlState("2200F"),
        ValueErrorKind::Syntax => SqlState("42601"),
        ValueErrorKind::JsonDatetime => SqlState("22031"),
        ValueErrorKind::JsonSubscript => SqlState("22033"),
        ValueErrorKind::JsonNonNumeric => SqlState("22036"),
        ValueErrorKind::JsonSingleton => SqlState("22038"),
        ValueErrorKind::JsonArrayNotFound => SqlState("22039"),
        ValueErrorKind::JsonMemberNotFound => SqlState("2203A"),
        ValueErrorKind::JsonNumberNotFound => SqlState("2203B"),
        ValueErrorKind::JsonObjectNotFound => SqlState("2203C"),
        ValueErrorKind::Raised(_) => SqlState::RAISE_EXCEPTION,
    }
}

impl SqlState {
    /// Returns the SQLSTATE of a code that a routine has chosen, or 54000 after too many codes.
    #[doc(hidden)]
    pub fn raised(code: &str) -> SqlState {
        /// A process keeps each code for good.
        const CODES_MAX: usize = 100_000;
        static CODES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
        let mut codes = CODES.lock().unwrap_or_else(PoisonError::into_inner);
        match codes.get(code) {
            Some(known) => SqlState(known),
            None if codes.len() >= CODES_MAX => SqlState::PROGRAM_LIMIT_EXCEEDED,
            None => {
                let code = String::leak(code.to_owned());
                codes.insert(code);
                SqlState(code)
            }
        }
    }

    /// Like `value_state`, but keeps the code of `ValueErrorKind::Raised`.
    #[doc(hidden)]
    pub fn of_value(kind: ValueErrorKind) -> SqlState {
        match kind {
            ValueErrorKind::Raised(code) => SqlState::raised(&String::from_utf8_lossy(&code)),
            kind => value_state(kind),
        }
    }
}

/// The SQLSTATE of a class of plan errors.
pub const fn plan_state(kind: PlanErrorKind) -> SqlState {
    match kind {
        PlanErrorKind::Syntax => SqlState::SYNTAX_ERROR,
        PlanErrorKind::State(code) => SqlState(code),
        PlanErrorKind::UndefinedTable => SqlState::UNDEFINED_TABLE,
        PlanErrorKind::UndefinedColumn => SqlState::UNDEFINED_COLUMN,
        PlanErrorKind::UndefinedFunction => SqlState::UNDEFINED_FUNCTION,
        PlanErrorKind::UndefinedObject => SqlState::UNDEFINED_OBJECT,
        PlanErrorKind::UndefinedParameter => SqlState::UNDEFINED_PARAMETER,
        PlanErrorKind::UndefinedSchema => SqlState::INVALID_SCHEMA_NAME,
        PlanErrorKind::AmbiguousColumn => SqlState::AMBIGUOUS_COLUMN,
        PlanErrorKind::AmbiguousFunction => SqlState::AMBIGUOUS_FUNCTION,
        PlanErrorKind::DuplicateTable => SqlState::DUPLICATE_TABLE,
        PlanErrorKind::DuplicateColumn => SqlState::DUPLICATE_COLUMN,
        PlanErrorKind::DuplicateSchema => SqlState::DUPLICATE_SCHEMA,
        PlanErrorKind::DuplicateObject => SqlState::DUPLICATE_OBJECT,
        PlanErrorKind::AmbiguousAlias => SqlState::AMBIGUOUS_ALIAS,
        PlanErrorKind::DuplicateAlias => SqlState::DUPLICATE_ALIAS,
        PlanErrorKind::Grouping => SqlState::GROUPING_ERROR,
        PlanErrorKind::Windowing => SqlState::WINDOWING_ERROR,
        PlanErrorKind::InvalidCursorDefinition => SqlState::INVALID_CURSOR_DEFINITION,
        PlanErrorKind::InvalidRecursion => SqlState::INVALID_RECURSION,
        PlanErrorKind::InvalidSampleArgument => SqlState::INVALID_TABLESAMPLE_ARGUMENT,
        PlanErrorKind::InvalidSampleRepeat => SqlState::INVALID_TABLESAMPLE_REPEAT,
        PlanErrorKind::DatatypeMismatch => SqlState::DATATYPE_MISMATCH,
        PlanErrorKind::CannotCoerce => SqlState::CANNOT_COERCE,
        PlanErrorKind::IndeterminateDatatype => SqlState::INDETERMINATE_DATATYPE,
        PlanErrorKind::CollationMismatch => SqlState::COLLATION_MISMATCH,
        PlanErrorKind::IndeterminateCollation => SqlState::INDETERMINATE_COLLATION,
        PlanErrorKind::InvalidColumnReference => SqlState::INVALID_COLUMN_REFERENCE,
        PlanErrorKind::WrongState => SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
        PlanErrorKind::WrongObjectType => SqlState::WRONG_OBJECT_TYPE,
        PlanErrorKind::InvalidSchemaDefinition => SqlState::INVALID_SCHEMA_DEFINITION,
        PlanErrorKind::InvalidTableDefinition => SqlState::INVALID_TABLE_DEFINITION,
        PlanErrorKind::InvalidForeignKey => SqlState::INVALID_FOREIGN_KEY,
        PlanErrorKind::InvalidObjectDefinition => SqlState::INVALID_OBJECT_DEFINITION,
        PlanErrorKind::InvalidColumnDefinition => SqlState::INVALID_COLUMN_DEFINITION,
        PlanErrorKind::GeneratedAlways => SqlState::GENERATED_ALWAYS,
        PlanErrorKind::InvalidParameterValue => SqlState::INVALID_PARAMETER_VALUE,
        PlanErrorKind::ReservedName => SqlState::RESERVED_NAME,
        PlanErrorKind::InvalidGrant => SqlState::INVALID_GRANT_OPERATION,
        PlanErrorKind::UndefinedDatabase => SqlState::INVALID_CATALOG_NAME,
        PlanErrorKind::ObjectInUse => SqlState::OBJECT_IN_USE,
        PlanErrorKind::InsufficientPrivilege => SqlState::INSUFFICIENT_PRIVILEGE,
        PlanErrorKind::DependentObjects => SqlState::DEPENDENT_OBJECTS_STILL_EXIST,
        PlanErrorKind::Unsupported => SqlState::FEATURE_NOT_SUPPORTED,
        PlanErrorKind::TooComplex => SqlState::STATEMENT_TOO_COMPLEX,
        PlanErrorKind::TooManyColumns => SqlState::TOO_MANY_COLUMNS,
        PlanErrorKind::Value(kind) => value_state(kind),
        PlanErrorKind::Internal => SqlState::INTERNAL_ERROR,
    }
}

impl From<ValueError> for PgError {
    #[track_caller]
    fn from(error: ValueError) -> PgError {
        let mut out = PgError::new(SqlState::of_value(error.kind), error.message);
        out.moves_rows = error.kind == ValueErrorKind::ShardKeyChange;
        out.detail = error.detail;
        out.hint = error.hint;
        out
    }
}

impl From<cortex_limits::Interrupt> for PgError {
    fn from(reason: cortex_limits::Interrupt) -> PgError {
        use cortex_limits::Interrupt::{Canceled, Timeout};
        match reason {
            // The kind of a `ValueError` depends on the cluster's protocol version.
            Canceled | Timeout => PgError::new(SqlState::QUERY_CANCELED, reason.to_string()),
            _ => ValueError::from(reason).into(),
        }
    }
}

impl From<PlanError> for PgError {
    #[track_caller]
    fn from(error: PlanError) -> PgError {
        let code = match error.kind {
            PlanErrorKind::Value(kind) => SqlState::of_value(kind),
            kind => plan_state(kind),
        };
        let mut out = PgError::new(code, error.message);
        out.position = error.position;
        out.detail = error.detail;
        out.hint = error.hint;
        out
    }
}

impl From<cortex_sql_parser::ParseError> for PgError {
    #[track_caller]
    fn from(error: cortex_sql_parser::ParseError) -> PgError {
        PgError::from(PlanError::from(error))
    }
}

/// Returns the error for an UPDATE or DELETE that a subscriber could not apply.
fn unidentified(message: String, is_delete: bool, refusal: Refusal) -> PlanError {
    let invalid = |detail| {
        PlanError::new(PlanErrorKind::InvalidColumnReference, &message).with_detail(detail)
    };
    match refusal {
        Refusal::NoIdentity => {
            let (changes, action) =
                if is_delete { ("deletes", "deleting from") } else { ("updates", "updating") };
            let message = format!(
                "{message} because it does not have a replica identity and publishes {changes}"
            );
            PlanError::new(PlanErrorKind::WrongState, message).with_hint(format!(
                "To enable {action} the table, set REPLICA IDENTITY using ALTER TABLE."
            ))
        }
        Refusal::Filter => invalid(
            "Column used in the publication WHERE expression is not part of the replica identity.",
        ),
        Refusal::ColumnList => {
            invalid("Column list used by the publication does not cover the replica identity.")
        }
        Refusal::Generated => {
            invalid("Replica identity must not contain unpublished generated columns.")
        }
    }
}

impl From<ShardError> for PgError {
    #[track_caller]
    fn from(error: ShardError) -> PgError {
        let message = error.to_string();
        let with = |code| PgError::new(code, message.clone());
        match error {
            ShardError::ExclusionViolation { schema, table, constraint, detail } => {
                with(SqlState::EXCLUSION_VIOLATION)
                    .with_detail(detail)
                    .about(schema, table)
                    .constraint(constraint)
            }
            ShardError::UniqueViolation { schema, table, constraint, detail } => {
                with(SqlState::UNIQUE_VIOLATION)
                    .with_detail(detail)
                    .about(schema, table)
                    .constraint(constraint)
            }
            ShardError::NotNullViolation { schema, table, column, detail } => {
                let mut out =
                    with(SqlState::NOT_NULL_VIOLATION).with_detail(detail).about(schema, table);
                out.column = Some(column);
                out
            }
            ShardError::CheckViolation { schema, table, constraint, detail }
                if constraint.is_empty() =>
            {
                let message =
                    format!("new row for relation \"{table}\" violates partition constraint");
                PgError::new(SqlState::CHECK_VIOLATION, message)
                    .with_detail(detail)
                    .about(schema, table)
            }
            ShardError::CheckViolation { schema, table, constraint, detail } => {
                with(SqlState::CHECK_VIOLATION)
                    .with_detail(detail)
                    .about(schema, table)
                    .constraint(constraint)
            }
            ShardError::DocumentViolation { schema, table, constraint, reason: _, detail } => {
                with(SqlState::CHECK_VIOLATION)
                    .with_detail(detail)
                    .with_hint("DESCRIBE shows the schema of a keyspace.")
                    .about(schema, table)
                    .constraint(constraint)
            }
            ShardError::ForeignKeyViolation { schema, table, constraint, message: _, detail } => {
                with(SqlState::FOREIGN_KEY_VIOLATION)
                    .with_detail(detail)
                    .about(schema, table)
                    .constraint(constraint)
            }
            ShardError::CardinalityViolation => with(SqlState::CARDINALITY_VIOLATION).with_hint(
                "Ensure that no rows proposed for insertion within the same command have \
                 duplicate constrained values.",
            ),
            ShardError::Unidentified { table: _, is_delete, refusal } => {
                unidentified(message, is_delete, refusal).into()
            }
            ShardError::Value(error) => error.into(),
            ShardError::Deadlock { detail } => with(SqlState::DEADLOCK_DETECTED)
                .with_detail(detail)
                .with_hint("The transaction was chosen as the victim. Retry it."),
            ShardError::LockNotAvailable { message: _ } => with(SqlState::LOCK_NOT_AVAILABLE),
            ShardError::Conflict { reason: _ } => with(SqlState::SERIALIZATION_FAILURE)
                .with_hint("The transaction might succeed if retried."),
            ShardError::ReadConflict { table } => {
                let what = table.map_or("rows".to_owned(), |it| format!("rows of table {it}"));
                with(SqlState::SERIALIZATION_FAILURE)
                    .with_detail(format!(
                        "Another transaction changed {what} that this one had read."
                    ))
                    .with_hint("The transaction might succeed if retried.")
            }
            ShardError::Rekeyed { ticket } => {
                let mut out = with(SqlState::SERIALIZATION_FAILURE).stale();
                out.rekey = Some(ticket);
                out.with_hint("The transaction might succeed if retried.")
            }
            ShardError::StaleEpoch { shard, current: _ } => {
                let detail =
                    format!("Shard {shard} has a different version of a table or shard map.");
                PgError::schema_changed(detail).stale()
            }
            ShardError::TransactionLost { shard: _ } => with(SqlState::SERIALIZATION_FAILURE)
                .with_hint("The transaction might succeed if retried."),
            ShardError::SequenceExhausted { bound: _, value: _ } => {
                with(SqlState::SEQUENCE_LIMIT_EXCEEDED)
            }
            ShardError::MetaConflict => with(SqlState::SERIALIZATION_FAILURE)
                .with_hint("The transaction might succeed if retried."),
            ShardError::LimitExceeded { what: _, limit: _ } => with(SqlState::OUT_OF_MEMORY),
            ShardError::OutcomeUnknown { shard: _ } => with(SqlState::STATEMENT_COMPLETION_UNKNOWN)
                .with_hint(
                    "Read the rows back first: the write may have been committed, and running it \
                     again may apply it twice.",
                ),
            ShardError::Unavailable { shard, reason: _ } => {
                let hint = if shard == ShardId::META { META_DOWN_HINT } else { SHARD_DOWN_HINT };
                let mut out = with(SqlState::SYSTEM_ERROR).with_hint(hint);
                out.down = Some(shard);
                out
            }
            ShardError::NotLeader { shard } => {
                let mut out = with(SqlState::SERIALIZATION_FAILURE)
                    .with_hint("A failover is in progress. Retry the transaction.");
                out.leaderless = Some(shard);
                out
            }
            ShardError::Poisoned { shard: _, reason: _ } => with(SqlState::SYSTEM_ERROR).with_hint(
                "Check the disk, then restart this shard. Acknowledged commits are safe.",
            ),
            ShardError::Corrupt { shard: _, what: _ } => with(SqlState::DATA_CORRUPTED).with_hint(
                "If the shard has a follower, retry after the automatic repair. Otherwise restore \
                 a backup, or stop the process and run \"cortexdb check\".",
            ),
            ShardError::Io { shard: _, context: _, error: _ } => with(SqlState::IO_ERROR),
            ShardError::Execution(_) => with(SqlState::INTERNAL_ERROR),
            ShardError::Internal { shard: _, what: _ } => with(SqlState::INTERNAL_ERROR),
            ShardError::Canceled => with(SqlState::QUERY_CANCELED),
            ShardError::DiskFull { shard: _ } => with(SqlState::DISK_FULL).with_hint(
                "Delete rows, drop tables or free space on the volume. Writes then resume \
                 automatically.",
            ),
        }
    }
}

impl From<ClusterError> for PgError {
    fn from(error: ClusterError) -> PgError {
        match error {
            ClusterError::Shard(error) => error.into(),
            ClusterError::Unavailable { .. } => {
                PgError::new(SqlState::SYSTEM_ERROR, error.to_string()).with_hint(
                    "Reads and writes still work. Schema changes, moves and new members must wait.",
                )
            }
            ClusterError::Refused { message } => {
                PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            }
            ClusterError::Locked { holder } => PgError::new(
                SqlState::LOCK_NOT_AVAILABLE,
                format!("{holder} holds the cluster lock"),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_names_its_constraint() {
        let error: PgError = ShardError::UniqueViolation {
            schema: "public".into(),
            table: "t".into(),
            constraint: "t_pkey".into(),
            detail: "Key (id)=(1) already exists.".into(),
        }
        .into();
        assert_eq!(error.code, SqlState::UNIQUE_VIOLATION);
        assert_eq!(error.message, "duplicate key value violates unique constraint \"t_pkey\"");
        assert_eq!(error.constraint.as_deref(), Some("t_pkey"));
        assert_eq!(error.detail.as_deref(), Some("Key (id)=(1) already exists."));
    }

    #[test]
    fn positions_move_with_their_statement() {
        let error = PgError::new(SqlState::SYNTAX_ERROR, "x").at(Some(3)).at(Some(9)).shifted(10);
        assert_eq!(error.position, Some(13));
    }
}
