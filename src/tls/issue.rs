//! `tessaridb certs`: a certificate authority for one store, and node certificates signed by it.
//!
//! ```text
//!   DIR/ca.pem  DIR/ca.key        the CA; an existing one is reused
//!   DIR/NAME.pem  DIR/NAME.key    a node's certificate and key, for its client ports and its peer port
//! ```

use super::certificates::{CertificateError, CertificatePaths, chain, read_file};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CA: &str = "tessaridb development authority";
/// How many years the CA's certificate is valid.
const CA_YEARS: i16 = 10;
/// How many years a node's certificate is valid.
const NODE_YEARS: i16 = 2;

/// Why some or all certificates were not issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// Not a valid node name.
    #[error("{0:?} is not a valid node name: use letters, digits, dots and hyphens, or an IP address")]
    Name(String),
    /// A node is named `ca`, which is reserved for the CA's files.
    #[error("a node can't be named ca: ca.pem and ca.key are the CA's files")]
    Reserved,
    /// Only one of the CA's two files exists. The first path exists, and the second is missing.
    #[error("{} exists, but {} is missing: restore it, or remove both to create a new CA", .0.display(), .1.display())]
    IncompleteCa(PathBuf, PathBuf),
    /// The node has a key or certificate already, which may be in use.
    #[error("{} already exists: use --renew to replace a node's key and certificate", .0.display())]
    Exists(PathBuf),
    /// The CA, or a certificate to renew, can't be read.
    #[error(transparent)]
    CertificateAuthority(#[from] CertificateError),
    /// A certificate that was signed with the CA's key fails verification against the CA's certificate.
    #[error(
        "{} is not a CA that `tessaridb certs` created, or {} is not its key",
        .0.certificate.display(),
        .0.key.display()
    )]
    Foreign(CertificatePaths),
    /// A file can't be written.
    #[error("{}: {}", .0.display(), .1)]
    Write(PathBuf, io::Error),
    /// The certificate library failed.
    #[error("can't create a certificate: {0}")]
    Library(#[from] rcgen::Error),
}

/// Creates a CA in `directory`, unless there is one, and issues a certificate to each node. Returns the files written.
/// Writes nothing if a node already has a key or certificate and `renew` is false.
///
/// A certificate is valid for the node's name, the names in `also`, `localhost`, 127.0.0.1 and ::1, as server and as
/// client. A renewed one also keeps its former names. Keys are readable by their owner only.
///
/// # Errors
/// Files written before the error remain.
pub fn issue(directory: &Path, nodes: &[String], also: &[String], renew: bool) -> Result<Vec<PathBuf>, IssueError> {
    for node in nodes {
        check_name(node)?;
    }
    for name in also {
        check_name(name.strip_prefix("*.").unwrap_or(name))?;
    }
    let pair = |node: &String| [format!("{node}.key"), format!("{node}.pem")];
    let mut existing = nodes.iter().flat_map(pair).map(|file| directory.join(file));
    if let Some(existing) = existing.find(|path| !renew && fs::symlink_metadata(path).is_ok()) {
        return Err(IssueError::Exists(existing));
    }
    fs::create_dir_all(directory).map_err(|error| IssueError::Write(directory.to_owned(), error))?;
    let mut written = Vec::new();
    let ca = CertificateAuthority::load_or_create(directory, &mut written)?;
    for node in nodes {
        let key = KeyPair::generate()?;
        let also = [also, &former_names(&directory.join(format!("{node}.pem")))?].concat();
        let certificate = node_params(node, &also)?.signed_by(&key, &ca.issuer)?;
        ca.verify(certificate.der(), node)?;
        // The key and the certificate are replaced one after the other. A running node that reads them in between sees
        // that they don't match, and reads them again later.
        written.push(write(
            &directory.join(format!("{node}.key")),
            &key.serialize_pem(),
            0o600,
        )?);
        written.push(write(
            &directory.join(format!("{node}.pem")),
            &certificate.pem(),
            0o644,
        )?);
    }
    Ok(written)
}

/// The names of the certificate at `path`, if there is one.
fn former_names(path: &Path) -> Result<Vec<String>, IssueError> {
    if !path.exists() {
        return Ok(Vec::new());
    }
    Ok(super::fields::names(&chain(path, &read_file(path)?)?[0]).unwrap_or_default())
}

