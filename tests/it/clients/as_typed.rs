//! The commands, statements and client settings that a new user types first. Only hosts and ports are replaced. The
//! harness adds no flag and declares nothing, because such help can hide a missing step.

use crate::connect::Run;
use crate::support::requests::{batch, produce};
use harness::daemon::{Daemon, free_port};
use harness::http::http_get;
use harness::launch::NO_DISK_WARNINGS;
use harness::process::run;
use harness::program::{piped, try_piped};
use harness::wait::{eventually, until};
use harness::wire::Wire;
use harness::{install, paths};
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use std::process::Command;
use tempfile::TempDir;

const PASSWORD: &str = "a long password";

const DECLARATIONS: &str = "
DEFINE NAMESPACE IF NOT EXISTS shop;
USE NAMESPACE shop;
DEFINE DATABASE IF NOT EXISTS orders;
USE DATABASE orders;
DEFINE TOPIC orders PARTITIONS 3 BY customer;";

const PYTHON_SETTINGS: &str = r#"
from confluent_kafka import Consumer, Producer

settings = {
    "bootstrap.servers": "node.example:9092",
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "billing",
    "sasl.password": password,
}
"#;

const PYTHON_PRODUCE: &str = r#"
for customer, total in [("c-17", "120.00"), ("c-42", "8.50"), ("c-17", "33.10")]:
    producer.produce("shop.orders.orders", key=customer, value=total, headers={"source": b"web"})
producer.flush(10)
"#;

/// Without `close`, the group keeps its member for 45 s, and TessariQL refuses to move its offsets until then.
const PYTHON_CONSUME: &str = r#"
consumer = Consumer({**settings, "group.id": "billing", "auto.offset.reset": "earliest"})
consumer.subscribe(["shop.orders.orders"])
message = consumer.poll(10)
print(message.partition(), message.offset(), message.key(), message.value())
consumer.commit(asynchronous=False)
consumer.close()
"#;

const CONNECTOR_PROPERTIES: &str = "\
bootstrap.servers=broker-1.kafka.internal:9093
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
group.id=tessel-orders
isolation.level=read_committed
auto.offset.reset=earliest
enable.idempotence=true";

/// A node, and the terminal of its operator.
struct Host {
    _node: Daemon,
    dir: TempDir,
    http: u16,
    kafka: u16,
    environment: Vec<(&'static str, String)>,
}

impl Host {
    fn start(flags: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let http = free_port();
        let kafka = free_port();
        let line = format!("./data --serve 0.0.0.0:{http} --kafka 0.0.0.0:{kafka} {flags}");
        let mut command = Command::new(paths::broker());
        command.args(line.split_whitespace()).current_dir(&dir);
        command.envs(NO_DISK_WARNINGS);
        let mut node = Daemon::spawn(&mut command, &dir.path().join("log")).expect("tessaridb starts");
        node.until_ready(|| std::net::TcpStream::connect(("127.0.0.1", kafka)).is_ok())
            .expect("a ready node");
        let environment = vec![("TESSARIDB_AT", format!("127.0.0.1:{http}"))];
        Self {
            _node: node,
            dir,
            http,
            kafka,
            environment,
        }
    }

    fn tessaridb(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(paths::broker());
        command
            .args(arguments)
            .envs(self.environment.clone())
            .current_dir(&self.dir);
        command
    }

    fn try_script(&self, script: &str) -> Result<String, String> {
        let out = try_piped(&mut self.tessaridb(&["-e", script]), b"")?;
        Ok(String::from_utf8(out).expect("UTF-8"))
    }

    fn script(&self, script: &str) -> String {
        self.try_script(script).expect("a result")
    }

    fn in_database(&self, script: &str) -> String {
        self.script(&format!("USE NAMESPACE shop; USE DATABASE orders; {script}"))
    }

