//! Client certificates on the Kafka port, and the versions of TLS.

use crate::support::client_certificates::{Ca, Identity, named};
use crate::support::requests::{batch, large, produce_one};
use harness::certificates::{Certificates, connect_with};
use harness::daemon::free_port;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, MetadataResponse};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, SupportedProtocolVersion};
use std::fs;
use std::io::{Read, Write};
use std::sync::Arc;

const PASSWORD: &str = "correct horse";
const TOPIC: &str = "shop.orders.paid";
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

/// A node with a port for members. `billing` has only a certificate, and may write. `reports` has only a password.
struct Store {
    node: Process,
    files: Certificates,
    members_ca: Ca,
    peer_port: u16,
}

impl Store {
    fn stopped(members_ca: Ca, clients_ca: &Ca, arguments: &[&str]) -> Self {
        let files = Certificates::make();
        let peer_port = free_port();
        let mut node = Process::stopped(arguments);
        node.add_tls(&files);
        node.add_argument(&format!("--cluster-address=127.0.0.1:{peer_port}"));
        node.add_argument(&format!("--cluster-members=localhost:{peer_port}"));
        for flag in [
            "cluster-credential",
            "cluster-key",
            "cluster-authority",
            "kafka-client-authority",
        ] {
            node.add_argument(&format!("--{flag}={}", files.path(flag)));
        }
        let store = Self {
            node,
            files,
            members_ca,
            peer_port,
        };
        store.write_members(&store.members_ca);
        store.write("kafka-client-authority", &clients_ca.pem);
        store
    }

    fn start(members_ca: Ca, clients_ca: &Ca, arguments: &[&str]) -> Self {
        let mut store = Self::stopped(members_ca, clients_ca, arguments);
        store.node.restart();
        let root = format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'");
        store.node.script(&root);
        store.node.set_user("root", PASSWORD);
        store.node.script(&format!(
            "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; DEFINE TOPIC {TOPIC};
             DEFINE USER billing ROLE none SUBJECT 'CN=billing,O=Shop'; GRANT write ON {TOPIC} TO billing;
             DEFINE USER reports ROLE viewer PASSWORD '{PASSWORD}'"
        ));
        store
    }

    fn write(&self, flag: &str, pem: &str) {
        fs::write(self.files.path(flag), pem).expect("a file");
    }

    fn write_members(&self, ca: &Ca) {
        let mut params = named("member");
        params.subject_alt_names = vec![rcgen::SanType::DnsName("localhost".try_into().expect("a name"))];
        let member = ca.issue(&params);
        self.write("cluster-credential", &member.chain);
        self.write("cluster-key", &member.key);
        self.write("cluster-authority", &ca.pem);
    }

    fn client(&self, version: &'static SupportedProtocolVersion, identity: Option<&Identity>) -> Arc<ClientConfig> {
        let builder = self.files.client_builder(version, Some(&self.members_ca.pem));
        let Some(identity) = identity else {
            return Arc::new(builder.with_no_client_auth());
        };
        let chain = CertificateDer::pem_slice_iter(identity.chain.as_bytes()).map(|der| der.expect("PEM"));
        let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).expect("a key");
        Arc::new(builder.with_client_auth_cert(chain.collect(), key).expect("a pair"))
    }

    /// A connection that has sent its ApiVersions request. `None` if the node has refused the handshake.
    fn connect_by(&self, client: &Arc<ClientConfig>) -> Option<Wire> {
        let mut wire = Wire::over(connect_with(client.clone(), self.node.kafka)?);
        wire.is_served::<_, ApiVersionsResponse>(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default())
            .then_some(wire)
    }

    fn connect(&self, identity: Option<&Identity>) -> Option<Wire> {
        self.connect_by(&self.client(&TLS13, identity))
    }

    /// Begins HTTP/2 on the port for members. `None` unless the node responds.
    fn greet_members(&self, client: &Arc<ClientConfig>) -> Option<HandshakeKind> {
        let mut stream = connect_with(client.clone(), self.peer_port)?;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").ok()?;
        stream.read_exact(&mut [0]).ok()?;
        stream.conn.handshake_kind()
    }

    fn admits(&self, identity: &Identity) -> bool {
        self.connect(Some(identity)).is_some_and(|mut wire| is_user(&mut wire))
    }
}

fn start() -> (Store, Ca) {
    let ca = Ca::root("clients");
    (Store::start(Ca::root("members"), &ca, &[]), ca)
}

fn is_user(wire: &mut Wire) -> bool {
    wire.is_served::<_, MetadataResponse>(ApiKey::Metadata, 9, &MetadataRequest::default())
}

