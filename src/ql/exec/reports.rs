//! Asks every member for a report on itself, such as the list of its clients.
//!
//! ```text
//!   Reports::collect(kind, query) --+--> this member:   the handler that was registered for the kind
//!                                   +--> other members: Forward::request --> their handlers
//! ```
//!
//! Queries and reports travel as JSON. A field that a later release adds needs a default.

use broker::Broker;
use bytes::Bytes;
use cluster::catalog::Member;
use cluster::forward::{ForwardEndpoint, HandlerError};
use futures::future::{BoxFuture, FutureExt, join_all};
use parking_lot::RwLock;
use proto::ReportQuery;
use proto::peer_request::Request;
use proto::peer_response::Part;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::BrokerId;
use tokio::time::timeout;

/// The maximum size of one member's report, as JSON.
const MAX_REPORT_BYTES: usize = 8 << 20;

type Handler = Arc<dyn Fn(&[u8]) -> BoxFuture<'static, serde_json::Result<Vec<u8>>> + Send + Sync>;

/// One member's response to [`Reports::collect`].
pub struct MemberReport<R> {
    /// The member's name, or else its peer address, or else its broker id.
    pub member: String,
    /// The member's name, or else its broker id. Tenants must not see peer addresses.
    pub public_name: String,
    /// The report, or why it is missing.
    pub report: Result<R, String>,
}

/// Serves this member's reports, and collects those of all members.
pub struct Reports {
    broker: Arc<Broker>,
    handlers: RwLock<BTreeMap<&'static str, Handler>>,
}

impl Reports {
    /// Serves the requests of other members until the returned `Arc` is dropped.
    pub(super) fn open(broker: Arc<Broker>) -> Arc<Self> {
        let handlers = RwLock::default();
        let reports = Arc::new(Self { broker, handlers });
        let weak = Arc::downgrade(&reports);
        let forward = reports.broker.forward();
        forward.open(ForwardEndpoint::Reports, move |request, sender| {
            let reports = weak.upgrade();
            async move {
                let (Some(reports), Request::Report(query)) = (reports, request) else {
                    return Err(HandlerError("this node is stopping".into()));
                };
                let report = reports.local(&query).await.map_err(HandlerError)?;
                sender.send(Part::Report(report)).await;
                Ok(())
            }
        });
        reports
    }

    /// Makes `handler` build this member's reports of one kind. It must not hold the engine, which holds the handler.
    pub fn register<Q, R, F>(&self, kind: &'static str, handler: impl Fn(Q) -> F + Send + Sync + 'static)
    where
        Q: DeserializeOwned,
        R: Serialize,
        F: Future<Output = R> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |query: &[u8]| {
            let building = serde_json::from_slice::<Q>(query).map(&handler);
            let encoded = async move {
                let report = building?.await;
                serde_json::to_vec(&report)
            };
            encoded.boxed()
        });
        self.handlers.write().insert(kind, handler);
    }

    /// Asks all members at once, and waits for at most `Timing::response`. The caller must check the permissions.
    pub async fn collect<R: DeserializeOwned>(&self, kind: &str, query: &impl Serialize) -> Vec<MemberReport<R>> {
        // A single node builds its report without ever waiting, so let other tasks run first.
        tokio::task::yield_now().await;
        let query = encode(kind, query);
        let view = self.broker.catalog().view();
        let requests: Vec<_> = view.members().map(|member| self.request(member, &query)).collect();
        let responses = join_all(requests).await;
        let reports = view.members().zip(responses).map(|(member, response)| MemberReport {
            member: member
                .label()
                .map_or_else(|| member.broker.0.to_string(), str::to_owned),
            public_name: member.name.clone().unwrap_or_else(|| member.broker.0.to_string()),
            report: response.and_then(decode),
        });
        reports.collect()
    }

    /// Like [`Self::collect`], for one member. `None` if there is no such member.
    pub async fn ask<R: DeserializeOwned>(
        &self,
        broker: BrokerId,
        kind: &str,
        query: &impl Serialize,
    ) -> Option<Result<R, String>> {
        let view = self.broker.catalog().view();
        let member = view.members().find(|member| member.broker == broker)?;
        Some(self.request(member, &encode(kind, query)).await.and_then(decode))
    }

    async fn request(&self, member: &Member, query: &ReportQuery) -> Result<Bytes, String> {
        let node = member.node.ok_or("it has not joined yet")?;
        let limit = self.broker.timing().response();
        if node == self.broker.node() {
            let report = timeout(limit, self.local(query)).await;
            return report.map_err(|_| "no response in time")?;
        }
        let request = Request::Report(query.clone());
        match self.broker.forward().request(node, request, limit).boxed().await {
            Ok(Part::Report(report)) => Ok(report),
            Ok(_) => Err("its report can't be read".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn local(&self, query: &ReportQuery) -> Result<Bytes, String> {
        let handler = self.handlers.read().get(query.kind.as_str()).cloned();
        let handler = handler.ok_or("it is starting, or its version has no such report")?;
        let report = handler(&query.query).await.map_err(|error| error.to_string())?;
        if report.len() > MAX_REPORT_BYTES {
            return Err(format!("its report has more than {MAX_REPORT_BYTES} bytes"));
        }
        Ok(report.into())
    }
}

fn encode(kind: &str, query: &impl Serialize) -> ReportQuery {
    ReportQuery {
        kind: kind.to_owned(),
        query: serde_json::to_vec(query).unwrap_or_default().into(),
    }
}

fn decode<R: DeserializeOwned>(json: Bytes) -> Result<R, String> {
    serde_json::from_slice(&json).map_err(|_| "its report can't be read".to_owned())
}
