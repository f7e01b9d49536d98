//! The assignors of KIP-848 groups, which compute each member's target assignment.

use super::subscriptions::SubscriptionId;
use crate::topics::Topics;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use storage::ids::{PartitionId, TopicId};

/// The maximum number of balancing rounds. If members have different subscriptions, moving one partition can make
/// another move possible.
const MAX_ROUNDS: usize = 10;

/// A strategy that distributes partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Assignor {
    /// Gives all members even shares, and moves as few partitions as possible.
    #[default]
    Uniform,
    /// Gives each member a contiguous range of each topic. Equal partition numbers of equally large topics go to the
    /// same member.
    Range,
}

/// A member, as an assignor sees it.
pub(super) struct Subscriber<'g> {
    pub(super) subscription: SubscriptionId,
    /// The member's current target assignment.
    pub(super) target: &'g BTreeSet<PartitionId>,
}

/// Topics that have the same subscribers.
#[derive(Default)]
struct TopicPool {
    /// Indexes of the subscribing members, in ascending order.
    members: Vec<usize>,
    /// The number of partitions of each topic.
    topics: BTreeMap<TopicId, u32>,
}

impl Assignor {
    /// The assignor of this name, if there is one.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|one| one.name() == name)
    }

    /// The name that clients use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Computes the new target assignment of each member. Each partition of a subscribed topic goes to exactly one
    /// member.
    pub(super) fn assign(
        self,
        members: &[Subscriber<'_>],
        topics: &BTreeMap<SubscriptionId, &Topics>,
    ) -> Vec<BTreeSet<PartitionId>> {
        let pools = pools(members, topics);
        match self {
            Self::Uniform => uniform(members, &pools),
            Self::Range => range(members.len(), &pools),
        }
    }
}

/// Groups the topics into pools: sets of topics that have the same subscribers. The pools with the fewest members come
/// first.
fn pools(members: &[Subscriber<'_>], topics: &BTreeMap<SubscriptionId, &Topics>) -> Vec<TopicPool> {
    let mut subscribers: BTreeMap<SubscriptionId, Vec<usize>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        subscribers.entry(member.subscription).or_default().push(index);
    }
    let mut by_topic: BTreeMap<TopicId, (u32, Vec<SubscriptionId>)> = BTreeMap::new();
    for (subscription, topics) in topics {
        for (id, topic) in *topics {
            let (partitions, subscriptions) = by_topic.entry(*id).or_default();
            *partitions = topic.partitions.max(*partitions);
            subscriptions.push(*subscription);
        }
    }
    let mut pools: BTreeMap<Vec<SubscriptionId>, TopicPool> = BTreeMap::new();
    for (id, (partitions, subscriptions)) in by_topic {
        pools.entry(subscriptions).or_default().topics.insert(id, partitions);
    }
    let with_members = |(subscriptions, mut pool): (Vec<SubscriptionId>, TopicPool)| {
        pool.members = subscriptions.iter().flat_map(|id| &subscribers[id]).copied().collect();
        pool.members.sort_unstable();
        pool
    };
    let mut pools: Vec<TopicPool> = pools.into_iter().map(with_members).collect();
    pools.sort_by_key(|pool| pool.members.len());
    pools
}

fn range(members: usize, pools: &[TopicPool]) -> Vec<BTreeSet<PartitionId>> {
    let mut targets = vec![BTreeSet::new(); members];
    for pool in pools {
        for (&topic, &partitions) in &pool.topics {
            let mut indexes = 0..partitions;
            let partitions = partitions as usize;
            let share = partitions / pool.members.len();
            let larger = partitions % pool.members.len();
            for (rank, member) in pool.members.iter().enumerate().take(partitions) {
                let own = indexes.by_ref().take(share + usize::from(rank < larger));
                targets[*member].extend(own.map(|index| PartitionId { topic, index }));
            }
        }
    }
    targets
}

