//! Probes the links to all other members, and responds to their probes.

use super::links::{LinkState, Path};
use super::padding::FULL;
use super::relay::Relay;
use super::{CallingNode, Class, PeerChannel, PeerError, PeerServer, Peers};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::select_ok;
use proto::links_client::LinksClient;
use proto::links_server::{Links, LinksServer};
use proto::{ProbeRequest, ProbeResponse, node_bytes, node_id};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use storage::clock::next_tick;
use storage::ids::NodeId;
use storage::tasks;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Request, Response, Status};

/// Interval between the probes of a link.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between the probes of a link while it is failing. Also used for a short time after the link has
/// recovered, or after another member has become the relay for its calls.
const SHORT_INTERVAL: Duration = Duration::from_millis(250);
/// After a link has broken or recovered, or its relay has changed, probes are sent at `SHORT_INTERVAL` for this long.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// A link counts as down once its probes have failed for this long. With the default lease duration, a Raft follower
/// gives up on a silent leader after about the same time.
const DOWN_AFTER: Duration = Duration::from_secs(2);
/// The interval between two probes of the same connection, for connections whose class is not `Class::Urgent`.
const CONNECTION_INTERVAL: Duration = Duration::from_secs(2);
/// If a probe takes longer than this, the link may be dropping large packets, and the probe may be stuck behind one.
/// The next probes are then padded to a large size, to test that.
const SLOW_AFTER: Duration = Duration::from_millis(500);

impl Peers {
    /// Registers the services that respond to probes and relay calls.
    pub fn serve(&self, server: PeerServer) -> PeerServer {
        server.with(LinksServer::new(self.clone())).with(Relay(self.clone()))
    }

    /// Probes the links to all members, until the future is dropped. Unless this runs, all calls go directly to their
    /// targets.
    pub(crate) async fn probe_links(&self) {
        let mut addresses = self.addresses();
        // The tasks that probe the link to each member. Removing a member's entry aborts its tasks.
        let mut probes: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
        loop {
            let members = addresses.borrow_and_update().clone();
            probes.retain(|node, _| members.contains_key(node));
            self.retain(|node| members.contains_key(&node));
            for node in members.keys().copied() {
                probes.entry(node).or_insert_with(|| self.start_probes(node));
            }
            if addresses.changed().await.is_err() {
                return;
            }
        }
    }

