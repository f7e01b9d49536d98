//! Hands a leader's commands to openraft in their order, and merges small appends that wait together into one entry.
//!
//! Raft and apply cost far more for an entry than for a further batch in it. A range without commands in flight
//! proposes at once. Otherwise the command joins a queue, which one task empties. Before that task proposes small
//! appends, it lets the write-ahead log finish its current write, which they could not join anyway. While the node is
//! short of cores, it also [waits for further appends](super::linger).
//!
//! The queue needs no bound of its own, because each command holds its share of the range's bytes in flight.

use super::linger::{InFlight, Linger};
use super::range::{Applied, ProposeError};
use super::{Raft, Types};
use crate::lease::Origin;
use bytes::Bytes;
use openraft::OptionalSend;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;
use smallvec::SmallVec;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};
use storage::machine::{CommandMerger, LogIndex, Payload};
use storage::wal::{Wal, WritePermit};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

/// The most bytes that merging adds for each command.
const MERGE_OVERHEAD: usize = 16;

/// A command that its leader has admitted.
pub(super) struct Proposal {
    pub command: Payload,
    pub origin: Origin,
    pub reply: Reply,
}

/// Delivers the result of a command, and then frees the capacity that the command held while in flight. If it is
/// dropped unused, the outcome is unknown.
pub(super) struct Reply {
    pub to: oneshot::Sender<Result<Applied, ProposeError>>,
    pub _bytes: OwnedSemaphorePermit,
    pub _permit: Option<WritePermit>,
    /// See [`Linger::track`].
    pub in_flight: Option<InFlight>,
}

impl Reply {
    fn send(self, result: Result<Applied, ProposeError>) {
        // Sending fails if the caller has stopped waiting. That is harmless, and does not cancel the command.
        let _ = self.to.send(result);
    }
}

/// What openraft calls with the result of an entry.
pub(super) struct EntryCallback<T>(Box<dyn FnOnce(T) + Send + Sync>);

impl<T: OptionalSend + 'static> Responder<Types, T> for EntryCallback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

#[derive(Clone)]
pub(super) struct Proposer {
    pub range: RangeId,
    pub raft: Raft,
    pub merger: Option<Arc<dyn CommandMerger>>,
    pub linger: Arc<Linger>,
}

impl Proposer {
    /// Proposes the commands of `queue` until the range stops.
    pub async fn run(self, mut queue: mpsc::UnboundedReceiver<Proposal>, wal: Arc<Wal>) {
        let scheduler = wal.scheduler();
        let mut waiting = Vec::new();
        while queue.recv_many(&mut waiting, usize::MAX).await > 0 {
            let may_merge = waiting.iter().any(|proposal| scheduler.is_small(&proposal.command))
                && self.merger.as_ref().is_some_and(|merger| merger.is_supported());
            if may_merge {
                // Let the connections whose requests have already arrived submit them.
                tokio::task::yield_now().await;
                let max_bytes = scheduler.small_bytes();
                self.linger.gather(&mut queue, &mut waiting, max_bytes).await;
                wal.wait_for_small_write().await;
                waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            }
            let mut proposals = std::mem::take(&mut waiting).into_iter().peekable();
            while let Some(first) = proposals.next() {
                let mut entry = Vec::new();
                if may_merge && scheduler.is_small(&first.command) {
                    // The merged entry stays small, so that it keeps the priority of small appends.
                    let mut bytes = first.command.size() + MERGE_OVERHEAD;
                    let mut fits = |next: &Proposal| {
                        bytes += next.command.size() + MERGE_OVERHEAD;
                        next.command.has_records() && bytes < scheduler.small_bytes()
                    };
                    entry.extend(std::iter::from_fn(|| proposals.next_if(&mut fits)));
                }
                self.propose(std::iter::once(first).chain(entry)).await;
            }
        }
    }

    /// Proposes one entry with the commands of `proposals`. There must be a merger if there are several.
    ///
    /// Refuses each command whose client may have given up and continued at another member. It could otherwise enter
    /// the log behind a newer request of that client. This check must come after all waits.
    pub async fn propose(&self, proposals: impl IntoIterator<Item = Proposal>) {
        let mut commands = SmallVec::<Payload, 1>::new();
        let mut replies = SmallVec::<Reply, 1>::new();
        for Proposal { command, origin, reply } in proposals {
            if origin.is_late() {
                reply.send(Err(ProposeError::Late));
            } else {
                commands.push(command);
                replies.push(reply);
            }
        }
        let merger = self.merger.as_ref().filter(|_| commands.len() > 1).cloned();
        let command = match &merger {
            Some(merger) => Some(merger.merge(&commands)),
            None => commands.pop(),
        };
        let Some(command) = command else { return };
        let range = self.range;
        let node = *self.raft.node_id();
        let linger = self.linger.clone();
        let callback = move |result: ClientWriteResult<Types>| match result {
            Ok(written) => {
                linger.note_result();
                let index = LogIndex(written.log_id.index);
                let responses: SmallVec<Bytes, 1> = match merger {
                    Some(merger) => merger.split(written.data).into(),
                    None => SmallVec::from([written.data]),
                };
                for (reply, response) in replies.into_iter().zip(responses) {
                    reply.send(Ok(Applied { index, response }));
                }
            }
            Err(error) => {
                let error = refusal(&error, range, node);
                replies.into_iter().for_each(|reply| reply.send(Err(error.clone())));
            }
        };
        // This call fails only if openraft has stopped. It then drops the callback, which ends the callers' waits.
        let _ = self
            .raft
            .client_write_ff(command, Some(EntryCallback(Box::new(callback))))
            .await;
    }
}

/// The outcome of a command for which openraft on `node` has returned `error`.
fn refusal(error: &ClientWriteError<Types>, range: RangeId, node: NodeId) -> ProposeError {
    match error {
        // openraft refused the command without appending it to the log, so a retry at the leader is safe.
        ClientWriteError::ForwardToLeader(to) => ProposeError::NotLeader {
            range,
            leader: to.leader_id.filter(|leader| *leader != node),
        },
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown("leadership was lost"),
        _ => ProposeError::Unknown("unexpected response from Raft"),
    }
}
