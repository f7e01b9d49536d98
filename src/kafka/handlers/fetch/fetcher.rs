//! Decides which replica serves each partition of a fetch, and reads this member's replicas.

use super::gaps::mark_gap;
use super::racks::ClientRack;
use super::{FetchLimits, FetchPass, SCARCE_MEMORY_LIMIT};
use crate::access::Access;
use crate::call::KafkaCall;
use crate::fetch_response::FetchPartitionResponse;
use crate::fetch_sessions::{IdlePartitions, ReadRoute, ReadSource, RequestedPartition, RequestedPartitions, TopicKey};
use crate::{errors, partitions};
use auth::Action;
use broker::{AccessError, EarlierReads, FetchFrom, Fetched, ReadLimit, ReadPass, Subscription};
use cluster::catalog::Topic;
use connections::BytePermit;
use kafka_protocol::ResponseError;
use partition_log::ReadError;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId};

/// The state of one fetch. A partition has the same index in `wants` (the partitions to read), in `routes` (where to
/// read them) and in the results of each read.
pub(super) struct Fetcher<'c> {
    pub call: &'c KafkaCall,
    pub wants: RequestedPartitions,
    /// The session's partitions that the client has read to the end. The fetch skips them until they change.
    pub idle: IdlePartitions,
    pub rack: ClientRack,
    /// The catalog version at which `topics` were resolved.
    catalog_version: u64,
    pub topics: Vec<Result<Arc<Topic>, ResponseError>>,
    /// The range and the serving replica of each partition to read, in the order of `wants`. `None`: the partition gets
    /// an error.
    pub routes: Vec<Option<ReadRoute>>,
    /// The ranges whose follower replica on this member has all records that were acknowledged before this fetch.
    pub caught_up: BTreeSet<RangeId>,
    /// The ranges whose follower replica on this member has failed during this fetch. Their leaders serve the fetch
    /// instead.
    pub failed_replicas: BTreeSet<RangeId>,
    /// What this fetch has read from files, for when it must read again after it has asked a leader.
    pub earlier: EarlierReads,
}

impl<'c> Fetcher<'c> {
    pub fn new(call: &'c KafkaCall, wants: RequestedPartitions, idle: IdlePartitions, rack: &str) -> Self {
        Self {
            call,
            wants,
            idle,
            rack: ClientRack::new(call, rack),
            catalog_version: 0,
            topics: Vec::new(),
            routes: Vec::new(),
            caught_up: BTreeSet::new(),
            failed_replicas: BTreeSet::new(),
            earlier: EarlierReads::default(),
        }
    }

    /// Resolves and authorizes the topics that were added since the last call. If the catalog has changed, does so for
    /// all topics, so that a revoked permission also stops a fetch that is already waiting.
    pub fn look_up(&mut self) {
        let state = self.call.view();
        if self.catalog_version != state.version() {
            self.catalog_version = state.version();
            self.topics.clear();
        }
        let new = &self.wants.topics[self.topics.len()..];
        if !new.is_empty() {
            let access = Access::new(self.call, &state);
            let resolve = |key: &TopicKey| access.topic_of(Action::Read, &key.name, key.id).cloned();
            self.topics.extend(new.iter().map(resolve));
        }
    }

    /// Finds the session's idle partitions that have changed, and adds them to the fetch. Then chooses the serving
    /// replica for each partition that has none yet.
    pub fn plan(&mut self) {
        self.wake_changed();
        self.look_up();
        for wanted in &self.wants.partitions[self.routes.len()..] {
            let route = self
                .find(wanted)
                .ok()
                .and_then(|(topic, index)| self.route(topic, index, &wanted.from));
            self.routes.push(route);
        }
    }

    /// Where a partition can be read now. `None` if it has no leader, or if the client must connect to the leader
    /// directly.
    pub fn route(&self, topic: &Topic, index: u32, from: &FetchFrom) -> Option<ReadRoute> {
        let broker = self.call.broker();
        let range = *topic.partitions.get(index as usize)?;
        if let Some(epoch) = broker.ranges.led_term(topic, index) {
            let source = ReadSource::Leader;
            return Some(ReadRoute { range, epoch, source });
        }
        let epoch = broker.routes().table().range(range)?.epoch;
        let leader = self.call.remote_leader(topic, index);
        let may_serve = leader.is_some() || matches!(self.rack, ClientRack::Near);
        let id = PartitionId { topic: topic.id, index };
        let has_replica = broker.local.follows(id, from) || self.must_catch_up(range, id, from);
        let source = if may_serve && !self.failed_replicas.contains(&range) && has_replica {
            ReadSource::Follower
        } else {
            ReadSource::Remote(leader?)
        };
        Some(ReadRoute { range, epoch, source })
    }

