//! The composition root: starts all modules in order, and stops them in the opposite order.
//!
//! ```text
//!   data directory, lock, node id -> write-ahead log -> metadata store -> partition logs -> start checks -> catalog
//!     -> broker -> peers -> join the store -> data ranges -> authentication -> groups -> TessariQL -> protocol servers -> ready
//! ```
//!
//! A node with an empty data directory may be a member that lost its disk. So before anything is opened, `bootstrap`
//! decides whether the node may create a store. A node without declarations joins another store on request: everything
//! is stopped, the data directory is emptied, and the node starts again and waits for that store's catalog. A member
//! with a damaged data directory takes the same path: see `rejoin`.
//!
//! To stop: transfer leadership, report "not ready", refuse new connections, finish running requests, close ranges and
//! files.

mod advertise;
mod client_tls;
mod commands;
pub mod config;
mod data_dir;
pub mod descriptors;
mod health_check;
mod join;
mod local_store;
mod monitoring;
mod name_check;
mod peering;
mod ports;
mod ranges;
mod serve;
mod settings;

pub use commands::check::{check, check_in};
pub use commands::give_up::{give_up, give_up_in};
pub use commands::recover::{recover, recover_in};
pub use commands::script::shell;
pub use data_dir::DataDir;
pub use health_check::health_check;
pub use join::Dropped;
pub use local_store::{LocalStore, StoreSettings};
pub use peering::{PeerPort, StopReason};

use crate::config::Config;
use auth::{Auth, AuthConfig};
use broker::Broker;
use consumer_groups::Coordinator;
use dead_letters::DeadLetterWriter;
use http_api::NotReadyReason;
use monitoring::load::LoadMeter;
use ql::exec::{Engine, Settings};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::tasks;
use tokio::task::JoinSet;

/// Runs a node until SIGTERM, SIGINT, or a fatal error.
pub fn run(config: &Config) -> anyhow::Result<()> {
    metrics::process::note_start();
    runtime()?.block_on(serve::serve(config))
}

/// A running store, without the protocol servers.
struct Node {
    store: LocalStore,
    auth: Arc<Auth>,
    broker: Arc<Broker>,
    engine: Arc<Engine>,
    groups: Arc<Coordinator>,
    load: Arc<LoadMeter>,
    tasks: JoinSet<()>,
}

impl Node {
    /// Opens the store, and connects to the other members if `port` is given. Whenever opening has to wait, it reports
    /// the cause in `reason`.
    async fn open(
        config: &Config,
        data_dir: &DataDir,
        port: Option<&PeerPort>,
        reason: &NotReadyReason,
    ) -> anyhow::Result<Self> {
        let settings = StoreSettings {
            is_for_shell: !config.is_node(),
            bucket: config.storage.bucket.as_deref().map(backup::open_bucket).transpose()?,
            ..settings::store(config, &data_dir.dir)
        };
        let store = LocalStore::open(data_dir, &settings, port, reason).await?;
        store.catch_up(reason).await?;
        let broker = store.broker.clone();
        let auth = Arc::new(Auth::new(broker.catalog().clone(), AuthConfig::default()));
        let groups = Coordinator::new(broker.clone(), settings::groups(config));
        let settings = Settings {
            node: store.id,
            max_message_bytes: config.kafka.max_message_bytes,
            kafka_names: settings::names(config),
        };
        let dead_letters = DeadLetterWriter {
            broker: broker.clone(),
            auth: auth.clone(),
            names: settings.kafka_names.clone(),
            max_message_bytes: settings.max_message_bytes,
        };
        let mut tasks = JoinSet::new();
        tasks::spawn_in(&mut tasks, "dead-letters", dead_letters.run());
        let load = LoadMeter::start(
            store.host.clone(),
            &store.logs,
            store.clock.clone(),
            &broker,
            store.data_dir_damage.clone(),
            settings::kafka_flags(config),
            config.storage.disk_warning_percent,
        );
        let auto_create_limit = settings::auto_create_limit(config);
        let limits = monitoring::limits::run(
            broker.clone(),
            groups.clone(),
            load.clone(),
            auto_create_limit,
            store.backup.clone(),
            config.storage.backup_index_bytes,
        );
        tasks::spawn_in(&mut tasks, "limit-warnings", limits);
        if config.storage.disk_warning_seconds > 0 {
            let horizon = Duration::from_secs(config.storage.disk_warning_seconds);
            let forecast = monitoring::disk_forecast::run(broker.clone(), load.clone(), horizon);
            tasks::spawn_in(&mut tasks, "disk-forecast", forecast);
        }
        let membership = store.membership();
        if let Some(membership) = &membership {
            load.set_starting(Some(reason.clone()));
            membership.report_load(load.source());
        }
        let engine = Engine::new(broker.clone(), auth.clone(), groups.clone(), settings)
            .with_backup(store.backup.clone())
            // At most half of the HTTP connections may be blocked in a read that waits for new messages. The rest stay
            // free for other scripts and health checks.
            .with_max_waiting_reads(config.limits.max_http_connections.div_ceil(2));
        monitoring::resources::start(&store, &engine.reports)?;
        let engine = Arc::new(engine.with_members(membership, load.source()));
        tasks::spawn_in(&mut tasks, "traffic-history", engine.clone().record_history());
        Ok(Self {
            store,
            auth,
            broker,
            engine,
            groups,
            load,
            tasks,
        })
    }

    /// Stops all parts of the node except the protocol servers. Acknowledged data is already durable.
    async fn close(mut self) {
        self.tasks.shutdown().await;
        self.groups.close();
        self.store.close().await;
    }
}

/// The node's runtime, with one worker per core.
fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("tessaridb")
        .build()
}
