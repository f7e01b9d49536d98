//! Probes the links to all other members, and responds to their probes.
//!
//! Probes only choose the path to a member. To a direct probe, a paused member looks like a broken link, and a change
//! of the path fails the calls in progress. So a link is given up only if the member responds on another path, or if
//! the member is [down](crate::liveness).

use super::links::{CallRoute, LinkState, Path};
use super::relay::Relay;
use super::{CallingNode, Class, PeerChannel, PeerError, PeerServer, Peers, RoundTrip};
use crate::liveness::LivenessState;
use crate::timing::Timing;
use bytes::Bytes;
use futures::future::{join, join_all, select_ok};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use proto::links_client::LinksClient;
use proto::links_server::{Links, LinksServer};
use proto::{ProbeRequest, ProbeResponse, node_bytes, node_id};
use std::cmp::max_by_key;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;
use storage::clock::next_tick;
use storage::ids::NodeId;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Response, Status};

/// Interval between the probes of a link.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between the probes of a failing link, and between those of the paths around it.
const SHORT_INTERVAL: Duration = Duration::from_millis(250);
/// Another path replaces the open connection only if it responds this much earlier. A member that resumes after a pause
/// responds on all paths at about the same time.
const REQUIRED_ADVANTAGE: Duration = Duration::from_millis(750);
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

    /// The recent round-trip time of the direct link to a member. `None` if too few probes have completed.
    pub fn round_trip(&self, node: NodeId) -> Option<RoundTrip> {
        self.links().round_trip(node)
    }

    /// Probes the links to all members, until the future is dropped. Unless this runs, all calls go directly to their
    /// targets.
    pub(crate) async fn probe_links(&self) {
        let watch = |node| {
            let connections = [Class::Replication, Class::Bulk, Class::Forward];
            let connections = connections.map(|class| self.clone().watch_connection(node, class));
            join(self.clone().watch_link(node), join_all(connections)).map(drop)
        };
        self.for_each_member("link-probe", watch, |members| {
            self.retain(|node| members.contains_key(&node))
        })
        .await;
    }

    /// Keeps the state of a link up to date. The probes use the urgent connection, because bulk data could delay them
    /// on any other connection.
    async fn watch_link(self, node: NodeId) {
        for number in 0_u64.. {
            let padding = self.links().padding(node).of_probe(number);
            let state = tokio::select! {
                biased;
                state = self.probe_until_response(node, padding) => state,
                (never, ()) = join(self.bypass(node), self.give_up(node)) => match never {},
            };
            if self.links().is_down(node) {
                tracing::info!(member = self.name_of(node), "a link is up again");
            }
            self.change_links(|links| links.set_state(node, state));
            sleep_until(next_tick(INTERVAL)).await;
        }
    }

    async fn probe_until_response(&self, node: NodeId, mut padding: &'static [u8]) -> LinkState {
        let began = Instant::now();
        loop {
            let next = next_tick(SHORT_INTERVAL);
            let mut probes = vec![self.probe(node, Class::Urgent, padding).boxed()];
            // The open connection may be dead while new ones work, or the other way round.
            if began.elapsed() >= Timing::BYPASS_AFTER {
                probes.push(self.reconnect(node, padding).boxed());
            }
            if let Ok(Ok((state, _))) = timeout(Timing::BYPASS_AFTER, select_ok(probes)).await {
                return state;
            }
            // Small probes would not detect a link that drops only large packets. The padding never shrinks, because
            // a smaller probe could pass where this one was dropped.
            padding = max_by_key(padding, self.links().padding(node).large(), |bytes| bytes.len());
            sleep_until(next).await;
        }
    }

    /// Probes a new connection. If that works, gives up the open connections and their calls.
    async fn reconnect(&self, node: NodeId, padding: &'static [u8]) -> Result<LinkState, PeerError> {
        let state = send_probe(self.new_direct_channel(node)?, padding).await?;
        if !self.links().is_down(node) {
            sleep(REQUIRED_ADVANTAGE).await;
        }
        self.disconnect(node);
        self.change_links(|links| links.set_state(node, LinkState::Down));
        Ok(state)
    }

    /// Runs while a link does not respond. Moves its calls to a detour whenever there is one that works.
    async fn bypass(&self, node: NodeId) -> Infallible {
        let mut detour = self.find_better_path(node).await;
        loop {
            let member = self.name_of(node);
            let relay = self.name_of(detour.path[0]);
            tracing::warn!(member, relay, "a link is down: another member relays its calls");
            let ended = self.change_links(|links| links.bypass(node, detour));
            detour = match ended.run_until_cancelled(self.watch_detour(node)).await {
                Some(better) => better,
                None => self.find_detour(node).await,
            };
            ended.cancel();
        }
    }

    /// Probes the current detour to `node`. Returns another one that responds while the current one does not.
    async fn watch_detour(&self, node: NodeId) -> CallRoute {
        loop {
            sleep_until(next_tick(INTERVAL)).await;
            let Some(current) = self.links().route(node, Class::Urgent) else {
                continue;
            };
            let responds = async {
                while self.probe_detour(current.clone()).await.is_none() {
                    sleep_until(next_tick(SHORT_INTERVAL)).await;
                }
            };
            tokio::select! {
                biased;
                () = responds => {}
                better = self.find_better_path(node) => return better,
            }
        }
    }

    /// Finds a detour that should replace the current path. Drop the future as soon as the current path responds.
    async fn find_better_path(&self, node: NodeId) -> CallRoute {
        sleep(Timing::BYPASS_AFTER - REQUIRED_ADVANTAGE).await;
        let detour = self.find_detour(node).await;
        sleep(REQUIRED_ADVANTAGE).await;
        detour
    }

    /// Probes the offered detours to `node` in turns, until one of them responds.
    async fn find_detour(&self, node: NodeId) -> CallRoute {
        let mut probes = FuturesUnordered::new();
        let mut next = Instant::now();
        let mut turn = 0;
        loop {
            tokio::select! {
                Some(working) = probes.next() => if let Some(detour) = working { return detour },
                () = sleep_until(next) => {
                    let offers = self.links().offers(node);
                    let offer = offers.get(turn % offers.len().max(1));
                    probes.extend(offer.map(|offer| self.probe_detour(offer.clone())));
                    turn += 1;
                    next = next_tick(SHORT_INTERVAL);
                }
            }
        }
    }

    async fn probe_detour(&self, detour: CallRoute) -> Option<CallRoute> {
        let channel = self.channel_along(detour.clone(), Class::Urgent).ok()?;
        let response = timeout(Timing::BYPASS_AFTER, send_probe(channel, &[])).await;
        matches!(response, Ok(Ok(_))).then_some(detour)
    }

    /// Runs while a link does not respond. Fails its calls once the member is down, so that none waits for a TCP
    /// timeout. A link that passes lease renewals but no large packets is given up a little later.
    async fn give_up(&self, node: NodeId) {
        let is_down = async {
            sleep(Timing::BYPASS_AFTER).await;
            self.liveness().until_down(node).await;
        };
        let _ = timeout(self.timing().response(), is_down).await;
        self.change_links(|links| links.set_state(node, LinkState::Down));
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
                let member = self.name_of(node);
                let message = "can't open a new connection to a peer: sharing an open one";
                // A starting member runs several servers in sequence, and each closes its connections.
                match self.liveness().state(node) {
                    LivenessState::Up => tracing::warn!(member, %class, "{message}"),
                    _ => tracing::info!(member, %class, "{message}"),
                }
            }
        }
    }

    async fn probe(&self, node: NodeId, class: Class, padding: &'static [u8]) -> Result<LinkState, PeerError> {
        let began = Instant::now();
        let mut probe = pin!(send_probe(self.direct_channel(node, class)?, padding));
        loop {
            let response = timeout(SLOW_AFTER, &mut probe).await;
            if matches!(response, Ok(Ok(_))) {
                self.links().record_probe(node, class, began.elapsed());
                if began.elapsed() > SLOW_AFTER {
                    self.links().padding(node).mark_slow();
                }
            } else {
                self.links().padding(node).enlarge();
            }
            if let Ok(response) = response {
                return response;
            }
        }
    }
}

pub(super) async fn send_probe(channel: PeerChannel, padding: &'static [u8]) -> Result<LinkState, PeerError> {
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
