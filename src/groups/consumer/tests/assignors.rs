//! Properties of the assignors.

use crate::consumer::Assignor;
use crate::consumer::assignor::Subscriber;
use crate::consumer::subscriptions::Subscriptions;
use crate::topics::{SubscribedTopic, Subscription, Topics};
use proptest::prelude::*;
use std::collections::BTreeSet;
use storage::ids::{PartitionId, TopicId};

type Targets = Vec<BTreeSet<PartitionId>>;

/// Runs an assignor. `sizes` has the number of partitions of each topic. `masks` has each member's topics, one bit per
/// topic.
fn assign(assignor: Assignor, sizes: &[u32], masks: &[u8], before: &Targets) -> Targets {
    let mut subscriptions = Subscriptions::default();
    let mut subscribe = |mask: &u8| {
        let own = sizes.iter().zip(0..).filter(|(_, n)| mask >> n & 1 == 1);
        let topic = |(&partitions, n)| {
            let name = String::new();
            (TopicId(n), SubscribedTopic { name, partitions })
        };
        let id = subscriptions.add(Subscription {
            pattern: mask.to_string(),
            ..Subscription::default()
        });
        (id, own.map(topic).collect::<Topics>())
    };
    let topics: Vec<_> = masks.iter().map(&mut subscribe).collect();
    let none = BTreeSet::new();
    let members = topics.iter().enumerate().map(|(at, (id, _))| Subscriber {
        subscription: *id,
        target: before.get(at).unwrap_or(&none),
    });
    let topics = topics.iter().map(|(id, topics)| (*id, topics)).collect();
    assignor.assign(&members.collect::<Vec<_>>(), &topics)
}

fn sizes() -> impl Strategy<Value = Vec<u32>> {
    prop::collection::vec(1..20u32, 1..5)
}

proptest! {
    #[test]
    fn each_partition_goes_to_one_subscriber_and_stays(
        sizes in sizes(),
        masks in prop::collection::vec(0..16u8, 1..9),
        assignor in prop_oneof![Just(Assignor::Uniform), Just(Assignor::Range)],
    ) {
        let earlier = assign(assignor, &[25; 4], &[15, 15], &Vec::new());
        let targets = assign(assignor, &sizes, &masks, &earlier);
        for (&size, topic) in sizes.iter().zip(0..) {
            let is_read = masks.iter().any(|mask| mask >> topic & 1 == 1);
            for index in 0..25 {
                let owners = targets.iter().zip(&masks)
                    .filter(|(own, _)| own.contains(&PartitionId::new(topic, index)));
                let subscribes: Vec<bool> = owners.map(|(_, mask)| mask >> topic & 1 == 1).collect();
                prop_assert_eq!(subscribes, vec![true; usize::from(is_read && index < size)]);
            }
        }
        prop_assert_eq!(&assign(assignor, &sizes, &masks, &targets), &targets);
    }

    #[test]
    fn uniform_is_even_and_moves_only_the_share_of_a_new_member(sizes in sizes(), members in 1..9usize) {
        let before = assign(Assignor::Uniform, &sizes, &vec![15; members], &Vec::new());
        let after = assign(Assignor::Uniform, &sizes, &vec![15; members + 1], &before);
        let least = sizes.iter().sum::<u32>() as usize / (members + 1);
        prop_assert!(after.iter().all(|own| own.len() - least <= 1));
        prop_assert!(before.iter().zip(&after).all(|(before, after)| after.is_subset(before)));
        prop_assert_eq!(after[members].len(), least);
    }

    #[test]
    fn range_keeps_equal_numbers_together(size in 1..20u32, members in 1..9usize) {
        for own in assign(Assignor::Range, &[size, size], &vec![3; members], &Vec::new()) {
            prop_assert!(own.iter().all(|id| own.contains(&PartitionId::new(1 - id.topic.0, id.index))));
        }
    }
}
