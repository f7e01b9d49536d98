//! Requests of group members: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and ConsumerGroupHeartbeat.

use super::answer::{GroupEffect, GroupError, JoinAnswer, SyncAnswer};
use super::consumer::{ConsumerHeartbeat, HeartbeatAnswer, Timing};
use super::coordinator::{Coordinator, GroupLookup, LiveGroup};
use super::member::{JoinRequest, LeavingMember, MAX_METADATA_BYTES, MemberClaim, Millis, SyncRequest};
use super::placement::GroupAddress;
use broker::GroupMetadata;
use cluster::catalog::Scope;
use storage::ids::PartitionId;

impl Coordinator {
    /// JoinGroup. Waits for the rebalance.
    pub async fn join(&self, address: &GroupAddress, join: JoinRequest) -> JoinAnswer {
        let id = join.member_id.clone();
        let answer = self.try_join(address, join).await;
        let answer = answer.unwrap_or_else(|refusal| JoinAnswer::refused(refusal, id));
        let (group, member, refusal) = (&address.group, &answer.member_id, answer.error);
        tracing::debug!(%group, %member, ?refusal, "answering JoinGroup");
        answer
    }

    async fn try_join(&self, address: &GroupAddress, join: JoinRequest) -> Result<JoinAnswer, GroupError> {
        if address.group.is_empty() || address.is_too_long() {
            return Err(GroupError::InvalidGroupId);
        }
        let bounds = &self.config.session_timeout;
        let session = u128::from(join.session_timeout);
        if session < bounds.start().as_millis() || session > bounds.end().as_millis() {
            return Err(GroupError::InvalidSessionTimeout);
        }
        let home = self.placement.record_home_for_join(address).await?;
        let topics = self.topics();
        let step = |live: &mut LiveGroup, now: Millis| {
            let (ticket, answer) = live.wait();
            live.group.join(join.clone(), ticket, &topics, now);
            Ok(answer)
        };
        // A group without members can't know a member id.
        let answer = if join.member_id.is_empty() {
            self.on_joining(address, home, GroupMetadata::default(), step).await?
        } else {
            self.on_member(address, home, step).await?
        };
        match answer.await? {
            GroupEffect::Joined(_, answer) => self.confirm_refusal(home, answer.error).await.map(|()| answer),
            GroupEffect::Synced(..) => Err(GroupError::NotCoordinator),
        }
    }

    /// SyncGroup. Waits for the leader's assignment.
    pub async fn sync(&self, address: &GroupAddress, sync: SyncRequest) -> SyncAnswer {
        self.try_sync(address, sync).await.unwrap_or_else(SyncAnswer::refused)
    }

    async fn try_sync(&self, address: &GroupAddress, sync: SyncRequest) -> Result<SyncAnswer, GroupError> {
        let (home, topics) = (self.placement.home(address), self.topics());
        let answer = self.on_member(address, home, |live, now| {
            let (ticket, answer) = live.wait();
            live.group.sync(sync, ticket, &topics, now);
            Ok(answer)
        });
        match answer.await?.await? {
            GroupEffect::Synced(_, answer) => self.confirm_refusal(home, answer.error).await.map(|()| answer),
            GroupEffect::Joined(..) => Err(GroupError::NotCoordinator),
        }
    }

    /// Heartbeat.
    pub async fn heartbeat(&self, address: &GroupAddress, claim: &MemberClaim) -> Result<(), GroupError> {
        let topics = self.topics();
        let step = |live: &mut LiveGroup, now| live.group.heartbeat(claim, &topics, now);
        self.on_member(address, self.placement.home(address), step).await
    }

    /// LeaveGroup. Returns a result for each entry.
    pub async fn leave(
        &self,
        address: &GroupAddress,
        leaving: &[LeavingMember],
    ) -> Result<Vec<Result<(), GroupError>>, GroupError> {
        let left = self.on_member(address, self.placement.home(address), |live, now| {
            Ok(live.group.leave(leaving, now))
        });
        match left.await {
            Err(GroupError::UnknownMember) => Ok(vec![Err(GroupError::UnknownMember); leaving.len()]),
            other => other,
        }
    }

