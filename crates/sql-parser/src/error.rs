//! Errors of the parser.

use cortex_shard_api::{ValueError, ValueErrorKind};

/// A statement that cannot be parsed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ParseError {
    pub kind: ParseErrorKind,
    pub message: String,
    /// Character position in the statement, from 1.
    pub position: Option<usize>,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// Classes of parse errors, each with its SQLSTATE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParseErrorKind {
    /// SQLSTATE 42601, `syntax_error`.
    Syntax,
    /// SQLSTATE 0A000, `feature_not_supported`.
    Unsupported,
    /// SQLSTATE 54001, `statement_too_complex`.
    TooComplex,
    /// SQLSTATE 22023, `invalid_parameter_value`.
    InvalidParameterValue,
    /// SQLSTATE 42501, `insufficient_privilege`.
    InsufficientPrivilege,
    /// SQLSTATE 42883, `undefined_function`.
    UndefinedFunction,
    /// SQLSTATE 42704, `undefined_object`.
    UndefinedObject,
    /// SQLSTATE 42P11, `invalid_cursor_definition`.
    InvalidCursorDefinition,
    /// SQLSTATE 42P16, `invalid_table_definition`.
    InvalidTableDefinition,
    /// SQLSTATE 42P17, `invalid_object_definition`.
    InvalidObjectDefinition,
    /// SQLSTATE 42701, `duplicate_column`.
    DuplicateColumn,
    /// SQLSTATE XX000, `internal_error`.
    Internal,
    /// An invalid constant, with the class of the value error.
    Value(ValueErrorKind),
    /// An error with this SQLSTATE.
    State(&'static str),
}

impl ParseError {
    /// Returns an error without position, detail or hint.
    pub fn new(kind: ParseErrorKind, message: impl Into<String>) -> ParseError {
        ParseError { kind, message: message.into(), position: None, detail: None, hint: None }
    }

    /// Returns error 0A000 with a hint that names an alternative.
    pub fn unsupported(message: impl Into<String>, hint: impl Into<String>) -> ParseError {
        ParseError::new(ParseErrorKind::Unsupported, message).with_hint(hint)
    }

    /// Returns error XX000.
    pub fn internal(message: impl Into<String>) -> ParseError {
        ParseError::new(ParseErrorKind::Internal, message)
    }

    /// Sets the position, unless the error already has a position.
    pub fn at(mut self, position: Option<usize>) -> ParseError {
        self.position = self.position.or(position);
        self
    }

    /// Converts a position in one statement to the position in the whole query text.
    pub fn shifted(mut self, offset: usize) -> ParseError {
        self.position = self.position.map(|position| position + offset);
        self
    }

    pub fn with_detail(mut self, detail: impl Into<String>) -> ParseError {
        self.detail = Some(detail.into());
        self
    }

    pub fn with_hint(mut self, hint: impl Into<String>) -> ParseError {
        self.hint = Some(hint.into());
        self
    }
}

impl From<ValueError> for ParseError {
    fn from(error: ValueError) -> ParseError {
        let ValueError { kind, message, detail, hint, .. } = error;
        ParseError { kind: ParseErrorKind::Value(kind), message, position: None, detail, hint }
    }
}
