//! Scripts on a complete store with in-memory files.

mod bounds;
mod compaction;
mod data;
mod declarations;
mod failures;
mod grants;
mod groups;
mod hidden;
mod keys;
mod members;
mod overviews;
mod positions;
mod readers;
mod reading;
mod remote;
mod reset;
mod setup;
mod users;

use super::{Engine, Outcome, Scripts, Settings};
use crate::{Error, Parameters};
use auth::{Auth, AuthConfig, Caller, Origin, Subject, Surface};
use broker::{AppendBatch, Broker, BrokerConfig, BrokerParts, command_check, log_checkpoints};
use bytes::Bytes;
use cluster::catalog::{Catalog, CatalogCommand, CatalogMachine, Topic};
use cluster::forward::{Forward, ForwardParts};
use cluster::raft::{HostConfig, HostError, RangeHost, Start};
use cluster::routes::Routes;
use connections::{QuotaHolder, ResponsePool, ResponseReservation};
use consumer_groups::{Coordinator, GroupConfig};
use differential::batch::Codec as Compression;
use futures::FutureExt;
use partition_log::{LogConfig, Logs};
use record::{BatchBuilder, BatchHeader, NewRecord};
use std::path::Path;
use std::sync::Arc;
use storage::fs::{FileSystem, MemoryFs};
use storage::ids::{NodeId, PartitionId, SYSTEM_RANGE};
use storage::meta::MetaStore;
use storage::version::SUPPORTED_STORE_VERSION;

/// Maximum size of a response: small, so that tests reach it easily.
const RESPONSE_BYTES: usize = 64 * 1024;
/// Maximum bytes of batches that a search reads: small, so that tests reach the limit easily.
const SEARCH_BYTES: usize = 16 * 1024;
const NODE: NodeId = NodeId(7);

/// A store of one node.
struct Store {
    files: Arc<MemoryFs>,
    meta: Arc<MetaStore>,
    host: RangeHost,
    logs: Arc<Logs>,
    auth: Arc<Auth>,
    broker: Arc<Broker>,
    engine: Arc<Engine>,
    /// Starts the ranges that do not run, after each change of the catalog.
    range_starter: tokio::task::JoinHandle<()>,
}

impl Store {
    async fn new() -> Self {
        Self::open(Arc::new(MemoryFs::new(1))).await
    }

    /// A store with the database `shop.orders` and its topics `orders`, three partitions by customer, and `plain`.
    async fn with_topic() -> Self {
        let store = Self::new().await;
        store
            .done(
                "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
                DEFINE TOPIC orders PARTITIONS 3 BY customer; DEFINE TOPIC plain",
            )
            .await;
        store
    }

    async fn open(files: Arc<MemoryFs>) -> Self {
        Self::open_with(files, HostConfig::default()).await
    }