    /// ConsumerGroupHeartbeat (KIP-848). The caller must have checked that the request is well-formed.
    pub async fn consumer_heartbeat(
        &self,
        address: &GroupAddress,
        request: &ConsumerHeartbeat,
    ) -> Result<HeartbeatAnswer, GroupError> {
        let (topics, arrived) = (self.topics(), self.clock.now());
        let home = self.heartbeat_home(address, request).await?;
        let settings = self.broker.catalog().view().group_settings(home, &address.group);
        let timing = Timing::new(&settings, self.groups.lock().members);
        let step = |live: &mut LiveGroup, now| {
            let group = match request.epoch {
                0 => live.group.upgrade(&topics, now)?,
                _ => live.group.as_consumer().ok_or(GroupError::UnknownMember)?,
            };
            group.heartbeat(request, timing, &topics, now)
        };
        let mut answer = match request.epoch {
            0 => self.on_joining(address, home, GroupMetadata::default(), step).await?,
            _ => self.on_member(address, home, step).await?,
        };
        answer.interval = self
            .slow_answers
            .lock()
            .interval(answer.interval, timing, arrived, self.clock.now());
        self.decide_home(address, home, answer.assignment.as_deref().unwrap_or_default())
            .await?;
        Ok(answer)
    }

    /// Checks the size of a heartbeat, and finds the home of its group.
    pub(super) async fn heartbeat_home(
        &self,
        address: &GroupAddress,
        request: &ConsumerHeartbeat,
    ) -> Result<Scope, GroupError> {
        if address.is_too_long() {
            return Err(GroupError::InvalidGroupId);
        }
        if request.bytes() > MAX_METADATA_BYTES {
            return Err(GroupError::MemberTooLarge);
        }
        self.placement.record_home_for_join(address).await
    }

    /// A group without a database is not stored, so its members must not get partitions. Its first topic, which a pattern
    /// has matched or which was created later, now decides the database. The member asks again there.
    pub(super) async fn decide_home(
        &self,
        address: &GroupAddress,
        home: Scope,
        assigned: &[PartitionId],
    ) -> Result<(), GroupError> {
        if home.database().is_none()
            && let [first, ..] = assigned
            && let Some(topic) = self.broker.catalog().view().topic_by_id(first.topic)
        {
            let address = GroupAddress {
                topic_database: Some(topic.database),
                ..address.clone()
            };
            if self.placement.record_home_for_join(&address).await? != home {
                return Err(GroupError::NotCoordinator);
            }
        }
        Ok(())
    }

    /// Runs the step of a new member. Creates the group if it must, with the metadata `new`.
    pub(super) async fn on_joining<R>(
        &self,
        address: &GroupAddress,
        home: Scope,
        new: GroupMetadata,
        step: impl Fn(&mut LiveGroup, Millis) -> Result<R, GroupError>,
    ) -> Result<R, GroupError> {
        loop {
            match self.step(address, home, Some(address.account), &step).await? {
                GroupLookup::Live(result) => return result,
                GroupLookup::Stored(_) => self.create(address, home, new.clone())?,
            }
        }
    }

    /// Runs a step that needs a group with members.
    pub(super) async fn on_member<R>(
        &self,
        address: &GroupAddress,
        home: Scope,
        step: impl FnOnce(&mut LiveGroup, Millis) -> Result<R, GroupError>,
    ) -> Result<R, GroupError> {
        if address.group.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        match self.step(address, home, Some(address.account), step).await? {
            GroupLookup::Live(result) => {
                self.confirm_refusal(home, result.as_ref().err().copied()).await?;
                result
            }
            GroupLookup::Stored(_) => Err(GroupError::UnknownMember),
        }
    }
}
