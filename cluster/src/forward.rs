//! Forwards commands and requests to the member that must serve them, so that clients may use any member.
//!
//! ```text
//!   Forward::submit(range, command) --+--> local leader: Range::submit, without detour
//!                                     +--> remote leader: forwarding stream --Propose--> the leader's Range::submit
//!   Forward::request(node, request) --Request--> the module that serves such requests on the other node
//! ```
//!
//! These guarantees hold for the commands that one member submits to one range:
//!
//! * Commands are proposed in the order of submission. All commands in flight take the same route: the local range, or
//!   one forwarding stream to one leader.
//! * If a command is refused, the commands in flight behind it are refused, too. The exception is a later command that
//!   the leader has proposed already: see [`Range::submit`].
//! * A command is sent over a connection once. If the connection breaks before the response, the outcome is `Unknown`,
//!   and only the client may send the command again.
//! * Only commands with a `Rejected` outcome are retried at another member, and only if no command was submitted behind
//!   them ([`Forward::propose`]).
//! * Each forwarded command has a [ticket](crate::lease). The leader does not propose a command that its sender has
//!   abandoned.
//!
//! Memory is bounded: on either side, a stream holds up to [`STREAM_BYTES`] of commands in flight, or one larger
//! command.

mod forward_stream;
mod hand_over;
mod read_index;
mod replicas;
mod requests;
mod salvage;
mod serve;
#[cfg(test)]
mod tests;

pub use requests::{ForwardEndpoint, ForwardError, HandlerError, ResponseSender, ResponseStream};
pub use salvage::{SalvageSource, serve_salvage};

use crate::counters::{Counters, Counts};
use crate::failures::Failures;
use crate::lease::{Leases, Origin, Tenures, TicketRefusal};
use crate::liveness::Liveness;
use crate::peer::{PeerServer, Peers};
use crate::raft::{Applied, MAX_COMMAND, ProposeError, Range, RangeHost};
use crate::routes::Routes;
use crate::timing::Timing;
use bytes::Bytes;
use forward_stream::ForwardStream;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::{Mutex, RwLock};
use proto::OpenForwardStream;
use requests::{ForwardedKind, Handler};
use serve::ForwardSession;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use storage::machine::Payload;
use storage::tasks;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

/// The maximum bytes of commands in flight in one forwarding stream.
// In tests, the limit must exceed what the operating system buffers for a receiver that does not read.
pub const STREAM_BYTES: usize = if cfg!(test) { 16 << 20 } else { 8 << 20 };
/// The maximum size of a message: the largest command plus its envelope.
const MAX_MESSAGE: usize = MAX_COMMAND + (2 << 20);
/// The pause before a refused command is tried again. A change of leadership ends the pause early.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A check that runs before a command is accepted for a range that this node leads. It returns an error if the node
/// can't write to the range now.
pub type CommandCheck = Arc<dyn Fn(RangeId, &Payload) -> Result<(), ProposeError> + Send + Sync>;

/// The dependencies of [`Forward`].
pub struct ForwardParts {
    pub node: NodeId,
    /// The ranges that run on this node.
    pub host: RangeHost,
    /// The leaders of all ranges.
    pub leaders: Routes,
    /// Connections to other members, if there are any.
    pub peers: Option<Peers>,
    /// Tracks this node's tenures: the periods in which it was neither frozen nor cut off. This must be the tracker
    /// that the client listeners use, so that their connections see a tenure end.
    pub tenures: Tenures,
    /// Called before a command is accepted for a range of this node.
    pub check_command: CommandCheck,
}

/// Forwards commands and requests. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct Forward {
    inner: Arc<Inner>,
}

struct Inner {
    parts: ForwardParts,
    /// A random id of this process, which changes each time the node restarts.
    run: Uuid,
    /// The number of forwarding streams that this process has opened.
    opened: AtomicU64,
    /// For each range, the latest forwarding stream that this node has opened to the range's leader.
    streams: Mutex<HashMap<RangeId, Arc<ForwardStream>>>,
    /// The latest incoming forwarding stream, by sending member and range.
    sessions: Mutex<HashMap<(NodeId, RangeId), ForwardSession>>,
    handlers: RwLock<HashMap<ForwardEndpoint, Handler>>,
    leases: Arc<Leases>,
    forwarded: Counters<ForwardedKind>,
    /// Dropping this guard stops the background task that renews this node's leases and watches their expiry.
    stop: DropGuard,
}

/// A weak handle to [`Forward`]. Modules that `Forward` itself holds use it to avoid a reference cycle.
#[derive(Clone, Default)]
pub struct WeakForward(Weak<Inner>);

impl WeakForward {
    /// Returns a strong handle, or `None` if all strong handles were dropped.
    pub fn upgrade(&self) -> Option<Forward> {
        self.0.upgrade().map(|inner| Forward { inner })
    }
}

