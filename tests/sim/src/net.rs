//! The network between the nodes. Every call, and every piece of its bodies, is an event whose time the seed
//! determines.
//!
//! ```text
//!   node A, its runtime:  Carrier::call --> Open, RequestPiece ..--+                  +--> handled by node B's services,
//!                                                                  +--> queue by time +    in B's runtime
//!   A gets the response  <-- Head, ResponsePiece ..                --+                  +
//! ```
//!
//! The data of one stream arrives in order, as with TCP, but calls can overtake each other. A *way* is one direction
//! between two nodes. A blocked way delivers nothing until it is freed. After five seconds, its data in flight is lost
//! and its connections break, as when a keep-alive fails. A lost call never gets a response, and its connection breaks
//! after the same delay.
//!
//! Votes and leadership transfers may arrive twice. When a way is freed, some of its calls resume late, even calls that
//! their caller has given up.
//!
//! The connections of clients are in [`sockets`].

mod body;
mod calls;
mod lag;
mod sockets;
mod uplinks;
mod ways;

pub use sockets::{Socket, Sockets};

use crate::plan::Weather;
use crate::plan::disasters::Lag;
use crate::trace::Trace;
use body::{Arriving, Waiting};
use bytes::Bytes;
use calls::{Call, Event, Head};
use cluster::peer::{Class, SimulatedNetwork, SimulatedServer};
use futures::future::BoxFuture;
use http_body::{Body as _, Frame};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use storage::ids::NodeId;
use tokio::runtime::Handle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;
use uplinks::Uplink;
use ways::Way;

/// Clones are the same network.
#[derive(Clone)]
pub struct Net {
    inner: Arc<Mutex<Inner>>,
    pub sockets: Sockets,
}

struct Inner {
    /// Milliseconds.
    now: u64,
    sent: u64,
    random: StdRng,
    trace: Trace,
    weather: Weather,
    queue: BTreeMap<(u64, u64), Event>,
    ports: BTreeMap<NodeId, Port>,
    /// Nodes whose machine is gone with them: connections get no refusal, only silence.
    gone: BTreeSet<NodeId>,
    /// How many faults keep each node unplugged.
    unplugged: BTreeMap<NodeId, u32>,
    /// Which life of a node is the last one.
    lives: BTreeMap<NodeId, u64>,
    ways: BTreeMap<(NodeId, NodeId), Way>,
    uplinks: BTreeMap<NodeId, Uplink>,
    /// The ranges of which a node receives no entries.
    lags: BTreeMap<NodeId, Lag>,
    calls: BTreeMap<u64, Call>,
    next: u64,
}

/// A node that is reached.
#[derive(Clone)]
struct Port {
    runtime: Handle,
    responses: SimulatedServer,
}

/// The address of a node.
pub fn address(node: NodeId) -> String {
    format!("node.example:{}", node.0)
}

fn at(address: &str) -> Option<NodeId> {
    let (_, number) = address.rsplit_once(':')?;
    number.parse().ok().map(NodeId)
}

impl Net {
    pub fn new(seed: u64, trace: Trace) -> Self {
        Self {
            sockets: Sockets::new(seed),
            inner: Arc::new(Mutex::new(Inner {
                now: 0,
                sent: 0,
                random: StdRng::seed_from_u64(seed),
                trace,
                weather: Weather::CALM,
                queue: BTreeMap::new(),
                ports: BTreeMap::new(),
                gone: BTreeSet::new(),
                unplugged: BTreeMap::new(),
                lives: BTreeMap::new(),
                ways: BTreeMap::new(),
                uplinks: BTreeMap::new(),
                lags: BTreeMap::new(),
                calls: BTreeMap::new(),
                next: 0,
            })),
        }
    }

    /// The next life of a node begins; what it calls by.
    pub fn begin(&self, node: NodeId) -> Line {
        self.sockets.switch_on(node);
        let mut inner = self.inner.lock();
        let life = inner.lives.entry(node).or_default();
        *life += 1;
        Line {
            net: self.clone(),
            node,
            life: *life,
        }
    }

    /// From now on a node is reached.
    pub fn open(&self, line: &Line, runtime: Handle, responses: SimulatedServer) {
        let inner = &mut *self.inner.lock();
        if inner.lives.get(&line.node) == Some(&line.life) {
            inner.gone.remove(&line.node);
            inner.ports.insert(line.node, Port { runtime, responses });
        }
    }

    /// A node's life is over. Its peers notice at once, or (`silent`) only after a while.
    pub fn end(&self, node: NodeId, silent: bool) {
        let inner = &mut *self.inner.lock();
        *inner.lives.entry(node).or_default() += 1;
        inner.ports.remove(&node);
        if silent {
            inner.gone.insert(node);
            self.sockets.switch_off(node);
        }
        inner.lose_calls(node, silent);
    }

    /// How the weather is from now on.
    pub fn weather(&self, weather: Weather) {
        self.inner.lock().weather = weather;
    }

    /// Nothing goes from `from` to `to` until it is freed.
    pub fn hold(&self, from: NodeId, to: NodeId) {
        let inner = &mut *self.inner.lock();
        let now = inner.now;
        inner.ways.entry((from, to)).or_default().hold(now);
    }

    /// A call is lost with its first large piece from `from` to `to`, until the way is freed.
    pub fn drop_large(&self, from: NodeId, to: NodeId) {
        self.inner.lock().ways.entry((from, to)).or_default().drops_large = true;
    }

