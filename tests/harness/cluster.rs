//! Clusters of real processes, formed with TessariQL.

use crate::daemon::free_port;
use crate::info::{Health, NodeInfo, TopicInfo};
use crate::launch::{declaration, member_arguments, node_id};
use crate::process::Process;
use crate::requests::topic_name;
use crate::wait::eventually;
use crate::wire::Wire;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::ops::Range;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

/// How long the certificate of a new cluster is valid.
pub const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Keeps the tests that need most of two cores from running at the same time. Together they would starve their members
/// until clients give up.
pub fn alone() -> MutexGuard<'static, ()> {
    static HEAVY_TEST: Mutex<()> = Mutex::new(());
    HEAVY_TEST.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Certificates for processes on this machine.
pub struct CertificateAuthority {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).expect("an authority").pem();
        std::fs::write(dir.path().join("ca.pem"), pem).expect("a file");
        let ca = Self {
            dir,
            issuer: Issuer::new(params, key),
        };
        ca.issue(YEAR);
        ca
    }

    /// Replaces the certificate that all members use. Returns when it expires, in seconds since the epoch.
    pub fn issue(&self, valid: Duration) -> u64 {
        let expiry = (SystemTime::UNIX_EPOCH.elapsed().expect("a clock") + valid).as_secs();
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".into(), "127.0.0.1".into()]).expect("parameters");
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(expiry);
        let node = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        std::fs::write(self.path("node.pem"), node).expect("a file");
        std::fs::write(self.path("node.key"), key.serialize_pem()).expect("a file");
        expiry
    }

    fn path(&self, name: &str) -> String {
        let path: &Path = self.dir.path();
        path.join(name).display().to_string()
    }
}

/// Nodes that can become members. The first one declares them.
pub struct Cluster {
    /// The members, in the order of their declaration.
    pub nodes: Vec<Process>,
    /// Their ports for each other.
    pub peers: Vec<u16>,
    /// Whether the nodes have the ids from [`node_id`].
    numbered: bool,
    /// Signs the members' certificate.
    pub ca: CertificateAuthority,
}

/// The cluster flags of the nodes.
#[derive(Clone, Copy)]
pub enum ClusterFlags {
    /// A fixed node id, and all members.
    IdAndMembers,
    /// The flags list all members. A member that lost its data directory rejoins by itself.
    Members,
    /// Each node lists only itself, so it starts without the others.
    Itself,
}

impl Cluster {
    /// Starts `count` nodes. Each has its own store.
    pub fn start(count: usize) -> Self {
        Self::start_with(count, ClusterFlags::IdAndMembers, &[])
    }

    /// Like [`Self::start`], with more arguments for each node.
    pub fn start_with_arguments(count: usize, arguments: &[&str]) -> Self {
        Self::start_with(count, ClusterFlags::IdAndMembers, arguments)
    }

    fn start_with(count: usize, flags: ClusterFlags, extra: &[&str]) -> Self {
        Self::start_by(count, flags, extra, &|_| None)
    }

    /// Like [`Self::form_with_arguments`]. Each member may have a script as for [`Process::start_by`].
    pub fn form_by(scripts: &[Option<&str>], arguments: &[&str]) -> Self {
        Self::declare_members(Self::start_by(
            scripts.len(),
            ClusterFlags::IdAndMembers,
            arguments,
            &|number| scripts[number],
        ))
    }

