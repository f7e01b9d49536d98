//! This node's part of the store: its files, its ranges, the broker, and the connections to the other members. The
//! simulation opens it in the same way, with other files and another network.

use super::data_dir::{DataDir, identify};
use super::join::{catch_up, dropped, join, raise_version_if_alone, until_refused};
use super::peering::{ClusterLinks, PeerPort, Peering, StopReason};
use super::ranges;
use crate::commands::check;
use crate::commands::recover;
use crate::data_dir::adoption;
use crate::data_dir::bootstrap;
use crate::data_dir::node_file::NodeFile;
use crate::data_dir::open::{Damaged, Storage, mark_damage, may_hide_damage, while_writing};
use crate::data_dir::rejoin::rejoin;
use crate::data_dir::scrub::{DataDirDamage, DataDirScrubber};
use crate::data_dir::start_checks;
use backup::{Backup, ObjectStorage};
use broker::{Broker, BrokerConfig, BrokerParts, LiveMembers, command_check};
use cluster::catalog::{Catalog, CatalogMachine};
use cluster::forward::{Forward, ForwardParts};
use cluster::lease::Tenures;
use cluster::membership::Membership;
use cluster::raft::{HostConfig, RangeHost, Start};
use cluster::routes::Routes;
use http_api::NotReadyReason;
use partition_log::{LogConfig, Logs};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::clock::Clock;
use storage::ids::{BrokerId, NodeId, SYSTEM_RANGE};
use storage::meta::MetaStore;
use storage::tasks;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The settings of a [`LocalStore`].
#[derive(Clone, Debug)]
pub struct StoreSettings {
    /// The node id that a new data directory gets, and that an existing one must have. `None` allows any id.
    pub node_id: Option<NodeId>,
    /// Settings of the ranges and the write-ahead log.
    pub host: HostConfig,
    pub log: LogConfig,
    /// Settings of the broker and the scrubbers.
    pub broker: BrokerConfig,
    /// The object storage that holds the backup, if one is configured.
    pub bucket: Option<Arc<dyn ObjectStorage>>,
    /// Whether a shell opens the store. It needs no port for members that a forced recovery has declared lost.
    pub is_for_shell: bool,
}

/// This node's part of a running store.
pub struct LocalStore {
    pub id: NodeId,
    pub broker: Arc<Broker>,
    pub backup: Arc<Backup>,
    pub host: RangeHost,
    pub logs: Arc<Logs>,
    /// The known damage that would prevent the node from starting from its current files, if any.
    pub data_dir_damage: DataDirDamage,
    pub(super) broker_id: BrokerId,
    pub(super) clock: Arc<Clock>,
    pub(super) tenures: Tenures,
    pub(super) links: Option<ClusterLinks>,
    meta: Arc<MetaStore>,
    /// Background work, aborted when the store closes.
    tasks: JoinSet<()>,
}

impl LocalStore {
    /// Opens the data directory, and connects to the other members if `port` is given. A node with an empty, damaged or
    /// outdated data directory may first wait until its store adopts it. While the node waits, it reports why in
    /// `reason`.
    ///
    /// # Errors
    /// The data directory can't be opened, and the other members can't restore its data. Or the node must not run: it
    /// was dropped, or it is a member of a cluster and `port` is `None`.
    pub async fn open(
        data_dir: &DataDir,
        settings: &StoreSettings,
        port: Option<&PeerPort>,
        reason: &NotReadyReason,
    ) -> anyhow::Result<Self> {
        if let Some(port) = port {
            bootstrap::settle(data_dir, settings.node_id, port, reason).await?;
        }
        loop {
            let (error, port) = match (Box::pin(Self::open_once(data_dir, settings, port, reason)).await, port) {
                (Err(error), Some(port)) => (error, port),
                (opened, _) => return opened,
            };
            let is_damaged =
                error.is::<Damaged>() || may_hide_damage(&error) && check::is_damaged(data_dir, settings).await;
            if !is_damaged {
                return Err(error);
            }
            rejoin(data_dir, settings, port, error, reason).await?;
        }
    }

