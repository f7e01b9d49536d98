//! ShareFetch (78) and ShareAcknowledge (79): members of share groups take records, and acknowledge them (KIP-932).
//!
//! ```text
//!   session --> acknowledge --> acquire --> any records or errors? --> respond
//!                                  ^           no: wait
//!                                  +-----------+
//! ```

mod acknowledge;
mod fetch;

pub(crate) use acknowledge::share_acknowledge;
pub(crate) use fetch::share_fetch;

use super::groups::address;
use crate::access::Access;
use crate::call::KafkaCall;
use crate::partitions;
use crate::share_sessions::{SharePartition, ShareSession};
use auth::Action;
use broker::queues::{MAX_WORKER_NAME, QueuePartition};
use cluster::catalog::{CatalogState, GroupSettings, MAX_GROUP_ID, Topic};
use consumer_groups::GroupAddress;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;

/// The share group of a request and the caller's permissions, both from the same catalog state. It exists only if the
/// caller may read the group.
struct ShareAccess<'s> {
    access: Access<'s>,
    address: GroupAddress,
}

impl<'s> ShareAccess<'s> {
    fn new(call: &'s KafkaCall, state: &'s CatalogState, group: &'s str) -> Result<Self, ResponseError> {
        let access = Access::new(call, state);
        let address = address(call, &access, Action::Read, group)?;
        Ok(Self { access, address })
    }

    /// Finds the group's queue in a partition that the caller may read. The group's coordinator declares the queue
    /// before it assigns the partition to any member.
    fn find(&self, (id, index): SharePartition) -> Result<(&'s Topic, QueuePartition), ResponseError> {
        let topic = self.access.topic_by_id(Action::Read, id)?;
        let index = partitions::index(topic, index)?;
        let queue = self
            .access
            .state()
            .share_queue(self.address.group_scope, &self.address.group, topic.id);
        Ok((
            topic,
            QueuePartition::new(queue.ok_or(ResponseError::UnknownTopicOrPartition)?, index),
        ))
    }

    fn settings(&self) -> GroupSettings {
        self.access
            .state()
            .group_settings(self.address.group_scope, &self.address.group)
    }

    fn lock_ms(&self) -> i32 {
        self.settings().share_rules().lock_ms.unwrap_or_default() as i32
    }

    /// Takes the share session of `member` out of the connection's table of sessions.
    fn session(&self, call: &KafkaCall, member: Option<&StrBytes>, epoch: i32) -> Result<ShareSession, ResponseError> {
        let member = member
            .filter(|member| is_member_id(member))
            .ok_or(ResponseError::InvalidRequest)?;
        call.peer
            .share_sessions
            .take(&call.broker().queues, &self.address.name, member, epoch)
    }
}

/// Whether `id` is valid as the id of a share group member.
pub(crate) fn is_member_id(id: &str) -> bool {
    !id.is_empty() && id.len() <= MAX_WORKER_NAME
}

fn group_id(id: Option<&GroupId>) -> Result<&str, ResponseError> {
    id.map(|id| id.as_str())
        .filter(|id| id.len() <= MAX_GROUP_ID)
        .ok_or(ResponseError::InvalidRequest)
}

/// The placeholder for a partition's leader id and leader epoch in a response. It is -1 (unknown) if `error` is
/// NOT_LEADER_OR_FOLLOWER. Otherwise clients ignore these fields, and it is 0. Clients need not know the real leader,
/// because every member forwards share requests to it.
fn no_leader(error: i16) -> i32 {
    if error == ResponseError::NotLeaderOrFollower.code() {
        -1
    } else {
        0
    }
}
