//! Drives the placement through generated histories, and checks its goals wherever they can be met.

use super::model::{GB, Store, mean};
use super::*;
use proptest::collection::vec;
use proptest::sample::{Index, select};
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use std::ops::RangeInclusive;

#[derive(Clone, Debug)]
enum Event {
    /// This many members join at once.
    Join(usize),
    /// A topic with this many partitions for each member. Every seventh partition grows `skew` times as fast.
    Topic { partitions: usize, skew: u64 },
    /// The topics grow until they take this percentage of all disks, or a disk is full.
    Grow(u64),
    /// A member dies, becomes absent, and is dropped.
    Death(Index),
}

#[derive(Clone, Debug)]
struct History {
    members: usize,
    /// Members take turns over this many racks. 0 means no racks.
    racks: usize,
    /// Members take turns over these sizes, in GB.
    disks: Vec<u64>,
    events: Vec<Event>,
}

fn histories(members: RangeInclusive<usize>) -> impl Strategy<Value = History> {
    let topic = (1..20usize, select(&[1, 3, 10][..])).prop_map(|(partitions, skew)| Event::Topic { partitions, skew });
    let event = prop_oneof![
        select(&[1, 1, 3, 9][..]).prop_map(Event::Join),
        topic,
        (20..75u64).prop_map(Event::Grow),
        any::<Index>().prop_map(Event::Death),
    ];
    let disks = vec(select(&[1000, 1000, 2000, 3600][..]), 1..=4);
    (members, select(&[0, 0, 3, 5][..]), disks, vec(event, 1..8)).prop_map(|(members, racks, disks, events)| History {
        members,
        racks,
        disks,
        events,
    })
}

struct Replay {
    history: History,
    store: Store,
    joined: usize,
    /// The relative rate at which each partition grows.
    rates: Vec<u64>,
}

impl Replay {
    fn run(history: History) {
        let first = [
            Event::Join(history.members),
            Event::Topic {
                partitions: 24,
                skew: 1,
            },
            Event::Grow(20),
        ];
        let events = [&first[..], &history.events].concat();
        let mut replay = Self {
            history,
            store: Store::with_members(1),
            joined: 0,
            rates: Vec::new(),
        };
        for event in events {
            let was_whole = replay.is_whole();
            let had_space = replay.store.fractions().iter().all(|own| *own <= 0.8);
            replay.store.copied = 0;
            replay.store.fullest_after_copy = 0.0;
            match event {
                Event::Join(count) => replay.join(count, was_whole && had_space),
                Event::Topic { partitions, skew } => replay.add_topic(partitions, skew),
                Event::Grow(percent) => replay.grow(percent),
                Event::Death(member) => replay.lose(member),
            }
            let heals = !was_whole || matches!(event, Event::Death(_));
            assert!(replay.store.fullest_after_copy <= if heals { 0.9 } else { 0.8 });
            replay.check_replicas();
            if replay.is_whole() {
                replay.check_disks();
            }
            replay.check_leaders(1.25);
        }
    }

    fn join(&mut self, count: usize, only_balances: bool) {
        let History { racks, disks, .. } = &self.history;
        for number in self.joined..self.joined + count {
            let node = number as u128 + 1;
            self.store
                .add([node])
                .set_disks([node], disks[number % disks.len()] * GB);
            let rack = number.checked_rem(*racks).map(|rack| format!("r{rack}"));
            alter(&mut self.store.state, node, MemberChange::Rack(rack));
        }
        self.joined += count;
        self.store.settle();
        let held: u64 = self.store.bytes().iter().rev().take(count).sum();
        let copied = self.store.copied;
        assert!(
            !only_balances || copied <= 2 * held,
            "joining has copied {copied} for {held}"
        );
    }

    fn add_topic(&mut self, per_member: usize, skew: u64) {
        let count = per_member * self.store.live.len();
        let is_first = self.rates.is_empty();
        self.rates
            .extend((0..count).map(|index| if index % 7 == 0 { skew } else { 1 }));
        let led = self.store.add_topic(&vec![0; count]).of_newest_topic(true);
        assert!(
            !self.is_whole() || led.iter().all(|own| *own == per_member as u64),
            "the topic is led by {led:?}"
        );
        assert!(
            !is_first || led.len() < 12 || self.store.fewest_partners() >= 6,
            "too few partners"
        );
        self.store.settle();
    }