    fn start_by<'s>(count: usize, flags: ClusterFlags, extra: &[&str], by: &dyn Fn(usize) -> Option<&'s str>) -> Self {
        let mut cluster = Self::stopped((0..count).map(|_| free_port()).collect(), flags, extra);
        for (number, node) in cluster.nodes.iter_mut().enumerate() {
            if let Some(script) = by(number) {
                node.set_script(script);
            }
        }
        cluster.start_all();
        cluster
    }

    /// Nodes that have never run, with these ports for each other and with `extra` arguments.
    pub fn stopped(peers: Vec<u16>, flags: ClusterFlags, extra: &[&str]) -> Self {
        let ca = CertificateAuthority::new();
        let addresses: Vec<String> = peers.iter().map(|peer| format!("127.0.0.1:{peer}")).collect();
        let members = addresses.join(",");
        let node = |(number, address): (usize, &String)| {
            let id = node_id(number);
            let member = member_arguments(address, ca.dir.path(), "node");
            let mut arguments: Vec<&str> = member.iter().map(String::as_str).collect();
            if let ClusterFlags::IdAndMembers = flags {
                arguments.extend(["--node-id", &id]);
            }
            match flags {
                ClusterFlags::IdAndMembers | ClusterFlags::Members => arguments.extend(["--cluster-members", &members]),
                ClusterFlags::Itself => arguments.extend(["--cluster-members", address]),
            }
            arguments.extend(extra);
            Process::stopped(&arguments)
        };
        let nodes = addresses.iter().enumerate().map(node).collect();
        Self {
            nodes,
            peers,
            numbered: matches!(flags, ClusterFlags::IdAndMembers),
            ca,
        }
    }

    /// Starts the stopped nodes together, and waits until all are ready.
    pub fn start_all(&mut self) {
        self.nodes.iter_mut().for_each(Process::begin);
        self.nodes.iter_mut().for_each(Process::until_ready);
    }

    /// Like [`Self::form_with_arguments`], with another build.
    pub fn form_with_program(count: usize, program: &Path, arguments: &[&str]) -> Self {
        let peers = (0..count).map(|_| free_port()).collect();
        let mut cluster = Self::stopped(peers, ClusterFlags::IdAndMembers, arguments);
        cluster.nodes.iter_mut().for_each(|node| node.set_program(program));
        cluster.start_all();
        Self::declare_members(cluster)
    }

    /// Restarts one member after the other with `program`, as docs/operate/upgrade.md says. Calls `after_each` with
    /// the restarted member, once all members are in sync again.
    pub fn roll_to(&mut self, program: &Path, mut after_each: impl FnMut(&Process)) {
        self.until_in_sync();
        for number in 0..self.nodes.len() {
            self.restart_with(number, program);
            after_each(&self.nodes[number]);
        }
    }

    /// Stops a member cleanly, starts it with `program`, and waits until all members are in sync again.
    pub fn restart_with(&mut self, number: usize, program: &Path) {
        let node = &mut self.nodes[number];
        assert!(node.terminate().success(), "member {number} stops cleanly");
        node.set_program(program);
        node.restart();
        self.until_in_sync();
    }

    /// Waits until each member reports that it is in sync.
    pub fn until_in_sync(&self) {
        for node in &self.nodes {
            eventually("the member is in sync", || match node.get("/ready?in-sync") {
                Some((200, _)) => Ok(()),
                other => Err(other),
            });
        }
    }

    /// Starts `count` nodes and makes them members of the first one's store.
    pub fn form(count: usize) -> Self {
        Self::form_with(count, ClusterFlags::IdAndMembers)
    }

    /// Like [`Self::form`], with these flags.
    pub fn form_with(count: usize, flags: ClusterFlags) -> Self {
        Self::declare_members(Self::start_with(count, flags, &[]))
    }

    /// Like [`Self::form`], with more arguments for each node.
    pub fn form_with_arguments(count: usize, arguments: &[&str]) -> Self {
        Self::declare_members(Self::start_with(count, ClusterFlags::IdAndMembers, arguments))
    }

    /// Makes the running nodes members of the first one's store, and waits until all vote.
    pub fn declare_members(cluster: Self) -> Self {
        cluster.add_members(0..cluster.nodes.len());
        cluster
    }

    /// Declares these running nodes, and waits until they and all earlier nodes vote.
    pub fn add_members(&self, numbers: Range<usize>) {
        for number in numbers.clone() {
            self.anywhere(&[0], &self.row(number));
        }
        let all: Vec<usize> = (0..numbers.end).collect();
        self.until_members("all vote", &all, |info| info.voting() == all.len());
    }

    /// Stops all members, and starts them with new addresses for each other. Returns these.
    pub fn move_all(&mut self) -> Vec<String> {
        let addresses: Vec<String> = self
            .nodes
            .iter()
            .map(|_| format!("127.0.0.1:{}", free_port()))
            .collect();
        self.move_to(&addresses);
        addresses
    }

    /// Restarts all members at these addresses.
    pub fn move_to(&mut self, addresses: &[String]) {
        self.nodes.iter_mut().for_each(Process::kill);
        for (node, address) in self.nodes.iter_mut().zip(addresses) {
            node.set_argument("--cluster-address", address);
            node.set_argument("--cluster-members", &addresses.join(","));
            node.begin();
        }
        self.nodes.iter_mut().for_each(Process::until_ready);
    }

    /// Waits until each of `nodes` finds the store healthy.
    pub fn until_healthy(&self, nodes: &[usize]) {
        self.until_health("the store is healthy", nodes, |health| health.state == "ok");
    }

    /// Waits until no member's health names a problem but slow writes, which a busy machine has.
    pub fn until_whole(&self) {
        let all = Vec::from_iter(0..self.nodes.len());
        self.until_health("the store is whole", &all, |health| {
            health
                .problems
                .iter()
                .all(|problem| problem.what.starts_with("writes through"))
        });
    }

    /// The statement that declares a node as the member `m<number>`.
    pub fn row(&self, number: usize) -> String {
        let address = format!("127.0.0.1:{}", self.peers[number]);
        if self.numbered {
            declaration(number, &address)
        } else {
            format!("DEFINE REPLICA IF NOT EXISTS m{number} AT '{address}'")
        }
    }

    /// Waits until the response to `INFO FOR NODE` on each of `nodes` meets the condition.
    pub fn wait(&self, what: &str, nodes: &[usize], as_it_should: impl Fn(&str) -> bool) {
        self.wait_for(what, nodes, "INFO FOR NODE", as_it_should);
    }

    /// Waits until the response to a script on each of `nodes` meets the condition.
    pub fn wait_for(&self, what: &str, nodes: &[usize], script: &str, as_it_should: impl Fn(&str) -> bool) {
        for number in nodes {
            // A node restarts when it joins the store, so it may not respond.
            eventually(&format!("{what}, on node {number}"), || {
                match self.nodes[*number].ask(script) {
                    Some((200, text)) if as_it_should(&text) => Ok(()),
                    other => Err(other),
                }
            });
        }
    }

    /// Waits until the members meet the condition, as each of `nodes` sees them.
    pub fn until_members(&self, what: &str, nodes: &[usize], holds: impl Fn(&NodeInfo) -> bool) {
        self.until_value(what, nodes, "INFO FOR NODE", holds);
    }

    /// Waits until the store's health meets the condition, as each of `nodes` sees it.
    pub fn until_health(&self, what: &str, nodes: &[usize], holds: impl Fn(&Health) -> bool) {
        self.until_value(what, nodes, "INFO FOR HEALTH", holds);
    }

    /// Waits until `shop.orders.<name>` meets the condition, as each of `nodes` sees it.
    pub fn until_topic(&self, what: &str, nodes: &[usize], name: &str, holds: impl Fn(&TopicInfo) -> bool) {
        self.until_value(what, nodes, &self.topic(name), holds);
    }

    /// Waits until the result of a script's last statement on each of `nodes` meets the condition.
    pub fn until_value<T>(&self, what: &str, nodes: &[usize], script: &str, holds: impl Fn(&T) -> bool)
    where
        T: DeserializeOwned + Debug,
    {
        for number in nodes {
            eventually(&format!("{what}, on node {number}"), || {
                match self.nodes[*number].api().value(script) {
                    Ok(value) if holds(&value) => Ok(()),
                    other => Err(other),
                }
            });
        }
    }

    /// Like [`Self::anywhere`], but returns the result of the script's last statement.
    pub fn value<T: DeserializeOwned>(&self, nodes: &[usize], script: &str) -> T {
        eventually(script, || {
            let values = nodes.iter().map(|number| self.nodes[*number].api().value(script));
            values.reduce(Result::or).expect("a node")
        })
    }

    /// The logs of all nodes.
    pub fn logs(&self) -> String {
        let logs: Vec<String> = self.nodes.iter().map(Process::log).collect();
        logs.join("\n---\n")
    }

    /// Declares `shop.orders.<name>` and, if missing, its database. Waits until every member knows a leader for each
    /// partition.
    pub fn define_topic(&self, name: &str, partitions: usize) {
        self.define_topic_among(self.nodes.len(), name, partitions);
    }

    /// Like [`Self::define_topic`], while only the first `members` nodes are members.
    pub fn define_topic_among(&self, members: usize, name: &str, partitions: usize) {
        let script = format!(
            "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders; \
             USE DATABASE orders; DEFINE TOPIC IF NOT EXISTS {name} PARTITIONS {partitions} BY id;"
        );
        self.anywhere(&[0], &script);
        let all: Vec<usize> = (0..members).collect();
        self.until_topic("every partition has a leader", &all, name, |topic| {
            topic.partitions.len() == partitions && topic.is_led()
        });
    }

    /// A script that describes `shop.orders.<name>`.
    pub fn topic(&self, name: &str) -> String {
        format!("USE NAMESPACE shop DATABASE orders; INFO FOR TOPIC {name}")
    }

    /// The member that leads each partition of `shop.orders.<name>`. Waits until every partition has a leader.
    pub fn leading_members(&self, name: &str) -> Vec<usize> {
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        eventually("every partition has a leader", || {
            let topic: TopicInfo = self.value(&all, &self.topic(name));
            topic.leaders().ok_or(topic)
        })
    }

    /// Runs a script on any of `nodes` and returns the response. Retries until the deadline, as members refuse requests
    /// while leaders change, which can happen at any time on a busy machine.
    pub fn anywhere(&self, nodes: &[usize], script: &str) -> String {
        eventually(script, || {
            let responses: Vec<_> = nodes.iter().map(|n| self.nodes[*n].ask(script)).collect();
            let taken = responses.iter().flatten().find(|(status, _)| *status == 200);
            taken.map(|(_, response)| response.clone()).ok_or(responses)
        })
    }

    /// Returns a node's final response to a script that may fail. Retries while the response is a retriable error.
    pub fn verdict(&self, node: usize, script: &str) -> (u16, String) {
        eventually(script, || match self.nodes[node].ask(script) {
            Some((status, text)) if status != 503 && !text.contains("\"retry\"") && !text.contains("\"unknown\"") => {
                Ok((status, text))
            }
            other => Err(other),
        })
    }

    /// Drops a member that is dead or has a successor. Retries, because a death may not have been noticed yet.
    pub fn drop_member(&self, node: usize, member: usize) {
        self.until_dropped(node, &format!("DROP REPLICA m{member}"));
    }

    /// Drops a member, and accepts that ranges end with fewer replicas.
    pub fn force_drop(&self, node: usize, member: usize) {
        self.until_dropped(node, &format!("DROP REPLICA m{member} FORCE"));
    }

    /// The member may already be gone, if the response to an earlier attempt was lost.
    fn until_dropped(&self, node: usize, script: &str) {
        eventually(script, || match self.verdict(node, script) {
            (status, why) if status == 200 || why.contains("does not exist") => Ok(()),
            refusal => Err(refusal),
        });
    }

    /// Checks that a dropped member can't rejoin.
    pub fn cannot_come_back(&self, node: usize, member: usize) {
        let (status, why) = self.verdict(node, &self.row(member));
        assert_ne!(status, 200);
        assert!(why.contains("was dropped and cannot come back"), "{why}");
    }
}

