//! TLS for the client ports, and the certificates of all ports.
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
mod client_ca;
mod expiry;
mod fields;
pub mod issue;
mod noting_verifier;
mod stream;

#[cfg(test)]
mod tests;

pub use acceptor::{AcceptError, Acceptor, PortTls, send_close_notify, speaks_tls};
pub use certificates::{CertificateError, CertificatePaths, MAX_FILE_BYTES};
pub use client_ca::{CaSeparation, ClientRoots};
pub use cluster::peer::crypto_provider;
pub use expiry::Expiry;
pub use fields::certified_hosts;
pub use stream::{ClientStream, SimulatedStream};

use certificates::{Certificates, FromFiles, Reload};
use cluster::peer::{PeerCredentials, Transport};
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::tasks;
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
/// The CAs of client certificates.
pub type ClientCa = Watched<ClientRoots>;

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
        Certificates::open(&[certificate, key], CaSeparation::default()).map(watched)
    }

    /// The acceptor for a port.
    ///
    /// # Errors
    /// The TLS library can't be set up.
    pub fn acceptor(&self, port: PortTls<'_>) -> Result<Acceptor, CertificateError> {
        Ok(Acceptor::tls(self, port)?)
    }
}

impl ClientCa {
    /// Reads a PEM file with CA certificates, and reads it again as [`NodeCertificate::open`] does.
    ///
    /// # Errors
    /// The file can't be read or used, or one of its CAs is related to the members' CA in `separation`.
    pub fn open(ca: &Path, separation: CaSeparation) -> Result<Self, CertificateError> {
        Certificates::open(&[ca], separation).map(watched)
    }
}

impl MemberCertificate {
    /// Reads a certificate chain, its key and the store's CA, all PEM.
    ///
    /// # Errors
    /// One of the files can't be read or used, or the CA is related to the clients' CA in `separation`.
    pub fn open(certificate: &Path, key: &Path, ca: &Path, separation: CaSeparation) -> Result<Self, CertificateError> {
        Certificates::open(&[certificate, key, ca], separation).map(watched)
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
