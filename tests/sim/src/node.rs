//! One life of a node: the modules of a store, connected as in the product, over simulated files and peers. Without
//! client ports.

use crate::net::{Line, Net, address};
use crate::plan::Plan;
use anyhow::Context;
use broker::{Broker, BrokerConfig, BrokerParts, ScrubConfig, command_check};
use cluster::catalog::{Catalog, CatalogCommand, CatalogMachine, CatalogReply, ReportedAddresses};
use cluster::forward::{Forward, ForwardParts};
use cluster::fs::MemoryFs;
use cluster::ids::{NodeId, SYSTEM_RANGE};
use cluster::membership::{Identity, Membership, MembershipTasks, StoreHandles};
use cluster::peer::{LeadershipFeed, PeerServer, Peers, Transport};
use cluster::raft::{HostConfig, Range, RangeHost, Start};
use cluster::routes::Routes;
use cluster::wal::WalConfig;
use consumer_groups::{Coordinator, GroupConfig};
use partition_log::{LogConfig, Logs};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tessaridb::node::ranges;
use tessaridb::node::storage::{Storage, while_writing};
use tokio::runtime::Handle;
use uuid::Uuid;

/// The store all nodes are of.
pub const STORE: Uuid = Uuid::from_u128(0x51b);

/// Free bytes below which a node refuses records.
pub const HEADROOM: u64 = 64 << 10;

/// Folder of the write-ahead log.
const WAL: &str = "/data/wal";

/// A node that is open.
pub struct Node {
    pub id: NodeId,
    pub broker: Arc<Broker>,
    pub groups: Arc<Coordinator>,
    pub host: RangeHost,
    pub logs: Arc<Logs>,
    /// Whether it has heard that it was dropped from the store.
    pub dropped: tokio::sync::watch::Receiver<bool>,
    _membership: MembershipTasks,
}

/// How a life of a node begins.
pub struct Beginning {
    pub net: Net,
    pub line: Line,
    pub id: NodeId,
    /// Its disk was lost, and no store has taken it in since.
    pub empty: Arc<AtomicBool>,
    pub files: MemoryFs,
    pub plan: Arc<Plan>,
    /// It begins the store; true of the first life of the first node.
    pub first: bool,
}

impl Beginning {
    /// Opens the node, within its runtime. Waits until it is a member of the store.
    pub async fn open(self) -> anyhow::Result<Node> {
        let id = self.id;
        if self.empty.load(Ordering::Relaxed) {
            self.wait_for_store().await;
            self.empty.store(false, Ordering::Relaxed);
        }
        let files = self.files.for_process();
        files.create_dir(Path::new("/data"))?;
        self.files
            .slow_syncs(Path::new(WAL), Duration::from_millis(self.plan.slow_sync));
        let _lock = files.lock(Path::new("/data/lock"))?;
        let identity = Identity::new(id, (!self.first).then_some(STORE));
        let transport = Transport::Simulated(Arc::new(self.line.clone()));
        let peers = Peers::new(id, transport, identity.node_status(), identity.addresses());
        let membership = Membership::new(identity.clone(), ReportedAddresses::default());
        let config = (host_config(&self.plan), log_config());
        let Storage { host, meta, logs } =
            Storage::open(files, Path::new("/data"), id, config, Some(peers.clone())).await?;
        let mut all = CatalogMachine::open(meta.clone())?;
        host.apply_all(SYSTEM_RANGE, &mut all)?;
        identity.expect(all.state());
        let machine = CatalogMachine::open(meta.clone())?;
        let source = machine.source();
        let how = if self.first { Start::Bootstrap } else { Start::Join };
        let system = host.start(SYSTEM_RANGE, Box::new(machine), how).await?;
        let catalog = Catalog::new(source, system.clone());
        let routes = Routes::new(id);
        routes.follow(&system);
        let forward = Forward::new(ForwardParts {
            node: id,
            host: host.clone(),
            leaders: routes.clone(),
            peers: Some(peers.clone()),
            check_command: command_check(&logs),
        });
        catalog.forward_through(&forward);
        let declares = membership.clone();
        let broker = Broker::start(BrokerParts {
            node: id,
            live_members: Arc::new(move || declares.live()),
            clock: membership.clock(),
            catalog: catalog.clone(),
            routes: routes.clone(),
            forward: forward.clone(),
            logs: logs.clone(),
            meta,
            config: BrokerConfig {
                retention_interval: Duration::from_millis(400),
                transfer_step_bytes: 3_000,
                scrub: ScrubConfig {
                    bytes_per_second: u64::MAX,
                    pause: Duration::from_secs(if self.plan.damages() { 1 } else { 20 }),
                },
                ..BrokerConfig::default()
            },
        });
        let server = PeerServer::new(id, identity.node_status(), host.feed());
        let server = forward.serve(membership.serve(host.serve(server)));
        self.net.open(&self.line, Handle::current(), server.simulated());
        tokio::spawn(identity.follow(catalog.clone(), peers.clone()));
        while_writing(&host, join(&catalog, &system, id, self.first)).await?;
        ranges::start_all(&host, &broker, id, &BTreeSet::new()).await?;
        let given = ranges::follow_catalog(host.clone(), broker.clone(), id, Some(membership.clone()));
        tokio::spawn(given);
        let dropped = membership.dropped();
        let running = membership.start(StoreHandles {
            catalog,
            host: host.clone(),
            peers,
            routes,
        });
        Ok(Node {
            id,
            groups: Coordinator::new(broker.clone(), GroupConfig::default()),
            broker,
            host,
            logs,
            dropped,
            _membership: running,
        })
    }
}

