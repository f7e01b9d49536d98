//! The limits on the members and bytes of a group.

use super::*;

#[test]
fn a_full_group_turns_new_members_away() {
    let mut rig = Rig::two(GroupLimits {
        max_members: 2,
        ..limits()
    });
    let c = rig.join(fresh("c"));
    assert_eq!(rig.joined(c).error, Some(GroupError::GroupFull));
    assert_eq!(rig.group.state, GroupState::Stable);
    let b = rig.join(known("b"));
    assert_eq!(rig.joined(b).error, None);
}

#[test]
fn the_metadata_of_a_group_is_limited() {
    let mut rig = Rig::two(GroupLimits {
        max_bytes: 4000,
        ..limits()
    });
    let large = |join: JoinRequest| JoinRequest {
        protocols: vec![AssignmentProtocol::new("range", vec![0; 4000].into())],
        ..join
    };
    let c = rig.join(large(fresh("c")));
    assert_eq!(rig.joined(c).error, Some(GroupError::GroupFull));
    assert_eq!(rig.group.state, GroupState::Stable);
    // A member may rejoin a full group, but not with more metadata than before.
    rig.group.limits.max_bytes = 0;
    let b = rig.join(known("b"));
    assert_eq!(rig.joined(b).error, None);
    let b = rig.join(large(known("b")));
    assert_eq!(rig.joined(b).error, Some(GroupError::GroupFull));
    assert_eq!(rig.group.size(), 1);
}

#[test]
fn pending_member_ids_are_limited() {
    let mut rig = Rig::new(GroupLimits {
        max_members: 3,
        ..limits()
    });
    for n in 0..10 {
        rig.join(JoinRequest {
            requires_known_id: true,
            ..fresh(&format!("m{n}"))
        });
    }
    assert_eq!(rig.group.size(), 3);
}
