//! Runs a node with its protocol servers, from start to stop.

use super::client_tls::ClientTls;
use super::data_dir::DataDir;
use super::peering::{PeerPort, StopReason};
use super::ports::{bind, listen, reserve};
use super::{LocalStore, Node, advertise, descriptors, name_check, settings};
use crate::commands::check;
use crate::config::{Config, Credentials, Listen, PerListener};
use crate::data_dir::{adoption, ballast};
use crate::monitoring::diagnostics;
use crate::monitoring::series::SeriesConfig;
use anyhow::Context;
use cluster::membership::has_declarations;
use cluster::raft::DiskState;
use cluster::timing::Timing;
use connections::{Port, PortLimits};
use futures::future::{OptionFuture, join_all, try_join_all};
use http_api::{MemberSessions, NotReadyReason, Readiness};
use kafka::{BoundListener, KafkaServer, Listener};
use migration::MigrationService;
use resp::RespServer;
use std::net::SocketAddr;
use std::sync::Arc;
use storage::tasks;
use tls::{Acceptor, CaSeparation};
use tokio::net::{TcpListener, TcpSocket};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use uuid::Uuid;

/// Serves until the node is stopped. Restarts the node when it joins another store.
pub async fn serve(config: &Config) -> anyhow::Result<()> {
    let mut signals = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?];
    tasks::spawn("sighup", log_hangups(signal(SignalKind::hangup())?));
    let config = &Box::new(descriptors::fit_connections(config));
    let mut claimed = None;
    loop {
        match serve_once(config, claimed.take(), &mut signals).await? {
            StopReason::Signal => return Ok(()),
            StopReason::Damaged => {}
            StopReason::Declined => tracing::warn!(
                "another store asked this node to join, but the node now has declarations (such as topics or users): \
                 it keeps its own store"
            ),
            StopReason::Claimed(store) => {
                tracing::warn!(%store,
                    "another store has this node as a member: leaving the node's own empty store to join it");
                claimed = Some(store);
            }
            StopReason::Wanted(store) => {
                tracing::info!(%store, "leaving the node's own empty store to join another");
                let data_dir = DataDir::claim(config)?;
                adoption::adopt(&*data_dir.files, &data_dir.dir, store)?;
            }
        }
    }
}

