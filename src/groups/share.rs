//! Requests to the coordinator of a share group (KIP-932).
//!
//! The coordinator declares a queue for each topic that a member may read. Records and acknowledgements never pass
//! through the coordinator: see [`broker::queues`].

use crate::consumer::{ConsumerHeartbeat, HeartbeatResult, HeartbeatTiming, as_share};
use crate::coordinator::{Coordinator, LiveGroup};
use crate::group::Group;
use crate::placement::GroupAddress;
use crate::requests::check_size;
use crate::results::{GroupError, GroupState, GroupType};
use auth::{AccessTarget, Action, Permissions};
use broker::{GroupMetadata, OffsetQuery, PartitionQuery};
use cluster::catalog::{CatalogCommand, CatalogError, CatalogFailure, GroupSetting, Queue, QueueKind, Scope, Topic};
use jiff::{Span, SpanRelativeTo};
use std::sync::Arc;
use storage::ids::TopicId;

/// Where a share group begins in a topic: `share.auto.offset.reset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetReset {
    /// Begin with the oldest record.
    Earliest,
    /// Begin with the next record that is appended.
    #[default]
    Latest,
    /// Begin with the first record whose timestamp is at most this many milliseconds old.
    ByDuration(i64),
}

impl OffsetReset {
    /// Parses `earliest`, `latest`, or `by_duration:` followed by an ISO 8601 duration.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => {
                let span: Span = text
                    .strip_prefix("by_duration:")
                    .filter(|rest| rest.starts_with(['P', 'p']))?
                    .parse()
                    .ok()?;
                let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
                duration.as_millis().try_into().ok().map(Self::ByDuration)
            }
        }
    }
}

impl Coordinator {
    /// Handles a ShareGroupHeartbeat request. The caller must have checked that the request is well-formed.
    pub async fn share_heartbeat(
        &self,
        address: &GroupAddress,
        request: &ConsumerHeartbeat,
    ) -> Result<HeartbeatResult, GroupError> {
        let view = self.topics();
        let arrived = self.clock.now();
        check_size(address, request)?;
        let settings = self
            .broker
            .catalog()
            .view()
            .group_settings(address.group_scope, &address.group);
        let timing = HeartbeatTiming::of_share_group(&settings, self.groups.lock().members);
        let step = |live: &mut LiveGroup, now| match &mut live.group {
            Group::Share(group) => group.share_heartbeat(request, timing, &view, now),
            Group::Classic(_) | Group::Consumer(_) => Err(GroupError::WrongType),
        };
        let (mut response, topics) = match request.epoch {
            0 => {
                self.on_joining(address, as_share(GroupMetadata::default()), step)
                    .await?
            }
            _ => self.on_member(address, step).await?,
        };
        let missing = topics.into_iter().filter(|topic| {
            view.state
                .share_queue(address.group_scope, &address.group, *topic)
                .is_none()
        });
        let may_read = |topic: &&Arc<Topic>| {
            let permissions = Permissions::of(&view.state, request.client.user);
            permissions.is_some_and(|permissions| permissions.may(Action::Read, AccessTarget::Topic(topic)))
                && view.names.is_in_group_scope(&view.state, address.group_scope, topic)
        };
        let missing: Vec<_> = missing
            .filter_map(|topic| view.state.topic_by_id(topic))
            .filter(may_read)
            .collect();
        if !missing.is_empty() {
            let _wait = self.live(address, |live| live.storage_waits.begin());
            let is_new = view
                .state
                .share_queues(address.group_scope, &address.group)
                .next()
                .is_none();
            if is_new && let Some(why) = Box::pin(self.left_behind(address)).await? {
                tracing::warn!(why = ?why.to_string(), "a share consumer is refused");
                return Err(GroupError::NotAuthorized);
            }
            Box::pin(self.define_queues(address, &missing)).await?;
        }
        response.interval = self
            .slow_responses
            .lock()
            .interval(response.interval, timing, arrived, self.clock.now());
        Ok(response)
    }

    /// Prepares a reset of a share group's offsets: checks that the group has no members, and gives it a queue on each
    /// topic. This may create the group (KAFKA-19662).
    pub async fn prepare_share_reset(&self, address: &GroupAddress, topics: &[&Arc<Topic>]) -> Result<(), GroupError> {
        if address.is_too_long() {
            return Err(GroupError::InvalidGroupId);
        }
        match self.check_empty_share_group(address).await {
            Ok(()) | Err(GroupError::UnknownGroup) => self.define_queues(address, topics).await,
            Err(refusal) => Err(refusal),
        }
    }