#[test]
fn a_certificate_runs_as_the_user_with_its_subject() {
    let (store, ca) = start();
    let billing = ca.intermediate("team").issue(&named("billing"));
    let mut wire = store.connect(Some(&billing)).expect("a handshake");
    // An anonymous client could not send a request of this size.
    assert_eq!(produce_one(&mut wire, TOPIC, large(900_000)), (0, 0));
    store.node.script(&format!("REVOKE write ON {TOPIC} FROM billing"));
    assert_eq!(produce_one(&mut wire, TOPIC, batch(1)).0, TOPIC_AUTHORIZATION_FAILED);
    until("both are audited", || {
        let log = store.node.log();
        let is_logged = |event| {
            log.lines()
                .any(|line| line.contains(event) && line.contains("user=\"billing\""))
        };
        is_logged("outcome=\"certificate\"") && is_logged("refusal")
    });
    for password in ["", PASSWORD] {
        assert_eq!(
            store
                .node
                .try_script_as(Some(("billing", password)), "INFO FOR USER billing")
                .0,
            401
        );
    }
}

#[test]
fn an_undeclared_subject_counts_as_no_certificate() {
    let (store, ca) = start();
    let mut one_attribute = named("billing,O=Shop");
    one_attribute.distinguished_name.remove(rcgen::DnType::OrganizationName);
    let mut only_a_name = named("root");
    only_a_name.distinguished_name.remove(rcgen::DnType::OrganizationName);
    let similar = ["Billing", "billing ", "billing\0", "bіlling", "reports"].map(named);
    for params in [one_attribute, only_a_name].iter().chain(&similar) {
        let identity = ca.issue(params);
        assert!(!store.admits(&identity), "{:?}", params.distinguished_name);
        let mut wire = store.connect(Some(&identity)).expect("a handshake");
        assert_eq!(wire.authenticate("reports", PASSWORD).error_code, 0);
    }
    store.node.until_logged(r"no user has its subject: CN=billing\,O\=Shop");
}

#[test]
fn sasl_decides_if_a_client_uses_both() {
    let (store, ca) = start();
    let billing = ca.issue(&named("billing"));
    for identity in [None, Some(&billing)] {
        let mut wire = store.connect(identity).expect("a handshake");
        assert_eq!(wire.authenticate("reports", PASSWORD).error_code, 0);
        assert_eq!(produce_one(&mut wire, TOPIC, batch(1)).0, TOPIC_AUTHORIZATION_FAILED);
    }
    let mut wire = store.connect(Some(&billing)).expect("a handshake");
    assert_ne!(wire.authenticate("reports", "wrong").error_code, 0);
    assert!(wire.is_closed());
}

#[test]
fn an_expired_or_wrongly_signed_certificate_is_refused() {
    let (store, ca) = start();
    let mut expired = named("billing");
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    assert!(store.connect(Some(&ca.issue(&expired))).is_none());
    store.node.until_logged("certificate expired");
    store.node.until_logged("its subject is CN=billing");
    for other in [&Ca::root("clients"), &store.members_ca] {
        assert!(store.connect(Some(&other.issue(&named("billing")))).is_none());
    }
}

#[test]
fn changing_or_dropping_the_user_ends_its_connections() {
    let (store, ca) = start();
    let billing = ca.issue(&named("billing"));
    for change in ["ALTER USER billing SET SUBJECT NONE", "DROP USER billing"] {
        let declare = "ALTER USER billing SET SUBJECT 'CN=billing,O=Shop'";
        store.node.script(declare);
        let mut wire = store.connect(Some(&billing)).expect("a handshake");
        store.node.script(declare);
        assert!(is_user(&mut wire));
        store.node.script(change);
        assert!(wire.is_closed(), "{change}");
        assert!(!store.admits(&billing));
    }
}

#[test]
fn a_removed_ca_admits_no_client_by_a_resumed_session() {
    let ca = Ca::root("clients");
    let store = Store::start(Ca::root("members"), &ca, &["--allow-tls12"]);
    let billing = ca.issue(&named("billing"));
    let clients = [&TLS12, &TLS13].map(|version| store.client(version, Some(&billing)));
    for client in &clients {
        assert!(is_user(&mut store.connect_by(client).expect("a handshake")));
        let again = connect_with(client.clone(), store.node.kafka).expect("a handshake");
        assert_ne!(again.conn.handshake_kind(), Some(HandshakeKind::Resumed));
    }
    let next = Ca::root("next");
    store.write("kafka-client-authority", &next.pem);
    until("the new CA is used", || store.admits(&next.issue(&named("billing"))));
    assert!(clients.iter().all(|client| store.connect_by(client).is_none()));
}

#[test]
fn related_cas_are_refused_at_the_start() {
    let [first, second, third] = ["first", "second", "third"].map(Ca::root);
    for (clients, members) in [
        (first.renamed("other"), first),
        (second.intermediate("below"), second),
        (third.renamed("third"), third.intermediate("below")),
    ] {
        let mut store = Store::stopped(members, &clients, &[]);
        store.node.begin();
        assert!(!store.node.ended().success());
        assert!(store.node.log().contains("Use unrelated CAs"));
    }
}

