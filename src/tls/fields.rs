//! Reads the fields of a certificate (RFC 5280, section 4).

use cluster::catalog::print_attribute;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use std::path::Path;
use x509_parser::asn1_rs::ToDer;
use x509_parser::prelude::{AttributeTypeAndValue, GeneralName, X509Certificate, parse_x509_certificate};

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// The certificate's subject, in the form in which users are declared for it.
pub(super) fn subject(der: &[u8]) -> Option<String> {
    let print = |attribute: &AttributeTypeAndValue<'_>| {
        let oid = attribute.attr_type().to_id_string();
        let value = attribute.attr_value().to_der_vec().ok()?;
        Some(print_attribute(&oid, &value, attribute.as_str().ok()))
    };
    let mut parts = Vec::new();
    for part in parse(der)?.subject().iter() {
        parts.push(part.iter().map(print).collect::<Option<Vec<_>>>()?.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

/// The host names and IP addresses of the first certificate in a PEM file, without wildcard names. IPv6 addresses are
/// in brackets. Empty if the file is unreadable. Blocks on the disk.
pub fn certified_hosts(path: &Path) -> Vec<String> {
    let certificate = CertificateDer::from_pem_file(path).ok();
    certificate.and_then(|der| hosts(&der)).unwrap_or_default()
}

fn hosts(der: &[u8]) -> Option<Vec<String>> {
    let certificate = parse(der)?;
    let names = certificate.subject_alternative_name().ok()??;
    Some(names.value.general_names.iter().filter_map(host).collect())
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) if !name.contains('*') => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => Some(match <[u8; 4]>::try_from(bytes) {
            Ok(v4) => IpAddr::from(v4).to_string(),
            Err(_) => format!("[{}]", IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?)),
        }),
        _ => None,
    }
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
