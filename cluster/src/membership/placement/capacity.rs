//! How many bytes of replicas each disk should hold, and how many it may take.

use super::super::gossip::ClusterView;
use crate::catalog::CatalogState;
use proto::MemberLoad;
use std::collections::{BTreeMap, VecDeque};
use storage::ids::NodeId;

/// Other files reduce a member's share once they would make its disk this much fuller than the mean.
const MAX_ABOVE_MEAN: f64 = 0.05;
/// Up to this used fraction, other files don't reduce a member's share, so that a new store uses all its members.
const NEARLY_EMPTY: f64 = 0.25;
/// While all records of the store would take less than this fraction of a disk, they only have to fit. A development
/// machine can thus form a cluster, however full its disk is.
const NEGLIGIBLE: f64 = 0.01;
/// The number of samples that are kept for each member. They cover about a minute.
const SAMPLES: usize = 20;

/// Why a member gets a replica. The more urgent the reason, the fuller its disk may become.
#[derive(Clone, Copy)]
pub(super) enum MoveReason {
    /// Up to 80 %.
    Balance,
    /// A range lacks a replica, or one in another rack. Up to 90 %.
    Healing,
    /// The member had the range before its disk was replaced. Up to the headroom.
    Return,
}

/// A member's disk, in bytes.
#[derive(Clone, Copy)]
pub(super) struct DiskSpace {
    pub size: f64,
    /// What remains once the running and the planned copies are complete. Replicas that move away don't add to it,
    /// because they are deleted only later.
    pub free: f64,
    /// What is used by anything but replicas. Negative if replicas take less than their size on this volume.
    other_files: f64,
    headroom: f64,
    is_store_negligible: bool,
}

impl DiskSpace {
    /// The bytes that must stay free. On a small disk, writes would stop before the usual percentage is reached.
    fn reserve(&self, reason: MoveReason) -> f64 {
        let fraction = match reason {
            _ if self.is_store_negligible => 0.0,
            MoveReason::Balance => 0.2,
            MoveReason::Healing => 0.1,
            MoveReason::Return => 0.0,
        };
        (fraction * self.size).max(self.headroom + fraction * self.size / 2.0)
    }

    /// Whether the disk may take this many more bytes.
    pub fn fits(&self, bytes: u64, reason: MoveReason) -> bool {
        self.free - bytes as f64 >= self.reserve(reason)
    }

    /// Whether the running copies may go on. They get a little more space than new ones, so that a small change of the
    /// free space does not cancel and restart them.
    pub fn may_finish_copies(&self, reason: MoveReason) -> bool {
        self.free >= 0.8 * self.reserve(reason)
    }

    /// The bytes of replicas beyond which the member gives ranges to others.
    pub fn ceiling(&self) -> u64 {
        (self.size - self.reserve(MoveReason::Balance) - self.other_files) as u64
    }
}

/// Divides `total` bytes among the disks of the racks, in the order of `racks.concat()`. No rack gets more than
/// `rack_limit`, because the replicas of a range must be in different racks.
pub(super) fn shares(racks: &[Vec<DiskSpace>], total: f64, rack_limit: f64) -> Vec<f64> {
    let unlimited = shares_by_size(&racks.concat(), total);
    let mut first = 0;
    for (at, rack) in racks.iter().enumerate() {
        if racks.len() > 1 && unlimited[first..][..rack.len()].iter().sum::<f64>() > rack_limit {
            let others = [&racks[..at], &racks[at + 1..]].concat();
            let mut shares = shares(&others, total - rack_limit, rack_limit);
            shares.splice(first..first, shares_by_size(rack, rack_limit));
            return shares;
        }
        first += rack.len();
    }
    unlimited
}

