//! Named listeners: each client gets the addresses of the listener that it asks.

use harness::cluster::Cluster;
use harness::daemon::free_port;
use harness::process::Process;
use harness::requests::text;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::*;

/// The ports of the brokers in Metadata.
fn listed(wire: &mut Wire) -> Vec<u16> {
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &MetadataRequest::default());
    response.brokers.iter().map(|broker| broker.port as u16).collect()
}

/// The setting `advertised.listeners` of a broker.
fn advertised(port: u16, broker: &str) -> String {
    let resource = describe_configs_request::DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(text(broker))
        .with_configuration_keys(Some(vec![text("advertised.listeners")]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response: DescribeConfigsResponse = Wire::connect(port).call(ApiKey::DescribeConfigs, 4, &request);
    let setting = response.results[0].configs.first().expect("the setting");
    setting.value.as_deref().expect("a value").to_owned()
}

#[test]
fn every_response_names_the_addresses_of_the_listener_that_was_asked() {
    let outside = [free_port(), free_port()];
    let scripts = outside.map(|port| format!(r#"exec "$0" "$@" --kafka outside=127.0.0.1:{port}"#));
    let cluster = Cluster::form_by(&[Some(&scripts[0]), Some(&scripts[1])], &[]);
    let inside = [cluster.nodes[0].kafka, cluster.nodes[1].kafka];
    let assert_names = |asked: [u16; 2], expected: &[u16]| {
        for port in asked {
            until("the members are listed", || {
                listed(&mut Wire::connect(port)) == expected
            });
            let described: DescribeClusterResponse =
                Wire::connect(port).call(ApiKey::DescribeCluster, 1, &DescribeClusterRequest::default());
            assert!(
                described
                    .brokers
                    .iter()
                    .all(|broker| expected.contains(&(broker.port as u16)))
            );
            until("the coordinator is named", || {
                let request = FindCoordinatorRequest::default().with_key(text("g"));
                let found: FindCoordinatorResponse = Wire::connect(port).call(ApiKey::FindCoordinator, 3, &request);
                expected.contains(&(found.port as u16))
            });
        }
    };
    assert_names(outside, &outside);
    cluster.anywhere(
        &[0],
        "ALTER REPLICA m0 KAFKA LISTENER outside NONE; ALTER REPLICA m1 KAFKA LISTENER outside AT 'lb.example:7'",
    );
    assert_names(outside, &[7]);
    assert_names(inside, &inside);
    assert_eq!(
        advertised(inside[0], "1"),
        format!("PLAINTEXT://127.0.0.1:{}", inside[0])
    );
    let both = format!("PLAINTEXT://127.0.0.1:{},OUTSIDE://lb.example:7", inside[1]);
    assert_eq!(advertised(inside[0], "2"), both);
    let info = cluster.anywhere(&[0], "INFO FOR NODE");
    assert!(info.contains("at: 'lb.example:7', name: 'outside'"), "{info}");
}

#[test]
fn only_a_listener_that_is_declared_plaintext_goes_without_tls() {
    let open = free_port();
    let closed = free_port();
    let listeners = format!("open=127.0.0.1:{open},closed=127.0.0.1:{closed}");
    let node = Process::start_tls(&["--kafka", &listeners, "--kafka-plaintext", "open"]);
    assert_eq!(listed(&mut Wire::connect(open)), [open]);
    let unnamed = node.kafka;
    let all = format!("SSL://127.0.0.1:{unnamed},OPEN://127.0.0.1:{open},CLOSED://127.0.0.1:{closed}");
    assert_eq!(advertised(open, "1"), all);
    for port in [node.kafka, closed] {
        let encrypted = node.certificates().connect(port).expect("a handshake");
        assert_eq!(listed(&mut Wire::over(encrypted)), [port]);
        let response: Option<MetadataResponse> =
            Wire::connect(port).ask(ApiKey::Metadata, 12, &MetadataRequest::default());
        assert_eq!(response, None);
    }
}
