//! Requests to the member that must answer them.
//!
//! ```text
//!   Forward::request(node, request) --Request--> the handler of its endpoint --> parts of the answer, as it produces them
//! ```
//!
//! `proto/` defines the requests and answers. A handler that can't answer says so; it never forwards a request again.
//!
//! A request can be stuck on a connection for as long as the network is cut. Meanwhile its client may have given up,
//! repeated it through another member, and moved on. Executing it now would undo newer changes: a committed offset once
//! went back like this. If a request may change data, the receiver therefore first asks the caller whether it still
//! waits, with a new message that can't have been stuck.

use super::{Forward, MAX_MESSAGE};
use crate::peer::proto::forward_client::ForwardClient;
use crate::peer::proto::peer_answer::Part;
use crate::peer::proto::peer_request::Request;
use crate::peer::proto::{AwaitedRequest, PeerAnswer, PeerRequest};
use crate::peer::{Class, PeerError};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Time limit for the caller's confirmation that it still waits. Without it, the request is not executed.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The module that answers a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ForwardEndpoint {
    /// The broker: reads from the member's ranges.
    Broker,
    /// The Kafka port: complete client requests. They may change data.
    Kafka,
    /// The coordinator of consumer groups.
    Groups,
    /// The backup.
    Backup,
    /// The queues of the partitions that the member leads.
    Queues,
}

impl ForwardEndpoint {
    fn of(request: &Request) -> Self {
        match request {
            Request::Kafka(_) => Self::Kafka,
            Request::Group(_) | Request::Groups(_) => Self::Groups,
            Request::Backup(_) => Self::Backup,
            Request::QueueQuery(_) | Request::QueueChange(_) => Self::Queues,
            _ => Self::Broker,
        }
    }
}

/// Answers the requests for an endpoint. Dropped when the caller no longer waits.
pub(super) type Handler =
    Arc<dyn Fn(Request, AnswerSender) -> BoxFuture<'static, Result<(), HandlerError>> + Send + Sync>;

/// The handler can't answer. The text is for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HandlerError(pub String);

/// Sends the parts of an answer.
#[derive(Clone)]
pub struct AnswerSender(mpsc::Sender<Result<PeerAnswer, Status>>);

impl AnswerSender {
    /// Sends a part, once the connection has capacity for it.
    pub async fn send(&self, part: Part) {
        // If the caller is gone, the handler will be dropped.
        let _ = self.0.send(Ok(PeerAnswer { part: Some(part) })).await;
    }
}

/// Why a request got no complete answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ForwardError {
    /// Rejected: the request surely did not reach the handler.
    #[error("the request was not sent: {0}")]
    NotSent(String),
    /// Unknown: the handler may have executed the request.
    #[error("no answer: {0}")]
    Unknown(String),
}

impl ForwardError {
    /// The answer is not one to the request. A newer member may have sent it.
    pub fn unexpected_answer() -> Self {
        Self::Unknown("the answer can't be read".into())
    }

    pub(super) fn late() -> Self {
        Self::Unknown("no answer in time".into())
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
            PeerError::Unreachable(_) | PeerError::Answer(_) => Self::Unknown(error.to_string()),
        }
    }
}

/// Numbers of this node's requests that may change data and are still waited for.
pub(super) type AwaitedRequests = Arc<Mutex<HashSet<u64>>>;

/// A request that is waited for until this is dropped.
struct Awaited {
    number: u64,
    all: AwaitedRequests,
}

impl Drop for Awaited {
    fn drop(&mut self) {
        self.all.lock().remove(&self.number);
    }
}

/// An answer being received. Dropping it cancels the request.
pub struct AnswerStream {
    parts: Streaming<PeerAnswer>,
    until: Instant,
    _awaited: Option<Awaited>,
}

impl AnswerStream {
    /// The next part, or `None` at the end. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Part>, ForwardError> {
        let answer = timeout_at(self.until, self.parts.message()).await;
        match answer.map_err(|_| ForwardError::late())?.map_err(PeerError::from)? {
            Some(PeerAnswer { part: None }) => Err(ForwardError::unexpected_answer()),
            answer => Ok(answer.and_then(|answer| answer.part)),
        }
    }
}

