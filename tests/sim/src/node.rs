//! One life of a node: the product's [`LocalStore`] and its Kafka port, over simulated files, peers and sockets.

use crate::net::{Line, Net, address};
use crate::plan::disks::ReportedDisk;
use crate::plan::pairs;
use crate::plan::{Access, Plan};
use auth::{Auth, AuthConfig};
use backup::{Backup, ObjectStorage};
use broker::{Broker, BrokerConfig, ScrubConfig};
use cluster::catalog::{ReportedAddresses, Topic};
use cluster::lease::Tenures;
use cluster::membership::LoadSource;
use cluster::peer::{Serving, Transport};
use cluster::raft::{HostConfig, LingerConfig, RangeHost};
use cluster::timing::Timing;
use connections::ListenSocket;
use consumer_groups::{Coordinator, GroupConfig};
use dead_letters::DeadLetterWriter;
use http_api::{Readiness, ReadinessCheck};
use kafka::{BoundListener, KafkaConfig, KafkaServer, Listener};
use migration::MigrationService;
use node::config::UnsafeRecover;
use node::{DataDir, LocalStore, PeerPort, StopReason, StoreSettings, recover_in};
use partition_log::{LogConfig, Logs};
use proto::MemberLoad;
use ql::exec::{Engine, Settings};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::fs::MemoryFs;
use storage::ids::NodeId;
use storage::wal::WalConfig;
use tls::Acceptor;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use uuid::Uuid;

/// Free bytes below which a node refuses records.
pub const HEADROOM: u64 = 64 << 10;

/// The data directory of each node.
pub const DATA: &str = "/data";

/// The host of the balancer.
pub const BALANCER: &str = "balancer.example";

/// A node that is open.
pub struct Node {
    pub id: NodeId,
    pub broker: Arc<Broker>,
    pub backup: Arc<Backup>,
    pub migrations: MigrationService,
    /// Runs TessariQL. Only the operators of disasters need it.
    pub engine: Option<Arc<Engine>>,
    pub host: RangeHost,
    pub logs: Arc<Logs>,
    pub data_dir_damage: watch::Receiver<Option<String>>,
    /// Set when its process would end or restart. An error means that it was dropped from the store.
    pub stop_reason: Arc<OnceLock<anyhow::Result<StopReason>>>,
    /// Stands for SIGTERM.
    pub terminate: Arc<Notify>,
    phase: watch::Receiver<ProcessPhase>,
    readiness: ReadinessCheck,
}

/// How far a node's process is on its way from the start to a clean stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessPhase {
    Starting,
    Serving,
    /// It transfers its leaderships. Its ports are open, and `/ready` responds with an error.
    HandingOver,
    /// Its ports accept no connections, and the last requests finish.
    Draining,
    /// Its ports are closed, and it closes its files.
    Closing,
    Exited,
}

impl Node {
    pub fn phase(&self) -> ProcessPhase {
        *self.phase.borrow()
    }

    /// Whether a rolling restart may stop the next member.
    pub fn is_in_sync(&self) -> bool {
        (self.readiness)(Readiness::InSync).is_ok()
    }

    /// The topic with this short name, if the node serves it.
    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.broker
            .catalog()
            .view()
            .topics()
            .find(|topic| topic.name == name)
            .cloned()
    }

    /// Whether `/ready` responds with success.
    pub fn is_ready(&self) -> bool {
        (self.readiness)(Readiness::Serving).is_ok()
    }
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
    /// Like `Recovered`, but the data directory is damaged afterwards.
    RecoveredAndDamaged(usize),
}

