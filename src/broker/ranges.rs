//! The ranges on this node, and how requests wait for a range that is not ready.

use super::BrokerParts;
use super::command::{RangeCommand, RangeResponse};
use super::follower_reads::{FollowerState, GrantedReadLeases};
use super::machine::RangeView;
use crate::work::{self, ENTRY_BYTES};
use arc_swap::ArcSwap;
use bytes::Bytes;
use cluster::catalog::{Catalog, CatalogCommand, CatalogState, MemberPhase, Topic};
use cluster::forward::{CommandCheck, Forward};
use cluster::raft::{Applied, Leadership, ProposeError, Range};
use cluster::routes::Routes;
use futures::TryFutureExt;
use parking_lot::Mutex;
use partition_log::{LogHealth, Logs, Offset};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId, RangeId, SYSTEM_RANGE, TopicId};
use storage::machine::{LogIndex, Payload};
use storage::planted::{self, Bug};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

pub(super) struct LocalRange {
    pub(super) range: Range,
    leadership: watch::Receiver<Leadership>,
    pub(super) view: Arc<RangeView>,
    pub(super) follower: Mutex<FollowerState>,
    pub(super) read_leases: Mutex<GrantedReadLeases>,
}

impl LocalRange {
    pub(super) fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }
}

/// Which member leads a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLocation {
    /// This member leads the range.
    Here,
    /// Another member leads the range.
    At(NodeId),
}

/// Knows which ranges this node holds and which member leads each range, and sends commands to the leaders.
pub struct Ranges {
    pub(super) node: NodeId,
    pub(super) catalog: Catalog,
    pub(super) routes: Routes,
    pub(super) forward: Forward,
    /// How long a request waits for a range that is starting or electing a leader.
    pub(super) wait: Duration,
    replicas: ArcSwap<HashMap<RangeId, Arc<LocalRange>>>,
    /// Signals that a range was added to `replicas`.
    added: watch::Sender<()>,
}

impl Ranges {
    pub(super) fn new(parts: &BrokerParts) -> Self {
        Self {
            node: parts.node,
            catalog: parts.catalog.clone(),
            routes: parts.routes.clone(),
            forward: parts.forward.clone(),
            wait: parts.config.range_wait,
            replicas: ArcSwap::default(),
            added: watch::Sender::default(),
        }
    }

    pub(super) fn insert(&self, range: Range, view: Arc<RangeView>) {
        let leadership = range.leadership();
        let _ = view.leadership.set((self.node, leadership.clone()));
        let replica = Arc::new(LocalRange {
            range,
            leadership,
            view,
            follower: Mutex::default(),
            read_leases: Mutex::default(),
        });
        self.change(|ranges| drop(ranges.insert(replica.range.id(), replica.clone())));
        // Publish the range's leader in the routing table last. A request that creates a topic returns as soon as that
        // table names a leader, so the range must be ready to serve by then.
        self.routes.follow(&replica.range);
        self.added.send_replace(());
    }

    pub(super) async fn until_hosted(&self, id: RangeId) {
        // The wait can't fail, because `self` owns the channel's sender.
        let _ = self.added.subscribe().wait_for(|()| self.get(id).is_some()).await;
    }

    pub(super) fn remove(&self, id: RangeId) {
        self.change(|ranges| drop(ranges.remove(&id)));
    }

    fn change(&self, change: impl Fn(&mut HashMap<RangeId, Arc<LocalRange>>)) {
        self.replicas.rcu(|ranges| {
            let mut ranges = HashMap::clone(ranges);
            change(&mut ranges);
            ranges
        });
    }

    pub(super) fn get(&self, id: RangeId) -> Option<Arc<LocalRange>> {
        self.replicas.load().get(&id).cloned()
    }

    /// The range that a partition belongs to now. This may differ from the range in a `Topic` that was looked up before
    /// a split.
    pub(super) fn current(&self, id: PartitionId) -> Option<RangeId> {
        let catalog = self.catalog.view();
        catalog
            .topic_by_id(id.topic)?
            .partitions
            .get(id.index as usize)
            .copied()
    }

