//! One of three members in one process: a broker with real ranges and sockets, and files in memory.

use super::store;
use crate::{Broker, BrokerParts, command_check, log_checkpoints};
use cluster::catalog::{Catalog, CatalogMachine};
use cluster::forward::{Forward, ForwardParts};
use cluster::peer::{NodeStatus, PeerServer, Peers, Serving, Transport};
use cluster::raft::{HostConfig, RangeHost, Start};
use cluster::routes::Routes;
use partition_log::Logs;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::{FileSystem, MemoryFs};
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use storage::meta::MetaStore;
use tokio::net::TcpListener;
use tokio::sync::watch;
use uuid::Uuid;

pub const MEMBERS: [u128; 3] = [1, 2, 3];

pub struct TestMember {
    pub id: NodeId,
    pub broker: Arc<Broker>,
    pub host: RangeHost,
    pub files: MemoryFs,
    pub logs: Arc<Logs>,
    /// `None` after [`TestMember::stop`].
    serving: Option<Serving>,
    _addresses: watch::Sender<Arc<BTreeMap<NodeId, String>>>,
    _node_status: watch::Sender<NodeStatus>,
}

/// Polls a condition, with a deadline.
pub async fn until(what: &str, mut check: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(90), async {
        while !check() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert!(waited.await.is_ok(), "waited in vain until {what}");
}

impl TestMember {
    /// Starts all [`MEMBERS`], and returns them with their addresses. The first member holds the catalog; the other
    /// members wait to become replicas.
    pub async fn all(config: HostConfig) -> (Vec<Self>, Arc<BTreeMap<NodeId, String>>) {
        let mut listeners = Vec::new();
        let mut addresses = BTreeMap::new();
        for id in MEMBERS.map(NodeId) {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.insert(id, listener.local_addr().unwrap().to_string());
            listeners.push((id, listener));
        }
        let store = Uuid::new_v4();
        let addresses = Arc::new(addresses);
        let mut members = Vec::new();
        for (id, listener) in listeners {
            members.push(Self::start(id, store, addresses.clone(), listener, config.clone()).await);
        }
        (members, addresses)
    }

    async fn start(
        id: NodeId,
        store: Uuid,
        addresses: Arc<BTreeMap<NodeId, String>>,
        listener: TcpListener,
        config: HostConfig,
    ) -> Self {
        let memory = MemoryFs::new(id.0 as u64);
        let files: Arc<dyn FileSystem> = Arc::new(memory.clone());
        files.create_dir(Path::new("/data")).unwrap();
        let meta = Arc::new(MetaStore::open(files.clone(), Path::new("/data/meta")).unwrap());
        let logs = Logs::open(files.clone(), store::log_config(), log_checkpoints(&meta).unwrap()).unwrap();
        let node_status = watch::Sender::new(NodeStatus {
            store: Some(store),
            ..NodeStatus::default()
        });
        let addresses = watch::Sender::new(addresses);
        let peers = Peers::new(id, Transport::Plain, node_status.subscribe(), addresses.subscribe());
        let host = RangeHost::open_with_peers(files, Path::new("/data/wal"), id, config, Some(peers.clone()))
            .await
            .unwrap();
        let machine = CatalogMachine::open(meta.clone()).unwrap();
        let source = machine.source();
        let how = if id.0 == MEMBERS[0] {
            Start::Bootstrap
        } else {
            Start::Join
        };
        let system = host.start(SYSTEM_RANGE, Box::new(machine), how).await.unwrap();
        let catalog = Catalog::new(source, system.clone());
        let routes = Routes::new(id);
        routes.follow(&system);
        let forward = Forward::new(ForwardParts {
            node: id,
            host: host.clone(),
            leaders: routes.clone(),
            peers: Some(peers),
            tenures: Default::default(),
            check_command: command_check(&logs),
        });
        catalog.forward_through(&forward);
        let server = host.serve(PeerServer::new(id, node_status.subscribe(), host.feed()));
        let serving = forward.serve(server).serve(listener, &Transport::Plain);
        let broker = Broker::start(BrokerParts {
            node: id,
            catalog,
            routes,
            forward,
            logs: logs.clone(),
            meta,
            live_members: Arc::new(|| MEMBERS.map(NodeId).into()),
            clock: Arc::default(),
            config: store::config(),
        });
        Self {
            id,
            broker,
            host,
            files: memory,
            logs,
            serving: Some(serving),
            _addresses: addresses,
            _node_status: node_status,
        }
    }

    /// Starts a range on this member, unless it is running.
    pub async fn serve_range(&self, id: RangeId, how: Start) {
        if self.broker.ranges.leadership(id).is_none() {
            let machine = self.broker.hosting.machine(id).unwrap();
            let range = self.host.start(id, Box::new(machine), how).await.unwrap();
            self.broker.hosting.add_range(id, range);
        }
    }

    pub fn leads(&self, range: RangeId) -> bool {
        self.serving.is_some()
            && self
                .broker
                .ranges
                .leadership(range)
                .is_some_and(|l| l.borrow().serves_here)
    }

    /// Stops the member: peers can't reach it, and its ranges stop.
    pub async fn stop(&mut self) {
        drop(self.serving.take());
        self.broker.stop();
        self.broker.forward().stop();
        self.host.shutdown().await;
    }
}
