//! The connections of clients, as TCP has them: two ordered queues of bytes, cut at random places.
//!
//! Bytes that were sent outlive a close, and the FIN follows them as a packet of its own. The kernel of a paused node
//! still accepts connections and buffers their bytes. When an unplugged node returns, each connection resumes at its
//! own time.
//!
//! Nothing delays a connection to a healthy member. No server could tell such a request from a new one.

use bytes::Bytes;
use connections::SimulatedConnection;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use storage::ids::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The longest time until TCP retransmits after an outage, in milliseconds.
const RETRANSMIT: u64 = 3_000;
/// The ends of a connection.
const CLIENT: usize = 0;
const SERVER: usize = 1;

/// All client connections. Clones share their state.
#[derive(Clone)]
pub struct Sockets(Arc<Mutex<State>>);

struct State {
    now: u64,
    random: StdRng,
    next: u64,
    listeners: BTreeMap<NodeId, UnboundedSender<SimulatedConnection>>,
    connections: BTreeMap<u64, Connection>,
    unplugged: BTreeSet<NodeId>,
    /// Nodes whose machine is off.
    gone: BTreeSet<NodeId>,
}

struct Connection {
    node: NodeId,
    is_balanced: bool,
    /// By the end that reads.
    pipes: [Pipe; 2],
    /// Nothing arrives before this time.
    resumes: u64,
}

struct Pipe {
    /// Each packet with the earliest time of its arrival. `None` is the FIN.
    packets: VecDeque<(u64, Option<Bytes>)>,
    reader: Option<UnboundedSender<Bytes>>,
}

impl Sockets {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            now: 0,
            random: StdRng::seed_from_u64(seed),
            next: 0,
            listeners: BTreeMap::new(),
            connections: BTreeMap::new(),
            unplugged: BTreeSet::new(),
            gone: BTreeSet::new(),
        })))
    }

    /// The accept queue of a node. Connections are refused once it is dropped.
    pub fn listen(&self, node: NodeId) -> UnboundedReceiver<SimulatedConnection> {
        let (listener, queue) = unbounded_channel();
        self.0.lock().listeners.insert(node, listener);
        queue
    }

    /// Whether packets to a node get no response at all.
    pub fn is_silent(&self, node: NodeId) -> bool {
        let state = self.0.lock();
        state.unplugged.contains(&node) || state.gone.contains(&node)
    }

    /// `None` if the node refuses the connection. Never completes if the node is silent.
    pub async fn connect(&self, node: NodeId, is_balanced: bool) -> Option<Socket> {
        if self.is_silent(node) {
            return std::future::pending().await;
        }
        let mut state = self.0.lock();
        let listener = state.listeners.get(&node)?.clone();
        state.next += 1;
        let id = state.next;
        let [(to_client, client), (to_server, server)] = [CLIENT, SERVER].map(|end| {
            let (reader, arrived) = unbounded_channel();
            let pipe = Pipe {
                packets: VecDeque::new(),
                reader: Some(reader),
            };
            (
                pipe,
                Socket {
                    sockets: self.clone(),
                    id,
                    end,
                    node,
                    arrived,
                    unread: Bytes::new(),
                },
            )
        });
        state.connections.insert(
            id,
            Connection {
                node,
                is_balanced,
                pipes: [to_client, to_server],
                resumes: 0,
            },
        );
        // A socket takes the lock when it is dropped.
        drop(state);
        let accepted = SimulatedConnection {
            stream: Box::new(server),
            remote: ([10, 0, 1, 1], id as u16).into(),
            local: ([10, 0, 0, node.0 as u8], 9092).into(),
        };
        listener.send(accepted).is_ok().then_some(client)
    }

    /// The balancer closes both sides of its connections to a node.
    pub fn close_balanced(&self, node: NodeId) {
        let state = &mut *self.0.lock();
        for connection in state
            .connections
            .values_mut()
            .filter(|one| one.node == node && one.is_balanced)
        {
            connection.pipes[CLIENT].reader = None;
            connection.pipes[SERVER].packets.push_back((state.now, None));
        }
    }

    pub(super) fn unplug(&self, node: NodeId) {
        self.0.lock().unplugged.insert(node);
    }

    pub(super) fn plug_in(&self, node: NodeId) {
        let state = &mut *self.0.lock();
        if !state.unplugged.remove(&node) {
            return;
        }
        for connection in state.connections.values_mut().filter(|one| one.node == node) {
            connection.resumes = state.now + state.random.random_range(0..RETRANSMIT);
            // The first retransmission has one packet. The FIN follows after a round trip, or after another loss.
            if let Some((at, None)) = connection.pipes[SERVER].packets.back_mut() {
                *at = connection.resumes + (1 << state.random.random_range(1..11));
            }
        }
    }

    pub(super) fn switch_off(&self, node: NodeId) {
        self.0.lock().gone.insert(node);
    }

    pub(super) fn switch_on(&self, node: NodeId) {
        self.0.lock().gone.remove(&node);
    }

    /// Delivers the packets that are due by `now`.
    pub(super) fn deliver(&self, now: u64) {
        let state = &mut *self.0.lock();
        state.now = now;
        state.connections.retain(
            |_,
             Connection {
                 node, pipes, resumes, ..
             }| {
                let is_idle = pipes[CLIENT].packets.is_empty() && pipes[SERVER].packets.is_empty();
                if is_idle || now < *resumes || state.unplugged.contains(node) || state.gone.contains(node) {
                    return true;
                }
                pipes.iter_mut().for_each(|pipe| pipe.deliver(now));
                pipes.iter().any(|pipe| pipe.reader.is_some())
            },
        );
    }
}

impl Pipe {
    fn deliver(&mut self, now: u64) {
        while self.packets.front().is_some_and(|(at, _)| *at <= now) {
            match (self.packets.pop_front(), &self.reader) {
                // The other end may be closed.
                (Some((_, Some(bytes))), Some(reader)) => drop(reader.send(bytes)),
                _ => self.reader = None,
            }
        }
    }
}

/// One end of a connection.
pub struct Socket {
    sockets: Sockets,
    id: u64,
    end: usize,
    /// The node at the server's end.
    pub node: NodeId,
    arrived: UnboundedReceiver<Bytes>,
    unread: Bytes,
}

impl Socket {
    /// Whether the FIN of the other end has arrived.
    pub fn is_closed(&self) -> bool {
        self.arrived.is_closed()
    }

    fn send(&self, packet: Option<Bytes>) {
        let state = &mut *self.sockets.0.lock();
        if let Some(connection) = state.connections.get_mut(&self.id) {
            let at = state.now + state.random.random_range(1..=3);
            connection.pipes[1 - self.end].packets.push_back((at, packet));
        }
    }
}

impl std::fmt::Debug for Socket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Socket({})", self.id)
    }
}

impl tls::SimulatedStream for Socket {}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            self.unread = ready!(self.arrived.poll_recv(cx)).unwrap_or_default();
        }
        let len = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        // One write in eight is cut.
        let len = self
            .sockets
            .0
            .lock()
            .random
            .random_range(1..=8 * bytes.len())
            .min(bytes.len());
        self.send(Some(Bytes::copy_from_slice(&bytes[..len])));
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(None);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.send(None);
    }
}