    async fn open_with(files: Arc<MemoryFs>, config: HostConfig) -> Self {
        let dyn_files: Arc<dyn FileSystem> = files.clone();
        dyn_files.create_dir(Path::new("/store")).unwrap();
        let meta = Arc::new(MetaStore::open(dyn_files.clone(), Path::new("/store/meta")).unwrap());
        let host = RangeHost::open(dyn_files.clone(), Path::new("/store/wal"), NODE, config)
            .await
            .unwrap();
        let machine = CatalogMachine::open(meta.clone()).unwrap();
        let source = machine.source();
        let system = host
            .start(SYSTEM_RANGE, Box::new(machine), Start::Bootstrap)
            .await
            .unwrap();
        let catalog = Catalog::new(source, system.clone());
        catalog.propose(CatalogCommand::JoinNode { node: NODE }).await.unwrap();
        let auth = Arc::new(Auth::new(catalog.clone(), AuthConfig::default()));
        let config = LogConfig {
            dir: "/store/topics".into(),
            segment_bytes: 1 << 20,
            index_interval: 4096,
            tail_bytes: 1 << 20,
            read_buffer_bytes: 1 << 20,
            extents: None,
        };
        let logs = Logs::open(dyn_files, config, log_checkpoints(&meta).unwrap()).unwrap();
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
            live_members: Arc::new(std::collections::BTreeSet::new),
            clock: Arc::default(),
            config: BrokerConfig::default(),
        });
        let groups = Coordinator::new(broker.clone(), GroupConfig::default());
        let settings = Settings {
            node: NODE,
            max_message_bytes: 1 << 20,
            kafka_names: auth::topic_names::TopicNames::new(Some(("shop".to_owned(), "orders".to_owned()))),
        };
        let mut engine = Engine::new(broker.clone(), auth.clone(), groups, settings);
        engine.response_bytes = RESPONSE_BYTES;
        engine.groups.max_list_bytes = RESPONSE_BYTES;
        engine.reader.scanner.search_bytes = SEARCH_BYTES;
        let mut changed = broker.catalog().changed();
        start_ranges(&host, &broker).await;
        let range_starter = tokio::spawn({
            let host = host.clone();
            let broker = Arc::downgrade(&broker);
            async move {
                while changed.changed().await.is_ok() {
                    let Some(broker) = broker.upgrade() else { return };
                    start_ranges(&host, &broker).await;
                }
            }
        });
        Self {
            files,
            meta,
            host,
            logs,
            engine: Arc::new(engine),
            auth,
            broker,
            range_starter,
        }
    }

    async fn raise_version(&self) {
        let catalog = self.broker.catalog();
        let raise = catalog.view().version_to_raise(|_| Some(SUPPORTED_STORE_VERSION));
        catalog.propose(CatalogCommand::Member(raise.unwrap())).await.unwrap();
    }

    async fn start_ranges(&self) {
        start_ranges(&self.host, &self.broker).await;
    }

    /// Stops the store and opens it again on the same files.
    async fn restart(self) -> Self {
        Self::open(self.stop().await).await
    }

    /// Stops the store and returns its files.
    async fn stop(self) -> Arc<MemoryFs> {
        self.broker.stop();
        self.host.shutdown().await;
        self.logs.close();
        self.meta.close();
        self.files.clone()
    }

    async fn run(&self, script: &str) -> Result<Vec<Outcome>, Error> {
        self.run_as(Subject::Anonymous, script).await
    }

    async fn run_as(&self, subject: Subject, script: &str) -> Result<Vec<Outcome>, Error> {
        let script = Bytes::copy_from_slice(script.as_bytes());
        let result = self.engine.execute(by(subject), script, Parameters::new()).await;
        result.map_err(|failure| *failure.error)
    }

    async fn done(&self, script: &str) {
        if let Err(error) = self.run(script).await {
            panic!("{script}: {error}");
        }
    }

    /// Runs a script in `shop.orders` and prints the results, with datetimes as `T`.
    async fn text(&self, script: &str) -> String {
        match self.run(&format!("USE NAMESPACE shop DATABASE orders; {script}")).await {
            Ok(outcomes) => timeless(&outcomes.iter().map(ToString::to_string).collect::<String>()),
            Err(error) => panic!("{script}: {error}"),
        }
    }

    /// Reads `shop.orders.orders`. Returns the keys of the messages, and the positions for the next read.
    async fn read(&self, clauses: &str) -> (Vec<String>, Vec<i64>) {
        keys(self.run(&format!("READ FROM shop.orders.orders {clauses}")).await)
    }

    /// Runs a script in `shop.orders` that must fail. Returns the error message without its location in the script.
    async fn refusal(&self, script: &str) -> String {
        match self.run(&format!("USE NAMESPACE shop DATABASE orders; {script}")).await {
            Ok(outcomes) => panic!("{script}: {outcomes:?}"),
            Err(error) => error.kind.to_string(),
        }
    }

    fn topic(&self, name: &str) -> Arc<Topic> {
        self.broker
            .catalog()
            .view()
            .topic("shop", "orders", name)
            .unwrap()
            .clone()
    }

    /// Appends a batch like a Kafka client.
    async fn produce(&self, topic: &str, index: u32, batch: Bytes) {
        let topic = self.topic(topic);
        let appended = self
            .broker
            .appender
            .append(vec![AppendBatch {
                partition: PartitionId { topic: topic.id, index },
                range: topic.partitions[index as usize],
                header: BatchHeader::parse(&batch).unwrap(),
                bytes: batch,
                log_append_time: topic.log_append_time,
                resumes: false,
            }])
            .await
            .await;
        assert!(appended[0].is_ok(), "{appended:?}");
    }
}