impl Beginning {
    /// Says who the node is until the store takes it in, as `node::bootstrap` does.
    async fn wait_for_store(&self) {
        let identity = Identity::new(self.id, None);
        let membership = Membership::new(identity.clone(), ReportedAddresses::default());
        let server = PeerServer::new(self.id, identity.node_status(), LeadershipFeed::default());
        let answers = membership.serve(server).simulated();
        self.net.open(&self.line, Handle::current(), answers);
        let wanted = membership.wanted().wait_for(Option::is_some).await.is_ok();
        assert!(wanted, "membership lives as long");
    }
}

/// Waits until the node is a member; the first one makes the store, with the names that all of them have.
async fn join(catalog: &Catalog, system: &Range, id: NodeId, first: bool) -> anyhow::Result<()> {
    let mut changed = catalog.changed();
    let mut leadership = system.leadership();
    loop {
        let view = catalog.view();
        if view.store().is_some() && view.member(id).is_some() {
            return Ok(());
        }
        if first && leadership.borrow_and_update().serves_here {
            let found = CatalogCommand::InitializeStore {
                store: STORE,
                producers_from: None,
            };
            catalog.propose(found).await?;
            match catalog.propose(CatalogCommand::JoinNode { node: id }).await? {
                CatalogReply::Broker(_) => return Ok(()),
                other => anyhow::bail!("the catalog answered {other:?} to a join"),
            }
        }
        tokio::select! {
            changed = changed.changed() => changed.context("the catalog ended")?,
            changed = leadership.changed() => changed.context("the catalog's range ended")?,
        }
    }
}

/// Small, so that all that happens once a log is long happens soon; and of half the haste, as much of what a simulation
/// costs is heartbeats.
fn host_config(plan: &Plan) -> HostConfig {
    HostConfig {
        wal: WalConfig {
            segment_bytes: 64 << 10,
            spare_segments: 0,
            live_segments: 3,
            cache_bytes: 4 << 10,
            headroom: HEADROOM,
            other_dirs: Vec::new(),
            extent_bytes: 400,
        },
        heartbeat: Duration::from_millis(300),
        election: (Duration::from_millis(600), Duration::from_millis(1200)),
        checkpoint_bytes: plan.checkpoint_bytes,
        checkpoint_interval: Duration::from_millis(plan.checkpoint),
        log_span: 256 << 10,
        keep_bytes: plan.keep_bytes,
        ..HostConfig::default()
    }
}

fn log_config() -> LogConfig {
    LogConfig {
        dir: "/data/topics".into(),
        segment_bytes: 4_000,
        index_interval: 300,
        tail_bytes: 64 << 20,
        extents: None,
    }
}

/// Where the members of a store are.
pub fn address_of(node: usize) -> String {
    address(id_of(node))
}

/// The id of a node, numbered from 0.
pub fn id_of(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}
