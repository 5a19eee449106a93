//! Verifies passwords.
//!
//! This module implements the server side of SCRAM-SHA-256 (RFC 5802 and 7677) as a state machine
//! over strings, with TLS channel binding (RFC 5929). It also creates the verifier that the catalog
//! stores instead of a password. `cortex_wire` handles the messages and sockets.
//!
//! A password is never stored, logged or compared. A role that does not exist or has no password
//! goes through the same exchange and fails at its end.

use std::{num::NonZeroU32, sync::LazyLock};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use cortex_errors::{PgError, SqlState};
use ring::{digest, hmac, pbkdf2, rand::SecureRandom};

/// The SASL mechanism that is always offered.
pub const MECHANISM: &str = "SCRAM-SHA-256";
/// The mechanism offered first over TLS. A man in the middle has another certificate and fails.
pub const MECHANISM_PLUS: &str = "SCRAM-SHA-256-PLUS";
/// The only supported channel binding type, which binds to the server's certificate.
const BINDING: &str = "p=tls-server-end-point";
/// PostgreSQL's default.
const ITERATIONS: u32 = 4096;
/// An imported verifier may have more iterations. The client bears their cost.
const ITERATIONS_MAX: u32 = 10_000_000;
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 18;
const KEY_BYTES: usize = digest::SHA256_OUTPUT_LEN;

/// Returns the error 28P01, which is identical for all causes.
pub fn wrong_password(user: &str) -> PgError {
    PgError::fatal(
        SqlState::INVALID_PASSWORD,
        format!("password authentication failed for user \"{user}\""),
    )
}

/// The stored form of a password. It can verify a proof but cannot produce one.
#[derive(Clone, Debug)]
pub struct Verifier {
    iterations: u32,
    /// base64, as the client gets it.
    salt: String,
    stored_key: [u8; KEY_BYTES],
    server_key: [u8; KEY_BYTES],
    /// True for a role that does not exist or has no password. Every proof fails.
    fake: bool,
}

impl Verifier {
    /// Reads `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`.
    pub fn parse(text: &str) -> Option<Verifier> {
        let rest = text.strip_prefix(MECHANISM)?.strip_prefix('$')?;
        let (parameters, keys) = rest.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let (stored_key, server_key) = keys.split_once(':')?;
        let iterations = iterations.parse().ok().filter(|n| (1..=ITERATIONS_MAX).contains(n))?;
        BASE64.decode(salt).ok()?;
        let key = |text: &str| BASE64.decode(text).ok()?.try_into().ok();
        Some(Verifier {
            iterations,
            salt: salt.to_owned(),
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
            fake: false,
        })
    }

    /// Returns a mock verifier. Its salt is stable per name, or a second attempt would reveal that
    /// the role does not exist. A `secret` of the cluster makes it stable across gateways too.
    pub fn fake(user: &str, secret: Option<&str>) -> Verifier {
        static OF_PROCESS: LazyLock<[u8; KEY_BYTES]> = LazyLock::new(rand::random);
        let salt =
            hmac_sha256(secret.map_or(OF_PROCESS.as_slice(), str::as_bytes), user.as_bytes());
        Verifier {
            iterations: ITERATIONS,
            salt: BASE64.encode(&salt[..SALT_BYTES]),
            stored_key: rand::random(),
            server_key: rand::random(),
            fake: true,
        }
    }

    fn from_password(password: &str, salt: &[u8]) -> Verifier {
        let (stored_key, server_key) = derive_keys(password.as_bytes(), salt, ITERATIONS);
        Verifier {
            iterations: ITERATIONS,
            salt: BASE64.encode(salt),
            stored_key,
            server_key,
            fake: false,
        }
    }

    /// Checks a password that the client sent in clear text. A mock takes the same time.
    pub fn matches(&self, password: &[u8]) -> bool {
        let salt = BASE64.decode(&self.salt).unwrap_or_default();
        let (stored_key, _) = derive_keys(password, &salt, self.iterations);
        stored_key == self.stored_key && !self.fake
    }
}

/// Returns the StoredKey and the ServerKey of a password.
fn derive_keys(
    password: &[u8],
    salt: &[u8],
    iterations: u32,
) -> ([u8; KEY_BYTES], [u8; KEY_BYTES]) {
    // As in PostgreSQL, a password that SASLprep rejects is used unchanged.
    let prepared = str::from_utf8(password).ok().and_then(|it| stringprep::saslprep(it).ok());
    let prepared = prepared.as_deref().map_or(password, str::as_bytes);
    let mut salted = [0; KEY_BYTES];
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, prepared, &mut salted);
    (sha256(&hmac_sha256(&salted, b"Client Key")), hmac_sha256(&salted, b"Server Key"))
}

impl std::fmt::Display for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (stored, server) = (BASE64.encode(self.stored_key), BASE64.encode(self.server_key));
        write!(f, "{MECHANISM}${}:{}${stored}:{server}", self.iterations, self.salt)
    }
}

