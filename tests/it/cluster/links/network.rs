//! Three members behind a firewall. Clients reach them directly, or through haproxy and the listener `outside`.

use crate::cluster::balancer::PARTITIONS;
use crate::cluster::balancer::haproxy::{self, Balancer, MemberPorts};
use crate::cluster::balancer::watch::Watch;
use crate::support::requests::elect_preferred_leaders;
use crate::support::setting;
use harness::cluster::Cluster;
use harness::firewall::{Firewall, Loss};
use harness::install;
use harness::process::Process;
use harness::wait::until;

pub const ALL: [usize; 3] = [0, 1, 2];
/// The links of member 0, in both directions.
pub const LINKS_OF_FIRST: [(usize, usize); 4] = [(0, 1), (0, 2), (1, 0), (2, 0)];
pub const BALANCER_PORT: u16 = 9092;
pub const BALANCER: &str = "127.0.0.1:9092";
/// The ports of the members' listener `outside`.
pub const OUTSIDE_PORTS: [u16; 3] = [9100, 9101, 9102];

pub struct Network {
    pub cluster: Cluster,
    pub firewall: Firewall,
    _balancer: Balancer,
}

impl Network {
    /// Each member leads some partitions of the topic. The lease is the short one, or `TESSARIDB_LINKS_LEASE_MS`.
    pub fn form() -> Self {
        // Installed before the thread leaves the machine's network.
        let (haproxy, ..) = (haproxy::command(), install::python(), install::java());
        let firewall = Firewall::enter();
        let scripts = ALL.map(|member| {
            let script = Firewall::script(member);
            let port = OUTSIDE_PORTS[member];
            format!("{script} --kafka outside=127.0.0.1:{port}")
        });
        let advertised = format!("outside={BALANCER}");
        let lease = format!("--lease-ms={}", setting("TESSARIDB_LINKS_LEASE_MS", 1200));
        let arguments = [
            "--kafka-advertise",
            &advertised,
            "--proxy-protocol-from",
            haproxy::SOURCE,
            &lease,
        ];
        let cluster = Cluster::form_by(&scripts.each_ref().map(|script| Some(script.as_str())), &arguments);
        cluster.define_topic("balanced", PARTITIONS as usize);
        let ports = ALL.map(|member| MemberPorts {
            kafka: OUTSIDE_PORTS[member],
            http: cluster.nodes[member].http,
        });
        let network = Self {
            _balancer: Balancer::start(haproxy, ports, BALANCER_PORT),
            cluster,
            firewall,
        };
        until("each member leads", || {
            ALL.into_iter().all(|member| network.leads(member))
        });
        network
    }

    /// The members' own addresses.
    pub fn direct(&self) -> String {
        let addresses: Vec<String> = self.cluster.nodes.iter().map(Process::bootstrap).collect();
        addresses.join(",")
    }

    pub fn leads(&self, member: usize) -> bool {
        self.cluster.leading_members("balanced").contains(&member)
    }

    pub fn is_ready(&self, member: usize) -> bool {
        self.cluster.nodes[member]
            .get("/ready")
            .is_some_and(|(status, _)| status == 200)
    }

    pub fn cut(&mut self, links: &[(usize, usize)], loss: Loss) {
        self.firewall.cut(&self.cluster, links, loss);
    }

    /// Cuts member 0 off from the others and from all clients.
    pub fn unplug_first(&mut self) {
        self.cut(&LINKS_OF_FIRST, Loss::Everything);
        let node = &self.cluster.nodes[0];
        for port in [node.kafka, node.http, OUTSIDE_PORTS[0]] {
            self.firewall.close(port, None);
        }
    }

    /// Ends all faults, and gives each member its leaderships back.
    pub fn restore(&self) {
        self.firewall.heal();
        self.cluster.until_whole();
        elect_preferred_leaders(&self.cluster.nodes[0]);
    }
}

/// librdkafka and Java, with records that need several packets.
pub fn clients(bootstrap: &str) -> Watch {
    clients_with(bootstrap, &[])
}

/// Like [`clients`], with further properties of librdkafka.
pub fn clients_with(bootstrap: &str, librdkafka_settings: &[&str]) -> Watch {
    let mut task = Watch::task(bootstrap, 4000);
    task.librdkafka_settings = librdkafka_settings.iter().map(ToString::to_string).collect();
    Watch::start_task(task, &["python", "java"])
}