    async fn open_once(
        data_dir: &DataDir,
        settings: &StoreSettings,
        port: Option<&PeerPort>,
        reason: &NotReadyReason,
    ) -> anyhow::Result<Self> {
        let DataDir { files, dir, .. } = data_dir;
        // A node empties its data directory when it joins another store. If a crash interrupted the emptying, finish it
        // first.
        let adopted = adoption::adopted(&**files, dir)?;
        let id = identify(&**files, dir, settings.node_id).map_err(mark_damage)?;
        let node_file = NodeFile::read(&**files, dir).map_err(mark_damage)?;
        let peering = port.map(|port| Peering::new(port, id, adopted));
        let peers = peering.as_ref().map(|peering| peering.peers.clone());
        let storage = Storage::open(files.clone(), dir, id, settings, peers.clone()).await?;
        let checked = start_checks::run(&storage, id, adopted, peering.as_ref(), settings.is_for_shell, reason);
        if let Err(error) = checked.await {
            storage.close().await;
            return Err(error);
        }
        let Storage { host, meta, logs } = storage;
        node_file.attach_to(&meta, files.clone(), dir.clone());

        let machine = CatalogMachine::open(meta.clone())?;
        let source = machine.source();
        let start = adopted.map_or(Start::Bootstrap, |_| Start::Join);
        let system = host.start(SYSTEM_RANGE, Box::new(machine), start).await?;
        let catalog = Catalog::new(source, system.clone());
        let routes = Routes::new(id);
        routes.follow(&system);
        let tenures = port.map(|port| port.tenures.clone()).unwrap_or_default();
        let forward = Forward::new(ForwardParts {
            node: id,
            host: host.clone(),
            leaders: routes.clone(),
            peers,
            tenures: tenures.clone(),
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
            config: settings.broker.clone(),
        });
        broker.declarations.begin_start();
        let backup = Backup::new(broker.clone(), settings.bucket.clone());
        let mut links = peering.map(|peering| peering.serve(&host, &broker)).transpose()?;
        let handles = links.as_ref().map(|links| &links.store);
        let seeds = port.map_or(&[][..], |port| &port.seeds);
        let broker_id = tokio::select! {
            biased;
            joined = while_writing(&host, join(&catalog, &system, id, adopted.is_some(), reason)) => joined?,
            () = until_refused(handles.map(|store| &store.peers), seeds) => return Err(dropped(id)),
        };
        raise_version_if_alone(&catalog).await;
        let survey = while_writing(&host, recover::finish_pending(&host, &meta, &broker, handles, reason)).await?;

        ranges::start_all(&host, &broker, id, &BTreeSet::new()).await?;
        let mut tasks = JoinSet::new();
        tasks::spawn_in(&mut tasks, "backup", backup.clone().run());
        tasks::spawn_in(
            &mut tasks,
            "follow-catalog",
            ranges::follow_catalog(host.clone(), broker.clone(), membership, survey),
        );
        if let Some(links) = &mut links {
            links.start();
            if adopted.is_none() {
                tasks::spawn_in(
                    &mut tasks,
                    "record-store",
                    adoption::record_store(files.clone(), dir.clone(), catalog, id),
                );
            }
        }
        let (report, data_dir_damage) = watch::channel(None);
        let scrubber = DataDirScrubber {
            files: files.clone(),
            dir: dir.clone(),
            node_file,
            wal: host.wal(),
            meta: meta.clone(),
            logs: logs.clone(),
            config: settings.broker.scrub,
            rounds: broker.metrics().data_dir_scrub_rounds.clone(),
        };
        tasks::spawn_in(&mut tasks, "data-dir-scrubber", scrubber.run(report));
        Ok(Self {
            id,
            broker,
            backup,
            host,
            logs,
            data_dir_damage,
            broker_id,
            clock,
            tenures,
            links,
            meta,
            tasks,
        })
    }

    /// This node's membership work. `None` if the node has no port for other members.
    pub fn membership(&self) -> Option<Membership> {
        self.links.as_ref().map(|links| links.membership.clone())
    }

    /// Waits until this node has the current catalog.
    ///
    /// # Errors
    /// The node was dropped from its store, or no longer writes.
    pub async fn catch_up(&self, reason: &NotReadyReason) -> anyhow::Result<()> {
        let Some(links) = &self.links else { return Ok(()) };
        let current = async {
            catch_up(self.broker.catalog(), self.broker.routes(), self.id, reason).await?;
            self.broker.declarations.finish_start().await;
            Ok(())
        };
        tokio::select! {
            caught_up = while_writing(&self.host, current) => caught_up,
            // If this node was dropped from its store, the catalog's leader never responds. So stop waiting when the
            // other members report the drop.
            () = links.dropped() => Err(dropped(self.id)),
        }
    }

    /// Resolves when the store must be closed and opened again.
    ///
    /// # Errors
    /// The node was dropped from its store.
    pub async fn stop_reason(&self) -> anyhow::Result<StopReason> {
        match &self.links {
            Some(links) => links.stop_reason(self.data_dir_damage.clone()).await,
            None => std::future::pending().await,
        }
    }

    /// Stops everything, and closes the files.
    pub async fn close(self) {
        drop(self.tasks);
        if let Some(links) = self.links {
            links.stop().await;
        }
        self.broker.forward().stop();
        self.broker.stop();
        self.broker.catalog().close();
        // Record the current store version here, because no checkpoint does so at shutdown. A build that is too old for
        // this version can then refuse the data directory before it opens any file.
        self.meta
            .version()
            .require(self.broker.catalog().view().store_version());
        let Self { host, meta, logs, .. } = self;
        Storage { host, meta, logs }.close().await;
    }
}