    fn grow(&mut self, percent: u64) {
        const STEPS: u64 = 5;
        let store = &mut self.store;
        let size: u64 = store.live.iter().map(|node| store.disk_size(*node)).sum();
        let stored: u64 = store.usage.iter().map(|(bytes, _)| bytes).sum();
        let unit = (size / 300 * percent).saturating_sub(stored) / STEPS / self.rates.iter().sum::<u64>();
        for _ in 0..STEPS {
            let before = store.usage.clone();
            for ((bytes, _), rate) in store.usage.iter_mut().zip(&self.rates) {
                *bytes += unit * rate;
            }
            if store.fractions().iter().any(|own| *own > 0.99) {
                store.usage = before;
            }
            store.settle();
        }
    }

    fn lose(&mut self, member: Index) {
        if self.store.live.len() == 3 || !self.is_whole() {
            return;
        }
        let node = *member.get(&Vec::from_iter(self.store.live.clone()));
        self.store.live.remove(&node);
        self.store.settle();
        assert_eq!(self.store.copied, 0, "a silent member has caused moves");
        self.check_leaders(1.4);
        self.store.absent.insert(node);
        self.store.settle();
        self.store.apply(MemberCommand::Drop { name: name(node.0) });
        self.store.settle();
        self.store.apply(MemberCommand::Left { node });
    }

    fn is_whole(&self) -> bool {
        let state = &self.store.state;
        state
            .ranges()
            .all(|row| row.voters.len() == 3 && state.crowded_rack(&row.voters).is_none())
    }

    /// A range has three voters in three racks, unless that would take a disk above 90 %.
    fn check_replicas(&self) {
        let store @ Store { state, .. } = &self.store;
        let used = store.used();
        for (row, usage) in state.ranges().zip(store.range_usage().values()) {
            let is_crowded = state.crowded_rack(&row.voters).is_some();
            for node in store.live.iter().filter(|node| !row.voters.contains(node)) {
                let would_help = row.voters.len() < 3 || is_crowded && state.in_rack_of(*node, &row.voters) == 0;
                let fits = used[node] + usage.bytes < store.disk_size(*node) / 10 * 9;
                assert!(!(would_help && fits), "a replica is missing: {row:?}");
            }
        }
    }

    /// Whether no rack, and no member without a rack, has over a third of all disk space. Such a rack could not be
    /// filled like the others, because it holds at most one replica of each range.
    fn can_fill_evenly(&self) -> bool {
        let store = &self.store;
        let mut racks: BTreeMap<_, u64> = BTreeMap::new();
        for node in &store.live {
            *racks.entry(store.state.rack(*node).ok_or(node)).or_default() += store.disk_size(*node);
        }
        racks.values().all(|size| 3 * size <= racks.values().sum())
    }

    /// Disks are compared with all others if the racks allow that, and otherwise within their rack.
    fn check_disks(&self) {
        let store = &self.store;
        let used = store.used();
        let compares_all = self.can_fill_evenly();
        let largest_partition = store.usage.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0);
        for (node, own) in store.live.iter().zip(store.fractions()) {
            let peers = store
                .live
                .iter()
                .filter(|peer| compares_all || store.state.in_rack_of(*node, &[**peer]) == 1);
            let sum = |bytes: &dyn Fn(&NodeId) -> u64| peers.clone().map(bytes).sum::<u64>() as f64;
            let mean = sum(&|peer| used[peer]) / sum(&|peer| store.disk_size(*peer));
            let indivisible = largest_partition as f64 / store.disk_size(*node) as f64;
            assert!(
                own <= 0.8 || mean + indivisible > 0.75,
                "a disk stays at {own}, and the mean is {mean}"
            );
            assert!(
                mean > 0.75 || (own - mean).abs() <= 0.1 + indivisible,
                "a disk is at {own}, and the mean is {mean}"
            );
        }
    }

    /// Leaders can be even only if each member's disk allows it to hold clearly more than it should lead.
    fn check_leaders(&self, factor: f64) {
        let led = self.store.led_partitions();
        let mean = mean(&led);
        let held = self.store.loads(false, |row| row.partitions.into());
        if held.iter().all(|own| *own as f64 >= 1.5 * mean) {
            assert!(
                led.iter().all(|own| *own as f64 <= factor * mean),
                "leaders beyond {factor}: {led:?}"
            );
        }
    }
}

/// The histories are the same in each run, and a failing one is not shrunk, because large ones take seconds.
fn check_histories(members: RangeInclusive<usize>, cases: u32) {
    let config = ProptestConfig {
        cases,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let replay = |history| {
        Replay::run(history);
        Ok(())
    };
    runner.run(&histories(members), replay).unwrap();
}

#[test]
fn small_stores_meet_the_goals_and_come_to_rest() {
    check_histories(3..=6, 4);
}

#[test]
#[ignore = "slow"]
fn stores_of_up_to_a_hundred_members_meet_the_goals_and_come_to_rest() {
    check_histories(3..=14, 100);
    check_histories(15..=99, 10);
    check_histories(100..=100, 2);
}
