//! Sends the backup's requests to a member, which may be this member, and serves such requests.

use crate::error::{BackupError, Result, within};
use crate::generated::backup_request::Kind;
use crate::generated::{
    BackupRequest, BackupResponse, CloseRequest, ReaderList, ReaderQuery, RepairRequest, RewriteRequest, RunQuery,
    SaveRequest, SpaceQuery, StartsRequest, StatusQuery, UploadRequest,
};
use crate::manifest::SavedReader;
use crate::messages::Call;
use crate::{Backup, upload};
use broker::LedRange;
use bytes::Bytes;
use cluster::forward::{ForwardEndpoint, HandlerError, ResponseSender};
use futures::FutureExt;
use futures::future::BoxFuture;
use prost::Message;
use proto::peer_request::Request;
use proto::peer_response::Part;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use tokio::time::timeout;

/// A member that is working on a request sends a keep-alive at this interval.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How long a request waits for its range to elect a leader. It is short, because the whole backup round waits
/// meanwhile.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The time limit of a request. It must allow for the upload of a whole partition.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

impl Backup {
    /// The name of a member, for use in error messages.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        let name = self
            .broker
            .catalog()
            .view()
            .member(node)
            .and_then(|member| member.label().map(str::to_owned));
        name.map_or_else(|| "the node".to_owned(), |name| format!("member {name}"))
    }

    /// The leader of a range. Waits briefly if there is none.
    pub(crate) async fn leader_of(&self, range: RangeId) -> Result<NodeId> {
        let leader = self.wait_for(|| Some(self.broker.routes().table().range(range)?.node));
        timeout(ELECTION_TIMEOUT, leader)
            .await
            .map_err(|_| BackupError::Unavailable(format!("range {range} has no leader")))
    }

    pub(crate) async fn confirm_leadership(&self, range: RangeId) -> Result<LedRange> {
        within(
            self.broker.timing().synced_response(),
            &format!("range {range}"),
            self.broker.backup.led_range(range),
        )
        .await
    }

    pub(crate) async fn call_backup_leader<C: Call>(&self, request: C) -> Result<C::Response> {
        self.call(self.leader_of(SYSTEM_RANGE).await?, request).await
    }

    pub(crate) async fn call<C: Call>(&self, node: NodeId, request: C) -> Result<C::Response> {
        let request = request.into_kind();
        let response = if node == self.broker.node() {
            self.respond(request)
        } else {
            self.call_remote(node, request).boxed()
        };
        C::Response::decode(response.await?).map_err(BackupError::unavailable)
    }

    async fn call_remote(&self, node: NodeId, request: Kind) -> Result<Bytes> {
        let member = self.name_of(node);
        let request = Request::Backup(BackupRequest { kind: Some(request) }.encode_to_vec().into());
        let silence = self.broker.timing().response();
        let sent = self.broker.forward().request_stream(node, request, REQUEST_TIMEOUT);
        let mut parts = within(silence, &member, sent).await?;
        let mut response = Bytes::new();
        while let Some(Part::Backup(part)) = within(silence, &member, parts.next()).await? {
            response = part;
        }
        if response.is_empty() {
            return Err(BackupError::Unavailable(format!("{member} did not respond")));
        }
        let response = BackupResponse::decode(response).map_err(BackupError::unavailable)?;
        match response.result {
            Some(result) => Ok(result),
            None if response.is_retriable => Err(BackupError::Unavailable(response.error)),
            None => Err(BackupError::Invalid(response.error)),
        }
    }

    pub(crate) fn serve_members(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.broker
            .forward()
            .open(ForwardEndpoint::Backup, move |request, sender| {
                let backup = weak.upgrade();
                async move {
                    let backup = backup.ok_or_else(|| HandlerError("this node is stopping".into()))?;
                    let request = decode(request)
                        .ok_or_else(|| HandlerError("the request was sent by a newer version".into()))?;
                    backup.serve_remote(request, sender).await;
                    Ok(())
                }
            });
    }

    async fn serve_remote(&self, request: Kind, sender: ResponseSender) {
        let mut work = self.respond(request);
        let result = loop {
            match timeout(KEEP_ALIVE, &mut work).await {
                Ok(result) => break result,
                Err(_) => sender.send(Part::Backup(Bytes::new())).await,
            }
        };
        let response = BackupResponse {
            is_retriable: matches!(result, Err(BackupError::Unavailable(_))),
            error: result.as_ref().err().map(BackupError::to_string).unwrap_or_default(),
            result: result.ok(),
        };
        sender.send(Part::Backup(response.encode_to_vec().into())).await;
    }

    fn respond(&self, request: Kind) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            Ok(match request {
                Kind::Starts(request) => StartsRequest::respond(upload::read_starts(self, request).await),
                Kind::Readers(query) => ReaderQuery::respond(self.list_readers(query).await?),
                Kind::Upload(request) => UploadRequest::respond(upload::upload(self, request).await?),
                Kind::Rewrite(request) => RewriteRequest::respond(upload::rewrite(self, request).await?),
                Kind::Run(query) => RunQuery::respond(upload::read_run(self, query).await?),
                Kind::Close(request) => CloseRequest::respond(self.close_topics(request).await?),
                Kind::Save(request) => SaveRequest::respond(self.request_round(request).await?),
                Kind::Space(SpaceQuery {}) => SpaceQuery::respond(self.disk_space()),
                Kind::Status(query) => {
                    let mut status = self.local_status();
                    if !query.has_topics {
                        status.contents.topics.clear();
                        status.contents.dropped.clear();
                    }
                    StatusQuery::respond(status)
                }
                Kind::Repair(request) => {
                    self.inbox.request_repair(request);
                    RepairRequest::respond(())
                }
            })
        })
    }

    async fn list_readers(&self, query: ReaderQuery) -> Result<ReaderList> {
        let changed = self
            .confirm_leadership(RangeId(query.range))
            .await?
            .changed_readers(query.since, query.token);
        let readers = changed.readers.into_iter().map(|(scope, name, mut reader)| {
            // Clear the commit times. Idle consumers commit the same offsets again and again, and a new time alone must
            // not make the backup write a manifest.
            for committed in reader.committed_offsets.values_mut() {
                committed.commit_ms = 0;
            }
            SavedReader {
                database: scope.0,
                name,
                row: reader.encode().into(),
            }
        });
        Ok(ReaderList {
            is_all: changed.is_all,
            readers: readers.collect(),
        })
    }
}

fn decode(request: Request) -> Option<Kind> {
    let Request::Backup(bytes) = request else { return None };
    BackupRequest::decode(bytes).ok()?.kind
}