/// Returns `SCRAM-SHA-256$4096:<salt>$<StoredKey>:<ServerKey>` for a new password, with a random
/// salt. A string that is already a verifier is kept, as by PostgreSQL's `ALTER ROLE`.
pub fn scram_verifier(password: &str) -> String {
    if Verifier::parse(password).is_some() {
        return password.to_owned();
    }
    let salt: [u8; SALT_BYTES] = random();
    Verifier::from_password(password, &salt).to_string()
}

/// The channel binding of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binding<'a> {
    /// The server cannot offer channel binding.
    Impossible,
    /// The server offered channel binding, and the client declined.
    Declined,
    /// The login is bound to this hash of the server's certificate.
    To(&'a [u8]),
}

/// The server side of one SCRAM exchange.
pub struct Exchange {
    verifier: Verifier,
    /// The client's first message without its GS2 header.
    client_first_bare: String,
    /// Expected binding data in the client's final message: the GS2 header and the certificate
    /// hash.
    bound: Vec<u8>,
    server_first: String,
    nonce: String,
}

impl Exchange {
    /// Processes the client's first message. `server_first` is the response.
    pub fn begin(
        verifier: Verifier,
        client_first: &str,
        binding: Binding<'_>,
    ) -> Result<Exchange, PgError> {
        let nonce: [u8; NONCE_BYTES] = random();
        Exchange::begin_with(verifier, client_first, binding, &BASE64.encode(nonce))
    }

    fn begin_with(
        verifier: Verifier,
        client_first: &str,
        binding: Binding<'_>,
        own: &str,
    ) -> Result<Exchange, PgError> {
        let mut parts = client_first.splitn(3, ',');
        let (Some(wanted), Some(identity), Some(bare)) = (parts.next(), parts.next(), parts.next())
        else {
            return Err(malformed());
        };
        check_binding(wanted, binding)?;
        if !identity.is_empty() {
            return Err(PgError::unsupported(
                "client uses authorization identity, but it is not supported",
                "Log in as the role itself.",
            ));
        }
        // `n=` is ignored as in Postgres: the user's name is the startup packet's.
        let mut attributes = bare.split(',');
        let user = attributes.next().is_some_and(|attribute| attribute.starts_with("n="));
        let client_nonce = attributes.next().and_then(|attribute| attribute.strip_prefix("r="));
        let (true, Some(client_nonce)) = (user, client_nonce) else { return Err(malformed()) };
        let printable = client_nonce.bytes().all(|byte| (0x21..=0x7e).contains(&byte));
        if client_nonce.is_empty() || !printable {
            return Err(malformed());
        }
        let nonce = format!("{client_nonce}{own}");
        Ok(Exchange {
            server_first: format!("r={nonce},s={},i={}", verifier.salt, verifier.iterations),
            client_first_bare: bare.to_owned(),
            bound: match binding {
                Binding::To(hash) => [format!("{wanted},{identity},").as_bytes(), hash].concat(),
                Binding::Impossible | Binding::Declined => format!("{wanted},{identity},").into(),
            },
            verifier,
            nonce,
        })
    }

    pub fn server_first(&self) -> &str {
        &self.server_first
    }

    /// Processes the client's final message. Returns the server's final message, or `None` if the
    /// proof is wrong.
    pub fn finish(&self, client_final: &str) -> Result<Option<String>, PgError> {
        let (without_proof, proof) = client_final.rsplit_once(",p=").ok_or_else(malformed)?;
        let mut attributes = without_proof.split(',');
        let binding = attributes.next().and_then(|attribute| attribute.strip_prefix("c="));
        let nonce = attributes.next().and_then(|attribute| attribute.strip_prefix("r="));
        let (Some(binding), Some(nonce)) = (binding, nonce) else { return Err(malformed()) };
        if BASE64.decode(binding).map_err(|_| malformed())? != self.bound {
            return Err(PgError::fatal(
                SqlState::INVALID_AUTHORIZATION,
                "SCRAM channel binding check failed",
            ));
        }
        if nonce != self.nonce {
            return Err(PgError::protocol("invalid SCRAM response: nonce does not match"));
        }
        let proof: [u8; KEY_BYTES] = BASE64
            .decode(proof)
            .ok()
            .and_then(|proof| proof.try_into().ok())
            .ok_or_else(malformed)?;
        let message = format!("{},{},{without_proof}", self.client_first_bare, self.server_first);
        let signature = hmac_sha256(&self.verifier.stored_key, message.as_bytes());
        let mut client_key = proof;
        client_key.iter_mut().zip(signature).for_each(|(byte, mask)| *byte ^= mask);
        // The comparison is of hashes, so its timing reveals nothing about the key.
        if self.verifier.fake || sha256(&client_key) != self.verifier.stored_key {
            return Ok(None);
        }
        let server = hmac_sha256(&self.verifier.server_key, message.as_bytes());
        Ok(Some(format!("v={}", BASE64.encode(server))))
    }
}

