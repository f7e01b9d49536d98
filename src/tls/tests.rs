//! TLS over real sockets and files.

use super::*;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion, version};
use std::assert_matches;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

fn issued(nodes: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let nodes: Vec<String> = nodes.iter().map(|node| (*node).to_owned()).collect();
    issue::issue(dir.path(), &nodes, &[], false).unwrap();
    dir
}

fn open(dir: &Path, node: &str) -> Result<NodeCertificate, CertificateError> {
    NodeCertificate::open(&dir.join(format!("{node}.pem")), &dir.join(format!("{node}.key")))
}

fn client(dir: &Path, versions: &[&'static SupportedProtocolVersion]) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    let ca = dir.join("ca.pem");
    for der in certificates::chain(&ca, &fs::read(&ca).unwrap()).unwrap() {
        roots.add(der).unwrap();
    }
    let config = ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

/// Opens one connection through `server_tls` while `client` uses its other end.
async fn meet<F: Future>(
    server_tls: &Acceptor,
    client: impl FnOnce(TcpStream) -> F,
) -> (Result<ClientStream, AcceptError>, F::Output) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = async {
        let (stream, _) = listener.accept().await.unwrap();
        server_tls.open(stream).await
    };
    let requested = async { client(TcpStream::connect(address).await.unwrap()).await };
    tokio::join!(served, requested)
}

/// The certificate that a client receives for `name`.
async fn shown(server_tls: &Acceptor, dir: &Path, name: &'static str) -> io::Result<Vec<u8>> {
    let connector = client(dir, &[&version::TLS13]);
    let name = ServerName::try_from(name).unwrap();
    let (served, shown) = meet(server_tls, |stream| async move {
        let stream = connector.connect(name, stream).await?;
        Ok(stream.get_ref().1.peer_certificates().unwrap()[0].to_vec())
    })
    .await;
    if shown.is_ok() {
        assert_matches!(served, Ok(ClientStream::Tls(_)));
    }
    shown
}

#[tokio::test]
async fn a_node_is_known_by_its_name_localhost_and_its_addresses() {
    let dir = issued(&["one.example", "two"]);
    let tls = open(dir.path(), "one.example").unwrap();
    let server_tls = tls.acceptor(PortTls::default()).unwrap();
    for name in ["one.example", "localhost", "127.0.0.1", "::1"] {
        shown(&server_tls, dir.path(), name).await.unwrap();
    }
    assert!(shown(&server_tls, dir.path(), "two").await.is_err());
    let stranger = issued(&["one.example"]);
    assert!(shown(&server_tls, stranger.path(), "localhost").await.is_err());
}

#[tokio::test]
async fn plain_text_clients_are_recognised() {
    let dir = issued(&["n"]);
    let server_tls = open(dir.path(), "n").unwrap().acceptor(PortTls::default()).unwrap();
    for plain in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 0, 20, 0, 18], b"*1\r\n"] {
        let (served, _client) = meet(&server_tls, |mut stream| async move {
            stream.write_all(plain).await.unwrap();
            stream
        })
        .await;
        match served {
            Err(AcceptError::PlainText(mut stream)) => {
                let mut read = vec![0; plain.len()];
                stream.read_exact(&mut read).await.unwrap();
                assert_eq!(read, plain, "nothing was taken from it");
            }
            other => panic!("{:?}", other.err()),
        }
    }
    let (served, ()) = meet(&server_tls, |stream| async move { drop(stream) }).await;
    assert_matches!(served, Err(AcceptError::Closed));
    let (served, _client) = meet(&server_tls, |mut stream| async move {
        stream.write_all(&[22, 3, 1, 0, 5, 9, 9, 9, 9, 9]).await.unwrap();
        stream
    })
    .await;
    assert_matches!(served, Err(AcceptError::Handshake(_)));
    let (served, _) = meet(&Acceptor::plain(), |stream| async move { stream }).await;
    assert_matches!(served, Ok(ClientStream::Plain(_)));
}

#[tokio::test]
async fn a_changed_pair_is_taken_and_a_broken_one_is_not() {
    let dir = issued(&["a", "b"]);
    let pem = dir.path().join("n.pem");
    let key = dir.path().join("n.key");
    let copy = |from: &str, what: &PathBuf| {
        let from = dir.path().join(from).with_extension(what.extension().unwrap());
        fs::copy(from, what).unwrap();
    };
    copy("a", &pem);
    copy("a", &key);
    let tls = NodeCertificate::open(&pem, &key).unwrap();
    tls._watching.abort();
    let server_tls = tls.acceptor(PortTls::default()).unwrap();
    let der = |node: &str| {
        let path = dir.path().join(node).with_extension("pem");
        certificates::chain(&path, &fs::read(&path).unwrap()).unwrap()[0].to_vec()
    };
    assert_eq!(shown(&server_tls, dir.path(), "localhost").await.unwrap(), der("a"));

    // Replace only the certificate. The mismatch is logged once, at the second read and not at the first.
    copy("b", &pem);
    assert_eq!(tls.certificates.reload(), Reload::Suspect);
    assert_eq!(tls.certificates.reload(), Reload::Refused);
    assert_eq!(tls.certificates.reload(), Reload::Unchanged);
    assert_eq!(tls.certificates.reload(), Reload::Unchanged);
    assert_eq!(shown(&server_tls, dir.path(), "localhost").await.unwrap(), der("a"));
    copy("b", &key);
    assert_eq!(tls.certificates.reload(), Reload::Replaced);
    assert_eq!(shown(&server_tls, dir.path(), "localhost").await.unwrap(), der("b"));

    // Remove the file and restore it, twice. The second removal counts as a new change.
    for _ in 0..2 {
        fs::write(&key, "").unwrap();
        assert_eq!(tls.certificates.reload(), Reload::Suspect);
        assert_eq!(tls.certificates.reload(), Reload::Refused);
        copy("b", &key);
        assert_eq!(tls.certificates.reload(), Reload::Unchanged);
    }
}

