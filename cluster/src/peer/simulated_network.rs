//! Calls between nodes without sockets. A simulation delivers the calls between the nodes of one process.

use super::Class;
use futures::future::{BoxFuture, TryFutureExt};
use std::fmt::Debug;
use std::sync::Arc;
use std::task::{Context, Poll};
use storage::ids::NodeId;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::service::Routes;
use tonic::transport::Channel;

/// Delivers calls between nodes.
pub trait SimulatedNetwork: Debug + Send + Sync {
    /// Delivers a call of `from` to the node at `to`. Both bodies are streamed. An error means a missing or broken
    /// connection.
    fn call(
        &self,
        from: NodeId,
        to: &str,
        class: Class,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, Status>>;

    /// Whether a connection to `to` is accepted (`true`) or refused (`false`). `None` if the attempt gets no response.
    fn listens(&self, from: NodeId, to: &str) -> Option<bool>;
}

/// The services of a node.
#[derive(Clone, Debug)]
pub struct SimulatedServer(pub(super) Routes);

impl SimulatedServer {
    /// Handles a call, within the node's runtime.
    pub async fn respond(mut self, request: http::Request<Body>) -> http::Response<Body> {
        let Ok(response) = self.0.call(request).await;
        response
    }
}

#[derive(Clone, Debug)]
pub(crate) enum PeerConnection {
    Real(Channel),
    Simulated(SimulatedLink),
}

#[derive(Clone, Debug)]
pub(crate) struct SimulatedLink {
    pub network: Arc<dyn SimulatedNetwork>,
    pub from: NodeId,
    pub to: String,
    pub class: Class,
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

impl Service<http::Request<Body>> for PeerConnection {
    type Response = http::Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<http::Response<Body>, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match self {
            Self::Real(channel) => Service::poll_ready(channel, cx).map_err(Into::into),
            Self::Simulated(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match self {
            Self::Real(channel) => Box::pin(Service::call(channel, request).err_into()),
            Self::Simulated(link) => Box::pin(link.network.call(link.from, &link.to, link.class, request).err_into()),
        }
    }
}
