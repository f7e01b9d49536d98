//! Certificates for the client ports of a node, and connections that trust them.

use crate::process::run;
use crate::wait::TIMEOUT;
use rustls::client::WantsClientCert;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, ConfigBuilder, RootCertStore, StreamOwned, SupportedProtocolVersion, version,
};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

/// The client side of a TLS connection.
pub type Encrypted = StreamOwned<ClientConnection, TcpStream>;

/// A client's configuration, before it has a certificate.
pub type ClientBuilder = ConfigBuilder<ClientConfig, WantsClientCert>;

/// A CA and a node certificate, created with `tessaridb certs`.
#[derive(Clone)]
pub struct Certificates {
    dir: Arc<TempDir>,
    client: Arc<ClientConfig>,
}

impl Certificates {
    /// Creates a CA, and a certificate for a node named `node`.
    pub fn make() -> Self {
        let dir = Arc::new(tempfile::tempdir().expect("a temporary directory"));
        issue(dir.path(), "node");
        let client = client_builder(dir.path(), &version::TLS13, None).with_no_client_auth();
        Self {
            dir,
            client: Arc::new(client),
        }
    }

    /// The path of one of its files.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().expect("UTF-8").to_owned()
    }

    /// Makes or renews a node's certificate.
    pub fn issue(&self, node: &str) {
        issue(self.dir.path(), node);
    }

    /// Connects with TLS; `None` if the handshake fails.
    pub fn connect(&self, port: u16) -> Option<Encrypted> {
        connect_with(self.client.clone(), port)
    }

    /// The start of a client's configuration that trusts this CA, and the one in `also` (PEM).
    pub fn client_builder(&self, version: &'static SupportedProtocolVersion, also: Option<&str>) -> ClientBuilder {
        client_builder(self.dir.path(), version, also)
    }

    /// The certificate that a port presents.
    pub fn shown(&self, port: u16) -> CertificateDer<'static> {
        let encrypted = self.connect(port).expect("a handshake");
        encrypted.conn.peer_certificates().expect("a certificate")[0]
            .clone()
            .into_owned()
    }

    /// The certificate in one of its files.
    pub fn certificate(&self, name: &str) -> CertificateDer<'static> {
        let path = self.dir.path().join(name);
        CertificateDer::from_pem_file(path).expect("a certificate")
    }
}

fn client_builder(dir: &Path, version: &'static SupportedProtocolVersion, also: Option<&str>) -> ClientBuilder {
    let mut roots = RootCertStore::empty();
    let ca = CertificateDer::from_pem_file(dir.join("ca.pem")).expect("an authority");
    roots.add(ca).expect("a root");
    roots.add_parsable_certificates(also.map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM")));
    #[expect(deprecated, reason = "ring has no post-quantum algorithms: see .cargo/deny.toml")]
    let provider = Arc::new(ring::default_provider());
    ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .expect("a version")
        .with_root_certificates(roots)
}

/// Connects with TLS; `None` if the handshake fails.
pub fn connect_with(client: Arc<ClientConfig>, port: u16) -> Option<Encrypted> {
    let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.set_write_timeout(Some(TIMEOUT)).ok()?;
    stream.set_nodelay(true).ok()?;
    let name = ServerName::try_from("localhost").expect("a name");
    let session = ClientConnection::new(client, name).expect("a session");
    let mut encrypted = StreamOwned::new(session, stream);
    encrypted.conn.complete_io(&mut encrypted.sock).ok()?;
    Some(encrypted)
}

fn issue(dir: &Path, node: &str) {
    let directory = dir.to_str().expect("UTF-8");
    let (status, _, error) = run(&["certs", directory, "--renew", "--node", node], dir);
    assert_eq!(status, Some(0), "{error}");
}
