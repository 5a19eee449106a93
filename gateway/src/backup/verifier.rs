//! Verifies the certificate of a gateway against the file of `--tls-ca`.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result};
use rustls::{
    DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};

/// Accepts a certificate that an authority in the file has signed, or that is in the file itself.
/// The usual rules reject a self-signed certificate that is marked as an authority; psql accepts it.
#[derive(Debug)]
pub(super) struct Verifier {
    pinned: Vec<CertificateDer<'static>>,
    usual: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    pub fn read(file: &Path, provider: Arc<CryptoProvider>) -> Result<Verifier> {
        let describe = || format!("could not read {}", file.display());
        let pinned = CertificateDer::pem_file_iter(file).with_context(describe)?;
        let pinned: Vec<_> = pinned.collect::<Result<_, _>>().with_context(describe)?;
        let mut roots = RootCertStore::empty();
        for authority in &pinned {
            roots.add(authority.clone()).with_context(describe)?;
        }
        let usual = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
        Ok(Verifier { pinned, usual: usual.with_context(describe)? })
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
        match self.usual.verify_server_cert(own, intermediates, name, ocsp, now) {
            // `Other` holds the complaint about an authority. The validity is checked before it.
            Err(Error::InvalidCertificate(rustls::CertificateError::Other(_)))
                if self.pinned.contains(own) =>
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
        self.usual.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
