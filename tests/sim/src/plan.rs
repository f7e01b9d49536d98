//! What a seed makes happen: the store, who works on it, and what befalls it.
//!
//! Depends on nothing but the seed and the number of nodes. Times are milliseconds of the simulation.

mod absence;
pub mod ageing;
pub mod backups;
pub mod clocks;
pub mod disasters;
pub mod disks;
pub mod hiccups;
pub mod links;
pub mod pairs;
pub mod power_cuts;
pub mod timing;
pub mod uplinks;

use crate::damage::Damage;
use backups::BackupPlan;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// How the network is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Weather {
    /// Least and most time that a piece takes, in milliseconds.
    pub delay: (u64, u64),
    /// How many pieces take up to twenty times the most.
    pub spikes: f64,
    /// The share of calls that are lost, and never get a response.
    pub loss: f64,
    /// How many votes and hand-overs come twice.
    pub twice: f64,
}

impl Weather {
    /// As within a data centre.
    pub const CALM: Self = Self {
        delay: (1, 3),
        spikes: 0.0,
        loss: 0.0,
        twice: 0.0,
    };
}

/// What befalls the store for a time. Nodes are numbered from 0.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// Nodes of `side` don't reach the others, nor (`both`) the others them. With `reset` the connections break at
    /// once.
    Cut {
        /// One of the sides.
        side: Vec<usize>,
        /// In both directions.
        both: bool,
        /// Who is cut off notices at once.
        reset: bool,
    },
    /// The network is worse.
    Storm(Weather),
    /// A node's process ends; with the power, its disk loses what was not synced. It starts again at the end.
    Kill {
        /// The node.
        node: usize,
        /// The power goes.
        power: bool,
        /// Its peers don't notice at once.
        silent: bool,
    },
    /// A node stops cleanly, as after SIGTERM. It starts again at the end.
    Stop {
        /// The node.
        node: usize,
    },
    /// The power of all nodes goes.
    Blackout,
    /// A node stands still.
    Pause {
        /// The node.
        node: usize,
    },
    /// A node stands still, and so does its monotonic clock, as in a suspended virtual machine.
    Stall {
        /// The node.
        node: usize,
    },
    /// A node reaches neither its peers nor its clients.
    Unplug {
        /// The node.
        node: usize,
    },
    /// The links between a node and its peers have little bandwidth.
    Narrow {
        /// The node.
        node: usize,
        /// Bytes per millisecond.
        rate: u64,
    },
    /// A sync of a node's disk fails. The node stops by itself, and starts again at the end.
    DiskError {
        /// The node.
        node: usize,
        /// How many syncs go well before.
        after: u64,
    },
    /// A node's disk is lost. It comes back empty at the end, as another node, and is filled again.
    Wipe {
        /// The node.
        node: usize,
    },
    /// A member is dropped, which hands over all it has. Then its disk is emptied, and it is declared again, as another
    /// node.
    Replace {
        /// The node.
        node: usize,
    },
    /// A file is chosen, and damaged at the end.
    Damage {
        /// The node.
        node: usize,
        /// Which file, and how.
        damage: Damage,
    },
    /// A member loses its roles, and with them its ranges. Later it gets them back.
    Roles {
        /// The node.
        node: usize,
        /// How many milliseconds the node has no roles. If that is 12 s or more, the node deletes its replicas
        /// meanwhile.
        lasts: u64,
    },
    /// A node's disk is full.
    Full {
        /// The node.
        node: usize,
        /// Bytes that are left.
        left: u64,
    },
    /// The syncs of a node's log take up to two seconds.
    Slow {
        /// The node.
        node: usize,
    },
    /// The syncs of all logs are slow.
    AllSlow {
        /// The longest sync, in milliseconds.
        most: u64,
    },
    /// An operator pauses all moves.
    PauseReassignments {
        /// Milliseconds until they are resumed.
        lasts: u64,
    },
    /// An operator makes a mistake.
    OperatorError {
        /// The node.
        node: usize,
        /// The mistake.
        operator_error: OperatorError,
    },
    /// A node's clock is set, and set right again at the end.
    Clock {
        /// The node.
        node: usize,
        /// Seconds that it is ahead; below 0 it is behind.
        ahead: i64,
    },
    /// A member that had no roles gets them, so the store grows.
    Grow {
        /// The node.
        node: usize,
    },
    /// A range is split, whether the controller wants that or not.
    Split {
        /// Which of the ranges with several partitions, counted round.
        range: usize,
    },
    /// A namespace with ranges of its own is declared, and soon dropped. Its ranges are then retired.
    Scratch,
    /// A range's leader hands over.
    HandOver {
        /// Which of the store's ranges, counted round.
        range: usize,
        /// The node that receives the leadership.
        to: usize,
    },
}

