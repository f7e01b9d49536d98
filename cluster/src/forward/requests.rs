//! Forwards requests to the member that must serve them.
//!
//! ```text
//!   Forward::request(node, request) --Request--> the handler of its endpoint --> parts of the response, as it produces them
//! ```
//!
//! `proto/` defines the requests and responses. A handler that can't serve a request returns an error. It never
//! forwards the request again.
//!
//! A request that may change data has a [ticket](crate::lease), so that it is not executed after its sender has given
//! up.

use super::{Forward, MAX_MESSAGE};
use crate::lease::{Origin, Ticket, TicketRefusal};
use crate::peer::{Class, PeerError};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt};
use proto::forward_client::ForwardClient;
use proto::peer_request::Request;
use proto::peer_response::Part;
use proto::{PeerRequest, PeerResponse};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

/// How long a request waits for a lease from the target member, as a multiple of the interval between lease renewals. A
/// member that has just started or become reachable again grants the lease at the next renewal.
const LEASE_WAIT_RENEWALS: u32 = 2;

/// The component that serves a forwarded request on the receiving member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ForwardEndpoint {
    /// The broker: reads from the member's ranges.
    Broker,
    /// The Kafka port, which serves whole Kafka requests that a member forwards for its clients. These requests may
    /// change data.
    Kafka,
    /// The coordinator of consumer groups.
    Groups,
    Backup,
    /// The queues of the partitions that the member leads.
    Queues,
    /// Reports on the member itself, such as the list of its clients.
    Reports,
}

impl ForwardEndpoint {
    fn of(request: &Request) -> Self {
        match request {
            Request::Kafka(_) => Self::Kafka,
            Request::Group(_) | Request::Groups(_) | Request::DeleteGroup(_) | Request::Silence(_) => Self::Groups,
            Request::Backup(_) => Self::Backup,
            Request::QueueQuery(_) | Request::QueueChange(_) => Self::Queues,
            Request::Report(_) => Self::Reports,
            _ => Self::Broker,
        }
    }
}

/// The kinds of forwarded work that the metrics tell apart.
#[derive(Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(super) enum ForwardedKind {
    Write,
    Read,
    Group,
    Queue,
}

impl ForwardedKind {
    /// `None` for a request with which members only coordinate their own work.
    fn of(request: &Request) -> Option<Self> {
        match request {
            Request::Fetch(_) | Request::Offsets(_) | Request::Batches(_) => Some(Self::Read),
            Request::Kafka(_)
            | Request::Group(_)
            | Request::Groups(_)
            | Request::DeleteGroup(_)
            | Request::CommittedOffsets(_) => Some(Self::Group),
            Request::QueueQuery(_) | Request::QueueChange(_) => Some(Self::Queue),
            _ => None,
        }
    }
}

/// Serves the requests for an endpoint. The returned future is dropped when the caller no longer waits.
pub(super) type Handler =
    Arc<dyn Fn(Request, ResponseSender) -> BoxFuture<'static, Result<(), HandlerError>> + Send + Sync>;

/// A handler can't serve a request. The text is a message for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HandlerError(pub String);

/// Sends the parts of a response.
#[derive(Clone)]
pub struct ResponseSender(mpsc::Sender<Result<PeerResponse, Status>>);

impl ResponseSender {
    /// Sends a part, once the connection has capacity for it.
    pub async fn send(&self, part: Part) {
        // The handler may itself have forwarded a change to a third member, and stopped waiting for it. Delay the
        // response until that member is certain to refuse the change. Otherwise the change could take effect after the
        // response.
        Origin::current().wait_for_fences().await;
        // Sending fails only if the caller is gone. The error can be ignored, because the handler will then be dropped.
        let _ = self.0.send(Ok(PeerResponse { part: Some(part) })).await;
    }
}

/// Why a request got no complete response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ForwardError {
    /// Rejected: the request surely did not reach the handler.
    #[error("the request was not sent: {0}")]
    NotSent(String),
    /// Unknown: the handler may have executed the request.
    #[error("no response: {0}")]
    Unknown(String),
}

impl ForwardError {
    /// The error for a response that does not match its request. A member with a newer version may have sent such a
    /// response.
    pub fn unexpected_response() -> Self {
        Self::Unknown("the response can't be read".into())
    }

    pub(super) fn late() -> Self {
        Self::Unknown("no response in time".into())
    }
}

impl From<PeerError> for ForwardError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::NoAddress(_)
            | PeerError::NoPath(_)
            | PeerError::Address { .. }
            | PeerError::Refused(_)
            | PeerError::Dropped(_) => Self::NotSent(error.to_string()),
            PeerError::Unreachable(_) | PeerError::InvalidResponse(_) => Self::Unknown(error.to_string()),
        }
    }
}

/// When to stop waiting for a response: at a deadline, or when the lease from the responding member expires.
struct ResponseLimit {
    deadline: Instant,
    lease_expiry: CancellationToken,
}

impl ResponseLimit {
    async fn wait_for<T>(&self, response: impl Future<Output = Result<T, Status>>) -> Result<T, ForwardError> {
        tokio::select! {
            biased;
            response = response => Ok(response.map_err(PeerError::from)?),
            () = self.lease_expiry.cancelled() => Err(ForwardError::Unknown("the member is silent".into())),
            () = sleep_until(self.deadline) => Err(ForwardError::late()),
        }
    }
}