/// Serves until the node is stopped or must join another store. `claimed` is the id of a store that already treats this
/// node as its member, although the node has not joined it yet.
async fn serve_once(config: &Config, claimed: Option<Uuid>, signals: &mut [Signal; 2]) -> anyhow::Result<StopReason> {
    let first = Config::initial_user()?;
    let reason = NotReadyReason::default();
    let separation = CaSeparation::default();
    // Bind the ports first. If one is already in use, the start then fails before it changes the data directory.
    let mut ports = ClientPorts::bind(config, &reason, &separation).await?;
    let announced = advertise::announced(config, ports.http_address, &ports.kafka_addresses);
    let tenures = ports.shared.tenures.clone();
    let timing = settings::timing(config);
    // Keep `member_certificate` alive: changed certificate files are reloaded only while it exists.
    let bound = PeerPort::bind(&config.cluster, announced.clone(), claimed, tenures, timing, separation);
    let (port, member_certificate) = bound.await?.unzip();
    let data_dir = DataDir::claim(config)?;
    let open = async {
        let node = Node::open(config, &data_dir, port.as_ref(), &reason).await?;
        if let Some(first) = &first {
            // Create the initial owner before the ports serve clients. Otherwise any client could create the store's
            // first user.
            node.require_owner(first, &reason).await?;
        }
        anyhow::Ok(node)
    };
    let node = tokio::select! {
        node = Box::pin(open) => node?,
        signal = next_signal(signals) => {
            tracing::info!(signal, "stopped before the node was ready");
            return Ok(StopReason::Signal);
        }
    };
    // Drop this handle of the peer port, so that the peer server holds the last one. The port then closes when the
    // server stops, and peers notice that this node is gone.
    drop(port);
    let mut expiries = ports.tls.expiries();
    expiries.extend(member_certificate.iter().map(|own| ("members", own.expiry())));
    node.load.set_certificates(expiries);
    let ready = watch::Sender::new(false);
    node.broker.recompressor.use_memory_of(&ports.shared.budget.responses);
    let servers = ports.serve(config, &node, &ready)?;
    let mut tasks = JoinSet::new();
    tasks::spawn_in(
        &mut tasks,
        "ballast",
        ballast::keep(data_dir.dir.clone(), node.store.host.wal(), node.store.logs.clone()),
    );
    tasks::spawn_in(
        &mut tasks,
        "name-check",
        name_check::warn(config.kafka.clone(), node.broker.catalog().view()),
    );
    for listener in &config.listen.kafka {
        let catalog = node.broker.catalog().clone();
        tasks::spawn_in(
            &mut tasks,
            "address-check",
            advertise::warn(catalog, node.store.id, announced.clone(), listener.name.clone()),
        );
    }

    let links = node.store.links.as_ref();
    let end = tokio::select! {
        signal = next_signal(signals) => { tracing::info!(signal, "stopping"); Ok(StopReason::Signal) }
        why = node.store.host.failed() => Err(anyhow::anyhow!("this node no longer writes: {why}")),
        why = node.store.logs.failed() => Err(anyhow::anyhow!("this node no longer writes: {why}")),
        end = node.store.stop_reason() => end,
    };
    ready.send_replace(false);
    drop(tasks);
    let end_waits = || {
        node.engine.stop_waiting();
        if !config.listen.kafka.is_empty() {
            // Close the consumer groups first: consumers that wait for a rebalance would delay the stop.
            node.groups.close();
        }
    };
    node.store
        .stop_serving(end.as_ref().ok().copied(), servers, end_waits)
        .await;
    let has_declarations = has_declarations(&node.broker.catalog().view(), node.store.id);
    let is_member = links.is_some() && node.broker.catalog().view().members().nth(1).is_some();
    node.close().await;
    match &end {
        Err(error) if is_member && check::is_damaged(&data_dir, &settings::store(config, &data_dir.dir)).await => {
            tracing::error!("{error:#}");
            return Ok(StopReason::Damaged);
        }
        Ok(StopReason::Wanted(_) | StopReason::Claimed(_)) if has_declarations => return Ok(StopReason::Declined),
        Ok(StopReason::Signal) => tracing::info!("stopped"),
        _ => {}
    }
    end
}

/// Logs a message for each SIGHUP. The signal makes the node reload its TLS certificates, but that happens elsewhere:
/// each certificate has its own listener for the signal.
async fn log_hangups(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        tracing::info!("SIGHUP: reloading the certificates, if there are any; other settings need a restart");
    }
}

async fn next_signal([terminate, interrupt]: &mut [Signal; 2]) -> &'static str {
    tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    }
}

/// The client ports of a starting node. Only the HTTP port responds, with the reason why the node is not ready.
struct ClientPorts {
    tls: ClientTls,
    /// The limits that all client ports share.
    shared: PortLimits,
    http: Option<http_api::Server>,
    /// One socket for each Kafka listener.
    kafka: Vec<TcpSocket>,
    resp: Option<TcpSocket>,
    http_address: Option<SocketAddr>,
    kafka_addresses: Vec<SocketAddr>,
    resp_address: Option<SocketAddr>,
}

impl ClientPorts {
    async fn bind(config: &Config, reason: &NotReadyReason, separation: &CaSeparation) -> anyhow::Result<Self> {
        let tls = ClientTls::open(&config.tls, separation)?;
        let Listen { serve, kafka, resp, .. } = &config.listen;
        let http = OptionFuture::from(serve.as_deref().map(bind)).await.transpose()?;
        let kafka = try_join_all(kafka.iter().map(|listener| reserve(&listener.value))).await?;
        let resp = OptionFuture::from(resp.as_deref().map(reserve)).await.transpose()?;
        let http_address = http.as_ref().map(TcpListener::local_addr).transpose()?;
        let kafka_addresses = kafka.iter().map(TcpSocket::local_addr).collect::<Result<_, _>>()?;
        let resp_address = resp.as_ref().map(TcpSocket::local_addr).transpose()?;
        let shared = settings::ports(config);
        let acceptor = tls.acceptor(Some("http/1.1"))?;
        let limits = settings::http(config, &shared);
        let http = http.map(|listener| http_api::Server::start(listener, acceptor, limits, reason.clone()));
        Ok(Self {
            tls,
            shared,
            http,
            kafka,
            resp,
            http_address,
            kafka_addresses,
            resp_address,
        })
    }