    /// The offset behind the partition's last [gap](cluster::catalog::Gaps), or 0.
    pub(super) fn first_offset(&self, id: PartitionId) -> Offset {
        let catalog = self.catalog.view();
        Offset(
            catalog
                .stored_topic(id.topic)
                .map_or(0, |topic| topic.gaps.first_offset(id.index)),
        )
    }

    /// The term in which this node leads a partition; `None` if it does not.
    pub fn led_term(&self, topic: &Topic, index: u32) -> Option<u64> {
        let id = PartitionId { topic: topic.id, index };
        let replicas = self.replicas.load();
        let term_in = |range: RangeId| {
            let replica = replicas.get(&range)?;
            let now = replica.leadership();
            let leads = now.serves_here || planted::has(Bug::ReadWithoutLeadership);
            (leads && !replica.view.moved.load().contains(&id)).then_some(now.term)
        };
        term_in(*topic.partitions.get(index as usize)?).or_else(|| term_in(self.current(id)?))
    }

    /// This node's replica of a partition's range, if the replica follows a leader and is in sync with that leader.
    pub(super) fn followed(&self, id: PartitionId) -> Option<Arc<LocalRange>> {
        let (_, replica) = self.followed_range(self.current(id)?)?;
        let has_moved = replica.view.moved.load().contains(&id);
        (!has_moved).then_some(replica)
    }

    /// A range's remote leader and this node's replica, if the replica is in sync with that leader.
    pub(super) fn followed_range(&self, range: RangeId) -> Option<(NodeId, Arc<LocalRange>)> {
        let replica = self.get(range)?;
        let table = self.routes.table();
        let leader = table.range(range).filter(|leader| leader.node != self.node)?;
        let is_current = replica.leadership().term == leader.epoch && table.members().is_in_sync(range, self.node);
        (is_current && !replica.view.is_installing.load(Acquire) && !replica.lags()).then_some((leader.node, replica))
    }

    /// Whether another member leads the range, and this node's replica can serve reads instead of the leader.
    pub fn follows(&self, range: RangeId) -> bool {
        self.followed_range(range).is_some()
    }

    /// Whether a replica on this node is installing a snapshot, and so copies records from other members.
    pub fn is_installing(&self) -> bool {
        self.all()
            .values()
            .any(|replica| replica.view.is_installing.load(Acquire))
    }

    pub(super) fn all(&self) -> Arc<HashMap<RangeId, Arc<LocalRange>>> {
        self.replicas.load_full()
    }

    pub(super) fn led_here(&self) -> Vec<(RangeId, Arc<LocalRange>)> {
        let replicas = self.replicas.load();
        let led = replicas.iter().filter(|(_, h)| h.leadership().serves_here);
        led.map(|(id, h)| (*id, h.clone())).collect()
    }

    /// Watches the range's leadership. `None` if this node does not hold the range.
    pub fn leadership(&self, range: RangeId) -> Option<watch::Receiver<Leadership>> {
        self.get(range).map(|replica| replica.leadership.clone())
    }

    /// Resolves once this node leads the range. Waits briefly while the range starts or elects a leader.
    pub async fn wait_for_local_leadership(&self, range: RangeId) -> Result<(), ProposeError> {
        match self.leader(range).await? {
            LeaderLocation::Here => Ok(()),
            LeaderLocation::At(leader) => Err(not_leader(range, Some(leader))),
        }
    }

    /// The range's leader. Waits briefly for an election, unless this node cannot reach a majority.
    pub async fn leader(&self, range: RangeId) -> Result<LeaderLocation, ProposeError> {
        let mut added = self.added.subscribe();
        let mut changed = self.routes.changed();
        let settled = async {
            loop {
                added.borrow_and_update();
                changed.borrow_and_update();
                if self.leads(range) {
                    return Some(LeaderLocation::Here);
                }
                if let Some(node) = self.remote_range_leader(range) {
                    return Some(LeaderLocation::At(node));
                }
                if self.routes.members().no_majority.is_some() {
                    return None;
                }
                tokio::select! {
                    _ = added.changed() => {}
                    _ = changed.changed() => {}
                }
            }
        };
        let deadline = Instant::now() + self.wait;
        let leader = timeout_at(deadline, settled).await.unwrap_or_default();
        leader.ok_or_else(|| not_leader(range, None))
    }

