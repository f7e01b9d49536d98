//! Commits, and rebalances by the classic protocol. `bench groups` has those of KIP-848, which wait for heartbeats.

use super::{CLIENTS, broker};
use crate::groups::RETRIABLE;
use crate::groups::connection::Connection;
use crate::interfaces::side::Side;
use crate::interfaces::topic::Topic;
use crate::interfaces::trial::{Clients, Stopwatch, Trial, bounded, check_count};
use anyhow::{Result, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use futures::future::try_join_all;
use harness::requests::{text, topic_name};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, JoinGroupRequest, OffsetCommitRequest,
    OffsetFetchRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Encodable, StrBytes};
use std::time::{Duration, Instant};

const MEMBERS: usize = 100;
/// Members send no heartbeats, and wait while the other sides have their rounds.
const SESSION_MS: i32 = 600_000;

struct Member {
    connection: Connection,
    group: GroupId,
    /// Empty before its first join.
    id: StrBytes,
    /// The offset of its last commit.
    offset: i64,
}

impl Member {
    /// Connects, and waits until the broker has loaded the group.
    async fn open(address: &str, group: &str) -> Result<Self> {
        let group = GroupId(text(group));
        let mut connection = Connection::open(address).await?;
        let offsets = all_offsets(&group);
        while connection.coordinator(&group).await?.is_none()
            || RETRIABLE.contains(&connection.call(7, &offsets).await?.error_code)
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(Self {
            connection,
            group,
            id: StrBytes::default(),
            offset: 0,
        })
    }

    async fn commit(&mut self, topic: &Topic) -> Result<()> {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(self.offset);
        let partitions = (0..topic.partitions).map(|index| partition.clone().with_partition_index(index));
        let offsets = OffsetCommitRequestTopic::default()
            .with_name(topic_name(&topic.name))
            .with_partitions(partitions.collect());
        let request = OffsetCommitRequest::default().with_group_id(self.group.clone());
        let response = self.connection.call(8, &request.with_topics(vec![offsets])).await?;
        let mut errors = response.topics[0].partitions.iter().map(|one| one.error_code);
        match errors.find(|error| *error != 0) {
            Some(error) => bail!("a commit has error {error}"),
            None => Ok(()),
        }
    }

    /// Joins and syncs until it has an assignment. The leader gives out `assignment` only to a complete group.
    async fn rebalance(&mut self, subscription: &Bytes, assignment: &Bytes) -> Result<()> {
        let may_repeat = |error| {
            use ResponseError::{IllegalGeneration, MemberIdRequired, RebalanceInProgress};
            let known = [IllegalGeneration, MemberIdRequired, RebalanceInProgress].map(|error| error.code());
            ensure!(error == 0 || known.contains(&error), "a rebalance has error {error}");
            Ok(())
        };
        let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
        let mut join = JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol.with_metadata(subscription.clone())]);
        loop {
            join.member_id = self.id.clone();
            let joined = self.connection.call(5, &join).await?;
            may_repeat(joined.error_code)?;
            if self.id.is_empty() {
                self.id = joined.member_id;
            }
            if joined.error_code != 0 {
                continue;
            }
            let is_complete = joined.members.len() == MEMBERS;
            let assignments = joined.members.into_iter().filter(|_| is_complete).map(|member| {
                let own = SyncGroupRequestAssignment::default().with_member_id(member.member_id);
                own.with_assignment(assignment.clone())
            });
            let sync = SyncGroupRequest::default()
                .with_group_id(self.group.clone())
                .with_generation_id(joined.generation_id)
                .with_member_id(self.id.clone())
                .with_assignments(assignments.collect());
            let synced = self.connection.call(3, &sync).await?;
            may_repeat(synced.error_code)?;
            if synced.assignment == assignment {
                return Ok(());
            }
        }
    }
}

fn all_offsets(group: &GroupId) -> OffsetFetchRequest {
    OffsetFetchRequest::default()
        .with_group_id(group.clone())
        .with_topics(None)
}

/// Each client commits for its own group: one partition, or 100 with the large input.
pub fn commit(mut side: Side) -> Result<Trial> {
    let topic = Topic::new(broker(&side, &[])?, side.input.choose(1, 100))?;
    let open = async |number| Member::open(&topic.bootstrap, &format!("{}-{number}", topic.name)).await;
    let mut clients = Clients::open(CLIENTS, &mut side.input, &topic.pids(), open)?;
    Ok(Trial::new(topic.pids(), move || {
        let sample = clients.repeat(async |member, input| {
            member.offset += 1 + input.below(1000) as i64;
            member.commit(&topic).await.map(|()| 1)
        })?;
        for (member, _) in &mut clients.each {
            let request = all_offsets(&member.group);
            let stored = clients.runtime.block_on(bounded(member.connection.call(7, &request)))?;
            let partitions = stored.topics.iter().flat_map(|topic| &topic.partitions);
            let current = partitions.filter(|one| one.committed_offset == member.offset).count();
            check_count(
                "partitions with the last offset",
                current as u64,
                topic.partitions as u64,
            )?;
        }
        Ok(sample)
    }))
}

/// A message of the consumer protocol, behind its version.
fn encode(message: &impl Encodable) -> Result<Bytes> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    message.encode(&mut bytes, 0)?;
    Ok(bytes.freeze())
}

/// All members rejoin at once. They subscribe to one topic, or to 100 with the large input.
pub fn rebalance(mut side: Side) -> Result<Trial> {
    let brokers = broker(&side, &[])?;
    let topics = Vec::from_iter((0..side.input.choose(1, 100)).map(|number| format!("subscribed{number}")));
    let group = format!("rebalance{}", topics.len());
    let open = async |_| Member::open(&brokers.bootstrap(), &group).await;
    let mut clients = Clients::open(MEMBERS, &mut side.input, &brokers.pids(), open)?;
    let subscription = ConsumerProtocolSubscription::default().with_topics(topics.iter().map(|t| text(t)).collect());
    let partitions = topics.iter().map(|topic| {
        let assigned = TopicPartition::default().with_topic(topic_name(topic));
        assigned.with_partitions(vec![0])
    });
    let assignment = ConsumerProtocolAssignment::default().with_assigned_partitions(partitions.collect());
    let duration = side.input.duration();
    let mut serial = 0_u64;
    let mut once = move || {
        // A broker rebalances only for a changed subscription. The members check that their assignment is new, too.
        serial += 1;
        let mark = Some(Bytes::from(serial.to_string()));
        let subscription = encode(&subscription.clone().with_user_data(mark.clone()))?;
        let assignment = encode(&assignment.clone().with_user_data(mark))?;
        let members = clients.each.iter_mut();
        let all = try_join_all(members.map(|(member, _)| member.rebalance(&subscription, &assignment)));
        clients.runtime.block_on(bounded(all))
    };
    once()?;
    Ok(Trial::new(brokers.pids(), move || {
        let watch = Stopwatch::start(&brokers.pids());
        let start = Instant::now();
        let mut rebalances = 0.0;
        while rebalances == 0.0 || start.elapsed() < duration {
            once()?;
            rebalances += 1.0;
        }
        Ok(watch.stop(rebalances))
    }))
}
