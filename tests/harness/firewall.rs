//! Breaks links between the members of a [`Cluster`], with nftables in a network namespace of the test's own. Needs
//! root.
//!
//! All processes share one loopback device. Each member runs with its own group id, by which the firewall marks the
//! connections that it opens.

use crate::cluster::Cluster;
use crate::install::run;
use std::process::Command;

/// The group id of member 0.
const FIRST_GROUP: usize = 61_000;

/// What a link loses in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All packets.
    Everything,
    /// Packets of more than 1,400 bytes.
    LargePackets,
    /// The connections that are opened from now on.
    NewConnections,
    /// The connections that were opened until now.
    OpenConnections,
}

/// The firewall of a thread's network.
pub struct Firewall {
    /// The upper bits of the marks of new connections. The lowest byte names the member that opens them.
    generation: usize,
}

fn nft(script: &str) {
    run(Command::new("nft").arg(script));
}

impl Firewall {
    /// Moves this thread into a new network, with all threads and processes that it starts. They can install nothing.
    #[allow(unsafe_code)]
    pub fn enter() -> Self {
        // SAFETY: a system call without pointers.
        let status = unsafe { libc::unshare(libc::CLONE_NEWNET) };
        assert_eq!(status, 0, "{}", std::io::Error::last_os_error());
        run(Command::new("ip").args(["link", "set", "lo", "mtu", "1500", "up"]));
        // Packets are dropped on arrival, so that their senders get no error.
        nft("add table ip test; \
             add chain ip test marks { type filter hook output priority 0; }; \
             add chain ip test throttles { type filter hook output priority 1; }; \
             add chain ip test faults { type filter hook input priority 0; }");
        let mut firewall = Self { generation: 0 };
        firewall.begin_generation();
        firewall
    }

    /// The group id for member `number`, below 8. Clients may use the numbers that no member has.
    pub fn group(number: usize) -> u32 {
        (FIRST_GROUP + number) as u32
    }

    /// The script that starts a member with its group id, for [`Cluster::form_by`].
    pub fn script(member: usize) -> String {
        format!(
            r#"exec setpriv --regid {} --keep-groups "$0" "$@""#,
            Self::group(member)
        )
    }

    fn begin_generation(&mut self) {
        self.generation += 256;
        let rule = |number| {
            let group = Self::group(number);
            let mark = self.generation + number + 1;
            format!("; add rule ip test marks ct state new meta skgid {group} ct mark set {mark}")
        };
        nft(&format!(
            "flush chain ip test marks{}",
            (0..8).map(rule).collect::<String>()
        ));
    }

    /// Breaks links, each from one member to another.
    pub fn cut(&mut self, cluster: &Cluster, links: &[(usize, usize)], loss: Loss) {
        self.begin_generation();
        let mut filters = Vec::new();
        for &(from, to) in links {
            let calls = format!("ct mark & 255 == {} tcp dport {}", from + 1, cluster.peers[to]);
            let responses = format!("ct mark & 255 == {} tcp sport {}", to + 1, cluster.peers[from]);
            match loss {
                Loss::Everything => filters.extend([calls, responses]),
                Loss::LargePackets => filters.extend([calls, responses].map(|all| all + " meta length > 1400")),
                Loss::NewConnections => filters.push(format!("{calls} ct mark >= {}", self.generation)),
                Loss::OpenConnections => filters.push(format!("{calls} ct mark < {}", self.generation)),
            }
        }
        self.drop_packets(&filters);
    }

    /// Limits the traffic between a member and all others to `kilobits` per second in each direction. Excess packets
    /// wait for up to 400 ms, and are then dropped. A test can call this once.
    pub fn throttle(&self, cluster: &Cluster, member: usize, kilobits: u32) {
        self.throttle_ways(cluster, member, kilobits, 2, "");
    }

    /// Like [`Self::throttle`], but the member receives at full speed. After a quiet time, it can also send 600 kB
    /// at full speed.
    pub fn throttle_sending(&self, cluster: &Cluster, member: usize, kilobits: u32) {
        self.throttle_ways(cluster, member, kilobits, 1, " burst 600kb cburst 600kb");
    }

    /// Throttles the first `count` directions: from the member, and to it.
    fn throttle_ways(&self, cluster: &Cluster, member: usize, kilobits: u32, count: usize, options: &str) {
        let tc = |arguments: &str| run(Command::new("tc").args(arguments.split(' ')));
        // The queues must see packets of the size that a wire has.
        run(Command::new("ip").args(["link", "set", "lo", "gso_max_segs", "1"]));
        tc("qdisc add dev lo root handle 1: htb");
        let ways = [("1:1", "original", "sport"), ("1:2", "reply", "dport")];
        for (class, own_calls, other_calls) in ways.into_iter().take(count) {
            tc(&format!(
                "class add dev lo parent 1: classid {class} htb rate {kilobits}kbit{options}"
            ));
            tc(&format!(
                "qdisc add dev lo parent {class} bfifo limit {}",
                kilobits * 400 / 8
            ));
            for filter in [
                format!("ct mark & 255 == {} ct direction {own_calls}", member + 1),
                format!("tcp {other_calls} {}", cluster.peers[member]),
            ] {
                nft(&format!(
                    "add rule ip test throttles {filter} meta priority set {class}"
                ));
            }
        }
    }

    /// Drops all packets to a port, or only those from the group with this number.
    pub fn close(&self, port: u16, from: Option<usize>) {
        let source = from.map_or_else(String::new, |from| format!("ct mark & 255 == {}", from + 1));
        self.drop_packets(&[format!("{source} tcp dport {port}")]);
    }

    fn drop_packets(&self, filters: &[String]) {
        let rules: Vec<String> = filters
            .iter()
            .map(|filter| format!("add rule ip test faults {filter} drop"))
            .collect();
        nft(&rules.join("; "));
    }

    /// Ends all faults.
    pub fn heal(&self) {
        nft("flush chain ip test faults; flush chain ip test throttles");
    }
}
