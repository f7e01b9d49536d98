//! Status reports that members exchange, and the view of the cluster derived from them.

use super::commits::EarlierCommits;
use super::slow_link::LinkReport;
use crate::catalog::{CatalogProgress, ReportedAddresses};
use crate::liveness::Liveness;
use crate::peer::BrokenLinks;
use crate::raft::{DiskState, MemberProgress, RangeProgress, StateDigest};
use crate::timing::Timing;
use parking_lot::Mutex;
use proto::MemberLoad;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{BrokerId, NodeId, RangeId, SYSTEM_RANGE};
use storage::machine::RangeUsage;
use tokio::time::Instant;

/// The interval between a member's status reports. It is twice as long once nothing has changed for a while.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Replication status of a range's member, as the range's leader reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaReport {
    pub voter: bool,
    /// The number of log entries that the replica lacks.
    pub lag_entries: u64,
    /// The bytes of log entries that the replica lacks, as far as the leader knows.
    pub lag_bytes: u64,
    /// Whether the replica has responded to the leader recently.
    pub heard: bool,
    /// Whether the replica lacks entries that the leader has purged. The replica then starts from a snapshot, and
    /// copies the records from other members. `lag_bytes` does not include these records.
    pub is_copying: bool,
    /// Whether the replica lacks entries that were already committed when the leader made its previous status report.
    pub lacks_committed: bool,
    /// Whether the replica lacks entries that were committed several seconds ago.
    pub is_stalled: bool,
}

impl ReplicaReport {
    /// Whether the replica is close enough to the end of the log to become a voter or the leader.
    pub fn is_caught_up(&self) -> bool {
        !self.is_copying && self.lag_entries <= crate::raft::NEAR_ENTRIES && self.lag_bytes <= crate::raft::NEAR_BYTES
    }
}

/// The status of a range, which its leader includes in its status reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeReport {
    /// The leader's term.
    pub term: u64,
    /// The state of each replica of the range, including the leader's.
    pub members: BTreeMap<NodeId, ReplicaReport>,
    /// The stored bytes and the traffic of the leader's replica.
    pub usage: RangeUsage,
}

impl RangeReport {
    /// Builds the report of a range that this node leads. `usage` is left at its default.
    pub fn of(progress: &RangeProgress, committed: EarlierCommits, timing: Timing) -> Self {
        let last = progress.last.map_or(0, |last| last + 1);
        let member = |member: &MemberProgress| ReplicaReport {
            voter: member.voter,
            lag_entries: last.saturating_sub(member.matched.map_or(0, |matched| matched + 1)),
            lag_bytes: member.lag_bytes,
            heard: member.silent_for.is_some_and(|silent| silent < timing.response()),
            is_copying: member.matched < progress.purged,
            lacks_committed: member.matched < committed.previous,
            is_stalled: member.matched < committed.overdue,
        };
        Self {
            term: progress.term,
            members: progress.members.iter().map(|(node, m)| (*node, member(m))).collect(),
            usage: RangeUsage::default(),
        }
    }

    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.members
            .iter()
            .filter(|(_, member)| member.voter)
            .map(|(node, _)| *node)
    }

    /// The voters that respond to the leader and are close to the end of its log, measured in entries, bytes and time.
    pub fn in_sync(&self) -> BTreeSet<NodeId> {
        let members = self.members.iter();
        let in_sync =
            members.filter(|(_, member)| member.voter && member.heard && member.is_caught_up() && !member.is_stalled);
        in_sync.map(|(node, _)| *node).collect()
    }

    /// Whether exactly these nodes belong to the range, and all of them vote.
    pub fn consists_of(&self, voters: &[NodeId]) -> bool {
        let votes = |node: &NodeId| self.members.get(node).is_some_and(|member| member.voter);
        self.members.len() == voters.len() && voters.iter().all(votes)
    }

    /// Whether the range [consists of](Self::consists_of) these voters, and none still copies data.
    pub fn settled_on(&self, voters: &[NodeId]) -> bool {
        self.consists_of(voters) && self.members.values().all(|member| !member.is_copying)
    }
}

