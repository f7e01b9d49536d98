//! Sends calls to other members, directly or through members that act as relays. Also relays the calls of other
//! members. `proto/tessaridb/peer/v1/links.proto` has the protocol.
//!
//! A relay never decodes or retries a call. It buffers no more of a call than the flow control of HTTP/2 allows.

use super::caller_check::TO_KEY;
use super::dial::Connection;
use super::links::CallRoute;
use super::padding::Padding;
use super::{Class, Peers};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, poll_fn};
use http_body::Frame;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll};
use storage::ids::NodeId;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, StdError, http};
use tonic::server::NamedService;

/// A connection for calls to a member. It leads either directly to that member, or to the first member that relays the
/// calls.
#[derive(Clone)]
pub(crate) struct RoutedConnection {
    connection: Connection,
    /// The URI prefix that tells the first relay which members to pass the call through. Empty for a direct call.
    prefix: String,
    ended: CancellationToken,
    /// Watches this connection for large messages, and then enlarges the link's probes to test whether the link drops
    /// large packets. `None` for `Class::Urgent`: the probes use that connection themselves, so they notice its lost
    /// packets anyway.
    padding: Option<Padding>,
    /// Counts the bytes of the calls that `padding` watches.
    sent_bytes: Option<Arc<AtomicU64>>,
}

impl RoutedConnection {
    /// A connection that uses no relay. Its calls are sent even if the link is considered down.
    pub(super) fn direct(connection: Connection) -> Self {
        Self {
            connection,
            prefix: String::new(),
            ended: CancellationToken::new(),
            padding: None,
            sent_bytes: None,
        }
    }

    /// A connection for calls along `route`. `class` selects the connections that the relays use.
    pub(super) fn along(
        connection: Connection,
        route: CallRoute,
        class: Class,
        padding: Padding,
        sent_bytes: Arc<AtomicU64>,
    ) -> Self {
        let hop = |node| format!("/{}/{class}/{node}", Relay::NAME);
        Self {
            connection,
            prefix: route.path[1..].iter().map(hop).collect(),
            ended: route.ended,
            padding: (class != Class::Urgent).then_some(padding),
            sent_bytes: Some(sent_bytes),
        }
    }

    async fn send(mut self, mut request: http::Request<Body>) -> Result<http::Response<Body>, StdError> {
        if !self.prefix.is_empty() {
            *request.uri_mut() = format!("{}{}", self.prefix, request.uri().path()).parse()?;
        }
        if let Some(padding) = &self.padding {
            request = request.map(|body| padding.observe(body, self.sent_bytes.take()));
        }
        let call = async {
            poll_fn(|cx| self.connection.poll_ready(cx)).await?;
            self.connection.call(request).await
        };
        let mut response = self.ended.run_until_cancelled(call).await.ok_or_else(path_ended)??;
        if let Some(padding) = &self.padding {
            response = response.map(|body| padding.observe(body, None));
        }
        let ended = Box::pin(self.ended.cancelled_owned());
        Ok(response.map(|body| Body::new(RoutedBody { body, ended })))
    }
}

impl Service<http::Request<Body>> for RoutedConnection {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, StdError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.clone().send(request).boxed()
    }
}

fn path_ended() -> Status {
    Status::unavailable("the link is down, or calls take another path now")
}

/// A response body that fails as soon as this node stops using the call's network path, so that the caller does not
/// wait for a TCP timeout.
struct RoutedBody {
    body: Body,
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl http_body::Body for RoutedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => self.ended.poll_unpin(cx).map(|()| Some(Err(path_ended()))),
            ready => ready,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// The gRPC service that relays the calls of other members.
#[derive(Clone)]
pub(super) struct Relay(pub Peers);

impl Relay {
    async fn pass_on(self, mut request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let invalid = || Status::failed_precondition("the path of a relayed call can't be read");
        let (class, next, rest) = next_hop(request.uri().path()).ok_or_else(invalid)?;
        *request.uri_mut() = rest;
        let to = next.to_string().parse().map_err(|_| invalid())?;
        request.headers_mut().insert(TO_KEY, to);
        let failed = |error: StdError| Status::unavailable(format!("relay {}: {error}", self.0.node()));
        let connection = self
            .0
            .relay_connection(next, class)
            .map_err(|error| failed(error.into()))?;
        connection.send(request).await.map_err(failed)
    }
}

fn next_hop(path: &str) -> Option<(Class, NodeId, http::Uri)> {
    let mut parts = path.splitn(5, '/').skip(2);
    let class = parts.next()?.parse().ok()?;
    let next = parts.next()?.parse().ok()?;
    Some((class, next, format!("/{}", parts.next()?).parse().ok()?))
}

impl NamedService for Relay {
    const NAME: &'static str = "tessaridb.peer.v1.Relay";
}

impl Service<http::Request<Body>> for Relay {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let response = self.clone().pass_on(request);
        response
            .map(|response| Ok(response.unwrap_or_else(Status::into_http)))
            .boxed()
    }
}
