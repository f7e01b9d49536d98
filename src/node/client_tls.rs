//! TLS on the client ports, as the flags configure it.

use crate::config::Tls;
use tls::{Acceptor, CaSeparation, CertificateError, ClientCa, Expiry, NodeCertificate, PortTls};

/// The certificates of the client ports. Their files are reloaded only while this value exists.
pub(super) struct ClientTls {
    certificate: Option<NodeCertificate>,
    client_ca: Option<ClientCa>,
    allows_tls12: bool,
}

impl ClientTls {
    pub fn open(flags: &Tls, separation: &CaSeparation) -> anyhow::Result<Self> {
        let certificate = match (&flags.tls_cert, &flags.tls_key) {
            (Some(certificate), Some(key)) => Some(NodeCertificate::open(certificate, key)?),
            _ if flags.require_client_tls => anyhow::bail!("--require-client-tls needs --tls-cert and --tls-key"),
            _ => None,
        };
        let client_ca = flags.kafka_client_authority.as_ref();
        Ok(Self {
            certificate,
            client_ca: client_ca.map(|ca| ClientCa::open(ca, separation.clone())).transpose()?,
            allows_tls12: flags.allow_tls12,
        })
    }

    pub fn is_enabled(&self) -> bool {
        self.certificate.is_some()
    }

    /// When the files expire, each with its label in the metrics.
    pub fn expiries(&self) -> Vec<(&'static str, Expiry)> {
        let own = self.certificate.iter().map(|own| ("clients", own.expiry()));
        let client_ca = self.client_ca.iter().map(|ca| ("client_ca", ca.expiry()));
        own.chain(client_ca).collect()
    }

    /// The acceptor for a port that asks for no certificates. `protocol` is the port's name in ALPN.
    pub fn acceptor(&self, protocol: Option<&str>) -> Result<Acceptor, CertificateError> {
        self.acceptor_with(protocol, None)
    }

    pub fn kafka_acceptor(&self) -> Result<Acceptor, CertificateError> {
        self.acceptor_with(None, self.client_ca.as_ref())
    }

    fn acceptor_with(&self, protocol: Option<&str>, ca: Option<&ClientCa>) -> Result<Acceptor, CertificateError> {
        let Some(certificate) = &self.certificate else {
            return Ok(Acceptor::plain());
        };
        certificate.acceptor(PortTls {
            protocol,
            allows_tls12: self.allows_tls12,
            client_ca: ca,
        })
    }
}
