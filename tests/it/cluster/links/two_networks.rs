//! One group with a consumer on each of two networks. Neither can use the other's addresses.

use super::network::{ALL, BALANCER, BALANCER_PORT, Network, OUTSIDE_PORTS};
use crate::cluster::balancer::TOPIC;
use crate::cluster::coordinator_changes::STREAM;
use crate::support::acknowledged::Acknowledged;
use crate::support::load::Load;
use crate::support::watcher::Watcher;
use harness::firewall::Firewall;
use std::os::unix::process::CommandExt;

/// The numbers by which the firewall knows the two networks.
const INSIDE: usize = 6;
const OUTSIDE: usize = 7;

#[test]
#[ignore = "needs Python, Java, apt, nftables"]
fn a_group_spans_two_networks_and_a_rolling_restart() {
    let mut network = Network::form();
    network.firewall.close(BALANCER_PORT, Some(INSIDE));
    for member in ALL {
        network
            .firewall
            .close(network.cluster.nodes[member].kafka, Some(OUTSIDE));
        for from in [INSIDE, OUTSIDE] {
            network.firewall.close(OUTSIDE_PORTS[member], Some(from));
        }
    }
    let consumers =
        [("java", &*network.direct(), INSIDE), ("librdkafka", BALANCER, OUTSIDE)].map(|(client, bootstrap, side)| {
            let watcher = Watcher::start_with(client, bootstrap, |command| command.gid(Firewall::group(side)));
            watcher.join(&format!("both/{client}"), "consumer", TOPIC);
            watcher
        });
    let share = STREAM.partitions / 2;
    for consumer in &consumers {
        consumer.until("it has half of the partitions", |_, group| group.owners.len() == share);
    }
    let load = Load::start(&Acknowledged::default(), &network.direct(), STREAM);
    for member in ALL {
        assert!(network.cluster.nodes[member].terminate().success());
        network.cluster.nodes[member].restart();
        network.cluster.until_whole();
        // This fails for a record that is skipped or read twice, and for a partition that has moved.
        consumers
            .iter()
            .for_each(|consumer| consumer.reads_on("after a restart", share, 5));
    }
    load.finish();
}
