//! The CAs of client certificates, and their separation from the CAs of the members.
//!
//! A certificate from the members' CA gives access to all data. So no certificate may be valid for both ports. The two
//! CA files are reloaded independently, and [`CaSeparation`] compares each new file with the other one in use.

use crate::certificates::{CertificateError, FromFiles, chain};
use cluster::peer::PeerCredentials;
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use std::path::PathBuf;
use std::sync::Arc;
use x509_parser::certificate::X509Certificate;

/// The contents of the file with the clients' CAs.
#[derive(Debug)]
pub struct ClientRoots {
    /// Accepts a client without a certificate, too.
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    certificates: Vec<CertificateDer<'static>>,
}

impl FromFiles for ClientRoots {
    fn parse(paths: &[PathBuf], contents: &[Vec<u8>]) -> Result<Self, CertificateError> {
        let certificates = chain(&paths[0], &contents[0])?;
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots.add(certificate.clone())?;
        }
        let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), super::crypto_provider());
        let verifier = builder.allow_unauthenticated().build();
        let verifier = verifier.map_err(|_| CertificateError::NoCertificate(paths[0].clone()))?;
        Ok(Self { verifier, certificates })
    }

    fn claim(self: &Arc<Self>, separation: &CaSeparation) -> Result<(), CertificateError> {
        separation.update(|in_use| in_use.clients = Some(self.clone()))
    }
}

/// The CAs that a node uses for clients and for members. All clones share them.
#[derive(Clone, Debug, Default)]
pub struct CaSeparation(Arc<Mutex<CasInUse>>);

#[derive(Clone, Debug, Default)]
pub(super) struct CasInUse {
    clients: Option<Arc<ClientRoots>>,
    pub members: Option<Arc<PeerCredentials>>,
}

impl CaSeparation {
    /// Applies `change`, unless the clients' and the members' CAs are related afterwards.
    pub(super) fn update(&self, change: impl FnOnce(&mut CasInUse)) -> Result<(), CertificateError> {
        let mut in_use = self.0.lock();
        let mut changed = in_use.clone();
        change(&mut changed);
        if let (Some(clients), Some(members)) = (&changed.clients, &changed.members) {
            for client_ca in &clients.certificates {
                let client_ca = parse(client_ca)?;
                for of_members in members.certificates() {
                    check_unrelated(&client_ca, &parse(of_members)?)?;
                }
            }
            members.exclude_clients(clients.verifier.clone());
        }
        *in_use = changed;
        Ok(())
    }

    /// Whether the port for members would accept this certificate chain. [`Self::update`] can't rule that out: a client
    /// may send intermediate certificates that link the two CAs.
    pub(super) fn is_member(&self, chain: &[CertificateDer<'_>]) -> bool {
        let members = self.0.lock().members.clone();
        members.is_some_and(|members| members.verify_chain(chain).is_ok())
    }
}

fn parse<'d>(der: &'d [u8]) -> Result<X509Certificate<'d>, CertificateError> {
    crate::fields::parse(der).ok_or(rustls::Error::from(rustls::CertificateError::BadEncoding).into())
}

fn check_unrelated(clients: &X509Certificate<'_>, members: &X509Certificate<'_>) -> Result<(), CertificateError> {
    let (client_key, member_key) = (clients.public_key(), members.public_key());
    let is_related = client_key.subject_public_key == member_key.subject_public_key
        || clients.verify_signature(Some(member_key)).is_ok()
        || members.verify_signature(Some(client_key)).is_ok();
    if is_related {
        return Err(CertificateError::RelatedCas {
            clients: clients.subject().to_string(),
            members: members.subject().to_string(),
        });
    }
    Ok(())
}