/// Asks for one topic. The request allows its creation.
pub fn metadata(wire: &mut Wire, topic: &str) -> MetadataResponseTopic {
    let name = topic_name(topic);
    let requested = MetadataRequestTopic::default().with_name(Some(name));
    let request = MetadataRequest::default().with_topics(Some(vec![requested]));
    let mut response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &request);
    response.topics.remove(0)
}

/// Leader and epoch of each of a topic's four partitions.
pub fn led(wire: &mut Wire, topic: &str) -> Vec<(i32, i32)> {
    let topic = metadata(wire, topic);
    assert_eq!((topic.error_code, topic.partitions.len()), (0, 4));
    let mut led: Vec<_> = topic
        .partitions
        .iter()
        .map(|p| (p.partition_index, p.leader_id.0, p.leader_epoch))
        .collect();
    led.sort_unstable();
    led.into_iter().map(|(_, leader, epoch)| (leader, epoch)).collect()
}

/// Partitions for which a member has segment files.
pub fn stored_partitions(node: &Process) -> Vec<u32> {
    let files = match std::fs::read_dir(node.data().join("topics")) {
        Ok(files) => files,
        // A node that joins a store empties its data directory.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Vec::new(),
        Err(error) => panic!("partition logs: {error}"),
    };
    let mut stored_partitions: Vec<u32> = files
        .map(|file| file.expect("a file").file_name().into_string().expect("a name"))
        .filter_map(|name| name.split(['-', '.']).nth(1)?.parse().ok())
        .collect();
    stored_partitions.sort_unstable();
    stored_partitions.dedup();
    stored_partitions
}