    /// Starts the protocol servers, and sets `ready`. Keep `self` alive afterwards: the TLS certificate is reloaded on
    /// a change only while `self` exists.
    fn serve(&mut self, config: &Config, node: &Node, ready: &watch::Sender<bool>) -> anyhow::Result<Vec<Port>> {
        let tls = &self.tls;
        let broker = &node.broker;
        let engine = &node.engine;
        let auth = &node.auth;
        let mut collectors = vec![node.collector(&self.shared.budget)];
        let mut ports = Vec::new();
        if !self.kafka.is_empty() {
            let listeners = kafka_listeners(config, std::mem::take(&mut self.kafka), tls)?;
            let all = listeners.iter().zip(&self.kafka_addresses);
            if let Some((one, bound)) = all.min_by_key(|(one, _)| one.listener.name.is_some()) {
                engine
                    .kafka_listener
                    .get_or_init(|| advertise::described(&one.listener, *bound));
            }
            let server = KafkaServer::start(
                listeners,
                settings::kafka(config, node, &self.shared),
                node.store.id,
                broker.clone(),
                node.groups.clone(),
                auth.clone(),
            );
            collectors.push(server.collector());
            ports.push(server.port);
        }
        if let Some(port) = self.resp.take() {
            let server = RespServer::start(
                listen(port)?,
                tls.acceptor(None)?,
                settings::resp(config, &self.shared),
                broker.clone(),
                engine.writer.clone(),
                auth.clone(),
            );
            collectors.push(server.collector());
            ports.push(server.port);
        }
        // The other members now list this node as a broker, and give its leaderships back.
        node.load.set_starting(None);
        let all = ports.iter().chain(self.http.as_ref().map(|server| &server.port));
        all.for_each(|port| node.load.add_port(port.meter()));
        let [general, bundled_general] = diagnostics::share(collectors);
        let [named, bundled_named] = diagnostics::share(vec![node.named_collector(SeriesConfig {
            by_partition: config.metrics_partitions,
            max_series: config.metrics_max_series,
        })]);
        let of_http = self.http.iter().map(http_api::Server::collector);
        let bundled = of_http.chain([bundled_general, bundled_named]).collect();
        diagnostics::serve(&engine.reports, config, bundled);
        if let Some(mut server) = self.http.take() {
            let migrations = MigrationService {
                broker: broker.clone(),
                backup: node.store.backup.clone(),
                auth: auth.clone(),
                kafka: Arc::new(settings::kafka(config, node, &self.shared)),
            };
            server.migrations = Some(Arc::new(move |caller, body| migrations.handle(caller, body)));
            let sessions = MemberSessions::start(engine.reports.clone(), auth.clone(), node.store.broker_id);
            server.member_sessions = Some(sessions);
            let readiness = node.store.readiness(ready.subscribe());
            let console = settings::console(config)?;
            server.set_ready(
                engine.clone(),
                auth.clone(),
                console,
                readiness,
                vec![general],
                vec![named],
            );
            ports.push(server.port);
        }
        let [http, kafka, resp] = [
            self.http_address.as_slice(),
            &self.kafka_addresses,
            self.resp_address.as_slice(),
        ]
        .map(shown);
        tracing::info!(
            node = %node.store.id,
            broker = %node.store.broker_id,
            serve = http,
            kafka,
            resp,
            tls = tls.is_enabled(),
            version = env!("CARGO_PKG_VERSION"),
            "ready"
        );
        ready.send_replace(true);
        Ok(ports)
    }
}

impl Node {
    /// Returns once the store has a user. A node with a configured initial `owner` must not serve clients before that.
    ///
    /// A single node creates `owner` itself. A member of a cluster waits for an operator to create a user, and keeps
    /// replicating meanwhile. The first user ends anonymous access, so creating `owner` automatically would lock out
    /// the clients of the other members.
    async fn require_owner(&self, owner: &Credentials, reason: &NotReadyReason) -> anyhow::Result<()> {
        let catalog = self.broker.catalog();
        if catalog.view().members().nth(1).is_none() {
            let declared = self.auth.declare_first(&owner.name, owner.password.as_bytes()).await;
            return declared.context("can't create the first owner");
        }
        let mut changed = catalog.changed();
        while catalog.view().is_open() {
            let why = "this member has TESSARIDB_INITIAL_USER, but its store has no users. Run DEFINE USER at a member \
                       that was started without the variable";
            reason.set(why.to_owned());
            changed.changed().await.context("the catalog has stopped")?;
        }
        Ok(())
    }
}

