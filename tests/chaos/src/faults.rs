//! Random faults. The same seed and tools give the same faults in the same order.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::fmt;
use std::time::Duration;

/// Faults that this machine supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tools {
    /// Cut and slow networks.
    pub net: bool,
    /// Full disks.
    pub disk: bool,
    /// Wrong clocks.
    pub clock: bool,
}

/// A fault of one or two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// kill -9; restarted when healed.
    Kill { member: usize },
    /// SIGSTOP, later SIGCONT.
    Pause { member: usize },
    /// Isolated from all others.
    Cut { member: usize },
    /// No traffic from one member to another.
    CutWay { from: usize, to: usize },
    /// A member drops some packets of one other member, or of all. Its clients still reach it.
    Filter {
        member: usize,
        from: Option<usize>,
        packets: Packets,
    },
    /// Limited bandwidth, in kilobits per second.
    Slow { member: usize, kilobits: u32 },
    /// A full disk.
    Full { member: usize },
    /// A clock that is wrong by this many seconds.
    Clock { member: usize, seconds: i64 },
}

/// The packets that a [`Fault::Filter`] drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packets {
    /// All.
    All,
    /// Those of more than 1,400 bytes.
    Large,
    /// Those that open a connection.
    Opening,
    /// Those on connections that the other member has opened.
    Calls,
    /// Those on connections that this member has opened.
    Responses,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill { member } => write!(f, "kill {member}"),
            Self::Pause { member } => write!(f, "pause {member}"),
            Self::Cut { member } => write!(f, "cut {member} off"),
            Self::CutWay { from, to } => write!(f, "cut the way from {from} to {to}"),
            Self::Filter { member, from, packets } => write!(f, "drop {packets:?} at {member}, from {from:?}"),
            Self::Slow { member, kilobits } => write!(f, "slow {member} to {kilobits} kbit/s"),
            Self::Full { member } => write!(f, "fill the disk of {member}"),
            Self::Clock { member, seconds } => write!(f, "set the clock of {member} {seconds:+} s"),
        }
    }
}

/// Simultaneous faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The faults. If there are several, each affects another member.
    pub faults: Vec<Fault>,
    /// How long they last.
    pub hold: Duration,
    /// Pause after them.
    pub quiet: Duration,
}

/// The members' lease in the run with this seed, in milliseconds. A longer lease than the default would need longer
/// timeouts in all clients.
pub fn lease_ms(seed: u64) -> u64 {
    const LEASES: [u64; 5] = [5000, 1200, 600, 2500, 5000];
    LEASES[(seed % LEASES.len() as u64) as usize]
}

/// An endless sequence of steps.
pub struct Schedule {
    random: StdRng,
    lease_ms: u64,
    members: usize,
    tools: Tools,
}

impl Schedule {
    /// Steps for this number of members, at least two.
    pub fn new(seed: u64, members: usize, tools: Tools) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            lease_ms: lease_ms(seed),
            members,
            tools,
        }
    }

    fn fault(&mut self, member: usize) -> Fault {
        let Tools { net, disk, clock } = self.tools;
        let kinds = [true, true, true, net, net, net, disk, clock, net, net, net, net, net];
        let kind = loop {
            let kind = self.random.random_range(0..kinds.len());
            if kinds[kind] {
                break kind;
            }
        };
        match kind {
            0 | 1 => Fault::Kill { member },
            2 => Fault::Pause { member },
            3 => Fault::Cut { member },
            4 => Fault::CutWay {
                from: member,
                to: (member + self.random.random_range(1..self.members)) % self.members,
            },
            5 => Fault::Slow {
                member,
                kilobits: self.random.random_range(500..8000),
            },
            6 => Fault::Full { member },
            7 => Fault::Clock {
                member,
                seconds: self.random.random_range(-3000..3000),
            },
            _ => {
                let other = (member + self.random.random_range(1..self.members)) % self.members;
                let kinds = [
                    Packets::All,
                    Packets::Large,
                    Packets::Opening,
                    Packets::Calls,
                    Packets::Responses,
                ];
                Fault::Filter {
                    member,
                    from: self.random.random_bool(0.5).then_some(other),
                    packets: kinds[self.random.random_range(0..kinds.len())],
                }
            }
        }
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let first = self.random.random_range(0..self.members);
        let mut faults = vec![self.fault(first)];
        // Sometimes exceed what the store can tolerate. It then stops working for a while, but must not lose data.
        if self.random.random_bool(0.25) {
            let second = (first + self.random.random_range(1..self.members)) % self.members;
            faults.push(self.fault(second));
        }
        let millis = |random: &mut StdRng, range| Duration::from_millis(random.random_range(range));
        // Members take some seconds to go around a link, and as long to return to it.
        let has_filter = faults.iter().any(|fault| matches!(fault, Fault::Filter { .. }));
        // The members sit out a fault that is shorter than the lease, and fail over during a longer one.
        let hold = if self.random.random_bool(0.35) {
            100..self.lease_ms
        } else {
            self.lease_ms..self.lease_ms + if has_filter { 14_000 } else { 6000 }
        };
        Some(Step {
            faults,
            hold: millis(&mut self.random, hold),
            quiet: millis(&mut self.random, 200..4000),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_steps_and_all_sorts_of_faults() {
        let all = Tools {
            net: true,
            disk: true,
            clock: true,
        };
        let steps = |seed| Schedule::new(seed, 3, all).take(300).collect::<Vec<_>>();
        assert_eq!(steps(7), steps(7));
        assert_ne!(steps(7), steps(8));
        let faults: Vec<Fault> = steps(7).into_iter().flat_map(|step| step.faults).collect();
        let kinds: std::collections::HashSet<_> = faults.iter().map(std::mem::discriminant).collect();
        assert_eq!(kinds.len(), 8);
        let own = |fault: &Fault| matches!(fault, Fault::CutWay { from, to } if from == to);
        assert!(!faults.iter().any(own));
    }

    #[test]
    fn only_what_is_possible_is_done() {
        for step in Schedule::new(1, 3, Tools::default()).take(300) {
            let possible = |fault: &Fault| matches!(fault, Fault::Kill { .. } | Fault::Pause { .. });
            assert!(step.faults.iter().all(possible), "{step:?}");
        }
    }
}