/// How a life of a node begins.
pub struct Beginning {
    pub net: Net,
    pub line: Line,
    /// As `--kafka-advertise`.
    pub kafka: Option<(String, u16)>,
    /// As `--node-id`.
    pub id: Option<NodeId>,
    pub files: MemoryFs,
    pub disk: ReportedDisk,
    pub bucket: Arc<dyn ObjectStorage>,
    pub plan: Arc<Plan>,
    pub timing: Timing,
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
        let data_dir = DataDir { files, dir, lock };
        let config = KafkaConfig::new("simulated".into());
        let port = (self.launch != Launch::WithoutClusterFlags).then(|| self.port(config.port.tenures.clone()));
        let store = LocalStore::open(&data_dir, &self.settings(), port.as_ref(), &Default::default()).await?;
        store.host.short_of_cores().store(self.plan.is_short_of_cores, Relaxed);
        let auth = Arc::new(Auth::new(store.broker.catalog().clone(), AuthConfig::default()));
        let groups = Coordinator::new(store.broker.clone(), GroupConfig::default());
        let serving = watch::Sender::new(false);
        let dead_letters = DeadLetterWriter {
            broker: store.broker.clone(),
            auth: auth.clone(),
            names: Default::default(),
            max_message_bytes: 200,
        };
        let dead_letters = tokio::spawn(dead_letters.run());
        let terminate = Arc::new(Notify::new());
        let phase = watch::Sender::new(ProcessPhase::Starting);
        let stop_reason = Arc::new(OnceLock::new());
        let load = load_source(&store, self.disk);
        let engine = self.plan.disasters.is_some().then(|| {
            let settings = Settings {
                node: store.id,
                max_message_bytes: 1 << 20,
                kafka_names: Default::default(),
            };
            let engine = Engine::new(store.broker.clone(), auth.clone(), groups.clone(), settings);
            let engine = engine.with_backup(store.backup.clone());
            Arc::new(engine.with_members(store.membership(), load.clone()))
        });
        let node = Node {
            engine,
            id: store.id,
            readiness: store.readiness(serving.subscribe()),
            broker: store.broker.clone(),
            backup: store.backup.clone(),
            migrations: MigrationService {
                broker: store.broker.clone(),
                backup: store.backup.clone(),
                auth: auth.clone(),
                kafka: Arc::new(config.clone()),
            },
            host: store.host.clone(),
            logs: store.logs.clone(),
            data_dir_damage: store.data_dir_damage.clone(),
            stop_reason: stop_reason.clone(),
            terminate: terminate.clone(),
            phase: phase.subscribe(),
        };
        tokio::spawn(async move {
            let mut ports = Vec::new();
            let serve = async {
                store.catch_up(&Default::default()).await?;
                let listeners = vec![self.listener()];
                let broker = store.broker.clone();
                ports.push(KafkaServer::start(listeners, config, store.id, broker, groups.clone(), auth).port);
                // This tells the other members that the node serves clients.
                if let Some(membership) = store.membership() {
                    membership.report_load(load);
                }
                serving.send_replace(true);
                phase.send_replace(ProcessPhase::Serving);
                tokio::select! {
                    () = terminate.notified() => Ok(StopReason::Signal),
                    reason = store.stop_reason() => reason,
                }
            };
            let reason = serve.await;
            if !matches!(stop_reason.get_or_init(|| reason), Ok(StopReason::Signal)) {
                // The store runs until the simulation ends the process.
                std::future::pending::<()>().await;
            }
            serving.send_replace(false);
            phase.send_replace(ProcessPhase::HandingOver);
            let end_waits = || {
                phase.send_replace(ProcessPhase::Draining);
                groups.close();
            };
            store.stop_serving(Some(StopReason::Signal), ports, end_waits).await;
            dead_letters.abort();
            phase.send_replace(ProcessPhase::Closing);
            // The store closes its peer port first, but a simulated port belongs to the network.
            self.net.end(self.line.node, false);
            store.close().await;
            phase.send_replace(ProcessPhase::Exited);
        });
        Ok(node)
    }

    async fn recover(&self, survivor: usize) -> anyhow::Result<String> {
        let others = (0..self.plan.nodes).filter(|member| *member != survivor);
        let request = UnsafeRecover {
            give_up_only_replicas: false,
            path: DATA.into(),
            lost: others.map(|member| format!("member{member}")).collect(),
            keep: Vec::new(),
            accept_files: false,
            from_snapshot: false,
            incarnation: None,
        };
        recover_in(self.files.for_process(), &request, host_config(&self.plan, self.timing)).await
    }

    fn listener(&self) -> BoundListener {
        BoundListener {
            listener: Listener {
                advertise: self.kafka.clone(),
                ..Listener::default()
            },
            socket: ListenSocket::Simulated(self.net.sockets.listen(self.line.node)),
            acceptor: Acceptor::plain(),
        }
    }

    fn port(&self, tenures: Tenures) -> PeerPort {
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
            own_addresses: Vec::new(),
            timing: self.timing,
            announcement: ReportedAddresses {
                kafka: self.kafka.clone(),
                ..ReportedAddresses::default()
            },
            claimed: (self.launch == Launch::New).then(Uuid::nil),
            tenures,
        }
    }

    fn settings(&self) -> StoreSettings {
        StoreSettings {
            node_id: self.id,
            bucket: Some(self.bucket.clone()),
            ..store_settings(&self.plan, self.timing)
        }
    }
}

