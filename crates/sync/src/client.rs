//! Sends the requests of a device to the HTTP port of a gateway.

use std::{error::Error, time::Duration};

use cortex_errors::{PgError, SqlState};
use percent_encoding::percent_decode_str;
use reqwest::{Certificate, header::CONTENT_TYPE, redirect::Policy};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use url::Url;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A gateway has far fewer connections than devices, so none stays open between two rounds.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// The parsed CONNECTION of a subscription.
#[derive(Debug, PartialEq)]
pub struct Address {
    /// The origin of each gateway.
    origins: Vec<String>,
    user: String,
    password: Option<String>,
    pub database: Option<String>,
    root_certificate: Option<String>,
}

impl Address {
    /// Parses `http[s]://user[:password]@host:port[,host:port][/database][?sslrootcert=file]`.
    /// An error does not repeat the text, which may contain a password.
    pub fn parse(text: &str) -> Result<Address, PgError> {
        let invalid = |cause: &str| {
            PgError::new(SqlState::SYNTAX_ERROR, format!("invalid connection URL: {cause}"))
                .with_hint("Name a gateway's HTTP port, as in https://user:password@host:8432/db.")
        };
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        if !["http", "https"].iter().any(|it| it.eq_ignore_ascii_case(scheme)) {
            return Err(invalid("it must begin with http:// or https://"));
        }
        let (authority, tail) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (login, hosts) = authority.rsplit_once('@').ok_or_else(|| invalid("it has no user"))?;
        let urls = hosts.split(',').map(|host| Url::parse(&format!("{scheme}://{host}{tail}")));
        let urls: Vec<Url> =
            urls.collect::<Result<_, _>>().map_err(|error| invalid(&error.to_string()))?;
        let mut root_certificate = None;
        for (name, value) in urls[0].query_pairs() {
            match &*name {
                "sslrootcert" => root_certificate = Some(value.into_owned()),
                _ => return Err(invalid("its only parameter is sslrootcert")),
            }
        }
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (user, password) = login.split_once(':').map_or((login, None), |it| (it.0, Some(it.1)));
        Ok(Address {
            origins: urls.iter().map(|it| it.origin().ascii_serialization()).collect(),
            user: decode(user),
            password: password.map(decode),
            database: Some(decode(urls[0].path().trim_matches('/'))).filter(|it| !it.is_empty()),
            root_certificate,
        })
    }
}

pub struct Client {
    pub address: Address,
    http: reqwest::Client,
    /// The gateway that has answered last. Its window of changes has the device's cursor.
    preferred: usize,
}

#[derive(Deserialize)]
struct Refusal {
    error: RemoteError,
}

#[derive(Deserialize)]
struct RemoteError {
    code: String,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
}

fn unreachable(origin: &str, error: &dyn Error) -> PgError {
    let causes = std::iter::successors(Some(error), |it| (*it).source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    PgError::new(SqlState::CONNECTION_FAILURE, format!("could not sync with {origin}: {cause}"))
        .with_hint("Check that the URL names the HTTP port of a gateway. Edits stay in the queue.")
}

impl Client {
    pub fn new(address: Address) -> Result<Client, PgError> {
        cortex_tls::install_default();
        // A redirect or a proxy from the environment would receive the password.
        let mut builder = reqwest::Client::builder()
            .redirect(Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT);
        if let Some(path) = &address.root_certificate {
            let unreadable = |cause: &dyn Error| {
                let message = format!("could not read root certificate file \"{path}\": {cause}");
                PgError::new(SqlState::IO_ERROR, message).with_hint("Name a PEM file.")
            };
            let pem = std::fs::read(path).map_err(|it| unreadable(&it))?;
            let roots = Certificate::from_pem_bundle(&pem).map_err(|it| unreadable(&it))?;
            builder = builder.tls_certs_only(roots);
        } else if !address.origins[0].starts_with("https") {
            // The system may have no root certificates, and plain HTTP needs none.
            builder = builder.tls_certs_only([]);
        }
        let origin = &address.origins[0];
        let http = builder.build().map_err(|error| match cortex_tls::lacks_roots(&error) {
            true => PgError::new(
                SqlState::CONNECTION_FAILURE,
                format!("could not sync with {origin}: {}", cortex_tls::NO_ROOTS),
            )
            .with_hint("Install ca-certificates, or add ?sslrootcert=file to the URL."),
            false => unreachable(origin, &error),
        })?;
        Ok(Client { address, http, preferred: 0 })
    }

    /// Tries each gateway until one answers. Every request may be repeated.
    pub async fn post<R: DeserializeOwned>(
        &mut self,
        route: &str,
        request: &impl Serialize,
        timeout: Duration,
    ) -> Result<R, PgError> {
        let body = serde_json::to_vec(request).map_err(|it| PgError::internal(it.to_string()))?;
        let mut others = 1..self.address.origins.len();
        loop {
            match self.post_once(route, body.clone(), timeout).await {
                Err(error) if ["08", "53", "57"].contains(&&error.code.0[..2]) => {
                    self.preferred = (self.preferred + 1) % self.address.origins.len();
                    others.next().ok_or(error)?;
                }
                answer => return answer,
            }
        }
    }

    async fn post_once<R: DeserializeOwned>(
        &self,
        route: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<R, PgError> {
        let Address { origins, user, password, .. } = &self.address;
        let origin = &origins[self.preferred];
        let request = self.http.post(format!("{origin}/v1/sync/{route}"));
        let request = request.basic_auth(user, password.as_ref()).timeout(timeout);
        let response = request.header(CONTENT_TYPE, "application/json").body(body).send().await;
        let response = response.map_err(|error| unreachable(origin, &error))?;
        let status = response.status();
        let body = response.bytes().await.map_err(|error| unreachable(origin, &error))?;
        if status.is_success() {
            return serde_json::from_slice(&body).map_err(|error| unreachable(origin, &error));
        }
        let Ok(Refusal { error: remote }) = serde_json::from_slice(&body) else {
            return Err(unreachable(
                origin,
                &std::io::Error::other(format!("HTTP status {status}")),
            ));
        };
        let message = format!("could not sync with {origin}: {}", remote.message);
        let mut error = PgError::new(SqlState::raised(&remote.code), message);
        (error.detail, error.hint) = (remote.detail, remote.hint);
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_has_several_gateways_and_escaped_parts() {
        let text = "HTTPS://a%40b:p%2Fw:@x@one:8432,[::1]:443/my%20db?sslrootcert=ca.pem";
        let expected = Address {
            origins: vec!["https://one:8432".into(), "https://[::1]".into()],
            user: "a@b".into(),
            password: Some("p/w:@x".into()),
            database: Some("my db".into()),
            root_certificate: Some("ca.pem".into()),
        };
        assert_eq!(Address::parse(text).expect("an address"), expected);
    }

    #[test]
    fn invalid_address_is_refused_without_its_password() {
        for text in [
            "host=a password=secret",
            "postgres://u:secret@a/db",
            "http://a:8432",
            "http://u:secret@a:port",
            "http://u:secret@a?password=secret",
        ] {
            let error = Address::parse(text).expect_err(text);
            assert_eq!((error.code.0, error.message.contains("secret")), ("42601", false));
        }
    }
}