/// The future outcome of a submitted command.
pub type PendingOutcome = BoxFuture<'static, Result<Applied, ProposeError>>;

/// The destination of a command.
enum CommandRoute {
    Local(Range),
    Remote(Arc<ForwardStream>),
}

impl Forward {
    /// Must be called within a tokio runtime.
    pub fn new(parts: ForwardParts) -> Self {
        let leases = Arc::new(Leases::new(
            parts.node,
            parts.host.timing(),
            parts.tenures.clone(),
            parts.host.liveness().clone(),
        ));
        let stop = CancellationToken::new();
        if let Some(peers) = parts.peers.clone() {
            let host = parts.host.clone();
            let voters = move || host.range(SYSTEM_RANGE).map(|range| range.voters()).unwrap_or_default();
            let renewals = leases.clone().run(peers, voters);
            tasks::spawn("leases", stop.clone().run_until_cancelled_owned(renewals));
        }
        let inner = Inner {
            parts,
            run: Uuid::new_v4(),
            opened: AtomicU64::default(),
            streams: Mutex::default(),
            sessions: Mutex::default(),
            handlers: RwLock::default(),
            forwarded: Counters::default(),
            leases,
            stop: stop.drop_guard(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The leases between this node and the other members.
    pub fn leases(&self) -> Arc<Leases> {
        self.inner.leases.clone()
    }

    /// The time limits on other members.
    pub fn timing(&self) -> Timing {
        self.inner.parts.host.timing()
    }

    /// The background work of this node that keeps failing.
    pub fn failures(&self) -> &Failures {
        self.inner.parts.host.failures()
    }

    /// Which other members are alive, and their names.
    pub fn liveness(&self) -> &Liveness {
        self.inner.parts.host.liveness()
    }

    /// The name by which log lines call a member.
    pub fn name_of(&self, node: NodeId) -> String {
        self.inner.parts.host.liveness().name_of(node)
    }

    /// The commands and requests that this node has forwarded, by their kind.
    pub fn forwarded(&self) -> Counts {
        self.inner.forwarded.read()
    }

    /// Stops renewing the leases. Call it when the node stops.
    pub fn stop(&self) {
        self.inner.stop.token().cancel();
    }

    pub fn downgrade(&self) -> WeakForward {
        WeakForward(Arc::downgrade(&self.inner))
    }

    /// Whether this node has a network layer for calls to other members. The members need not be reachable now.
    pub fn has_peers(&self) -> bool {
        self.inner.parts.peers.is_some()
    }

    fn peers(&self) -> Result<&Peers, ForwardError> {
        let unconnected = || ForwardError::NotSent("this node has no connections to other members".into());
        self.inner.parts.peers.as_ref().ok_or_else(unconnected)
    }

    /// Registers the service that receives forwarded commands and requests.
    pub fn serve(&self, server: PeerServer) -> PeerServer {
        server.with(serve::server(self.clone()))
    }

    /// Whether forwarded commands of the range are in flight. Further commands must then use the same stream, even if
    /// this node has become the leader meanwhile.
    pub fn is_busy(&self, range: RangeId) -> bool {
        let is_busy = || {
            self.inner
                .streams
                .lock()
                .get(&range)
                .is_some_and(|stream| stream.is_busy())
        };
        self.has_peers() && is_busy()
    }

    /// Sends a command to the range's leader. Waits for a leader until `deadline`, and waits while too many bytes are
    /// in flight.
    ///
    /// When this returns `Ok`, the command's order among this caller's submissions is fixed, and the returned future
    /// gives the outcome. Dropping that future abandons a forwarded command, unless the leader has proposed it already.
    #[allow(clippy::manual_async_fn)]
    pub fn submit(
        &self,
        range: RangeId,
        mut command: Payload,
        deadline: Instant,
    ) -> impl Future<Output = Result<PendingOutcome, ProposeError>> {
        // The attribute makes other crates call this crate's code for the block. Unlike a box, it allocates nothing.
        #[inline(never)]
        async move {
            if command.size() > MAX_COMMAND {
                return Err(ProposeError::TooLarge(command.size()));
            }
            let mut acquired = self.inner.leases.acquired();
            let mut changed = self.inner.parts.leaders.changed();
            loop {
                let host = &self.inner.parts.host;
                if let Some(transfer) = host.range(range).and_then(|local| local.transfer_end()) {
                    let _ = timeout_at(deadline, transfer.cancelled()).await;
                }
                changed.borrow_and_update();
                acquired.borrow_and_update();
                let remote = match self.route(range)? {
                    Some(CommandRoute::Local(local)) => return self.submit_local(local, command).await,
                    Some(CommandRoute::Remote(stream)) => match self.inner.leases.ticket(stream.leader) {
                        Ok(ticket) => Some((ticket, stream)),
                        Err(TicketRefusal::Late) => return Err(ProposeError::Late),
                        Err(TicketRefusal::NoLease) => None,
                    },
                    None => None,
                };
                let refused = ProposeError::NotLeader { range, leader: None };
                match remote {
                    Some((ticket, stream)) => match stream.submit(command, ticket).await {
                        Ok(outcome) => {
                            self.inner.forwarded.count(ForwardedKind::Write);
                            return Ok(outcome);
                        }
                        // The forwarding stream ended before it accepted the command. Yield before retrying, so that
                        // the stream's task can first fail the commands that were in flight.
                        Err(unsent) => {
                            command = unsent;
                            tokio::task::yield_now().await;
                        }
                    },
                    // This member can't reach a majority, so waiting for a leader is pointless. Fail at once, so that
                    // the client tries another member.
                    None if !self.has_majority() => return Err(refused),
                    None if Origin::current().is_late() => return Err(ProposeError::Late),
                    None => tokio::select! {
                        Ok(()) = changed.changed() => {}
                        Ok(()) = acquired.changed() => {}
                        () = sleep_until(deadline) => return Err(refused),
                    },
                }
            }
        }
    }

    async fn submit_local(&self, range: Range, command: Payload) -> Result<PendingOutcome, ProposeError> {
        (self.inner.parts.check_command)(range.id(), &command)?;
        Ok(range.submit(command).await?.boxed())
    }

    /// Like [`Forward::submit`], but waits for the outcome. If another member has become the leader and the command was
    /// certainly not applied, the command is retried until `deadline`. The caller must not submit further commands
    /// before this returns.
    pub fn propose(
        &self,
        range: RangeId,
        command: Payload,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(async move {
            let mut changed = self.inner.parts.leaders.changed();
            loop {
                changed.borrow_and_update();
                let outcome = match self.submit(range, command.clone(), deadline).await {
                    Ok(pending) => pending.await,
                    Err(error) => Err(error),
                };
                match outcome {
                    Err(ProposeError::NotLeader { .. }) if Instant::now() < deadline && self.has_majority() => {
                        // Wait for a route change, but retry after `RETRY_DELAY` even without one: the member that
                        // refused the command may have better information about the leader by then.
                        let _ = timeout_at(deadline.min(Instant::now() + RETRY_DELAY), changed.changed()).await;
                    }
                    outcome => return outcome,
                }
            }
        })
    }

    fn has_majority(&self) -> bool {
        self.inner.parts.leaders.members().no_majority.is_none()
    }

    /// The current destination for commands of a range; `None` while no leader is known.
    fn route(&self, range: RangeId) -> Result<Option<CommandRoute>, ProposeError> {
        let Inner { parts, streams, .. } = &*self.inner;
        let mut streams = streams.lock();
        let stream = streams.get(&range);
        let local = parts.host.range(range);
        let refused = ProposeError::NotLeader { range, leader: None };
        // If this node has just lost the leadership, its own replica may still have pending commands. Forward nothing
        // to the new leader until they all have an outcome. Otherwise a later command could be applied although an
        // earlier one is refused.
        let is_local_idle = local.as_ref().is_none_or(|local| local.is_idle());
        let forwarded = |stream: &Arc<ForwardStream>| {
            if is_local_idle {
                Ok(Some(CommandRoute::Remote(stream.clone())))
            } else {
                Err(refused.clone())
            }
        };
        if let Some(stream) = stream.filter(|stream| stream.is_busy()) {
            return forwarded(stream);
        }
        let Some(leader) = parts.leaders.table().range(range) else {
            return Ok(None);
        };
        if let Some(stream) = stream
            && (stream.is_open_to(leader.node) || !stream.close_if_idle())
        {
            return forwarded(stream);
        }
        if leader.node == parts.node {
            // Also ask the local replica whether it leads. The routing table may not know yet that this node has
            // transferred the leadership.
            let serves = |local: &Range| leader.serves_here && local.leadership().borrow().serves_here;
            return Ok(local.filter(serves).map(CommandRoute::Local));
        }
        let Some(peers) = parts.peers.as_ref().filter(|_| is_local_idle) else {
            return Err(refused);
        };
        let open = OpenForwardStream {
            range: range.0,
            run: Bytes::copy_from_slice(self.inner.run.as_bytes()),
            number: self.inner.opened.fetch_add(1, Ordering::Relaxed),
        };
        let stream = ForwardStream::start(
            open,
            leader.node,
            peers.clone(),
            parts.leaders.clone(),
            &self.inner.leases,
        );
        let stream = Arc::new(stream);
        streams.insert(range, stream.clone());
        Ok(Some(CommandRoute::Remote(stream)))
    }
}
