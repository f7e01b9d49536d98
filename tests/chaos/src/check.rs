//! The checker: finds violations in a history. It is a pure function, so each rule can be tested with a forged history.
//!
//! * Every acknowledged record is read once, in order, from any member, and no other records are.
//! * Without idempotence a record may be read twice, but never after its acknowledged copy.
//! * An offset contains the same record for ever, whichever member returns it.
//! * A partition has one leader per epoch, and a live member never reports an earlier epoch than before.
//! * A group's committed offset never goes back, and an accepted commit is never lost.
//! * After the last fault, everything works again.

mod retries;

use crate::history::{Event, Millis};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A violation in a history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HistoryViolation {
    /// The history lacks its first event.
    NoBeginning,
    /// A producer gave up, though its delivery timeout outlasts every fault.
    GaveUp { partition: i32, number: u64, why: String },
    /// A record was acknowledged twice.
    AcknowledgedTwice { partition: i32, number: u64 },
    /// Two records were reported at one offset.
    OffsetDiffers {
        partition: i32,
        offset: i64,
        numbers: [u64; 2],
    },
    /// An acknowledged record can't be read.
    Lost { partition: i32, number: u64, offset: i64 },
    /// A record is read twice.
    Doubled { partition: i32, number: u64, offset: i64 },
    /// A record is read after a later one.
    Reordered { partition: i32, number: u64, after: u64 },
    /// An attempt that a producer gave up was stored behind the acknowledged one.
    StoredLate { partition: i32, number: u64, offset: i64 },
    /// A record is read that was never sent.
    NeverSent { partition: i32, number: u64, offset: i64 },
    /// A member does not return an offset below the end.
    Unread { via: u32, partition: i32, offset: i64 },
    /// Members report different ends.
    EndsDiffer { partition: i32, ends: Vec<i64> },
    /// A partition has two leaders in an epoch.
    TwoLeaders {
        partition: i32,
        epoch: i32,
        leaders: [i32; 2],
    },
    /// A member reports an earlier epoch of a partition than before.
    EpochBack {
        via: u32,
        partition: i32,
        from: i32,
        to: i32,
        at: Millis,
    },
    /// A committed offset is lower than one reported or accepted earlier.
    OffsetWentBack {
        group: String,
        partition: i32,
        from: i64,
        to: i64,
        via: u32,
        requested: Millis,
    },
    /// The compacted topic is wrong. The run finds this itself: it is not part of the history.
    Compaction { why: String },
    /// This did not work again after the last fault.
    Dead { what: String },
}

/// Maximal number of violations of each kind, as one cause has many effects. They are in no particular order.
pub const MOST: usize = 10;

/// Checks a history.
pub fn check(history: &[Event]) -> Vec<HistoryViolation> {
    let Some(scene) = Scene::of(history) else {
        return vec![HistoryViolation::NoBeginning];
    };
    let mut wrong = Vec::new();
    for rule in [records, retries::order, leaders, epochs, committed_offsets, liveness] {
        wrong.extend(rule(history, &scene));
    }
    let mut counts = HashMap::new();
    wrong.retain(|wrong: &HistoryViolation| {
        let count: &mut usize = counts.entry(std::mem::discriminant(wrong)).or_default();
        *count += 1;
        *count <= MOST
    });
    wrong
}

struct Scene {
    members: Vec<u32>,
    partitions: i32,
    without_idempotence: Vec<i32>,
    groups: Vec<String>,
}

impl Scene {
    fn of(history: &[Event]) -> Option<Self> {
        history.iter().find_map(|event| match event {
            Event::Began {
                members,
                partitions,
                without_idempotence,
                groups,
            } => Some(Self {
                members: members.clone(),
                partitions: *partitions,
                without_idempotence: without_idempotence.clone(),
                groups: groups.clone(),
            }),
            _ => None,
        })
    }
}

/// What the history says about a partition.
#[derive(Default)]
struct Partition {
    sent: u64,
    /// Offsets by record number.
    acknowledged: BTreeMap<u64, i64>,
    /// Record numbers by offset, from all members.
    held: BTreeMap<i64, u64>,
    /// Record numbers by offset, as read.
    read: BTreeMap<i64, u64>,
    /// Offsets returned by each member.
    shown: BTreeMap<u32, BTreeSet<i64>>,
    ends: BTreeMap<u32, i64>,
}