impl LocalStore {
    /// The first part of a stop: transfers the leaderships, and closes the client ports. `reason` is `None` if the node
    /// has failed. `end_waits` must end the requests that would keep their connections open.
    pub async fn stop_serving(&self, reason: Option<StopReason>, ports: Vec<Port>, end_waits: impl FnOnce()) {
        if let (Some(StopReason::Signal | StopReason::Damaged), Some(links)) = (reason, &self.links) {
            let hand_over = async {
                links.membership.transfer_leaderships(&links.store).await;
                if ports.iter().any(|port| port.connections() > 0) {
                    tokio::time::sleep(kafka::redirect_time(&self.broker)).await;
                    // A leadership may have been on its way to this member when the stop began.
                    links.membership.transfer_leaderships(&links.store).await;
                }
            };
            if tokio::time::timeout(Timing::HAND_OVER, hand_over).await.is_err() {
                tracing::warn!("the leaderships were not transferred in time");
            }
        }
        end_waits();
        self.tenures.note_closed_ports();
        join_all(ports.into_iter().map(Port::stop)).await;
    }

    /// Builds the check behind `/ready`. `serving` is true while all ports are open.
    ///
    /// A node with a full or slow disk reports "not ready" if most members have healthy disks, so that clients use
    /// those members. If too few members have healthy disks, the node stays ready: it can still serve consumers, and
    /// requests that free space.
    pub fn readiness(&self, serving: watch::Receiver<bool>) -> http_api::ReadinessCheck {
        let broker = self.broker.clone();
        let host = self.host.clone();
        let membership = self.membership();
        let tenures = self.tenures.clone();
        let check = move |wanted| {
            let members = broker.routes().members();
            let disk = match host.disk_state() {
                DiskState::Healthy => None,
                DiskState::Full => Some("the disk is full: records are refused until space is freed".to_owned()),
                DiskState::Slow => Some("the disk hangs, or is very slow".to_owned()),
            };
            match (&members.no_majority, disk) {
                _ if !*serving.borrow() => Err("the node is starting or stopping".to_owned()),
                (Some(missing), _) => Err(format!("no majority, so nothing can be stored: {missing}")),
                (None, Some(disk)) if members.avoids_clients => Err(disk),
                _ if broker.catalog().lags() => Err("the catalog lags behind that of the other members".to_owned()),
                (None, disk) => {
                    if let (Readiness::InSync, Some(membership)) = (wanted, &membership) {
                        let in_sync = membership.check_in_sync(&broker.catalog().view());
                        in_sync.map_err(|why| why.to_string())?;
                    }
                    Ok(disk)
                }
            }
        };
        Arc::new(move |wanted| {
            let result = check(wanted);
            if let (Readiness::Serving, Err(_)) = (wanted, &result) {
                tenures.note_not_ready();
            }
            result
        })
    }
}

/// Starts to listen on the reserved `sockets`, one for each Kafka listener of `config`.
fn kafka_listeners(config: &Config, sockets: Vec<TcpSocket>, tls: &ClientTls) -> anyhow::Result<Vec<BoundListener>> {
    let open = |(flag, socket): (&PerListener<String>, TcpSocket)| {
        let is_plaintext = flag
            .name
            .as_ref()
            .is_some_and(|name| config.tls.kafka_plaintext.contains(name));
        let acceptor = if is_plaintext {
            Acceptor::plain()
        } else {
            tls.kafka_acceptor()?
        };
        Ok(BoundListener {
            listener: Listener {
                name: flag.name.clone(),
                advertise: config.advertised_address(flag.name.as_deref()),
                port: socket.local_addr()?.port(),
                is_tls: acceptor.is_tls(),
            },
            socket: connections::ListenSocket::Tcp(listen(socket)?),
            acceptor,
        })
    };
    config.listen.kafka.iter().zip(sockets).map(open).collect()
}

/// The addresses of a port, for the log.
fn shown(addresses: &[SocketAddr]) -> String {
    let addresses: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
    if addresses.is_empty() {
        "none".to_owned()
    } else {
        addresses.join(",")
    }
}
