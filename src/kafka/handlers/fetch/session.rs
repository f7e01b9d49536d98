//! The steps that a fetch takes in a fetch session. A partition that was read to its end becomes idle, and later
//! fetches skip it. It is woken when it changes.

use super::fetcher::Fetcher;
use crate::access::Access;
use crate::fetch_response::FetchPartitionResponse;
use crate::fetch_sessions::{ReadRoute, RequestedPartitions, TopicKey};
use auth::Action;
use storage::ids::PartitionId;

impl Fetcher<'_> {
    /// Adds to this fetch each idle partition of the fetch session whose topic, serving replica or log may have
    /// changed. The caller must then choose a replica to read each added partition from.
    pub fn wake_changed(&mut self) {
        if self.idle.is_empty() {
            return;
        }
        let state = self.call.view();
        let access = Access::new(self.call, &state);
        let resolve = |key: &TopicKey| access.topic_of(Action::Read, &key.name, key.id).ok();
        let mut changed = self
            .idle
            .with_changed_topic(state.version(), &self.call.subject, resolve);
        changed.extend(self.idle.with_changed_route(|topic, index, wanted| {
            match self.rack.preferred_replica(topic, index) {
                Some(_) => None,
                None => self.route(topic, index, &wanted.from),
            }
        }));
        changed.extend(self.idle.with_changed_log());
        self.wake(changed);
    }

    /// Adds the fetch session's idle partitions in `ids` to the partitions that this fetch reads. For each of them,
    /// returns the range and the replica that served it until now.
    pub fn wake(&mut self, ids: Vec<PartitionId>) -> Vec<ReadRoute> {
        let routes = self.idle.wake(ids, &mut self.wants);
        self.look_up();
        routes
    }

    /// Updates the fetch session with what a response tells the client. Saves each partition's high watermark and log
    /// start, and marks the partitions that were read to their end as idle. If `changed_only` is set, removes the
    /// entries of `responses` that contain nothing new for the client.
    ///
    /// Returns the partitions that are not idle, for the next fetch to read. Their order is rotated to begin at index
    /// `first` of this fetch's partitions.
    pub fn record_sent(
        &mut self,
        responses: &mut Vec<FetchPartitionResponse>,
        changed_only: bool,
        first: usize,
    ) -> RequestedPartitions {
        let mut early = Vec::new();
        let mut late = Vec::new();
        let partitions = std::mem::take(&mut self.wants.partitions).into_iter();
        for (index, (mut wanted, response)) in partitions.zip(std::mem::take(responses)).enumerate() {
            let has_content = response.bytes > 0 || response.needs_reaction();
            let has_new_offsets =
                response.high_watermark != wanted.sent_high_watermark || response.log_start != wanted.sent_log_start;
            let is_at_end = !has_content && response.high_watermark == wanted.from.offset.0;
            // For a partition with an error, the saved high watermark is -1. Once the error is gone, the real high
            // watermark differs from that, so the next incremental response includes the partition.
            wanted.sent_high_watermark = response.high_watermark;
            wanted.sent_log_start = response.log_start;
            if has_content || has_new_offsets || !changed_only {
                responses.push(response);
            }
            let key = &self.wants.topics[wanted.topic];
            if is_at_end
                && let (Ok(topic), Some(route)) = (&self.topics[wanted.topic], self.routes[index])
                && topic.partitions.get(wanted.partition as usize) == Some(&route.range)
                && self
                    .idle
                    .insert(&self.call.broker().local, (key, topic), &wanted, route)
            {
                continue;
            }
            if index < first {
                late.push(wanted);
            } else {
                early.push(wanted);
            }
        }
        early.append(&mut late);
        // Rebuild the list with `merge`, which leaves out the topics whose partitions have all become idle.
        let mut active = RequestedPartitions::default();
        active.merge(RequestedPartitions {
            topics: self.wants.topics.clone(),
            partitions: early,
        });
        active
    }
}