impl Partition {
    fn hold(&mut self, partition: i32, offset: i64, number: u64, wrong: &mut Vec<HistoryViolation>) {
        // librdkafka may consider a record stored, at an unknown offset, when a later one is acknowledged.
        if offset < 0 {
            return;
        }
        let held = *self.held.entry(offset).or_insert(number);
        if held != number {
            wrong.push(HistoryViolation::OffsetDiffers {
                partition,
                offset,
                numbers: [held, number],
            });
        }
    }
}

fn records(history: &[Event], scene: &Scene) -> Vec<HistoryViolation> {
    let mut wrong = Vec::new();
    let mut partitions: BTreeMap<i32, Partition> = (0..scene.partitions).map(|p| (p, Partition::default())).collect();
    for event in history {
        match event {
            Event::Acknowledged {
                partition,
                number,
                offset,
                ..
            } => {
                let of = partitions.entry(*partition).or_default();
                if of.acknowledged.insert(*number, *offset).is_some() {
                    wrong.push(HistoryViolation::AcknowledgedTwice {
                        partition: *partition,
                        number: *number,
                    });
                }
                of.hold(*partition, *offset, *number, &mut wrong);
            }
            Event::GaveUp {
                partition, number, why, ..
            } => wrong.push(HistoryViolation::GaveUp {
                partition: *partition,
                number: *number,
                why: why.clone(),
            }),
            Event::Sent { partition, count } => partitions.entry(*partition).or_default().sent = *count,
            Event::Read {
                via,
                partition,
                first,
                numbers,
                ..
            } => {
                let of = partitions.entry(*partition).or_default();
                for (offset, number) in (*first..).zip(numbers) {
                    of.hold(*partition, offset, *number, &mut wrong);
                    of.read.entry(offset).or_insert(*number);
                    if let Some(via) = via {
                        of.shown.entry(*via).or_default().insert(offset);
                    }
                }
            }
            Event::End { via, partition, offset } => {
                partitions.entry(*partition).or_default().ends.insert(*via, *offset);
            }
            _ => {}
        }
    }
    for (partition, of) in &partitions {
        whole(*partition, of, scene, &mut wrong);
    }
    wrong
}

/// Checks a partition after all events are processed.
fn whole(partition: i32, of: &Partition, scene: &Scene, wrong: &mut Vec<HistoryViolation>) {
    let mut seen = HashMap::new();
    let mut latest = None;
    for (offset, number) in &of.read {
        let offset = *offset;
        let number = *number;
        if number >= of.sent {
            wrong.push(HistoryViolation::NeverSent {
                partition,
                number,
                offset,
            });
        }
        let is_copy = seen.insert(number, offset).is_some();
        match latest {
            _ if is_copy && scene.without_idempotence.contains(&partition) => {}
            _ if is_copy => wrong.push(HistoryViolation::Doubled {
                partition,
                number,
                offset,
            }),
            Some(after) if after > number => wrong.push(HistoryViolation::Reordered {
                partition,
                number,
                after,
            }),
            _ => latest = Some(number),
        }
    }
    let lost = of.acknowledged.iter().filter(|(number, _)| !seen.contains_key(number));
    wrong.extend(lost.map(|(number, offset)| HistoryViolation::Lost {
        partition,
        number: *number,
        offset: *offset,
    }));
    let ends: BTreeSet<i64> = of.ends.values().copied().collect();
    if ends.len() > 1 {
        wrong.push(HistoryViolation::EndsDiffer {
            partition,
            ends: ends.iter().copied().collect(),
        });
    }
    for via in &scene.members {
        let Some(end) = of.ends.get(via) else {
            wrong.push(HistoryViolation::Dead {
                what: format!("member {via} does not report the end of partition {partition}"),
            });
            continue;
        };
        let empty = BTreeSet::new();
        let shown = of.shown.get(via).unwrap_or(&empty);
        let unread = (0..*end).filter(|offset| !shown.contains(offset));
        wrong.extend(unread.map(|offset| HistoryViolation::Unread {
            via: *via,
            partition,
            offset,
        }));
    }
}

