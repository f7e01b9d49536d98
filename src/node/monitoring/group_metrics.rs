//! The lag of the consumer groups that this member coordinates.
//!
//! ```text
//!   /metrics --> LagMonitor::latest     returns the last measurement
//!                       ^
//!                 measure, every 15 s while /metrics is read:
//!                   lag = log end (from the partition's leader) - committed offset (on this member)
//! ```

use crate::monitoring::fair_order::account_path;
use crate::monitoring::series::{SeriesConfig, SeriesDemand, count_omitted};
use crate::monitoring::{queue_metrics, topic_metrics};
use broker::{Broker, ConsumerOffsets, OffsetQuery, PartitionOffsets, PartitionQuery};
use cluster::catalog::{Account, CatalogState, Scope, ScopeKey, Topic};
use consumer_groups::group_of_reader;
use metrics::{GroupMetrics, escape};
use parking_lot::Mutex;
use partition_log::Offset;
use proto::OmittedSeries;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{PartitionId, TopicId};
use storage::tasks;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Interval between two measurements of consumer lag.
const MEASURE_INTERVAL: Duration = Duration::from_secs(15);
/// Consumer lag is no longer measured if the metrics have not been read for this long. Prometheus reads them at least
/// every two minutes.
const READ_TIMEOUT: Duration = Duration::from_secs(180);
/// Groups that were active within this many milliseconds count as equally recent. Otherwise each commit would change
/// which groups have metrics.
const RECENT_MS: i64 = 10 * 60 * 1000;

/// Measures the lag of groups in a background task, which stops when the monitor is dropped.
pub struct LagMonitor {
    latest: Arc<Mutex<GroupMetrics>>,
    /// When the metrics were last read.
    read: watch::Sender<Option<Instant>>,
    _task: JoinSet<()>,
}

/// A group's committed offsets in all partitions of the topics in which it has committed. An offset of `None` means
/// that the group has no commit in that partition, so all the partition's records count as lag.
struct CommittedOffsets {
    scope: Scope,
    group: Arc<str>,
    offsets: Vec<(PartitionId, Option<Offset>)>,
}

/// A group that competes for series.
struct LagCandidate<'c> {
    scope: ScopeKey,
    reader: String,
    account: Account,
    /// The topics in which the group has committed. Never empty.
    topics: Vec<&'c Arc<Topic>>,
    /// Among the groups of one tenant, those with a later time are preferred. `i64::MAX` for a group with members.
    active_ms: i64,
}

impl LagCandidate<'_> {
    /// The account of the database of the group's oldest topic. It tells teams apart that have no users of their own.
    fn topic_account(&self) -> Account {
        Account {
            namespace: Some(self.topics[0].namespace),
            database: Some(self.topics[0].database),
            ..Account::default()
        }
    }

    fn demand(&self, config: SeriesConfig) -> SeriesDemand<5> {
        let [tenant, database, user] = account_path(self.account);
        let [topic_namespace, topic_database, _] = account_path(self.topic_account());
        let partitions = self.topics.iter().map(|topic| topic.partitions.len()).sum();
        SeriesDemand {
            owners: [tenant, database, user, topic_namespace, topic_database],
            series: if config.by_partition {
                partitions
            } else {
                self.topics.len()
            },
            partitions,
        }
    }

    /// The account that INFO FOR HEALTH names if the group is left out.
    fn reported_account(&self) -> Account {
        match self.account.user {
            Some(_) => Account {
                is_for_readers: false,
                ..self.account
            },
            None => self.topic_account(),
        }
    }
}

impl LagMonitor {
    /// Starts the background task, which is idle until the metrics are read. The task lists in `omitted` what the
    /// metrics leave out. Needs a tokio runtime.
    pub fn start(broker: Arc<Broker>, config: SeriesConfig, omitted: Arc<Mutex<Vec<OmittedSeries>>>) -> Self {
        let latest = Arc::<Mutex<GroupMetrics>>::default();
        let read = watch::Sender::new(None);
        let mut task = JoinSet::new();
        tasks::spawn_in(
            &mut task,
            "group-metrics",
            run(broker, config, omitted, latest.clone(), read.subscribe()),
        );
        Self {
            latest,
            read,
            _task: task,
        }
    }

