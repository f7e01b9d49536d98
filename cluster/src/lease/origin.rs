//! The origin of a task's work: a client connection, or a change that another member has forwarded.
//!
//! Before a change is proposed, its origin is checked to see whether the requester has given up. The origin is a
//! task-local value, so request handlers need no code for this check. A handler that moves a change to another task
//! passes the origin on with [`Origin::scope`].

use super::Tenure;
use super::acquired::{AcquiredLease, Fence};
use super::granted::{GrantedLeases, TicketState};
use super::rhythm::Rhythm;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use storage::ids::NodeId;

tokio::task_local! {
    static ORIGIN: Origin;
}

/// The client connection or member on whose behalf a task works. If that requester has given up, the task must change
/// nothing. The default origin is the node itself, which never gives up. Cheap to clone.
#[derive(Clone, Default)]
pub struct Origin {
    state: Option<Arc<OriginState>>,
    /// See [`Self::unacknowledged`].
    is_unacknowledged: bool,
}

struct OriginState {
    source: RequestSource,
    is_abandoned: AtomicBool,
    /// One entry for each member to which this origin's changes were forwarded. It has this node's lease at that
    /// member, and a fence if this node gave up waiting for one of the changes. The next response to the client is
    /// delayed until that fence has passed.
    receivers: Mutex<Vec<(Arc<AcquiredLease>, Option<Fence>)>>,
    rhythm: Mutex<Rhythm>,
}

enum RequestSource {
    Client(Tenure),
    Member(Arc<GrantedLeases>, NodeId, proto::Ticket),
}

impl Origin {
    /// The origin of all requests on a connection that was accepted in `tenure`.
    pub fn client(tenure: Tenure) -> Self {
        Self::of(RequestSource::Client(tenure))
    }

    pub(super) fn member(granted: Arc<GrantedLeases>, from: NodeId, ticket: proto::Ticket) -> Self {
        Self::of(RequestSource::Member(granted, from, ticket))
    }

    fn of(source: RequestSource) -> Self {
        let state = OriginState {
            source,
            is_abandoned: AtomicBool::new(false),
            receivers: Mutex::default(),
            rhythm: Mutex::default(),
        };
        Self {
            state: Some(Arc::new(state)),
            is_unacknowledged: false,
        }
    }

    /// The same client, for a change that gets no response. The client never repeats such a change, and may disconnect
    /// as soon as it has sent it. So only the end of the tenure makes the change late.
    pub fn unacknowledged(self) -> Self {
        Self {
            is_unacknowledged: true,
            ..self
        }
    }

    /// The requester of the calling task's work. Outside of `scope`, that is the node itself.
    pub fn current() -> Self {
        ORIGIN.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs `work` with this origin as [`Self::current`].
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        ORIGIN.scope(self, work)
    }

    /// Whether the client may have given up and continued at another member. If so, its pending requests must change
    /// nothing, because they could undo its newer changes.
    pub fn is_late(&self) -> bool {
        self.state.as_ref().is_some_and(|state| match &state.source {
            RequestSource::Client(tenure) => {
                tenure.has_ended() || !self.is_unacknowledged && state.is_abandoned.load(Relaxed)
            }
            RequestSource::Member(granted, from, ticket) => granted.state_of(*from, *ticket) != TicketState::Open,
        })
    }

    /// Identifies the requester while this value lives. `None` for the node itself.
    pub(super) fn id(&self) -> Option<usize> {
        self.state.as_ref().map(|state| Arc::as_ptr(state).addr())
    }

    /// `None` unless this is a client connection of this node.
    pub(crate) fn rhythm(&self) -> Option<&Mutex<Rhythm>> {
        self.tenure().and(self.state.as_ref()).map(|state| &state.rhythm)
    }

    fn tenure(&self) -> Option<&Tenure> {
        match &self.state.as_ref()?.source {
            RequestSource::Client(tenure) => Some(tenure),
            RequestSource::Member(..) => None,
        }
    }

    /// Resolves when the tenure in which this client connection was accepted has ended. The connection must then finish
    /// and close.
    pub async fn tenure_ended(&self) {
        match self.tenure() {
            Some(tenure) => tenure.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Reports that the client has disconnected. `waited` is how long it had waited for a response.
    ///
    /// In two cases the client may be retrying at another member, so its pending requests must change nothing:
    ///
    /// - The client has waited for a lease's duration or longer, so it has timed out.
    /// - This node has just failed a health check, so a load balancer may have closed the connection.
    ///
    /// Otherwise the requests still run: the client may only have closed its sending side.
    pub fn note_disconnect(&self, waited: Duration) {
        if let Some(state) = &self.state
            && self.tenure().is_some_and(|tenure| tenure.is_failover(waited))
        {
            state.is_abandoned.store(true, Relaxed);
            state.receivers.lock().iter().for_each(|(lease, _)| lease.hurry());
        }
    }

    pub(super) fn note_receiver(&self, lease: &Arc<AcquiredLease>, fence: Option<Fence>) {
        let Some(state) = &self.state else { return };
        let mut receivers = state.receivers.lock();
        match receivers.iter_mut().find(|(known, _)| Arc::ptr_eq(known, lease)) {
            Some((_, pending)) => *pending = fence.max(*pending),
            None => receivers.push((lease.clone(), fence)),
        }
    }

    /// Waits until no other member can still propose a change that this origin has forwarded and then given up on. Call
    /// this before each response to the client, and before closing the connection. The client then goes on to newer
    /// changes, which the abandoned change must not overwrite.
    ///
    /// Returns at once if the outcomes of all forwarded changes are known. Otherwise the wait lasts at most slightly
    /// longer than a lease. Cancel safe.
    pub async fn wait_for_fences(&self) {
        let Some(state) = &self.state else { return };
        let next = || {
            let receivers = state.receivers.lock();
            let mut pending = receivers.iter().enumerate();
            pending.find_map(|(index, (lease, fence))| fence.map(|fence| (index, lease.clone(), fence)))
        };
        while let Some((index, lease, fence)) = next() {
            // Box this rare wait, so that it does not enlarge the future of every connection.
            Box::pin(lease.wait_for(fence)).await;
            state.receivers.lock()[index].1.take_if(|pending| *pending == fence);
        }
    }
}
