//! Tests when compaction yields to a repair.

use super::store::{Store, batch_at, log_config, partitions, to};
use crate::maintenance::throttle::Throttle;
use partition_log::{Offset, RewriteError};
use std::assert_matches;
use storage::fs::FileSystem;
use storage::ids::{NodeId, PartitionId};

/// Regression test: compaction replaced an index whose damage was known already. The replica lost its append times, and
/// a Redis group stopped there for ever.
#[tokio::test(flavor = "multi_thread")]
async fn a_rewrite_waits_for_known_damage_that_another_replica_can_repair() {
    let store = Store::new().await;
    let topic = store.topic("t", partitions(1)).await;
    let id = PartitionId::new(topic.id.0, 0);
    let batches = (0..100).map(|_| to(&topic, 0, batch_at(&[5]))).collect();
    store.broker.appender.append(batches).await.await;
    store.logs.sync_job(vec![id])().unwrap();
    let index = format!("{id}-{:020}.index", 0);
    store.files.remove(&log_config().dir.join(index)).unwrap();
    assert!(store.logs.partition(id).scrub(Offset(0)).damage.is_some());

    let throttle = Throttle {
        logs: store.logs.clone(),
        stop: Default::default(),
    };
    let replica = store.broker.ranges.get(topic.partitions[0]).unwrap();
    assert!(
        throttle.yielding(&replica, id)(0).is_ok(),
        "no repair comes for a sole copy"
    );
    store.host.add_learner(replica.range.id(), NodeId(8)).await.unwrap();
    // Raft publishes the new membership only after `add_learner` has returned.
    while replica.range.members().len() == 1 {
        tokio::task::yield_now().await;
    }
    assert_matches!(throttle.yielding(&replica, id)(0), Err(RewriteError::Interrupted));
    assert!(throttle.yielding(&replica, PartitionId { index: 1, ..id })(0).is_ok());
}