    pub(super) fn leads(&self, range: RangeId) -> bool {
        self.get(range).is_some_and(|replica| replica.leadership().serves_here)
    }

    /// Whether a range that replaces a lost one is still in its first terms. Its records would have a lower
    /// leader epoch than the lost ones.
    pub(super) fn awaits_term(&self, range: RangeId) -> bool {
        let catalog = self.catalog.view();
        catalog.range(range).is_some_and(|row| {
            let replaces_lost = row.ancestors.last().is_some_and(|lost| catalog.was_given_up(*lost));
            replaces_lost
                && self
                    .routes
                    .table()
                    .range(range)
                    .is_none_or(|leader| leader.epoch <= row.min_term)
        })
    }

    pub(super) fn has_leader(&self, range: RangeId) -> bool {
        self.routes.table().range(range).is_some()
    }

    /// The highest term that this node knows any range's leader to have.
    pub(super) fn highest_term(&self) -> u64 {
        let table = self.routes.table();
        let catalog = self.catalog.view();
        let ranges = catalog.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
        ranges.filter_map(|id| Some(table.range(id)?.epoch)).max().unwrap_or(0)
    }

    /// The remote leader of a partition. `None` if this node is the leader or no leader is known.
    pub fn remote_leader(&self, topic: &Topic, index: u32) -> Option<NodeId> {
        let known = *topic
            .partitions
            .get(index as usize)
            .filter(|_| self.led_term(topic, index).is_none())?;
        self.remote_range_leader(self.current(PartitionId { topic: topic.id, index }).unwrap_or(known))
    }

    /// The time limit of one attempt to find a range's leader and commit a command. Without a quorum, a command neither
    /// succeeds nor fails.
    pub(super) fn commit_limit(&self) -> Duration {
        self.wait + self.forward.timing().synced_response()
    }

    fn remote_range_leader(&self, range: RangeId) -> Option<NodeId> {
        let leader = self.routes.table().range(range)?;
        (leader.node != self.node).then_some(leader.node)
    }

    /// The topic of a partition, and this node's replica of the partition's range.
    pub(super) fn topic_and_replica(&self, id: PartitionId) -> Option<(Arc<Topic>, Arc<LocalRange>)> {
        let topic = self.catalog.view().stored_topic(id.topic)?.clone();
        let replica = self.get(*topic.partitions.get(id.index as usize)?)?;
        Some((topic, replica))
    }

    /// The other members with a replica of this range, according to either Raft's membership or the catalog. Both are
    /// needed: only Raft lists replicas that are being removed, and only the catalog lists those about to be added.
    pub(super) fn other_replicas(&self, replica: &LocalRange) -> BTreeSet<NodeId> {
        let mut nodes = replica.range.members();
        nodes.extend(
            self.catalog
                .view()
                .range(replica.range.id())
                .iter()
                .flat_map(|row| &row.voters),
        );
        nodes.remove(&self.node);
        nodes
    }

    /// The other members that have joined the store. Each may still have a replica of any range.
    pub(super) fn other_members(&self) -> BTreeSet<NodeId> {
        let catalog = self.catalog.view();
        let joined = catalog.members().filter(|member| member.phase == MemberPhase::Joined);
        joined
            .filter_map(|member| member.node)
            .filter(|node| *node != self.node)
            .collect()
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.all()
            .values()
            .next()
            .is_some_and(|replica| replica.range.space().full)
    }

    /// Submits a command to the range's leader, which may be remote. Waits briefly if the range has no leader. Once
    /// this returns `Ok`, the command is ordered before all later commands of this caller.
    pub(super) async fn submit(
        &self,
        id: RangeId,
        command: Payload,
    ) -> Result<impl Future<Output = Result<Bytes, ProposeError>> + Send + use<>, ProposeError> {
        let deadline = Instant::now() + self.wait;
        let bytes = command.size();
        let response = self.forward.submit(id, command, deadline).await?;
        work::count(|work| work.stored += bytes);
        Ok(response.map_ok(|applied| applied.response))
    }

