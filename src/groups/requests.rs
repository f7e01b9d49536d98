//! Requests of group members: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and ConsumerGroupHeartbeat.

use super::consumer::{ConsumerHeartbeat, HeartbeatResult, HeartbeatTiming};
use super::coordinator::{Coordinator, GroupLookup, LiveGroup};
use super::member::{JoinRequest, LeavingMember, MAX_METADATA_BYTES, MemberClaim, Millis, SyncRequest};
use super::placement::GroupAddress;
use super::results::{GroupEffect, GroupError, JoinResult, SyncResult};
use broker::GroupMetadata;

impl Coordinator {
    /// Handles a JoinGroup request. Waits for the rebalance.
    pub async fn join(&self, address: &GroupAddress, join: JoinRequest) -> JoinResult {
        let id = join.member_id.clone();
        let response = self.try_join(address, join).await;
        let response = response.unwrap_or_else(|refusal| JoinResult::refused(refusal, id));
        let group = &address.group;
        let member = &response.member_id;
        let refusal = response.error;
        tracing::debug!(%group, %member, ?refusal, "responding to JoinGroup");
        response
    }

    async fn try_join(&self, address: &GroupAddress, join: JoinRequest) -> Result<JoinResult, GroupError> {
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
            let (waiter, response) = live.wait();
            live.group.join(join.clone(), waiter, &topics, now);
            Ok(response)
        };
        // Only a join without a member id may create the group. A join with a member id would be refused by a new group
        // anyway, because that id is unknown to it.
        let response = if join.member_id.is_empty() {
            self.on_joining(address, GroupMetadata::default(), step).await?
        } else {
            self.on_member(address, step).await?
        };
        match response.await? {
            GroupEffect::Joined(_, response) => self
                .confirm_refusal(address.group_scope, response.error)
                .await
                .map(|()| response),
            GroupEffect::Synced(..) => Err(GroupError::NotCoordinator),
        }
    }

    /// Handles a SyncGroup request. Waits for the leader's assignment.
    pub async fn sync(&self, address: &GroupAddress, sync: SyncRequest) -> SyncResult {
        self.try_sync(address, sync).await.unwrap_or_else(SyncResult::refused)
    }

    async fn try_sync(&self, address: &GroupAddress, sync: SyncRequest) -> Result<SyncResult, GroupError> {
        let topics = self.topics();
        let response = self.on_member(address, |live, now| {
            let (waiter, response) = live.wait();
            live.group.sync(sync, waiter, &topics, now);
            Ok(response)
        });
        match response.await?.await? {
            GroupEffect::Synced(_, response) => self
                .confirm_refusal(address.group_scope, response.error)
                .await
                .map(|()| response),
            GroupEffect::Joined(..) => Err(GroupError::NotCoordinator),
        }
    }

    /// Handles a Heartbeat request of the classic protocol, which renews the member's session.
    pub async fn heartbeat(&self, address: &GroupAddress, claim: &MemberClaim) -> Result<(), GroupError> {
        let topics = self.topics();
        let step = |live: &mut LiveGroup, now| live.group.heartbeat(claim, &topics, now);
        self.on_member(address, step).await
    }

    /// Handles a LeaveGroup request. Returns a result for each entry.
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

    /// Handles a ConsumerGroupHeartbeat request (KIP-848). The caller must have checked that the request is
    /// well-formed.
    pub async fn consumer_heartbeat(
        &self,
        address: &GroupAddress,
        request: &ConsumerHeartbeat,
    ) -> Result<HeartbeatResult, GroupError> {
        let topics = self.topics();
        let arrived = self.clock.now();
        check_size(address, request)?;
        let settings = self
            .broker
            .catalog()
            .view()
            .group_settings(address.group_scope, &address.group);
        let timing = HeartbeatTiming::new(&settings, self.groups.lock().members);
        let step = |live: &mut LiveGroup, now| {
            let group = match request.epoch {
                0 => live.group.upgrade(&topics, now)?,
                _ => live.group.as_consumer().ok_or(GroupError::UnknownMember)?,
            };
            group.heartbeat(request, timing, &topics, now)
        };
        let mut response = match request.epoch {
            0 => self.on_joining(address, GroupMetadata::default(), step).await?,
            _ => self.on_member(address, step).await?,
        };
        response.interval = self
            .slow_responses
            .lock()
            .interval(response.interval, timing, arrived, self.clock.now());
        Ok(response)
    }

    /// Runs the closure `step` on the group, for a request of a joining member. If the group does not exist, first
    /// creates it with the metadata `new`.
    pub(super) async fn on_joining<R>(
        &self,
        address: &GroupAddress,
        new: GroupMetadata,
        step: impl Fn(&mut LiveGroup, Millis) -> Result<R, GroupError>,
    ) -> Result<R, GroupError> {
        loop {
            self.coordinated_now(address.group_scope).await?;
            match self.step(address, Some(address.account), &step).await? {
                GroupLookup::Live(result) => return result,
                GroupLookup::Stored(_) => self.create(address, new.clone())?,
            }
        }
    }

    /// Runs `step` on the group, for a request that only an existing member may send. Fails with `UnknownMember` if the
    /// group is not in memory and has no members.
    pub(super) async fn on_member<R>(
        &self,
        address: &GroupAddress,
        step: impl FnOnce(&mut LiveGroup, Millis) -> Result<R, GroupError>,
    ) -> Result<R, GroupError> {
        if address.group.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        // A successful response lets the member keep its partitions for another session. A recent confirmation does not
        // justify that: if this machine was suspended since then, its clock may have stopped too.
        self.coordinated_now(address.group_scope).await?;
        match self.step(address, Some(address.account), step).await? {
            GroupLookup::Live(result) => result,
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