struct CertificateAuthority {
    files: CertificatePaths,
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Loads the CA in `directory`, or creates it.
    fn load_or_create(directory: &Path, written: &mut Vec<PathBuf>) -> Result<Self, IssueError> {
        let files = CertificatePaths {
            certificate: directory.join("ca.pem"),
            key: directory.join("ca.key"),
        };
        let CertificatePaths { certificate, key } = &files;
        let (der, pair) = match (certificate.exists(), key.exists()) {
            (true, true) => {
                let der = chain(certificate, &read_file(certificate)?)?.swap_remove(0);
                let pem = read_file(key)?;
                let pair = std::str::from_utf8(&pem)
                    .ok()
                    .and_then(|pem| KeyPair::from_pem(pem).ok());
                (der, pair.ok_or_else(|| CertificateError::NoKey(key.clone()))?)
            }
            (false, false) => {
                let pair = KeyPair::generate()?;
                let new = ca_params().self_signed(&pair)?;
                written.push(write(key, &pair.serialize_pem(), 0o600)?);
                written.push(write(certificate, &new.pem(), 0o644)?);
                (new.der().clone(), pair)
            }
            (true, false) => return Err(IssueError::IncompleteCa(certificate.clone(), key.clone())),
            (false, true) => return Err(IssueError::IncompleteCa(key.clone(), certificate.clone())),
        };
        Ok(Self {
            files,
            der,
            issuer: Issuer::new(ca_params(), pair),
        })
    }

    /// Verifies a certificate in the same way as a client that trusts only this CA.
    fn verify(&self, certificate: &CertificateDer<'_>, node: &str) -> Result<(), IssueError> {
        let proven = || -> Result<(), Box<dyn std::error::Error>> {
            let mut roots = RootCertStore::empty();
            roots.add(self.der.clone())?;
            let verifier =
                WebPkiServerVerifier::builder_with_provider(Arc::new(roots), super::crypto_provider()).build()?;
            verifier.verify_server_cert(certificate, &[], &ServerName::try_from(node)?, &[], UnixTime::now())?;
            Ok(())
        };
        proven().map_err(|_| IssueError::Foreign(self.files.clone()))
    }
}

/// Checks that the name is valid in a certificate and as a file name in the directory.
fn check_name(name: &str) -> Result<(), IssueError> {
    let wrong = || IssueError::Name(name.to_owned());
    if name.eq_ignore_ascii_case("ca") {
        return Err(IssueError::Reserved);
    }
    ServerName::try_from(name).map_err(|_| wrong())?;
    if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.:_".contains(&b)) {
        return Err(wrong());
    }
    Ok(())
}

fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    set_validity(&mut params, CA_YEARS);
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, CA);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn node_params(node: &str, also: &[String]) -> Result<CertificateParams, IssueError> {
    let mut names: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    if !names.iter().any(|name| name == node) {
        names.insert(0, node.to_owned());
    }
    for name in also {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    let mut params = CertificateParams::new(names)?;
    set_validity(&mut params, NODE_YEARS);
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, node);
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Makes the certificate valid for `years`. It starts yesterday, so that machines whose clocks are behind accept it.
fn set_validity(params: &mut CertificateParams, years: i16) {
    let today = jiff::Timestamp::now().to_zoned_datetime(jiff::tz::TimeZone::UTC).date();
    let from = today.yesterday().unwrap_or(today);
    // Limit the day to 28, so that the date exists in every year.
    let day = |of: jiff::civil::Date| of.day().min(28).unsigned_abs();
    params.not_before = date_time_ymd(from.year().into(), from.month().unsigned_abs(), day(from));
    params.not_after = date_time_ymd((from.year() + years).into(), from.month().unsigned_abs(), day(from));
}

/// Replaces a file atomically.
fn write(path: &Path, text: &str, mode: u32) -> Result<PathBuf, IssueError> {
    let failed = |error| IssueError::Write(path.to_owned(), error);
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    // Remove any temporary file that an interrupted run left behind, because it may have other file permissions than
    // `mode`.
    match fs::remove_file(&beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&beside)
        .map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    drop(file);
    fs::rename(&beside, path).map_err(failed)?;
    Ok(path.to_owned())
}