    /// The offset at which a share group would begin each partition of `topic`, if it had no start offset there.
    pub async fn initial_offsets(&self, address: &GroupAddress, topic: &Arc<Topic>) -> Result<Vec<i64>, GroupError> {
        self.starts(topic, self.offset_reset(address).await?).await
    }

    /// Drops the queues that a share group without members has on these topics.
    pub async fn delete_share_offsets(&self, address: &GroupAddress, topics: &[TopicId]) -> Result<(), GroupError> {
        self.check_empty_share_group(address).await?;
        self.drop_queues(address.group_scope, &address.group, |topic| topics.contains(&topic))
            .await
    }

    async fn check_empty_share_group(&self, address: &GroupAddress) -> Result<(), GroupError> {
        if address.group.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        let group = self.describe(address).await?.ok_or(GroupError::UnknownGroup)?;
        match (group.group_type, group.state) {
            (GroupType::Share, GroupState::Empty) => Ok(()),
            (GroupType::Share, _) => Err(GroupError::NonEmptyGroup),
            (GroupType::Classic | GroupType::Consumer, _) => Err(GroupError::WrongType),
        }
    }

    pub(super) fn has_queues(&self, group_scope: Scope, group: &str) -> bool {
        self.broker
            .catalog()
            .view()
            .share_queues(group_scope, group)
            .next()
            .is_some()
    }

    /// Drops a group's queues on the topics that satisfy `matches`.
    pub(super) async fn drop_queues(
        &self,
        group_scope: Scope,
        group: &str,
        matches: impl Fn(TopicId) -> bool,
    ) -> Result<(), GroupError> {
        let view = self.broker.catalog().view();
        let queues: Vec<_> = view
            .share_queues(group_scope, group)
            .filter(|queue| matches(queue.topic))
            .collect();
        if queues.is_empty() {
            return Ok(());
        }
        self.declare(CatalogCommand::drop_queues(queues)).await
    }

    async fn define_queues(&self, address: &GroupAddress, topics: &[&Arc<Topic>]) -> Result<(), GroupError> {
        if topics.is_empty() {
            return Ok(());
        }
        let reset = self.offset_reset(address).await?;
        let mut commands = Vec::new();
        for topic in topics {
            commands.push(CatalogCommand::DefineQueue(Box::new(Queue {
                id: Default::default(),
                topic: topic.id,
                group: address.group.clone(),
                kind: QueueKind::Share(address.group_scope),
                starts: self.starts(topic, reset).await?,
                stream_start: None,
                account: address.account,
            })));
        }
        self.declare(CatalogCommand::Batch(commands)).await
    }

    /// The group's latest `share.auto.offset.reset`. With an outdated value, a new queue could begin at the end of its
    /// topic, and skip records permanently.
    async fn offset_reset(&self, address: &GroupAddress) -> Result<OffsetReset, GroupError> {
        self.broker.catalog().read_barrier().await.map_err(refusal)?;
        let view = self.broker.catalog().view();
        let settings = view.group_settings(address.group_scope, &address.group);
        let reset = settings.get(&GroupSetting::OffsetReset);
        Ok(reset
            .and_then(|value| OffsetReset::parse(&value.to_string()))
            .unwrap_or_default())
    }

    async fn starts(&self, topic: &Arc<Topic>, reset: OffsetReset) -> Result<Vec<i64>, GroupError> {
        let query = match reset {
            OffsetReset::Earliest => OffsetQuery::Earliest,
            OffsetReset::Latest => OffsetQuery::Offsets,
            OffsetReset::ByDuration(ms) => OffsetQuery::ByTimestamp((self.broker.now_ms() - ms).max(0)),
        };
        let queries = (0..topic.partitions.len() as u32).map(|index| PartitionQuery::new(topic, index, query));
        let mut starts = Vec::new();
        for result in self.broker.queries.query_offsets(queries.collect()).await {
            let result = result.map_err(|_| GroupError::CoordinatorLoading)?;
            starts.push(
                result
                    .found
                    .map_or(result.offsets.high_watermark, |found| found.offset)
                    .0,
            );
        }
        Ok(starts)
    }

    async fn declare(&self, command: CatalogCommand) -> Result<(), GroupError> {
        let reply = self.broker.declarations.declare(command).await;
        reply.map(drop).map_err(refusal)
    }
}

fn refusal(failure: CatalogFailure) -> GroupError {
    match failure {
        CatalogFailure::Refused(CatalogError::NoCapacity) => GroupError::GroupFull,
        CatalogFailure::Refused(_) | CatalogFailure::Range(_) => GroupError::CoordinatorNotAvailable,
    }
}
