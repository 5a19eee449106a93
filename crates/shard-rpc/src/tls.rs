//! Mutual TLS between nodes, with certificates from the cluster's own certificate authority.
//!
//! A certificate is valid if that authority signed it and it names `NODE_NAME`. Addresses are not
//! checked, because they change. Any holder of such a certificate counts as a node.

use std::{
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use cortex_tls::provider;
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        self, AlertDescription, CertificateError as Doubt, ClientConfig, RootCertStore,
        ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
        server::WebPkiClientVerifier,
    },
};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// The DNS name that the certificate of every node carries.
pub const NODE_NAME: &str = "node.cortexdb.internal";

/// The protocol inside of TLS.
const HTTP_2: &[u8] = b"h2";

/// A node's TLS material, in PEM.
#[derive(Clone)]
pub struct TlsConfig {
    /// The cluster's authority.
    pub ca: String,
    /// This node's certificate.
    pub certificate: String,
    pub key: String,
}

impl std::fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsConfig { .. }")
    }
}

/// The certificates that replace those that the process started with.
static RENEWED: Mutex<Option<Arc<TlsConfig>>> = Mutex::new(None);

/// A value that is built from the certificates, and built again after they are renewed.
#[derive(Debug)]
pub(crate) struct Renewable<T>(Mutex<(Option<Arc<TlsConfig>>, T)>);

impl<T: Clone> Renewable<T> {
    pub fn new<E>(build: impl FnOnce() -> Result<T, E>) -> Result<Renewable<T>, E> {
        let used = RENEWED.lock().clone();
        Ok(Renewable(Mutex::new((used, build()?))))
    }

    pub fn get<E>(&self, build: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let (mut built, now) = (self.0.lock(), RENEWED.lock().clone());
        if built.0.as_ref().map(Arc::as_ptr) != now.as_ref().map(Arc::as_ptr) {
            *built = (now, build()?);
        }
        Ok(built.1.clone())
    }
}

impl TlsConfig {
    /// Checks these certificates, and makes all later connections of the process use them.
    pub fn renew_process(self) -> Result<(), String> {
        self.own_acceptor()?;
        *RENEWED.lock() = Some(Arc::new(self));
        Ok(())
    }

    fn current(&self) -> Arc<TlsConfig> {
        RENEWED.lock().clone().unwrap_or_else(|| Arc::new(self.clone()))
    }

    fn identity(&self) -> Identity {
        Identity::from_pem(&self.certificate, &self.key)
    }