/// A mistake of an operator with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorError {
    /// The member's data directory is copied. At the end, the copy is recovered and started on a spare machine.
    Drill,
    /// An unchanged copy of the member's data directory is started on a spare machine.
    Copy,
    /// The member's data directory is copied, and is replaced with that outdated copy at the end.
    OldDataDir,
    /// Until the end, a node with a damaged data directory of another incarnation runs at the member's address.
    ForeignDataDir,
    /// It is started without its cluster flags, and with them at the end.
    NoFlags,
}

/// A fault, and its time.
#[derive(Clone, Debug, PartialEq)]
pub struct Episode {
    /// When it begins, counted from the end of the forming.
    pub at: u64,
    /// When it ends.
    pub until: u64,
    /// What it is.
    pub fault: Fault,
}

/// How clients reach the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Each member has an address of its own.
    Direct,
    /// All members have the address of a balancer.
    Balanced,
    /// This member has no address, so the others forward to it.
    Hidden(usize),
}

/// A simulation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of nodes.
    pub nodes: usize,
    /// The lease of each node.
    pub leases: Vec<u64>,
    /// The disk of each node. Empty if all disks are ample.
    pub disks: Vec<disks::ReportedDisk>,
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// Number of idempotent producers; each writes to two partitions.
    pub producers: u32,
    /// Number of groups that commit offsets.
    pub groups: u32,
    /// How long faults befall it.
    pub length: u64,
    /// Between two checkpoints of a range.
    pub checkpoint: u64,
    /// Bytes of commands after which a checkpoint is taken.
    pub checkpoint_bytes: u64,
    /// Bytes of log kept for those who are behind.
    pub keep_bytes: u64,
    /// The longest sync of a log.
    pub slow_sync: u64,
    /// Pause of a producer between its windows, at most.
    pub pause: u64,
    /// The number of records after which the compacted topic is altered to keep all.
    pub compacted_records: Option<i64>,
    /// How long the compacted topic keeps tombstones.
    pub tombstone_ms: u64,
    /// Whether the topics are declared on the first member alone. Two more join before the faults, the others during
    /// them.
    pub grows: bool,
    /// Whether the members are in three racks.
    pub has_racks: bool,
    /// Whether the simulation goes on until the members have deleted the replicas that they gave up.
    pub awaits_removals: bool,
    /// Whether it has exactly two faults of the fault model, at the same time.
    pub is_pair: bool,
    /// Whether the members act as if they lacked CPU time, so that their Raft entries wait for further appends.
    pub is_short_of_cores: bool,
    /// The member whose absence is the only fault.
    pub absent: Option<usize>,
    /// How clients reach the members.
    pub access: Access,
    /// How long a client waits for a response.
    pub request_timeout: u64,
    /// Broken links, in place of all other faults.
    pub links: Option<links::LinkPattern>,
    /// Settings of all clocks, in place of all other faults. Empty in most plans.
    pub clock_phases: Vec<clocks::ClockPhase>,
    /// Power cuts right after an acknowledgement or a vote, in place of all other faults. Empty in most plans.
    pub power_cuts: Vec<power_cuts::PowerCut>,
    /// Stalls and single failures, in place of all other faults and of the usual clients.
    pub hiccups: Option<hiccups::Hiccups>,
    /// Members that send slowly, in place of all other faults and of the usual clients.
    pub slow_uplinks: Option<uplinks::SlowUplinks>,
    /// Whether a light load runs for weeks, in place of all faults and of the usual clients.
    pub ages: bool,
    /// Losses from which an operator must recover the store. They replace the usual clients.
    pub disasters: Option<disasters::Disasters>,
    /// What the backup meets.
    pub backup: BackupPlan,
    /// In order of their beginnings.
    pub episodes: Vec<Episode>,
}

