//! A range with several members over real sockets. Connections can be cut, and disks crash.

use super::{MachineHistory, small};
use crate::forward::{Forward, ForwardParts};
use crate::liveness::Evidence;
use crate::peer::tests::CertificateAuthority;
use crate::peer::{NodeStatus, PeerServer, Peers, Serving, Transport};
use crate::raft::{ChangeError, HostConfig, ProposeError, Range, RangeHost, Start};
use crate::routes::Routes;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::MemoryFs;
use storage::ids::{NodeId, RangeId};
use storage::machine::Payload;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use uuid::Uuid;

pub(crate) const RANGE: RangeId = RangeId(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Open,
    /// Existing and new connections break.
    Cut,
    /// Bulk traffic is no longer read, as if the link had almost no bandwidth.
    Narrow,
}

/// A connection from one member to another, through a relay.
pub(crate) struct Relay {
    address: SocketAddr,
    pub way: watch::Sender<Way>,
    target: watch::Sender<SocketAddr>,
}

impl Relay {
    async fn new() -> Self {
        // A fixed buffer size. Otherwise the system may grow it until a narrow connection buffers all traffic.
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(128 << 10).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(64).unwrap();
        let nowhere: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let relay = Self {
            address: listener.local_addr().unwrap(),
            way: watch::Sender::new(Way::Open),
            target: watch::Sender::new(nowhere),
        };
        let way = relay.way.subscribe();
        let target = relay.target.subscribe();
        tokio::spawn(async move {
            while let Ok((from, _)) = listener.accept().await {
                let mut cut = way.clone();
                let way = way.clone();
                let target = *target.borrow();
                tokio::spawn(async move {
                    let copy = async {
                        let to = TcpStream::connect(target).await.ok()?;
                        from.set_nodelay(true).ok()?;
                        to.set_nodelay(true).ok()?;
                        let (from_read, from_write) = from.into_split();
                        let (to_read, to_write) = to.into_split();
                        tokio::select! {
                            () = copy(from_read, to_write, way.clone()) => {}
                            () = copy(to_read, from_write, way) => {}
                        }
                        Some(())
                    };
                    tokio::select! {
                        _ = copy => {}
                        _ = cut.wait_for(|way| *way == Way::Cut) => {}
                    }
                });
            }
        });
        relay
    }
}

async fn copy(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut way: watch::Receiver<Way>,
) {
    const MUCH: usize = 128 << 10;
    let mut buf = vec![0; 16 << 10];
    let mut forwarded = 0;
    loop {
        if *way.borrow_and_update() == Way::Narrow && forwarded > MUCH {
            let _ = way.wait_for(|way| *way != Way::Narrow).await;
        }
        match from.read(&mut buf).await {
            Ok(n) if n > 0 && to.write_all(&buf[..n]).await.is_ok() => forwarded += n,
            _ => return,
        }
    }
}

pub(crate) struct RaftMember {
    history: MachineHistory,
    pub files: MemoryFs,
    addresses: watch::Sender<Arc<BTreeMap<NodeId, String>>>,
    pub running: Option<Alive>,
}

pub(crate) struct Alive {
    pub host: RangeHost,
    pub forward: Forward,
    _serving: Serving,
}

pub(crate) struct RaftCluster {
    config: HostConfig,
    ca: Option<CertificateAuthority>,
    pub store: Uuid,
    pub members: BTreeMap<NodeId, RaftMember>,
    pub relays: BTreeMap<(NodeId, NodeId), Relay>,
    next: u64,
    acknowledged: Vec<u64>,
}

pub(crate) fn config() -> HostConfig {
    HostConfig {
        checkpoint_interval: Duration::from_secs(1),
        lease: crate::timing::Timing::SHORT_LEASE,
        ..small()
    }
}

pub(crate) fn numbers(history: &MachineHistory) -> Vec<u64> {
    let number = |command: &Vec<u8>| u64::from_be_bytes(command[..8].try_into().unwrap());
    history.seen.lock().iter().map(number).collect()
}

