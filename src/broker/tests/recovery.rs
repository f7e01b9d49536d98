//! After a forced recovery, the catalog and a range may each have missed what the other one has applied.

use super::store::{NODE, Store, batch_at, partitions, to};
use crate::Survey;
use crate::command::RangeCommand;
use cluster::catalog::{BackupCommand, CatalogCommand, MemberCommand, RestoreSpec, RestoreState, Topic};
use partition_log::Offset;
use std::assert_matches;
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId};
use storage::machine::LogIndex;
use storage::version::SUPPORTED_STORE_VERSION;

/// A store with a topic of four partitions, each with a record. Partitions 0 and 2 share the returned range.
async fn store() -> (Store, Arc<Topic>, RangeId) {
    let store = Store::new().await;
    let raise = MemberCommand::RaiseVersion {
        to: SUPPORTED_STORE_VERSION,
        members: vec![NODE],
    };
    change(&store, raise).await;
    let topic = store.topic("t", partitions(4)).await;
    let batches = (0..4).map(|index| to(&topic, index, batch_at(&[1]))).collect();
    assert!(
        store
            .broker
            .appender
            .append(batches)
            .await
            .await
            .iter()
            .all(Result::is_ok)
    );
    let range = topic.partitions[0];
    assert_eq!(topic.partitions[2], range);
    (store, topic, range)
}

async fn change(store: &Store, command: MemberCommand) {
    let command = CatalogCommand::Member(command);
    store.broker.catalog().propose(command).await.unwrap();
}

