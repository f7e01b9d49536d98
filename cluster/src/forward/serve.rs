//! The receiving side: proposes forwarded commands and passes requests to their handlers.

use super::{Forward, MAX_MESSAGE, PendingOutcome};
use crate::lease::TicketState;
use crate::peer::CallingNode;
use crate::raft::{Applied, ProposeError};
use bytes::Bytes;
use futures::future::{FutureExt, TryFutureExt};
use futures::stream::{self, BoxStream, StreamExt};
use proto::forward_server::{Forward as ForwardRpc, ForwardServer};
use proto::propose_request::Message as RequestMessage;
use proto::propose_response::Message as ResponseMessage;
use proto::{
    HandOverRequest, HandOverResponse, OpenForwardStream, PeerRequest, PeerResponse, ProposeRequest, ProposeResponse,
    RenewRequest, RenewResponse,
};
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};
use storage::machine::Payload;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// The maximum number of commands in flight in one forwarding stream. Their total size needs no limit here, because the
/// range limits the bytes of its pending commands.
const MAX_IN_FLIGHT: usize = 8 << 10;

/// The service that receives forwarded commands and requests.
pub(super) fn server(forward: Forward) -> ForwardServer<impl ForwardRpc> {
    ForwardServer::new(Service(forward))
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE)
}

struct Service(Forward);

fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let caller = request.extensions().get::<CallingNode>();
    caller
        .map(|CallingNode(node)| *node)
        .ok_or_else(|| Status::internal("the caller is unknown"))
}

#[tonic::async_trait]
impl ForwardRpc for Service {
    type ProposeStream = BoxStream<'static, Result<ProposeResponse, Status>>;
    type RenewStream = BoxStream<'static, Result<RenewResponse, Status>>;
    type RequestStream = BoxStream<'static, Result<PeerResponse, Status>>;

    async fn propose(
        &self,
        request: Request<Streaming<ProposeRequest>>,
    ) -> Result<Response<Self::ProposeStream>, Status> {
        let from = caller(&request)?;
        let mut commands = request.into_inner();
        let Some(RequestMessage::Open(open)) = commands.message().await?.and_then(|first| first.message) else {
            return Err(Status::invalid_argument("a forwarding stream must be opened first"));
        };
        let session = self.0.accept(from, &open);
        let session = session.ok_or_else(|| Status::aborted("a later forwarding stream was opened"))?;
        let (responses, proposed) = mpsc::channel(MAX_IN_FLIGHT);
        let stop = session.stop.clone();
        tokio::spawn(propose(
            self.0.clone(),
            from,
            RangeId(open.range),
            session,
            commands,
            responses,
        ));
        Ok(Response::new(outcomes(proposed, stop)))
    }

