//! The composition root: starts all modules in order, and stops them in the opposite order.
//!
//! ```text
//!   folder, lock, node id -> write-ahead log -> metadata store -> partition logs -> system range -> catalog
//!     -> broker -> peers -> join the store -> sign-in -> data ranges -> groups -> TessariQL -> protocol servers -> ready
//! ```
//!
//! A node with an empty folder may be a member that lost its disk. So before anything is opened, `bootstrap` decides
//! whether the node may create a store. A node without declarations joins another store on request: everything is
//! stopped, the folder is emptied, and the node starts again and waits for that store's catalog. A member with a
//! damaged folder takes the same path: see `rejoin`.
//!
//! To stop: transfer leadership, report "not ready", refuse new connections, finish running requests, close ranges and
//! files.

mod adoption;
mod advertise;
mod bootstrap;
mod check;
mod cluster_metrics;
mod collector;
pub mod descriptors;
mod folder;
mod folder_scrub;
mod give_up;
mod group_metrics;
mod load;
mod name_check;
mod peering;
mod ports;
pub mod ranges;
mod recover;
mod rejoin;
mod script;
mod serve;
mod settings;
pub mod storage;
mod topic_metrics;

pub use check::check;
pub use give_up::give_up;
pub use recover::recover;
pub use script::shell;

use crate::config::Config;
use anyhow::Context;
use auth::{Auth, AuthConfig};
use broker::{Broker, BrokerParts, LiveMembers, command_check};
use cluster::catalog::{Catalog, CatalogCommand, CatalogError, CatalogFailure, CatalogMachine, CatalogReply};
use cluster::forward::{Forward, ForwardParts};
use cluster::fs;
use cluster::ids::{BrokerId, NodeId, SYSTEM_RANGE};
use cluster::membership::Membership;
use cluster::meta::MetaStore;
use cluster::peer::SUPPORTED_STORE_VERSION;
use cluster::raft::{ProposeError, Range, RangeHost, Start};
use cluster::routes::Routes;
use consumer_groups::Coordinator;
use folder::{Folder, identify};
use folder_scrub::FolderScrubber;
use http_api::NotReadyReason;
use load::LoadMeter;
use partition_log::Logs;
use peering::{ClusterLinks, PeerPort, Peering};
use ql::exec::{Engine, Settings};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use storage::{Storage, mark_damage, while_writing};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use uuid::Uuid;

/// How long a node waits for the catalog before it reports a reason.
const CATALOG_WAIT: Duration = Duration::from_secs(10);
/// Interval between requests to the catalog's leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The reason that a node without a catalog reports after [`CATALOG_WAIT`].
const NO_CATALOG: &str = "no catalog received yet. Its leader sends it, which needs a majority of the store's \
                          members. A node that was dropped from the store gets none: start it with an empty folder";

/// Runs a node until SIGTERM, SIGINT, or a fatal error.
pub fn run(config: &Config) -> anyhow::Result<()> {
    runtime()?.block_on(serve::serve(config))
}

/// A running store, without the protocol servers.
struct Node {
    id: NodeId,
    broker_id: BrokerId,
    auth: Arc<Auth>,
    broker: Arc<Broker>,
    engine: Arc<Engine>,
    groups: Arc<Coordinator>,
    host: RangeHost,
    load: Arc<LoadMeter>,
    logs: Arc<Logs>,
    meta: Arc<MetaStore>,
    /// Background work, aborted when the node closes.
    tasks: Vec<JoinHandle<()>>,
    cluster_links: Option<ClusterLinks>,
    _lock: fs::Lock,
}