fn leaders(history: &[Event], _: &Scene) -> Vec<HistoryViolation> {
    let mut leaders = HashMap::new();
    let mut wrong = BTreeSet::new();
    for event in history {
        if let Event::Led {
            partition,
            epoch,
            leader,
            ..
        } = event
        {
            let first = *leaders.entry((*partition, *epoch)).or_insert(*leader);
            if first != *leader {
                wrong.insert(HistoryViolation::TwoLeaders {
                    partition: *partition,
                    epoch: *epoch,
                    leaders: [first, *leader],
                });
            }
        }
    }
    wrong.into_iter().collect()
}

fn epochs(history: &[Event], _: &Scene) -> Vec<HistoryViolation> {
    // By member and partition: the latest epoch that it reported since its start.
    let mut latest: HashMap<(u32, i32), i32> = HashMap::new();
    let mut wrong = Vec::new();
    for event in history {
        match event {
            Event::Restarted { member, .. } => latest.retain(|(via, _), _| via != member),
            Event::Led {
                at,
                via,
                partition,
                epoch,
                ..
            } => {
                let before = latest.insert((*via, *partition), *epoch);
                if let Some(from) = before.filter(|before| before > epoch) {
                    wrong.push(HistoryViolation::EpochBack {
                        via: *via,
                        partition: *partition,
                        from,
                        to: *epoch,
                        at: *at,
                    });
                }
            }
            _ => {}
        }
    }
    wrong
}

fn committed_offsets(history: &[Event], _: &Scene) -> Vec<HistoryViolation> {
    // By group and partition: the highest known offset, by the time at which it was known.
    let mut known: HashMap<(&str, i32), Vec<(Millis, i64)>> = HashMap::new();
    for event in history {
        if let Event::Committed {
            at,
            group,
            partition,
            offset,
        }
        | Event::CommittedOffset {
            at,
            group,
            partition,
            offset,
            ..
        } = event
        {
            known.entry((group, *partition)).or_default().push((*at, *offset));
        }
    }
    for known in known.values_mut() {
        known.sort_unstable();
        let mut most = i64::MIN;
        for (_, offset) in known {
            most = most.max(*offset);
            *offset = most;
        }
    }
    let back = history.iter().filter_map(|event| match event {
        Event::CommittedOffset {
            requested,
            via,
            group,
            partition,
            offset,
            ..
        } => {
            let known = known.get(&(group.as_str(), *partition))?;
            // Strictly before, because times are rounded.
            let before = known.partition_point(|(at, _)| at < requested);
            let (_, from) = known.get(before.checked_sub(1)?)?;
            (from > offset).then(|| HistoryViolation::OffsetWentBack {
                group: group.clone(),
                partition: *partition,
                from: *from,
                to: *offset,
                via: *via,
                requested: *requested,
            })
        }
        _ => None,
    });
    back.collect()
}

fn liveness(history: &[Event], scene: &Scene) -> Vec<HistoryViolation> {
    let healed = history.iter().rev().find_map(|event| match event {
        Event::Healed { at } => Some(*at),
        _ => None,
    });
    let Some(healed) = healed else {
        return vec![HistoryViolation::Dead {
            what: "the faults never ended".into(),
        }];
    };
    let mut wanted = BTreeSet::new();
    for partition in 0..scene.partitions {
        wanted.insert(format!("nothing is acknowledged in partition {partition}"));
        for via in &scene.members {
            wanted.insert(format!("member {via} knows no leader of partition {partition}"));
        }
        for group in &scene.groups {
            wanted.insert(format!(
                "group {group} does not come to the end of partition {partition}"
            ));
        }
    }
    let ends: HashMap<i32, i64> = history
        .iter()
        .filter_map(|event| match event {
            Event::End { partition, offset, .. } => Some((*partition, *offset)),
            _ => None,
        })
        .collect();
    for event in history {
        match event {
            Event::Acknowledged { at, partition, .. } if *at > healed => {
                wanted.remove(&format!("nothing is acknowledged in partition {partition}"));
            }
            Event::Led { at, via, partition, .. } if *at > healed => {
                wanted.remove(&format!("member {via} knows no leader of partition {partition}"));
            }
            Event::CommittedOffset {
                at,
                group,
                partition,
                offset,
                ..
            } if *at > healed && ends.get(partition) == Some(offset) => {
                wanted.remove(&format!(
                    "group {group} does not come to the end of partition {partition}"
                ));
            }
            _ => {}
        }
    }
    wanted.into_iter().map(|what| HistoryViolation::Dead { what }).collect()
}

#[cfg(test)]
mod tests;