/// The status report of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusReport {
    pub client_addresses: ReportedAddresses,
    /// The ranges that the member leads.
    pub led: BTreeMap<RangeId, RangeReport>,
    /// Whether the member is stopping. A stopping member must not get replicas or leaderships.
    pub stopping: bool,
    /// The newest store version that the member's build supports.
    pub supported_store_version: u32,
    /// The time on the member's clock, in milliseconds since the epoch; 0 if not reported.
    pub clock_ms: i64,
    /// Why declared members can't join. Only the catalog's leader reports this, because it adopts new members.
    pub join_errors: BTreeMap<BrokerId, String>,
    /// The member's activity and resource usage; `None` while the member starts.
    pub load: Option<MemberLoad>,
    /// The state of the member's disk.
    pub disk: DiskState,
    /// How long the slowest recent writes to the member's disks took.
    pub write_latency: Option<Duration>,
    /// How up to date the member's replica of the catalog is: its version, and the version of the last change of
    /// permissions.
    pub catalog: CatalogProgress,
    /// Recent hashes of the state of the member's replicas. Members compare them to detect a replica that has diverged.
    pub digests: Vec<(RangeId, StateDigest)>,
    /// The bytes copied so far, for each of the member's replicas that has no vote yet or is installing a snapshot.
    pub copied: BTreeMap<RangeId, u64>,
    /// The rate at which the member has recently fetched from other replicas, in bytes per second.
    pub fetch_rate: u64,
    /// A random number that changes each time the member restarts. See
    /// [`NodeStatus::process`](crate::peer::NodeStatus::process).
    pub process: u64,
    /// The byte position up to which the member's write-ahead log is durable; 0 while the member starts.
    pub log_end: u64,
    /// The ranges in which the member has found damaged records.
    pub damaged_ranges: BTreeSet<RangeId>,
    /// Whether the member's files are so damaged that it could not restart from them.
    pub has_damaged_data_dir: bool,
    /// The peers that the member can't call directly.
    pub broken_links: BrokenLinks,
    /// How fast the member can send. Release 0.2.0 does not report it.
    pub link: LinkReport,
}

impl StatusReport {
    /// Whether the member has started its ranges and opened its client ports.
    pub fn serves_clients(&self) -> bool {
        self.load.as_ref().is_some_and(|load| load.starting.is_none())
    }
}

/// The last report of each member, and when it arrived.
type LastReports = BTreeMap<NodeId, (Arc<StatusReport>, Instant)>;

/// The last reports of all members. Cheap to clone; all clones share their state.
#[derive(Clone, Default)]
pub struct Gossip {
    reported: Arc<Mutex<LastReports>>,
    liveness: Liveness,
    pub(super) timing: Timing,
}

/// A snapshot of the status reports of all members.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The last report of every member that sent one.
    pub reports: BTreeMap<NodeId, Arc<StatusReport>>,
    /// Members with a recent report.
    pub live: BTreeSet<NodeId>,
    /// The members that have been silent for so long that their replicas are reassigned to other members. Only the
    /// controller fills this set.
    pub absent: BTreeSet<NodeId>,
    /// The term and the leader of each range. If several live members report that they lead a range, the highest term
    /// wins.
    leaders: BTreeMap<RangeId, (u64, NodeId)>,
}

impl Gossip {
    pub fn new(liveness: Liveness, timing: Timing) -> Self {
        let reported = Arc::default();
        Self {
            reported,
            liveness,
            timing,
        }
    }

    /// Stores a report of `node`.
    pub fn put(&self, node: NodeId, report: StatusReport) {
        self.reported.lock().insert(node, (Arc::new(report), Instant::now()));
    }

    /// The members that respond, and whose last report is recent enough to act on.
    pub fn running(&self) -> BTreeSet<NodeId> {
        &self.reporting_within(self.timing.response()) - &self.liveness.unresponsive()
    }

    /// The members whose last status report arrived less than `silence` ago.
    pub fn reporting_within(&self, silence: Duration) -> BTreeSet<NodeId> {
        let reported = self.reported.lock();
        let lately = reported.iter().filter(|(_, (_, at))| at.elapsed() < silence);
        lately.map(|(node, _)| *node).collect()
    }

    /// Removes the status reports of the nodes for which `members` returns false.
    pub fn retain(&self, members: impl Fn(NodeId) -> bool) {
        self.reported.lock().retain(|node, _| members(*node));
    }

    /// The current times on the other members' clocks, in milliseconds since the epoch, estimated from their recent
    /// reports.
    ///
    /// Nodes that are no longer members are left out. A replacement node may run on the same machine as its
    /// predecessor, and that machine's clock would then count twice.
    pub fn clocks(&self, me: NodeId, is_member: impl Fn(NodeId) -> bool) -> Vec<i64> {
        let reported = self.reported.lock();
        let others = reported.iter().filter(|(node, _)| **node != me && is_member(**node));
        let lately = others.filter(|(_, (report, at))| report.clock_ms > 0 && at.elapsed() < self.timing.response());
        lately
            .map(|(_, (report, at))| report.clock_ms.saturating_add(at.elapsed().as_millis() as i64))
            .collect()
    }

    /// A snapshot of the reports, in which the [running](Self::running) members count as live.
    pub fn seen(&self) -> ClusterView {
        self.view(self.running())
    }

    /// Like [`Self::seen`], but also keeps the last reports of members that have just gone down. Clients thus see the
    /// replicas of a range as unchanged during its election.
    pub fn recently_seen(&self) -> ClusterView {
        self.view(self.reporting_within(self.timing.response()))
    }

    fn view(&self, live: BTreeSet<NodeId>) -> ClusterView {
        let reported = self.reported.lock();
        let reports = reported.iter().map(|(node, (report, _))| (*node, report.clone()));
        ClusterView::new(reports.collect(), live)
    }
}