/// Waits for a condition; fails the test after 90 seconds.
pub(crate) async fn until(what: &str, mut check: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(90), async {
        while !check() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert!(waited.await.is_ok(), "waited in vain until {what}");
}

impl RaftCluster {
    pub async fn new(count: u128, config: HostConfig, ca: Option<CertificateAuthority>) -> Self {
        let ids: Vec<NodeId> = (1..=count).map(NodeId).collect();
        let mut relays = BTreeMap::new();
        for from in &ids {
            for to in ids.iter().filter(|to| *to != from) {
                relays.insert((*from, *to), Relay::new().await);
            }
        }
        let member = |id: NodeId| RaftMember {
            history: MachineHistory::default(),
            files: MemoryFs::new(id.0 as u64),
            addresses: watch::Sender::new(Arc::new(
                relays
                    .iter()
                    .filter(|((from, _), _)| *from == id)
                    .map(|((_, to), relay)| (*to, relay.address.to_string()))
                    .collect(),
            )),
            running: None,
        };
        let members = ids.iter().map(|id| (*id, member(*id))).collect();
        Self {
            config,
            ca,
            store: Uuid::new_v4(),
            members,
            relays,
            next: 0,
            acknowledged: Vec::new(),
        }
    }

    /// Forms a cluster of the members 1 to `count`, which are all voters.
    pub async fn formed(count: u128, config: HostConfig, ca: Option<CertificateAuthority>) -> Self {
        let mut cluster = Self::new(count, config, ca).await;
        cluster.start(1, Start::Bootstrap).await;
        for id in 2..=count {
            cluster.start(id, Start::Join).await;
            cluster.host(1).add_learner(RANGE, NodeId(id)).await.unwrap();
        }
        let voters = (1..=count).map(NodeId).collect();
        // On a busy machine the leader may have lost its lease, and may refuse the change at first.
        let voters: BTreeSet<NodeId> = voters;
        let formed = tokio::time::timeout(Duration::from_secs(60), async {
            while let Err(error) = cluster.host(1).change_voters(RANGE, voters.clone()).await {
                assert!(
                    matches!(error, ChangeError::NotLeader { .. } | ChangeError::Busy),
                    "{error}"
                );
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        assert!(formed.await.is_ok(), "the voters were not changed");
        cluster
    }

    pub async fn start(&mut self, id: u128, how: Start) {
        let id = NodeId(id);
        let transport = self
            .ca
            .as_ref()
            .map_or(Transport::Plain, CertificateAuthority::credentials);
        let node_status = watch::Sender::new(NodeStatus {
            store: Some(self.store),
            ..NodeStatus::default()
        });
        let member = self.members.get_mut(&id).unwrap();
        let peers = Peers::new(
            id,
            transport.clone(),
            node_status.subscribe(),
            member.addresses.subscribe(),
        )
        .with_timing(self.config.timing());
        let files = member.files.for_process();
        let host = RangeHost::open_with_peers(files, Path::new("/wal"), id, self.config.clone(), Some(peers.clone()))
            .await
            .unwrap();
        let range = host.start(RANGE, member.history.machine(), how).await.unwrap();
        let routes = Routes::new(id);
        routes.follow(&range);
        let forward = Forward::new(ForwardParts {
            node: id,
            host: host.clone(),
            leaders: routes,
            peers: Some(peers),
            tenures: Default::default(),
            check_command: Arc::new(|_, _| Ok(())),
        });
        let server = host.serve(PeerServer::new(id, node_status.subscribe(), host.feed()));
        let server = forward.serve(server);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let _serving = server.serve(listener, &transport);
        member.running = Some(Alive {
            host,
            forward,
            _serving,
        });
        for ((_, to), relay) in &self.relays {
            if *to == id {
                relay.target.send_replace(address);
            }
        }
        self.report(id, Evidence::Connected);
    }

    /// Kills a member. Unsynced data is lost.
    pub async fn kill(&mut self, id: u128) {
        let member = self.members.get_mut(&NodeId(id)).unwrap();
        let alive = member.running.take().unwrap();
        member.files.crash();
        alive.host.shutdown().await;
    }

    /// Kills a member, and tells the others that its process has ended. These members run no leases, so they would
    /// otherwise wait for Raft's election timeout.
    pub async fn kill_and_report(&mut self, id: u128) {
        self.kill(id).await;
        self.report(NodeId(id), Evidence::ProcessEnded);
    }

    fn report(&self, subject: NodeId, evidence: Evidence) {
        for (_, observer) in self.alive().filter(|(id, _)| *id != subject.0) {
            observer.host.liveness().observe(subject, evidence);
        }
    }

    pub fn host(&self, id: u128) -> &RangeHost {
        &self.members[&NodeId(id)].running.as_ref().unwrap().host
    }

    pub fn range(&self, id: u128) -> Range {
        self.host(id).range(RANGE).unwrap()
    }

    pub fn history(&self, id: u128) -> &MachineHistory {
        &self.members[&NodeId(id)].history
    }

    /// Sets the state of all connections to and from a member.
    pub fn around(&self, id: u128, way: Way) {
        for ((from, to), relay) in &self.relays {
            if from.0 == id || to.0 == id {
                relay.way.send_replace(way);
            }
        }
    }

    pub fn alive(&self) -> impl Iterator<Item = (u128, &Alive)> {
        let members = self.members.iter();
        members.filter_map(|(id, member)| Some((id.0, member.running.as_ref()?)))
    }

    /// The member that reports itself as the leader of the latest term, and that term.
    pub fn leader(&self) -> Option<(u128, u64)> {
        let leaders = self.alive().filter_map(|(id, alive)| {
            let leadership = *alive.host.range(RANGE)?.leadership().borrow();
            leadership.serves_here.then_some((leadership.term, id))
        });
        leaders.max().map(|(term, id)| (id, term))
    }

    pub async fn led(&self) -> (u128, u64) {
        until("there is a leader", || self.leader().is_some()).await;
        self.leader().unwrap()
    }

    /// Proposes numbered commands with `bulk` bytes of records at the current leader, until `count` more are
    /// acknowledged.
    pub async fn write(&mut self, count: usize, bulk: usize) {
        let goal = self.acknowledged.len() + count;
        let wait = tokio::time::timeout(Duration::from_secs(120), async {
            while self.acknowledged.len() < goal {
                let (id, _) = self.led().await;
                let number = self.next;
                self.next += 1;
                let range = self.range(id);
                let command = Payload::new(number.to_be_bytes().to_vec(), [Bytes::from(vec![number as u8; bulk])]);
                match tokio::time::timeout(Duration::from_secs(5), range.propose(command)).await {
                    Ok(Ok(_)) => self.acknowledged.push(number),
                    Ok(Err(ProposeError::Fatal(why))) => panic!("member {id}: {why}"),
                    Ok(Err(_)) | Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        });
        assert!(wait.await.is_ok(), "writes stand still");
    }

    /// Writes small commands until a leader other than `other` has purged its log beyond `index`. The writes cause
    /// further checkpoints, which repeat a purge that Raft has postponed.
    pub async fn dropped(&mut self, other: u128, index: u64) {
        let wait = tokio::time::timeout(Duration::from_secs(120), async {
            loop {
                self.write(1, 10).await;
                let gone = |host: &RangeHost| {
                    let purged = host.group(RANGE).state().purged;
                    purged.is_some_and(|purged| purged.index > index)
                };
                let (leader, _) = self.led().await;
                if leader != other && gone(self.host(leader)) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
        assert!(wait.await.is_ok(), "the log up to {index} stays");
    }

    /// Checks that all running members hold the same commands, and that these include each acknowledged command once
    /// and in order.
    pub async fn agree(&self) {
        let last = *self.acknowledged.last().unwrap();
        for (id, _) in self.alive() {
            let history = self.history(id);
            until(&format!("member {id} has it all"), || {
                numbers(history).last() >= Some(&last)
            })
            .await;
        }
        let mut held = self.alive().map(|(id, _)| numbers(self.history(id)));
        let first = held.next().unwrap();
        assert!(first.is_sorted_by(|a, b| a < b), "doubled or out of order");
        let there: BTreeSet<u64> = first.iter().copied().collect();
        let lost: Vec<_> = self.acknowledged.iter().filter(|n| !there.contains(n)).collect();
        assert!(lost.is_empty(), "lost: {lost:?}");
        for other in held {
            assert_eq!(first, other);
        }
    }
}