    fn start_probes(&self, node: NodeId) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks::spawn_in(&mut tasks, "link-probe", self.clone().watch_link(node));
        for class in [Class::Replication, Class::Bulk, Class::Forward] {
            tasks::spawn_in(
                &mut tasks,
                "connection-probe",
                self.clone().watch_connection(node, class),
            );
        }
        tasks
    }

    /// Keeps the state of a link up to date. The probes use the urgent connection, because bulk data could delay them
    /// on any other connection.
    async fn watch_link(self, node: NodeId) {
        let mut broken = self.broken_links();
        let mut settled_at = Instant::now();
        let mut failing_since = None;
        let mut was_down = false;
        for number in 0_u64.. {
            let began = Instant::now();
            // After a failed probe, or shortly after the routes between members have changed, send large probes. Small
            // probes would not detect a link that drops only large packets.
            let padding = if failing_since.is_some() || began < settled_at {
                &FULL[..]
            } else {
                self.links().padding(node).of_probe(number)
            };
            let response = timeout(DOWN_AFTER, self.probe_link(node, padding, was_down)).await;
            match response.unwrap_or_else(|_| Err(PeerError::Unreachable("no response in time".into()))) {
                Ok(state) => {
                    failing_since = None;
                    if std::mem::take(&mut was_down) {
                        tracing::info!(peer = %node, "a link is up again");
                    }
                    self.change_links(|links| links.set_state(node, state));
                }
                Err(error) if failing_since.get_or_insert(began).elapsed() >= DOWN_AFTER => {
                    if !std::mem::replace(&mut was_down, true) {
                        tracing::warn!(peer = %node, %error, "a link is down");
                    }
                    self.change_links(|links| links.set_state(node, LinkState::Down));
                }
                Err(_) => {}
            }
            let is_settled = failing_since.is_none() && Instant::now() >= settled_at;
            tokio::select! {
                () = sleep_until(next_tick(if is_settled { INTERVAL } else { SHORT_INTERVAL })) => {}
                Ok(()) = broken.changed() => settled_at = Instant::now() + SETTLING_TIME,
            }
        }
    }

    /// Probes a link once. If the link is down, probes both the open connection and a new one, and takes the first
    /// success. The open connection may be dead while new ones work, or the other way round.
    async fn probe_link(&self, node: NodeId, padding: &'static [u8], is_down: bool) -> Result<LinkState, PeerError> {
        let open = self.probe(node, Class::Urgent, padding);
        if !is_down {
            return open.await;
        }
        let new = async {
            let state = send_probe(self.connection(&self.address(node)?, Some(node))?, padding).await?;
            self.disconnect(node);
            Ok(state)
        };
        Ok(select_ok([open.boxed(), new.boxed()]).await?.0)
    }

    /// Regularly probes the connection of `class` to `node`, which keeps it open. If that connection can't be opened
    /// but the one for `Class::Urgent` works, the calls of `class` use the urgent connection instead. These probes have
    /// no timeout: they end when the connection fails, or the network link to `node` does.
    async fn watch_connection(self, node: NodeId, class: Class) {
        loop {
            sleep_until(next_tick(CONNECTION_INTERVAL)).await;
            let Some(route) = self.links().direct_route(node, class) else {
                continue;
            };
            let fails = |class| self.probe(node, class, &[]).map(|response| response.is_err());
            // Test whether only the connection of `class` is broken: its probe must fail, a probe of the `Urgent`
            // connection must succeed, and the first probe must fail again. The repetition rules out that the member
            // was merely restarting.
            let test = async { fails(class).await && !fails(Class::Urgent).await && fails(class).await };
            if let Some(is_blocked) = route.ended.run_until_cancelled(test).await
                && self.change_links(|links| links.set_blocked(node, class, is_blocked))
                && is_blocked
            {
                tracing::warn!(peer = %node, %class, "can't open a new connection to a peer: sharing an open one");
            }
        }
    }

    async fn probe(&self, node: NodeId, class: Class, padding: &'static [u8]) -> Result<LinkState, PeerError> {
        let mut probe = pin!(send_probe(self.direct_channel(node, class)?, padding));
        loop {
            let response = timeout(SLOW_AFTER, &mut probe).await;
            if !matches!(response, Ok(Ok(_))) {
                self.links().padding(node).enlarge();
            }
            if let Ok(response) = response {
                return response;
            }
        }
    }
}

async fn send_probe(channel: PeerChannel, padding: &'static [u8]) -> Result<LinkState, PeerError> {
    let mut client = LinksClient::new(channel);
    let padding = Bytes::from_static(padding);
    let reply = match client.probe(ProbeRequest { padding }).await.map_err(PeerError::from) {
        Err(PeerError::Refused(_) | PeerError::Dropped(_)) => return Ok(LinkState::Untested),
        reply => reply?.into_inner(),
    };
    let decode = |path: &proto::Path| path.nodes.iter().map(|node| node_id(node)).collect();
    let paths: Result<Vec<Path>, Status> = reply.paths.iter().map(decode).collect();
    Ok(LinkState::Up(paths?))
}

#[tonic::async_trait]
impl Links for Peers {
    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let encode = |path: Path| proto::Path {
            nodes: path.into_iter().map(node_bytes).collect(),
        };
        let caller = request.extensions().get::<CallingNode>();
        let padding = caller
            .map(|CallingNode(node)| self.links().padding(*node))
            .unwrap_or_default();
        Ok(Response::new(ProbeResponse {
            padding: Bytes::from_static(padding.of_reply(&request.get_ref().padding)),
            paths: self.links().paths().into_iter().map(encode).collect(),
        }))
    }
}
