//! The parser (`cortex_sql_parser`), with errors as the client receives them.

use cortex_errors::PgError;
pub use cortex_sql_parser::*;
use cortexql::Preference;
use sqlparser::ast::DataType;

/// Parses every statement of a query text, in SQL or CortexQL.
pub fn parse(text: &str, preference: Preference) -> Result<Vec<Parsed>, PgError> {
    Ok(cortex_sql_parser::parse(text, preference)?)
}

/// Parses every statement of an SQL string.
pub fn parse_sql_text(sql: &str) -> Result<Vec<Parsed>, PgError> {
    Ok(parse_statements(sql)?)
}

/// Parses a type name.
pub fn parse_type(text: &str) -> Result<DataType, PgError> {
    Ok(cortex_sql_parser::parse_type(text)?)
}
