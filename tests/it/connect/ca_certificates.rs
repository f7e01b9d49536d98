//! The system's CA certificates are used where they are needed, and are not required otherwise.

use super::file::ConnectorFile;
use super::{Broker, Run};
use harness::process::Process;

#[test]
#[ignore = "needs user namespaces"]
fn a_broker_is_trusted_by_the_cas_of_the_system() {
    let node = Process::start_tls(&[]);
    let connector = ConnectorFile::new(&node, "security.protocol = \"SSL\"\n[produce]\ntopics = [\"a.b.c\"]");
    let connector = connector.with_system_ca(&node.certificates().path("ca.pem"));
    let output = connector.run("check", &[], "");
    assert!(
        output.out.contains("ok      cluster"),
        "{}{}",
        output.out,
        output.errors
    );
}

#[test]
fn an_http_run_needs_no_cas() {
    let broker = Broker::own();
    let run = Run::start();
    let topic = broker.topic("plain", 1);
    broker.produce(&topic, [("k", "1")]);
    let mut connector = ConnectorFile::with_text(&format!(
        "{}group.id = \"g\"\n[source]\ntopics = [\"{topic}\"]\n[registry]\nurl = \"http://127.0.0.1:1\"\n\
         [deliver]\nurl = \"{}\"",
        broker.section(),
        run.url
    ));
    connector.by = format!(
        "mkdir none; export SSL_CERT_FILE=/dev/null SSL_CERT_DIR=none; {}",
        connector.by
    );
    let _running = connector.start("run", &[]);
    run.accepted(1);
}
