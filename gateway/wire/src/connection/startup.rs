//! Handles the start of a connection: TLS negotiation, the startup packet and authentication.
//!
//! `login` chooses the method, and `auth` verifies passwords. Nothing executes before
//! AuthenticationOk, and bytes received before the TLS handshake are never read after it.

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    auth,
    auth::{Binding, Exchange, Verifier},
    encode,
    message::{Body, Text},
    statement::SqlService,
};
use tokio_rustls::TlsAcceptor;

use super::framing::{Phase, Stream, Wire};
use crate::{
    listener::Shared,
    login,
    login::{Attempt, Peer, Requirement, throttle::Throttle},
};

const SSL_REQUEST: i32 = 80_877_103;
const GSSENC_REQUEST: i32 = 80_877_104;
const CANCEL_REQUEST: i32 = 80_877_102;
/// Protocol 3.0, the only supported version.
const PROTOCOL: i32 = 3 << 16;
/// One TLS request, one GSS request and the startup packet. More would only waste a connection.
const NEGOTIATIONS_MAX: usize = 3;

/// The purpose of a new connection.
pub(crate) enum Start {
    Session(Parameters),
    Cancel {
        process_id: i32,
        secret: i32,
    },
    /// The client closed without sending anything, as port scanners and health checks do.
    Gone,
}

/// The startup packet.
#[derive(Debug, PartialEq, Eq)]
pub struct Parameters {
    pub user: String,
    pub database: String,
    /// Session settings, including those parsed from `options`.
    pub options: Vec<(String, String)>,
    /// True for a logical replication connection.
    pub(super) is_replication: bool,
    /// Unrecognized protocol options, which are reported to the client.
    unknown: Vec<String>,
    minor: i32,
}

impl Parameters {
    pub fn new(user: String, database: String, options: Vec<(String, String)>) -> Parameters {
        Parameters { user, database, options, is_replication: false, unknown: Vec::new(), minor: 0 }
    }
}

/// Reads up to the startup packet, turning TLS on if the client asks for it.
pub(crate) async fn negotiate(
    wire: &mut Wire,
    tls: Option<&TlsAcceptor>,
) -> Result<Start, PgError> {
    for _ in 0..NEGOTIATIONS_MAX {
        let Some(packet) = wire.read_startup().await? else { return Ok(Start::Gone) };
        let mut body = Body::new(packet, "startup");
        match body.i32()? {
            SSL_REQUEST => {
                body.finish()?;
                if !answer_tls(wire, tls).await? {
                    return Ok(Start::Gone);
                }
            }
            GSSENC_REQUEST => {
                body.finish()?;
                nothing_behind(wire)?;
                wire.out.push(b'N');
                wire.flush().await;
            }
            CANCEL_REQUEST => {
                let (process_id, secret) = (body.i32()?, body.i32()?);
                body.finish()?;
                return Ok(Start::Cancel { process_id, secret });
            }
            version if version >> 16 == PROTOCOL >> 16 => {
                return parameters(body, version & 0xffff).map(Start::Session);
            }
            version => {
                return Err(PgError::fatal(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    format!(
                        "unsupported frontend protocol {}.{}: server supports 3.0 to 3.0",
                        version >> 16,
                        version & 0xffff
                    ),
                ));
            }
        }
    }
    Err(PgError::protocol("too many negotiation requests before the startup packet"))
}

/// Rejects bytes that follow an encryption request, because a man in the middle injected them.
fn nothing_behind(wire: &Wire) -> Result<(), PgError> {
    if wire.has_unread() {
        return Err(PgError::protocol("received unencrypted data after an encryption request")
            .with_detail(
                "This could be either a client-software bug or evidence of an attempted \
                 man-in-the-middle attack.",
            ));
    }
    Ok(())
}

/// Answers an SSLRequest. Returns false if the handshake failed and the connection is unusable.
async fn answer_tls(wire: &mut Wire, tls: Option<&TlsAcceptor>) -> Result<bool, PgError> {
    nothing_behind(wire)?;
    // As in PostgreSQL, a Unix socket is never encrypted.
    let Some(acceptor) = tls.filter(|_| !matches!(wire.stream, Stream::Unix(_))) else {
        wire.out.push(b'N');
        wire.flush().await;
        return Ok(true);
    };
    let Stream::Plain(_) = &wire.stream else {
        return Err(PgError::protocol("the connection is encrypted already"));
    };
    wire.out.push(b'S');
    wire.flush().await;
    let Stream::Plain(stream) = std::mem::replace(&mut wire.stream, Stream::Closed) else {
        return Ok(false);
    };
    match acceptor.accept(stream).await {
        Ok(stream) => {
            wire.stream = Stream::Tls(Box::new(stream));
            Ok(true)
        }
        Err(error) => {
            tracing::debug!(%error, "TLS handshake failed");
            Ok(false)
        }
    }
}

