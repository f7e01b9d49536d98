//! The metrics by topic. They are read from the partition logs, where appends and reads are counted.

use crate::monitoring::series::{SeriesConfig, SeriesDemand};
use cluster::catalog::{CatalogState, Topic};
use metrics::{ByName, Names, TopicMetrics};
use partition_log::Logs;
use prometheus_client::metrics::counter::Counter;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use storage::ids::PartitionId;

/// Splits the topics into those that get metrics, and those that are left out. Each database's oldest topics are
/// preferred. All members choose the same topics, so the sum over the members is complete.
pub(super) fn select(catalog: &CatalogState, config: SeriesConfig) -> (Vec<&Arc<Topic>>, Vec<&Arc<Topic>>) {
    config.select(Vec::from_iter(catalog.topics_by_age()), |topic| SeriesDemand {
        owners: [topic.namespace.0, topic.database.0].map(|id| Some(id.into())),
        series: if config.by_partition { topic.partitions.len() } else { 1 },
        partitions: 0,
    })
}

/// The current metrics of the topics, or of their partitions.
pub fn read(catalog: &CatalogState, logs: &Logs, config: SeriesConfig) -> TopicMetrics {
    let metrics = TopicMetrics::default();
    let (selected, left_out) = select(catalog, config);
    metrics.topics_left_out.set(left_out.len() as i64);
    for topic in selected {
        let name: Arc<str> = topic.full_name().into();
        let partitions = topic.partitions.len() as u32;
        if !config.by_partition {
            add(&metrics, vec![("topic", name)], logs, topic, 0..partitions);
            continue;
        }
        for index in 0..partitions {
            let names = vec![("topic", name.clone()), ("partition", index.to_string().into())];
            add(&metrics, names, logs, topic, index..index + 1);
        }
    }
    metrics
}

