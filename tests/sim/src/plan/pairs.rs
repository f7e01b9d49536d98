//! Two faults of the fault model at the same time, on one member or on two.

use super::{Episode, Fault, OperatorError, Plan, pick};
use crate::damage::Damage;
use rand::RngExt;
use rand::rngs::StdRng;

/// Milliseconds until both faults have ended.
pub const LENGTH: u64 = 11_000;
/// Milliseconds between the starts of the two faults, if the second one is delayed.
pub const LATE: u64 = 5_000;

/// Draws a pair from which a store must recover without an operator.
pub fn draw(random: &mut StdRng, nodes: usize) -> Vec<Episode> {
    loop {
        let members = [(); 2].map(|()| random.random_range(0..nodes));
        let first = fault(random, members[0]);
        let second = match first {
            // The same place in the same file is often the same batch.
            Fault::Damage { damage, .. } if random.random_bool(0.3) => Fault::Damage {
                node: members[1],
                damage,
            },
            _ => fault(random, members[1]),
        };
        let is_same_member = members[0] == members[1];
        if !conflicts(&first, &second, is_same_member) && !conflicts(&second, &first, is_same_member) {
            let mut episodes = vec![episode(random, first), episode(random, second)];
            if random.random() {
                delay_behind_outage(&mut episodes);
            }
            episodes.sort_by_key(|episode| episode.at);
            return episodes;
        }
    }
}

fn fault(r: &mut StdRng, node: usize) -> Fault {
    let damage = |damage| Fault::Damage { node, damage };
    let operator_errors = [
        OperatorError::Drill,
        OperatorError::Copy,
        OperatorError::OldDataDir,
        OperatorError::ForeignDataDir,
        OperatorError::NoFlags,
    ];
    match r.random_range(0..20) {
        0 | 1 => damage(Damage::of_records(r)),
        2..=4 => damage(Damage::of_data_dir(r)),
        5 | 6 => damage(Damage::of_running_log(r)),
        7 => Fault::Wipe { node },
        8 | 9 => Fault::Full {
            node,
            left: *pick(r, &[0, 10_000, 60_000]),
        },
        10 => Fault::Slow { node },
        11 if r.random_bool(0.3) => Fault::Stop { node },
        11 => Fault::Kill {
            node,
            power: false,
            silent: r.random(),
        },
        12 => Fault::Roles {
            node,
            lasts: r.random_range(4_000..16_000),
        },
        13 => Fault::Replace { node },
        14 => Fault::PauseReassignments {
            lasts: r.random_range(6_000..9_000),
        },
        15 => Fault::Split {
            range: r.random_range(0..8),
        },
        _ => Fault::OperatorError {
            node,
            operator_error: *pick(r, &operator_errors),
        },
    }
}

/// A fault that strikes at its end does so while the lasting ones still hold.
fn episode(random: &mut StdRng, fault: Fault) -> Episode {
    let at = random.random_range(500..2_500);
    let until = match fault {
        Fault::Damage { .. } | Fault::Wipe { .. } => at + random.random_range(50..2_500),
        Fault::OperatorError {
            operator_error: OperatorError::Drill | OperatorError::OldDataDir,
            ..
        } => at + random.random_range(2_500..4_000),
        _ => random.random_range(8_000..LENGTH - 10),
    };
    Episode { at, until, fault }
}

/// Delays each fault that may remove a replica until all members know of the outage that the pair's other fault causes.
fn delay_behind_outage(episodes: &mut [Episode]) {
    let is_outage = |fault: &Fault| {
        matches!(
            fault,
            Fault::Full { .. } | Fault::Kill { .. } | Fault::Stop { .. } | Fault::Slow { .. }
        )
    };
    let Some(outage) = episodes.iter().find(|episode| is_outage(&episode.fault)) else {
        return;
    };
    let at = outage.at + LATE;
    for episode in episodes {
        if let Fault::Damage { .. } | Fault::Roles { .. } | Fault::Replace { .. } = episode.fault {
            episode.at = at;
            episode.until = at + 100;
        }
    }
}

fn may_cost_data_dir(fault: &Fault) -> bool {
    match fault {
        Fault::Damage { damage, .. } => damage.may_cost_data_dir(),
        Fault::OperatorError { operator_error, .. } => *operator_error == OperatorError::OldDataDir,
        other => matches!(other, Fault::Wipe { .. }),
    }
}

fn may_remove_voter(fault: &Fault) -> bool {
    matches!(fault, Fault::Roles { .. } | Fault::Replace { .. }) || may_cost_data_dir(fault)
}

/// Whether the log of a running member is damaged while the other fault may remove a voter.
///
/// The member survives the damage only if its entries stay in memory until they are applied. Otherwise it has lost
/// entries that it acknowledged, and the one voter that is left needs `unsafe-recover`.
pub fn needs_entry_cache(plan: &Plan) -> bool {
    let damages_running_log =
        |fault: &Fault| matches!(fault, Fault::Damage { damage, .. } if damage.suffix == ".wal" && !damage.stops);
    plan.is_pair && plan.has(damages_running_log) && plan.has(may_remove_voter)
}

/// Whether the pair may leave a range without a majority for good, or can't be carried out.
fn conflicts(one: &Fault, other: &Fault, is_same_member: bool) -> bool {
    match one {
        // Two operator errors conflict: there is only one spare machine, and only one data directory can be put aside.
        Fault::OperatorError { .. } if matches!(other, Fault::OperatorError { .. }) => true,
        // The operator would wait for a node that no longer exists, or name a member that does not.
        Fault::Replace { .. } if is_same_member => true,
        Fault::OperatorError {
            operator_error: OperatorError::ForeignDataDir,
            ..
        } => is_same_member,
        // One voter of two or three is left: that needs `unsafe-recover`.
        _ => !is_same_member && may_cost_data_dir(one) && may_remove_voter(other),
    }
}
