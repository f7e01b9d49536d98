//! Static members (KIP-345) keep their membership across a restart.

use super::*;

fn two_static() -> Rig {
    let mut rig = Rig::new(limits());
    rig.join(named("one", "one-1"));
    let t = rig.join(named("two", "two-1"));
    let rejoin = JoinRequest {
        instance: Some(Arc::from("one")),
        ..known("one-1")
    };
    rig.join(rejoin);
    assert_eq!(rig.joined(t).error, None);
    rig.sync("two-1", &[]);
    rig.sync("one-1", &[("one-1", "p0"), ("two-1", "p1")]);
    assert_eq!(rig.group.state, GroupState::Stable);
    rig
}

#[test]
fn a_restart_keeps_the_generation_and_the_assignment_and_fences_the_old_id() {
    let mut rig = two_static();
    let generation = rig.group.generation;
    let t = rig.join(named("two", "two-2"));
    let response = rig.joined(t).clone();
    assert_eq!((response.error, response.generation), (None, generation));
    assert_eq!((&*response.leader, &*response.member_id), ("one-1", "two-2"));
    assert!(!response.skip_assignment && response.members.is_empty());
    let s = rig.sync("two-2", &[]);
    assert_eq!(&rig.synced(s).assignment[..], b"p1");
    assert_eq!(rig.heartbeat("one-1"), Ok(()), "others notice nothing");
    let old = rig.group.heartbeat(&claim("two-1", Some("two"), generation), rig.now);
    assert_eq!(old, Err(GroupError::FencedInstance));
    let commit = rig
        .group
        .check_commit(&claim("two-1", Some("two"), generation), rig.now);
    assert_eq!(commit, Err(GroupError::FencedInstance));
    let t = rig.join(JoinRequest {
        instance: Some(Arc::from("two")),
        ..known("two-1")
    });
    assert_eq!(rig.joined(t).error, Some(GroupError::FencedInstance));
}

#[test]
fn a_restarted_leader_skips_the_assignment_from_version_9_on() {
    let mut rig = two_static();
    let t = rig.join(JoinRequest {
        can_skip_assignment: true,
        ..named("one", "one-2")
    });
    let response = rig.joined(t);
    assert!(response.skip_assignment);
    assert_eq!(&*response.leader, "one-2");
    assert_eq!(response.members.len(), 2);
    let s = rig.sync("one-2", &[]);
    assert_eq!(&rig.synced(s).assignment[..], b"p0");
}

#[test]
fn a_restarted_leader_below_version_9_is_not_named_leader() {
    let mut rig = two_static();
    let t = rig.join(named("one", "one-2"));
    assert_eq!(&*rig.joined(t).leader, "one-1");
    assert!(rig.joined(t).members.is_empty());
}

#[test]
fn a_restart_with_other_topics_rebalances() {
    let mut rig = two_static();
    let generation = rig.group.generation;
    let t = rig.join(JoinRequest {
        protocols: vec![protocol("range", &["t", "u"])],
        ..named("two", "two-2")
    });
    assert!(!rig.joins.contains_key(&t));
    rig.join(JoinRequest {
        instance: Some(Arc::from("one")),
        ..known("one-1")
    });
    assert_eq!(rig.joined(t).generation, generation + 1);
    let subscribed = rig.group.subscriptions.and_then(consumer_protocol::all_topics);
    assert_eq!(subscribed.unwrap().len(), 2);
}

#[test]
fn a_restart_while_the_assignment_is_awaited_rebalances() {
    let mut rig = Rig::new(limits());
    rig.join(named("one", "one-1"));
    let t = rig.join(named("one", "one-2"));
    assert_eq!(rig.joined(t).generation, 2);
    let s = rig.sync("one-1", &[]);
    assert_eq!(rig.synced(s).error, Some(GroupError::UnknownMember));
}

#[test]
fn waiting_requests_of_the_old_id_are_fenced() {
    let mut rig = two_static();
    let waiting = rig.join(JoinRequest {
        instance: Some(Arc::from("one")),
        ..known("one-1")
    });
    rig.join(named("one", "one-2"));
    assert_eq!(rig.joined(waiting).error, Some(GroupError::FencedInstance));
}

#[test]
fn absent_static_members_stay_until_their_session_ends() {
    let mut rig = two_static();
    rig.join(fresh("c"));
    let one = rig.join(JoinRequest {
        instance: Some(Arc::from("one")),
        session_timeout: 1_000_000,
        ..known("one-1")
    });
    // Member two is restarting and has a long session.
    rig.group.members.get_mut("two-1").unwrap().session_timeout = 1_000_000;
    rig.group.renew("two-1", rig.now);
    rig.advance(Millis::from(REBALANCE));
    assert_eq!(rig.joined(one).members.len(), 3, "two keeps its place");
}

#[test]
fn an_administrator_removes_them_by_name() {
    let mut rig = two_static();
    assert_eq!(rig.leave("", Some("three")), Err(GroupError::UnknownMember));
    assert_eq!(rig.leave("", None), Err(GroupError::UnknownMember));
    assert_eq!(rig.leave("other", Some("two")), Err(GroupError::FencedInstance));
    assert_eq!(rig.leave("", Some("two")), Ok(()));
    assert_eq!(rig.group.size(), 1);
}

#[test]
fn a_group_of_absent_static_members_waits_for_their_sessions() {
    let mut rig = two_static();
    rig.leave("two-1", Some("two")).unwrap();
    assert_eq!(rig.group.state, GroupState::PreparingRebalance);
    let generation = rig.group.generation;
    rig.advance(5_000);
    let _ = rig.group.heartbeat(&claim("one-1", Some("one"), generation), rig.now);
    rig.advance(200_000);
    assert_eq!(rig.group.state, GroupState::Empty);
}
