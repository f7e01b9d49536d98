//! Ranges whose replicas are all on members that don't respond.

use super::*;
use crate::catalog::{Queue, QueueKind, Scope};

fn give_up(cluster: &mut Cluster, range: RangeId) {
    let command = MemberCommand::GiveUpRange { range, min_term: 500 };
    cluster.apply(CatalogCommand::Member(command));
}

#[test]
fn only_the_members_of_a_move_may_have_its_replica() {
    let mut cluster = Cluster::current(4);
    cluster.namespace("single", Some(1));
    cluster.topic("single", "t");
    cluster.settle();
    let range = cluster.state.topic("single", "d", "t").unwrap().partitions[0];
    let source = cluster.state.range(range).unwrap().voters[0];
    let target = NodeId(source.0 % 4 + 1);
    let holders = |cluster: &Cluster| {
        let row = cluster.state.range(range).unwrap();
        BTreeSet::from_iter((1..=4).map(NodeId).filter(|node| row.may_have_replica(*node)))
    };
    let place = MemberCommand::Place {
        range,
        voters: vec![target],
        leader: None,
    };
    cluster.apply(CatalogCommand::Member(place));
    assert_eq!(holders(&cluster), [source, target].into());
    cluster.settle();
    assert_eq!(holders(&cluster).len(), 1);
}

#[test]
fn only_giving_a_range_up_takes_its_partitions_and_groups_away() {
    let mut cluster = Cluster::current(3);
    cluster.topic("n", "t");
    cluster.settle();
    let range = cluster.state.namespace("n").unwrap().coordinator;
    let partitions = cluster.state.partitions_in(range);
    let topic = partitions[0].topic;
    cluster.apply(CatalogCommand::DefineQueue(Box::new(Queue {
        id: Default::default(),
        topic,
        group: "workers".into(),
        kind: QueueKind::Share(Scope::Store),
        starts: vec![5; 12],
        stream_start: None,
        account: Default::default(),
    })));
    cluster.apply(CatalogCommand::Member(MemberCommand::MarkLost { range }));
    cluster.namespace("other", None);
    assert!(cluster.state.range(range).unwrap().coordinates_store);

    (0..2).for_each(|_| give_up(&mut cluster, range));
    let state = &cluster.state;
    assert!(state.was_removed(range) && state.ranges().any(|row| row.coordinates_store));
    assert!(state.range(state.namespace("n").unwrap().coordinator).is_some());
    let starts = &state.queues_of(topic).next().unwrap().starts;
    assert_eq!(starts.iter().filter(|start| **start == 0).count(), partitions.len());
    let successor = state.range(state.range_of(partitions[0]).unwrap()).unwrap();
    assert_eq!(
        (successor.partitions as usize, successor.min_term),
        (partitions.len(), 500)
    );
}

#[test]
fn new_groups_get_the_default_replication_and_no_topic_gains_replicas() {
    let mut cluster = Cluster::with(3);
    cluster.topic("n", "t");
    cluster.apply(CatalogCommand::AlterNamespace {
        name: "n".into(),
        replication: Some(Some(1)),
        acknowledge: None,
    });
    cluster.namespace("old", Some(1));
    let before = cluster.state.replication_factors();
    let raise = cluster.state.version_to_raise(|_| Some(3));
    cluster.apply(CatalogCommand::Member(raise.unwrap()));
    for name in ["a", "b", "c"] {
        cluster.namespace(name, Some(1));
        let coordinator = cluster.state.namespace(name).unwrap().coordinator;
        assert_eq!(cluster.state.replication_factors()[&coordinator], 3);
    }
    let after = cluster.state.replication_factors();
    assert!(before.iter().all(|(range, factor)| after[range] == *factor));
}