fn uniform(members: &[Subscriber<'_>], pools: &[TopicPool]) -> Vec<BTreeSet<PartitionId>> {
    let mut loads = vec![0; members.len()];
    let mut shares: Vec<PoolShares<'_>> = pools.iter().map(PoolShares::new).collect();
    let pool_of = pools.iter().enumerate();
    let pool_of = pool_of.flat_map(|(at, pool)| pool.topics.keys().map(move |topic| (*topic, at)));
    let pool_of: BTreeMap<TopicId, usize> = pool_of.collect();
    for (member, subscriber) in members.iter().enumerate() {
        for partition in subscriber.target {
            if let Some(at) = pool_of.get(&partition.topic) {
                loads[member] += usize::from(shares[*at].keep(member, *partition));
            }
        }
    }
    shares.iter_mut().for_each(|pool| pool.give_rest(&mut loads));
    for _ in 0..MAX_ROUNDS {
        let moves: usize = shares.iter_mut().map(|pool| pool.balance(&mut loads)).sum();
        if moves == 0 {
            break;
        }
    }
    let mut targets = vec![BTreeSet::new(); members.len()];
    for (member, share) in shares.into_iter().flat_map(|pool| pool.shares) {
        targets[member].extend(share);
    }
    targets
}

/// How the partitions of one `TopicPool` (topics with the same subscribers) are distributed among the members.
/// Balancing compares each member's load: its number of partitions over all pools.
struct PoolShares<'p> {
    pool: &'p TopicPool,
    shares: BTreeMap<usize, Vec<PartitionId>>,
    kept: HashSet<PartitionId>,
}

impl<'p> PoolShares<'p> {
    fn new(pool: &'p TopicPool) -> Self {
        Self {
            pool,
            shares: BTreeMap::new(),
            kept: HashSet::new(),
        }
    }

    /// Keeps a partition with its current member. Returns `false` if the partition no longer exists or is already kept,
    /// or if the member no longer subscribes to its topic.
    fn keep(&mut self, member: usize, partition: PartitionId) -> bool {
        let exists = partition.index < self.pool.topics[&partition.topic];
        let stays = exists && self.pool.members.binary_search(&member).is_ok() && self.kept.insert(partition);
        if stays {
            self.shares.entry(member).or_default().push(partition);
        }
        stays
    }

    fn by_load(&self, loads: &[usize]) -> BTreeSet<(usize, usize)> {
        self.pool
            .members
            .iter()
            .map(|member| (loads[*member], *member))
            .collect()
    }

    /// Assigns the remaining partitions, which no member has kept. Each goes to the member that has the fewest
    /// partitions. `loads` has the number of partitions of each member.
    fn give_rest(&mut self, loads: &mut [usize]) {
        let mut by_load = self.by_load(loads);
        let topics = self.pool.topics.iter();
        let all = topics.flat_map(|(&topic, &count)| (0..count).map(move |index| PartitionId { topic, index }));
        for partition in all.filter(|partition| !self.kept.contains(partition)) {
            let Some((_, member)) = by_load.pop_first() else { break };
            self.shares.entry(member).or_default().push(partition);
            loads[member] += 1;
            by_load.insert((loads[member], member));
        }
        // Interleave the topics in each member's list of partitions. `balance` later moves partitions from the end of
        // the list to other members, and should take evenly from all topics.
        for share in self.shares.values_mut() {
            share.sort_unstable_by_key(|partition| (partition.index, partition.topic));
        }
    }

    /// Moves partitions from the most loaded members to the least loaded ones. Returns the number of moves.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let mut by_load = self.by_load(loads);
        let mut moves = 0;
        while let (Some((most, giver)), Some(&(least, taker))) = (by_load.pop_last(), by_load.first())
            && most > least + 1
        {
            // Skip a member that has no partition to give away among the topics that are being balanced.
            let Some(partition) = self.shares.get_mut(&giver).and_then(Vec::pop) else {
                continue;
            };
            self.shares.entry(taker).or_default().push(partition);
            loads[giver] = most - 1;
            loads[taker] = least + 1;
            by_load.pop_first();
            by_load.extend([(most - 1, giver), (least + 1, taker)]);
            moves += 1;
        }
        moves
    }
}
