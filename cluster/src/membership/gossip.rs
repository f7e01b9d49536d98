//! Status reports that members exchange, and the view of the cluster derived from them.

use super::commits::EarlierCommits;
use crate::catalog::{CatalogProgress, ReportedAddresses};
use crate::peer::BrokenLinks;
use crate::peer::proto::MemberLoad;
use crate::raft::{DiskState, MemberProgress, RangeProgress, StateDigest};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{BrokerId, NodeId, RangeId, SYSTEM_RANGE};
use storage::machine::RangeUsage;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A member without a report for this long counts as silent.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(3);
/// A member silent for this long is hidden from clients. Longer than an election, so that a busy leader stays visible.
pub(super) const HIDDEN_AFTER: Duration = Duration::from_secs(6);
/// Interval between a member's reports. Twice as long while nothing changes.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Replication status of a range's member, as the range's leader reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Whether it votes.
    pub voter: bool,
    /// Number of entries it lacks.
    pub lag_entries: u64,
    /// Bytes it lacks, as far as the leader knows.
    pub lag_bytes: u64,
    /// Whether the leader receives answers from it.
    pub heard: bool,
    /// Whether it lacks entries that the leader has purged. It then starts from a snapshot and copies record data from
    /// other members. `lag_bytes` does not include that data.
    pub is_copying: bool,
    /// Whether it lacks entries that were committed at the leader's previous report.
    pub lacks_committed: bool,
    /// Whether it lacks entries that were committed several seconds ago.
    pub is_stalled: bool,
}

impl ReplicaReport {
    /// Whether it is close enough to the end of the log to become a voter or leader.
    pub fn is_caught_up(&self) -> bool {
        !self.is_copying && self.lag_entries <= super::steps::NEAR_ENTRIES && self.lag_bytes <= super::steps::NEAR_BYTES
    }
}

/// A range, as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeReport {
    /// The leader's term.
    pub term: u64,
    /// All members, including the leader.
    pub members: BTreeMap<NodeId, ReplicaReport>,
    /// What the leader's replica stores and serves.
    pub usage: RangeUsage,
}

impl RangeReport {
    /// The report of the range's leader, without the usage.
    pub fn of(progress: &RangeProgress, committed: EarlierCommits) -> Self {
        let last = progress.last.map_or(0, |last| last + 1);
        let member = |member: &MemberProgress| ReplicaReport {
            voter: member.voter,
            lag_entries: last.saturating_sub(member.matched.map_or(0, |matched| matched + 1)),
            lag_bytes: member.lag_bytes,
            heard: member.silent_for.is_some_and(|silent| silent < SILENT_AFTER),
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

    /// The voters.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.members
            .iter()
            .filter(|(_, member)| member.voter)
            .map(|(node, _)| *node)
    }

    /// Voters that answer the leader and are close to the end of its log, in entries, bytes and time.
    pub fn in_sync(&self) -> BTreeSet<NodeId> {
        let members = self.members.iter();
        let in_sync =
            members.filter(|(_, member)| member.voter && member.heard && member.is_caught_up() && !member.is_stalled);
        in_sync.map(|(node, _)| *node).collect()
    }

    /// Whether exactly these nodes belong to the range, all of them vote, and none still copies data.
    pub fn settled_on(&self, voters: &[NodeId]) -> bool {
        let whole = |node: &NodeId| {
            self.members
                .get(node)
                .is_some_and(|member| member.voter && !member.is_copying)
        };
        self.members.len() == voters.len() && voters.iter().all(whole)
    }
}

/// The status report of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusReport {
    /// Its client addresses.
    pub client_addresses: ReportedAddresses,
    /// The ranges it leads.
    pub led: BTreeMap<RangeId, RangeReport>,
    /// Whether it is stopping. It then must not get ranges or leadership.
    pub stopping: bool,
    /// The newest store version that its build supports.
    pub supported_store_version: u32,
    /// The time of its clock, milliseconds since the epoch; 0 if not reported.
    pub clock_ms: i64,
    /// Why declared members can't join. Reported by the catalog's leader, which adopts them.
    pub join_errors: BTreeMap<BrokerId, String>,
    /// What it does and uses; `None` while it starts.
    pub load: Option<MemberLoad>,
    /// Unless it is healthy, the member must not get leadership.
    pub disk: DiskState,
    /// How far its catalog is.
    pub catalog: CatalogProgress,
    /// Recent digests of its replicas.
    pub digests: Vec<(RangeId, StateDigest)>,
    /// The bytes that its new replicas have so far, and those that install a snapshot.
    pub copied: BTreeMap<RangeId, u64>,
    /// Bytes per second that it has fetched from other replicas recently.
    pub fetch_rate: u64,
    /// See [`NodeStatus::process`](crate::peer::NodeStatus::process).
    pub process: u64,
    /// The durable end of its write-ahead log; 0 while it starts.
    pub log_end: u64,
    /// The ranges in which it knows of damaged records.
    pub damaged_ranges: BTreeSet<RangeId>,
    /// Whether it could not start from its files as they are now.
    pub has_damaged_data_dir: bool,
    /// The members that it can't call directly.
    pub broken_links: BrokenLinks,
}

/// The last report of each member, and when it arrived.
type LastReports = BTreeMap<NodeId, (Arc<StatusReport>, Instant)>;

/// The last reports of all members. Cheap to clone; all clones share their state.
#[derive(Clone, Default)]
pub struct Gossip {
    reported: Arc<Mutex<LastReports>>,
    /// Members whose process has ended since their last report.
    ended: Arc<Mutex<BTreeSet<NodeId>>>,
    one_ended: Arc<Notify>,
}