/// Checks that the client's channel binding flag matches the selected mechanism.
fn check_binding(wanted: &str, binding: Binding<'_>) -> Result<(), PgError> {
    let wrong = match (wanted, binding) {
        ("n", Binding::Impossible | Binding::Declined) | ("y", Binding::Impossible) => {
            return Ok(());
        }
        (BINDING, Binding::To(_)) => return Ok(()),
        // A downgrade: the stronger mechanism was removed from the server's list in transit.
        ("y", Binding::Declined) => {
            let error = PgError::fatal(
                SqlState::INVALID_AUTHORIZATION,
                "SCRAM channel binding negotiation error",
            );
            return Err(error.with_detail(
                "The client supports SCRAM channel binding but thinks the server does not. However, this server does support it.",
            ));
        }
        ("n" | "y", Binding::To(_)) => {
            "the client selected SCRAM-SHA-256-PLUS, but its message has no channel binding"
        }
        (_, Binding::To(_)) if wanted.starts_with("p=") => "unsupported SCRAM channel-binding type",
        _ if wanted.starts_with("p=") => {
            "the client selected SCRAM-SHA-256 without channel binding, but its message includes it"
        }
        _ => return Err(malformed()),
    };
    Err(PgError::protocol(wrong))
}

fn malformed() -> PgError {
    PgError::protocol("malformed SCRAM message")
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    if ring::rand::SystemRandom::new().fill(&mut bytes).is_err() {
        // The OS provides no randomness now, but it seeded the thread's generator earlier.
        rand::fill(&mut bytes[..]);
    }
    bytes
}

fn hmac_sha256(key: &[u8], data: &[u8]) -> [u8; KEY_BYTES] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data);
    tag.as_ref().try_into().unwrap_or_default()
}

fn sha256(data: &[u8]) -> [u8; KEY_BYTES] {
    digest::digest(&digest::SHA256, data).as_ref().try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    #[test]
    fn the_exchange_is_as_in_the_rfc() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("base64");
        let verifier = Verifier::from_password("pencil", &salt);
        let first = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
        let own = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let exchange = Exchange::begin_with(verifier, first, Binding::Impossible, own);
        let exchange = exchange.expect("first message");
        assert_eq!(
            exchange.server_first(),
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
        );
        let right = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                     p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(
            exchange.finish(right).expect("well formed").as_deref(),
            Some("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
        );
        let wrong = right.replace("p=dHz", "p=eHz");
        assert!(exchange.finish(&wrong).expect("well formed").is_none());
        assert!(exchange.finish(&right.replace("c=biws", "c=eSws")).is_err());
        assert!(exchange.finish("c=biws").is_err());
    }

    #[test]
    fn a_login_is_bound_to_the_certificate_if_the_client_says_so() {
        let begin = |first: &str, binding| {
            let verifier = Verifier::from_password("pencil", b"salt");
            Exchange::begin_with(verifier, first, binding, "own")
        };
        let (hash, other) = (b"hash".as_slice(), b"another".as_slice());
        let bound = begin("p=tls-server-end-point,,n=,r=nonce", Binding::To(hash)).expect("bound");
        let last = |hash: &[u8]| {
            let bound = [b"p=tls-server-end-point,,".as_slice(), hash].concat();
            format!("c={},r=nonceown,p={}", BASE64.encode(bound), BASE64.encode([0; KEY_BYTES]))
        };
        // A wrong proof is distinguished from a wrong certificate.
        assert!(bound.finish(&last(hash)).expect("the right certificate").is_none());
        let code = bound.finish(&last(other)).map(|_| ()).map_err(|error| error.code);
        assert_eq!(code, Err(SqlState::INVALID_AUTHORIZATION));

        assert!(begin("y,,n=,r=nonce", Binding::Impossible).is_ok());
        assert!(begin("n,,n=,r=nonce", Binding::Declined).is_ok());
        assert!(begin("y,,n=,r=nonce", Binding::Declined).is_err());
        assert!(begin("n,,n=,r=nonce", Binding::To(hash)).is_err());
        assert!(begin("p=tls-unique,,n=,r=nonce", Binding::To(hash)).is_err());
        assert!(begin("p=tls-server-end-point,,n=,r=nonce", Binding::Declined).is_err());
    }

    #[test]
    fn a_verifier_reads_back_as_written() {
        let text = scram_verifier("påss\u{a0}word");
        let verifier = Verifier::parse(&text).expect("a verifier");
        assert_eq!(verifier.to_string(), text);
        assert_eq!(scram_verifier(&text), text);
        assert!(Verifier::parse("SCRAM-SHA-256$0:AA==$AA==:AA==").is_none());
    }

    #[test]
    fn clear_text_password_matches_only_its_own_verifier() {
        let verifier = Verifier::from_password("a\u{a0}b", b"salt");
        assert!(verifier.matches("a\u{a0}b".as_bytes()) && verifier.matches(b"a b"));
        assert!(!verifier.matches(b"ab") && !verifier.matches(b"\xff"));
        assert!(!Verifier::fake("u", None).matches(b""));
        let salt = |user, secret| Verifier::fake(user, Some(secret)).salt;
        assert_eq!(salt("u", "a"), salt("u", "a"));
        assert!(salt("u", "a") != salt("v", "a") && salt("u", "a") != salt("u", "b"));
    }
}