/// The settings of a node without a bucket.
pub fn store_settings(plan: &Plan, timing: Timing) -> StoreSettings {
    StoreSettings {
        node_id: None,
        host: host_config(plan, timing),
        log: log_config(),
        bucket: None,
        is_for_shell: false,
        broker: BrokerConfig {
            retention_interval: Duration::from_millis(400),
            transfer_step_bytes: 3_000,
            field_key: ql::exec::field_key,
            scrub: ScrubConfig {
                bytes_per_second: u64::MAX,
                pause: Duration::from_secs(if plan.damages() { 1 } else { 20 }),
            },
            ..BrokerConfig::default()
        },
    }
}

/// The product's own meter would measure the real machine.
fn load_source(store: &LocalStore, disk: ReportedDisk) -> LoadSource {
    let wal = store.host.wal();
    let logs = store.logs.clone();
    let record_bytes = move || logs.all().iter().map(|log| log.size()).sum::<u64>();
    Arc::new(move || MemberLoad {
        disk_size: disk.size,
        disk_free: wal.space().free.min(disk.free(record_bytes()).max(HEADROOM)),
        disk_headroom: wal.space().headroom,
        ..MemberLoad::default()
    })
}

/// Small, so that all that happens once a log is long happens soon.
fn host_config(plan: &Plan, timing: Timing) -> HostConfig {
    HostConfig {
        lease: timing.lease(),
        wal: WalConfig {
            segment_bytes: 64 << 10,
            spare_segments: 0,
            live_segments: 3,
            cache_bytes: if pairs::needs_entry_cache(plan) {
                WalConfig::default().cache_bytes
            } else {
                4 << 10
            },
            headroom: HEADROOM,
            other_dirs: Vec::new(),
            extent_bytes: 400,
            // Most seeds make all large batches extents. In the others, files with and without extents alternate.
            extent_share: if plan.partitions == 4 { 0.3 } else { 0.0 },
            small_bytes: if plan.shares_syncs() { 0 } else { 12 << 10 },
            large_bytes: if plan.shares_syncs() { 64 << 10 } else { 400 },
        },
        checkpoint_bytes: plan.checkpoint_bytes,
        checkpoint_interval: Duration::from_millis(plan.checkpoint),
        log_span: 256 << 10,
        keep_bytes: plan.keep_bytes,
        // The simulated producers pause, so they would never count as regulars.
        linger: LingerConfig {
            returns: 0,
            regulars: 2,
        },
        ..HostConfig::default()
    }
}

fn log_config() -> LogConfig {
    LogConfig {
        dir: "/data/topics".into(),
        segment_bytes: 4_000,
        index_interval: 300,
        tail_bytes: 64 << 20,
        // So little that some responses keep their buffers, and others are read a second time.
        read_buffer_bytes: 6_000,
        extents: None,
    }
}

/// Where the members of a store are.
pub fn address_of(node: usize) -> String {
    address(id_of(node))
}

/// The host at which clients reach a node directly.
pub fn host_of(node: usize) -> String {
    format!("10.0.0.{}", id_of(node).0)
}

/// The address that a node announces for Kafka clients.
pub fn kafka_address(plan: &Plan, node: usize) -> Option<(String, u16)> {
    match plan.access {
        Access::Hidden(hidden) if hidden == node => None,
        Access::Direct | Access::Hidden(_) => Some((host_of(node), 9092)),
        Access::Balanced => Some((BALANCER.into(), 9092)),
    }
}

/// The id of a node, numbered from 0.
pub fn id_of(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}
