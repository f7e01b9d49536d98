//! One life of a node: the product's [`LocalStore`] over simulated files and peers, without client ports.

use crate::net::{Line, Net, address};
use crate::plan::Plan;
use auth::{Auth, AuthConfig};
use backup::{Backup, ObjectStorage};
use broker::{Broker, BrokerConfig, ScrubConfig};
use cluster::catalog::ReportedAddresses;
use cluster::peer::{Serving, Transport};
use cluster::raft::{HostConfig, RangeHost};
use consumer_groups::{Coordinator, GroupConfig};
use dead_letters::DeadLetterWriter;
use partition_log::{LogConfig, Logs};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::fs::MemoryFs;
use storage::ids::NodeId;
use storage::wal::WalConfig;
use tessaridb::config::UnsafeRecover;
use tessaridb::node::{Folder, LocalStore, PeerPort, StopReason, StoreSettings, recover_in};
use tokio::runtime::Handle;
use tokio::sync::watch;
use uuid::Uuid;

/// Free bytes below which a node refuses records.
pub const HEADROOM: u64 = 64 << 10;

/// The folder of each node.
pub const DATA: &str = "/data";

/// A node that is open.
pub struct Node {
    pub id: NodeId,
    pub broker: Arc<Broker>,
    pub backup: Arc<Backup>,
    pub groups: Arc<Coordinator>,
    pub host: RangeHost,
    pub logs: Arc<Logs>,
    pub folder_damage: watch::Receiver<Option<String>>,
    /// Set when its process would end or restart. An error means that it was dropped from the store.
    pub stop_reason: Arc<OnceLock<anyhow::Result<StopReason>>>,
}

/// How an operator starts a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Launch {
    /// It creates the store.
    First,
    /// It waits until the first node adopts it.
    New,
    Usual,
    WithoutClusterFlags,
    /// After two runs of `unsafe-recover`, with all members lost but this one.
    Recovered(usize),
    /// The same, and the folder is damaged then.
    RecoveredAndDamaged(usize),
}

/// How a life of a node begins.
pub struct Beginning {
    pub net: Net,
    pub line: Line,
    /// As `--node-id`.
    pub id: Option<NodeId>,
    pub files: MemoryFs,
    pub bucket: Arc<dyn ObjectStorage>,
    pub plan: Arc<Plan>,
    pub launch: Launch,
}

impl Beginning {
    /// Opens the node, within its runtime. Waits until it is a member of the store.
    pub async fn open(self) -> anyhow::Result<Node> {
        let files = self.files.for_process();
        let dir = Path::new(DATA).to_path_buf();
        files.create_dir(&dir)?;
        let lock = files.lock(&dir.join("lock"))?;
        if let Launch::Recovered(member) | Launch::RecoveredAndDamaged(member) = self.launch {
            self.recover(member).await?;
            self.recover(member).await?;
        }
        if let Launch::RecoveredAndDamaged(_) = self.launch {
            files.remove(&dir.join("wal.anchor"))?;
        }
        let folder = Folder { files, dir, lock };
        let port = (self.launch != Launch::WithoutClusterFlags).then(|| self.port());
        let store = LocalStore::open(&folder, &self.settings(), port.as_ref(), &Default::default()).await?;
        let dead_letters = DeadLetterWriter {
            broker: store.broker.clone(),
            auth: Arc::new(Auth::new(store.broker.catalog().clone(), AuthConfig::default())),
            names: Default::default(),
            max_message_bytes: 200,
        };
        tokio::spawn(dead_letters.run());
        let stop_reason = Arc::new(OnceLock::new());
        let node = Node {
            id: store.id,
            groups: Coordinator::new(store.broker.clone(), GroupConfig::default()),
            broker: store.broker.clone(),
            backup: store.backup.clone(),
            host: store.host.clone(),
            logs: store.logs.clone(),
            folder_damage: store.folder_damage.clone(),
            stop_reason: stop_reason.clone(),
        };
        tokio::spawn(async move {
            drop(stop_reason.set(store.stop_reason().await));
            // The store runs until the simulation ends the process.
            std::future::pending::<()>().await;
        });
        Ok(node)
    }

    async fn recover(&self, survivor: usize) -> anyhow::Result<String> {
        let others = (0..self.plan.nodes).filter(|member| *member != survivor);
        let request = UnsafeRecover {
            give_up_only_copies: false,
            path: DATA.into(),
            lost: others.map(|member| format!("member{member}")).collect(),
            accept_files: false,
            incarnation: None,
        };
        recover_in(self.files.for_process(), &request, host_config(&self.plan)).await
    }

    fn port(&self) -> PeerPort {
        let net = self.net.clone();
        let line = self.line.clone();
        let seeds = if self.launch == Launch::First {
            1
        } else {
            self.plan.nodes
        };
        PeerPort {
            listen: Arc::new(move |server| {
                net.open(&line, Handle::current(), server.simulated());
                Ok(Serving::simulated())
            }),
            transport: Transport::Simulated(Arc::new(self.line.clone())),
            seeds: (0..seeds).map(address_of).collect(),
            announcement: ReportedAddresses::default(),
            claimed: (self.launch == Launch::New).then(Uuid::nil),
            tenures: Default::default(),
        }
    }

    fn settings(&self) -> StoreSettings {
        StoreSettings {
            node_id: self.id,
            host: host_config(&self.plan),
            log: log_config(),
            bucket: Some(self.bucket.clone()),
            broker: BrokerConfig {
                retention_interval: Duration::from_millis(400),
                transfer_step_bytes: 3_000,
                scrub: ScrubConfig {
                    bytes_per_second: u64::MAX,
                    pause: Duration::from_secs(if self.plan.damages() { 1 } else { 20 }),
                },
                ..BrokerConfig::default()
            },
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
            large_bytes: 400,
        },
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
