//! Reads the fields of a certificate (RFC 5280, section 4).

use cluster::catalog::print_attribute;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use std::path::Path;
use x509_parser::prelude::{GeneralName, X509Certificate, parse_x509_certificate};
use yasna::tags::{TAG_IA5STRING, TAG_PRINTABLESTRING, TAG_TELETEXSTRING, TAG_UTF8STRING};
use yasna::{ASN1Result, BERReader, PCBit};

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// The certificate's subject, in the form in which users are declared for it. `None` if it is malformed.
pub(super) fn subject(der: &[u8]) -> Option<String> {
    print_name(parse(der)?.subject().as_raw())
}

/// x509-parser ignores the rest of a name after a malformed part, so that one name could pass for another. yasna fails.
fn print_name(der: &[u8]) -> Option<String> {
    let read_part = |part: BERReader<'_, '_>| Ok(part.collect_set_of(read_attribute)?.join("+"));
    let mut parts = yasna::parse_der(der, |name| name.collect_sequence_of(read_part)).ok()?;
    parts.reverse();
    Some(parts.join(","))
}

fn read_attribute(attribute: BERReader<'_, '_>) -> ASN1Result<String> {
    attribute.read_sequence(|fields| {
        let oid = fields.next().read_oid()?.to_string();
        let der = fields.next().read_der()?;
        let value = yasna::parse_der(&der, |value| value.read_tagged_der())?;
        let is_ascii = [TAG_PRINTABLESTRING, TAG_IA5STRING, TAG_TELETEXSTRING].contains(&value.tag());
        let is_text = value.tag() == TAG_UTF8STRING || is_ascii && value.value().is_ascii();
        let text = str::from_utf8(value.value()).ok();
        let text = text.filter(|_| is_text && value.pcbit() == PCBit::Primitive);
        Ok(print_attribute(&oid, &der, text))
    })
}

/// The host names and IP addresses of the first certificate in a PEM file, without wildcard names. IPv6 addresses are
/// in brackets. Empty if the file is unreadable. Blocks on the disk.
pub fn certified_hosts(path: &Path) -> Vec<String> {
    let pem = crate::certificates::read_file(path).unwrap_or_default();
    let certificate = CertificateDer::from_pem_slice(&pem).ok();
    certificate.and_then(|der| hosts(&der)).unwrap_or_default()
}

fn hosts(der: &[u8]) -> Option<Vec<String>> {
    let exact = names(der)?.into_iter().filter(|name| !name.contains('*'));
    let bracketed = |name: String| if name.contains(':') { format!("[{name}]") } else { name };
    Some(exact.map(bracketed).collect())
}

/// The host names and IP addresses for which a certificate is valid.
pub(super) fn names(der: &[u8]) -> Option<Vec<String>> {
    let certificate = parse(der)?;
    let names = certificate.subject_alternative_name().ok()??;
    Some(names.value.general_names.iter().filter_map(host).collect())
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => Some(match <[u8; 4]>::try_from(bytes) {
            Ok(v4) => IpAddr::from(v4).to_string(),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string(),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_name_is_not_printed_as_its_intact_part() {
        let encode = |tag: u8, content: &[u8]| [&[tag, content.len() as u8], content].concat();
        let part = |attribute: &[u8]| encode(0x31, &encode(0x30, attribute));
        let print = |parts: &[&[u8]]| print_name(&encode(0x30, &parts.concat()));
        let intact = part(b"\x06\x03\x55\x04\x03\x0c\x01a");
        assert_eq!(print(&[&intact]).unwrap(), "CN=a");
        assert_eq!(print(&[&intact, &encode(0x31, &[]), &intact]).unwrap(), "CN=a,,CN=a");
        assert_eq!(print(&[&part(b"\x06\x03\x55\x04\x03\x8c\x01a")]).unwrap(), "CN=#8c0161");
        let without_value = part(b"\x06\x03\x55\x04\x03");
        let two_values = part(b"\x06\x03\x55\x04\x03\x0c\x01a\x0c\x01b");
        let padded_type = part(b"\x06\x04\x55\x04\x80\x03\x0c\x01a");
        for malformed in [without_value, two_values, padded_type] {
            assert_eq!(print(&[&intact, &malformed]), None, "{malformed:x?}");
        }
    }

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
