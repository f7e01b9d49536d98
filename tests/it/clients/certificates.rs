//! Client libraries that authenticate only with a certificate, on three members.

use super::authentication::{PASSWORD, check, step};
use crate::cluster::balancer::haproxy::{self, Balancer, MemberPorts};
use crate::support::client_certificates::{Ca, named};
use harness::certificates::Certificates;
use harness::cluster::{Cluster, ClusterFlags};
use harness::daemon::free_port;
use harness::{install, paths};
use std::fs;
use std::process::Command;

const PAID: &str = "shop.orders.paid";
const SALARIES: &str = "shop.orders.salaries";

/// Builds the program that uses franz-go, with the module of the docs' programs.
fn franz_go(files: &Certificates) -> String {
    for name in ["go.mod", "go.sum"] {
        fs::copy(paths::root().join("tests/jobs").join(name), files.path(name)).expect("a copy");
    }
    fs::copy(install::program("authenticate.go"), files.path("main.go")).expect("a copy");
    // Without optimisation, the client compiles in a third of the time.
    let build = ["build", "-gcflags=github.com/twmb/...=-N -l", "-o", "franz"];
    install::run(Command::new("go").args(build).current_dir(files.path("")));
    files.path("franz")
}

#[test]
#[ignore = "needs Python, Java, Go, apt"]
fn clients_with_only_a_certificate_have_the_grants_of_their_user() {
    let files = Certificates::make();
    let franz = franz_go(&files);
    let ca = Ca::root("clients");
    let billing = ca.issue(&named("billing"));
    fs::write(files.path("clients.pem"), &ca.pem).expect("a file");
    fs::write(files.path("billing.pem"), billing.key + &billing.chain).expect("a file");

    let balanced = free_port();
    let flags = [
        &format!("--kafka-client-authority={}", files.path("clients.pem")),
        &format!("--kafka-advertise=outside=127.0.0.1:{balanced}"),
        "--proxy-protocol-from",
        haproxy::SOURCE,
    ];
    let peers = (0..3).map(|_| free_port()).collect();
    let mut cluster = Cluster::stopped(peers, ClusterFlags::IdAndMembers, &flags);
    let outside = [0, 1, 2].map(|number| {
        let (node, kafka) = (&mut cluster.nodes[number], free_port());
        node.add_tls(&files);
        node.add_argument(&format!("--kafka=outside=127.0.0.1:{kafka}"));
        MemberPorts { kafka, http: node.http }
    });
    cluster.start_all();
    let cluster = Cluster::declare_members(cluster);
    cluster.define_topic("paid", 6);
    cluster.define_topic("salaries", 1);
    let owner = &cluster.nodes[0];
    owner.script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    let declare = format!(
        "DEFINE USER billing ROLE none SUBJECT 'CN=billing,O=Shop'; GRANT read, write ON {PAID} TO billing;
         GRANT read ON GROUP PREFIX '' TO billing; GRANT describe ON {SALARIES} TO billing;
         CREATE {SALARIES} = {{ id: 1 }}"
    );
    owner.script_as("root", PASSWORD, &declare);
    let _balancer = Balancer::start(haproxy::command(), outside, balanced);

    let direct = [(owner.kafka, ["a", "b", "c"]), (balanced, ["d", "e", "f"])];
    for (port, [first, second, third]) in direct {
        let mut java = install::java();
        java.arg(install::program("java/Authenticate.java"));
        let mut python = Command::new(install::python());
        python.arg(install::program("authenticate.py")).arg("confluent-kafka");
        for (mut client, group, [produce, consume], refused) in [
            (java, first, ["store", "subscribe"], "TopicAuthorizationException"),
            (python, second, ["produce", "consume"], "TOPIC_AUTHORIZATION_FAILED"),
            (
                Command::new(&franz),
                third,
                ["produce", "consume"],
                "TOPIC_AUTHORIZATION_FAILED",
            ),
        ] {
            client.args([
                format!("127.0.0.1:{port}"),
                files.path("ca.pem"),
                files.path("billing.pem"),
            ]);
            let steps = [
                step(produce, "", PAID, "", "ok"),
                step(consume, "", PAID, group, "ok value"),
                step(consume, "", SALARIES, group, refused),
            ];
            check(&mut client, &steps);
        }
    }
}