    /// Loses all calls from `from` to `to` until that direction is freed. Calls in the other direction still get
    /// responses.
    pub fn drop_connections(&self, from: NodeId, to: NodeId) {
        self.inner.lock().ways.entry((from, to)).or_default().drops_connections = true;
    }

    /// The way carries so many bytes per millisecond, until it is freed.
    pub fn narrow(&self, from: NodeId, to: NodeId, rate: u64) {
        self.inner.lock().ways.entry((from, to)).or_default().rate = Some(rate);
    }

    /// The node can send so many bytes per millisecond to all others together, until all ways are freed.
    pub fn limit_sending(&self, node: NodeId, rate: u64) {
        self.inner.lock().uplinks.insert(node, Uplink::new(rate));
    }

    /// The node receives no entries and no snapshots of some ranges, until all ways are freed.
    pub fn make_lag(&self, node: NodeId, lag: Lag) {
        self.inner.lock().lags.insert(node, lag);
    }

    /// Nothing goes to or from a node, until it is plugged in as often.
    pub fn unplug(&self, node: NodeId) {
        *self.inner.lock().unplugged.entry(node).or_default() += 1;
        self.sockets.unplug(node);
        let nodes: Vec<NodeId> = self.inner.lock().lives.keys().copied().collect();
        for other in nodes.into_iter().filter(|other| *other != node) {
            self.hold(node, other);
            self.hold(other, node);
        }
    }

    pub fn plug_in(&self, node: NodeId) {
        let inner = &mut *self.inner.lock();
        if let Some(faults @ 2..) = inner.unplugged.remove(&node) {
            inner.unplugged.insert(node, faults - 1);
        } else {
            inner.free_all();
            self.sockets.plug_in(node);
        }
    }

    /// All ways are free again, except those of unplugged nodes.
    pub fn free_all(&self) {
        self.inner.lock().free_all();
    }

    /// All connections between two nodes break now.
    pub fn reset(&self, one: NodeId, other: NodeId) {
        self.inner.lock().reset(one, other);
    }

    /// Lets come what is due by `now`.
    pub fn deliver(&self, now: u64) {
        self.sockets.deliver(now);
        let inner = &mut *self.inner.lock();
        inner.now = now;
        inner.break_held();
        while let Some(first) = inner.queue.first_entry() {
            if first.key().0 > now {
                break;
            }
            let event = first.remove();
            inner.come(event, self);
        }
    }

    fn cancel(&self, call: u64) {
        self.inner.lock().cancel(call);
    }

    fn send(&self, event: Event) {
        self.inner.lock().send(event);
    }
}

/// By what one life of a node calls others.
#[derive(Clone)]
pub struct Line {
    net: Net,
    /// The first node of this place, which has its address. One that lost its disk has another id.
    pub node: NodeId,
    life: u64,
}

impl std::fmt::Debug for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Line({})", self.node.0)
    }
}

impl SimulatedNetwork for Line {
    fn call(
        &self,
        _from: NodeId,
        to: &str,
        class: Class,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, Status>> {
        let line = self.clone();
        let to = at(to);
        Box::pin(async move {
            let to = to.ok_or_else(|| Status::unavailable("no such address"))?;
            let (parts, body) = request.into_parts();
            let net = line.net.clone();
            let begun = net.inner.lock().begin(line.node, line.life, to, class, &parts)?;
            let waiting = Waiting {
                net: net.clone(),
                call: begun.call,
            };
            let pump = tokio::spawn(forward(body, net.clone(), begun.call, |call, piece| {
                Event::RequestPiece { call, piece }
            }));
            net.inner.lock().pumped_by(begun.call, pump.abort_handle());
            let head = begun.head.await.map_err(|_| broken())??;
            let mut response = http::Response::new(Body::new(Arriving::new(begun.response, Some(waiting))));
            *response.status_mut() = head.status;
            *response.headers_mut() = head.headers;
            Ok(response)
        })
    }

    fn listens(&self, _from: NodeId, to: &str) -> Option<bool> {
        let from = self.node;
        let to = at(to)?;
        let inner = self.net.inner.lock();
        let held = |way| inner.ways.get(&way).is_some_and(ways::Way::is_held);
        let nothing = inner.gone.contains(&to) || held((from, to)) || held((to, from));
        (!nothing).then(|| inner.ports.contains_key(&to))
    }
}

fn broken() -> Status {
    Status::unavailable("the connection broke")
}

/// Sends a body on its way, to its end.
async fn forward(body: Body, net: Net, call: u64, event: impl Fn(u64, Option<Frame<Bytes>>) -> Event) {
    let mut body = body;
    loop {
        match std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            Some(Ok(frame)) => net.send(event(call, Some(frame))),
            // Who sends a body that breaks off takes the call back.
            Some(Err(_)) => return net.cancel(call),
            None => return net.send(event(call, None)),
        }
    }
}

/// Handles a call in the runtime of the called node.
async fn respond(net: Net, call: u64, responses: SimulatedServer, request: http::Request<Body>) {
    let (parts, body) = responses.respond(request).await.into_parts();
    net.send(Event::Head {
        call,
        head: Head {
            status: parts.status,
            headers: parts.headers,
        },
    });
    forward(body, net, call, |call, piece| Event::ResponsePiece { call, piece }).await;
}