    /// Whether the fetch must wait for the local follower replica to catch up, because the client's offset is beyond
    /// the replica's end. That is common, because a follower learns of commits later than its leader.
    ///
    /// Sending the fetch to the leader would avoid the wait. But a consumer at the end of the log would then stay ahead
    /// of the follower, and never read from it again.
    fn must_catch_up(&self, range: RangeId, id: PartitionId, from: &FetchFrom) -> bool {
        !self.caught_up.contains(&range) && self.call.broker().local.is_replica_behind(id, from)
    }

    /// The ranges that this member serves as a follower in this fetch, including the ranges of idle partitions.
    pub fn followed_ranges(&self) -> BTreeSet<RangeId> {
        let idle = self.idle.routes().map(|(route, _)| route);
        let routes = self.routes.iter().flatten().copied().chain(idle);
        routes
            .filter(|route| route.source == ReadSource::Follower)
            .map(|route| route.range)
            .collect()
    }

    /// Reads all partitions for the first time in this fetch. If the result would redirect the client to a replica in
    /// its rack, pauses and reads again. That replica may have just failed, and the pause gives this member time to
    /// notice.
    pub async fn read_first(&mut self, bounds: &FetchLimits, rack: &str) -> FetchPass {
        self.plan();
        let pass = self.read(bounds).await;
        if pass
            .responses
            .iter()
            .all(|response| response.preferred_replica.is_none())
        {
            return pass;
        }
        drop(pass);
        self.earlier = EarlierReads::default();
        self.rack = ClientRack::after_pause(self.call, rack, bounds.deadline).await;
        self.routes.clear();
        self.plan();
        self.read(bounds).await
    }

    /// The topic and index of a partition, if it exists.
    pub fn find(&self, wanted: &RequestedPartition) -> Result<(&Arc<Topic>, u32), ResponseError> {
        let topic = self.topics[wanted.topic].as_ref().map_err(|e| *e)?;
        Ok((topic, partitions::index(topic, wanted.partition)?))
    }

    /// Subscribes to appends in the partitions that this member reads locally, except for idle partitions.
    pub fn subscribe(&self) -> Subscription {
        let mut ids = Vec::new();
        for (wanted, route) in self.wants.partitions.iter().zip(&self.routes) {
            if !is_remote(*route)
                && let Ok((topic, index)) = self.find(wanted)
            {
                ids.push(PartitionId { topic: topic.id, index });
            }
        }
        self.call.broker().local.subscribe(&ids)
    }

    /// Reads the partitions that this member serves from its own replicas, and leaves the responses of the other
    /// partitions empty. Stays within `bounds`, except that the first batch may exceed them if `bounds.first_whole` is
    /// set. A read that must wait for the disk runs on another thread.
    pub async fn read(&mut self, bounds: &FetchLimits) -> FetchPass {
        let limit = ReadLimit {
            max_bytes: bounds.max_bytes,
            first_whole: bounds.first_whole,
        };
        let local = &self.call.broker().local;
        let earlier = std::mem::take(&mut self.earlier);
        let (pass, earlier) = local.read_pass(limit, earlier, |reads| self.pass(reads)).await;
        self.earlier = earlier;
        pass
    }

    /// Reserves response memory for `pass`, the results that [`Self::read`] returned for the same `bounds`. If too
    /// little is free, reads again with a small byte limit. These smaller results are sent even without a reservation.
    pub async fn reserve_memory(&mut self, bounds: &FetchLimits, pass: FetchPass) -> (FetchPass, BytePermit) {
        let memory = self.call.fetch_memory();
        if let Some(permit) = memory.try_take(pass.in_memory()) {
            return (pass, permit);
        }
        drop(pass);
        let scarce = FetchLimits {
            max_bytes: SCARCE_MEMORY_LIMIT.min(bounds.max_bytes),
            ..*bounds
        };
        // This second read may have to wait for the disk, although the first has just cached its records. The smaller
        // byte limit makes it skip large batches, so it may go on to partitions that were not read before.
        let pass = self.read(&scarce).await;
        let permit = memory.try_take(pass.in_memory()).unwrap_or_default();
        (pass, permit)
    }