    /// Defines an owner and another user. All later scripts run as the owner.
    fn define_user(&mut self, name: &str, role: &str) {
        self.script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
        self.environment.push(("TESSARIDB_USER", "root".into()));
        self.environment.push(("TESSARIDB_PASSWORD", PASSWORD.into()));
        self.script(&format!("DEFINE USER {name} ROLE {role} PASSWORD '{PASSWORD}'"));
    }

    /// Runs Python code with a longer timeout, which a busy machine needs.
    fn python(&self, code: &str) -> String {
        let code = format!("password = '{PASSWORD}'{PYTHON_SETTINGS}{code}")
            .replace("node.example:9092", &format!("127.0.0.1:{}", self.kafka))
            .replace("(10)", "(60)");
        String::from_utf8(piped(&mut Command::new(install::python()), code.as_bytes())).expect("UTF-8")
    }

    fn lists_broker(&self, port: u16) -> bool {
        let response: MetadataResponse =
            Wire::connect(self.kafka).call(ApiKey::Metadata, 12, &MetadataRequest::default());
        response.brokers.iter().any(|broker| broker.port == i32::from(port))
    }
}

/// A directory with `ca.pem`, `localhost.pem` and `localhost.key`.
fn certificates() -> TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (status, _, error) = run(&["certs", ".", "--node", "localhost"], dir.path());
    assert_eq!(status, Some(0), "{error}");
    dir
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part} in {text}");
}