fn parameters(mut body: Body, minor: i32) -> Result<Parameters, PgError> {
    let (mut user, mut database, mut is_replication) = (None, None, false);
    let (mut options, mut unknown) = (Vec::new(), Vec::new());
    loop {
        let name = owned(&body.text()?)?;
        if name.is_empty() {
            break;
        }
        let value = owned(&body.text()?)?;
        match name.as_str() {
            "user" => user = Some(value),
            "database" => database = Some(value),
            "options" => options.extend(split_options(&value)?),
            "replication" => is_replication = is_logical_replication(&value)?,
            name if name.starts_with("_pq_.") => unknown.push(name.to_owned()),
            _ => options.push((name, value)),
        }
    }
    body.finish()?;
    let user = user.filter(|user| !user.is_empty()).ok_or_else(|| {
        PgError::fatal(
            SqlState::INVALID_AUTHORIZATION,
            "no PostgreSQL user name specified in startup packet",
        )
    })?;
    let database = database.filter(|name| !name.is_empty()).unwrap_or_else(|| user.clone());
    Ok(Parameters { user, database, options, is_replication, unknown, minor })
}

fn owned(text: &Text) -> Result<String, PgError> {
    cortex_session_api::message::utf8(text.as_bytes()).map(str::to_owned)
}

/// Parses the parameter `replication`.
fn is_logical_replication(value: &str) -> Result<bool, PgError> {
    let hint = "Connect with replication=database for logical replication, or use cortexdb backup.";
    match value.to_ascii_lowercase().as_str() {
        "database" => Ok(true),
        "false" | "off" | "no" | "0" => Ok(false),
        "true" | "on" | "yes" | "1" => {
            Err(PgError::unsupported("physical replication is not supported", hint))
        }
        _ => {
            let message = format!("invalid value for parameter \"replication\": \"{value}\"");
            Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, message).with_hint(hint))
        }
    }
}

/// Parses `-c name=value`, `-cname=value` and `--name=value`, separated by whitespace. A backslash
/// escapes the next character.
fn split_options(text: &str) -> Result<Vec<(String, String)>, PgError> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.get_or_insert_default().extend(characters.next()),
            blank if blank.is_ascii_whitespace() => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);

    let mut options = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let setting = if word == "-c" {
            words.next()
        } else {
            word.strip_prefix("--").or(word.strip_prefix("-c")).map(str::to_owned)
        };
        let pair = setting.as_deref().and_then(|setting| setting.split_once('='));
        let Some((name, value)) = pair.filter(|(name, _)| !name.is_empty()) else {
            return Err(PgError::new(
                SqlState::SYNTAX_ERROR,
                format!("invalid command-line argument for server process: {word}"),
            )
            .with_hint("Write settings as -c name=value."));
        };
        options.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(options)
}

/// Authenticates the client and leaves AuthenticationOk in the buffer. `end_point` is the
/// certificate hash for channel binding.
pub(crate) async fn authenticate(
    wire: &mut Wire,
    shared: &Shared,
    service: &dyn SqlService,
    parameters: &Parameters,
    peer: Peer,
    end_point: Option<&[u8]>,
) -> Result<(), PgError> {
    if parameters.minor > 0 || !parameters.unknown.is_empty() {
        encode::negotiate_protocol_version(&mut wire.out, PROTOCOL, &parameters.unknown);
    }
    let Parameters { user, database, .. } = parameters;
    let attempt = Attempt { user, database, peer, is_tls: wire.is_tls() };
    let rules = shared.registry.settings().rules.clone();
    match login::requirement(rules.as_deref(), service, attempt).await? {
        Requirement::Nothing => {}
        Requirement::Scram(verifier) => {
            let server_final = scram(wire, verifier, end_point.filter(|_| attempt.is_tls)).await?;
            settle(wire, &shared.throttle, attempt, server_final.is_some()).await?;
            encode::authentication_sasl_final(&mut wire.out, &server_final.unwrap_or_default());
        }
        Requirement::Password(verifier) => {
            let is_right = clear_text(wire, verifier).await?;
            settle(wire, &shared.throttle, attempt, is_right).await?;
        }
    }
    encode::authentication_ok(&mut wire.out);
    Ok(())
}