impl Node {
    /// Opens the store, and connects to the other members if `port` is given. `reason` says what it waits for.
    async fn open(config: &Config, port: Option<PeerPort>, reason: &NotReadyReason) -> anyhow::Result<Self> {
        let Folder { files, dir, lock } = Folder::claim(config)?;
        // First finish an interrupted adoption.
        let adopted = adoption::adopted(&*files, &dir)?;
        let id = identify(&*files, &dir, config.node_id).map_err(mark_damage)?;
        let peering = port.map(|port| Peering::new(port, id, adopted));
        let peers = peering.as_ref().map(|peering| peering.peers.clone());
        let storage = Storage::open(files.clone(), &dir, id, settings::storage(config, &dir), peers.clone());
        let Storage { host, meta, logs } = storage.await?;

        if let Some(peering) = &peering {
            let mut all = CatalogMachine::open(meta.clone())?;
            host.apply_all(SYSTEM_RANGE, &mut all)?;
            peering.identity.expect(all.state());
        }
        let machine = CatalogMachine::open(meta.clone())?;
        let source = machine.source();
        let start = adopted.map_or(Start::Bootstrap, |_| Start::Join);
        let system = host.start(SYSTEM_RANGE, Box::new(machine), start).await?;
        let catalog = Catalog::new(source, system.clone());

        let routes = Routes::new(id);
        routes.follow(&system);
        let forward = Forward::new(ForwardParts {
            node: id,
            host: host.clone(),
            leaders: routes.clone(),
            peers,
            check_command: command_check(&logs),
        });
        catalog.forward_through(&forward);
        let membership = peering.as_ref().map(|peering| peering.membership.clone());
        let live_members: LiveMembers = match membership.clone() {
            Some(membership) => Arc::new(move || membership.live()),
            None => Arc::new(BTreeSet::new),
        };
        let clock = membership.as_ref().map(Membership::clock).unwrap_or_default();
        let broker = Broker::start(BrokerParts {
            node: id,
            catalog: catalog.clone(),
            routes,
            forward,
            logs: logs.clone(),
            meta: meta.clone(),
            live_members,
            clock: clock.clone(),
            config: settings::broker(config),
        });
        let mut links = peering.map(|peering| peering.serve(&host, &broker));
        let broker_id = while_writing(&host, join(&catalog, &system, id, adopted.is_some(), reason)).await?;
        raise_version_if_alone(&catalog).await;
        let auth = Arc::new(Auth::new(catalog.clone(), AuthConfig::default()));
        ranges::start_all(&host, &broker, id, &BTreeSet::new()).await?;
        let follow_catalog = ranges::follow_catalog(host.clone(), broker.clone(), id, membership.clone());
        let mut tasks = vec![tokio::spawn(follow_catalog)];
        if let Some(links) = &mut links {
            links.start();
            if adopted.is_none() {
                let record_store = adoption::record_store(files.clone(), dir.clone(), catalog.clone(), id);
                tasks.push(tokio::spawn(record_store));
            }
            tokio::select! {
                caught_up = while_writing(&host, catch_up(&catalog, id, reason)) => caught_up?,
                // The catalog's leader does not answer a dropped node, but the other members report it.
                () = links.dropped() => return Err(dropped(id)),
            }
        }
        let groups = Coordinator::new(broker.clone(), settings::groups(config));
        let settings = Settings {
            node: id,
            max_message_bytes: config.kafka.max_message_bytes,
            kafka_names: settings::names(config),
        };
        let (report, folder_damage) = watch::channel(None);
        let scrubber = FolderScrubber {
            files,
            dir,
            wal: host.wal(),
            meta: meta.clone(),
            config: settings::scrub(config),
            rounds: broker.metrics().folder_scrub_rounds.clone(),
        };
        tasks.push(tokio::spawn(scrubber.run(report)));
        let kafka_flags = settings::kafka_flags(config);
        let load = LoadMeter::start(host.clone(), &logs, clock, &broker, folder_damage, kafka_flags);
        if let Some(membership) = &membership {
            membership.report_load(load.source());
        }
        let engine = Engine::new(broker.clone(), auth.clone(), groups.clone(), settings);
        Ok(Self {
            id,
            broker_id,
            auth,
            broker,
            engine: Arc::new(engine.with_members(membership, load.source())),
            groups,
            host,
            load,
            logs,
            meta,
            tasks,
            cluster_links: links,
            _lock: lock,
        })
    }

    /// Stops everything below the protocol servers. Acknowledged data is already durable.
    async fn close(self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        if let Some(links) = self.cluster_links {
            links.stop().await;
        }
        self.groups.close();
        self.broker.stop();
        self.broker.catalog().close();
        self.host.shutdown().await;
        let closed = cluster::threads::blocking(move || {
            self.logs.close();
            self.meta.close();
        });
        if closed.await.is_err() {
            tracing::error!("closing the partition logs or the checkpoint failed");
        }
    }
}

