//! A password changes while its clients run.

use super::*;
use crate::cluster::balancer::haproxy::{self, Balancer, MemberPorts};
use harness::cluster::Cluster;
use harness::daemon::free_port;
use parking_lot::Mutex;
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientConfig, ClientContext};

const CLIENTS: usize = 50;

#[test]
fn a_client_that_repeats_an_old_password_locks_out_no_other() {
    let store = SharedStore::start(&[]);
    for _ in 0..6 {
        let why = Wire::connect(store.node.kafka)
            .authenticate("root", "outdated")
            .error_message;
        assert!(why.is_some_and(|why| why.contains("wrong user name or password")));
    }
    store.wire("root");
}

/// The errors that a client has reported to its application.
#[derive(Default)]
struct Errors(Mutex<Vec<String>>);

impl ClientContext for Errors {
    fn error(&self, error: KafkaError, reason: &str) {
        self.0.lock().push(format!("{error}: {reason}"));
    }
}

impl ProducerContext for Errors {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        self.0
            .lock()
            .extend(result.as_ref().err().map(|(error, _)| error.to_string()));
    }
}

/// Each client writes a record, and has seen no error.
fn write(clients: &[BaseProducer<Errors>]) {
    for client in clients {
        client
            .send(BaseRecord::<(), _>::to("shop.orders.t").payload("value"))
            .expect("space in the queue");
    }
    for client in clients {
        until("the record is delivered", || {
            client.poll(std::time::Duration::ZERO);
            client.in_flight_count() == 0 || !client.context().0.lock().is_empty()
        });
        assert_eq!(*client.context().0.lock(), [""; 0]);
    }
}

#[test]
#[ignore = "needs apt"]
fn fifty_clients_behind_a_balancer_notice_no_change_of_their_password() {
    let command = haproxy::command();
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let cluster = Cluster::form_with_arguments(3, &["--proxy-protocol-from", haproxy::SOURCE]);
    cluster.define_topic("t", 3);
    for member in 0..3 {
        cluster.anywhere(&[0], &format!("ALTER REPLICA m{member} KAFKA AT '{address}'"));
    }
    cluster.nodes[0].script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    let own = |script| cluster.nodes[0].script_as("root", PASSWORD, script);
    own("DEFINE USER app ROLE editor PASSWORD 'old'");
    let members = [0, 1, 2].map(|at| MemberPorts {
        kafka: cluster.nodes[at].kafka,
        http: cluster.nodes[at].http,
    });
    let _balancer = Balancer::start(command, members, port);
    let client = |password: &str| -> BaseProducer<Errors> {
        ClientConfig::new()
            .set("bootstrap.servers", &address)
            .set("security.protocol", "SASL_PLAINTEXT")
            .set("sasl.mechanism", "PLAIN")
            .set("sasl.username", "app")
            .set("sasl.password", password)
            .create_with_context(Errors::default())
            .expect("a producer")
    };

    let mut clients: Vec<_> = (0..CLIENTS).map(|_| client("old")).collect();
    write(&clients);
    own("ALTER USER app SET PASSWORD 'new' RETAIN CURRENT PASSWORD");
    for at in 0..CLIENTS {
        clients[at] = client("new");
        if at % 10 == 0 {
            clients[at + 1] = client("old");
            write(&clients);
        }
    }
    assert!(cluster.logs().contains("old_password"));
    own("ALTER USER app DISCARD OLD PASSWORD");
    // One client was forgotten.
    for _ in 0..10 {
        assert_eq!(Wire::connect(port).authenticate("app", "old").error_code, 58);
    }
    clients.push(client("new"));
    write(&clients);
}
