//! TLS for the client ports, version 1.3 only, and the certificates of all ports.
//!
//! ```text
//!   files --(read again on change)--> Certificates --+
//!                                                     v
//!   accepted socket -> Acceptor::open -> first byte? -> handshake -> ClientStream
//! ```
//!
//! Entry points: [`NodeCertificate::open`] for a node, [`Acceptor`] for its ports, [`issue::issue`] for
//! `tessaridb certs`. A handshake runs in its connection's own task, so it never delays accepting.

mod acceptor;
mod certificates;
mod expiry;
mod hosts;
pub mod issue;
mod stream;

#[cfg(test)]
mod tests;

pub use acceptor::{AcceptError, Acceptor, send_close_notify, speaks_tls};
pub use certificates::{CertificateError, CertificatePaths, MAX_FILE_BYTES};
pub use expiry::Expiry;
pub use hosts::certified_hosts;
pub use stream::{ClientStream, SimulatedStream};

use certificates::{Certificates, FromFiles, Reload};
use cluster::peer::{PeerCredentials, Transport};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, version};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::tasks;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

/// How often the certificate and key files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait before reading the certificate files again, if they were unusable at a SIGHUP. An operator may
/// still be replacing them.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Certificates that are reloaded when their files change. Dropping this stops the reloading.
pub struct Watched<T> {
    certificates: Arc<Certificates<T>>,
    _watching: AbortOnDropHandle<()>,
}

/// The certificate of a node. All client ports share it.
pub type NodeCertificate = Watched<CertifiedKey>;
/// The certificate and the CA for connections between members.
pub type MemberCertificate = Watched<PeerCredentials>;

impl<T> Watched<T> {
    /// When the certificate or the CA expires.
    pub fn expiry(&self) -> Expiry {
        self.certificates.expiry.clone()
    }
}

impl NodeCertificate {
    /// Reads a certificate chain and its key, both PEM, and reads them again every two seconds and on SIGHUP.
    ///
    /// If the files change and are then unusable, this is logged once, and the previous certificate and key stay in
    /// use. A reload does not affect open connections.
    ///
    /// # Errors
    /// The certificate or its key can't be read or used.
    pub fn open(certificate: &Path, key: &Path) -> Result<Self, CertificateError> {
        Certificates::open(&[certificate, key]).map(watched)
    }

    /// The acceptor for a port. `protocol` is the port's name in ALPN, if it has one.
    ///
    /// # Errors
    /// The TLS library can't be set up.
    pub fn acceptor(&self, protocol: Option<&str>) -> Result<Acceptor, CertificateError> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])?
            .with_no_client_auth()
            .with_cert_resolver(self.certificates.clone());
        config.alpn_protocols = protocol.map(|name| name.as_bytes().to_vec()).into_iter().collect();
        // TLS session tickets let returning clients skip the signature of a full handshake. The keys that encrypt the
        // tickets exist only in this process, and rotate.
        config.ticketer = ring::Ticketer::new()?;
        Ok(Acceptor(Some(TlsAcceptor::from(Arc::new(config)))))
    }
}

impl MemberCertificate {
    /// Reads a certificate chain, its key and the store's CA, all PEM.
    ///
    /// # Errors
    /// One of the files can't be read or used.
    pub fn open(certificate: &Path, key: &Path, ca: &Path) -> Result<Self, CertificateError> {
        Certificates::open(&[certificate, key, ca]).map(watched)
    }

    /// Returns a transport with mutual TLS that always uses the most recently loaded certificate and CA.
    pub fn transport(&self) -> Transport {
        Transport::Tls(self.certificates.current.clone())
    }
}

/// Reads the certificates of a PEM file, at least one.
///
/// # Errors
/// The file can't be read or has no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    certificates::chain(path, &certificates::read_file(path)?)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn watched<T: FromFiles>(certificates: Certificates<T>) -> Watched<T> {
    let certificates = Arc::new(certificates);
    Watched {
        _watching: AbortOnDropHandle::new(tasks::spawn("certificates", watch(certificates.clone()))),
        certificates,
    }
}

async fn watch(certificates: Arc<Certificates<impl FromFiles>>) {
    use tokio::signal::unix::{SignalKind, signal};
    let mut hangup = signal(SignalKind::hangup())
        .inspect_err(
            |error| tracing::warn!(%error, "can't listen for SIGHUP; changed certificates are still found by polling"),
        )
        .ok();
    let mut round = storage::clock::ticks(POLL_INTERVAL);
    loop {
        let requested = tokio::select! {
            _ = round.tick() => false,
            Some(()) = async { hangup.as_mut()?.recv().await } => true,
        };
        if reload(&certificates).await == Reload::Suspect && requested {
            tokio::time::sleep(RETRY_INTERVAL).await;
            reload(&certificates).await;
        }
    }
}

/// Reads the certificate files on a blocking thread, and starts using them if they have changed and are valid.
async fn reload(certificates: &Arc<Certificates<impl FromFiles>>) -> Reload {
    let certificates = certificates.clone();
    let looked = tokio::task::spawn_blocking(move || certificates.reload()).await;
    looked.unwrap_or_else(|_| {
        tracing::error!("checking the certificate files failed; trying again later");
        Reload::Unchanged
    })
}