#[tokio::test]
async fn half_written_files_are_not_reported() {
    let dir = issued(&["a", "b"]);
    let pem = dir.path().join("a.pem");
    let key = dir.path().join("a.key");
    let tls = NodeCertificate::open(&pem, &key).unwrap();
    tls._watching.abort();
    let whole = fs::read(&pem).unwrap();
    let other = fs::read(dir.path().join("b.pem")).unwrap();
    for half in 0..3 {
        fs::write(&pem, &whole[..half * 40]).unwrap();
        assert_eq!(tls.certificates.reload(), Reload::Suspect, "another look is due");
    }
    fs::write(&pem, &other).unwrap();
    assert_eq!(tls.certificates.reload(), Reload::Suspect);
    assert_eq!(tls.certificates.reload(), Reload::Refused);
    // A half-written file between two reads does not cause the same error to be logged again.
    fs::write(&pem, "").unwrap();
    assert_eq!(tls.certificates.reload(), Reload::Suspect);
    fs::write(&pem, &other).unwrap();
    assert_eq!(tls.certificates.reload(), Reload::Unchanged);
    fs::write(&pem, "").unwrap();
    assert_eq!(tls.certificates.reload(), Reload::Suspect);
}

#[tokio::test]
async fn a_pair_that_does_not_match_is_refused_at_the_start() {
    let dir = issued(&["a", "b"]);
    let at = |name: &str| dir.path().join(name);
    let refused = |pem: &str, key: &str| NodeCertificate::open(&at(pem), &at(key)).err().unwrap();
    assert_matches!(refused("a.pem", "b.key"), CertificateError::Mismatch { .. });
    assert_matches!(refused("a.key", "a.key"), CertificateError::NoCertificate(_));
    assert_matches!(refused("a.pem", "a.pem"), CertificateError::NoKey(_));
    assert_matches!(refused("c.pem", "a.key"), CertificateError::Read { .. });
    fs::write(at("large"), vec![b'x'; MAX_FILE_BYTES as usize + 1]).unwrap();
    assert_matches!(refused("large", "a.key"), CertificateError::TooLarge(_));
}

#[test]
fn a_ca_that_is_there_is_used_again_and_keys_are_private() {
    let dir = issued(&["a"]);
    let read = |name: &str| fs::read(dir.path().join(name)).unwrap();
    let ca = read("ca.pem");
    let first = read("a.pem");
    let written = issue::issue(dir.path(), &["a".to_owned(), "10.0.0.7".to_owned()], &[], true).unwrap();
    assert_eq!(written.len(), 4);
    assert_eq!(read("ca.pem"), ca);
    assert_ne!(read("a.pem"), first);
    for key in ["ca.key", "a.key", "10.0.0.7.key"] {
        let mode = fs::metadata(dir.path().join(key)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }
}

#[test]
fn a_renewal_keeps_the_names_and_adds_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let issue = |also: &[&str]| {
        let also = Vec::from_iter(also.iter().map(|name| name.to_string()));
        issue::issue(dir.path(), &["n".to_owned()], &also, true).unwrap();
        fields::names(&read_certificates(&dir.path().join("n.pem")).unwrap()[0]).unwrap()
    };
    let first = issue(&["lb", "*.internal", "fd00::1"]);
    assert_eq!(
        first,
        ["n", "localhost", "127.0.0.1", "::1", "lb", "*.internal", "fd00::1"]
    );
    assert_eq!(issue(&[]), first);
    assert_eq!(issue(&["lb", "new"]).len(), first.len() + 1);
}

/// Regression: a second run with one more name replaced the keys of running nodes.
#[test]
fn existing_keys_are_kept_without_renew() {
    let dir = issued(&["a"]);
    let read = |name: &str| fs::read(dir.path().join(name)).unwrap();
    let key = read("a.key");
    let certificate = read("a.pem");
    let both = ["b".to_owned(), "a".to_owned()];
    let refused = issue::issue(dir.path(), &both, &[], false).unwrap_err();
    assert!(matches!(refused, issue::IssueError::Exists(_)), "{refused}");
    assert!(refused.to_string().contains("--renew"), "{refused}");
    assert_eq!((read("a.key"), read("a.pem")), (key.clone(), certificate));
    assert!(!dir.path().join("b.key").exists(), "nothing is written by halves");
    // A certificate without a key counts as existing, too: the key may be in another directory.
    fs::remove_file(dir.path().join("a.key")).unwrap();
    issue::issue(dir.path(), &both, &[], false).unwrap_err();
    issue::issue(dir.path(), &both, &[], true).unwrap();
    assert_ne!(read("a.key"), key);
}

#[test]
fn wrong_names_and_foreign_cas_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["", "a/b", "..", "ca", "CA", "a b", "-"] {
        assert!(
            issue::issue(dir.path(), &[name.to_owned()], &[], false).is_err(),
            "{name:?}"
        );
    }
    let one = issued(&[]);
    let other = issued(&[]);
    fs::copy(one.path().join("ca.key"), other.path().join("ca.key")).unwrap();
    let refused = issue::issue(other.path(), &["a".to_owned()], &[], false).unwrap_err();
    assert!(matches!(refused, issue::IssueError::Foreign { .. }), "{refused}");
    fs::remove_file(other.path().join("ca.key")).unwrap();
    let refused = issue::issue(other.path(), &["a".to_owned()], &[], false).unwrap_err();
    assert!(matches!(refused, issue::IssueError::IncompleteCa { .. }), "{refused}");
}