    fn pass(&mut self, reads: &mut ReadPass) -> FetchPass {
        self.look_up();
        let mut pass = FetchPass {
            needs_leader: self.idle.routes().any(|(route, _)| route.source != ReadSource::Leader),
            ..FetchPass::default()
        };
        pass.responses.reserve_exact(self.wants.partitions.len());
        for (wanted, route) in self.wants.partitions.iter().zip(&self.routes) {
            let response = self.read_partition(wanted, *route, reads, &mut pass);
            pass.add(response);
        }
        self.failed_replicas.extend(&pass.failed_replicas);
        pass
    }

    fn read_partition(
        &self,
        wanted: &RequestedPartition,
        route: Option<ReadRoute>,
        reads: &mut ReadPass,
        pass: &mut FetchPass,
    ) -> FetchPartitionResponse {
        let (topic, index) = match self.find(wanted) {
            Ok(found) => found,
            Err(error) => return refusal(wanted, error),
        };
        if is_remote(route) {
            pass.needs_leader = true;
            return FetchPartitionResponse::default();
        }
        let broker = self.call.broker();
        let partition = PartitionId { topic: topic.id, index };
        let followed = route
            .filter(|route| route.source == ReadSource::Follower)
            .map(|route| route.range);
        if let Some(range) = followed
            && !self.failed_replicas.contains(&range)
            && self.must_catch_up(range, partition, &wanted.from)
        {
            pass.needs_leader = true;
            return FetchPartitionResponse::default();
        }
        let preferred_replica = self.rack.preferred_replica(topic, index);
        // A client that is redirected to another replica gets the offsets, but no records.
        let max_bytes = preferred_replica.map_or(wanted.from.max_bytes, |_| 0);
        let fetch = |mut limit: ReadLimit, disk| {
            if preferred_replica.is_some() {
                limit = ReadLimit::NOTHING;
            }
            let Some(range) = followed else {
                return broker.local.fetch(topic, index, &wanted.from, limit, disk);
            };
            // Refuse to read as a follower if the replica has failed during this fetch, or if a split has moved the
            // partition to another range, whose local replica may be behind.
            if self.failed_replicas.contains(&range) || topic.partitions[index as usize] != range {
                return Err(AccessError::NotLeader);
            }
            broker.local.fetch_followed(partition, &wanted.from, limit, disk)
        };
        match reads.read(
            partition,
            &FetchFrom {
                max_bytes,
                ..wanted.from
            },
            fetch,
        ) {
            Ok(Some(fetched)) => {
                if followed.is_some_and(|range| !self.caught_up.contains(&range)) {
                    pass.needs_leader |= !broker.follower_reads.is_backlog(partition, &fetched);
                }
                pass.available += fetched.available(wanted.from.max_bytes);
                FetchPartitionResponse {
                    preferred_replica: preferred_replica.filter(|_| fetched.diverging.is_none()),
                    local: Some(partition),
                    ..partition_response(wanted, fetched)
                }
            }
            Ok(None) => FetchPartitionResponse::default(),
            Err(error) => {
                pass.failed_replicas.extend(followed);
                pass.needs_leader |= followed.is_some();
                refusal(wanted, failed(topic, index, &error))
            }
        }
    }
}

fn is_remote(route: Option<ReadRoute>) -> bool {
    route.is_some_and(|route| matches!(route.source, ReadSource::Remote(_)))
}

pub(super) fn partition_response(wanted: &RequestedPartition, mut fetched: Fetched) -> FetchPartitionResponse {
    mark_gap(&mut fetched);
    FetchPartitionResponse {
        topic: wanted.topic,
        partition: wanted.partition,
        high_watermark: fetched.offsets.high_watermark.0,
        log_start: fetched.offsets.log_start.0,
        diverging: fetched.diverging.map(|(epoch, end)| (epoch, end.0)),
        bytes: fetched.slice.bytes,
        pieces: fetched.slice.pieces,
        ..Default::default()
    }
}

pub(super) fn refusal(wanted: &RequestedPartition, error: ResponseError) -> FetchPartitionResponse {
    FetchPartitionResponse {
        topic: wanted.topic,
        partition: wanted.partition,
        error: Some(error),
        high_watermark: -1,
        log_start: -1,
        ..Default::default()
    }
}

pub(super) fn failed(topic: &Topic, index: u32, error: &AccessError) -> ResponseError {
    if let AccessError::Read(error @ ReadError::Storage { .. }) = error {
        // Debug level is enough, because the partition log itself reports each damage once.
        tracing::debug!(topic = topic.full_name(), partition = index, %error, "can't read a partition");
    }
    errors::access(error)
}
