//! The certificate and key files of a node, reloaded on change.

use super::client_ca::CaSeparation;
use super::expiry::Expiry;
use arc_swap::ArcSwap;
use cluster::peer::{CredentialsError, PeerCredentials};
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum size of a PEM file in bytes.
pub const MAX_FILE_BYTES: u64 = 1 << 20;

/// Why a certificate and its key can't be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file can't be read.
    #[error("{}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// A file is larger than [`MAX_FILE_BYTES`].
    #[error("{} is larger than 1 MiB, too large for certificates or a key in PEM", .0.display())]
    TooLarge(PathBuf),
    /// The file contains no PEM certificate.
    #[error("{} holds no certificate in PEM", .0.display())]
    NoCertificate(PathBuf),
    /// The file contains no PEM private key.
    #[error("{} holds no private key in PEM", .0.display())]
    NoKey(PathBuf),
    /// The key belongs to another certificate.
    #[error("the key in {} does not match the certificate in {}", .0.key.display(), .0.certificate.display())]
    Mismatch(CertificatePaths),
    /// The TLS library rejects the certificate.
    #[error("the certificate can't be used: {0}")]
    Unusable(#[from] rustls::Error),
    /// The certificate, key and CA for connections between members don't fit together.
    #[error(transparent)]
    Member(#[from] CredentialsError),
    /// A client's certificate could open the port for members, or the other way round. The fields are subjects.
    #[error(
        "the clients' CA \"{clients}\" and the members' \"{members}\" share a key, or one has signed the other. Use \
         unrelated CAs for --kafka-client-authority and --cluster-authority"
    )]
    RelatedCas { clients: String, members: String },
}

/// The PEM files of a certificate and its key.
#[derive(Clone, Debug)]
pub struct CertificatePaths {
    /// The certificate chain.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// A value that is parsed from a set of PEM files.
pub(super) trait FromFiles: Sized + Send + Sync + 'static {
    /// `contents` has an item for each path. The first item is a certificate chain, the second is its key, and any
    /// further item is a CA. A single item is a CA.
    fn parse(paths: &[PathBuf], contents: &[Vec<u8>]) -> Result<Self, CertificateError>;

    /// Checks that this newly loaded value may replace the value in use.
    fn check_replacement(&self) -> Result<(), CertificateError> {
        Ok(())
    }

    /// Records this value's CAs in `separation`, or refuses them. It is the last step before the value is used.
    fn claim(self: &Arc<Self>, _separation: &CaSeparation) -> Result<(), CertificateError> {
        Ok(())
    }
}

impl FromFiles for CertifiedKey {
    fn parse(paths: &[PathBuf], contents: &[Vec<u8>]) -> Result<Self, CertificateError> {
        let certificate = paths[0].clone();
        let key = paths[1].clone();
        let chain = chain(&certificate, &contents[0])?;
        let der = PrivateKeyDer::from_pem_slice(&contents[1]).map_err(|_| CertificateError::NoKey(key.clone()))?;
        Self::from_der(chain, der, &super::crypto_provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => CertificateError::Mismatch(CertificatePaths { certificate, key }),
            error => error.into(),
        })
    }
}

impl FromFiles for PeerCredentials {
    fn parse(_: &[PathBuf], contents: &[Vec<u8>]) -> Result<Self, CertificateError> {
        Ok(Self::new(&contents[0], &contents[1], &contents[2])?)
    }

    /// Refuses a certificate that is not valid now, or that the CA did not issue. An operator may replace the CA file
    /// before the certificate. The node then keeps using the old CA and certificate until the files match again.
    fn check_replacement(&self) -> Result<(), CertificateError> {
        Ok(self.verify()?)
    }

    fn claim(self: &Arc<Self>, separation: &CaSeparation) -> Result<(), CertificateError> {
        separation.update(|in_use| in_use.members = Some(self.clone()))
    }
}

/// The certificates in use, and the state needed to detect changes of their files.
#[derive(Debug)]
pub(super) struct Certificates<T> {
    paths: Vec<PathBuf>,
    pub current: Arc<ArcSwap<T>>,
    pub expiry: Expiry,
    pub separation: CaSeparation,
    hashes: Mutex<FileHashes>,
    /// Hashes the files' contents to detect changes, so that no copy of the key file must stay in memory.
    hasher: RandomState,
}