/// A snapshot of the reports.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The last report of every member that sent one.
    pub reports: BTreeMap<NodeId, Arc<StatusReport>>,
    /// Members with a recent report.
    pub live: BTreeSet<NodeId>,
    /// Members that are away for so long that others take their place. Only the controller sets them.
    pub absent: BTreeSet<NodeId>,
    /// For each range, the latest term in which a live member reports to lead it, and that member.
    leaders: BTreeMap<RangeId, (u64, NodeId)>,
}

impl Gossip {
    /// Stores a report of `node`.
    pub fn put(&self, node: NodeId, report: StatusReport) {
        self.ended.lock().remove(&node);
        self.reported.lock().insert(node, (Arc::new(report), Instant::now()));
    }

    /// Notes that the process of `node` has ended.
    pub fn set_ended(&self, node: NodeId) {
        self.ended.lock().insert(node);
        self.one_ended.notify_one();
    }

    /// Resolves after a call of [`Self::set_ended`]. For one task only.
    pub async fn until_one_ends(&self) {
        self.one_ended.notified().await;
    }

    /// The members whose process is known to have ended since their last report.
    pub fn ended(&self) -> BTreeSet<NodeId> {
        self.ended.lock().clone()
    }

    /// Members with a recent report, whose process is not known to have ended.
    pub fn running(&self) -> BTreeSet<NodeId> {
        &self.reporting_within(SILENT_AFTER) - &*self.ended.lock()
    }

    /// Members with a report within `silence`.
    pub fn reporting_within(&self, silence: Duration) -> BTreeSet<NodeId> {
        let reported = self.reported.lock();
        let lately = reported.iter().filter(|(_, (_, at))| at.elapsed() < silence);
        lately.map(|(node, _)| *node).collect()
    }

    /// Removes reports of former members.
    pub fn retain(&self, members: impl Fn(NodeId) -> bool) {
        self.reported.lock().retain(|node, _| members(*node));
        self.ended.lock().retain(|node| members(*node));
    }

    /// The current clock times of the other members, from recent reports. Milliseconds since the epoch.
    ///
    /// A former member does not count. Its successor may run on the same machine, whose clock would get two votes.
    pub fn clocks(&self, me: NodeId, is_member: impl Fn(NodeId) -> bool) -> Vec<i64> {
        let reported = self.reported.lock();
        let others = reported.iter().filter(|(node, _)| **node != me && is_member(**node));
        let lately = others.filter(|(_, (report, at))| report.clock_ms > 0 && at.elapsed() < SILENT_AFTER);
        lately
            .map(|(_, (report, at))| report.clock_ms.saturating_add(at.elapsed().as_millis() as i64))
            .collect()
    }

    /// The current snapshot.
    pub fn seen(&self) -> ClusterView {
        self.seen_within(SILENT_AFTER)
    }

    /// The same; members with a report within `silence` count as live.
    pub fn seen_within(&self, silence: Duration) -> ClusterView {
        self.view(self.reporting_within(silence))
    }

    /// The same; only [running](Self::running) members count as live.
    pub fn seen_running(&self) -> ClusterView {
        self.view(self.running())
    }

    fn view(&self, live: BTreeSet<NodeId>) -> ClusterView {
        let reported = self.reported.lock();
        let reports = reported.iter().map(|(node, (report, _))| (*node, report.clone()));
        ClusterView::new(reports.collect(), live)
    }
}

impl ClusterView {
    /// The view with these reports, of which those of `live` are recent.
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

    /// The latest leader's report of a range, if it is recent.
    pub fn range(&self, range: RangeId) -> Option<&RangeReport> {
        self.reports.get(&self.leading(range)?)?.led.get(&range)
    }

    /// Why a declared member can't join, if known.
    pub fn join_error(&self, member: BrokerId) -> Option<&String> {
        self.reports.get(&self.leading(SYSTEM_RANGE)?)?.join_errors.get(&member)
    }

    /// The member that has sent [`Self::range`].
    pub fn leading(&self, range: RangeId) -> Option<NodeId> {
        self.leaders.get(&range).map(|(_, node)| *node)
    }

    /// Members that this node or any range's leader hears. A single broken link hides no member.
    pub fn heard(&self) -> BTreeSet<NodeId> {
        let live = self.live.iter().filter_map(|node| self.reports.get(node));
        let reports = live.flat_map(|report| report.led.values());
        let members = reports.flat_map(|report| &report.members);
        let heard = members.filter(|(_, member)| member.heard).map(|(node, _)| *node);
        heard.chain(self.live.iter().copied()).collect()
    }

    /// The members that have not started their ranges yet. Until then, a member sends an empty report.
    pub fn starting(&self) -> BTreeSet<NodeId> {
        let empty = self
            .reports
            .iter()
            .filter(|(_, report)| report.supported_store_version == 0);
        empty.map(|(node, _)| *node).collect()
    }

    /// Whether the node reported that it is stopping.
    pub fn stopping(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.stopping)
    }

    /// The last report of a member, if it is recent.
    pub fn recent(&self, node: NodeId) -> Option<&StatusReport> {
        self.reports.get(self.live.get(&node)?).map(Arc::as_ref)
    }

    /// What a live member does and uses.
    pub fn load(&self, node: NodeId) -> Option<&MemberLoad> {
        self.recent(node)?.load.as_ref()
    }

    /// The state of a member's disk. That of a silent member counts as healthy.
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

    /// Regression test: a learner without gigabytes of purged data counted as caught up, became a voter, and lost its
    /// sources.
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
            RangeReport::of(&progress, EarlierCommits::default())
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