#[test]
#[ignore = "needs Python"]
fn a_python_client_and_tessariql_share_records_and_offsets() {
    let mut host = Host::start("");
    host.script(DECLARATIONS);
    host.define_user("billing", "editor");
    assert_has(
        &host.python(&format!(
            "producer = Producer(settings){PYTHON_PRODUCE}{PYTHON_CONSUME}"
        )),
        " 0 b'c-",
    );
    assert_has(&host.in_database("INFO FOR TOPIC orders;"), "'kafka:billing': { lag: ");
    let rest = host.in_database("READ FROM orders FOR CONSUMER 'kafka:billing'");
    assert_eq!(rest.matches("position: ").count(), 2, "{rest}");

    host.in_database("DROP TOPIC orders");
    host.script(DECLARATIONS);
    host.in_database("CREATE orders = { customer: 'c-42', total: 19.99 }");
    let fetched = host.python(&PYTHON_CONSUME.replace("billing", "audit"));
    assert_has(&fetched, r#"0 0 None b'{"customer":"c-42","total":19.99}'"#);
    let producer = r#"producer = Producer({**settings, "partitioner": "murmur2_random"})"#;
    host.python(&format!("{producer}{PYTHON_PRODUCE}"));
    assert_has(&host.in_database("READ FROM orders PARTITION 0"), "key: 0x632d3432");
    assert_has(
        &host.in_database("READ FROM orders PARTITION 1 LIMIT 1;"),
        "position: 1, value: { headers: [{ key: 'source', value: 0x776562 }], key: 0x632d3137, timestamp: datetime",
    );
}

#[test]
#[ignore = "slow"]
fn one_statement_turns_two_fresh_nodes_into_a_cluster() {
    let certificates = certificates();
    let pki = certificates.path().display();
    let flags = |port: u16| {
        format!(
            "--cluster-address 0.0.0.0:{port} --cluster-members localhost:{port} --cluster-authority {pki}/ca.pem \
             --cluster-credential {pki}/localhost.pem --cluster-key {pki}/localhost.key"
        )
    };
    let peer = free_port();
    let first = Host::start(&flags(free_port()));
    let second = Host::start(&format!("{} --node-id 9f2c4e1a70bb43d5a1c6e2f480937d55", flags(peer)));
    let local = |statement: &str| {
        statement
            .replace("db-2.internal:9180", &format!("127.0.0.1:{peer}"))
            .replace("db-2.example:9080", &format!("127.0.0.1:{}", second.http))
            .replace("db-2.example:9092", &format!("127.0.0.1:{}", second.kafka))
    };
    first.script(DECLARATIONS);
    first.script(&local(
        "DEFINE REPLICA second AT 'db-2.internal:9180'
            CLIENTS AT 'db-2.example:9080' KAFKA AT 'db-2.example:9092'
            NODE '9f2c4e1a70bb43d5a1c6e2f480937d55' ROLES serving, coordinating;",
    ));
    eventually("health has no complaint about the new member", || {
        let health = first.try_script("INFO FOR HEALTH")?;
        if health.contains("second") { Err(health) } else { Ok(()) }
    });
    for host in [&first, &second] {
        until("the member is ready", || {
            matches!(http_get(host.http, "/ready"), Some((200, _)))
        });
        let batches = [0, 1, 2].map(|partition| (partition, batch(1)));
        until("the member takes records", || {
            let responses = produce(&mut Wire::connect(host.kafka), "shop.orders.orders", &batches);
            responses.iter().all(|response| response.error_code == 0)
        });
        until("the new member is a broker", || host.lists_broker(second.kafka));
    }
    for (statement, is_listed) in [
        ("ALTER REPLICA second KAFKA NONE", false),
        ("ALTER REPLICA second KAFKA AT 'db-2.example:9092'", true),
    ] {
        eventually(statement, || first.try_script(&local(statement)));
        until(statement, || first.lists_broker(second.kafka) == is_listed);
    }
}

#[test]
fn flags_give_bare_names_and_the_address_of_a_proxy() {
    let host = Host::start("--kafka-database shop.orders --kafka-advertise node.example:9092");
    host.script(DECLARATIONS);
    assert!(host.lists_broker(9092));
    until("a bare name takes records", || {
        produce(&mut Wire::connect(host.kafka), "orders", &[(0, batch(1))])[0].error_code == 0
    });
}

#[test]
#[ignore = "slow"]
fn the_connector_needs_only_its_properties_and_read_permissions() {
    let certificates = certificates();
    let pki = certificates.path().display();
    let mut host = Host::start(&format!(
        "--tls-cert {pki}/localhost.pem --tls-key {pki}/localhost.key --require-client-tls"
    ));
    host.environment
        .push(("TESSARIDB_TLS_AUTHORITY", format!("{pki}/ca.pem")));
    host.script(DECLARATIONS);
    host.define_user("tessel", "none");
    host.in_database("GRANT read ON orders TO tessel; GRANT read ON GROUP 'tessel-orders' TO tessel");
    host.in_database("CREATE orders = { customer: 'c-42', total: 19.99 }");

    let handler = Run::start();
    // The connector's file is TOML, so the values need quotes.
    let properties = CONNECTOR_PROPERTIES
        .replace("broker-1.kafka.internal:9093", &format!("127.0.0.1:{}", host.kafka))
        .replace('=', "='")
        .replace('\n', "'\n");
    let text = format!(
        "[kafka]\n{properties}'\nssl.ca.location = '{pki}/ca.pem'\nsasl.username = 'tessel'\n\
         sasl.password = {{ env = 'TESSARIDB_PASSWORD' }}\n\
         [source]\ntopics = ['shop.orders.orders']\n[deliver]\nurl = '{}'",
        handler.url
    );
    let file = host.dir.path().join("connector.toml");
    std::fs::write(&file, &text).expect("a file");
    // A store has no SCRAM verifiers, and names the mechanism to use instead.
    let check = host
        .tessaridb(&["connect", "check", "connector.toml"])
        .output()
        .expect("the check runs");
    assert_has(
        &String::from_utf8_lossy(&[check.stdout, check.stderr].concat()),
        "supported mechanisms: PLAIN",
    );

    std::fs::write(&file, text.replace("SCRAM-SHA-512", "PLAIN")).expect("a file");
    let mut command = host.tessaridb(&["connect", "run", "connector.toml"]);
    let _connector = Daemon::spawn(&mut command, &host.dir.path().join("connector.log")).expect("a connector");
    handler.accepted(1);
}