impl Plan {
    /// The plan of a seed.
    pub fn new(seed: u64, nodes: usize) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x7e55_a21d_b000_0001);
        let r = &mut random;
        let length = r.random_range(5_000..10_000);
        let mut plan = Self {
            nodes,
            partitions: r.random_range(2..=4),
            producers: r.random_range(2..=3),
            groups: r.random_range(1..=2),
            length,
            backup: BackupPlan::of(seed),
            checkpoint: r.random_range(300..4_000),
            checkpoint_bytes: 1 << r.random_range(12..16),
            keep_bytes: 1 << r.random_range(8..16),
            slow_sync: *pick(r, &[0, 2, 10, 40]),
            pause: *pick(r, &[20, 60, 200]),
            compacted_records: r.random_bool(0.3).then(|| r.random_range(20..150)),
            tombstone_ms: if seed % 7 < 3 { 2_500 } else { 0 },
            grows: seed.is_multiple_of(2),
            has_racks: seed.is_multiple_of(3),
            awaits_removals: seed.is_multiple_of(8),
            is_pair: seed % 5 >= 3,
            is_short_of_cores: seed % 11 < 4,
            links: links::LinkPattern::of(seed, nodes, r),
            absent: None,
            access: match r.random_range(0..3) {
                0 => Access::Direct,
                1 => Access::Balanced,
                _ => Access::Hidden(r.random_range(0..nodes)),
            },
            request_timeout: *pick(r, &[2_000, 2_000, 3_500]),
            clock_phases: Vec::new(),
            power_cuts: Vec::new(),
            leases: Vec::new(),
            disks: Vec::new(),
            hiccups: None,
            slow_uplinks: None,
            ages: false,
            disasters: None,
            episodes: Vec::new(),
        };
        plan.leases = timing::leases(r, nodes, |r| timing::lease(r, plan.access));
        plan.request_timeout = plan.extend(plan.request_timeout);
        if seed >= disasters::FIRST_SEED {
            return disasters::draw(r, plan);
        }
        if seed >= ageing::FIRST_SEED {
            return ageing::of(plan);
        }
        if plan.links.is_some() {
            plan.backup.deletion = None;
            return Self {
                partitions: 6,
                pause: 1_000,
                grows: false,
                awaits_removals: false,
                is_pair: false,
                ..plan
            };
        }
        if seed % 40 == 17 {
            return uplinks::draw(r, plan);
        }
        if matches!(seed % 20, 13 | 16 | 17) {
            return hiccups::draw(r, plan);
        }
        if seed % 5 == 2 {
            return absence::draw(r, plan);
        }
        if seed % 10 == 9 {
            return backups::lasting(seed / 10, plan);
        }
        if seed % 20 == 15 {
            plan.clock_phases = clocks::draw(r, nodes);
            return plan;
        }
        if seed % 20 == 14 {
            return power_cuts::draw(r, plan);
        }
        if plan.is_pair {
            plan.grows = false;
            plan.length = pairs::LENGTH;
            // Writes rarely stall here. With thousands of batches, the scrubbers would take most of the time.
            plan.pause = plan.pause.max(100);
            plan.episodes = pairs::draw(r, nodes);
            return plan;
        }
        plan.disks = disks::draw(seed, nodes);
        // Faults must be able to outlast the lease. The producers write no more in that longer time.
        let extra = plan.extra_lease();
        plan.pause = plan.pause * (length + 2 * extra) / length;
        plan.length += extra;
        let length = plan.length;
        // Only one node's clock is ever wrong: the store trusts the median.
        let wrong_clock = r.random_range(0..nodes);
        // Some seeds know few kinds of faults, so that each kind is also met alone.
        let kinds: Vec<u32> = {
            let mut all: Vec<u32> = (0..KINDS).collect();
            all.shuffle(r);
            all.truncate(r.random_range(1..=KINDS as usize));
            all
        };
        let mut at = r.random_range(0..1_000);
        while at < length {
            let kind = *pick(r, &kinds);
            let fault = match fault(r, kind, nodes) {
                Fault::Clock { ahead, .. } => Fault::Clock {
                    node: wrong_clock,
                    ahead,
                },
                Fault::Unplug { node } if at + UNPLUGGED + extra > length => Fault::Pause { node },
                fault => fault,
            };
            let lasts = match fault {
                Fault::HandOver { .. } => 1,
                Fault::Unplug { .. } => r.random_range(UNPLUGGED..7_000) + extra,
                Fault::Kill { .. } | Fault::Stop { .. } | Fault::Blackout | Fault::DiskError { .. } => {
                    r.random_range(50..4_000)
                }
                _ => r.random_range(100..7_000 + 2 * extra),
            };
            plan.episodes.push(Episode {
                at,
                until: (at + lasts).min(length),
                fault,
            });
            at += r.random_range(100..2_500 + extra / 2);
        }
        // All these faults hit one node, which loses its disk at most once. Acknowledged records are on a majority, so
        // they survive that loss.
        let node = r.random_range(0..if plan.grows { FIRST_MEMBERS } else { nodes });
        let mut faults = Vec::new();
        let kind = r.random_range(0..10);
        match kind {
            0 => faults.push(Fault::Wipe { node }),
            1 => faults.push(Fault::Replace { node }),
            2 | 3 => faults.push(Fault::Roles {
                node,
                lasts: r.random_range(500..16_000),
            }),
            4 | 5 => faults.push(Fault::Damage {
                node,
                // A running node could meet a power cut before it has noticed.
                damage: Damage::of_data_dir(r).while_stopped(),
            }),
            _ => {}
        }
        if matches!(kind, 3 | 5..=7) {
            faults.extend((0..r.random_range(1..=4)).map(|_| Fault::Damage {
                node,
                damage: Damage::of_records(r),
            }));
        }
        if plan.grows {
            plan.partitions = 2 * nodes as u32;
            faults.extend((FIRST_MEMBERS..nodes).map(|node| Fault::Grow { node }));
            faults.extend((0..r.random_range(1..=4)).map(|_| Fault::Split {
                range: r.random_range(0..8),
            }));
            faults.extend(r.random_bool(0.3).then_some(Fault::Scratch));
        }
        for fault in faults {
            let at = r.random_range(0..length - 100);
            let until = (at + r.random_range(50..4_000)).min(length - 10);
            plan.episodes.push(Episode { at, until, fault });
        }
        plan.episodes.sort_by_key(|episode| episode.at);
        plan
    }

    /// Whether any fault meets a condition.
    pub fn has(&self, condition: impl Fn(&Fault) -> bool) -> bool {
        self.episodes.iter().any(|episode| condition(&episode.fault))
    }

    /// Whether files are damaged.
    pub fn damages(&self) -> bool {
        let mut disasters = self.disasters.iter().flat_map(|disasters| &disasters.sequence);
        self.has(|fault| matches!(fault, Fault::Damage { .. }))
            || disasters.any(|disaster| disaster.loss == disasters::Loss::Record)
    }

    /// Whether a topic moves in from Kafka. Only some seeds have that, which keeps the others short.
    pub fn has_migrators(&self) -> bool {
        self.partitions != 4 && self.links.is_none() && self.absent.is_none() && self.backup.lasting.is_none()
    }

    /// Whether no command counts as small or large, so that the log waits for further appends after a slow sync.
    pub fn shares_syncs(&self) -> bool {
        self.partitions == 3 && self.slow_sync == 10
    }

    /// Whether the plan makes a member give up replicas.
    pub fn reassigns_ranges(&self) -> bool {
        self.grows
            || self.disasters.is_some()
            || self.nodes > FIRST_MEMBERS
            || self.has(|fault| matches!(fault, Fault::Roles { .. } | Fault::Replace { .. }))
    }

    /// The longest time that a client may wait for a final response. `None` if the faults may take the majority away.
    pub fn longest_pause(&self) -> Option<u64> {
        self.absent.map(|_| self.request_timeout + 4_000)
    }

    /// The longest time from an acknowledgement to the end of a fetch that waits, once the faults are over. Only after
    /// an absence has the store had time to recover.
    pub fn longest_wakeup(&self) -> u64 {
        if self.absent.is_some() { 500 } else { 5_000 }
    }

    /// How long a consumer is guaranteed to find the tombstone of a value that it has read. The time counts from the
    /// start of a compaction pass, by the clock of the compacting member, and the value is served until the pass ends.
    /// A lost replica does not delay the removal of tombstones.
    pub fn promised_tombstone_ms(&self) -> u64 {
        use Fault::{Clock, Damage, OperatorError, Pause, Replace, Stall, Wipe};
        let shifts_time = self.has(|fault| matches!(fault, Pause { .. } | Stall { .. } | Clock { .. }));
        let loses_copy = self.has(|fault| {
            matches!(
                fault,
                Wipe { .. } | Replace { .. } | Damage { .. } | OperatorError { .. }
            )
        });
        if shifts_time || loses_copy {
            return 0;
        }
        self.tombstone_ms.saturating_sub(500)
    }

    /// Pause of an administrator between its requests, at most.
    pub fn admin_pause(&self) -> u64 {
        if self.absent.is_some() { 500 } else { 1_500 }
    }

    /// Stretches a time limit for a large store and a long lease.
    pub fn limit(&self, ms: u64) -> u64 {
        self.extend(ms * (1 + self.nodes as u64 / 5))
    }
}

