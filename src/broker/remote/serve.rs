//! Serves other members' requests for the partitions and committed offsets whose ranges this node leads.

use super::RemoteFetchRequest;
use super::messages::{self, PartitionResult, encode};
use super::sessions::LeaderSessions;
use crate::command::from_columns;
use crate::declare::DeclarationTarget;
use crate::maintenance::compaction::expired_end;
use crate::reads::batch_run::BatchQuery;
use crate::reads::fetch::Fetched;
use crate::reads::offset_query::PartitionQuery;
use crate::{AccessError, Declarations, EarlierReads, FollowerReads, LocalReader, OffsetStore, ReadPass, read_chunk};
use bytes::{Bytes, BytesMut};
use cluster::catalog::{Catalog, Topic};
use cluster::forward::{Forward, ForwardEndpoint, HandlerError, ResponseSender};
use futures::future::OptionFuture;
use partition_log::{DiskAccess, Offset};
use partition_log::{Piece, ReadLimit};
use proto::peer_request::Request;
use proto::peer_response::Part;
use proto::{
    BatchRead, BatchReads, CommittedOffsetList, CompactedEnds, FetchedRecords, PartitionResponses, RecordFetch,
    WokenPartitions,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{PartitionId, TopicId};
use storage::machine::LogIndex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// Maximum bytes of records in one part of a response.
const MAX_PART_BYTES: usize = 256 << 10;
/// A buffer of records with at least this many bytes is sent to the requesting member on its own. Smaller buffers are
/// combined into one message.
const MIN_UNCOMBINED_BYTES: usize = 64 << 10;

/// Serves the requests of other members.
pub(crate) struct MemberServer {
    pub sessions: LeaderSessions,
    pub catalog: Catalog,
    pub local: Arc<LocalReader>,
    pub follower_reads: Arc<FollowerReads>,
    pub committed_offsets: Arc<OffsetStore>,
    pub declarations: Arc<Declarations>,
    pub stop: CancellationToken,
}

impl MemberServer {
    /// Starts serving the requests of other members. Serving ends when the returned `Arc` is dropped.
    pub fn open(self, forward: &Forward) -> Arc<Self> {
        let server = Arc::new(self);
        let weak = Arc::downgrade(&server);
        forward.open(ForwardEndpoint::Broker, move |request, sender| {
            let server = weak.upgrade();
            async move {
                let server = server.ok_or_else(|| HandlerError("this node is stopping".into()))?;
                server.respond(request, &sender).await
            }
        });
        server
    }

    async fn respond(self: &Arc<Self>, request: Request, sender: &ResponseSender) -> Result<(), HandlerError> {
        let unknown = || HandlerError("the request was sent by a newer version".into());
        let part = match request {
            Request::Fetch(fetch) => return self.serve_fetch(fetch, sender).await,
            Request::Commits(query) => {
                self.follower_reads.respond(&query, sender).await;
                return Ok(());
            }
            Request::Deletion(notice) => {
                self.follower_reads.note_deletion(notice);
                Part::Known(true)
            }
            Request::Offsets(offsets) => {
                let queries = offsets.queries.into_iter();
                let queries =
                    queries.map(|query| Some((PartitionId::new(query.topic, query.index), query.find?.into())));
                let queries: Vec<_> = queries.collect::<Option<_>>().ok_or_else(unknown)?;
                let unconfirmed = self.local.unconfirmed(&queries).await;
                let query = move |server: &Self| {
                    let find = |(id, query): (PartitionId, _)| {
                        let topic = server.topic(id)?;
                        let index = id.index;
                        server
                            .local
                            .query_offset(&PartitionQuery { topic, index, query }, &unconfirmed)
                    };
                    queries.into_iter().map(find).collect()
                };
                self.read_partitions(query).await?
            }
            Request::Batches(BatchReads { reads }) => {
                let read = move |server: &Self| {
                    let query = |read: BatchRead| {
                        let id = PartitionId::new(read.topic, read.index);
                        Ok(BatchQuery {
                            topic: server.topic(id)?,
                            index: id.index,
                            offset: Offset(read.offset),
                            max_bytes: messages::size(read.max_bytes),
                            backwards: read.backwards,
                        })
                    };
                    let ids: Vec<_> = reads
                        .iter()
                        .map(|read| PartitionId::new(read.topic, read.index))
                        .collect();
                    let queries = reads.into_iter().map(query).collect();
                    let runs = server
                        .local
                        .read_batch_runs(queries, &BTreeSet::new(), DiskAccess::Wait);
                    server.local.count_runs(ids, &runs);
                    runs
                };
                self.read_partitions(read).await?
            }
            Request::CommittedOffsets(query) => {
                let rows = self.committed_offsets.list_local(&query).await;
                let rows = rows.map_err(|error| HandlerError(error.to_string()))?;
                Part::CommittedOffsets(CommittedOffsetList { rows })
            }
            Request::Declaration(declared) => {
                let topics = declared.topics.into_iter().map(TopicId).collect();
                let index = LogIndex(declared.index);
                Part::Known(self.declarations.confirm(DeclarationTarget { index, topics }).await)
            }
            Request::Compaction(query) => {
                let ends = from_columns(query.topics, query.indexes)
                    .map(|id| expired_end(&self.local.logs, &self.local.ranges, id));
                Part::Compacted(CompactedEnds {
                    offsets: ends.map(|end| end.0).collect(),
                })
            }
            Request::Chunk(query) => {
                let logs = self.local.logs.clone();
                let read = storage::threads::blocking(move || read_chunk(&logs, query)).await;
                // If this replica can't be read, respond with an empty chunk. The requesting member would mistake an
                // error for a network fault.
                Part::Chunk(read.map_err(failed)?.unwrap_or_default())
            }
            Request::Kafka(_)
            | Request::Group(_)
            | Request::DeleteGroup(_)
            | Request::Groups(_)
            | Request::Silence(_)
            | Request::Report(_)
            | Request::Backup(_)
            | Request::QueueQuery(_)
            | Request::QueueChange(_) => return Err(unknown()),
        };
        sender.send(part).await;
        Ok(())
    }

    /// Reads on a blocking thread, as the data may have to come from the disk.
    async fn read_partitions<T: PartitionResult + Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Vec<Result<T, AccessError>> + Send + 'static,
    ) -> Result<Part, HandlerError> {
        let server = self.clone();
        let read = move || read(&server).iter().map(encode).collect();
        let partitions = storage::threads::blocking(read).await.map_err(failed)?;
        Ok(Part::Partitions(PartitionResponses { partitions }))
    }

    /// Looks up the topic in this node's catalog. An unknown topic (not yet declared here, or dropped) yields "not
    /// leader".
    fn topic(&self, partition: PartitionId) -> Result<Arc<Topic>, AccessError> {
        let view = self.catalog.view();
        view.topic_by_id(partition.topic).cloned().ok_or(AccessError::NotLeader)
    }

    /// Serves a fetch that another member has forwarded.
    ///
    /// Reads all partitions and sends the results at once. The fetch ends there if it has enough bytes, an error, or
    /// nothing to wait for. Otherwise it reads again after each append:
    ///
    /// - With enough bytes or an error, it sends the new results and ends.
    /// - With too few bytes, it sends only their count, if that has grown, and keeps waiting.
    /// - At the deadline, it ends. It first sends the results again if they have changed.
    async fn serve_fetch(&self, mut fetch: RecordFetch, sender: &ResponseSender) -> Result<(), HandlerError> {
        let update = fetch.session.take();
        let session = update
            .map(|update| self.sessions.update(&self.local, update))
            .transpose()?;
        let mut requested = RemoteFetchRequest::from(fetch);
        let named = requested.parts.len();
        let mut idle_changes = session.as_ref().map(|session| session.tracker.subscribe());
        if let Some(session) = &session {
            session.add_changed(&mut requested.parts, named);
        }
        if requested.wait.is_zero() {
            return self
                .send(self.read_pass(&requested).await, &requested, named, sender)
                .await;
        }
        let until = Instant::now() + requested.wait;
        let subscribe = |requested: &RemoteFetchRequest| {
            let partitions: Vec<_> = requested.parts.iter().map(|(partition, _)| *partition).collect();
            self.local.subscribe(&partitions)
        };
        // Subscribe before the first read, so that no append between them is missed.
        let mut subscription = subscribe(&requested);
        let is_enough = |pass: &PassResults| pass.failed || pass.seen.available >= requested.min_bytes;
        let first = self.read_pass(&requested).await;
        let mut over = is_enough(&first);
        let mut reported = first.seen;
        self.send(first, &requested, named, sender).await?;
        while !over {
            tokio::select! {
                () = subscription.changed() => {}
                Some(Ok(())) = OptionFuture::from(idle_changes.as_mut().map(|changes| changes.changed())) => {}
                () = sleep_until(until) => over = true,
                () = self.stop.cancelled() => over = true,
            }
            if let Some(session) = &session
                && session.add_changed(&mut requested.parts, named)
            {
                subscription = subscribe(&requested);
            }
            let pass = self.read_pass(&requested).await;
            over |= is_enough(&pass);
            if over && (pass.failed || pass.seen != reported) {
                self.send(pass, &requested, named, sender).await?;
            } else if !over && pass.seen.available > reported.available {
                // Tell the requesting member only how many bytes are available so far. Do not mark the partitions'
                // offsets as reported: a changed high watermark or log start must still be sent when the fetch ends.
                reported.available = pass.seen.available;
                sender.send(Part::Available(reported.available as u64)).await;
            }
        }
        Ok(())
    }

    /// Sends the results of reading a fetch's partitions to the requesting member. The first `named` partitions were
    /// listed in the request, and the rest were added from its fetch session.
    async fn send(
        &self,
        pass: PassResults,
        requested: &RemoteFetchRequest,
        named: usize,
        sender: &ResponseSender,
    ) -> Result<(), HandlerError> {
        if requested.parts.len() > named {
            let partitions = requested.parts[named..]
                .iter()
                .copied()
                .map(messages::encode_part)
                .collect();
            sender.send(Part::Woken(WokenPartitions { partitions })).await;
        }
        let partitions = pass.responses.iter().map(encode).collect();
        sender.send(Part::Partitions(PartitionResponses { partitions })).await;
        for ((index, fetched), (id, _)) in (0..).zip(pass.responses).zip(&requested.parts) {
            let Ok(Fetched { slice, .. }) = fetched else { continue };
            self.local.count_sent(*id, slice.bytes);
            send_records(index, slice.pieces, sender).await?;
        }
        Ok(())
    }

    /// Reads all partitions of the fetch. Data that is not in memory is read on a blocking thread.
    async fn read_pass(&self, requested: &RemoteFetchRequest) -> PassResults {
        let limit = ReadLimit {
            max_bytes: requested.max_bytes,
            first_whole: requested.first_whole,
        };
        let pass = |reads: &mut ReadPass| self.pass(requested, reads);
        self.local.read_pass(limit, EarlierReads::default(), pass).await.0
    }

    fn pass(&self, requested: &RemoteFetchRequest, reads: &mut ReadPass) -> PassResults {
        let mut pass = PassResults::default();
        for (partition, from) in &requested.parts {
            let read = reads.read(*partition, from, |limit, disk| {
                let topic = self.topic(*partition)?;
                self.local.fetch(&topic, partition.index, from, limit, disk)
            });
            let result = match read {
                Ok(Some(fetched)) => {
                    pass.failed |= fetched.diverging.is_some();
                    pass.seen.available += fetched.available(from.max_bytes);
                    pass.seen.offsets.0 += i128::from(fetched.offsets.high_watermark.0);
                    pass.seen.offsets.1 += i128::from(fetched.offsets.log_start.0);
                    Ok(fetched)
                }
                Ok(None) => continue,
                Err(error) => {
                    pass.failed = true;
                    Err(error)
                }
            };
            pass.responses.push(result);
        }
        pass
    }
}

