//! Three members, of which one is away while a request waits for it.

use super::client;
use crate::resp::wire::encode_command;
use crate::support::requests::elect_preferred_leaders;
use harness::cluster::Cluster;
use harness::connection::request_frame;
use harness::firewall::{Firewall, Loss};
use harness::process::Process;
use harness::wait::{TIMEOUT, until_some};
use kafka_protocol::protocol::Request;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

const ALL: [usize; 3] = [0, 1, 2];

/// How a member is away.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// A follower gets SIGSTOP. Its kernel takes the request, which the member could forward after SIGCONT.
    Frozen,
    /// The leader gets no packets. The client's kernel repeats the request, which arrives once the member leads again.
    Unplugged,
}

/// A request that its client gives up.
pub struct LateRequest {
    port: fn(&Process) -> u16,
    bytes: Vec<u8>,
    /// Whether the end of the connection arrives directly behind the request.
    is_followed_by_close: bool,
}

impl LateRequest {
    pub fn kafka<Q: Request>(request: &Q) -> Self {
        let (key, version) = client::api::<Q>();
        Self {
            port: |node| node.kafka,
            bytes: request_frame(key, version, 1, request).expect("a valid request"),
            is_followed_by_close: true,
        }
    }

    pub fn redis(arguments: &[&str]) -> Self {
        Self {
            port: |node| node.resp,
            bytes: encode_command(arguments).into(),
            is_followed_by_close: true,
        }
    }

    pub fn script(script: &str) -> Self {
        let head = "POST /script HTTP/1.1\r\nHost: localhost\r\nConnection: close";
        Self {
            port: |node| node.http,
            bytes: format!("{head}\r\nContent-Length: {}\r\n\r\n{script}", script.len()).into(),
            // The HTTP library drops a request once it sees the close, which would hide the fault.
            is_followed_by_close: false,
        }
    }
}

/// Another member. It is not member 0, which usually leads the catalog.
pub fn other_than(member: usize) -> usize {
    if member == 1 { 2 } else { 1 }
}

/// A store with [`client::TOPIC`], which has one partition.
pub struct Store {
    pub cluster: Cluster,
    outage: Outage,
    leases_ms: [u32; 3],
    firewall: Option<Firewall>,
}

impl Store {
    /// The members have the short lease, as behind a load balancer.
    pub fn form(outage: Outage) -> Self {
        Self::with_leases(outage, [1200; 3])
    }

    pub fn with_leases(outage: Outage, leases_ms: [u32; 3]) -> Self {
        let firewall = (outage == Outage::Unplugged).then(Firewall::enter);
        let scripts = ALL.map(|member| {
            let script = match outage {
                Outage::Frozen => r#"exec "$0" "$@""#.to_owned(),
                Outage::Unplugged => Firewall::script(member),
            };
            Some(format!("{script} --lease-ms {}", leases_ms[member]))
        });
        let cluster = Cluster::form_by(&scripts.each_ref().map(Option::as_deref), &[]);
        cluster.define_topic("late", 1);
        cluster.until_whole();
        elect_preferred_leaders(&cluster.nodes[0]);
        Self {
            cluster,
            outage,
            leases_ms,
            firewall,
        }
    }

    pub fn leader(&self) -> usize {
        self.cluster.leading_members("late")[0]
    }

    pub fn coordinator(&self) -> usize {
        let nodes = &self.cluster.nodes;
        until_some("the group has a coordinator", || {
            let port = client::coordinator_port(&nodes[0])?;
            nodes.iter().position(|node| i32::from(node.kafka) == port)
        })
    }

    pub fn firewall(&self) -> &Firewall {
        self.firewall.as_ref().expect("a store with a firewall")
    }

    /// Breaks the links between a member and the others.
    pub fn cut_off(&mut self, member: usize) {
        let others = ALL.into_iter().filter(|other| *other != member);
        let links = Vec::from_iter(others.flat_map(|other| [(member, other), (other, member)]));
        let firewall = self.firewall.as_mut().expect("a store with a firewall");
        firewall.cut(&self.cluster, &links, Loss::Everything);
    }

    /// Sends a request to a member that is suffering the outage, and calls `go_on` with another member. `leader` is the
    /// member that would execute the request. Returns the first member, once it is back and has finished with the
    /// request.
    pub fn deliver_late(&mut self, leader: usize, request: &LateRequest, go_on: impl FnOnce(&Process)) -> &Process {
        let (away, other) = match self.outage {
            Outage::Frozen => (other_than(leader), leader),
            Outage::Unplugged => (leader, other_than(leader)),
        };
        let port = (request.port)(&self.cluster.nodes[away]);
        let connect = || TcpStream::connect(("127.0.0.1", port)).expect("the member listens");
        let mut connections = vec![connect()];
        self.cluster.until_whole();
        match self.outage {
            Outage::Frozen => {
                self.cluster.nodes[away].freeze();
                // This one waits in the accept queue.
                connections.push(connect());
            }
            Outage::Unplugged => {
                self.firewall().close(port, None);
                self.cut_off(away);
            }
        }
        for connection in &mut connections {
            connection.write_all(&request.bytes).expect("the kernel takes it");
        }
        // The client's timeout must outlast the lease of its own member. The others may have a shorter one.
        std::thread::sleep(Duration::from_millis(self.leases_ms[away].into()));
        self.cluster
            .wait_for("it is missed", &[other], "INFO FOR HEALTH", |health| {
                health.contains(&format!("m{away} does not respond"))
            });
        if request.is_followed_by_close {
            for connection in &connections {
                // The member sees a close, and the test can still see the member's. A reset may have come first.
                let _ = connection.shutdown(Shutdown::Write);
            }
        }
        go_on(&self.cluster.nodes[other]);
        match self.outage {
            Outage::Frozen => self.cluster.nodes[away].signal(libc::SIGCONT),
            Outage::Unplugged => {
                self.firewall().heal();
                self.firewall().close(port, None);
                elect_preferred_leaders(&self.cluster.nodes[other]);
                self.firewall().heal();
            }
        }
        connections.into_iter().for_each(until_closed);
        self.cluster.until_whole();
        &self.cluster.nodes[away]
    }
}

fn until_closed(mut connection: TcpStream) {
    connection.set_read_timeout(Some(2 * TIMEOUT)).expect("a timeout");
    if let Err(error) = connection.read_to_end(&mut Vec::new()) {
        assert_ne!(
            error.kind(),
            ErrorKind::WouldBlock,
            "the member keeps the connection open"
        );
    }
}
