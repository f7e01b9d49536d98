//! The hosts for which a certificate is valid: its subject alternative names (RFC 5280, section 4.2.1.6).

use crate::expiry::fields;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use std::path::Path;

/// The object identifier 2.5.29.17, in DER.
const SUBJECT_ALT_NAME: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x11];
const DNS_NAME_TAG: u8 = 0x82;
const IP_ADDRESS_TAG: u8 = 0x87;

/// The host names and IP addresses of the first certificate in a PEM file, without wildcard names. IPv6 addresses are
/// in brackets. Empty if the file is unreadable. Blocks on the disk.
pub fn certified_hosts(path: &Path) -> Vec<String> {
    let certificate = CertificateDer::from_pem_file(path).ok();
    certificate.and_then(|der| hosts(&der)).unwrap_or_default()
}

fn hosts(certificate: &[u8]) -> Option<Vec<String>> {
    let signed = fields(fields(certificate)?.first()?)?;
    let extensions = fields(&content(signed.last()?)?)?;
    let mut extensions = extensions.iter().filter_map(|extension| fields(extension));
    let extension = extensions.find(|parts| parts.first().is_some_and(|id| *id == SUBJECT_ALT_NAME))?;
    let names = fields(&content(extension.last()?)?)?;
    Some(names.iter().filter_map(|name| host(name)).collect())
}

fn host(name: &[u8]) -> Option<String> {
    let bytes = content(name)?;
    match *name.first()? {
        DNS_NAME_TAG => String::from_utf8(bytes).ok().filter(|name| !name.contains('*')),
        IP_ADDRESS_TAG => Some(match <[u8; 4]>::try_from(bytes) {
            Ok(v4) => IpAddr::from(v4).to_string(),
            Err(v6) => format!("[{}]", IpAddr::from(<[u8; 16]>::try_from(v6).ok()?)),
        }),
        _ => None,
    }
}

/// A DER value without its tag and length.
fn content(der: &[u8]) -> Option<Vec<u8>> {
    let tagged = yasna::parse_der(der, |reader| reader.read_tagged_der()).ok()?;
    Some(tagged.value().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_are_listed_in_order_without_wildcards() {
        let names = ["db-1.internal", "*.internal", "10.0.0.1", "fd00::1"].map(String::from);
        let certified = rcgen::generate_simple_self_signed(names).unwrap();
        assert_eq!(
            hosts(certified.cert.der()).unwrap(),
            ["db-1.internal", "10.0.0.1", "[fd00::1]"]
        );
    }
}