/// Divides `total` bytes among the disks by their sizes, except where other files would make a disk clearly fuller than
/// the rest.
fn shares_by_size(disks: &[DiskSpace], total: f64) -> Vec<f64> {
    let mut size_left: f64 = disks.iter().map(|disk| disk.size).sum();
    let mean = (total + disks.iter().map(|disk| disk.other_files).sum::<f64>()) / size_left;
    let most = |at: usize| {
        let fraction = NEARLY_EMPTY.max(mean + MAX_ABOVE_MEAN) - disks[at].other_files / disks[at].size;
        fraction.max(0.0)
    };
    let mut tightest_first = Vec::from_iter(0..disks.len());
    tightest_first.sort_by(|one, other| most(*one).total_cmp(&most(*other)));
    let mut bytes_left = total;
    let mut shares = vec![0.0; disks.len()];
    for at in tightest_first {
        let size = disks[at].size;
        let bytes = size * most(at).min(bytes_left / size_left.max(size));
        shares[at] = bytes;
        bytes_left -= bytes;
        size_left -= size;
    }
    shares
}

/// Recent samples of each member's disk.
///
/// Space returns only a while after a replica or a topic is deleted. Meanwhile it looks as if other files had grown,
/// and the member would give up one range after another. So a rise of other files counts only once it has lasted.
#[derive(Clone, Default)]
pub struct DiskHistory(BTreeMap<NodeId, VecDeque<DiskSample>>);

#[derive(Clone, Copy)]
struct DiskSample {
    size: f64,
    other_files: f64,
}

/// The free and the total bytes of the volume that new replicas are copied to.
fn volume(load: &MemberLoad) -> (u64, u64) {
    match load.topics_disk_size {
        0 => (load.disk_free, load.disk_size.max(load.disk_free)),
        size => (load.topics_disk_free, size),
    }
}

impl DiskSample {
    fn take(state: &CatalogState, seen: &ClusterView, node: NodeId) -> Option<Self> {
        let report = seen.reports.get(&node)?;
        let (free, size) = volume(report.load.as_ref()?);
        let stored = state.ranges().filter_map(|row| {
            let complete = || {
                seen.range(row.id)
                    .filter(|range| range.members.get(&node).is_some_and(|replica| replica.voter))
            };
            report
                .copied
                .get(&row.id)
                .copied()
                .or_else(|| Some(complete()?.usage.bytes))
        });
        Some(Self {
            size: size.max(1) as f64,
            other_files: size.saturating_sub(free) as f64 - stored.sum::<u64>() as f64,
        })
    }
}

impl DiskHistory {
    /// Takes a sample of each live member. Call this every few seconds.
    pub fn record(&mut self, state: &CatalogState, seen: &ClusterView) {
        self.0.retain(|node, _| state.member(*node).is_some());
        for node in state.data_members().filter(|node| seen.live.contains(node)) {
            // The size of a range without a leader is unknown, so its bytes would count as other files.
            let mut own = state
                .ranges()
                .filter(|row| row.voters.contains(&node) && !row.is_empty());
            if own.any(|row| seen.range(row.id).is_none()) {
                continue;
            }
            let samples = self.0.entry(node).or_default();
            samples.extend(DiskSample::take(state, seen, node));
            samples.drain(..samples.len().saturating_sub(SAMPLES));
        }
    }

    /// The disk of a member, unless the member has never reported it. `records` is the size of one copy of all ranges.
    pub(super) fn disk(
        &self,
        state: &CatalogState,
        seen: &ClusterView,
        node: NodeId,
        records: u64,
    ) -> Option<DiskSpace> {
        let mut samples = Vec::from_iter(self.0.get(&node).into_iter().flatten().copied());
        if samples.is_empty() {
            samples.extend(DiskSample::take(state, seen, node));
        }
        let size = samples.last()?.size;
        samples.sort_by(|one, other| one.other_files.total_cmp(&other.other_files));
        let assigned = state.ranges().filter(|row| row.voters.contains(&node));
        let coming: u64 = assigned.map(|row| seen.bytes_left(row.id, node)).sum();
        let load = seen.load(node);
        Some(DiskSpace {
            size,
            free: load.map_or(0.0, |load| volume(load).0 as f64 - coming as f64),
            other_files: samples[samples.len() / 4].other_files,
            headroom: load.map_or(0.0, |load| load.disk_headroom as f64),
            is_store_negligible: (records as f64) < NEGLIGIBLE * size,
        })
    }
}
