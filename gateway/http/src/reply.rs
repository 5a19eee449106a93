//! Builds responses, and maps errors to status codes.

use std::io;

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    Response, StatusCode,
    header::{self, HeaderValue},
};
use serde::Serialize;
use serde_json::json;

pub(crate) const JSON: &str = "application/json";

/// The console loads nothing from elsewhere, and no other page may frame it.
const POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;
pub(crate) type Reply = Response<Body>;

pub(crate) fn with_body(status: StatusCode, media_type: &'static str, body: Body) -> Reply {
    let mut reply = Response::new(body);
    *reply.status_mut() = status;
    for (name, value) in [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    reply
}

pub(crate) fn whole(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Reply {
    with_body(
        status,
        media_type,
        Full::new(body.into()).map_err(|never| match never {}).boxed_unsync(),
    )
}

/// An error or a notice in a response.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Message {
    pub severity: String,
    pub code: String,
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// In characters, counted from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub constraint: Option<String>,
    /// The position of the failed statement in `queries`, counted from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<usize>,
    /// Replaces the status that the SQLSTATE implies.
    #[serde(skip)]
    pub status: Option<StatusCode>,
}

/// A request that has failed.
pub(crate) type Failure = Box<Message>;

impl From<PgError> for Failure {
    fn from(error: PgError) -> Failure {
        Box::new(Message {
            severity: "ERROR".to_owned(),
            code: error.code.0.to_owned(),
            message: error.message.clone(),
            detail: error.detail.clone(),
            hint: error.hint.clone(),
            ..Message::default()
        })
    }
}

pub(crate) fn refusal(
    status: StatusCode,
    code: SqlState,
    message: impl Into<String>,
    hint: &str,
) -> Failure {
    let mut failure = Failure::from(PgError::new(code, message).with_hint(hint));
    failure.status = Some(status);
    failure
}

/// Returns the error for a request that breaks a rule of the API.
pub(crate) fn invalid(message: impl Into<String>, hint: &str) -> Failure {
    refusal(StatusCode::BAD_REQUEST, SqlState::INVALID_PARAMETER_VALUE, message, hint)
}

impl Message {
    pub fn status(&self) -> StatusCode {
        self.status.unwrap_or_else(|| self.implied_status())
    }

    fn implied_status(&self) -> StatusCode {
        match (self.code.as_str(), self.code.get(..2).unwrap_or_default()) {
            ("28P01", _) => StatusCode::UNAUTHORIZED,
            ("42501", _) | (_, "28") => StatusCode::FORBIDDEN,
            // The statement may have taken effect, so the status must not suggest a retry.
            ("40003" | "CX001" | "08006" | "08007", _) | (_, "XX") => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            ("55P03", _) | (_, "23" | "40") => StatusCode::CONFLICT,
            ("57014", _) => StatusCode::BAD_REQUEST,
            (_, "53" | "57" | "58") => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    pub fn reply(&self) -> Reply {
        let body = format!("{}\n", json!({ "error": self }));
        whole(self.status(), JSON, body)
    }
}
