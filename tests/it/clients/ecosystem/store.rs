//! A store of one or three members that has a default database and compacts soon.

use super::until;
use crate::support::cluster::Cluster;
use crate::support::process::Process;
use crate::support::wire::Wire;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest, FindCoordinatorResponse};

const ARGUMENTS: &[&str] = &[
    "--kafka-database=shop.orders",
    "--checkpoint-seconds=1",
    "--retention-check-seconds=1",
];
const DATABASE: &str = "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders";

pub struct TestStore {
    nodes: Vec<Process>,
    /// The member that is down.
    killed: Option<usize>,
    /// Keeps the members' certificates.
    _cluster: Option<Cluster>,
}

impl TestStore {
    pub fn start(members: usize) -> Self {
        let mut cluster = (members > 1).then(|| Cluster::form_with_arguments(members, ARGUMENTS));
        let nodes = match &mut cluster {
            Some(cluster) => std::mem::take(&mut cluster.nodes),
            None => vec![Process::start(ARGUMENTS)],
        };
        for node in &nodes {
            until(
                "the database exists",
                || node.ask(DATABASE),
                |answer| matches!(answer, Some((200, _))),
            );
        }
        Self {
            nodes,
            killed: None,
            _cluster: cluster,
        }
    }

    /// The Kafka addresses of all members.
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self.nodes.iter().map(Process::bootstrap).collect();
        addresses.join(",")
    }

    pub fn running_member(&self) -> &Process {
        &self.nodes[usize::from(self.killed == Some(0))]
    }

    pub fn wire(&self) -> Wire {
        Wire::connect(self.running_member().kafka)
    }

    /// Kills the member that clients use as the group's coordinator. A single node restarts at once. One of several
    /// members stays down until [`Self::restart_killed`].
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
        if self.nodes.len() == 1 {
            self.restart_killed();
        }
    }

    pub fn restart_killed(&mut self) {
        if let Some(member) = self.killed.take() {
            self.nodes[member].restart();
        }
    }
}
