//! Nodes that call each other over loopback.

use super::*;
use futures::StreamExt;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};
use tokio::net::TcpListener;
use tokio::sync::watch;
use uuid::Uuid;

/// A certificate authority that issues certificates for localhost.
pub(crate) struct CertificateAuthority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    pub fn credentials(&self) -> Transport {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".into(), "127.0.0.1".into()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        let credentials = PeerCredentials::new(
            certificate.as_bytes(),
            key.serialize_pem().as_bytes(),
            self.pem.as_bytes(),
        );
        Transport::Tls(Arc::new(arc_swap::ArcSwap::from_pointee(credentials.unwrap())))
    }
}

struct Node {
    id: NodeId,
    address: String,
    peers: Peers,
    node_status: watch::Sender<NodeStatus>,
    addresses: watch::Sender<Arc<BTreeMap<NodeId, String>>>,
    feed: LeadershipFeed,
    _serving: Serving,
}

async fn node(id: u128, transport: Transport, store: Option<Uuid>) -> Node {
    let id = NodeId(id);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let node_status = watch::Sender::new(NodeStatus {
        store,
        store_version: 7,
        ..NodeStatus::default()
    });
    let addresses = watch::Sender::new(Arc::default());
    let feed = LeadershipFeed::default();
    let server = PeerServer::new(id, node_status.subscribe(), feed.clone());
    Node {
        id,
        address,
        _serving: server.serve(listener, &transport),
        peers: Peers::new(id, transport, node_status.subscribe(), addresses.subscribe()),
        node_status,
        addresses,
        feed,
    }
}

#[tokio::test]
async fn nodes_of_one_ca_greet_each_other() {
    let ca = CertificateAuthority::new();
    let store = Uuid::new_v4();
    let one = node(1, ca.credentials(), Some(store)).await;
    let two = node(2, ca.credentials(), None).await;
    let greeting = two.peers.hello(&one.address, Some(one.id)).await.unwrap();
    assert_eq!(
        (greeting.node, greeting.store, greeting.store_version),
        (one.id, Some(store), 7)
    );
    let damaged = super::DataDirState::Damaged(super::FormerIds {
        store: Some(store),
        node: None,
    });
    two.node_status
        .send_modify(|node_status| node_status.data_dir = damaged);
    let greeting = one.peers.hello(&two.address, None).await.unwrap();
    assert_eq!(
        (greeting.node, greeting.store, greeting.data_dir),
        (two.id, None, damaged)
    );
}

#[tokio::test]
async fn a_call_meant_for_another_node_is_refused() {
    let one = node(1, Transport::Plain, None).await;
    let two = node(2, Transport::Plain, None).await;
    let refused = one.peers.hello(&two.address, Some(NodeId(3))).await;
    assert!(
        matches!(&refused, Err(PeerError::Refused(why)) if why.contains(&two.id.to_string())),
        "{refused:?}"
    );
}

#[tokio::test]
async fn another_ca_and_plain_text_are_refused() {
    let ours = CertificateAuthority::new();
    let theirs = CertificateAuthority::new();
    let one = node(1, ours.credentials(), None).await;
    for stranger in [theirs.credentials(), Transport::Plain] {
        let two = node(2, stranger, None).await;
        for (from, to) in [(&one, &two), (&two, &one)] {
            let refused = from.peers.hello(&to.address, None).await;
            assert!(matches!(&refused, Err(PeerError::Unreachable(_))), "{refused:?}");
        }
    }
    // A client without any certificate is refused, too.
    let tcp = tokio::net::TcpStream::connect(&one.address).await.unwrap();
    let mut roots = rustls::RootCertStore::empty();
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    roots
        .add(CertificateDer::from_pem_slice(ours.pem.as_bytes()).unwrap())
        .unwrap();
    let config = rustls::ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let opened = connector.connect("127.0.0.1".try_into().unwrap(), tcp).await;
    // In TLS 1.3 the client learns of the refusal on its first read.
    if let Ok(mut tls) = opened {
        let read = tokio::io::AsyncReadExt::read(&mut tls, &mut [0; 64]).await;
        assert!(read.is_err(), "{read:?}");
    }
}

#[tokio::test]
async fn only_members_may_watch_leaders() {
    let store = Uuid::new_v4();
    let one = node(1, Transport::Plain, Some(store)).await;
    let two = node(2, Transport::Plain, Some(Uuid::new_v4())).await;
    two.addresses
        .send_replace(Arc::new(BTreeMap::from([(one.id, one.address.clone())])));
    let news = |range, term, leader| LeaderReport {
        range: RangeId(range),
        term,
        leader,
    };
    one.feed.publish(news(1, 5, Some(one.id)));
    let refused = two.peers.watch_leadership(one.id).await.map(drop);
    assert!(
        matches!(&refused, Err(PeerError::Refused(why)) if why.contains("store")),
        "{refused:?}"
    );
    two.node_status
        .send_modify(|node_status| node_status.store = Some(store));
    let mut watch = std::pin::pin!(two.peers.watch_leadership(one.id).await.unwrap());
    assert_eq!(watch.next().await.unwrap().unwrap(), [news(1, 5, Some(one.id))]);
    one.feed.publish(news(2, 6, None));
    assert_eq!(watch.next().await.unwrap().unwrap(), [news(2, 6, None)]);

    one.node_status
        .send_modify(|node_status| node_status.banned = Arc::new(BTreeSet::from([two.id])));
    let refused = two.peers.watch_leadership(one.id).await.map(drop);
    assert!(
        matches!(&refused, Err(PeerError::Dropped(why)) if why.contains("dropped")),
        "{refused:?}"
    );
    assert_matches!(two.peers.hello(&one.address, None).await, Err(PeerError::Dropped(_)));
}

#[tokio::test]
async fn closed_ports_and_unknown_addresses_are_different_errors() {
    let one = node(1, Transport::Plain, None).await;
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let refused = one.peers.hello(&port.to_string(), None).await;
    assert!(matches!(refused, Err(PeerError::Unreachable(_))), "{refused:?}");
    for address in ["", "nowhere", "host:port", "a b:1"] {
        let refused = one.peers.hello(address, None).await;
        assert!(
            matches!(refused, Err(PeerError::Address { .. })),
            "{address}: {refused:?}"
        );
    }
    let unknown = one.peers.watch_leadership(NodeId(9)).await.map(drop);
    assert_matches!(unknown, Err(PeerError::NoAddress(NodeId(9))));
}
