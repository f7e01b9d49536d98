//! Requests of group members: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and ConsumerGroupHeartbeat.

use super::answer::{GroupEffect, GroupError, JoinAnswer, SyncAnswer};
use super::consumer::{ConsumerHeartbeat, HeartbeatAnswer, Timing};
use super::coordinator::{Coordinator, GroupLookup, LiveGroup};
use super::member::{JoinRequest, LeavingMember, MAX_METADATA_BYTES, MemberClaim, Millis, SyncRequest};
use super::placement::GroupAddress;
use broker::GroupMetadata;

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
        let topics = self.topics();
        let step = |live: &mut LiveGroup, now: Millis| {
            let (ticket, answer) = live.wait();
            live.group.join(join.clone(), ticket, &topics, now);
            Ok(answer)
        };
        // A group without members can't know a member id.
        let answer = if join.member_id.is_empty() {
            self.on_joining(address, GroupMetadata::default(), step).await?
        } else {
            self.on_member(address, step).await?
        };
        match answer.await? {
            GroupEffect::Joined(_, answer) => self.confirm_refusal(address.home, answer.error).await.map(|()| answer),
            GroupEffect::Synced(..) => Err(GroupError::NotCoordinator),
        }
    }

    /// SyncGroup. Waits for the leader's assignment.
    pub async fn sync(&self, address: &GroupAddress, sync: SyncRequest) -> SyncAnswer {
        self.try_sync(address, sync).await.unwrap_or_else(SyncAnswer::refused)
    }

    async fn try_sync(&self, address: &GroupAddress, sync: SyncRequest) -> Result<SyncAnswer, GroupError> {
        let topics = self.topics();
        let answer = self.on_member(address, |live, now| {
            let (ticket, answer) = live.wait();
            live.group.sync(sync, ticket, &topics, now);
            Ok(answer)
        });
        match answer.await?.await? {
            GroupEffect::Synced(_, answer) => self.confirm_refusal(address.home, answer.error).await.map(|()| answer),
            GroupEffect::Joined(..) => Err(GroupError::NotCoordinator),
        }
    }

    /// Heartbeat.
    pub async fn heartbeat(&self, address: &GroupAddress, claim: &MemberClaim) -> Result<(), GroupError> {
        let topics = self.topics();
        let step = |live: &mut LiveGroup, now| live.group.heartbeat(claim, &topics, now);
        self.on_member(address, step).await
    }

    /// LeaveGroup. Returns a result for each entry.
    pub async fn leave(
        &self,
        address: &GroupAddress,
        leaving: &[LeavingMember],
    ) -> Result<Vec<Result<(), GroupError>>, GroupError> {
        let left = self.on_member(address, |live, now| Ok(live.group.leave(leaving, now)));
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
        check_size(address, request)?;
        let settings = self
            .broker
            .catalog()
            .view()
            .group_settings(address.home, &address.group);
        let timing = Timing::new(&settings, self.groups.lock().members);
        let step = |live: &mut LiveGroup, now| {
            let group = match request.epoch {
                0 => live.group.upgrade(&topics, now)?,
                _ => live.group.as_consumer().ok_or(GroupError::UnknownMember)?,
            };
            group.heartbeat(request, timing, &topics, now)
        };
        let mut answer = match request.epoch {
            0 => self.on_joining(address, GroupMetadata::default(), step).await?,
            _ => self.on_member(address, step).await?,
        };
        answer.interval = self
            .slow_answers
            .lock()
            .interval(answer.interval, timing, arrived, self.clock.now());
        Ok(answer)
    }

    /// Runs the step of a new member. Creates the group if it must, with the metadata `new`.
    pub(super) async fn on_joining<R>(
        &self,
        address: &GroupAddress,
        new: GroupMetadata,
        step: impl Fn(&mut LiveGroup, Millis) -> Result<R, GroupError>,
    ) -> Result<R, GroupError> {
        loop {
            match self.step(address, Some(address.account), &step).await? {
                GroupLookup::Live(result) => return result,
                GroupLookup::Stored(_) => self.create(address, new.clone())?,
            }
        }
    }

    /// Runs a step that needs a group with members.
    pub(super) async fn on_member<R>(
        &self,
        address: &GroupAddress,
        step: impl FnOnce(&mut LiveGroup, Millis) -> Result<R, GroupError>,
    ) -> Result<R, GroupError> {
        if address.group.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        match self.step(address, Some(address.account), step).await? {
            GroupLookup::Live(result) => {
                self.confirm_refusal(address.home, result.as_ref().err().copied())
                    .await?;
                result
            }
            GroupLookup::Stored(_) => Err(GroupError::UnknownMember),
        }
    }
}

/// Checks the size of a heartbeat of KIP-848 or KIP-932.
pub(super) fn check_size(address: &GroupAddress, request: &ConsumerHeartbeat) -> Result<(), GroupError> {
    if address.is_too_long() {
        return Err(GroupError::InvalidGroupId);
    }
    if request.bytes() > MAX_METADATA_BYTES {
        return Err(GroupError::MemberTooLarge);
    }
    Ok(())
}
