//! The certificates of connections between members.

use parking_lot::Mutex;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig, version};
use std::fmt;
use std::sync::Arc;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// The cryptography of all TLS connections of a node.
#[expect(deprecated, reason = "ring has no post-quantum algorithms: see .cargo/deny.toml")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Invalid: the certificate, the key or the CA can't be used.
#[derive(Debug, thiserror::Error)]
#[error("invalid certificate, key or CA certificate for peer connections: {0}")]
pub struct CredentialsError(String);

fn invalid(error: impl fmt::Display) -> CredentialsError {
    CredentialsError(error.to_string())
}

/// A node's certificate and key, and the certificate authority of the store.
#[derive(derive_more::Debug)]
#[debug("PeerCredentials(..)")]
pub struct PeerCredentials {
    pub(super) client: ClientTlsConfig,
    pub(super) server: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    ca_certificates: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// Recognises the certificates of clients, if the node accepts any.
    clients: Mutex<Option<Arc<dyn ClientCertVerifier>>>,
}

impl PeerCredentials {
    /// Reads three PEM texts: the node's certificate chain, for server and client use; its private key; and the
    /// certificates of the CA.
    ///
    /// # Errors
    /// One of the texts is malformed, or the key belongs to another certificate.
    pub fn new(certificate: &[u8], key: &[u8], ca: &[u8]) -> Result<Self, CredentialsError> {
        let parse = |pem| {
            CertificateDer::pem_slice_iter(pem)
                .collect::<Result<Vec<_>, _>>()
                .map_err(invalid)
        };
        let chain = parse(certificate)?;
        let ca_certificates = parse(ca)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(ca_certificates.clone());
        let provider = crypto_provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
        let verifier = verifier.build().map_err(invalid)?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])
            .map_err(invalid)?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), PrivateKeyDer::from_pem_slice(key).map_err(invalid)?)
            .map_err(invalid)?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would skip the check of a certificate that has expired.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let client = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(ca))
            .identity(Identity::from_pem(certificate, key));
        let server = Arc::new(server);
        Ok(Self {
            client,
            server,
            chain,
            ca_certificates,
            verifier,
            clients: Mutex::default(),
        })
    }

    /// Checks that a member with the same CA would accept the certificate now.
    ///
    /// # Errors
    /// The certificate is from another CA, has expired, or is not valid yet.
    pub fn verify(&self) -> Result<(), CredentialsError> {
        self.verify_chain(&self.chain)
    }

    /// The certificates of the CA, and those of the node's own chain.
    pub fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.ca_certificates.iter().chain(&self.chain)
    }

    /// Checks that this node would accept `chain` from a member now.
    ///
    /// # Errors
    /// As for [`Self::verify`].
    pub fn verify_chain(&self, chain: &[CertificateDer<'_>]) -> Result<(), CredentialsError> {
        verify(&*self.verifier, chain)
    }

    /// Makes the port for members refuse each chain that `clients` accepts, even if the members' CA accepts it too.
    pub fn exclude_clients(&self, clients: Arc<dyn ClientCertVerifier>) {
        *self.clients.lock() = Some(clients);
    }

    pub(super) fn is_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        let clients = self.clients.lock().clone();
        clients.is_some_and(|clients| verify(&*clients, chain).is_ok())
    }
}

fn verify(verifier: &dyn ClientCertVerifier, chain: &[CertificateDer<'_>]) -> Result<(), CredentialsError> {
    let (own, intermediates) = chain.split_first().ok_or_else(|| invalid("no certificate"))?;
    let verified = verifier.verify_client_cert(own, intermediates, UnixTime::now());
    verified.map(drop).map_err(invalid)
}
