//! A model of a store with the real catalog and the real placement. Reassignments and splits take no time.

use super::*;
use crate::catalog::TopicSpec;
use crate::raft::DiskState;
use storage::ids::RangeId;
use storage::machine::RangeUsage;

pub const GB: u64 = 1_000_000_000;
const HEADROOM: u64 = GB / 4;

#[derive(Clone, Default)]
pub struct Store {
    pub state: CatalogState,
    pub live: BTreeSet<NodeId>,
    pub absent: BTreeSet<NodeId>,
    /// The stored bytes and the bytes per second of each partition, the oldest topic first.
    pub usage: Vec<(u64, u64)>,
    /// The other members have 100 TB.
    pub disk_sizes: BTreeMap<NodeId, u64>,
    pub other_files: BTreeMap<NodeId, u64>,
    /// The bytes that reassignments have copied.
    pub copied: u64,
    /// The highest used fraction to which copies have taken a disk, before any old replica was deleted.
    pub fullest_after_copy: f64,
}

impl Store {
    /// A store of one member, with a topic that has a gigabyte in each partition.
    pub fn new(partitions: u32) -> Self {
        let mut store = Self::with_members(1);
        store.add_topic(&vec![GB; partitions as usize]);
        store
    }

    pub fn with_members(count: u128) -> Self {
        Self {
            state: store(count),
            live: nodes(1..=count),
            ..Self::default()
        }
    }

    /// Declares a topic whose partitions have these sizes.
    pub fn add_topic(&mut self, bytes: &[u64]) -> &mut Self {
        let number = self.state.topics().count() as u128;
        let mut commands = self.state.commands_to_define("n", "d");
        commands.push(CatalogCommand::DefineTopic {
            namespace: "n".into(),
            database: "d".into(),
            name: format!("t{number}"),
            if_not_exists: false,
            spec: TopicSpec {
                partitions: bytes.len() as u32,
                ..TopicSpec::default()
            },
            uuid: uuid::Uuid::from_u128(number),
            now_ms: 0,
        });
        self.state.apply(CatalogCommand::Batch(commands)).unwrap();
        self.usage.extend(bytes.iter().map(|bytes| (*bytes, 0)));
        self
    }

    pub fn add(&mut self, members: impl IntoIterator<Item = u128>) -> &mut Self {
        for node in members {
            join(&mut self.state, node);
            self.live.insert(NodeId(node));
        }
        self
    }

    pub fn set_racks(&mut self, racks: &str) -> &mut Self {
        for (node, rack) in (1..).zip(racks.chars()) {
            alter(&mut self.state, node, MemberChange::Rack(Some(rack.into())));
        }
        self
    }

    pub fn apply(&mut self, command: MemberCommand) {
        self.state.apply(member(command)).unwrap();
    }

    pub fn set_disks(&mut self, members: impl IntoIterator<Item = u128>, size: u64) -> &mut Self {
        self.disk_sizes
            .extend(members.into_iter().map(|node| (NodeId(node), size)));
        self
    }

    pub fn disk_size(&self, node: NodeId) -> u64 {
        self.disk_sizes.get(&node).copied().unwrap_or(100_000 * GB)
    }

    pub fn range_usage(&self) -> BTreeMap<RangeId, RangeUsage> {
        let empty = RangeUsage {
            traffic: Some(0),
            ..RangeUsage::default()
        };
        let mut sums = BTreeMap::from_iter(self.state.ranges().map(|row| (row.id, empty)));
        let partitions = self.state.topics_by_age().flat_map(|topic| &topic.partitions);
        for (range, (bytes, traffic)) in partitions.zip(&self.usage) {
            let sum = sums.get_mut(range).unwrap();
            sum.bytes += bytes;
            sum.largest_bytes = sum.largest_bytes.max(*bytes);
            sum.traffic = sum.traffic.map(|sum| sum + traffic);
            sum.largest_traffic = sum.largest_traffic.max(*traffic);
        }
        sums
    }

    /// The used bytes of each disk.
    pub fn used(&self) -> BTreeMap<NodeId, u64> {
        let mut used = BTreeMap::from_iter(self.state.members().filter_map(|member| Some((member.node?, 0))));
        used.extend(&self.other_files);
        for (row, usage) in self.state.ranges().zip(self.range_usage().values()) {
            for node in &row.voters {
                *used.entry(*node).or_default() += usage.bytes;
            }
        }
        used
    }

    /// The used fraction of each live member's disk.
    pub fn fractions(&self) -> Vec<f64> {
        let used = self.used();
        self.live
            .iter()
            .map(|node| used[node] as f64 / self.disk_size(*node) as f64)
            .collect()
    }