impl ClusterView {
    /// Builds a view from the last report of each member. `live` has the members whose reports are recent.
    pub fn new(reports: BTreeMap<NodeId, Arc<StatusReport>>, live: BTreeSet<NodeId>) -> Self {
        let mut leaders = BTreeMap::new();
        for (node, report) in reports.iter().filter(|(node, _)| live.contains(node)) {
            for (range, led) in &report.led {
                let latest = leaders.entry(*range).or_insert((led.term, *node));
                *latest = (led.term, *node).max(*latest);
            }
        }
        let absent = BTreeSet::new();
        Self {
            reports,
            live,
            absent,
            leaders,
        }
    }

    /// The report on a range from its latest leader, if that leader has reported recently.
    pub fn range(&self, range: RangeId) -> Option<&RangeReport> {
        self.reports.get(&self.leading(range)?)?.led.get(&range)
    }

    /// Why a declared member can't join, if known.
    pub fn join_error(&self, member: BrokerId) -> Option<&String> {
        self.reports.get(&self.leading(SYSTEM_RANGE)?)?.join_errors.get(&member)
    }

    /// The live member that reports leading `range` in the highest term. `None` if no live member reports leading it.
    pub fn leading(&self, range: RangeId) -> Option<NodeId> {
        self.leaders.get(&range).map(|(_, node)| *node)
    }

    /// The members that this node or the leader of any range has heard from recently. The leaders are included so that
    /// a member does not seem down just because its link to this node is broken.
    pub fn heard(&self) -> BTreeSet<NodeId> {
        let live = self.live.iter().filter_map(|node| self.reports.get(node));
        let reports = live.flat_map(|report| report.led.values());
        let members = reports.flat_map(|report| &report.members);
        let heard = members.filter(|(_, member)| member.heard).map(|(node, _)| *node);
        heard.chain(self.live.iter().copied()).collect()
    }

    /// Whether the node reported that it is stopping.
    pub fn stopping(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.stopping)
    }

    /// The last report of a member, if it is recent.
    pub fn recent(&self, node: NodeId) -> Option<&StatusReport> {
        self.reports.get(self.live.get(&node)?).map(Arc::as_ref)
    }

    /// The activity and resource usage of a live member.
    pub fn load(&self, node: NodeId) -> Option<&MemberLoad> {
        self.recent(node)?.load.as_ref()
    }

    /// The state of a member's disk. The disk of a silent member counts as healthy.
    pub fn disk(&self, node: NodeId) -> DiskState {
        self.recent(node).map(|report| report.disk).unwrap_or_default()
    }

    /// The replication status of a range's replica on a node.
    pub fn replica(&self, range: RangeId, node: NodeId) -> Option<&ReplicaReport> {
        self.range(range)?.members.get(&node)
    }

    /// The bytes that a node must still copy before it can vote in a range.
    pub fn bytes_left(&self, range: RangeId, node: NodeId) -> u64 {
        let Some(report) = self.range(range) else { return 0 };
        match report.members.get(&node) {
            Some(replica) if replica.voter || replica.is_caught_up() => 0,
            _ => {
                let copied = self.recent(node).and_then(|report| report.copied.get(&range));
                report.usage.bytes.saturating_sub(copied.copied().unwrap_or(0))
            }
        }
    }

    /// Number of ranges that a node leads, as far as known.
    pub fn led(&self, node: NodeId) -> usize {
        self.leaders.values().filter(|(_, leader)| *leader == node).count()
    }

    /// The replication status of a node in every range it holds, as far as known.
    pub fn replicas(&self, node: NodeId) -> impl Iterator<Item = &ReplicaReport> {
        self.leaders.keys().filter_map(move |range| self.replica(*range, node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_clock_of_a_former_member_has_no_vote() {
        let gossip = Gossip::default();
        for (node, clock_ms) in [(1, 10), (2, 20), (3, 30)] {
            let report = StatusReport {
                clock_ms,
                ..StatusReport::default()
            };
            gossip.put(NodeId(node), report);
        }
        assert_eq!(gossip.clocks(NodeId(1), |node| node != NodeId(2)), [30]);
    }

    /// Regression test: a learner that still lacked gigabytes of records from purged entries counted as caught up. It
    /// became a voter, and the replicas that it was copying from were removed.
    #[test]
    fn a_member_that_fetches_data_is_not_caught_up() {
        let member = |matched| MemberProgress {
            voter: true,
            matched,
            lag_bytes: 10,
            silent_for: Some(Duration::ZERO),
        };
        let voters = [NodeId(1), NodeId(2)];
        let report = |matched| {
            let progress = RangeProgress {
                term: 3,
                last: Some(120),
                purged: Some(100),
                committed: Some(120),
                members: voters.into_iter().zip([member(Some(120)), member(matched)]).collect(),
                joint: None,
            };
            RangeReport::of(&progress, EarlierCommits::default(), Timing::default())
        };
        for matched in [None, Some(99)] {
            let report = report(matched);
            assert!(!report.members[&NodeId(2)].is_caught_up());
            assert!(!report.settled_on(&voters));
        }
        let report = report(Some(100));
        assert!(report.members[&NodeId(2)].is_caught_up());
        assert!(report.settled_on(&voters));
        assert!(!report.settled_on(&voters[..1]), "another belongs to it");
    }
}
