//! Plans that cut the power at the instant of a promise: an acknowledgement or a vote. A fault at a random time rarely
//! falls between a promise and a sync that comes too late.

use super::{Plan, pick};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

/// A power cut that waits for its trigger.
#[derive(Clone, Debug)]
pub struct PowerCut {
    /// Milliseconds before the wait for the trigger begins.
    pub delay: u64,
    pub trigger: Trigger,
    /// Whether the peers of a member without power notice that only after a while.
    pub silent: bool,
    /// Milliseconds until the members start again.
    pub outage: u64,
}

/// When the power goes, and on which members.
#[derive(Clone, Debug)]
pub enum Trigger {
    /// A producer gets an acknowledgement.
    Acknowledgement {
        /// The members that lose power: a majority, or all.
        nodes: Vec<usize>,
    },
    /// A leader ends, and a successor wins its election. The successor's voters lose power before they get its first
    /// entry, so only their saved votes tell them of its term. It is then cut off until they have elected a rival.
    Vote {
        /// Which of the leaders ends, counted round.
        leader: usize,
        /// Whether it stops cleanly, and so votes too. Otherwise it is killed, and misses the election.
        stops: bool,
    },
}

pub(super) fn draw(r: &mut StdRng, plan: Plan) -> Plan {
    let mut triggers = Vec::new();
    for count in [plan.nodes / 2 + 1, plan.nodes] {
        let mut nodes = Vec::from_iter(0..plan.nodes);
        nodes.shuffle(r);
        nodes.truncate(count);
        triggers.push(Trigger::Acknowledgement { nodes });
    }
    for stops in [false, true] {
        let leader = r.random_range(0..8);
        triggers.push(Trigger::Vote { leader, stops });
    }
    triggers.shuffle(r);
    let power_cut = |trigger| PowerCut {
        delay: r.random_range(200..1_500),
        trigger,
        silent: r.random(),
        outage: *pick(r, &[2, 50, 500]),
    };
    Plan {
        power_cuts: triggers.into_iter().map(power_cut).collect(),
        // A sync must be able to outlast the way of a response.
        slow_sync: plan.slow_sync.max(10),
        pause: plan.pause.max(100) + plan.extra_lease() / 10,
        grows: false,
        is_pair: false,
        ..plan
    }
}
