//! Errors that are detected before a statement runs.

use cortex_sql_parser::{ParseError, ParseErrorKind};

/// A statement that cannot be planned. `position` counts characters from 1 in the statement's text.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct PlanError {
    pub kind: PlanErrorKind,
    pub message: String,
    pub position: Option<usize>,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// Classes of plan errors. `plan_state` maps each to its SQLSTATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanErrorKind {
    /// SQLSTATE 42601, `syntax_error`.
    Syntax,
    /// SQLSTATE 42P01, `undefined_table`.
    UndefinedTable,
    /// SQLSTATE 42703, `undefined_column`.
    UndefinedColumn,
    /// SQLSTATE 42883, `undefined_function`.
    UndefinedFunction,
    /// SQLSTATE 42704, `undefined_object`.
    UndefinedObject,
    /// SQLSTATE 42P02, `undefined_parameter`.
    UndefinedParameter,
    /// SQLSTATE 3F000, `invalid_schema_name`.
    UndefinedSchema,
    /// SQLSTATE 42702, `ambiguous_column`.
    AmbiguousColumn,
    /// SQLSTATE 42725, `ambiguous_function`.
    AmbiguousFunction,
    /// SQLSTATE 42P07, `duplicate_table`.
    DuplicateTable,
    /// SQLSTATE 42701, `duplicate_column`.
    DuplicateColumn,
    /// SQLSTATE 42P06, `duplicate_schema`.
    DuplicateSchema,
    /// SQLSTATE 42710, `duplicate_object`.
    DuplicateObject,
    /// SQLSTATE 42712, `duplicate_alias`.
    DuplicateAlias,
    /// SQLSTATE 42P09, `ambiguous_alias`.
    AmbiguousAlias,
    /// SQLSTATE 42803, `grouping_error`.
    Grouping,
    /// SQLSTATE 42P20, `windowing_error`.
    Windowing,
    /// SQLSTATE 42P19, `invalid_recursion`.
    InvalidRecursion,
    /// SQLSTATE 42P11, `invalid_cursor_definition`.
    InvalidCursorDefinition,
    /// SQLSTATE 2202H, `invalid_tablesample_argument`.
    InvalidSampleArgument,
    /// SQLSTATE 2202G, `invalid_tablesample_repeat`.
    InvalidSampleRepeat,
    /// SQLSTATE 42804, `datatype_mismatch`.
    DatatypeMismatch,
    /// SQLSTATE 42846, `cannot_coerce`.
    CannotCoerce,
    /// SQLSTATE 42P18, `indeterminate_datatype`.
    IndeterminateDatatype,
    /// SQLSTATE 42P21, `collation_mismatch`.
    CollationMismatch,
    /// SQLSTATE 42P22, `indeterminate_collation`.
    IndeterminateCollation,
    /// SQLSTATE 42P10, `invalid_column_reference`.
    InvalidColumnReference,
    /// SQLSTATE 42809, `wrong_object_type`.
    WrongObjectType,
    /// SQLSTATE 42P16, `invalid_table_definition`.
    InvalidTableDefinition,
    /// SQLSTATE 42P15, `invalid_schema_definition`.
    InvalidSchemaDefinition,
    /// SQLSTATE 42830, `invalid_foreign_key`.
    InvalidForeignKey,
    /// SQLSTATE 42P17, `invalid_object_definition`.
    InvalidObjectDefinition,
    /// SQLSTATE 42611, `invalid_column_definition`.
    InvalidColumnDefinition,
    /// SQLSTATE 428C9, `generated_always`.
    GeneratedAlways,
    /// SQLSTATE 22023, `invalid_parameter_value`.
    InvalidParameterValue,
    /// SQLSTATE 55000, `object_not_in_prerequisite_state`.
    WrongState,
    /// SQLSTATE 42939, `reserved_name`.
    ReservedName,
    /// SQLSTATE 0LP01, `invalid_grant_operation`.
    InvalidGrant,
    /// SQLSTATE 55006, `object_in_use`.
    ObjectInUse,
    /// SQLSTATE 3D000, `invalid_catalog_name`.
    UndefinedDatabase,
    /// SQLSTATE 42501, `insufficient_privilege`.
    InsufficientPrivilege,
    /// SQLSTATE 2BP01, `dependent_objects_still_exist`.
    DependentObjects,
    /// SQLSTATE 0A000, `feature_not_supported`.
    Unsupported,
    /// SQLSTATE 54001, `statement_too_complex`: too much nesting or too many terms.
    TooComplex,
    /// SQLSTATE 54011, `too_many_columns`.
    TooManyColumns,
    /// An invalid constant, with the class of the value error.
    Value(cortex_shard_api::ValueErrorKind),
    /// An error with this SQLSTATE, for conditions that no caller tells apart.
    State(&'static str),
    /// SQLSTATE XX000, `internal_error`.
    Internal,
}

impl PlanError {
    /// An error without position, detail or hint.
    pub fn new(kind: PlanErrorKind, message: impl Into<String>) -> PlanError {
        PlanError { kind, message: message.into(), position: None, detail: None, hint: None }
    }

    /// Returns error 0A000 with a hint that names an alternative.
    pub fn unsupported(message: impl Into<String>, hint: impl Into<String>) -> PlanError {
        PlanError::new(PlanErrorKind::Unsupported, message).with_hint(hint)
    }

    /// Sets the character position (from 1), unless the error already has one.
    pub fn at(mut self, position: Option<usize>) -> PlanError {
        self.position = self.position.or(position);
        self
    }

    pub fn with_detail(mut self, detail: impl Into<String>) -> PlanError {
        self.detail = Some(detail.into());
        self
    }

    pub fn with_hint(mut self, hint: impl Into<String>) -> PlanError {
        self.hint = Some(hint.into());
        self
    }
}

impl From<cortex_shard_api::ValueError> for PlanError {
    fn from(error: cortex_shard_api::ValueError) -> PlanError {
        PlanError {
            kind: PlanErrorKind::Value(error.kind),
            message: error.message,
            position: None,
            detail: error.detail,
            hint: error.hint,
        }
    }
}

impl From<ParseError> for PlanError {
    fn from(error: ParseError) -> PlanError {
        let ParseError { kind, message, position, detail, hint } = error;
        let kind = match kind {
            ParseErrorKind::Syntax => PlanErrorKind::Syntax,
            ParseErrorKind::Unsupported => PlanErrorKind::Unsupported,
            ParseErrorKind::TooComplex => PlanErrorKind::TooComplex,
            ParseErrorKind::InvalidParameterValue => PlanErrorKind::InvalidParameterValue,
            ParseErrorKind::InsufficientPrivilege => PlanErrorKind::InsufficientPrivilege,
            ParseErrorKind::UndefinedFunction => PlanErrorKind::UndefinedFunction,
            ParseErrorKind::UndefinedObject => PlanErrorKind::UndefinedObject,
            ParseErrorKind::InvalidCursorDefinition => PlanErrorKind::InvalidCursorDefinition,
            ParseErrorKind::InvalidTableDefinition => PlanErrorKind::InvalidTableDefinition,
            ParseErrorKind::InvalidObjectDefinition => PlanErrorKind::InvalidObjectDefinition,
            ParseErrorKind::DuplicateColumn => PlanErrorKind::DuplicateColumn,
            ParseErrorKind::Internal => PlanErrorKind::Internal,
            ParseErrorKind::State(code) => PlanErrorKind::State(code),
            ParseErrorKind::Value(kind) => PlanErrorKind::Value(kind),
        };
        PlanError { kind, message, position, detail, hint }
    }
}
