//! Chooses the cryptography of every TLS connection.

use std::sync::Arc;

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
