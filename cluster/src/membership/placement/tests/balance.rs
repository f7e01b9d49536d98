//! How topics spread over members and racks.

use super::*;
use crate::catalog::{ReassignmentChange, TopicSpec};
use crate::raft::DiskState;
use proto::MemberLoad;
use storage::ids::RangeId;
use storage::machine::RangeUsage;

const GB: u64 = 1_000_000_000;

/// A model of a store with one topic, in which reassignments and splits take no time.
struct Store {
    state: CatalogState,
    live: BTreeSet<NodeId>,
    absent: BTreeSet<NodeId>,
    /// The stored bytes and the bytes per second of each partition.
    usage: Vec<(u64, u64)>,
    /// The free bytes of the members that are low on disk space.
    free: BTreeMap<u128, u64>,
    /// The bytes that reassignments have copied.
    copied: u64,
}

impl Store {
    /// The topic is declared on the first member, and each partition has a gigabyte.
    fn new(partitions: u32) -> Self {
        let mut state = store(1);
        namespace(&mut state, "n", None);
        let namespace = "n".to_owned();
        let name = "d".to_owned();
        let database = CatalogCommand::DefineDatabase {
            namespace: namespace.clone(),
            name: name.clone(),
            if_not_exists: false,
        };
        let spec = TopicSpec {
            partitions,
            ..TopicSpec::default()
        };
        let uuid = uuid::Uuid::from_u128(1);
        let now_ms = 0;
        let if_not_exists = false;
        let topic = CatalogCommand::DefineTopic {
            namespace,
            database: name.clone(),
            name,
            if_not_exists,
            spec,
            uuid,
            now_ms,
        };
        state.apply(CatalogCommand::Batch(vec![database, topic])).unwrap();
        let usage = vec![(GB, 0); partitions as usize];
        Self {
            state,
            live: nodes([1]),
            absent: nodes([]),
            usage,
            free: BTreeMap::new(),
            copied: 0,
        }
    }

    fn add(&mut self, members: impl IntoIterator<Item = u128>) -> &mut Self {
        for node in members {
            join(&mut self.state, node);
            self.live.insert(NodeId(node));
        }
        self
    }

    fn set_racks(&mut self, racks: &str) -> &mut Self {
        for (node, rack) in (1..).zip(racks.chars()) {
            alter(&mut self.state, node, MemberChange::Rack(Some(rack.into())));
        }
        self
    }

    fn apply(&mut self, command: MemberCommand) {
        self.state.apply(member(command)).unwrap();
    }

    fn usage(&self, range: RangeId) -> RangeUsage {
        let partitions = self.state.topics().flat_map(|topic| &topic.partitions).zip(&self.usage);
        let own = partitions.filter(|(of, _)| **of == range);
        own.fold(
            RangeUsage {
                traffic: Some(0),
                ..RangeUsage::default()
            },
            |sum, (_, (bytes, traffic))| RangeUsage {
                bytes: sum.bytes + bytes,
                largest_bytes: sum.largest_bytes.max(*bytes),
                traffic: Some(sum.traffic.unwrap_or(0) + traffic),
                largest_traffic: sum.largest_traffic.max(*traffic),
            },
        )
    }

    fn seen(&self) -> ClusterView {
        let mut reports = reports(&self.state, &self.live);
        for (node, report) in &mut reports {
            report
                .led
                .iter_mut()
                .for_each(|(range, led)| led.usage = self.usage(*range));
            if let Some(&disk_free) = self.free.get(&node.0) {
                report.load = Some(MemberLoad {
                    disk_free,
                    ..MemberLoad::default()
                });
                report.disk = if disk_free == 0 {
                    DiskState::Full
                } else {
                    DiskState::Healthy
                };
            }
        }
        let mut seen = view(reports);
        seen.absent = self.absent.clone();
        seen
    }