    /// Submits a command and waits for the response. Retries if leadership has moved to another member.
    pub(super) async fn propose(&self, id: RangeId, command: RangeCommand) -> Result<Bytes, ProposeError> {
        Ok(self.propose_at(id, command).await?.response)
    }

    /// Like [`Self::propose`], but also returns the command's Raft log index.
    pub(super) async fn propose_at(&self, id: RangeId, command: RangeCommand) -> Result<Applied, ProposeError> {
        let deadline = Instant::now() + self.wait;
        let command = Payload::head(command.encode());
        // Count first, because the caller may stop waiting for a command that is applied later.
        work::count(|work| work.stored += ENTRY_BYTES + command.size());
        self.forward.propose(id, command, deadline).await
    }

    /// Proposes a deletion, which is safe to repeat. It times out, so that a range that can't commit does not delay
    /// deletions in other ranges.
    pub(super) async fn delete(&self, id: RangeId, command: RangeCommand) -> Result<Applied, ProposeError> {
        let response = timeout(self.commit_limit(), self.propose_at(id, command)).await;
        response.unwrap_or(Err(ProposeError::Unknown("no majority of the range responded in time")))
    }

    /// Raises the log starts of partitions in a range. Returns the command's index and each partition's new log start,
    /// which is `None` if the range no longer has that partition.
    pub(super) async fn trim(
        &self,
        range: RangeId,
        trims: Vec<(PartitionId, Offset)>,
    ) -> Result<(LogIndex, Vec<Option<Offset>>), ProposeError> {
        let count = trims.len();
        let Applied { index, response } = self.delete(range, RangeCommand::TrimLogStart(trims)).await?;
        let log_starts = RangeResponse::decode(&response).log_starts;
        if log_starts.len() != count {
            return Err(ProposeError::Unknown("the range's response cannot be read"));
        }
        Ok((index, log_starts))
    }

    /// Removes a dropped topic's data and committed offsets from a range. If the backup still needs the topic, the
    /// range keeps the data and offsets for now, and refuses further changes to the topic.
    pub(super) async fn drop_in_range(&self, range: RangeId, topic: TopicId) {
        let command = if self.catalog.view().is_deleted(topic) {
            RangeCommand::DropTopic(topic)
        } else {
            RangeCommand::CloseTopic(topic)
        };
        if let Err(error) = self.delete(range, command).await {
            tracing::info!(%range, %topic, %error, "can't remove the dropped topic from a range yet, will retry");
        }
    }
}

/// The partitions in `range` of the topics that satisfy `is_wanted`.
pub(super) fn partitions_of(
    catalog: &CatalogState,
    range: RangeId,
    is_wanted: impl Fn(&Topic) -> bool,
) -> impl Iterator<Item = (&Arc<Topic>, PartitionId)> {
    catalog
        .topics()
        .filter(move |topic| is_wanted(topic))
        .flat_map(move |topic| {
            let in_range = topic.partitions.iter().zip(0..).filter(move |(of, _)| **of == range);
            in_range.map(move |(_, index)| (topic, PartitionId { topic: topic.id, index }))
        })
}

/// Builds the check that this node runs, as a range's leader, before it accepts a command.
///
/// The node must be able to decode the command. A member with a newer release may forward a command that this release
/// does not know, and committing it would stop all nodes of this release. For a command with records, the node must
/// also be able to write its logs.
pub fn command_check(logs: &Logs) -> CommandCheck {
    let health = logs.health();
    Arc::new(move |range, command| {
        let newer = match range {
            SYSTEM_RANGE => CatalogCommand::is_newer(&command.head),
            _ => RangeCommand::is_newer(&command.head),
        };
        if newer {
            tracing::warn!(%range, "refused a command of a newer version: upgrade this node");
            return Err(not_leader(range, None));
        }
        match &*health.borrow() {
            _ if !command.has_records() => Ok(()),
            LogHealth::Good => Ok(()),
            LogHealth::Full => Err(ProposeError::NoSpace),
            LogHealth::Failed(why) => Err(ProposeError::Fatal(why.clone())),
        }
    })
}

pub(super) fn not_leader(range: RangeId, leader: Option<NodeId>) -> ProposeError {
    ProposeError::NotLeader { range, leader }
}
