//! Three members with a replica of every range on each. They learn leaders only from their own replicas.

use super::member::{MEMBERS, TestMember, until};
use super::store;
use cluster::catalog::{CatalogCommand, Topic, TopicSpec};
use cluster::raft::{HostConfig, Start};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

pub struct ReplicatedCluster {
    members: Vec<TestMember>,
}

impl ReplicatedCluster {
    /// Nodes 1 to 3. Node 1 leads all new ranges until it hands them over: election timeouts are too long for a busy
    /// machine to trigger.
    pub async fn new() -> Self {
        Self::electing(Duration::from_secs(200)).await
    }

    /// Starts a cluster for tests that stop a leader. Elections start after `lease`, on a busy machine even while the
    /// leader is running.
    pub async fn electing(lease: Duration) -> Self {
        Self::with(HostConfig {
            lease,
            ..store::host_config()
        })
        .await
    }

    pub async fn with(config: HostConfig) -> Self {
        let (members, _) = TestMember::all(config).await;
        let many = Self { members };
        many.replicate(SYSTEM_RANGE).await;
        let one = many.member(1).broker.catalog();
        one.propose(CatalogCommand::JoinNode { node: NodeId(1) }).await.unwrap();
        many
    }

    pub fn member(&self, id: u128) -> &TestMember {
        &self.members[id as usize - 1]
    }

    /// Replicates a range that node 1 leads to all other members.
    async fn replicate(&self, range: RangeId) {
        let host = &self.member(1).host;
        for id in [2, 3] {
            host.add_learner(range, NodeId(id)).await.unwrap();
        }
        host.change_voters(range, MEMBERS.map(NodeId).into()).await.unwrap();
    }

    /// Declares a topic in shop.orders through a member. Node 1 leads its ranges until they are handed over.
    pub async fn topic(&self, at: u128, name: &str, spec: TopicSpec) -> Arc<Topic> {
        let topic = store::define(self.member(at).broker.catalog(), name, spec).await;
        let ranges: Vec<RangeId> = {
            let view = self.member(1).broker.catalog().view();
            view.ranges().map(|row| row.id).collect()
        };
        for range in ranges {
            if self.member(1).broker.ranges.leadership(range).is_some() {
                continue;
            }
            self.member(1).serve_range(range, Start::Bootstrap).await;
            for id in [2, 3] {
                self.member(id).serve_range(range, Start::Join).await;
            }
            self.replicate(range).await;
        }
        until("every member knows the topic", || {
            let knows = |m: &TestMember| m.broker.catalog().view().topic_by_id(topic.id).is_some();
            self.members.iter().all(knows)
        })
        .await;
        topic
    }

    /// Requests one leadership transfer to the member `to`. Another member may still win the election.
    pub async fn hand_over(&self, range: RangeId, to: u128) {
        if let Some(leader) = self.leader(range) {
            let _ = self.member(leader).host.transfer_leader(range, NodeId(to)).await;
        }
    }

    /// Repeats the leadership transfer until the member `to` leads the range.
    pub async fn give(&self, range: RangeId, to: u128) {
        let given = tokio::time::timeout(Duration::from_secs(90), async {
            while self.leader(range) != Some(to) {
                self.hand_over(range, to).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        given.await.expect("a member comes to lead");
    }

    /// The member that leads a data range and is ready to serve.
    pub fn leader(&self, range: RangeId) -> Option<u128> {
        let leading = self.members.iter().filter(|m| m.leads(range)).map(|m| {
            let term = m.broker.ranges.leadership(range).map(|l| l.borrow().term);
            (term, m.id.0)
        });
        leading.max().map(|(_, id)| id)
    }

    /// Stops a member, and reports its end to the others, as a node's membership task would. They would otherwise wait
    /// a whole lease before they fail a request that they have forwarded to it.
    pub async fn stop(&mut self, id: u128) {
        self.members[id as usize - 1].stop().await;
        for member in &self.members {
            member.broker.forward().leases().member_ended(NodeId(id));
        }
    }
}
