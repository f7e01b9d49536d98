//! CAs and certificates for Kafka clients.

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair};

/// A certificate with its key, both PEM. `chain` begins with the certificate, and leaves out the root.
pub struct Identity {
    pub chain: String,
    pub key: String,
}

pub struct Ca {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
    /// The certificates between an issued one and the root.
    intermediates: String,
}

/// Parameters for the subject `CN=common_name,O=Shop`.
pub fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Shop");
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn ca_named(name: &str) -> CertificateParams {
    let mut params = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

impl Ca {
    pub fn root(name: &str) -> Self {
        Self::with_key(name, KeyPair::generate().expect("a key"))
    }

    fn with_key(name: &str, key: KeyPair) -> Self {
        let params = ca_named(name);
        Self {
            pem: params.self_signed(&key).expect("a CA").pem(),
            issuer: Issuer::new(params, key),
            intermediates: String::new(),
        }
    }

    /// Another root with the same key.
    pub fn renamed(&self, name: &str) -> Self {
        let key = KeyPair::from_pem(&self.issuer.key().serialize_pem()).expect("a key");
        Self::with_key(name, key)
    }

    pub fn intermediate(&self, name: &str) -> Self {
        let params = ca_named(name);
        let key = KeyPair::generate().expect("a key");
        let pem = params.signed_by(&key, &self.issuer).expect("a CA").pem();
        Self {
            intermediates: format!("{pem}{}", self.intermediates),
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    pub fn issue(&self, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let own = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        Identity {
            chain: own + &self.intermediates,
            key: key.serialize_pem(),
        }
    }
}