/// Waits out the delay of earlier failures, and then fails if the password was wrong. Nothing that
/// depends on the password may be sent before this returns.
async fn settle(
    wire: &mut Wire,
    throttle: &Throttle,
    attempt: Attempt<'_>,
    is_right: bool,
) -> Result<(), PgError> {
    tokio::select! {
        biased;
        settled = throttle.settle(attempt.peer, attempt.user, is_right) => settled?,
        () = std::future::poll_fn(|cx| wire.poll_closed(cx)) => return Err(client_gone()),
    }
    if is_right { Ok(()) } else { Err(auth::wrong_password(attempt.user)) }
}

/// Requests the password in clear text. Returns true if it is right.
async fn clear_text(wire: &mut Wire, verifier: Verifier) -> Result<bool, PgError> {
    encode::authentication_cleartext_password(&mut wire.out);
    let mut body = Body::new(answer(wire).await?, "PasswordMessage");
    let password = body.text()?.as_bytes().to_vec();
    body.finish()?;
    if password.is_empty() {
        let message = "empty password returned by client";
        return Err(PgError::fatal(SqlState::INVALID_PASSWORD, message));
    }
    // Hashing takes milliseconds, or seconds for an imported verifier with many iterations.
    let checked = tokio::task::spawn_blocking(move || verifier.matches(&password)).await;
    checked.map_err(|error| PgError::internal(format!("could not check the password: {error}")))
}

/// Runs a SCRAM exchange. Returns the unsent final message, or `None` if the password is wrong.
async fn scram(
    wire: &mut Wire,
    verifier: Verifier,
    end_point: Option<&[u8]>,
) -> Result<Option<String>, PgError> {
    let mechanisms = [auth::MECHANISM_PLUS, auth::MECHANISM];
    let offered = if end_point.is_some() { &mechanisms[..] } else { &mechanisms[1..] };
    encode::authentication_sasl(&mut wire.out, offered);
    let mut body = Body::new(answer(wire).await?, "SASLInitialResponse");
    let mechanism = owned(&body.text()?)?;
    let binding = match (mechanism.as_str(), end_point) {
        (auth::MECHANISM_PLUS, Some(hash)) => Binding::To(hash),
        (auth::MECHANISM, Some(_)) => Binding::Declined,
        (auth::MECHANISM, None) => Binding::Impossible,
        _ => {
            let message = "client selected an invalid SASL authentication mechanism";
            return Err(PgError::protocol(message));
        }
    };
    let length = usize::try_from(body.i32()?)
        .map_err(|_| PgError::protocol("the client's first SCRAM message is missing"))?;
    let first = body.take(length)?;
    body.finish()?;
    let exchange = Exchange::begin(verifier, cortex_session_api::message::utf8(&first)?, binding)?;
    encode::authentication_sasl_continue(&mut wire.out, exchange.server_first());
    let last = answer(wire).await?;
    exchange.finish(cortex_session_api::message::utf8(&last)?)
}

/// Flushes the output and reads the client's response. Later bytes are read only if it was correct.
async fn answer(wire: &mut Wire) -> Result<Bytes, PgError> {
    wire.flush().await;
    match wire.read_frame(Phase::Authentication).await? {
        Some(frame) if frame.kind == b'p' => Ok(frame.body),
        // psql closes here to prompt for a password, and then reconnects.
        Some(_) | None => Err(client_gone()),
    }
}

fn client_gone() -> PgError {
    let message = "the client has closed the connection during authentication";
    PgError::fatal(SqlState::CONNECTION_FAILURE, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(text: &'static [u8]) -> Result<Parameters, PgError> {
        parameters(Body::new(Bytes::from_static(text), "startup"), 0)
    }

    #[test]
    fn the_database_is_named_as_the_user() {
        let parameters = packet(b"user\0me\0application_name\0x\0\0").expect("packet");
        assert_eq!((parameters.user.as_str(), parameters.database.as_str()), ("me", "me"));
        assert_eq!(parameters.options, [("application_name".into(), "x".into())]);
    }

    #[test]
    fn broken_packets_are_refused() {
        for text in [
            b"user\0me\0".as_slice(),
            b"user\0me",
            b"user\0\0\0",
            b"\0",
            b"user\0me\0\0x",
            b"user\0m\xff\0\0",
            b"user\0me\0replication\0true\0\0",
        ] {
            assert!(packet(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn options_are_taken_apart() {
        let options = split_options(r"-c a=1  --work-mem=2\ MB -cc.d=e\\").expect("options");
        let expected = [("a", "1"), ("work_mem", "2 MB"), ("c.d", r"e\")];
        assert_eq!(options, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert!(split_options("-x").is_err());
        assert!(split_options("-c").is_err());
    }
}
