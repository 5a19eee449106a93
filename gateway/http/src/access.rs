//! Decides whether a request may run SQL: the rules for browsers, and those of the SQL port.
//!
//! A web page can make the user's browser send requests to loopback, where no password may be
//! needed. Three rules stop that. The JSON content type forces a CORS preflight, which is never
//! granted. `Origin` must be this server. And without a password, `Host` must not be a DNS name,
//! which the page's owner could point at this machine.

use std::net::IpAddr;

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::{auth, statement::Encryption};
use cortex_wire::{
    listener::Shared,
    login,
    login::{Attempt, Peer, Requirement},
};
use hyper::{
    HeaderMap, StatusCode,
    header::{self, AsHeaderName},
    http::uri::Authority,
};

use super::reply::{Failure, JSON, refusal};

/// The role of a request without `Authorization`.
const DEFAULT_ROLE: &str = "postgres";

/// The other end of an HTTP connection.
pub(crate) struct Client {
    pub peer: Peer,
    pub encryption: Option<Encryption>,
}

pub(crate) struct Credentials {
    pub user: String,
    password: Vec<u8>,
}

/// Returns the text of a header, which is empty if it is not ASCII.
fn value(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).map(|it| it.to_str().unwrap_or_default())
}

fn forbidden(message: &str, hint: &str) -> Failure {
    refusal(StatusCode::FORBIDDEN, SqlState::INVALID_AUTHORIZATION, message, hint)
}

/// Rejects a request that a page of another origin could have caused.
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<(), Failure> {
    let is_own = |origin: &str| {
        origin
            .split_once("://")
            .zip(value(headers, header::HOST))
            .is_some_and(|((_, origin), host)| origin.eq_ignore_ascii_case(host))
    };
    let site = value(headers, "sec-fetch-site");
    if !value(headers, header::ORIGIN).is_none_or(is_own)
        || !matches!(site, None | Some("same-origin" | "none"))
    {
        return Err(forbidden(
            "requests from other web origins are not allowed",
            "Call the API from a server. A proxy must pass the Host header on.",
        ));
    }
    let media_type = value(headers, header::CONTENT_TYPE).and_then(|it| it.split(';').next());
    if !media_type.is_some_and(|it| it.trim().eq_ignore_ascii_case(JSON)) {
        return Err(refusal(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            SqlState::PROTOCOL_VIOLATION,
            "the request body must be JSON",
            "Send the header Content-Type: application/json.",
        ));
    }
    Ok(())
}

fn is_address_or_localhost(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|it| {
        it.host().eq_ignore_ascii_case("localhost")
            || it.host().trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

impl Credentials {
    pub fn of(headers: &HeaderMap) -> Result<Credentials, Failure> {
        let Some(header) = value(headers, header::AUTHORIZATION) else {
            return Ok(Credentials { user: DEFAULT_ROLE.to_owned(), password: Vec::new() });
        };
        let parse = || {
            let (_, encoded) =
                header.split_once(' ').filter(|it| it.0.eq_ignore_ascii_case("basic"))?;
            let decoded = BASE64.decode(encoded.trim()).ok()?;
            let (user, password) =
                decoded.split_at(memchr::memchr(b':', &decoded).filter(|it| *it > 0)?);
            Some(Credentials {
                user: String::from_utf8(user.to_vec()).ok()?,
                password: password[1..].to_vec(),
            })
        };
        parse().ok_or_else(|| unauthorized("could not read the Authorization header"))
    }
}

fn unauthorized(message: &str) -> Failure {
    refusal(
        StatusCode::UNAUTHORIZED,
        SqlState::INVALID_PASSWORD,
        message,
        "Send a role and its password by Basic authentication, in UTF-8.",
    )
}

/// Applies the login rules and verifies the password.
pub(crate) async fn authenticate(
    shared: &Shared,
    client: &Client,
    headers: &HeaderMap,
    Credentials { user, password }: &Credentials,
    database: &str,
) -> Result<(), Failure> {
    let (peer, is_tls) = (client.peer, client.encryption.is_some());
    let rules = shared.registry.settings().rules.clone();
    let attempt = Attempt { user, database, peer, is_tls };
    let logged = |error: PgError| {
        tracing::warn!(target: "connections", code = error.code.0, error = error.message, client = %peer, "refused an HTTP login");
        error
    };
    let verifier = match login::requirement(rules.as_deref(), shared.service()?, attempt)
        .await
        .map_err(logged)?
    {
        Requirement::Nothing
            if value(headers, header::HOST).is_some_and(is_address_or_localhost) =>
        {
            return Ok(());
        }
        Requirement::Nothing => {
            return Err(forbidden(
                "a login without a password is not allowed under this host name",
                "Use localhost or an IP address in the URL, or require a password.",
            ));
        }
        // The rule promises that the password does not cross the network in clear text.
        Requirement::Scram(_) if !is_tls && !peer.is_on_this_host() => {
            return Err(forbidden(
                "passwords from other machines need HTTPS",
                "Start with --tls-cert and --tls-key, or allow this address with the method \"password\" in --hba-file.",
            ));
        }
        Requirement::Scram(verifier) | Requirement::Password(verifier) => verifier,
    };
    if password.is_empty() {
        return Err(unauthorized("a password is required"));
    }
    let password = password.clone();
    let is_right =
        tokio::task::spawn_blocking(move || verifier.matches(&password)).await.unwrap_or(false);
    shared.throttle.settle(peer, user, is_right).await.map_err(logged)?;
    if is_right { Ok(()) } else { Err(logged(auth::wrong_password(user)).into()) }
}