    /// Returns the last measurement of the groups' lag. The monitor stops measuring if nobody calls this for a while.
    /// The next call then returns empty metrics, and restarts the measuring.
    pub fn latest(&self) -> GroupMetrics {
        let latest = self.latest.lock().clone();
        self.read.send_replace(Some(Instant::now()));
        latest
    }
}

async fn run(
    broker: Arc<Broker>,
    config: SeriesConfig,
    omitted: Arc<Mutex<Vec<OmittedSeries>>>,
    latest: Arc<Mutex<GroupMetrics>>,
    mut read: watch::Receiver<Option<Instant>>,
) {
    while read.changed().await.is_ok() {
        while read.borrow_and_update().is_some_and(|at| at.elapsed() < READ_TIMEOUT) {
            let (measured, mut left_out) = measure(&broker, config).await;
            left_out.extend(queue_metrics::measure(&broker, config, &measured).await);
            measured.groups_left_out.set(left_out.len() as i64);
            let catalog = broker.catalog().view();
            let counts = storage::threads::blocking(move || {
                let (_, topics) = topic_metrics::select(&catalog, config);
                let accounts = topics
                    .iter()
                    .map(|topic| catalog.scope_account(Scope::Database(topic.database)));
                count_omitted(accounts, left_out)
            });
            let counts = counts.await.unwrap_or_default();
            *omitted.lock() = counts;
            *latest.lock() = measured;
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
        *latest.lock() = GroupMetrics::default();
        omitted.lock().clear();
    }
}

/// Measures the lag of all groups that this node coordinates. A topic is left out while the leader of one of its
/// partitions does not respond. Also returns the account of each group that exceeds the limit on series.
async fn measure(broker: &Arc<Broker>, config: SeriesConfig) -> (GroupMetrics, Vec<Account>) {
    // Collect the offsets on a blocking thread, because there may be many groups.
    let committed = storage::threads::blocking({
        let broker = broker.clone();
        move || committed(&broker, config)
    });
    let (groups, left_out) = committed.await.unwrap_or_default();
    let catalog = broker.catalog().view();
    let ends = ends(broker, &catalog, &groups).await;
    let metrics = GroupMetrics::default();
    for group in &groups {
        let mut lags: BTreeMap<(TopicId, Option<u32>), Option<i64>> = BTreeMap::new();
        for (id, offset) in &group.offsets {
            let lag = ends.get(id).map(|ends| ends.unread(*offset));
            let sum = lags
                .entry((id.topic, config.by_partition.then_some(id.index)))
                .or_insert(Some(0));
            *sum = sum.zip(lag).map(|(sum, lag)| sum + lag);
        }
        for ((topic, partition), lag) in lags {
            let (Some(topic), Some(lag)) = (catalog.topic_by_id(topic), lag) else {
                continue;
            };
            let mut names = vec![("group", group.group.clone()), ("topic", topic.full_name().into())];
            names.extend(scope_label(&catalog, group.scope, topic));
            if let Some(index) = partition {
                names.push(("partition", index.to_string().into()));
            }
            metrics.group_lag_records.get_or_create(&names).set(lag);
        }
    }
    (metrics, left_out)
}

/// The label that tells a group of `scope` from one of the same name in the database of `topic`.
pub(super) fn scope_label(catalog: &CatalogState, scope: Scope, topic: &Topic) -> Option<(&'static str, Arc<str>)> {
    (scope != Scope::Database(topic.database)).then(|| {
        let name = auth::group_names::full_name(catalog, scope, "");
        ("scope", escape(name.trim_end_matches(':')))
    })
}

/// The groups with committed offsets that this node coordinates, the most recently active first.
fn candidates<'c>(broker: &Broker, catalog: &'c CatalogState) -> Vec<LagCandidate<'c>> {
    let recent_ms = broker.now_ms() - RECENT_MS;
    let summary = |stored: &ConsumerOffsets| {
        let topics: BTreeSet<TopicId> = stored.committed_offsets.keys().map(|id| id.topic).collect();
        let active_ms = if stored.members.is_empty() {
            stored.active_ms().min(recent_ms)
        } else {
            i64::MAX
        };
        (stored.account, topics, active_ms)
    };
    let candidate = |(scope, reader): (ScopeKey, String)| {
        group_of_reader(&reader)?;
        let (account, topics, active_ms) = broker.committed_offsets.local_reader(scope, &reader, summary)?;
        let topics: Vec<_> = topics.into_iter().filter_map(|id| catalog.topic_by_id(id)).collect();
        (!topics.is_empty()).then_some(LagCandidate {
            scope,
            reader,
            account,
            topics,
            active_ms,
        })
    };
    let readers = broker.committed_offsets.led_readers();
    let mut candidates: Vec<_> = readers.into_iter().filter_map(candidate).collect();
    candidates.sort_by_key(|group| Reverse(group.active_ms));
    candidates
}