/// Adds one series to each metric, with the sum over `partitions`. A topic without traffic also gets its series, at
/// zero. If a series first appeared with a higher value, rates in Prometheus would miss the topic's first records.
fn add(metrics: &TopicMetrics, names: Names, logs: &Logs, topic: &Topic, partitions: Range<u32>) {
    let ids = partitions.map(|index| PartitionId { topic: topic.id, index });
    let traffic = logs.traffic(ids.clone());
    let size: u64 = ids.filter_map(|id| logs.get(id)).map(|log| log.size()).sum();
    let count = |counter: &ByName<Counter>, value: AtomicU64| {
        counter.get_or_create(&names).inc_by(value.into_inner());
    };
    count(&metrics.topic_appended_records, traffic.appended_records);
    count(&metrics.topic_appended_bytes, traffic.appended_bytes);
    count(&metrics.topic_read_bytes, traffic.read_bytes);
    metrics.topic_size_bytes.get_or_create(&names).set(size as i64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::testing::store::{Store, batch_at, partitions, to};
    use cluster::catalog::{CatalogCommand, TopicSpec};
    use partition_log::Offset;
    use uuid::Uuid;

    fn config(by_partition: bool) -> SeriesConfig {
        SeriesConfig {
            by_partition,
            max_series: None,
        }
    }

    /// The lines of the metrics, without help texts, in order.
    fn lines(store: &Store, by_partition: bool) -> Vec<String> {
        let metrics = read(&store.broker.catalog().view(), &store.logs, config(by_partition));
        let text = metrics::print(&[Box::new(move |to| metrics.register(to))]);
        let mut lines: Vec<String> = text
            .lines()
            .filter(|l| !l.starts_with('#'))
            .map(str::to_owned)
            .collect();
        lines.sort();
        lines
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_topic_has_the_sum_of_its_partitions_until_it_is_dropped() {
        let store = Store::new().await;
        let topic = store.topic("paid", partitions(2)).await;
        let batch = batch_at(&[5; 3]);
        let batches = vec![to(&topic, 0, batch.clone()), to(&topic, 1, batch.clone())];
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
        let (_, slice) = store.broker.local.read_for_test(&topic, 1, Offset(0), 1 << 20).unwrap();
        let partition = PartitionId {
            topic: topic.id,
            index: 1,
        };
        store.broker.local.count_sent(partition, slice.bytes);
        let size = |index| store.broker.local.offsets(&topic, index).unwrap().size;
        let sent = batch.len();
        let read = slice.bytes;
        assert_eq!(
            lines(&store, false),
            [
                format!(
                    "tessaridb_topic_appended_bytes_total{{topic=\"shop.orders.paid\"}} {}",
                    2 * sent
                ),
                "tessaridb_topic_appended_records_total{topic=\"shop.orders.paid\"} 6".to_owned(),
                format!("tessaridb_topic_read_bytes_total{{topic=\"shop.orders.paid\"}} {read}"),
                format!(
                    "tessaridb_topic_size_bytes{{topic=\"shop.orders.paid\"}} {}",
                    size(0) + size(1)
                ),
                "tessaridb_topics_left_out 0".to_owned(),
            ]
        );
        let each = lines(&store, true);
        for (partition, read) in [(0, 0), (1, read)] {
            let labels = format!("topic=\"shop.orders.paid\",partition=\"{partition}\"");
            assert!(
                each.contains(&format!("tessaridb_topic_appended_records_total{{{labels}}} 3")),
                "{each:?}"
            );
            assert!(
                each.contains(&format!("tessaridb_topic_read_bytes_total{{{labels}}} {read}")),
                "{each:?}"
            );
        }
        store.broker.deleter.drop_topic(topic, None).await.unwrap();
        assert_eq!(lines(&store, false), ["tessaridb_topics_left_out 0"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn counters_of_a_topic_do_not_decrease_when_partitions_move_away() {
        let store = Store::new().await;
        let topic = store.topic("paid", partitions(2)).await;
        let batches = vec![to(&topic, 0, batch_at(&[5; 3])), to(&topic, 1, batch_at(&[5; 3]))];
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
        let moved = PartitionId {
            topic: topic.id,
            index: 0,
        };
        let counted = "tessaridb_topic_appended_records_total{topic=\"shop.orders.paid\"} 6".to_owned();
        store.logs.drop_moved(vec![moved], |_| true);
        assert!(store.logs.get(moved).is_none());
        assert!(lines(&store, false).contains(&counted));
        // The counts of dropped topics are forgotten.
        store.logs.drop_moved(Vec::new(), |_| false);
        assert!(!lines(&store, false).contains(&counted));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_oldest_topics_have_metrics_if_there_are_too_many() {
        let store = Store::new().await;
        store.topic("t", partitions(1)).await;
        let mut catalog = CatalogState::clone(&store.broker.catalog().view());
        let define = |catalog: &mut CatalogState, name: &str, partitions: u32| {
            let topic = CatalogCommand::DefineTopic {
                namespace: "shop".into(),
                database: "orders".into(),
                name: name.into(),
                if_not_exists: false,
                spec: TopicSpec {
                    partitions,
                    ..TopicSpec::default()
                },
                uuid: Uuid::new_v4(),
                now_ms: 1,
            };
            catalog.apply(topic).unwrap();
        };
        let left_out = |catalog: &CatalogState| {
            [false, true].map(|by_partition| read(catalog, &store.logs, config(by_partition)).topics_left_out.get())
        };
        define(&mut catalog, "large", 9_999);
        assert_eq!(left_out(&catalog), [0, 0]);
        for n in 2..SeriesConfig::default().limit() {
            define(&mut catalog, &format!("t{n}"), 1);
        }
        assert_eq!(left_out(&catalog), [0, 998]);
        // This topic is the newest, although it sorts first by name.
        define(&mut catalog, "a", 1);
        let metrics = read(&catalog, &store.logs, SeriesConfig::default());
        let names: Names = vec![("topic", "shop.orders.a".into())];
        assert!(metrics.topic_size_bytes.get(&names).is_none());
        assert_eq!(metrics.topics_left_out.get(), 1);
    }
}
