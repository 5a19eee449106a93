//! The bodies of `DelegateRequest` and `DelegateAnswer`.
//!
//! A statement must mean the same in both processes, so a delegate declines the requests of other
//! releases. These types can therefore change with any release.

use std::borrow::Cow;

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_session_api::statement::Notice;
use cortex_shard_api::{
    Datum, Oid,
    client::{Row, TableLock},
    version::VERSION,
};
use serde::{Deserialize, Serialize};

use super::effects::SequenceValues;
use crate::{
    routines::state_of,
    session::sequence_cache::SequenceCache,
    transaction::delegated::{LentTransaction, PassedSavepoint, ReturnedTransaction},
};

const RELEASE: (u32, &str) = (VERSION, env!("CARGO_PKG_VERSION"));

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request<'a> {
    pub catalog_version: u64,
    pub database: Oid,
    pub settings: Cow<'a, SessionSettings>,
    pub is_read_only: bool,
    pub transaction: LentTransaction,
    pub spare_values: SequenceValues,
    pub sequence_cache: Cow<'a, SequenceCache>,
    #[serde(borrow)]
    pub statements: Vec<Statement<'a>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SessionSettings {
    /// The encoded values that may affect a plan. Sessions with equal ones can share plans.
    pub planning: Bytes,
    /// The values that only `current_setting` reads.
    pub custom: Vec<(String, String)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Statement<'a> {
    /// Empty if the statement repeats the previous one with other parameters.
    pub sql: &'a str,
    /// The OIDs of the parameter types.
    pub types: Vec<u32>,
    pub parameters: Cow<'a, [Datum]>,
    /// True for SAVEPOINT and RELEASE.
    pub is_passed: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Answer {
    /// The results of the first statements. The others have not run, or are undone.
    pub results: Vec<Done>,
    /// The error of the next statement.
    pub error: Option<(Error, Vec<Error>)>,
    /// The notices of a canceled request. Of the other fields, only `current_values` is set.
    pub canceled: Option<Vec<Error>>,
    pub has_committed: bool,
    pub transaction: ReturnedTransaction,
    pub table_locks: Vec<(Oid, TableLock)>,
    /// The values of `currval`, with that of `lastval` at the end.
    pub current_values: SequenceValues,
    pub spare_values: SequenceValues,
    pub cache_changes: SequenceCache,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Done {
    pub tag: Tag,
    pub rows: Vec<Row>,
    pub notices: Vec<Error>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Tag {
    /// The whole tag of a statement without rows.
    Command(String),
    Select,
    Call,
    Counted(String, u64),
    /// SAVEPOINT or RELEASE, which the gateway must still run.
    Passed(PassedSavepoint),
}

/// An error or a notice.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Error {
    severity: String,
    code: String,
    message: String,
    /// DETAIL, HINT, CONTEXT, and the names of the schema, table, column, constraint and type.
    fields: [Option<String>; 8],
}

impl Error {
    pub fn of_error(error: &PgError) -> Error {
        let it = error;
        let fields = [
            &it.detail,
            &it.hint,
            &it.context,
            &it.schema,
            &it.table,
            &it.column,
            &it.constraint,
            &it.data_type,
        ];
        let (code, message) = (error.code.0.to_owned(), error.message.clone());
        Error { severity: String::new(), code, message, fields: fields.map(Clone::clone) }
    }

    pub fn into_error(self) -> PgError {
        let mut error = match state_of(&self.code) {
            Ok(code) => PgError::new(code, self.message),
            Err(error) => return error,
        };
        let it = &mut *error;
        [
            it.detail,
            it.hint,
            it.context,
            it.schema,
            it.table,
            it.column,
            it.constraint,
            it.data_type,
        ] = self.fields;
        error
    }

    pub fn of_notice(Notice { severity, code, message, detail, hint }: Notice) -> Error {
        let fields = [detail, hint, None, None, None, None, None, None];
        Error { severity: severity.to_owned(), code: code.to_owned(), message, fields }
    }

    pub fn into_notice(self) -> Notice {
        let severities = ["DEBUG", "LOG", "INFO", "WARNING"];
        let severity = severities.into_iter().find(|it| *it == self.severity).unwrap_or("NOTICE");
        let code = state_of(&self.code).map_or("00000", |it| it.0);
        let [detail, hint, ..] = self.fields;
        Notice { severity, code, message: self.message, detail, hint }
    }
}

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes, PgError> {
    let encoded = postcard::to_vec(&(RELEASE, value));
    encoded.map(Bytes::from).map_err(|error| PgError::internal(error.to_string()))
}

/// Returns `None` for the message of another release.
pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    let (release, rest) = postcard::take_from_bytes::<(u32, &str)>(bytes).ok()?;
    (release == RELEASE).then(|| postcard::from_bytes(rest).ok())?
}