/// The committed offsets of the groups that get metrics, and the account of each group that is left out.
fn committed(broker: &Broker, config: SeriesConfig) -> (Vec<CommittedOffsets>, Vec<Account>) {
    let catalog = broker.catalog().view();
    let (selected, left_out) = config.select(candidates(broker, &catalog), |group| group.demand(config));
    let groups = selected.iter().filter_map(|group| {
        let commits = broker.committed_offsets.led_offsets(group.scope, &group.reader);
        let commits: HashMap<PartitionId, Offset> = commits.into_iter().collect();
        // The group may have been deleted since it was selected.
        let name = group_of_reader(&group.reader).filter(|_| !commits.is_empty())?;
        let ids = group
            .topics
            .iter()
            .flat_map(|topic| (0..topic.partitions.len() as u32).map(|index| PartitionId { topic: topic.id, index }));
        Some(CommittedOffsets {
            scope: group.scope.scope(),
            group: escape(name),
            offsets: ids.map(|id| (id, commits.get(&id).copied())).collect(),
        })
    });
    (
        groups.collect(),
        left_out.iter().map(LagCandidate::reported_account).collect(),
    )
}

/// The log ends of the groups' partitions. Partitions whose leader does not respond are left out. Each leader gets one
/// request.
async fn ends(
    broker: &Arc<Broker>,
    catalog: &CatalogState,
    groups: &[CommittedOffsets],
) -> HashMap<PartitionId, PartitionOffsets> {
    let committed = groups.iter().flat_map(|group| &group.offsets);
    let partitions: BTreeSet<PartitionId> = committed.map(|(id, _)| *id).collect();
    let query = |id: PartitionId| {
        let topic = catalog.topic_by_id(id.topic)?;
        Some((id, PartitionQuery::new(topic, id.index, OffsetQuery::Unconfirmed)))
    };
    let (ids, queries): (Vec<PartitionId>, Vec<PartitionQuery>) = partitions.into_iter().filter_map(query).unzip();
    let responses = ids.into_iter().zip(broker.queries.query_offsets(queries).await);
    responses
        .filter_map(|(id, response)| Some((id, response.ok()?.offsets)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::testing::member::until;
    use broker::testing::spread::SpreadCluster;
    use broker::testing::store::{Store, partitions};
    use broker::{CommittedOffset, ReaderChange};
    use metrics::Names;

    /// Each series of the lag metric, as its labels and its value.
    async fn lags(broker: &Arc<Broker>, by_partition: bool) -> Vec<String> {
        let config = SeriesConfig {
            by_partition,
            max_series: None,
        };
        let (metrics, _) = measure(broker, config).await;
        let text = metrics::print(&[Box::new(move |to| metrics.register(to))]);
        let series = text
            .lines()
            .filter_map(|line| line.strip_prefix("tessaridb_group_lag_records"));
        let mut series: Vec<String> = series.map(str::to_owned).collect();
        series.sort();
        series
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_coordinator_of_a_group_knows_its_lag_in_all_partitions_with_or_without_a_commit() {
        let cluster = SpreadCluster::new().await;
        let topic = cluster.topic("paid").await;
        // Each member leads one of these partitions.
        let indexes = [1, 2, 3].map(|id| cluster.partition_of(&topic, id));
        for index in indexes {
            cluster.append(&topic, index, &[5; 4]).await;
        }
        let commit = |index, offset| {
            let partition = PartitionId { topic: topic.id, index };
            let committed = CommittedOffset {
                offset,
                ..CommittedOffset::default()
            };
            ReaderChange::Set(partition, committed)
        };
        let broker = &cluster.get(1).broker;
        let changes = vec![commit(indexes[0], 1), commit(indexes[1], 1)];
        broker
            .committed_offsets
            .change(topic.database.into(), "kafka:billing", changes)
            .await
            .unwrap();
        let other = vec![commit(indexes[0], 0)];
        broker
            .committed_offsets
            .change(topic.database.into(), "no group", other)
            .await
            .unwrap();

        let coordinator = broker
            .catalog()
            .view()
            .coordinator_range(topic.database.into())
            .unwrap();
        for id in [1, 2, 3] {
            let broker = &cluster.get(id).broker;
            let labels = r#"group="billing",topic="shop.orders.paid""#;
            if broker.ranges.leadership(coordinator).is_none() {
                assert_eq!(lags(broker, false).await, [""; 0]);
                continue;
            }
            assert_eq!(lags(broker, false).await, [format!("{{{labels}}} 10")]);
            let each = lags(broker, true).await;
            assert_eq!(each.len(), topic.partitions.len());
            for (index, lag) in indexes.into_iter().zip([3, 3, 4]) {
                assert!(
                    each.contains(&format!("{{{labels},partition=\"{index}\"}} {lag}")),
                    "{each:?}"
                );
            }
            broker
                .committed_offsets
                .change(topic.database.into(), "kafka:billing", vec![ReaderChange::DeleteAll])
                .await
                .unwrap();
            assert_eq!(lags(broker, false).await, [""; 0]);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn groups_of_one_name_in_different_scopes_have_their_own_series() {
        let store = Store::new().await;
        let topic = store.topic("paid", partitions(1)).await;
        for scope in [Scope::Database(topic.database), Scope::Namespace(topic.namespace)] {
            let change = ReaderChange::Set(PartitionId::new(topic.id.0, 0), CommittedOffset::default());
            let offsets = &store.broker.committed_offsets;
            offsets
                .change(scope.key(), "kafka:billing", vec![change])
                .await
                .unwrap();
        }
        let labels = r#"group="billing",topic="shop.orders.paid""#;
        let expected = [format!("{{{labels},scope=\"@shop\"}} 0"), format!("{{{labels}}} 0")];
        assert_eq!(lags(&store.broker, false).await, expected);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn reading_the_metrics_starts_a_measurement() {
        let store = Store::new().await;
        let topic = store.topic("paid", partitions(1)).await;
        let partition = PartitionId {
            topic: topic.id,
            index: 0,
        };
        let change = vec![ReaderChange::Set(partition, CommittedOffset::default())];
        let changed = store
            .broker
            .committed_offsets
            .change(topic.database.into(), "kafka:billing", change);
        changed.await.unwrap();
        let monitor = LagMonitor::start(store.broker.clone(), SeriesConfig::default(), Arc::default());
        let names: Names = vec![("group", "billing".into()), ("topic", "shop.orders.paid".into())];
        let is_measured = || monitor.latest().group_lag_records.get(&names).is_some();
        assert!(!is_measured());
        until("the lag is measured", is_measured).await;
    }
}