    pub(crate) fn client(&self) -> ClientTlsConfig {
        let current = self.current();
        ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&current.ca))
            .identity(current.identity())
            .domain_name(NODE_NAME)
    }

    /// The authority, and this node's certificates with their key.
    fn read(
        &self,
    ) -> Result<(RootCertStore, Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
        let certificates = |pem: &str, what| -> Result<Vec<CertificateDer<'static>>, String> {
            let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
            let read = read.map_err(|error| format!("{what}: {error}"))?;
            if read.is_empty() { Err(format!("{what}: no certificate found")) } else { Ok(read) }
        };
        let mut roots = RootCertStore::empty();
        for authority in certificates(&self.ca, "the cluster's authority")? {
            roots.add(authority).map_err(|error| format!("the cluster's authority: {error}"))?;
        }
        let own = certificates(&self.certificate, "this process's certificate")?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())
            .map_err(|error| format!("this process's key: {error}"))?;
        Ok((roots, own, key))
    }

    /// Lets nodes of the cluster in.
    pub(crate) fn acceptor(&self) -> Result<TlsAcceptor, String> {
        self.current().own_acceptor()
    }

    fn own_acceptor(&self) -> Result<TlsAcceptor, String> {
        let (roots, own, key) = self.read()?;
        let provider = provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
            .build()
            .map_err(|error| error.to_string())?;
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map(|config| config.with_client_cert_verifier(verifier));
        let config = config.and_then(|config| config.with_single_cert(own, key));
        let mut config = config.map_err(|error| error.to_string())?;
        config.alpn_protocols.push(HTTP_2.to_vec());
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Like `client`, for connections without HTTP/2.
    pub(crate) fn connector(&self) -> Result<TlsConnector, String> {
        let (roots, own, key) = self.current().read()?;
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|config| {
                config.with_root_certificates(roots).with_client_auth_cert(own, key)
            });
        let mut config = config.map_err(|error| error.to_string())?;
        config.alpn_protocols.push(HTTP_2.to_vec());
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

/// Describes the certificate problem of a failed handshake; `None` if the connection broke for
/// another reason.
pub(crate) fn refusal(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    Some(match error {
        rustls::Error::NoCertificatesPresented => "it presented no cluster certificate".into(),
        rustls::Error::InvalidCertificate(doubt) => match doubt {
            Doubt::Expired | Doubt::ExpiredContext { .. } => "its certificate has expired".into(),
            Doubt::NotValidYet | Doubt::NotValidYetContext { .. } => {
                "its certificate is not valid yet: check the clocks of both hosts".into()
            }
            Doubt::UnknownIssuer | Doubt::BadSignature => {
                "its certificate is not signed by this process's cluster authority".into()
            }
            doubt => format!("its certificate is invalid: {doubt}"),
        },
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => {
                "it refuses this process's certificate, which has expired".into()
            }
            AlertDescription::CertificateRequired => {
                "it requires a cluster certificate, and this process has none".into()
            }
            // These alerts report a signature that is not the authority's.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "it refuses this process's certificate, which is not signed by its \
                 cluster authority"
                    .into()
            }
            alert => format!("it ended the TLS handshake ({alert:?})"),
        },
        error => format!("the TLS handshake failed: {error}"),
    })
}

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct CertificatePair {
    pub certificate: String,
    pub key: String,
}

impl std::fmt::Debug for CertificatePair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CertificatePair { .. }")
    }
}

/// A certificate could not be created.
#[derive(Debug, thiserror::Error)]
#[error("could not create a certificate: {0}")]
pub struct CertificateError(#[from] rcgen::Error);

/// Days for which certificates are valid by default.
pub const NODE_DAYS: u32 = 1826;
const AUTHORITY_DAYS: u32 = 7305;

fn expire_after(parameters: &mut CertificateParams, days: u32) {
    let validity = Duration::from_secs(u64::from(days) * 24 * 60 * 60);
    parameters.not_after = (SystemTime::now() + validity).into();
}

fn authority_parameters(cluster: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, format!("CortexDB cluster {cluster}"));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

/// Creates a certificate authority named after the cluster. Its key is needed only to sign node
/// certificates.
pub fn new_authority(cluster: &str) -> Result<CertificatePair, CertificateError> {
    let key = KeyPair::generate()?;
    let mut parameters = authority_parameters(cluster);
    expire_after(&mut parameters, AUTHORITY_DAYS);
    let certificate = parameters.self_signed(&key)?;
    Ok(CertificatePair { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Creates a node certificate, signed with the key that `new_authority` created for the same
/// `cluster`. `name` is only informational.
pub fn new_node(
    cluster: &str,
    authority_key: &str,
    name: &str,
) -> Result<CertificatePair, CertificateError> {
    new_node_for_days(cluster, authority_key, name, NODE_DAYS)
}

/// Like `new_node`, with a certificate that expires after the given number of days.
pub fn new_node_for_days(
    cluster: &str,
    authority_key: &str,
    name: &str,
    days: u32,
) -> Result<CertificatePair, CertificateError> {
    let issuer = Issuer::new(authority_parameters(cluster), KeyPair::from_pem(authority_key)?);
    let key = KeyPair::generate()?;
    let mut parameters = CertificateParams::new(vec![NODE_NAME.to_owned()])?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    expire_after(&mut parameters, days);
    let certificate = parameters.signed_by(&key, &issuer)?;
    Ok(CertificatePair { certificate: certificate.pem(), key: key.serialize_pem() })
}
