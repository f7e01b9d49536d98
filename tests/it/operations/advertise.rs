//! `tessaridb advertise`.

use harness::process::{Process, run};
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};

#[test]
fn one_command_waits_for_a_node_and_sets_its_address() {
    let mut node = Process::stopped(&[]);
    node.begin();
    let at = format!("--at=127.0.0.1:{}", node.http);
    let advertise = |address| run(&["advertise", address, &at], &std::env::temp_dir());
    for (address, port) in [("example.test:32768", 32768), ("example.test:32769", 32769)] {
        let (status, _, error) = advertise(address);
        assert_eq!(status, Some(0), "{error}");
        let request = MetadataRequest::default();
        let metadata: MetadataResponse = Wire::connect(node.kafka).call(ApiKey::Metadata, 9, &request);
        let brokers = metadata.brokers.iter().map(|broker| (&*broker.host, broker.port));
        assert_eq!(Vec::from_iter(brokers), [("example.test", port)]);
    }
    assert_eq!(advertise("no port").0, Some(1));
}