#[test]
#[ignore = "slow"]
fn related_cas_are_refused_at_a_reload_of_either() {
    let (store, ca) = start();
    let refusals = || store.node.log().matches("Use unrelated CAs").count();
    let below_members = store.members_ca.intermediate("below");
    store.write("kafka-client-authority", &below_members.pem);
    until("the clients' file is refused", || refusals() == 1);
    store.write("kafka-client-authority", &ca.pem);
    store.write_members(&ca);
    until("the members' files are refused", || refusals() == 2);
    assert!(store.admits(&ca.issue(&named("billing"))));
    assert!(!store.admits(&below_members.issue(&named("billing"))));
}

#[test]
fn a_chain_that_both_cas_accept_opens_neither_port() {
    let members = Ca::root("members");
    let clients = members.intermediate("unknown to the node").intermediate("clients");
    let store = Store::start(members, &clients, &[]);
    let billing = clients.issue(&named("billing"));
    assert!(!store.admits(&billing));
    store.node.until_logged("the members' CA accepts");
    assert!(store.greet_members(&store.client(&TLS13, Some(&billing))).is_none());
}

#[test]
fn the_port_for_members_refuses_clients_and_resumes_no_session() {
    let (store, ca) = start();
    let billing = store.client(&TLS13, Some(&ca.issue(&named("billing"))));
    assert!(store.greet_members(&billing).is_none());
    let member = store.client(&TLS13, Some(&store.members_ca.issue(&named("member"))));
    for _ in 0..2 {
        assert_eq!(store.greet_members(&member), Some(HandshakeKind::Full));
    }
}

#[test]
fn only_the_kafka_port_asks_for_a_certificate() {
    let (store, _) = start();
    let stranger = store.client(&TLS13, Some(&Ca::root("other").issue(&named("billing"))));
    let mut redis = connect_with(stranger, store.node.resp).expect("a handshake");
    redis.write_all(b"PING\r\n").expect("a request");
    redis.read_exact(&mut [0]).expect("a response");
}

#[test]
fn tls_12_needs_its_flag_and_is_never_used_between_members() {
    let ca = Ca::root("clients");
    for arguments in [&[][..], &["--allow-tls12"]] {
        let store = Store::start(Ca::root("members"), &ca, arguments);
        let old = store.client(&TLS12, None);
        for port in [store.node.kafka, store.node.http, store.node.resp] {
            assert_eq!(connect_with(old.clone(), port).is_some(), !arguments.is_empty());
        }
        let mut socket = std::net::TcpStream::connect(("127.0.0.1", store.peer_port)).expect("a connection");
        let name = "localhost".try_into().expect("a name");
        let mut session = rustls::ClientConnection::new(old, name).expect("a session");
        let error = session.complete_io(&mut socket).expect_err("a refusal");
        assert!(error.to_string().contains("ProtocolVersion"), "{error}");
    }
}

#[test]
fn only_an_owner_of_the_store_declares_a_subject_and_one_owner_keeps_a_password() {
    let (store, _) = start();
    let node = &store.node;
    node.script(&format!(
        "DEFINE USER team ON NAMESPACE shop ROLE owner PASSWORD '{PASSWORD}';
         DEFINE USER robot ROLE owner SUBJECT 'CN=robot'"
    ));
    for script in [
        "DEFINE USER app ON NAMESPACE shop ROLE none SUBJECT 'CN=app'",
        "ALTER USER team SET SUBJECT 'CN=team'",
    ] {
        assert_eq!(node.try_script_as(Some(("team", PASSWORD)), script).0, 403, "{script}");
    }
    for (script, why) in [
        ("ALTER USER team SET SUBJECT 'CN=robot'", "belongs to the user robot"),
        (
            "DEFINE USER app ROLE none SUBJECT 'CN=robot'",
            "belongs to the user robot",
        ),
        ("DEFINE USER app ROLE none SUBJECT 'CN=app, O=Shop'", "no space follows"),
        (
            "ALTER USER robot SET PASSWORD 'x' RETAIN CURRENT PASSWORD",
            "has no password",
        ),
        ("ALTER USER root SET PASSWORD NONE", "last owner"),
        ("ALTER USER root SET ROLE viewer", "last owner"),
        ("DROP USER root", "last owner"),
    ] {
        let (status, text) = node.try_script(script);
        assert!(status != 200 && text.contains(why), "{script}: {text}");
    }
    node.script("ALTER USER team SET PASSWORD NONE");
    assert_eq!(
        node.try_script_as(Some(("team", PASSWORD)), "INFO FOR USER team").0,
        401
    );
    let first = Process::start(&[]).try_script("DEFINE USER root ROLE owner SUBJECT 'CN=root'");
    assert_eq!(first.0, 409, "{}", first.1);
}