/// A response being received. Dropping it cancels the request.
pub struct ResponseStream {
    parts: Streaming<PeerResponse>,
    limit: ResponseLimit,
    ticket: Option<Ticket>,
}

impl ResponseStream {
    /// The next part, or `None` at the end. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Part>, ForwardError> {
        let response = self.limit.wait_for(self.parts.message()).await?;
        if response.is_none()
            && let Some(ticket) = self.ticket.take()
        {
            ticket.close();
        }
        match response {
            Some(PeerResponse { part: None }) => Err(ForwardError::unexpected_response()),
            response => Ok(response.and_then(|response| response.part)),
        }
    }
}

impl Forward {
    /// Opens an endpoint of this node: `handler` serves the endpoint's requests from now on. Replaces an earlier
    /// handler.
    pub fn open<F>(
        &self,
        endpoint: ForwardEndpoint,
        handler: impl Fn(Request, ResponseSender) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |request, response| Box::pin(handler(request, response)));
        self.inner.handlers.write().insert(endpoint, handler);
    }

    /// Sends a request whose response has a single part, and waits for that part.
    pub async fn request(&self, to: NodeId, request: Request, within: Duration) -> Result<Part, ForwardError> {
        let mut response = self.request_stream(to, request, within).await?;
        let part = response.next().await?.ok_or_else(ForwardError::unexpected_response)?;
        // Read the end of the stream, too. Otherwise the gRPC call would be cancelled instead of completed.
        let _ = response.next().await;
        Ok(part)
    }

    /// Sends a request to the member `to`, and returns the response as a stream. The request fails if the response is
    /// not complete after `within`. Except for a backup request, it also fails if this node's lease at `to` expires.
    pub fn request_stream(
        &self,
        to: NodeId,
        request: Request,
        within: Duration,
    ) -> BoxFuture<'_, Result<ResponseStream, ForwardError>> {
        Box::pin(async move {
            let mut client = ForwardClient::new(self.peers()?.channel(to, Class::Forward)?)
                .max_encoding_message_size(MAX_MESSAGE)
                .max_decoding_message_size(MAX_MESSAGE);
            let deadline = Instant::now() + within;
            let ticket = match request {
                Request::Kafka(_) | Request::DeleteGroup(_) | Request::QueueChange(_) => {
                    Some(self.wait_for_ticket(to).await?)
                }
                _ => None,
            };
            let lease_expiry = match request {
                // Unlike other requests, a backup request is not cancelled when this node's lease at `to` expires. No
                // client waits for it, and its upload would be costly to repeat.
                Request::Backup(_) => CancellationToken::new(),
                _ => self.inner.leases.expiry(to),
            };
            if let Some(kind) = ForwardedKind::of(&request) {
                self.inner.forwarded.count(kind);
            }
            let request = PeerRequest {
                ticket: ticket.as_ref().map(Ticket::id),
                request: Some(request),
            };
            let limit = ResponseLimit { deadline, lease_expiry };
            let parts = limit.wait_for(client.request(request)).await?.into_inner();
            Ok(ResponseStream { parts, limit, ticket })
        })
    }

    async fn wait_for_ticket(&self, to: NodeId) -> Result<Ticket, ForwardError> {
        let leases = &self.inner.leases;
        let deadline = Instant::now() + LEASE_WAIT_RENEWALS * self.timing().renewal_interval();
        let mut acquired = leases.acquired();
        loop {
            match leases.ticket(to) {
                Ok(ticket) => return Ok(ticket),
                Err(TicketRefusal::Late) => return Err(ForwardError::NotSent("its client may have timed out".into())),
                Err(TicketRefusal::NoLease) => {}
            }
            if timeout_at(deadline, acquired.changed()).await.is_err() {
                return Err(ForwardError::NotSent(format!("node {to} is silent")));
            }
        }
    }

    /// Serves a request that another member has forwarded.
    pub(super) fn respond(
        &self,
        from: NodeId,
        request: PeerRequest,
    ) -> Result<BoxStream<'static, Result<PeerResponse, Status>>, Status> {
        let PeerRequest { ticket, request } = request;
        let request = request.ok_or_else(|| Status::unimplemented("this version does not know the request"))?;
        let endpoint = ForwardEndpoint::of(&request);
        let handler = self.inner.handlers.read().get(&endpoint).cloned();
        let handler = handler.ok_or_else(|| Status::failed_precondition(format!("{endpoint:?} is not open yet")))?;
        let origin = ticket
            .map(|ticket| self.inner.leases.origin(from, ticket))
            .unwrap_or_default();
        if origin.is_late() {
            return Err(Status::failed_precondition(
                "the request's ticket was revoked or has expired",
            ));
        }
        let (sender, parts) = mpsc::channel(1);
        let response = ResponseSender(sender.clone());
        tokio::spawn(async move {
            let responding = origin.scope(async {
                let result = handler(request, response).await;
                Origin::current().wait_for_fences().await;
                result.map_err(|HandlerError(why)| Status::aborted(why))
            });
            tokio::select! {
                () = sender.closed() => {}
                result = responding => if let Err(status) = result {
                    // Sending fails only if the requesting member has disconnected, and then it needs no response.
                    let _ = sender.send(Err(status)).await;
                }
            }
        });
        Ok(ReceiverStream::new(parts).boxed())
    }
}
