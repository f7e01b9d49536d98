//! When certificates expire.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// The time at which the certificates in use expire. All clones see the new time when the certificates are replaced.
#[derive(Clone, Debug, Default)]
pub struct Expiry(Arc<AtomicI64>);

impl Expiry {
    /// Computes the expiry from the contents of PEM files: a certificate chain, its key, and then any CA files.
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
        let ca_certificates = contents.iter().skip(2).filter_map(|pem| ends(pem).into_iter().max());
        let first = ends(&contents[0]).into_iter().chain(ca_certificates).min();
        self.0.store(first.unwrap_or(i64::MAX), Relaxed);
    }

    /// The expiry time, in seconds since the epoch.
    pub fn seconds(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// The encoded fields of a DER sequence.
pub(super) fn fields(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der())).ok()
}

/// The end of a certificate's validity (RFC 5280, section 4.1), in seconds since the epoch.
fn not_after(certificate: &[u8]) -> Option<i64> {
    const VERSION_TAG: u8 = 0xa0;
    let signed = fields(fields(certificate)?.first()?)?;
    // Find the certificate's validity period. It follows the optional version, the serial number, the signature
    // algorithm and the issuer.
    let validity = signed
        .iter()
        .skip_while(|field| field.first() == Some(&VERSION_TAG))
        .nth(3)?;
    let end = fields(validity)?.pop()?;
    let short = yasna::parse_der(&end, |reader| reader.read_utctime()).map(|time| time.datetime().unix_timestamp());
    let long =
        || yasna::parse_der(&end, |reader| reader.read_generalized_time()).map(|time| time.datetime().unix_timestamp());
    short.or_else(|_| long()).ok()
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