/// The keys of the messages in the result of a single READ, and the positions for the next READ.
fn keys(response: Result<Vec<Outcome>, impl std::fmt::Debug>) -> (Vec<String>, Vec<i64>) {
    match response.unwrap().pop() {
        Some(Outcome::Records { records, next, .. }) => (
            records.into_iter().map(|record| record.key).collect(),
            next.iter().map(|at| at.0 as i64).collect(),
        ),
        other => panic!("{other:?}"),
    }
}

const ORIGIN: Origin = Origin {
    surface: Surface::Http,
    remote: None,
};

fn by(subject: Subject) -> Caller {
    Caller::new(subject, ORIGIN)
}

async fn start_ranges(host: &RangeHost, broker: &Arc<Broker>) {
    let rows: Vec<_> = broker.catalog().view().ranges().map(|row| row.id).collect();
    for id in rows {
        if host.range(id).is_none() {
            let machine = broker.hosting.machine(id).unwrap();
            match host.start(id, Box::new(machine), Start::Bootstrap).await {
                Ok(range) => broker.hosting.add_range(id, range),
                Err(HostError::Stopping(_)) => return,
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// A batch with the values `<prefix>0`, `<prefix>1`, .. and null keys.
fn values(prefix: &str, count: usize, compression: Compression) -> Bytes {
    let mut builder = BatchBuilder::new();
    for n in 0..count {
        let value = format!("{prefix}{n}");
        builder
            .push(NewRecord {
                timestamp: 1_000,
                value: Some(value.as_bytes()),
                ..NewRecord::default()
            })
            .unwrap();
    }
    compression.compress_batch(&builder.build().unwrap()).unwrap()
}

/// Replaces the times of appends by `T`, to make results comparable.
fn timeless(text: &str) -> String {
    let mut text = text.to_owned();
    for field in ["appended: ", "behind_since: "] {
        let time = format!("{field}datetime '");
        let mut parts = text.split(&time);
        let mut out = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (instant, rest) = part.split_at(24);
            assert!(crate::value::parse_rfc3339(instant).is_some(), "{instant}");
            out.push_str(field);
            out.push('T');
            out.push_str(rest.strip_prefix('\'').expect("milliseconds"));
        }
        text = out;
    }
    text
}

/// Regression test: while 500 workers reserved their responses, their producer's INSERT was refused.
#[tokio::test]
async fn a_script_waits_for_the_memory_that_other_responses_hold() {
    let memory = Arc::new(ResponsePool::new(16 << 20));
    let [within, beyond, own] =
        [(); 3].map(|()| ResponseReservation::new(&memory, QuotaHolder::Tenant(cluster::catalog::Tenant::Store)));
    within.try_reserve(11 << 20).unwrap();
    beyond.try_reserve(12 << 20).unwrap();
    let script = Bytes::from("CREATE jobs = { n: 1 };".repeat(1000));
    let parameters = Parameters::default();
    let mut parsed = std::pin::pin!(super::parse_within(&own, &script, &parameters));
    assert!(parsed.as_mut().now_or_never().is_none());
    drop(within);
    assert_eq!(parsed.await.unwrap().len(), 1000);
}
