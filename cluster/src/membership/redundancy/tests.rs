//! Checks the decision on all states of three members. The first member gives up its replica.

use super::*;

const FIRST: NodeId = NodeId(0);

fn losses() -> Vec<Loss> {
    let data_dirs = [true, false].map(|is_serving| {
        [true, false].map(|can_replicate| Loss::DataDir {
            is_serving,
            can_replicate,
        })
    });
    [&[Loss::Id, Loss::Vote, Loss::Files], data_dirs.as_flattened()].concat()
}

/// Calls `check` with each state and each loss, and with whether the loss is allowed.
fn for_all_states(check: impl Fn([Replica; 3], Loss, bool) -> bool) {
    let losses = losses();
    for state in 0..1_u32 << 18 {
        let replicas = [0, 6, 12].map(|first| {
            let bit = |number: u32| state >> (first + number) & 1 == 1;
            Replica {
                voter: bit(0),
                is_caught_up: bit(1),
                heard: bit(2),
                is_ineligible: bit(3),
                has_damaged_records: bit(4),
                has_damaged_data_dir: bit(5),
                is_full: false,
                is_held_down: false,
                is_behind: false,
                is_drained: false,
                gone: false,
            }
        });
        let members = (0..).map(NodeId).zip(replicas).collect();
        for loss in &losses {
            let decision = may_give_up(FIRST, *loss, &members);
            assert!(
                check(replicas, *loss, decision.is_ok()),
                "{loss:?} of {replicas:?}: {decision:?}"
            );
        }
    }
}

/// Whether `is_well` is true for most voters. `None` stands for a voter that is gone.
fn has_majority(voters: &[Option<Replica>], is_well: fn(&Replica) -> bool) -> bool {
    voters.iter().flatten().filter(|replica| is_well(replica)).count() * 2 > voters.len()
}

#[test]
fn a_replica_is_given_up_exactly_if_the_range_stays_safe_without_it() {
    for_all_states(|[own, others @ ..], loss, is_allowed| {
        let mut voters: Vec<_> = others.into_iter().filter(|replica| replica.voter).map(Some).collect();
        if own.voter && matches!(loss, Loss::Id | Loss::DataDir { .. }) {
            voters.push(None);
        }
        let elects = has_majority(&voters, |replica| replica.heard && replica.is_caught_up);
        let takes_writes = has_majority(&voters, Replica::ready);
        let survives_restarts = has_majority(&voters, |replica| replica.ready() && !replica.has_damaged_data_dir);
        let has_all_records = voters.iter().flatten().all(|replica| !replica.has_damaged_records);
        let is_safe = match loss {
            // The data is gone already or unreachable, so waiting could save nothing.
            Loss::Id => elects,
            Loss::Vote if !own.heard => elects,
            Loss::Vote | Loss::Files => survives_restarts && has_all_records,
            Loss::DataDir {
                is_serving,
                can_replicate,
            } => can_replicate && has_all_records && takes_writes && (survives_restarts || !is_serving),
        };
        is_allowed == is_safe
    });
}

#[test]
fn one_silent_member_of_five_holds_back_only_the_deletion_of_files() {
    let member = |number| {
        let replica = Replica {
            voter: true,
            is_caught_up: true,
            heard: number != 4,
            ..Replica::default()
        };
        (NodeId(number), replica)
    };
    let members = (0..5).map(member).collect();
    for loss in losses() {
        let expected = match loss {
            Loss::Files => Err(Obstacle::Incomplete),
            Loss::DataDir {
                can_replicate: false, ..
            } => Err(Obstacle::CannotReplicate),
            _ => Ok(()),
        };
        assert_eq!(may_give_up(FIRST, loss, &members), expected, "{loss:?}");
    }
}

/// Regression test: members whose disks had filled together could not hand a range to a new member.
#[test]
fn full_members_do_not_wait_for_each_other() {
    let healthy = Replica {
        voter: true,
        is_caught_up: true,
        heard: true,
        ..Replica::default()
    };
    let full = Replica {
        is_full: true,
        is_ineligible: true,
        ..healthy
    };
    let lagging = Replica {
        is_caught_up: false,
        ..full
    };
    for (replicas, is_allowed) in [
        ([full, full, full, healthy], true),
        ([full, lagging, healthy, healthy], true),
        ([full, lagging, lagging, healthy], false),
        ([healthy, full, full, healthy], false),
    ] {
        let members = (0..).map(NodeId).zip(replicas).collect();
        for loss in [Loss::Vote, Loss::Files] {
            assert_eq!(
                may_give_up(FIRST, loss, &members).is_ok(),
                is_allowed,
                "{loss:?} of {replicas:?}"
            );
        }
    }
}
