//! Decides how a client must authenticate: by the rules of `--hba-file`, or by the default policy.
//!
//! `connection::startup` exchanges the messages, and `cortex_session_api::auth` verifies passwords.

pub mod hba;

pub(crate) mod os;

pub(crate) mod throttle;

use std::{fmt, net::SocketAddr};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    auth::Verifier,
    statement::{LoginRole, SqlService},
};

use self::hba::{Method, Rules};

/// The role whose password ends the trust in local clients.
const BOOTSTRAP_ROLE: &str = "postgres";

/// PostgreSQL's name for the host of a client on a Unix socket.
const LOCAL_HOST: &str = "[local]";

/// The client's end of a connection.
#[derive(Clone, Copy, Debug)]
pub enum Peer {
    Tcp {
        client: SocketAddr,
        server: SocketAddr,
    },
    /// `user_id` is the client's operating system user, if the kernel reports it.
    Unix {
        user_id: Option<u32>,
    },
}

impl Peer {
    pub fn is_on_this_host(self) -> bool {
        match self {
            Peer::Tcp { client, .. } => client.ip().to_canonical().is_loopback(),
            Peer::Unix { .. } => true,
        }
    }

    fn host(self) -> String {
        match self {
            Peer::Tcp { client, .. } => client.ip().to_canonical().to_string(),
            Peer::Unix { .. } => LOCAL_HOST.to_owned(),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Tcp { client, .. } => client.fmt(f),
            Peer::Unix { .. } => f.write_str(LOCAL_HOST),
        }
    }
}

/// A client's request to log in.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    pub user: &'a str,
    pub database: &'a str,
    pub peer: Peer,
    pub is_tls: bool,
}

/// The proof that a client still owes.
pub enum Requirement {
    Nothing,
    Scram(Verifier),
    /// The password in clear text.
    Password(Verifier),
}

/// Returns the proof that the client owes. Fails with 28000 if no proof can admit it.
pub async fn requirement(
    rules: Option<&Rules>,
    service: &dyn SqlService,
    attempt: Attempt<'_>,
) -> Result<Requirement, PgError> {
    let Attempt { user, database, peer, is_tls } = attempt;
    let role = service.login(user);
    let bootstrap = service.login(BOOTSTRAP_ROLE);
    // Every gateway has this verifier, and no client does.
    let secret = bootstrap.as_ref().and_then(|it| it.password.as_deref());
    let Some(rules) = rules else {
        let is_unsecured = bootstrap.is_some() && secret.is_none();
        return by_default(role, user, peer, is_unsecured, secret);
    };
    let method = rules.method(attempt, |group| service.is_member(user, group));
    let method =
        method.map_err(|error| refusal(format!("could not match pg_hba.conf: {error}")))?;
    let described = || {
        let encryption = if is_tls { "SSL encryption" } else { "no encryption" };
        format!("host \"{}\", user \"{user}\", database \"{database}\", {encryption}", peer.host())
    };
    match method {
        None => Err(refusal(format!("no pg_hba.conf entry for {}", described()))),
        Some(Method::Reject) => {
            Err(refusal(format!("pg_hba.conf rejects connection for {}", described())))
        }
        Some(Method::Scram) => Ok(Requirement::Scram(verifier(role, user, secret))),
        Some(Method::Password) => Ok(Requirement::Password(verifier(role, user, secret))),
        Some(Method::Peer) if !is_system_user(peer, user).await => {
            Err(refusal(format!("Peer authentication failed for user \"{user}\"")))
        }
        Some(Method::Trust | Method::Peer) => trust(role, user),
    }
}

/// Applies the policy without a rules file. `is_unsecured` is true while role postgres has no
/// password.
fn by_default(
    role: Option<LoginRole>,
    user: &str,
    peer: Peer,
    is_unsecured: bool,
    secret: Option<&str>,
) -> Result<Requirement, PgError> {
    let has_password = role.as_ref().is_some_and(|role| role.password.is_some());
    if is_unsecured && !has_password {
        // A local client can log in as postgres, so there is nothing to hide from it.
        if peer.is_on_this_host() {
            return trust(role, user);
        }
        if role.is_some() {
            let message =
                format!("role \"{user}\" has no password and may log in only from this machine");
            return Err(refusal(message).with_hint(
                "Set a password first: ALTER ROLE ... PASSWORD '...', or POSTGRES_PASSWORD for a \
                 new data directory.",
            ));
        }
    }
    Ok(Requirement::Scram(verifier(role, user, secret)))
}

fn trust(role: Option<LoginRole>, user: &str) -> Result<Requirement, PgError> {
    match role {
        Some(_) => Ok(Requirement::Nothing),
        None => Err(refusal(format!("role \"{user}\" does not exist"))),
    }
}

/// Returns the role's verifier. An unknown role and a role without a password get a mock, so that
/// the client cannot distinguish them from a wrong password.
fn verifier(role: Option<LoginRole>, user: &str, secret: Option<&str>) -> Verifier {
    let Some(stored) = role.and_then(|role| role.password) else {
        return Verifier::fake(user, secret);
    };
    Verifier::parse(&stored).unwrap_or_else(|| {
        tracing::error!(user, "the role's stored password is not a SCRAM verifier");
        Verifier::fake(user, secret)
    })
}

/// Returns true if the client runs as the operating system user of this name.
async fn is_system_user(peer: Peer, user: &str) -> bool {
    let Peer::Unix { user_id: Some(user_id) } = peer else { return false };
    // The lookup may query a directory service.
    let name = tokio::task::spawn_blocking(move || os::user_name(user_id)).await;
    name.is_ok_and(|name| name.as_deref() == Some(user))
}

fn refusal(message: String) -> PgError {
    PgError::fatal(SqlState::INVALID_AUTHORIZATION, message)
}

#[cfg(test)]
mod tests {
    use cortex_session_api::auth::scram_verifier;

    use super::*;

    pub(super) fn tcp(address: &str) -> Peer {
        let client = SocketAddr::new(address.parse().expect("an address"), 1);
        Peer::Tcp { client, server: client }
    }

    /// Returns the outcomes for a role without a password, a role with one, and an unknown role.
    fn outcomes(peer: Peer, is_unsecured: bool) -> [&'static str; 3] {
        let role = |password| Some(LoginRole { password });
        [role(None), role(Some(scram_verifier("x"))), None].map(|role| {
            match by_default(role, "u", peer, is_unsecured, None) {
                Ok(Requirement::Nothing) => "trust",
                Ok(Requirement::Scram(_)) => "scram",
                Ok(Requirement::Password(_)) => "password",
                Err(_) => "refuse",
            }
        })
    }

    #[test]
    fn default_policy_trusts_local_clients_only_until_postgres_has_a_password() {
        for local in [tcp("::ffff:127.0.0.1"), tcp("::1"), Peer::Unix { user_id: None }] {
            assert_eq!(outcomes(local, true), ["trust", "scram", "refuse"]);
            assert_eq!(outcomes(local, false), ["scram"; 3]);
        }
        assert_eq!(outcomes(tcp("10.0.0.1"), true), ["refuse", "scram", "scram"]);
        assert_eq!(outcomes(tcp("10.0.0.1"), false), ["scram"; 3]);
    }
}
