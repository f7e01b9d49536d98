//! Sends queue requests to the leaders of their partitions, and serves the queue requests of other members.

use super::generated::queue_partition_response::Outcome;
use super::generated::queue_request::Operation;
use super::generated::{QueuePartitionResponse, QueueRequest, QueueResponses};
use super::messages::LeaderRequest;
use super::{MAX_WAIT, QueueError, QueuePartition, QueueResult, Queues};
use crate::work::{self, ENTRY_BYTES, Work};
use cluster::forward::ForwardError;
use futures::future::join_all;
use prost::Message;
use proto::{peer_request::Request, peer_response::Part};
use storage::ids::NodeId;

/// The partitions of a request that have the same leader.
pub(super) struct LeaderTargets {
    /// The remote leader. `None` stands for this node, which also gets the partitions without a leader and refuses
    /// them.
    node: Option<NodeId>,
    /// The index of each of `targets` in the original request.
    request_indexes: Vec<usize>,
    targets: Vec<QueuePartition>,
}

impl QueuePartitionResponse {
    /// Counts what the leader has loaded for this response, and the locks that it has stored.
    fn add_to(&self, work: &mut Work) {
        match &self.outcome {
            Some(Outcome::Change(_) | Outcome::Wait(_) | Outcome::Error(_)) | None => return,
            Some(Outcome::Acquire(acquired)) if !acquired.records.is_empty() => {
                work.stored += ENTRY_BYTES + acquired.records.spans.iter().map(Message::encoded_len).sum::<usize>();
            }
            Some(_) => {}
        }
        work.loaded += self.encoded_len();
    }
}

impl Queues {
    /// Groups `targets` by leader. The groups are ordered by their first target.
    pub(super) fn by_leader(&self, targets: &[QueuePartition]) -> Vec<LeaderTargets> {
        let ranges = &self.leader.local.ranges;
        let catalog = ranges.catalog.view();
        let mut parts: Vec<LeaderTargets> = Vec::new();
        for (index, &target) in targets.iter().enumerate() {
            let id = target.partition();
            let node = catalog
                .topic_by_id(id.topic)
                .and_then(|topic| ranges.remote_leader(topic, id.index));
            match parts.iter_mut().find(|part| part.node == node) {
                Some(part) => {
                    part.request_indexes.push(index);
                    part.targets.push(target);
                }
                None => parts.push(LeaderTargets {
                    node,
                    request_indexes: vec![index],
                    targets: vec![target],
                }),
            }
        }
        parts
    }

    /// Sends a request to each leader in parallel, and returns the results in the order of `targets`. `request` builds
    /// one leader's request from the indexes of its targets.
    pub(super) async fn send_all<R: LeaderRequest>(
        &self,
        targets: &[QueuePartition],
        mut request: impl FnMut(&[usize]) -> R,
    ) -> Vec<QueueResult<R::Response>> {
        let mut calls = Vec::new();
        for part in self.by_leader(targets) {
            let request = request(&part.request_indexes);
            calls.push(self.send(part, request));
        }
        let mut results: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Sends `request` to one leader. Returns a result for each target, with the target's index in the original
    /// request.
    pub(super) async fn send<R: LeaderRequest>(
        &self,
        part: LeaderTargets,
        request: R,
    ) -> Vec<(usize, QueueResult<R::Response>)> {
        let request = QueueRequest {
            targets: part.targets,
            operation: Some(request.into_operation()),
            has_replica: Vec::new(),
        };
        if let Some(Operation::Change(_)) = request.operation {
            work::count(|work| work.stored += request.targets.len() * ENTRY_BYTES + request.encoded_len());
        }
        let responses = match part.node {
            None => Ok(self.leader.serve(request).await),
            Some(node) => self.ask_leader(node, request).await,
        };
        work::count(|work| responses.iter().flatten().for_each(|response| response.add_to(work)));
        let request_indexes = part.request_indexes.into_iter();
        match responses {
            Ok(responses) => request_indexes.zip(responses.into_iter().map(R::result)).collect(),
            Err(error) => request_indexes.map(|place| (place, Err(error))).collect(),
        }
    }

    pub(super) async fn ask_member(
        &self,
        node: NodeId,
        request: &QueueRequest,
    ) -> QueueResult<Vec<QueuePartitionResponse>> {
        let bytes = request.encode_to_vec().into();
        let limit = self.leader.local.ranges.commit_limit();
        let (encoded, within, no_response_error) = match request.operation {
            Some(Operation::Acquire(_) | Operation::Change(_)) => {
                (Request::QueueChange(bytes), limit, QueueError::Unknown)
            }
            Some(Operation::Wait(_)) => (Request::QueueQuery(bytes), MAX_WAIT + limit, QueueError::NotLeader),
            _ => (Request::QueueQuery(bytes), limit, QueueError::NotLeader),
        };
        match self.forward.request(node, encoded, within).await {
            Ok(Part::Queues(bytes)) => match QueueResponses::decode(bytes) {
                Ok(QueueResponses { responses }) if responses.len() == request.targets.len() => Ok(responses),
                _ => Err(no_response_error),
            },
            Err(ForwardError::NotSent(_)) => Err(QueueError::NotLeader),
            Ok(_) | Err(ForwardError::Unknown(_)) => Err(no_response_error),
        }
    }

    pub(super) async fn serve_member(&self, request: Request) -> Option<Part> {
        let (Request::QueueQuery(bytes) | Request::QueueChange(bytes)) = request else {
            return None;
        };
        let responses = self.leader.serve(QueueRequest::decode(bytes).ok()?).await;
        Some(Part::Queues(QueueResponses { responses }.encode_to_vec().into()))
    }
}