    async fn request(&self, request: Request<PeerRequest>) -> Result<Response<Self::RequestStream>, Status> {
        let from = caller(&request)?;
        Ok(Response::new(self.0.respond(from, request.into_inner())?))
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> Result<Response<proto::ReadIndexResponse>, Status> {
        let range = RangeId(request.into_inner().range);
        let index = self.0.read_index_at(self.0.inner.parts.node, range).await;
        let index = index.ok_or_else(|| Status::aborted("no majority confirms this member as the leader"))?;
        Ok(Response::new(proto::ReadIndexResponse { index: index.0 }))
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> Result<Response<HandOverResponse>, Status> {
        let HandOverRequest { range, to } = request.into_inner();
        let transfer = self.0.hand_over_local(RangeId(range), proto::node_id(&to)?);
        transfer.await.map_err(Status::aborted)?;
        Ok(Response::new(HandOverResponse {}))
    }

    async fn renew(&self, request: Request<Streaming<RenewRequest>>) -> Result<Response<Self::RenewStream>, Status> {
        let from = caller(&request)?;
        let leases = self.0.leases();
        let replies = request
            .into_inner()
            .map(move |renewal| Ok(leases.grant(from, renewal?)));
        let stopped = self.0.inner.stop.token().clone().cancelled_owned();
        Ok(Response::new(replies.take_until(stopped).boxed()))
    }
}

/// The leader's state for one incoming stream of forwarded commands.
#[derive(Clone)]
pub(super) struct ForwardSession {
    run: Bytes,
    number: u64,
    /// Cancelled when no further command may be proposed.
    stop: CancellationToken,
    /// Keeps an old stream and its replacement from proposing at the same time. All streams from one member for one
    /// range share this lock, and only its holder may propose.
    propose_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Forward {
    /// Submits a command that another member has forwarded, if the command's ticket is still valid. Returns
    /// [`ProposeError::Late`] if the sender has revoked just this ticket. If the sender's whole lease has expired,
    /// returns `NotLeader` instead, which ends the stream.
    pub(super) async fn submit_forwarded(
        &self,
        from: NodeId,
        ticket: proto::Ticket,
        range: RangeId,
        command: Payload,
    ) -> Result<PendingOutcome, ProposeError> {
        let leases = self.leases();
        let refused = move || ProposeError::NotLeader { range, leader: None };
        let local = self.inner.parts.host.range(range).ok_or_else(refused)?;
        let origin = leases.origin(from, ticket);
        let report_expiry = move |error| match error {
            // The sender's lease has expired. Return `NotLeader`, which ends the forwarding stream. The sender may
            // retry this command under a new lease, and if the stream stayed open, later commands could overtake that
            // retry.
            ProposeError::Late if leases.ticket_state(from, ticket) == TicketState::Expired => refused(),
            error => error,
        };
        let submitted = origin.scope(self.submit_local(local, command)).await;
        // The lease may also expire while the command waits in the range's queue.
        Ok(submitted.map_err(&report_expiry)?.map_err(report_expiry).boxed())
    }

    /// Accepts an incoming forwarding stream, and stops the previous stream of the same member and range. Returns
    /// `None` if this stream arrives out of order: the sending process has opened a newer one, which was accepted
    /// already.
    fn accept(&self, from: NodeId, open: &OpenForwardStream) -> Option<ForwardSession> {
        let mut sessions = self.inner.sessions.lock();
        let last = sessions.get(&(from, RangeId(open.range)));
        if last.is_some_and(|last| last.run == open.run && last.number >= open.number) {
            return None;
        }
        if let Some(last) = last {
            last.stop.cancel();
        }
        let session = ForwardSession {
            // Copy the bytes, because a shared slice would keep the whole received message in memory.
            run: Bytes::copy_from_slice(&open.run),
            number: open.number,
            stop: CancellationToken::new(),
            propose_lock: last.map(|last| last.propose_lock.clone()).unwrap_or_default(),
        };
        sessions.insert((from, RangeId(open.range)), session.clone());
        Some(session)
    }
}

/// Proposes the commands of one forwarding stream in order, and queues their pending outcomes in `responses`. Stops
/// when a command is refused, the session is stopped, or the sender ends the stream. Then queues `None`, which tells
/// the sender that the stream is closed.
async fn propose(
    forward: Forward,
    from: NodeId,
    id: RangeId,
    session: ForwardSession,
    mut commands: Streaming<ProposeRequest>,
    responses: mpsc::Sender<Option<PendingOutcome>>,
) {
    let proposing = async {
        // To keep commands in order, wait until the sender's previous stream for this range has stopped proposing.
        let _guard = session.propose_lock.lock().await;
        // The sender may learn that this node has won an election before this node is ready to accept commands. So wait
        // until this node is ready, or another member leads.
        if let Some(range) = forward.inner.parts.host.range(id) {
            let mut leadership = range.leadership();
            let me = forward.inner.parts.node;
            let settled = leadership.wait_for(|now| now.serves_here || now.leader.is_some_and(|leader| leader != me));
            let _ = timeout(forward.timing().synced_response(), settled).await;
        }
        while let Ok(Some(ProposeRequest {
            message: Some(RequestMessage::Command(proto::Command { head, parts })),
            ticket: Some(ticket),
        })) = commands.message().await
        {
            let Ok(slot) = responses.reserve().await else { return };
            let submitted = forward
                .submit_forwarded(from, ticket, id, Payload::new(head, parts))
                .await;
            // `Late` means that the sender has given up this one command. That must not end the stream, which also
            // carries the commands of other clients.
            let refused = submitted.as_ref().is_err_and(|error| *error != ProposeError::Late);
            slot.send(Some(
                submitted.unwrap_or_else(|error| std::future::ready(Err(error)).boxed()),
            ));
            if refused {
                return;
            }
        }
    };
    // Propose commands until the session is stopped. Stopping at any point is safe: a command is either not proposed at
    // all, or its outcome is already queued in `responses`.
    tokio::select! {
        biased;
        () = session.stop.cancelled() => {}
        () = proposing => {}
    }
    // Tell the forwarding member that the stream is closed. This fails only if that member has disconnected.
    let _ = responses.send(None).await;
}

/// Sends the outcomes of proposed commands in order.
fn outcomes(
    proposed: mpsc::Receiver<Option<PendingOutcome>>,
    stop: CancellationToken,
) -> BoxStream<'static, Result<ProposeResponse, Status>> {
    let open = Some((proposed, stop.drop_guard()));
    stream::unfold(open, |open| async move {
        let (mut proposed, stop) = open?;
        let (message, open) = match proposed.recv().await {
            Some(Some(pending)) => (encode_outcome(pending.await), Some((proposed, stop))),
            Some(None) => (ResponseMessage::Closed(proto::Closed {}), None),
            None => return Some((Err(Status::aborted("the forwarding stream broke")), None)),
        };
        if let (ResponseMessage::NotLeader(_) | ResponseMessage::NoSpace(_), Some((_, stop))) = (&message, &open) {
            // A command was refused, so stop proposing further commands of this stream. Those that were already
            // proposed still get their responses.
            stop.token().cancel();
        }
        Some((Ok(ProposeResponse { message: Some(message) }), open))
    })
    .boxed()
}

fn encode_outcome(outcome: Result<Applied, ProposeError>) -> ResponseMessage {
    match outcome {
        Ok(Applied { index, response }) => ResponseMessage::Applied(proto::Applied {
            response,
            index: index.0,
        }),
        Err(ProposeError::NoSpace) => ResponseMessage::NoSpace(proto::NoSpace {}),
        Err(ProposeError::Late) => ResponseMessage::Revoked(proto::Revoked {}),
        // `TooLarge` should not occur here, because the sender checks the size before it forwards a command.
        Err(ProposeError::Unknown(_) | ProposeError::TooLarge(_)) => ResponseMessage::Unknown(proto::OutcomeUnknown {}),
        // Report `Stalled` and `Fatal` as `NotLeader` too. Both occur before anything is proposed, so the sender can
        // safely retry. This node can't write, but another member may become the leader.
        Err(ProposeError::NotLeader { .. } | ProposeError::Stalled(_) | ProposeError::Fatal(_)) => {
            ResponseMessage::NotLeader(proto::NotLeader {})
        }
    }
}
