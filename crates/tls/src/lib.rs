//! Chooses the cryptography of every TLS connection, and recognizes missing root certificates.

use std::{error::Error, iter, sync::Arc};

use rustls::crypto::CryptoProvider;

/// Returns the provider for a client's or a server's configuration.
#[expect(deprecated, reason = "the alternative, aws-lc, would be a second library beside ring")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes the provider the default of the process, unless it has one. reqwest panics without one.
pub fn install_default() {
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// The cause for an error of `lacks_roots`.
pub const NO_ROOTS: &str = "HTTPS needs root certificates, and the system has none";

/// True if an HTTP client could not be built because the system has no root certificates. The
/// verifier has no error variant for this cause.
pub fn lacks_roots(error: &dyn Error) -> bool {
    iter::successors(Some(error), |it| (*it).source())
        .any(|it| it.to_string().contains("No CA certificates"))
}
