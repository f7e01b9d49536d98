//! Plans with brief stalls, and then with failures of one member at a time. They have few clients, so they can afford
//! any lease and any sync time.

use super::timing::{self, DEFAULT_LEASE, MAX_LEASE, MIN_LEASE, SLOWEST_SYNC};
use super::{Access, BackupPlan, Fault, Plan, pick};
use rand::RngExt;
use rand::rngs::StdRng;
use std::ops::RangeInclusive;

/// No client times out, so each wait is ended by the store.
const REQUEST_TIMEOUT: u64 = 180_000;

/// What befalls the store once its leaders have settled.
#[derive(Clone, Debug)]
pub struct Hiccups {
    /// How long each sync takes, on all members.
    pub sync: RangeInclusive<u64>,
    /// The faults of each stall, and its length.
    pub stalls: [(Vec<Fault>, u64); 2],
    /// A member, and how it fails.
    pub failures: [(usize, Fault); 2],
}

pub(super) fn draw(r: &mut StdRng, plan: Plan) -> Plan {
    let lease = |r: &mut StdRng| match r.random_range(0..10) {
        0 => *pick(r, &[MIN_LEASE, MAX_LEASE]),
        1..4 => DEFAULT_LEASE,
        _ => log_uniform(r, MIN_LEASE, MAX_LEASE),
    };
    let mut plan = Plan {
        leases: timing::leases(r, plan.nodes, lease),
        access: Access::Direct,
        request_timeout: REQUEST_TIMEOUT,
        backup: BackupPlan::default(),
        partitions: 3,
        checkpoint: 10_000,
        slow_sync: 0,
        grows: false,
        is_pair: false,
        ..plan
    };
    let slowest = match r.random_range(0..5) {
        0 => SLOWEST_SYNC,
        1 => r.random_range(0..SLOWEST_SYNC),
        _ => log_uniform(r, 1, SLOWEST_SYNC),
    };
    plan.pause = plan.longest_lease() / 2 + slowest;
    plan.hiccups = Some(Hiccups {
        sync: *pick(r, &[0, slowest / 2, slowest])..=slowest,
        stalls: [(); 2].map(|()| stall(r, &plan)),
        failures: [(); 2].map(|()| failure(r, plan.nodes)),
    });
    plan
}

/// Each order of magnitude is equally likely.
fn log_uniform(r: &mut StdRng, least: u64, most: u64) -> u64 {
    (least as f64 * (most as f64 / least as f64).powf(r.random())) as u64
}

/// One, several or all members stand still for up to 60 % of the lease.
fn stall(r: &mut StdRng, plan: &Plan) -> (Vec<Fault>, u64) {
    let first = r.random_range(0..plan.nodes);
    let count = *pick(r, &[1, 1, plan.nodes - 1, plan.nodes]);
    let stops_clock = r.random_bool(0.3);
    let fault = |node| {
        if stops_clock {
            Fault::Stall { node }
        } else {
            Fault::Pause { node }
        }
    };
    let faults = (first..first + count).map(|node| fault(node % plan.nodes));
    let percent = r.random_range(10..120_u64).min(60);
    (faults.collect(), plan.shortest_lease() * percent / 100)
}

fn failure(r: &mut StdRng, nodes: usize) -> (usize, Fault) {
    let node = r.random_range(0..nodes);
    let kill = |power| Fault::Kill {
        node,
        power,
        silent: power,
    };
    let faults = [
        Fault::Stop { node },
        kill(false),
        kill(true),
        Fault::Pause { node },
        Fault::Unplug { node },
    ];
    (node, pick(r, &faults).clone())
}