    /// Runs the placement until it has nothing to do. Returns the number of its commands.
    fn settle(&mut self) -> usize {
        let mut count = 0;
        loop {
            let commands = placement(&self.state, &self.seen());
            if commands.is_empty() {
                return count;
            }
            count += commands.len();
            assert!(count < 2000, "it never ends: {commands:?}");
            for command in commands {
                if let MemberCommand::Place { range, voters, .. } = &command {
                    let new = voters
                        .iter()
                        .filter(|node| !self.state.range(*range).unwrap().voters.contains(node));
                    self.copied += new.count() as u64 * self.usage(*range).bytes;
                }
                self.apply(command);
            }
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
    fn loads(&self, is_led: bool, weight: impl Fn(&RangeRow) -> u64) -> Vec<u64> {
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

    fn bytes(&self) -> Vec<u64> {
        self.loads(false, |row| self.usage(row.id).bytes)
    }

    #[track_caller]
    fn assert_even(&self) {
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

#[test]
fn an_old_topic_spreads_as_members_join_and_gathers_as_they_leave() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    store.assert_even();
    store.copied = 0;
    store.add(4..=6).settle();
    store.assert_even();
    assert!(
        store.copied <= 40 * GB,
        "the new members need 36 GB, and {} were copied",
        store.copied
    );
    (4..=6).for_each(|node| store.apply(MemberCommand::Drop { name: name(node) }));
    store.settle();
    store.assert_even();
}

#[test]
fn a_store_that_grows_by_one_member_at_a_time_stays_even() {
    let mut store = Store::new(240);
    store.add([2]);
    for node in 3..=12 {
        store.add([node]).settle();
        store.assert_even();
    }
    assert!(store.state.ranges().count() <= 4 * 12);
}

#[test]
fn replicas_that_are_nearly_even_move_if_the_leaders_need_it() {
    for (partitions, sizes) in [(12, &[3, 6][..]), (24, &[3, 4, 6])] {
        let mut store = Store::new(partitions);
        for &size in sizes {
            store.add(store.live.len() as u128 + 1..=size).settle();
        }
        let led = store.loads(true, |row| row.partitions.into());
        assert_eq!(led, [u64::from(partitions) / 6; 6]);
    }
}

#[test]
#[ignore = "slow"]
fn thirty_members_share_a_topic_of_one() {
    let mut store = Store::new(300);
    store.add(2..=30).settle();
    store.assert_even();
    assert!(
        store
            .loads(false, |_| 1)
            .into_iter()
            .all(|replicas| replicas <= MAX_REPLICAS_PER_MEMBER as u64)
    );
}

#[test]
fn a_restart_and_a_little_growth_move_nothing() {
    let mut store = Store::new(24);
    store.add(2..=6).settle();
    store.usage[0].0 += GB;
    for node in nodes(1..=6) {
        store.live.remove(&node);
        assert_eq!(store.settle(), 0);
        store.live.insert(node);
        assert_eq!(store.settle(), 0);
    }
}

#[test]
fn large_partitions_are_spread_by_their_bytes() {
    let mut store = Store::new(48);
    store.usage[..12].fill((20 * GB, 0));
    store.add(2..=6).settle();
    store.assert_even();
}

#[test]
fn one_huge_partition_causes_few_splits() {
    let mut store = Store::new(600);
    store.usage[0].0 = 10_000 * GB;
    store.add(2..=6).settle();
    assert!(store.state.ranges().count() <= 24);
}

#[test]
fn a_member_with_much_more_traffic_is_relieved() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    let partitions = store.state.topics().next().unwrap().partitions.clone();
    for (usage, range) in store.usage.iter_mut().zip(partitions) {
        usage.1 = if store.state.range(range).unwrap().leader == Some(NodeId(1)) {
            10_000_000
        } else {
            0
        };
    }
    store.settle();
    store.assert_even();
    let traffic = store.loads(true, |row| store.usage(row.id).traffic.unwrap_or(0));
    assert!(traffic.iter().all(|own| own * 2 <= traffic.iter().sum()), "{traffic:?}");
}

#[test]
fn nothing_is_placed_on_a_member_that_is_down_or_full() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    store.add(4..=7).live.remove(&NodeId(4));
    store.free = [(5, 0), (6, GB / 2)].into();
    store.settle();
    let bytes = store.bytes();
    assert_eq!(bytes[3..6], [0, 0, 0]);
    assert!(bytes[6] > 0);
}

#[test]
fn the_replicas_of_an_absent_member_are_made_again_if_there_is_capacity() {
    let mut store = Store::new(24);
    store.add(2..=4).settle();
    store.live = nodes(1..=3);
    store.absent = nodes([4]);
    store.free = (1..=3).map(|node| (node, 1)).collect();
    let before = store.bytes();
    store.settle();
    assert_eq!(store.bytes(), before);
    store.free.clear();
    store.settle();
    assert_eq!(store.bytes(), [24 * GB, 24 * GB, 24 * GB, 0]);
    store.live = nodes(1..=4);
    store.absent = nodes([]);
    store.settle();
    store.assert_even();
}

#[test]
fn replicas_lie_in_different_racks() {
    let mut store = Store::new(24);
    store.add(2..=6).settle();
    for racks in ["aabbcc", "abcabc", "aaaabc"] {
        store.set_racks(racks).settle();
        assert!(
            store
                .state
                .ranges()
                .all(|row| store.state.crowded_rack(&row.voters).is_none()),
            "{racks}"
        );
        if racks != "aaaabc" {
            store.assert_even();
        }
    }
}

#[test]
fn a_pause_holds_back_reassignments_and_splits() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    store.apply(MemberCommand::AlterReassignments(ReassignmentChange::IsPaused(true)));
    let ranges = store.state.ranges().count();
    store.copied = 0;
    store.add(4..=6).settle();
    assert_eq!((store.copied, store.state.ranges().count()), (0, ranges));
    store.apply(MemberCommand::AlterReassignments(ReassignmentChange::IsPaused(false)));
    store.settle();
    store.assert_even();
}

#[test]
fn at_most_five_members_vote_on_the_catalog_and_no_rack_has_half_of_them() {
    for (racks, voters) in [("aabbccddee", 5), ("aabbcc", 5), ("aabc", 3), ("aaabc", 3), ("aabb", 4)] {
        let mut store = Store::new(1);
        store.add(2..=racks.len() as u128).set_racks(racks);
        let goal = super::super::super::controller::system_goal(&store.state, &store.live, &store.seen());
        assert_eq!(
            (goal.voters.len(), goal.learners.len()),
            (voters, racks.len() - voters),
            "{racks}"
        );
        let is_crowded = store.state.crowded_rack(&Vec::from_iter(goal.voters)).is_some();
        assert_eq!(is_crowded, racks == "aabb");
    }
}
