//! The totals of a queue over its partitions, for operators.

use super::{Inspection, QueuePartition};
use crate::{Broker, OffsetQuery, PartitionQuery};
use cluster::catalog::{Queue, Topic};
use partition_log::Offset;
use std::sync::Arc;

/// The sums of a queue's [`WindowSummary`](super::WindowSummary) values over all its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStatus {
    pub waiting: i64,
    pub held: i64,
    pub unwritten: i64,
    pub archived: i64,
    pub lapsed: i64,
    /// When the oldest unfinished record was appended, in milliseconds since the epoch.
    pub oldest_ms: Option<i64>,
}

impl Broker {
    /// The status of each queue; `None` if the leader of one of its partitions does not respond.
    pub async fn queue_statuses(&self, queues: &[(&Arc<Topic>, &Arc<Queue>)]) -> Vec<Option<QueueStatus>> {
        let mut slots = Vec::new();
        let mut targets = Vec::new();
        for (slot, (topic, queue)) in queues.iter().enumerate() {
            targets.extend(queue.partitions(topic).map(|index| QueuePartition::new(queue, index)));
            slots.resize(targets.len(), slot);
        }
        let responses = self.queues.inspect(&targets, Inspection::default()).await;
        let mut statuses = vec![Some(QueueStatus::default()); queues.len()];
        let mut oldest = Vec::new();
        for ((slot, target), response) in slots.into_iter().zip(targets).zip(responses) {
            let (Some(status), Ok(summary)) = (&mut statuses[slot], response.map(|response| response.summary)) else {
                statuses[slot] = None;
                continue;
            };
            status.waiting += summary.waiting;
            status.held += summary.held;
            status.unwritten += summary.unwritten;
            status.archived += summary.archived;
            status.lapsed += summary.lapsed();
            if summary.lag() > 0 {
                let query = OffsetQuery::AppendTime(Offset(summary.start));
                oldest.push((slot, PartitionQuery::new(queues[slot].0, target.index, query)));
            }
        }
        let (slots, queries): (Vec<_>, _) = oldest.into_iter().unzip();
        for (slot, result) in slots.into_iter().zip(self.queries.query_offsets(queries).await) {
            if let Some(status) = &mut statuses[slot] {
                let appended_ms = result.ok().and_then(|result| result.found?.timestamp);
                status.oldest_ms = status.oldest_ms.into_iter().chain(appended_ms).min();
            }
        }
        statuses
    }
}