/// The number of members that a growing store has when the faults begin. Each has a replica of every range.
pub const FIRST_MEMBERS: usize = 3;

/// The shortest time for which a node is unplugged. It exceeds the lease: a member that never loses its lease is
/// healthy, and nothing is promised about a delay between such a member and its client.
const UNPLUGGED: u64 = 2_000;

/// In seconds.
const MONTH: i64 = 30 * 24 * 60 * 60;

fn pick<'a, T>(random: &mut StdRng, of: &'a [T]) -> &'a T {
    &of[random.random_range(0..of.len())]
}

/// How many kinds of faults [`fault`] knows.
const KINDS: u32 = 14;

fn fault(r: &mut StdRng, kind: u32, nodes: usize) -> Fault {
    let node = r.random_range(0..nodes);
    match kind {
        0 | 1 => {
            let mut all: Vec<usize> = (0..nodes).collect();
            all.shuffle(r);
            all.truncate(r.random_range(1..nodes));
            Fault::Cut {
                side: all,
                both: kind == 0,
                reset: r.random_bool(0.3),
            }
        }
        2 => Fault::Storm(Weather {
            delay: *pick(r, &[(1, 20), (5, 60), (50, 200)]),
            spikes: *pick(r, &[0.0, 0.02, 0.1]),
            loss: *pick(r, &[0.0, 0.02, 0.1]),
            twice: *pick(r, &[0.0, 0.3]),
        }),
        3 | 4 => Fault::Kill {
            node,
            power: kind == 3,
            silent: r.random(),
        },
        5 if r.random_bool(0.5) => Fault::Blackout,
        5 => Fault::DiskError {
            node,
            after: r.random_range(0..30),
        },
        6 if r.random_bool(0.3) => Fault::Stall { node },
        6 => Fault::Pause { node },
        7 => Fault::Full {
            node,
            left: *pick(r, &[0, 10_000, 100_000]),
        },
        8 => Fault::Clock {
            node,
            ahead: *pick(r, &[-MONTH, -90, 90, MONTH]),
        },
        9 => Fault::Unplug { node },
        10 => Fault::Narrow {
            node,
            rate: *pick(r, &[30, 125]),
        },
        11 => Fault::Stop { node },
        12 if r.random_bool(0.3) => Fault::Slow { node },
        12 => Fault::AllSlow {
            most: r.random_range(40..=timing::SLOWEST_SYNC),
        },
        _ => Fault::HandOver {
            range: r.random_range(0..8),
            to: node,
        },
    }
}
