//! Validates the haproxy configuration with haproxy.

use super::{output, text};
use crate::cluster::balancer::haproxy::{Balancer, MemberPorts, command, configuration};

fn check(environment: Vec<(String, String)>) {
    output(command().arg("-c").arg("-f").arg(configuration()).envs(environment));
}

#[test]
#[ignore = "needs apt"]
fn the_configuration_is_valid_with_the_names_of_compose_and_with_others() {
    check(Vec::new());
    let member = MemberPorts {
        kafka: 19092,
        http: 19080,
    };
    check(Balancer::environment([member; 3], 29092, 29080));
}

#[test]
fn every_member_is_reached_and_checked_at_the_usual_ports() {
    let text = text("deploy/haproxy/haproxy.cfg");
    let servers: Vec<Vec<&str>> = text
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|words| words.first() == Some(&"server") && !words.contains(&"no-check"))
        .collect();
    assert_eq!(servers.len(), 6, "three members, for Kafka clients and for TessariQL");
    for words in servers {
        let name = words[1];
        let address = words[2];
        let kafka = address.ends_with(&format!("_KAFKA-{name}:9094}}\""));
        let http = address.ends_with(&format!("_HTTP-{name}:9080}}\""));
        assert!(kafka || http, "{words:?}");
        if kafka {
            // The health check for /ready uses the HTTP port.
            assert_eq!(words[3], "port", "{words:?}");
            assert!(words[4].ends_with("_HTTP_PORT-9080}\""), "{words:?}");
        }
    }
}
