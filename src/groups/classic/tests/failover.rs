//! Tests how the next coordinator continues from a stored group.

use super::*;

#[test]
fn a_stable_group_goes_on_without_a_rebalance() {
    let mut rig = Rig::two(limits());
    let before = rig.group.describe();
    rig.advance(u64::from(SESSION) - 1);
    rig.fail_over();
    assert_eq!(rig.group.describe(), before);
    rig.advance(u64::from(SESSION) - 1);
    assert_eq!((rig.heartbeat("a"), rig.heartbeat("b")), (Ok(()), Ok(())));
    assert!(rig.group.take_write().is_none(), "heartbeats write nothing");
    let synced = rig.sync("b", &[]);
    assert_eq!(&rig.synced(synced).assignment[..], b"b");
}

#[test]
fn a_member_that_died_with_its_coordinator_expires() {
    let mut rig = Rig::two(limits());
    rig.fail_over();
    rig.advance(u64::from(SESSION));
    assert_eq!(rig.group.state, GroupState::Empty);
    assert!(rig.stored.members.is_empty());
}

#[test]
fn members_keep_a_generation_whose_assignment_was_not_stored() {
    let mut rig = Rig::two(limits());
    rig.join(fresh("c"));
    rig.join(known("a"));
    let joined = rig.join(known("b"));
    let generation = rig.joined(joined).generation;
    rig.fail_over();
    for id in ["a", "b", "c"] {
        let response = rig.group.heartbeat(&claim(id, None, generation), rig.now);
        assert_eq!(response, Err(GroupError::RebalanceInProgress));
    }
    let missed_response = claim("b", None, generation - 1);
    assert_eq!(rig.group.check_commit(&missed_response, rig.now), Ok(()));
    let joins = ["a", "b", "c"].map(|id| rig.join(known(id)));
    assert_eq!(rig.joined(joins[0]).generation, generation + 1);
}

#[test]
fn a_member_that_missed_its_join_response_is_not_fenced() {
    let mut rig = Rig::two(limits());
    let previous = claim("b", None, rig.group.generation);
    let commit = |rig: &mut Rig| rig.group.check_commit(&previous, rig.now);
    rig.join(fresh("c"));
    rig.join(known("a"));
    rig.join(known("b"));
    assert_eq!(commit(&mut rig), Err(GroupError::RebalanceInProgress));
    rig.sync("a", &[("a", "a"), ("b", "b")]);
    assert_eq!(commit(&mut rig), Err(GroupError::RebalanceInProgress));
    rig.fail_over();
    assert_eq!(commit(&mut rig), Err(GroupError::RebalanceInProgress));
    rig.join(known("b"));
    rig.sync("b", &[]);
    assert_eq!(commit(&mut rig), Err(GroupError::IllegalGeneration));
    rig.fail_over();
    assert_eq!(rig.heartbeat("b"), Ok(()));
    assert_eq!(commit(&mut rig), Err(GroupError::IllegalGeneration));
}

#[test]
fn a_member_that_has_left_does_not_return_with_a_failover() {
    let mut rig = Rig::two(limits());
    rig.leave("b", None).unwrap();
    rig.fail_over();
    assert_eq!(rig.heartbeat("a"), Err(GroupError::RebalanceInProgress));
    let joined = rig.join(known("a"));
    assert_eq!(rig.joined(joined).members.len(), 1);
}

/// Guards against the bug that Kafka had in KAFKA-10284.
#[test]
fn the_new_id_of_a_static_member_survives_a_failover() {
    let mut rig = Rig::new(limits());
    rig.join(named("one", "old"));
    rig.sync("old", &[("old", "all")]);
    rig.join(named("one", "new"));
    rig.fail_over();
    let mut heartbeat = |id| rig.group.heartbeat(&claim(id, Some("one"), 1), rig.now);
    assert_eq!(
        (heartbeat("new"), heartbeat("old")),
        (Ok(()), Err(GroupError::FencedInstance))
    );
}
