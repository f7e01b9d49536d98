//! A forwarding stream sends the commands of one range to one leader, in order.
//!
//! ```text
//!   submit --> waiting --sent--> in flight ---> responses, in order
//! ```
//!
//! When the stream ends, the waiting commands fail as Rejected. The commands in flight fail as Rejected if the leader
//! closed the stream, and as Unknown otherwise.

use super::{MAX_MESSAGE, PendingOutcome, STREAM_BYTES};
use crate::lease::{Leases, Ticket};
use crate::peer::{Class, PeerError, Peers};
use crate::raft::{Applied, ProposeError};
use crate::routes::Routes;
use proto::forward_client::ForwardClient;
use proto::propose_request::Message as Request;
use proto::propose_response::Message as Response;
use proto::{OpenForwardStream, ProposeRequest};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::machine::{LogIndex, Payload};
use storage::tasks;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError, mpsc, oneshot};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;

/// Each command counts this many bytes, in addition to its own size, against a stream's limit on bytes in flight.
const COMMAND_OVERHEAD: usize = 1 << 10;
/// The maximum number of commands that wait in the gRPC connection's send queue. These commands count as sent, so their
/// outcome is `Unknown` if the connection breaks.
const MAX_QUEUED_COMMANDS: usize = 4;

/// The caller that waits for a command's response.
struct Waiter {
    ticket: proto::Ticket,
    to: oneshot::Sender<Result<Applied, ProposeError>>,
    _bytes: OwnedSemaphorePermit,
}

impl Waiter {
    fn resolve(self, outcome: Result<Applied, ProposeError>) {
        // Ignore the error: the caller may have stopped waiting.
        let _ = self.to.send(outcome);
    }
}

type OutcomeReceiver = oneshot::Receiver<Result<Applied, ProposeError>>;
type Commands = mpsc::UnboundedReceiver<(Payload, Waiter)>;

/// The ordered stream over which this node forwards one range's commands to that range's leader. Its task ends when the
/// connection breaks, when this node's lease from the leader expires, or when this handle is dropped. It also ends
/// shortly after another member has become the leader.
pub(super) struct ForwardStream {
    pub leader: NodeId,
    commands: mpsc::UnboundedSender<(Payload, Waiter)>,
    /// Limits the bytes of commands in flight, with one permit for each byte. A command holds its permits until it has
    /// an outcome. The semaphore is closed when the stream ends.
    capacity: Arc<Semaphore>,
}

impl ForwardStream {
    pub fn start(open: OpenForwardStream, leader: NodeId, peers: Peers, routes: Routes, leases: &Leases) -> Self {
        let (commands, waiting) = mpsc::unbounded_channel();
        let capacity = Arc::new(Semaphore::new(STREAM_BYTES));
        let range = RangeId(open.range);
        let expiry = leases.expiry(leader);
        let grace = leases.duration() / 2;
        let given_up = async move {
            tokio::select! {
                () = expiry.cancelled() => "the leader is silent",
                () = leader_changed(&routes, range, leader, grace) => "another member is the leader",
            }
        };
        tasks::spawn(
            "forwarding-stream",
            run(open, leader, peers, given_up, waiting, capacity.clone()),
        );
        Self {
            leader,
            commands,
            capacity,
        }
    }

    /// Whether any command is in flight. Once this is false, every earlier command has its outcome, so new commands can
    /// take another route without overtaking one.
    pub fn is_busy(&self) -> bool {
        self.capacity.available_permits() < STREAM_BYTES
    }

    pub fn is_open_to(&self, leader: NodeId) -> bool {
        self.leader == leader && !self.capacity.is_closed()
    }

    /// Closes the stream if no command is in flight. Returns false if commands are still in flight: later commands must
    /// then use this stream too, to stay in order.
    pub fn close_if_idle(&self) -> bool {
        // Take all permits, so that no command can be submitted between the check and the close.
        match self.capacity.try_acquire_many(STREAM_BYTES as u32) {
            Ok(_all) => {
                self.capacity.close();
                true
            }
            Err(TryAcquireError::Closed) => !self.is_busy(),
            Err(TryAcquireError::NoPermits) => false,
        }
    }

    /// Queues a command for the leader once the stream has capacity for it. If the stream has ended, gives the command
    /// back as the error.
    pub async fn submit(&self, command: Payload, ticket: Ticket) -> Result<PendingOutcome, Payload> {
        match self.enqueue(command, ticket.id()).await {
            Ok(receiver) => Ok(Box::pin(async move {
                let closed = ProposeError::Unknown("the connection to the leader was closed");
                let outcome = receiver.await.unwrap_or(Err(closed));
                if !matches!(outcome, Err(ProposeError::Unknown(_))) {
                    ticket.close();
                }
                outcome
            })),
            Err(command) => {
                ticket.close();
                Err(command)
            }
        }
    }

    async fn enqueue(&self, command: Payload, ticket: proto::Ticket) -> Result<OutcomeReceiver, Payload> {
        let size = command.size().saturating_add(COMMAND_OVERHEAD).min(STREAM_BYTES) as u32;
        let Ok(_bytes) = self.capacity.clone().acquire_many_owned(size).await else {
            return Err(command);
        };
        let (to, receiver) = oneshot::channel();
        let sent = self.commands.send((command, Waiter { ticket, to, _bytes }));
        sent.map_err(|mpsc::error::SendError((command, _))| command)?;
        Ok(receiver)
    }
}

