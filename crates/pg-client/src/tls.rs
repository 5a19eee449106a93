//! TLS for connections to CortexDB and PostgreSQL.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result};
use rustls::{
    DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};

/// Returns settings that verify the server's certificate and host name against the PEM file
/// `ca`. Without a file they only encrypt, like `sslmode=require` in psql.
pub fn config(ca: Option<&Path>) -> Result<rustls::ClientConfig> {
    let provider = cortex_tls::provider();
    let trusted = ca.map(|file| Trusted::read(file, provider.clone())).transpose()?;
    let config = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { trusted, provider }))
        .with_no_client_auth();
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    trusted: Option<Trusted>,
    provider: Arc<CryptoProvider>,
}

/// Accepts a certificate that an authority in the file has signed, or that is in the file itself.
/// The usual rules reject a self-signed certificate that is marked as an authority, unlike psql.
#[derive(Debug)]
struct Trusted {
    pinned: Vec<CertificateDer<'static>>,
    usual: Arc<WebPkiServerVerifier>,
}

impl Trusted {
    fn read(file: &Path, provider: Arc<CryptoProvider>) -> Result<Trusted> {
        let describe = || format!("could not read {}", file.display());
        let pinned = CertificateDer::pem_file_iter(file).with_context(describe)?;
        let pinned: Vec<_> = pinned.collect::<Result<_, _>>().with_context(describe)?;
        let mut roots = RootCertStore::empty();
        for authority in &pinned {
            roots.add(authority.clone()).with_context(describe)?;
        }
        let usual = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
        Ok(Trusted { pinned, usual: usual.with_context(describe)? })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        match trusted.usual.verify_server_cert(own, intermediates, name, ocsp, now) {
            // `Other` holds the complaint about an authority. The validity is checked before it.
            Err(Error::InvalidCertificate(rustls::CertificateError::Other(_)))
                if trusted.pinned.contains(own) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            own,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            own,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