/// A summary of one read of all partitions of a fetch. Comparing two summaries shows whether anything changed between
/// the reads.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct FetchProgress {
    /// The bytes that count towards the fetch request's `min_bytes`.
    available: usize,
    /// The sum of the partitions' high watermarks, and the sum of their log starts. Offsets only grow, so a change in
    /// any partition changes a sum.
    offsets: (i128, i128),
}

#[derive(Default)]
struct PassResults {
    responses: Vec<Result<Fetched, AccessError>>,
    failed: bool,
    seen: FetchProgress,
}

async fn send_records(partition: u32, pieces: Vec<Piece>, sender: &ResponseSender) -> Result<(), HandlerError> {
    let send = async |records: Bytes| {
        if !records.is_empty() {
            sender.send(Part::Records(FetchedRecords { partition, records })).await;
        }
    };
    let mut small = BytesMut::new();
    for piece in pieces {
        let loaded = match piece.buffered() {
            Some(_) => piece.load(),
            None => storage::threads::blocking(move || piece.load()).await.map_err(failed)?,
        };
        let mut bytes = loaded.map_err(failed)?;
        while !bytes.is_empty() {
            let part = bytes.split_to(MAX_PART_BYTES.min(bytes.len()));
            if part.len() >= MIN_UNCOMBINED_BYTES || small.len() + part.len() > MAX_PART_BYTES {
                send(small.split().freeze()).await;
            }
            if part.len() >= MIN_UNCOMBINED_BYTES {
                send(part).await
            } else {
                small.extend_from_slice(&part)
            }
        }
    }
    send(small.freeze()).await;
    Ok(())
}

fn failed(error: impl std::fmt::Display) -> HandlerError {
    tracing::error!(%error, "can't read stored bytes for another member");
    HandlerError(format!("can't read stored bytes: {error}"))
}
