//! A store of one or three members that looks like Kafka and compacts soon, or Apache Kafka itself.

use super::until;
use differential::kafka::Kafka;
use differential::scenarios::Setup;
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest, FindCoordinatorResponse};

const ARGUMENTS: &[&str] = &[
    "--kafka-plain-names",
    "--kafka-auto-create",
    "--checkpoint-seconds=1",
    "--retention-check-seconds=1",
];

pub struct TestStore {
    nodes: Vec<Process>,
    /// The member that is down.
    killed: Option<usize>,
    /// Keeps the members' certificates.
    _cluster: Option<Cluster>,
    /// If it is set, there are no members.
    kafka: Option<Kafka>,
}

impl TestStore {
    pub fn start(members: usize) -> Self {
        let mut cluster = (members > 1).then(|| Cluster::form_with_arguments(members, ARGUMENTS));
        let nodes = match &mut cluster {
            Some(cluster) => std::mem::take(&mut cluster.nodes),
            None => vec![Process::start(ARGUMENTS)],
        };
        Self {
            nodes,
            killed: None,
            _cluster: cluster,
            kafka: None,
        }
    }

    pub fn apache_kafka() -> Self {
        Self {
            nodes: Vec::new(),
            killed: None,
            _cluster: None,
            kafka: Some(Kafka::start(Setup::Plain).expect("Kafka starts")),
        }
    }

    /// The Kafka addresses of all members.
    pub fn bootstrap(&self) -> String {
        let kafka = self.kafka.iter().map(|kafka| kafka.address.to_string());
        let addresses: Vec<String> = self.nodes.iter().map(Process::bootstrap).chain(kafka).collect();
        addresses.join(",")
    }

    /// The Kafka port of a member that runs.
    pub fn port(&self) -> u16 {
        match &self.kafka {
            Some(kafka) => kafka.address.port(),
            None => self.nodes[usize::from(self.killed == Some(0))].kafka,
        }
    }

    pub fn wire(&self) -> Wire {
        Wire::connect(self.port())
    }

    /// Kills the member that clients use as the group's coordinator. It stays down until [`Self::restart_killed`].
    pub fn kill_coordinator(&mut self, group: &'static str) {
        let request = FindCoordinatorRequest::default().with_key(group.into());
        let find = || {
            let response: FindCoordinatorResponse = self.wire().call(ApiKey::FindCoordinator, 3, &request);
            self.nodes
                .iter()
                .position(|node| i32::from(node.kafka) == response.port)
        };
        self.killed = until("the group has a coordinator", find, Option::is_some);
        self.nodes[self.killed.expect("a member")].kill();
    }

    pub fn restart_killed(&mut self) {
        if let Some(member) = self.killed.take() {
            self.nodes[member].restart();
        }
    }
}