    pub fn seen(&self) -> ClusterView {
        let usage = self.range_usage();
        let used = self.used();
        let mut reports = reports(&self.state, &self.live);
        // The last report of a silent member is still known.
        for node in self.state.data_members() {
            reports.entry(node).or_default();
        }
        for (node, report) in &mut reports {
            report.led.iter_mut().for_each(|(range, led)| led.usage = usage[range]);
            let disk_size = self.disk_size(*node);
            let disk_free = disk_size.saturating_sub(used[node]);
            report.load = Some(MemberLoad {
                disk_free,
                disk_size,
                disk_headroom: HEADROOM,
                ..MemberLoad::default()
            });
            if disk_free < HEADROOM {
                report.disk = DiskState::Full;
            }
        }
        let mut seen = view(reports);
        seen.live = self.live.clone();
        seen.absent = self.absent.clone();
        seen
    }

    /// Runs the placement until it has nothing to do. Returns the number of its commands.
    pub fn settle(&mut self) -> usize {
        let mut count = 0;
        loop {
            let commands = placement(&self.state, &self.seen(), &DiskHistory::default());
            if commands.is_empty() {
                return count;
            }
            count += commands.len();
            assert!(count < 2000, "it never ends: {commands:?}");

            self.count_copies(&commands);
            commands.into_iter().for_each(|command| self.apply(command));
            let splitting = self
                .state
                .ranges()
                .find_map(|row| Some((row.id, row.split.as_ref()?.child)));
            if let Some((range, child)) = splitting {
                self.apply(MemberCommand::FinishSplit {
                    range,
                    child,
                    index: storage::machine::LogIndex(1),
                });
            }
        }
    }

    /// For each member that holds data, sums `weight` over the member's ranges. If `is_led` is set, only the ranges
    /// that the member leads count.
    pub fn loads(&self, is_led: bool, weight: impl Fn(&RangeRow) -> u64) -> Vec<u64> {
        let has = |row: &RangeRow, node| {
            if is_led {
                row.leader == Some(node)
            } else {
                row.voters.contains(&node)
            }
        };
        let load = |node| {
            self.state
                .ranges()
                .filter(|row| has(row, node))
                .map(|row| weight(row))
                .sum()
        };
        self.state.data_members().map(load).collect()
    }

    fn count_copies(&mut self, commands: &[MemberCommand]) {
        let usage = self.range_usage();
        let mut used = self.used();
        for command in commands {
            let MemberCommand::Place { range, voters, .. } = command else {
                continue;
            };
            let before = &self.state.range(*range).unwrap().voters;
            for node in voters.iter().filter(|node| !before.contains(node)) {
                self.copied += usage[range].bytes;
                *used.get_mut(node).unwrap() += usage[range].bytes;
                self.fullest_after_copy = self
                    .fullest_after_copy
                    .max(used[node] as f64 / self.disk_size(*node) as f64);
            }
        }
    }

    pub fn bytes(&self) -> Vec<u64> {
        let usage = self.range_usage();
        self.loads(false, |row| usage[&row.id].bytes)
    }

    /// The number of partitions that each live member actually leads.
    pub fn led_partitions(&self) -> Vec<u64> {
        let partitions = |range: &RangeId| u64::from(self.state.range(*range).unwrap().partitions);
        reports(&self.state, &self.live)
            .values()
            .map(|report| report.led.keys().map(partitions).sum())
            .collect()
    }

    /// How many partitions of the newest topic each member leads, or else holds.
    pub fn of_newest_topic(&self, is_led: bool) -> Vec<u64> {
        let topic = self.state.topics_by_age().last().unwrap();
        self.loads(is_led, |row| {
            topic.partitions.iter().filter(|range| **range == row.id).count() as u64
        })
    }

    /// The smallest number of others with which a member shares ranges.
    pub fn fewest_partners(&self) -> usize {
        let partners = |node: NodeId| {
            let own = self.state.ranges().filter(|row| row.voters.contains(&node));
            BTreeSet::from_iter(own.flat_map(|row| &row.voters).filter(|other| **other != node)).len()
        };
        self.state.data_members().map(partners).min().unwrap()
    }

    #[track_caller]
    pub fn assert_even(&self) {
        for loads in [self.bytes(), self.loads(true, |row| row.partitions.into())] {
            let even = loads.iter().sum::<u64>() as f64 / loads.len() as f64;
            assert!(
                loads.iter().all(|load| (*load as f64 / even - 1.0).abs() <= 0.25),
                "{loads:?}"
            );
        }
        assert!(self.state.ranges().all(|row| row.voters.len() == 3));
    }
}

pub fn mean(loads: &[u64]) -> f64 {
    loads.iter().sum::<u64>() as f64 / loads.len() as f64
}
