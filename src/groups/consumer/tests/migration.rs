//! Groups that change their type while they have members.

use super::*;
use crate::consumer::property_tests::{classic_join, classic_sync};
use crate::consumer_protocol::{assigned, encode_assignment};
use crate::member::{JoinRequest, WaiterId};
use crate::results::{GroupEffect, GroupType, JoinResult};
use bytes::Bytes;

impl Rig {
    fn join(&mut self, join: JoinRequest) -> Option<JoinResult> {
        self.group.join(join, WaiterId(0), &self.view, self.now);
        self.finish_step();
        match self.group.take_effects().0.pop()? {
            GroupEffect::Joined(_, response) => Some(response),
            GroupEffect::Synced(..) => None,
        }
    }

    /// Sends a SyncGroup request, and returns the assigned partition indexes.
    fn sync(&mut self, generation: i32, assignment: Bytes) -> Vec<i32> {
        let sync = classic_sync("old", generation, vec![("old".into(), assignment)]);
        self.group.sync(sync, WaiterId(0), &self.view, self.now);
        self.finish_step();
        let Some(GroupEffect::Synced(_, response)) = self.group.take_effects().0.pop() else {
            panic!("SyncGroup should not wait");
        };
        assigned(&response.assignment)
            .unwrap()
            .into_iter()
            .flat_map(|(_, indexes)| indexes)
            .collect()
    }

    fn classic_heartbeat(&mut self, generation: i32) -> Result<(), GroupError> {
        self.group.heartbeat(&claim("old", generation), &self.view, self.now)
    }

    /// A classic group whose member `old` has this assignment in generation 1.
    fn classic(protocol: &str, assignment: Bytes) -> Self {
        let mut rig = Self::new();
        let limits = GroupLimits {
            max_bytes: LIMITS.max_bytes + assignment.len(),
            ..LIMITS
        };
        rig.group = rig.stored.restore(limits, 0);
        rig.join(classic_join("", "old", protocol, &[]));
        rig.sync(1, assignment);
        rig
    }
}

fn everything() -> Bytes {
    encode_assignment([("t", &[0, 1, 2, 3, 4, 5][..])].into_iter())
}

#[test]
fn a_live_group_becomes_a_consumer_group_and_classic_again() {
    let mut rig = Rig::classic("cooperative-sticky", everything());
    let mut new = joining("new");
    assert!(rig.heartbeat(&mut new).is_empty());
    rig.fail_over();
    assert_eq!(
        (rig.group.group_type(), rig.commit("old", 1, 5)),
        (GroupType::Consumer, Ok(true))
    );
    assert_eq!(rig.classic_heartbeat(1), Err(GroupError::RebalanceInProgress));
    let rejoin = |owned| classic_join("old", "", "cooperative-sticky", owned);
    let joined = rig.join(rejoin(&[0, 1, 2, 3, 4, 5])).unwrap();
    assert_eq!((joined.generation, &*joined.leader), (1, ""));
    assert_eq!(
        (rig.sync(1, Bytes::new()), rig.heartbeat(&mut new)),
        (vec![0, 1, 2], vec![])
    );
    let generation = rig.join(rejoin(&[0, 1, 2])).unwrap().generation;
    assert_eq!(
        (rig.heartbeat(&mut new), rig.classic_heartbeat(generation)),
        (vec![3, 4, 5], Ok(()))
    );

    rig.send(&ConsumerHeartbeat { epoch: -1, ..new }).unwrap();
    rig.fail_over();
    assert_eq!(
        (rig.group.group_type(), rig.commit("old", generation, 0)),
        (GroupType::Classic, Ok(true))
    );
    assert_eq!(rig.classic_heartbeat(generation), Err(GroupError::RebalanceInProgress));
    let joined = rig.join(rejoin(&[0, 1, 2])).unwrap();
    assert!(joined.generation > generation && &*joined.leader == "old");
}

/// Guards against the bug that Kafka had in KAFKA-18134.
#[test]
fn a_custom_assignor_with_user_data_keeps_its_group_classic() {
    let with_data = [&everything()[..everything().len() - 4], &[0, 0, 0, 1, 7]].concat();
    let mut rig = Rig::classic("stream", with_data.clone().into());
    assert_eq!(rig.send(&joining("new")), Err(GroupError::NotConvertible));
    assert_eq!(rig.classic_heartbeat(1), Ok(()));
    assert!(
        Rig::classic("cooperative-sticky", with_data.into())
            .send(&joining("new"))
            .is_ok()
    );
}

#[test]
fn an_empty_group_changes_its_type_and_its_generation_grows() {
    let mut rig = Rig::new();
    let mut new = joining("new");
    rig.heartbeat(&mut new);
    rig.advance(SESSION);
    assert!(rig.join(classic_join("", "old", "range", &[])).unwrap().generation > new.epoch);
    assert_eq!(rig.group.group_type(), GroupType::Classic);
}

/// Regression: after a failover the topics were not resolved yet, and the classic group got empty assignments.
#[test]
fn a_group_that_changes_its_type_twice_knows_what_its_members_own() {
    let mut rig = Rig::classic("range", everything());
    let mut new = joining("new");
    rig.heartbeat(&mut new);
    rig.fail_over();
    rig.send(&ConsumerHeartbeat { epoch: -1, ..new }).unwrap();
    assert!(rig.heartbeat(&mut joining("newer")).is_empty());
}

#[test]
fn a_huge_classic_group_is_not_decoded() {
    let mut rig = Rig::classic("range", vec![0; 5 << 20].into());
    assert_eq!(rig.send(&joining("new")), Err(GroupError::GroupFull));
    assert_eq!(rig.classic_heartbeat(1), Ok(()));
}