/// Hashes of the contents of the certificate files, to detect changes.
#[derive(Debug, Default)]
struct FileHashes {
    /// The hash of the files in use.
    active: u64,
    /// The hash of unusable files that only the latest read has seen. An operator may be halfway through replacing the
    /// files, so their error is logged only if the next read finds the same hash.
    suspect: Option<u64>,
    /// The hash of the unusable certificate files for which an error was already logged.
    reported: Option<u64>,
}

/// The outcome of reading the certificate files again.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reload {
    Unchanged,
    Replaced,
    /// The files are unusable, perhaps only briefly, and should be read again soon.
    Suspect,
    /// The files were unusable at the previous read and still are. This read has logged the error.
    Refused,
}

impl<T: FromFiles> Certificates<T> {
    pub(super) fn open(paths: &[&Path], separation: CaSeparation) -> Result<Self, CertificateError> {
        let paths = Vec::from_iter(paths.iter().map(PathBuf::from));
        let hasher = RandomState::new();
        let (active, contents) = read(&paths, &hasher);
        let contents = contents?;
        let current = Arc::new(T::parse(&paths, &contents)?);
        current.claim(&separation)?;
        Ok(Self {
            current: Arc::new(ArcSwap::new(current)),
            separation,
            expiry: Expiry::of(&contents),
            paths,
            hashes: Mutex::new(FileHashes {
                active,
                ..FileHashes::default()
            }),
            hasher,
        })
    }

    /// Reads the files, and starts using them if they have changed. Blocks.
    pub(super) fn reload(&self) -> Reload {
        let (hash, contents) = read(&self.paths, &self.hasher);
        let mut seen = self.hashes.lock();
        let was_suspect = seen.suspect.take() == Some(hash);
        if hash == seen.active {
            seen.reported = None;
            return Reload::Unchanged;
        }
        match contents.and_then(|contents| self.install(&contents)) {
            Ok(()) => {
                seen.active = hash;
                seen.reported = None;
                tracing::info!(certificate = %self.paths[0].display(), "a new certificate is in use");
                Reload::Replaced
            }
            // The error for exactly these file contents is already logged, so don't log it again.
            Err(_) if seen.reported == Some(hash) => Reload::Unchanged,
            Err(error) if was_suspect => {
                seen.reported = Some(hash);
                tracing::warn!(%error, "the new certificate can't be used; the previous one stays in use");
                Reload::Refused
            }
            Err(_) => {
                seen.suspect = Some(hash);
                Reload::Suspect
            }
        }
    }

    fn install(&self, contents: &[Vec<u8>]) -> Result<(), CertificateError> {
        let new = Arc::new(T::parse(&self.paths, contents)?);
        new.check_replacement()?;
        new.claim(&self.separation)?;
        self.current.store(new);
        self.expiry.update(contents);
        Ok(())
    }
}

impl ResolvesServerCert for Certificates<CertifiedKey> {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

/// Reads all files. Also returns a hash of their contents, or of the error if a read fails.
fn read(paths: &[PathBuf], hasher: &RandomState) -> (u64, Result<Vec<Vec<u8>>, CertificateError>) {
    let contents: Result<Vec<_>, _> = paths.iter().map(|path| read_file(path)).collect();
    let hash = match &contents {
        Ok(bytes) => hasher.hash_one(bytes),
        Err(error) => hasher.hash_one(error.to_string()),
    };
    (hash, contents)
}

pub(super) fn read_file(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let failed = |error| CertificateError::Read(path.to_owned(), error);
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(failed)?;
    let mut text = text_file::decoded(file).take(MAX_FILE_BYTES + 1);
    text.read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(CertificateError::TooLarge(path.to_owned()));
    }
    Ok(bytes)
}

/// Parses the certificates in `pem`. Fails if there are none, or if one is malformed.
pub(super) fn chain(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    chain
        .ok()
        .filter(|chain| !chain.is_empty())
        .ok_or_else(|| CertificateError::NoCertificate(path.to_owned()))
}
