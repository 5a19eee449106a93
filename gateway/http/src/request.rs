//! Reads and validates the body of a request.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use cortex_errors::SqlState;
use cortex_limits::in_place;
use cortex_session_api::{
    parse,
    parse::{Ast, TransactionStatement},
};
use cortex_sql_parser::fingerprint::fingerprint;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::{
    StatusCode,
    body::{Body, Incoming},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::reply::{Failure, invalid, refusal};

const BODY_BYTES_MAX: usize = 16 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const QUERIES_MAX: usize = 10_000;
const SETTINGS_MAX: usize = 100;

/// Longer than any BEGIN, COMMIT or ROLLBACK without its comments.
const CONTROL_BYTES_MAX: usize = 200;

/// A body is read before its login, so only a few larger ones may be in memory at a time.
const SMALL_BYTES_MAX: u64 = 256 << 10;
static LARGE_BODIES: Semaphore = Semaphore::const_new(4);

/// The bytes of a request's body.
pub(crate) struct RawBody {
    bytes: Bytes,
    permit: Option<SemaphorePermit<'static>>,
}

impl RawBody {
    pub async fn read(body: Incoming) -> Result<RawBody, Failure> {
        let too_large = || {
            let message = format!("the request body is larger than {} MB", BODY_BYTES_MAX >> 20);
            refusal(
                StatusCode::PAYLOAD_TOO_LARGE,
                SqlState::PROGRAM_LIMIT_EXCEEDED,
                message,
                "Send several requests, or load files with cortexdb import.",
            )
        };
        let size = body.size_hint();
        if size.lower() > BODY_BYTES_MAX as u64 {
            return Err(too_large());
        }
        let read = async {
            let is_large = size.upper().is_none_or(|it| it > SMALL_BYTES_MAX);
            let permit = if is_large { LARGE_BODIES.acquire().await.ok() } else { None };
            match Limited::new(body, BODY_BYTES_MAX).collect().await {
                Ok(body) => Ok(RawBody { bytes: body.to_bytes(), permit }),
                Err(error) if error.is::<LengthLimitError>() => Err(too_large()),
                Err(error) => Err(invalid(
                    format!("could not read the request body: {error}"),
                    "Send the request again.",
                )),
            }
        };
        tokio::time::timeout(BODY_TIMEOUT, read).await.unwrap_or_else(|_| {
            let message =
                format!("the request body did not arrive within {} s", BODY_TIMEOUT.as_secs());
            Err(refusal(
                StatusCode::REQUEST_TIMEOUT,
                SqlState::QUERY_CANCELED,
                message,
                "Send the request again.",
            ))
        })
    }

    pub fn text(&self) -> &[u8] {
        // Editors and shells on Windows write a byte order mark.
        self.bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.bytes).trim_ascii_start()
    }

    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let text = self.text();
        let hint =
            r#"Send a JSON object in UTF-8, such as {"query": "SELECT $1::int", "params": [1]}."#;
        if !text.starts_with(b"{") {
            return Err(invalid("the request body is not a JSON object", hint));
        }
        let parse = || serde_json::from_slice(text);
        let parsed = if self.permit.is_some() { in_place(parse) } else { parse() };
        parsed.map_err(|error| invalid(format!("invalid request body: {error}"), hint))
    }
}

/// The part of a body that its login needs. Parsing it builds no values.
#[derive(Deserialize)]
pub(crate) struct Target {
    pub database: Option<String>,
}

/// The JSON form of a row.
#[derive(Clone, Copy, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowMode {
    #[default]
    Object,
    Array,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Query {
    pub query: String,
    pub params: Option<Vec<Value>>,
}

/// The body of `POST /v1/sql`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SqlRequest {
    query: Option<String>,
    params: Option<Vec<Value>>,
    queries: Option<Vec<Query>>,
    pub database: Option<String>,
    #[serde(default)]
    pub row_mode: RowMode,
    #[serde(default)]
    pub escape_formulas: bool,
    #[serde(default)]
    settings: BTreeMap<String, Value>,
}

/// The statements of a request.
pub(crate) enum Work {
    One(Query),
    Transaction(Vec<Query>),
}

impl SqlRequest {
    /// Returns the settings of the session. The defaults of roles must not change the output.
    pub fn settings(&self) -> Result<Vec<(String, String)>, Failure> {
        if self.settings.len() > SETTINGS_MAX {
            return Err(invalid(
                format!("the request has more than {SETTINGS_MAX} settings"),
                "Send fewer settings.",
            ));
        }
        let is_invalid = |(name, value): &(&String, &Value)| {
            name.eq_ignore_ascii_case("client_encoding")
                || value.is_null()
                || value.is_array()
                || value.is_object()
        };
        if let Some((name, _)) = self.settings.iter().find(is_invalid) {
            return Err(invalid(
                format!("invalid setting \"{name}\""),
                "Give a string, a number or a boolean. The encoding is always UTF-8.",
            ));
        }
        let fixed = [
            ("application_name", "http"),
            ("client_encoding", "UTF8"),
            ("DateStyle", "ISO"),
            ("bytea_output", "hex"),
        ];
        let given = self.settings.iter().map(|(name, value)| {
            (name.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        });
        Ok(fixed
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into_iter()
            .chain(given)
            .collect())
    }

    pub fn work(self) -> Result<Work, Failure> {
        let queries = match (self.query, self.params, self.queries) {
            (Some(query), params, None) => return Ok(Work::One(Query { query, params })),
            (None, None, Some(queries)) => queries,
            _ => {
                return Err(invalid(
                    "the request needs either \"query\" or \"queries\"",
                    "Put \"params\" beside the \"query\" that they belong to.",
                ));
            }
        };
        if queries.len() > QUERIES_MAX {
            let message = format!("the request has more than {QUERIES_MAX} queries");
            return Err(refusal(
                StatusCode::PAYLOAD_TOO_LARGE,
                SqlState::PROGRAM_LIMIT_EXCEEDED,
                message,
                "Insert several rows with one statement.",
            ));
        }
        if let Some(index) = queries.iter().position(|it| begins_or_ends_transaction(&it.query)) {
            let mut failure = invalid(
                "\"queries\" cannot begin or end a transaction",
                "Remove the statement. The list runs as one transaction.",
            );
            failure.index = Some(index);
            return Err(failure);
        }
        Ok(Work::Transaction(queries))
    }
}

fn begins_or_ends_transaction(sql: &str) -> bool {
    // Only short statements can qualify, and long ones are expensive to parse.
    if fingerprint(sql).shape.iter().filter(|it| it.is_ascii_graphic() && **it != b';').count()
        > CONTROL_BYTES_MAX
    {
        return false;
    }
    parse::parse(sql, Default::default()).unwrap_or_default().iter().any(|it| {
        matches!(
            *it.ast,
            Ast::Transaction(
                TransactionStatement::Begin { .. }
                    | TransactionStatement::Commit { .. }
                    | TransactionStatement::Rollback { .. }
            )
        )
    })
}