impl Forward {
    /// Opens an endpoint of this node: `handler` answers its requests from now on. Replaces an earlier handler.
    pub fn open<F>(
        &self,
        endpoint: ForwardEndpoint,
        handler: impl Fn(Request, AnswerSender) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |request, answer| Box::pin(handler(request, answer)));
        self.inner.handlers.write().insert(endpoint, handler);
    }

    /// Sends a request and waits for its answer of one part.
    pub async fn request(&self, to: NodeId, request: Request, within: Duration) -> Result<Part, ForwardError> {
        let mut answer = self.request_stream(to, request, within).await?;
        let part = answer.next().await?.ok_or_else(ForwardError::unexpected_answer)?;
        // Reads the end, too. Otherwise the call would be cancelled instead of completed.
        let _ = answer.next().await;
        Ok(part)
    }

    /// Sends a request. The whole answer must arrive `within` this time.
    pub async fn request_stream(
        &self,
        to: NodeId,
        request: Request,
        within: Duration,
    ) -> Result<AnswerStream, ForwardError> {
        let mut client = ForwardClient::new(self.peers()?.channel(to, Class::Forward)?)
            .max_encoding_message_size(MAX_MESSAGE)
            .max_decoding_message_size(MAX_MESSAGE);
        let until = Instant::now() + within;
        let awaited = matches!(request, Request::Kafka(_) | Request::QueueChange(_)).then(|| {
            // Random, so that numbers from before a restart are not valid.
            let number = rand::random_range(1..=u64::MAX);
            let all = self.inner.awaited.clone();
            all.lock().insert(number);
            Awaited { number, all }
        });
        let request = PeerRequest {
            number: awaited.as_ref().map_or(0, |awaited| awaited.number),
            request: Some(request),
        };
        let parts = timeout_at(until, client.request(request))
            .await
            .map_err(|_| ForwardError::late())?;
        Ok(AnswerStream {
            parts: parts.map_err(PeerError::from)?.into_inner(),
            until,
            _awaited: awaited,
        })
    }

    /// Answers a request of another member.
    pub(super) fn answer(
        &self,
        from: NodeId,
        request: PeerRequest,
    ) -> Result<BoxStream<'static, Result<PeerAnswer, Status>>, Status> {
        let PeerRequest { number, request } = request;
        let request = request.ok_or_else(|| Status::unimplemented("this version does not know the request"))?;
        let endpoint = ForwardEndpoint::of(&request);
        let handler = self.inner.handlers.read().get(&endpoint).cloned();
        let handler = handler.ok_or_else(|| Status::failed_precondition(format!("{endpoint:?} is not open yet")))?;
        let (sender, parts) = mpsc::channel(1);
        let (forward, answer) = (self.clone(), AnswerSender(sender.clone()));
        tokio::spawn(async move {
            let answering = async {
                if number != 0 {
                    forward.check_awaited(from, number).await?;
                }
                let answered = handler(request, answer).await;
                answered.map_err(|HandlerError(why)| Status::aborted(why))
            };
            tokio::select! {
                () = sender.closed() => {}
                answered = answering => if let Err(status) = answered {
                    // The caller may be gone.
                    let _ = sender.send(Err(status)).await;
                }
            }
        });
        Ok(ReceiverStream::new(parts).boxed())
    }

    /// Refuses a request whose caller no longer waits.
    async fn check_awaited(&self, by: NodeId, number: u64) -> Result<(), Status> {
        let confirmation = async {
            let peers = self.inner.parts.peers.as_ref().ok_or(PeerError::NoAddress(by))?;
            let mut client = ForwardClient::new(peers.channel(by, Class::Urgent)?);
            let answer = timeout(CONFIRM_TIMEOUT, client.awaited(AwaitedRequest { number })).await;
            let silent = |_| PeerError::Unreachable("the caller did not confirm that it still waits".into());
            Ok::<_, PeerError>(answer.map_err(silent)??.into_inner().awaited)
        };
        let why = match confirmation.await {
            Ok(true) => return Ok(()),
            Ok(false) => "the caller no longer waits for the answer".to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::info!(node = %by, why, "dropped a forwarded request");
        Err(Status::failed_precondition(why))
    }
}
