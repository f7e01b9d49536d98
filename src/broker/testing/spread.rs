//! A cluster of three members in which each range has a single replica, on the member that the range's number selects.
//! So tests know which member leads a range, and which members have none of its data.

use super::member::{MEMBERS, TestMember, until};
use super::store::{self, batch_at, define, partitions, to};
use cluster::catalog::{CatalogCommand, MemberCommand, MemberSpec, Topic};
use cluster::raft::Start;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

pub struct SpreadCluster {
    members: BTreeMap<u128, TestMember>,
}

fn leads(range: RangeId) -> u128 {
    MEMBERS[range.0 as usize % MEMBERS.len()]
}

impl SpreadCluster {
    pub async fn new() -> Self {
        let (members, addresses) = TestMember::all(store::host_config()).await;
        let trio = Self {
            members: members.into_iter().map(|member| (member.id.0, member)).collect(),
        };
        for id in [2, 3] {
            trio.get(1).host.add_learner(SYSTEM_RANGE, NodeId(id)).await.unwrap();
        }
        let catalog = trio.get(1).broker.catalog();
        catalog
            .propose(CatalogCommand::JoinNode { node: NodeId(1) })
            .await
            .unwrap();
        for (id, name) in (1..).zip(["one", "two", "three"]) {
            let spec = MemberSpec {
                name: name.into(),
                at: addresses[&NodeId(id)].clone(),
                kafka_at: Some(format!("{name}.example:9092")),
                node: Some(NodeId(id)),
                ..MemberSpec::default()
            };
            let if_not_exists = false;
            let define = MemberCommand::Define { spec, if_not_exists };
            catalog.propose(CatalogCommand::Member(define)).await.unwrap();
            if id > 1 {
                let joined = MemberCommand::Joined { node: NodeId(id) };
                catalog.propose(CatalogCommand::Member(joined)).await.unwrap();
            }
        }
        trio
    }

    pub fn get(&self, id: u128) -> &TestMember {
        &self.members[&id]
    }

    pub fn leader(&self, topic: &Topic, index: u32) -> &TestMember {
        self.get(leads(topic.partitions[index as usize]))
    }

    pub fn partition_of(&self, topic: &Topic, id: u128) -> u32 {
        let led = topic.partitions.iter().position(|range| leads(*range) == id);
        led.expect("every member leads a partition") as u32
    }

    /// Declares a topic with ranges on all members. Returns once all members know the topic.
    pub async fn topic(&self, name: &str) -> Arc<Topic> {
        let catalog = self.get(1).broker.catalog();
        let topic = define(catalog, name, partitions(6)).await;
        for row in catalog.view().ranges() {
            self.serve(row.id).await;
        }
        for member in self.members.values() {
            let known = || member.broker.catalog().view().topic_by_id(topic.id).is_some();
            until("all know the topic", known).await;
        }
        topic
    }

    /// Starts a range on its member, and reports that leader to all members.
    async fn serve(&self, id: RangeId) {
        let leader = self.get(leads(id));
        if leader.broker.ranges.leadership(id).is_some() {
            return;
        }
        leader.serve_range(id, Start::Bootstrap).await;
        leader.broker.ranges.wait_for_local_leadership(id).await.unwrap();
        let term = leader.broker.ranges.leadership(id).unwrap().borrow().term;
        for member in self.members.values() {
            member.broker.routes().hear(id, term, Some(leader.id));
        }
    }

    /// Appends a batch with these timestamps on the partition's leader.
    pub async fn append(&self, topic: &Topic, index: u32, timestamps: &[i64]) {
        let batch = to(topic, index, batch_at(timestamps));
        let results = self
            .leader(topic, index)
            .broker
            .appender
            .append(vec![batch])
            .await
            .await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }

    /// Stops a member at once.
    pub async fn kill(&mut self, id: u128) {
        self.members.remove(&id).unwrap().stop().await;
    }
}