async fn run(
    open: OpenForwardStream,
    leader: NodeId,
    peers: Peers,
    given_up: impl Future<Output = &'static str>,
    mut waiting: Commands,
    capacity: Arc<Semaphore>,
) {
    let range = RangeId(open.range);
    let mut in_flight = VecDeque::new();
    let end = tokio::select! {
        end = drive(open, leader, &peers, &mut waiting, &mut in_flight) => end,
        why = given_up => Err(PeerError::Unreachable(why.into())),
    };
    capacity.close();
    waiting.close();
    if let Err(error) = &end
        && in_flight.len() + waiting.len() > 0
    {
        let sent = in_flight.len();
        let waiting = waiting.len();
        let leader = peers.name_of(leader);
        tracing::info!(%range, leader, sent, waiting, %error, "a forwarding stream ended with commands in flight");
    }
    let refused = || ProposeError::NotLeader { range, leader: None };
    for waiter in in_flight {
        waiter.resolve(Err(match end {
            Ok(()) => refused(),
            Err(_) => ProposeError::Unknown("the connection to the leader broke"),
        }));
    }
    while let Some((_, waiter)) = waiting.recv().await {
        waiter.resolve(Err(refused()));
    }
}

/// Sends the stream's commands to the leader, and passes each response to the waiting caller. If this returns `Ok`, the
/// commands left in `in_flight` were certainly not proposed. If it returns an error, their outcome is unknown.
async fn drive(
    open: OpenForwardStream,
    leader: NodeId,
    peers: &Peers,
    waiting: &mut Commands,
    in_flight: &mut VecDeque<Waiter>,
) -> Result<(), PeerError> {
    let range = RangeId(open.range);
    let broken = |why: &str| PeerError::Unreachable(why.into());
    let mut client = ForwardClient::new(peers.channel(leader, Class::Forward)?).max_encoding_message_size(MAX_MESSAGE);
    let (outgoing, requests) = mpsc::channel(MAX_QUEUED_COMMANDS);
    let request = |message, ticket| ProposeRequest {
        message: Some(message),
        ticket,
    };
    // Send only the `Open` message now. Commands follow once the leader has accepted the stream, because they might get
    // lost before that. `try_send` can't fail, because the channel is still empty.
    let _ = outgoing.try_send(request(Request::Open(open), None));
    let mut responses = client.propose(ReceiverStream::new(requests)).await?.into_inner();
    let mut more = true;
    while more || !in_flight.is_empty() {
        tokio::select! {
            next = async { Some((outgoing.reserve().await.ok()?, waiting.recv().await?)) }, if more => match next {
                Some((slot, (Payload { head, parts, .. }, waiter))) => {
                    let command = Request::Command(proto::Command { head, parts: parts.to_vec() });
                    slot.send(request(command, Some(waiter.ticket)));
                    in_flight.push_back(waiter);
                }
                None => more = false,
            },
            response = responses.message() => {
                let outcome = match response?.ok_or_else(|| broken("the leader ended the stream"))?.message {
                    Some(Response::Closed(_)) => return Ok(()),
                    Some(Response::Applied(proto::Applied { response, index })) => {
                        Ok(Applied { index: LogIndex(index), response })
                    }
                    Some(Response::NotLeader(_)) => Err(ProposeError::NotLeader { range, leader: None }),
                    Some(Response::NoSpace(_)) => Err(ProposeError::NoSpace),
                    Some(Response::Revoked(_)) => Err(ProposeError::Late),
                    // `None` means that the leader runs a newer build, and sent a response that this build can't
                    // decode. Treat the command's outcome as unknown.
                    Some(Response::Unknown(_)) | None => {
                        Err(ProposeError::Unknown("the leader lost track of the command"))
                    }
                };
                let waiter = in_flight.pop_front();
                waiter.ok_or_else(|| broken("a response without a command"))?.resolve(outcome);
            }
        }
    }
    Ok(())
}

/// Resolves `grace` after a member other than `leader` has become the range's leader. The delay gives the former leader
/// time to respond to the commands that are still in flight to it.
async fn leader_changed(routes: &Routes, range: RangeId, leader: NodeId, grace: Duration) {
    let moved = || routes.table().range(range).is_some_and(|now| now.node != leader);
    let mut changed = routes.changed();
    loop {
        changed.borrow_and_update();
        if moved() {
            sleep(grace).await;
            if moved() {
                return;
            }
        } else if changed.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_is_not_closed_while_a_command_is_in_flight() {
        let (commands, mut waiting) = mpsc::unbounded_channel();
        let capacity = Arc::new(Semaphore::new(STREAM_BYTES));
        let leader = NodeId(1);
        let stream = ForwardStream {
            leader,
            commands,
            capacity,
        };
        let command = Payload::head(vec![1_u8]);
        let response = stream.enqueue(command.clone(), Default::default()).await.unwrap();
        assert!(!stream.close_if_idle());
        assert!(stream.is_open_to(leader));
        let (_, waiter) = waiting.recv().await.unwrap();
        waiter.resolve(Err(ProposeError::NoSpace));
        assert_eq!(response.await, Ok(Err(ProposeError::NoSpace)));
        assert!(stream.close_if_idle());
        assert!(stream.close_if_idle(), "again");
        assert_eq!(
            stream.enqueue(command.clone(), Default::default()).await.err(),
            Some(command)
        );
        assert!(!stream.is_busy());
    }
}