fn survey(store: &Store) -> Survey {
    Survey::read(&store.host, &store.meta).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drop_that_only_a_range_knows_is_completed() {
    let (store, deleted, range) = store().await;
    let catalog = store.broker.catalog();
    let start_backup = BackupCommand::Schedule(Some(Default::default()));
    catalog.propose(start_backup.into()).await.unwrap();
    let closed = store.topic("closed", partitions(1)).await;
    let intact = store.topic("intact", partitions(1)).await;
    for command in [RangeCommand::DropTopic(deleted.id), RangeCommand::CloseTopic(closed.id)] {
        store.broker.ranges.delete(range, command).await.unwrap();
    }
    let survey = survey(&store);
    assert!(
        survey.next_drop(&catalog.view(), &[]).is_none(),
        "nobody has named the drops"
    );
    while let Some(command) = survey.next_drop(&catalog.view(), &[deleted.id, closed.id, intact.id]) {
        catalog.propose(command).await.unwrap();
    }
    let view = catalog.view();
    assert_eq!(Vec::from_iter(view.topics().map(|topic| topic.id)), [intact.id]);
    assert!(view.is_deleted(deleted.id) && view.kept_topic(closed.id).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_adopts_a_split_that_it_has_missed() {
    let (store, topic, parent) = store().await;
    let catalog = store.broker.catalog();
    assert_eq!(survey(&store).next_claim(&catalog.view(), NODE), None);
    let child = RangeId(40);
    let moved = PartitionId::new(topic.id.0, 2);
    let split = RangeCommand::SplitOff {
        child,
        voters: [NODE].into(),
        partitions: vec![moved],
    };
    store.broker.ranges.propose(parent, split).await.unwrap();
    let survey = survey(&store);
    while let Some(command) = survey.next_claim(&catalog.view(), NODE) {
        change(&store, command).await;
    }
    let view = catalog.view();
    assert_eq!(view.partitions_in(child), [moved]);
    assert_eq!(view.range(child).unwrap().ancestors, [parent]);
    assert!(view.range(parent).unwrap().split_index > LogIndex(0));
    assert!(!view.predates(RangeId(41)), "the old catalog may have issued more ids");

    let hosting = &store.broker.hosting;
    let has_missed_split = || hosting.has_missed_split(&catalog.view(), catalog.view().range(parent).unwrap());
    assert!(has_missed_split(), "the parent still has the child's initial state");
    hosting.reconcile_split(parent).await.unwrap();
    assert!(!has_missed_split());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_adopts_a_split_of_empty_partitions_behind_one_that_it_has_begun() {
    let (store, _, parent) = store().await;
    let catalog = store.broker.catalog();
    let empty = store.topic("empty", partitions(4)).await;
    let begin = MemberCommand::BeginSplit {
        range: parent,
        voters: vec![NODE],
        partitions: 1,
    };
    change(&store, begin).await;
    let begun = catalog.view().range(parent).unwrap().split.clone().unwrap();
    let stays = |id: &PartitionId| id.topic == empty.id && !begun.partitions.contains(id);
    let moved = catalog.view().partitions_in(parent).into_iter().find(stays).unwrap();
    let missed = RangeId(40);
    for (child, partitions) in [(begun.child, begun.partitions.clone()), (missed, vec![moved])] {
        let split = RangeCommand::SplitOff {
            child,
            voters: [NODE].into(),
            partitions,
        };
        store.broker.ranges.propose(parent, split).await.unwrap();
    }
    // After a checkpoint, only the parent knows of a child's partitions that have no records.
    let mut applied = store.broker.hosting.splits_applied();
    while !store.broker.hosting.has_applied_split(parent, missed) {
        applied.changed().await.unwrap();
    }
    let survey = survey(&store);
    while let Some(command) = survey.next_claim(&catalog.view(), NODE) {
        change(&store, command).await;
    }
    assert_eq!(catalog.view().partitions_in(begun.child), begun.partitions);
    assert_eq!(catalog.view().partitions_in(missed), [moved]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_that_has_missed_a_split_takes_the_partitions_of_a_lost_child_back() {
    let (store, topic, first) = store().await;
    let catalog = store.broker.catalog();
    // An earlier disaster must not make the child count as given up.
    let give_up = MemberCommand::GiveUpRange {
        range: first,
        min_term: 0,
    };
    change(&store, give_up).await;
    store.host.stop(first).await.unwrap();
    store.broker.hosting.give_up(first).unwrap();
    store.broker.hosting.forget_range(first).unwrap();
    store.serve().await;
    let topic = catalog.view().topic_by_id(topic.id).unwrap().clone();
    let range = topic.partitions[0];
    let append = async || {
        store
            .broker
            .appender
            .append(vec![to(&topic, 2, batch_at(&[2]))])
            .await
            .await
    };
    let first = Offset(topic.gaps.first_offset(2));
    assert_eq!(append().await[0].as_ref().unwrap().base_offset, first);
    let begin = MemberCommand::BeginSplit {
        range,
        voters: vec![NODE],
        partitions: 1,
    };
    change(&store, begin).await;
    let child = catalog.view().range(range).unwrap().split.as_ref().unwrap().child;
    let index = LogIndex(1000);
    change(&store, MemberCommand::FinishSplit { range, child, index }).await;

    let hosting = &store.broker.hosting;
    while hosting.has_missed_split(&catalog.view(), catalog.view().range(range).unwrap()) {
        hosting.reconcile_split(range).await.unwrap();
    }
    let view = catalog.view();
    assert_eq!(view.topic_by_id(topic.id).unwrap().partitions, topic.partitions);
    assert!(
        view.range(range).unwrap().split_index < index,
        "a new replica can get a snapshot"
    );
    assert_eq!(append().await[0].as_ref().unwrap().base_offset, first + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_fails_if_one_of_its_ranges_is_given_up() {
    let (store, topic, _) = store().await;
    let catalog = store.broker.catalog();
    let saved = catalog.view().to_saved();
    catalog
        .propose(CatalogCommand::DropTopic { topic: topic.id })
        .await
        .unwrap();
    let begin = BackupCommand::BeginRestore {
        spec: RestoreSpec::default(),
        saved,
        report: Default::default(),
    };
    catalog.propose(begin.into()).await.unwrap();
    let (_, restored) = catalog.view().running_restores().next().unwrap().topics[0];
    let range = catalog.view().topic_by_id(restored).unwrap().partitions[0];
    change(&store, MemberCommand::GiveUpRange { range, min_term: 0 }).await;
    let view = catalog.view();
    assert_matches!(view.restores().next().unwrap().state, RestoreState::Failed(_));
    assert_eq!(view.topic_by_id(restored), None);
}
