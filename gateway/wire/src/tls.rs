//! Builds the TLS acceptor from the PEM files of a certificate and its key.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail};
use cortex_session_api::statement::Encryption;
use ring::digest;
use rustls::{
    CommonState, ProtocolVersion, ServerConfig,
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio_rustls::TlsAcceptor;

/// PEM files of the server's certificate chain and private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// Reads both files and returns an acceptor that does not request client certificates.
pub fn acceptor(files: &TlsFiles) -> Result<TlsAcceptor> {
    let describe = |path: &Path| format!("could not read {}", path.display());
    let chain = chain(files)?;
    let key = PrivateKeyDer::from_pem_file(&files.key).with_context(|| describe(&files.key))?;
    let provider = cortex_tls::provider();
    let key = provider.key_provider.load_private_key(key).with_context(|| describe(&files.key))?;
    // rustls would compare them too, but it cannot parse the version 1 certificates that
    // `openssl x509 -req` creates.
    if key.public_key().is_some_and(|public| memchr::memmem::find(&chain[0], &public).is_none()) {
        bail!("the TLS certificate and its key do not match");
    }
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Returns the certificate hash for channel binding: `tls-server-end-point` of RFC 5929. Returns
/// `None` if the signature algorithm names no hash function, as with Ed25519.
pub fn end_point(files: &TlsFiles) -> Result<Option<Vec<u8>>> {
    let chain = chain(files)?;
    let own = chain.first().and_then(|own| Some((own, signature_hash(own)?)));
    Ok(own.map(|(own, hash)| digest::digest(hash, own).as_ref().to_vec()))
}

/// Returns the parameters of a connection whose handshake is complete.
pub fn encryption(connection: &CommonState) -> Option<Encryption> {
    let is_13 = connection.protocol_version()? == ProtocolVersion::TLSv1_3;
    let cipher = connection.negotiated_cipher_suite()?.suite().as_str()?.replace("TLS13_", "TLS_");
    let bits = if cipher.contains("_128_") { 128 } else { 256 };
    Some(Encryption { version: if is_13 { "TLSv1.3" } else { "TLSv1.2" }, cipher, bits })
}

fn chain(files: &TlsFiles) -> Result<Vec<CertificateDer<'static>>> {
    let describe = || format!("could not read {}", files.cert.display());
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_file_iter(&files.cert)
        .with_context(describe)?
        .collect::<Result<_, _>>()
        .with_context(describe)?;
    if chain.is_empty() {
        bail!("{} holds no certificate", files.cert.display());
    }
    Ok(chain)
}

/// Returns the hash function of a certificate's signature. SHA-256 replaces the broken ones, as the
/// RFC requires.
fn signature_hash(certificate: &[u8]) -> Option<&'static digest::Algorithm> {
    const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
    const ECDSA_SHA2: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03];
    const ECDSA_SHA1: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04];
    // Certificate ::= SEQUENCE { tbsCertificate, SEQUENCE { OBJECT IDENTIFIER, ... }, ... }
    let (certificate, _) = element(certificate)?;
    let (_, behind_body) = element(certificate)?;
    let (algorithm, _) = element(behind_body)?;
    let (id, _) = element(algorithm)?;
    let (last, family) = id.split_last()?;
    match (family, last) {
        (RSA, 4 | 5 | 11) | (ECDSA_SHA1, 1) | (ECDSA_SHA2, 2) => Some(&digest::SHA256),
        (RSA, 12) | (ECDSA_SHA2, 3) => Some(&digest::SHA384),
        (RSA, 13) | (ECDSA_SHA2, 4) => Some(&digest::SHA512),
        _ => None,
    }
}

/// Returns the contents of a DER element and the bytes after it.
fn element(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (first, rest) = der.get(1..)?.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(*first), rest),
        0x81..=0x84 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    rest.split_at_checked(length)
}
