//! The metrics of queues. Only the coordinator of a topic's database reports them, so that each queue has one series in
//! the whole store.

use crate::monitoring::fair_order::account_path;
use crate::monitoring::group_metrics::scope_label;
use crate::monitoring::series::{SeriesConfig, SeriesDemand};
use broker::Broker;
use cluster::catalog::Account;
use metrics::{GroupMetrics, escape};

/// Adds the metrics of the queues to `metrics`. A queue is left out while the leader of one of its partitions does not
/// respond. Returns the account of each queue that exceeds the limit on series.
pub(super) async fn measure(broker: &Broker, config: SeriesConfig, metrics: &GroupMetrics) -> Vec<Account> {
    let catalog = broker.catalog().view();
    let routes = broker.routes().table();
    let mut own = Vec::new();
    for queue in catalog.queues() {
        let Some(topic) = catalog.topic_by_id(queue.topic) else {
            continue;
        };
        let coordinator = catalog
            .coordinator_range(topic.database.into())
            .and_then(|range| routes.range(range));
        if coordinator.is_some_and(|leader| leader.serves_here) {
            own.push((topic.clone(), queue.clone()));
        }
    }
    // A queue has one series, also with `--metrics-partitions`.
    let config = SeriesConfig {
        by_partition: false,
        ..config
    };
    let selection = storage::threads::blocking(move || {
        config.select(own, |(topic, queue)| SeriesDemand {
            owners: account_path(queue.account),
            series: 1,
            partitions: queue.partitions(topic).len(),
        })
    });
    let (selected, left_out) = selection.await.unwrap_or_default();
    let own: Vec<_> = selected.iter().map(|(topic, queue)| (topic, queue)).collect();
    for ((topic, queue), status) in own.iter().zip(broker.queue_statuses(&own).await) {
        let Some(status) = status else { continue };
        let mut names = vec![
            ("group", escape(&queue.group)),
            ("topic", topic.full_name().into()),
            ("type", queue.type_name().into()),
        ];
        names.extend(
            queue
                .share_group_scope()
                .and_then(|scope| scope_label(&catalog, scope, topic)),
        );
        // Several queues can have the same labels, so sum their values. This happens with Redis groups: each covers one
        // partition, and groups on different partitions of a topic may have the same name.
        metrics
            .queue_waiting_records
            .get_or_create(&names)
            .inc_by(status.waiting);
        metrics.queue_held_records.get_or_create(&names).inc_by(status.held);
        metrics.queue_dead_letters.get_or_create(&names).inc_by(status.archived);
        metrics
            .queue_unwritten_dead_letters
            .get_or_create(&names)
            .inc_by(status.unwritten);
        let age = metrics.queue_oldest_age_seconds.get_or_create(&names);
        age.set(
            age.get()
                .max(status.oldest_ms.map_or(0, |ms| (broker.now_ms() - ms) / 1000)),
        );
    }
    left_out.iter().map(|(_, queue)| queue.account).collect()
}
