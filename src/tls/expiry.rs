//! When certificates expire.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// The time at which the certificates in use expire. All clones see the new time when the certificates are replaced.
#[derive(Clone, Debug, Default)]
pub struct Expiry(Arc<AtomicI64>);

impl Expiry {
    /// Computes the expiry from the contents of PEM files: a certificate chain, its key, and then any CA files. A
    /// single file is a CA file.
    pub(super) fn of(contents: &[Vec<u8>]) -> Self {
        let expiry = Self::default();
        expiry.update(contents);
        expiry
    }

    /// Recomputes the expiry. A chain expires with its earliest certificate. A CA file expires with its latest
    /// certificate, because the file may still contain a former CA.
    pub(super) fn update(&self, contents: &[Vec<u8>]) {
        let ends =
            |pem: &[u8]| Vec::from_iter(CertificateDer::pem_slice_iter(pem).filter_map(|der| not_after(&der.ok()?)));
        let (chain, ca_files) = match contents {
            [chain, _key, ca_files @ ..] => (ends(chain), ca_files),
            ca_files => (Vec::new(), ca_files),
        };
        let ca_certificates = ca_files.iter().filter_map(|pem| ends(pem).into_iter().max());
        let first = chain.into_iter().chain(ca_certificates).min();
        self.0.store(first.unwrap_or(i64::MAX), Relaxed);
    }

    /// The expiry time, in seconds since the epoch.
    pub fn seconds(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// The end of a certificate's validity, in seconds since the epoch.
fn not_after(certificate: &[u8]) -> Option<i64> {
    Some(crate::fields::parse(certificate)?.validity().not_after.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expiring_in(year: i32) -> Vec<u8> {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params
            .self_signed(&rcgen::KeyPair::generate().unwrap())
            .unwrap()
            .pem()
            .into_bytes()
    }

    #[test]
    fn the_first_certificate_that_is_needed_decides() {
        let early = expiring_in(2030);
        let late = expiring_in(2060);
        let both = [early.clone(), late.clone()].concat();
        let expiry = |chain: &[u8], ca: &[u8]| Expiry::of(&[chain.to_vec(), Vec::new(), ca.to_vec()]).seconds();
        assert_eq!(expiry(&both, &late), 1_893_456_000);
        assert_eq!(expiry(&late, &early), 1_893_456_000);
        assert_eq!(expiry(&late, &both), 2_840_140_800);
    }
}
