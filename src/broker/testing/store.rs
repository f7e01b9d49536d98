//! A broker with real ranges and files in memory.

use crate::{AppendBatch, Broker, BrokerConfig, BrokerParts, command_check, log_checkpoints};
use bytes::Bytes;
use cluster::catalog::{Acknowledge, Catalog, CatalogCommand, CatalogMachine, CatalogReply, Topic, TopicSpec};
use cluster::forward::{Forward, ForwardParts};
use cluster::raft::{HostConfig, RangeHost, Start};
use cluster::routes::Routes;
use partition_log::{LogConfig, Logs, Slice};
use record::{BatchBuilder, BatchHeader, NewRecord};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::MemoryFs;
use storage::ids::{NodeId, PartitionId, RangeId, SYSTEM_RANGE};
use storage::meta::MetaStore;
use storage::wal::WalConfig;
use uuid::Uuid;

pub const NODE: NodeId = NodeId(7);

pub struct Store {
    pub files: MemoryFs,
    pub broker: Arc<Broker>,
    pub logs: Arc<Logs>,
    pub host: RangeHost,
    pub meta: Arc<MetaStore>,
}

impl Store {
    pub async fn new() -> Self {
        Self::open(MemoryFs::new(1), config()).await
    }

    pub async fn with(config: BrokerConfig) -> Self {
        Self::open(MemoryFs::new(1), config).await
    }

    /// Opens the store in `files` and serves all ranges of the catalog.
    pub async fn open(files: MemoryFs, config: BrokerConfig) -> Self {
        let store = Self::open_without_ranges(files, config).await;
        store.serve().await;
        store
    }

    pub async fn open_without_ranges(files: MemoryFs, config: BrokerConfig) -> Self {
        let shared = files.for_process();
        shared.create_dir(Path::new("/data")).unwrap();
        let meta = Arc::new(MetaStore::open(shared.clone(), Path::new("/data/meta")).unwrap());
        let host = RangeHost::open(shared.clone(), Path::new("/data/wal"), NODE, host_config())
            .await
            .unwrap();
        let with_extents = LogConfig {
            extents: Some(host.wal().extents()),
            ..log_config()
        };
        let logs = Logs::open(shared, with_extents, log_checkpoints(&meta).unwrap()).unwrap();
        let machine = CatalogMachine::open(meta.clone()).unwrap();
        let source = machine.source();
        let system = host
            .start(SYSTEM_RANGE, Box::new(machine), Start::Bootstrap)
            .await
            .unwrap();
        let catalog = Catalog::new(source, system.clone());
        catalog.propose(CatalogCommand::JoinNode { node: NODE }).await.unwrap();
        let routes = Routes::new(NODE);
        routes.follow(&system);
        let forward = Forward::new(ForwardParts {
            node: NODE,
            host: host.clone(),
            leaders: routes.clone(),
            peers: None,
            tenures: Default::default(),
            check_command: command_check(&logs),
        });
        let broker = Broker::start(BrokerParts {
            node: NODE,
            catalog,
            routes,
            forward,
            logs: logs.clone(),
            meta: meta.clone(),
            live_members: Arc::new(BTreeSet::new),
            clock: Arc::default(),
            config,
        });
        Self {
            files,
            broker,
            logs,
            host,
            meta,
        }
    }

    pub async fn serve(&self) {
        for row in self.broker.catalog().view().ranges() {
            self.serve_range(row.id).await;
        }
    }

    pub async fn serve_range(&self, id: RangeId) {
        if self.broker.ranges.leadership(id).is_none() {
            let machine = self.broker.hosting.machine(id).unwrap();
            let range = self.host.start(id, Box::new(machine), Start::Bootstrap).await.unwrap();
            self.broker.hosting.add_range(id, range);
        }
    }

    pub async fn topic(&self, name: &str, spec: TopicSpec) -> Arc<Topic> {
        let topic = define(self.broker.catalog(), name, spec).await;
        self.serve().await;
        topic
    }

    /// Restarts after a power failure.
    pub async fn crash(self) -> Self {
        let Self {
            files,
            host,
            broker,
            logs,
            meta,
        } = self;
        drop(meta);
        files.crash();
        broker.stop();
        host.shutdown().await;
        drop((host, broker, logs));
        Self::open(files, config()).await
    }
}

/// Declares a topic in shop.orders.
pub async fn define(catalog: &Catalog, name: &str, spec: TopicSpec) -> Arc<Topic> {
    let namespace = CatalogCommand::DefineNamespace {
        name: "shop".into(),
        if_not_exists: true,
        replication: None,
        acknowledge: Acknowledge::Majority,
    };
    let database = CatalogCommand::DefineDatabase {
        namespace: "shop".into(),
        name: "orders".into(),
        if_not_exists: true,
    };
    catalog
        .propose(CatalogCommand::Batch(vec![namespace, database]))
        .await
        .unwrap();
    let topic = CatalogCommand::DefineTopic {
        namespace: "shop".into(),
        database: "orders".into(),
        name: name.into(),
        if_not_exists: false,
        spec,
        uuid: Uuid::new_v4(),
        now_ms: 1,
    };
    let CatalogReply::Topic(topic) = catalog.propose(topic).await.unwrap() else {
        panic!("no topic");
    };
    topic
}

/// A broker configuration in which retention does not run during a test.
pub fn config() -> BrokerConfig {
    BrokerConfig {
        retention_interval: Duration::from_secs(24 * 60 * 60),
        ..BrokerConfig::default()
    }
}

/// A log configuration whose segments fill up after a few batches.
pub fn log_config() -> LogConfig {
    LogConfig {
        dir: "/data/partitions".into(),
        segment_bytes: 4000,
        index_interval: 300,
        tail_bytes: 1 << 20,
        read_buffer_bytes: 1 << 20,
        extents: None,
    }
}

/// A host configuration with a small write-ahead log.
pub fn host_config() -> HostConfig {
    HostConfig {
        wal: WalConfig {
            segment_bytes: 1 << 20,
            spare_segments: 1,
            extent_bytes: 1000,
            extent_share: 0.0,
            ..WalConfig::default()
        },
        ..HostConfig::default()
    }
}

pub fn partitions(partitions: u32) -> TopicSpec {
    TopicSpec {
        partitions,
        ..TopicSpec::default()
    }
}

/// A batch with one record per timestamp.
pub fn batch_at(timestamps: &[i64]) -> Bytes {
    batch_of(BatchBuilder::new(), timestamps)
}

pub fn batch_of(mut builder: BatchBuilder, timestamps: &[i64]) -> Bytes {
    for timestamp in timestamps {
        let record = NewRecord {
            timestamp: *timestamp,
            value: Some(b"value"),
            ..NewRecord::default()
        };
        builder.push(record).unwrap();
    }
    builder.build().unwrap()
}

pub fn to(topic: &Topic, index: u32, bytes: Bytes) -> AppendBatch {
    AppendBatch {
        partition: PartitionId { topic: topic.id, index },
        range: topic.partitions[index as usize],
        header: BatchHeader::parse(&bytes).unwrap(),
        bytes,
        log_append_time: topic.log_append_time,
        resumes: false,
    }
}

pub fn content(slice: &Slice) -> Vec<u8> {
    slice.load().unwrap().into()
}