/// The node's runtime, with one worker per core.
fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("tessaridb")
        .build()
}

/// Waits until this node has applied everything that was in the catalog when it started. Otherwise its clients would
/// get outdated topics, addresses and rights.
async fn catch_up(catalog: &Catalog, id: NodeId, reason: &NotReadyReason) -> anyhow::Result<()> {
    let mut wait = Instant::now() + CATALOG_WAIT;
    while catalog.view().members().nth(1).is_some() {
        // Joining again changes nothing. Once this command is applied here, so is everything before it.
        match catalog.propose(CatalogCommand::JoinNode { node: id }).await {
            Ok(_) => return Ok(()),
            Err(CatalogFailure::Refused(CatalogError::NodeTombstoned { .. })) => return Err(dropped(id)),
            Err(CatalogFailure::Refused(error)) => return Err(error.into()),
            Err(CatalogFailure::Range(ProposeError::NoSpace)) => {
                tracing::warn!("the catalog's leader has no disk space; this node may open with an older catalog");
                return Ok(());
            }
            Err(CatalogFailure::Range(ProposeError::Fatal(why))) => anyhow::bail!("this node no longer writes: {why}"),
            Err(CatalogFailure::Range(error)) => {
                if Instant::now() >= wait {
                    wait = Instant::now() + CATALOG_WAIT;
                    reason.set(format!("{NO_CATALOG} ({error})"));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
    Ok(())
}

/// Raises the version of a store whose only member is this node. Without a peer port, no control loop does that.
async fn raise_version_if_alone(catalog: &Catalog) {
    let view = catalog.view();
    if view.members().count() == 1
        && let Some(raise) = view.version_to_raise(|_| Some(SUPPORTED_STORE_VERSION))
        && let Err(error) = catalog.propose(CatalogCommand::Member(raise)).await
    {
        // A node on a full disk must still start, so that space can be freed.
        tracing::warn!(%error, "can't raise the store version; the next start tries again");
    }
}

/// The first producer id of a new store: the time in microseconds.
///
/// Producers may outlive a deleted store and keep their ids: Java's client and librdkafka request a new one only after
/// 32,767 errors. If a new store issued the same ids again, records of one producer would count as repeats of
/// another's. The time is above all ids of an earlier store, and below 2^53, so that JavaScript can represent it.
fn first_producer_id() -> i64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(0)
}

/// The error of a node that was dropped from its store.
fn dropped(id: NodeId) -> anyhow::Error {
    anyhow::anyhow!("node {id} was dropped from its store; start it with an empty folder, which gives it a new id")
}

/// Registers this node in the catalog; initialises the catalog of a new store. An adopted node waits for the store's
/// catalog, and a member waits until the catalog contains it.
async fn join(
    catalog: &Catalog,
    system: &Range,
    id: NodeId,
    adopted: bool,
    reason: &NotReadyReason,
) -> anyhow::Result<BrokerId> {
    let mut changed = catalog.changed();
    let mut leadership = system.leadership();
    let mut wait = tokio::time::interval_at(Instant::now() + CATALOG_WAIT, CATALOG_WAIT);
    loop {
        let view = catalog.view();
        if view.is_banned(id) && view.member(id).is_none() {
            return Err(dropped(id));
        }
        if let (Some(_), Some(member)) = (view.store(), view.member(id)) {
            return Ok(member.broker);
        }
        if !adopted && leadership.borrow_and_update().serves_here {
            let initialize = CatalogCommand::InitializeStore {
                store: Uuid::new_v4(),
                producers_from: Some(first_producer_id()),
            };
            catalog.propose(initialize).await?;
            match catalog.propose(CatalogCommand::JoinNode { node: id }).await? {
                CatalogReply::Broker(broker) => return Ok(broker),
                other => anyhow::bail!("unexpected answer from the catalog to a join: {other:?}"),
            }
        }
        tokio::select! {
            changed = changed.changed() => changed.context("the catalog has stopped")?,
            changed = leadership.changed() => changed.context("the catalog's range has stopped")?,
            _ = wait.tick() => reason.set(NO_CATALOG.to_owned()),
        }
    }
}
